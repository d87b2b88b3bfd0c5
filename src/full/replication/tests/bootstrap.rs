//! What a node that has just started may conclude from its peers, and what it may tell its clients.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use super::durable_node::DurableNode;
use super::{OWN, START_MS, TestNode, durable_hello_from, hello_from};
use crate::base::locks::{lock, poll};
use crate::base::reason::{Cause, Reason};
use crate::base::types::{NodeId, RunId};
use crate::config::{Configuration, FsyncPolicy};
use crate::durability::tests::disk_model::ModelDisk;
use crate::peers::handshake::handler::PeerHandler;
use crate::peers::handshake::own_hello::local_hello;
use crate::peers::link::inbound::InboundPeer;
use crate::peers::link::status::PeerState;
use crate::peers::members::list::AddressSource;
use crate::peers::messages::hello::{Hello, HelloRecipient, Standing};
use crate::replication::readiness::read_gate::BatchDeadline;
use crate::replication::{MembershipStorage, SavedMembership};
use crate::store::record::Record;
use crate::store::version::Version;

/// A member that has the cluster's data.
const SOURCE: NodeId = 3;
/// A member that has no data.
const EMPTY_PEER: NodeId = 4;
/// The origin of the records that other nodes have written.
const OTHER_RUN: RunId = 77;

const ONE_DAY_MS: u64 = 86_400_000;

fn hello_of_empty_peer(standing: Standing) -> Hello {
    Hello { standing, ..hello_from(EMPTY_PEER) }
}

impl TestNode {
    /// Creates a node that waits for the initial sync of [`SOURCE`]. Also returns that connection.
    fn bootstrapping() -> (Self, InboundPeer) {
        let mut configuration = Configuration::default();
        configuration.limits.seeds_timeout = Duration::ZERO;
        let node = TestNode::assemble(configuration, &Arc::default(), None, None);

        let connection = node.accept_connection(&hello_from(SOURCE));
        assert!(node.manager.readiness.is_catching_up());
        (node, connection)
    }

    /// Creates an empty in-memory node with the given `--peer` addresses, and starts its links.
    fn naming(seeds: &[&str]) -> Self {
        let node = TestNode::with_seeds(None, seeds);
        node.manager.start_links();
        node
    }

    /// Completes a handshake on the link to the node that replies with `reply`.
    fn connect_to(&self, reply: &Hello) {
        self.receive_hello(reply);
        let link = self.link_to(reply.node_id);
        self.receive_hello_reply(&link, reply).expect("a member");
        link.peer.set_connected(reply);
        self.manager.readiness.update();
    }

    /// Returns why this node is not ready, or an empty string.
    fn unready_reason(&self) -> String {
        let reason = self.manager.readiness.missing_data_reason();
        reason.map(|reason| reason.to_string()).unwrap_or_default()
    }

    fn store(&self, key: &[u8], value: Option<&[u8]>, expiry_ms: Option<u64>, origin: RunId) {
        let version = Version { time: 1, origin };
        self.manager.store.merge(&Record { version, key, value, expiry_ms }, |_| 0);
    }

    /// Returns whether a read-modify-write would have to wait at the given uptime.
    fn delays_increments_at(&self, uptime_ms: u64) -> bool {
        self.time.uptime_ms.store(uptime_ms, Ordering::Relaxed);
        self.manager.readiness.may_have_unknown_members()
    }
}

#[test]
fn a_node_waits_for_its_seed_until_an_operator_forgets_it() {
    let node = TestNode::naming(&["localhost:3"]);
    node.store(b"written here", Some(b"value"), None, OWN.run_id);
    node.tick_after(ONE_DAY_MS);

    let reason = node.unready_reason();
    assert!(reason.contains("no answer yet from localhost:3"), "{reason}");
    assert!(node.manager.readiness.is_catching_up());

    let (_, id) = reason.split_once("PEER FORGET ").expect("advice");
    node.manager.forget(id).expect("a seed");
    assert_eq!(node.unready_reason(), "");
}

/// The empty peer may itself be waiting for a node that has the data.
#[test]
fn a_node_founds_a_cluster_only_when_its_members_have_finished_their_search() {
    let node = TestNode::naming(&["localhost:4"]);

    node.connect_to(&hello_of_empty_peer(Standing::Searching));
    node.tick_after(ONE_DAY_MS);
    assert!(node.unready_reason().contains("until localhost:4 has heard"));

    // Only a reply lists the peer's members, one of which may have been filled since.
    node.receive_hello(&hello_of_empty_peer(Standing::FoundNoData));
    assert_ne!(node.unready_reason(), "");

    node.connect_to(&hello_of_empty_peer(Standing::FoundNoData));
    assert_eq!(node.unready_reason(), "");
}

