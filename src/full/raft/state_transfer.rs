//! State transfer: catching up a follower that needs compacted entries.
//!
//! Follower B has been offline since entry 70, and leader A has compacted its log up to entry 900.
//! AppendEntries cannot help B any more. Raft's answer is InstallSnapshot, which sends the leader's
//! state instead (paper §7).
//!
//! This file has the rules, and never learns how the state travels. The caller moves it in any
//! number of *steps*, which change the follower's state machine directly (MERGE). The last step
//! (INSTALL) names the entry that the state now includes, the *base*.
//!
//! ```text
//! leader                                          follower
//!   AppendEntries after 900 ────────────────────► rejects: its log ends at 70
//!   picks the base: its applied index, 950
//!   first step ─────────────────────────────────► notes its commit index, 70
//!   MERGE, any number of times ─────────────────► changes its state machine
//!   INSTALL 950 ────────────────────────────────► starts to write a snapshot
//!   AppendEntries after 950 ────────────────────► replies `Installing`
//!   AppendEntries after 950 ────────────────────► snapshot is on disk: accepts
//! ```
//!
//! The leader keeps applying entries meanwhile, so the follower may receive effects of entries
//! after 950, and those entries then arrive again through the log. *The state may be ahead of its
//! base only if applying an entry twice is harmless.* That is true of the key-value store, whose
//! entries say `visits = 42`. If entries say "add 1", the leader must send a copy as of the base.
//!
//! # Why this is safe
//!
//! Any leader may send the state that it has applied, even if it has been deposed without knowing.
//! It does not wait until it has committed an entry of its own term, because it may need this very
//! follower for that. The base has been applied, so it is committed. A follower whose log contains
//! the base keeps its log. Any other follower has no committed entry from that index on, so it
//! loses nothing when the snapshot replaces its log.
//!
//! Four rules keep a transfer from interfering with the rest of Raft:
//!
//! - **The late-step rule.** *A follower accepts MERGE and INSTALL only if it has committed nothing
//!   since the transfer began*, has not been elected since, and no other node has begun one.
//!   Otherwise a delayed MERGE could resurrect a key whose delete the follower has applied, or a
//!   delayed INSTALL could replace the log of a leader.
//! - **The install rule.** *From INSTALL until its snapshot is on disk, the follower accepts no
//!   entries and does not campaign.* The snapshot replaces the log, and would discard those
//!   entries.
//! - **The undisturbed-read rule.** *A read on a follower is valid only if no MERGE or INSTALL has
//!   arrived since the follower asked for the read index.* A transfer can move some keys ahead of
//!   the applied index and not others. A read index that is requested afterwards covers all of
//!   those changes. The caller enforces this rule.
//! - **The alternation rule.** *The leader alternates transfer steps with AppendEntries.* The
//!   follower thus keeps learning about terms and commits, and the leader's check-quorum keeps
//!   working.
//!
//! A follower that crashes during a transfer restarts with its old log. Its state is the old one
//! too, unless an ordinary snapshot has saved it half merged. No linearizable read sees that
//! mixture: the merged changes are from committed entries, so any later read index covers them, and
//! the read waits until the log has caught up. Nor can the node be elected while its log lacks
//! those entries, because a majority has them and refuses to vote for it. The exception is a power
//! loss without `--fsync always`, in which that majority may lose the entries too.
//!
//! # Limits
//!
//! If clients write more than the [log's budget](super::compaction) allows before the follower has
//! caught up, the entries after the base are compacted too, and another transfer follows.

use super::check_quorum::LostRequests;
use super::compaction::SnapshotMeta;
use super::leader::ProgressState;
use super::log::EntryId;
use super::replica::Replica;
use super::role::Role;
use crate::base::error::{Error, Result};
use crate::base::types::{Index, NodeId};

/// What a step of a transfer has achieved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransferOutcome {
    /// The follower has only described its state.
    Compared,
    /// The follower has accepted a MERGE.
    Merged,
    /// The follower has accepted the INSTALL with this base, which ends the transfer.
    Installed(EntryId),
}

