//! Prefetching: loads the entries of several upcoming keys into the processor's cache at once. Skip
//! this file on a first reading, since it makes lookups faster but changes no result. Its
//! `HashProbe` breaks the contracts of `Borrow` and `Eq` on purpose, which is harmless because it
//! only reads. With ordinary lookups in its place, pipelines are 7 to 14 % slower.
//!
//! A client sends a pipeline of 64 `GET`s. In a large map, each lookup misses the cache four times
//! in a row: for the shard's lock, the table's control bytes, the table's slot, and the entry.
//! Without prefetching, these misses take half the time of such a `GET`. A processor can wait for
//! several loads at once, but not across the taking of a lock, which waits for all earlier loads.
//!
//! So [`KeyValueStore::prefetch`] does each of the four steps for a whole group of keys before the
//! next step. Each step is a short loop of independent loads, which overlap. The technique is known
//! as *group prefetching* (Chen et al., "Improving Hash Join Performance through Prefetching",
//! 2004), and Valkey 8 uses it for pipelines too. The results are discarded, and the requests then
//! run as usual, but find their entries in the cache.
//!
//! With 100,000 keys, prefetching multiplies the throughput by these factors:
//!
//! | | pipeline of 16 | pipeline of 64 |
//! |---|---|---|
//! | `SET` | 1.06 | 1.25 |
//! | `GET` | 1.15 | 1.33 |
//!
//! Recovery and the batches of records between nodes use it as well, and so do requests with
//! several keys in a large store.
//!
//! Prefetching holds several shard locks in no particular order. It cannot deadlock, because it
//! never waits for a lock: it skips a key whose shard is locked.

use std::array;
use std::borrow::Borrow;
use std::hash::{BuildHasher, Hash};
use std::hint::black_box;

use super::KeyValueStore;
use super::digest::{key_hash, shard_of};
use super::expiry_update::{EncodedUpdate, decode_log};
use super::record::Entry;
use super::shard::Shard;
use crate::base::error::Result;
use crate::base::hasher::KeyHashBuilder;

/// The most keys that are prefetched together, and so the most locks that are held at once.
pub const PREFETCH_KEYS_MAX: usize = 16;

/// A request with fewer shards has too few cache misses to overlap.
const REQUEST_SHARDS_MIN: usize = 3;

/// With fewer entries in each shard, or about 16,000 in all, most of a store stays in the cache.
/// Prefetching would then make an `MGET` up to a fifth slower.
const SHARD_ENTRIES_MIN: usize = 16;

/// How many entries [`Shard::entries`] loads into the processor's cache at a time.
const READ_AHEAD_ENTRIES: usize = 32;

/// Where to look for one key.
#[derive(Clone, Copy, Default)]
struct KeyLocation {
    shard: usize,
    /// The key's hash in the shard's table, which is not its [`key_hash`].
    table_hash: u64,
}

/// A stand-in for a key, with which a lookup finds the key's probable slot without reading it.
///
/// A normal lookup ends by comparing keys, which loads the slot and the entry. A probe is equal to
/// every entry, so the lookup reads only the control bytes and returns the first slot that they
/// suggest. Now and then that is the slot of another key, which only wastes a load.
///
/// The probe hashes to the number that it holds, because [`crate::base::hasher`] passes a `u64`
/// through.
#[derive(Hash, Eq)]
#[allow(clippy::derived_hash_with_manual_eq)]
struct HashProbe(u64);

impl PartialEq for HashProbe {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

/// Lets the table be searched with a probe. The table only compares what this returns, so any probe
/// will do.
impl Borrow<HashProbe> for Entry {
    fn borrow(&self) -> &HashProbe {
        &HashProbe(0)
    }
}

impl KeyValueStore {
    /// Loads the entries of the first [`PREFETCH_KEYS_MAX`] keys into the processor's cache.
    pub fn prefetch<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) {
        let mut locations = [KeyLocation::default(); PREFETCH_KEYS_MAX];
        let mut count = 0;
        for (location, key) in locations.iter_mut().zip(keys) {
            location.shard = shard_of(key_hash(key));
            location.table_hash = KeyHashBuilder::default().hash_one(key);
            count += 1;
        }
        let locations = &locations[..count];

        // With one key there is nothing to overlap, and its entry would be looked up twice.
        if count < 2 {
            return;
        }

        // Step 1: load the locks. `is_poisoned` reads a lock without taking it, and `black_box`
        // keeps the compiler from removing a load whose result is unused.
        for location in locations {
            black_box(self.shards[location.shard].0.is_poisoned());
        }
        let guards: [_; PREFETCH_KEYS_MAX] = array::from_fn(|index| {
            let location = locations.get(index)?;
            self.shards[location.shard].0.try_lock().ok()
        });

        // Step 2: load the control bytes, which give the address of each slot.
        let mut slots = [None; PREFETCH_KEYS_MAX];
        for ((slot, guard), location) in slots.iter_mut().zip(&guards).zip(locations) {
            if let Some(shard) = guard {
                let probe = HashProbe(location.table_hash);
                *slot = shard.map.get_key_value(&probe).map(|(entry, ())| entry);
            }
        }

        // Step 3: load the slots, which give the address of each entry. `black_box` keeps the
        // compiler from merging this loop with the next.
        let records = black_box(slots.map(|slot| slot.map(Entry::bytes)));

        // Step 4: load the entries. Three bytes touch every cache line of a short record.
        for record in records.into_iter().flatten() {
            black_box(record[0] ^ record[record.len() / 2] ^ record[record.len() - 1]);
        }
    }

