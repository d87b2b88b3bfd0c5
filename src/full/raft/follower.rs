//! Log replication: the follower's side of AppendEntries (paper §5.3).
//!
//! In a cluster of five, leader A appends entry 8 in term 2, sends it to B only, and crashes. C
//! wins term 3 with the votes of D and E, and appends a different entry 8. B's log now conflicts
//! with its leader's.
//!
//! Raft finds and repairs this with a *consistency check*. Each AppendEntries names the entry that
//! precedes the new ones, by index and term. A follower that lacks that entry rejects the request,
//! and the leader tries again from an earlier index. Once the check passes, the follower replaces
//! its conflicting entries with the leader's. By induction, two logs that share an entry are
//! identical up to that entry: this is the *Log Matching Property*.
//!
//! Handling a request takes two calls, because the disk works in between.
//! [`Replica::handle_append_entries`] changes the log in memory, the caller syncs the write-ahead
//! log, and [`Replica::reply_if_durable`] produces the reply.
//!
//! The *steps* below are those of the receiver implementation for AppendEntries in Figure 2.

use std::fmt;

use super::log::EntryId;
use super::messages::{AppendEntries, AppendEntriesReply, AppendOutcome};
use super::replica::Replica;
use crate::base::error::{Error, LOG_DIVERGED, Result};
use crate::base::types::NodeId;

/// Why a node cannot handle an AppendEntries at all. A failed consistency check is not an error.
#[derive(Debug)]
pub enum AppendError {
    /// The request contradicts an entry that this node has committed. The node may have applied
    /// that entry, so the caller must stop serving clients from its state machine.
    Diverged,
    /// This node's disk is failing, or the request could not come from a correct leader.
    Refused(Error),
}

impl fmt::Display for AppendError {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        match self {
            AppendError::Diverged => write!(
                formatter,
                "the follower's {LOG_DIVERGED}: it has committed entries that the leader \
                 does not have, so it has stopped serving clients. This can happen after a power \
                 loss without --fsync always",
            ),
            AppendError::Refused(error) => error.fmt(formatter),
        }
    }
}

impl std::error::Error for AppendError {}

impl From<Error> for AppendError {
    fn from(error: Error) -> Self {
        AppendError::Refused(error)
    }
}

impl From<AppendError> for Error {
    fn from(error: AppendError) -> Self {
        match error {
            AppendError::Diverged => Error::refused(error.to_string()),
            AppendError::Refused(error) => error,
        }
    }
}

impl Replica {
    /// Handles an AppendEntries, up to the point where the entries are in the log in memory.
    pub fn handle_append_entries(
        &mut self,
        from: NodeId,
        request: &AppendEntries,
    ) -> Result<AppendOutcome, AppendError> {
        self.check_disk_healthy()?;

        // Step 1: reject a request from an earlier term (paper §5.1).
        if request.term < self.term {
            return Ok(AppendOutcome::StaleTerm);
        }

        request.validate()?;
        self.accept_leader(from, request)?;

        // A new leader's commit index may lag until it commits an entry of its own term (paper §8).
        // From then on it is exact. If an earlier leader has reported more, a power loss has erased
        // those entries (see `check_not_diverged`), and waiting for them would be in vain.
        let is_commit_index_exact = self.log.term_at(request.leader_commit) == Some(request.term);
        if is_commit_index_exact || request.leader_commit > self.leader_commit {
            self.leader_commit = request.leader_commit;
        }

        let outcome = self.try_append(request)?;

        // Step 5: adopt the leader's commit index, but only as far as the logs are known to match.
        // Beyond that, this log may still hold entries of a deposed leader. A delayed request must
        // not lower the commit index either.
        if let AppendOutcome::Accepted(match_index) = outcome {
            let committed = request.leader_commit.min(match_index);
            self.commit_index = self.commit_index.max(committed);

            // A confirmed round lets reads proceed. Until the logs are known to match, this node
            // may have diverged without knowing it: see `check_not_diverged`.
            self.confirmed_read_round = self.confirmed_read_round.max(request.confirmed_read_round);
        }
        Ok(outcome)
    }

    /// Recognizes the sender of a request that is not stale as the leader, and restarts the
    /// election timer. A candidate thereby gives up its campaign (paper §5.2).
    fn accept_leader(&mut self, from: NodeId, request: &AppendEntries) -> Result<()> {
        // A term has at most one leader, unless a node has lost its vote or its identity.
        let has_other_leader = self.leader().is_some_and(|leader| leader != from);
        if request.term == self.term && has_other_leader {
            return Err(Error::refused(
                "APPEND rejected: this term already has a different leader",
            ));
        }

        // Figure 2, all servers: adopt a higher term. Becoming a follower also cancels an early
        // election (see `timers`), which is no longer needed now that the leader has reconnected.
        let is_new_leader = self.leader() != Some(from) || request.term > self.term;
        if is_new_leader || self.timer.is_early() {
            self.become_follower(request.term, Some(from));
        }

        self.record_contact(from);
        Ok(())
    }

