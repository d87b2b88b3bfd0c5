//! The store's `Mutex<HashMap>`. There are 1,024 of these *shards*, and the hash of a key selects
//! one. To follow a `PUT`, ignore all fields of [`Shard`] but `map`. Its type is
//! `HashMap<Entry, ()>`, because an [`Entry`] holds both a key and its value, in one allocation.
//!
//! Beside its map, a shard has counts and *digests* that summarize it. A [digest](super::digest) is
//! a hash of many keys and their versions. Two nodes compare digests to find where they differ.
//!
//! When `name` changes from version 7 to version 9, the shard's digests must lose the old version
//! and gain the new one, and so must its counts. The store therefore never changes an entry in the
//! map. It removes the entry with [`Shard::take`], or many with [`Shard::extract`], and inserts the
//! new one with [`Shard::put`]. These methods keep the summaries up to date. When the change is
//! complete, [`Shard::report_size`] passes it on to the [totals](super::totals) of the store.
//!
//! [`Shard::entries`] iterates over a shard. It is in [`super::prefetch`], because it reads ahead.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, MutexGuard};

use super::databases::OtherDatabases;
use super::digest::{BUCKETS, bucket_of, entry_digest, key_hash, shard_of};
use super::expiry::ExpiryForecast;
use super::export::{MapChange, UndoLogs};
use super::record::{Entry, Record};
use super::totals::Contribution;
use super::version::Version;
use super::watching::TrackedKeys;
use super::{KeyValueStore, Size};
use crate::base::hasher::KeyHashBuilder;
use crate::base::locks::{Latch, lock};
use crate::base::types::{LogPosition, Timestamp};

impl KeyValueStore {
    /// Locks the shard of a key. Also returns the key's hash, which a change to the shard needs.
    #[inline]
    pub(super) fn lock_key(&self, key: &[u8]) -> (u64, MutexGuard<'_, Shard>) {
        let hash = key_hash(key);
        (hash, self.lock(shard_of(hash)))
    }

    pub(super) fn lock(&self, index: usize) -> MutexGuard<'_, Shard> {
        lock(&self.shards[index].0)
    }
}

/// A shard in its mutex. It starts at a cache line, which the lock and the map's header share.
#[repr(align(64))]
pub(super) struct AlignedShard(pub(super) Mutex<Shard>);

/// The contents of one shard. The `hash` that its methods take is the [`key_hash`] of the key.
///
/// `repr(C)` keeps the fields in this order, with the most used ones first. A read then touches one
/// cache line of the shard, and a write only a few.
#[repr(C)]
pub(crate) struct Shard {
    /// The entries, used as a set. An [`Entry`] holds its key, version and value in one allocation,
    /// and hashes and compares as its key.
    pub(super) map: HashMap<Entry, (), KeyHashBuilder>,
    /// The log position after this shard's newest record, or 0 if none has been appended.
    pub(super) position: LogPosition,
    /// The XOR of `bucket_digests`.
    pub(super) digest: u64,
    pub(super) size: Size,
    /// `None` unless the store keeps totals.
    pub(super) contribution: Option<Contribution>,

    // The next three bounds let background work skip the shard without visiting its entries.
    // Inserting an entry widens them, but removing one does not narrow them. The background work
    // narrows a bound when it visits the shard.
    /// A lower bound on [`Entry::deleted_at`] of the tombstones.
    pub(super) oldest_tombstone: Timestamp,
    /// An upper bound on the expiries of the tombstones that expired values have left.
    pub(super) latest_tombstone_expiry_ms: u64,
    /// A lower bound on the expiries of the values.
    pub(super) next_expiry_ms: u64,

    /// Decides when the values are searched for expired ones.
    pub(super) expiry_forecast: ExpiryForecast,
    /// A latch for each key that a reader is waiting for, by the key's hash.
    pub(super) subscribers: BTreeMap<u64, Latch>,
    /// The keys that were missing when a client began to watch them.
    pub(super) tracked: TrackedKeys,
    /// The undo logs of each export in progress, the oldest first.
    pub(super) exports: Vec<Arc<UndoLogs>>,
    /// For each bucket, the XOR of the digests of its entries.
    pub(super) bucket_digests: [u64; BUCKETS],
    /// The part of `size` that belongs to each database other than 0.
    pub(super) other_databases: OtherDatabases,
}

