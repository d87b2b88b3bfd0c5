//! Tests of [`KeyValueStore`], and helpers for other tests that use a store.
//!
//! The tests named `test_…` are those of the Java project's `KeyValueStoreTest`, under the same
//! names. The others check the store's invariants.

use std::collections::BTreeMap;
use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use proptest::prelude::*;

use super::digest::{BUCKETS, bucket_of, entry_digest};
use super::record::HEADER_BYTES;
use super::scan::cursor_of;
use super::*;
use crate::base::random::Random;
use crate::command::operation::Change;

// Helpers.

impl KeyValueStore {
    /// Stores a value, or deletes the key for `None`.
    pub(crate) fn write(
        &self,
        key: &[u8],
        value: Option<&[u8]>,
        keep_tombstone: bool,
        assign_version: impl FnOnce(Timestamp) -> Version,
        append: impl FnOnce(&[u8]) -> LogPosition,
    ) -> WriteOutcome {
        let change = match value {
            Some(value) => Change::Value { value: value.into(), expiry_ms: None },
            None => Change::Deleted,
        };
        self.change(key, &change, keep_tombstone, assign_version, append)
    }

    /// Takes the steps of a client's write. A new expiry does nothing to a key without a value.
    pub(crate) fn change(
        &self,
        key: &[u8],
        change: &Change,
        keep_tombstone: bool,
        assign_version: impl FnOnce(Timestamp) -> Version,
        append: impl FnOnce(&[u8]) -> LogPosition,
    ) -> WriteOutcome {
        let mut locked = self.lock_for_write(key);
        let is_expiry_update = matches!(change, Change::Expiry(_));
        if is_expiry_update && locked.current().is_none() {
            return WriteOutcome { won: false, position: locked.position() };
        }

        let entry = locked.build_entry(assign_version(locked.timestamp()), change);
        let position = append(&expiry_update::log_record(&entry, is_expiry_update));
        locked.set_position(position);
        locked.store(entry, keep_tombstone);
        WriteOutcome { won: true, position }
    }

    /// Drops the tombstones older than `until`, whatever their keys.
    pub(crate) fn drop_tombstones_before(&self, until: Timestamp) -> usize {
        self.drop_tombstones(until, |_| true)
    }
}

/// An `append` callback for a store without a log.
pub(super) fn no_log(_record: &[u8]) -> LogPosition {
    0
}

/// Stores a value, or a tombstone for `None`, with a timestamp one above the key's last.
pub(super) fn write_next_version(store: &KeyValueStore, key: &[u8], value: Option<&[u8]>) {
    let keep_tombstone = true;
    let assign_version = |previous| Version::from_timestamp(previous + 1, 1);
    store.write(key, value, keep_tombstone, assign_version, no_log);
}

/// Returns all encoded records of a store, in an order that depends only on their contents.
pub(super) fn sorted_records(store: &KeyValueStore) -> Vec<Vec<u8>> {
    let mut records = Vec::new();
    for index in 0..SHARDS {
        store.for_each_in_shard(index, |entry| records.push(entry.bytes().to_vec()));
    }
    records.sort_unstable();
    records
}

/// Returns `count` keys that share a bucket, and so a shard. Each ends with `padding_len` dots.
///
/// Trying keys at random would take 65,536 attempts for each. But the bucket depends on the low
/// bits of the hash, and FNV computes those from the low bits alone. So if two pieces fall into the
/// bucket of the empty key, then so does every sequence of them.
pub(crate) fn make_keys_in_one_bucket(count: usize, padding_len: usize) -> Vec<Vec<u8>> {
    let low_bits = |key: &str| key_hash(key.as_bytes()) as usize % (SHARDS * BUCKETS);
    let candidates = (0u32..).map(|number| format!("{number}:"));
    let pieces: Vec<String> =
        candidates.filter(|piece| low_bits(piece) == low_bits("")).take(2).collect();

    let mut keys = Vec::new();
    for number in 1..=count {
        let mut key = String::new();
        for bit in 0..=number.ilog2() {
            key += &pieces[(number >> bit) & 1];
        }
        key += &".".repeat(padding_len);
        keys.push(key.into_bytes());
    }
    keys
}

