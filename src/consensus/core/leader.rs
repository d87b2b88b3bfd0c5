//! How a leader sends APPEND and handles the answers.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use super::log::EntryId;
use super::messages::{AppendReply, AppendRequest, Appended};
use super::replica::{Replica, Role};
use super::view::Fate;

/// Interval between two heartbeats.
pub(crate) const HEARTBEAT_MS: u64 = 100;
/// Most bytes of entries in one APPEND, unless a single entry is longer. The next batch grows while
/// one is in flight.
const APPEND_BYTES: usize = 1024 * 1024;

/// A read round. A read waits until a majority has answered requests that were sent after its round
/// was drawn (rule 8).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReadRound {
    /// The term of the leader that drew it.
    pub term: u64,
    /// Its number within the term.
    pub number: u64,
}

/// The state of a leader. It is empty while this node does not lead.
#[derive(Debug, Default)]
pub struct Leading {
    /// The index of the entry that began its term.
    pub(crate) first: u64,
    /// Its view of each other member.
    pub(crate) peers: BTreeMap<u64, PeerProgress>,
    /// The read round that the next requests carry.
    pub(crate) round: u64,
    /// The last time at which a majority was answering.
    pub(crate) quorum_ms: u64,
}

/// A leader's view of one peer.
#[derive(Clone, Debug, Default)]
pub struct PeerProgress {
    /// The index of the next entry to send.
    pub(crate) next_index: u64,
    /// The peer is known to have the leader's log on disk up to this index.
    pub(crate) match_index: u64,
    /// The newest read round that the peer has confirmed.
    pub(crate) round: u64,
    pub(crate) answered_ms: Option<u64>,
    pub(crate) sent_ms: u64,
    pub(crate) sent_round: u64,
    /// Clients of the peer wait until the entry `wanted_commit` is committed, and until the read
    /// round `wanted_round` is confirmed. 0: nobody waits, or the peer knows it.
    pub(crate) wanted_commit: u64,
    pub(crate) wanted_round: u64,
    pub(crate) is_in_flight: bool,
    /// Whether the peer, at its last answer, had all entries that were committed when the request
    /// was sent.
    pub(crate) is_caught_up: bool,
    pub(crate) needs: Needs,
    /// Whether the last exchange was a step of a state transfer: then an APPEND comes next.
    pub(crate) was_state: bool,
}

/// What a peer needs next.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Needs {
    /// Entries of the log.
    #[default]
    Entries,
    /// The state of the store, because the leader has discarded entries that the peer lacks. See
    /// [`super::snapshot_transfer`].
    State,
    /// Time to write a received state to its disk.
    Time,
}

impl Replica {
    /// Returns the APPEND for a peer if there is something to send: entries, a read round, news for
    /// its clients, or a heartbeat. At most one is in flight to each peer.
    pub fn append_request(&mut self, peer: u64) -> Option<AppendRequest> {
        if !self.is_append_due(peer) {
            return None;
        }
        self.seal();
        let (term, round, base) = (self.term, self.leading.round, self.log.base);
        let (commit, confirmed) = (self.commit_index, self.confirmed_round());
        let progress = self.leading.peers.get_mut(&peer)?;
        let index = progress.next_index - 1;
        let previous = match self.log.term_at(index) {
            Some(term) => EntryId { index, term },
            None => base,
        };
        let entries = match progress.next_index > base.index && progress.needs == Needs::Entries {
            true => self.log.from(progress.next_index, APPEND_BYTES),
            false => Vec::new(),
        };
        debug_assert!(previous.index <= self.log.last().index);
        (progress.is_in_flight, progress.was_state) = (true, false);
        progress.sent_ms = self.now_ms;
        progress.sent_round = round;
        Some(AppendRequest { term, previous, commit, round, confirmed, entries })
    }

    /// Whether an APPEND to a peer is due: see [`Replica::append_request`].
    pub(crate) fn is_append_due(&self, peer: u64) -> bool {
        let Some(progress) = self.leading.peers.get(&peer).filter(|it| !it.is_in_flight) else {
            return false;
        };
        progress.needs == Needs::Entries && progress.next_index <= self.last_begun()
            || progress.was_state
            || progress.sent_round < self.leading.round
            || self.owes_news(progress)
            || self.now_ms >= progress.sent_ms + HEARTBEAT_MS
    }

