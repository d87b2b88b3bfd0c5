//! What outlives a node's process: its address, its options, its clock's error and its disk.
//!
//! Node A acknowledges a write and then stops. If only the process was killed, the operating system
//! still writes the record to disk. If the power failed, only what A had fsynced is left. So the
//! simulation needs two versions of A's data. The store of the stopped node stands for all that was
//! written to the log, and [`Disk::synced_records`] is a snapshot of the store at the last fsync.
//!
//! The real log is not involved, so torn writes and disk errors are left out.

use std::sync::{Arc, Mutex, MutexGuard};

use kvstore::internals::base::NodeId;
use kvstore::internals::replication::{MembershipStorage, SavedMembership};
use kvstore::internals::store::{KeyValueStore, decode_all};

use super::clients::KEYS;
use super::cluster::Cluster;
use crate::network::NodeIndex;

const FSYNC_INTERVAL_MS: u64 = 1_000;

const DEFAULT_CLOCK_SKEW_MS: u64 = 60_000;

/// The number of a network address. It equals the node's index, unless a schedule moves the node.
pub type Address = usize;

/// Whether a node has a data directory.
#[derive(Clone, Copy)]
pub enum Storage {
    Durable,
    InMemory,
}

#[derive(Clone)]
pub struct Machine {
    pub node_id: NodeId,
    pub address: Address,
    pub cluster_name: &'static str,
    /// The addresses given with `--peer`. These seeds have nothing to do with the seed of a run.
    pub seed_addresses: Vec<Address>,
    /// `None` for an in-memory node.
    pub disk: Option<Disk>,
    /// Whether an operator has removed the node with `PEER FORGET`. The node may not know yet.
    pub is_forgotten: bool,
    /// How far the wall clock is ahead of the true time. Negative if it is behind.
    pub skew_ms: i64,
    /// The furthest that the wall clock has ever been ahead.
    pub max_ahead_ms: u64,
    /// `--max-clock-skew`.
    pub clock_skew_max_ms: u64,
}

/// A data directory, or a backup of one.
#[derive(Clone)]
pub struct Disk {
    /// The saved member list. The running node writes to it, and each write is durable at once. A
    /// clone of the disk shares it: use [`Cluster::back_up`] for an independent copy.
    pub membership: Arc<Mutex<SavedMembership>>,
    /// The encoded records that survive a power loss.
    pub synced_records: Vec<u8>,
    /// Encoded tombstones that the store has dropped. Dropping is not logged, so a restart brings
    /// them back.
    pub dropped_tombstones: Vec<u8>,
    pub last_fsync_ms: u64,
    /// If false, the node fsyncs only before it tells a peer what it has.
    pub fsyncs_every_second: bool,
    /// Whether the saved member list said at the last tick that the node needs a bootstrap.
    was_bootstrapping: bool,
}

/// The machine and data for a second process with the same node id as a running one.
pub struct MachineCopy {
    pub machine: Machine,
    pub records: Vec<u8>,
}

impl Machine {
    pub fn set_skew(&mut self, skew_ms: i64) {
        self.skew_ms = skew_ms;
        if skew_ms > 0 {
            self.max_ahead_ms = self.max_ahead_ms.max(skew_ms as u64);
        }
    }
}

impl Disk {
    pub fn lock_membership(&self) -> MutexGuard<'_, SavedMembership> {
        self.membership.lock().expect("the lock is not poisoned")
    }

    /// Returns what a starting node needs to read and save its member list. `store` has the records
    /// that the node has recovered.
    pub fn open(&self, store: &KeyValueStore) -> MembershipStorage {
        let versions = KEYS.iter().filter_map(|key| store.version(key.as_bytes()));
        let max_timestamp = versions.map(|version| version.time).max().unwrap_or(0);
        let last_saved = Mutex::new(self.lock_membership().clone());

        let saved = Arc::clone(&self.membership);
        let save = Box::new(move |on_disk: &mut SavedMembership, new: &SavedMembership| {
            saved.lock().expect("the lock is not poisoned").clone_from(new);
            on_disk.clone_from(new);
            Ok(())
        });

        MembershipStorage { last_saved, max_timestamp, save }
    }
}

