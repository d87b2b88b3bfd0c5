//! Chooses the expired keys that the leader deletes with one commit.
//!
//! A cache has 3,000 expired keys, about three in each shard. The leader deletes them through its
//! log, and a commit takes a round trip and an fsync. With one commit for each shard, a pass over
//! the store would take a minute on a slow network, and keys would expire faster than they are
//! freed. So shards share a commit.
//!
//! A commit must not grow large either, because every read first waits until the committed entries
//! are applied. If a million keys expire at once, each shard therefore gets a commit of its own.
//!
//! # What is left out
//!
//! A shard is not split between commits. If one shard has more expired keys than the targets here,
//! only the limit of [`KeyValueStore::expired`] bounds its commit.

use std::ops::Range;

use crate::store::KeyValueStore;
use crate::store::expiry::Pace;

/// The number of keys at which a commit aims. This limits the time that it takes to apply.
pub(super) const COMMIT_KEYS_TARGET: usize = 1_000;

/// The same for the total length of the keys. This limits the time for which it occupies a link.
pub(super) const COMMIT_BYTES_TARGET: usize = 256 * 1024;

/// Takes one or more shards from the front of `shards`, and returns the expired keys of those whose
/// search is due.
pub(super) fn collect_keys(
    store: &KeyValueStore,
    shards: &mut Range<usize>,
    now_ms: u64,
    pace: Pace,
) -> Vec<Box<[u8]>> {
    let mut keys = Vec::new();
    let mut bytes = 0;

    for shard in shards {
        if !store.is_search_due(shard, now_ms, pace) {
            continue;
        }

        let in_shard = store.expired(shard, now_ms);
        let shard_keys = in_shard.len();
        let shard_bytes: usize = in_shard.iter().map(|key| key.len()).sum();
        keys.extend(in_shard);
        bytes += shard_bytes;

        // Keys are spread evenly, so expect the next shard to add as much as this one.
        let has_room = keys.len() + shard_keys <= COMMIT_KEYS_TARGET
            && bytes + shard_bytes <= COMMIT_BYTES_TARGET;
        if !has_room {
            break;
        }
    }
    keys
}
