//! Guards that keep the shard of one key locked while the caller reads or changes the key.
//!
//! `INCR visits` reads the old value, computes the new one, gets a version, logs the record and
//! stores it. No other thread may touch the key in between, but the store knows neither commands
//! nor clocks nor the log. So it hands out a guard, and the caller takes those steps in order.
//!
//! A thread that holds a guard must not use the store in any other way, or it may deadlock.

use std::ops::DerefMut;
use std::sync::MutexGuard;

use super::KeyValueStore;
use super::record::{Entry, Record};
use super::shard::Shard;
use super::version::Version;
use crate::base::types::{LogPosition, Timestamp};
use crate::command::operation::{Change, CurrentValue};

/// A key that is locked for reading.
pub(crate) struct ReadGuard<'a> {
    shard: MutexGuard<'a, Shard>,
    key: &'a [u8],
}

/// A key that is locked for writing. `S` is the lock of its shard, or in a write of several keys, a
/// reference to a shard that is locked already.
///
/// The guard takes the key's entry out of the map, so that the new entry can reuse its allocation.
/// Dropping the guard puts the entry back, so a caller that changes nothing can simply return.
pub(crate) struct WriteGuard<'a, S: DerefMut<Target = Shard> = MutexGuard<'a, Shard>> {
    shard: S,
    key: &'a [u8],
    hash: u64,
    old: Option<Entry>,
}

impl KeyValueStore {
    /// Locks the shard of `key` until the guard is dropped.
    #[inline]
    pub(crate) fn lock_for_read<'a>(&'a self, key: &'a [u8]) -> ReadGuard<'a> {
        let (_hash, shard) = self.lock_key(key);
        ReadGuard { shard, key }
    }

    /// Like [`Self::lock_for_read`], for a caller that may change the key.
    #[inline(always)]
    pub(crate) fn lock_for_write<'a>(&'a self, key: &'a [u8]) -> WriteGuard<'a> {
        let (hash, shard) = self.lock_key(key);
        WriteGuard::new(shard, hash, key)
    }
}

impl ReadGuard<'_> {
    /// Looks up the key's entry, which may be a tombstone or an expired value.
    #[inline]
    pub(crate) fn entry(&self) -> Option<&Entry> {
        self.shard.get(self.key)
    }

    /// Returns false if the key certainly has no expiry. This is cheaper than a lookup.
    #[inline]
    pub(crate) fn may_expire(&self) -> bool {
        self.shard.next_expiry_ms < u64::MAX
    }

    /// Returns the shard's log position: see [`KeyValueStore::position`].
    #[inline]
    pub(crate) fn position(&self) -> LogPosition {
        self.shard.position
    }
}

impl<'a, S: DerefMut<Target = Shard>> WriteGuard<'a, S> {
    #[inline(always)]
    pub(super) fn new(mut shard: S, hash: u64, key: &'a [u8]) -> Self {
        let old = shard.take(hash, key);
        WriteGuard { shard, key, hash, old }
    }

    /// Returns the key's value, whether or not it has expired.
    #[inline]
    pub(crate) fn current(&self) -> Option<CurrentValue<'_>> {
        self.old.as_ref().and_then(Entry::current)
    }

    /// Returns the version of the key's value or tombstone.
    #[inline]
    pub(crate) fn version(&self) -> Option<Version> {
        self.old.as_ref().map(Entry::version)
    }

    /// Returns the timestamp that a client's write must exceed.
    #[inline]
    pub(crate) fn timestamp(&self) -> Timestamp {
        self.version().map_or(0, |version| version.timestamp())
    }

    /// Returns the shard's log position: see [`KeyValueStore::position`].
    #[inline]
    pub(crate) fn position(&self) -> LogPosition {
        self.shard.position
    }

    /// Records that the log has the key's new record, which ends at `position`.
    #[inline]
    pub(crate) fn set_position(&mut self, position: LogPosition) {
        self.shard.position = position;
    }

    /// Builds the entry for a client's `change`, which must not be [`Change::Unchanged`]. This uses
    /// up the old entry, so [`Self::store`] must follow.
    #[inline(always)]
    pub(crate) fn build_entry(&mut self, version: Version, change: &Change) -> Entry {
        assert!(
            Some(version) > self.version() || self.timestamp() == Timestamp::MAX,
            "a new version must exceed the one it replaces"
        );

        if let Change::Expiry(expiry_ms) = *change
            && let Some(old) = self.old.take()
        {
            return old.with_expiry(version, expiry_ms);
        }

        let (value, expiry_ms) = change.value_and_expiry();
        Entry::replacing(self.old.take(), &Record { version, key: self.key, value, expiry_ms })
    }

    /// Hands over the old entry, for a merge to build the new one from. [`Self::store`] must
    /// follow.
    #[inline]
    pub(super) fn take_old_entry(&mut self) -> Option<Entry> {
        self.old.take()
    }

    /// Stores the key's new entry, and releases the key.
    ///
    /// A delete leaves a tombstone only if `keeps_tombstones` is set. Leaving none is correct only
    /// if no other node can have the key. Decide that while the key is locked, so that the old
    /// value cannot be sent to a new peer between the decision and the delete.
    #[inline(always)]
    pub(crate) fn store(mut self, entry: Entry, keeps_tombstones: bool) {
        debug_assert!(self.old.is_none(), "the new entry must be built from the old one");

        if keeps_tombstones || !entry.is_tombstone() {
            self.shard.put(self.hash, entry);
        }
        self.shard.report_size();
    }

    /// Like [`Self::store`], for a record. It allocates no tombstone that would only be discarded.
    pub(super) fn store_record(mut self, record: &Record, keeps_tombstones: bool) {
        let old = self.old.take();
        if keeps_tombstones || record.value.is_some() {
            self.shard.put(self.hash, Entry::replacing(old, record));
        }
        self.shard.report_size();
    }
}

impl<S: DerefMut<Target = Shard>> Drop for WriteGuard<'_, S> {
    #[inline(always)]
    fn drop(&mut self) {
        if let Some(old) = self.old.take() {
            self.shard.put(self.hash, old);
        }
    }
}
