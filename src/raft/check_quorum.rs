//! Check-quorum: a leader that cannot reach a majority steps down (dissertation §6.2).

use super::replica::Replica;
use super::role::Role;
use crate::base::types::NodeId;

/// Check-quorum.
impl Replica {
    /// Steps down if a majority of the voters has been unresponsive for an election timeout.
    ///
    /// A leader that is cut off from the majority can commit nothing. If it stayed leader, its
    /// clients would keep waiting instead of trying another node (dissertation §6.2). A peer counts
    /// as responsive for one timeout after its last reply, so on an idle leader this takes two
    /// timeouts in all. A peer with entries in flight counts as responsive until the caller reports
    /// that its link has failed, so a busy leader may take longer.
    pub(super) fn check_quorum(&mut self) {
        let is_majority_responsive = self.is_majority_responsive();
        let Role::Leader(state) = &mut self.role else {
            return;
        };
        if is_majority_responsive {
            state.last_quorum_ms = self.now_ms;
            return;
        }

        let last_quorum_ms = state.last_quorum_ms;
        if !self.is_within_election_timeout(last_quorum_ms) {
            self.become_follower(self.term, None);

            // Campaign at once. A follower that still hears this node then learns from the pre-vote
            // that there is no leader.
            self.timer.set_deadline(self.now_ms);
        }
    }

    fn is_majority_responsive(&self) -> bool {
        self.members()
            .has_majority(|id| self.is_recently_active(id) || self.is_busy_catching_up(id))
    }

    /// Whether a peer lacks entries and has a request in flight.
    ///
    /// Such a peer gets the benefit of the doubt, because a large entry or a slow fsync must not
    /// depose the leader. If the peer is really gone, the caller's connection times out, and it
    /// calls [`Replica::handle_link_failure`].
    fn is_busy_catching_up(&self, peer: NodeId) -> bool {
        let Some(progress) = self.role.progress(peer) else {
            return false;
        };
        progress.is_in_flight && progress.next_index <= self.log.last().index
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
