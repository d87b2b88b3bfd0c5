//! How long the compactor pauses after a snapshot that did not succeed.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::outages::set_free_bytes;
use super::*;
use crate::durability::compaction::outage::FAILURES_BEFORE_RESUMING;
use crate::durability::compaction::{Compactor, History};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

const VALUE: &[u8] = &[b'v'; 300_000];
/// This is too little for a reserve, so the compactor wants its snapshot at once.
const ROOM_FOR_SNAPSHOT: usize = 2 * VALUE.len();

/// A node that has overwritten its only key until the log is long enough to need a reserve.
struct NodeWithLongLog {
    driver: Driver,
    compactor: Compactor,
    history: History,
}

impl NodeWithLongLog {
    fn new() -> Self {
        let mut driver = Driver::new(FsyncPolicy::Always);
        for _ in 0..4 {
            driver.put("key", VALUE);
        }
        driver.persist().unwrap();

        let compactor = Compactor::new(Arc::clone(&driver.log), Arc::clone(&driver.store), None);
        NodeWithLongLog { driver, compactor, history: History::default() }
    }

    /// Takes the compactor's turn as if the time were `now`. Returns whether it has a snapshot.
    fn take_turn(&mut self, now: Instant) -> bool {
        self.compactor.compact_if_due(&mut self.history, now);
        self.driver.log.stats.compactions.load(Ordering::Relaxed) > 0
    }
}

/// In a longer pause, the log could use up the space that an operator has freed for the snapshot.
#[test]
fn a_snapshot_that_was_put_off_follows_within_a_second_once_it_fits() {
    let mut node = NodeWithLongLog::new();
    set_free_bytes(&node.driver.disk, VALUE.len() / 2);
    let operations_before = node.driver.disk.operation_count();

    for _ in 0..3 {
        assert!(!node.take_turn(Instant::now() + SECOND));
    }
    assert_eq!(node.driver.disk.operation_count(), operations_before, "waiting writes nothing");

    set_free_bytes(&node.driver.disk, ROOM_FOR_SNAPSHOT);
    assert!(node.take_turn(Instant::now() + SECOND));
}

/// The operator frees the space in two steps, and the first is enough only for the log.
#[test]
fn a_log_that_has_resumed_gets_its_snapshot_within_a_second_once_it_fits() {
    let mut node = NodeWithLongLog::new();
    set_free_bytes(&node.driver.disk, 0);
    node.driver.put("other", b"value");
    node.driver.persist().expect_err("the disk is full");

    set_free_bytes(&node.driver.disk, VALUE.len() / 2);
    for _ in 0..FAILURES_BEFORE_RESUMING {
        assert!(!node.take_turn(Instant::now() + SECOND));
    }
    assert!(!node.driver.log.is_read_only());

    set_free_bytes(&node.driver.disk, ROOM_FOR_SNAPSHOT);
    assert!(node.take_turn(Instant::now() + SECOND));
}

/// Nodes that share a disk rely on these attempts, to try their snapshots in each other's reserves.
#[test]
fn each_outage_has_all_of_its_attempts_at_a_snapshot() {
    let mut node = NodeWithLongLog::new();

    for outage in 1..=2 {
        set_free_bytes(&node.driver.disk, 0);
        node.driver.put("other", b"value");
        node.driver.persist().expect_err("the disk is full");

        set_free_bytes(&node.driver.disk, VALUE.len() / 2);
        for attempt in 1..=FAILURES_BEFORE_RESUMING {
            assert!(node.driver.log.is_read_only(), "outage {outage}, attempt {attempt}");
            node.take_turn(Instant::now() + SECOND);
        }
        assert!(!node.driver.log.is_read_only(), "outage {outage}");
    }
}

/// Under a quota, only the attempt shows that there is no room. Each attempt fills the disk for a
/// moment, and leaves another segment behind.
#[test]
fn a_snapshot_that_has_failed_unexpectedly_waits_for_a_minute() {
    let mut node = NodeWithLongLog::new();
    let free_bytes = Some(VALUE.len() / 2);
    node.driver.disk.set_faults(Faults { free_bytes, ..Faults::default() });
    let started_at = Instant::now();
    assert!(!node.take_turn(started_at));

    set_free_bytes(&node.driver.disk, ROOM_FOR_SNAPSHOT);

    assert!(!node.take_turn(started_at + MINUTE - SECOND));
    assert!(node.take_turn(Instant::now() + MINUTE));
}
