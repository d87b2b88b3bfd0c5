//! The properties that a cluster must have.
//!
//! Suppose a deleted value comes back on node B for one second, until a new write replaces it. At
//! the end of the run, nothing shows that it happened. So *safety* properties, which say that
//! something bad never happens, are checked after every tick ([`Cluster::check_invariants`]).
//!
//! *Liveness* properties say that something good happens eventually, and no single moment can
//! violate them. A schedule makes them testable by ending all faults and setting a deadline. Then
//! it calls [`Cluster::check_convergence`] and [`Cluster::check_idle`].

use std::collections::{BTreeMap, BTreeSet};

use kvstore::internals::peers::{Hello, LinkId, PeerHandler};
use kvstore::internals::replication::ChangeOffset;
use kvstore::internals::store::{KeyValueStore, Record, Version, decode_log};

use super::clients::{KEYS, Key, Value};
use super::cluster::Cluster;
use super::history::KeyState;
use super::node::{Node, TOMBSTONE_GRACE_MS, has_value};
use crate::coverage::Event;
use crate::network::NodeIndex;

/// A client that has sent `WAIT` after a write, to learn which peers have that write.
#[derive(Debug)]
pub struct PendingWait {
    pub node: NodeIndex,
    key: Key,
    version: Version,
    /// A peer counts once it has acknowledged all of the node's changes before this offset.
    offset: ChangeOffset,
    /// The links whose peers have counted so far. Each is checked once.
    counted_links: BTreeSet<LinkId>,
}

impl PendingWait {
    pub fn new(node: NodeIndex, key: Key, version: Version, offset: ChangeOffset) -> Self {
        PendingWait { node, key, version, offset, counted_links: BTreeSet::new() }
    }
}

// Safety.
impl Cluster {
    pub fn check_invariants(&mut self) {
        self.expect_expired_values_to_be_deleted();
        self.check_pending_waits();
        self.check_no_value_is_resurrected();
        self.check_ready_nodes_have_data();
    }

    /// Checks each peer that has begun to count for a `WAIT` since the last tick.
    fn check_pending_waits(&mut self) {
        for mut wait in std::mem::take(&mut self.pending_waits) {
            let node = &self.nodes[wait.node];
            for link_id in node.manager.cluster.links_acked_up_to(wait.offset) {
                let is_new = wait.counted_links.insert(link_id);
                // A peer that has stopped since its acknowledgement cannot be checked.
                if is_new && let Some(peer) = self.running_peer(node, link_id) {
                    self.check_peer_has_write(peer, &wait);
                    self.net.count(Event::WaitConfirmed);
                }
            }

            if wait.counted_links.len() < node.links.len() {
                self.pending_waits.push(wait);
            }
        }
    }

    /// Returns the running node to which one of `node`'s links leads.
    fn running_peer(&self, node: &Node, link_id: LinkId) -> Option<&Node> {
        let peer_id = node.links.get(&link_id)?.dialer.protocol.peer_id()?;
        self.nodes.iter().find(|peer| peer.is_up && peer.id() == peer_id)
    }

    fn check_peer_has_write(&self, peer: &Node, wait: &PendingWait) {
        let peer_version = peer.version(wait.key);
        if peer_version >= Some(wait.version) {
            return;
        }

        // The peer needs no record if the key has been deleted and the tombstone may be gone. That
        // is assumed if it has no value, or if the write is almost as old as the grace period.
        let is_deleted = self.history.latest_deletes.get(wait.key) >= Some(&wait.version);
        let old_from_ms = wait.version.wall_ms() + TOMBSTONE_GRACE_MS * 7 / 8;
        let is_old = old_from_ms < self.wall_clock_upper_bound_ms(wait.node);
        let tombstone_may_be_gone = is_old || !has_value(&peer.store, wait.key);
        assert!(
            is_deleted && tombstone_may_be_gone,
            "WAIT counted a peer that has {peer_version:?}, for {wait:?}"
        );
    }

    /// Checks that no running member has a record that an already dropped tombstone had deleted.
    fn check_no_value_is_resurrected(&self) {
        for node in &self.nodes {
            if !node.is_up || !node.is_member() {
                continue;
            }

            for (key, tombstone) in &self.history.dropped {
                // A write made after the drop may have a lower version, if its node's clock is
                // behind. That is a new value and not a resurrected one.
                if let Some(version) = node.version(key)
                    && version < tombstone.version
                    && let Some(sequence) = self.history.sequence_of(version)
                {
                    assert!(
                        sequence >= tombstone.earlier_writes,
                        "{key} {version:?} is back after the tombstone {:?} was dropped",
                        tombstone.version
                    );
                }
            }
        }
    }
}

