//! `SCAN`: lists the keys in steps, without any state on the server between them.
//!
//! A client lists a million keys, a hundred at a time, while other clients add and delete keys. It
//! may stop at any point without saying so. So all that is known about its progress must fit into
//! the *cursor*, a number that each reply gives it for the next request.
//!
//! Every key maps to a fixed cursor, which consists of its shard and 21 more bits of its hash.
//! Each step returns a *chunk*: the next keys in that order, starting at the client's cursor.
//! Several keys may have the same cursor, and a chunk has either all of them or none. A cursor has
//! 31 bits, so that it fits into the integers of every client library.
//!
//! A key's cursor never changes. So a key that exists during the whole scan is returned exactly
//! once, and any other key at most once. Redis promises only "at least once".
//!
//! A shard is locked while its next keys are found and copied. The caller matches them against a
//! pattern afterwards, because that can be slow.
//!
//! All databases share the shards. A scan of one database skips each shard that has none of its
//! keys. So if a database has three keys, its scan searches at most three shards, however large the
//! other databases are.

use super::KeyValueStore;
use super::digest::{SHARD_BITS, key_hash};
use super::shard::Shard;
use crate::base::key_prefix::split_stored_key;
use crate::base::types::LogPosition;

/// The number of bits in a cursor.
const CURSOR_BITS: u32 = 31;
/// The first number that is not a cursor.
const CURSOR_END: u64 = 1 << CURSOR_BITS;
/// The number of a cursor's bits below those that select the shard.
const SHARD_SHIFT: u32 = CURSOR_BITS - SHARD_BITS;

/// A chunk aims for at least this fraction of its shard's keys. The map is not sorted, so each
/// chunk costs a pass over the whole shard, and tiny chunks would make a scan quadratic.
const CHUNK_MIN_DIVISOR: usize = 8;
/// The most keys in a chunk, apart from further keys with the same cursor as the last one.
const CHUNK_KEYS_MAX: usize = 10_000;
/// Once a chunk has this many bytes of keys, it ends before the next key with another cursor.
const CHUNK_BYTES_MAX: usize = 8 * 1024 * 1024;

/// Keys of one shard that follow each other in scan order.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ScanChunk {
    /// Pairs of a cursor and its key, in scan order. A caller that does not use all keys can resume
    /// at the cursor of the first one that it left out.
    pub keys: Vec<(u64, Box<[u8]>)>,
    /// The cursor of the next chunk, or 0 if the scan is complete, as in Redis.
    pub next: u64,
    /// The shard's log position.
    pub position: LogPosition,
}

/// A chunk, and a measure of the work of finding it, so that the caller can limit that work.
#[derive(Default)]
pub(crate) struct ScanStep {
    pub chunk: ScanChunk,
    /// How many entries the search passed that the scan never returns: tombstones, expired values
    /// and keys of other databases.
    pub skipped_entries: usize,
}

/// The result of one pass over a shard.
#[derive(Default)]
struct ShardSearch<'a> {
    /// In any order.
    candidates: Vec<Candidate<'a>>,
    /// See [`ScanStep::skipped_entries`].
    skipped_entries: usize,
}

/// A key that the scan has not returned yet.
struct Candidate<'a> {
    cursor: u64,
    key: &'a [u8],
}

impl KeyValueStore {
    /// Returns the next keys from `cursor` on, leaving out values that have expired by `now_ms`. A
    /// scan starts at cursor 0. If a `database` is given, only its keys are returned.
    ///
    /// `count` is only a hint. The chunk ends with its shard, so it may be smaller or even empty
    /// before the scan is complete. In a large shard, it may be larger.
    pub(crate) fn scan_step(
        &self,
        database: Option<u8>,
        cursor: u64,
        count: usize,
        now_ms: u64,
    ) -> ScanStep {
        if cursor >= CURSOR_END {
            return ScanStep::default();
        }

        let index = (cursor >> SHARD_SHIFT) as usize;
        let shard = self.lock(index);

        let key_count = database.map_or(shard.size.keys, |database| shard.count_keys_in(database));
        let ShardSearch { mut candidates, skipped_entries } = if key_count == 0 {
            ShardSearch::default()
        } else if key_count == shard.size.keys {
            // The usual case: with only one database in the shard, no key's prefix needs a check.
            search_shard(&shard, None, cursor, now_ms)
        } else {
            search_shard(&shard, database, cursor, now_ms)
        };
        let remaining_in_shard = candidates.len();

        let count = count.max(key_count / CHUNK_MIN_DIVISOR).clamp(1, CHUNK_KEYS_MAX);
        keep_first(&mut candidates, count);
        let keys = copy_keys(&candidates);

        let next = match keys.last() {
            Some((last_cursor, _)) if keys.len() < remaining_in_shard => last_cursor + 1,
            _ => (index as u64 + 1) << SHARD_SHIFT,
        };

        // After the last shard, the cursor wraps around to 0.
        let chunk = ScanChunk { keys, next: next % CURSOR_END, position: shard.position };
        ScanStep { chunk, skipped_entries }
    }
}

