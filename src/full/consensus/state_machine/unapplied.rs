//! The leader's unapplied writes, searchable by key.
//!
//! Two clients send `INCR visits` at almost the same time. When the leader evaluates the second
//! request, the first is not committed yet, so the store still has the old value. The leader must
//! therefore look for a key in its unapplied entries first, from the newest to the oldest.
//!
//! Each entry has a hash table of its own, a [`KeyIndex`], which is dropped as a whole when the
//! entry is applied. With one table for all entries, applying a large entry would have to remove
//! its keys one by one while the replica is locked. The price is one lookup per unapplied entry,
//! and there are usually few of those.

use std::collections::{HashMap, VecDeque};
use std::hash::BuildHasher;
use std::sync::Arc;

use super::records::{RaftRecord, decode_records, encoded_records};
use crate::base::hasher::KeyHashBuilder;
use crate::base::key_prefix::split_stored_key;
use crate::base::types::{Index, Term};
use crate::command::operation::atomic::WriteSet;
use crate::raft::{Entry, EntryId};
use crate::store::record::Record;
use crate::store::version::Version;

/// The latest write to a key in entries that have not been applied yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnappliedWrite<'a> {
    /// The key was set. The record has a value, which may have expired.
    Put(Record<'a>),
    /// The key was deleted, individually or by `FLUSHALL`.
    Delete,
}

impl<'a> UnappliedWrite<'a> {
    /// Returns the record that the key has after this write, or `None` if the key was deleted.
    pub fn record(self) -> Option<Record<'a>> {
        match self {
            UnappliedWrite::Put(record) => Some(record),
            UnappliedWrite::Delete => None,
        }
    }
}

/// The entry that the leader is still adding writes to. See [`super::store_replica`].
#[derive(Debug, Default)]
pub struct OpenEntry {
    /// The id that this entry will have in the log. Its clients are already waiting for that id.
    id: EntryId,
    /// The encoded records, which will become the entry's payload.
    records: Vec<u8>,
    record_count: u64,
    key_index: KeyIndex,
}

impl OpenEntry {
    pub(super) fn new(id: EntryId) -> Self {
        OpenEntry { id, ..OpenEntry::default() }
    }

    pub(super) fn id(&self) -> EntryId {
        self.id
    }

    /// Returns the command to propose, and the index of its keys.
    pub(super) fn into_parts(self) -> (Vec<u8>, KeyIndex) {
        (self.records, self.key_index)
    }

    /// Returns the size of the records so far, in bytes.
    pub(super) fn payload_len(&self) -> usize {
        self.records.len()
    }

    /// Adds the writes of one request.
    pub(crate) fn add(&mut self, writes: &WriteSet) {
        let len_before = self.records.len();

        if writes.has_flush_all {
            RaftRecord::FlushAll(self.next_version()).encode(&mut self.records);
            self.key_index = KeyIndex { has_flush_all: true, ..KeyIndex::default() };
        }

        self.key_index.offsets.reserve(writes.changes.list.len());
        for (key, change) in &writes.changes.list {
            let version = self.next_version();
            let (value, expiry_ms) = change.value_and_expiry();

            self.key_index.insert(key, self.records.len());
            if is_in_other_database(key) && value.is_some() {
                self.key_index.sets_other_database = true;
            }
            Record { version, key, value, expiry_ms }.encode(&mut self.records);
        }

        // The size limit was checked against `writes.bytes`. No node could decode a larger entry.
        let added_bytes = self.records.len() - len_before;
        assert!(added_bytes <= writes.bytes, "the records exceed their estimated size");
    }

    #[inline]
    fn next_version(&mut self) -> Version {
        let version = Version::from_raft(self.id.index, self.record_count, self.id.term);
        self.record_count += 1;
        version
    }

    /// Rewrites the versions of all records in place, for an entry that was built before its id was
    /// known.
    pub(super) fn assign_versions(&mut self, id: EntryId) {
        self.id = id;

        let mut offset = 0;
        let mut record_number = 0;

        while offset < self.records.len() {
            let version = Version::from_raft(id.index, record_number, id.term);
            let record_len = Record::restamp(&mut self.records[offset..], version);
            offset += record_len;
            record_number += 1;
        }
    }

