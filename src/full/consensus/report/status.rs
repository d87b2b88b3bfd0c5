//! What a Raft node reports to its operator.
//!
//! In a rolling restart, a script stops one node, waits until it is ready again, and moves on to
//! the next. That is safe only if "ready" means that the node counts towards the majority again.

use super::lost_majority::without_futile_advice;
use super::replacement::learner_reason;
use crate::base::clock;
use crate::base::locks::lock;
use crate::base::reason::Reason;
use crate::base::types::NodeId;
use crate::consensus::Consensus;
use crate::peers::link::status::{LEADER, PeerState, PeerStatus, RaftPeer, VOTER};
use crate::raft::Replica;

/// What readiness depends on, read from the replica at one moment.
struct ReadinessView {
    is_up_to_date_follower: bool,
    is_voter: bool,
    leader: Option<NodeId>,
}

impl ReadinessView {
    fn of(replica: &Replica) -> Self {
        ReadinessView {
            is_up_to_date_follower: replica.can_forward_to_leader()
                && replica.entries_missing() == 0,
            is_voter: replica.members().is_voter(replica.id()),
            leader: replica.leader(),
        }
    }
}

impl Consensus {
    /// Returns why clients should prefer another node, or `None` if this one is ready.
    ///
    /// A ready node is a voter, and is either a ready leader or a follower that has all committed
    /// entries and a connection to the leader.
    pub fn reason_not_ready(&self) -> Option<Reason> {
        let view = self.driver.inspect_replica(ReadinessView::of);

        // Heartbeats arrive on the leader's link to this node, but requests are forwarded on this
        // node's link to the leader. A firewall can block the second and let the first through.
        let can_reach_leader = view.leader.is_some_and(|leader| self.links.is_connected(leader));
        let is_serving_follower =
            view.is_up_to_date_follower && can_reach_leader && !self.driver.has_stopped_serving();
        if !self.driver.is_ready_leader() && !is_serving_follower {
            return Some(self.refusals.advise_operator(self.refusals.unavailable_reason()));
        }

        if let Some(reason) = self.guard.identity_mismatch_reason() {
            return Some(reason);
        }

        // A learner can serve clients. But if it reported ready, an operator who is replacing nodes
        // one by one might stop the next voter, and leave the cluster without a majority.
        if !view.is_voter {
            return Some(Reason::other(learner_reason(&self.driver, &self.links)));
        }
        None
    }

    /// Returns the status of each peer, for `PEERS`.
    pub fn peers(&self) -> Vec<PeerStatus> {
        let links = self.links.handles();
        let members = self.driver.members();
        let member_list = lock(self.links.member_list()).by_link.clone();

        let mut statuses = Vec::new();
        for link in &links {
            let Some(peer) = member_list.get(&link.link_id) else {
                continue;
            };
            if peer.is_probe() {
                continue;
            }

            let raft = match peer.id() {
                Some(id) => self.driver.inspect_replica(|replica| describe_peer(replica, id)),
                None => RaftPeer { role: "unknown", matched: None, is_behind: false },
            };
            let mut status =
                PeerStatus { raft: Some(raft), ..link.status(peer.id(), clock::global()) };

            // Show the address that `PEER FORGET` accepts, even if the link is using another one.
            if let Some(member) = peer.id().and_then(|id| members.nodes.get(&id)) {
                status.address = member.address.clone();
            }

            // The majority may have been lost since the link's last attempt.
            if let PeerState::Connecting(Some(reason)) = status.link_state.clone() {
                status.error = Some(without_futile_advice(reason, &self.refusals).to_string());
            }
            statuses.push(status);
        }
        statuses
    }
}

/// Describes a node for `PEERS` and the status page.
fn describe_peer(replica: &Replica, id: NodeId) -> RaftPeer {
    let members = replica.members();
    let role = if replica.leader() == Some(id) {
        LEADER
    } else if members.is_voter(id) {
        VOTER
    } else if members.nodes.contains_key(&id) {
        "learner"
    } else {
        "stranger"
    };

    RaftPeer { role, matched: replica.match_index(id), is_behind: replica.is_behind(id) }
}
