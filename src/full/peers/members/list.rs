//! The member list: the other nodes of the cluster, as far as this node knows them.
//!
//! Node C starts with `--peer A`. At first its list holds only that *seed* address. A's reply to
//! the handshake carries A's node id, which turns the seed into a *member*. The reply also names
//! member B, so C adds B and dials it, and B adds C in turn. This is membership by gossip: no node
//! has an authoritative list, but the lists converge. With `--raft` the replicated log is the
//! authority, and `consensus` keeps this list in line with it.
//!
//! Every entry has one link. [`ListEntry`] describes the kinds of entry,
//! [`crate::peers::handshake::verdict`] decides whether a node belongs to the cluster,
//! [`super::discovery`] applies what a handshake has revealed, and [`super::bans`] removes a node.
//! Nothing here does I/O, apart from logging.
//!
//! # Rules
//!
//! - Members are identified by node id, not by address. So a member can return at another address,
//!   and two spellings of one address lead to one member.
//! - A member's preferred address is the one that it last advertised. A new one replaces all older
//!   addresses. Addresses that other members report for it are only fallbacks.
//! - A node that has dialed this one is a member even if it cannot be dialed back. It can still
//!   send its data here, so tombstones must be kept for it.
//! - A member with a data directory stays until it is banned, because it may return with old data
//!   at any time. An in-memory member's data and id end with its process, so that member is dropped
//!   on evidence of the end: it has said goodbye, another node responds at its address, or its port
//!   is closed after `--tombstone-grace` without contact. A silent member may only be paused.
//!
//! # Trust
//!
//! Any program that can complete a handshake can occupy one of the [`MEMBERS_MAX`] slots, keep
//! tombstones from being dropped, or impersonate a member. `PEER FORGET` frees a slot. With a
//! password, every node that knows it is trusted, and with `--insecure`, every node is.
//!
//! With neither, only programs on this machine can connect. The node then dials only this machine
//! and its seeds ([`DialPolicy`]), and refuses a HELLO that advertises any other address. Otherwise
//! a local client could make it connect to arbitrary hosts.
//!
//! [`MEMBERS_MAX`]: crate::config::MEMBERS_MAX

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::entry::{KnownNode, ListEntry, SavedMember};
use super::strangers::Stranger;
use crate::base::addresses::{is_of_this_machine, is_same_address, parse_id};
use crate::base::error::{Error, Result};
use crate::base::passwords::redact_address;
use crate::base::types::{ClusterId, NodeId};
use crate::config::DialPolicy;
use crate::peers::identity::{Identity, LinkId, format_id, no_such_member_error};

/// A member with this many addresses gets no more from gossip. Each one prolongs the search for it.
const ADDRESSES_MAX: usize = 3;

/// Where an address for a member comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AddressSource {
    /// The member itself, in a handshake.
    Firsthand,
    /// Another member, or the Raft log. The address may be out of date.
    Secondhand,
}

/// The members and seeds that this node has links to, and the banned node ids.
///
/// No two entries have the same node id, and no entry has a banned one. The property test
/// `one_member_for_each_node_id` checks both.
#[derive(Debug)]
pub struct MemberList {
    /// This node's own identity.
    pub identity: Identity,
    /// The id of this node's cluster in eventual mode: see [`super::cluster_id`].
    pub(crate) cluster_id: Option<ClusterId>,
    /// Whether the last [`Self::drop_cluster_id_if_alone`] has found members. True at the start.
    pub(super) had_members: bool,
    /// The entries, by the ids of their links.
    pub by_link: BTreeMap<LinkId, ListEntry>,
    /// The banned node ids. They include this node's own id if it has been removed.
    pub bans: BTreeSet<NodeId>,
    /// The banned nodes that may still hand off their data. A node is here only if this process
    /// learned of the ban while it was new, and has dropped no tombstone since.
    ///
    /// A ban and its handoff must begin under one lock. Otherwise tombstones could be dropped in
    /// between, and the handoff would bring deleted keys back.
    pub handoffs: BTreeSet<NodeId>,
    /// The addresses that this node may dial when another node names them.
    pub dial_policy: DialPolicy,
    /// The addresses and ids that `PARTITION` has cut off.
    pub(in crate::peers) partitions: BTreeSet<String>,
    /// The addresses of the entries that were removed with `PEER FORGET`. See [`super::bans`].
    pub(in crate::peers) forgotten_addresses: BTreeSet<String>,
    /// The evidence, if any, that this node has replaced a member and lost its data.
    pub(in crate::peers) strangers: BTreeMap<NodeId, Stranger>,
    /// The stranger that dialed last, which `/readyz` names until the suspicion is withdrawn.
    pub(in crate::peers) latest_stranger: Option<NodeId>,
    /// The in-memory members that have most recently said goodbye, oldest first. Gossip that is
    /// still on its way must not make such a node a member again.
    departed: VecDeque<NodeId>,
    next_link_id: LinkId,
    members_max: usize,
}

