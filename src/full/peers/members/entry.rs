//! One entry of the [member list](super::list), and the form in which a member is saved.
//!
//! A link exists before anyone has responded to it, and may outlive the node that did. So an entry
//! is one of three kinds, and changes its kind as this node learns more:
//!
//! | from | to | when |
//! |---|---|---|
//! | seed or probe | node | A node responds at the address, or is known to be there. |
//! | seed | probe | The address is this node's, is a name for several nodes, or is banned. |
//! | node | seed | The member is dropped without a ban, and was found through a seed. |
//!
//! If a member that was found through a seed moves or is banned, the seed gets a new entry, as a
//! probe.

use std::slice;

use crate::base::addresses::localhost_port;
use crate::base::hasher::value_hash;
use crate::base::types::{NodeId, RunId, Timestamp};
use crate::peers::messages::hello::Standing;

/// The far end of one link: a member of the cluster, or a `--peer` address at which whichever node
/// responds is accepted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ListEntry {
    /// An address at which a node is expected, but has not responded yet.
    Seed {
        /// The `--peer` address.
        address: String,
        /// Whether that node may have old data, and so may need this node's tombstones. False once
        /// the member that was at this address is known to be gone.
        may_have_data: bool,
    },
    /// An address that is still dialed, although no particular node is expected there.
    Probe {
        /// The `--peer` address.
        address: String,
        /// Whether the address is a name for several nodes, and one of them has responded. More of
        /// them may be waiting to be found.
        has_found_nodes: bool,
    },
    /// A member. Only the node with its id is accepted at its addresses.
    Node(KnownNode),
}

/// A member of the cluster: a node whose id is known.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KnownNode {
    /// The node's id.
    pub id: NodeId,
    /// The addresses to dial, with the preferred one first. Never empty.
    pub addresses: Vec<String>,
    /// The seed of this run that leads to this node.
    pub seed_address: Option<String>,
    /// The seed that led to this node in an earlier run. A `--peer` counts only while it is on the
    /// command line, so no other node is accepted there.
    pub earlier_seed_address: Option<String>,
    /// Whether the node has a data directory, and so may return with old data after any absence.
    pub is_durable: bool,
    /// Whether a different node has responded at the preferred address.
    pub is_replaced: bool,
    /// The run of a node with a data directory that has said goodbye, until a later one is heard.
    pub stopped_run_id: Option<RunId>,
    /// Whether the node has replied to a HELLO from this process.
    pub has_responded: bool,
    /// Whether the node was a member before this process started.
    pub is_restored: bool,
    /// The newest timestamp that the node had at its last handshake with this process.
    pub last_timestamp: Timestamp,
    /// What the node has last said about its data, or `None` if this process has not heard it.
    pub standing: Option<Standing>,
}

/// The part of a [`KnownNode`] that survives a restart. The other fields change often, and each
/// change would otherwise cause a write to disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SavedMember {
    /// The node's id.
    pub id: NodeId,
    /// The preferred address.
    pub address: String,
    /// See [`KnownNode::is_durable`].
    pub is_durable: bool,
    /// Whether there is a [`KnownNode::stopped_run_id`].
    pub has_stopped: bool,
    /// See [`KnownNode::seed_address`].
    pub seed_address: Option<String>,
}

impl ListEntry {
    /// Creates the entry for a `--peer` address at which no node has responded yet.
    pub(in crate::peers) fn seed(address: &str) -> Self {
        ListEntry::Seed { address: address.into(), may_have_data: true }
    }

    /// Creates the entry for a seed whose node is gone. A new node is expected there, but it cannot
    /// have old data.
    pub(in crate::peers) fn vacated_seed(address: &str) -> Self {
        ListEntry::Seed { address: address.into(), may_have_data: false }
    }

    /// Creates the entry for a seed at which no node is expected any more.
    pub(in crate::peers) fn probe(address: &str) -> Self {
        ListEntry::Probe { address: address.into(), has_found_nodes: false }
    }

    /// Returns the id of the node, or `None` for a seed or probe.
    pub fn id(&self) -> Option<NodeId> {
        match self {
            ListEntry::Seed { .. } | ListEntry::Probe { .. } => None,
            ListEntry::Node(node) => Some(node.id),
        }
    }

