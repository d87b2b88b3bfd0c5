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
//! - A tracker never locks a shard, because a program may drop one in a callback that runs under a
//!   shard's lock. So the counts have a lock of their own, under which nothing else is locked.
//!
//! # What is left out
//!
//! A transaction stores only the final state of each key. So if it creates a key and deletes it
//! again, nothing is counted. No other request can have read such a value.
//!
//! In Raft mode, `EXEC` asks its trackers before the leader compares the versions. It misses a
//! value that comes and goes in between. The transaction cannot depend on that value, because its
//! client had sent all of it before.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, Weak};

use super::KeyValueStore;
use super::digest::SHARDS;
use super::record::Entry;
use super::version::Version;
use crate::base::locks::lock;

/// The state in which `WATCH` has found a key.
#[derive(Debug)]
pub(crate) enum KeyWatch {
    /// The key has a value, with this version.
    Present(Version),
    Missing(KeyTracker),
}

impl KeyValueStore {
    /// Starts to watch a key. A value that has expired by `now_ms` counts as missing.
    pub(crate) fn watch(&self, key: &[u8], now_ms: u64) -> KeyWatch {
        // Keep the lock until the tracker is added, or a value could arrive without being counted.
        let (_hash, mut shard) = self.lock_key(key);

        let entry = shard.get(key);
        if let Some(version) = entry.and_then(|entry| entry.record().live_version(now_ms)) {
            return KeyWatch::Present(version);
        }

        let stored_version = entry.map(Entry::version);
        KeyWatch::Missing(shard.tracked.add_tracker(key, stored_version))
    }

    /// Makes every existing tracker report a value. A Raft state transfer calls this, because it
    /// skips log entries, which may have created a tracked key and deleted it again.
    pub(crate) fn invalidate_trackers(&self) {
        for index in 0..SHARDS {
            let Some(table) = self.lock(index).tracked.table() else { continue };
            for tracked in lock(&table).values_mut() {
                tracked.value_count += 1;
            }
        }
    }
}

/// Notices when a missing key gets a value.
pub(crate) struct KeyTracker {
    table: Arc<TrackingTable>,
    key: Arc<[u8]>,
    /// The key's [`TrackedKey::value_count`] at the `WATCH`.
    values_at_start: u64,
}

impl KeyTracker {
    /// Returns whether the key has had a value since [`KeyValueStore::watch`].
    pub(crate) fn has_seen_value(&self) -> bool {
        // The shard has the only weak reference. Without the shard, nothing proves that the key has
        // stayed missing.
        let is_store_dropped = Arc::weak_count(&self.table) == 0;
        is_store_dropped || lock(&self.table)[&self.key].value_count != self.values_at_start
    }
}

impl Drop for KeyTracker {
    fn drop(&mut self) {
        let mut table = lock(&self.table);
        let Some(tracked) = table.get_mut(&self.key) else {
            return;
        };

        tracked.tracker_count -= 1;
        if tracked.tracker_count == 0 {
            table.remove(&self.key);
        }
    }
}

// Leave out the table, which also has the keys that other clients are watching.
impl fmt::Debug for KeyTracker {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        formatter.debug_struct("KeyTracker").field("key", &self.key).finish_non_exhaustive()
    }
}

/// The keys of one shard that have trackers. Those trackers own the table together.
type TrackingTable = Mutex<BTreeMap<Arc<[u8]>, TrackedKey>>;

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

/// A shard's access to its [`TrackingTable`].
#[derive(Default)]
pub(super) struct TrackedKeys {
    /// Weak, so that the table goes with its last tracker, and writes no longer have to lock it.
    table: Option<Weak<TrackingTable>>,
}

impl TrackedKeys {
    /// Notes that `entry` is being put into the shard.
    #[inline]
    pub(super) fn observe(&mut self, entry: &Entry) {
        if self.table.is_some() {
            self.count_if_new_value(entry);
        }
    }

    #[cold]
    fn count_if_new_value(&mut self, entry: &Entry) {
        let Some(table) = self.table() else {
            self.table = None;
            return;
        };
        let mut table = lock(&table);
        let Some(tracked) = table.get_mut(entry.key()) else {
            return;
        };

        let is_put_back = tracked.known_version == Some(entry.version());
        if !entry.is_tombstone() && !is_put_back {
            tracked.value_count += 1;
        }
    }

    fn add_tracker(&mut self, key: &[u8], stored_version: Option<Version>) -> KeyTracker {
        let table = self.table().unwrap_or_default();
        self.table = Some(Arc::downgrade(&table));

        let key: Arc<[u8]> = key.into();
        let mut locked_table = lock(&table);
        let tracked = locked_table.entry(Arc::clone(&key)).or_default();
        tracked.tracker_count += 1;
        tracked.known_version = stored_version;

        KeyTracker { table: Arc::clone(&table), key, values_at_start: tracked.value_count }
    }

    /// Returns the table, unless the shard has no trackers.
    fn table(&self) -> Option<Arc<TrackingTable>> {
        self.table.as_ref()?.upgrade()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::thread;
    use std::time::Duration;

    use super::*;
    use crate::store::record::Record;
    use crate::store::tests::write_next_version;

    const KEY: &[u8] = b"inbox";
    const NOW_MS: u64 = 1_000;

    fn track(store: &KeyValueStore) -> KeyTracker {
        match store.watch(KEY, NOW_MS) {
            KeyWatch::Missing(tracker) => tracker,
            KeyWatch::Present(_) => panic!("the key has a value"),
        }
    }

    #[test]
    fn a_tracker_sees_only_the_values_after_its_own_start() {
        let store = KeyValueStore::new();

        let early = track(&store);
        write_next_version(&store, KEY, Some(b"100"));
        write_next_version(&store, KEY, None);
        let late = track(&store);

        assert!(early.has_seen_value());
        assert!(!late.has_seen_value());
    }

    #[test]
    fn an_expired_value_that_is_put_back_or_deleted_is_no_new_value() {
        let store = KeyValueStore::new();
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
        let store = KeyValueStore::new();
        let first = track(&store);
        let second = track(&store);
        let table = Arc::clone(&first.table);

        drop(first);
        assert_eq!(lock(&table).len(), 1);
        drop(second);
        assert_eq!(lock(&table).len(), 0);

        drop(table);
        write_next_version(&store, KEY, Some(b"100"));
        assert!(store.lock_key(KEY).1.tracked.table.is_none(), "writes still take the slow path");
    }

    /// A program may drop its `Watched` in the callback of `Node::get`.
    #[test]
    fn a_tracker_can_be_dropped_while_its_shard_is_locked() {
        let (sender, finished) = mpsc::channel();

        thread::spawn(move || {
            let store = KeyValueStore::new();
            let tracker = track(&store);
            store.with_entry(KEY, |_| drop(tracker));
            sender.send(()).expect("the test is waiting");
        });

        finished.recv_timeout(Duration::from_secs(60)).expect("no deadlock");
    }

    #[test]
    fn a_tracker_that_outlives_its_store_reports_a_value() {
        let store = KeyValueStore::new();
        let tracker = track(&store);

        drop(store);

        assert!(tracker.has_seen_value());
    }
}
