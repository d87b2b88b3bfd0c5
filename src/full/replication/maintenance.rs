//! The work that replication does once a second.
//!
//! Most of replication reacts to a message. But no message says that node B has now been offline
//! for too long, or that it has never dialed back. A background thread notices such timeouts. It is
//! named `tombstones` after its largest job: dropping millions of tombstones takes a while, and no
//! link should have to wait for that.
//!
//! Some timeouts count the ticks of this thread instead of reading a clock. If the process is
//! paused, for example in a suspended virtual machine, no peer can reach it, and that time must not
//! count as silence.

use std::sync::Arc;
use std::time::Duration;

use log::{info, warn};

use super::ReplicationManager;
use super::link::handle::LinkHandle;
use super::presence::{Peer, Presence, Roster};
use crate::base::error::Result;
use crate::base::locks::lock;
use crate::base::metrics;
use crate::base::thread_group::ThreadGroup;
use crate::peers::members::entry::ListEntry;

/// The pause between two ticks. Timeouts that count ticks are given in seconds, and rely on this.
const TICK_INTERVAL: Duration = Duration::from_secs(1);

impl ReplicationManager {
    /// Starts the thread `tombstones`, which runs until `threads` is cancelled.
    pub(super) fn start_maintenance(self: &Arc<Self>, threads: &ThreadGroup) -> Result<()> {
        let manager = Arc::clone(self);
        let group = threads.clone();
        threads.spawn("tombstones", move || {
            while group.sleep(TICK_INTERVAL) {
                // A member has no link if the link's thread could not be started.
                let member_count = lock(manager.cluster.members()).by_link.len();
                if member_count != manager.cluster.links().len() {
                    manager.update_links();
                }
                manager.run_maintenance();
            }
        })?;
        Ok(())
    }

    /// Runs one tick. The simulation, which has no threads, calls this directly.
    pub fn run_maintenance(self: &Arc<Self>) {
        // Retry a save that failed, for example on a full disk. The first failure was reported. A
        // node that restarted without its members would drop tombstones that they still need.
        let _ = self.saver.save();

        let senders = self.cluster.inbound().incarnations();
        for link in self.cluster.links().values() {
            link.check_dial_back(&senders);
        }

        let split_warning = lock(self.cluster.members()).tick_strangers();
        if let Some(warning) = split_warning {
            metrics::add(&self.cluster.inbound().refused.count, 1);
            warn!("{warning}");
        }

        self.readiness.update();
        self.readiness.warn_of_long_wait();

        if self.remove_ended_members() {
            self.update_links();
        }

        self.tombstones.collect();
        self.warn_of_absent_members();
    }

    /// Removes the in-memory members whose processes have ended, and returns whether there were
    /// any. Their data is gone, so they need no tombstones.
    ///
    /// Silence is no evidence of that, however long it lasts. A paused member still has its old
    /// values, and would bring them back if the tombstones had been dropped without it.
    fn remove_ended_members(&self) -> bool {
        let mut roster = Roster::lock(&self.cluster);

        let mut ended = Vec::new();
        for peer in roster.peers() {
            let ListEntry::Node(node) = peer.entry else { continue };
            if node.is_durable || roster.is_sending(node.id) {
                continue;
            }

            // A firewall can look like a closed port, so only a goodbye needs no grace period.
            let is_certain = roster.members.has_said_goodbye(node.id) || self.is_past_grace(peer);
            if peer.presence() == Presence::Stopped && is_certain {
                info!("{} has stopped, and is no longer a member", node.preferred_address());
                ended.push(peer.link_id);
            }
        }

        // The node may restart with a new id, so a node is still expected at its seed address.
        for link_id in &ended {
            roster.members.remove_member(*link_id);
        }
        !ended.is_empty()
    }

    /// Warns once of each absent member that holds back overdue tombstones, because they can fill
    /// the memory. A silent member also fails exports, so it is reported even without tombstones.
    fn warn_of_absent_members(&self) {
        let blocking_gc = self.tombstones.links_blocking_gc();

        for peer in Roster::lock(&self.cluster).peers() {
            let is_member = peer.entry.id().is_some();
            let is_lost =
                is_member && peer.presence() == Presence::Silent && self.is_past_grace(peer);
            if (is_lost || blocking_gc.contains(&peer.link_id))
                && let Some(advice) = peer.tombstone_advice()
                && peer.link.is_some_and(LinkHandle::mark_silence_reported)
            {
                warn!("{advice}");
            }
        }
    }

    /// Returns whether `peer` has been without a connection for `--tombstone-grace`.
    fn is_past_grace(&self, peer: Peer) -> bool {
        let uptime_ms = self.cluster.host().uptime_ms();
        let away_ms = peer.link.map_or(0, |link| link.status().away_ms(uptime_ms));
        Duration::from_millis(away_ms) >= self.options.tombstone_grace
    }
}
