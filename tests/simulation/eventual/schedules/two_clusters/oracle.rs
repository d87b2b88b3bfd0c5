//! Which writes the two clusters are allowed to lose.
//!
//! Node A's disk is wiped before one of its writes has been replicated, so that write is *excused*:
//! it is removed from [`World::expected`]. Each excuse in this file is a limit that the manual
//! states. Any other loss is a bug.

use std::sync::Arc;

use kvstore::internals::store::KeyValueStore;

use super::{ClusterName, Operation, World};
use crate::eventual::clients::Key;
use crate::eventual::machine::load_store;
use crate::eventual::node::{TOMBSTONE_GRACE_MS, has_value};
use crate::network::NodeIndex;

impl World<'_> {
    /// Returns the keys that should have a value in a node's cluster, and of which the node has a
    /// record.
    pub(super) fn expected_keys_on(&self, index: NodeIndex) -> Vec<Key> {
        let name = self.cluster_name(index);
        let mut keys = Vec::new();
        for (&key, write) in &self.expected {
            if write.is(Operation::Put, name) && self.node(index).version(key).is_some() {
                keys.push(key);
            }
        }
        keys
    }

    /// Returns the keys of the expected values of which a node has the only safe copy.
    pub(super) fn keys_only_on(&self, index: NodeIndex) -> Vec<Key> {
        let mut keys = self.expected_keys_on(index);
        keys.retain(|key| has_value(&self.node(index).store, key));
        keys.retain(|key| !self.any_peer_store(index, |store| has_value(store, key)));
        keys
    }

    /// Returns whether the store of another member satisfies `predicate`. A member that refuses
    /// writes does not count, because its operator will empty it.
    fn any_peer_store(&self, index: NodeIndex, predicate: impl Fn(&KeyValueStore) -> bool) -> bool {
        let peers = self.other_members(index);
        peers.iter().any(|peer| !peer.refuses_writes() && predicate(&peer.store))
    }

    /// Excuses the writes that only this node has, because it is about to lose all its data except
    /// the encoded `surviving_records`.
    pub(super) fn excuse_lost_writes(&mut self, index: NodeIndex, surviving_records: &[u8]) {
        let surviving = load_store(surviving_records);

        let mut lost_keys = Vec::new();
        for (&key, write) in &self.expected {
            let is_lost = if let Some(version) = self.node(index).version(key) {
                let has_record =
                    |store: &KeyValueStore| store.version(key.as_bytes()) >= Some(version);
                !has_record(&surviving) && !self.any_peer_store(index, has_record)
            } else {
                // A node that was alone has deleted without a tombstone. Nothing stops the value
                // if it is among the surviving records.
                write.operation == Operation::Delete && has_value(&surviving, key)
            };
            if is_lost {
                lost_keys.push(key);
            }
        }

        for key in lost_keys {
            self.expected.remove(key);
        }
    }

    /// Excuses a cluster's deletes of the keys for which `store` still has a value.
    pub(super) fn excuse_deletes_undone_by(&mut self, name: ClusterName, store: &KeyValueStore) {
        self.expected.retain(|key, write| {
            let may_be_undone = write.is(Operation::Delete, name) && has_value(store, key);
            !may_be_undone
        });
    }

    /// Excuses the deletes that an *outsider* has missed: a node for which the cluster keeps no
    /// tombstones, but which may still rejoin it. There are two kinds. An in-memory node that is
    /// cut off for the grace period may be unknown to peers that have lost their member lists
    /// meanwhile, and a forgotten node can return if its ban is lost.
    pub(super) fn excuse_deletes_missed_by_outsiders(&mut self, name: ClusterName) {
        let nodes = self.nodes_of(name);
        let now_ms = self.cluster.net.now_ms;

        if !nodes.iter().any(|&index| self.is_forgotten(index)) {
            // There is no ban that could have been lost.
            self.may_have_lost_bans.remove(name);
        }

        for &index in &nodes {
            let node = &self.cluster.nodes[index];
            let is_partitioned = nodes.iter().any(|&peer| !self.cluster.net.can_reach(index, peer));

            let mut may_be_unknown = false;
            if node.is_up && !node.is_durable() && is_partitioned {
                let since_ms = *self.partitioned_since_ms.entry(index).or_insert(now_ms);
                may_be_unknown = now_ms >= since_ms + TOMBSTONE_GRACE_MS;
            } else {
                self.partitioned_since_ms.remove(&index);
            }

            let may_evade_ban = node.machine.is_forgotten && self.may_have_lost_bans.contains(name);
            if may_be_unknown || may_evade_ban {
                let store = Arc::clone(&node.store);
                self.excuse_deletes_undone_by(name, &store);
            }
        }
    }
}
