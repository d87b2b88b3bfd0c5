//! In eventual mode, nodes may disagree during faults, but have the same data afterwards.
//!
//! As in [`super::outages`], the nodes run in a virtual network if the test has the privileges, and
//! `SEED=n` repeats the choices of a failed run.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use kvstore::client::Client;
use kvstore::internals::base::{Random, random_id};

use super::injection::Fault;
use crate::common::network::Network;
use crate::common::{
    FAULT_INJECTION, Node, pick, poll, query, seed_or, under_load, wait_until, wait_until_linked,
    wait_until_ready,
};

const KEY_COUNT: u64 = 500;
const FAULTS: [Fault; 3] = [Fault::Kill, Fault::Pause, Fault::Partition];

/// While A and B cannot reach each other, A overwrites a key and B deletes it. Both must later pick
/// the same winner. A node that has missed changes, or restarted empty, must get them from its
/// peers, although no client ever writes those keys again.
#[test]
fn three_nodes_converge_after_kills_pauses_and_partitions() {
    check_convergence(Schedule { seconds: 4, pause_ms: 1_000 });
}

#[test]
#[ignore = "takes more than a minute"]
fn three_nodes_converge_after_one_minute_of_faults() {
    check_convergence(Schedule { seconds: 60, pause_ms: 10_000 });
}

/// The timing of the faults.
#[derive(Clone, Copy)]
struct Schedule {
    /// For how long new faults begin.
    seconds: u64,
    /// How long a pause lasts. The other faults last for a random, shorter time.
    pause_ms: u64,
}

/// Writes at each of three nodes during random faults, and checks that the nodes then converge.
fn check_convergence(schedule: Schedule) {
    let seed = seed_or(random_id() >> 32);
    println!("SEED={seed}");
    let mut nodes = start_nodes();
    let addresses = nodes.each_ref().map(Node::client_address);

    let acknowledged_counts = under_load(
        nodes.len(),
        |index, should_continue| {
            write_at_random(&addresses[index], Random(seed + index as u64), should_continue)
        },
        || inject_faults(&mut nodes, Random(seed), schedule),
    );

    // Three nodes that are still catching up would agree on their refusal.
    for node in &nodes {
        wait_until_ready(node);
    }

    // A killed in-memory node may have sent its last write to only one peer. That peer passes it on
    // in its next anti-entropy round, which comes later on a busy machine.
    let keys: Vec<String> = (0..KEY_COUNT).map(|number| format!("key{number}")).collect();
    let read_all = format!("MGET {}", keys.join(" "));
    wait_until("all nodes have the same values", || {
        let [first, second, third] = nodes.each_ref().map(|node| query(node, &read_all));
        first == second && second == third
    });

    // An operator must also be able to see that the cluster has healed.
    wait_until_linked(&nodes);

    // Empty nodes would agree too. Even a busy machine manages one write per second at each node.
    for count in acknowledged_counts {
        assert!(count > schedule.seconds, "a node acknowledged only {count} writes");
    }
}

/// Starts two in-memory nodes and one with a data directory, each with the other two as its seeds.
fn start_nodes() -> [Node; 3] {
    let network = Network::create(3).map(Arc::new);
    let mut nodes = [
        Node::memory().with(&[FAULT_INJECTION]).on_machine(&network, 0),
        Node::memory().with(&[FAULT_INJECTION]).on_machine(&network, 1),
        Node::disk().with(&[FAULT_INJECTION]).on_machine(&network, 2),
    ];

    let addresses = nodes.each_ref().map(Node::address);
    for (index, node) in nodes.iter_mut().enumerate() {
        node.seeds = addresses.to_vec();
        node.seeds.remove(index);
        node.restart();
    }
    nodes
}

/// Puts and deletes random keys at one node, whatever happens to that node. Returns how many writes
/// were acknowledged.
fn write_at_random(address: &str, mut random: Random, should_continue: &dyn Fn() -> bool) -> u64 {
    const WRITE_INTERVAL: Duration = Duration::from_millis(1);
    const FAILURE_BACKOFF: Duration = Duration::from_millis(20);

    let mut client = poll("the node accepts a connection", || Client::connect(address).ok());
    let mut acknowledged_count = 0;
    while should_continue() {
        let key = format!("key{}", random.below(KEY_COUNT));
        let result = if random.one_in(5) {
            client.delete(&key)
        } else {
            client.put(&key, format!("{address} {}", random.below(1 << 30)))
        };

        if result.is_ok() {
            acknowledged_count += 1;
            thread::sleep(WRITE_INTERVAL);
        } else {
            thread::sleep(FAILURE_BACKOFF);
        }
    }
    acknowledged_count
}

/// A fault that has begun, and has not ended yet.
struct ActiveFault {
    fault: Fault,
    victim: usize,
    ends_at: Instant,
}

/// Begins and ends random faults, which may overlap. All have ended when this returns.
fn inject_faults(nodes: &mut [Node], mut random: Random, schedule: Schedule) {
    const TICK: Duration = Duration::from_millis(100);
    const DURATION_MIN_MS: u64 = 50;

    let started_at = Instant::now();
    let mut active_faults: Vec<ActiveFault> = Vec::new();
    let mut begun_count = 0;

    // The first faults are one of each kind, and they happen however slow the machine is.
    while started_at.elapsed().as_secs() < schedule.seconds || begun_count < FAULTS.len() {
        for expired in active_faults.extract_if(.., |active| active.ends_at <= Instant::now()) {
            expired.fault.end(&mut nodes[expired.victim]);
        }

        let victim = random.below(nodes.len() as u64) as usize;
        let fault = match FAULTS.get(begun_count) {
            Some(fault) => *fault,
            None => pick(&mut random, &FAULTS),
        };
        let is_possible = active_faults.iter().all(|active| {
            active.victim != victim || can_overlap(active.fault, fault, &nodes[victim])
        });

        if is_possible && random.one_in(4) {
            let random_ms = DURATION_MIN_MS + random.below(schedule.pause_ms * 2 / 3);
            let duration_ms = if fault == Fault::Pause { schedule.pause_ms } else { random_ms };
            println!("{:.1?}: {fault:?} node {victim} for {duration_ms} ms", started_at.elapsed());

            fault.begin(&mut nodes[victim]);
            begun_count += 1;
            let ends_at = Instant::now() + Duration::from_millis(duration_ms);
            active_faults.push(ActiveFault { fault, victim, ends_at });
        }
        thread::sleep(TICK);
    }

    for active in active_faults {
        active.fault.end(&mut nodes[active.victim]);
    }
}

/// Returns whether `node` can have both faults at once. A process cannot be both killed and paused.
/// It can be partitioned meanwhile, but only by the kernel, because it cannot execute `PARTITION`.
fn can_overlap(first: Fault, second: Fault, node: &Node) -> bool {
    let is_exactly_one_partition = (first == Fault::Partition) != (second == Fault::Partition);
    is_exactly_one_partition && node.machine.is_some()
}
