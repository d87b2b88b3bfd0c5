//! Bans: removing a node from the cluster for good.
//!
//! Node C's machine dies, and an operator runs `PEER FORGET` on A. Just deleting C from A's member
//! list would not work, because B would gossip it back. And if C's disk were revived a month later,
//! its old values would overwrite deletes whose tombstones are long gone. So A *bans* C's node id.
//! Bans spread to the other members in handshakes, and are in effect tombstones for members.
//!
//! A node may also be removed while it is running, and have writes that no other node has. It may
//! still send those for a while, which is called a *handoff* ([`MemberList::handoffs`]).
//! `replication/tombstones/mod.rs` lists its steps.
//!
//! A ban names an id, but A may still have C's address as a `--peer`. A seed counts as a member
//! until someone answers there, so after a restart A would wait for C again. The list therefore
//! remembers such *forgotten seeds*, which start as probes instead. A seed that has never answered
//! is banned [by its address](ListEntry::id_to_forget), so that the other nodes stop waiting too.

use std::collections::BTreeSet;

use log::info;

use super::entry::{KnownNode, ListEntry};
use super::list::MemberList;
use crate::base::addresses::parse_id;
use crate::base::error::{Error, Result};
use crate::base::types::NodeId;
use crate::config::BANS_MAX;
use crate::peers::handshake::verdict::banned_error;
use crate::peers::identity::{ambiguous_address_error, replaced_address_error};

/// How long ago a node was banned, which decides whether it may hand off its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::peers) enum BanAge {
    /// The ban is new. No tombstone has been dropped without the node, so a handoff is safe.
    Recent,
    /// The ban may be old, and the node's data could bring deleted keys back.
    Unknown,
}

impl MemberList {
    /// Executes `PEER FORGET`: bans the node with the id or address `target`.
    ///
    /// An id can be banned even if this node has never heard of it. An address must belong to an
    /// entry of the list, and to no more than one member.
    pub fn forget(&mut self, target: &str) -> Result<()> {
        let target_id = parse_id(target);
        if self.identity.is_named_by(target) {
            return Err(Error::refused("a node cannot forget itself"));
        }

        let links = self.links_for_target(target);
        let mut ids: Vec<NodeId> =
            links.iter().filter_map(|link| self.by_link[link].id()).collect();
        match target_id {
            Some(id) if links.is_empty() => ids.push(id),
            None if links.is_empty() => return Err(self.no_such_peer_error(target)),
            None if ids.len() > 1 => return Err(self.several_members_error(target, &ids)),
            _ => {}
        }
        self.add_bans(&ids, BanAge::Recent)?;

        // What is left of `links` are seeds, which are dropped, and probes, which stay.
        for link in &links {
            let Some(entry) = self.by_link.get(link).cloned() else { continue };
            self.add_bans(&[entry.id_to_forget()], BanAge::Unknown)?;
            self.forgotten_addresses.insert(entry.preferred_address().into());
            if !entry.is_probe() {
                self.by_link.remove(link);
            }
        }

        // The banned node may have been the one that responded behind a service name. Expect no
        // other node there until one responds again.
        for entry in self.by_link.values_mut() {
            if let ListEntry::Probe { address, has_found_nodes } = entry
                && *has_found_nodes
            {
                self.forgotten_addresses.insert(address.clone());
                *has_found_nodes = false;
            }
        }

        // A removed node that has forgotten all its peers starts over as a cluster of its own.
        if self.is_alone() {
            self.bans.remove(&self.identity.node_id);
        }
        Ok(())
    }

    fn several_members_error(&self, address: &str, ids: &[NodeId]) -> Error {
        match self.nodes().find(|node| node.is_replaced && ids.contains(&node.id)) {
            Some(replaced) => replaced_address_error(address, ids, replaced.id),
            None => ambiguous_address_error(address, ids),
        }
    }

