//! Redis's numbered databases, as key prefixes in one map. Skip this file on a first reading.
//!
//! An application keeps its sessions in database 0 and its cache in database 1. It expects to list,
//! count and flush each of them without touching the other.
//!
//! The store has a single map, in which a key begins with the prefix of its database
//! ([`crate::base::key_prefix`]). This file counts the keys of each database.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use super::digest::SHARDS;
use super::record::Entry;
use super::shard::Shard;
use super::{KeyValueStore, Size};
use crate::base::key_prefix::{NAMES, PREFIX, split_stored_key};

#[doc(hidden)] // Public only for the tests.
pub use crate::base::key_prefix::stored_key;

/// Whether any store in this process has ever had a prefixed key. Until then, all keys belong to
/// database 0, and nothing needs to look for the prefix.
static HAS_PREFIXED_KEYS: AtomicBool = AtomicBool::new(false);

/// Notes whether a key has the prefix. Must be called for the key of every new entry.
#[inline]
pub(super) fn track_prefix_use(stored: &[u8]) {
    // Comparing the first byte alone rules out nearly every key cheaply.
    if stored.first() == Some(&PREFIX[0]) && stored.starts_with(&PREFIX) {
        HAS_PREFIXED_KEYS.store(true, Ordering::Relaxed);
    }
}

/// The size of one shard's values in each database other than 0.
///
/// `DBSIZE` locks all shards at once, and monitoring sends `INFO` every few seconds, so neither has
/// time to visit the entries. Database 0 has the remainder of the shard's values, so its writes do
/// no counting here.
#[derive(Default)]
pub(super) struct OtherDatabases {
    /// The sizes by database number, up to the highest number that the shard has seen.
    sizes: Vec<Size>,
}

impl OtherDatabases {
    /// Returns whether the shard has only keys of database 0.
    pub(super) fn is_empty(&self) -> bool {
        self.sizes.iter().all(|size| size.keys == 0)
    }

    /// Counts an entry that is inserted (`delta` is 1) or removed (`delta` is -1).
    #[inline(always)]
    pub(super) fn adjust(&mut self, entry: &Entry, delta: isize) {
        if HAS_PREFIXED_KEYS.load(Ordering::Relaxed) {
            self.adjust_by_prefix(entry, delta);
        }
    }

    #[cold]
    fn adjust_by_prefix(&mut self, entry: &Entry, delta: isize) {
        let (database, _key) = split_stored_key(entry.key());
        if database == 0 || entry.is_tombstone() {
            return;
        }

        let index = usize::from(database);
        if self.sizes.len() <= index {
            self.sizes.resize(index + 1, Size::default());
        }
        self.sizes[index].adjust(entry, delta);
    }
}

impl Shard {
    /// Returns how many keys of `database` the shard has, without visiting any entry.
    pub(super) fn count_keys_in(&self, database: u8) -> usize {
        let sizes = &self.other_databases.sizes;
        if database == 0 {
            let in_other_databases: usize = sizes.iter().map(|size| size.keys).sum();
            return self.size.keys - in_other_databases;
        }
        sizes.get(usize::from(database)).map_or(0, |size| size.keys)
    }
}

impl KeyValueStore {
    /// Returns how many keys `database` has. All shards are locked meanwhile, so the count includes
    /// either all keys of a transaction or none.
    pub(crate) fn count_keys(&self, database: u8) -> usize {
        // Lock in ascending order, as transactions do.
        let shards: Vec<_> = (0..SHARDS).map(|index| self.lock(index)).collect();
        shards.iter().map(|shard| shard.count_keys_in(database)).sum()
    }