/// Returns the cursor of a key.
pub(super) fn cursor_of(key: &[u8]) -> u64 {
    // The low bits of the hash select the shard. Rotate them to the top, so that they sort first.
    key_hash(key).rotate_right(SHARD_BITS) >> (u64::BITS - CURSOR_BITS)
}

/// Finds the keys of a shard at or after `start` that have an unexpired value, and belong to
/// `database` if one is given.
fn search_shard(shard: &Shard, database: Option<u8>, start: u64, now_ms: u64) -> ShardSearch<'_> {
    let mut candidates = Vec::new();
    let mut skipped_entries = 0;

    for entry in shard.entries() {
        let has_expired = entry.expiry_ms().is_some_and(|expiry_ms| expiry_ms <= now_ms);
        if entry.is_tombstone() || has_expired {
            skipped_entries += 1;
            continue;
        }

        if let Some(wanted_database) = database {
            let (key_database, _user_key) = split_stored_key(entry.key());
            if key_database != wanted_database {
                skipped_entries += 1;
                continue;
            }
        }

        let cursor = cursor_of(entry.key());
        if cursor >= start {
            candidates.push(Candidate { cursor, key: entry.key() });
        }
    }
    ShardSearch { candidates, skipped_entries }
}

/// Keeps the first `count` candidates in scan order and any that tie with the last, and sorts them.
fn keep_first(candidates: &mut Vec<Candidate>, count: usize) {
    // Selecting takes linear time, so only the candidates that stay need to be sorted.
    if candidates.len() > count {
        let (_, last, _) =
            candidates.select_nth_unstable_by_key(count - 1, |candidate| candidate.cursor);
        let last_cursor = last.cursor;
        candidates.retain(|candidate| candidate.cursor <= last_cursor);
    }

    candidates.sort_unstable_by_key(|candidate| candidate.cursor);
}

