//! Expiry updates: short records for a long value of which only the expiry changes.
//!
//! A web application extends a session with `EXPIRE` or `GETEX` on every request. If the session
//! has 50 KB, a full record would send those 50 KB to the log and to every peer each time.
//!
//! An *expiry update* is a record that has the hash of the value in place of the value. Its reader
//! should have the value from an earlier record, and uses the hash to check that. This is a simple
//! form of delta encoding. The map and the snapshots always hold full records.
//!
//! ```text
//! offset  size       field
//! 0       24 or 32   header and expiry as in a full record; value_len is 8, with bit 29 set
//! ...     key_len    key
//! ...     8          value_hash  u64, little-endian: see `hasher::value_hash`
//! ```
//!
//! In this example, `name` has a value of 1,024 zero bytes. A write with the version
//! `(0x0000_0192_0000_0002, 0xA1)` sets its expiry to `0x0000_0199_0000_0000`:
//!
//! ```text
//! 02 00 00 00 92 01 00 00 | a1 00 00 00 00 00 00 00 | 04 00 00 00 | 08 00 00 60
//!     00 00 00 00 99 01 00 00 | 6e 61 6d 65 | 28 c3 6f 31 3f 98 04 89
//! ```
//!
//! # When the value is missing
//!
//! Unlike full records, expiry updates cannot be merged in any order.
//!
//! - Recovery may come to an update before the record or snapshot that has its value. It sets the
//!   update aside, and tries again after all other records. If the value is still missing, it was
//!   deleted or had expired before a snapshot, or was in a damaged file, and the update is dropped.
//! - A peer that lacks the value replies with the key, and the link sends the full record. Until
//!   then, the write does not count as acknowledged. Anti-entropy always sends full records.
//!
//! # What is left out
//!
//! Transactions, scripts and Raft mode always log the full value. So does a change to a value
//! shorter than [`VALUE_BYTES_MIN`].

use std::borrow::Cow;

use super::KeyValueStore;
use super::record::{
    EXPIRY_FOLLOWS, EXPIRY_UPDATE, Entry, HEADER_BYTES, Record, decode_sequence,
    read_value_len_field, write_value_len_field,
};
use crate::base::error::Result;
use crate::base::hasher::value_hash;

/// The shortest value for which an expiry update is used.
///
/// A server without support for expiry updates refuses a log that contains one. For a short value,
/// the saving is not worth losing the ability to downgrade.
pub const VALUE_BYTES_MIN: usize = 1024;

/// The length of the hash that replaces the value.
const HASH_BYTES: u32 = 8;

/// A record in the log or from a peer, which is either a full record or an expiry update.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EncodedUpdate<'a> {
    /// The record. For an expiry update, its `value` is the hash of the real value.
    pub record: Record<'a>,
    /// Whether this is an expiry update.
    pub is_expiry_update: bool,
}

impl<'a> EncodedUpdate<'a> {
    /// Decodes the record at the start of `bytes`, and returns it with its encoded length.
    #[inline]
    pub fn decode(bytes: &'a [u8]) -> Result<(EncodedUpdate<'a>, usize)> {
        // Ignore `EXPIRY_FOLLOWS`, which is not set in an update that removes the expiry.
        let is_expiry_update = bytes.len() >= HEADER_BYTES
            && (read_value_len_field(bytes) & !EXPIRY_FOLLOWS) == (EXPIRY_UPDATE | HASH_BYTES);

        let (record, len) = if is_expiry_update {
            // Without its flag, the update looks like a full record whose value is the hash.
            Record::decode_with(bytes, read_value_len_field(bytes) & !EXPIRY_UPDATE)?
        } else {
            Record::decode(bytes)?
        };
        Ok((EncodedUpdate { record, is_expiry_update }, len))
    }

    /// Returns whether this expiry update was made for `value`.
    pub(super) fn refers_to(&self, value: &[u8]) -> bool {
        self.record.value == Some(&value_hash(value).to_le_bytes())
    }

    /// Appends the encoded record to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let start = out.len();
        self.record.encode(out);

        if self.is_expiry_update {
            let encoded = &mut out[start..];
            write_value_len_field(encoded, read_value_len_field(encoded) | EXPIRY_UPDATE);
        }
    }
}

/// Decodes consecutive records from the log or from a peer. The iterator ends after an error.
pub fn decode_log(bytes: &[u8]) -> impl Iterator<Item = Result<EncodedUpdate<'_>>> + Clone {
    decode_sequence(bytes, EncodedUpdate::decode)
}

impl KeyValueStore {
    /// Appends an expiry update for the key's current entry to `out`. Returns false and appends
    /// nothing if the key has no value of at least [`VALUE_BYTES_MIN`] bytes.
    pub fn copy_expiry_update(&self, key: &[u8], out: &mut Vec<u8>) -> bool {
        self.with_entry(key, |entry| entry.is_some_and(|entry| encode_expiry_update(entry, out)))
    }
}

/// Returns what the log gets for a new entry. That is an expiry update if only the expiry has
/// changed and the value is long enough, and otherwise the full record.
#[inline(always)]
pub(crate) fn log_record(entry: &Entry, is_expiry_update: bool) -> Cow<'_, [u8]> {
    if is_expiry_update {
        let mut update = Vec::new();
        if encode_expiry_update(entry, &mut update) {
            return Cow::Owned(update);
        }
    }
    Cow::Borrowed(entry.bytes())
}