    /// Bans `ids`, and removes those members.
    ///
    /// If that would exceed [`BANS_MAX`], this fails and changes nothing. Dropping an old ban to
    /// make room would let that node come back.
    pub(in crate::peers) fn add_bans(&mut self, ids: &[NodeId], age: BanAge) -> Result<()> {
        // Whether this node itself is banned is decided by `verdict::classify_peer`, which
        // checks that the claim comes from its own cluster.
        let mut new_bans = BTreeSet::new();
        for id in ids {
            if *id != self.identity.node_id && !self.bans.contains(id) {
                new_bans.insert(*id);
            }
        }

        if self.bans.len() + new_bans.len() > BANS_MAX {
            return Err(Error::refused(format!(
                "the cluster cannot remember more than {BANS_MAX} removed nodes. To start a new \
                 cluster with the same data, stop the clients, run `kvstore export HOST:PORT > \
                 FILE`, and follow 'Going back to a backup' in the manual"
            )));
        }

        // A banned member's seed address is still probed, in case a replacement starts there. The
        // probe gets a new link, because the old one tracks what the banned node has acknowledged.
        for (link_id, id) in self.member_ids() {
            if !new_bans.contains(&id) {
                continue;
            }
            let Some(removed) = self.by_link.remove(&link_id) else { continue };
            self.forgotten_addresses.extend(removed.addresses().iter().cloned());
            if let Some(seed) = removed.seed_address() {
                self.forgotten_addresses.insert(seed.into());
                self.add(ListEntry::probe(seed));
            }
        }

        for entry in self.by_link.values_mut() {
            if new_bans.contains(&entry.id_to_forget()) {
                self.forgotten_addresses.insert(entry.preferred_address().into());
                *entry = ListEntry::probe(entry.preferred_address());
            }
        }

        for id in new_bans {
            self.bans.insert(id);
            if age == BanAge::Recent {
                self.handoffs.insert(id);
            }
        }
        Ok(())
    }

    /// Returns whether an operator has said not to wait for the seed or probe `entry`.
    pub(crate) fn is_forgotten(&self, entry: &ListEntry) -> bool {
        let is_vacant = matches!(entry, ListEntry::Probe { has_found_nodes: false, .. });
        self.bans.contains(&entry.id_to_forget())
            || (is_vacant && self.forgotten_addresses.contains(entry.preferred_address()))
    }

    /// Drops each forgotten address that is not in `seeds`, or at which a node has answered again.
    /// Returns the rest: the seeds whose node was removed, and has no successor.
    pub(crate) fn prune_forgotten_seeds(&mut self, seeds: &[String]) -> BTreeSet<String> {
        self.forgotten_addresses.retain(|address| {
            let is_in_use = self.by_link.values().any(|entry| {
                let expects_node =
                    !matches!(entry, ListEntry::Probe { has_found_nodes: false, .. });
                expects_node && entry.seed_address() == Some(address)
            });
            seeds.contains(address) && !is_in_use
        });
        self.forgotten_addresses.clone()
    }

    /// Turns the seeds that [`Self::prune_forgotten_seeds`] returned in an earlier run into
    /// probes.
    pub(crate) fn restore_forgotten_seeds(&mut self, forgotten: &BTreeSet<String>) {
        for entry in self.by_link.values_mut() {
            if let ListEntry::Seed { address, .. } = entry
                && forgotten.contains(address)
            {
                *entry = ListEntry::probe(address);
            }
        }
        self.forgotten_addresses.clone_from(forgotten);
    }

    /// Makes room in a full list by banning a member at whose address another node now responds.
    /// Returns whether it did. A member that was named with `--peer` is never evicted.
    ///
    /// Without this, a container that loses its data directory at every start would eventually fill
    /// the list with its former selves.
    pub(in crate::peers) fn evict_replaced_member(&mut self) -> bool {
        let replaced = self.nodes().find(|node| node.is_replaced && node.seed_address.is_none());
        let Some(&KnownNode { id, .. }) = replaced else { return false };

        info!(
            "evicted member {id:016x}: the member list is full, and another node now uses its \
             address"
        );
        self.add_bans(&[id], BanAge::Recent).is_ok()
    }

    /// Fails if `id` is banned. A handshake releases the lock on the list after it has classified
    /// the peer, so a ban may have arrived since then.
    pub(crate) fn check_ban(&self, id: NodeId) -> Result<()> {
        if self.bans.contains(&id) {
            return Err(banned_error(id));
        }
        Ok(())
    }
}