/// Returns a few pairs of keys that begin with `prefix`. The keys of a pair have the same cursor,
/// which takes tens of thousands of keys to happen by chance.
pub(crate) fn make_keys_with_shared_cursors(prefix: &str) -> Vec<String> {
    const PAIR_COUNT: usize = 3;

    let mut random = Random(0);
    let mut key_by_cursor = HashMap::new();
    let mut keys = Vec::new();
    while keys.len() < 2 * PAIR_COUNT {
        let key = format!("{prefix}{:016x}", random.next_u64());
        if let Some(twin) = key_by_cursor.insert(cursor_of(key.as_bytes()), key.clone()) {
            keys.extend([twin, key]);
        }
    }
    keys
}

/// Makes shard 0 a large one that has just been searched, and has one expired value. Returns the
/// time of that search.
pub(crate) fn fill_and_search_first_shard(store: &KeyValueStore) -> u64 {
    const KEY_COUNT: usize = 150;

    let all_keys = (0..u32::MAX).map(u32::to_le_bytes);
    let keys_in_shard = all_keys.filter(|key| shard_of(key_hash(key)) == 0);
    for (index, key) in keys_in_shard.take(KEY_COUNT).enumerate() {
        let version = Version { time: 1, origin: 1 };
        let expiry_ms = if index == 0 { Some(1) } else { None };
        store.apply_record(&Record { version, key: &key, value: Some(b"v"), expiry_ms });
    }

    let now_ms = crate::base::clock::cluster_time_ms();
    assert_eq!(store.expired(0, now_ms).len(), 1);
    now_ms
}

/// Scans a whole store in steps of `count` keys, and calls `between_steps` between them.
pub(super) fn scan_all(
    store: &KeyValueStore,
    count: usize,
    mut between_steps: impl FnMut(),
) -> Vec<Vec<u8>> {
    let mut keys = Vec::new();
    let mut cursor = 0;

    loop {
        let chunk = store.scan_step(None, cursor, count, 0).chunk;
        keys.extend(chunk.keys.into_iter().map(|(_cursor, key)| key.into_vec()));

        cursor = chunk.next;
        if cursor == 0 {
            return keys;
        }
        between_steps();
    }
}

/// A record that owns its key and value, so that a property test can generate it.
#[derive(Clone, Debug)]
pub(super) struct OwnedRecord {
    pub(super) version: Version,
    pub(super) key: Vec<u8>,
    pub(super) value: Option<Vec<u8>>,
    pub(super) expiry_ms: Option<u64>,
}

impl OwnedRecord {
    pub(super) fn record(&self) -> Record<'_> {
        Record {
            version: self.version,
            key: &self.key,
            value: self.value.as_deref(),
            expiry_ms: self.expiry_ms,
        }
    }
}

/// Returns the digests of all buckets, as the store has maintained them.
fn stored_digests(store: &KeyValueStore) -> Vec<[u64; BUCKETS]> {
    (0..SHARDS).map(|index| store.bucket_digests(index)).collect()
}

/// Computes the digests of all buckets from the entries.
fn recomputed_digests(store: &KeyValueStore) -> Vec<[u64; BUCKETS]> {
    let mut shards = vec![[0; BUCKETS]; SHARDS];
    for (index, digests) in shards.iter_mut().enumerate() {
        store.for_each_in_shard(index, |entry| {
            let hash = key_hash(entry.key());
            assert_eq!(shard_of(hash), index);
            digests[bucket_of(hash)] ^= entry_digest(hash, entry.version());
        });
    }
    shards
}

