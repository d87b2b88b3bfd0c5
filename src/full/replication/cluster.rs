//! The other nodes, as this node sees them: the members, and the connections in both directions.
//!
//! [`Cluster`] owns the member list, one [`LinkHandle`] for each of its entries, the feed that
//! fills the links' channels, and the connections that peers have opened. From the first
//! [`Cluster::update_links`] on, it guarantees that a link is subscribed to the feed before any
//! writer learns that the link's member exists. Every other part reads the cluster, and the manager
//! calls [`Cluster::update_links`] after each change of the member list. Its locks are `members`
//! and `links` ([lock order](crate::node#lock-order)).
//!
//! When node C joins, node A needs a link to C: a change queue, and a worker thread that drains it.
//! When an operator runs `PEER FORGET` for C, that thread must end. The cluster only works out
//! which links are new and which are obsolete. Its caller starts and interrupts the threads.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, RwLock};

use super::changes::{ChangeFeed, ChangeOffset, ChangeQueue};
use super::host::Host;
use super::link::handle::LinkHandle;
use super::waiters::PeerWaiters;
use crate::base::locks::{lock, unpoisoned};
use crate::base::types::{NodeId, RunId};
use crate::peers::identity::LinkId;
use crate::peers::link::inbound::InboundTable;
use crate::peers::link::status::PeerHandle;
use crate::peers::members::entry::ListEntry;
use crate::peers::members::list::MemberList;
use crate::peers::table::PeerTable;

/// One link for each entry of the member list.
pub(super) type LinksById = BTreeMap<LinkId, Arc<LinkHandle>>;

/// A link that has been created, but has no worker yet.
pub(super) struct NewLink {
    pub(super) handle: Arc<LinkHandle>,
    pub(super) queue: ChangeQueue,
}

/// What the caller of [`Cluster::update_links`] has to do about the workers.
pub(super) struct WorkerChanges {
    pub(super) to_interrupt: Vec<Arc<LinkHandle>>,
    pub(super) to_start: Vec<NewLink>,
}

/// The members of this node's cluster, and the connections to and from them.
pub struct Cluster {
    table: PeerTable,
    /// Caches whether the member list has any node that may write, because every write checks this.
    has_members: AtomicBool,
    /// The map is copied on write, so a reader holds the lock only to clone the `Arc`.
    links: RwLock<Arc<LinksById>>,
    /// Whether a link has ever been discarded, because its thread could not be started.
    has_discarded_link: AtomicBool,
    changes: ChangeFeed,
    waiters: PeerWaiters,
    host: Arc<dyn Host>,
}

impl Cluster {
    /// Creates a cluster that has no links until the first [`Self::update_links`].
    pub(super) fn new(members: MemberList, changes: ChangeFeed, host: Arc<dyn Host>) -> Self {
        Cluster {
            has_members: AtomicBool::new(!members.is_alone()),
            table: PeerTable::new(members, Arc::clone(host.clock())),
            links: RwLock::default(),
            has_discarded_link: AtomicBool::new(false),
            changes,
            waiters: PeerWaiters::default(),
            host,
        }
    }

    /// Returns the member list. The handshake in [`crate::peers`] changes the list too, which is
    /// why its lock is not hidden.
    pub(super) fn members(&self) -> &Mutex<MemberList> {
        &self.table.members
    }

    pub(super) fn table(&self) -> &PeerTable {
        &self.table
    }

    /// Returns the machine that this node runs on.
    #[inline]
    pub(super) fn host(&self) -> &dyn Host {
        &*self.host
    }

    /// Returns the id of this process. Locks the member list.
    pub(super) fn own_run_id(&self) -> RunId {
        lock(&self.table.members).identity.run_id
    }

    /// Returns whether another node may write too. If so, read-modify-writes are unsafe.
    #[inline]
    pub(super) fn has_members(&self) -> bool {
        self.has_members.load(Ordering::SeqCst)
    }

    /// Returns a snapshot of the links.
    pub(super) fn links(&self) -> Arc<LinksById> {
        unpoisoned(self.links.read()).clone()
    }

    /// Returns the link to the member with this node id.
    pub(super) fn link_to(&self, node_id: NodeId) -> Option<Arc<LinkHandle>> {
        let link_id = lock(&self.table.members).link_for_node(node_id)?;
        self.links().get(&link_id).cloned()
    }

    /// Returns the feed that carries the keys which clients have written here to every link.
    #[inline]
    pub fn changes(&self) -> &ChangeFeed {
        &self.changes
    }

