//! The callbacks through which handshakes and links reach the rest of the node.
//!
//! When a new node dials in, an eventually consistent node adds it as a member at once, whereas a
//! Raft leader proposes it as a learner. The handshake is the same in both cases, so it leaves such
//! decisions to a [`PeerHandler`], which `replication` and `consensus` each implement.

use std::sync::Arc;

use super::verdict::Verdict;
use crate::base::error::Result;
use crate::base::reason::Reason;
use crate::base::types::NodeId;
use crate::peers::identity::LinkId;
use crate::peers::link::protocol::Target;
use crate::peers::messages::hello::Hello;
use crate::peers::table::PeerTable;

/// What the two replication modes do differently in handshakes and links.
///
/// This module never holds the lock on the member list while it calls a callback. Those that may
/// start a link take `self: Arc<Self>`, because the link's thread keeps a clone of the handler.
pub trait PeerHandler: Send + Sync {
    /// Returns the state that this mode shares with the handshakes and links.
    fn table(&self) -> &PeerTable;

    /// Returns a HELLO with only the fields that depend on the replication mode. Fails if this node
    /// must not take part in any handshake.
    fn hello_template(&self) -> Result<Hello>;

    /// Called at the dialed node, to act on its verdict on `peer`, for example by adding `peer` as
    /// a member. An error fails the handshake.
    ///
    /// At the node that has dialed, it is called only for [`Verdict::SelfRemoved`].
    fn apply_verdict(self: Arc<Self>, peer: &Hello, verdict: Verdict) -> Result<()>;

    /// Called at the node that has dialed, after the reply has been applied to the member list.
    /// `is_member` tells whether the link may use the connection. An error closes the connection.
    fn on_hello_reply(self: Arc<Self>, peer: &Hello, is_member: bool) -> Result<()>;

    /// Returns what to report and log for a link that cannot reach its peer. A mode can replace
    /// advice that would not work in its present state.
    fn revise_advice(&self, reason: Reason) -> Reason {
        reason
    }

    /// Called when a peer has sent all the data that it had at its previous handshake.
    fn on_sync_complete(&self, _peer: &Hello) {}

    /// Called when a node has dialed in a version of the protocol that this one does not speak.
    /// `reason` is what this node should report if it is empty.
    fn on_dial_in_other_version(&self, reason: String);

    /// Called when bytes arrive on an inbound connection.
    fn on_inbound_activity(&self, _id: NodeId) {}

    /// Called when a peer's newest inbound connection has ended.
    fn on_inbound_closed(&self, _id: NodeId) {}

    /// Called when a link of [the script's group](crate::peers::members::group) finds its port
    /// closed, or held by a program that is not in that group.
    fn on_address_vacated(self: Arc<Self>, _link_id: LinkId) {}

    /// Returns where a link should dial next. An implementation may add addresses to try.
    fn dial_target(&self, link_id: LinkId) -> Target {
        self.table().member_target(link_id)
    }
}