/// Checks that `store` has each record of a batch that it is about to acknowledge, or a newer one.
/// The reply lists `missing_values`, so those are not acknowledged.
pub fn check_batch_is_stored(store: &KeyValueStore, batch: &[u8], missing_values: &[Vec<u8>]) {
    for update in decode_log(batch).flatten() {
        let Record { key, version, .. } = update.record;
        let is_stored = store.version(key) >= Some(version);
        let is_reported = missing_values.iter().any(|missing| missing == key);
        assert!(is_stored || is_reported, "{} {version:?} is not stored", key.escape_ascii());
    }
}

/// Checks that a restart right after a handshake would find the members and bans that it brought.
pub fn check_members_are_saved(node: &Node) {
    let Some(disk) = &node.machine.disk else { return };
    let members = node.manager.table().members.lock().expect("the lock is not poisoned").to_saved();
    let saved = &disk.lock_membership().list;

    assert_eq!(saved.bans, members.bans, "{} has not saved its bans", node.id());
    for member in &members.members {
        let is_saved = saved.members.iter().any(|saved| saved.id == member.id);
        assert!(is_saved, "{} has not saved {member:?}", node.id());
    }
}

/// Checks that a node's next write will win over all that the sender of `hello` has seen.
pub fn check_clock_has_caught_up(node: &Node, hello: &Hello) {
    if let Ok(own) = node.manager.hello_template()
        && !node.may_refuse(hello.high_watermark)
    {
        assert!(own.high_watermark >= hello.high_watermark, "{} ignores a clock", node.id());
    }
}

// Liveness.
impl Cluster {
    /// Checks that all nodes have the same values, and that no expected write or delete is lost.
    pub fn check_convergence(&self) {
        let mut nodes = self.nodes.iter().filter(|node| !node.machine.is_forgotten);
        let values = self.verified_values(nodes.next().expect("not all nodes are forgotten"));
        for node in nodes {
            assert_eq!(self.verified_values(node), values, "the nodes diverge");
        }

        for (key, &KeyState { version, is_delete }) in &self.history.expected {
            let has_survived = match values.get(key) {
                Some(&found) if is_delete => found > version,
                Some(&found) => found >= version,
                None => is_delete || self.history.latest_deletes.get(key) > Some(&version),
            };
            assert!(has_survived, "{key} {version:?} (delete: {is_delete}) is lost: {values:?}");
        }
    }

    /// Returns the versions of a node's values, and checks that each value has the bytes that were
    /// written with its version. Omits values that may have expired, on which nodes can disagree.
    pub fn verified_values(&self, node: &Node) -> BTreeMap<Key, Version> {
        let mut versions = BTreeMap::new();
        for key in KEYS {
            let Some(version) = node.version(key) else { continue };
            if !has_value(&node.store, key) || self.may_have_expired(version) {
                continue;
            }

            let written = self.history.writes[&version].write.value.map(Value::to_bytes);
            let is_intact = node.store.value(key.as_bytes()) == written;
            assert!(is_intact, "{key} {version:?} does not have the value that was written");

            versions.insert(key, version);
        }
        versions
    }

    /// Runs a converged cluster without writes, and checks that it sends no records and drops all
    /// of its tombstones.
    pub fn check_idle(&mut self) {
        // This includes the anti-entropy round that each link starts once a minute.
        let batches_before = self.batches_sent;
        self.run_for(70_000, 1_000);
        assert_eq!(self.batches_sent, batches_before, "an idle cluster still sends records");

        self.run_until(400_000, 2_000, Self::has_dropped_all_tombstones);
        assert!(self.has_dropped_all_tombstones(), "an idle cluster keeps tombstones");
    }

    fn has_dropped_all_tombstones(&self) -> bool {
        for node in &self.nodes {
            // A node whose only seed was forgotten has no peer to ask, and keeps its tombstones.
            let is_exempt = node.machine.is_forgotten || node.knows_no_peer();
            if !is_exempt && node.store.size().tombstones > 0 {
                return false;
            }
        }
        true
    }
}
