//! Random schedules in which several members of one cluster make up a cluster id at once.
//!
//! Nodes with different ids refuse each other. If the members could not agree on one, a cluster
//! would split for good, although nobody has made a mistake.

use std::collections::BTreeSet;

use kvstore::internals::peers::local_hello;

use super::{A, B};
use crate::eventual::clients::KEYS;
use crate::eventual::cluster::Cluster;
use crate::eventual::machine::Storage::{Durable, InMemory};
use crate::network::NodeIndex;

const NODE_COUNT: usize = 5;
const STEP_MS: u64 = 100;

/// Enough for gossip to cross the cluster, although an idle link repeats its HELLO once a minute.
const GOSSIP_TIMEOUT_MS: u64 = 300_000;

/// Each node names an earlier one as its seed, and clients write while the nodes meet.
pub fn concurrent_joins_end_with_one_id(cluster: &mut Cluster) {
    for index in 0..NODE_COUNT {
        start_node(cluster, index);
    }

    for _ in 0..60 {
        match cluster.net.below(10) {
            0 => cut_random_link(cluster),
            1 => cluster.heal_partitions(),
            _ => {}
        }
        let index = cluster.net.pick_index(NODE_COUNT);
        let key = cluster.net.pick(&KEYS);
        cluster.put(index, key);
        cluster.tick(STEP_MS);
    }

    check_agreement(cluster);
}

/// Several standalone nodes have data, and an empty node names them all. Each of them gets its
/// first member at nearly the same time.
pub fn a_new_node_joins_standalone_nodes(cluster: &mut Cluster) {
    let standalone: Vec<NodeIndex> = (0..2 + cluster.net.pick_index(3)).collect();
    for &index in &standalone {
        let mut machine = cluster.new_machine(Durable, &[]);
        machine.node_id += cluster.net.below(1_000) << 32;
        cluster.start(index, machine, &[]);
    }
    cluster.run_for(3_000, STEP_MS);
    for &index in &standalone {
        cluster.put(index, KEYS[index]);
    }

    // With the smallest node id, the new node would give all the others the same cluster id.
    let storage = cluster.net.pick(&[Durable, InMemory]);
    let mut machine = cluster.new_machine(storage, &standalone);
    machine.node_id += 1_000 << 32;
    cluster.start(standalone.len(), machine, &[]);
    cluster.run_for(3_000, STEP_MS);

    check_agreement(cluster);
}

/// The directories have members but no id, as after an upgrade. B has missed the later joins, so it
/// may make up another id than the others.
pub fn directories_without_an_id_agree_on_one(cluster: &mut Cluster) {
    cluster.heal_network();
    for index in 0..NODE_COUNT {
        start_node(cluster, index);
        cluster.put_all_keys(A);
        cluster.run_for(3_000, STEP_MS);
        if index == B {
            cluster.crash(B);
        }
    }

    for index in 0..NODE_COUNT {
        cluster.crash(index);
        if let Some(disk) = &cluster.nodes[index].machine.disk {
            disk.lock_membership().seeds = Default::default();
        }
        cut_random_link(cluster);
    }
    for index in 0..NODE_COUNT {
        cluster.restart(index);
    }
    cluster.run_for(3_000, STEP_MS);

    check_agreement(cluster);
}

fn start_node(cluster: &mut Cluster, index: NodeIndex) {
    let mut machine = if index == A {
        cluster.new_machine(Durable, &[])
    } else {
        let storage = cluster.net.pick(&[Durable, Durable, Durable, InMemory]);
        let running: Vec<NodeIndex> = (0..index).filter(|&at| cluster.nodes[at].is_up).collect();
        let seed = cluster.net.pick(&running);
        cluster.new_machine(storage, &[seed])
    };

    // A cluster id is the smallest node id that its maker knows, so shuffle the ids.
    machine.node_id += cluster.net.below(1_000) << 32;
    cluster.start(index, machine, &[]);
}

fn cut_random_link(cluster: &mut Cluster) {
    let first = cluster.net.pick_index(NODE_COUNT);
    let second = (first + 1 + cluster.net.pick_index(NODE_COUNT - 1)) % NODE_COUNT;
    cluster.partition(first, &[second]);
}

/// Heals the network, and asserts that the nodes end with one id and the same data.
fn check_agreement(cluster: &mut Cluster) {
    cluster.heal_network();
    cluster.put(A, KEYS[0]);
    cluster.run_until(GOSSIP_TIMEOUT_MS, 5 * STEP_MS, has_one_id);
    assert!(has_one_id(cluster), "the ids are {:?}", cluster_ids(cluster));

    cluster.run_for(20_000, 5 * STEP_MS);
    cluster.check_convergence();
}

fn has_one_id(cluster: &Cluster) -> bool {
    let ids = cluster_ids(cluster);
    ids.len() == 1 && !ids.contains(&None)
}

fn cluster_ids(cluster: &Cluster) -> BTreeSet<Option<u64>> {
    let hellos = cluster.nodes.iter().map(|node| local_hello(&*node.manager).expect("a HELLO"));
    hellos.map(|hello| hello.cluster_id).collect()
}
