//! Groups: how nodes on one machine find each other without `--peer`, and join nothing else.
//!
//! `./run_server.sh 8081` dials 8080, although the user has not named that address. It is a
//! *guess*, and the node there may hold last week's data, or belong to another user. So a HELLO
//! carries the name of the sender's [`Group`], and a guess is accepted only within that group. A
//! group prevents accidents, not attacks: its name is no secret.
//!
//! The nodes of one `--nodes` command are a group, and keep dialing each other's ports. The other
//! kind of group is the script's: one user's in-memory nodes of `run_server.sh`.
//!
//! # The script's group
//!
//! - A node guesses when it starts. It listens before it dials, so the later of two nodes finds the
//!   earlier one. It guesses again when it stops, in case a node started while it was paused.
//! - It drops a guess or a member whose port is closed, or has another occupant. Silence proves
//!   nothing, because that node may be paused.
//! - It leaves the group for good when a `--peer` joins it to a node from outside. Otherwise the
//!   next guess would reach that node's data. Its members then see a member from outside, and leave
//!   too. So while a node is in this group, all its members are in memory, which is why a closed
//!   port shows that a member has ended.
//! - A node whose `--peer` is one of the script's ports is in the group too, but never guesses.
//!
//! # What is left out
//!
//! A member that is paused or partitioned leaves the group only when it hears from its peers again.
//! Until then, it accepts a guess.

use super::entry::ListEntry;
use super::list::MemberList;
use crate::base::addresses::is_same_address;
use crate::base::reason::{Cause, Reason};
use crate::base::types::NodeId;
use crate::config::Group;
use crate::peers::identity::LinkId;
use crate::peers::link::failure::LinkError;
use crate::peers::messages::hello::{Hello, HelloRecipient};

/// Why a node does not join the node at a guessed address.
pub(crate) const OTHER_GROUP: &str = "the node there was started by another command or user";

/// Accepting and refusing guesses.
impl MemberList {
    /// Returns whether `address` is a port of this node's group that no `--peer` names.
    pub(crate) fn is_guess(&self, address: &str) -> bool {
        self.guesses().iter().any(|guess| guess == address)
    }

    fn guesses(&self) -> &[String] {
        self.identity.group.as_ref().map_or(&[], |group| &group.guesses)
    }

    /// Returns whether `dialer` has reached this node by accident. It is then turned away, and
    /// neither node reports a problem.
    pub(in crate::peers) fn is_accident(&self, dialer: &Hello) -> bool {
        // A guess without a group only asks who is here (`node/neighbours.rs`). If it counted as
        // a member's handshake, this node would conclude that the member has left the group.
        if dialer.recipient == HelloRecipient::Guess && dialer.group.is_none() {
            return true;
        }

        // A member is known by its id, whatever its group.
        if self.link_for_node(dialer.node_id).is_some() {
            return false;
        }

        let is_same_group = dialer.group.is_some() && dialer.group == self.identity.group_name();
        match dialer.recipient {
            // This node has the dialer as its `--peer`, and would dial it in a moment anyway.
            HelloRecipient::Guess if self.has_named(&dialer.address) => false,
            HelloRecipient::Guess => !is_same_group || self.may_leave_group(),
            // The dialer wants an earlier node that had this port. That is routine, unless both are
            // of one `--nodes` command: then this node may have lost its data, and must say so.
            HelloRecipient::Node(id) if id != self.identity.node_id && dialer.group.is_some() => {
                !is_same_group || self.is_in_script_group()
            }
            // The dialer means this node, or belongs to no group. It gets a verdict.
            _ => false,
        }
    }

    /// Returns the seeds that come from `--peer`.
    fn named_seeds(&self) -> impl Iterator<Item = &str> {
        let seeds = self.by_link.values().filter_map(ListEntry::seed_address);
        seeds.filter(|seed| !self.is_guess(seed))
    }

    /// Returns whether `address` is a `--peer` at which this node would accept a new node anyway.
    /// A member with a data directory keeps its address while it is down.
    fn has_named(&self, address: &str) -> bool {
        for member in self.nodes() {
            let is_there = member.addresses.iter().any(|known| is_same_address(known, address));
            if is_there && member.is_durable {
                return false;
            }
        }
        self.named_seeds().any(|seed| is_same_address(seed, address))
    }

    /// Returns whether this node of the script still waits for its `--peer`. That may turn out to
    /// have a data directory, which a guess that was accepted meanwhile would then reach.
    fn may_leave_group(&self) -> bool {
        let has_peer_option = self.named_seeds().next().is_some();
        self.is_in_script_group() && has_peer_option && self.nodes().next().is_none()
    }

    /// Handles the reply with which `responder` has turned this node away as an accident.
    pub(in crate::peers) fn handle_other_group(
        &mut self,
        link_id: LinkId,
        address: &str,
        responder: NodeId,
    ) -> LinkError {
        // Gossip may have made the responder a member since the guess. The next dial uses its id.
        let is_member = self.link_for_node(responder) == Some(link_id);
        let cause = if is_member { Cause::Other } else { Cause::OtherOccupant };

        if !self.may_drop(link_id)
            && let Err(error) = self.check_responder(link_id, address, responder)
        {
            return error;
        }
        LinkError::Unreachable(Reason::new(cause, OTHER_GROUP))
    }
}

/// The rules of the script's group.
impl MemberList {
    pub(crate) fn is_in_script_group(&self) -> bool {
        self.identity.group.as_ref().is_some_and(Group::is_script)
    }

    /// Returns whether the entry is to be dropped if its port is closed, or has another occupant.
    /// An address from `--advertise` may be that of a tunnel, which says nothing about the node.
    pub(crate) fn may_drop(&self, link_id: LinkId) -> bool {
        let Some(entry) = self.by_link.get(&link_id) else { return false };
        self.is_in_script_group() && self.is_guess(entry.preferred_address())
    }

    /// Leaves the script's group, unless `member` is in it too. The caller adds that member under
    /// the same lock.
    pub(crate) fn leave_script_group_for(&mut self, member: &Hello) {
        if member.group == self.identity.group_name() {
            return;
        }
        let Some(group) = self.identity.group.take_if(|group| group.is_script()) else { return };

        // Forget the guesses, or they would count as `--peer` addresses from now on.
        self.by_link.retain(|_, entry| match entry {
            ListEntry::Node(node) => {
                node.seed_address.take_if(|seed| group.guesses.contains(seed));
                true
            }
            ListEntry::Seed { address, .. } | ListEntry::Probe { address, .. } => {
                !group.guesses.contains(address)
            }
        });
    }

    /// In the script's group, adds a seed for each guess, and returns their links. One that leads
    /// to a member is merged with that member's entry.
    pub(crate) fn guess_again(&mut self) -> Vec<LinkId> {
        if !self.is_in_script_group() || self.named_seeds().next().is_some() {
            return Vec::new();
        }

        let old_links: Vec<LinkId> = self.by_link.keys().copied().collect();
        for guess in self.guesses().to_vec() {
            self.add(ListEntry::seed(&guess));
        }
        self.by_link.keys().copied().filter(|link_id| !old_links.contains(link_id)).collect()
    }
}

#[cfg(test)]
mod tests;
