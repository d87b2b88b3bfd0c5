//! A schedule in which a minority of the clocks jump, stand still, or sleep with their machines.
//!
//! A client stores a value for one minute, and then node A's wall clock jumps an hour ahead. If A
//! believed its clock, the value would expire at once. Instead, A must go by *cluster time*, on
//! which most nodes agree (`src/full/base/clock.rs`). The simulation knows the true time, so it can
//! check both each node's cluster time and the moment at which each value expires.
//!
//! Raft mode uses the same code for cluster time, so its simulation does not repeat this.

use std::collections::BTreeMap;
use std::ops::Range;

use kvstore::internals::base::Random;
use kvstore::internals::peers::PeerHandler;
use kvstore::internals::store::{Version, decode_all};

use crate::eventual::clients::{KEYS, Request, SHORT_VALUE_BYTES};
use crate::eventual::cluster::Cluster;
use crate::eventual::machine::Storage;
use crate::eventual::node::START_UNIX_MS;
use crate::network::NodeIndex;

const HOUR_MS: u64 = 3_600_000;

/// How far a node's cluster time may be from the true time. A node tolerates a difference of one
/// second, and the rest allows for the latency of the network.
const ERROR_MS_MAX: u64 = 1_300;

/// How long a node may take to get the time from its peers after a start, a jump or a sleep.
const RESYNC_MS: u64 = 5_000;

/// How long a node may take to redial a peer that it could not reach.
const REDIAL_MS: u64 = 2_000;

pub fn no_value_expires_early_or_late(cluster: &mut Cluster) {
    let mut scenario = Scenario::start(cluster);
    scenario.run_for(5_000, 50);

    for _ in 0..40 {
        if scenario.cluster.net.one_in(3) {
            scenario.inject_fault();
        }
        scenario.put_expiring_value();

        let duration_ms = scenario.cluster.net.below(20_000);
        scenario.run_for(duration_ms, 50);
        scenario.check();
    }
}

/// All times in here are virtual times, and so are true.
struct Scenario<'a> {
    cluster: &'a mut Cluster,
    /// Whether the wall clock stands still, for each node whose clock can be faulty. Those are the
    /// first nodes, and fewer than half of all.
    is_frozen: Vec<bool>,
    /// For each node, when it last had to start asking its peers for the time.
    resync_started_ms: Vec<u64>,
    /// A node that has restarted behind a partition, and so cannot ask.
    isolated: Option<NodeIndex>,
    /// When the value of each version should expire.
    expiries_ms: BTreeMap<Version, u64>,
}

impl<'a> Scenario<'a> {
    /// Starts three to five nodes.
    fn start(cluster: &'a mut Cluster) -> Self {
        let mut random = Random(cluster.seed);
        let node_count = 3 + random.below(3) as usize;
        let mut storages = Vec::new();
        for _ in 0..node_count {
            storages.push(if random.one_in(2) { Storage::Durable } else { Storage::InMemory });
        }
        cluster.start_full_mesh(&storages);

        let faulty_count = cluster.net.pick_index(node_count.div_ceil(2));
        Scenario {
            cluster,
            is_frozen: vec![false; faulty_count],
            resync_started_ms: vec![0; node_count],
            isolated: None,
            expiries_ms: BTreeMap::new(),
        }
    }

    fn run_for(&mut self, duration_ms: u64, step_ms: u64) {
        for _ in 0..duration_ms / step_ms {
            // A frozen clock falls behind by as much as time advances.
            for (index, &is_frozen) in self.is_frozen.iter().enumerate() {
                if is_frozen {
                    self.cluster.nodes[index].machine.skew_ms -= step_ms as i64;
                }
            }
            self.cluster.tick(step_ms);
        }
    }

