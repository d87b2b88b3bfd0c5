//! Snapshots and log compaction (paper §7).
//!
//! A client sets the same key a million times. The store holds one value, but the log holds a
//! million writes, and a restart would replay them all. So each node discards the entries that it
//! has applied, without coordinating with the others. It does so in two independent ways:
//!
//! - On disk, a *snapshot* of the state machine replaces the older files of the write-ahead log.
//!   The caller writes it, between [`Replica::begin_snapshot`] and
//!   [`Replica::handle_snapshot_written`].
//! - In memory, `Replica::compact_log` drops the oldest entries once the log exceeds its budget,
//!   normally [`RETAINED_LOG_BYTES`]. It drops only entries that are both applied and durable.
//!
//! A follower that needs an entry that the leader has dropped gets a
//! [state transfer](super::state_transfer) instead. It then saves that state in a snapshot too.

use std::sync::Arc;

use super::leader::ProgressState;
use super::log::{EntryId, RaftLog};
use super::membership::Membership;
use super::replica::{IndexedMembership, PersistentState, Replica};
use super::state_transfer::TransferPhase;
use crate::base::types::Index;

/// Applied entries stay in memory until the log reaches this size, so that a follower that was
/// briefly away needs no state transfer. A node with little memory sets a smaller budget.
pub const RETAINED_LOG_BYTES: usize = 64 * 1024 * 1024;

/// The budget is this many times larger for entries that a responsive follower still needs.
pub(crate) const CATCH_UP_FACTOR: usize = 4;

/// Describes a copy of the state machine. It includes all entries up to `base`. It may also include
/// effects of later committed entries, but only if applying an entry twice is harmless.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotMeta {
    /// The paper's `lastIncludedIndex` and `lastIncludedTerm`.
    pub base: EntryId,
    /// The membership as of `base`.
    pub members: Arc<Membership>,
}

impl Replica {
    /// Describes the state that this node has applied.
    pub fn applied_snapshot_meta(&self) -> SnapshotMeta {
        // Compaction never goes beyond the applied index, so its term is known.
        let index = self.applied_index;
        let term = self.log.term_at(index).unwrap_or(0);

        SnapshotMeta { base: EntryId { index, term }, members: Arc::clone(self.applied_members()) }
    }

    /// Returns what a snapshot must hold besides the state machine. The caller writes the
    /// snapshot, and then calls [`Replica::handle_snapshot_written`].
    pub fn begin_snapshot(&mut self) -> PersistentState {
        // A transferred state replaces the whole log. An ordinary snapshot replaces the files that
        // hold the unapplied entries, so it has to include those entries.
        let meta;
        let entries;
        if let TransferPhase::Installing { meta: transferred, has_snapshot_begun } =
            &mut self.transfer_phase
        {
            *has_snapshot_begun = true;
            meta = transferred.clone();
            entries = Vec::new();
        } else {
            meta = self.applied_snapshot_meta();
            entries = self.unapplied_entries();
        }

        PersistentState {
            term: self.term,
            voted_for: self.voted_for,
            base: meta.base,
            members: meta.members,
            entries,
            // The base is committed by definition. Anything beyond it is recorded in the WAL.
            commit_index: 0,
        }
    }

    /// Records that the snapshot from the last [`Replica::begin_snapshot`] is on disk.
    ///
    /// If it holds a transferred state, this completes the transfer: the log restarts after the
    /// base, whose index is returned.
    pub fn handle_snapshot_written(&mut self) -> Option<Index> {
        let TransferPhase::Installing { meta, has_snapshot_begun: true } = &self.transfer_phase
        else {
            return None;
        };
        let index = meta.base.index;
        let members = Arc::clone(&meta.members);

        self.log = RaftLog::recovered(meta.base, Vec::new());
        self.membership_history = vec![IndexedMembership { index, members }];
        self.commit_index = index;
        self.applied_index = index;
        self.durable_index = index;

        self.transfer_phase = TransferPhase::Idle;
        self.counts.states_installed += 1;
        Some(index)
    }

    /// Returns the budget of the log in memory.
    #[inline]
    pub(crate) fn retained_log_bytes(&self) -> usize {
        self.retained_log_bytes
    }

    /// Replaces [`RETAINED_LOG_BYTES`] as the budget of the log in memory.
    pub(crate) fn set_retained_log_bytes(&mut self, bytes: usize) {
        self.retained_log_bytes = bytes;
    }

    /// Discards old entries from memory, if the log has grown too large.
    pub(super) fn compact_log(&mut self) {
        // A node can apply an entry before its own disk has it, if other nodes form the majority.
        // Keep such entries, so that everything that has been compacted is durable.
        let compactable_index = self.applied_index.min(self.durable_index);

        // Keep more for the peers that are catching up, or the entries could be gone again before
        // they get them. A peer in a transfer always counts, because one step can take longer than
        // an election timeout.
        let mut replicated_index = compactable_index;
        for (&id, progress) in self.role.peers() {
            let is_in_transfer = progress.state != ProgressState::Replicate;
            if is_in_transfer || self.is_recently_active(id) {
                replicated_index = replicated_index.min(progress.match_index);
            }
        }

        self.log.compact(replicated_index, self.retained_log_bytes);
        self.log.compact(compactable_index, self.retained_log_bytes * CATCH_UP_FACTOR);
    }
}