/// Everything in which two stores must agree once they have converged.
#[derive(Debug, PartialEq)]
struct Contents {
    records: Vec<Vec<u8>>,
    digests: Vec<[u64; BUCKETS]>,
}

fn contents(store: &KeyValueStore) -> Contents {
    Contents { records: sorted_records(store), digests: stored_digests(store) }
}

/// Returns a new store that has merged these records in order.
fn merge_all(records: &[OwnedRecord]) -> KeyValueStore {
    let store = KeyValueStore::new();
    for owned in records {
        store.merge(&owned.record(), no_log);
    }
    store
}

/// A store with the interface of the Java project's, and a counter as its clock.
#[derive(Default)]
struct TestStore {
    store: KeyValueStore,
    clock: AtomicU64,
}

impl TestStore {
    fn write(&self, key: &[u8], value: Option<&[u8]>, keep_tombstone: bool) -> WriteOutcome {
        let now = self.clock.fetch_add(1, Ordering::Relaxed);
        let assign_version =
            |previous: Timestamp| Version::from_timestamp(previous.max(now) + 1, 7);
        self.store.write(key, value, keep_tombstone, assign_version, |_| now)
    }

    fn put(&self, key: &str, value: &str) {
        let keep_tombstone = true;
        self.write(key.as_bytes(), Some(value.as_bytes()), keep_tombstone);
    }

    fn get(&self, key: &str) -> Option<String> {
        let value = self.store.value(key.as_bytes())?;
        Some(String::from_utf8_lossy(&value).into_owned())
    }

    /// Deletes a key, and returns whether it had a value.
    fn delete(&self, key: &str) -> bool {
        let existed = self.contains_key(key);
        let keep_tombstone = true;
        self.write(key.as_bytes(), None, keep_tombstone);
        existed
    }

    fn contains_key(&self, key: &str) -> bool {
        self.get(key).is_some()
    }

    fn size(&self) -> usize {
        self.store.size().keys
    }
}

// The tests of the Java project.

#[test]
fn test_put_and_get() {
    let store = TestStore::default();
    store.put("key1", "value1");
    assert_eq!(store.get("key1").as_deref(), Some("value1"));
}

#[test]
fn test_get_non_existent_key() {
    assert_eq!(TestStore::default().get("nonexistent"), None);
}

#[test]
fn test_put_overwrite() {
    let store = TestStore::default();
    store.put("key1", "value1");
    store.put("key1", "value2");
    assert_eq!(store.get("key1").as_deref(), Some("value2"));
}

#[test]
fn test_delete() {
    let store = TestStore::default();
    store.put("key1", "value1");
    store.delete("key1");
    assert_eq!(store.get("key1"), None);
    assert!(!store.contains_key("key1"));
}

#[test]
fn test_delete_non_existent_key() {
    assert!(!TestStore::default().delete("nonexistent"));
}

#[test]
fn test_contains_key() {
    let store = TestStore::default();
    assert!(!store.contains_key("key1"));
    store.put("key1", "value1");
    assert!(store.contains_key("key1"));
}

#[test]
fn test_size() {
    let store = TestStore::default();
    assert_eq!(store.size(), 0);
    store.put("key1", "value1");
    assert_eq!(store.size(), 1);
    store.put("key2", "value2");
    assert_eq!(store.size(), 2);
    store.delete("key1");
    assert_eq!(store.size(), 1);
}

#[test]
fn test_multiple_keys() {
    let store = TestStore::default();
    for number in 1..=3 {
        store.put(&format!("key{number}"), &format!("value{number}"));
    }
    for number in 1..=3 {
        assert_eq!(store.get(&format!("key{number}")), Some(format!("value{number}")));
    }
}

#[test]
fn test_empty_value() {
    let store = TestStore::default();
    store.put("key1", "");
    assert_eq!(store.get("key1").as_deref(), Some(""));
}

// Merging, expiry and concurrency.