/// The leader's side.
impl Replica {
    /// If the next request to `peer` should be a transfer step, marks that step as in flight and
    /// returns what the leader has applied. The first step of a transfer fixes that as its base.
    pub fn next_transfer_step(&mut self, peer: NodeId) -> Option<SnapshotMeta> {
        let progress = self.role.progress_mut(peer)?;
        if progress.state != ProgressState::Transfer || progress.is_in_flight {
            return None;
        }

        // The alternation rule: it is the turn of AppendEntries.
        if progress.last_sent_was_transfer {
            return None;
        }

        progress.is_in_flight = true;
        progress.last_sent_was_transfer = true;
        Some(self.applied_snapshot_meta())
    }

    /// Records that `peer` has replied to a transfer step.
    pub fn handle_transfer_reply(&mut self, peer: NodeId, outcome: TransferOutcome) {
        let Some(progress) = self.role.progress_mut(peer) else {
            return;
        };
        progress.is_in_flight = false;
        progress.last_reply_ms = Some(self.now_ms);

        match outcome {
            TransferOutcome::Compared => {}
            // Data gets through, so earlier losses were not due to the size of the requests.
            TransferOutcome::Merged => progress.lost_requests = LostRequests::default(),
            // Leave `match_index` alone, because the state is not on the peer's disk yet.
            TransferOutcome::Installed(base) => {
                progress.next_index = base.index + 1;
                progress.state = ProgressState::Installing;
            }
        }
    }
}

/// How far a state transfer has got on the follower.
#[derive(Debug, Default)]
pub(super) enum TransferPhase {
    #[default]
    Idle,
    /// The leader is sending its state (the late-step rule).
    Merging {
        leader: NodeId,
        /// This node's commit index when the transfer began. It had been fully applied.
        commit_index: Index,
    },
    /// The state machine has the transferred state, but the disk does not (the install rule).
    Installing {
        meta: SnapshotMeta,
        /// Whether a snapshot has begun since INSTALL arrived. One that was already being written
        /// may lack transferred records, so its completion does not end this phase.
        has_snapshot_begun: bool,
    },
}

/// The follower's side.
impl Replica {
    /// Whether this node has received a state that is not on disk yet.
    pub fn is_installing(&self) -> bool {
        matches!(self.transfer_phase, TransferPhase::Installing { .. })
    }

    /// Whether a state transfer to this node is in progress.
    pub(crate) fn is_receiving(&self) -> bool {
        match self.transfer_phase {
            TransferPhase::Idle => false,
            // No message announces that a transfer was abandoned. But if the commit index has moved
            // since, this node is receiving log entries again.
            TransferPhase::Merging { commit_index, .. } => commit_index == self.commit_index,
            TransferPhase::Installing { .. } => true,
        }
    }

    /// Handles the first step of a transfer. Fails unless `from` is this node's leader and
    /// nothing else is about to change the state machine.
    pub fn begin_receiving(&mut self, from: NodeId) -> Result<()> {
        if self.leader() != Some(from) || self.has_entries_to_apply() || self.is_installing() {
            return Err(Error::refused(
                "cannot start a state transfer now: the follower has a different leader, or is \
                 still applying entries or installing an earlier transfer",
            ));
        }

        self.transfer_phase =
            TransferPhase::Merging { leader: from, commit_index: self.commit_index };
        Ok(())
    }

    /// Fails unless this node may accept a MERGE or INSTALL from `from` (the late-step rule).
    pub fn check_receiving(&self, from: NodeId) -> Result<()> {
        if let TransferPhase::Merging { leader, commit_index } = self.transfer_phase
            && leader == from
            && commit_index == self.commit_index
        {
            return Ok(());
        }
        Err(Error::refused(
            "state transfer aborted: the follower's store has changed since the transfer began",
        ))
    }

    /// Handles INSTALL, which says that the state now includes all entries up to `meta.base`.
    ///
    /// Returns whether the caller must write a snapshot, which then replaces the log. That is not
    /// necessary if the log already contains the base.
    pub fn handle_install(&mut self, from: NodeId, meta: SnapshotMeta) -> Result<bool> {
        self.check_receiving(from)?;

        let needs_snapshot = !self.has_entry(meta.base);

        // The install rule also ends a campaign that has begun. Votes that are still on their way
        // could otherwise elect this node just before the snapshot replaces its log.
        if needs_snapshot && matches!(self.role, Role::Candidate(_)) {
            self.become_follower(self.term, None);
        }

        self.transfer_phase = if needs_snapshot {
            TransferPhase::Installing { meta, has_snapshot_begun: false }
        } else {
            TransferPhase::Idle
        };
        Ok(needs_snapshot)
    }
}
