//! Measures how many updates are lost when clients write to any node, and when they route each key
//! by its hash slot. `src/book/manual/balancing.md` explains why that loses fewer.
//!
//! It is a separate binary, so that no other test runs at the same time.

#[path = "../common/mod.rs"]
mod common;

use std::hash::{BuildHasher, RandomState};
use std::thread;
use std::time::Duration;

use redis::cluster::{ClusterClient, ClusterConnection};
use redis::{Commands, Connection, ConnectionLike};

use crate::common::{
    Node, WAIT_TIMEOUT, get, in_threads, measure_with_retries, poll, start_in_memory,
};

const CLIENT_COUNT: usize = 50;
const COUNTER_COUNT: usize = 100;
const INCREMENTS_PER_CLIENT: usize = 100;

/// How long a client pauses after each increment.
const PAUSE: Duration = Duration::from_millis(10);

/// A client that reads a counter from any node may miss an increment that is still being
/// replicated, and then overwrites it. The node of the key's slot has the latest write.
#[test]
#[ignore = "measures, and needs the machine for itself"]
fn clients_that_route_by_hash_slot_lose_fewer_updates() {
    let nodes: [Node; 3] = start_in_memory(&["--redis-cluster"]);

    measure_with_retries(
        "share of the increments that are lost",
        || LostShares {
            at_any_node: measure_lost_share(&nodes, connect_to_each_node),
            by_slot: measure_lost_share(&nodes, connect_by_slot),
        },
        |lost| lost.by_slot < lost.at_any_node,
    );
}

/// The share of the increments that each way of routing loses, from 0 to 1.
#[derive(Debug)]
struct LostShares {
    at_any_node: f64,
    by_slot: f64,
}

/// Lets all clients increment the counters at once, and returns the share of the increments that
/// are lost. Each client calls `connect` to get its connections.
fn measure_lost_share<C: ConnectionLike>(nodes: &[Node], connect: fn(&[Node]) -> Vec<C>) -> f64 {
    let sum_before = sum_counters(&nodes[0]);

    in_threads(CLIENT_COUNT, |_| increment_random_counters(&mut connect(nodes)));

    let sum_after = poll("all nodes have the same sum", || {
        let sums: Vec<usize> = nodes.iter().map(sum_counters).collect();
        let have_converged = sums.iter().all(|sum| *sum == sums[0]);
        have_converged.then_some(sums[0])
    });

    let kept = sum_after - sum_before;
    let sent = CLIENT_COUNT * INCREMENTS_PER_CLIENT;
    1.0 - kept as f64 / sent as f64
}

/// Does the work of one client. Each increment is a `GET` and a `SET` of a random counter, on a
/// random one of `connections`.
fn increment_random_counters(connections: &mut [impl ConnectionLike]) {
    // Each `RandomState` has other keys, so its hashes serve as this client's random numbers.
    let hasher = RandomState::new();

    for round in 0..INCREMENTS_PER_CLIENT {
        let random = hasher.hash_one(round) as usize;
        let key = format!("counter{}", random % COUNTER_COUNT);
        let connection_index = random / COUNTER_COUNT % connections.len();
        let connection = &mut connections[connection_index];

        let count: Option<usize> = connection.get(&key).expect("read the counter");
        let _: () = connection.set(&key, count.unwrap_or(0) + 1).expect("write the counter");
        thread::sleep(PAUSE);
    }
}

/// Returns the sum of all counters on one node.
fn sum_counters(node: &Node) -> usize {
    let mut sum = 0;
    for number in 0..COUNTER_COUNT {
        if let Some(count) = get(node, &format!("counter{number}")) {
            sum += count.parse::<usize>().expect("the counter is a number");
        }
    }
    sum
}

/// Opens a plain connection to each node.
fn connect_to_each_node(nodes: &[Node]) -> Vec<Connection> {
    let mut connections = Vec::new();
    for node in nodes {
        let url = format!("redis://{}", node.address());
        let client = redis::Client::open(url).expect("the URL is valid");
        connections.push(client.get_connection().expect("connect to the node"));
    }
    connections
}

/// Opens a single cluster connection, which sends each request to the node of its key's slot.
fn connect_by_slot(nodes: &[Node]) -> Vec<ClusterConnection> {
    let builder = ClusterClient::builder([format!("redis://{}", nodes[0].address())]);

    // The default timeout is one second, which may be too short on a busy machine.
    let client = builder.connection_timeout(WAIT_TIMEOUT).build().expect("the URL is valid");
    vec![client.get_connection().expect("connect to the cluster")]
}