/// Copies the keys of sorted candidates, up to about [`CHUNK_BYTES_MAX`].
fn copy_keys(candidates: &[Candidate]) -> Vec<(u64, Box<[u8]>)> {
    let mut keys = Vec::with_capacity(candidates.len());
    let mut bytes = 0;
    let mut previous_cursor = None;

    for candidate in candidates {
        // A scan cannot resume between two keys with the same cursor, so never stop there.
        if bytes >= CHUNK_BYTES_MAX && previous_cursor != Some(candidate.cursor) {
            break;
        }

        keys.push((candidate.cursor, Box::from(candidate.key)));
        bytes += candidate.key.len();
        previous_cursor = Some(candidate.cursor);
    }
    keys
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;
    use crate::base::key_prefix::stored_key;
    use crate::store::digest::{SHARDS, shard_of};
    use crate::store::record::Record;
    use crate::store::tests::{
        make_keys_in_one_bucket, make_keys_with_shared_cursors, scan_all, write_next_version,
    };
    use crate::store::version::Version;

    fn put(store: &KeyValueStore, key: &str) {
        write_next_version(store, key.as_bytes(), Some(b"v"));
    }

    #[test]
    fn the_high_bits_of_a_cursor_are_the_shard() {
        for number in 0..1_000 {
            let key = format!("key{number}").into_bytes();
            assert_eq!((cursor_of(&key) >> SHARD_SHIFT) as usize, shard_of(key_hash(&key)));
        }
    }

    #[test]
    fn a_scan_returns_every_key_exactly_once_while_others_come_and_go() {
        let colliding_keys = make_keys_with_shared_cursors("stays:");

        for count in [0, 1, 7, 10, 1_000, 100_000] {
            let store = KeyValueStore::new();
            for key in &colliding_keys {
                put(&store, key);
            }
            for number in 0..5_000 {
                put(&store, &format!("stays:{number}"));
            }

            // These are slow to hash, and only a large count leaves room for many of them.
            let long_keys = if count >= 1_000 { 200 } else { 10 };
            for number in 0..long_keys {
                put(&store, &format!("stays:{number}:{}", "long".repeat(15_000)));
            }

            let mut step = 0;
            let keys = scan_all(&store, count, || {
                put(&store, &format!("comes:{step}"));
                write_next_version(&store, format!("comes:{}", step / 2).as_bytes(), None);
                step += 1;
            });

            let distinct: HashSet<&Vec<u8>> = keys.iter().collect();
            assert_eq!(distinct.len(), keys.len(), "no key is returned twice, count {count}");
            let stayed = distinct.iter().filter(|key| key.starts_with(b"stays:")).count();
            assert_eq!(stayed, 5_000 + long_keys + colliding_keys.len(), "count {count}");
        }
    }

    #[test]
    fn a_shard_with_too_many_keys_for_one_chunk_is_scanned_in_two() {
        assert_scanned_in_two_chunks(make_keys_in_one_bucket(CHUNK_KEYS_MAX + 10, 0));
    }

    #[test]
    fn a_shard_with_too_many_bytes_for_one_chunk_is_scanned_in_two() {
        const KEY_BYTES: usize = 60_000;

        let key_count = CHUNK_BYTES_MAX / KEY_BYTES + 3;
        assert_scanned_in_two_chunks(make_keys_in_one_bucket(key_count, KEY_BYTES));
    }

    /// Stores `keys`, which must share a shard, and asks for all of them at once.
    fn assert_scanned_in_two_chunks(mut keys: Vec<Vec<u8>>) {
        let store = KeyValueStore::new();
        for key in &keys {
            write_next_version(&store, key, Some(b"v"));
        }

        let shard_start = (shard_of(key_hash(&keys[0])) as u64) << SHARD_SHIFT;
        let first = store.scan_step(None, shard_start, usize::MAX, 0).chunk;
        let second = store.scan_step(None, first.next, usize::MAX, 0).chunk;
        assert!(first.keys.len() < keys.len(), "the first chunk has no limit");

        let chunks = first.keys.into_iter().chain(second.keys);
        let mut scanned: Vec<Vec<u8>> = chunks.map(|(_cursor, key)| key.into_vec()).collect();
        scanned.sort_unstable();
        keys.sort_unstable();
        assert!(scanned == keys, "the chunks have {} keys of {}", scanned.len(), keys.len());
    }

    #[test]
    fn a_chunk_of_long_keys_ends_early_but_not_between_keys_with_the_same_cursor() {
        // The short keys would fit beside the first one, but must not overtake the second.
        let long = vec![b'k'; CHUNK_BYTES_MAX * 2 / 3];
        let keys: [(u64, &[u8]); 4] = [(1, &long), (2, &long), (2, b"k"), (3, b"k")];
        let candidates = keys.map(|(cursor, key)| Candidate { cursor, key });

        let cursors: Vec<u64> = copy_keys(&candidates).iter().map(|(cursor, _)| *cursor).collect();

        assert_eq!(cursors, [1, 2, 2]);
    }

    #[test]
    fn a_step_counts_every_entry_that_it_skips() {
        const NOW_MS: u64 = 2;

        let store = KeyValueStore::new();
        let keys = make_keys_in_one_bucket(3, 0);
        let shard = shard_of(key_hash(&keys[0]));
        let mut other_keys = (0u32..).map(|number| stored_key(1, &number.to_le_bytes()));
        let other_key = other_keys.find(|key| shard_of(key_hash(key)) == shard).unwrap();

        write_next_version(&store, &other_key, Some(b"in another database"));
        write_next_version(&store, &keys[0], Some(b"wanted"));
        write_next_version(&store, &keys[1], None);
        store.apply_record(&Record {
            version: Version { time: 1, origin: 1 },
            key: &keys[2],
            value: Some(b"expired"),
            expiry_ms: Some(NOW_MS - 1),
        });

        let step = store.scan_step(Some(0), (shard as u64) << SHARD_SHIFT, 10, NOW_MS);
        assert_eq!(step.chunk.keys.len(), 1);
        assert_eq!(step.skipped_entries, 3);
    }

    /// The reply must still wait for the shard's log, which may hold the delete of its last key.
    #[test]
    fn a_shard_without_keys_of_the_database_is_not_searched_but_reports_its_position() {
        const POSITION: LogPosition = 7;

        let store = KeyValueStore::new();
        for number in 0..3 * SHARDS {
            put(&store, &format!("key{number}"));
        }

        for index in 0..SHARDS {
            store.lock(index).position = POSITION;

            let step = store.scan_step(Some(1), (index as u64) << SHARD_SHIFT, 10, 0);
            assert_eq!(step.skipped_entries, 0);
            assert_eq!(step.chunk.position, POSITION);
        }
    }

    #[test]
    fn a_cursor_beyond_the_end_ends_the_scan() {
        let store = KeyValueStore::new();
        put(&store, "key");

        assert_eq!(store.scan_step(None, u64::MAX, 10, 0).chunk, ScanChunk::default());
    }
}
