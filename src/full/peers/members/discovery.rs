//! Discovery: what a link learns from the node that responds at the address it has dialed.
//!
//! Node C dials its seed address, and A responds. C now knows who is there, and A's reply names the
//! other members. But an address does not always lead where the [member list](super::list)
//! expects, so the reply may change the link's entry in several ways:
//!
//! | the entry is | the responder is | result |
//! |---|---|---|
//! | a seed or probe | an unknown node | The entry becomes that member. |
//! | a seed or probe | a member with another link | The two entries are merged. |
//! | a seed or probe | one of several nodes behind a name | That node gets a link of its own, and the entry becomes a probe. |
//! | a seed or probe | this node | The entry is dropped if it has this node's own address, and otherwise becomes a probe. |
//! | a member | that member | Its address is updated. |
//! | a member | another node | The member may have been replaced. |
//!
//! A seed that becomes a member keeps its [`LinkId`], and with it the changes that were queued for
//! it. That is why seeds and members are in one list.
//!
//! Discovery also works in reverse. If a stranger dials this node and asks for another node id,
//! this node learns that it may have lost its data: see [`super::strangers`].
//!
//! Whether the responder belongs to this cluster at all is decided in
//! [`crate::peers::handshake::verdict`].
//!
//! Left out: two nodes that swap their addresses while no third is running do not find each other.
//! One of them needs the other's new address as a seed.

use log::info;

use super::bans::BanAge;
use super::entry::{KnownNode, ListEntry};
use super::list::{AddressSource, MemberList};
use crate::base::error::{Error, Result};
use crate::base::reason::{Cause, Reason};
use crate::base::types::NodeId;
use crate::peers::identity::LinkId;
use crate::peers::link::failure::LinkError;
use crate::peers::messages::hello::Hello;

/// Handling the reply to a HELLO that the link `link_id` has sent to `address`. If one of these
/// methods fails, the link closes its connection and shows the error in `PEERS`.
impl MemberList {
    /// Checks that the node `responder` is one that the link may talk to. If it is not, updates the
    /// entry with what that reveals, and fails.
    pub fn check_responder(
        &mut self,
        link_id: LinkId,
        address: &str,
        responder: NodeId,
    ) -> Result<(), LinkError> {
        let entry = self.by_link.get(&link_id).ok_or_else(link_removed_error)?;

        match entry.id() {
            Some(expected) if expected == responder => Ok(()),
            Some(expected) => Err(self.handle_wrong_node(link_id, address, expected, responder)),
            None if responder == self.identity.node_id => {
                Err(self.handle_seed_loop(link_id, address).into())
            }
            // A seed accepts any other node.
            None => Ok(()),
        }
    }

    /// Handles a seed that has led back to this node.
    fn handle_seed_loop(&mut self, link_id: LinkId, address: &str) -> Error {
        // It is common to give every node the same list of seeds, including its own address.
        if self.identity.is_named_by(address) {
            self.by_link.remove(&link_id);
            info!("ignoring --peer {address}, which is this node's own address");
            return link_removed_error();
        }

        // Any other address may be a load balancer, which can lead to another node next time.
        if let Some(ListEntry::Seed { address: seed, .. }) = self.by_link.get(&link_id) {
            self.by_link.insert(link_id, ListEntry::probe(seed));
        }
        Error::Unreachable(format!(
            "the --peer address {address} currently leads to this node itself, as a load balancer \
             may; it will be tried again"
        ))
    }

    /// Handles a reply from `responder` on a link that was looking for the member `expected`.
    fn handle_wrong_node(
        &mut self,
        link_id: LinkId,
        address: &str,
        expected: NodeId,
        responder: NodeId,
    ) -> LinkError {
        let Some(ListEntry::Node(member)) = self.by_link.get_mut(&link_id) else {
            return link_removed_error().into();
        };

        // A fallback address may be out of date, so the member may well be alive elsewhere.
        if member.preferred_address() != address {
            // But an in-memory member may also have restarted behind its seed address, with a new
            // id. Give the seed a link of its own, which accepts any node.
            let is_seed = member.seed_address.as_deref() == Some(address);
            if is_seed
                && !member.is_durable
                && let Some(seed) = member.split_off_seed()
            {
                self.add(ListEntry::vacated_seed(&seed));
            }
            let symptom = format!("node {expected:016x} was not found at {address} either");
            return LinkError::Unreachable(Reason::other(symptom));
        }

        if responder == self.identity.node_id {
            let symptom = format!("{address} leads to this node itself");
            let advice = format!(
                "If this node has replaced node {expected:016x}, run PEER FORGET {expected:016x}. \
                 If that node is running elsewhere, restart it with an --advertise HOST:PORT at \
                 which it can be reached, after an export if it has no --data-dir"
            );
            let reason = Reason::new(Cause::MemberReplaced, symptom).with_advice(advice);
            return LinkError::Unreachable(reason);
        }

        // Another node has taken over the member's address. A durable member may still return
        // elsewhere. An in-memory member has most likely ended, and its id with it. If it has only
        // lost its address, it becomes a member again with its next handshake.
        member.is_replaced = true;
        if !member.is_durable {
            self.remove_member(link_id);
        }

        let symptom = format!(
            "expected node {expected:016x} at {address}, but found {responder:016x}, which is new \
             or belongs to another cluster"
        );
        let advice = format!("run PEER FORGET {expected:016x} if it is gone for good");
        LinkError::Unreachable(Reason::new(Cause::MemberReplaced, symptom).with_advice(advice))
    }

