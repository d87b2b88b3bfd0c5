//! A cache with a data directory restarts, and recovery loads values that have expired. They must
//! not make it or its peers refuse writes for longer than it takes to be sure of the time.

use std::time::Duration;

use crate::common::delayed_nodes::start_behind_proxies;
use crate::common::{
    FAST_ELECTIONS, FAULT_INJECTION, Node, assert_like, assert_ok, measure_with_retries,
    replication_number, start_linked, wait_for_peers, wait_for_reply, wait_until_linked,
};

/// The expired values take twice the limit.
const LIMIT: &str = "--max-memory=100000";
const VALUE_COUNT: u64 = 20;
const VALUE_BYTES: usize = 10_000;

#[test]
fn a_single_node_removes_and_counts_its_expired_values_before_it_serves() {
    let mut node = Node::disk().start();
    assert_ok(&node, "SET session v EX 3600");
    crash_with_expired_values(&mut node);

    // The removal is not logged, because the clock may be ahead. So each start repeats it.
    for _ in 0..2 {
        node.restart();

        node.connect().check("SET new v; GET session -> +OK; 'v'");
        assert_eq!(count_expired_keys(&node), VALUE_COUNT);
    }
}

/// B has values that A lacks, so its first round of anti-entropy would send them.
#[test]
fn a_member_takes_writes_at_once_and_sends_no_expired_value_to_its_peer() {
    // A round needs several round trips before it sends a value. B removes its values meanwhile.
    const ROUND_TRIP_TIME: Duration = Duration::from_millis(50);

    let restart_b = || {
        let mut nodes = [Node::disk().with(&[FAULT_INJECTION]), Node::disk()];
        start_behind_proxies(&mut nodes, ROUND_TRIP_TIME);
        let [a, mut b] = nodes;
        wait_for_peers(&b, "state=live");
        a.set_partitioned(true);
        crash_with_expired_values(&mut b);
        a.set_partitioned(false);

        b.restart();

        let reply = b.connect().query("SET new v");
        wait_for_peers(&b, "state=live");
        (reply, replication_number(&b, "sent_bytes"))
    };

    // On a busy machine, A's clock may reach B too late.
    measure_with_retries(
        "B's reply, and the bytes that it has sent",
        restart_b,
        |(reply, bytes)| reply == "+OK" && *bytes < VALUE_BYTES as u64,
    );
}

/// B's clock may be ahead, and then the values are live. The start does not wait to find out.
#[test]
fn a_member_that_reaches_no_peer_starts_and_keeps_its_values_until_one_confirms_the_time() {
    let [mut a, mut b] = start_linked([Node::disk(), Node::disk()]);
    a.kill();
    crash_with_expired_values(&mut b);

    b.restart();

    assert_like(b.connect().query("SET new v"), "-OOM …");
    assert_eq!(count_expired_keys(&b), 0);

    a.restart();
    wait_until_linked([&a, &b]);
    wait_for_reply(&b, "SET new v", "OK");
}

/// Only a leader removes values, so the room may come after the start.
#[test]
fn a_raft_node_takes_writes_once_it_has_removed_its_expired_values() {
    let mut node = Node::raft().with(&[FAST_ELECTIONS]).start();
    wait_for_reply(&node, "SET session v EX 3600", "OK");
    crash_with_expired_values(&mut node);

    node.restart();

    wait_for_reply(&node, "SET new v", "OK");
    node.connect().check("GET session -> 'v'");
}

/// Writes values that expire at once, and kills `node`. Its next start has the [`LIMIT`].
fn crash_with_expired_values(node: &mut Node) {
    let value = "v".repeat(VALUE_BYTES);
    let mut connection = node.connect();
    for number in 0..VALUE_COUNT {
        connection.check(&format!("SET key{number} {value} PX 1 -> +OK"));
    }

    node.kill();
    node.options.push(LIMIT.into());
}

fn count_expired_keys(node: &Node) -> u64 {
    node.connect().info_number("stats expired_keys")
}
