//! [`Links`] owns this node's connections to its peers, and the member list with their addresses.
//! It keeps one link open to each other member. The thread `raft` brings it up to date, handshakes
//! record addresses in it, and any thread may wake a link. It knows nothing of the replica. The
//! member list and the table of links each have a mutex, and neither may be locked while the
//! replica's lock is held.
//!
//! A new node knows only its seeds, so it starts with a link to each of those. Once the log lists
//! it as a member, the log decides: when an entry adds node D, every node that receives the entry
//! starts a link to D, and when an entry removes D, those links end.

use std::collections::BTreeSet;
use std::collections::btree_map::Entry;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use log::warn;

use crate::base::clock;
use crate::base::locks::lock;
use crate::base::reason::Cause;
use crate::base::types::NodeId;
use crate::config::{Configuration, MEMBERS_MAX};
use crate::peers::identity::{Identity, Incarnation, LinkId};
use crate::peers::link::inbound::InboundTable;
use crate::peers::link::status::{PeerHandle, PeerState};
use crate::peers::members::list::{AddressSource, MemberList, SavedMemberList};
use crate::peers::table::PeerTable;
use crate::raft::Membership;

/// The capacity of the member list. It leaves room beyond a full Raft membership, because the list
/// can also hold seeds, for example while this node is joining.
const MEMBER_LIST_ENTRIES_MAX: usize = 2 * MEMBERS_MAX;

/// The connections between this node and its peers.
pub(crate) struct Links {
    own_id: NodeId,
    /// Its member list has the seeds (`--peer`), and the addresses at which the other nodes were
    /// last seen. The Raft log has addresses too, but only a leader can update those.
    table: PeerTable,
    /// How many outbound connections were lost after a successful handshake.
    broken_count: AtomicU64,
}

/// Following the membership.
impl Links {
    /// Creates a member list with only the seeds. No link runs until [`Links::update`] is called.
    pub(super) fn new(configuration: &Configuration, incarnation: Incarnation) -> Self {
        let options = &configuration.replication;
        let is_durable = true;
        let member_list = MemberList::new(
            Identity::new(incarnation, &options.cluster, is_durable),
            &options.seeds,
            configuration.dial_policy(),
            &SavedMemberList::default(),
            MEMBER_LIST_ENTRIES_MAX,
        );

        Links {
            own_id: incarnation.node_id,
            table: PeerTable::new(member_list, Arc::clone(clock::global())),
            broken_count: AtomicU64::new(0),
        }
    }

    /// Starts and stops links to match `members`, the newest membership in the log. `committed` is
    /// the newest one that is committed. `start_link` spawns the thread of a link.
    ///
    /// `start_link` runs while the links are locked, so it must not change the replica.
    pub(super) fn update(
        &self,
        members: &Membership,
        committed: &Membership,
        start_link: impl Fn(LinkId) -> io::Result<Arc<PeerHandle>>,
    ) {
        self.sync_member_list(members, committed);
        let wanted: Vec<LinkId> = lock(&self.table.members).by_link.keys().copied().collect();

        let mut handles = lock(&self.table.links);
        handles.retain(|link_id, peer| {
            let is_wanted = wanted.contains(link_id);
            if is_wanted {
                return true;
            }

            // The link's thread will find that it is not in the member list, and exit. Let it
            // finish its exchange first, which may be a write for a leader that is removing itself.
            if peer.connected_id().is_some() {
                peer.wake();
            } else {
                peer.interrupt();
            }
            false
        });

        for link_id in wanted {
            let Entry::Vacant(slot) = handles.entry(link_id) else {
                continue;
            };
            match start_link(link_id) {
                Ok(peer) => {
                    slot.insert(peer);
                }
                Err(error) => warn!("cannot start a link; trying again: {error}"),
            }
        }
    }