    /// Whether clients of a peer wait for a commit or a confirmed round that has happened.
    pub(crate) fn owes_news(&self, progress: &PeerProgress) -> bool {
        let PeerProgress { wanted_commit, wanted_round, .. } = *progress;
        wanted_commit > 0 && wanted_commit <= self.commit_index
            || wanted_round > 0 && wanted_round <= self.confirmed_round()
    }

    /// Whether a peer to which no request is in flight waits for such news: see `owes_news`.
    pub(crate) fn owes_anybody_news(&self) -> bool {
        let mut peers = self.leading.peers.values();
        peers.any(|progress| !progress.is_in_flight && self.owes_news(progress))
    }

    /// When the next heartbeat to a peer is due.
    pub fn append_due_ms(&self, peer: u64) -> Option<u64> {
        self.leading.peers.get(&peer).map(|progress| progress.sent_ms + HEARTBEAT_MS)
    }

    /// Handles the reply to [`Replica::append_request`].
    pub fn take_append(&mut self, peer: u64, request: &AppendRequest, reply: &AppendReply) {
        if reply.term > self.term {
            self.follow(reply.term, None);
            return;
        }
        self.counts.exchanges += 1;
        let (base, last) = (self.log.base.index, self.log.last().index);
        let is_of_this_term = request.term == self.term && reply.term == self.term;
        let Some(progress) = self.leading.peers.get_mut(&peer).filter(|_| is_of_this_term) else {
            return;
        };
        progress.is_in_flight = false;
        progress.answered_ms = Some(self.now_ms);
        // Rule 8: an answer confirms only the round that it carries.
        progress.round = progress.round.max(reply.round.min(self.leading.round));
        if request.commit >= progress.wanted_commit {
            progress.wanted_commit = 0;
        }
        if request.confirmed >= progress.wanted_round {
            progress.wanted_round = 0;
        }
        match reply.outcome {
            Appended::Matches(index) => {
                // Rule 2: count only entries that the request named.
                let index = index.min(request.last_named());
                // The peer may have lost entries: with `--fsync everysec`, a power loss removes the
                // newest.
                progress.match_index = match index < request.previous.index {
                    true => index,
                    false => progress.match_index.max(index),
                };
                progress.next_index = index + 1;
                progress.is_caught_up = progress.match_index >= request.commit;
            }
            Appended::Differs(index) => {
                progress.next_index = index.clamp(1, last + 1);
                progress.match_index = progress.match_index.min(progress.next_index - 1);
                progress.is_caught_up = false;
            }
            Appended::Installing | Appended::OldTerm => {}
        }
        progress.needs = match reply.outcome {
            Appended::Installing => Needs::Time,
            _ if progress.next_index <= base => Needs::State,
            _ => Needs::Entries,
        };
        self.advance_commit();
    }

    /// Handles a connection to a peer that broke or could not be made: no answer to the last
    /// request will arrive.
    pub fn broken(&mut self, peer: u64) {
        if let Role::Candidate(campaign) = &mut self.role {
            campaign.asked.remove(&peer);
        }
        // The entries are sent again, because only an answer advances `next_index`.
        if let Some(progress) = self.leading.peers.get_mut(&peer) {
            (progress.is_in_flight, progress.is_caught_up) = (false, false);
            (progress.needs, progress.was_state) = (Needs::Entries, false);
        }
    }

    /// Advances the commit index to the last entry that a majority has on disk. Rule 4: only if the
    /// entry is of this term (5.4.2, Figure 8). A learner never counts, and neither does a leader
    /// that is removed.
    pub(crate) fn advance_commit(&mut self) {
        if !self.is_leader() {
            return;
        }
        let index = self.reached_by_majority(self.durable_index, |peer| peer.match_index);
        if index > self.commit_index && self.log.term_at(index) == Some(self.term) {
            self.commit_index = index;
            self.update_peers();
            if !self.committed_members().nodes.contains_key(&self.id) {
                // This node's removal is committed. It steps down, and the others elect a new
                // leader.
                self.follow(self.term, None);
            }
        }
    }

