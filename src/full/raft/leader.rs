//! Log replication: the leader's side of AppendEntries (§5.3 of the [Raft paper](super#sources)).
//!
//! Leader A appends entry 8 and sends it to followers B and C, while writing it to its own disk
//! (dissertation §10.2.1). As soon as two of the three disks have the entry, it is *committed*:
//! every future leader will have it. A tells the followers so in its next AppendEntries.
//!
//! For each peer, the leader tracks two indexes in a [`PeerProgress`]. `next_index` is a guess at
//! what the peer needs next, which starts at the end of the log and moves back when the peer
//! rejects a request. `match_index` is what the peer has acknowledged, and decides what is
//! committed.
//!
//! The caller pulls requests: whenever its link to a peer is idle, it calls
//! [`Replica::next_append_entries`]. It then reports either the reply or the failure of the link.
//! There is no pipelining. At most one request is in flight to each peer, and the entries that
//! arrive in the meantime form the next batch.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::append_limit::AppendLimit;
use super::check_quorum::LostRequests;
use super::entry::{Entry, Payload};
use super::log::EntryId;
use super::membership_change::RemovalCheck;
use super::messages::{AppendEntries, AppendEntriesReply, AppendOutcome};
use super::replica::Replica;
use super::role::Role;
use crate::base::types::{Index, NodeId, Term};

/// The longest time between two requests to an idle peer. It must be well below the election
/// timeout.
pub(crate) const HEARTBEAT_MS: u64 = 100;

/// Identifies one check that a leader has not been deposed. See [`super::read_index`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReadRound {
    /// The term of the leader that started the round.
    pub term: Term,
    /// The number of the round within that term, counted from 1.
    pub number: u64,
}

/// The volatile state of a leader.
#[derive(Debug)]
pub struct LeaderState {
    /// The index of the no-op entry with which this leader began its term.
    pub(super) noop_index: Index,
    /// The progress of every other member, whether voter or learner.
    pub(super) peers: BTreeMap<NodeId, PeerProgress>,
    /// The read round that requests carry from now on.
    pub(super) read_round: u64,
    /// When check-quorum last found contact with a majority of the voters.
    pub(super) last_quorum_ms: u64,
    /// The removals that are being checked, by the member to remove.
    pub(super) removal_checks: BTreeMap<NodeId, RemovalCheck>,
}

/// What a leader knows about one peer.
#[derive(Clone, Debug, Default)]
pub struct PeerProgress {
    /// The index of the next entry to send (`nextIndex`).
    pub(super) next_index: Index,
    /// The peer's log is durable and matches the leader's up to this index (`matchIndex`).
    pub(super) match_index: Index,
    pub(super) state: ProgressState,
    /// Whether the peer, as of its last reply, had every entry that was committed when the request
    /// was sent. A learner is then ready to be promoted.
    pub(super) is_caught_up: bool,

    /// Whether a request to the peer is awaiting its reply.
    pub(super) is_in_flight: bool,
    /// Whether the last request was a step of a state transfer. If so, AppendEntries is next.
    pub(super) last_sent_was_transfer: bool,
    /// When the last AppendEntries was sent.
    pub(super) last_sent_ms: u64,
    /// When the peer last replied in this term.
    pub(super) last_reply_ms: Option<u64>,
    /// Lets [check-quorum](super::check_quorum) tell a broken link from a slow peer.
    pub(super) lost_requests: LostRequests,
    /// How large the next AppendEntries may be.
    pub(super) append_limit: AppendLimit,

    /// The read round of the last AppendEntries.
    pub(super) sent_read_round: u64,
    /// The latest read round that the peer has acknowledged.
    pub(super) acked_read_round: u64,

    // The next two fields are for `notifications.rs`. Log replication works without them.
    /// The highest entry whose commit the peer's clients are waiting to hear about.
    pub(super) awaited_commit: Option<Index>,
    /// The latest read round whose confirmation the peer's clients are waiting to hear about.
    pub(super) awaited_read_round: Option<u64>,
}

