//! Checks of each vote, acknowledgement and read round, at the moment when a node acts on it.
//!
//! A candidate that counts one vote too many wins with a minority. Election safety is violated only
//! if another candidate wins the same term, which seldom happens. The miscount itself is plain to
//! see for anyone who has watched all messages, as an [`ExchangeRecord`] does.
//!
//! The rules are stated here a second time, without the core's code, so that one mistake cannot
//! break both a rule and its check.

use std::collections::{BTreeMap, BTreeSet};

use kvstore::internals::base::{NodeId, Term};
use kvstore::internals::raft::{
    AppendEntries, AppendOutcome, EntryId, Membership, ReadRound, Replica, RequestVote, VoteKind,
};

/// What the nodes of one cluster have sent and promised to each other.
#[derive(Default)]
pub struct ExchangeRecord {
    votes: BTreeSet<Vote>,
    /// By the leader's term and the follower.
    rounds: BTreeMap<(Term, NodeId), FollowerRounds>,
    /// The latest read round that the leader of each term has rightly considered confirmed.
    confirmed_rounds: BTreeMap<Term, u64>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Vote {
    term: Term,
    voter: NodeId,
    candidate: NodeId,
}

/// The latest read rounds between a leader and one follower.
#[derive(Clone, Copy, Default)]
struct FollowerRounds {
    sent: u64,
    /// The follower has received this round while it knew of no later term.
    received: u64,
}

/// Elections.
impl ExchangeRecord {
    /// Checks a request that `voter` has just granted.
    pub fn observe_grant(&mut self, voter: &Replica, candidate: NodeId, request: &RequestVote) {
        let id = voter.id();
        let own_last = voter.log().last();
        let is_up_to_date =
            (request.last_log.term, request.last_log.index) >= (own_last.term, own_last.index);
        assert!(is_up_to_date, "node {id} supports a candidate whose log is behind its own");

        if request.kind == VoteKind::PreVote {
            assert!(voter.term() < request.term, "node {id} grants a pre-vote for a past term");
            return;
        }

        assert_eq!(voter.term(), request.term, "node {id} votes outside its term");
        assert_eq!(voter.voted_for(), Some(candidate), "node {id} has not recorded its vote");
        self.votes.insert(Vote { term: request.term, voter: id, candidate });
    }

    /// Checks that a majority has voted for a node that has just become the leader.
    pub fn check_election(&self, leader: &Replica) {
        let candidate = leader.id();
        let term = leader.term();
        assert_eq!(leader.voted_for(), Some(candidate), "the leader has not voted for itself");

        let has_won = is_majority(leader.members(), |voter| {
            voter == candidate || self.votes.contains(&Vote { term, voter, candidate })
        });
        assert!(has_won, "node {candidate} leads term {term} without a majority of the votes");
    }
}

/// AppendEntries and read rounds.
impl ExchangeRecord {
    pub fn observe_append_sent(&mut self, follower: NodeId, request: &AppendEntries) {
        self.rounds.entry((request.term, follower)).or_default().sent = request.read_round;
    }

    /// Checks what `follower` has just done with `request`.
    pub fn observe_append_handled(
        &mut self,
        follower: &Replica,
        request: &AppendEntries,
        outcome: AppendOutcome,
    ) {
        let id = follower.id();
        assert!(follower.term() >= request.term, "node {id} ignores a later term");
        if follower.term() > request.term {
            assert_eq!(outcome, AppendOutcome::StaleTerm, "node {id} follows a deposed leader");
            return;
        }

        let rounds = self.rounds.entry((request.term, id)).or_default();
        rounds.received = rounds.received.max(request.read_round);

        if let AppendOutcome::Accepted(index) = outcome {
            assert!(!follower.is_installing(), "node {id} accepts entries that it will discard");
            assert_eq!(index, request.last_index(), "node {id} acknowledges unmatched entries");

            let last = request.entries.last().map_or(request.prev_log, |entry| EntryId::of(entry));
            let has_last = index < follower.log().last_compacted.index
                || follower.log().term_at(index) == Some(last.term);
            assert!(has_last, "node {id} acknowledges {last:?}, which it lacks");
        }
    }

    /// Checks that the round which `leader` has just given to a read has not left yet. A reply to a
    /// request from before the read would prove nothing.
    pub fn check_round_is_new(&self, leader: &Replica, round: ReadRound) {
        for voter in leader.members().voters() {
            let sent = self.rounds_of(round.term, voter).sent;
            assert!(sent < round.number, "a read joins {round:?}, which node {voter} was sent");
        }
    }

    /// Checks that a majority has received the round that `leader` considers confirmed.
    pub fn observe_confirmed_round(&mut self, leader: &Replica) {
        let term = leader.term();
        let number = leader.latest_confirmed_read_round();
        if number <= self.confirmed_round(term) {
            return;
        }

        let is_confirmed = is_majority(leader.members(), |voter| {
            voter == leader.id() || self.rounds_of(term, voter).received >= number
        });
        assert!(is_confirmed, "no majority has received round {number} of term {term}");
        self.confirmed_rounds.insert(term, number);
    }

    /// Returns the number of the latest confirmed round of `term`, or 0.
    pub fn confirmed_round(&self, term: Term) -> u64 {
        self.confirmed_rounds.get(&term).copied().unwrap_or(0)
    }

    fn rounds_of(&self, term: Term, follower: NodeId) -> FollowerRounds {
        self.rounds.get(&(term, follower)).copied().unwrap_or_default()
    }
}

/// Whether `has_agreed` holds for more than half of the voters.
pub fn is_majority(members: &Membership, has_agreed: impl Fn(NodeId) -> bool) -> bool {
    let agreed_count = members.voters().filter(|&voter| has_agreed(voter)).count();
    2 * agreed_count > members.voters().count()
}