    /// Returns the connections that peers have opened to this node.
    pub(super) fn inbound(&self) -> &InboundTable {
        &self.table.inbound
    }

    /// Returns the threads that wait for news from the peers.
    pub(super) fn waiters(&self) -> &PeerWaiters {
        &self.waiters
    }

    /// Returns the links whose peers have all of this node's writes before `offset`.
    pub fn links_acked_up_to(&self, offset: ChangeOffset) -> Vec<LinkId> {
        let mut link_ids = Vec::new();
        for (link_id, link) in self.links().iter() {
            if link.has_acked(offset) {
                link_ids.push(*link_id);
            }
        }
        link_ids
    }

    /// Asks every link for an anti-entropy round soon.
    pub(super) fn request_rounds(&self) {
        for link in self.links().values() {
            link.request_round();
        }
    }

    /// Creates a link to each member that has none, and removes the links to former members.
    ///
    /// If there are members, this calls `prepare_for_members` before [`Self::has_members`] says so.
    /// The member list is locked during that call.
    pub(super) fn update_links(&self, prepare_for_members: impl FnOnce()) -> WorkerChanges {
        // Lock order: members, then links.
        let members = lock(&self.table.members);
        let mut links = unpoisoned(self.links.write());

        let mut to_interrupt = Vec::new();
        for link in links.values() {
            if is_obsolete(&link.peer, &members) {
                to_interrupt.push(Arc::clone(link));
            }
        }
        let to_start = self.match_links_to_members(Arc::make_mut(&mut links), &members);
        self.copy_links_to_table(&links);

        // Publish whether there are members while `members` is still locked, so that a slower
        // thread cannot overwrite a newer result.
        let has_members = !members.is_alone();
        self.host.clock().set_members(&members.preferred_addresses());
        if has_members {
            prepare_for_members();
        }
        self.has_members.store(has_members, Ordering::SeqCst);

        WorkerChanges { to_interrupt, to_start }
    }

    /// Removes the links of former members from `links`, and adds and returns the missing ones.
    fn match_links_to_members(&self, links: &mut LinksById, members: &MemberList) -> Vec<NewLink> {
        links.retain(|link_id, _| members.by_link.contains_key(link_id));

        let mut new_links = Vec::new();
        for (link_id, entry) in &members.by_link {
            if links.contains_key(link_id) {
                continue;
            }

            let peer = PeerHandle::new(*link_id, entry.preferred_address());
            let queue = self.changes.subscribe();
            let handle = Arc::new(LinkHandle::new(peer, &queue, self.host.uptime_ms()));

            links.insert(*link_id, Arc::clone(&handle));
            new_links.push(NewLink { handle, queue });
        }
        new_links
    }

    /// Removes a link whose worker could not be started. The next [`Self::update_links`] creates
    /// the link again.
    pub(super) fn discard_link(&self, link_id: LinkId) {
        self.has_discarded_link.store(true, Ordering::SeqCst);

        let mut links = unpoisoned(self.links.write());
        Arc::make_mut(&mut links).remove(&link_id);
        self.copy_links_to_table(&links);
    }

    /// Gives the table the part of each link that handshakes need. The caller holds the write lock
    /// on `links`, so an older list cannot overwrite a newer one.
    fn copy_links_to_table(&self, links: &LinksById) {
        let handles = links.iter().map(|(link_id, link)| (*link_id, Arc::clone(&link.peer)));
        *lock(&self.table.links) = handles.collect();
    }

    /// Returns whether [`Self::discard_link`] has ever been called.
    pub(super) fn has_discarded_link(&self) -> bool {
        self.has_discarded_link.load(Ordering::SeqCst)
    }
}

/// Returns whether the link's member is gone, or the link is connected to a node that is no longer
/// that member. The latter happens when a node is forgotten but its address remains a seed.
fn is_obsolete(peer: &PeerHandle, members: &MemberList) -> bool {
    let Some(entry) = members.by_link.get(&peer.link_id) else { return true };

    match peer.connected_id() {
        Some(connected_id) => entry.id() != Some(connected_id),
        None => false,
    }
}

/// Returns whether a node with old data may be behind a seed that has never responded. The address
/// of an in-memory member that is gone does not count, because its data is gone too.
pub(super) fn has_silent_seed(members: &MemberList) -> bool {
    let mut entries = members.by_link.values();
    entries.any(|entry| matches!(entry, ListEntry::Seed { may_have_data: true, .. }))
}
