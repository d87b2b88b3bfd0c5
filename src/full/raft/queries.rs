//! Read-only queries on a replica: its state, its role, its membership, and what became of an
//! entry.

use std::sync::Arc;

use super::entry::Entry;
use super::leader::ProgressState;
use super::log::{EntryId, RaftLog};
use super::membership::Membership;
use super::replica::{IndexedMembership, Replica, ReplicaCounts};
use super::role::Role;
use crate::base::types::{Index, NodeId, Term};

/// What became of something that a thread waits for, such as an entry or a read round.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WaitOutcome {
    /// It has not been decided yet.
    #[default]
    Pending,
    /// It has happened. For an entry, this means committed, but not necessarily applied.
    Succeeded,
    /// It will never happen. For an entry, a different one is or will be committed at its index.
    Superseded,
    /// This node cannot tell, because it has compacted that part of its log, or may have diverged.
    Unknown,
}

/// The state that a caller may read.
impl Replica {
    /// Returns this node's id.
    #[inline]
    pub fn id(&self) -> NodeId {
        self.id
    }

    /// Returns the latest term that this node has seen.
    #[inline]
    pub fn term(&self) -> Term {
        self.term
    }

    /// Returns the candidate that received this node's vote in the current term.
    #[inline]
    pub fn voted_for(&self) -> Option<NodeId> {
        self.voted_for
    }

    /// Returns the role in the current term.
    #[inline]
    pub fn role(&self) -> &Role {
        &self.role
    }

    /// Returns the part of the log that is in memory.
    #[inline]
    pub fn log(&self) -> &RaftLog {
        &self.log
    }

    /// Returns the highest index that is known to be committed.
    #[inline]
    pub fn commit_index(&self) -> Index {
        self.commit_index
    }

    /// Returns the highest index that has been applied to the state machine.
    #[inline]
    pub fn applied_index(&self) -> Index {
        self.applied_index
    }

    /// Returns the index up to which the log is on disk.
    #[inline]
    pub fn durable_index(&self) -> Index {
        self.durable_index
    }

    /// Returns the time that was last passed to [`Replica::set_time`].
    #[inline]
    pub fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// Returns why the disk is failing, if it is.
    #[inline]
    pub(crate) fn disk_failure(&self) -> Option<&str> {
        self.disk_failure.as_deref()
    }

    /// Returns when this node last lost its leader, or started. Before a new cluster's first
    /// election, this is the time of that election.
    #[inline]
    pub(crate) fn leaderless_since_ms(&self) -> u64 {
        self.leaderless_since_ms
    }

    /// Returns the statistics since the node started.
    #[inline]
    pub(crate) fn counts(&self) -> &ReplicaCounts {
        &self.counts
    }
}

/// Roles.
impl Replica {
    /// Whether this node considers itself the leader. It may have been deposed without knowing.
    pub fn is_leader(&self) -> bool {
        matches!(self.role, Role::Leader(_))
    }

    /// Returns the current term if this node is the leader. A leader can step down without a change
    /// of term, so comparing terms alone does not show that a node is still leading.
    pub fn leader_term(&self) -> Option<Term> {
        self.is_leader().then_some(self.term)
    }

    /// Returns the leader of the current term, if one is known. It may be this node.
    pub fn leader(&self) -> Option<NodeId> {
        match self.role {
            Role::Follower { leader } => leader,
            Role::Candidate(_) => None,
            Role::Leader(_) => Some(self.id),
        }
    }

    /// Whether this node has lost its leader's connection, and is about to campaign without waiting
    /// for the election timeout. See [`super::timers`].
    pub(crate) fn expects_early_election(&self) -> bool {
        self.timer.is_early()
    }

    /// Whether another node is the leader, and this node can forward its clients' requests there.
    ///
    /// A follower learns that a forwarded write has succeeded from its own log. So it forwards
    /// nothing while that log is not advancing: when its disk is failing, during a state transfer,
    /// when the log has diverged from the leader's, or when the node is not a member.
    pub fn can_forward_to_leader(&self) -> bool {
        let is_follower_of_leader = self.leader().is_some_and(|leader| leader != self.id);

        is_follower_of_leader
            && self.disk_failure.is_none()
            && !self.is_receiving()
            && !self.has_diverged
            && self.members().nodes.contains_key(&self.id)
    }

    /// Returns the `matchIndex` of a peer, or `None` unless this node is its leader.
    pub fn match_index(&self, peer: NodeId) -> Option<Index> {
        let progress = self.role.progress(peer)?;
        Some(progress.match_index)
    }

