//! Every write reaches every node, even after a crash or a partition.
//!
//! A node acknowledges a write before its peers have it, so these tests write to one node and then
//! *wait* for the value on another. A write travels in one of two ways. Normally the node queues
//! the key for each peer. Whatever the queue fails to deliver is found by *anti-entropy*, in which
//! two nodes compare their data.

use std::thread;
use std::time::{Duration, Instant};

use kvstore::config::{KEY_BYTES_MAX, VALUE_BYTES_MAX};

use crate::common::{
    FAULT_INJECTION, NIL, Node, Server, assert_has, assert_lacks_message, assert_ok, assert_within,
    client, free_port, get, http, put_keys, put_small_values_before, query, replicate,
    replication_field, replication_number, start_in_memory, start_linked, under_load,
    wait_for_field, wait_for_peer_state, wait_for_reply, wait_for_value, wait_until,
    wait_until_linked,
};

/// There is no leader, so a client may write to any node. C is told only about A. If it did not
/// learn of B from A, then C and B would be cut off from each other as soon as A failed.
#[test]
fn writes_and_deletes_reach_all_nodes_and_a_new_one_learns_of_the_others() {
    let [a, b] = start_in_memory(&[]);

    // A write travels from A to B, and a delete from B to A.
    client(&a).put("name", "Dylan Thomas").unwrap();
    wait_for_value(&b, "name", Some("Dylan Thomas"));
    assert_ok(&b, "DELETE name");
    wait_for_value(&a, "name", None);

    // C joins, and receives a value that was written before it existed.
    assert_ok(&b, "PUT greeting hello");
    let c = Node::memory().peer(a.port).start();
    wait_until_linked([&a, &b, &c]);
    wait_for_value(&c, "greeting", Some("hello"));
    replicate(&c, "PUT from third", &b);

    // In Redis's terms, a node that accepts writes is a master, and its peers are its replicas.
    assert_eq!(replication_field(&a, "role"), "master");
    assert_eq!(replication_field(&a, "connected_slaves"), "2");
}

/// B is cut off from A and C, and both sides keep accepting writes. If each node kept the value
/// that *arrived* last, A and B would swap their colors when the network heals, and disagree
/// forever. So all keep the value with the later timestamp (*last writer wins*).
///
/// B also misses a delete. If A had simply removed the key, B's value would look like a write that
/// A has missed, and the key would come back. So A keeps a *tombstone*.
#[test]
fn a_partition_keeps_the_later_write_and_a_delete_stays_deleted() {
    // Timestamps have a resolution of one millisecond, so this puts two writes in a definite order.
    const TIME_BETWEEN_WRITES: Duration = Duration::from_millis(5);

    let nodes = start_in_memory(&[FAULT_INJECTION]);
    let [a, b, c] = &nodes;
    assert_ok(a, "PUT doomed old");
    for node in &nodes {
        wait_for_value(node, "doomed", Some("old"));
    }

    // Cut B off.
    b.set_partitioned(true);
    wait_for_peer_state(b, a.port, "partitioned");
    wait_for_peer_state(b, c.port, "partitioned");
    wait_for_peer_state(a, b.port, "refused: partitioned");
    assert_eq!(replication_number(b, "connected_slaves"), 0);

    // Both sides accept writes, and diverge.
    assert_ok(a, "PUT color red");
    thread::sleep(TIME_BETWEEN_WRITES);
    assert_ok(b, "PUT color blue");
    assert_ok(a, "DELETE doomed");
    wait_for_value(c, "color", Some("red"));
    assert_eq!(query(b, "MGET color doomed"), "blue\nold\n");
    assert_eq!(query(b, "WAIT 1 50"), "0");

    // Once the network heals, they converge.
    b.set_partitioned(false);
    for node in &nodes {
        wait_for_reply(node, "MGET color doomed", format!("blue\n{NIL}\n"));
    }
    wait_until_linked(&nodes);

    // A mistyped address is an error, so that an experiment cannot pass without its partition.
    assert_has(query(a, "PARTITION localhost:1"), "no peer has");
}

