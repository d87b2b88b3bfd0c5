//! What a snapshot holds, also if entries arrive while it is being written.

use super::*;
use crate::consensus::snapshot_hooks::RaftSnapshotHooks;
use crate::durability::format::segment::SegmentNumber;

/// A moment in the writing of a snapshot. The steps are listed in [`wal_format`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Moment {
    /// The WAL has moved to a new segment, but the base has not been chosen.
    BeforeMarker,
    /// The base has been chosen, but the store has not been copied.
    AfterMarker,
}

/// The node's own hooks, interrupted by `action` at `moment`.
struct InterruptedHooks<F> {
    hooks: RaftSnapshotHooks,
    moment: Moment,
    action: F,
}

impl<F: Fn() + Send + Sync> SnapshotHooks for InterruptedHooks<F> {
    fn prefix_records(&self, number: SegmentNumber) -> Result<Vec<u8>> {
        if self.moment == Moment::BeforeMarker {
            (self.action)();
        }
        let records = self.hooks.prefix_records(number);
        if self.moment == Moment::AfterMarker {
            (self.action)();
        }
        records
    }

    fn prefix_bytes(&self) -> u64 {
        self.hooks.prefix_bytes()
    }

    fn on_copied(&self) {
        self.hooks.on_copied();
    }

    fn on_published(&self) {
        self.hooks.on_published();
    }
}

/// Writes a snapshot, and runs `action` at `moment`, as another thread might.
pub(super) fn compact_around(
    node: &TestNode,
    moment: Moment,
    action: impl Fn() + Send + Sync,
) -> Result<()> {
    let consensus = &node.consensus;
    let hooks = InterruptedHooks { hooks: consensus.snapshot_hooks(), moment, action };
    snapshot::compact(consensus.driver.wal(), consensus.applier.store(), Some(&hooks))
}

#[test]
fn a_snapshot_preserves_the_store_the_unapplied_entries_and_the_vote() {
    let disk = ModelDisk::default();
    let node = TestNode::start(&disk);
    let log = [
        first_entry(1),
        put_entry(2, 1, "a", "1"),
        put_entry(3, 1, "b", "2"),
        put_entry(4, 1, "c", "3"),
    ];
    node.append(&append_request(1, LOG_START, 2, &log)).expect("accepted");

    // The next leader commits entry 3, replaces entry 4, and adds entry 5.
    let uncommitted = [delete_entry(4, 2, "a"), flush_all_entry(5, 2)];
    node.append(&append_request(2, EntryId::of(&log[2]), 3, &uncommitted)).expect("accepted");
    assert!(node.vote(3, VoteKind::Vote).expect("the node replies"));
    let state = node.state();

    node.compact().expect("the snapshot is written");
    assert_eq!(node.state(), state);
    let names = file_names(&disk);
    assert!(!names.contains(&"0000000001.raftlog".to_string()), "old segment is left: {names:?}");
    drop(node);

    assert_eq!(recovered_state(&disk).expect("starts"), state);
    let restarted = TestNode::start(&disk);
    assert_eq!(restarted.recovered.entries, uncommitted);
    assert_eq!(restarted.recovered.term, 3);
    assert_eq!(restarted.recovered.voted_for, Some(leader_of(3)));
    assert_eq!(restarted.recovered_contents, expected_contents(&log[..3]));

    restarted.compact().expect("the recovered state is written to another snapshot");
    assert_eq!(recovered_state(&disk).expect("starts"), state);
}

/// Commits `entry`, the second of the log, at `moment` of a snapshot. Repeats that with a power
/// loss at each later disk operation, and returns the restarted nodes whose store has the entry's
/// change.
fn restarts_with_change(entry: &Arc<Entry>, moment: Moment) -> Vec<TestNode> {
    let first = first_entry(1);
    let request = append_request(1, EntryId::of(&first), entry.index, &[Arc::clone(entry)]);

    let mut restarts = Vec::new();
    for operation in 0.. {
        let disk = ModelDisk::default();
        let node = TestNode::open(&disk, FsyncPolicy::Everysec).expect("starts");
        node.append(&append_request(1, LOG_START, 1, &[Arc::clone(&first)])).expect("accepted");

        let compaction = compact_around(&node, moment, || {
            node.append(&request).expect("accepted");
            disk.cut_power_after(disk.operation_count() + operation);
        });

        for seed in 0..20 {
            let after = disk.after_power_loss(&mut Random(seed));
            let restarted = TestNode::open(&after, FsyncPolicy::Everysec).expect("starts");
            if !restarted.recovered_contents.is_empty() {
                restarts.push(restarted);
            }
        }

        if compaction.is_ok() {
            break;
        }
    }

    assert!(!restarts.is_empty(), "no snapshot included the change");
    restarts
}

/// The store has the change of entry 2, so the node must refuse a leader that has lost that entry.
#[track_caller]
fn assert_keeps_entry_2(node: &TestNode) {
    let first_id = EntryId { index: 1, term: 1 };
    let replacement = append_request(2, first_id, 2, &[delete_entry(2, 2, "other")]);
    node.append(&replacement).expect_err("the log has diverged");
}

/// A fuzzy snapshot can include a change from an entry after its base. If a power loss removed that
/// entry, a new leader could write another at its index, and the change would never be undone.
#[test]
fn an_entry_whose_change_is_in_a_snapshot_survives_a_power_loss() {
    let entry = put_entry(2, 1, "k", "1");

    for node in restarts_with_change(&entry, Moment::AfterMarker) {
        assert_eq!(node.recovered.base.index, 1);
        assert_eq!(node.recovered.entries, [Arc::clone(&entry)]);
        assert_keeps_entry_2(&node);
    }
}

/// Here too the store has the change and the log lacks the entry, but the base accounts for it.
#[test]
fn an_entry_that_is_applied_before_the_marker_becomes_the_base() {
    let entry = put_entry(2, 1, "k", "1");

    for node in restarts_with_change(&entry, Moment::BeforeMarker) {
        assert_eq!(node.recovered.base, EntryId::of(&entry));
        assert_eq!(node.recovered.entries, []);
        assert_keeps_entry_2(&node);
    }
}
