//! The faults that a test can inject into a running cluster.

use std::thread;
use std::time::Duration;

use crate::common::{MIB, Node, RaftCluster, peer_row, readiness, wait_until};

/// Something that goes wrong with one node for a while.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The process is killed with `SIGKILL`, and later restarted.
    Kill,
    /// The process is stopped with `SIGSTOP`. When it continues, it acts on outdated beliefs, for
    /// example that it is the leader.
    Pause,
    /// The node cannot exchange messages with other nodes, but clients still reach it.
    Partition,
    /// The node is removed from the cluster, and an empty node joins at its address.
    Replace,
    /// The node is killed, and returns only after the others have discarded the log entries that it
    /// lacks. It then needs a state transfer.
    LongAbsence,
    /// The packets that the node sends to other nodes are lost.
    DropOutgoing,
    /// The packets that other nodes send to the node are lost.
    DropIncoming,
    /// The node's disk has no space left.
    FullDisk,
    /// A [`Fault::LongAbsence`], after which the leader is paused during the state transfer. It may
    /// be deposed meanwhile, although its connections stay open.
    InterruptedTransfer,
}

impl Fault {
    /// Returns the faults that can be injected into `cluster`. Some need a virtual network or a
    /// tmpfs. If those are missing, [`RaftCluster::on_machines`] has already reported a skip.
    pub fn available_in(cluster: &RaftCluster) -> Vec<Fault> {
        let mut faults =
            vec![Fault::Kill, Fault::Pause, Fault::Partition, Fault::Replace, Fault::LongAbsence];
        if cluster[0].machine.is_some() {
            faults.extend([Fault::DropOutgoing, Fault::DropIncoming]);
        }
        if cluster.nodes.iter().all(|node| node.tmpfs.is_some()) {
            faults.push(Fault::FullDisk);
        }

        // This one comes last, because a later fault could break the paused leader's connections,
        // and so reset whatever its links have got wrong.
        faults.push(Fault::InterruptedTransfer);
        faults
    }

    /// Returns whether injecting this fault takes writes, and so a working majority.
    pub fn needs_majority(self) -> bool {
        matches!(self, Fault::Replace | Fault::LongAbsence | Fault::InterruptedTransfer)
    }

    /// Returns whether this fault ends the process, and with it the connections of its clients.
    pub fn kills_process(self) -> bool {
        matches!(
            self,
            Fault::Kill | Fault::Replace | Fault::LongAbsence | Fault::InterruptedTransfer
        )
    }

    /// Begins the part of this fault that happens on `node` itself. [`Outage`] does the rest.
    pub fn begin(self, node: &mut Node) {
        match self {
            Fault::Kill | Fault::Replace | Fault::LongAbsence | Fault::InterruptedTransfer => {
                node.kill()
            }
            Fault::Pause => node.set_paused(true),
            Fault::Partition => node.set_partitioned(true),
            Fault::DropOutgoing | Fault::DropIncoming => self.set_one_way_cuts(node, true),
            Fault::FullDisk => node.tmpfs.as_ref().expect("the node has a tmpfs").set_full(true),
        }
    }

    /// Undoes [`Fault::begin`].
    pub fn end(self, node: &mut Node) {
        match self {
            Fault::Kill | Fault::Replace | Fault::LongAbsence | Fault::InterruptedTransfer => {
                node.restart()
            }
            Fault::Pause => node.set_paused(false),
            Fault::Partition => node.set_partitioned(false),
            Fault::DropOutgoing | Fault::DropIncoming => self.set_one_way_cuts(node, false),
            Fault::FullDisk => node.tmpfs.as_ref().expect("the node has a tmpfs").set_full(false),
        }
    }

    /// Cuts or restores the paths between `node` and all others, in the direction of this fault.
    fn set_one_way_cuts(self, node: &Node, is_cut: bool) {
        let (network, victim) = node.machine.as_ref().expect("the node is in a virtual network");
        for other in 0..network.machine_count() {
            if other == *victim {
                continue;
            }
            if self == Fault::DropOutgoing {
                network.set_one_way_cut(*victim, other, is_cut);
            } else {
                network.set_one_way_cut(other, *victim, is_cut);
            }
        }
    }
}

/// Faults that some nodes of a Raft cluster have at the same time.
#[derive(Debug)]
pub struct Outage {
    /// Each fault, with the index of its victim.
    pub faults: Vec<(Fault, usize)>,
    pub duration: Duration,
}

impl Outage {
    /// Creates an outage of a single node.
    pub fn new(fault: Fault, victim: usize, duration: Duration) -> Outage {
        Outage { faults: vec![(fault, victim)], duration }
    }

    /// Begins all faults, waits for the duration of the outage, and ends them.
    pub fn run(&self, cluster: &mut RaftCluster) {
        self.begin(cluster);
        thread::sleep(self.duration);
        self.end(cluster);
    }

    /// Returns the fault of the node with this index, if it is a victim.
    pub fn fault_of(&self, node: usize) -> Option<Fault> {
        self.faults.iter().find(|(_, victim)| *victim == node).map(|(fault, _)| *fault)
    }

    pub fn begin(&self, cluster: &mut RaftCluster) {
        for &(fault, victim) in &self.faults {
            if fault == Fault::Replace {
                remove_from_membership(cluster, victim);
            }

            fault.begin(&mut cluster[victim]);

            if fault == Fault::Replace {
                cluster[victim].wipe();
                cluster[victim].seeds = cluster.running().map(Node::address).collect();
            } else if matches!(fault, Fault::LongAbsence | Fault::InterruptedTransfer) {
                evict_log_entries(cluster);
            }
        }
    }

    pub fn end(&self, cluster: &mut RaftCluster) {
        for &(fault, victim) in &self.faults {
            fault.end(&mut cluster[victim]);
            if fault == Fault::Replace {
                cluster.wait_for_voters(cluster.nodes.len());
            } else if fault == Fault::InterruptedTransfer {
                pause_leader_during_transfer(cluster, victim, self.duration);
            }
        }
    }
}

/// Repeats `PEER FORGET` until the node with the index `victim` is no longer a member.
fn remove_from_membership(cluster: &RaftCluster, victim: usize) {
    let forget = format!("PEER FORGET {}", cluster[victim].address());
    wait_until("the node is removed", || {
        // If an attempt with an unknown outcome has succeeded, the next one finds no such member.
        let reply = cluster.query(&forget);
        reply == "OK" || reply.contains("no member is")
    });
}

/// Pauses the leader as soon as it transfers its state to the node with the index `receiver`. If
/// the test misses that moment, the pause comes after the transfer.
fn pause_leader_during_transfer(cluster: &RaftCluster, receiver: usize, duration: Duration) {
    let leader = &cluster[cluster.leader()];
    let receiver = &cluster[receiver];
    wait_until("the transfer has begun", || {
        let row = peer_row(leader, receiver.port).unwrap_or_default();
        row.contains(" state=syncing") || readiness(receiver) == "200 ready"
    });

    leader.set_paused(true);
    thread::sleep(duration);
    leader.set_paused(false);
}

/// Writes 70 MiB. A node keeps 64 MiB of its log in memory, and compacts its files at that size.
fn evict_log_entries(cluster: &RaftCluster) {
    let value = "v".repeat(MIB);
    for number in 0..70 {
        cluster.put(&format!("long{}", number % 5), &value);
    }
}
