//! A machine with a disk and a command line, and the process that runs on it.
//!
//! A process is a [`TestNode`] whose clock the test sets. In each *turn*, the test calls the
//! functions that the node's threads would call.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::network::{Delivery, Link, Network};
use crate::base::locks::lock;
use crate::base::random::Random;
use crate::base::types::NodeId;
use crate::config::FsyncPolicy;
use crate::consensus::Consensus;
use crate::consensus::state_machine::StoreReplica;
use crate::consensus::tests::TestNode;
use crate::consensus::ticker::Ticker;
use crate::durability::compaction::snapshot::SnapshotHooks;
use crate::durability::tests::configuration;
use crate::durability::tests::disk_model::ModelDisk;
use crate::peers::identity::Incarnation;
use crate::raft::Replica;

pub(super) const ELECTION_TIMEOUT_MS: u64 = 1_000;

/// A machine's position in the list of all machines.
pub(super) type MachineIndex = usize;

pub(super) fn address_of(machine: MachineIndex) -> String {
    format!("localhost:{}", machine + 1)
}

/// The options that decide how a node gets its cluster.
#[derive(Clone, Debug, Default)]
pub(super) struct CommandLine {
    /// The machines that `--peer` lists.
    pub(super) seeds: Vec<MachineIndex>,
    pub(super) bootstrap_expect: Option<u16>,
}

pub(super) struct Machine {
    pub(super) address: String,
    /// The options for the next start.
    pub(super) command_line: CommandLine,
    /// The id that belongs to the present disk.
    pub(super) node_id: NodeId,
    disk: ModelDisk,
    pub(super) process: Option<Process>,
}

pub(super) struct Process {
    pub(super) node: TestNode,
    pub(super) incarnation: Incarnation,
    pub(super) command_line: CommandLine,
    /// A paused process takes no turns and answers nothing, but its clock keeps running.
    pub(super) is_paused: bool,
    started_at_ms: u64,
    threads: RefCell<Threads>,
}

/// What the threads of a process remember between two turns.
struct Threads {
    ticker: Ticker,
    links: Vec<Link>,
    responders: BTreeMap<String, Incarnation>,
    next_survey_ms: u64,
}

impl Machine {
    pub(super) fn new(index: MachineIndex, command_line: CommandLine, random: &mut Random) -> Self {
        Machine {
            address: address_of(index),
            command_line,
            node_id: random.next_u64(),
            disk: ModelDisk::default(),
            process: None,
        }
    }

    /// Ends the process, if one runs. The disk may lose whatever was not fsynced.
    pub(super) fn kill(&mut self, random: &mut Random) {
        if self.process.take().is_some() {
            self.disk = self.disk.after_power_loss(random);
        }
    }

    pub(super) fn wipe(&mut self, random: &mut Random) {
        self.process = None;
        self.disk = ModelDisk::default();
        self.node_id = random.next_u64();
    }

    pub(super) fn start(&mut self, now_ms: u64, random: &mut Random) {
        let mut configuration = configuration(FsyncPolicy::Always);
        configuration.raft.election_timeout = Duration::from_millis(ELECTION_TIMEOUT_MS);
        configuration.replication.seeds =
            self.command_line.seeds.iter().map(|&seed| address_of(seed)).collect();

        // No other thread runs, so nothing could end a client's wait.
        configuration.raft.request_timeout = Duration::ZERO;

        let incarnation = Incarnation { node_id: self.node_id, run_id: random.next_u64() };
        let node = TestNode::recover(&self.disk, &configuration, incarnation).expect("recovers");
        take_over_timers(&node, random.next_u64());

        if let Some(count) = self.command_line.bootstrap_expect {
            node.consensus.expect_founders(count);
        }
        node.consensus.prepare_start(&self.address).expect("the disk is healthy");

        let threads = Threads {
            ticker: node.consensus.new_ticker(),
            links: Vec::new(),
            responders: BTreeMap::new(),
            next_survey_ms: 0,
        };
        self.process = Some(Process {
            node,
            incarnation,
            command_line: self.command_line.clone(),
            is_paused: false,
            started_at_ms: now_ms,
            threads: RefCell::new(threads),
        });
    }
}

/// Stops the clock of a new node at 0, and makes its election timeouts depend only on `seed`.
fn take_over_timers(node: &TestNode, seed: u64) {
    let driver = &node.consensus.driver;
    let now_ms = 0;
    *lock(&driver.manual_time_ms) = Some(now_ms);

    let state = node.recovered.clone();
    let replica = Replica::new(driver.id(), state, ELECTION_TIMEOUT_MS, seed, now_ms);
    driver.with_store_replica(|store_replica| *store_replica = StoreReplica::new(replica));
}

impl Process {
    pub(super) fn consensus(&self) -> &Arc<Consensus> {
        &self.node.consensus
    }

    pub(super) fn set_time(&self, now_ms: u64) {
        *lock(&self.consensus().driver.manual_time_ms) = Some(now_ms - self.started_at_ms);
    }

    pub(super) fn uptime_ms(&self) -> u64 {
        self.consensus().driver.now_ms()
    }

    /// Lets each thread run once. Returns the messages that have reached other nodes.
    pub(super) fn take_turn(&self, machines: &[Machine], random: &mut Random) -> Vec<Delivery> {
        let consensus = self.consensus();
        let network = Network::new(machines);
        let threads = &mut *self.threads.borrow_mut();

        let new_links = RefCell::new(Vec::new());
        let jitter_seed = random.next_u64();
        threads.ticker.tick(|link_id| {
            let link = Link::new(consensus, link_id, jitter_seed);
            let handle = link.handle();
            new_links.borrow_mut().push(link);
            Ok(handle)
        });
        threads.links.extend(new_links.take());

        if self.uptime_ms() >= threads.next_survey_ms {
            let pause = consensus
                .surveyor
                .survey_once(&mut threads.responders, &|survey, seeds| network.ask(survey, seeds))
                .expect("the node has an address");
            threads.next_survey_ms = self.uptime_ms() + pause.as_millis() as u64;
        }

        for link in &mut threads.links {
            link.take_turn(&network, self.uptime_ms(), random);
        }
        threads.links.retain(|link| !link.has_ended);

        consensus.driver.seal_and_persist();
        consensus.applier.apply_entries();
        if consensus.snapshot_hooks().needs_snapshot() {
            self.node.compact().expect("the disk is healthy");
        }
        network.into_deliveries()
    }
}
