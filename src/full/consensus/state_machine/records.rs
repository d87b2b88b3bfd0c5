//! What a command in the Raft log consists of: records that change the store.
//!
//! A client sends `INCR visits` while the value is 41. In the Raft paper, the log would hold that
//! command, and every node would execute it. Here the leader executes it, and the entry holds the
//! resulting record, `visits = 42`. Applying such an entry twice does no harm, so a snapshot or a
//! state transfer can copy the store while writes continue. ZooKeeper makes its transactions
//! *idempotent* in the same way (Hunt et al. 2010, §4.1).
//!
//! The records follow each other, each as in [`crate::store::record`]. A record's version is made
//! of the entry's index, the record's number within the entry, and the term: see
//! [`Version::from_raft`]. The versions of a key therefore increase in log order.
//!
//! `FLUSHALL` is encoded as a tombstone without a key. Such a record occurs only in the Raft log.

use crate::base::error::Result;
use crate::base::types::Index;
use crate::command::operation::atomic::ATOMIC_OPS_MAX;
use crate::raft::log::RaftLog;
use crate::raft::{Entry, Payload};
use crate::store::KeyValueStore;
use crate::store::record::{HEADER_BYTES, Record, decode_sequence};
use crate::store::version::{RECORD_BITS, Version};

// Every record of the largest request must get a version of its own.
const _: () = assert!(ATOMIC_OPS_MAX < 1 << RECORD_BITS);

/// One change that an entry makes to the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RaftRecord<'a> {
    /// Sets or deletes one key.
    Key(Record<'a>),
    /// `FLUSHALL`: removes every key whose version is older than this one.
    FlushAll(Version),
}

impl<'a> RaftRecord<'a> {
    /// Returns the key that changes, or `None` for a flush.
    pub fn key(&self) -> Option<&'a [u8]> {
        match self {
            RaftRecord::Key(record) => Some(record.key),
            RaftRecord::FlushAll(_) => None,
        }
    }

    /// Makes the change. Doing so a second time has no further effect.
    pub fn apply_to(&self, store: &KeyValueStore) {
        match self {
            RaftRecord::Key(record) => store.apply_record(record),
            RaftRecord::FlushAll(version) => store.remove_before(*version),
        }
    }

    /// Appends the encoded record to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        match *self {
            RaftRecord::Key(record) => record.encode(out),
            RaftRecord::FlushAll(version) => {
                Record { version, key: &[], value: None, expiry_ms: None }.encode(out);
            }
        }
    }

    /// Decodes the record at the start of `bytes`, and returns it with its encoded length.
    fn decode(bytes: &'a [u8]) -> Result<(RaftRecord<'a>, usize)> {
        if let Some(version) = Record::decode_keyless_header(bytes) {
            return Ok((RaftRecord::FlushAll(version), HEADER_BYTES));
        }

        let (record, len) = Record::decode(bytes)?;
        Ok((RaftRecord::Key(record), len))
    }
}

/// Decodes consecutive records. The iterator ends after the first error.
pub(super) fn decode_records(bytes: &[u8]) -> impl Iterator<Item = Result<RaftRecord<'_>>> + Clone {
    decode_sequence(bytes, RaftRecord::decode)
}

/// Returns an entry's encoded records. A no-op or a membership has none.
pub fn encoded_records(entry: &Entry) -> &[u8] {
    match &entry.payload {
        Payload::Command(records) => records,
        Payload::Noop | Payload::Membership(_) => &[],
    }
}

/// Returns the changes that an entry makes to the store, in order.
///
/// The iterator panics on a malformed record. That would be a bug, because entries are
/// validated when they are [decoded](super::entry_format::decode_entry). Skipping the record would
/// be worse than stopping: this node would differ from the others for good.
pub fn changes(entry: &Entry) -> impl Iterator<Item = RaftRecord<'_>> + Clone {
    decode_records(encoded_records(entry)).map(|record| match record {
        Ok(record) => record,
        Err(error) => panic!("a validated log entry has a malformed record: {error}"),
    })
}

/// Returns the index of the last entry in memory that changes the store, applied or not.
pub(crate) fn last_change_index(log: &RaftLog) -> Option<Index> {
    let mut indexes = log.last_compacted.index + 1..=log.last().index;
    indexes.rfind(|&index| log.get(index).is_some_and(|entry| changes(entry).next().is_some()))
}
