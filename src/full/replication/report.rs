//! What replication reports to `PEERS`, `INFO`, `/metrics` and `/readyz`. This file only reads the
//! parts.

use std::sync::atomic::AtomicU64;

use log::{info, warn};

use super::ReplicationManager;
use super::presence::{Roster, Unseen};
use crate::base::locks::lock;
use crate::base::reason::Reason;
use crate::config::SeedSource;
use crate::peers::handshake::handler::PeerHandler;
use crate::peers::link::status::PeerStatus;

/// Counts of replication events since the process started.
#[derive(Debug, Default)]
pub struct Counters {
    /// Records received from peers and merged, including those that the store already had.
    pub records_merged: AtomicU64,
    /// Batches from peers that were refused because a timestamp was too far in the future.
    pub records_refused: AtomicU64,
    /// Live links that lost their connection.
    pub links_broken: AtomicU64,
    /// Anti-entropy rounds that this node's links have completed.
    pub syncs_finished: AtomicU64,
}

impl ReplicationManager {
    /// Returns the status of each peer, for `PEERS`.
    pub fn peers(&self) -> Vec<PeerStatus> {
        // This takes the stability lock, so it must come before `members` is locked.
        let blocking_gc = self.tombstones.links_blocking_gc();
        let links = self.cluster.links();
        let members = lock(self.cluster.members());
        let uptime_ms = self.cluster.host().uptime_ms();
        let clock = self.cluster.host().clock();

        let mut peers = Vec::new();
        for (link_id, link) in links.iter() {
            let Some(entry) = members.by_link.get(link_id) else { continue };
            if entry.is_probe() {
                continue;
            }

            let queued_keys = link.backlog(self.cluster.changes()).queued;
            let status = link.status();
            peers.push(PeerStatus {
                queued_keys,
                lag_ms: status
                    .oldest_unacked_ms
                    .map_or(0, |at_ms| clock.now_ms().saturating_sub(at_ms)),
                last_sync_ms: status.last_sync_ms.map(|at_ms| uptime_ms.saturating_sub(at_ms)),
                holds_tombstones: blocking_gc.contains(link_id),
                ..link.peer.status(entry.id(), clock)
            });
        }
        peers
    }

    /// Returns how many changes the links are missing because their queues overflowed. This is not
    /// a running total: a link's share returns to 0 when the link falls back to anti-entropy.
    pub fn queue_overflows(&self) -> u64 {
        let links = self.cluster.links();
        links.values().map(|link| link.backlog(self.cluster.changes()).evicted).sum()
    }

    /// Names the members and seeds that may have data which this node has not seen.
    pub(super) fn absent_nodes(&self) -> Vec<(Unseen, String)> {
        let has_copy = self.readiness.has_copy();
        let roster = Roster::lock(&self.cluster);
        let name_if_absent = |peer| Some((Unseen::at(peer, has_copy)?, format!("{peer}")));
        roster.peers().filter_map(name_if_absent).collect()
    }

    /// Returns whether a member that knew this address before the start may still dial it, and
    /// bring data. Having members does not rule that out: two seeds that restart empty together
    /// find each other, and found a cluster, before a third node has dialed either of them again.
    pub(super) fn awaits_former_peers(&self) -> bool {
        let may_have_lost_data = !self.saver.is_durable() || !self.readiness.has_copy();
        may_have_lost_data && self.readiness.is_discovering()
    }

    /// Says which peers hold back overdue tombstones, and what to do about it.
    pub(super) fn tombstone_advice(&self) -> String {
        let blocking_gc = self.tombstones.links_blocking_gc();
        let roster = Roster::lock(&self.cluster);

        let blocking = roster.peers().filter(|peer| blocking_gc.contains(&peer.link_id));
        let advice: Vec<String> = blocking.filter_map(|peer| peer.tombstone_advice()).collect();
        if advice.is_empty() {
            // The peers are running, but one may wait for a member that this node does not know.
            return "Run PEERS on every node, and look for a member that is not live".into();
        }
        advice.join(". ")
    }

    /// Returns the message for `/readyz` if this node can reach a peer, but no peer can reach it.
    ///
    /// Writes travel only from the node that dials to the node that is dialed. A node that
    /// advertises a wrong address can therefore send its own writes, but never receives any.
    pub(super) fn unreachable_reason(&self) -> Option<Reason> {
        let has_inbound = !self.cluster.inbound().incarnations().is_empty();
        let is_overdue = self.cluster.links().values().any(|link| link.status().cannot_dial_back());
        if has_inbound || !is_overdue {
            return None;
        }

        let symptom = format!(
            "no other node can connect to {}, so this node does not receive their writes",
            self.table().advertised_address()
        );
        let advice = "Check the firewall, or restart this node with an --advertise HOST:PORT that \
                      they can reach, after an export if it has no --data-dir";
        Some(Reason::other(symptom).with_advice(advice))
    }

    /// Logs a message if a node that has just started knows none of its peers. Knowing only some is
    /// normal, because nodes start in any order, and each link logs its own state.
    pub(super) fn log_known_peers(&self) {
        // Without `--peer`, the seeds are on this machine, and one node has to be the first. They
        // also read the same clock, so no peer has pushed this node's timestamps ahead of it.
        if self.seed_source != SeedSource::Operator {
            return;
        }

        let peers = self.peers();
        let knows_a_peer =
            peers.iter().any(|peer| peer.id.is_some() || peer.last_sync_ms.is_some());
        if peers.is_empty() || knows_a_peer {
            return;
        }

        let total = peers.len();
        if self.saver.is_durable() {
            info!("0 of {total} peers known; run PEERS to see the state of each link");
        } else {
            warn!(
                "connected to 0 of {total} peers so far; retrying in the background (run PEERS for \
                 details). If this in-memory node was restarted, writes that it accepts before it \
                 reaches a peer may be overwritten by writes from before the restart"
            );
        }
    }
}
