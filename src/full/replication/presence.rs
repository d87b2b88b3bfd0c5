//! What it means that another node is absent.
//!
//! Node A cannot reach B. May A say that a key is missing, call an export complete, or drop a
//! tombstone? No timeout can tell a dead node from a paused one, so A goes on without B only on
//! evidence that nothing runs there. [`Peer::presence`] sums up that evidence, and each of these
//! decisions starts from it:
//!
//! | decision | where |
//! |---|---|
//! | Does an empty node still wait for B? | [`super::readiness::founding`] |
//! | Could an export or a [flush](super::flush) miss keys that B has? | [`Unseen`] |
//! | Is B still a member, for which tombstones are kept? | [`super::maintenance`] |
//! | May a message suggest `PEER FORGET` for B? | [`Peer::id_to_suggest`] |
//!
//! "Absent nodes" in the manual has the answers for each kind of absence.
//!
//! # What is left out
//!
//! A silent member is never removed automatically. It may only be cut off, and a ban would strand
//! the writes that it acknowledges meanwhile. Only a person can know that a machine is gone.

use std::fmt;
use std::sync::{Arc, MutexGuard};

use super::cluster::{Cluster, LinksById};
use super::link::handle::LinkHandle;
use crate::base::locks::lock;
use crate::base::reason::Cause;
use crate::base::types::NodeId;
use crate::peers::identity::{Incarnation, LinkId};
use crate::peers::link::status::PeerState;
use crate::peers::members::entry::ListEntry;
use crate::peers::members::list::MemberList;

/// For how long a link without a connection counts as reconnecting. Healthy nodes hang up too, for
/// example after each `PEER FORGET`, and a link dials again within a second.
const RECONNECT_MS: u64 = 3_000;

/// The member list, locked, with the connections in both directions.
pub(super) struct Roster<'a> {
    pub(super) members: MutexGuard<'a, MemberList>,
    pub(super) links: Arc<LinksById>,
    /// The nodes that are connected to this one.
    pub(super) senders: Vec<Incarnation>,
    pub(super) uptime_ms: u64,
}

impl<'a> Roster<'a> {
    /// Locks the member list of `cluster`, and takes a snapshot of its connections.
    pub(super) fn lock(cluster: &'a Cluster) -> Self {
        Roster {
            members: lock(cluster.members()),
            links: cluster.links(),
            senders: cluster.inbound().incarnations(),
            uptime_ms: cluster.host().uptime_ms(),
        }
    }

    pub(super) fn peers(&self) -> impl Iterator<Item = Peer<'_>> {
        self.members.by_link.iter().map(|(&link_id, entry)| {
            let link = self.links.get(&link_id).map(Arc::as_ref);
            Peer { link_id, entry, link, roster: self }
        })
    }

    pub(super) fn is_sending(&self, id: NodeId) -> bool {
        self.senders.iter().any(|sender| sender.node_id == id)
    }
}

/// One member or seed. It is displayed as its address, followed by the id for `PEER FORGET` if that
/// may be suggested.
#[derive(Clone, Copy)]
pub(super) struct Peer<'a> {
    pub(super) link_id: LinkId,
    pub(super) entry: &'a ListEntry,
    /// `None` until the link is created, just after its entry. If its worker cannot be started, it
    /// is `None` again until the maintenance thread succeeds ([`Cluster::discard_link`]).
    pub(super) link: Option<&'a LinkHandle>,
    roster: &'a Roster<'a>,
}

/// What this node knows about the node behind one entry of its member list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Presence {
    /// The link has completed its handshake.
    Connected,
    /// The link is new, or has only just lost its connection.
    Reconnecting,
    /// The link cannot connect, but the port is not closed. The node may be paused or cut off, or
    /// one of the two nodes may refuse the other.
    Silent,
    /// The port is closed, or an in-memory node has said goodbye, which ends its id for good.
    Stopped,
    /// Another node has answered at the address of this member.
    Replaced,
    /// A seed on this machine has never answered and its port is closed, but another seed has
    /// answered. Most likely, the user has started only some nodes of a new cluster.
    Unstarted,
}

