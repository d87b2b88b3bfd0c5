//! An expired key is gone for every reader on every node, and neither a restart nor an older value
//! brings it back. Removing expired keys frees their memory, and does not delay other clients.

use std::thread;
use std::time::{Duration, Instant};

use kvstore::internals::base::cluster_time_ms;

use crate::common::{
    FAULT_INJECTION, MIB, NIL, Node, RaftCluster, Server, WAIT_TIMEOUT, assert_has, assert_ok,
    assert_within, encode_pipeline, export, get, http, measure_with_retries, metric, poll_within,
    put_keys, query, replicate, replication_number, resident_bytes, start_linked,
    wait_for_peer_state, wait_for_reply, wait_for_value, wait_until,
};

/// The length of each value in the tests with many keys.
const VALUE_BYTES: usize = 100;

#[test]
fn with_raft_a_value_expires_on_every_node_at_once_and_a_lock_is_free_again() {
    // Long enough that the lock outlives the pipeline that takes it, even on a busy machine.
    const LOCK_TTL_MS: u64 = 1_000;

    let cluster = RaftCluster::start_patient(3, WAIT_TIMEOUT);

    for node in [&cluster[cluster.leader()], &cluster[cluster.follower()]] {
        let lock_for_me = format!("SET lock me NX PX {LOCK_TTL_MS}");
        let lock_for_you = format!("SET lock you NX PX {LOCK_TTL_MS}");
        node.connect()
            .check(&format!("{lock_for_me}; {lock_for_you}; DELIFEQ lock you -> +OK; nil; :0"));

        // Do not poll: the lock must be gone as soon as its time is up, even if the thread that
        // removes expired keys has not run yet.
        thread::sleep(Duration::from_millis(LOCK_TTL_MS));
        for reader in &cluster.nodes {
            assert_eq!(get(reader, "lock"), None);
            assert_eq!(query(reader, "MGET lock lock"), format!("{NIL}\n{NIL}\n"));
        }

        assert_ok(node, "SET lock you NX PX 60000");
        assert_eq!(query(node, "DELIFEQ lock you"), "1");
    }

    // A key that no client reads is removed too.
    assert_ok(&cluster[0], "SET session v PX 100");
    for node in &cluster.nodes {
        wait_for_reply(node, "DBSIZE", 0);
    }
}

/// The leader deletes expired values only twice a second. Until then they are still in the store,
/// where a listing finds them.
#[test]
fn raft_lists_no_key_that_a_read_would_find_expired() {
    let cluster = RaftCluster::start_patient(2, WAIT_TIMEOUT);
    let listings = [("KEYS *", "['lasting']"), ("SCAN 0 COUNT 9999", "['0', ['lasting']]")];

    for node in cluster.running() {
        let mut connection = node.connect();
        for (listing, expected) in listings {
            connection.check("SET lasting v EX 1000; SET brief v PX 1 -> +OK; +OK");
            connection.check("SET witness v PX 1 -> +OK");

            // Reading `brief` would delete it, so watch a key that expires no sooner.
            wait_until("the keys have expired", || connection.query("GET witness") == "nil");
            assert_eq!(connection.query(listing), expected);
        }
    }
}