    /// Returns the keys outside database 0 that this entry may have set.
    pub(super) fn other_database_keys(&self) -> impl Iterator<Item = &[u8]> {
        self.key_index.other_database_keys(&self.records)
    }

    /// Returns the latest write to `key` in this entry, if there is one.
    pub(super) fn find(&self, key: &[u8]) -> Option<UnappliedWrite<'_>> {
        self.key_index.find(key, &self.records)
    }
}

/// The sealed entries with writes that this node has not applied yet.
///
/// They are all from one leadership, and count only while it lasts: the next leader may overwrite
/// them. So the methods take [`Replica::leader_term`](crate::raft::Replica::leader_term).
#[derive(Debug, Default)]
pub struct UnappliedEntries {
    /// In log order.
    entries: VecDeque<SealedEntry>,
    /// The total size of their records.
    pub(super) bytes: usize,
}

#[derive(Debug)]
struct SealedEntry {
    entry: Arc<Entry>,
    key_index: KeyIndex,
}

impl UnappliedEntries {
    /// Keeps an entry that was just sealed searchable until it is applied.
    pub(super) fn push(&mut self, entry: Arc<Entry>, key_index: KeyIndex) {
        self.drop_unless_from(Some(entry.term));
        self.bytes += encoded_records(&entry).len();
        self.entries.push_back(SealedEntry { entry, key_index });
    }

    /// Returns the latest write to `key` in these entries, if there is one.
    pub(super) fn find(&self, key: &[u8], leader_term: Option<Term>) -> Option<UnappliedWrite<'_>> {
        if self.term() != leader_term {
            return None;
        }

        let mut newest_first = self.entries.iter().rev();
        newest_first.find_map(|sealed| sealed.key_index.find(key, encoded_records(&sealed.entry)))
    }

    /// Returns the keys outside database 0 that these entries may have set. Use [`Self::find`] to
    /// learn what has become of each.
    pub(super) fn other_database_keys(&self) -> impl Iterator<Item = &[u8]> {
        self.entries
            .iter()
            .flat_map(|sealed| sealed.key_index.other_database_keys(encoded_records(&sealed.entry)))
    }

    /// Drops the entries up to `applied_index`, whose writes are now in the store.
    pub(super) fn mark_applied(&mut self, applied_index: Index, leader_term: Option<Term>) {
        self.drop_unless_from(leader_term);

        let count = self.entries.partition_point(|sealed| sealed.entry.index <= applied_index);
        for sealed in self.entries.drain(..count) {
            self.bytes -= encoded_records(&sealed.entry).len();
        }
    }

    /// Drops the entries of a leadership that has ended, whatever their indexes.
    fn drop_unless_from(&mut self, leader_term: Option<Term>) {
        if self.term() != leader_term {
            self.entries.clear();
            self.bytes = 0;
        }
    }

    fn term(&self) -> Option<Term> {
        self.entries.front().map(|sealed| sealed.entry.term)
    }
}

/// Locates the latest record of each key in the payload of one entry.
#[derive(Debug, Default)]
pub(super) struct KeyIndex {
    /// Maps the hash of a key to the offset of a record. Storing hashes avoids copying the keys.
    offsets: HashMap<u64, usize, KeyHashBuilder>,
    /// Whether the entry contains a `FLUSHALL`. If so, `offsets` covers only the records after it.
    has_flush_all: bool,
    /// Whether any of those records sets a key outside database 0.
    sets_other_database: bool,
}

impl KeyIndex {
    #[inline]
    fn hash(&self, key: &[u8]) -> u64 {
        self.offsets.hasher().hash_one(key)
    }

    #[inline]
    fn insert(&mut self, key: &[u8], offset: usize) {
        self.offsets.insert(self.hash(key), offset);
    }

