//! The state of one Raft node, and the transitions that all roles share.
//!
//! Node B grants its vote to A, crashes, and restarts. If B has forgotten the vote, it can vote for
//! C in the same term, and that term may get two leaders. Raft therefore requires the term, the
//! vote and the log to be on stable storage before a node responds (paper, Figure 2). A [`Replica`]
//! does no I/O, so it shares that duty with its caller.
//!
//! # The caller's duties
//!
//! 1. Before each call, pass the time to [`Replica::set_time`].
//! 2. After each call, and before the next one, append the records from
//!    [`Replica::take_wal_records`] to the write-ahead log (WAL), in order. Report where each one
//!    ends with [`Replica::mark_written`].
//! 3. Send no message until the latest term and vote, the [`WalRecord::HardState`], are on disk.
//! 4. When more of the WAL has become durable, call [`Replica::mark_durable`].
//! 5. Apply the entries from [`Replica::next_committed_entries`] to the state machine, and then
//!    call [`Replica::mark_applied`].
//! 6. Call [`Replica::tick`] no later than [`Replica::next_tick_ms`].
//! 7. Keep asking [`Replica::next_request_vote`] and [`Replica::next_append_entries`] what to send
//!    to each peer, and pass the peer's reply to the matching `handle_…_reply` method.
//! 8. If a request or its reply is lost, call [`Replica::handle_link_failure`]. Until then, the
//!    replica waits for that reply, and a leader sends the peer nothing else.
//! 9. Pass a peer's request to [`Replica::handle_request_vote`] or
//!    [`Replica::handle_append_entries`]. Get the reply to the second from
//!    [`Replica::reply_if_durable`].
//! 10. If a write or an fsync fails, call [`Replica::set_disk_failure`].
//! 11. Once the log outgrows the memory, a follower may need entries that are gone. Send it the
//!     steps from [`Replica::next_transfer_step`]: see [`super::state_transfer`].
//!
//! Linearizable reads ([`super::read_index`]) and snapshots ([`super::compaction`]) are optional,
//! and their files say what they ask of the caller. So are the hints in [`super::timers`].

use std::sync::Arc;

use super::compaction::RETAINED_LOG_BYTES;
use super::election_timer::ElectionTimer;
use super::entry::{Entry, Payload};
use super::log::{EntryId, RaftLog};
use super::membership::Membership;
use super::notice::Notices;
use super::resignation::Resignation;
use super::role::Role;
use super::state_transfer::TransferPhase;
use crate::base::error::{Error, Result};
use crate::base::types::{Index, LogPosition, NodeId, Term};

/// The term of a cluster's first entry, which [`Replica::create_cluster`] appends. This term has no
/// leader: the first election is for the next one.
pub const INITIAL_TERM: Term = 1;

/// The Raft state of one node. Its methods are spread over this module's siblings, by topic.
///
/// Only `raft` can change the fields, which keeps these invariants:
/// - `applied_index <= commit_index <= log.last().index`.
/// - The term and the commit index never decrease.
/// - A vote never changes within a term.
#[derive(Debug)]
pub struct Replica {
    // Figure 2: persistent state on all servers.
    /// The latest term that this node has seen (Figure 2: `currentTerm`).
    pub(super) term: Term,
    /// The candidate that received this node's vote in the current term (Figure 2: `votedFor`).
    pub(super) voted_for: Option<NodeId>,
    /// The part of the log that is in memory (Figure 2: `log[]`).
    pub(super) log: RaftLog,

    // Figure 2: volatile state on all servers.
    /// The highest index that is known to be committed (Figure 2: `commitIndex`).
    pub(super) commit_index: Index,
    /// The highest index that has been applied to the state machine (Figure 2: `lastApplied`).
    pub(super) applied_index: Index,

    // Figure 2: volatile state on leaders.
    /// The role in the current term. [`Role::Leader`] holds Figure 2's `nextIndex[]` and
    /// `matchIndex[]`.
    pub(super) role: Role,

