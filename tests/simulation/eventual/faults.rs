//! Fault injection: what can happen to the network and the machines, and what operators do.
//!
//! "Node A goes down" can mean several things, and each finds different bugs. After a crash, A's
//! peers learn at once that their connections are closed. After a power loss, they learn nothing,
//! and A has lost its latest writes. A may then come back with its data, with an old backup, or as
//! a new node with an empty disk.
//!
//! A fault that destroys data also tells the [`super::history`] which writes may now be lost. Nodes
//! never lie and messages are never corrupted: Byzantine faults are left out.

use std::sync::Arc;

use kvstore::internals::store::KeyValueStore;

use super::awaited_data::AwaitedData;
use super::clients::KEYS;
use super::cluster::Cluster;
use super::machine::{Disk, load_store};
use crate::coverage::Event;
use crate::network::NodeIndex;

// The network and the clocks.
impl Cluster {
    /// Blocks both directions between `node` and each of `others`.
    pub fn partition(&mut self, node: NodeIndex, others: &[NodeIndex]) {
        self.net.partition(node, others.iter().copied());
    }

    /// Keeps `from` from opening new connections to `to`. The other direction still works.
    pub fn add_firewall(&mut self, from: NodeIndex, to: NodeIndex) {
        self.net.count(Event::OneWayPartition);
        self.firewalls.insert((from, to));
    }

    /// Ends all partitions. Firewalls stay, and so does the loss and delay of messages.
    pub fn heal_partitions(&mut self) {
        self.net.blocked.clear();
    }

    /// Ends all faults of the network. Delayed messages that are in flight still arrive late.
    pub fn heal_network(&mut self) {
        self.heal_partitions();
        self.firewalls.clear();
        self.net.is_healthy = true;
    }

    /// Makes a node's wall clock jump, so that it is `skew_ms` ahead of the true time.
    pub fn set_skew(&mut self, index: NodeIndex, skew_ms: i64) {
        self.nodes[index].machine.set_skew(skew_ms);
        self.update_clocks();
    }
}

// Stopping and starting nodes.
impl Cluster {
    /// Kills a node's process, as `kill -9` does. The operating system closes its connections and
    /// keeps all that it has written. Does nothing if the node is down.
    pub fn crash(&mut self, index: NodeIndex) {
        if self.nodes[index].is_up {
            self.close_connections(index);
            self.stop_process(index);
        }
    }

    /// Cuts the power of a node's machine. Its peers are not told, and the records that it has not
    /// fsynced are lost. Does nothing if the node is down.
    pub fn lose_power(&mut self, index: NodeIndex) {
        if !self.nodes[index].is_up {
            return;
        }
        self.stop_process(index);

        let node = &self.nodes[index];
        let Some(disk) = &node.machine.disk else { return };
        let surviving = load_store(&disk.synced_records);
        let loses_writes =
            KEYS.iter().any(|key| node.version(key) > surviving.version(key.as_bytes()));
        self.net.count_if(Event::PowerLossLostWrites, loses_writes);

        self.excuse_lost_writes(index, &surviving);
        self.nodes[index].store = Arc::new(surviving);

        // The node acknowledges batches before it fsyncs them, so it may rightly count for a `WAIT`
        // whose write it has just lost.
        self.pending_waits.clear();
    }

    fn stop_process(&mut self, index: NodeIndex) {
        self.net.trace(format_args!("node {index} stops"));
        self.pending_waits.retain(|wait| wait.node != index);

        let node = &mut self.nodes[index];
        node.is_up = false;
        node.links.clear();
        node.inbound.clear();

        if !node.is_durable() {
            self.excuse_lost_writes(index, &KeyValueStore::new());
        }
    }

    /// Starts a node if it is down. An in-memory node comes back empty and with a new id.
    pub fn restart(&mut self, index: NodeIndex) {
        if self.nodes[index].is_up {
            return;
        }
        self.net.trace(format_args!("node {index} restarts"));

        let mut machine = self.nodes[index].machine.clone();
        let Some(disk) = &mut machine.disk else {
            self.net.count(Event::RestartEmpty);
            machine.node_id = self.net.next_id();
            machine.is_forgotten = false;
            self.start(index, machine, &[]);
            return;
        };

        // Replay the log, which still has the tombstones that the node had dropped.
        self.net.count(Event::RestartWithData);
        disk.last_fsync_ms = self.net.now_ms;
        let mut log = disk.dropped_tombstones.clone();
        log.extend(self.encode_records(index));

        let versions_before = self.key_versions(index);
        self.start(index, machine, &log);
        self.check_dropped_tombstones(index, versions_before);
    }
}