impl Peer<'_> {
    pub(super) fn presence(&self) -> Presence {
        let Roster { members, uptime_ms, .. } = self.roster;
        let entry = self.entry;
        let Some(link) = self.link else { return Presence::Reconnecting };
        let is_port_closed = link.peer.is_port_closed();

        // An empty node that has found none of its seeds is usually a replacement, and the seeds
        // have its data. Any other member does not count, because it may be just as lost.
        let has_found_a_seed = || members.nodes().any(|node| node.seed_address.is_some());

        match entry {
            ListEntry::Node(node) if members.has_said_goodbye(node.id) => Presence::Stopped,
            _ if link.peer.connected_id().is_some() => Presence::Connected,
            ListEntry::Node(node) if node.is_replaced => Presence::Replaced,
            _ if !is_port_closed && link.status().away_ms(*uptime_ms) < RECONNECT_MS => {
                Presence::Reconnecting
            }
            _ if !is_port_closed => Presence::Silent,
            _ if members.is_unheard_local_seed(entry) && has_found_a_seed() => Presence::Unstarted,
            _ => Presence::Stopped,
        }
    }

    /// Returns the id for which a message may suggest `PEER FORGET`.
    ///
    /// People and scripts follow such advice, so it must not name a member that seems to be
    /// running. A seed's id is always safe, because it bans no node.
    pub(super) fn id_to_suggest(&self) -> Option<NodeId> {
        let is_reachable = matches!(self.presence(), Presence::Connected | Presence::Reconnecting);
        let seems_to_run = |id| is_reachable || self.roster.is_sending(id);
        (!self.entry.id().is_some_and(seems_to_run)).then(|| self.entry.id_to_forget())
    }

    /// Returns the advice of both the log and a refused write, if this member holds tombstones.
    pub(super) fn tombstone_advice(&self) -> Option<String> {
        let id = self.id_to_suggest()?;
        Some(format!(
            "node {id:016x}, last seen at {}, is absent, and holds back the tombstones of deleted \
             keys. Start or reconnect it. If it is gone for good, run PEER FORGET {id:016x}",
            self.entry.preferred_address()
        ))
    }
}

impl fmt::Display for Peer<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        let address = self.entry.preferred_address();
        match self.id_to_suggest() {
            Some(id) => write!(formatter, "{address} (id {id:016x})"),
            None => formatter.write_str(address),
        }
    }
}

/// What an absent node may have that this node has not seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unseen {
    /// Writes that a member is accepting now. That fails an export, `--delete-prefix` and a flush.
    NewWrites,
    /// The cluster's data, at an unstarted seed. That fails an export and `--delete-prefix`.
    AllData,
    /// Writes that a stopped member accepted out of this node's reach. That fails only an export,
    /// so that a user can always reset a store of which some nodes are stopped.
    EarlierWrites,
}

impl Unseen {
    /// Returns what `other` may have, or `None` if this node can go on without it. `has_copy` says
    /// whether this node has more than what was written since it founded a cluster.
    pub(super) fn at(other: Peer, has_copy: bool) -> Option<Self> {
        let peer = &other.link?.peer;
        let presence = other.presence();
        let ListEntry::Node(node) = other.entry else {
            // This node may have founded its cluster while a seed was unstarted. That seed may
            // still have all the data after the other founders have left.
            let members = &other.roster.members;
            let is_unheard = presence != Presence::Connected
                && members.is_unheard_local_seed(other.entry)
                && !members.is_forgotten(other.entry);
            return (is_unheard && !has_copy).then_some(Self::AllData);
        };
        let has_saved_goodbye = node.stopped_run_id.is_some();

        // A member whose disk has failed refuses the link, but it refuses its own clients too.
        let accepts_no_writes = matches!(peer.state(), PeerState::Connecting(Some(reason))
            if matches!(reason.cause(), Cause::PeerFailure | Cause::FullDisk));

        match presence {
            Presence::Connected | Presence::Replaced | Presence::Unstarted => None,
            Presence::Reconnecting | Presence::Silent if accepts_no_writes => None,
            // Without a closed port, nothing shows that it has stayed down since its goodbye.
            Presence::Reconnecting | Presence::Silent if has_saved_goodbye => {
                Some(Self::EarlierWrites)
            }
            Presence::Reconnecting | Presence::Silent => Some(Self::NewWrites),
            // An in-memory member's writes have ended with its process.
            Presence::Stopped if !node.is_durable => None,
            Presence::Stopped if has_saved_goodbye || peer.has_seen_stop() => None,
            Presence::Stopped => Some(Self::EarlierWrites),
        }
    }
}

/// Names those of the `absent` nodes that may have one of these `kinds` of data.
pub(super) fn nodes_with(absent: &[(Unseen, String)], kinds: &[Unseen]) -> Vec<String> {
    let matching = absent.iter().filter(|(unseen, _)| kinds.contains(unseen));
    matching.map(|(_, name)| name.clone()).collect()
}
