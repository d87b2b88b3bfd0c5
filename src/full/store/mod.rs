//! The store: a concurrent map of versioned values, made of 1,024 `Mutex<HashMap>` shards.
//!
//! `shard.rs` has the `Mutex` and the `HashMap`. The store knows no commands: in eventual mode,
//! `PUT` and `DELETE` are `Writer::write`, in `src/full/replication/writer.rs`. In both modes, a
//! `GET` reads its key through `lock_for_read`, in `locked_key.rs`.
//!
//! One client sets `name` on node A while another deletes it on node B, and each node sends its
//! write to the other. In the first store, the two nodes can then differ
//! forever. Here they must converge, in whatever order the messages arrive. Meanwhile, many threads
//! use the map, and neither a growing table, a listing nor a snapshot may block all of it.
//!
//! # Shards
//!
//! The map is split into 1,024 *shards*, each a `Mutex` around a `HashMap`. This is known as lock
//! striping. The hash of a key selects its shard:
//!
//! ```text
//! "name" ─► hash … 000110 1110000110        the low 16 of its 64 bits
//!                     │        └─ shard 902 of 1,024: a lock, a map, and digests
//!                     └─ bucket 6 of the 64 whose digests the shard keeps
//! ```
//!
//! There are far more shards than threads, for five reasons:
//! - Two threads rarely contend for the same lock.
//! - A table that grows has only a thousandth of the keys to move.
//! - Two nodes compare *digests* (hashes of the keys and versions) shard by shard, and list only
//!   the keys of the buckets that differ.
//! - `SCAN` can resume by searching a single shard, so the store keeps no state for it.
//! - A snapshot locks and copies one shard at a time.
//!
//! # Last writer wins
//!
//! An entry consists of a key, a [`Version`], and either a value or a *tombstone*, which records a
//! delete. When a record arrives from a peer or from the log, [`KeyValueStore::merge`] keeps the
//! one with the larger version:
//!
//! ```text
//! stored:    name = Dylan, version 7    ┐
//! arrives:   name deleted, version 9    ├─► name deleted, version 9
//! arrives:   name = Bob,   version 8    ┘
//! ```
//!
//! Merging is commutative, associative and idempotent. So records may arrive in any order and any
//! number of times, and two stores that have merged the same records are equal. Each key is a
//! *last-writer-wins register*, one of the conflict-free replicated data types (Shapiro et
//! al., "A Comprehensive Study of Convergent and Commutative Replicated Data Types", 2011). Values
//! are only strings, because this rule would lose one of two concurrent changes to a list or a set.
//!
//! That is how replication works in *eventual mode*, where every node accepts writes. In *Raft
//! mode*, a leader orders the writes. Altogether, the map changes in these ways:
//!
//! | source of the change | method | rule |
//! |---|---|---|
//! | a client, in eventual mode | the guard in `locked_key` | gets a larger version than the old entry has |
//! | `MSET`, `DEL` or a transaction, in eventual mode | the guard in [`multi_key`] | likewise, for several keys at once |
//! | a peer or the log, in eventual mode | [`merge`] | the larger version wins |
//! | the Raft log | [`apply_record`], [`remove_before`] | the later in Raft's order wins, and there are no tombstones |
//! | maintenance | [`expiry`], [`tombstones`], [`restamp_after`] | local: nothing is logged |
//!
//! # Locks
//!
//! Most methods lock one shard at a time. The exceptions cannot deadlock: [`multi_key`], `export`
//! and the count of keys in [`databases`] lock shards in ascending order, and [`prefetch`] never
//! waits for a lock.
//!
//! A guard keeps its shard locked, and a callback runs while the shard is locked. So the code that
//! holds a guard, or runs in a callback, must be short and must not use the store.
//!
//! In eventual mode, a writer appends its record to the write-ahead log before it unlocks the
//! shard. So the log has the records of a key in the order in which the map got them. And a thread
//! that locks a shard sees the effect of every record already logged for it, which
//! [`crate::durability::compaction::snapshot`] relies on.
//!
//! In Raft mode, the log is ahead of the store, because an entry is applied only after it has been
//! committed. A snapshot [includes the unapplied entries](crate::consensus::wal_format) instead.
//!
//! The store itself does no I/O.
//!
//! # Reading order
//!
//! Start with `shard`, [`version`] and this file. Then `locked_key` shows how a client's write
//! enters the map, and `merge` how a peer's record does. Read [`record`] with
//! [`crate::durability`], [`digest`] with [`crate::peers`], [`tombstones`] with
//! [`crate::replication`], and [`multi_key`] and `watching` with transactions. [`scan`] lists keys,
//! [`expiry`] removes expired values, [`touch`] orders the changes of an expiry, `export` reads all
//! values of one instant, and `subscriptions` lets a reader wait for a change. [`databases`] and
//! the optimizations, [`expiry_update`], [`prefetch`] and `totals`, can be skipped.
//!
//! [`merge`]: KeyValueStore::merge
//! [`apply_record`]: KeyValueStore::apply_record
//! [`remove_before`]: KeyValueStore::remove_before
//! [`restamp_after`]: KeyValueStore::restamp_after

pub(crate) mod databases;
pub(crate) mod digest;
pub(crate) mod expiry;
pub(crate) mod expiry_update;
pub(crate) mod export;
pub(crate) mod locked_key;
mod merge;
pub(crate) mod multi_key;
pub(crate) mod prefetch;
pub(crate) mod record;
pub(crate) mod scan;
mod shard;
mod size;
mod subscriptions;
pub(crate) mod tombstones;
pub(crate) mod totals;
pub(crate) mod touch;
pub(crate) mod version;
pub(crate) mod watching;

