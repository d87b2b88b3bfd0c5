//! The entry: an encoded record that owns its bytes, as the map holds it.
//!
//! A map from keys to values would make two allocations for each key. An [`Entry`] keeps the
//! version, the key and the value in one. With a 16-byte key and a 64-byte value, that takes about
//! 150 bytes per key instead of about 215.

use std::borrow::Borrow;
use std::hash::{Hash, Hasher};

use super::{
    EXPIRY_BYTES, EXPIRY_FOLLOWS, HEADER_BYTES, Record, TOMBSTONE, read_key_len,
    read_value_len_field, read_version, write_value_len_field, write_version,
};
use crate::base::numbers::u64_at;
use crate::base::types::{Timestamp, timestamp_from_millis};
use crate::command::operation::CurrentValue;
use crate::store::databases;
use crate::store::version::Version;

/// A value or a tombstone in the map.
///
/// The bytes are always exactly one full record in the current format, so the accessors do not
/// validate them. An entry hashes and compares as its key, which lets a `HashMap` of entries be
/// searched with a `&[u8]`.
#[derive(Clone, Debug, Eq)]
pub struct Entry(Box<[u8]>);

impl Entry {
    /// Encodes a record into a new allocation.
    pub fn new(record: &Record) -> Self {
        databases::track_prefix_use(record.key);

        let mut bytes = Vec::with_capacity(record.encoded_len());
        record.encode(&mut bytes);
        Entry(bytes.into_boxed_slice())
    }

    /// Encodes a record, and reuses the allocation of the key's `old` entry if the layout is the
    /// same. Overwriting a value with one of equal length thus allocates nothing.
    #[inline(always)]
    pub fn replacing(old: Option<Entry>, record: &Record) -> Self {
        let Some(mut entry) = old else { return Entry::new(record) };
        debug_assert_eq!(entry.key(), record.key);

        let has_same_layout = entry.0.len() == record.encoded_len()
            && entry.has_expiry() == record.expiry_ms.is_some();
        if !has_same_layout {
            return Entry::new(record);
        }

        entry.set_version_and_expiry(record.version, record.expiry_ms);

        // An empty value and a tombstone have the same length, so the flags may change.
        write_value_len_field(&mut entry.0, record.value_len_field());

        let value_start = entry.value_start();
        entry.0[value_start..].copy_from_slice(record.value.unwrap_or_default());
        entry
    }

    /// Returns this entry with another version and expiry. The value is copied only if the entry
    /// gains or loses its expiry, which changes its length.
    pub fn with_expiry(mut self, version: Version, expiry_ms: Option<u64>) -> Self {
        if self.has_expiry() != expiry_ms.is_some() {
            return Entry::new(&Record { version, expiry_ms, ..self.record() });
        }

        self.set_version_and_expiry(version, expiry_ms);
        self
    }

    /// Overwrites the version and the expiry. `expiry_ms` must be given if and only if the entry
    /// has one.
    #[inline]
    fn set_version_and_expiry(&mut self, version: Version, expiry_ms: Option<u64>) {
        write_version(&mut self.0, version);

        if let Some(expiry_ms) = expiry_ms {
            let field = &mut self.0[HEADER_BYTES..HEADER_BYTES + EXPIRY_BYTES];
            field.copy_from_slice(&expiry_ms.to_le_bytes());
        }
    }

    /// Returns the encoded record.
    pub fn bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns the decoded record.
    pub fn record(&self) -> Record<'_> {
        Record {
            version: self.version(),
            key: self.key(),
            value: self.value(),
            expiry_ms: self.expiry_ms(),
        }
    }

    /// Returns the version of the write.
    #[inline]
    pub fn version(&self) -> Version {
        read_version(&self.0)
    }

    /// Returns the key.
    #[inline]
    pub fn key(&self) -> &[u8] {
        &self.0[self.key_start()..self.value_start()]
    }

    /// Returns the value, or `None` for a tombstone.
    #[inline]
    pub fn value(&self) -> Option<&[u8]> {
        if self.is_tombstone() { None } else { Some(&self.0[self.value_start()..]) }
    }

    /// Returns the value with its expiry, or `None` for a tombstone.
    #[inline]
    pub fn current(&self) -> Option<CurrentValue<'_>> {
        self.value().map(|value| CurrentValue { value, expiry_ms: self.expiry_ms() })
    }

    /// Returns whether this entry is a tombstone.
    #[inline]
    pub fn is_tombstone(&self) -> bool {
        read_value_len_field(&self.0) & TOMBSTONE != 0
    }

    /// Returns when the value expires, or for a tombstone when it expired, in milliseconds since
    /// 1970.
    #[inline]
    pub fn expiry_ms(&self) -> Option<u64> {
        if self.has_expiry() { Some(u64_at(&self.0, HEADER_BYTES)) } else { None }
    }

    /// Like [`Entry::expiry_ms`], but returns `None` for a tombstone. The time may be in the past.
    #[inline]
    pub fn live_expiry_ms(&self) -> Option<u64> {
        if self.is_tombstone() { None } else { self.expiry_ms() }
    }

    /// Returns the time from which the age of a tombstone counts.
    ///
    /// That is the timestamp of the delete. The tombstone of an expired value keeps the value's
    /// version, which may be much older, so its age counts from the expiry instead. It never counts
    /// from before the write that set that expiry, which the peers must get first.
    pub fn deleted_at(&self) -> Timestamp {
        match self.expiry_ms() {
            Some(expiry_ms) => timestamp_from_millis(expiry_ms).max(self.version().changed_at()),
            None => self.version().timestamp(),
        }
    }

    #[inline]
    fn has_expiry(&self) -> bool {
        read_value_len_field(&self.0) & EXPIRY_FOLLOWS != 0
    }

    #[inline]
    fn key_start(&self) -> usize {
        // Every comparison of keys calls this, so it multiplies to avoid a branch.
        HEADER_BYTES + usize::from(self.has_expiry()) * EXPIRY_BYTES
    }

    #[inline]
    fn value_start(&self) -> usize {
        self.key_start() + read_key_len(&self.0)
    }
}

impl Borrow<[u8]> for Entry {
    fn borrow(&self) -> &[u8] {
        self.key()
    }
}

impl Hash for Entry {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.key().hash(state);
    }
}

impl PartialEq for Entry {
    fn eq(&self, other: &Self) -> bool {
        self.key() == other.key()
    }
}