/// If an expired key left no tombstone, a peer that missed the last write would bring back the
/// value before it.
#[test]
fn an_expired_key_stays_expired_despite_a_partition_a_restart_and_an_older_value() {
    const DOWNTIME_MS: u64 = 400;

    let [first, mut second] = start_linked([Node::memory(), Node::disk().with(&[FAULT_INJECTION])]);
    replicate(&first, "SET k old", &second);

    // The second node is partitioned, and misses a newer value. Its time to live is long at first,
    // so that even a busy machine reads the statistics before it expires.
    second.set_partitioned(true);
    assert_ok(&first, "SET k new EX 1000");
    assert_has(query(&first, "INFO keyspace"), "keys=1,expires=1,avg_ttl=");

    // The value is written again with a short time to live, and expires.
    assert_ok(&first, "SET k new PX 300");
    wait_for_reply(&first, "DBSIZE", 0);

    // The statistics count the expiry until they are reset.
    assert_eq!(first.connect().info("stats expired_keys"), "1");
    assert_ok(&first, "CONFIG RESETSTAT");
    assert_eq!(first.connect().info("stats expired_keys"), "0");

    // When the partition heals, the expiry wins over the older value.
    assert_eq!(query(&second, "GET k"), "old");
    second.set_partitioned(false);
    wait_for_value(&second, "k", None);

    // Another value expires while its node is down.
    assert_ok(&second, &format!("SET other v PX {DOWNTIME_MS}"));
    second.kill();
    thread::sleep(Duration::from_millis(DOWNTIME_MS));
    second.restart();
    assert_eq!(get(&second, "other"), None);
    assert_eq!(get(&second, "k"), None);

    // Neither key returns when the nodes are linked again.
    wait_for_peer_state(&first, second.port, "live");
    wait_for_reply(&first, "DBSIZE", 0);
    wait_for_reply(&second, "DBSIZE", 0);
}

#[test]
fn http_and_exports_keep_the_expiry() {
    let node = Node::memory().start();

    // Over HTTP, a parameter sets the time to live, and a header reports it.
    let started_at = Instant::now();
    for (target, status) in [("/keys/a?ttl=100", 204), ("/keys/b", 204), ("/keys/c?ttl=0", 400)] {
        let response = http::request_once(&node, "PUT", target, &[], b"v");
        assert_eq!(response.status, status, "{target}");
    }
    let response = http::get(&node, "/keys/a");
    let ttl: u64 = response.header("Ttl").expect("a Ttl header").parse().expect("a number");
    assert_eq!(http::get(&node, "/keys/b").header("Ttl"), None);

    // The header is rounded up, so it says 100 until a whole second has passed.
    let ttl_min = 100 - started_at.elapsed().as_secs();
    assert!((ttl_min..=100).contains(&ttl), "Ttl is {ttl}, and not between {ttl_min} and 100");

    // A node that imports the keys gets the same expiry times, to the millisecond.
    let importer = Node::memory().start();
    importer.connect().assert_reply(export(&node, "").stdout, "+OK\r\n+OK\r\n");
    for command in ["PEXPIRETIME a", "PEXPIRETIME b"] {
        assert_eq!(query(&importer, command), query(&node, command));
    }
}

/// On a follower, each batch of reads costs a round trip to the leader.
#[test]
fn one_expiring_value_does_not_cost_an_export_a_round_trip_per_key() {
    let cluster = RaftCluster::start_patient(2, WAIT_TIMEOUT);
    let follower = &cluster[cluster.follower()];
    put_keys(follower, 1_000, 5);
    assert_ok(follower, "SET session value EX 3600");
    let batches_before = replication_number(follower, "raft_forwarded_reads");

    assert_has(export(follower, "").stderr, "exported 1001 keys");

    // The lower bound shows that the counter sees the export's reads at all.
    let batches = replication_number(follower, "raft_forwarded_reads") - batches_before;
    assert!((2..100).contains(&batches), "{batches} batches for 1,001 keys");
}

#[test]
#[ignore = "needs an optimized build"]
fn memory_is_freed_when_many_values_expire_at_once() {
    const KEY_COUNT: usize = 100_000;
    const TIME_TO_LIVE: Duration = Duration::from_secs(4);
    const REMOVAL_SECS_MAX: u64 = 15;
    // The node has no peers, but keeps tombstones for a while, because a peer may still join.
    const GROWTH_BYTES_MAX: u64 = 40 * MIB as u64;

    let node = Node::memory().start();
    let bytes_before = resident_bytes(node.pid());

    store_expiring_keys(&node, KEY_COUNT, TIME_TO_LIVE);
    let stored_at = Instant::now();
    wait_for_reply(&node, "DBSIZE", 0);

    assert_within(REMOVAL_SECS_MAX, stored_at);
    assert!(resident_bytes(node.pid()) < bytes_before + GROWTH_BYTES_MAX);
}

