//! A deleted key stays deleted, and its memory is freed in the end.
//!
//! A client deletes a key on A while B still has the value. If A simply removed the key, B's value
//! would look like a write that A has missed. So A keeps a *tombstone*, which wins over the older
//! value. An expired value leaves a tombstone too.
//!
//! Tombstones take memory, so they are dropped once no member can send an older value. The first
//! tests check that this does not happen too early, and the others that it does happen.

use std::ops::Range;
use std::thread;
use std::time::{Duration, Instant};

use kvstore::command::operation::{OpResult, Operation};
use kvstore::config::Configuration;
use kvstore::internals::store::HEADER_BYTES;
use kvstore::node::ConnectionState;

use super::fake_peer::{FAKE_PEER_ID, encode_record, send_record};
use crate::common::{
    MIB, Node, Server, assert_has, assert_ok, encode_pipeline, free_port, get, open_node,
    poll_within, put_all, query, replicate, replication_field, replication_number, start_in_memory,
    start_linked, test_cases, wait_for_field, wait_for_text, wait_until, wait_until_linked,
    wait_until_ready,
};

/// The size of a record that [`put_numbered_keys`] writes: seven digits, and a value of one byte.
const RECORD_BYTES: usize = HEADER_BYTES + 7 + 1;

/// How long tombstones may stay while all links keep up with the writes.
const GC_TIMEOUT: Duration = Duration::from_secs(30);

/// The same after a link's queue has overflowed. That changes the view, and the new view waits for
/// an anti-entropy round on every link. After a slow round, a link pauses for up to a minute.
const GC_TIMEOUT_AFTER_OVERFLOW: Duration = Duration::from_secs(120);

/// A has just started and knows no peer, but B may be about to dial it. If A concluded that a node
/// without peers needs no tombstones, B's old value would bring the key back.
#[test]
fn a_peer_that_joins_later_cannot_resurrect_a_key_deleted_just_after_startup() {
    let a = Node::memory().start();
    let old_record = encode_old_record();

    assert_ok(&a, "DELETE k");
    send_record(&a, &old_record);

    assert_eq!(get(&a, "k"), None);
}

/// B can dial A, but A has never been able to dial B. If A did not count B as a member, or forgot
/// it in a restart, A would drop the tombstone while B can still send the old value.
#[test]
fn a_peer_that_was_never_dialed_back_cannot_resurrect_a_deleted_key() {
    let mut a = Node::disk().with(&["--fsync=always"]).start();
    let old_record = encode_old_record();
    send_record(&a, &old_record);
    assert_eq!(query(&a, "GET k"), "old");

    // After a restart, A has the tombstone, and knows B before B has dialed again.
    assert_ok(&a, "DELETE k");
    a.restart();
    assert_eq!(replication_number(&a, "tombstones"), 1);
    assert_has(query(&a, "PEERS"), &format!("id={FAKE_PEER_ID}"));

    send_record(&a, &old_record);

    // A is still catching up with B and would refuse a `GET` of a missing key, so count instead.
    assert_eq!(replication_number(&a, "tombstones"), 1);
    assert_eq!(query(&a, "INFO keyspace").matches("keys=").count(), 0);
}

/// A restarts, and its data directory lists B. Whether a delete leaves a tombstone must depend on
/// that list. If it depended on A's links, which start later, an early delete would leave none.
#[test]
fn a_node_with_members_keeps_tombstones_before_it_has_links() {
    let mut a = Node::disk().start();
    send_record(&a, &encode_old_record());
    a.kill();

    // A node that is opened through the library has no links until a server starts them.
    let configuration = Configuration { port: a.port, ..Configuration::default() };
    let reopened = open_node(&a.directory(), configuration);
    assert!(!reopened.serving.is_open(), "clients must wait until the links have started");
    reopened.serving.open();
    let result = reopened.execute(&Operation::delete(b"k"), &mut ConnectionState::default());

    assert_eq!(result.expect("the node accepts the delete"), OpResult::Integer(1));
    assert_eq!(reopened.size().tombstones, 1);
}

/// A node at the seed address could have old values, so A keeps its tombstones for a grace period.
/// If that period never ended, one mistyped `--peer` would make A's memory grow forever.
#[test]
fn tombstones_are_collected_even_if_a_seed_never_starts() {
    const DELETED_KEYS: u64 = 4;

    let b = Node::memory().start();
    let a = Node::memory().peer(free_port()).peer(b.port).with(&["--tombstone-grace=1"]).start();
    wait_until_ready(&a);

    // A delete leaves a tombstone even if A has no value. On a busy machine, the grace period may
    // end before the test counts the tombstones, so include those that were dropped.
    assert_eq!(query(&a, "DEL w x y z"), "0");
    let kept = replication_number(&a, "tombstones");
    let dropped = replication_number(&a, "tombstones_dropped");
    assert!(kept + dropped >= DELETED_KEYS, "{kept} tombstones kept, {dropped} dropped");

    wait_until("the tombstones are dropped", || {
        replication_number(&a, "tombstones_dropped") >= DELETED_KEYS
    });
    assert_eq!(replication_number(&a, "tombstones"), 0);
}