    /// Returns the keys outside database 0 in `records`, unless the entry only deletes such keys.
    fn other_database_keys<'r>(&self, records: &'r [u8]) -> impl Iterator<Item = &'r [u8]> {
        // The replica is locked, so do not decode a large entry that is only about database 0.
        let records = if self.sets_other_database { records } else { &[] };

        let keys = decode_records(records).flatten().filter_map(|record| record.key());
        keys.filter(|key| is_in_other_database(key))
    }

    /// Returns the latest write to `key` in `records`, the payload that this index belongs to.
    fn find<'r>(&self, key: &[u8], records: &'r [u8]) -> Option<UnappliedWrite<'r>> {
        match self.find_record(key, records) {
            Some(record) if record.value.is_some() => Some(UnappliedWrite::Put(record)),
            Some(_tombstone) => Some(UnappliedWrite::Delete),
            None if self.has_flush_all => Some(UnappliedWrite::Delete),
            None => None,
        }
    }

    #[inline]
    fn find_record<'r>(&self, key: &[u8], records: &'r [u8]) -> Option<Record<'r>> {
        let offset = *self.offsets.get(&self.hash(key))?;
        let record = match Record::decode(&records[offset..]) {
            Ok((record, _len)) => record,
            Err(error) => panic!("this leader has encoded a malformed record: {error}"),
        };

        if record.key == key {
            return Some(record);
        }

        // Another key has the same 64-bit hash. This is so rare that a linear scan will do.
        scan_for_record(key, records)
    }
}

#[inline]
fn is_in_other_database(stored_key: &[u8]) -> bool {
    let (database, _key) = split_stored_key(stored_key);
    database != 0
}

/// Returns the last record of `key` that no `FLUSHALL` follows, by decoding all records.
fn scan_for_record<'r>(key: &[u8], records: &'r [u8]) -> Option<Record<'r>> {
    let mut latest = None;
    for change in decode_records(records).flatten() {
        match change {
            RaftRecord::Key(record) if record.key == key => latest = Some(record),
            RaftRecord::Key(_) => {}
            RaftRecord::FlushAll(_) => latest = None,
        }
    }
    latest
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::operation::atomic::evaluate_all;
    use crate::command::operation::{Mutation, Operation};

    fn put<'a>(key: &'a [u8], value: &'a [u8]) -> Mutation<'a> {
        Mutation::Key(Operation::put(key, value))
    }

    /// Builds the entry `id` from one request against an empty store.
    fn build_entry(mutations: &[Mutation], id: EntryId) -> OpenEntry {
        let wants_results = false;
        let now_ms = 1;
        let (writes, _) = evaluate_all(mutations, wants_results, now_ms, &mut |_, _| ())
            .expect("the request is small");

        let mut entry = OpenEntry::new(id);
        entry.add(&writes);
        entry
    }

    fn value_of<'e>(entry: &'e OpenEntry, key: &[u8]) -> Option<&'e [u8]> {
        entry.find(key)?.record()?.value
    }

    #[test]
    fn a_hash_collision_does_not_change_the_result_of_a_lookup() {
        let mut entry = build_entry(&[put(b"a", b"1"), put(b"b", b"2")], EntryId::default());
        assert_eq!(value_of(&entry, b"a"), Some(&b"1"[..]));

        // Simulate that `a` and `c` have the same hash as `b`.
        let offset_of_b = entry.key_index.offsets[&entry.key_index.hash(b"b")];
        entry.key_index.insert(b"a", offset_of_b);
        entry.key_index.insert(b"c", offset_of_b);

        assert_eq!(value_of(&entry, b"a"), Some(&b"1"[..]));
        assert_eq!(entry.find(b"c"), None);
    }

    #[test]
    fn a_hash_collision_does_not_bring_back_a_value_from_before_a_flushall() {
        let before = build_entry(&[put(b"a", b"1")], EntryId::default());
        let after = build_entry(&[Mutation::FlushAll, put(b"b", b"2")], EntryId::default());
        let records = [before.records, after.records].concat();

        assert_eq!(scan_for_record(b"a", &records), None);
        assert!(scan_for_record(b"b", &records).is_some());
    }

    #[test]
    fn assigning_versions_later_gives_the_same_records() {
        let mutations = [put(b"a", b"1"), put(b"a", b"2"), put(b"b", b"")];
        let id = EntryId { index: 7, term: 3 };

        let mut prebuilt = build_entry(&mutations, EntryId::default());
        prebuilt.assign_versions(id);
        let built_in_place = build_entry(&mutations, id);

        assert_eq!(prebuilt.records, built_in_place.records);
        assert_eq!(prebuilt.record_count, built_in_place.record_count);
    }
}
