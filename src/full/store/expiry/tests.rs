//! When a shard is searched for expired values, and what the search returns.

use super::*;
use crate::store::digest::{key_hash, shard_of};
use crate::store::tests::make_keys_in_one_bucket;
use crate::store::version::Version;

/// The shard that the tests fill.
const SHARD: usize = 0;
const LARGE_SHARD_ENTRIES: usize = 2 * SMALL_SHARD_ENTRIES_MAX;

const START_MS: u64 = 1_000_000;
/// The time between two passes of the thread that removes expired values.
const PASS_MS: u64 = 500;

/// A store that has keys in one shard, and a clock.
struct TestShard {
    store: KeyValueStore,
    now_ms: u64,
    last_key: u32,
    searches: usize,
}

impl TestShard {
    /// Returns a shard that has just been searched, and has `count` values that never expire.
    fn with_lasting_values(count: usize, value_bytes: usize) -> Self {
        let mut shard =
            TestShard { store: KeyValueStore::new(), now_ms: START_MS, last_key: 0, searches: 0 };
        for _ in 0..count {
            shard.put(value_bytes, None);
        }

        shard.put(1, Some(PASS_MS));
        assert_eq!(shard.run_pass(Pace::Urgent), 1);
        shard.searches = 0;

        // The forecast still counts the value that was removed. Another search clears it.
        shard.store.expired(SHARD, shard.now_ms);
        shard
    }

    /// Stores a value under a new key.
    fn put(&mut self, value_bytes: usize, ttl_ms: Option<u64>) {
        self.last_key += 1;
        while shard_of(key_hash(&self.last_key.to_le_bytes())) != SHARD {
            self.last_key += 1;
        }

        self.store.apply_record(&Record {
            version: Version { time: 1, origin: 1 },
            key: &self.last_key.to_le_bytes(),
            value: Some(&vec![0; value_bytes]),
            expiry_ms: ttl_ms.map(|ttl_ms| self.now_ms + ttl_ms),
        });
    }

    /// Advances the clock to the next pass, and returns how many values that pass removes.
    fn run_pass(&mut self, pace: Pace) -> usize {
        self.now_ms += PASS_MS;
        if !self.store.is_search_due(SHARD, self.now_ms, pace) {
            return 0;
        }

        self.searches += 1;
        let keys = self.store.expired(SHARD, self.now_ms);
        for key in &keys {
            let keep_tombstone = || false;
            assert!(self.store.expire(key, self.now_ms, keep_tombstone));
        }
        keys.len()
    }
}

#[test]
fn a_large_shard_with_few_expiries_is_searched_once_in_ten_seconds() {
    const INTERVALS: u64 = 3;
    const PASSES_PER_INTERVAL: u64 = SEARCH_INTERVAL_MAX_MS / PASS_MS;

    // One value expires before each pass.
    let mut shard = TestShard::with_lasting_values(4 * LARGE_SHARD_ENTRIES, 1);
    for pass in 1..=INTERVALS * PASSES_PER_INTERVAL {
        shard.put(1, Some(pass * PASS_MS));
    }

    for _ in 0..INTERVALS {
        let mut removed = 0;
        for _ in 0..PASSES_PER_INTERVAL {
            removed += shard.run_pass(Pace::Economical);
        }
        assert_eq!(removed as u64, PASSES_PER_INTERVAL);
    }
    assert_eq!(shard.searches as u64, INTERVALS);
}

/// This is an idle cache whose keys expire within an hour.
#[test]
fn values_that_expire_much_later_do_not_make_a_search_worthwhile() {
    let mut shard = TestShard::with_lasting_values(0, 1);
    for _ in 0..LARGE_SHARD_ENTRIES {
        shard.put(1, Some(3_600_000));
    }
    shard.put(1, Some(PASS_MS));
    shard.put(1, Some(2 * PASS_MS));

    // The first search finds out when the new values expire.
    assert_eq!(shard.run_pass(Pace::Economical), 1);
    assert_eq!(shard.run_pass(Pace::Economical), 0);
}

#[test]
fn many_values_that_expire_soon_after_a_search_are_worth_another() {
    const EXPIRING_VALUES: usize = LARGE_SHARD_ENTRIES / 4;

    let mut shard = TestShard::with_lasting_values(LARGE_SHARD_ENTRIES, 10_000);
    shard.put(1, Some(PASS_MS));
    for _ in 0..EXPIRING_VALUES {
        shard.put(1, Some(2 * PASS_MS));
    }

    assert_eq!(shard.run_pass(Pace::Economical), 1);
    assert_eq!(shard.run_pass(Pace::Economical), EXPIRING_VALUES);
}

