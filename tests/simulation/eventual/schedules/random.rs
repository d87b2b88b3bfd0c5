//! The main schedule: random writes and random faults, then recovery.
//!
//! One seed may give two in-memory nodes and a single partition, and the next three durable nodes
//! that lose power one after the other. The seed chooses the shape of the cluster as well as the
//! events. Clusters are small and runs are short, because many different runs find more bugs than a
//! few long ones, and a short trace is easier to read.

use super::StorageMix;
use crate::coverage::Event;
use crate::eventual::Bug;
use crate::eventual::cluster::{Cluster, other_addresses};
use crate::eventual::machine::{Address, load_store};
use crate::eventual::node::has_value;
use crate::network::NodeIndex;

/// How far a clock can be behind while faults happen.
const CLOCK_BEHIND_MS_MAX: i64 = 10_000;

/// Which seed addresses the nodes have.
#[derive(Clone, Copy, PartialEq)]
enum Topology {
    /// Each node has all others.
    FullMesh,
    /// Each node has the next one. If a node is lost, the other two may not know each other.
    Ring,
    /// The first node has none, and the others have the first.
    Star,
}

impl Topology {
    fn seed_addresses(self, index: NodeIndex, node_count: usize) -> Vec<Address> {
        match self {
            Topology::FullMesh => other_addresses(index, node_count),
            Topology::Ring => vec![(index + 1) % node_count],
            Topology::Star if index == 0 => Vec::new(),
            Topology::Star => vec![0],
        }
    }
}

/// Two or three nodes go through random writes and faults, and must converge after these end.
pub fn writes_and_faults(cluster: &mut Cluster) {
    use Topology::{FullMesh, Ring, Star};

    // A planted bug shows sooner without expiries, which excuse missing values.
    cluster.has_expiries = cluster.bug == Bug::None;
    let topology = cluster.net.pick(&[FullMesh, FullMesh, Ring, Star]);
    start_nodes(cluster, topology);

    let step_count = cluster.net.below(160);
    for _ in 0..step_count {
        match cluster.net.below(10) {
            0..4 => cluster.write_randomly(),
            4 => inject_fault(cluster, topology),
            _ => {}
        }
        cluster.tick_randomly();
    }

    // End the faults. In half of the runs, the clocks stay wrong by up to 20 seconds.
    cluster.heal();
    let are_clocks_wrong = cluster.net.one_in(2);
    for index in cluster.indexes() {
        let skew_ms = cluster.net.below(40_000) as i64 - 20_000;
        cluster.set_skew(index, if are_clocks_wrong { skew_ms } else { 0 });
    }

    // This is long enough for the last delayed message to arrive, for the time to catch up with
    // timestamps from a fast clock, and for several anti-entropy rounds.
    cluster.run_for(720_000, 2_000);
    cluster.check_convergence();
    cluster.check_idle();
    cluster.net.count_if(Event::IdleWithWrongClocks, are_clocks_wrong);

    // A burst of writes overflows the change queues. It must still reach all nodes within seconds,
    // which is too soon for the periodic anti-entropy round to be relied on.
    for _ in 0..30 {
        cluster.write_randomly();
        cluster.write_randomly();
        cluster.tick(20);
    }
    cluster.run_for(6_000, 20);
    cluster.check_convergence();
}

/// Like [`writes_and_faults`], but clients also update the expiries of long values.
pub fn with_expiry_updates(cluster: &mut Cluster) {
    cluster.has_expiry_updates = true;
    writes_and_faults(cluster);
}

fn start_nodes(cluster: &mut Cluster, topology: Topology) {
    let node_count = cluster.net.pick(&[2, 3]);
    for index in 0..node_count {
        let storage = StorageMix::Mixed.choose(cluster);
        let skew_ms = match cluster.net.below(8) {
            0 => clock_ahead_ms_max(cluster.bug),
            1 => -CLOCK_BEHIND_MS_MAX,
            _ => cluster.net.below(4_000) as i64 - 2_000,
        };

        let mut machine = cluster.new_machine(storage, &topology.seed_addresses(index, node_count));
        machine.set_skew(skew_ms);
        cluster.start(index, machine, &[]);
    }
}