/// Appends an expiry update for an entry to `out`. Returns false and appends nothing if the entry
/// has no value of at least [`VALUE_BYTES_MIN`] bytes.
fn encode_expiry_update(entry: &Entry, out: &mut Vec<u8>) -> bool {
    let Some(value) = entry.value() else { return false };
    if value.len() < VALUE_BYTES_MIN {
        return false;
    }

    let hash = value_hash(value).to_le_bytes();
    let record = Record { value: Some(&hash), ..entry.record() };
    EncodedUpdate { record, is_expiry_update: true }.encode(out);
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::random::Random;
    use crate::command::operation::Change;
    use crate::store::tests::{no_log, sorted_records};
    use crate::store::version::Version;

    /// A store with a log in memory, which has one element for each record.
    #[derive(Default)]
    struct LoggingStore {
        store: KeyValueStore,
        log: Vec<Vec<u8>>,
    }

    impl LoggingStore {
        fn change(&mut self, key: &[u8], change: &Change) {
            let version = Version::from_timestamp(0x0192_0000_0001 + self.log.len() as u64, 0xA1);
            let keep_tombstone = true;
            let append = |record: &[u8]| {
                self.log.push(record.into());
                0
            };
            self.store.change(key, change, keep_tombstone, |_| version, append);
        }

        fn put(&mut self, key: &[u8], value: &[u8]) {
            self.change(key, &Change::Value { value: value.into(), expiry_ms: None });
        }

        fn delete(&mut self, key: &[u8]) {
            self.change(key, &Change::Deleted);
        }

        fn set_expiry(&mut self, key: &[u8], expiry_ms: Option<u64>) {
            self.change(key, &Change::Expiry(expiry_ms));
        }
    }

    /// Replays a log into an empty store as recovery does, and returns the store's records.
    fn replay<'a>(log: impl IntoIterator<Item = &'a Vec<u8>>) -> Vec<Vec<u8>> {
        let store = KeyValueStore::new();
        let mut set_aside = Vec::new();

        for bytes in log {
            let (update, len) = EncodedUpdate::decode(bytes).expect("the log is valid");
            assert_eq!(len, bytes.len());
            if store.merge_update(&update, no_log).is_none() {
                set_aside.push(update);
            }
        }
        for update in set_aside {
            store.merge_update(&update, no_log);
        }

        sorted_records(&store)
    }

    #[test]
    fn the_encoding_matches_the_documented_example() {
        let mut node = LoggingStore::default();
        node.put(b"name", &[0; 1_024]);
        node.set_expiry(b"name", Some(0x0199_0000_0000));

        let bytes = b"\x02\0\0\0\x92\x01\0\0\xa1\0\0\0\0\0\0\0\x04\0\0\0\x08\0\0\x60\
                      \0\0\0\0\x99\x01\0\0name\x28\xc3o1?\x98\x04\x89";
        assert_eq!(node.log[1].escape_ascii().to_string(), bytes.escape_ascii().to_string());

        assert!(Record::decode(bytes).is_err(), "it must not be mistaken for a full record");
        for len in 0..bytes.len() {
            assert!(EncodedUpdate::decode(&bytes[..len]).is_err(), "truncated to {len} bytes");
        }
    }

    #[test]
    fn a_short_value_is_logged_in_full() {
        let mut node = LoggingStore::default();
        node.put(b"k", &[1; VALUE_BYTES_MIN - 1]);
        node.set_expiry(b"k", Some(5));

        assert_eq!(sorted_records(&node.store), [&*node.log[1]]);
    }

    #[test]
    fn replaying_a_log_in_any_order_gives_the_same_map() {
        for seed in 0..300 {
            let mut random = Random(seed);
            let mut node = LoggingStore::default();

            for _ in 0..30 {
                let key = &[b"abc"[random.below(3) as usize]];
                match random.below(8) {
                    0 => node.delete(key),
                    // There are few different values, so that an earlier one often comes back.
                    1 | 2 => node.put(key, &[random.below(3) as u8; VALUE_BYTES_MIN]),
                    3 => node.put(key, &[7; 3]),
                    4 => node.set_expiry(key, None),
                    _ => node.set_expiry(key, Some(random.below(1_000))),
                }
            }

            // A Fisher-Yates shuffle.
            for index in (1..node.log.len()).rev() {
                node.log.swap(index, random.below(index as u64 + 1) as usize);
            }
            assert_eq!(replay(&node.log), sorted_records(&node.store), "seed {seed}");
        }
    }

    #[test]
    fn an_expiry_update_without_its_value_changes_nothing() {
        let mut node = LoggingStore::default();
        node.put(b"k", &[1; 2_000]);
        node.put(b"k", &[2; 2_000]);
        node.set_expiry(b"k", Some(5));
        let other_value = &node.log[0];
        let update = &node.log[2];

        assert!(replay([update]).is_empty());
        assert_eq!(replay([other_value, update]), [other_value.as_slice()]);
    }
}
