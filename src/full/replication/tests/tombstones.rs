//! Tombstones are kept for as long as some node could bring a deleted key back.

use std::thread;

use super::durable_node::{DurableNode, PEER};
use super::{OWN, START_MS, TestNode, hello_from};
use crate::base::types::{RunId, Timestamp, timestamp_from_millis};
use crate::config::FsyncPolicy;
use crate::node::expiry::tests::run_empty_pass;
use crate::store::record::Record;
use crate::store::version::Version;

impl TestNode {
    /// Merges a value, or a tombstone if `value` is `None`, written at the given uptime.
    fn merge(&self, key: &[u8], uptime_ms: u64, value: Option<&[u8]>) {
        let time = timestamp_from_millis(START_MS + uptime_ms);
        let version = Version { time, origin: OWN.run_id };
        self.manager.store.merge(&Record { version, key, value, expiry_ms: None }, |_| 0);
    }

    fn has_value(&self, key: &[u8]) -> bool {
        self.manager.store.value(key).is_some()
    }

    fn tombstone_count(&self) -> usize {
        self.manager.store.size().tombstones
    }
}

#[test]
fn a_lone_node_keeps_tombstones_for_90_ticks_regardless_of_the_grace_period() {
    let node = TestNode::in_memory();
    node.merge(b"k", 0, None);
    node.manager.skew_guard.clock().observe(timestamp_from_millis(START_MS));

    for tick in 1..90 {
        // A pause of the process, however long, counts as one tick: no peer could dial it then.
        let elapsed_ms = if tick == 81 { 600_000 } else { 1_000 };
        node.tick_after(elapsed_ms);
        assert_eq!(node.tombstone_count(), 1, "after tick {tick}");
    }

    node.tick_after(1_000);
    assert_eq!(node.tombstone_count(), 0);
}

/// As long as the member is running, it may still send old values.
#[test]
fn an_in_memory_member_stays_while_it_is_connected_or_only_silent() {
    let (node, connection) = TestNode::joined_by_node_3();
    drop(connection);
    node.tick_after(600_000);
    assert!(node.manager.cluster.has_members());

    let connection = node.accept_connection(&hello_from(3));
    node.manager.handle_goodbye(&connection);
    node.tick_after(10_000);
    assert!(node.manager.cluster.has_members());

    drop(connection);
    node.tick_after(1_000);
    assert!(!node.manager.cluster.has_members());
}

/// A node that only the forgotten one knew about needs time to turn up, however long this node has
/// been alone before.
#[test]
fn peer_forget_starts_the_90_ticks_over() {
    let node = TestNode::in_memory();
    node.merge(b"k", 0, None);
    node.manager.skew_guard.clock().observe(timestamp_from_millis(START_MS));
    for _ in 1..90 {
        node.tick_after(1_000);
    }

    node.forget(3);

    for tick in 1..90 {
        node.tick_after(1_000);
        assert_eq!(node.tombstone_count(), 1, "after tick {tick}");
    }
    node.tick_after(1_000);
    assert_eq!(node.tombstone_count(), 0);
}

/// A long handoff must not be cut off, and a finished one must not hold back collection forever.
#[test]
fn a_handoff_ends_90_ticks_after_its_last_batch() {
    let (node, _connection) = TestNode::joined_by_node_3();
    let manager = &node.manager;
    let hand_off_batch = || manager.tombstones.merge_handoff(3, || Ok(()));
    node.forget(3);

    for _batch in 0..2 {
        for _ in 1..90 {
            node.tick_after(1_000);
        }
        hand_off_batch().expect("the handoff is still open");
    }

    for _ in 0..90 {
        node.tick_after(1_000);
    }
    hand_off_batch().expect_err("the handoff has ended");
}

#[test]
fn a_batch_that_races_with_peer_forget_does_not_bring_a_deleted_key_back() {
    let (node, connection) = TestNode::joined_by_node_3();

    // Dropping this many tombstones would take long enough for the race to show.
    for key in 0..100_000 {
        node.merge(key.to_string().as_bytes(), 90_000, None);
    }

    let merge_old_value = || {
        node.merge(b"7", 80_000, Some(b"old"));
        Ok(())
    };
    thread::scope(|scope| {
        // Node 3 keeps sending the old value, as with `PEER MERGE`, until it is disconnected.
        scope.spawn(|| while connection.while_current(merge_old_value).is_ok() {});
        node.forget(3);
    });

    assert!(!node.has_value(b"7"));
}

#[test]
fn tombstones_outlive_the_last_member_in_case_it_knew_another_node() {
    let (node, _connection) = TestNode::joined_by_node_3();
    node.merge(b"k", 90_000, None);
    node.forget(3);
    node.tick_after(2_000);

    // Node 4 joined through node 3 while this node could reach neither of them.
    node.receive_hello(&hello_from(4));
    node.merge(b"k", 80_000, Some(b"old"));

    assert!(!node.has_value(b"k"));
}

/// The removed node may hold values that were deleted while it was cut off.
#[test]
fn no_tombstone_is_dropped_during_a_handoff_and_no_batch_is_merged_after_it() {
    let (node, _connection) = TestNode::joined_by_node_3();
    let manager = &node.manager;
    let hand_off_batch = || manager.tombstones.merge_handoff(3, || Ok(()));
    let drop_tombstones = || manager.tombstones.adopt_gc_horizon(Timestamp::MAX);
    let _other_member = node.accept_connection(&hello_from(4));
    let version = Version { time: timestamp_from_millis(START_MS), origin: 4 };
    manager.store.merge(&Record { version, key: b"k", value: None, expiry_ms: None }, |_| 0);
    node.forget(3);

    drop_tombstones();
    assert_eq!(node.tombstone_count(), 1);
    hand_off_batch().expect("the handoff is open");

    for _ in 0..90 {
        node.tick_after(1_000);
    }
    drop_tombstones();
    assert_eq!(node.tombstone_count(), 0);
    hand_off_batch().expect_err("the tombstone that would stop an old value is gone");
}