    /// Returns the size of each database that has keys, given the `total` size of the store.
    ///
    /// Once a prefixed key has been stored, this visits every shard, but no entry.
    pub fn databases(&self, total: &Size) -> BTreeMap<u8, Size> {
        let mut sizes: BTreeMap<u8, Size> = BTreeMap::new();

        if !HAS_PREFIXED_KEYS.load(Ordering::Relaxed) {
            if total.keys > 0 {
                sizes.insert(0, *total);
            }
            return sizes;
        }

        // Clients may have written since `total` was counted, so it cannot give the remainder.
        let mut by_number = [Size::default(); NAMES.len()];
        for index in 0..SHARDS {
            let shard = self.lock(index);
            let mut remainder = shard.size.without_tombstones();
            for (size, &in_shard) in by_number.iter_mut().zip(&shard.other_databases.sizes) {
                size.accumulate(in_shard);
                remainder.subtract(in_shard);
            }
            by_number[0].accumulate(remainder);
        }

        for (database, size) in (0..).zip(by_number) {
            if size.keys > 0 {
                sizes.insert(database, size);
            }
        }
        sizes
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::base::random::Random;
    use crate::store::record::Record;
    use crate::store::version::Version;

    /// Returns the size of each database's values, by visiting every entry. Then removes the
    /// entries from the shards' maps, but not from their counts.
    fn measure_and_hide_entries(store: &KeyValueStore) -> BTreeMap<u8, Size> {
        let mut sizes: BTreeMap<u8, Size> = BTreeMap::new();
        for index in 0..SHARDS {
            for (entry, ()) in store.lock(index).map.drain() {
                if !entry.is_tombstone() {
                    let (database, _key) = split_stored_key(entry.key());
                    sizes.entry(database).or_default().adjust(&entry, 1);
                }
            }
        }
        sizes
    }

    /// `INFO`, `/metrics` and `DBSIZE` must not slow down as the store grows. If they relied on
    /// visiting the entries, they would find none here.
    #[test]
    fn the_sizes_of_the_databases_are_exact_without_a_visit_to_any_entry() {
        const STEPS: u64 = 5_000;
        const KEYS_PER_DATABASE: u64 = 100;

        for seed in 0..5 {
            let mut random = Random(seed);
            let store = KeyValueStore::new();
            for time in 1..STEPS {
                let database = random.below(NAMES.len() as u64) as u8;
                let key =
                    stored_key(database, &vec![b'k'; random.below(KEYS_PER_DATABASE) as usize]);
                change_randomly(&store, &key, Version { time, origin: 1 }, &mut random);
            }

            let expected = measure_and_hide_entries(&store);

            assert_eq!(store.databases(&store.size()), expected, "seed {seed}");
            assert_eq!(expected.len(), NAMES.len(), "seed {seed}");
            for (database, size) in expected {
                assert_eq!(store.count_keys(database), size.keys, "seed {seed}");
            }
        }
    }

    fn change_randomly(store: &KeyValueStore, key: &[u8], version: Version, random: &mut Random) {
        let delete = Record { version, key, value: None, expiry_ms: None };
        let put = Record { value: Some(b"v"), ..delete };

        match random.below(5) {
            0 => _ = store.merge(&put, |_| 0),
            1 => _ = store.merge(&Record { expiry_ms: Some(version.time), ..put }, |_| 0),
            2 => _ = store.merge(&delete, |_| 0),
            3 => _ = store.expire(key, version.time, || random.one_in(2)),
            _ => store.apply_record(&delete),
        }
    }

    proptest! {
        #[test]
        fn a_stored_key_is_never_empty_and_splits_into_its_database_and_key(
            database in 0..16_u8,
            key in prop::collection::vec(any::<u8>(), 0..20),
        ) {
            let stored = stored_key(database, &key);

            prop_assert!(!stored.is_empty());
            prop_assert_eq!(split_stored_key(&stored), (database, &key[..]));
            prop_assert_eq!(stored == key, database == 0 && !key.is_empty());
        }
    }

    #[test]
    fn a_key_that_looks_like_a_stored_one_stays_in_its_own_database() {
        for key in [stored_key(0, b""), stored_key(1, b"name"), stored_key(15, b"")] {
            for database in [0, 1] {
                assert_eq!(split_stored_key(&stored_key(database, &key)), (database, &key[..]));
            }
        }
    }

    /// Data directories may already have such keys.
    #[test]
    fn a_key_whose_prefix_names_no_database_is_stored_as_it_is() {
        for key in [PREFIX.to_vec(), [&PREFIX[..], &[16]].concat()] {
            assert_eq!(stored_key(0, &key), key);
        }
    }

    #[test]
    fn the_prefix_matches_the_file_format() {
        let expected = b"\xa7\x1e\xd3\x64\xf9\x0b\x95\xc2\x38\xee\x51\x8c\x07\xb6\xda\x03key";
        assert_eq!(stored_key(3, b"key"), expected);
    }
}