#[test]
fn an_older_record_changes_nothing_and_is_not_logged() {
    let store = KeyValueStore::new();
    let version = Version::from_timestamp(5, 1);
    let newer = Record { version, key: b"k", value: Some(b"new"), expiry_ms: None };
    let older = Record { version: Version::from_timestamp(4, 9), value: None, ..newer };

    assert!(store.merge(&newer, |_| 17).won);
    let outcome = store.merge(&older, |_| panic!("a record that loses must not be logged"));
    assert_eq!(outcome, WriteOutcome { won: false, position: 17 });

    assert_eq!(store.value(b"k"), Some(b"new".to_vec()));
    assert_eq!(store.lock_for_read(b"k").position(), 17);
}

#[test]
fn a_transaction_leaves_a_tombstone_only_on_request() {
    for (keep_tombstones, expected_count) in [(false, 0), (true, 1)] {
        let store = KeyValueStore::new();
        store.apply_record(&record_at(1, Some(b"value")));

        store.lock_keys([&b"key"[..]].into_iter()).put_all(
            &[record_at(2, None)],
            keep_tombstones,
            no_log,
        );

        assert_eq!(store.size().keys, 0);
        assert_eq!(store.size().tombstones, expected_count);
    }
}

#[test]
fn a_delete_in_raft_mode_allocates_no_tombstone() {
    let store = KeyValueStore::new();
    store.apply_record(&record_at(1, Some(b"value")));

    let allocations = allocation_counter::measure(|| store.apply_record(&record_at(2, None)));

    assert_eq!(store.size().bytes, 0);
    assert_eq!(allocations.count_total, 0);
}

fn record_at(time: u64, value: Option<&[u8]>) -> Record<'_> {
    Record { version: Version { time, origin: 1 }, key: b"key", value, expiry_ms: None }
}

#[test]
fn a_value_that_a_fast_clock_expired_can_be_restored() {
    let store = KeyValueStore::new();
    let version = Version::from_timestamp(7, 1);
    let value = Record { version, key: b"k", value: Some(b"v"), expiry_ms: Some(5_000) };
    store.merge(&value, no_log);

    // The clock is ahead, and a peer's copy cannot undo the expiry.
    let keep_tombstone = || true;
    assert!(store.expire(b"k", 6_000, keep_tombstone));
    assert!(!store.merge(&value, no_log).won, "the tombstone has the value's version");

    // Only a time before the expiry shows that it was too early.
    assert_eq!(store.demote_early_tombstones(5_000), 0);
    assert_eq!(store.demote_early_tombstones(1_000), 1);

    let older = Record { version: Version::from_timestamp(6, 9), ..value };
    assert!(!store.merge(&older, no_log).won, "an older value still loses");
    assert!(store.merge(&value, no_log).won);
    assert_eq!(store.size().tombstones, 0);
}

#[test]
fn concurrent_writers_lose_nothing() {
    let test_store = &TestStore::default();

    thread::scope(|scope| {
        for writer in 0..4 {
            scope.spawn(move || {
                for number in 0..2_000 {
                    test_store.put(&format!("{writer}:{number}"), &number.to_string());
                }
            });
        }
    });

    assert_eq!(test_store.size(), 8_000);
    assert_eq!(stored_digests(&test_store.store), recomputed_digests(&test_store.store));
}

// Properties.

/// The keys of [`conflicting_record`], which have one byte each.
const KEYS: [&[u8]; 6] = [b"a", b"b", b"c", b"d", b"e", b"f"];

/// A time by which every value of [`conflicting_record`] that has an expiry has expired.
const END_MS: u64 = 5;

