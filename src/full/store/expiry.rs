//! Removal of expired values.
//!
//! A client stores a session with `EX 60` and never reads it again. After a minute, readers treat
//! the value as missing, but it still takes memory. So a background thread walks over the shards
//! and removes such values, which Redis calls *active expiration*. Each shard knows a time before
//! which none of its values expires, so the walk skips most shards without visiting their entries.
//!
//! That is not enough for a cache with three million keys, where something has always expired in
//! each shard. A *search* would visit 3,000 entries to find one or two. So the search of a large
//! shard waits until an eighth of the shard may have expired, but for ten seconds at most. Readers
//! do not notice the delay, since they check the expiry themselves.
//!
//! In eventual mode, an expired value becomes a tombstone with the *same version*. The digests do
//! not change, so each node can do this at its own time, and nothing is logged or sent.
//!
//! In Raft mode, the leader only finds the keys here, and deletes them through its log.

use super::KeyValueStore;
use super::record::{Entry, Record};
use super::size::Size;

/// A shard with up to this many entries is cheap to search. A store of 100,000 keys has hardly any
/// larger one.
const SMALL_SHARD_ENTRIES_MAX: usize = 128;

/// A larger shard is searched once one in this many of its keys, or of its bytes, may have expired.
pub(crate) const EXPIRED_SHARE_DIVISOR: u64 = 8;

/// How long after one search the next is due, however little has expired.
const SEARCH_INTERVAL_MAX_MS: u64 = 10_000;

/// [`KeyValueStore::expired`] stops collecting keys once it has this many bytes of them.
const EXPIRED_KEY_BYTES_MAX: usize = 1024 * 1024;

/// How soon expired values are to be removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pace {
    /// Once that is worth a search of their shard.
    Economical,
    /// At once, whatever it costs, because the node needs the room.
    Urgent,
}

/// Upper bounds on what expires in a shard before its next search is overdue.
///
/// A search counts exactly that. Until the next one, each new value with an expiry adds to the
/// counts, however late it expires, and removing a value does not lower them. So a search may come
/// early, but only after writes to an eighth of the shard, which cost more than the search.
#[derive(Default)]
pub(super) struct ExpiryForecast {
    /// When the shard was last searched for all of its expired values.
    searched_at_ms: u64,
    keys: u64,
    bytes: u64,
}

impl ExpiryForecast {
    /// Counts a value that may expire.
    #[inline]
    pub(super) fn add(&mut self, entry: &Entry) {
        self.keys += 1;
        self.bytes += entry.bytes().len() as u64;
    }

    /// Returns whether a shard of this `size` may have enough expired values to justify a search.
    fn is_worth_searching(&self, size: &Size, now_ms: u64) -> bool {
        let has_many_keys = self.keys * EXPIRED_SHARE_DIVISOR >= size.keys as u64;
        let has_many_bytes = self.bytes * EXPIRED_SHARE_DIVISOR >= size.value_bytes();

        // A clock that was set back must not postpone the search until it has caught up.
        let is_overdue = now_ms.abs_diff(self.searched_at_ms) >= SEARCH_INTERVAL_MAX_MS;

        has_many_keys || has_many_bytes || is_overdue
    }
}

impl KeyValueStore {
    /// Returns whether it is time to search a shard with [`Self::expired`].
    pub(crate) fn is_search_due(&self, index: usize, now_ms: u64, pace: Pace) -> bool {
        let shard = self.lock(index);
        if shard.next_expiry_ms > now_ms {
            return false;
        }

        let is_small = shard.map.len() <= SMALL_SHARD_ENTRIES_MAX;
        let is_urgent = pace == Pace::Urgent;
        is_small || is_urgent || shard.expiry_forecast.is_worth_searching(&shard.size, now_ms)
    }

    /// Returns the keys of a shard whose values have expired, up to about 1 MiB of them. Once the
    /// caller has removed those, the next call returns more.
    pub fn expired(&self, index: usize, now_ms: u64) -> Vec<Box<[u8]>> {
        let mut shard = self.lock(index);
        if shard.next_expiry_ms > now_ms {
            return Vec::new();
        }

        let mut keys = Vec::new();
        let mut key_bytes = 0;
        let mut next_expiry_ms = u64::MAX;
        let mut forecast = ExpiryForecast { searched_at_ms: now_ms, keys: 0, bytes: 0 };

        for entry in shard.entries() {
            let Some(expiry_ms) = entry.live_expiry_ms() else { continue };

            // The bounds must cover the expired values too, since the caller may fail to remove
            // them.
            next_expiry_ms = next_expiry_ms.min(expiry_ms);
            if expiry_ms.saturating_sub(now_ms) < SEARCH_INTERVAL_MAX_MS {
                forecast.add(entry);
            }

            if expiry_ms <= now_ms && key_bytes < EXPIRED_KEY_BYTES_MAX {
                key_bytes += entry.key().len();
                keys.push(entry.key().into());
            }
        }

        // The keys beyond the limit must not have to wait for another interval.
        if key_bytes >= EXPIRED_KEY_BYTES_MAX {
            forecast.searched_at_ms = shard.expiry_forecast.searched_at_ms;
        }

        shard.next_expiry_ms = next_expiry_ms;
        shard.expiry_forecast = forecast;
        keys
    }

    /// Removes the value of a key if it has expired. Returns whether a value was removed.
    ///
    /// This leaves a tombstone with the value's version and expiry, unless `keep_tombstone` returns
    /// false, which is correct only if no other node can have the key.
    pub fn expire(&self, key: &[u8], now_ms: u64, keep_tombstone: impl FnOnce() -> bool) -> bool {
        let (hash, mut shard) = self.lock_key(key);

        // A client may have written the key since `expired` returned it.
        let expiry_ms = shard.get(key).and_then(Entry::live_expiry_ms);
        let has_expired = expiry_ms.is_some_and(|expiry_ms| expiry_ms <= now_ms);
        if !has_expired {
            return false;
        }

        if let Some(old) = shard.take(hash, key)
            && keep_tombstone()
        {
            let tombstone = Record { value: None, ..old.record() };
            shard.put(hash, Entry::new(&tombstone));
        }
        shard.report_size();
        true
    }
}

#[cfg(test)]
mod tests;