    /// The highest value that a majority of the voters has reached. `own` is that of this leader,
    /// which counts only if it is a voter.
    fn reached_by_majority(&self, own: u64, value_of: impl Fn(&PeerProgress) -> u64) -> u64 {
        self.members().reached_by_majority(|id| match self.leading.peers.get(&id) {
            Some(progress) => value_of(progress),
            None if id == self.id => own,
            None => 0,
        })
    }

    /// The newest read round that a majority has confirmed. A follower learns it from its leader.
    pub fn confirmed_round(&self) -> u64 {
        match self.role {
            Role::Leader => self.reached_by_majority(self.leading.round, |peer| peer.round),
            _ => self.confirmed,
        }
    }

    /// Makes `peers` match the members: one entry for each other member.
    pub(crate) fn update_peers(&mut self) {
        let (members, next_index) = (self.members().clone(), self.log.last().index + 1);
        self.leading.peers.retain(|id, _| members.nodes.contains_key(id));
        for id in members.nodes.keys().filter(|id| **id != self.id) {
            let progress = PeerProgress { next_index, ..PeerProgress::default() };
            self.leading.peers.entry(*id).or_insert(progress);
        }
    }

    /// Steps down when no majority has answered for an election timeout. Rule 6. A request with
    /// entries that is in flight counts as answered, because a long entry or a slow fsync must not
    /// depose a leader. If the peer shows no progress, the connection ends: see
    /// [`crate::peers::wire`].
    pub(crate) fn check_quorum(&mut self) {
        let (peers, last) = (&self.leading.peers, self.log.last().index);
        let may_answer =
            |id| peers.get(&id).is_some_and(|it| it.is_in_flight && it.next_index <= last);
        let is_answering = |id| self.has_answered(id) || may_answer(id);
        if self.members().has_majority(is_answering) {
            self.leading.quorum_ms = self.now_ms;
        } else if !self.is_recent(self.leading.quorum_ms) {
            self.follow(self.term, None);
            // Its request for votes tells the nodes that it reaches that nobody leads them.
            self.election_at_ms = self.now_ms;
        }
    }

    /// Whether a member has answered within the last election timeout.
    pub(crate) fn has_answered(&self, id: u64) -> bool {
        let answered_ms = self.leading.peers.get(&id).and_then(|progress| progress.answered_ms);
        self.is_leader() && id == self.id || answered_ms.is_some_and(|at_ms| self.is_recent(at_ms))
    }

    /// Whether this node leads and may evaluate requests: it has applied all entries up to the one
    /// that began its term.
    pub fn is_ready(&self) -> bool {
        self.is_leader() && self.applied_index >= self.leading.first
    }

    /// Draws a read round; many reads may share one. `None` if this node does not lead, or is not
    /// ready. Rule 8.
    pub fn read_round(&mut self) -> Option<ReadRound> {
        if !self.is_ready() {
            return None;
        }
        let leading = &mut self.leading;
        // A request that was sent before now does not prove that this node still leads now.
        if leading.peers.values().any(|progress| progress.sent_round == leading.round) {
            leading.round += 1;
            self.counts.read_rounds += 1;
        }
        Some(ReadRound { term: self.term, number: leading.round })
    }

    /// Whether a majority has confirmed that the leader still led after a round was drawn. A
    /// follower knows this from the leader. [`Fate::NeverHappened`]: the leader of that round no
    /// longer leads.
    pub fn fate_of_round(&self, round: ReadRound) -> Fate {
        match round.term.cmp(&self.term) {
            // This follower may not know yet that the leader that it asked has a newer term.
            Ordering::Greater => Fate::Open,
            Ordering::Equal if self.confirmed_round() >= round.number => Fate::Happened,
            Ordering::Equal if self.leader.is_some() => Fate::Open,
            _ => Fate::NeverHappened,
        }
    }
}