impl Shard {
    pub(super) fn new() -> Self {
        Shard {
            map: HashMap::default(),
            position: 0,
            digest: 0,
            size: Size::default(),
            contribution: None,
            oldest_tombstone: Timestamp::MAX,
            latest_tombstone_expiry_ms: 0,
            next_expiry_ms: u64::MAX,
            expiry_forecast: ExpiryForecast::default(),
            subscribers: BTreeMap::new(),
            tracked: TrackedKeys::default(),
            exports: Vec::new(),
            bucket_digests: [0; BUCKETS],
            other_databases: OtherDatabases::default(),
        }
    }

    /// Returns the entry of a key, which may be a tombstone.
    #[inline]
    pub(super) fn get(&self, key: &[u8]) -> Option<&Entry> {
        self.map.get_key_value(key).map(|(entry, ())| entry)
    }

    /// Removes the entry of a key from the map and from the summaries, and returns it.
    pub(super) fn take(&mut self, hash: u64, key: &[u8]) -> Option<Entry> {
        let (entry, ()) = self.map.remove_entry(key)?;
        self.account_removal(hash, &entry);
        Some(entry)
    }

    /// Adds an entry to the map and to the summaries. Its key must not be in the map.
    pub(super) fn put(&mut self, hash: u64, entry: Entry) {
        self.toggle_digest(hash, entry.version());
        self.notify_subscribers(hash);
        self.size.adjust(&entry, 1);
        self.other_databases.adjust(&entry, 1);
        self.tracked.observe(&entry);
        self.notify_exports(hash, &entry, MapChange::Insertion);

        if entry.is_tombstone() {
            self.oldest_tombstone = self.oldest_tombstone.min(entry.deleted_at());
            if let Some(expiry_ms) = entry.expiry_ms() {
                self.latest_tombstone_expiry_ms = self.latest_tombstone_expiry_ms.max(expiry_ms);
            }
        } else if let Some(expiry_ms) = entry.expiry_ms() {
            self.next_expiry_ms = self.next_expiry_ms.min(expiry_ms);
            self.expiry_forecast.add(&entry);
        }

        let replaced = self.map.insert(entry, ());
        debug_assert!(replaced.is_none(), "the old entry must be taken out first");
    }

    /// Updates the totals of the store. After a change of the size, call this before the shard is
    /// unlocked.
    #[inline(always)]
    pub(super) fn report_size(&mut self) {
        if let Some(contribution) = &mut self.contribution {
            contribution.update(&self.size);
        }
    }

    /// Removes all entries that satisfy `predicate`, and returns them.
    pub(super) fn extract(&mut self, predicate: impl Fn(&Entry) -> bool) -> Vec<Entry> {
        let extracted = self.map.extract_if(|entry, ()| predicate(entry));
        let removed: Vec<Entry> = extracted.map(|(entry, ())| entry).collect();

        for entry in &removed {
            self.account_removal(key_hash(entry.key()), entry);
        }
        self.report_size();
        removed
    }

    /// Replaces each entry that satisfies `predicate` with the record that `change` makes of it,
    /// which must have the same key. Returns the number of replaced entries.
    pub(super) fn rewrite(
        &mut self,
        predicate: impl Fn(&Entry) -> bool,
        change: impl Fn(Record) -> Record,
    ) -> usize {
        let removed = self.extract(predicate);
        for old in &removed {
            let new = Entry::new(&change(old.record()));
            self.put(key_hash(old.key()), new);
        }
        self.report_size();
        removed.len()
    }

    /// Removes an entry that has left the map from the digests and the counts. Also tells the
    /// readers that wait for its key to change, and the exports.
    #[inline(always)]
    fn account_removal(&mut self, hash: u64, entry: &Entry) {
        self.toggle_digest(hash, entry.version());
        self.notify_subscribers(hash);
        self.size.adjust(entry, -1);
        self.other_databases.adjust(entry, -1);
        self.notify_exports(hash, entry, MapChange::Removal);
    }

    /// Adds an entry to the digests or removes it, which is the same XOR.
    fn toggle_digest(&mut self, hash: u64, version: Version) {
        let digest = entry_digest(hash, version);
        self.bucket_digests[bucket_of(hash)] ^= digest;
        self.digest ^= digest;
    }
}
