//! Whether a node with a full disk takes a snapshot, resumes its log, or waits, and how much space
//! it asks for.

use std::io::ErrorKind;
use std::sync::atomic::Ordering;

use super::log_user::{LogUser, ROLES};
use super::*;
use crate::durability::compaction::Compactor;
use crate::durability::compaction::outage::{FAILURES_BEFORE_RESUMING, Outage};
use crate::durability::disk::files::TEST_WRITE_FILE;
use crate::durability::disk::reserve::{self, RESERVE_FILE};

const VALUE: &[u8] = &[b'v'; 10_000];
const KEY_COUNT: usize = 20;

/// Too little for a snapshot of all keys.
const RESERVED_BYTES: usize = KEY_COUNT / 2 * VALUE.len();
/// Enough for the failed write, but not for a snapshot, even with the reserve.
const ROOM_FOR_LOG: usize = 3 * VALUE.len();

/// A node whose last write has found the disk full.
struct FullNode {
    driver: Driver,
    compactor: Compactor,
    outage: Outage,
}

impl FullNode {
    /// The node has written each key `rounds` times to [`FIRST_LOG`], and has begun another log.
    fn after_rounds(rounds: usize) -> Self {
        let mut driver = Driver::new(FsyncPolicy::Always);
        for number in 0..rounds * KEY_COUNT {
            driver.put(&format!("key{}", number % KEY_COUNT), VALUE);
        }
        driver.persist().unwrap();
        driver.log.rotate(driver.log.reserve_numbers()).unwrap();
        reserve::extend(&driver.disk, RESERVED_BYTES as u64).unwrap();

        set_free_bytes(&driver.disk, 0);
        driver.put("last", VALUE);
        driver.persist().expect_err("the disk is full");

        let compactor = Compactor::new(Arc::clone(&driver.log), Arc::clone(&driver.store), None);
        let outage = Outage::begin(&driver.log);
        FullNode { driver, compactor, outage }
    }

    /// Takes a turn of the compactor, and returns whether the log is writable afterwards.
    fn try_to_end_outage(&mut self) -> bool {
        let _ = self.outage.try_to_end(&self.compactor);
        !self.driver.log.is_read_only()
    }

    /// Frees as much space as the node has asked for, and lets it take another turn.
    fn grant_requested_space(&mut self) -> bool {
        let requested_bytes = self.outage.requested_bytes.expect("the node has warned");
        set_free_bytes(&self.driver.disk, requested_bytes as usize);
        self.try_to_end_outage()
    }

    fn snapshot_count(&self) -> u64 {
        self.driver.log.stats.compactions.load(Ordering::Relaxed)
    }

    fn reserved_bytes(&self) -> usize {
        self.driver.disk.all_contents().get(RESERVE_FILE).map_or(0, Vec::len)
    }

    fn assert_nothing_is_lost(&self) {
        assert_survives_power_losses(&self.driver.disk, 2, &live_values(&self.driver.store));
    }
}

pub(super) fn set_free_bytes(disk: &ModelDisk, free_bytes: usize) {
    let free_bytes = Some(free_bytes);
    disk.set_faults(Faults { free_bytes, reports_free_bytes: true, ..Faults::default() });
}

/// A failed snapshot would give up the reserve, and any attempt to write would take the last free
/// space from the other users of the disk.
#[test]
fn a_node_with_only_live_data_leaves_the_disk_alone_until_its_log_fits() {
    let mut node = FullNode::after_rounds(1);
    let operations_before = node.driver.disk.operation_count();

    set_free_bytes(&node.driver.disk, VALUE.len() / 2);
    assert!(!node.try_to_end_outage());
    assert_eq!(node.driver.disk.operation_count(), operations_before);

    set_free_bytes(&node.driver.disk, ROOM_FOR_LOG);
    assert!(node.try_to_end_outage());
    assert_eq!(node.snapshot_count(), 0);
    assert_eq!(node.reserved_bytes(), RESERVED_BYTES);
    node.assert_nothing_is_lost();
}

#[test]
fn deletes_make_a_snapshot_worthwhile_that_fits_into_the_reserve() {
    let mut node = FullNode::after_rounds(1);
    assert!(!node.try_to_end_outage());

    for number in KEY_COUNT / 4..KEY_COUNT {
        node.driver.delete(&format!("key{number}"));
    }

    assert!(node.try_to_end_outage());
    assert_eq!(node.snapshot_count(), 1);
    node.assert_nothing_is_lost();
}