/// How the leader is bringing a peer up to date.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum ProgressState {
    /// The leader sends log entries. This is the normal state.
    #[default]
    Replicate,
    /// The peer needs entries that have been compacted, so the leader sends the contents of its
    /// state machine instead. See [`super::state_transfer`].
    Transfer,
    /// The peer is writing the transferred state to disk. The leader sends no entries meanwhile.
    Installing,
}

/// Accepting commands.
impl Replica {
    /// Appends a command to the log, and returns its entry. Returns `None` unless this node is the
    /// leader.
    ///
    /// Figure 2, leaders: on a command from a client, append an entry to the local log (paper
    /// §5.3). The client must get no reply before [`Replica::entry_outcome`] says that the entry is
    /// committed.
    pub fn propose(&mut self, mut command: Vec<u8>) -> Option<Arc<Entry>> {
        if !self.is_leader() {
            return None;
        }

        // The log keeps the command for a long time, and its budget counts only the length.
        command.shrink_to_fit();
        Some(self.append_new_entry(Payload::Command(command)))
    }
}

/// Sending AppendEntries.
impl Replica {
    /// Returns the AppendEntries to send to `peer` now, if any, and marks it as in flight.
    ///
    /// Figure 2, leaders: send the entries from `nextIndex` on (paper §5.3), and send heartbeats
    /// while idle (paper §5.2).
    pub fn next_append_entries(&mut self, peer: NodeId) -> Option<AppendEntries> {
        if !self.is_append_due(peer) {
            return None;
        }

        let read_round = self.role.leader_state()?.read_round;
        let confirmed_read_round = self.latest_confirmed_read_round();
        let may_send_entries = self.may_send_entries(peer);
        let progress = self.role.progress_mut(peer)?;

        // If the entry before `next_index` has been compacted, name the oldest entry whose term is
        // still known. The reply then shows whether the peer needs a state transfer.
        let last_compacted = self.log.last_compacted;
        let prev_index = progress.next_index - 1;
        let prev_log = match self.log.term_at(prev_index) {
            Some(term) => EntryId { index: prev_index, term },
            None => last_compacted,
        };
        debug_assert!(prev_log.index <= self.log.last().index);

        let is_in_memory = progress.next_index > last_compacted.index;
        let entries = if is_in_memory && may_send_entries {
            let bytes_max = progress.append_limit.bytes(self.retained_log_bytes);
            self.log.entries_from(progress.next_index, bytes_max)
        } else {
            Vec::new()
        };

        progress.is_in_flight = true;
        progress.last_sent_was_transfer = false;
        progress.last_sent_ms = self.now_ms;
        progress.sent_read_round = read_round;

        Some(AppendEntries {
            term: self.term,
            prev_log,
            leader_commit: self.commit_index,
            read_round,
            confirmed_read_round,
            entries,
        })
    }

    /// Whether [`Replica::next_append_entries`] would return a request for `peer`.
    pub fn is_append_due(&self, peer: NodeId) -> bool {
        let Role::Leader(state) = &self.role else {
            return false;
        };
        let Some(progress) = state.peers.get(&peer) else {
            return false;
        };
        if progress.is_in_flight {
            return false;
        }

        let has_entries_to_send =
            progress.next_index <= self.log.last().index && self.may_send_entries(peer);
        let has_new_read_round = progress.sent_read_round < state.read_round;
        let is_heartbeat_due = self.now_ms >= progress.last_sent_ms + HEARTBEAT_MS;

        has_entries_to_send
            || has_new_read_round
            || is_heartbeat_due
            || progress.last_sent_was_transfer
            || self.needs_notification(progress)
    }

    /// Whether this leader's requests to `peer` may carry entries, and not only heartbeats.
    fn may_send_entries(&self, peer: NodeId) -> bool {
        let Role::Leader(state) = &self.role else {
            return false;
        };
        let Some(progress) = state.peers.get(&peer) else {
            return false;
        };

        // A learner must not be the only node with an entry of this term: see `membership_change`.
        let is_noop_committed = self.commit_index >= state.noop_index;
        let must_wait = !is_noop_committed && !self.members().is_voter(peer);

        progress.state == ProgressState::Replicate && !must_wait
    }

