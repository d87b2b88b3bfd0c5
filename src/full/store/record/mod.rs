//! The record: one versioned write of one key, encoded the same way everywhere.
//!
//! A client sends `PUT name Dylan`. The node encodes that write once. The same bytes then serve as
//! the [`Entry`] in the map, the record in the write-ahead log, and what the peers receive. Logging
//! or replicating a write is therefore a plain copy.
//!
//! All numbers are little-endian:
//!
//! ```text
//! offset  size       field
//! 0       8          time       u64 ┐ the version: a timestamp and a run id,
//! 8       8          origin     u64 ┘ or in Raft mode a position in the log and a term
//! 16      4          key_len    u32: 1 to 65,536
//! 20      4          value_len  u32: 0 to 67,108,864 in the low 29 bits, and three flags:
//!                               bit 31: this is a tombstone, and the length is 0
//!                               bit 30: an expiry follows the header
//!                               bit 29: this is an expiry update (see `expiry_update`)
//! 24      0 or 8     expiry     u64: milliseconds since 1970, only with bit 30
//! ...     key_len    key
//! ...     value_len  value
//! ```
//!
//! Here is that `PUT`, with timestamp `0x0000_0192_0000_0001` and run id `0xA1`, followed by a
//! `DELETE name`:
//!
//! ```text
//! 01 00 00 00 92 01 00 00 | a1 00 00 00 00 00 00 00 | 04 00 00 00 | 05 00 00 00
//!     6e 61 6d 65 | 44 79 6c 61 6e
//! 02 00 00 00 92 01 00 00 | a1 00 00 00 00 00 00 00 | 04 00 00 00 | 00 00 00 80
//!     6e 61 6d 65
//! ```
//!
//! A tombstone has an expiry if it was left by a value that expired: see [`super::expiry`]. Files
//! of format 1 mark a tombstone with a `value_len` of `0xFFFF_FFFF`, which decoding also accepts.
//!
//! A record has no checksum. The log adds one to each frame of records.

mod entry;

pub use entry::Entry;

use super::version::Version;
use crate::base::error::{Error, Result};
use crate::base::numbers::{u32_at, u64_at};
use crate::command::operation::CurrentValue;
use crate::config::{KEY_BYTES_MAX, VALUE_BYTES_MAX};

// The offsets of the header's fields.
const TIME_OFFSET: usize = 0;
const ORIGIN_OFFSET: usize = 8;
const KEY_LEN_OFFSET: usize = 16;
const VALUE_LEN_OFFSET: usize = 20;

/// The length of a record's header, which does not include the expiry.
pub const HEADER_BYTES: usize = 24;
/// The length of an expiry.
const EXPIRY_BYTES: usize = 8;

/// A flag in `value_len`: the record is a tombstone.
const TOMBSTONE: u32 = 1 << 31;
/// A flag in `value_len`: an expiry follows the header.
pub(super) const EXPIRY_FOLLOWS: u32 = 1 << 30;
/// A flag in `value_len`: the record has the hash of the value in place of the value.
pub(super) const EXPIRY_UPDATE: u32 = 1 << 29;
/// The whole `value_len` of a tombstone in format 1.
const FORMAT_1_TOMBSTONE: u32 = u32::MAX;

// No valid length reaches into the flags.
const _: () = assert!(VALUE_BYTES_MAX < EXPIRY_UPDATE as usize);

/// A decoded record, which borrows its key and value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record<'a> {
    /// The version of the write.
    pub version: Version,
    /// The key, which has 1 to [`KEY_BYTES_MAX`] bytes.
    pub key: &'a [u8],
    /// The value, which has at most [`VALUE_BYTES_MAX`] bytes, or `None` for a tombstone.
    pub value: Option<&'a [u8]>,
    /// When the value expires or expired, in milliseconds since 1970.
    pub expiry_ms: Option<u64>,
}