    /// Copies the membership from the Raft log to the member list, and disconnects removed nodes.
    fn sync_member_list(&self, members: &Membership, committed: &Membership) {
        // A banned node can never connect again, so the ban has to wait until the removal is
        // committed.
        let mut member_list = lock(&self.table.members);
        member_list.bans.extend(&committed.removed);

        // Once this node is a member, it needs links only to the other members. But a node that is
        // alone keeps dialing its seeds, which may reveal that it belongs to another cluster.
        if members.nodes.contains_key(&self.own_id) {
            let is_alone = members.nodes.len() == 1;
            member_list.by_link.retain(|_, entry| match entry.id() {
                Some(id) => members.nodes.contains_key(&id),
                None => is_alone,
            });
        }

        for (&id, member) in &members.nodes {
            if id != self.own_id {
                // If the list refuses a member, the next call tries again.
                let is_durable = true;
                let source = AddressSource::Secondhand;
                let _ = member_list.upsert(id, &member.address, is_durable, source);
            }
        }
        self.table.clock.set_members(&member_list.preferred_addresses());
        drop(member_list);

        self.table.inbound.close(|peer| committed.removed.contains(&peer.hello.node_id));
    }
}

/// The links.
impl Links {
    /// Returns the link to a node, whether or not it is connected.
    pub(super) fn link_to(&self, id: NodeId) -> Option<Arc<PeerHandle>> {
        let link_id = lock(&self.table.members).link_for_node(id)?;
        lock(&self.table.links).get(&link_id).cloned()
    }

    /// Whether any link is connected to the node `id`.
    pub(super) fn is_connected(&self, id: NodeId) -> bool {
        lock(&self.table.links).values().any(|peer| peer.connected_id() == Some(id))
    }

    /// Returns the nodes to which a link is connected.
    pub(super) fn connected_ids(&self) -> BTreeSet<NodeId> {
        lock(&self.table.links).values().filter_map(|peer| peer.connected_id()).collect()
    }

    /// Returns the address of this node's only link, if no server accepts connections there.
    pub(super) fn only_address_if_closed(&self) -> Option<String> {
        let links = self.handles();
        let [link] = links.as_slice() else { return None };
        let PeerState::Connecting(Some(reason)) = link.state() else { return None };

        (reason.cause() == Cause::NotListening).then(|| link.address())
    }

    /// Whether fault injection on this node has cut any link, silently or with `PARTITION`.
    pub(super) fn has_partition(&self) -> bool {
        self.table.silent_cuts.has_any() || lock(&self.table.members).has_partition()
    }

    /// Returns the addresses of the peers that have cut this node off with `PARTITION`, in order.
    pub(super) fn partitioning_peers(&self) -> Vec<String> {
        let mut addresses = Vec::new();
        for link in self.handles() {
            // Ask the member list, because the link may be searching elsewhere at the moment.
            if link.state().is_refused_for(Cause::PartitionedByPeer)
                && let Some(entry) = lock(&self.table.members).by_link.get(&link.link_id)
                && let Some(address) = entry.addresses().first()
            {
                addresses.push(address.clone());
            }
        }
        addresses.sort();
        addresses
    }

    /// Wakes every link, so that it asks the replica whether there is something to send.
    pub(super) fn wake_all(&self) {
        for peer in lock(&self.table.links).values() {
            peer.wake();
        }
    }

    /// Returns all links, whether or not they are connected.
    pub(super) fn handles(&self) -> Vec<Arc<PeerHandle>> {
        self.table.handles()
    }

    /// Counts an outbound connection that was lost after a successful handshake.
    pub(super) fn note_broken(&self) {
        self.broken_count.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn broken_count(&self) -> u64 {
        self.broken_count.load(Ordering::Relaxed)
    }

    /// Adds a link that has no thread, because a test plays its part.
    #[cfg(test)]
    pub(super) fn insert(&self, handle: Arc<PeerHandle>) {
        lock(&self.table.links).insert(handle.link_id, handle);
    }

    #[cfg(test)]
    pub(super) fn remove(&self, link_id: LinkId) {
        lock(&self.table.links).remove(&link_id);
    }
}

/// Addresses and inbound connections.
impl Links {
    /// Returns the address that other nodes should dial, or an empty string before it is set.
    pub(super) fn advertised_address(&self) -> String {
        self.table.advertised_address()
    }

    pub(super) fn set_advertised_address(&self, address: String) {
        lock(&self.table.members).identity.address = Ok(address);
    }

    /// Returns the member list, on which the handshake of [`crate::peers`] works directly.
    pub(super) fn member_list(&self) -> &Mutex<MemberList> {
        &self.table.members
    }

    pub(super) fn table(&self) -> &PeerTable {
        &self.table
    }

    pub(super) fn inbound(&self) -> &InboundTable {
        &self.table.inbound
    }
}