    // Figure 2 takes these for granted: an identity, the cluster, and a clock.
    /// This node's id.
    pub(super) id: NodeId,
    /// The membership at the applied index, followed by every later one in the log. Never empty.
    pub(super) membership_history: Vec<IndexedMembership>,
    /// The current time in milliseconds, from a monotonic clock. See [`Replica::set_time`].
    pub(super) now_ms: u64,
    /// Decides when this node starts an election.
    pub(super) timer: ElectionTimer,
    /// Set once this node has given up its leadership in order to leave: see
    /// [`super::resignation`].
    pub(super) resignation: Option<Resignation>,
    /// What this node has yet to tell its former followers: see [`super::notice`].
    pub(super) notices: Notices,

    // In Figure 2, a write to disk takes no time. Here the caller writes, and reports back later.
    /// The log is on disk up to this index, as far as the fsync policy promises.
    pub(super) durable_index: Index,
    /// Why the disk is failing, if it is. See [`Replica::set_disk_failure`].
    pub(super) disk_failure: Option<String>,
    /// The records that the caller has yet to append to the WAL.
    wal_records: Vec<WalRecord>,
    /// The budget of the log in memory: see [`super::compaction`].
    pub(super) retained_log_bytes: usize,

    // What this node has learned as a follower. These outlive the role.
    /// The cluster's commit index, as leaders have reported it. It may be beyond this log's end.
    pub(super) leader_commit: Index,
    /// The latest read round that the leader of this term has reported as confirmed. See
    /// [`super::read_index`].
    pub(super) confirmed_read_round: u64,
    /// Whether this node has committed entries that a leader lacks. If so, it does not campaign
    /// until it is restarted.
    pub(super) has_diverged: bool,
    /// How far a [state transfer](super::state_transfer) to this node has got. A new term must not
    /// reset it, or the node would accept entries that its snapshot then discards.
    pub(super) transfer_phase: TransferPhase,

    // Reported to the caller. No rule depends on these.
    /// When this node last lost its leader, or started. The creator of a new cluster sets this to
    /// the time of its first election, which is in the future, so that requests wait for that
    /// election.
    pub(super) leaderless_since_ms: u64,
    pub(super) counts: ReplicaCounts,
}

/// A membership, with the log index from which it is in effect.
#[derive(Debug)]
pub(super) struct IndexedMembership {
    pub(super) index: Index,
    pub(super) members: Arc<Membership>,
}

/// A change to the persistent state, which the caller must append to the WAL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WalRecord {
    /// A new term, or a vote.
    HardState {
        /// The current term.
        term: Term,
        /// The candidate that received this node's vote in that term, if any.
        voted_for: Option<NodeId>,
    },
    /// A log entry. Truncation has no record of its own: during recovery, an entry that conflicts
    /// with an earlier one replaces that entry and all that follow it.
    Entry(Arc<Entry>),
}

/// Everything that a node recovers from disk, apart from its state machine.
#[derive(Clone, Debug, Default)]
pub struct PersistentState {
    /// The latest term.
    pub term: Term,
    /// The vote in that term.
    pub voted_for: Option<NodeId>,
    /// The last entry that has been applied.
    pub base: EntryId,
    /// The membership as of `base`.
    pub members: Arc<Membership>,
    /// The entries after `base`.
    pub entries: Vec<Arc<Entry>>,
    /// A lower bound for the commit index. Raft does not need to persist this, but it lets a node
    /// apply its log before it has heard from a leader.
    pub commit_index: Index,
}

impl PersistentState {
    /// Returns the state of a node that has never run, in a cluster whose first members are agreed
    /// on in advance. For a cluster that grows from one node, see [`Replica::create_cluster`].
    pub fn with_members(members: Membership) -> Self {
        PersistentState { members: Arc::new(members), ..PersistentState::default() }
    }

    /// Returns the id of the last log entry.
    pub fn last(&self) -> EntryId {
        match self.entries.last() {
            Some(entry) => EntryId::of(entry),
            None => self.base,
        }
    }
}

/// Statistics since the node started.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReplicaCounts {
    /// The elections that this node has started, including those that ended with the pre-vote.
    pub elections: u64,
    /// How often this node has learned of a leader, after knowing another one or none.
    pub leader_changes: u64,
    /// The current leader, or the most recent one.
    pub last_leader: Option<NodeId>,
    /// The read rounds that this node has started as leader, beyond the first of each term.
    pub read_rounds: u64,
    /// The state transfers that have replaced this node's log.
    pub states_installed: u64,
}

