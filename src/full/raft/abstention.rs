//! Abstention: a leader whose network loses large packets leaves the next election to the others.
//!
//! This is only about a rare network fault, so you can skip this file at first.
//!
//! Leader A's heartbeats arrive, but its entries do not. Followers B and C could serve without A,
//! yet [check-quorum](super::check_quorum) alone does not always let them:
//!
//! - If B needs a [state transfer](super::state_transfer), that starts again on each new
//!   connection, with small requests. B's replies to those would count as contact.
//! - If A steps down and campaigns at once, it wins again, because it has the longest log.
//!
//! So once a majority keeps losing A's requests, no reply counts as contact. A steps down, and
//! *abstains*: it starts no election for a while. It still votes, so safety is not affected.
//!
//! That majority does not include A. If only B loses requests and C is down, no other node could be
//! elected, and B may merely be slow. Abstaining would then only prolong the outage.

use super::replica::Replica;
use crate::base::types::NodeId;

/// For how many election timeouts a node abstains. Its [notice](super::notice) takes one, and
/// a follower's timer up to two. The rest allows for a split vote.
const ABSTENTION_TIMEOUTS: u64 = 5;

/// Abstention.
impl Replica {
    /// Whether a majority of the voters keeps losing this leader's requests.
    pub(super) fn should_abstain(&self) -> bool {
        self.members().has_majority(|id| self.keeps_losing_requests(id))
    }

    /// Puts off this node's next election. A new leader restarts the timer as usual.
    pub(super) fn abstain(&mut self) {
        self.timer.set_deadline(self.now_ms + ABSTENTION_TIMEOUTS * self.election_timeout_ms());
    }

    fn keeps_losing_requests(&self, peer: NodeId) -> bool {
        self.role.progress(peer).is_some_and(|progress| !progress.lost_requests.is_below_limit())
    }
}
