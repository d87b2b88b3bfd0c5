//! Leader election: the candidate's and the voter's side of RequestVote.
//!
//! An election has two phases. In the *pre-vote*, a node asks whether the others would vote for
//! it, without changing any term. Only if a majority would does it increment its term and ask for
//! real votes. This keeps a partitioned node from inflating its term and deposing a healthy leader
//! when it reconnects.
//!
//! ```text
//!           election timeout               majority            majority
//! follower ─────────────────► candidate ────────────► candidate ────────► leader
//!                             (pre-vote)  term += 1    (vote)
//! ```
//!
//! A candidate that times out in either phase starts over with a pre-vote.
//!
//! Nothing here does I/O. The caller sends the messages, and must first persist any change to the
//! hard state (`term` and `voted_for`). Otherwise a node could restart and vote twice in a term.
//!
//! Elections are described in §5.2 of the [Raft paper](super#sources), and pre-vote in §9.6 of
//! Ongaro's dissertation. For when an election starts, see [`super::timers`].

use std::collections::{BTreeMap, BTreeSet};

use super::entry::Payload;
use super::leader::LeaderState;
use super::log::EntryId;
use super::messages::{RequestVote, RequestVoteReply, VoteKind};
use super::replica::Replica;
use super::role::Role;
use super::state_transfer::TransferPhase;
use crate::base::error::Result;
use crate::base::types::{NodeId, Term};

/// A candidate's state during one phase of an election.
#[derive(Debug)]
pub struct Campaign {
    kind: VoteKind,
    /// The peers that were sent a request. A peer is removed when its connection breaks, so that
    /// the request is sent again.
    pub(super) requested: BTreeSet<NodeId>,
    /// The nodes that granted their vote, including this one.
    granted: BTreeSet<NodeId>,
}

impl Campaign {
    /// Returns the phase of the election.
    pub fn kind(&self) -> VoteKind {
        self.kind
    }
}

/// The candidate's side.
impl Replica {
    /// Starts a new election with its pre-vote phase. Called when the election timer expires.
    pub(super) fn start_pre_vote(&mut self) {
        self.counts.elections += 1;
        self.timer.record_attempt();
        self.become_candidate(VoteKind::PreVote);
    }

    /// Starts the real election after a successful pre-vote.
    ///
    /// Figure 2, candidates: increment the term, vote for this node, reset the election timer, and
    /// request votes (paper §5.2).
    fn start_election(&mut self) {
        self.set_hard_state(self.term + 1, Some(self.id));
        self.become_candidate(VoteKind::Vote);
    }

    fn become_candidate(&mut self, kind: VoteKind) {
        self.timer.reset(self.now_ms);
        self.set_role(Role::Candidate(Campaign {
            kind,
            requested: BTreeSet::new(),
            granted: BTreeSet::from([self.id]),
        }));

        // If this node is the only voter, its own vote is already a majority.
        self.tally_votes();
    }

    /// Returns the RequestVote to send to `peer`, or `None` if there is none to send. A candidate
    /// asks each voter once per phase, and never asks a learner.
    pub fn next_request_vote(&mut self, peer: NodeId) -> Option<RequestVote> {
        if !self.members().is_voter(peer) {
            return None;
        }
        let Role::Candidate(campaign) = &mut self.role else {
            return None;
        };
        if campaign.requested.contains(&peer) {
            return None;
        }

        campaign.requested.insert(peer);
        let kind = campaign.kind;
        Some(RequestVote { term: self.campaign_term(kind), kind, last_log: self.log.last() })
    }

    /// Handles a peer's reply to a request from [`Replica::next_request_vote`].
    pub fn handle_request_vote_reply(
        &mut self,
        from: NodeId,
        request: &RequestVote,
        reply: &RequestVoteReply,
    ) {
        if reply.term > self.term {
            self.become_follower(reply.term, None);
            return;
        }

        // Ignore a late reply, which belongs to an earlier campaign.
        if request.term != self.campaign_term(request.kind) {
            return;
        }
        let Role::Candidate(campaign) = &mut self.role else {
            return;
        };

        // Checking the term is not enough: a candidate whose real election timed out is back in the
        // pre-vote phase, but still in the same term.
        if request.kind != campaign.kind {
            return;
        }

        if reply.vote_granted {
            campaign.granted.insert(from);
            self.tally_votes();
        }
    }

    /// The term that this node's requests carry. A pre-vote asks about the next term without
    /// entering it.
    fn campaign_term(&self, kind: VoteKind) -> Term {
        match kind {
            VoteKind::PreVote => self.term + 1,
            VoteKind::Vote => self.term,
        }
    }

    /// Moves on to the next phase if a majority of the voters has granted its vote.
    ///
    /// Figure 2, candidates: with votes from a majority, become leader (paper §5.2).
    fn tally_votes(&mut self) {
        let Role::Candidate(campaign) = &self.role else {
            return;
        };
        if !self.members().has_majority(|id| campaign.granted.contains(&id)) {
            return;
        }

        match campaign.kind {
            VoteKind::PreVote => self.start_election(),
            VoteKind::Vote => self.become_leader(),
        }
    }