use std::sync::{Arc, Mutex, OnceLock};

use digest::{SHARDS, key_hash, shard_of};
use record::{Entry, Record};
use shard::{AlignedShard, Shard};
pub use size::Size;
use totals::Totals;
use version::Version;

use crate::base::types::{LogPosition, Timestamp};

/// A map from bytes to bytes, with a version for each key, that threads can share.
///
/// Property tests check its invariants:
/// - `merge_is_commutative_associative_and_idempotent`.
/// - `digests_equal_recomputed_digests` after any sequence of changes.
/// - `the_store_behaves_like_a_btree_map` for any sequence of operations.
#[doc(hidden)]
pub struct KeyValueStore {
    shards: Box<[AlignedShard]>,
    /// See [`KeyValueStore::totals`].
    totals: OnceLock<Arc<Totals>>,
}

/// The outcome of a merge.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WriteOutcome {
    /// Whether the write took effect. It did not if the store already had the same or a larger
    /// version.
    pub won: bool,
    /// The shard's log position afterwards: see [`KeyValueStore::position`].
    pub position: LogPosition,
}

impl Default for KeyValueStore {
    fn default() -> Self {
        Self::new()
    }
}

impl KeyValueStore {
    /// Creates an empty store.
    pub fn new() -> Self {
        let shards = (0..SHARDS).map(|_| AlignedShard(Mutex::new(Shard::new()))).collect();
        KeyValueStore { shards, totals: OnceLock::new() }
    }

    /// Applies a record in Raft mode, unless the store has the same or a later version of the key.
    /// That can happen after a snapshot, which may contain the effects of later log entries.
    ///
    /// A delete leaves no tombstone. The log is applied in order, so if an older write of the key
    /// is ever applied again, the delete is applied again after it.
    pub fn apply_record(&self, record: &Record) {
        let locked = self.lock_for_write(record.key);
        if locked.version().is_some_and(|old| old.raft_order() >= record.version.raft_order()) {
            return;
        }

        let keeps_tombstones = false;
        locked.store_record(record, keeps_tombstones);
    }

    /// Applies a `FLUSHALL` in Raft mode: removes every key whose version is earlier than the given
    /// one in [`Version::raft_order`], without leaving tombstones.
    pub fn remove_before(&self, version: Version) {
        for index in 0..SHARDS {
            let mut shard = self.lock(index);
            let removed =
                shard.extract(|entry| entry.version().raft_order() < version.raft_order());

            // Freeing the entries takes a while, so unlock first.
            drop(shard);
            drop(removed);
        }
    }

    /// Gives `version` to every entry whose timestamp is after `limit`, including tombstones.
    ///
    /// `--restamp` uses this to repair the writes of a clock that was ahead. Nothing is logged.
    pub fn restamp_after(&self, limit: Timestamp, version: Version) {
        for index in 0..SHARDS {
            self.lock(index).rewrite(
                |entry| entry.version().timestamp() > limit,
                |record| Record { version, ..record },
            );
        }
    }

    /// Passes the entry of a key, which may be a tombstone, to `visit` under the shard's lock.
    pub fn with_entry<R>(&self, key: &[u8], visit: impl FnOnce(Option<&Entry>) -> R) -> R {
        let (_hash, shard) = self.lock_key(key);
        visit(shard.get(key))
    }

    /// Returns a copy of a key's value, even if that has expired.
    pub fn value(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.with_entry(key, |entry| Some(entry?.current()?.value.to_vec()))
    }

    /// Returns the version of a key's value or tombstone.
    pub fn version(&self, key: &[u8]) -> Option<Version> {
        self.with_entry(key, |entry| entry.map(Entry::version))
    }

    /// Appends the encoded record of a key's value or tombstone to `out`, if there is one and it
    /// satisfies `predicate`.
    pub fn copy_record(
        &self,
        key: &[u8],
        out: &mut Vec<u8>,
        predicate: impl FnOnce(&Entry) -> bool,
    ) {
        let (_hash, shard) = self.lock_key(key);
        if let Some(entry) = shard.get(key)
            && predicate(entry)
        {
            out.extend_from_slice(entry.bytes());
        }
    }

    /// Passes each entry of a shard to `visit`, including tombstones, under the shard's lock.
    /// Returns the shard's log position.
    pub fn for_each_in_shard(&self, index: usize, mut visit: impl FnMut(&Entry)) -> LogPosition {
        let shard = self.lock(index);
        for entry in shard.entries() {
            visit(entry);
        }
        shard.position
    }

    /// Returns the log position after the newest record of a shard.
    ///
    /// A write is visible in the map before it is durable. So a reply that reveals anything about
    /// the shard, even that a key is missing, must wait until the log is durable up to here.
    pub fn position(&self, index: usize) -> LogPosition {
        self.lock(index).position
    }

    /// Returns how much is stored. The shards are counted one after another, so with concurrent
    /// writes the total need not have been true at any one moment.
    pub fn size(&self) -> Size {
        let mut total = Size::default();
        for index in 0..SHARDS {
            total.accumulate(self.lock(index).size);
        }
        total
    }

    /// Returns the total length of one shard's encoded records.
    pub(crate) fn shard_bytes(&self, index: usize) -> u64 {
        self.lock(index).size.bytes
    }

    /// Returns whether some thread has locked the shard of a key. This is for assertions.
    pub(crate) fn is_locked(&self, key: &[u8]) -> bool {
        self.shards[shard_of(key_hash(key))].0.try_lock().is_err()
    }
}

#[cfg(test)]
pub(crate) mod tests;
