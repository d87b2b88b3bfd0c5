//! The state that handshakes and links share with the replication mode.
//!
//! Node B dials A. The thread of that connection looks B up in A's member list, and registers the
//! connection. A's link to B then reads B's address from the same list. Both modes need this state
//! in the same form, so each owns one [`PeerTable`], and lends it to this module. A function that
//! takes only the table never calls into the mode.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use super::faults::silent_cuts::SilentCuts;
use super::identity::LinkId;
use super::link::inbound::InboundTable;
use super::link::protocol::Target;
use super::link::status::PeerHandle;
use super::members::list::MemberList;
use crate::base::clock::ClusterClock;
use crate::base::locks::lock;

/// Who this node and its peers are, and the connections between them.
pub struct PeerTable {
    /// This node's identity, its seeds, its members and its bans.
    pub members: Mutex<MemberList>,
    /// This node's links, one for each entry of the member list. Eventual mode stores more about
    /// each link, so it copies these from its own list.
    pub(crate) links: Mutex<BTreeMap<LinkId, Arc<PeerHandle>>>,
    /// The connections that peers have opened to this node.
    pub inbound: InboundTable,
    /// The peers whose messages fault injection holds up, in both directions.
    pub(crate) silent_cuts: SilentCuts,
    /// The cluster time, for which the links collect the peers' clocks.
    pub clock: Arc<ClusterClock>,
}

impl PeerTable {
    /// Creates a table without connections.
    pub fn new(members: MemberList, clock: Arc<ClusterClock>) -> Self {
        PeerTable {
            members: Mutex::new(members),
            links: Mutex::default(),
            inbound: InboundTable::default(),
            silent_cuts: SilentCuts::default(),
            clock,
        }
    }

    /// Returns all links, whether or not they are connected.
    pub(crate) fn handles(&self) -> Vec<Arc<PeerHandle>> {
        lock(&self.links).values().cloned().collect()
    }

    /// Returns the addresses that the member list has for a link, or why it must not dial.
    pub fn member_target(&self, link_id: LinkId) -> Target {
        let members = lock(&self.members);
        let Some(entry) = members.by_link.get(&link_id) else { return Target::Removed };

        let addresses = entry.addresses();
        if addresses.iter().any(|address| members.is_partitioned(entry.id(), address)) {
            return Target::Partitioned;
        }
        Target::Addresses(addresses.to_vec())
    }

    /// Returns the address that other nodes should dial, or an empty string if there is none.
    pub fn advertised_address(&self) -> String {
        lock(&self.members).identity.address.clone().unwrap_or_default()
    }
}