    /// Returns whether prefetching pays for a request whose keys are in these shards. The caller
    /// must hold no lock. Keys spread evenly, so one shard tells how large the store is.
    pub(super) fn is_worth_prefetching(&self, shards: &[usize]) -> bool {
        shards.len() >= REQUEST_SHARDS_MIN && self.lock(shards[0]).map.len() >= SHARD_ENTRIES_MIN
    }

    /// Like [`Self::prefetch`], for any number of keys.
    pub(super) fn prefetch_all<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) {
        let mut keys = keys.peekable();
        while keys.peek().is_some() {
            self.prefetch(keys.by_ref());
        }
    }

    /// Wraps an iterator so that it prefetches the keys of its items, a group at a time. `key_of`
    /// returns the key of an item.
    pub fn prefetching<'k, I: Iterator + Clone>(
        &self,
        mut items: I,
        key_of: impl Fn(I::Item) -> &'k [u8],
    ) -> impl Iterator<Item = I::Item> {
        let mut left_in_group = 0;

        std::iter::from_fn(move || {
            if left_in_group == 0 {
                self.prefetch(items.clone().map(&key_of));
                left_in_group = PREFETCH_KEYS_MAX;
            }
            left_in_group -= 1;
            items.next()
        })
    }

    /// Like [`decode_log`], but also prefetches the keys, for a caller that merges each record.
    pub fn decode_for_merge<'r>(
        &self,
        log: &'r [u8],
    ) -> impl Iterator<Item = Result<EncodedUpdate<'r>>> {
        self.prefetching(decode_log(log), |decoded| match decoded {
            Ok(update) => update.record.key,
            // Any key will do. The caller gets the error when it reaches this record.
            Err(_) => &[],
        })
    }
}

impl Shard {
    /// Iterates over all entries, in no particular order, and prefetches those that come next.
    pub(super) fn entries(&self) -> impl Iterator<Item = &Entry> {
        let mut ahead = self.map.keys();

        self.map.keys().enumerate().map(move |(index, entry)| {
            // Each entry is a separate allocation, and probably a cache miss. Touching several in a
            // row lets the processor wait for them all at once.
            if index % READ_AHEAD_ENTRIES == 0 {
                for upcoming in ahead.by_ref().take(READ_AHEAD_ENTRIES) {
                    black_box(upcoming.bytes()[0]);
                }
            }
            entry
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::digest::SHARDS;
    use crate::store::tests::write_next_version;

    /// Stores the keys `key0`, `key1` and so on, and returns them.
    fn fill(store: &KeyValueStore, count: usize) -> Vec<Vec<u8>> {
        let keys: Vec<_> = (0..count).map(|number| format!("key{number}").into_bytes()).collect();
        for key in &keys {
            write_next_version(store, key, Some(b"v"));
        }
        keys
    }

    #[test]
    fn prefetching_waits_for_no_lock_and_changes_nothing() {
        let store = KeyValueStore::new();
        let keys = fill(&store, 20);
        let keys = keys.iter().map(Vec::as_slice);
        let size = store.size();
        let digest = store.shard_digest(0);

        // This thread holds the lock of `key0`, so waiting for it would never end.
        store.with_entry(b"key0", |_| store.prefetch(keys.clone()));

        // Repeated keys, missing keys, and no keys at all.
        store.prefetch(keys.clone().chain(keys).step_by(2));
        store.prefetch([&b"key1"[..], b"key1", b"none", b""].into_iter());
        store.prefetch(std::iter::empty());

        assert_eq!(store.size(), size);
        assert_eq!(store.shard_digest(0), digest);
    }

    #[test]
    fn a_request_prefetches_only_several_keys_of_a_large_store() {
        let store = KeyValueStore::new();
        let shards: Vec<usize> = (0..SHARDS).collect();

        fill(&store, 1_000);
        assert!(!shards.windows(3).any(|shards| store.is_worth_prefetching(shards)));

        fill(&store, 50_000);
        assert!(shards.windows(3).all(|shards| store.is_worth_prefetching(shards)));
        assert!(!store.is_worth_prefetching(&shards[..2]));
    }

    #[test]
    fn a_probe_nearly_always_finds_the_slot_of_its_key() {
        let store = KeyValueStore::new();
        let mut hits = 0;

        for key in fill(&store, 10_000) {
            let (_hash, shard) = store.lock_key(&key);
            let probe = HashProbe(KeyHashBuilder::default().hash_one(key.as_slice()));
            if shard.map.get_key_value(&probe).is_some_and(|(entry, ())| entry.key() == key) {
                hits += 1;
            }
        }

        assert!(hits > 9_000);
    }

    #[test]
    fn the_prefetching_iterator_yields_every_item_once() {
        let store = KeyValueStore::new();
        let keys = [b"a"; 3 * PREFETCH_KEYS_MAX + 1];

        for len in 0..keys.len() {
            assert!(store.prefetching(0..len, |index| keys[index]).eq(0..len));
        }
    }
}