/// Otherwise any client could split a production cluster with one command.
#[test]
fn partition_is_refused_unless_fault_injection_is_enabled() {
    let node = Node::memory().start();

    assert_has(query(&node, "PARTITION *"), FAULT_INJECTION);
}

/// A cannot reach B, but both can reach C. A node queues only its own clients' writes, so C passes
/// A's writes on through anti-entropy. If C waited for its regular round, B would lag by up to a
/// minute. If every new write postponed the round, B would get nothing while A is busy.
#[test]
fn a_third_node_relays_writes_around_a_cut_link_within_ten_seconds() {
    let [a, b, c] = start_in_memory(&[FAULT_INJECTION]);
    assert_ok(&a, &format!("PARTITION {}", b.address()));
    wait_for_peer_state(&a, b.port, "partitioned");
    wait_for_peer_state(&a, c.port, "live");

    // A single write in an idle cluster.
    assert_ok(&a, "PUT idle v");
    let written_at = Instant::now();
    wait_for_value(&b, "idle", Some("v"));
    assert_within(10, written_at);

    // Writes that are followed by a steady stream of others.
    for key in ["busy", "still-busy"] {
        assert_ok(&a, &format!("PUT {key} v"));
        let written_at = Instant::now();
        under_load(
            1,
            |_, should_continue| write_steadily(&a, should_continue),
            || wait_for_value(&b, key, Some("v")),
        );
        assert_within(10, written_at);
    }

    assert_ok(&a, "HEAL");
    wait_for_peer_state(&a, b.port, "live");
}

/// B crashes and loses its memory. The keys that B had acknowledged are in no queue any more, so if
/// A and C sent only what was written meanwhile, B would lack the older keys forever.
#[test]
fn a_node_that_was_killed_and_is_empty_catches_up() {
    const KEYS: usize = 2_000;

    let [a, mut b, c] = start_in_memory(&[]);
    put_keys(&a, KEYS, 1);
    wait_for_reply(&c, "DBSIZE", KEYS);

    b.kill();
    wait_for_peer_state(&a, b.port, "connecting");
    assert_ok(&a, "DELETE key7");
    assert_ok(&c, "PUT key8 changed");
    b.restart();

    wait_for_reply(&b, "DBSIZE", KEYS - 1);
    wait_for_value(&b, "key8", Some("changed"));
    assert_eq!(get(&b, "key7"), None);

    // B has a new node id. The old one ended with its process, so A must not keep it as a member.
    wait_until_linked([&a, &b, &c]);
    wait_until("A lists only the new B and C", || query(&a, "PEERS").lines().count() == 2);
}

/// B restarts on another port, with its data. If A identified nodes by address, it would take B for
/// a new member, and wait for the old one forever. And if A sent all its data on every new
/// connection, a short outage would cost as much as a new node.
#[test]
fn a_durable_node_that_returns_at_a_new_address_receives_only_what_it_missed() {
    const KEYS: usize = 5_000;
    const VALUE_BYTES: usize = 100;
    const CHANGED_KEYS: usize = 10;
    // A fifth of what the values alone would take.
    const SENT_BYTES_MAX: u64 = 100_000;

    let [a, mut b] = start_linked([Node::memory(), Node::disk()]);
    put_keys(&a, KEYS, VALUE_BYTES);
    wait_for_reply(&b, "DBSIZE", KEYS);
    let id = replication_field(&b, "node_id");

    b.kill();
    put_keys(&a, CHANGED_KEYS, "vvv".len());
    let sent_before = replication_number(&a, "sent_bytes");

    // B finds A through its data directory. A learns the new address when B dials.
    b.move_to(free_port());
    b.seeds.clear();
    b.restart();

    wait_for_value(&b, "key9", Some("vvv"));
    assert_eq!(replication_field(&b, "node_id"), id);
    wait_for_peer_state(&a, b.port, "live");
    assert_eq!(query(&a, "PEERS").lines().count(), 1);
    let sent = replication_number(&a, "sent_bytes") - sent_before;
    assert!(sent < SENT_BYTES_MAX, "{sent} bytes for {CHANGED_KEYS} changed keys of {KEYS}");
}

