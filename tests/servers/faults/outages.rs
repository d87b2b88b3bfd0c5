//! A Raft cluster under load stays linearizable through faults of every kind. It keeps serving
//! while a majority is healthy, and all nodes serve again soon after the faults end.
//!
//! If the test has the privileges, each node runs on its own machine in a virtual network
//! ([`crate::common::network`]). A partition then takes the machine's link down, so packets vanish
//! and connections hang. Otherwise the test uses `PARTITION`. A failure prints its seed, and
//! `SEED=n` repeats the same choices, though not with the same timing.

use std::thread;
use std::time::{Duration, Instant};

use kvstore::client::Client;
use kvstore::internals::base::Random;

use super::idle_connections::{IdleConnections, OPEN_FILES_NEEDED};
use super::injection::{Fault, Outage};
use super::workload::{ALL_KEYS, assert_linearizable, record_history, wait_for_puts};
use crate::common::{
    FAST_ELECTIONS, FAULT_INJECTION, RaftCluster, assert_within, have_open_files, own_keys, pick,
    seed_or, wait_for_text, wait_until, wait_until_linked_to, wait_until_ready,
};
use crate::linearizability::{Operation, Recorder};

/// How long a cluster may need to accept writes again, once it has a healthy majority.
const RECOVERY_TIME_MAX: Duration = Duration::from_secs(5);

/// Every fault hits the leader, where it can do the most harm. For example, a paused leader wakes
/// up after it has been replaced, and would serve stale reads if it trusted its own store.
#[test]
#[ignore = "takes long, as each fault lasts"]
fn histories_are_linearizable_through_one_fault_of_each_kind() {
    const SEED: u64 = 1;
    // More than two election timeouts, so that the other nodes have time to replace the leader.
    const FAULT_DURATION: Duration = Duration::from_millis(700);

    let mut injected_count = 0;
    let recorder = check_outages(3, &[FAST_ELECTIONS], SEED, |cluster| {
        let fault = *Fault::available_in(cluster).get(injected_count)?;
        injected_count += 1;
        Some(Outage::new(fault, cluster.leader(), FAULT_DURATION))
    });

    check_planted_stale_read_is_found(&recorder);
}

/// Some bugs need a combination that nobody would think of staging, such as a second crash during
/// the recovery from the first. Random outages find those in time.
#[test]
#[ignore = "takes more than a minute; SEED chooses the faults"]
fn histories_are_linearizable_through_one_minute_of_faults() {
    check_one_minute_of_random_outages(seed_or(0));
}

#[test]
#[ignore = "full size: ten minutes, on three and on five nodes"]
fn histories_are_linearizable_through_ten_minutes_of_faults_full_size() {
    for seed in 0..10 {
        check_one_minute_of_random_outages(seed);
    }
}

/// Starts `node_count` nodes. Runs clients at every node, through one outage after the
/// other until `next_outage` returns `None`. Checks progress, linearizability and what the nodes
/// report in the end. Returns the history.
fn check_outages(
    node_count: usize,
    options: &[&str],
    seed: u64,
    mut next_outage: impl FnMut(&RaftCluster) -> Option<Outage>,
) -> Recorder {
    println!("SEED={seed}");
    let mut cluster = RaftCluster::on_machines(node_count, &[&[FAULT_INJECTION], options].concat());
    let addresses = cluster.addresses();

    let recorder = record_history(&addresses, ALL_KEYS, seed, |recorder| {
        wait_for_puts(recorder, 100);

        while let Some(outage) = next_outage(&cluster) {
            println!("{outage:?}");
            let puts_before = recorder.acknowledged();
            let idle_connections = run_with_idle_connections(&outage, &mut cluster);
            let healed_at = Instant::now();

            let had_healthy_majority = outage.faults.len() * 2 < node_count;
            if had_healthy_majority && outage.duration > RECOVERY_TIME_MAX {
                assert!(recorder.acknowledged() > puts_before, "a healthy majority did not serve");
            }

            for address in &addresses {
                wait_until_writable(address);
            }
            assert_within(RECOVERY_TIME_MAX.as_secs(), healed_at);

            if let Some(idle_connections) = idle_connections {
                idle_connections.check_replies();
            }
        }
    });

    cluster.wait_until_converged();
    for node in &cluster.nodes {
        assert_eq!(own_keys(node), own_keys(&cluster[0]), "the number of keys differs");
    }
    assert_linearizable(&recorder, &cluster[cluster.leader()]);

    // A node that still reported a fault would keep an alert firing, and stall a rolling upgrade.
    for node in &cluster.nodes {
        wait_until_ready(node);
        wait_until_linked_to(node, &cluster.nodes);
    }

    // `kill` panics if a node has exited by itself.
    for node in &mut cluster.nodes {
        node.kill();
    }
    recorder
}

