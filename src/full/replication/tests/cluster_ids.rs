//! When a node has a [cluster id](crate::peers::members::cluster_id), and whom it then refuses.

use std::sync::Arc;

use super::durable_node::DurableNode;
use super::{OWN, START, TestNode, durable_hello_from};
use crate::base::locks::lock;
use crate::base::random::Random;
use crate::base::types::{ClusterId, NodeId};
use crate::command::operation::Operation;
use crate::config::FsyncPolicy;
use crate::peers::handshake::accept_hello;
use crate::peers::handshake::own_hello::local_hello;
use crate::peers::messages::hello::{Hello, HelloRecipient};

const SHOP: ClusterId = 20;
const TEST: ClusterId = 10;

impl TestNode {
    fn cluster_id(&self) -> Option<ClusterId> {
        local_hello(&*self.manager).expect("a HELLO").cluster_id
    }

    fn accepts(&self, hello: &Hello) -> bool {
        let reply = accept_hello(Arc::clone(&self.manager) as _, hello, None, &mut None);
        reply.expect("a reply").is_for(hello.node_id)
    }

    fn write_a_key(&self) {
        let write = Operation::put(b"name", b"Dylan");
        assert!(self.manager.writer.write(&write, START, |_record| 0).is_ok());
    }
}

fn durable_node() -> TestNode {
    let node = TestNode::on_disk(|_| Ok(()));
    node.manager.start_links();
    node
}

/// Returns the HELLO of a node that has this one as a member.
fn hello_by_id(node_id: NodeId, cluster_id: ClusterId) -> Hello {
    Hello { cluster_id: Some(cluster_id), ..durable_hello_from(node_id) }
}

/// Returns the HELLO of a node that dials this one as its `--peer`.
fn hello_by_seed(node_id: NodeId, cluster_id: ClusterId) -> Hello {
    Hello { recipient: HelloRecipient::Anyone, ..hello_by_id(node_id, cluster_id) }
}

#[test]
fn a_node_makes_an_id_only_with_a_directory_data_and_a_member() {
    let standalone = durable_node();
    standalone.write_a_key();
    assert_eq!(standalone.cluster_id(), None);

    let in_memory = TestNode::in_memory();
    in_memory.manager.readiness.set_needed(false);
    in_memory.write_a_key();
    in_memory.receive_hello(&durable_hello_from(3));
    assert_eq!(in_memory.cluster_id(), None);

    let member = durable_node();
    member.receive_hello(&durable_hello_from(3));
    assert_eq!(member.cluster_id(), None);
    member.write_a_key();
    assert_eq!(member.cluster_id(), None, "node 3 has only dialed this node");

    member.receive_hello_reply(&member.link_to(3), &durable_hello_from(3)).expect("a member");
    assert_eq!(member.cluster_id(), Some(OWN.node_id));
}

/// Without an id, one wrong `--peer` would merge this cluster with another.
#[test]
fn a_cluster_gets_an_id_although_its_other_member_is_down_at_the_first_write() {
    let first_run = DurableNode::new(FsyncPolicy::Always);
    first_run.replication.manager.readiness.set_needed(false);
    first_run.replication.receive_hello(&durable_hello_from(3));
    let disk = first_run.disk.after_power_loss(&mut Random(0));
    let node = DurableNode::start(disk, FsyncPolicy::Always).replication;

    node.write_a_key();

    assert_eq!(node.cluster_id(), Some(OWN.node_id));
}

/// The cluster from which the node is about to get its copy may have an id already.
#[test]
fn a_clients_write_during_a_bootstrap_makes_no_id() {
    let node = durable_node();
    node.manager.readiness.set_needed(true);
    node.receive_hello(&durable_hello_from(3));

    node.write_a_key();

    assert_eq!(node.cluster_id(), None);
}

#[test]
fn a_node_joins_the_first_of_two_clusters_and_refuses_the_second() {
    let node = durable_node();

    assert!(node.accepts(&hello_by_seed(3, SHOP)));

    assert!(!node.accepts(&hello_by_seed(4, TEST)));
    assert!(!node.accepts(&hello_by_id(4, TEST)));
    assert_eq!(node.cluster_id(), Some(SHOP));
}

/// Node 4 was empty and named two clusters. It has joined the other one, and still dials its seed.
#[test]
fn a_member_that_has_joined_another_cluster_is_refused() {
    let node = durable_node();
    assert!(node.accepts(&hello_by_seed(3, SHOP)));
    assert!(node.accepts(&Hello { cluster_id: None, ..hello_by_seed(4, TEST) }));

    assert!(!node.accepts(&hello_by_seed(4, TEST)));
    assert_eq!(node.cluster_id(), Some(SHOP));
}

#[test]
fn members_of_each_other_take_the_smaller_id() {
    let node = durable_node();
    assert!(node.accepts(&hello_by_seed(3, SHOP)));

    for id_of_member in [TEST, SHOP] {
        assert!(node.accepts(&hello_by_id(3, id_of_member)));
        assert_eq!(node.cluster_id(), Some(TEST));
    }
}

/// The file `seeds` still has the id if the operator has moved only the file `node` away.
#[test]
fn a_node_that_starts_without_members_gives_up_its_saved_id() {
    let node = TestNode::on_disk(|_| Ok(()));
    lock(node.manager.cluster.members()).cluster_id = Some(SHOP);

    node.manager.start_links();

    assert!(node.accepts(&hello_by_seed(4, TEST)));
}

#[test]
fn a_node_that_has_removed_its_last_member_may_join_another_cluster() {
    let node = durable_node();
    assert!(node.accepts(&hello_by_seed(3, SHOP)));

    node.forget(3);

    assert!(node.accepts(&hello_by_seed(4, TEST)));
}