/// The part of a [`MemberList`] that survives a restart.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SavedMemberList {
    /// The members. Seeds and probes are not saved.
    pub members: Vec<SavedMember>,
    /// The banned node ids.
    pub bans: Vec<NodeId>,
}

/// Creating and querying the list.
impl MemberList {
    /// Creates the list from the `--peer` addresses and from what an earlier run has saved.
    pub fn new(
        identity: Identity,
        seeds: &[String],
        dial_policy: DialPolicy,
        saved: &SavedMemberList,
        members_max: usize,
    ) -> Self {
        let mut list = MemberList {
            identity,
            cluster_id: None,
            had_members: true,
            by_link: BTreeMap::new(),
            bans: saved.bans.iter().copied().collect(),
            handoffs: BTreeSet::new(),
            dial_policy,
            partitions: BTreeSet::new(),
            forgotten_addresses: BTreeSet::new(),
            strangers: BTreeMap::new(),
            latest_stranger: None,
            departed: VecDeque::new(),
            next_link_id: LinkId(1),
            members_max,
        };

        for member in &saved.members {
            list.add(ListEntry::Node(KnownNode::from_saved(member)));
        }

        for seed in seeds {
            match list.by_link.values_mut().find(|entry| entry.is_at(seed)) {
                // A seed that is the address of a saved member does not need a second link.
                Some(ListEntry::Node(node)) => node.seed_address = Some(seed.clone()),
                // The same seed was given twice.
                Some(ListEntry::Seed { .. } | ListEntry::Probe { .. }) => {}
                None => list.add(ListEntry::seed(seed)),
            }
        }

        list
    }

    /// Sets the address that this node advertises, and stops expecting a node at a seed with that
    /// address. It is common to give every node the same seeds, and a node may not reach itself.
    pub(crate) fn set_own_address(&mut self, address: Result<String, String>) {
        self.identity.address = address;
        for entry in self.by_link.values_mut() {
            if entry.id().is_none() && self.identity.is_named_by(entry.preferred_address()) {
                *entry = ListEntry::probe(entry.preferred_address());
            }
        }
    }

    /// Returns the state that must survive a restart.
    pub fn to_saved(&self) -> SavedMemberList {
        let staying = self.nodes().filter(|node| !self.has_said_goodbye(node.id));
        SavedMemberList { members: staying.map(KnownNode::to_saved).collect(), bans: self.bans() }
    }

    /// Returns whether this node knows of no other node, and expects none.
    ///
    /// The list need not be empty: it may hold probes. But if another node has responded behind a
    /// service name, more may be there, so this node is not alone.
    pub fn is_alone(&self) -> bool {
        let mut entries = self.by_link.values();
        entries.all(|entry| matches!(entry, ListEntry::Probe { has_found_nodes: false, .. }))
    }

    /// Returns whether `entry` is a `--peer` on this machine that has never answered.
    pub(crate) fn is_unheard_local_seed(&self, entry: &ListEntry) -> bool {
        matches!(entry, ListEntry::Seed { address, may_have_data: true }
            if is_of_this_machine(address) && !self.is_guess(address))
    }

    /// Returns whether this node has been removed from its cluster.
    pub fn is_removed(&self) -> bool {
        self.bans.contains(&self.identity.node_id)
    }

    /// Returns whether the in-memory node `id` has said that it is stopping.
    pub(crate) fn has_said_goodbye(&self, id: NodeId) -> bool {
        self.departed.contains(&id)
    }

    /// Returns the banned node ids in ascending order.
    pub fn bans(&self) -> Vec<NodeId> {
        self.bans.iter().copied().collect()
    }

    /// Returns the members. Seeds and probes are left out.
    pub fn nodes(&self) -> impl Iterator<Item = &KnownNode> {
        self.by_link.values().filter_map(|entry| match entry {
            ListEntry::Node(node) => Some(node),
            ListEntry::Seed { .. } | ListEntry::Probe { .. } => None,
        })
    }

    /// Returns the member with this node id.
    pub fn node_mut(&mut self, id: NodeId) -> Option<&mut KnownNode> {
        for entry in self.by_link.values_mut() {
            if let ListEntry::Node(node) = entry
                && node.id == id
            {
                return Some(node);
            }
        }
        None
    }

    /// Returns the node id of each member, by link. Seeds and probes are left out.
    pub fn member_ids(&self) -> BTreeMap<LinkId, NodeId> {
        self.by_link.iter().filter_map(|(link_id, entry)| Some((*link_id, entry.id()?))).collect()
    }

    /// Returns the preferred address of each member.
    pub fn preferred_addresses(&self) -> BTreeSet<&str> {
        self.nodes().map(KnownNode::preferred_address).collect()
    }

    /// Returns the link to the member with this node id.
    pub fn link_for_node(&self, id: NodeId) -> Option<LinkId> {
        let (link_id, _) = self.by_link.iter().find(|(_, entry)| entry.id() == Some(id))?;
        Some(*link_id)
    }

