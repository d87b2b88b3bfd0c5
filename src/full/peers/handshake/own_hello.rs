//! Builds the HELLOs that this node sends.
//!
//! Node A dials B, and says who it is and whom it expects there. B replies with who it is, and
//! adds the members and bans that it knows. The replication mode contributes a few fields
//! ([`PeerHandler::hello_template`]). The rest comes from the member list, alike in both modes.

use super::handler::PeerHandler;
use super::verdict::removed_reason;
use crate::base::error::{Error, Result};
use crate::base::locks::lock;
use crate::config::MEMBERS_MAX;
use crate::peers::identity::{Identity, LinkId};
use crate::peers::link::protocol::Target;
use crate::peers::messages::hello::{GossipedMember, Hello, HelloRecipient, Standing};
use crate::peers::table::PeerTable;

/// Returns this node's HELLO without members and bans. Its recipient is
/// [`HelloRecipient::Refused`] until the caller sets another.
pub fn local_hello(handler: &dyn PeerHandler) -> Result<Hello> {
    let template = handler.hello_template()?;
    complete_hello(template, &lock(&handler.table().members).identity)
}

/// Like [`local_hello`], but with the members and bans that this node knows.
pub(crate) fn local_hello_with_gossip(handler: &dyn PeerHandler) -> Result<Hello> {
    let mut template = handler.hello_template()?;
    template.members = members_to_gossip(handler.table());

    let members = lock(&handler.table().members);
    template.bans = members.bans();

    // The dialer goes on to ask each member, so this claim needs the whole list.
    let is_list_whole = template.members.len() == members.nodes().count();
    if template.standing == Standing::FoundNoData && !is_list_whole {
        template.standing = Standing::Searching;
    }
    complete_hello(template, &members.identity)
}

/// Returns the HELLO that a link sends after it has connected to `address`.
pub(in crate::peers) fn hello_for_dial(
    handler: &dyn PeerHandler,
    link_id: LinkId,
    address: &str,
) -> Result<Hello> {
    // Ask for the member by id only at one of its own addresses. Elsewhere the link is just
    // searching, and a node that responds should not conclude that it has replaced the member.
    let members = lock(&handler.table().members);
    let recipient = match members.by_link.get(&link_id) {
        None => return Err(link_closed_error()),
        Some(member) => match member.id() {
            Some(id) if member.is_at(address) => HelloRecipient::Node(id),
            _ if members.is_guess(address) => HelloRecipient::Guess,
            _ => HelloRecipient::Anyone,
        },
    };
    drop(members);

    // The peer may have been partitioned or removed while the link was connecting.
    if !matches!(handler.table().member_target(link_id), Target::Addresses(_)) {
        return Err(link_closed_error());
    }

    // A node that has not heard of the ban would accept this one as a new member.
    if recipient.is_unknown() && lock(&handler.table().members).is_removed() {
        let is_raft = handler.hello_template().is_ok_and(|hello| hello.is_raft);
        return Err(Error::refused(removed_reason(is_raft)));
    }

    Ok(Hello { recipient, ..local_hello(handler)? })
}

/// Returns the members to tell other members about.
///
/// An in-memory member is dropped without a ban, so nodes could keep gossiping a dead one back
/// to each other. It is therefore included only while it is connected or silent. A silent one
/// may be paused, and a node that did not know it would drop tombstones that it needs.
fn members_to_gossip(table: &PeerTable) -> Vec<GossipedMember> {
    let links = table.handles();
    let members = lock(&table.members);

    let mut gossip = Vec::new();
    for member in members.nodes() {
        let node_id = member.id;
        let is_durable = member.is_durable;
        let link_id = members.link_for_node(node_id);
        let link = links.iter().find(|link| Some(link.link_id) == link_id);
        let may_be_running =
            link.is_some_and(|link| link.connected_id() == Some(node_id) || link.is_silent());
        if is_durable || (may_be_running && !members.has_said_goodbye(node_id)) {
            let address = member.preferred_address().into();
            gossip.push(GossipedMember { node_id, address, is_durable });
        }
    }

    // The receiver refuses a longer list.
    gossip.truncate(MEMBERS_MAX);
    gossip
}

/// Adds this node's identity to a template. Fails if the node has no address to advertise.
fn complete_hello(template: Hello, identity: &Identity) -> Result<Hello> {
    Ok(Hello {
        cluster: identity.cluster.clone(),
        node_id: identity.node_id,
        run_id: identity.run_id,
        is_durable: identity.is_durable,
        address: identity.address.clone().map_err(Error::refused)?,
        recipient: HelloRecipient::Refused,
        group: identity.group_name(),
        ..template
    })
}

/// Returns the error that ends a connection because its peer has been partitioned or removed.
pub(in crate::peers) fn link_closed_error() -> Error {
    Error::refused("the peer was partitioned or removed")
}
