//! When a node logs that it may have lost its data, and for how long it waits for that data.
//!
//! A *stranger* dials the node under test, and expects another node id there. The node warns once
//! if the stranger has not become a member after three ticks of the maintenance thread.

use std::sync::atomic::Ordering;
use std::sync::mpsc::{self, Receiver};

use super::durable_node::DurableNode;
use super::{TestNode, hello_from};
use crate::base::locks::lock;
use crate::base::random::Random;
use crate::base::test_logger::on_warning;
use crate::base::types::NodeId;
use crate::config::{Configuration, FsyncPolicy, Group, MEMBERS_MAX};
use crate::peers::handshake::accept_hello;
use crate::peers::messages::hello::{Hello, HelloRecipient, Standing};

const GRACE_TICKS: usize = 3;

/// Long enough for any countdown to end, and for a second one.
const MANY_TICKS: usize = 10 * GRACE_TICKS;

const NO_WARNINGS: [String; 0] = [];

/// A node together with the warnings that it has logged.
struct WatchedNode {
    node: TestNode,
    warnings: Receiver<String>,
}

impl WatchedNode {
    fn new(node: TestNode) -> Self {
        let (sender, warnings) = mpsc::channel();
        on_warning(move |warning| sender.send(warning).expect("the test is still running"));
        WatchedNode { node, warnings }
    }

    /// Delivers a HELLO from `stranger` that is meant for this node's predecessor.
    fn refuse(&self, stranger: NodeId) {
        self.node.receive_hello(&misdirected_hello_from(stranger));
    }

    /// Runs `count` ticks. Returns the warnings of refusals since the last call.
    fn tick(&self, count: usize) -> Vec<String> {
        for _ in 0..count {
            self.node.tick_after(1_000);
        }
        self.warnings.try_iter().filter(|warning| warning.contains("refused the peer")).collect()
    }

    /// Asserts that the warning about `stranger` comes after exactly `ticks` more ticks.
    #[track_caller]
    fn assert_warns_after(&self, ticks: usize, stranger: NodeId) {
        assert_eq!(self.tick(ticks - 1), NO_WARNINGS);

        let warnings = self.tick(1);
        let expected = format!("possible data loss: localhost:{stranger} expected");
        assert_eq!(warnings.len(), 1, "{warnings:?}");
        assert!(warnings[0].contains(&expected), "{warnings:?}");
    }

    fn refused_count(&self) -> u64 {
        self.node.manager.cluster.inbound().refused.count.load(Ordering::Relaxed)
    }
}

fn misdirected_hello_from(stranger: NodeId) -> Hello {
    const PREDECESSOR: NodeId = 0xDEAD;

    Hello { recipient: HelloRecipient::Node(PREDECESSOR), ..hello_from(stranger) }
}

/// An in-memory node is restarted with `--data-dir`. Its peer looks for the old id once, and then
/// dials the same address as its seed.
#[test]
fn adding_a_data_directory_is_no_warning() {
    let watched = WatchedNode::new(TestNode::on_disk(|_| Ok(())));
    watched.refuse(3);
    assert_eq!(watched.tick(GRACE_TICKS - 1), NO_WARNINGS);

    watched.node.receive_hello(&Hello { recipient: HelloRecipient::Anyone, ..hello_from(3) });

    assert_eq!(watched.tick(MANY_TICKS), NO_WARNINGS);
    assert_eq!(watched.refused_count(), 0);
}

#[test]
fn a_stranger_that_has_moved_been_replaced_or_been_banned_is_no_warning() {
    let watched = WatchedNode::new(TestNode::in_memory());
    for stranger in [3, 4, 5] {
        watched.refuse(stranger);
    }

    watched.node.receive_hello(&Hello { address: "localhost:30".into(), ..hello_from(3) });
    watched.node.receive_hello(&Hello { node_id: 40, ..hello_from(4) });
    watched.node.forget(5);

    assert_eq!(watched.tick(MANY_TICKS), NO_WARNINGS);
}

/// A peer looks for an in-memory member only once.
#[test]
fn a_split_is_logged_once_even_if_the_stranger_never_dials_again() {
    let watched = WatchedNode::new(TestNode::in_memory());

    watched.refuse(3);

    watched.assert_warns_after(GRACE_TICKS, 3);
    assert_eq!(watched.tick(MANY_TICKS), NO_WARNINGS);
    assert_eq!(watched.refused_count(), 1);
}

