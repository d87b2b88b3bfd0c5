//! The state of one run, and the main loop that takes the place of all threads.
//!
//! In a server, the operating system decides whether a link sends its batch before or after the
//! collector drops a tombstone. Here, [`Cluster::tick`] advances virtual time by one step and then
//! does the work of each thread in a fixed order. The variety comes from the random draws: the
//! delays of messages, the lengths of steps, and the faults.

use std::collections::BTreeSet;
use std::mem;
use std::ops::Range;

use kvstore::internals::base::NodeId;
use kvstore::internals::peers::LinkId;

use super::Bug;
use super::awaited_data::AwaitedData;
use super::checks::PendingWait;
use super::clients::{KEYS, Key};
use super::history::History;
use super::machine::{Address, Machine, Storage};
use super::node::Node;
use super::transport::Message;
use crate::coverage::{Coverage, Event};
use crate::network::{Network, NodeIndex};
use crate::seeds::Seed;

/// How often a node expires values and collects tombstones.
const MAINTENANCE_INTERVAL_MS: u64 = 1_000;

/// How long a starting node waits at most for its links' first attempts before it serves clients.
const STARTUP_WAIT_MS: u64 = 1_000;

/// Everything that exists in one run. The other files add their own methods to this type.
#[derive(Default)]
pub struct Cluster {
    pub seed: Seed,
    pub bug: Bug,
    pub net: Network<Message>,
    /// Pairs `(from, to)` in which `from` cannot dial `to`, as with NAT or a wrong `--advertise`.
    /// Unlike a partition, this does not affect open connections or those that `to` dials.
    pub firewalls: BTreeSet<(NodeIndex, NodeIndex)>,
    /// All nodes, including those that are down.
    pub nodes: Vec<Node>,
    /// The ids of nodes that were replaced, and that the operator has yet to forget.
    pub replaced_ids: Vec<NodeId>,

    /// The keys that the schedule uses. The simulated disks hold only these.
    pub keys: Vec<Key>,
    /// Whether clients give some values a time to live.
    pub has_expiries: bool,
    /// Whether values are long, and half of the puts only update the expiry of the current value.
    pub has_expiry_updates: bool,

    pub history: History,
    pub pending_waits: Vec<PendingWait>,
    /// The number of `PEER MERGE` requests with records that have been sent.
    pub batches_sent: u64,
}

// Setting up a run.
impl Cluster {
    /// Creates a cluster with no nodes and a faulty network.
    pub fn new(seed: Seed, bug: Bug) -> Self {
        let net = Network::new(seed);
        let mut cluster = Cluster { seed, bug, net, keys: KEYS.into(), ..Cluster::default() };

        // Use up the first id, so that no node has `outbound::CONSTANT_RUN_ID`.
        cluster.net.next_id();
        cluster
    }

    /// Runs `schedule` on a new cluster. Panics if a check fails.
    pub fn simulate(schedule: fn(&mut Cluster), seed: Seed, bug: Bug) -> Coverage {
        let mut cluster = Cluster::new(seed, bug);
        schedule(&mut cluster);
        cluster.net.coverage
    }

    /// Starts one more node, with no data.
    pub fn add_node(&mut self, storage: Storage, seed_addresses: &[Address]) {
        let machine = self.new_machine(storage, seed_addresses);
        self.start(self.nodes.len(), machine, &[]);
    }

    /// Starts the first nodes, each with all others as its seeds, and makes the network healthy.
    pub fn start_full_mesh(&mut self, storages: &[Storage]) {
        for (index, storage) in storages.iter().enumerate() {
            self.add_node(*storage, &other_addresses(index, storages.len()));
        }
        self.heal_network();
    }

