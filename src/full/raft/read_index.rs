//! Linearizable reads without a log entry: ReadIndex (paper §8).
//!
//! Leader A is paused for ten seconds. Meanwhile B is elected and commits `x = 2`. A resumes, still
//! believes that it is the leader, and receives a read of `x`. Its store says 1, which is stale.
//!
//! The paper's remedy is a round of heartbeats before the reply. The dissertation (§6.4) spells out
//! the steps. The name ReadIndex is from etcd.
//!
//! 1. The leader notes its commit index, which becomes the *read index*.
//! 2. The leader confirms that it has not been deposed: a majority must reply in its term to
//!    requests that were sent after the read arrived.
//! 3. The node that serves the read waits until it has applied the read index. That node may be a
//!    follower, which asks the leader to do the first two steps.
//!
//! A follower takes the steps in that order. The leader of this store does not: it applies what is
//! committed, reads at once, and confirms afterwards, while it holds back the reply. That is just
//! as safe, because the confirmation still covers the moment at which the read arrived.
//!
//! This file implements step 2. Each AppendEntries carries the number of the current *read round*,
//! and the reply echoes it. A round is *confirmed* when a majority has echoed it or a later one.
//! All reads that arrive before a round is first sent share that round.
//!
//! Leases would save the round trip, but rely on clocks for safety (paper §8). They are left out.

use super::leader::ReadRound;
use super::queries::WaitOutcome;
use super::replica::Replica;
use super::role::Role;

impl Replica {
    /// Returns the read round that a read arriving now must wait for, or `None` unless this node
    /// [is a ready leader](Replica::is_ready_leader).
    pub fn start_read_round(&mut self) -> Option<ReadRound> {
        if !self.is_ready_leader() {
            return None;
        }
        let Role::Leader(state) = &mut self.role else {
            return None;
        };

        // The reply to a request that has already left does not prove that this node is still the
        // leader now. So a read can join the current round only if no peer has been sent it.
        let was_sent = state.peers.values().any(|peer| peer.sent_read_round == state.read_round);
        if was_sent {
            state.read_round += 1;
            self.counts.read_rounds += 1;
        }

        self.current_read_round()
    }

    /// Returns the read round that this node's requests carry, or `None` unless it is the leader.
    pub(crate) fn current_read_round(&self) -> Option<ReadRound> {
        let state = self.role.leader_state()?;
        Some(ReadRound { term: self.term, number: state.read_round })
    }

    /// Returns the number of the latest confirmed read round of this term, or 0 if there is none.
    /// A leader computes it, and a follower learns it from AppendEntries.
    pub fn latest_confirmed_read_round(&self) -> u64 {
        match &self.role {
            Role::Leader(state) => {
                self.quorum_value(state.read_round, |peer| peer.acked_read_round)
            }
            Role::Follower { .. } | Role::Candidate(_) => self.confirmed_read_round,
        }
    }

    /// Returns whether `round` has been confirmed. [`WaitOutcome::Superseded`] means that this node
    /// has lost the leader that started the round, so the read has to start over.
    pub fn read_round_outcome(&self, round: ReadRound) -> WaitOutcome {
        // A follower learns its round from the leader's reply to its request for a read index. That
        // reply can arrive before the first AppendEntries of the leader's term.
        if round.term > self.term {
            return WaitOutcome::Pending;
        }
        if round.term < self.term {
            return WaitOutcome::Superseded;
        }

        if self.latest_confirmed_read_round() >= round.number {
            WaitOutcome::Succeeded
        } else if self.leader().is_some() {
            WaitOutcome::Pending
        } else {
            WaitOutcome::Superseded
        }
    }
}
