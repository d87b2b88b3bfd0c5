//! Fault injection, with which the labs, the demo and the tests break the network between nodes.
//!
//! [`partitions`] closes and refuses connections, so both nodes notice the fault at once.
//! [`silent_cuts`] leaves a connection open, so the nodes notice only when a timeout expires.

pub mod partitions;
pub(crate) mod silent_cuts;

use log::{info, warn};

use self::partitions::ALL_PEERS;
use super::identity::format_id;
use super::link::protocol::Target;
use super::link::status::PeerState;
use super::messages::hello::Hello;
use super::table::PeerTable;
use crate::base::error::{Error, Result};
use crate::base::locks::lock;

/// Executes `PARTITION`: cuts the connections to and from the peer with the address or id
/// `target`, or all peers if it is `*`.
pub(crate) fn partition(table: &PeerTable, target: &str) -> Result<()> {
    lock(&table.members).partition(target)?;

    table.inbound.close(|connection| {
        let peer = &connection.hello;
        lock(&table.members).is_partitioned(Some(peer.node_id), &peer.address)
    });

    for link in table.handles() {
        if table.member_target(link.link_id) == Target::Partitioned {
            link.interrupt();
            link.set_state(PeerState::Partitioned);
        }
    }
    Ok(())
}

/// Stops all messages to and from the peer `target`, without closing its connections.
pub(crate) fn cut_silently(table: &PeerTable, target: &str) -> Result<()> {
    let peers = lock(&table.members).members_named(target)?;
    if peers.is_empty() {
        return Err(Error::refused("no such peer has responded yet, so no link can be cut"));
    }

    for (id, address) in peers {
        if table.silent_cuts.cut(id) {
            warn!("peer {address} is cut off silently, by fault injection");
        }
    }
    Ok(())
}

/// Executes `HEAL`, which undoes [`partition`] and [`cut_silently`].
pub(crate) fn heal(table: &PeerTable, target: &str) -> Result<()> {
    lock(&table.members).heal(target)?;

    let peers = lock(&table.members).members_named(target)?;
    for (id, address) in peers {
        if table.silent_cuts.heal(id) {
            info!("peer {address} is no longer partitioned");
        }
    }

    // A peer that was removed during its cut is not among the members, but may still dial.
    if target == ALL_PEERS {
        table.silent_cuts.heal_all();
    }

    for link in table.handles() {
        link.wake();
    }
    Ok(())
}

/// Heals the cuts to the in-memory members that had the address of an accepted `dialer`.
///
/// An in-memory node restarts with a new id, but a cut to its old id remains here. That cut keeps
/// this node from finding out that the old id is gone, so it would list the node twice.
/// `PARTITION` also cuts the address, so the restarted node is accepted only after a `HEAL`.
pub(in crate::peers) fn heal_cuts_to_predecessors(table: &PeerTable, dialer: &Hello) {
    let members = lock(&table.members);

    // Do not undo a `PARTITION` of this address that has run since the dialer was accepted.
    if members.is_partitioned(Some(dialer.node_id), &dialer.address) {
        return;
    }

    let mut cut_ids = Vec::new();
    for node in members.nodes() {
        let is_replaced = node.id != dialer.node_id && node.preferred_address() == dialer.address;
        let is_cut = table.silent_cuts.is_cut(node.id)
            || members.is_partitioned(Some(node.id), node.preferred_address());
        if is_replaced && is_cut && !node.is_durable {
            cut_ids.push(node.id);
        }
    }
    drop(members);

    for id in cut_ids {
        // This fails only if another thread has just removed the member, or run `PARTITION *`.
        let _ = heal(table, &format_id(id));
    }
}
