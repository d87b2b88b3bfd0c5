//! The test oracle: what clients were promised, against which the checks compare the nodes.
//!
//! Node A acknowledges a write, so in the end every node should have it or a later version. But if
//! A loses its disk before it has sent the write anywhere, no algorithm could keep that promise.
//! An oracle that ignores this raises false alarms, and one that excuses every write after a crash
//! finds no bugs.
//!
//! So whenever a fault destroys data, the simulation looks at all stores and *excuses* just those
//! writes of which no copy is left ([`Cluster::excuse_lost_writes`]). All others must survive.

use std::collections::{BTreeSet, HashMap};

use kvstore::internals::base::NodeId;
use kvstore::internals::store::{KeyValueStore, Version};

use super::clients::{Key, Write};
use super::cluster::Cluster;
use super::node::{START_UNIX_MS, has_value};
use crate::coverage::Event;
use crate::network::NodeIndex;

/// The order of iteration over these hash maps does not follow from the seed, so no random draw
/// and no message may depend on it.
#[derive(Default)]
pub struct History {
    /// Every acknowledged write.
    pub writes: HashMap<Version, AcknowledgedWrite>,
    /// For each key, the latest write that must survive.
    pub expected: HashMap<Key, KeyState>,
    /// For each key, the latest delete or value with an expiry. Either may leave the key without a
    /// value. That includes excused writes, which may have had their effect before they were lost.
    pub latest_deletes: HashMap<Key, Version>,
    /// For each key, the latest tombstone that a node has dropped with the consent of all members.
    pub dropped: HashMap<Key, DroppedTombstone>,
    /// The successful handshakes, as pairs `(acceptor, dialer)`.
    pub handshakes: BTreeSet<(NodeId, NodeId)>,
    /// Whether an operator has forgotten or replaced a node. Its address may then no longer count
    /// as a seed.
    pub has_lost_member: bool,
}

pub struct AcknowledgedWrite {
    pub write: Write,
    /// The number of earlier writes. This is the true order, which the order of versions can
    /// contradict when clocks are wrong.
    sequence: usize,
}

/// The latest write to a key. The derived order compares the versions first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyState {
    pub version: Version,
    pub is_delete: bool,
}

pub struct DroppedTombstone {
    pub version: Version,
    /// The number of writes before the drop. None of those with a lower version may reappear.
    pub earlier_writes: usize,
}

impl History {
    /// Records an acknowledged write, and expects it to survive unless a later version exists.
    pub fn record_write(&mut self, key: Key, version: Version, write: Write) {
        let sequence = self.writes.len();
        self.writes.insert(version, AcknowledgedWrite { write, sequence });

        let is_delete = write.value.is_none();
        if is_delete || write.expiry_ms.is_some() {
            let latest = self.latest_deletes.entry(key).or_default();
            *latest = version.max(*latest);
        }

        if self.expected.get(key).is_none_or(|expected| expected.version < version) {
            self.expected.insert(key, KeyState { version, is_delete });
        }
    }

    /// Excuses the write `version`, if it is the one that is expected for `key`.
    pub fn excuse(&mut self, key: Key, version: Version) {
        if self.expected.get(key).is_some_and(|expected| expected.version == version) {
            self.expected.remove(key);
        }
    }

    /// Returns the number of writes before the one with this version, if there is such a write.
    pub fn sequence_of(&self, version: Version) -> Option<usize> {
        self.writes.get(&version).map(|write| write.sequence)
    }

    /// Returns the version of the write from which a record stems.
    ///
    /// That is the record's own version, unless it is a *demoted* tombstone. A node whose clock was
    /// ahead may have expired a value too early. It then lowers the tombstone's version by one, so
    /// that a peer's copy of the value wins (`KeyValueStore::demote_early_tombstones`).
    pub fn original_version(&self, version: Version) -> Version {
        let undemoted = Version { origin: version.origin + 1, ..version };
        if !self.writes.contains_key(&version) && self.writes.contains_key(&undemoted) {
            return undemoted;
        }
        version
    }
}

impl Cluster {
    /// Lowers the expectations because a node is about to lose all its data, except what is in
    /// `surviving`. A write that only this node has gives way to the best version that is left.
    pub fn excuse_lost_writes(&mut self, index: NodeIndex, surviving: &KeyValueStore) {
        let mut remaining_stores = vec![surviving];
        for (other, node) in self.nodes.iter().enumerate() {
            if other != index && node.is_member() {
                remaining_stores.push(&node.store);
            }
        }

        self.history.expected.retain(|key, expected| {
            let has_write = match self.nodes[index].version(key) {
                Some(version) => version >= expected.version,
                // The node may have applied the delete without keeping a tombstone.
                None => expected.is_delete,
            };
            if !has_write {
                return true;
            }

            let remaining = remaining_stores.iter().filter_map(|store| key_state(store, key));
            let Some(best) = remaining.max() else { return false };
            if best.version < expected.version {
                *expected = best;
            }
            true
        });
    }

    /// From the moment at which an expected value may have expired, expects a delete instead.
    pub fn expect_expired_values_to_be_deleted(&mut self) {
        let mut expected = std::mem::take(&mut self.history.expected);
        for state in expected.values_mut() {
            if !state.is_delete && self.may_have_expired(state.version) {
                state.is_delete = true;
                self.net.count(Event::ValueExpired);
            }
        }
        self.history.expected = expected;
    }

    /// Returns whether the value of this version has expired according to the fastest clock, taking
    /// each clock to be as far ahead as it has ever been.
    pub fn may_have_expired(&self, version: Version) -> bool {
        let Some(acknowledged) = self.history.writes.get(&version) else { return false };
        let Some(expiry_ms) = acknowledged.write.expiry_ms else { return false };
        self.indexes().any(|index| expiry_ms <= self.wall_clock_upper_bound_ms(index))
    }

    /// Returns a time that a node's wall clock has not yet passed.
    pub fn wall_clock_upper_bound_ms(&self, index: NodeIndex) -> u64 {
        START_UNIX_MS + self.net.now_ms + self.nodes[index].machine.max_ahead_ms
    }
}

fn key_state(store: &KeyValueStore, key: Key) -> Option<KeyState> {
    let version = store.version(key.as_bytes())?;
    Some(KeyState { version, is_delete: !has_value(store, key) })
}