#[test]
fn repeated_dials_do_not_delay_the_warning() {
    let watched = WatchedNode::new(TestNode::in_memory());
    for _ in 1..GRACE_TICKS {
        watched.refuse(3);
        assert_eq!(watched.tick(1), NO_WARNINGS);
    }

    watched.refuse(3);

    assert_eq!(watched.refused_count(), 0);
    watched.assert_warns_after(1, 3);
}

#[test]
fn an_empty_node_waits_for_data_only_while_a_stranger_keeps_dialing() {
    const SILENCE_TICKS: usize = 10;

    let watched = WatchedNode::new(TestNode::in_memory());
    let readiness = &watched.node.manager.readiness;
    readiness.set_needed(true);
    for _ in 0..3 {
        watched.refuse(3);
        watched.tick(SILENCE_TICKS);
        assert!(readiness.is_catching_up());
    }

    watched.tick(1);

    assert!(!readiness.is_catching_up());
    assert!(readiness.missing_data_reason().is_some());
}

/// Cuts the node's power, and starts it again without `--peer`.
fn restart(node: &DurableNode) -> DurableNode {
    let disk = node.disk.after_power_loss(&mut Random(0));
    let node = DurableNode::start(disk, FsyncPolicy::Always);
    node.replication.manager.start_links();
    node
}

/// With a client's write, the directory is no longer empty, and could pass for the whole store. The
/// node crashes before any tick, and is asked before the stranger has dialed it again.
#[test]
fn restarts_with_a_clients_write_do_not_end_the_wait_but_the_strangers_silence_does() {
    let mut node = DurableNode::new(FsyncPolicy::Always);
    node.replication.receive_hello(&misdirected_hello_from(3));
    node.serve_client("SET session v").expect("a blind write");

    for _ in 0..2 {
        node = restart(&node);
        for command in ["GET visits", "INCR visits", "FLUSHALL"] {
            node.serve_client(command).expect_err(command);
        }
    }

    node.replication.receive_hello(&misdirected_hello_from(3));
    for _ in 0..GRACE_TICKS {
        node.replication.tick_after(1_000);
    }
    node.serve_client("GET visits").expect_err("the stranger has dialed again");

    for _ in 0..MANY_TICKS {
        node.replication.tick_after(1_000);
    }
    restart(&node).serve_client("INCR visits").expect("the wait has ended for good");
}

/// An `INCR` before the stranger's next dial would count from 0.
#[test]
fn restarts_with_an_empty_directory_do_not_end_the_wait() {
    let mut node = DurableNode::new(FsyncPolicy::Always);
    node.replication.receive_hello(&misdirected_hello_from(3));

    for _ in 0..2 {
        node = restart(&node);
        for command in ["GET visits", "INCR visits"] {
            node.serve_client(command).expect_err(command);
        }
    }
}

/// After a restart, the empty member answers before the stranger dials again. Either node would
/// found a cluster if this one said that it had found no data.
#[test]
fn a_restart_beside_an_empty_member_does_not_end_the_wait_but_the_strangers_silence_does() {
    for is_durable in [false, true] {
        for standing in [Standing::Searching, Standing::FoundNoData] {
            let member = Hello { is_durable, standing, ..hello_from(4) };
            let mut node = DurableNode::new(FsyncPolicy::Always);
            node.replication.receive_hello(&misdirected_hello_from(3));
            node.replication.receive_hello(&member);

            for _ in 0..2 {
                node = restart(&node);
                node.replication.complete_handshake(&member);
                node.replication.tick_after(2_000);

                assert_eq!(node.replication.manager.readiness.standing(), Standing::Searching);
                node.serve_client("GET visits").expect_err("the stranger may still dial");
            }

            node.replication.tick_after(1_000);
            node.serve_client("GET visits").expect("the stranger is gone");
        }
    }
}

#[test]
fn a_new_node_that_no_stranger_has_dialed_serves_at_once_after_a_restart() {
    let node = DurableNode::new(FsyncPolicy::Always);
    node.replication.manager.start_links();
    node.serve_client("SET session v").expect("a blind write");

    restart(&node).serve_client("INCR visits").expect("nothing suggests a loss");
}

/// The stranger may have named this node with `--peer`, and then brings the data in a moment. A
/// read in between must neither call a key missing nor fail.
#[test]
fn a_strangers_dial_holds_reads_back_without_waiting_for_a_tick() {
    let watched = WatchedNode::new(TestNode::in_memory());
    let readiness = &watched.node.manager.readiness;
    readiness.set_needed(true);

    watched.refuse(3);

    assert!(readiness.is_catching_up());
    assert!(readiness.is_making_progress());
}