/// Returns how far a clock can be ahead while faults happen. Some planted bugs show only if a node
/// refuses a batch, so for them this exceeds the nodes' `--max-clock-skew` of a minute.
fn clock_ahead_ms_max(bug: Bug) -> i64 {
    if bug == Bug::None { 10_000 } else { 100_000 }
}

/// Injects one fault, or undoes one. The width of each range is the weight of its fault. A fault
/// that does not apply to the chosen node does nothing.
fn inject_fault(cluster: &mut Cluster, topology: Topology) {
    let node = cluster.net.pick_index(cluster.nodes.len());
    let other = cluster.net.pick_index(cluster.nodes.len());

    match cluster.net.below(24) {
        0..4 => cluster.partition(node, &[other]),
        4..8 => cluster.heal_partitions(),
        8..10 if cluster.nodes[node].is_up => {
            cluster.net.count(Event::Crashed);
            cluster.crash(node);
        }
        10..14 if !cluster.nodes[node].is_up => {
            cluster.net.count(Event::RestartDuringFaults);
            cluster.restart(node);
        }
        // In the other topologies, the remaining nodes might have no way to find each other.
        14 if topology == Topology::FullMesh && node != other => {
            cluster.crash(other);
            cluster.forget(node, other);
        }
        15 => {
            // All nodes stall: time passes, but nothing runs.
            cluster.net.count(Event::AllNodesStalled);
            cluster.net.now_ms = cluster.net.time_within(50_000);
            cluster.update_clocks();
        }
        16 if node != other => cluster.add_firewall(node, other),
        17..19 => set_random_skew(cluster, node),
        19 => cluster.lose_power(node),
        20 if cluster.nodes[node].is_durable() && cluster.nodes[node].is_up => {
            back_up_and_restore_later(cluster, node);
        }
        21 if cluster.can_replace(node) => {
            cluster.net.count(Event::NodeReplaced);
            cluster.replace(node);
        }
        _ => {}
    }
}

/// Makes a node's wall clock jump forward or back.
fn set_random_skew(cluster: &mut Cluster, index: NodeIndex) {
    let range_ms = CLOCK_BEHIND_MS_MAX + clock_ahead_ms_max(cluster.bug);
    let skew_ms = cluster.net.below(range_ms as u64) as i64 - CLOCK_BEHIND_MS_MAX;

    let old_skew_ms = cluster.nodes[index].machine.skew_ms;
    cluster.net.count_if(Event::ClockSetForward, skew_ms > old_skew_ms);
    cluster.net.count_if(Event::ClockSetBack, skew_ms < old_skew_ms);

    cluster.set_skew(index, skew_ms);
}

/// Backs up a node, lets the cluster work for a while, and then restores the backup.
fn back_up_and_restore_later(cluster: &mut Cluster, index: NodeIndex) {
    // The backup is of a compacted log, which has none of the dropped tombstones.
    let mut backup = cluster.back_up(index);
    backup.dropped_tombstones.clear();

    let step_count = cluster.net.below(60);
    for _ in 0..step_count {
        if cluster.net.one_in(3) {
            cluster.write_randomly();
        }
        cluster.tick_randomly();
    }

    let restored = load_store(&backup.synced_records);
    cluster.crash(index);
    cluster.excuse_lost_writes(index, &restored);

    // A backup can undo a delete whose tombstone all nodes have dropped. The manual warns of this.
    cluster.history.expected.retain(|key, expected| {
        let is_older = restored.version(key.as_bytes()) < Some(expected.version);
        let may_be_undone = expected.is_delete && is_older && has_value(&restored, key);
        !may_be_undone
    });
    cluster.history.dropped.clear();

    // The restored node does not remember its later handshakes and acknowledgements.
    cluster.history.handshakes.clear();
    cluster.pending_waits.clear();

    cluster.restore(index, backup);
}