    /// Records the responder as a member, and merges the members and bans that it has gossiped.
    pub fn handle_member_reply(
        &mut self,
        link_id: LinkId,
        address: &str,
        reply: &Hello,
    ) -> Result<()> {
        // The responder may have been banned since the verdict, and then its gossip must not count.
        self.check_ban(reply.node_id)?;

        // A ban that was not in this member's previous reply has been added since then. The bans in
        // its first reply could be of any age.
        let has_replied_before =
            self.nodes().any(|node| node.id == reply.node_id && node.has_responded);
        let ban_age = if has_replied_before { BanAge::Recent } else { BanAge::Unknown };
        self.add_bans(&reply.bans, ban_age)?;

        // The gossip is useful even if this link turns out to be redundant. But a removed node only
        // hands off its data to the members that it already knows.
        let outcome = self.bind_link(link_id, address, reply);
        self.leave_script_group_for(reply);
        if !self.is_removed() {
            self.merge_gossip(reply);
        }
        outcome
    }

    /// Like [`Self::handle_member_reply`], if `address` is a *service name*: a host name that
    /// resolves to several machines.
    ///
    /// Such a seed stands for the whole cluster, not for the node that happened to respond. So that
    /// node gets a link of its own, and this link hangs up to look for the other nodes
    /// ([`dial_next_node_error`]).
    pub(in crate::peers) fn handle_service_reply(
        &mut self,
        link_id: LinkId,
        address: &str,
        reply: &Hello,
    ) -> Result<()> {
        // If the node's own address may not be dialed, the service name is the only way to it.
        if !self.dial_policy.allow(&reply.address) {
            return self.handle_member_reply(link_id, address, reply);
        }

        let seed = match self.by_link.get(&link_id) {
            Some(ListEntry::Seed { address, .. } | ListEntry::Probe { address, .. }) => {
                address.clone()
            }
            // A link that already belongs to one member should use that member's own address.
            Some(ListEntry::Node(_)) | None => {
                return self.handle_member_reply(link_id, &reply.address, reply);
            }
        };
        self.by_link.insert(link_id, ListEntry::Probe { address: seed, has_found_nodes: true });

        self.upsert(reply.node_id, &reply.address, reply.is_durable, AddressSource::Firsthand)?;
        Err(dial_next_node_error())
    }

    /// Makes `link_id` the link to the responder. If the responder already has another link, merges
    /// this entry into that one and fails, which ends this link.
    fn bind_link(&mut self, link_id: LinkId, address: &str, reply: &Hello) -> Result<()> {
        self.check_ban(reply.node_id)?;

        // Take the entry out of the list, so that the search below can only find another one.
        let entry = self.by_link.remove(&link_id).ok_or_else(link_removed_error)?;
        let seed_address = entry.seed_address().map(String::from);

        if let Some(existing) = self.node_mut(reply.node_id) {
            if existing.seed_address.is_none() {
                existing.seed_address = seed_address;
            }
            for address in entry.addresses() {
                existing.add_address(address);
            }
            return Err(link_removed_error());
        }

        // Prefer the address that the node advertises, and keep the dialed one as a fallback.
        let preferred =
            if self.dial_policy.allow(&reply.address) { &reply.address } else { address };
        let mut node = match entry {
            ListEntry::Node(node) => KnownNode { id: reply.node_id, ..node },
            ListEntry::Seed { .. } | ListEntry::Probe { .. } => KnownNode {
                seed_address,
                ..KnownNode::new(reply.node_id, preferred, reply.is_durable)
            },
        };
        node.add_address(address);
        node.has_responded = true;
        self.by_link.insert(link_id, ListEntry::Node(node));

        self.upsert(reply.node_id, preferred, reply.is_durable, AddressSource::Firsthand)
    }

    fn merge_gossip(&mut self, reply: &Hello) {
        for member in &reply.members {
            // Another id at this node's address is a predecessor, which cannot be reached there.
            let leads_here =
                member.node_id == self.identity.node_id || self.identity.is_at(&member.address);
            if leads_here || !self.dial_policy.allow(&member.address) {
                continue;
            }

            // The responder has missed that node's goodbye, and would wait for it forever.
            let id = member.node_id;
            if self.has_said_goodbye(id) && self.link_for_node(id).is_none() {
                let _ = self.add_bans(&[id], BanAge::Unknown);
            }

            // This fails for a banned node, or if the list is full. Either is reported when that
            // node dials this one.
            let source = AddressSource::Secondhand;
            let _ = self.upsert(id, &member.address, member.is_durable, source);
        }
    }
}

/// Returns the error with which the link to a service name hangs up after it has found a node.
///
/// Nothing has gone wrong. An error is how a handshake tells the dialer to close the connection and
/// dial again. Each attempt uses the name's next IP address, so in time the link finds every node.
fn dial_next_node_error() -> Error {
    let reason = "this name resolves to several nodes, and each gets a link of its own";
    Error::Unreachable(reason.into())
}

/// Returns the error that ends a link whose entry has been removed from the list.
fn link_removed_error() -> Error {
    Error::refused("this address is no longer in the member list")
}