    /// Runs the consistency check, and appends the request's entries if it passes.
    fn try_append(&mut self, request: &AppendEntries) -> Result<AppendOutcome, AppendError> {
        // A snapshot is about to replace this log, so any entry appended now would be lost.
        if self.is_installing() {
            return Ok(AppendOutcome::Installing);
        }

        self.check_not_diverged(request)?;

        // Step 2: reject the request unless this log contains `prev_log` (paper §5.3). The reply
        // says where to retry, so that the leader need not go back one entry at a time.
        let prev_log = request.prev_log;
        let last_index = self.log.last().index;
        if prev_log.index > last_index {
            return Ok(AppendOutcome::Conflict(last_index + 1));
        }
        if !self.has_entry(prev_log) {
            // The logs are certain to match up to the commit index.
            return Ok(AppendOutcome::Conflict(self.commit_index + 1));
        }

        for entry in &request.entries {
            // Truncate only at a real conflict. Otherwise a delayed or repeated request would
            // remove later entries that this node has already acknowledged.
            if self.has_entry(EntryId::of(entry)) {
                continue;
            }

            // Step 3: delete a conflicting entry and all that follow it (paper §5.3).
            if entry.index <= self.log.last().index {
                self.truncate_log(entry.index);
            }

            // Step 4: append the entries that are not already in the log.
            self.append_entry(entry.clone());
        }

        // Acknowledge the request's last entry, not the end of this log. Any entries beyond it have
        // not been compared with the leader's.
        Ok(AppendOutcome::Accepted(request.last_index()))
    }

    /// Whether this log contains an entry of the leader's log. A committed entry is the same in
    /// both logs, so it counts even if it is no longer in memory.
    pub(super) fn has_entry(&self, entry: EntryId) -> bool {
        entry.index <= self.commit_index || self.log.term_at(entry.index) == Some(entry.term)
    }

    /// Fails if the request contradicts an entry that this node has committed.
    ///
    /// Raft rules this out: a leader has every committed entry (*Leader Completeness*, paper §5.4).
    /// But the proof assumes that disks keep what they acknowledge, and without `--fsync always`, a
    /// power loss can erase a committed entry from a majority. This node may have applied the entry
    /// and cannot undo that, so it stops campaigning.
    ///
    /// A restart forgets this, until a leader contradicts the node again. That is safe. Once the
    /// others have committed anything new, a majority has an entry of a later term, and refuses
    /// this node its votes. If the node wins before then, it merely restores the lost entries.
    fn check_not_diverged(&mut self, request: &AppendEntries) -> Result<(), AppendError> {
        let has_diverged = self.contradicts_committed(request.prev_log)
            || request.entries.iter().any(|entry| self.contradicts_committed(EntryId::of(entry)));

        if has_diverged {
            self.has_diverged = true;
            return Err(AppendError::Diverged);
        }
        Ok(())
    }

    /// Whether this node is known to have committed a different entry at the index of `entry`.
    fn contradicts_committed(&self, entry: EntryId) -> bool {
        if entry.index > self.commit_index {
            return false;
        }

        // The term of a compacted entry is unknown. But terms never decrease along a log, so it is
        // at most the term of the last compacted entry.
        let last_compacted = self.log.last_compacted;
        if entry.index < last_compacted.index {
            return entry.term > last_compacted.term;
        }

        self.log.term_at(entry.index) != Some(entry.term)
    }

    /// Returns the reply to a request for which [`Replica::handle_append_entries`] returned
    /// `outcome`, or `None` if the entries that the reply would acknowledge are not yet durable.
    pub fn reply_if_durable(
        &self,
        request: &AppendEntries,
        mut outcome: AppendOutcome,
    ) -> Option<AppendEntriesReply> {
        // The term may have changed while the caller waited for the disk, and a new leader may have
        // replaced the entries.
        if self.term != request.term {
            outcome = AppendOutcome::StaleTerm;
        }

        // The leader counts an acknowledgment towards a commit, so the entries must survive a
        // crash of this node.
        if let AppendOutcome::Accepted(match_index) = outcome
            && self.durable_index < match_index
        {
            return None;
        }

        Some(AppendEntriesReply { term: self.term, read_round: request.read_round, outcome })
    }
}