    fn inject_fault(&mut self) {
        if let Some(index) = self.isolated.take() {
            self.cluster.heal_partitions();
            self.resync_started_ms[index] = self.cluster.net.now_ms + REDIAL_MS;
        }

        let faulty_count = self.is_frozen.len();
        let fault = self.cluster.net.below(6);
        let amount_ms = self.cluster.net.below(2 * HOUR_MS);
        let index = self.cluster.net.pick_index(faulty_count.max(1));

        match fault {
            // All nodes are on one machine, such as a laptop, that is suspended.
            0 => self.suspend(self.cluster.indexes(), amount_ms),
            _ if faulty_count == 0 => {}
            1..3 => {
                // The clock jumps, to at most an hour before or after the true time.
                self.is_frozen[index] = false;
                self.resync_started_ms[index] = self.cluster.net.now_ms;
                self.cluster.set_skew(index, amount_ms as i64 - HOUR_MS as i64);
            }
            3 => self.is_frozen[index] = !self.is_frozen[index],
            4 => self.suspend(index..index + 1, amount_ms),
            _ => self.crash_and_restart(index),
        }
    }

    /// Suspends the machines of `sleepers`, which stops their monotonic clocks. The other nodes do
    /// not run in the meantime either, but both of their clocks advance.
    fn suspend(&mut self, sleepers: Range<NodeIndex>, duration_ms: u64) {
        // A resync that is in progress makes no headway while nothing runs.
        for started_ms in &mut self.resync_started_ms {
            if self.cluster.net.now_ms < *started_ms + RESYNC_MS {
                *started_ms += duration_ms;
            }
        }

        self.cluster.net.now_ms += duration_ms;
        for index in sleepers {
            self.resync_started_ms[index] = self.cluster.net.now_ms;
            self.cluster.nodes[index].started_ms += duration_ms;
        }
        self.cluster.update_clocks();
    }

    fn crash_and_restart(&mut self, index: NodeIndex) {
        self.cluster.crash(index);
        if self.cluster.net.one_in(2) {
            let all_nodes = self.cluster.indexes();
            self.cluster.net.partition(index, all_nodes);
            self.isolated = Some(index);
        }
        self.run_for(500, 500);
        self.cluster.restart(index);

        // An in-memory node comes back with a new id, so its faulty clock has two votes until the
        // peers discard the old one. That can briefly mislead any of them.
        self.resync_started_ms.fill(self.cluster.net.now_ms);
    }

    /// Returns whether a node has had the opportunity to learn the time from its peers.
    fn should_know_time(&self, index: NodeIndex) -> bool {
        let has_resynced = self.cluster.net.now_ms >= self.resync_started_ms[index] + RESYNC_MS;
        self.cluster.is_serving(index) && self.isolated != Some(index) && has_resynced
    }

    fn put_expiring_value(&mut self) {
        let index = self.cluster.net.pick_index(self.cluster.nodes.len());
        let key = self.cluster.net.pick(&KEYS);
        let ttl_ms = 2_000 + self.cluster.net.below(120_000);
        if !self.should_know_time(index) {
            return;
        }

        let request = Request::Put { len: SHORT_VALUE_BYTES, ttl_ms: Some(ttl_ms) };
        self.cluster.write(index, key, request);
        if let Some(version) = self.cluster.nodes[index].version(key) {
            self.expiries_ms.insert(version, self.cluster.net.now_ms + ttl_ms);
        }

        // Let the write replicate before another node writes the same key.
        self.run_for(200, 50);
    }

    fn check(&self) {
        for index in self.cluster.indexes() {
            if self.should_know_time(index) {
                self.check_node(index);
            }
        }
    }

    /// Checks that a node's cluster time is right, and that a client would see each of its values
    /// exactly until the value's true expiry.
    fn check_node(&self, index: NodeIndex) {
        let now_ms = self.cluster.net.now_ms;
        let clock = &self.cluster.nodes[index].manager.table().clock;
        let error_ms = clock.now_ms().abs_diff(START_UNIX_MS + now_ms);
        assert!(error_ms <= ERROR_MS_MAX, "{now_ms}: node {index} is {error_ms} ms off: {clock:?}");

        for record in decode_all(&self.cluster.encode_records(index)).flatten() {
            let is_visible = record.value.is_some() && record.expiry_ms > Some(clock.now_ms());
            let Some(&expiry_ms) = self.expiries_ms.get(&record.version) else { continue };

            // The errors of the writing node and of this node can add up.
            if expiry_ms.abs_diff(now_ms) > 2 * ERROR_MS_MAX {
                assert_eq!(
                    is_visible,
                    now_ms < expiry_ms,
                    "{now_ms}: node {index} has {record:?}, which expires at {expiry_ms}"
                );
            }
        }
    }
}
