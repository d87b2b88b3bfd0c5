//! A random schedule of many short outages, after each of which the nodes must converge.
//!
//! [`super::random`] compares the nodes at the end of a long run, when later writes have covered up
//! most mistakes. And its nodes write at different times, with different clocks, so their
//! timestamps almost never tie. Here the clocks are right, several nodes often write a key in the
//! same millisecond, and the nodes are compared before anything overwrites the result.

use super::StorageMix;
use crate::eventual::clients::KEYS;
use crate::eventual::cluster::{Cluster, other_addresses};

const STEP_MS: u64 = 50;

/// More than the time between two anti-entropy rounds.
const CONVERGENCE_MS_MAX: u64 = 90_000;

pub fn nodes_converge_after_each_outage(cluster: &mut Cluster) {
    cluster.has_expiry_updates = cluster.net.one_in(2);
    start_nodes(cluster);
    cluster.run_for(1_000, STEP_MS);

    for _ in 0..8 {
        // The fault finds some of these writes still on their way.
        write_burst(cluster);
        let index = cluster.net.pick_index(cluster.nodes.len());
        match cluster.net.below(5) {
            0..2 => cluster.net.partition(index, cluster.indexes()),
            2 => cluster.crash(index),
            3 => cluster.lose_power(index),
            _ => {}
        }
        write_burst(cluster);

        cluster.heal_partitions();
        cluster.restart(index);
        cluster.run_until(CONVERGENCE_MS_MAX, STEP_MS, has_equal_values);
        cluster.check_convergence();

        // Sometimes the nodes get the time to drop their tombstones.
        if cluster.net.one_in(4) {
            cluster.run_for(8_000, 2 * STEP_MS);
        }
    }
}

/// Starts a full mesh. In some runs, each node has one more seed, at which no node ever runs.
fn start_nodes(cluster: &mut Cluster) {
    let node_count = cluster.net.pick(&[2, 3]);
    let has_silent_seed = cluster.net.one_in(3);

    for index in 0..node_count {
        let mut seed_addresses = other_addresses(index, node_count);
        if has_silent_seed {
            seed_addresses.push(node_count);
        }
        let storage = StorageMix::Mixed.choose(cluster);
        cluster.add_node(storage, &seed_addresses);
    }
    cluster.heal_network();
}

fn write_burst(cluster: &mut Cluster) {
    for _ in 0..cluster.net.below(6) {
        if cluster.net.one_in(3) {
            write_on_all_nodes(cluster);
        } else {
            cluster.write_randomly();
        }

        if !cluster.net.one_in(3) {
            cluster.tick(STEP_MS);
        }
    }
}

/// Writes one key on all nodes at the same moment.
fn write_on_all_nodes(cluster: &mut Cluster) {
    let key = cluster.net.pick(&KEYS);
    for index in cluster.indexes() {
        if cluster.net.one_in(4) {
            cluster.delete(index, key);
        } else {
            cluster.put(index, key);
        }
    }
}

fn has_equal_values(cluster: &Cluster) -> bool {
    let values = cluster.verified_values(&cluster.nodes[0]);
    cluster.nodes[1..].iter().all(|node| cluster.verified_values(node) == values)
}
