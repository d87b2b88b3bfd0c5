//! The three roles of a node, each with the state that it alone needs (paper §5.1).
//!
//! Leader A learns of a higher term and steps down. If it kept its table of what each follower has
//! acknowledged, a later reply could still advance its commit index. So that table is a part of
//! [`Role::Leader`], and is gone as soon as the role changes. The same goes for the votes that a
//! candidate has collected.
//!
//! ```text
//!            election timeout               majority of the votes
//! follower ───────────────────► candidate ────────────────────────► leader
//!    ▲                              │                                  │
//!    └──────────────────────────────┴──────────────────────────────────┘
//!                    hears of a leader, or of a higher term
//! ```
//!
//! In addition to the paper's Figure 4, a leader steps down when no majority replies to it, when
//! its disk fails, and when it resigns because it is being stopped or has been removed.

use super::election::Campaign;
use super::leader::{LeaderState, PeerProgress};
use crate::base::types::NodeId;

/// The role of a node in its current term.
#[derive(Debug)]
pub enum Role {
    /// Appends the entries that the leader sends. Every node starts as a follower.
    Follower {
        /// The leader of the current term, if one is known.
        leader: Option<NodeId>,
    },
    /// Asks the voters to elect it.
    Candidate(Campaign),
    /// Appends the clients' commands to its log, and replicates them to the other nodes.
    Leader(LeaderState),
}

impl Role {
    /// Returns the name of the role, as it is shown to users.
    pub fn as_str(&self) -> &'static str {
        match self {
            Role::Follower { .. } => "follower",
            Role::Candidate(_) => "candidate",
            Role::Leader(_) => "leader",
        }
    }

    /// Returns what a leader knows about `peer`, or `None` in any other role or for a stranger.
    pub(super) fn progress(&self, peer: NodeId) -> Option<&PeerProgress> {
        self.leader_state()?.peers.get(&peer)
    }

    /// Like [`Role::progress`], for changing it.
    pub(super) fn progress_mut(&mut self, peer: NodeId) -> Option<&mut PeerProgress> {
        match self {
            Role::Leader(state) => state.peers.get_mut(&peer),
            Role::Follower { .. } | Role::Candidate(_) => None,
        }
    }

    /// Returns what a leader knows about each of its peers. In any other role, there are none.
    pub(super) fn peers(&self) -> impl Iterator<Item = (&NodeId, &PeerProgress)> {
        self.leader_state().into_iter().flat_map(|state| &state.peers)
    }

    pub(super) fn leader_state(&self) -> Option<&LeaderState> {
        match self {
            Role::Leader(state) => Some(state),
            Role::Follower { .. } | Role::Candidate(_) => None,
        }
    }
}