/// If the sweep ended the handoff, the writes that only the removed node has would be lost.
#[test]
fn a_sweep_gives_way_to_a_handoff_that_began_after_its_horizon_was_chosen() {
    // A silent seed gets only the grace period, so the horizon needs no stability reports.
    let node = TestNode::with_seeds(None, &["localhost:9"]);
    let collector = &node.manager.tombstones;
    node.tick_after(60_000);
    node.merge(b"k", 0, None);

    let horizon = collector.prepare_sweep().expect("the node has a tombstone");
    assert!(node.manager.store.oldest_tombstone() < horizon);
    node.receive_hello(&hello_from(3));
    node.forget(3);
    collector.sweep(horizon, |_| true);

    collector.merge_handoff(3, || Ok(())).expect("the handoff is open");
    assert_eq!(node.tombstone_count(), 1);
}

/// This node's clock was set back during a restart, so its new delete is older than the horizon
/// that the cluster agreed on before. No peer has seen that delete.
#[test]
fn a_peers_gc_horizon_spares_the_deletes_of_this_run() {
    const EARLIER_RUN: RunId = 77;

    let (node, _connection) = TestNode::joined_by_node_3();
    let time = timestamp_from_millis(START_MS);
    for (key, origin) in [(b"old", EARLIER_RUN), (b"new", OWN.run_id)] {
        let version = Version { time, origin };
        node.manager.store.merge(&Record { version, key, value: None, expiry_ms: None }, |_| 0);
    }

    // This run has also given an earlier run's value an expiry, which has passed.
    let expiry_ms = Some(START_MS + 1);
    let stamped = Version { time: time + 1, origin: OWN.run_id };
    let version = Version { time, origin: EARLIER_RUN }.touch(stamped, expiry_ms);
    node.manager.store.merge(&Record { version, key: b"touched", value: None, expiry_ms }, |_| 0);

    let has_tombstones = false;
    let horizon = timestamp_from_millis(START_MS + 2);
    node.manager.handle_stability_request(3, has_tombstones, horizon).expect("a report");

    assert!(node.manager.store.version(b"old").is_none(), "the agreed tombstone is dropped");
    assert!(node.manager.store.version(b"new").is_some(), "the unseen delete is lost");
    assert!(node.manager.store.version(b"touched").is_some(), "the unseen expiry is lost");
}

#[test]
fn maintenance_lets_a_peer_restore_a_value_that_a_fast_clock_has_expired() {
    const WEEK_MS: u64 = 7 * 24 * 60 * 60 * 1_000;

    let (node, _connection) = TestNode::joined_by_node_3();
    let store = &node.manager.store;
    let version = Version { time: timestamp_from_millis(START_MS), origin: OWN.run_id };
    let expiry_ms = START_MS + WEEK_MS;
    let value = Record { version, key: b"k", value: Some(b"v"), expiry_ms: Some(expiry_ms) };
    store.merge(&value, |_| 0);

    let keep_tombstone = || true;
    assert!(store.expire(b"k", expiry_ms + 1, keep_tombstone));
    assert!(!store.merge(&value, |_| 0).won);

    node.tick_after(1_000);
    assert!(store.merge(&value, |_| 0).won);
}

/// Tombstones have a budget of their own, which applies only while a peer holds them up.
#[test]
fn a_node_refuses_new_values_only_while_a_peer_holds_up_too_many_tombstones() {
    const TOMBSTONES_PER_STEP: usize = 20;

    let mut configuration = crate::durability::tests::configuration(FsyncPolicy::Never);
    configuration.limits.seeds_timeout = std::time::Duration::ZERO;
    configuration.memory_bytes_max = 1_000;
    let node = DurableNode::start_with(Default::default(), configuration);
    node.replication.manager.readiness.set_needed(false);
    drop(node.connect_peer());

    let delete_keys = |prefix: &str| {
        for number in 0..TOMBSTONES_PER_STEP {
            node.replication.merge(format!("{prefix}{number}").as_bytes(), 0, None);
        }
    };
    let try_write = || {
        run_empty_pass(&node.node);
        node.serve_client("SET name Dylan")
    };

    delete_keys("first");
    node.replication.tick_after(60_000);
    try_write().expect("the tombstones are within their budget");

    delete_keys("second");
    let error = try_write().expect_err("the peer holds up too many tombstones");
    assert!(error.to_string().contains("tombstones of deleted keys exceed"), "{error}");

    // Deleting `name` would be allowed, but not together with a new value or a new tombstone.
    for request in [
        "DEL new name name",
        "DEL name new name",
        "DEL name name new",
        "MULTI SET new v; DEL name; DEL name",
        "MULTI DEL name; SET new v; DEL name",
        "MULTI DEL name; DEL name; SET new v",
    ] {
        let error = node.serve_client(request).expect_err(request);
        assert!(error.to_string().contains("tombstones of deleted keys exceed"), "{error}");
    }

    node.replication.forget(PEER);
    try_write().expect("no peer holds up the tombstones");
    assert_eq!(node.replication.tombstone_count(), 2 * TOMBSTONES_PER_STEP);
}