prop_compose! {
    /// Generates records with few different keys and versions, so that they often conflict.
    ///
    /// As in a real cluster, records with the same key and version have the same contents.
    fn conflicting_record()(
        key_index in 0..KEYS.len(),
        timestamp in 1u64..5,
        run_id in 1u64..4,
    ) -> OwnedRecord {
        let seed = key_index as u64 * 100 + timestamp * 10 + run_id;
        let is_delete = seed.is_multiple_of(3);
        let has_expiry = !is_delete && seed.is_multiple_of(2);

        OwnedRecord {
            version: Version::from_timestamp(timestamp, run_id),
            key: KEYS[key_index].to_vec(),
            value: if is_delete { None } else { Some(vec![b'v'; seed as usize % 7]) },
            expiry_ms: if has_expiry { Some(seed % END_MS) } else { None },
        }
    }
}

/// Generates a list of records, and the same records in another order.
fn records_in_two_orders() -> impl Strategy<Value = (Vec<OwnedRecord>, Vec<OwnedRecord>)> {
    prop::collection::vec(conflicting_record(), 0..20)
        .prop_flat_map(|records| (Just(records.clone()), Just(records).prop_shuffle()))
}

/// Returns the version of a key's entry and whether it is a tombstone, which is what a subscriber
/// can see change.
fn visible_state(store: &KeyValueStore, key: &[u8]) -> Option<(Version, bool)> {
    store.with_entry(key, |entry| entry.map(|entry| (entry.version(), entry.is_tombstone())))
}

/// Merges records into a new store. After each one, it removes the values of the record's shard
/// that have expired by the next of `times_ms`.
fn merge_while_expiring(records: &[OwnedRecord], times_ms: &[u64]) -> KeyValueStore {
    let store = KeyValueStore::new();
    let keep_tombstone = || true;

    for (owned, &now_ms) in records.iter().zip(times_ms) {
        store.merge(&owned.record(), no_log);
        for key in store.expired(shard_of(key_hash(&owned.key)), now_ms) {
            store.expire(&key, now_ms, keep_tombstone);
        }
    }
    store
}

/// A request in the comparison with a `BTreeMap`.
#[derive(Clone, Debug)]
enum Request {
    Put(Vec<u8>),
    Delete { keep_tombstone: bool },
    Get,
    Scan,
}

