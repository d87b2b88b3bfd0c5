//! The state that handshakes and links share with the replication mode.
//!
//! Node B dials A. The thread of that connection looks B up in A's member list, and registers the
//! connection. A's link to B then reads B's address from the same list. Both modes need this state
//! in the same form, so each owns one [`PeerTable`], and lends it to this module.

use std::sync::Mutex;

use super::identity::LinkId;
use super::link::inbound::InboundTable;
use super::link::protocol::Target;
use super::members::list::MemberList;
use crate::base::locks::lock;

/// Who this node and its peers are, and which peers have connected to it.
pub struct PeerTable {
    /// This node's identity, its seeds, its members and its bans.
    pub members: Mutex<MemberList>,
    /// The connections that peers have opened to this node.
    pub inbound: InboundTable,
}

impl PeerTable {
    /// Creates a table without connections.
    pub fn new(members: MemberList) -> Self {
        PeerTable { members: Mutex::new(members), inbound: InboundTable::default() }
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
