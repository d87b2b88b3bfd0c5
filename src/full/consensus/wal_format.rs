//! The records that Raft writes to the write-ahead log (WAL) and to snapshots.
//!
//! A follower has entries 1 to 9 on disk when a new leader replaces entry 8. The Raft log is
//! truncated, but the WAL is append-only. So the follower just appends the new entry 8, and
//! [`Recovery`] repeats the truncation when it reads that record. The WAL is a history of changes
//! to the Raft log, not a copy of it.
//!
//! ## Records
//!
//! [`crate::durability`] stores the records in checksummed frames. Integers are little-endian.
//!
//! ```text
//! offset  size  field
//! 0       1     kind
//! 1       4     len
//! 5       len   payload
//! ```
//!
//! | kind | where | payload |
//! |---|---|---|
//! | 1, hard state | both | the term, and the id voted for in it or 0 (two `u64`s) |
//! | 2, entry | both | a log entry, as encoded by [`super::state_machine::entry_format`] |
//! | 3, snapshot marker | WAL | the number of the snapshot that includes all earlier records (`u64`) |
//! | 3, commit marker | WAL | a commit index, with bit 63 set (`u64`) |
//! | 4, base | snapshot | the index and term of the last applied entry (two `u64`s), then the membership at that entry as text |
//! | 5, store record | snapshot | one key with its value |
//!
//! ## Snapshots
//!
//! A snapshot replaces the WAL segments before it. Clients keep writing while it is taken:
//!
//! 1. The WAL continues in a new segment.
//! 2. Under the replica's lock, a snapshot marker is appended to the WAL, and the state outside the
//!    store is captured: the base, the hard state, and the entries after the base.
//! 3. That state is written to the snapshot, followed by the store, one shard at a time.
//!
//! The store may change during step 3, so the snapshot can include changes from entries after its
//! base (a *fuzzy* snapshot). This is harmless, because applying an entry is idempotent.

use std::sync::Arc;

pub use super::recovery::Recovery;
use super::state_machine::entry_format::{decode_entry, encode_entry};
use crate::base::error::{Error, Result};
use crate::base::numbers::{u32_at, u64_at};
use crate::base::types::{Index, NodeId};
use crate::durability::format::segment::{
    RAFT_HEADER_BYTES, RAFT_STATE, SegmentKind, SegmentNumber,
};
use crate::raft::{EntryId, Membership, PersistentState, WalRecord};
use crate::store::record::{Record, decode_sequence};

// The kinds of record. Store records are written by `durability`, which defines their kind.
const HARD_STATE: u8 = 1;
pub(super) const ENTRY: u8 = 2;
const MARKER: u8 = 3;
const BASE: u8 = 4;

/// The bit that distinguishes a commit marker from a snapshot marker.
///
/// The two share a kind for compatibility. A reader rejects an unknown kind, but one that does not
/// know this bit only sees the marker of a snapshot that does not exist, and ignores it.
const COMMIT_MARKER_BIT: u64 = 1 << 63;

/// The encoding of `voted_for: None`. No member has this id.
const NO_VOTE: NodeId = 0;

/// Appends the encoding of `record` to `out`.
pub fn encode(record: &WalRecord, out: &mut Vec<u8>) {
    match record {
        WalRecord::HardState { term, voted_for } => {
            let vote = voted_for.unwrap_or(NO_VOTE);
            out.extend(encode_fields(HARD_STATE, &[*term, vote], ""));
        }
        WalRecord::Entry(entry) => {
            out.push(ENTRY);
            out.extend_from_slice(&(entry.encoded_len() as u32).to_le_bytes());
            encode_entry(entry, out);
        }
    }
}

/// Encodes the marker which says that `snapshot` includes all earlier records.
pub fn encode_snapshot_marker(snapshot: SegmentNumber) -> Vec<u8> {
    encode_fields(MARKER, &[snapshot], "")
}

/// Encodes the marker which says that all entries up to `index` are committed.
pub fn encode_commit(index: Index) -> Vec<u8> {
    encode_fields(MARKER, &[COMMIT_MARKER_BIT | index], "")
}

