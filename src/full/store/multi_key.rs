//! Atomic access to several keys, for transactions and multi-key reads in eventual mode.
//!
//! One client moves 10 from `a` to `b` in a transaction, while another runs `MGET a b`. The reader
//! must see both changes or neither. So each of them locks the shards of all its keys before it
//! starts, and holds them until it is done. This is *conservative two-phase locking*.
//!
//! The shards are locked in ascending order. If one thread could lock shard 3 and then 7 while
//! another locks 7 and then 3, each could wait for the other forever. All code that waits for a
//! shard while it holds another keeps to this order.
//!
//! The atomicity is local to this node. Peers receive the records of a transaction independently.

use std::sync::MutexGuard;

use super::KeyValueStore;
use super::digest::{SHARDS, key_hash, shard_of};
use super::locked_key::WriteGuard;
use super::record::{Entry, Record};
use super::shard::Shard;
use crate::base::types::LogPosition;

/// The locked shards of several keys. Its methods may be used only with those keys.
pub struct LockedShards<'s> {
    /// Sorted by index.
    shards: Vec<LockedShard<'s>>,
}

struct LockedShard<'s> {
    index: usize,
    guard: MutexGuard<'s, Shard>,
    /// False for a shard whose keys were only watched or read.
    is_written: bool,
}

impl KeyValueStore {
    /// Locks the shards of these keys until the guard is dropped.
    pub(crate) fn lock_keys<'k>(
        &self,
        keys: impl Iterator<Item = &'k [u8]> + Clone,
    ) -> LockedShards<'_> {
        let mut indexes: Vec<usize> = keys.clone().map(|key| shard_of(key_hash(key))).collect();

        // Sorting gives the lock order. Locking the same shard twice would deadlock too.
        indexes.sort_unstable();
        indexes.dedup();

        if self.is_worth_prefetching(&indexes) {
            self.prefetch_all(keys);
        }
        self.lock_ascending(indexes.into_iter())
    }

    /// Locks all shards until the guard is dropped.
    pub(crate) fn lock_all(&self) -> LockedShards<'_> {
        self.lock_ascending(0..SHARDS)
    }

    fn lock_ascending(&self, indexes: impl ExactSizeIterator<Item = usize>) -> LockedShards<'_> {
        let mut shards = Vec::with_capacity(indexes.len());
        for index in indexes {
            shards.push(LockedShard { index, guard: self.lock(index), is_written: false });
        }
        LockedShards { shards }
    }
}

impl<'s> LockedShards<'s> {
    /// Returns the entry of a key, which may be a tombstone.
    pub fn get(&mut self, key: &[u8]) -> Option<&Entry> {
        self.shard_mut(key_hash(key)).guard.get(key)
    }

    /// Returns the highest log position of the locked shards.
    pub fn position(&self) -> LogPosition {
        self.shards.iter().map(|shard| shard.guard.position).max().unwrap_or(0)
    }

    /// Returns whether the locked shards have a value in any database but 0.
    pub(crate) fn has_other_databases(&self) -> bool {
        self.shards.iter().any(|shard| !shard.guard.other_databases.is_empty())
    }

    /// Returns all keys in the locked shards that have a value, whether or not it has expired.
    pub fn keys(&self) -> Vec<Box<[u8]>> {
        let mut keys = Vec::new();
        for shard in &self.shards {
            for entry in shard.guard.map.keys() {
                if !entry.is_tombstone() {
                    keys.push(entry.key().into());
                }
            }
        }
        keys
    }

    /// Stores records, and returns the log position after them. The caller must have given them
    /// larger versions than their keys have now; this does not check.
    ///
    /// `append` gets all records in one call, so that after a crash the log has all or none.
    /// A delete leaves a tombstone only if `keep_tombstones` is set.
    pub fn put_all(
        &mut self,
        records: &[Record],
        keep_tombstones: bool,
        append: impl FnOnce(&[u8]) -> LogPosition,
    ) -> LogPosition {
        let mut encoded = Vec::with_capacity(records.iter().map(Record::encoded_len).sum());
        for record in records {
            record.encode(&mut encoded);
        }
        let position = append(&encoded);

        for record in records {
            self.write_guard(record.key).store_record(record, keep_tombstones);
        }
        self.set_position(position);
        position
    }

    /// Returns a guard for changing one of the keys. The caller must log the change, and record
    /// its log position, before the shards are unlocked.
    pub(crate) fn write_guard<'a>(&'a mut self, key: &'a [u8]) -> WriteGuard<'a, &'a mut Shard> {
        let hash = key_hash(key);
        let shard = self.shard_mut(hash);
        shard.is_written = true;
        WriteGuard::new(&mut shard.guard, hash, key)
    }

    /// Records that the log has the changes to these shards, in a frame that ends at `position`.
    ///
    /// A shard that was not written keeps its position. Otherwise, every `GET` of a key that
    /// scripts only read would wait for the fsync of their writes.
    pub(crate) fn set_position(&mut self, position: LogPosition) {
        for shard in self.shards.iter_mut().filter(|shard| shard.is_written) {
            shard.guard.position = position;
        }
    }

    /// Returns the shard of the key with this hash, by binary search. If that shard is not among
    /// the locked ones, this returns a wrong shard or panics.
    fn shard_mut(&mut self, hash: u64) -> &mut LockedShard<'s> {
        let index = shard_of(hash);
        let found = self.shards.partition_point(|shard| shard.index < index);
        &mut self.shards[found]
    }
}
