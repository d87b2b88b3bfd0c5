//! Fault injection: what goes wrong with nodes, disks and connections between two steps.
//!
//! Most faults last until something ends them: a killed node stays down, and a partition stays in
//! place. Repairs are drawn at random just like faults, so faults pile up and overlap in ways that
//! no author of a test would think of. Faults of single messages are in `messages`.

use super::cluster::{Cluster, NEVER};
use super::messages::{Exchange, Message, Reply, Request};
use super::node::id_of;
use crate::coverage::Event;
use crate::network::NodeIndex;

/// How long peers take to learn that a node's connections were closed.
const CLOSE_DELAY_MS: u64 = 5;

/// A fault, or a repair.
#[derive(Clone, Copy, Debug)]
enum Fault {
    PowerLoss(Disconnect),
    Kill,
    StartAllNodes,
    Partition,
    AsymmetricPartition,
    HealPartitions,
    /// The process stops for a while without losing any state, as when its machine swaps.
    Pause,
    ChangeDiskSpeed,
    FailNextSync,
    Compact,
    ReplaceNode,
    RemoveMember,
    Nothing,
}

/// How the peers of a node that stops find out about it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Disconnect {
    /// Their connections to the node are closed.
    Noticed,
    /// The node just falls silent, and their requests time out.
    Silent,
}

impl Cluster {
    /// Runs `steps` steps, with a fault before one in `steps_per_fault` of them.
    pub fn run_with_faults(&mut self, steps: u64, steps_per_fault: u64) {
        for _ in 0..steps {
            if self.net.one_in(steps_per_fault) {
                let victim = self.pick_victim();
                let fault = self.pick_fault();
                self.inject(fault, victim);
            }
            self.step();
        }
    }

    /// Draws a node. Leaders are favored, because their faults have the most consequences.
    fn pick_victim(&mut self) -> NodeIndex {
        let any_node = self.net.pick_index(self.nodes.len());
        let leader = self.node_indexes().find(|&node| self.replica(node).is_leader());
        if self.net.one_in(3) { leader.unwrap_or(any_node) } else { any_node }
    }

    /// Draws a fault. The width of each range is its weight. Repairs must be frequent, or the
    /// cluster would spend the run without a majority, where little can go wrong.
    fn pick_fault(&mut self) -> Fault {
        match self.net.below(25) {
            0..2 => Fault::PowerLoss(Disconnect::Noticed),
            2 => Fault::PowerLoss(Disconnect::Silent),
            3 => Fault::Kill,
            4..8 => Fault::StartAllNodes,
            8..10 => Fault::Partition,
            10..12 => Fault::AsymmetricPartition,
            12..15 => Fault::HealPartitions,
            15 => Fault::Pause,
            16 => Fault::ChangeDiskSpeed,
            17 => Fault::FailNextSync,
            18..20 => Fault::Compact,
            20 if self.settings.has_membership_churn => Fault::ReplaceNode,
            21..24 if self.settings.has_membership_churn => Fault::RemoveMember,
            _ => Fault::Nothing,
        }
    }

    /// Injects `fault`. Those that concern the whole cluster ignore `victim`.
    fn inject(&mut self, fault: Fault, victim: NodeIndex) {
        self.net.trace(format_args!("fault {fault:?} at node {}", id_of(victim)));
        match fault {
            Fault::PowerLoss(disconnect) => {
                let event = match disconnect {
                    Disconnect::Noticed => Event::PowerLost,
                    Disconnect::Silent => Event::PowerLostSilently,
                };
                self.net.count_if(event, self.nodes[victim].is_up);
                self.lose_power(victim, disconnect);
            }
            Fault::Kill => {
                self.net.count_if(Event::Killed, self.nodes[victim].is_up);
                self.kill(victim);
            }
            Fault::StartAllNodes => {
                for node in self.node_indexes() {
                    self.start_if_down(node);
                }
            }
            Fault::Partition => self.partition_randomly(),
            Fault::AsymmetricPartition => self.partition_asymmetrically(victim),
            Fault::HealPartitions => self.net.blocked.clear(),
            Fault::Pause => {
                self.nodes[victim].paused_until_ms = self.net.time_within(6_000);
                self.net.count(Event::Paused);
            }
            Fault::ChangeDiskSpeed => {
                // The slowest disk can take longer than an election timeout.
                self.nodes[victim].sync_ms_max = self.net.pick(&[10, 100, 1_500]);
                self.net.count(Event::DiskSpeedChanged);
            }
            Fault::FailNextSync => self.nodes[victim].next_sync_fails = true,
            Fault::Compact => self.compact_log(victim),
            Fault::ReplaceNode => self.replace_random_node(),
            Fault::RemoveMember => self.remove_random_member(),
            Fault::Nothing => {}
        }
    }

    /// Splits the nodes into two groups that cannot reach each other.
    fn partition_randomly(&mut self) {
        let mut left = Vec::new();
        let mut right = Vec::new();
        for node in self.node_indexes() {
            if self.net.one_in(2) {
                left.push(node);
            } else {
                right.push(node);
            }
        }

        for node in left {
            self.net.partition(node, right.iter().copied());
        }
        self.net.count(Event::Partition);
    }