/// Such a node starts empty every time, so it has lost nothing. If it waited, a forgotten member of
/// an earlier cluster would break the README's example.
#[test]
fn a_node_of_the_script_stops_waiting_although_the_stranger_keeps_dialing() {
    let watched = WatchedNode::new(TestNode::in_memory());
    let manager = &watched.node.manager;
    let group = Group::of_script(&Configuration::default(), Vec::new());
    lock(manager.cluster.members()).identity.group = Some(group);
    manager.readiness.set_needed(true);
    watched.refuse(3);
    assert!(manager.readiness.is_catching_up());

    for _ in 0..=GRACE_TICKS {
        watched.tick(1);
        watched.refuse(3);
    }

    assert!(!manager.readiness.is_catching_up());
}

#[test]
fn each_dial_after_the_warning_is_counted_but_not_logged() {
    let watched = WatchedNode::new(TestNode::in_memory());
    watched.refuse(3);
    watched.assert_warns_after(GRACE_TICKS, 3);

    for expected_count in 2..5 {
        watched.refuse(3);
        assert_eq!(watched.tick(MANY_TICKS), NO_WARNINGS);
        assert_eq!(watched.refused_count(), expected_count);
    }
}

/// Members repeat their handshakes, and nodes on two machines may both advertise `localhost:3`.
#[test]
fn a_member_with_the_address_of_a_reported_stranger_causes_no_second_warning() {
    let watched = WatchedNode::new(TestNode::in_memory());
    watched.refuse(3);
    watched.assert_warns_after(GRACE_TICKS, 3);

    watched.node.receive_hello(&Hello { node_id: 30, ..hello_from(3) });
    watched.refuse(3);

    assert_eq!(watched.tick(MANY_TICKS), NO_WARNINGS);
    assert_eq!(watched.refused_count(), 2);
}

/// Other refusals are logged at most once a second, and again whenever their reason changes. The
/// warning about the split must neither be lost to that limit, nor count as such a change.
#[test]
fn two_reasons_for_refusing_one_stranger_are_logged_once_each() {
    let watched = WatchedNode::new(TestNode::in_memory());
    let hello = Hello { address: "192.0.2.1:3".into(), ..misdirected_hello_from(3) };

    let mut warnings = Vec::new();
    for _ in 0..MANY_TICKS {
        let reply = accept_hello(watched.node.manager.clone(), &hello, None, &mut None);
        assert!(reply.is_err(), "the node may not dial that address");
        warnings.extend(watched.tick(1));
    }

    assert_eq!(warnings.len(), 2, "{warnings:?}");
    assert!(warnings[1].contains("possible data loss"), "{warnings:?}");
}

#[test]
fn a_stranger_that_joins_does_not_excuse_another() {
    let watched = WatchedNode::new(TestNode::in_memory());
    watched.refuse(3);
    watched.refuse(4);

    watched.node.receive_hello(&hello_from(4));

    watched.assert_warns_after(GRACE_TICKS, 3);
    assert_eq!(watched.tick(MANY_TICKS), NO_WARNINGS);
}

#[test]
fn strangers_that_dial_at_once_are_logged_one_per_tick() {
    let watched = WatchedNode::new(TestNode::in_memory());

    watched.refuse(3);
    watched.refuse(4);

    watched.assert_warns_after(GRACE_TICKS, 3);
    watched.assert_warns_after(1, 4);
}

#[test]
fn a_later_stranger_has_its_own_time_to_join() {
    let watched = WatchedNode::new(TestNode::in_memory());
    watched.refuse(3);
    watched.assert_warns_after(GRACE_TICKS, 3);

    // The first stranger is still apart.
    watched.refuse(4);
    watched.assert_warns_after(GRACE_TICKS, 4);

    // Both have joined.
    watched.node.receive_hello(&hello_from(3));
    watched.node.receive_hello(&hello_from(4));
    watched.refuse(5);
    watched.assert_warns_after(GRACE_TICKS, 5);
}

#[test]
fn a_node_remembers_a_limited_number_of_strangers() {
    let watched = WatchedNode::new(TestNode::in_memory());

    for stranger in (3..).take(2 * MEMBERS_MAX) {
        watched.refuse(stranger);
    }

    assert_eq!(watched.tick(3 * MEMBERS_MAX).len(), MEMBERS_MAX);
}
