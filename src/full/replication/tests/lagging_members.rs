//! No tombstone is dropped while one member may still have the deleted value.
//!
//! The node under test has deleted a key, and has two members. One has the delete, and agrees to
//! whatever the node reports. If that were enough, the other would later bring the key back.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::{START, TestNode, durable_hello_from};
use crate::base::types::NodeId;
use crate::command::operation::Operation;
use crate::peers::identity::Incarnation;

/// The member that has acknowledged the delete.
const UP_TO_DATE: NodeId = 3;
/// The member that may still have the value.
const LAGGING: NodeId = 4;

/// More seconds than the stability protocol needs to drop a tombstone.
const COLLECTION_SECS: usize = 30;

/// Returns a node that has deleted a key, and has [`UP_TO_DATE`] as its only member so far.
fn node_with_tombstone() -> TestNode {
    let node = TestNode::in_memory();
    node.receive_hello(&durable_hello_from(UP_TO_DATE));
    node.manager.writer.write(&Operation::delete(b"k"), START, |_| 0).unwrap();

    set_live(&node, UP_TO_DATE, UP_TO_DATE);
    acknowledge_all(&node, UP_TO_DATE);
    node
}

/// Pretends that the link to `member` is live, and that the node `answering` is at its other end.
fn set_live(node: &TestNode, member: NodeId, answering: NodeId) {
    let incarnation = Incarnation { node_id: answering, run_id: 1 };
    node.link_to(member).edit_status(|status| status.incarnation = Some(incarnation));
}

/// Pretends that the node at the end of the link to `member` has acknowledged every write.
fn acknowledge_all(node: &TestNode, member: NodeId) {
    let end = node.manager.cluster.changes().end();
    node.link_to(member).edit_status(|status| status.acked = Some(end));
}

/// Gives the node time to collect, and returns how many tombstones it has left. Each second, every
/// link completes an anti-entropy round and a poll, and its peer repeats the node's own report.
fn tombstones_after_collection(node: &TestNode) -> usize {
    let cluster = &node.manager.cluster;
    let collector = &node.manager.tombstones;

    for _ in 0..COLLECTION_SECS {
        node.tick_after(1_000);

        for (&link_id, link) in cluster.links().iter() {
            let now_ms = cluster.host().uptime_ms();
            link.edit_status(|status| status.last_round_start_ms = now_ms);

            let peer = link.status().incarnation.expect("the link is live").node_id;
            let is_new_connection = false;
            if let Some((poll, _request)) = collector.begin_poll(peer, is_new_connection) {
                collector.record_report(link_id, poll, collector.last_report());
            }
        }
    }
    node.manager.store.size().tombstones
}

#[test]
fn no_tombstone_is_dropped_while_the_link_to_a_member_cannot_be_started() {
    let node = node_with_tombstone();
    node.host_faults.cannot_start_links.store(true, Ordering::Relaxed);
    node.receive_hello(&durable_hello_from(LAGGING));
    assert!(node.manager.cluster.link_to(LAGGING).is_none());

    assert_eq!(tombstones_after_collection(&node), 1, "the member cannot have the delete");

    node.host_faults.cannot_start_links.store(false, Ordering::Relaxed);
    node.manager.update_links();
    set_live(&node, LAGGING, LAGGING);
    acknowledge_all(&node, LAGGING);
    assert_eq!(tombstones_after_collection(&node), 0);
}

#[test]
fn no_tombstone_is_dropped_while_a_member_has_acknowledged_nothing() {
    let node = node_with_tombstone();
    node.receive_hello(&durable_hello_from(LAGGING));
    set_live(&node, LAGGING, LAGGING);

    assert_eq!(tombstones_after_collection(&node), 1, "the member may lack the delete");

    acknowledge_all(&node, LAGGING);
    assert_eq!(tombstones_after_collection(&node), 0);
}

#[test]
fn no_tombstone_is_dropped_while_another_node_answers_in_place_of_a_member() {
    const STRANGER: NodeId = 5;
    let node = node_with_tombstone();
    node.receive_hello(&durable_hello_from(LAGGING));
    set_live(&node, LAGGING, STRANGER);
    acknowledge_all(&node, LAGGING);

    assert_eq!(tombstones_after_collection(&node), 1, "only the stranger has the delete");

    set_live(&node, LAGGING, LAGGING);
    assert_eq!(tombstones_after_collection(&node), 0);
}

/// The report is still about the view with both members, so it must not claim that both have the
/// delete.
#[test]
fn a_member_that_is_forgotten_during_a_report_does_not_count_as_up_to_date() {
    let node = node_with_tombstone();
    node.receive_hello(&durable_hello_from(LAGGING));
    set_live(&node, LAGGING, LAGGING);
    assert_eq!(tombstones_after_collection(&node), 1);
    let report_before = node.manager.tombstones.last_report();

    // The collector reads the uptime after it has computed the view, and before it asks the links.
    let manager = Arc::clone(&node.manager);
    node.interrupt_next_uptime_read(move || manager.forget(&format!("{LAGGING:016x}")).unwrap());
    let peer_has_tombstones = false;
    let report = node.manager.tombstones.report_to_peer(peer_has_tombstones);

    assert!(node.manager.cluster.link_to(LAGGING).is_none());
    assert_eq!(report, report_before);
}