    /// Blocks some or all of the traffic of one node. One-way failures are the hard case: a leader
    /// that can send but not receive looks alive to its followers, yet cannot commit anything.
    fn partition_asymmetrically(&mut self, node: NodeIndex) {
        #[derive(Clone, Copy)]
        enum Blocked {
            Outbound,
            Inbound,
            Both,
            OutboundToOnePeer,
        }
        use Blocked::{Both, Inbound, Outbound, OutboundToOnePeer};

        let blocked = self.net.pick(&[Outbound, Inbound, Both, OutboundToOnePeer]);
        let one_peer = self.net.pick_index(self.nodes.len());
        for peer in self.peers_of(node) {
            let outbound = (node, peer);
            let inbound = (peer, node);
            match blocked {
                Outbound => self.net.blocked.extend([outbound]),
                Inbound => self.net.blocked.extend([inbound]),
                Both => self.net.blocked.extend([outbound, inbound]),
                OutboundToOnePeer if peer == one_peer => self.net.blocked.extend([outbound]),
                OutboundToOnePeer => {}
            }
        }
        self.net.count(Event::OneWayPartition);
    }

    /// Breaks some links of a minority of the nodes. The links among the others keep working.
    pub fn break_links_of_minority(&mut self) {
        let minority = (self.nodes.len() - 1) / 2;
        for _ in 0..minority {
            let victim = self.pick_victim();
            if self.net.one_in(2) {
                self.partition_asymmetrically(victim);
                self.net.count(Event::LinksStayBlocked);
            } else {
                self.break_links_at_random(victim);
            }
        }
    }

    /// Draws a fault for each direction of each link of `node`. Half of them lose only large
    /// messages, like a tunnel that cannot carry full-sized packets.
    fn break_links_at_random(&mut self, node: NodeIndex) {
        // A no-op must get through, as on any real network. Otherwise two such nodes could win
        // elections in turn, and never commit.
        let entry_bytes_max = self.net.pick(&[50, 100]);

        for peer in self.peers_of(node) {
            for direction in [(node, peer), (peer, node)] {
                if self.net.one_in(2) {
                    self.network_quality.entry_bytes_max.insert(direction, entry_bytes_max);
                } else if self.net.one_in(3) {
                    self.net.blocked.insert(direction);
                }
            }
        }
    }

    /// Compacts a node's log. This is not a fault in itself, but it leads to state transfers.
    pub fn compact_log(&mut self, node: NodeIndex) {
        if !self.nodes[node].is_up || !self.nodes[node].disk_works() {
            return;
        }
        self.machines[node].compact();
        self.net.count(Event::Compacted);
        self.after_core_call(node);
        self.check_disk(node);

        // The compacted entries stay in memory, so the node lacks them only after a restart.
        if self.net.one_in(2) {
            self.restart_from_disk(node);
        }
    }

    /// Kills a node's process. The operating system survives, so it keeps all records that were
    /// written, and closes the connections.
    pub fn kill(&mut self, node: NodeIndex) {
        if !self.nodes[node].is_up {
            return;
        }
        self.stop(node, 0, Disconnect::Noticed);
    }

    /// Cuts a node's power. Of the records that were not synced, only a random prefix survives.
    pub fn lose_power(&mut self, node: NodeIndex, disconnect: Disconnect) {
        if !self.nodes[node].is_up {
            return;
        }
        let disk = &self.machines[node].disk;
        let unsynced_records = disk.end() - disk.synced;
        let lost_records = self.net.below(unsynced_records + 1);

        self.net.count_if(Event::UnsyncedRecordsLost, lost_records > 0);
        self.stop(node, lost_records, disconnect);
    }

    fn stop(&mut self, node: NodeIndex, lost_records: u64, disconnect: Disconnect) {
        self.net.trace(format_args!("node {} stops", id_of(node)));
        let disk = &mut self.machines[node].disk;
        disk.crash_at(disk.end() - lost_records);

        let state = &mut self.nodes[node];
        state.is_up = false;
        state.kill_at_ms = None;
        state.incarnation += 1;

        if disconnect == Disconnect::Noticed {
            for peer in self.peers_of(node) {
                self.close_connections(node, peer);
            }
        }
    }

    /// Tells `peer` that its connection to `stopped`, and the one from `stopped`, are closed.
    fn close_connections(&mut self, stopped: NodeIndex, peer: NodeIndex) {
        if let Some(id) = self.exchange_in_flight(peer, stopped) {
            let exchange = Exchange { requester: peer, responder: stopped, id };
            let notice = Message::Reply(exchange, Reply::ConnectionClosed);
            self.net.deliver_after(CLOSE_DELAY_MS, notice);
        }

        // This notice gets no reply, so its id does not matter.
        let exchange = Exchange { requester: stopped, responder: peer, id: 0 };
        let notice = Message::Request(exchange, Request::ConnectionClosed);
        self.net.deliver_after(CLOSE_DELAY_MS, notice);
    }

    /// Ends all faults: the network works, and every node that is not retired runs. A disk that has
    /// already failed recovers by itself within a few seconds.
    pub fn heal(&mut self) {
        self.net.trace(format_args!("all faults end"));
        self.heal_network();
        self.settings.elections_per_kill = NEVER;
        self.settings.requests_per_crash = NEVER;

        for node in self.node_indexes() {
            self.start_if_down(node);

            let state = &mut self.nodes[node];
            state.sync_ms_max = 10;
            state.next_sync_fails = false;
            state.paused_until_ms = 0;
            state.kill_at_ms = None;
        }
    }
}