/// B is down while A's clients keep writing. If A queued every key for B, one dead node would make
/// the others run out of memory. So the queue overflows, and anti-entropy finds the rest later.
#[test]
fn a_dead_peer_costs_bounded_memory_and_is_caught_up_later() {
    const KEYS: usize = 100_000;
    // The default of `Limits::queue_keys_max`, and a margin of one.
    const QUEUED_KEYS_MAX: u64 = 65_536 + 1;

    let [a, mut b] = start_in_memory(&[]);
    b.kill();
    put_keys(&a, KEYS, 5);

    let queued = replication_number(&a, "queued_keys");
    assert!((1..=QUEUED_KEYS_MAX).contains(&queued), "{queued} keys are queued");
    assert!(replication_number(&a, "queue_overflows") > 0);
    wait_until("the link shows its lag", || replication_number(&a, "lag_ms_max") > 0);

    b.restart();
    wait_for_reply(&b, "DBSIZE", KEYS);
    wait_for_peer_state(&a, b.port, "live");
    wait_for_field(&a, "queued_keys", "0");
}

/// A has reached its `--max-memory`, and B has no limit. B has already acknowledged its write to
/// the client, so if A refused it as well, the two nodes would not converge.
#[test]
fn a_full_store_refuses_writes_and_nothing_else() {
    let [a, b] = start_linked([Node::memory().with(&["--max-memory=1000"]), Node::memory()]);
    // Two of these values fit into A, but three do not.
    let value = "v".repeat(400);
    assert_ok(&a, &format!("SET x {value}"));
    assert_ok(&a, &format!("SET y {value}"));

    // A refuses its own clients' writes, but serves their reads.
    let reply = query(&a, &format!("SET z {value}"));
    assert_has(reply, "command not allowed when used memory > 'maxmemory'");
    assert_eq!(http::request_once(&a, "PUT", "/keys/z", &[], value.as_bytes()).status, 507);
    assert_eq!(query(&a, "GET x"), value);

    // It accepts a write that comes from a peer.
    assert_ok(&b, &format!("SET z {value}"));
    wait_for_value(&a, "z", Some(&value));

    // It accepts deletes, which make room again.
    assert_eq!(query(&a, "DEL x y z"), "3");
    assert_ok(&a, &format!("SET x {value}"));
    assert_eq!(a.connect().info("memory maxmemory"), "1000");
}

/// If the limits between nodes were lower than those for clients, A could accept a value that it
/// can never send to B. The same goes for a batch that has small values beside the largest one.
#[test]
#[ignore = "sends 64 MiB twice"]
fn the_largest_value_replicates_among_small_ones() {
    let [a, b] = start_in_memory(&[]);
    let key = "k".repeat(KEY_BYTES_MAX);
    let small_count = put_small_values_before(&a, &key);

    // B receives the value through A's queue.
    client(&a).put(&key, vec![b'v'; VALUE_BYTES_MAX]).unwrap();
    wait_for_reply(&b, &format!("STRLEN {key}"), VALUE_BYTES_MAX);

    // C joins later, and receives it through anti-entropy.
    let c = Node::memory().peer(b.port).start();
    wait_for_reply(&c, "DBSIZE", small_count + 1);
    assert_eq!(query(&c, &format!("STRLEN {key}")), VALUE_BYTES_MAX.to_string());

    // A refused batch would only delay C, because a link shrinks its batches after each failure.
    for sender in [a, b] {
        assert_lacks_message(sender.log(), "src/full/base", "Protocol error");
    }
}

/// Overwrites one key about a hundred times a second, for as long as `should_continue` is true.
fn write_steadily(server: &Server, should_continue: &dyn Fn() -> bool) {
    const WRITE_INTERVAL: Duration = Duration::from_millis(10);

    let mut connection = server.connect();
    while should_continue() {
        connection.assert_reply("PUT other v\n", "OK\n");
        thread::sleep(WRITE_INTERVAL);
    }
}