    /// Whether this leader could send a new entry to `peer` at once.
    pub fn is_idle(&self, peer: NodeId) -> bool {
        let Some(progress) = self.role.progress(peer) else {
            return false;
        };
        !progress.is_in_flight && progress.state == ProgressState::Replicate
    }

    /// Returns when the next heartbeat to `peer` is due, or `None` unless this node is its leader.
    pub fn next_heartbeat_ms(&self, peer: NodeId) -> Option<u64> {
        let progress = self.role.progress(peer)?;
        Some(progress.last_sent_ms + HEARTBEAT_MS)
    }

    /// Starts tracking the progress of new members, and stops tracking removed ones.
    ///
    /// Figure 2: `nextIndex` starts just after the leader's last entry, and `matchIndex` at 0.
    pub(super) fn sync_progress_with_members(&mut self) {
        let members = Arc::clone(self.members());
        let next_index = self.log.last().index + 1;
        let Role::Leader(LeaderState { peers, .. }) = &mut self.role else {
            return;
        };

        peers.retain(|id, _| members.nodes.contains_key(id));
        for &id in members.nodes.keys() {
            if id != self.id {
                peers.entry(id).or_insert(PeerProgress { next_index, ..PeerProgress::default() });
            }
        }
    }
}

/// Handling replies.
impl Replica {
    /// Handles a peer's reply to a request from [`Replica::next_append_entries`].
    pub fn handle_append_entries_reply(
        &mut self,
        peer: NodeId,
        request: &AppendEntries,
        reply: &AppendEntriesReply,
    ) {
        if reply.term > self.term {
            self.become_follower(reply.term, None);
            return;
        }

        // This node may have led an earlier term too. A reply from back then says nothing about
        // its present log.
        if request.term != self.term || reply.term != self.term {
            return;
        }
        let Role::Leader(state) = &mut self.role else {
            return;
        };
        let Some(progress) = state.peers.get_mut(&peer) else {
            return;
        };

        progress.is_in_flight = false;
        progress.last_reply_ms = Some(self.now_ms);
        progress.lost_requests.record_reply(reply.outcome);
        progress.clear_delivered_notifications(request);

        let reply_ms = self.now_ms.saturating_sub(progress.last_sent_ms);
        progress.append_limit.adapt(request, reply_ms, self.timer.timeout_ms());

        // A reply acknowledges only the round that it carries. A later round may have started after
        // the peer sent it. The `min` guards against a round that has not started yet.
        let acked_round = reply.read_round.min(state.read_round);
        progress.acked_read_round = progress.acked_read_round.max(acked_round);

        match reply.outcome {
            AppendOutcome::Accepted(index) => progress.handle_accepted(index, request),
            AppendOutcome::Conflict(index) => progress.handle_conflict(index, self.log.last()),
            AppendOutcome::Installing | AppendOutcome::StaleTerm => {}
        }

        progress.state = if reply.outcome == AppendOutcome::Installing {
            ProgressState::Installing
        } else if progress.next_index <= self.log.last_compacted.index {
            ProgressState::Transfer
        } else {
            ProgressState::Replicate
        };

        self.advance_commit();
    }

    /// Handles the failure of this node's connection to `peer`, or of an attempt to connect. The
    /// request in flight will get no reply, so a candidate or leader sends it again.
    pub fn handle_link_failure(&mut self, peer: NodeId) {
        if let Role::Candidate(campaign) = &mut self.role {
            campaign.requested.remove(&peer);
        }

        // There is no need to rewind `next_index`, because only a reply advances it.
        if let Some(progress) = self.role.progress_mut(peer) {
            // A failed attempt to connect has no request in flight, and so loses none.
            if progress.is_in_flight {
                progress.lost_requests.record_loss();
            }

            progress.is_in_flight = false;
            progress.is_caught_up = false;
            progress.state = ProgressState::Replicate;
            progress.last_sent_was_transfer = false;
            progress.append_limit.reset();
        }
    }
}