/// Runs `outage`, with idle connections at every node that survives it. They send their reads as
/// soon as the healthy nodes have overwritten the data, and the outage lasts at least until then.
/// Returns `None` if the healthy nodes are no majority, or if the outage is meant to be brief.
fn run_with_idle_connections(
    outage: &Outage,
    cluster: &mut RaftCluster,
) -> Option<IdleConnections> {
    // Some outages have to end before the cluster has reacted to them.
    const BRIEF_OUTAGE_MAX: Duration = Duration::from_millis(500);

    let mut surviving = Vec::new();
    let mut healthy = Vec::new();
    for (index, address) in cluster.addresses().into_iter().enumerate() {
        let fault = outage.fault_of(index);
        if !fault.is_some_and(Fault::kills_process) {
            surviving.push(address.clone());
        }
        if fault.is_none() {
            healthy.push(address);
        }
    }

    let has_healthy_majority = healthy.len() * 2 > cluster.nodes.len();
    let is_brief = outage.duration <= BRIEF_OUTAGE_MAX;
    if !has_healthy_majority || is_brief || !have_open_files(OPEN_FILES_NEEDED) {
        outage.run(cluster);
        return None;
    }

    let mut connections = IdleConnections::open(&surviving);
    outage.begin(cluster);
    let began_at = Instant::now();

    wait_until("the healthy majority writes", || connections.try_overwrite(&healthy[0]));
    connections.send_reads();

    thread::sleep(outage.duration.saturating_sub(began_at.elapsed()));
    outage.end(cluster);
    Some(connections)
}

/// Waits until the node at `address` acknowledges a write. A timeout shows the last error.
fn wait_until_writable(address: &str) {
    wait_for_text("Ok(())", || {
        let result = Client::connect(address).and_then(|mut client| client.put("progress", "made"));
        format!("{address}: {result:?}")
    });
}

/// Shows that the checker would have noticed a violation in this very history: makes the last read
/// of a key return the value of its first put, which was overwritten long before.
fn check_planted_stale_read_is_found(recorder: &Recorder) {
    let mut history = recorder.history();
    let events = history.keys.values_mut().next().expect("the history has a key");

    let first_value = events.iter().find_map(|event| match event.operation {
        Operation::Put(value) if event.end().is_some() => Some(value),
        _ => None,
    });
    let reads = events.iter_mut().filter(|event| matches!(event.operation, Operation::Get(_)));
    let last_read = reads.max_by_key(|event| event.start).expect("the key was read");
    last_read.operation = Operation::Get(first_value);

    assert!(history.check().is_err(), "the checker has missed a stale read");
}

/// Runs [`check_outages`] for a minute, on three nodes if `seed` is even, and otherwise on five.
fn check_one_minute_of_random_outages(seed: u64) {
    let node_count = if seed.is_multiple_of(2) { 3 } else { 5 };

    let mut random = Random(seed);
    let deadline = Instant::now() + Duration::from_secs(60);

    check_outages(node_count, &[], seed, |cluster| {
        let outage = choose_outage(cluster, &mut random);
        (Instant::now() < deadline).then_some(outage)
    });
}

/// Chooses faults for one or more nodes. The victims may be a majority, which the cluster cannot
/// serve without, but has to recover from.
pub fn choose_outage(cluster: &RaftCluster, random: &mut Random) -> Outage {
    const DURATION_MIN_MS: u64 = 100;
    const SHORT_OUTAGE_MS: u64 = 2_000;
    const LONG_OUTAGE_MS: u64 = 10_000;

    let node_count = cluster.nodes.len();
    let majority = node_count / 2 + 1;
    let first_victim =
        if random.one_in(2) { cluster.leader() } else { random.below(node_count as u64) as usize };
    let victim_count = 1 + random.below(majority as u64) as usize;

    let available_faults = Fault::available_in(cluster);
    let mut faults = Vec::new();
    for victim in first_victim..first_victim + victim_count {
        faults.push((pick(random, &available_faults), victim % node_count));
    }

    // A fault that needs a working majority must be the only one.
    if let Some(&only_fault) = faults.iter().find(|(fault, _)| fault.needs_majority()) {
        faults = vec![only_fault];
    }

    let spread_ms = if random.one_in(4) { LONG_OUTAGE_MS } else { SHORT_OUTAGE_MS };
    let duration = Duration::from_millis(DURATION_MIN_MS + random.below(spread_ms));
    Outage { faults, duration }
}