/// The name lists this node, a stopped node with the data, and in one case another new node.
#[test]
fn a_node_waits_for_every_address_of_a_name() {
    let [own, new, stopped] =
        ["127.0.0.1:9", "127.0.0.2:9", "127.0.0.3:9"].map(|text| text.parse().expect("an address"));

    for has_new_peer in [false, true] {
        let node = TestNode::naming(&["db:9"]);
        let link = node.manager.cluster.links().values().next().cloned().expect("a link");
        let others = if has_new_peer { vec![new, stopped] } else { vec![stopped] };

        link.peer.pretend_dial([&[own], &others[..]].concat());
        let own_reply = local_hello(&*node.manager).expect("an address");
        node.receive_hello_reply(&link, &own_reply).expect_err("it is this node");
        if has_new_peer {
            let reply = hello_of_empty_peer(Standing::FoundNoData);
            link.peer.pretend_dial(vec![new, stopped, own]);
            node.receive_hello_reply(&link, &reply).expect_err("the link tries the next address");
            node.connect_to(&reply);
        }
        node.tick_after(ONE_DAY_MS);

        let reason = node.unready_reason();
        assert!(reason.contains("no answer yet from db:9 at 127.0.0.3, "), "{reason}");
        assert!(node.manager.readiness.is_catching_up());

        node.manager.forget("db:9").expect("a seed");
        assert_eq!(node.unready_reason(), "");
    }
}

#[test]
fn a_read_is_refused_at_once_while_no_sync_is_running() {
    const READ_TIMEOUT: Duration = Duration::from_secs(60);
    let mut configuration = Configuration::default();
    configuration.limits.seeds_timeout = READ_TIMEOUT;
    let node = TestNode::assemble(configuration, &Arc::default(), None, None);

    // The source connects, stays for a while, and is lost.
    let connection = node.accept_connection(&durable_hello_from(SOURCE));
    node.tick_after(5_000);
    assert!(node.manager.readiness.is_making_progress());
    drop(connection);

    let started_at = Instant::now();
    let result = node.manager.readiness.wait_for_keys(&[b"key"], &mut BatchDeadline::default());

    assert!(started_at.elapsed() < READ_TIMEOUT);
    let error = result.expect_err("the source may have the key").to_string();
    assert!(error.contains("no answer yet from localhost:3"), "{error}");
}

/// A client that starts two nodes and reads at once should not have to retry.
#[test]
fn a_read_waits_while_new_nodes_are_finding_each_other() {
    let node = TestNode::naming(&["localhost:4"]);
    assert!(!node.manager.readiness.is_making_progress());

    node.receive_hello(&hello_of_empty_peer(Standing::Searching));
    assert!(node.manager.readiness.is_making_progress());

    node.tick_after(1_000);
    node.receive_hello(&hello_of_empty_peer(Standing::Searching));
    assert!(!node.manager.readiness.is_making_progress());
}

/// A handshake adds its member first, and updates the bootstrap in a later step.
#[test]
fn a_node_that_learns_of_a_member_during_a_readiness_check_is_not_ready() {
    let node = TestNode::with_seeds(None, &["localhost:3"]);
    let readiness = &node.manager.readiness;
    readiness.update();

    let is_durable = false;
    let mut members = lock(node.manager.cluster.members());
    members.upsert(SOURCE, "localhost:3", is_durable, AddressSource::Firsthand).expect("added");
    drop(members);

    assert!(readiness.explain_cached_state().is_some(), "the node is ready without any data");
}

#[test]
fn a_transaction_that_has_waited_for_a_peer_also_waits_for_its_data() {
    let mut configuration = Configuration::default();
    configuration.limits.seeds_timeout = Duration::from_secs(5);
    let node = DurableNode::start_with(ModelDisk::default(), configuration);
    let manager = &node.replication.manager;

    // A peer that suspects a duplicate id holds writes back, until the test lets them go.
    node.replication.receive_hello(&hello_of_empty_peer(Standing::Searching));
    let link = node.replication.link_to(EMPTY_PEER);
    link.peer.set_state(PeerState::Refused(Reason::new(Cause::DuplicateCheck, "duplicate?")));
    manager.readiness.update();
    assert!(!manager.readiness.is_catching_up());

    thread::scope(|scope| {
        let client = scope.spawn(|| node.serve_client("MULTI GET missing"));
        while manager.cluster.waiters().count() == 0 {
            assert!(!client.is_finished(), "the transaction has not waited");
            thread::yield_now();
        }

        manager.readiness.set_needed(true);
        let _source = node.replication.accept_connection(&hello_from(SOURCE));
        link.peer.set_state(PeerState::Live);

        let error = client.join().expect("no panic").expect_err("the key may yet arrive");
        assert!(error.to_string().contains("catching up"), "{error}");
    });
}