impl Replica {
    /// Creates a follower from the state that was recovered from disk.
    ///
    /// Each node needs a different `seed`. Otherwise the nodes would time out together and keep
    /// splitting the vote.
    pub fn new(
        id: NodeId,
        recovered: PersistentState,
        election_timeout_ms: u64,
        seed: u64,
        now_ms: u64,
    ) -> Self {
        let base = recovered.base;
        let log = RaftLog::recovered(base, recovered.entries);
        let last = log.last();
        assert!(last.term <= recovered.term, "a term must be on disk before its entries");

        let base_membership = IndexedMembership { index: base.index, members: recovered.members };
        let mut replica = Replica {
            term: recovered.term,
            voted_for: recovered.voted_for,
            log,
            commit_index: recovered.commit_index.clamp(base.index, last.index),
            applied_index: base.index,
            role: Role::Follower { leader: None },
            id,
            membership_history: vec![base_membership],
            now_ms,
            timer: ElectionTimer::new(election_timeout_ms, seed, now_ms),
            resignation: None,
            notices: Notices::default(),
            durable_index: last.index,
            disk_failure: None,
            wal_records: Vec::new(),
            retained_log_bytes: RETAINED_LOG_BYTES,
            leader_commit: 0,
            confirmed_read_round: 0,
            has_diverged: false,
            transfer_phase: TransferPhase::Idle,
            leaderless_since_ms: now_ms,
            counts: ReplicaCounts::default(),
        };

        for entry in replica.unapplied_entries() {
            replica.track_membership(&entry);
        }
        replica
    }

    /// Sets the replica's clock, in milliseconds. Timeouts take effect in [`Replica::tick`].
    #[inline]
    pub fn set_time(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
    }
}

/// Term, vote and role.
impl Replica {
    /// Becomes a follower, in the current term or a later one.
    ///
    /// Figure 2, all servers: a node that sees a higher term adopts it and converts to follower
    /// (paper §5.1). Unlike in the figure, this always restarts the election timer, even if the
    /// node then refuses its vote.
    pub(super) fn become_follower(&mut self, term: Term, leader: Option<NodeId>) {
        if self.is_leader() {
            self.schedule_notices();
        }
        if term > self.term {
            self.set_hard_state(term, None);
            self.timer.forget_contact();
        }

        self.set_role(Role::Follower { leader });
        self.timer.reset(self.now_ms);
    }

    /// Enters a new term or casts a vote, and queues the change for the WAL.
    pub(super) fn set_hard_state(&mut self, term: Term, voted_for: Option<NodeId>) {
        assert!(term >= self.term, "the term must never decrease");

        if term > self.term {
            // Read rounds are numbered within a term.
            self.confirmed_read_round = 0;
        } else {
            let changes_vote = self.voted_for.is_some() && self.voted_for != voted_for;
            assert!(!changes_vote, "a node votes at most once per term");
        }

        self.term = term;
        self.voted_for = voted_for;
        self.wal_records.push(WalRecord::HardState { term, voted_for });
    }

    /// Makes a follower forget its leader. Has no effect in any other role.
    pub(super) fn forget_leader(&mut self) {
        if matches!(self.role, Role::Follower { .. }) {
            self.set_role(Role::Follower { leader: None });
        }
    }

    /// Replaces the role, with all of its state, and notes whether that changes the leader.
    pub(super) fn set_role(&mut self, role: Role) {
        let previous_leader = self.leader();
        self.role = role;

        let leader = self.leader();
        if leader == previous_leader {
            return;
        }
        if leader.is_some() {
            self.counts.leader_changes += 1;
            self.counts.last_leader = leader;
        } else {
            self.leaderless_since_ms = self.now_ms;
        }
    }
}

/// Changing the log.
impl Replica {
    /// Returns the index and term that an entry would get if this node created one now.
    pub fn next_entry_id(&self) -> EntryId {
        EntryId { index: self.log.last().index + 1, term: self.term }
    }