/// Until the log resumes, other nodes on the disk can use the reserve for their snapshots.
#[test]
fn a_node_whose_snapshots_keep_failing_resumes_and_takes_its_reserve_back() {
    let mut node = FullNode::after_rounds(2);
    set_free_bytes(&node.driver.disk, ROOM_FOR_LOG);

    for _ in 1..FAILURES_BEFORE_RESUMING {
        assert!(!node.try_to_end_outage());
        assert_eq!(node.reserved_bytes(), 0);
    }

    set_free_bytes(&node.driver.disk, RESERVED_BYTES + ROOM_FOR_LOG);
    assert!(node.try_to_end_outage());
    assert_eq!(node.snapshot_count(), 0);
    assert_eq!(node.reserved_bytes(), RESERVED_BYTES);
    node.assert_nothing_is_lost();
}

/// If the log filled the reserve's space too, not even deleting keys would help afterwards.
#[test]
fn a_node_does_not_resume_in_the_space_of_its_reserve() {
    let mut node = FullNode::after_rounds(2);

    for _ in 0..2 * FAILURES_BEFORE_RESUMING {
        assert!(!node.try_to_end_outage());
    }
}

#[test]
fn a_node_does_not_resume_in_the_space_of_a_removed_log() {
    let mut node = FullNode::after_rounds(1);

    node.driver.disk.remove(FIRST_LOG).unwrap();

    assert!(!node.try_to_end_outage());
    assert!(node.try_to_end_outage(), "a snapshot fits now");
    node.assert_nothing_is_lost();
}

/// The test write before resuming can be as large as the reserve. If it stayed, it would keep the
/// disk full, and the node would never see room for another one.
#[test]
fn a_crash_during_the_test_write_wastes_no_space() {
    let node = FullNode::after_rounds(1);
    let disk = &node.driver.disk;
    set_free_bytes(disk, ROOM_FOR_LOG);
    disk.reserve(TEST_WRITE_FILE, ROOM_FOR_LOG as u64).unwrap();

    open(disk, &configuration(FsyncPolicy::Always)).unwrap();

    assert!(!disk.all_contents().contains_key(TEST_WRITE_FILE));
    assert_eq!(node.reserved_bytes(), RESERVED_BYTES);
}

/// Under a quota, only a write shows that there is no room. If the node took its reserve back
/// before that, the other nodes on the disk could never use it for their snapshots.
#[test]
fn a_node_that_cannot_ask_for_the_free_space_takes_its_reserve_back_only_to_resume() {
    let mut node = FullNode::after_rounds(2);

    // With the reserve's own space, this is enough for the reserve, but not for the failed write.
    let free_bytes = Some(VALUE.len() / 2);
    node.driver.disk.set_faults(Faults { free_bytes, ..Faults::default() });

    for _ in 0..2 * FAILURES_BEFORE_RESUMING {
        assert!(!node.try_to_end_outage());
        assert_eq!(node.reserved_bytes(), 0);
    }
}

#[test]
fn a_snapshot_that_can_wait_is_not_tried_if_it_is_known_not_to_fit() {
    let mut node = FullNode::after_rounds(1);
    set_free_bytes(&node.driver.disk, ROOM_FOR_LOG);
    assert!(node.try_to_end_outage());
    let operations_before = node.driver.disk.operation_count();

    node.compactor.compact().expect_err("the snapshot does not fit");

    assert_eq!(node.driver.disk.operation_count(), operations_before);
}

/// After overwrites, room for the log alone would be used up again by the next few writes.
#[test]
fn the_space_that_a_node_asks_for_ends_its_outage() {
    for (rounds, expected_snapshots) in [(1, 0), (2, 1), (5, 1)] {
        let mut node = FullNode::after_rounds(rounds);
        assert!(!node.try_to_end_outage());

        assert!(node.grant_requested_space(), "after {rounds} rounds");

        assert_eq!(node.snapshot_count(), expected_snapshots, "after {rounds} rounds");
        node.assert_nothing_is_lost();
    }
}

