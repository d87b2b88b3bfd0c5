//! Check-quorum: a leader that cannot reach a majority steps down (dissertation §6.2).
//!
//! Leader A is cut off from followers B and C, so it can commit nothing. If it stayed leader, its
//! clients would keep waiting instead of trying another node. So A steps down once it has had no
//! *contact* with a majority for an election timeout. Two things count as contact with a peer:
//!
//! - **A reply,** until it is an election timeout old. The leader then waits another timeout, so an
//!   idle leader steps down two timeouts after the last replies.
//! - **A request in flight,** if the peer lacks entries. A large entry or a slow fsync can take
//!   longer than the election timeout, and a new leader would be no faster.
//!
//! The second kind needs a limit. Suppose that A's network passes small packets, but loses large
//! ones. A's request times out, its link reconnects at once, and A sends the same large entry
//! again. A request is then always in flight, although none arrives. So A counts each peer's
//! [`LostRequests`], and at [`LOST_REQUESTS_LIMIT`], only replies count as contact. If a majority
//! has reached that limit, A [makes way for another leader](super::abstention).
//!
//! Safety does not depend on any of this, because each commit and each linearizable read needs
//! replies from a majority.
//!
//! # Limits
//!
//! - A slow follower can reach the limit too. Its restart loses one request, and a broken
//!   connection while it catches up loses another. If the majority depends on that follower, this
//!   can cause a needless election. Fsyncs of about 3 s are enough to break a connection, because
//!   a request may wait for two, and the server's links time out after 5 s.
//! - A [state transfer](super::state_transfer) starts again on each new connection, with small
//!   requests that get replies. If those replies are less than two election timeouts apart, the
//!   leader does not step down, unless a majority loses its requests. If large packets are lost,
//!   the server gets such a reply every 5 s, so this takes an election timeout above about 2.5 s.

use super::messages::AppendOutcome;
use super::replica::Replica;
use super::role::Role;
use crate::base::types::NodeId;

/// After this many lost requests, a request in flight no longer counts as contact. With a limit of
/// one, a single broken connection to a follower with a slow disk could depose the leader.
const LOST_REQUESTS_LIMIT: u8 = 2;

/// Counts the requests that got no reply since the peer last accepted entries or transferred data.
#[derive(Clone, Debug, Default)]
pub(super) struct LostRequests {
    count: u8,
}

impl LostRequests {
    pub(super) fn record_loss(&mut self) {
        self.count = self.count.saturating_add(1);
    }

    /// Resets the count if the peer has accepted an AppendEntries. A rejection is not enough: each
    /// attempt at a state transfer begins with one, even if the data never arrives.
    pub(super) fn record_reply(&mut self, outcome: AppendOutcome) {
        if matches!(outcome, AppendOutcome::Accepted(_)) {
            self.count = 0;
        }
    }

    pub(super) fn is_below_limit(&self) -> bool {
        self.count < LOST_REQUESTS_LIMIT
    }
}

/// Check-quorum.
impl Replica {
    /// Steps down if this leader has had no contact with a majority for an election timeout.
    pub(super) fn check_quorum(&mut self) {
        let should_abstain = self.should_abstain();
        let has_contact_with_majority = self.has_contact_with_majority() && !should_abstain;
        let Role::Leader(state) = &mut self.role else {
            return;
        };
        if has_contact_with_majority {
            state.last_quorum_ms = self.now_ms;
            return;
        }

        let last_quorum_ms = state.last_quorum_ms;
        if !self.is_within_election_timeout(last_quorum_ms) {
            self.become_follower(self.term, None);

            // Normally, campaign at once. A follower that still hears this node then learns from
            // the pre-vote (see `election.rs`) that there is no leader.
            self.timer.set_deadline(self.now_ms);
            if should_abstain {
                self.abstain();
            }
        }
    }

    fn has_contact_with_majority(&self) -> bool {
        self.members()
            .has_majority(|id| self.is_recently_active(id) || self.is_busy_catching_up(id))
    }

    /// Whether a peer has a request in flight that counts as contact.
    fn is_busy_catching_up(&self, peer: NodeId) -> bool {
        let Some(progress) = self.role.progress(peer) else {
            return false;
        };

        let lacks_entries = progress.next_index <= self.log.last().index;
        lacks_entries && progress.is_in_flight && progress.lost_requests.is_below_limit()
    }

    /// Whether a member is this leader itself, or has replied to it within the election timeout.
    pub(crate) fn is_recently_active(&self, id: NodeId) -> bool {
        if id == self.id {
            return self.is_leader();
        }

        let Some(progress) = self.role.progress(id) else {
            return false;
        };
        progress.last_reply_ms.is_some_and(|at_ms| self.is_within_election_timeout(at_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_accepted_request_resets_the_count() {
        use AppendOutcome::{Accepted, Conflict, Installing, StaleTerm};
        let mut lost_requests = LostRequests { count: LOST_REQUESTS_LIMIT };

        for outcome in [Conflict(1), Installing, StaleTerm] {
            lost_requests.record_reply(outcome);
            assert!(!lost_requests.is_below_limit(), "{outcome:?}");
        }

        lost_requests.record_reply(Accepted(1));
        assert!(lost_requests.is_below_limit());
    }
}