    /// Starts a process on `machine` with the encoded `records` in its store. It replaces the node
    /// at `index`, or is a new node if `index` is the number of nodes.
    pub fn start(&mut self, index: NodeIndex, machine: Machine, records: &[u8]) {
        self.net.count_if(Event::NodeWithoutSeeds, machine.seed_addresses.is_empty());

        let run_id = self.net.next_id();
        let mut node = Node::start(machine, records, run_id, self.net.now_ms);
        if let Some(previous) = self.nodes.get_mut(index)
            && previous.id() == node.id()
        {
            node.awaited = mem::take(&mut previous.awaited).after_restart();
        } else if node.needs_first_copy() {
            node.awaited = AwaitedData::new(&node.machine.seed_addresses);
        }

        if index < self.nodes.len() {
            self.nodes[index] = node;
        } else {
            self.nodes.push(node);
        }
    }

    pub fn indexes(&self) -> Range<NodeIndex> {
        0..self.nodes.len()
    }

    /// Returns whether a node serves clients. Like a server, it first tries each of its peers once.
    pub fn is_serving(&self, index: NodeIndex) -> bool {
        let node = &self.nodes[index];
        if !node.is_up {
            return false;
        }

        let has_tried_all_peers =
            node.links.values().all(|link| link.dialer.peer.first_attempt.is_open());
        has_tried_all_peers || self.uptime_ms(index) >= STARTUP_WAIT_MS
    }
}

// Letting time pass.
impl Cluster {
    /// Advances time by `step_ms`, does all work that is due, and checks the invariants.
    pub fn tick(&mut self, step_ms: u64) {
        self.net.now_ms += step_ms;
        self.update_clocks();
        self.fsync_due_disks();

        while let Some(message) = self.net.take_arrived() {
            self.deliver(message);
        }

        for index in self.indexes() {
            if self.nodes[index].is_up {
                self.step_node(index);
            }
        }

        self.fsync_first_copies();
        self.check_invariants();
    }

    /// Gives each background thread of a node one turn.
    fn step_node(&mut self, index: NodeIndex) {
        self.close_stale_inbound(index);

        self.nodes[index].adopt_dialers();
        let link_ids: Vec<LinkId> = self.nodes[index].links.keys().copied().collect();
        for link_id in link_ids {
            self.step_link(index, link_id);
        }

        if self.net.now_ms >= self.nodes[index].last_maintenance_ms + MAINTENANCE_INTERVAL_MS {
            self.run_maintenance(index);
        }
    }

    /// Ticks once, with a random step of up to one and a half seconds.
    pub fn tick_randomly(&mut self) {
        let step_ms = self.net.below(1_500);
        self.tick(step_ms);
    }

    /// Ticks for `duration_ms`. A message takes at least one step, so long steps act like a slow
    /// network. Short steps allow precise timing, but take more real time.
    pub fn run_for(&mut self, duration_ms: u64, step_ms: u64) {
        self.run_until(duration_ms, step_ms, |_| false);
    }

    /// Ticks until `is_done` returns true or `timeout_ms` has passed. A timeout is not a failure.
    pub fn run_until(&mut self, timeout_ms: u64, step_ms: u64, is_done: impl Fn(&Self) -> bool) {
        let deadline_ms = self.net.now_ms + timeout_ms;
        while self.net.now_ms < deadline_ms && !is_done(self) {
            self.tick(step_ms);
        }
    }

    /// Sets the clocks of all nodes from the virtual time. Call this after changing it or a skew.
    pub fn update_clocks(&mut self) {
        for node in &self.nodes {
            node.update_clocks(self.net.now_ms);
        }
    }

    /// Returns the reading of a node's monotonic clock.
    pub fn uptime_ms(&self, index: NodeIndex) -> u64 {
        self.net.now_ms - self.nodes[index].started_ms
    }
}

/// Returns the addresses of all `node_count` nodes but `index`, in a ring that starts after it.
pub fn other_addresses(index: NodeIndex, node_count: usize) -> Vec<Address> {
    (1..node_count).map(|distance| (index + distance) % node_count).collect()
}
