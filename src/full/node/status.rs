//! What an operator can ask a node about its cluster, and tell it to do with another node.

use crate::base::types::NodeId;
use crate::peers::link::status::PeerStatus;

// The values of `Status::role`. Redis's clients match on them.
pub(crate) const MASTER: &str = "master";
pub(crate) const SLAVE: &str = "slave";

/// An operator's command about another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerCommand {
    /// `PEER FORGET`: remove the node from the cluster permanently.
    Forget,
    /// `PARTITION`: simulate a network partition between this node and that one.
    Partition,
    /// `HEAL`: end a simulated partition.
    Heal,
}

/// A node's view of its cluster, for operators.
#[derive(Clone, Debug, Default)]
pub struct Status {
    /// This node's role in Redis's terms. It is `slave` for a Raft node that is not the leader, and
    /// `master` for every other node.
    pub role: &'static str,
    /// The other nodes.
    pub peers: Vec<PeerStatus>,
    /// The address that this node gives to its peers; empty until the node has started.
    pub advertised: String,
    /// The number of clients that are blocked waiting for other nodes.
    pub waiting: usize,
    /// What this node knows about the Raft leader; `None` in eventual mode.
    pub leadership: Option<Leadership>,
}

impl Status {
    pub(crate) fn is_master(&self) -> bool {
        self.role == MASTER
    }
}

/// What a Raft node knows about its cluster's leader.
#[derive(Clone, Copy, Debug)]
pub struct Leadership {
    /// This node's Raft role, such as `leader` or `follower`.
    pub role: &'static str,
    /// The most recent leader that this node knows of, which may since have lost its leadership.
    pub last_leader: Option<NodeId>,
    /// Whether this node knows of a leader right now. That leader may be the node itself.
    pub is_led: bool,
}
