//! Finds out why a node on a neighbouring port is no member, for [`crate::tools::default_seeds`].
//!
//! The question is a HELLO that every node turns away: a guess without a group. The reply still
//! describes the neighbour, so comparing it with this node's own HELLO gives the reason.

use super::Node;
use crate::base::error::{Code, Result};
use crate::base::reason::Cause;
use crate::config::Group;
use crate::peers::handshake::own_hello::local_hello;
use crate::peers::messages::hello::{Hello, HelloRecipient};
use crate::protocol::resp::client::Response;

/// Why a neighbour stays separate. Each text describes the neighbour, and follows the word "which".
pub(crate) enum Separation {
    /// A restart of this node with `--peer` would join the two.
    NeedsPeer(&'static str),
    /// A `--peer` would not be enough, or should not be suggested.
    Unrelated(&'static str),
}

impl Node {
    /// Passes `ask` the fields of a `PEER HELLO` for the neighbour, and explains the reply.
    /// Returns `None` if there is no reply, or if it does not come from a node.
    pub(crate) fn ask_neighbour(
        &self,
        ask: impl FnOnce(&[String]) -> Result<Response>,
    ) -> Option<Separation> {
        let own = local_hello(&*self.replicator.peer_handler()).ok()?;
        let question = Hello { recipient: HelloRecipient::Guess, group: None, ..own };
        let reply = ask(&question.to_args());

        let has_password = self.configuration.passwords.first.is_some();
        let error_code = reply.as_ref().err().map(|error| error.refusal().code);
        if error_code == Some(Code::ForPeer(Cause::OtherOccupant)) {
            return Some(Separation::Unrelated("accepts no peers"));
        }
        if error_code == Some(Code::ForPeer(Cause::NeedsPassword)) {
            if has_password && !question.is_raft {
                return Some(Separation::NeedsPeer("has a password, like this node"));
            }
            return Some(Separation::Unrelated("has a password"));
        }

        let neighbour = Hello::from_response(&reply.ok()?).ok()?;
        if has_password {
            return Some(Separation::Unrelated("has no password"));
        }
        Some(compare(&question, &neighbour))
    }
}

fn compare(own: &Hello, neighbour: &Hello) -> Separation {
    if own.is_raft != neighbour.is_raft {
        Separation::Unrelated("runs in the other mode")
    } else if own.cluster != neighbour.cluster {
        Separation::Unrelated("has another --cluster name")
    } else if neighbour.group.as_deref().is_some_and(Group::is_of_another_user) {
        Separation::Unrelated("belongs to another user")
    } else if own.is_raft {
        // This node has created a cluster of its own by now, and two Raft logs cannot merge.
        Separation::Unrelated(
            "has its own Raft cluster. To join it, use --peer and a new --data-dir",
        )
    } else if neighbour.is_durable {
        Separation::NeedsPeer("has a data directory")
    } else if own.is_durable {
        Separation::NeedsPeer("has no data directory, unlike this node")
    } else {
        Separation::NeedsPeer("accepts new nodes only with --peer")
    }
}