#[test]
#[ignore = "full size: a million values, several times"]
fn a_million_simultaneous_expiries_delay_no_client_and_free_their_memory_full_size() {
    // Other work on the machine delays any request by milliseconds now and then.
    const NOISE: Duration = Duration::from_millis(10);
    // A tenth of the 140 MB that the values take.
    const REMAINING_BYTES_MAX: f64 = 14e6;
    // A node that is alone keeps tombstones for its first 90 seconds.
    const FREEING_TIMEOUT: Duration = Duration::from_secs(180);

    for node in [Node::memory(), Node::raft().with(&["--fsync=never"])] {
        let node = node.start();

        measure_with_retries(
            &format!("{:?}: one request in 10,000, before and during the expiry", node.options),
            || measure_latencies_around_expiry(&node),
            |latencies| latencies.during <= 2 * latencies.before.max(NOISE),
        );

        poll_within(FREEING_TIMEOUT, "the memory is freed", || {
            (metric(&node, "memory_used_bytes") <= REMAINING_BYTES_MAX).then_some(())
        });
    }
}

/// Stores `key0`, `key1` and so on, which all expire at the same instant, `delay` from now. `count`
/// must be a multiple of 1,000.
fn store_expiring_keys(server: &Server, count: usize, delay: Duration) {
    const PIPELINE_LEN: usize = 1_000;

    let mut connection = server.connect();
    let value = "v".repeat(VALUE_BYTES);
    let expiry_ms = cluster_time_ms() + delay.as_millis() as u64;

    for first in (0..count).step_by(PIPELINE_LEN) {
        let mut requests = Vec::new();
        for number in first..first + PIPELINE_LEN {
            requests.push(format!("SET key{number} {value} PXAT {expiry_ms}"));
        }
        let pipeline = encode_pipeline(&requests.join("; "));
        connection.assert_reply(pipeline, "+OK\r\n".repeat(PIPELINE_LEN));
    }
}

/// A client's tail latency on a node with a million keys, before and while they expire.
#[derive(Debug)]
struct Latencies {
    before: Duration,
    during: Duration,
}

/// Stores a million keys, makes them all expire at once, and returns when they are gone.
fn measure_latencies_around_expiry(server: &Server) -> Latencies {
    const KEY_COUNT: usize = 1_000_000;
    const BASELINE_DURATION: Duration = Duration::from_secs(15);

    let loading_started_at = Instant::now();
    put_keys(server, KEY_COUNT, VALUE_BYTES);
    let loading_time = loading_started_at.elapsed();

    let baseline_started_at = Instant::now();
    let before = measure_tail_latency(server, || baseline_started_at.elapsed() < BASELINE_DURATION);

    // Leave enough time to write all keys again before they expire.
    let delay = 5 * loading_time;
    let expires_at = Instant::now() + delay;
    store_expiring_keys(server, KEY_COUNT, delay);
    thread::sleep(expires_at.saturating_duration_since(Instant::now()));

    // Only the key that the measurement itself writes will remain.
    let during = measure_tail_latency(server, || query(server, "DBSIZE") != "1");
    Latencies { before, during }
}

/// Writes one key over and over while `should_continue` returns true. Returns the latency that only
/// one write in 10,000 has exceeded.
fn measure_tail_latency(server: &Server, should_continue: impl Fn() -> bool) -> Duration {
    const WRITES_PER_ROUND: usize = 1_000;

    let mut connection = server.connect();
    let mut latencies = Vec::new();
    while should_continue() {
        for _ in 0..WRITES_PER_ROUND {
            let started_at = Instant::now();
            connection.assert_reply("SET other v\n", "OK\n");
            latencies.push(started_at.elapsed());
        }
    }

    latencies.sort();
    let outliers = latencies.len() / 10_000;
    latencies[latencies.len() - 1 - outliers]
}
