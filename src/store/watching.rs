//! What `WATCH` remembers about a key, so that `EXEC` can tell whether the key has changed.
//!
//! If the key has a value, its version is enough, because versions never repeat. A missing key has
//! no version. Suppose that Ann watches `inbox`, which is missing. Then a payment of 100 arrives
//! there, and Ann reads it. Bob takes the 100, and deletes the key. `inbox` now looks just as it
//! did at Ann's `WATCH`, yet her transaction must not collect the same 100. This is the *ABA
//! problem*: a state has changed from A to B and back, and a comparison cannot tell.
//!
//! So the watcher of a missing key gets a [`KeyTracker`]. While a key has a tracker, its shard
//! counts the values that the key gets.
//!
//! # Invariants
//!
//! - A value is counted under its shard's lock, so no reader sees a value that is not counted yet.
//! - A shard forgets a key when the key's last tracker is dropped.
//!
//! # What is left out
//!
//! A transaction stores only the final state of each key. So if it creates a key and deletes it
//! again, nothing is counted. No other request can have read such a value.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use super::KeyValueStore;
use super::digest::SHARDS;
use super::record::Entry;
use super::version::Version;

/// The state in which `WATCH` has found a key.
#[derive(Debug)]
pub(crate) enum KeyWatch {
    /// The key has a value, with this version.
    Present(Version),
    Missing(KeyTracker),
}

impl KeyValueStore {
    /// Starts to watch a key. A value that has expired by `now_ms` counts as missing.
    pub(crate) fn watch(self: &Arc<Self>, key: &[u8], now_ms: u64) -> KeyWatch {
        // Keep the lock until the tracker is added, or a value could arrive without being counted.
        let (_hash, mut shard) = self.lock_key(key);

        let entry = shard.get(key);
        if let Some(version) = entry.and_then(|entry| entry.record().live_version(now_ms)) {
            return KeyWatch::Present(version);
        }

        let key: Arc<[u8]> = key.into();
        let stored_version = entry.map(Entry::version);
        let values_at_start = shard.tracked.add_tracker(&key, stored_version);
        KeyWatch::Missing(KeyTracker { store: Arc::downgrade(self), key, values_at_start })
    }

    /// Makes every existing tracker report a value. A Raft state transfer calls this, because it
    /// skips log entries, which may have created a tracked key and deleted it again.
    pub(crate) fn invalidate_trackers(&self) {
        for index in 0..SHARDS {
            for tracked in self.lock(index).tracked.by_key.values_mut() {
                tracked.value_count += 1;
            }
        }
    }
}

/// Notices when a missing key gets a value. Asking or dropping a tracker locks the key's shard, so
/// the caller must hold no shard's lock.
#[derive(Debug)]
pub(crate) struct KeyTracker {
    /// Weak, so that a forgotten tracker does not keep the data of a dropped node in memory.
    store: Weak<KeyValueStore>,
    key: Arc<[u8]>,
    /// The key's [`TrackedKey::value_count`] at the `WATCH`.
    values_at_start: u64,
}

impl KeyTracker {
    /// Returns whether the key has had a value since [`KeyValueStore::watch`].
    pub(crate) fn has_seen_value(&self) -> bool {
        // Without the store, nothing proves that the key has stayed missing.
        let Some(store) = self.store.upgrade() else {
            return true;
        };

        let (_hash, shard) = store.lock_key(&self.key);
        shard.tracked.by_key[&self.key].value_count != self.values_at_start
    }
}

impl Drop for KeyTracker {
    fn drop(&mut self) {
        if let Some(store) = self.store.upgrade() {
            let (_hash, mut shard) = store.lock_key(&self.key);
            shard.tracked.remove_tracker(&self.key);
        }
    }
}

/// The keys of one shard that have trackers.
#[derive(Default)]
pub(super) struct TrackedKeys {
    by_key: BTreeMap<Arc<[u8]>, TrackedKey>,
}

#[derive(Default)]
struct TrackedKey {
    tracker_count: usize,
    /// How many values the key has got since its first tracker was added.
    value_count: u64,
    /// The version of the entry that the key had when its newest tracker was added. That entry may
    /// be an expired value. Every write begins by taking the old entry out of the shard. If it then
    /// changes nothing, as a failed `SET … XX` does, it puts that entry back, which must not count.
    known_version: Option<Version>,
}

impl TrackedKeys {
    /// Notes that `entry` is being put into the shard.
    #[inline]
    pub(super) fn observe(&mut self, entry: &Entry) {
        if !self.by_key.is_empty() {
            self.count_if_new_value(entry);
        }
    }

    #[cold]
    fn count_if_new_value(&mut self, entry: &Entry) {
        let Some(tracked) = self.by_key.get_mut(entry.key()) else {
            return;
        };

        let is_put_back = tracked.known_version == Some(entry.version());
        if !entry.is_tombstone() && !is_put_back {
            tracked.value_count += 1;
        }
    }

    /// Registers one more tracker of `key`, and returns the key's count of values so far.
    fn add_tracker(&mut self, key: &Arc<[u8]>, stored_version: Option<Version>) -> u64 {
        let tracked = self.by_key.entry(Arc::clone(key)).or_default();
        tracked.tracker_count += 1;
        tracked.known_version = stored_version;
        tracked.value_count
    }

    fn remove_tracker(&mut self, key: &[u8]) {
        let Some(tracked) = self.by_key.get_mut(key) else {
            return;
        };

        tracked.tracker_count -= 1;
        if tracked.tracker_count == 0 {
            self.by_key.remove(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::record::Record;
    use crate::store::tests::write_next_version;

    const KEY: &[u8] = b"inbox";
    const NOW_MS: u64 = 1_000;

    fn track(store: &Arc<KeyValueStore>) -> KeyTracker {
        match store.watch(KEY, NOW_MS) {
            KeyWatch::Missing(tracker) => tracker,
            KeyWatch::Present(_) => panic!("the key has a value"),
        }
    }

    #[test]
    fn a_tracker_sees_only_the_values_after_its_own_start() {
        let store = Arc::new(KeyValueStore::new());

        let early = track(&store);
        write_next_version(&store, KEY, Some(b"100"));
        write_next_version(&store, KEY, None);
        let late = track(&store);

        assert!(early.has_seen_value());
        assert!(!late.has_seen_value());
    }

    #[test]
    fn an_expired_value_that_is_put_back_or_deleted_is_no_new_value() {
        let store = Arc::new(KeyValueStore::new());
        let _earlier_tracker = track(&store);
        let version = Version::from_raft(1, 0, 1);
        store.apply_record(&Record { version, key: KEY, value: Some(b"v"), expiry_ms: Some(1) });
        let tracker = track(&store);

        drop(store.lock_for_write(KEY));
        write_next_version(&store, KEY, None);

        assert!(!tracker.has_seen_value());
    }

    #[test]
    fn a_shard_forgets_a_key_with_its_last_tracker() {
        let store = Arc::new(KeyValueStore::new());
        let count_tracked_keys = || store.lock_key(KEY).1.tracked.by_key.len();
        let first = track(&store);
        let second = track(&store);

        drop(first);
        assert_eq!(count_tracked_keys(), 1);
        drop(second);
        assert_eq!(count_tracked_keys(), 0);
    }
}
