//! Rebuilds the store and the replica's persistent state from a data directory.
//!
//! A node restarts, and finds snapshot 4 and WAL segments 5 and 6. Recovery loads the snapshot and
//! *replays* the segments in order. [`super::wal_format`] describes their records.
//!
//! ```text
//! snapshot 4    base, hard state, entries, store records
//! segment 5     records ─ marker for snapshot 4 ─ records
//!               └ skipped ┘                       └ replayed
//! segment 6     records, all replayed
//! ```
//!
//! Segment 5 was started just before the snapshot's state was captured, so the snapshot already
//! reflects the records before the marker. Replaying those could bring back an entry that was later
//! replaced. But if the WAL was read-only at the time, segment 5 was started only after the
//! snapshot, and may have no marker. So its records are *deferred*: discarded when the marker is
//! found, and replayed if it never is.
//!
//! Entries normally end up in the Raft log, unapplied. To limit memory when the log is long, the
//! oldest are applied during recovery, as far as a commit marker shows that to be safe.

use std::mem;
use std::sync::{Arc, Mutex};

use log::error;

use super::state_machine::records::changes;
use super::wal_format::{DiskRecord, corrupt_log_error, decode_all};
use crate::base::error::Result;
use crate::base::locks::{lock, unpoisoned};
use crate::base::types::{Index, NodeId, Term};
use crate::durability::format::segment::{SegmentName, SegmentNumber};
use crate::durability::recovery::replay::RecordBatch;
use crate::raft::log::RaftLog;
use crate::raft::{Entry, EntryId, Membership, Payload, PersistentState, WalRecord};
use crate::store::KeyValueStore;

/// Rebuilds the store and the replica's persistent state from the records of a data directory.
pub struct Recovery<'s> {
    store: &'s KeyValueStore,
    state: Mutex<RecoveredState>,
}

/// The result of the records that have been read so far.
#[derive(Debug, Default)]
struct RecoveredState {
    term: Term,
    voted_for: Option<NodeId>,
    commit_index: Index,
    /// The entries that have not been applied to the store.
    log: RaftLog,
    /// The membership at the last entry that has been applied.
    members: Arc<Membership>,

    /// The number of the snapshot that was loaded, if any.
    snapshot: Option<SegmentNumber>,
    /// The records from the segment after the snapshot, until its marker is found.
    deferred: Vec<WalRecord>,
    seen_snapshot_marker: bool,

    /// How many bytes of entries to leave in `log` when older ones are applied.
    retained_bytes: usize,
    /// Whether to continue after entries that were lost, instead of failing.
    salvage: bool,
}

impl<'s> Recovery<'s> {
    /// Starts a recovery into `store`, which must be empty.
    ///
    /// Whenever the log grows beyond twice `retained_bytes`, committed entries are applied until it
    /// is back to that size. With `salvage`, a gap in the log is skipped instead of being an error.
    /// That loses writes, so it is only for the last surviving node of a cluster.
    pub fn new(store: &'s KeyValueStore, retained_bytes: usize, salvage: bool) -> Self {
        let state = RecoveredState { retained_bytes, salvage, ..RecoveredState::default() };
        Recovery { store, state: Mutex::new(state) }
    }

    /// Replays the next records of the directory. Must be called with each batch in order, and then
    /// with `None`: see [`crate::durability::RecoveryTarget::ReplicatedLog`].
    pub fn replay_batch(&self, batch: Option<&RecordBatch>) -> Result<()> {
        let mut state = lock(&self.state);
        let Some(batch) = batch else {
            return state.replay_deferred(self.store);
        };

        for record in decode_all(&batch.records, batch.name.kind) {
            state.handle_record(self.store, batch.name, record?)?;
        }
        Ok(())
    }

    /// Returns the recovered state, once all records have been replayed.
    pub fn finish(self) -> PersistentState {
        let state = unpoisoned(self.state.into_inner());
        PersistentState {
            term: state.term,
            voted_for: state.voted_for,
            base: state.log.last_compacted,
            entries: state.all_entries(),
            members: state.members,
            commit_index: state.commit_index,
        }
    }
}

/// Deciding which records count.
impl RecoveredState {
    fn handle_record(
        &mut self,
        store: &KeyValueStore,
        segment: SegmentName,
        record: DiskRecord,
    ) -> Result<()> {
        let in_wal = segment.kind.is_log();
        if !in_wal {
            self.snapshot = Some(segment.number);
        }

        // If the segment after the snapshot has ended without a marker, its records count.
        let follows_snapshot = self.snapshot.is_some_and(|number| segment.number == number + 1);
        if in_wal && !follows_snapshot {
            self.replay_deferred(store)?;
        }

        match record {
            DiskRecord::Wal(record) if follows_snapshot && !self.seen_snapshot_marker => {
                self.deferred.push(record);
            }
            DiskRecord::Wal(record) => {
                self.replay_record(record, store)?;
                self.limit_log_size(store);
            }
            DiskRecord::SnapshotMarker(number) => self.handle_snapshot_marker(number),
            DiskRecord::CommitMarker(index) => self.commit_index = self.commit_index.max(index),
            DiskRecord::Base(base, members) => self.reset_to_base(base, members),
            DiskRecord::Store(record) => store.apply_record(&record),
        }
        Ok(())
    }

    /// Applies the oldest entries if the log has grown too long.
    fn limit_log_size(&mut self, store: &KeyValueStore) {
        // Waiting for twice the limit spreads the cost of `apply_oldest_entries` over many entries.
        let has_committed_entries = self.commit_index > self.log.last_compacted.index;
        if has_committed_entries && self.log.bytes > 2 * self.retained_bytes {
            self.apply_oldest_entries(store);
        }
    }