impl PeerProgress {
    /// Figure 2, leaders: after a successful AppendEntries, update `nextIndex` and `matchIndex`
    /// (paper §5.3).
    fn handle_accepted(&mut self, reported_index: Index, request: &AppendEntries) {
        // The consistency check proves nothing about entries beyond the request.
        let index = reported_index.min(request.last_index());

        // A delayed reply does not lower `match_index`. A correct peer never reports less than
        // `prev_log`. If one does, believe it: counting an entry that it lacks would be unsafe.
        if index < request.prev_log.index {
            self.match_index = index;
        } else {
            self.match_index = self.match_index.max(index);
        }

        self.next_index = index + 1;
        self.is_caught_up = self.match_index >= request.leader_commit;
    }

    /// Figure 2, leaders: after a failed consistency check, lower `nextIndex` and retry
    /// (paper §5.3). The peer has suggested `retry_index`.
    fn handle_conflict(&mut self, retry_index: Index, leader_last: EntryId) {
        self.next_index = retry_index.clamp(1, leader_last.index + 1);

        // In Figure 2, `matchIndex` only increases. Here a peer can lose entries that it has
        // acknowledged, in a power loss without `--fsync always`.
        self.match_index = self.match_index.min(self.next_index - 1);
        self.is_caught_up = false;
    }
}

/// Committing entries.
impl Replica {
    /// Advances the commit index, if this node is the leader.
    ///
    /// A client gets its `OK` only when its write's entry is *committed*, which needs a majority:
    /// two nodes of three. If leader A has the entries up to 8, B up to 7, and C is down and has
    /// only 5, [`Self::quorum_value`] finds 7. A and B both have the entries up to 7, so those are
    /// now committed, while 8 must wait. C gets the rest from [`Self::next_append_entries`] when it
    /// returns. A node that is left alone refuses writes with "no leader": a leader
    /// [steps down](super::check_quorum), and no follower can win.
    ///
    /// Figure 2, leaders: the entry must also be from the current term (paper §5.3, §5.4).
    pub(super) fn advance_commit(&mut self) {
        if !self.is_leader() {
            return;
        }

        let quorum_index = self.quorum_value(self.durable_index, |peer| peer.match_index);
        if quorum_index <= self.commit_index {
            return;
        }

        // An entry from an earlier term can be overwritten even though a majority has it: a node
        // without it can still be elected if its last entry has a later term (paper §5.4.2 and
        // Figure 8). Such an entry is committed only indirectly, by an entry of this term after it.
        if self.log.term_at(quorum_index) != Some(self.term) {
            return;
        }

        self.commit_index = quorum_index;
        self.sync_progress_with_members();

        // A leader that removes itself keeps leading until the removal is committed. From then on,
        // the remaining voters can elect a leader without it (paper §6).
        if !self.committed_members().nodes.contains_key(&self.id) {
            self.resign();
        }
    }

    /// Returns the highest value that a majority of the voters has reached.
    ///
    /// Learners do not count. Neither does this leader's `own_value` while it is removing itself
    /// (paper §6).
    pub(super) fn quorum_value(
        &self,
        own_value: u64,
        peer_value: impl Fn(&PeerProgress) -> u64,
    ) -> u64 {
        self.members().quorum_value(|id| match self.role.progress(id) {
            Some(progress) => peer_value(progress),
            None if id == self.id => own_value,
            None => 0,
        })
    }

    /// Whether this node is the leader, and has applied the no-op entry of its term.
    ///
    /// Until then, a new leader does not know which entries are committed (paper §8), and its state
    /// machine may lack commands that were acknowledged. So it serves no linearizable reads.
    pub fn is_ready_leader(&self) -> bool {
        self.role.leader_state().is_some_and(|state| self.applied_index >= state.noop_index)
    }
}