    fn become_leader(&mut self) {
        self.set_role(Role::Leader(LeaderState {
            noop_index: self.log.last().index + 1,
            // Peers start at round 0, which must not count as confirming a read.
            read_round: 1,
            // Give the peers a full election timeout to reply before check-quorum can fail.
            last_quorum_ms: self.now_ms,
            removal_checks: BTreeMap::new(),
            peers: BTreeMap::new(),
        }));
        self.timer.clear_backoff();

        // A delayed step of a state transfer must not change a leader's log. See the late-step rule
        // in `state_transfer`.
        self.transfer_phase = TransferPhase::Idle;

        // Initialize `next_index` before appending the no-op. The first AppendEntries then carries
        // the no-op, and a follower that is up to date accepts it without a rejection first.
        self.sync_progress_with_members();

        // A leader commits entries of earlier terms only by committing one of its own (paper
        // §5.4.2). Append a no-op, so that this does not wait for a client's write (paper §8).
        self.append_new_entry(Payload::Noop);
    }
}

/// The voter's side.
impl Replica {
    /// Handles a RequestVote. Fails if this node's disk is failing.
    ///
    /// A node replies even if its own log does not list it as a voter, because the candidate may
    /// have a newer membership in which it is one (dissertation §4.1).
    pub fn handle_request_vote(
        &mut self,
        from: NodeId,
        request: &RequestVote,
    ) -> Result<RequestVoteReply> {
        // A node that campaigns for a term has stepped down from all earlier ones.
        self.handle_notice(from, request.term.saturating_sub(1));

        // Forgetting a leader needs no disk, but voting does.
        self.check_disk_healthy()?;

        let vote_granted = match request.kind {
            VoteKind::PreVote => self.would_grant_vote(request),
            VoteKind::Vote => self.try_grant_vote(from, request),
        };
        Ok(RequestVoteReply { term: self.term, vote_granted })
    }

    /// Decides a pre-vote. A pre-vote promises nothing, so any number of candidates may get one.
    fn would_grant_vote(&self, request: &RequestVote) -> bool {
        if request.term <= self.term {
            return false;
        }

        // Do not help to replace a leader that is working (paper §6, dissertation §9.6).
        if self.is_leader() || self.has_recent_leader_contact() {
            return false;
        }

        self.is_up_to_date(request.last_log)
    }

    /// Decides a real vote, and records it if it is granted.
    ///
    /// If the leader hands over or [falls silent](super::timers), a follower becomes a candidate,
    /// and asks for votes in a new *term*, or round of election. A node votes once per term, and a
    /// candidate that counts a majority in [`Self::tally_votes`] is the new leader.
    ///
    /// Suppose that leader A has `PUT name Dylan` in its *log*, the list of writes, and has copied
    /// it to B but not to C. Two of the three nodes have the write, so it is *committed*, and the
    /// client gets `OK`. Then A dies. Followers copy their leader's log, so the write would be lost
    /// if C won. But C needs B's vote, and B refuses a candidate whose log is behind its own. Only
    /// B can win, with its own vote and C's, and it then copies the write to C.
    ///
    /// B's rule is the *election restriction*. A log is behind if its last entry is from an earlier
    /// term, or from the same term while the log is shorter. The rule works in a cluster of any
    /// size, because the majority that has a write and the majority that votes always share a node.
    ///
    /// The steps are the receiver rules for RequestVote in Figure 2 of the [paper](super#sources).
    fn try_grant_vote(&mut self, candidate: NodeId, request: &RequestVote) -> bool {
        // Step 1: reject a request from an earlier term (paper §5.1).
        if request.term < self.term {
            return false;
        }

        // Figure 2, all servers: adopt a higher term. This node has not voted in that term yet.
        if request.term > self.term {
            self.become_follower(request.term, None);
        }

        // Step 2, first half: one vote per term, so that at most one candidate gets a majority
        // (paper §5.2). The same candidate may ask again if our reply was lost.
        if self.voted_for.is_some_and(|id| id != candidate) {
            return false;
        }

        // An addition to Figure 2: if this term already has a leader, its election is over.
        if self.leader().is_some() {
            return false;
        }

        // Step 2, second half: the election restriction (paper §5.4.1).
        if !self.is_up_to_date(request.last_log) {
            return false;
        }

        if self.voted_for.is_none() {
            self.set_hard_state(self.term, Some(candidate));
        }
        self.timer.reset(self.now_ms);
        true
    }

    /// Whether a log that ends with `candidate_last` is at least as up to date as this node's
    /// (paper §5.4.1). Voting only for such logs gives a new leader every committed entry.
    fn is_up_to_date(&self, candidate_last: EntryId) -> bool {
        let own_last = self.log.last();
        if candidate_last.term != own_last.term {
            return candidate_last.term > own_last.term;
        }
        candidate_last.index >= own_last.index
    }
}