// What operators do.
impl Cluster {
    /// Restarts a node that is down from a backup. The caller must excuse the writes that it loses.
    pub fn restore(&mut self, index: NodeIndex, backup: Disk) {
        let node = &mut self.nodes[index];
        node.store = Arc::new(load_store(&backup.synced_records));
        node.awaited = AwaitedData::default();

        let disk = node.machine.disk.as_mut().expect("the node is durable");
        disk.membership = backup.membership;
        disk.dropped_tombstones = backup.dropped_tombstones;

        self.net.count(Event::BackupRestored);
        self.restart(index);
    }

    /// Returns whether a node is a durable member that is down.
    pub fn can_replace(&self, index: NodeIndex) -> bool {
        let node = &self.nodes[index];
        !node.is_up && node.is_member()
    }

    /// Replaces a node with a new, empty one at the same address, if [`Self::can_replace`] allows.
    pub fn replace(&mut self, index: NodeIndex) {
        if !self.can_replace(index) {
            return;
        }
        self.net.trace(format_args!("node {index} is replaced"));
        self.history.has_lost_member = true;

        let mut machine = self.nodes[index].machine.clone();
        self.replaced_ids.push(machine.node_id);
        self.excuse_lost_writes(index, &KeyValueStore::new());

        machine.node_id = self.net.next_id();
        machine.disk = Some(self.new_disk());
        self.start(index, machine, &[]);
    }

    /// Runs `PEER FORGET` for the node `target`, which must be down, on the node `executor`. Does
    /// nothing if the executor is not serving, or has itself been forgotten.
    pub fn forget(&mut self, executor: NodeIndex, target: NodeIndex) {
        if !self.is_serving(executor) || self.nodes[executor].machine.is_forgotten {
            return;
        }
        self.net.trace(format_args!("node {executor} forgets {target}"));
        self.net.count(Event::NodeForgotten);
        self.history.has_lost_member = true;

        // An in-memory node restarts with a new id, to which the ban does not apply.
        self.excuse_lost_writes(target, &KeyValueStore::new());
        self.nodes[target].machine.is_forgotten = self.nodes[target].is_durable();

        let target_id = self.nodes[target].id();
        self.nodes[executor].forget(target_id).expect("the target is another node");
    }

    /// Ends all faults except wrong clocks, and does the repairs that need an operator.
    pub fn heal(&mut self) {
        for node in &self.nodes {
            if node.is_up && node.manager.queue_overflows() > 0 {
                self.net.count(Event::QueueOverflowed);
            }
        }

        self.heal_network();
        for index in self.indexes() {
            self.restart(index);
        }
        self.run_for(10_000, 100);

        // A node that refuses writes asks for an empty directory. A forgotten one stays as it is.
        for index in self.indexes() {
            let node = &self.nodes[index];
            if node.refuses_writes() && !node.machine.is_forgotten {
                self.crash(index);
                self.replace(index);
            }
        }

        self.repeat_bans();

        // Forget the replaced nodes, once their peers have had time to meet the successors.
        if !self.replaced_ids.is_empty() {
            self.run_for(10_000, 100);
        }
        for id in std::mem::take(&mut self.replaced_ids) {
            for node in &self.nodes {
                node.forget(id).expect("no node has this id any more");
            }
        }
    }

    /// Repeats `PEER FORGET` for each forgotten node, on all other nodes. The record of a removal
    /// is called a *ban*, and an in-memory node loses its bans when it restarts.
    fn repeat_bans(&self) {
        for removed in &self.nodes {
            if !removed.is_up || !removed.machine.is_forgotten {
                continue;
            }
            for node in &self.nodes {
                if !node.machine.is_forgotten {
                    let _ = node.forget(removed.id());
                }
            }
        }
    }
}