#[test]
fn a_small_shard_is_searched_in_the_next_pass() {
    let mut shard = TestShard::with_lasting_values(SMALL_SHARD_ENTRIES_MAX - 1, 1);

    shard.put(1, Some(1));

    assert_eq!(shard.run_pass(Pace::Economical), 1);
}

#[test]
fn an_urgent_pass_searches_a_large_shard_for_one_value() {
    let mut shard = TestShard::with_lasting_values(LARGE_SHARD_ENTRIES, 1);

    shard.put(1, Some(1));

    assert_eq!(shard.run_pass(Pace::Economical), 0);
    assert_eq!(shard.run_pass(Pace::Urgent), 1);
}

#[test]
fn one_huge_expired_value_is_worth_a_search() {
    let mut shard = TestShard::with_lasting_values(LARGE_SHARD_ENTRIES, 1);

    shard.put(100_000, Some(1));

    assert_eq!(shard.run_pass(Pace::Economical), 1);
}

/// The lasting values are so large that the expired ones never have an eighth of the bytes.
#[test]
fn a_busy_cache_stays_below_twice_its_live_keys() {
    const WRITES_PER_PASS: usize = 50;
    const PASSES_PER_TTL: usize = 4;
    const LIVE_KEYS: usize = LARGE_SHARD_ENTRIES + WRITES_PER_PASS * PASSES_PER_TTL;

    let mut shard = TestShard::with_lasting_values(LARGE_SHARD_ENTRIES, 10_000);

    for _ in 0..SEARCH_INTERVAL_MAX_MS / PASS_MS {
        for _ in 0..WRITES_PER_PASS {
            shard.put(1, Some(PASSES_PER_TTL as u64 * PASS_MS));
        }
        assert!(shard.store.size().keys < 2 * LIVE_KEYS);
        shard.run_pass(Pace::Economical);
    }
}

#[test]
fn a_clock_that_was_set_back_does_not_postpone_the_search() {
    let mut shard = TestShard::with_lasting_values(LARGE_SHARD_ENTRIES, 1);

    shard.now_ms = START_MS / 2;
    shard.put(1, Some(1));

    assert_eq!(shard.run_pass(Pace::Economical), 1);
}

/// If the shard forgot about the keys beyond the limit, they would take memory forever.
#[test]
fn expired_keys_beyond_the_limit_are_returned_by_the_next_call() {
    const LONG_KEY_BYTES: usize = EXPIRED_KEY_BYTES_MAX / 32;

    let mut keys = make_keys_in_one_bucket(35, LONG_KEY_BYTES);
    let shard = shard_of(key_hash(&keys[0]));
    keys.extend(make_short_keys(shard, 35));

    let store = KeyValueStore::new();
    for key in &keys {
        let version = Version { time: 1, origin: 1 };
        store.apply_record(&Record { version, key, value: Some(b"v"), expiry_ms: Some(START_MS) });
    }

    for is_full in [true, false] {
        let expired = store.expired(shard, START_MS);
        let key_bytes: usize = expired.iter().map(|key| key.len()).sum();
        assert_eq!(key_bytes >= EXPIRED_KEY_BYTES_MAX, is_full);
        assert!(key_bytes < EXPIRED_KEY_BYTES_MAX + 2 * LONG_KEY_BYTES);

        for key in expired {
            let keep_tombstone = || true;
            assert!(store.expire(&key, START_MS, keep_tombstone));
        }
    }
    assert_eq!(store.size().keys, 0);
}

fn make_short_keys(shard: usize, count: usize) -> Vec<Vec<u8>> {
    let all_keys = (0..u32::MAX).map(u32::to_le_bytes);
    all_keys.filter(|key| shard_of(key_hash(key)) == shard).take(count).map(Vec::from).collect()
}

/// The expired keys are too small a share of this shard to be worth a search of their own.
#[test]
fn a_search_that_stops_at_the_limit_is_due_again_at_once() {
    const LONG_KEYS: usize = 20;
    const LONG_KEY_BYTES: usize = 60_000;

    let store = KeyValueStore::new();
    let version = Version { time: 1, origin: 1 };
    let value = vec![0; 2 * LONG_KEY_BYTES];
    let keys = make_keys_in_one_bucket(LONG_KEYS, LONG_KEY_BYTES);
    for key in &keys {
        store.apply_record(&Record { version, key, value: Some(b"v"), expiry_ms: Some(START_MS) });
    }

    let shard = shard_of(key_hash(&keys[0]));
    for key in make_short_keys(shard, 10 * LONG_KEYS) {
        store.apply_record(&Record { version, key: &key, value: Some(&value), expiry_ms: None });
    }

    assert!(store.expired(shard, START_MS).len() < LONG_KEYS);
    assert!(store.is_search_due(shard, START_MS, Pace::Economical));
}