/// A client deletes keys on B. A and C receive the tombstones, and must drop them as well.
#[test]
#[ignore = "needs an optimized build"]
fn deletes_free_memory_on_every_node() {
    const KEYS: usize = 50_000;
    const DELETED_KEYS: usize = 25_000;

    let nodes = start_in_memory(&[]);
    let [a, b, _c] = &nodes;
    put_numbered_keys(a, 0..KEYS);

    let keys: String = (0..DELETED_KEYS).map(|key| format!(" {key:07}")).collect();
    query(b, &format!("DEL{keys}"));

    wait_until_memory_is_freed(&nodes, KEYS - DELETED_KEYS, GC_TIMEOUT);
}

test_cases! {
    /// Six seconds of writes would not fit into 4 MiB if their tombstones were kept.
    #[ignore = "needs an optimized build"]
    a_cache_refuses_no_write =>
        check_cache_refuses_no_write::<2>(4 * MIB, Duration::from_secs(6)),
        check_cache_refuses_no_write::<3>(4 * MIB, Duration::from_secs(6));

    #[ignore = "takes 90 seconds"]
    a_cache_refuses_no_write_for_longer =>
        check_cache_refuses_no_write::<2>(20 * MIB, Duration::from_secs(40)),
        check_cache_refuses_no_write::<3>(20 * MIB, Duration::from_secs(40));
}

/// Uses a cluster as a cache whose values live for a second. Few values are alive at any time, but
/// each leaves a tombstone. If the nodes dropped those too slowly, they would reach `memory_bytes`
/// and refuse writes.
fn check_cache_refuses_no_write<const NODES: usize>(memory_bytes: usize, duration: Duration) {
    const WRITES_PER_SECOND: u32 = 20_000;

    let nodes = start_in_memory::<NODES>(&[&format!("--max-memory={memory_bytes}")]);

    let count = WRITES_PER_SECOND * duration.as_secs() as u32;
    put_short_lived_values(&nodes[0], count, WRITES_PER_SECOND);

    wait_until_memory_is_freed(&nodes, 0, GC_TIMEOUT);
}

test_cases! {
    #[ignore = "needs an optimized build"]
    full_nodes_can_be_refilled_after_flushall =>
        check_refill_after_flushall::<2>(50_000, GC_TIMEOUT),
        check_refill_after_flushall::<3>(50_000, GC_TIMEOUT);

    #[ignore = "writes a million values"]
    large_full_nodes_can_be_refilled_after_flushall =>
        check_refill_after_flushall::<2>(300_000, GC_TIMEOUT_AFTER_OVERFLOW),
        check_refill_after_flushall::<3>(300_000, GC_TIMEOUT_AFTER_OVERFLOW);
}

/// Fills a cluster, deletes everything, and at once fills it again with other keys. `FLUSHALL`
/// leaves a tombstone for each key, and those must not make the node refuse the new values.
fn check_refill_after_flushall<const NODES: usize>(keys: usize, gc_timeout: Duration) {
    let memory_bytes = estimate_memory(keys);
    let nodes = start_in_memory::<NODES>(&[&format!("--max-memory={memory_bytes}")]);
    put_numbered_keys(&nodes[0], 0..keys);

    assert_ok(&nodes[0], "FLUSHALL");
    put_numbered_keys(&nodes[0], keys..2 * keys);

    wait_until_memory_is_freed(&nodes, keys, gc_timeout);
}

/// A and B do not drop a tombstone at the same instant. If anti-entropy copied it back to the node
/// that was first, a large burst of tombstones would travel back and forth.
#[test]
#[ignore = "writes a million values"]
fn a_large_burst_of_values_that_expire_frees_its_memory() {
    const VALUES: u32 = 1_000_000;
    const UNLIMITED_RATE: u32 = u32::MAX;
    // Each value once, and a margin of a tenth.
    const MERGED_RECORDS_MAX: u64 = 1_100_000;

    let nodes = start_in_memory(&[]);
    let [a, b] = &nodes;

    put_short_lived_values(a, VALUES, UNLIMITED_RATE);

    wait_until_memory_is_freed(&nodes, 0, GC_TIMEOUT_AFTER_OVERFLOW);
    let merged = replication_number(a, "records_merged") + replication_number(b, "records_merged");
    assert!(merged < MERGED_RECORDS_MAX, "{merged} records were merged, so many were sent twice");
}