impl<'a> Record<'a> {
    /// Returns the value with its expiry, or `None` for a tombstone.
    pub fn current(&self) -> Option<CurrentValue<'a>> {
        self.value.map(|value| CurrentValue { value, expiry_ms: self.expiry_ms })
    }

    /// Returns the version if the record has a value that has not expired. `WATCH` compares this.
    pub(crate) fn live_version(&self, now_ms: u64) -> Option<Version> {
        if self.current()?.has_expired(|| now_ms) { None } else { Some(self.version) }
    }

    /// Returns the length of the encoded record.
    #[inline]
    pub fn encoded_len(&self) -> usize {
        let expiry_len = if self.expiry_ms.is_some() { EXPIRY_BYTES } else { 0 };
        let value_len = self.value.map_or(0, <[u8]>::len);
        HEADER_BYTES + expiry_len + self.key.len() + value_len
    }

    /// Appends the encoded record to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.version.time.to_le_bytes());
        out.extend_from_slice(&self.version.origin.to_le_bytes());
        out.extend_from_slice(&(self.key.len() as u32).to_le_bytes());
        out.extend_from_slice(&self.value_len_field().to_le_bytes());

        if let Some(expiry_ms) = self.expiry_ms {
            out.extend_from_slice(&expiry_ms.to_le_bytes());
        }
        out.extend_from_slice(self.key);
        out.extend_from_slice(self.value.unwrap_or_default());
    }

    /// Returns the header's `value_len`, including its flags.
    #[inline]
    fn value_len_field(&self) -> u32 {
        let field = match self.value {
            Some(value) => value.len() as u32,
            None => TOMBSTONE,
        };
        if self.expiry_ms.is_some() { field | EXPIRY_FOLLOWS } else { field }
    }

    /// Decodes the record at the start of `bytes`, and returns it with its encoded length.
    ///
    /// The bytes may come from a damaged file or from the network, so every length is checked
    /// before use. An expiry update is an error here, because its flag makes the length too large.
    #[inline]
    pub fn decode(bytes: &'a [u8]) -> Result<(Record<'a>, usize)> {
        if bytes.len() < HEADER_BYTES {
            return Err(corrupt_error("shorter than its header"));
        }
        Record::decode_with(bytes, read_value_len_field(bytes))
    }

    /// Like [`Record::decode`], but uses `field` in place of the header's `value_len`. `bytes` must
    /// contain a whole header.
    #[inline]
    pub(super) fn decode_with(bytes: &'a [u8], field: u32) -> Result<(Record<'a>, usize)> {
        let key_len = read_key_len(bytes);
        if key_len == 0 || key_len > KEY_BYTES_MAX {
            return Err(corrupt_error("key length out of range"));
        }

        let field = if field == FORMAT_1_TOMBSTONE { TOMBSTONE } else { field };
        let is_tombstone = field & TOMBSTONE != 0;
        let has_expiry = field & EXPIRY_FOLLOWS != 0;
        let value_len = (field & !(TOMBSTONE | EXPIRY_FOLLOWS)) as usize;
        if value_len > VALUE_BYTES_MAX || (is_tombstone && value_len > 0) {
            return Err(corrupt_error("value length out of range"));
        }

        let key_start = if has_expiry { HEADER_BYTES + EXPIRY_BYTES } else { HEADER_BYTES };
        let value_start = key_start + key_len;
        let end = value_start + value_len;
        if bytes.len() < end {
            return Err(corrupt_error("cut short"));
        }

        let record = Record {
            version: read_version(bytes),
            key: &bytes[key_start..value_start],
            value: if is_tombstone { None } else { Some(&bytes[value_start..end]) },
            expiry_ms: if has_expiry { Some(u64_at(bytes, HEADER_BYTES)) } else { None },
        };
        Ok((record, end))
    }

    /// Returns the version in the header at the start of `bytes`, if that header has no key. Such a
    /// header is not a valid record: the Raft log uses it to encode a `FLUSHALL`.
    #[inline]
    pub(crate) fn decode_keyless_header(bytes: &[u8]) -> Option<Version> {
        if bytes.len() < HEADER_BYTES || read_key_len(bytes) > 0 {
            return None;
        }
        Some(read_version(bytes))
    }

    /// Overwrites the version of the encoded record at the start of `bytes`, and returns the
    /// record's length.
    ///
    /// The record must be valid, which the keyless header of a `FLUSHALL` is not. Otherwise this
    /// returns the length of `bytes`, and a caller would skip all later records.
    pub fn restamp(bytes: &mut [u8], version: Version) -> usize {
        write_version(bytes, version);
        Record::decode(bytes).map_or(bytes.len(), |(_record, len)| len)
    }
}

/// Decodes consecutive full records. The iterator ends after an error.
pub fn decode_all(bytes: &[u8]) -> impl Iterator<Item = Result<Record<'_>>> + Clone {
    decode_sequence(bytes, Record::decode)
}

/// Decodes consecutive items with a function that returns the first item of its input and that
/// item's encoded length. The iterator ends after an error.
pub(crate) fn decode_sequence<'a, T>(
    mut bytes: &'a [u8],
    decode: impl Fn(&'a [u8]) -> Result<(T, usize)> + Clone,
) -> impl Iterator<Item = Result<T>> + Clone {
    std::iter::from_fn(move || {
        if bytes.is_empty() {
            return None;
        }

        match decode(bytes) {
            Ok((item, len)) => {
                bytes = &bytes[len..];
                Some(Ok(item))
            }
            Err(error) => {
                // Without a valid length, there is no telling where the next item starts.
                bytes = &[];
                Some(Err(error))
            }
        }
    })
}

fn corrupt_error(reason: &str) -> Error {
    Error::Corrupt(format!("record: {reason}"))
}

// The following functions access the header at the start of `bytes`, which must be complete.

#[inline]
fn read_version(bytes: &[u8]) -> Version {
    Version { time: u64_at(bytes, TIME_OFFSET), origin: u64_at(bytes, ORIGIN_OFFSET) }
}

#[inline]
fn write_version(bytes: &mut [u8], version: Version) {
    bytes[TIME_OFFSET..ORIGIN_OFFSET].copy_from_slice(&version.time.to_le_bytes());
    bytes[ORIGIN_OFFSET..KEY_LEN_OFFSET].copy_from_slice(&version.origin.to_le_bytes());
}

#[inline]
fn read_key_len(bytes: &[u8]) -> usize {
    u32_at(bytes, KEY_LEN_OFFSET) as usize
}

#[inline]
pub(super) fn read_value_len_field(bytes: &[u8]) -> u32 {
    u32_at(bytes, VALUE_LEN_OFFSET)
}

#[inline]
pub(super) fn write_value_len_field(bytes: &mut [u8], field: u32) {
    bytes[VALUE_LEN_OFFSET..HEADER_BYTES].copy_from_slice(&field.to_le_bytes());
}

#[cfg(test)]
mod tests;
