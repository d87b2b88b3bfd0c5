//! Garbage collection of tombstones.
//!
//! Node A deletes `name` while node B, which has the old value, is unreachable. If the delete left
//! nothing behind, B's anti-entropy would bring the key back when B returns. So the delete leaves a
//! *tombstone*, whose larger version wins against that value. Cassandra and Riak do the same.
//!
//! Tombstones take memory, so they must go eventually. That is safe once no node can still hold or
//! send an older value. [`crate::replication::tombstones::stability`] works out up to which
//! timestamp that is true, and this file does the removing.

use super::KeyValueStore;
use super::digest::SHARDS;
use super::record::{Entry, Record};
use super::shard::Shard;
use super::version::Version;
use crate::base::types::{Timestamp, timestamp_from_millis};

/// A sweep visits every entry of a shard, so it normally waits until one in this many entries is a
/// tombstone.
const ENTRIES_PER_TOMBSTONE_MAX: usize = 4;

/// How long a tombstone that could be dropped waits for others to accumulate, at most.
const SWEEP_DELAY_MAX: Timestamp = timestamp_from_millis(10_000);

impl KeyValueStore {
    /// Returns a timestamp that no tombstone is older than, or [`Timestamp::MAX`] if there are no
    /// tombstones.
    pub fn oldest_tombstone(&self) -> Timestamp {
        let mut oldest = Timestamp::MAX;
        for index in 0..SHARDS {
            let shard = self.lock(index);
            if shard.size.tombstones > 0 {
                oldest = oldest.min(shard.oldest_tombstone);
            }
        }
        oldest
    }

    /// Drops the tombstones that are older than `until` and satisfy `predicate`, and returns their
    /// number. The caller must know that no node can hold an older value of their keys.
    ///
    /// A shard that has only a few recent tombstones keeps them until a later call.
    pub fn drop_tombstones(&self, until: Timestamp, predicate: impl Fn(&Entry) -> bool) -> usize {
        let mut count = 0;

        for index in 0..SHARDS {
            let mut shard = self.lock(index);
            if !shard.is_worth_sweeping(until) {
                continue;
            }

            let dropped = shard.extract(|entry| {
                entry.is_tombstone() && entry.deleted_at() < until && predicate(entry)
            });
            shard.recompute_oldest_tombstone();

            // Unlock before the entries are freed, which takes a while.
            drop(shard);
            count += dropped.len();
        }
        count
    }

    /// Undoes expiries that a wrong clock caused too early. Skip this on a first reading.
    ///
    /// Suppose that node A's clock is a day ahead. A turns a value that expires in an hour into a
    /// tombstone of the same version (see [`super::expiry`]). Node B still has the value, but the
    /// two never notice the difference, because their versions are equal.
    ///
    /// Once A's clock is correct, such a tombstone stands out because its expiry is in the future:
    /// after `until_ms`, which is the current time plus the tolerated clock skew. This method
    /// lowers the tombstone's version by the smallest possible step. The next anti-entropy round
    /// then restores B's value, while the writes that the value had replaced still lose. Returns
    /// the number of such tombstones.
    pub fn demote_early_tombstones(&self, until_ms: u64) -> usize {
        let mut count = 0;

        for index in 0..SHARDS {
            let mut shard = self.lock(index);
            if shard.latest_tombstone_expiry_ms <= until_ms {
                continue;
            }

            count += shard.rewrite(|entry| has_expired_too_early(entry, until_ms), demote);
            shard.latest_tombstone_expiry_ms = until_ms;
        }
        count
    }
}

impl Shard {
    /// Returns whether dropping the tombstones older than `until` justifies a visit to each entry.
    fn is_worth_sweeping(&self, until: Timestamp) -> bool {
        let may_have_droppable = self.oldest_tombstone < until;
        let has_many = self.size.tombstones * ENTRIES_PER_TOMBSTONE_MAX >= self.map.len();
        let is_overdue = self.oldest_tombstone.saturating_add(SWEEP_DELAY_MAX) < until;
        may_have_droppable && (has_many || is_overdue)
    }

    fn recompute_oldest_tombstone(&mut self) {
        let tombstones = self.entries().filter(|entry| entry.is_tombstone());
        self.oldest_tombstone = tombstones.map(Entry::deleted_at).min().unwrap_or(Timestamp::MAX);
    }
}

fn has_expired_too_early(entry: &Entry, until_ms: u64) -> bool {
    entry.is_tombstone() && entry.expiry_ms().is_some_and(|expiry_ms| expiry_ms > until_ms)
}

/// Gives a tombstone the version just below its own. It loses its expiry, so that it is demoted
/// only once.
fn demote(tombstone: Record) -> Record {
    let old = tombstone.version;
    let version = Version::from_timestamp(old.timestamp(), old.run_id().saturating_sub(1));
    Record { version, expiry_ms: None, ..tombstone }
}