    /// Returns the links that an operator means by `target`, which is a node id, a preferred
    /// address or a seed address. Fallback addresses do not match, as they may be out of date.
    pub fn links_for_target(&self, target: &str) -> Vec<LinkId> {
        let target_id = parse_id(target);

        self.links_where(|entry| {
            let has_id = target_id == Some(entry.id_to_forget());
            let has_address = is_same_address(entry.preferred_address(), target);
            let has_seed = entry.seed_address().is_some_and(|seed| is_same_address(seed, target));
            has_id || has_address || has_seed
        })
    }

    /// Returns the links whose entries match `predicate`.
    pub fn links_where(&self, predicate: impl Fn(&ListEntry) -> bool) -> Vec<LinkId> {
        let matching = self.by_link.iter().filter(|(_, entry)| predicate(entry));
        matching.map(|(link_id, _)| *link_id).collect()
    }

    /// Returns all addresses and the id of the first entry that matches `target`.
    pub(in crate::peers) fn names_of(&self, target: &str) -> Result<Vec<String>> {
        let links = self.links_for_target(target);
        let Some(link_id) = links.first() else { return Err(self.no_such_peer_error(target)) };

        let entry = &self.by_link[link_id];
        let mut names = entry.addresses().to_vec();
        names.extend(entry.id().map(format_id));
        Ok(names)
    }

    /// Returns the error for a command whose target matches no entry.
    pub(super) fn no_such_peer_error(&self, target: &str) -> Error {
        let problem = format!("no peer has the address or id '{}'", redact_address(target));
        let addresses: Vec<&str> =
            self.by_link.values().map(ListEntry::preferred_address).collect();
        no_such_member_error(&problem, &addresses)
    }
}

/// Adding and removing members.
impl MemberList {
    /// Adds the node `id` as a member, or records an address for it if it already is one. Fails if
    /// the node is banned or has left, or if the list is full.
    pub fn upsert(
        &mut self,
        id: NodeId,
        address: &str,
        is_durable: bool,
        source: AddressSource,
    ) -> Result<()> {
        self.check_ban(id)?;
        self.clear_identity_mismatch(id, address);

        let Some(node) = self.node_mut(id) else {
            // Tombstones may have been dropped without this node since it left.
            if self.has_said_goodbye(id) {
                return Err(Error::refused(format!("node {id:016x} has said that it is stopping")));
            }
            return self.add_member(KnownNode::new(id, address, is_durable));
        };

        let is_firsthand = source == AddressSource::Firsthand;
        if is_firsthand {
            node.is_durable = is_durable;
            node.is_replaced = false;
        }

        let has_moved = is_firsthand && node.preferred_address() != address;
        if has_moved {
            node.addresses = vec![address.into()];
            node.earlier_seed_address = None;
            if let Some(seed) = node.split_off_seed() {
                self.add(ListEntry::probe(&seed));
            }
        } else if node.addresses.len() < ADDRESSES_MAX {
            node.add_address(address);
        }
        Ok(())
    }

    /// Records that the in-memory member `id` is stopping. It stays a member for now.
    pub(crate) fn record_goodbye(&mut self, id: NodeId) {
        if self.departed.len() >= self.members_max {
            self.departed.pop_front();
        }
        self.departed.push_back(id);
    }

    /// Removes a member without banning it. If it was reached through a seed, the link stays and
    /// accepts whichever node responds there next.
    pub fn remove_member(&mut self, link_id: LinkId) {
        if let Some(removed) = self.by_link.remove(&link_id)
            && let Some(seed) = removed.seed_address()
        {
            self.by_link.insert(link_id, ListEntry::vacated_seed(seed));
        }
    }

    /// Adds a node that is not a member yet. Fails if it needs a new link, and the list is full.
    fn add_member(&mut self, mut node: KnownNode) -> Result<()> {
        // If a seed or probe has the node's address, the node takes over that link.
        for entry in self.by_link.values_mut() {
            if entry.id().is_none() && entry.is_at(node.preferred_address()) {
                node.seed_address = entry.seed_address().map(String::from);
                // A probe that has found nodes has had a reply from this address, so a bootstrap
                // need not wait for another one.
                node.has_responded =
                    matches!(entry, ListEntry::Probe { has_found_nodes: true, .. });
                *entry = ListEntry::Node(node);
                return Ok(());
            }
        }

        let is_full = self.by_link.len() >= self.members_max;
        if is_full && !self.evict_replaced_member() {
            return Err(Error::refused(format!(
                "this node already has the maximum of {} peers; run PEER FORGET for those that are \
                 gone for good",
                self.members_max
            )));
        }

        self.add(ListEntry::Node(node));
        Ok(())
    }

    /// Adds an entry under a new link id.
    pub(in crate::peers) fn add(&mut self, entry: ListEntry) {
        self.by_link.insert(self.next_link_id, entry);
        self.next_link_id.0 += 1;
    }
}

#[cfg(test)]
mod tests;
