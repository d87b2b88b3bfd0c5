//! Active expiry: which keys a leader deletes, how many of them share a commit, and what reads
//! return until then.

use std::assert_matches;
use std::ops::Range;

use super::clients::{TestClient, serve_clients, write};
use super::links::{TestLink, commit_all, elected_leader, follower_of_node_2};
use super::*;
use crate::base::clock::cluster_time_ms;
use crate::consensus::expiry::{COMMIT_BYTES_TARGET, COMMIT_KEYS_TARGET, collect_keys};
use crate::node::ConnectionState;
use crate::node::expiry::tests::assert_only_live_is_readable;
use crate::node::mode::Replicator;
use crate::store::digest::{key_hash, shard_of};
use crate::store::expiry::Pace;
use crate::store::tests::fill_and_search_first_shard;
use crate::store::watching::KeyWatch;

const LONG_AGO_MS: u64 = 1;
const FAR_FUTURE_MS: u64 = 1 << 46;

/// Stores a value as if the first entry of the log had written it.
fn put(member: &TestNode, key: &[u8], expiry_ms: u64) {
    let version = Version::from_raft(1, 0, 1);
    let record = Record { version, key, value: Some(b"v"), expiry_ms: Some(expiry_ms) };
    member.consensus.applier.store().apply_record(&record);
}

/// Returns a key whose length differs from `mean_bytes` by up to a half.
fn random_key(mean_bytes: usize, random: &mut Random) -> Vec<u8> {
    let mut key = format!("{:016x}", random.next_u64()).into_bytes();
    key.resize(mean_bytes / 2 + random.below(mean_bytes as u64) as usize, b'k');
    key
}

/// Starts a step of the thread `expiry`. Its result is the shards that it has left for later.
///
/// This skips the check that the clock is confirmed, because all tests share that clock.
fn start_step(member: &TestNode, mut shards: Range<usize>) -> TestClient<Range<usize>> {
    let node = serve_clients(member);
    let consensus = Arc::clone(&member.consensus);

    TestClient::spawn(member, move |_| {
        consensus.delete_expired(&node, &mut shards, Pace::Economical);
        Ok(shards)
    })
}

/// Runs one pass over the shards, and returns how many keys each of its commits has deleted. Calls
/// `before_step` before each step.
fn run_pass(leader: &TestNode, link: &mut TestLink, mut before_step: impl FnMut()) -> Vec<usize> {
    let applier = &leader.consensus.applier;
    let mut counts = Vec::new();

    let mut shards = 0..SHARDS;
    while !shards.is_empty() {
        before_step();
        let step = start_step(leader, shards);
        if step.is_held_back() {
            let keys_before = applier.store().size().keys;
            commit_all(leader, link);
            applier.apply_entries();
            counts.push(keys_before - applier.store().size().keys);
        }
        shards = step.result().expect("a step does not fail");
    }
    counts
}

/// Before each step, a client sets some of the expired keys again. Those writes are not committed
/// yet, so the step finds the old values in the store. It must not delete the new ones.
#[test]
fn one_pass_deletes_exactly_the_expired_keys_in_commits_near_the_target_size() {
    const LIVE_KEYS: usize = 100;
    const WRITES_PER_STEP: usize = 5;

    // Short keys reach the target for their number first, and long keys that for their bytes.
    for (seed, key_bytes) in [(0, 32), (1, 100), (2, 2_000)] {
        let mut random = Random(seed);
        let keys_per_commit = COMMIT_KEYS_TARGET.min(COMMIT_BYTES_TARGET / key_bytes);
        let (leader, mut link) = elected_leader(&ModelDisk::default());

        for _ in 0..LIVE_KEYS {
            put(&leader, &random_key(key_bytes, &mut random), FAR_FUTURE_MS);
        }
        let store = leader.consensus.applier.store();
        let mut live_contents = contents_of(store);
        let mut expired_keys = Vec::new();
        for _ in 0..keys_per_commit * 5 / 2 {
            let key = random_key(key_bytes, &mut random);
            put(&leader, &key, LONG_AGO_MS);
            expired_keys.push(key);
        }

        let counts = run_pass(&leader, &mut link, || {
            expired_keys.retain(|key| store.version(key).is_some());
            for _ in 0..WRITES_PER_STEP {
                let key = expired_keys.pop().expect("some keys are left");
                write(&leader, &key, &mut leader.consensus.new_batch());
                live_contents.insert(String::from_utf8_lossy(&key).into(), b"1".to_vec());
            }
        });

        assert!(contents_of(store) == live_contents, "seed {seed}: the wrong keys are left");
        assert_eq!(counts.len(), 3, "seed {seed}");
        for count in &counts[..2] {
            assert!(count.abs_diff(keys_per_commit) < keys_per_commit / 10, "{counts:?}");
        }
    }
}