    /// Returns the `matchIndex` of each of a leader's peers.
    pub fn match_indexes(&self) -> Vec<Index> {
        self.role.peers().map(|(_, progress)| progress.match_index).collect()
    }

    /// Whether this node is the leader of a peer that needs a state transfer, or is finishing one.
    pub fn is_behind(&self, peer: NodeId) -> bool {
        self.role.progress(peer).is_some_and(|progress| progress.state != ProgressState::Replicate)
    }
}

/// Membership.
impl Replica {
    /// Returns the membership in effect: the latest one in the log, whether or not it is committed.
    pub fn members(&self) -> &Arc<Membership> {
        &self.latest_membership().members
    }

    /// Returns the index from which [`Replica::members`] is in effect. After a restart or a state
    /// transfer, this may be the base of the snapshot instead of the entry that made the change.
    pub fn membership_index(&self) -> Index {
        self.latest_membership().index
    }

    fn latest_membership(&self) -> &IndexedMembership {
        // The history is never empty.
        &self.membership_history[self.membership_history.len() - 1]
    }

    /// Returns the latest membership that is known to be committed.
    pub fn committed_members(&self) -> &Arc<Membership> {
        for membership in self.membership_history.iter().rev() {
            if membership.index <= self.commit_index {
                return &membership.members;
            }
        }
        self.applied_members()
    }

    /// Whether the membership in effect has removed this node. The removal may not be committed.
    pub(crate) fn is_removed(&self) -> bool {
        self.members().removed.contains(&self.id)
    }

    /// Whether this node's log has yet to reach the entry that adds it to the cluster. Until then,
    /// the node may have any part of the data. Unlike [`Replica::entries_missing`], this needs no
    /// message from a leader, so it is also known after a restart.
    pub(crate) fn is_joining(&self) -> bool {
        !self.members().nodes.contains_key(&self.id) && !self.is_removed()
    }

    /// Whether this node is a voter in any membership from the committed one to the latest.
    ///
    /// Those in between matter after a restart, when the commit index can be so old that this node
    /// had not joined yet.
    pub(super) fn may_be_voter(&self) -> bool {
        for membership in self.membership_history.iter().rev() {
            if membership.members.is_voter(self.id) {
                return true;
            }
            if membership.index <= self.commit_index {
                break;
            }
        }
        false
    }

    /// Returns the membership as of the applied index.
    pub(super) fn applied_members(&self) -> &Arc<Membership> {
        &self.membership_history[0].members
    }
}

/// The log.
impl Replica {
    /// Returns the entries that have not been applied yet, whether or not they are committed.
    pub fn unapplied_entries(&self) -> Vec<Arc<Entry>> {
        self.log.entries_from(self.applied_index + 1, usize::MAX)
    }

    /// Whether any committed entries are waiting to be applied.
    pub fn has_entries_to_apply(&self) -> bool {
        self.commit_index > self.applied_index
    }

    /// Returns how many entries a leader has reported as committed that this node does not have
    /// yet, or has not yet matched against the leader's log. This stays 0 as long as each
    /// AppendEntries brings the node up to date.
    pub fn entries_missing(&self) -> u64 {
        self.leader_commit.saturating_sub(self.commit_index)
    }

    /// Returns what became of an entry that a leader, this node or another, has appended.
    pub fn entry_outcome(&self, entry: EntryId) -> WaitOutcome {
        let committed_term = self.log.term_at(self.commit_index);
        let is_later_term_committed = committed_term.is_some_and(|term| term > entry.term);

        if entry.index > self.commit_index {
            // Terms never decrease along a log. Once an entry of a later term is committed, `entry`
            // can no longer follow it.
            if is_later_term_committed {
                return WaitOutcome::Superseded;
            }
            return WaitOutcome::Pending;
        }

        match self.log.term_at(entry.index) {
            Some(term) if term == entry.term => WaitOutcome::Succeeded,
            Some(_) if is_later_term_committed => WaitOutcome::Superseded,
            // Only a later leader can replace `entry`, and this log shows none. So this node may
            // have diverged: it may hold a lost entry where the others have committed `entry`.
            Some(_) => WaitOutcome::Unknown,
            // The index has been compacted. If the last compacted entry is from the same leader,
            // the committed log equals that leader's up to there, so it includes `entry`.
            None if self.log.last_compacted.term == entry.term => WaitOutcome::Succeeded,
            None => WaitOutcome::Unknown,
        }
    }
}