/// Encodes the records that precede the store's records in a snapshot.
pub fn encode_snapshot_header(state: &PersistentState) -> Vec<u8> {
    // The base comes first, because recovery starts afresh when it reads one.
    let mut out =
        encode_fields(BASE, &[state.base.index, state.base.term], &state.members.encode());

    encode(&WalRecord::HardState { term: state.term, voted_for: state.voted_for }, &mut out);
    for entry in &state.entries {
        encode(&WalRecord::Entry(Arc::clone(entry)), &mut out);
    }
    out
}

/// Encodes a record whose payload is some integers followed by text.
fn encode_fields(kind: u8, integers: &[u64], text: &str) -> Vec<u8> {
    let payload_len = size_of_val(integers) + text.len();

    let mut out = vec![kind];
    out.extend_from_slice(&(payload_len as u32).to_le_bytes());
    for integer in integers {
        out.extend_from_slice(&integer.to_le_bytes());
    }
    out.extend_from_slice(text.as_bytes());
    out
}

/// A decoded record of the WAL or of a snapshot.
pub(crate) enum DiskRecord<'a> {
    /// A hard state or an entry.
    Wal(WalRecord),
    /// The snapshot with this number includes all earlier records.
    SnapshotMarker(SegmentNumber),
    /// All entries up to this index are committed.
    CommitMarker(Index),
    /// The last applied entry of a snapshot, and the membership at that entry.
    Base(EntryId, Membership),
    /// One key of a snapshot.
    Store(Record<'a>),
}

/// Decodes consecutive records of a segment. The iterator ends after an error.
pub(crate) fn decode_all(
    records: &[u8],
    segment: SegmentKind,
) -> impl Iterator<Item = Result<DiskRecord<'_>>> {
    decode_sequence(records, move |rest| {
        let payload = first_payload(rest).ok_or_else(|| corrupt_log_error("truncated record"))?;
        let record = decode(rest[0], payload, segment)?;
        Ok((record, RAFT_HEADER_BYTES + payload.len()))
    })
}

/// Returns the payload of the first record in `records`, or `None` if it is truncated.
fn first_payload(records: &[u8]) -> Option<&[u8]> {
    // No kind of record has an empty payload.
    if records.len() <= RAFT_HEADER_BYTES {
        return None;
    }

    let len = u32_at(records, 1) as usize;
    records[RAFT_HEADER_BYTES..].get(..len)
}

fn decode(kind: u8, payload: &[u8], segment: SegmentKind) -> Result<DiskRecord<'_>> {
    match kind {
        HARD_STATE if payload.len() == 16 => Ok(DiskRecord::Wal(decode_hard_state(payload))),
        ENTRY => Ok(DiskRecord::Wal(decode_entry_record(payload)?)),
        MARKER if segment.is_log() && payload.len() == 8 => Ok(decode_marker(payload)),
        BASE if segment.is_snapshot() && payload.len() >= 16 => {
            let base = EntryId { index: u64_at(payload, 0), term: u64_at(payload, 8) };
            let members = Membership::decode(&payload[16..])?;
            Ok(DiskRecord::Base(base, members))
        }
        RAFT_STATE if segment.is_snapshot() => {
            let (record, _) = Record::decode(payload)?;
            Ok(DiskRecord::Store(record))
        }
        // The checksum was correct, so this is not damage. A newer version wrote the record.
        _ => Err(Error::Fatal(format!("a record of unknown kind {kind}"))),
    }
}

fn decode_marker(payload: &[u8]) -> DiskRecord<'_> {
    let value = u64_at(payload, 0);
    if value & COMMIT_MARKER_BIT != 0 {
        DiskRecord::CommitMarker(value & !COMMIT_MARKER_BIT)
    } else {
        DiskRecord::SnapshotMarker(value)
    }
}

fn decode_hard_state(payload: &[u8]) -> WalRecord {
    let term = u64_at(payload, 0);
    let voted_for = match u64_at(payload, 8) {
        NO_VOTE => None,
        candidate => Some(candidate),
    };
    WalRecord::HardState { term, voted_for }
}

fn decode_entry_record(payload: &[u8]) -> Result<WalRecord> {
    let (entry, len) = decode_entry(payload)?;
    if len != payload.len() {
        return Err(corrupt_log_error("trailing bytes after an entry"));
    }
    Ok(WalRecord::Entry(Arc::new(entry)))
}

pub(super) fn corrupt_log_error(problem: &str) -> Error {
    Error::Corrupt(format!("replicated log: {problem}"))
}