    /// Returns the id that `PEER FORGET` bans. For a seed or probe, that is a hash of its address.
    /// Such a ban spreads like any other, but cannot hit a node that has started there meanwhile.
    pub(crate) fn id_to_forget(&self) -> NodeId {
        let address = self.preferred_address();
        self.id().unwrap_or(value_hash(localhost_port(address).unwrap_or(address).as_bytes()))
    }

    /// Returns whether this is a [`ListEntry::Probe`].
    pub fn is_probe(&self) -> bool {
        matches!(self, ListEntry::Probe { .. })
    }

    /// Returns the addresses to dial, with the preferred one first. There is at least one.
    pub fn addresses(&self) -> &[String] {
        match self {
            ListEntry::Seed { address, .. } | ListEntry::Probe { address, .. } => {
                slice::from_ref(address)
            }
            ListEntry::Node(node) => &node.addresses,
        }
    }

    /// Returns the address that is dialed first.
    pub fn preferred_address(&self) -> &str {
        &self.addresses()[0]
    }

    /// Returns the `--peer` address from which this entry stems, if any.
    pub fn seed_address(&self) -> Option<&str> {
        match self {
            ListEntry::Seed { address, .. } | ListEntry::Probe { address, .. } => Some(address),
            ListEntry::Node(node) => node.seed_address.as_deref(),
        }
    }

    /// Returns whether `address` is one of this entry's addresses.
    pub fn is_at(&self, address: &str) -> bool {
        self.addresses().iter().any(|known| known == address)
    }
}

impl KnownNode {
    /// Creates a member that has not replied to this process yet.
    pub(in crate::peers) fn new(id: NodeId, address: &str, is_durable: bool) -> Self {
        KnownNode {
            id,
            addresses: vec![address.into()],
            seed_address: None,
            earlier_seed_address: None,
            is_durable,
            is_replaced: false,
            stopped_run_id: None,
            has_responded: false,
            is_restored: false,
            last_timestamp: 0,
            standing: None,
        }
    }

    /// Recreates a member after a restart. Its seed address becomes a fallback.
    pub(in crate::peers) fn from_saved(saved: &SavedMember) -> Self {
        let mut node = KnownNode::new(saved.id, &saved.address, saved.is_durable);
        node.is_restored = true;
        // No run has this id, so the next handshake clears it.
        node.stopped_run_id = saved.has_stopped.then_some(RunId::MAX);
        if let Some(seed) = &saved.seed_address {
            node.earlier_seed_address = Some(seed.clone());
            node.add_address(seed);
        }
        node
    }

    /// Returns the part of this member that is saved.
    pub(in crate::peers) fn to_saved(&self) -> SavedMember {
        SavedMember {
            id: self.id,
            address: self.preferred_address().into(),
            is_durable: self.is_durable,
            has_stopped: self.stopped_run_id.is_some(),
            seed_address: self.seed_address.clone().or(self.earlier_seed_address.clone()),
        }
    }

    /// Returns the address that is dialed first, and that is passed on to other members.
    pub fn preferred_address(&self) -> &str {
        &self.addresses[0]
    }

    /// Returns whether the node has said that it is complete, or has not been heard yet.
    pub(crate) fn may_be_complete(&self) -> bool {
        matches!(self.standing, None | Some(Standing::Complete))
    }

    /// Adds an address to try after the others, unless it is already known.
    pub(in crate::peers) fn add_address(&mut self, address: &str) {
        if !self.addresses.iter().any(|known| known == address) {
            self.addresses.push(address.into());
        }
    }

    /// Removes and returns the seed address, unless it is the preferred address.
    ///
    /// The caller gives the seed an entry of its own, because it may no longer lead to this member.
    /// If it still does, the two entries are merged again after the next handshake there.
    pub(in crate::peers) fn split_off_seed(&mut self) -> Option<String> {
        let seed = self.seed_address.take_if(|seed| *seed != self.addresses[0])?;
        self.addresses.retain(|address| *address != seed);
        Some(seed)
    }
}