#[test]
fn a_new_member_starts_the_catch_up_before_any_waiting_write_is_woken() {
    const TIMEOUT: Duration = Duration::from_secs(60);
    let node = TestNode::in_memory();
    let manager = &node.manager;

    thread::scope(|scope| {
        // This runs under the waiters' lock, so the handshake stops at its first wake-up.
        manager.cluster.waiters().wait_until(TIMEOUT, || {
            scope.spawn(|| node.receive_hello(&hello_from(SOURCE)));

            let has_begun = poll(TIMEOUT, || manager.readiness.is_catching_up(), |&is_set| is_set);
            assert!(has_begun, "a woken write would pass the read gate");
            true
        });
    });
}

#[test]
fn a_restart_before_the_first_key_does_not_end_a_bootstrap() {
    let first_run = TestNode::in_memory();
    first_run.receive_hello(&durable_hello_from(SOURCE));
    let list = lock(first_run.manager.cluster.members()).to_saved();

    let saved = SavedMembership { list, needs_bootstrap: true, ..SavedMembership::default() };
    let last_saved = Mutex::new(saved);
    let storage = MembershipStorage { last_saved, max_timestamp: 0, save: Box::new(|_, _| Ok(())) };
    let node = TestNode::new(Some(storage));
    node.connect_to(&hello_of_empty_peer(Standing::FoundNoData));
    node.tick_after(ONE_DAY_MS);

    assert!(node.manager.readiness.is_catching_up());
}

/// Otherwise one crashed member would keep every new node from joining.
#[test]
fn one_sync_ends_a_bootstrap_although_another_member_is_down() {
    let (node, _source) = TestNode::bootstrapping();
    node.receive_hello(&durable_hello_from(5));

    node.manager.on_sync_complete(&hello_from(SOURCE));

    assert_eq!(node.unready_reason(), "");
}

/// After a power loss, the node would otherwise be ready with a part of its copy.
#[test]
fn the_data_is_on_disk_before_the_end_of_a_bootstrap_is() {
    let node = DurableNode::new(FsyncPolicy::Everysec);
    let _source = node.replication.accept_connection(&durable_hello_from(SOURCE));
    node.serve_client("SET key v").expect("a blind write");
    assert!(!node.log.is_synced(node.log.end()));

    node.replication.manager.on_sync_complete(&durable_hello_from(SOURCE));
    node.replication.tick_after(1_000);

    assert!(node.log.is_synced(node.log.end()));
}

#[test]
fn only_a_delete_on_this_node_proves_that_a_key_is_missing() {
    let (node, _source) = TestNode::bootstrapping();
    node.store(b"live", Some(b"value"), None, OTHER_RUN);
    node.store(b"deleted here", None, None, OWN.run_id);
    node.store(b"deleted earlier", None, None, OTHER_RUN);
    node.store(b"expired", Some(b"value"), Some(START_MS - 1), OTHER_RUN);

    let deadline = &mut BatchDeadline::default();
    node.manager
        .readiness
        .wait_for_keys(&[b"live", b"deleted here"], deadline)
        .expect("both are known");
    for key in ["deleted earlier", "expired", "never seen"] {
        node.manager.readiness.wait_for_keys(&[b"live", key.as_bytes()], deadline).expect_err(key);
    }
}

/// A read may have begun to wait just before the last data arrived.
#[test]
fn a_missing_key_needs_no_proof_once_the_node_has_caught_up() {
    let (node, _source) = TestNode::bootstrapping();
    node.manager.on_sync_complete(&hello_from(SOURCE));

    let deadline = &mut BatchDeadline::default();
    let result = node.manager.readiness.wait_for_keys(&[b"never seen"], deadline);

    result.expect("the key is known to be missing");
}

#[test]
fn a_new_node_delays_increments_for_a_second_after_it_starts_to_listen() {
    let node = TestNode::in_memory();
    node.tick_after(5_000);
    node.manager.start_links();

    assert!(node.delays_increments_at(5_999));
    assert!(!node.delays_increments_at(6_000));
}

#[test]
fn a_restarted_node_delays_increments_until_a_former_peer_has_dialed_twice() {
    let node = TestNode::in_memory();
    node.manager.start_links();

    // After its longest backoff, the peer asks for the id that this node had before its restart.
    node.tick_after(800);
    node.receive_hello(&Hello { recipient: HelloRecipient::Node(9), ..hello_from(SOURCE) });
    assert!(!node.manager.cluster.has_members());

    // The peer's next attempt may take as long again.
    assert!(node.delays_increments_at(1_600));

    // The node may also be new, and merely have the address of a former member.
    assert!(!node.delays_increments_at(2_000));
}