    /// Discards the deferred records, unless the marker is for another snapshot than the one that
    /// was loaded.
    fn handle_snapshot_marker(&mut self, number: SegmentNumber) {
        if self.snapshot == Some(number) {
            self.deferred.clear();
            self.seen_snapshot_marker = true;
        }
    }

    /// Handles the first record of a snapshot, which starts an empty log after the base.
    fn reset_to_base(&mut self, base: EntryId, members: Membership) {
        self.members = Arc::new(members);
        self.log = RaftLog::recovered(base, Vec::new());
        self.term = 0;
        self.voted_for = None;
        self.commit_index = 0;
    }

    /// Replays the deferred records, once it is clear that their segment has no snapshot marker.
    fn replay_deferred(&mut self, store: &KeyValueStore) -> Result<()> {
        for record in mem::take(&mut self.deferred) {
            self.replay_record(record, store)?;
        }
        Ok(())
    }
}

/// Replaying records.
impl RecoveredState {
    fn replay_record(&mut self, record: WalRecord, store: &KeyValueStore) -> Result<()> {
        match record {
            WalRecord::HardState { term, voted_for } => {
                self.replay_hard_state(term, voted_for);
                Ok(())
            }
            WalRecord::Entry(entry) => {
                if self.salvage {
                    self.bridge_gap(&entry, store);
                }
                self.replay_entry(entry)
            }
        }
    }

    /// The highest term wins, and within a term, a vote is never withdrawn.
    fn replay_hard_state(&mut self, term: Term, voted_for: Option<NodeId>) {
        if term > self.term {
            self.term = term;
            self.voted_for = voted_for;
        } else if term == self.term && self.voted_for.is_none() {
            self.voted_for = voted_for;
        }
    }

    /// Adds an entry to the log, just as a follower does when it receives one.
    fn replay_entry(&mut self, entry: Arc<Entry>) -> Result<()> {
        let is_in_store = entry.index <= self.log.last_compacted.index;
        if is_in_store {
            return Ok(());
        }

        let Some(previous_term) = self.log.term_at(entry.index - 1) else {
            return Err(corrupt_log_error("there is a gap between two entries"));
        };

        // Terms never decrease along the log, and a term is written before any of its entries.
        if entry.term < previous_term || entry.term > self.term {
            return Err(corrupt_log_error("an entry's term is out of order"));
        }

        // The truncation rule: an entry that the log already has must not remove later entries.
        if self.log.term_at(entry.index) != Some(entry.term) {
            self.log.truncate(entry.index);
            self.log.push(entry);
        }
        Ok(())
    }

    /// Moves the oldest committed entries from the log to the store, to free memory.
    fn apply_oldest_entries(&mut self, store: &KeyValueStore) {
        let entries = self.all_entries();
        self.log.compact(self.commit_index, self.retained_bytes);

        for entry in &entries {
            if entry.index > self.log.last_compacted.index {
                break;
            }
            apply_entry(entry, store);
            if let Payload::Membership(members) = &entry.payload {
                self.members = Arc::clone(members);
            }
        }
    }

    /// For `--salvage`: adjusts the state so that `entry` passes the checks of `replay_entry`, even
    /// if records before it were unreadable.
    fn bridge_gap(&mut self, entry: &Entry, store: &KeyValueStore) {
        // The hard state of the entry's term may be among the lost records.
        self.term = self.term.max(entry.term);

        let is_in_store = entry.index <= self.log.last_compacted.index;
        let previous_term = self.log.term_at(entry.index.saturating_sub(1));
        let fits = previous_term.is_some_and(|term| term <= entry.term);
        if is_in_store || fits {
            return;
        }

        // Terms never decrease along the log. So if an earlier entry has a higher term, a lost
        // record must have replaced it, along with everything after it.
        let entries = self.all_entries();
        let first_replaced =
            entries.iter().find(|earlier| earlier.index < entry.index && earlier.term > entry.term);
        if let Some(first_replaced) = first_replaced {
            self.log.truncate(first_replaced.index);
        }

        // A log cannot have a hole. Apply the entries before the gap, and start a new log after it.
        let last_index = self.log.last().index;
        if last_index + 1 < entry.index {
            error!("salvage: entries {} to {} are lost", last_index + 1, entry.index - 1);
            for earlier in &entries {
                if earlier.index <= last_index {
                    self.apply_entry_before_gap(earlier, store);
                }
            }

            let base = EntryId { index: entry.index - 1, term: self.log.last_compacted.term };
            self.log = RaftLog::recovered(base, Vec::new());
        }

        // The base may now come directly before `entry`, so its term must not be higher either.
        self.log.last_compacted.term = self.log.last_compacted.term.min(entry.term);
    }

    fn apply_entry_before_gap(&mut self, entry: &Entry, store: &KeyValueStore) {
        apply_entry(entry, store);

        // A node whose snapshot lists members starts despite the gap. With that older list, it
        // could take itself for the only voter, and lead beside its cluster's leader. A node with
        // no such list is not given one, because it should not start as a voter after a gap.
        let has_members = !self.members.nodes.is_empty();
        if has_members && let Payload::Membership(members) = &entry.payload {
            self.members = Arc::clone(members);
        }
    }

    fn all_entries(&self) -> Vec<Arc<Entry>> {
        self.log.entries_from(0, usize::MAX)
    }
}

fn apply_entry(entry: &Entry, store: &KeyValueStore) {
    for record in changes(entry) {
        record.apply_to(store);
    }
}
