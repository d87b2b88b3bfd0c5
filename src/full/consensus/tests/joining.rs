//! How a new node asks to join a cluster, and what it tells its operator meanwhile.

use std::sync::mpsc;

use super::links::{FOLLOWER_TERM, follower_of_node_2};
use super::*;
use crate::base::test_logger::on_warning;
use crate::consensus::link_protocol::RaftLinkProtocol;
use crate::consensus::member_changes::add_learner;
use crate::peers::identity::LinkId;
use crate::peers::link::protocol::{LinkProtocol, ProtocolStep};
use crate::peers::link::status::PeerHandle;

/// Completes a handshake, and returns whether the link sends another `Hello` two seconds later.
fn repeats_hello(protocol: &mut RaftLinkProtocol) -> bool {
    protocol.before_hello(0, &hello_from(OWN_ID));
    protocol.on_handshake(0, &Hello::default());
    matches!(protocol.choose_step(2_000), Ok(ProtocolStep::Handshake))
}

/// If the leader dies before the commit, its successor learns of the node only from its `Hello`.
#[test]
fn a_new_node_repeats_its_hello_until_its_join_is_committed() {
    let node = TestNode::start(&ModelDisk::default());
    let peer = Arc::new(PeerHandle::new(LinkId(1), ""));
    let mut protocol = node.consensus.new_link_protocol(peer);

    let join = append_request(1, LOG_START, 0, &[first_entry(1)]);
    node.append(&join).expect("accepted");
    assert!(repeats_hello(&mut protocol));

    let commit = AppendEntries { leader_commit: 1, ..join };
    node.append(&commit).expect("accepted");
    assert!(!repeats_hello(&mut protocol));
}

/// The peer would refuse this node as a leader, because its last `Hello` named no cluster.
#[test]
fn a_node_that_joins_during_a_handshake_repeats_its_hello_at_once() {
    let node = TestNode::start(&ModelDisk::default());
    let peer = Arc::new(PeerHandle::new(LinkId(1), ""));
    peer.set_connected(&hello_from(2));
    let mut protocol = node.consensus.new_link_protocol(peer);

    protocol.before_hello(0, &Hello { cluster_id: None, ..hello_from(OWN_ID) });
    node.append(&append_request(1, LOG_START, 1, &[first_entry(1)])).expect("accepted");
    protocol.on_handshake(0, &hello_from(2));

    assert_eq!(protocol.choose_step(0).expect("a step"), ProtocolStep::Handshake);
}

/// A new node greets every member, and only the leader can add it. That is no cause for alarm.
#[test]
fn a_follower_does_not_warn_of_a_node_that_asks_to_join() {
    let node = TestNode::start(&ModelDisk::default());
    node.append(&append_request(1, LOG_START, 1, &[first_entry(1)])).expect("accepted");
    let (sender, warnings) = mpsc::channel();
    on_warning(move |warning| sender.send(warning).expect("the test is still running"));

    add_learner(&node.consensus.driver, &Hello { cluster_id: None, ..hello_from(4) });

    assert_eq!(warnings.try_recv().ok(), None);
}

/// Returns an empty node that a leader has reached, but has sent no entry.
fn node_reached_by_leader() -> TestNode {
    let node = TestNode::start(&ModelDisk::default());
    let leaders_last = EntryId { index: 9, term: 1 };
    node.append(&append_request(1, leaders_last, 9, &[])).expect("the node replies");
    node
}

fn readiness(node: &TestNode) -> String {
    node.consensus.reason_not_ready().expect("the node is not ready").to_string()
}

#[test]
fn a_new_node_does_not_blame_the_network_at_any_step_of_its_state_transfer() {
    let node = node_reached_by_leader();
    let entries = [first_entry(1), put_entry(2, 1, "k", "v")];
    let mut reasons = vec![readiness(&node)];

    node.receive_records(1, &entries).expect("accepted");
    reasons.push(readiness(&node));

    node.request(leader_of(1), install_request(last_id(&entries))).expect("accepted");
    reasons.push(readiness(&node));

    // The node needs no leader to write its snapshot.
    node.let_election_timer_expire();
    reasons.push(readiness(&node));

    for reason in reasons {
        assert!(reason.contains("is joining the cluster"), "{reason}");
        assert!(!reason.contains("--advertise"), "{reason}");
    }
}

#[test]
fn a_new_node_points_to_the_network_once_its_leader_falls_silent() {
    let node = node_reached_by_leader();
    node.receive_records(1, &[first_entry(1)]).expect("accepted");

    node.let_election_timer_expire();

    assert!(readiness(&node).contains("--advertise"), "{}", readiness(&node));
}

#[test]
fn a_member_names_its_state_transfer_instead_of_blaming_the_leader() {
    let (follower, _link) = follower_of_node_2(&ModelDisk::default());

    follower.begin_transfer(FOLLOWER_TERM).expect("accepted");

    assert!(readiness(&follower).contains("state transfer"), "{}", readiness(&follower));
}

/// Otherwise `export --stale` would take the node's empty store for a copy of the data.
#[test]
fn a_new_node_refuses_even_stale_reads() {
    let node = node_reached_by_leader();
    let allow_stale = true;
    node.consensus.new_batch().prepare_read(allow_stale).expect_err("the node has no cluster");

    node.append(&append_request(1, LOG_START, 1, &[first_entry(1)])).expect("accepted");
    node.consensus.new_batch().prepare_read(allow_stale).expect("the node has joined");
}
