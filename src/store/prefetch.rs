//! Prefetching: loads what the next requests of a pipeline need into the processor's cache, for
//! several keys at once. Skip this file on a first reading: it makes lookups faster and changes no
//! result.
//!
//! **The problem.** A lookup in a large map waits for memory four times, one after the other: for
//! the shard's lock, the map's control bytes, its slot, and the record. That was half the time of a
//! `GET` in a pipeline of 64. A processor can wait for the memory of several keys at the same time,
//! but not across taking a lock, which waits for all loads before it.
//!
//! **The idea.** Take the locks of the next few keys first, look up all of the keys, and release
//! the locks. The results are not used: the records are now in the cache, and the requests run as
//! they would have run. A wrong or late guess changes no result. Valkey 8 does the same for its
//! pipelines ("memory prefetching").
//!
//! **What it is worth.** The throughput with prefetching, as a multiple of that without it:
//! - `SET`: 1.2 times with a pipeline of 64, 1.17 times with one of 16.
//! - `GET`: 1.3 times with a pipeline of 64, 1.16 times with one of 16.
//! - `MGET` of 16 keys: 1.07 times.
//! - `SET` with two peers, where the batches between nodes are prefetched too: 1.23 times.
//!
//! Recovery takes 0.8 of the time. These are medians of three alternated rounds, with 100,000 keys
//! and [`crate::hasher`], which says why prefetching needs a short hash function. Four keys at a
//! time did as well as eight and sixteen with these small records.
//!
//! **The rule.** Prefetching never waits for a lock: it skips one that is taken. So two threads
//! cannot wait for each other.

use std::array;
use std::hint::black_box;

use super::KeyValueStore;
use super::digest::{key_hash, shard_of};
use super::expiry_update::{Logged, decode_log};
use crate::error::Result;

/// Most keys that are prefetched, and most locks that are held, at the same time.
pub const PREFETCH_KEYS_MAX: usize = 8;

impl KeyValueStore {
    /// Loads the entries of the first keys into the cache, at most [`PREFETCH_KEYS_MAX`] of them.
    pub fn prefetch<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) {
        let mut wanted: [(&[u8], usize); PREFETCH_KEYS_MAX] = [(&[], 0); PREFETCH_KEYS_MAX];
        let mut count = 0;
        for (slot, key) in wanted.iter_mut().zip(keys) {
            let shard = shard_of(key_hash(key));
            // Reads the lock without taking it, so that the memory of all locks is loaded at the
            // same time.
            black_box(self.shards[shard].0.is_poisoned());
            *slot = (key, shard);
            count += 1;
        }
        if count < 2 {
            // With one key there is nothing to overlap, and its entry would be looked up twice.
            return;
        }
        let wanted = &wanted[..count];
        let shards: [_; PREFETCH_KEYS_MAX] = array::from_fn(|index| {
            wanted.get(index).and_then(|(_, shard)| self.shards[*shard].0.try_lock().ok())
        });
        for ((key, _), shard) in wanted.iter().zip(&shards) {
            let found = shard.as_ref().and_then(|shard| shard.get(key));
            black_box(found.and_then(|entry| entry.bytes().last().copied()));
        }
    }

    /// Returns the same items, and prefetches the keys of the next few at a time.
    pub fn prefetching<'k, I: Iterator + Clone>(
        &self,
        mut items: I,
        key: impl Fn(I::Item) -> &'k [u8],
    ) -> impl Iterator<Item = I::Item> {
        let mut fetched = 0;
        std::iter::from_fn(move || {
            if fetched == 0 {
                self.prefetch(items.clone().map(&key));
                fetched = PREFETCH_KEYS_MAX;
            }
            fetched -= 1;
            items.next()
        })
    }

    /// Decodes records of the log or of a peer, and prefetches their keys.
    pub fn decode_for_merge<'r>(&self, log: &'r [u8]) -> impl Iterator<Item = Result<Logged<'r>>> {
        self.prefetching(decode_log(log), |logged| logged.map_or(&[], |it| it.record.key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::write_one_later;

    #[test]
    fn prefetching_waits_for_no_lock_and_changes_nothing() {
        let store = KeyValueStore::new();
        let keys: Vec<String> = (0..20).map(|i| format!("key{i}")).collect();
        for key in &keys {
            write_one_later(&store, key, Some(b"v"));
        }
        let (size, digest) = (store.size(), store.shard_digest(0));
        let names = || keys.iter().map(|key| key.as_bytes());
        // Twice the same key, keys that do not exist, and a lock that somebody holds: this thread
        // itself, so that waiting for it would never end.
        store.get(b"key0", |_| store.prefetch(names()));
        store.prefetch(names().chain(names()).step_by(2));
        store.prefetch([&b"key1"[..], b"key1", b"none", b""].into_iter());
        store.prefetch(std::iter::empty());
        assert_eq!((store.size(), store.shard_digest(0)), (size, digest));
    }

    #[test]
    fn prefetching_hands_on_every_item_once() {
        let (store, keys) = (KeyValueStore::new(), [b"a"; 3 * PREFETCH_KEYS_MAX + 1]);
        for len in 0..keys.len() {
            let handed_on = store.prefetching(0..len, |index| keys[index]);
            assert!(handed_on.eq(0..len));
        }
    }
}
