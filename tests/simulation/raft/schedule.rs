//! One run from start to end: configure, inject faults, heal, check.
//!
//! Some bugs need a fast network and others a slow one. Some need many crashes, and others a long
//! quiet spell. No single setting finds them all, so each run draws its own settings, and switches
//! some kinds of fault off entirely. This is known as *swarm testing* (Groce et al., 2012).

use kvstore::internals::raft::PersistentState;

use super::cluster::{Cluster, NEVER, Settings};
use super::links::TRANSFER_BATCH_BYTES;
use super::workload::KEYS;
use crate::coverage::Event;

/// How many steps a newly founded cluster gets to add its members before the faults begin.
const FOUNDING_STEPS: u64 = 300;

/// Two values of this size fit into an entry or a message, but three do not. Only an AppendEntries
/// can grow beyond that.
const LARGE_VALUE_BYTES: usize = 400 * 1024;

/// Runs a cluster through random faults, and checks it.
pub fn random_faults(cluster: &mut Cluster) {
    cluster.degrade_network();
    configure_and_start(cluster);

    // Safety is checked throughout these steps.
    let steps = 300 + cluster.net.below(600);
    let steps_per_fault = 10 + cluster.net.below(60);
    cluster.run_with_faults(steps, steps_per_fault);

    // Raft promises progress only while a majority can communicate, so heal first.
    cluster.heal();
    cluster.check_liveness();

    if cluster.net.one_in(3) {
        cluster.run_disasters();
        cluster.check_liveness();
    }

    cluster.abandon_calls();
    cluster.clients.check_linearizability();
}

/// Like [`random_faults`], but the nodes have to split their work between entries and messages.
pub fn random_faults_with_large_values(cluster: &mut Cluster) {
    cluster.clients.padding = vec![0; LARGE_VALUE_BYTES];
    cluster.clients.share_a_follower = true;
    random_faults(cluster);
}

/// Some links of a minority break and are never repaired. The cluster must keep working.
pub fn lasting_faults(cluster: &mut Cluster) {
    // A stall may begin only with a later write or election, so one check would not be enough.
    const CHECKS: u64 = 10;

    cluster.heal_network();
    configure_and_start(cluster);
    cluster.settings.sends_late_notices = true;
    cluster.heal();
    cluster.check_liveness();

    cluster.break_links_of_minority();
    for _ in 0..CHECKS {
        cluster.check_progress();
    }

    cluster.abandon_calls();
    cluster.clients.check_linearizability();
}

/// A node joins during random faults, and needs more data than one batch of a transfer holds.
pub fn join_with_large_values(cluster: &mut Cluster) {
    // Two values fill a batch. The clients stay stopped, so that all three keys keep their values.
    cluster.clients.padding = vec![0; TRANSFER_BATCH_BYTES / 2];
    fill_and_compact(cluster);
    join_during_faults(cluster);
}

/// A node joins during random faults, while clients overwrite the keys that its transfer sends.
pub fn join_while_clients_write(cluster: &mut Cluster) {
    fill_and_compact(cluster);
    cluster.clients.are_stopped = false;
    join_during_faults(cluster);
}

/// Starts a cluster in which every key has a value that is in no log. Leaves the clients stopped.
fn fill_and_compact(cluster: &mut Cluster) {
    cluster.heal_network();
    configure_and_start(cluster);
    cluster.heal();

    while KEYS.iter().any(|key| cluster.machines[0].store.get(key.as_bytes()).is_none()) {
        cluster.check_liveness();
    }

    for node in cluster.node_indexes() {
        cluster.compact_log(node);
        cluster.kill(node);
        cluster.start_if_down(node);
    }
}

fn join_during_faults(cluster: &mut Cluster) {
    const STEPS: u64 = 300;
    const STEPS_PER_FAULT: u64 = 50;

    cluster.add_node(PersistentState::default());
    cluster.run_with_faults(STEPS, STEPS_PER_FAULT);

    cluster.heal();
    cluster.check_liveness();
    cluster.abandon_calls();
    cluster.clients.check_linearizability();
}

/// Draws the settings of this run, and starts its first nodes.
fn configure_and_start(cluster: &mut Cluster) {
    let net = &mut cluster.net;
    let step_ms_max = net.pick(&[20, 60, 150]);
    let node_count = net.pick(&[3, 5]);
    let initial_state = net.below(6);
    cluster.settings = Settings {
        step_ms_max,
        has_membership_churn: net.one_in(2),
        sends_late_notices: false,
        entries_per_append_max: net.pick(&[1, 3, usize::MAX]),
        elections_per_kill: net.pick(&[2, NEVER, NEVER]),
        requests_per_crash: net.pick(&[20, 200, NEVER]),
    };

    match initial_state {
        // All nodes are empty. The first one founds the cluster, and the others join it.
        0 => {
            cluster.net.count(Event::ClusterFounded);
            for _ in 0..node_count {
                cluster.add_node(PersistentState::default());
            }
            cluster.found_cluster();
            cluster.run_steps(FOUNDING_STEPS);
        }
        // The nodes already agree on the membership, with one learner or without.
        1 => cluster.add_initial_members(node_count - 1, 1),
        _ => cluster.add_initial_members(node_count, 0),
    }
}
