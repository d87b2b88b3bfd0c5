//! Elections: a trial vote (pre-vote), then the vote.

use std::collections::BTreeSet;

use super::entry::Payload;
use super::leader::Leading;
use super::log::EntryId;
use super::messages::{VoteReply, VoteRequest};
use super::replica::{Replica, Role};
use crate::error::{Error, Result};

/// An attempt to become leader.
#[derive(Debug)]
pub struct Campaign {
    /// Whether this is only a trial vote (pre-vote, 9.6), which changes no term and no vote.
    pub(crate) is_trial: bool,
    pub(crate) asked: BTreeSet<u64>,
    pub(crate) granted: BTreeSet<u64>,
}

impl Replica {
    /// Starts an election with a trial vote, so that a node that cannot win does not depose a
    /// leader (9.6).
    pub(crate) fn stand(&mut self) {
        self.counts.elections += 1;
        // The early attempt after a lost connection to the leader does not count for the back-off.
        self.attempts += u32::from(!std::mem::take(&mut self.is_fast));
        self.set_leader(None);
        self.campaign(true);
    }

    fn campaign(&mut self, is_trial: bool) {
        if !is_trial {
            self.set_term(self.term + 1, Some(self.id));
        }
        self.rest();
        let granted = BTreeSet::from([self.id]);
        self.role = Role::Candidate(Campaign { is_trial, asked: BTreeSet::new(), granted });
        self.count_votes();
    }

    fn count_votes(&mut self) {
        let Role::Candidate(campaign) = &self.role else { return };
        if self.members().has_majority(|id| campaign.granted.contains(&id)) {
            if campaign.is_trial { self.campaign(false) } else { self.lead() }
        }
    }

    /// Becomes leader, and appends an empty entry, because a leader counts majorities only for
    /// entries of its own term (5.4.2).
    fn lead(&mut self) {
        assert!(self.building.is_none(), "only a leader builds entries");
        let first = self.log.last().index + 1;
        self.role = Role::Leader;
        // No peer has confirmed the first round: `PeerProgress::round` begins at 0.
        let (round, quorum_ms) = (1, self.now_ms);
        self.leading = Leading { first, round, quorum_ms, ..Leading::default() };
        self.set_leader(Some(self.id));
        self.attempts = 0;
        // This comes before the push, so that the first APPEND sends the new entry and names the
        // one before it, which the peers may already have.
        self.update_peers();
        self.push_new(Payload::Nothing);
        self.advance_commit();
    }

    /// Returns the VOTE for a peer, if this node is a candidate and has not asked the peer yet.
    /// Only voters are asked.
    pub fn vote_request(&mut self, peer: u64) -> Option<VoteRequest> {
        let is_voter = self.members().is_voter(peer);
        let (term, last) = (self.term, self.log.last());
        let Role::Candidate(campaign) = &mut self.role else { return None };
        if !is_voter || !campaign.asked.insert(peer) {
            return None;
        }
        let is_trial = campaign.is_trial;
        Some(VoteRequest { term: term + u64::from(is_trial), is_trial, last })
    }

    /// Handles VOTE. Rule 3. This node answers even if it is not a voter by its own log, because
    /// its members may be older than the candidate's (4.1).
    pub fn handle_vote(&mut self, from: u64, request: &VoteRequest) -> Result<VoteReply> {
        self.check_disk()?;
        if self.leader == Some(from) && request.term > self.term {
            // The known leader is a candidate in a later term. So it no longer leads, although it
            // was heard recently.
            self.lost(from);
            self.set_leader(None);
        }
        if request.is_trial {
            let is_granted = request.term > self.term
                && self.is_up_to_date(request.last)
                && !self.hears_leader()
                && !self.is_leader();
            return Ok(VoteReply { term: self.term, is_granted });
        }
        if request.term > self.term {
            self.follow(request.term, None);
        }
        let is_free = self.vote.is_none_or(|vote| vote == from);
        // If this node led until now, it has just appended the entry that was being built. That
        // entry counts here.
        let is_granted = request.term == self.term
            && is_free
            && self.leader.is_none()
            && self.is_up_to_date(request.last);
        if is_granted {
            if self.vote.is_none() {
                self.set_term(self.term, Some(from));
            }
            self.rest();
        }
        Ok(VoteReply { term: self.term, is_granted })
    }

    /// Whether a candidate's log is at least as up to date as this node's: compares the terms of
    /// the last entries, then their indexes (5.4.1).
    fn is_up_to_date(&self, last: EntryId) -> bool {
        let own = self.log.last();
        (last.term, last.index) >= (own.term, own.index)
    }

    /// Handles the reply to [`Replica::vote_request`].
    pub fn take_vote(&mut self, from: u64, request: &VoteRequest, reply: &VoteReply) {
        if reply.term > self.term {
            self.follow(reply.term, None);
            return;
        }
        let term = self.term + u64::from(request.is_trial);
        if let Role::Candidate(campaign) = &mut self.role
            && campaign.is_trial == request.is_trial
            && request.term == term
            && reply.is_granted
        {
            campaign.granted.insert(from);
            self.count_votes();
        }
    }

    pub(crate) fn check_disk(&self) -> Result<()> {
        match &self.disk_failure {
            None => Ok(()),
            Some(reason) => Err(Error::refused(format!("read-only: {reason}"))),
        }
    }
}