fn any_request() -> impl Strategy<Value = Request> {
    prop_oneof![
        4 => prop::collection::vec(any::<u8>(), 0..12).prop_map(Request::Put),
        2 => any::<bool>().prop_map(|keep_tombstone| Request::Delete { keep_tombstone }),
        1 => Just(Request::Get),
        1 => Just(Request::Scan),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn merge_is_commutative_associative_and_idempotent(
        (records, shuffled) in records_in_two_orders(),
        split in 0usize..20,
    ) {
        let expected = contents(&merge_all(&records));

        // Commutative.
        let reordered = merge_all(&shuffled);
        prop_assert_eq!(&contents(&reordered), &expected, "any order gives the same map");

        // Idempotent.
        let repeated = merge_all(&[records.clone(), shuffled].concat());
        prop_assert_eq!(&contents(&repeated), &expected, "a repeated record changes nothing");

        // Associative: two stores each merge a part, and then one merges the other's contents.
        let (first, second) = records.split_at(split.min(records.len()));
        let left = merge_all(first);
        let right = merge_all(second);
        for index in 0..SHARDS {
            right.for_each_in_shard(index, |entry| {
                left.merge(&entry.record(), no_log);
            });
        }
        prop_assert_eq!(&contents(&left), &expected, "grouping does not matter");
    }

    #[test]
    fn digests_equal_recomputed_digests(
        records in prop::collection::vec(conflicting_record(), 0..60),
    ) {
        let test_store = TestStore::default();
        let store = &test_store.store;

        for (step, owned) in records.iter().enumerate() {
            let keep_tombstone = step.is_multiple_of(3);
            match step % 4 {
                0 => _ = store.merge(&owned.record(), no_log),
                1 => _ = test_store.write(&owned.key, owned.value.as_deref(), keep_tombstone),
                2 => _ = store.expire(&owned.key, step as u64 % END_MS, || keep_tombstone),
                _ => {
                    let until = store.version(&owned.key).unwrap_or_default().timestamp() + 1;
                    store.drop_tombstones(until, |_| true);
                }
            }
        }

        prop_assert_eq!(stored_digests(store), recomputed_digests(store));
    }

    /// The keys share a shard, so one record that is due makes a sweep visit the others too.
    #[test]
    fn expiry_and_tombstone_collection_remove_only_what_is_due(
        records in prop::collection::vec(conflicting_record(), 2),
        now_ms in 0..END_MS,
        until in 1u64..5,
    ) {
        let store = &KeyValueStore::new();
        let keys: [&[u8]; 2] = [b"dhy", b"fza"];
        prop_assert_eq!(shard_of(key_hash(keys[0])), shard_of(key_hash(keys[1])));

        for (key, owned) in keys.into_iter().zip(&records) {
            store.merge(&Record { key, ..owned.record() }, no_log);
        }
        store.drop_tombstones(until, |_| true);

        for (key, owned) in keys.into_iter().zip(&records) {
            let may_be_dropped = owned.value.is_none() && owned.version.timestamp() < until;
            prop_assert!(may_be_dropped || store.version(key) == Some(owned.version));

            let has_expired = owned.expiry_ms.is_some_and(|expiry_ms| expiry_ms <= now_ms);
            prop_assert_eq!(store.expire(key, now_ms, || true), has_expired);
        }
    }

    #[test]
    fn every_change_wakes_the_subscribers_of_its_key_and_no_others(
        records in prop::collection::vec(conflicting_record(), 0..60),
    ) {
        let store = &KeyValueStore::new();

        for (step, owned) in records.iter().enumerate() {
            let states_before = KEYS.map(|key| visible_state(store, key));
            let latches = KEYS.map(|key| store.subscribe(key));

            let record = owned.record();
            let keep_tombstone = step.is_multiple_of(2);
            match step % 7 {
                0 => _ = store.merge(&record, no_log),
                1 => write_next_version(store, record.key, record.value),
                2 => _ = store.expire(record.key, step as u64 % END_MS, || keep_tombstone),
                3 => store.apply_record(&record),
                4 => { let mut locked = store.lock_keys([record.key].into_iter());
                    locked.put_all(&[record], keep_tombstone, no_log);
                }
                5 => store.remove_before(record.version),
                _ => _ = store.drop_tombstones(record.version.timestamp(), |_| true),
            }
            let may_change_any_key = step % 7 >= 5;

            for (index, key) in KEYS.into_iter().enumerate() {
                if latches[index].is_open() {
                    prop_assert!(key == record.key || may_change_any_key);
                } else {
                    prop_assert_eq!(visible_state(store, key), states_before[index]);
                }
            }
        }

        // A shard keeps no latch that its subscribers have given up, or it would leak one for each
        // key that was ever polled. These two keys share a shard.
        store.wake_subscribers();
        drop(store.subscribe(b"dhy"));
        let _waiting = store.subscribe(b"fza");
        prop_assert_eq!(store.wake_subscribers().len(), 1);
    }

    /// A total that is too high would refuse writes for which a delete has made room. One that is
    /// too low would let the data exceed `--max-memory`.
    #[test]
    fn the_totals_equal_a_count_after_every_change(
        old_records in prop::collection::vec(conflicting_record(), 0..5),
        records in prop::collection::vec(conflicting_record(), 0..60),
    ) {
        let store = &merge_all(&old_records);
        let totals = store.totals();

        for (step, owned) in records.iter().enumerate() {
            let record = owned.record();
            let keep_tombstone = step.is_multiple_of(2);
            match step % 9 {
                0 => _ = store.merge(&record, no_log),
                1 => write_next_version(store, record.key, record.value),
                2 => _ = store.expire(record.key, END_MS, || keep_tombstone),
                3 | 4 => store.apply_record(&record),
                5 => { let mut locked = store.lock_keys([record.key].into_iter());
                    locked.put_all(&[record], keep_tombstone, no_log);
                }
                6 => store.restamp_after(record.version.timestamp(), record.version),
                7 => store.remove_before(record.version),
                _ => _ = store.drop_tombstones(record.version.timestamp(), |_| true),
            }

            let size = store.size();
            prop_assert_eq!(totals.value_bytes(), size.value_bytes());
            prop_assert_eq!(totals.tombstone_bytes(), size.tombstone_bytes);
        }
    }

    /// Two nodes get the same records in different orders, and their clocks jump back and forth.
    #[test]
    fn expiring_values_at_different_times_leaves_the_digests_equal(
        (records, shuffled) in records_in_two_orders(),
        left_times_ms in prop::collection::vec(0..END_MS, 20),
        right_times_ms in prop::collection::vec(0..END_MS, 20),
    ) {
        let left = merge_while_expiring(&records, &left_times_ms);
        let right = merge_while_expiring(&shuffled, &right_times_ms);
        prop_assert_eq!(stored_digests(&left), stored_digests(&right));

        // Once all values with an expiry have expired on both nodes, their records are equal too.
        let keep_tombstone = || true;
        for store in [&left, &right] {
            let expired: Vec<_> =
                (0..SHARDS).flat_map(|index| store.expired(index, END_MS)).collect();
            prop_assert_eq!(expired.len(), store.size().expiring);

            for key in expired {
                prop_assert!(store.expire(&key, END_MS, keep_tombstone));
            }
            prop_assert_eq!(store.size().average_ttl_ms(0), 0);
        }
        prop_assert_eq!(contents(&left), contents(&right));
    }

    #[test]
    fn the_store_behaves_like_a_btree_map(
        requests in prop::collection::vec((any_request(), 0u16..30), 0..100),
    ) {
        let test_store = TestStore::default();
        let store = &test_store.store;
        let mut model: BTreeMap<Vec<u8>, Vec<u8>> = BTreeMap::new();

        for (request, key_number) in requests {
            let key = format!("key{key_number}").into_bytes();
            match request {
                Request::Put(value) => {
                    let keep_tombstone = true;
                    prop_assert!(test_store.write(&key, Some(&value), keep_tombstone).won);
                    model.insert(key, value);
                }
                Request::Delete { keep_tombstone } => {
                    prop_assert!(test_store.write(&key, None, keep_tombstone).won);
                    model.remove(&key);
                }
                Request::Get => prop_assert_eq!(store.value(&key), model.get(&key).cloned()),
                Request::Scan => {
                    let mut keys = scan_all(store, usize::MAX, || ());
                    keys.sort_unstable();
                    prop_assert_eq!(keys, model.keys().cloned().collect::<Vec<_>>());
                }
            }
            prop_assert_eq!(test_store.size(), model.len());
        }

        // The store's byte count covers the model's values, and the tombstones besides.
        let mut expected_bytes = 0;
        for (key, value) in &model {
            expected_bytes += HEADER_BYTES + key.len() + value.len();
        }
        for index in 0..SHARDS {
            store.for_each_in_shard(index, |entry| {
                if entry.is_tombstone() {
                    expected_bytes += entry.bytes().len();
                }
            });
        }
        prop_assert_eq!(store.size().bytes, expected_bytes as u64);
    }
}

/// A snapshot that starts in between would miss the record, and delete the log that has it.
#[test]
fn a_merged_record_is_logged_while_its_shard_is_locked() {
    let store = KeyValueStore::new();
    let version = Version { time: 1, origin: 1 };
    let mut was_locked = false;

    store.merge(&Record { version, key: b"k", value: Some(b"v"), expiry_ms: None }, |_| {
        was_locked = store.is_locked(b"k");
        0
    });

    assert!(was_locked);
}