impl Cluster {
    /// Creates a machine for the next node, with a new id and a correct clock.
    pub fn new_machine(&mut self, storage: Storage, seed_addresses: &[Address]) -> Machine {
        let disk = match storage {
            Storage::Durable => Some(self.new_disk()),
            Storage::InMemory => None,
        };
        Machine {
            node_id: self.net.next_id(),
            address: self.nodes.len(),
            cluster_name: "c",
            seed_addresses: seed_addresses.to_vec(),
            disk,
            is_forgotten: false,
            skew_ms: 0,
            max_ahead_ms: 0,
            clock_skew_max_ms: DEFAULT_CLOCK_SKEW_MS,
        }
    }

    /// Creates an empty data directory with a random fsync policy.
    pub fn new_disk(&mut self) -> Disk {
        let membership = SavedMembership { needs_bootstrap: true, ..Default::default() };
        Disk {
            membership: Arc::new(Mutex::new(membership)),
            synced_records: Vec::new(),
            dropped_tombstones: Vec::new(),
            last_fsync_ms: 0,
            fsyncs_every_second: self.net.one_in(2),
            was_bootstrapping: true,
        }
    }

    /// Returns the values and tombstones in a node's store, as encoded records.
    pub fn encode_records(&self, index: NodeIndex) -> Vec<u8> {
        let mut records = Vec::new();
        for key in &self.keys {
            self.nodes[index].store.copy_record(key.as_bytes(), &mut records, |_| true);
        }
        records
    }

    /// Makes a node's current records survive a power loss, if it has a disk.
    pub fn fsync(&mut self, index: NodeIndex) {
        let records = self.encode_records(index);
        if let Some(disk) = &mut self.nodes[index].machine.disk {
            disk.synced_records = records;
            disk.last_fsync_ms = self.net.now_ms;
        }
    }

    /// Does the work of the thread `log-sync` on every running node.
    pub fn fsync_due_disks(&mut self) {
        for index in self.indexes() {
            let node = &self.nodes[index];
            let Some(disk) = &node.machine.disk else { continue };

            let is_due = self.net.now_ms >= disk.last_fsync_ms + FSYNC_INTERVAL_MS;
            if node.is_up && disk.fsyncs_every_second && is_due {
                self.fsync(index);
            }
        }
    }

    /// Does the fsync with which a server ends its bootstrap
    /// (`src/full/replication/member_storage.rs`).
    pub fn fsync_first_copies(&mut self) {
        for index in self.indexes() {
            let Some(disk) = &mut self.nodes[index].machine.disk else { continue };
            let is_bootstrapping = disk.lock_membership().needs_bootstrap;

            if std::mem::replace(&mut disk.was_bootstrapping, is_bootstrapping) && !is_bootstrapping
            {
                self.fsync(index);
            }
        }
    }

    /// Copies the data directory of a durable node, including what it has not fsynced yet.
    pub fn back_up(&self, index: NodeIndex) -> Disk {
        let disk = self.nodes[index].machine.disk.clone().expect("the node is durable");
        let membership = Arc::new(Mutex::new(disk.lock_membership().clone()));
        Disk { membership, synced_records: self.encode_records(index), ..disk }
    }

    /// Copies a durable node to a second machine, which still needs an address of its own.
    pub fn copy_machine(&mut self, index: NodeIndex) -> MachineCopy {
        let backup = self.back_up(index);
        let disk = Disk { membership: backup.membership, ..self.new_disk() };
        let machine = Machine { disk: Some(disk), ..self.nodes[index].machine.clone() };
        MachineCopy { machine, records: backup.synced_records }
    }
}

/// Returns an address in the form that nodes use.
pub fn host_and_port(address: Address) -> String {
    format!("n{address}:1")
}

/// Builds a store from encoded records, as recovery does.
pub fn load_store(records: &[u8]) -> KeyValueStore {
    let store = KeyValueStore::new();
    for record in decode_all(records) {
        store.merge(&record.expect("the simulation corrupts no records"), |_| 0);
    }
    store
}
