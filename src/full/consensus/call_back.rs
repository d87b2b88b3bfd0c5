//! Which peers a node calls back (see `server::call_back`). You can skip this file at first.
//!
//! A leader calls the followers that cannot dial it. Such a follower works again, so its `PEERS`
//! says `live`, and nothing would remind the operator of the blocked port. The follower therefore
//! counts the leader as *undialable*, until a call of its own gets through.

use std::collections::{BTreeMap, BTreeSet};
use std::net::TcpStream;
use std::sync::{Arc, Mutex};

use super::driver::Driver;
use super::links::Links;
use crate::base::locks::lock;
use crate::base::types::NodeId;
use crate::peers::link::status::PeerHandle;

/// A working link sends a heartbeat every five seconds, and a tick takes at least one.
const SILENT_TICKS_MAX: u64 = 6;

/// The peers that have called while this node's link to them was down.
#[derive(Default)]
pub(super) struct CallBacks {
    undialable: Mutex<BTreeSet<NodeId>>,
}

impl CallBacks {
    /// Counts a tick, and returns the peers that this node should call, with their addresses.
    pub(super) fn tick(&self, driver: &Driver, links: &Links) -> BTreeMap<NodeId, String> {
        // A firewall that drops packets closes no connection, so an open one proves nothing.
        let heard = links.inbound().tick_silence(SILENT_TICKS_MAX);

        let mut due: BTreeMap<NodeId, String> = BTreeMap::new();
        for link in links.handles() {
            let Some(id) = link.connected_id() else { continue };
            let is_follower = driver.inspect_replica(|replica| replica.is_recently_active(id));
            let is_silent_follower = is_follower && !heard.contains(&id);

            if is_silent_follower || lock(&self.undialable).contains(&id) {
                due.insert(id, link.address());
            }
        }
        due
    }

    /// Offers `socket` to the link to `caller`, a member at one of `addresses`, unless it works.
    pub(super) fn accept(
        &self,
        caller: NodeId,
        link: &PeerHandle,
        socket: &Arc<TcpStream>,
        addresses: Vec<String>,
    ) {
        if link.connected_id().is_none() {
            lock(&self.undialable).insert(caller);
            link.offer(socket, addresses);
        }
    }

    /// Records that a call has reached `peer`. The link keeps its connection, because closing it
    /// would leave the outcome of forwarded writes unknown.
    pub(super) fn mark_dialable(&self, peer: NodeId) {
        lock(&self.undialable).remove(&peer);
    }

    /// Counts only connected peers, because any other one may simply have stopped.
    pub(super) fn count_undialable(&self, links: &Links) -> usize {
        let connected = links.connected_ids();
        lock(&self.undialable).intersection(&connected).count()
    }
}