/// The first two shards are as full as when a million keys expire at once. The third needs more
/// than one request.
#[test]
fn a_shard_that_nearly_fills_a_commit_does_not_share_it() {
    let counts = [COMMIT_KEYS_TARGET - 30, COMMIT_KEYS_TARGET - 20, COMMIT_KEYS_TARGET + 10];
    let (leader, mut link) = elected_leader(&ModelDisk::default());

    let mut missing = counts;
    let mut number: u32 = 0;
    while missing != [0; 3] {
        number += 1;
        let key = number.to_le_bytes();
        if let Some(count @ 1..) = missing.get_mut(shard_of(key_hash(&key))) {
            put(&leader, &key, LONG_AGO_MS);
            *count -= 1;
        }
    }

    assert_eq!(run_pass(&leader, &mut link, || ()), counts);
}

/// If the step took no shard, the thread `expiry` would repeat it without a pause.
#[test]
fn a_follower_ends_the_pass_without_asking_the_leader() {
    let (follower, mut link) = follower_of_node_2(&ModelDisk::default());
    put(&follower, b"session", LONG_AGO_MS);

    let consensus = Arc::clone(&follower.consensus);
    let mut shards = 0..SHARDS;
    consensus.expire(&serve_clients(&follower), &mut shards, Pace::Economical);

    assert!(shards.is_empty());
    assert_eq!(link.try_receive(), None);
}

#[test]
fn a_leader_searches_a_large_shard_for_one_key_only_if_that_is_urgent() {
    let store = KeyValueStore::new();
    let now_ms = fill_and_search_first_shard(&store);

    for (pace, expected_count) in [(Pace::Economical, 0), (Pace::Urgent, 1)] {
        let keys = collect_keys(&store, &mut (0..SHARDS), now_ms, pace);
        assert_eq!(keys.len(), expected_count, "{pace:?}");
    }
}

#[test]
fn an_urgent_step_deletes_the_one_expired_key_of_a_large_shard() {
    let (leader, mut link) = elected_leader(&ModelDisk::default());
    let node = serve_clients(&leader);
    fill_and_search_first_shard(&node.store);
    let consensus = Arc::clone(&leader.consensus);

    let step = TestClient::spawn(&leader, move |_| {
        Ok(consensus.delete_expired(&node, &mut (0..SHARDS), Pace::Urgent))
    });
    assert!(step.is_held_back(), "the step has deleted nothing");
    commit_all(&leader, &mut link);

    assert_eq!(step.result().expect("a step does not fail"), 1);
}

#[test]
fn a_read_has_the_leader_delete_an_expired_value_instead_of_returning_it() {
    let (leader, _link) = elected_leader(&ModelDisk::default());
    put(&leader, b"session", LONG_AGO_MS);
    let state = &mut ConnectionState::default();

    let has_value = serve_clients(&leader).get(b"session", state, |value| value.is_some());

    assert!(!has_value.unwrap());
}

/// The leader may take ten seconds to delete the value, and a stale read does not ask it to.
#[test]
fn no_stale_read_returns_an_expired_value() {
    let (follower, _link) = follower_of_node_2(&ModelDisk::default());
    put(&follower, b"expired", LONG_AGO_MS);
    put(&follower, b"live", FAR_FUTURE_MS);
    let node = serve_clients(&follower);
    let state = &mut ConnectionState::default();
    state.set_allows_stale_reads(true);

    assert_only_live_is_readable(&node, state);
}

#[test]
fn a_read_of_several_keys_finds_all_or_none_of_those_that_expire_during_it() {
    const LIFETIME_MS: u64 = 300;

    let (follower, _link) = follower_of_node_2(&ModelDisk::default());
    let node = serve_clients(&follower);
    let state = &mut ConnectionState::default();
    state.set_allows_stale_reads(true);

    let expiry_ms = cluster_time_ms() + LIFETIME_MS;
    put(&follower, b"a", expiry_ms);
    put(&follower, b"b", expiry_ms);

    let mut is_found = [false; 2];
    let result = node.get_many(&[b"a", b"b"], state, &mut |index, value| {
        is_found[index] = value.is_some();
        wait_for("the keys to expire", || (cluster_time_ms() > expiry_ms).then_some(()));
        Ok(())
    });

    result.unwrap();
    assert_eq!(is_found[0], is_found[1]);
}

/// If this node's clock is ahead, the leader still has the value. Watching its version would let a
/// transaction overwrite a lock that the client has just read as free.
#[test]
fn a_stale_watch_of_an_expired_value_expects_no_value() {
    let (follower, _link) = follower_of_node_2(&ModelDisk::default());
    put(&follower, b"lock", LONG_AGO_MS);
    let node = serve_clients(&follower);
    let state = &mut ConnectionState::default();
    state.set_allows_stale_reads(true);

    let (data_session, mut context) = node.data_session(state);
    let watch = data_session.watch(&mut context, b"lock").unwrap();

    assert_matches!(watch, KeyWatch::Missing(_));
}