#[test]
fn a_node_asks_again_once_room_for_its_log_is_no_longer_enough() {
    let mut node = FullNode::after_rounds(1);
    assert!(!node.try_to_end_outage());

    node.driver.log.require_snapshot();
    assert!(!node.try_to_end_outage());

    assert!(node.grant_requested_space());
}

/// The operator may have moved the directory to a larger disk, while the node was still running.
#[test]
fn a_node_withdraws_its_request_for_space_once_it_has_another_problem() {
    for rounds in [1, 2] {
        let mut node = FullNode::after_rounds(rounds);
        assert!(!node.try_to_end_outage());

        node.driver.disk.set_faults(Faults::default());
        node.driver.disk.fail_once_after(0, ErrorKind::Other);
        assert!(!node.try_to_end_outage());

        assert_eq!(node.outage.requested_bytes, Some(0), "after {rounds} rounds");
    }
}

/// A removed directory is one such error.
#[test]
fn a_node_asks_for_space_only_after_an_error_that_space_can_cure() {
    let cases = [
        (ErrorKind::StorageFull, true),
        (ErrorKind::QuotaExceeded, true),
        (ErrorKind::PermissionDenied, false),
        (ErrorKind::ReadOnlyFilesystem, false),
        (ErrorKind::Other, false),
    ];
    for (kind, should_ask) in cases {
        // The node resumes after one round, and takes a snapshot after two.
        for rounds in [1, 2] {
            let mut node = FullNode::after_rounds(rounds);
            node.driver.disk.set_faults(Faults::default());
            node.driver.disk.fail_once_after(0, kind);

            assert!(!node.try_to_end_outage());

            let requested_bytes = node.outage.requested_bytes.expect("the node has warned");
            assert_eq!(requested_bytes > 0, should_ask, "{kind} after {rounds} rounds");
        }
    }
}

/// The margin of a request for space is a sixteenth, which Raft's headers alone would exceed.
#[test]
fn the_live_data_is_the_size_of_a_snapshot_even_with_short_records() {
    // The header of the file, and those of its two frames.
    const OVERHEAD_BYTES_MAX: u64 = 80;

    for role in ROLES {
        let node = LogUser::start(&ModelDisk::default(), role).unwrap();
        node.write_frames(30).unwrap();
        let compactor = Compactor::new(Arc::new(node.log), Arc::new(node.store), None);

        compactor.compact().unwrap();

        let snapshot_bytes = compactor.log.stats.snapshot_bytes.load(Ordering::Relaxed);
        let overhead_bytes = snapshot_bytes - compactor.live_bytes();
        assert!(overhead_bytes <= OVERHEAD_BYTES_MAX, "{role:?}: {overhead_bytes} bytes");
    }
}

/// The reserve counts as room here, because the failed snapshot gives it up.
#[test]
fn a_graceful_stop_saves_everything_if_a_snapshot_or_the_backlog_fits() {
    const ROOM_FOR_SNAPSHOT: usize = 2 * KEY_COUNT * VALUE.len();

    for (free_bytes, expected_snapshots) in [(0, 0), (ROOM_FOR_LOG, 0), (ROOM_FOR_SNAPSHOT, 1)] {
        let mut node = FullNode::after_rounds(1);
        node.driver.delete("key0");
        set_free_bytes(&node.driver.disk, free_bytes);

        node.compactor.rewrite_and_finish().unwrap();

        assert_eq!(node.snapshot_count(), expected_snapshots, "with {free_bytes} free bytes");
        node.assert_nothing_is_lost();
    }
}

#[test]
fn a_graceful_stop_fails_if_no_snapshot_fits_and_the_log_cannot_resume() {
    let obstacles: [fn(&FullNode); 3] = [
        |node| node.driver.log.require_snapshot(),
        |node| node.driver.disk.remove(FIRST_LOG).unwrap(),
        |node| node.driver.disk.remove(RESERVE_FILE).unwrap(),
    ];
    for (number, add_obstacle) in obstacles.into_iter().enumerate() {
        let node = FullNode::after_rounds(1);
        add_obstacle(&node);
        set_free_bytes(&node.driver.disk, 0);

        let error = node.compactor.rewrite_and_finish().expect_err("the last write is lost");

        assert!(error.to_string().contains("A last snapshot has failed too"), "{number}: {error}");
    }
}
