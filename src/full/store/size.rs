//! Counts of the keys and bytes in a shard, a database or the whole store.
//!
//! `INFO` needs these counts often. Each shard updates its own counts with every write, so adding
//! them up visits 1,024 shards but no entries.

use super::record::Entry;

/// How much is stored. An expired value counts as a key until it is removed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Size {
    /// The number of keys that have a value.
    pub keys: usize,
    /// How many of those values have an expiry.
    pub expiring: usize,
    /// The sum of those expiries, in milliseconds since 1970. It may exceed 64 bits.
    expiry_sum_ms: i128,
    /// The number of tombstones.
    pub tombstones: usize,
    /// The total length of the encoded records, including tombstones.
    pub bytes: u64,
    /// The part of `bytes` that tombstones take.
    pub tombstone_bytes: u64,
}

impl Size {
    /// Counts an entry that is inserted (`delta` is 1) or removed (`delta` is -1).
    #[inline(always)]
    pub fn adjust(&mut self, entry: &Entry, delta: isize) {
        let bytes_delta = (delta * entry.bytes().len() as isize) as i64;
        self.bytes = self.bytes.wrapping_add_signed(bytes_delta);

        if entry.is_tombstone() {
            self.tombstones = self.tombstones.wrapping_add_signed(delta);
            self.tombstone_bytes = self.tombstone_bytes.wrapping_add_signed(bytes_delta);
            return;
        }

        self.keys = self.keys.wrapping_add_signed(delta);
        if let Some(expiry_ms) = entry.expiry_ms() {
            self.expiring = self.expiring.wrapping_add_signed(delta);
            self.expiry_sum_ms += delta as i128 * i128::from(expiry_ms);
        }
    }

    /// Adds the counts of `other` to these.
    pub fn accumulate(&mut self, other: Size) {
        self.keys += other.keys;
        self.expiring += other.expiring;
        self.expiry_sum_ms += other.expiry_sum_ms;
        self.tombstones += other.tombstones;
        self.bytes += other.bytes;
        self.tombstone_bytes += other.tombstone_bytes;
    }

    /// Removes the counts of `part`, which must be included in these.
    pub(super) fn subtract(&mut self, part: Size) {
        self.keys -= part.keys;
        self.expiring -= part.expiring;
        self.expiry_sum_ms -= part.expiry_sum_ms;
        self.tombstones -= part.tombstones;
        self.bytes -= part.bytes;
        self.tombstone_bytes -= part.tombstone_bytes;
    }

    /// Returns the part of `bytes` that values and their keys take.
    pub(super) fn value_bytes(&self) -> u64 {
        self.bytes - self.tombstone_bytes
    }

    /// Returns the counts of the values alone.
    pub(super) fn without_tombstones(self) -> Size {
        Size { tombstones: 0, bytes: self.value_bytes(), tombstone_bytes: 0, ..self }
    }

    /// Returns the mean time to live of the values that have an expiry, or 0 if there are none.
    pub(crate) fn average_ttl_ms(&self, now_ms: u64) -> u64 {
        if self.expiring == 0 {
            return 0;
        }

        let average_expiry_ms = (self.expiry_sum_ms / self.expiring as i128) as u64;
        average_expiry_ms.saturating_sub(now_ms)
    }
}
