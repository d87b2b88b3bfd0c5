//! The format of log entries on disk and on the wire.
//!
//! ```text
//! offset  size  field
//! 0       8     index    u64
//! 8       8     term     u64
//! 16      1     kind     0 no-op, 1 command, 2 membership
//! 17      4     len      u32: the size of the payload
//! 21      len   payload  the records of a command, or the text described in `raft::membership`
//! ```
//!
//! All numbers are little-endian.
//!
//! Raft would commit a command that no node can apply, and then it would be too late to reject it.
//! So decoding also validates the [records](super::records) of a command. That is why this file is
//! not a part of [`crate::raft`].

use std::borrow::Cow;
use std::sync::Arc;

use super::records::decode_records;
use crate::base::error::{Error, Result};
use crate::base::numbers::{u32_at, u64_at};
use crate::command::operation::atomic::ATOMIC_BYTES_MAX;
use crate::peers::messages::raft_messages::EncodedAppendEntries;
use crate::raft::entry::ENTRY_HEADER_BYTES;
use crate::raft::{AppendEntries, Entry, Membership, Payload};
use crate::store::record::decode_sequence;

// The offsets of the header's fields.
const INDEX_OFFSET: usize = 0;
const TERM_OFFSET: usize = 8;
const KIND_OFFSET: usize = 16;
const LEN_OFFSET: usize = 17;

// The values of the `kind` field.
const KIND_NOOP: u8 = 0;
const KIND_COMMAND: u8 = 1;
const KIND_MEMBERSHIP: u8 = 2;

/// Appends the encoded entry to `out`.
pub fn encode_entry(entry: &Entry, out: &mut Vec<u8>) {
    let (kind, payload): (u8, Cow<[u8]>) = match &entry.payload {
        Payload::Noop => (KIND_NOOP, Cow::Borrowed(&[])),
        Payload::Command(records) => (KIND_COMMAND, Cow::Borrowed(records)),
        Payload::Membership(members) => (KIND_MEMBERSHIP, Cow::Owned(members.encode().into())),
    };
    out.reserve(ENTRY_HEADER_BYTES + payload.len());

    out.extend_from_slice(&entry.index.to_le_bytes());
    out.extend_from_slice(&entry.term.to_le_bytes());
    out.push(kind);
    out.extend_from_slice(&(payload.len() as u32).to_le_bytes());
    out.extend_from_slice(&payload);
}

/// Decodes the entry at the start of `bytes`, and returns it with its encoded length. Malformed
/// input causes an error, never a panic.
pub fn decode_entry(bytes: &[u8]) -> Result<(Entry, usize)> {
    if bytes.len() < ENTRY_HEADER_BYTES {
        return Err(corrupt_entry_error("truncated header"));
    }

    let payload_len = u32_at(bytes, LEN_OFFSET) as usize;
    if payload_len > ATOMIC_BYTES_MAX {
        return Err(corrupt_entry_error("payload length out of range"));
    }
    let end = ENTRY_HEADER_BYTES + payload_len;
    let Some(payload) = bytes.get(ENTRY_HEADER_BYTES..end) else {
        return Err(corrupt_entry_error("truncated payload"));
    };

    let entry = Entry {
        index: u64_at(bytes, INDEX_OFFSET),
        term: u64_at(bytes, TERM_OFFSET),
        payload: decode_payload(bytes[KIND_OFFSET], payload)?,
    };
    Ok((entry, end))
}

fn decode_payload(kind: u8, bytes: &[u8]) -> Result<Payload> {
    match kind {
        KIND_NOOP if bytes.is_empty() => Ok(Payload::Noop),
        KIND_COMMAND => {
            for record in decode_records(bytes) {
                record?;
            }
            Ok(Payload::Command(bytes.to_vec()))
        }
        KIND_MEMBERSHIP => Ok(Payload::Membership(Arc::new(Membership::decode(bytes)?))),
        _ => Err(corrupt_entry_error("unknown kind, or a no-op with a payload")),
    }
}

/// Encodes the entries of a request, so that it can be sent.
pub fn encode_append_entries(request: &AppendEntries) -> EncodedAppendEntries {
    let mut entries = Vec::new();
    for entry in &request.entries {
        encode_entry(entry, &mut entries);
    }

    EncodedAppendEntries {
        term: request.term,
        prev_log: request.prev_log,
        leader_commit: request.leader_commit,
        read_round: request.read_round,
        confirmed_read_round: request.confirmed_read_round,
        entries,
    }
}

/// Decodes the entries of a request that has arrived.
pub fn decode_append_entries(request: &EncodedAppendEntries) -> Result<AppendEntries> {
    let mut entries = Vec::new();
    for entry in decode_sequence(&request.entries, decode_entry) {
        entries.push(Arc::new(entry?));
    }

    Ok(AppendEntries {
        term: request.term,
        prev_log: request.prev_log,
        leader_commit: request.leader_commit,
        read_round: request.read_round,
        confirmed_read_round: request.confirmed_read_round,
        entries,
    })
}

fn corrupt_entry_error(reason: &str) -> Error {
    Error::Corrupt(format!("invalid log entry: {reason}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::state_machine::records::{RaftRecord, changes};
    use crate::store::record::Record;
    use crate::store::version::Version;

    /// Entry 3 of term 2, which sets a key and then flushes the store.
    fn example_entry() -> Entry {
        let put = Record {
            version: Version::from_raft(3, 0, 2),
            key: b"name",
            value: Some(b"Dylan"),
            expiry_ms: None,
        };

        let mut records = Vec::new();
        RaftRecord::Key(put).encode(&mut records);
        RaftRecord::FlushAll(Version::from_raft(3, 1, 2)).encode(&mut records);
        Entry { index: 3, term: 2, payload: Payload::Command(records) }
    }

    fn example_bytes() -> Vec<u8> {
        let mut bytes = Vec::new();
        encode_entry(&example_entry(), &mut bytes);
        bytes
    }

    #[test]
    fn an_entry_round_trips_through_its_golden_bytes() {
        let entry = example_entry();
        let golden = [
            // The entry's header.
            &[3, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 1, 57, 0, 0, 0][..],
            // The put.
            &[0, 0, 0x30, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 4, 0, 0, 0, 5, 0, 0, 0],
            b"nameDylan",
            // The flush.
            &[1, 0, 0x30, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0x80],
        ]
        .concat();

        assert_eq!(example_bytes(), golden);
        assert_eq!(entry.encoded_len(), golden.len());
        assert_eq!(changes(&entry).count(), 2);
        assert_eq!(decode_entry(&golden).expect("the entry is valid"), (entry, golden.len()));
    }

    #[test]
    fn a_truncated_entry_is_rejected() {
        let bytes = example_bytes();
        for len in 0..bytes.len() {
            assert!(decode_entry(&bytes[..len]).is_err(), "truncated to {len} bytes");
        }
    }

    #[test]
    fn a_flipped_bit_never_causes_a_panic() {
        let bytes = example_bytes();
        for offset in 0..bytes.len() {
            for bit in 0..8 {
                let mut corrupted = bytes.clone();
                corrupted[offset] ^= 1 << bit;
                let _ = decode_entry(&corrupted);
            }
        }
    }
}