/// B is down, so A has to keep its tombstones, and in the end refuses new values. `FLUSHALL` leaves
/// tombstones too, but if A refused it for that reason, the operator could not delete the data.
#[test]
#[ignore = "waits 20 seconds until a lost peer counts as holding tombstones"]
fn flushall_works_while_tombstones_fill_the_memory() {
    let [a, mut b] = start_in_memory(&["--max-memory=1000"]);
    replicate(&a, "SET name Dylan", &b);
    wait_until_ready(&a);

    let id_of_b = replication_field(&b, "node_id");
    b.kill();
    let keys: String = (0..100).map(|number| format!(" key{number}")).collect();
    assert_eq!(query(&a, &format!("DEL{keys}")), "0");
    let refusal = wait_for_text("tombstones of deleted keys", || query(&a, "SET name Dylan"));

    // The refusal and the log lead to the same command.
    let command = format!("PEER FORGET {id_of_b}");
    assert!(refusal.contains(&command), "{refusal}");
    a.wait_for_log(&command);

    assert_ok(&a, "FLUSHALL");
    assert_eq!(query(&a, "DBSIZE"), "0");
}

/// Dropping a tombstone is not logged, so B gets its old tombstones back when it replays its log.
/// Unless B drops them again first, anti-entropy sends them all to A.
#[test]
#[ignore = "needs an optimized build"]
fn a_restarted_node_does_not_exchange_collected_tombstones() {
    const KEYS: usize = 50_000;
    // The digests of all buckets may travel in both directions, which takes 1.1 MB. With the
    // tombstones, the traffic would be at least 3 MB.
    const TRAFFIC_BYTES_MAX: u64 = 1_500_000;

    let [a, mut b] = start_linked([Node::memory(), Node::disk()]);
    put_numbered_keys(&a, 0..KEYS);
    assert_ok(&a, "FLUSHALL");
    wait_for_field(&a, "tombstones", "0");
    wait_for_field(&b, "tombstones", "0");

    b.stop();
    let traffic_of_a_before = count_traffic_bytes(&a);
    b.restart();
    wait_until_linked([&a, &b]);
    wait_for_field(&a, "tombstones", "0");
    wait_for_field(&b, "tombstones", "0");

    let traffic_of_a = count_traffic_bytes(&a) - traffic_of_a_before;
    let traffic_of_b = count_traffic_bytes(&b);
    assert!(traffic_of_a < TRAFFIC_BYTES_MAX, "A has exchanged {traffic_of_a} bytes");
    assert!(traffic_of_b < TRAFFIC_BYTES_MAX, "B has exchanged {traffic_of_b} bytes");
}

/// Encodes the record `k = old`, with a timestamp that is older than that of the next write.
fn encode_old_record() -> Vec<u8> {
    // The clocks of two processes can differ by a few milliseconds.
    const AGE_MS: i64 = 100;

    encode_record("k", b"old", -AGE_MS)
}

/// Stores a value of one byte for each number in `keys`.
fn put_numbered_keys(server: &Server, keys: Range<usize>) {
    put_all(server, keys.map(|key| format!("{key:07} v")));
}

/// Stores `count` values that expire after a second, and asserts that none is refused.
fn put_short_lived_values(server: &Server, count: u32, writes_per_second_max: u32) {
    const PIPELINE_LEN: u32 = 64;

    let mut connection = server.connect();
    let started_at = Instant::now();
    for first_key in (0..count).step_by(PIPELINE_LEN as usize) {
        let mut requests = Vec::new();
        for key in first_key..first_key + PIPELINE_LEN {
            requests.extend(encode_pipeline(&format!("SET {key:07} 12345678 PX 1000")));
        }
        connection.assert_reply(requests, "+OK\r\n".repeat(PIPELINE_LEN as usize));

        let scheduled = Duration::from_secs(1) * first_key / writes_per_second_max;
        thread::sleep(scheduled.saturating_sub(started_at.elapsed()));
    }
}

/// Returns the bytes that so many keys of [`put_numbered_keys`] need, with a margin of a tenth.
fn estimate_memory(keys: usize) -> usize {
    keys * RECORD_BYTES * 11 / 10
}

/// Waits until each node has `live_keys` keys of [`put_numbered_keys`], and uses little more memory
/// than they need.
#[track_caller]
fn wait_until_memory_is_freed(nodes: &[Node], live_keys: usize, timeout: Duration) {
    let bytes_max = estimate_memory(live_keys) + MIB;
    let is_freed = |node: &Node| {
        let used_bytes = node.connect().info_number("memory used_memory") as usize;
        query(node, "DBSIZE") == live_keys.to_string() && used_bytes <= bytes_max
    };

    let description = format!("each node has {live_keys} keys in {bytes_max} bytes");
    poll_within(timeout, &description, || nodes.iter().all(is_freed).then_some(()));
}

/// Returns the bytes that the server's links have sent and received since it started.
fn count_traffic_bytes(server: &Server) -> u64 {
    replication_number(server, "sent_bytes") + replication_number(server, "received_bytes")
}