    /// Creates an entry in the current term, and appends it.
    pub(super) fn append_new_entry(&mut self, payload: Payload) -> Arc<Entry> {
        let EntryId { index, term } = self.next_entry_id();
        let entry = Arc::new(Entry { index, term, payload });
        self.append_entry(Arc::clone(&entry));
        entry
    }

    /// Appends an entry to the log in memory, and queues it for the WAL.
    pub(super) fn append_entry(&mut self, entry: Arc<Entry>) {
        self.track_membership(&entry);
        self.wal_records.push(WalRecord::Entry(Arc::clone(&entry)));
        self.log.push(entry);
    }

    /// Puts the entry's membership into effect, if it has one. A node uses the latest membership in
    /// its log, whether or not that is committed (paper §6).
    fn track_membership(&mut self, entry: &Entry) {
        if let Payload::Membership(members) = &entry.payload {
            let members = Arc::clone(members);
            self.membership_history.push(IndexedMembership { index: entry.index, members });
        }
    }

    /// Removes the entry at `index` and all that follow it. If that removes a membership change,
    /// the previous membership is in effect again.
    pub(super) fn truncate_log(&mut self, index: Index) {
        assert!(index > self.commit_index, "a committed entry must never be truncated");

        self.log.truncate(index);
        self.durable_index = self.durable_index.min(index - 1);
        self.membership_history.retain(|membership| membership.index < index);
    }
}

/// The disk.
impl Replica {
    /// Removes and returns the records that the caller must append to the WAL, in order.
    pub fn take_wal_records(&mut self) -> Vec<WalRecord> {
        std::mem::take(&mut self.wal_records)
    }

    /// Records that the caller has appended `record` to the WAL, where it ends at `end`. A position
    /// can be any number that grows with each record.
    pub fn mark_written(&mut self, record: &WalRecord, end: LogPosition) {
        if let WalRecord::Entry(entry) = record {
            self.log.mark_written(entry.index, end);
        }
    }

    /// Records that the WAL is durable up to `position`. On a leader, this may commit entries,
    /// because the leader's own disk counts towards the majority.
    pub fn mark_durable(&mut self, position: LogPosition) {
        if let Some(index) = self.log.mark_durable(position) {
            self.durable_index = self.durable_index.max(index);
        }
        self.advance_commit();
    }

    /// Records why the disk is failing, or with `None`, that it has recovered.
    ///
    /// The other nodes rely on what this node claims to have stored. So while its disk is failing,
    /// it is neither leader nor candidate, and rejects AppendEntries and RequestVote.
    pub fn set_disk_failure(&mut self, reason: Option<String>) {
        self.disk_failure = reason;

        let is_follower = matches!(self.role, Role::Follower { .. });
        if self.disk_failure.is_some() && !is_follower {
            self.become_follower(self.term, None);
        }
    }

    /// Fails while the disk is failing. A node that cannot persist a vote or an entry must not
    /// acknowledge one.
    pub(super) fn check_disk_healthy(&self) -> Result<()> {
        match &self.disk_failure {
            None => Ok(()),
            Some(reason) => Err(Error::refused(format!("read-only: {reason}"))),
        }
    }
}

/// Applying entries. Figure 2, all servers: while `commitIndex > lastApplied`, apply the next entry
/// to the state machine (paper §5.3).
impl Replica {
    /// Returns the next entries to apply, in order: as many as fit into `bytes_max`, but at least
    /// one if there is any.
    pub fn next_committed_entries(&self, bytes_max: usize) -> Vec<Arc<Entry>> {
        let mut entries = self.log.entries_from(self.applied_index + 1, bytes_max);
        entries.retain(|entry| entry.index <= self.commit_index);
        entries
    }

    /// Records that the entries up to `index` have been applied, and frees what is no
    /// longer needed.
    pub fn mark_applied(&mut self, index: Index) {
        assert!(
            self.applied_index <= index && index <= self.commit_index,
            "only committed entries are applied"
        );

        self.applied_index = index;
        self.compact_log();

        // Of the applied memberships, keep only the latest.
        while self.membership_history.get(1).is_some_and(|second| second.index <= index) {
            self.membership_history.remove(0);
        }
    }
}
