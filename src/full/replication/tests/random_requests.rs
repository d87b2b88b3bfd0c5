//! Random requests from clients and a peer to one whole node, while its disk fills up and fails.
//!
//! A node with a full disk merges the delete in a batch and leaves out the value. If it then
//! acknowledges the batch, the sender counts a copy that does not exist. The simulation cannot find
//! that, because its nodes have no log. Here the requests take the server's own path to a simulated
//! disk, and every successful reply counts as a promise about the versions that it involves:
//!
//! - The store has those versions, and so does a restart after `kill -9`.
//! - A restart after a power loss has them too, with `--fsync always` or after a peer's query.
//! - Any restart has all of a command with several keys, or none of it.

use std::collections::{BTreeMap, BTreeSet};

use super::START_MS;
use super::durable_node::{DurableNode, PEER};
use crate::base::random::Random;
use crate::base::types::timestamp_from_millis;
use crate::config::FsyncPolicy;
use crate::durability::Durability;
use crate::durability::compaction::snapshot;
use crate::durability::tests::disk_model::{Faults, ModelDisk};
use crate::durability::tests::{POLICIES, configuration};
use crate::node::peer_requests::PeerSession;
use crate::peers::anti_entropy::version_list::BucketCursor;
use crate::peers::messages::requests::PeerRequest;
use crate::store::KeyValueStore;
use crate::store::digest::{bucket_of, key_hash, shard_of};
use crate::store::expiry_update::{VALUE_BYTES_MIN, decode_log, log_record};
use crate::store::record::{Entry, Record};
use crate::store::version::Version;

const SEED_COUNT: u64 = if cfg!(debug_assertions) { 18 } else { 300 };
const STEPS_PER_SEED: usize = 120;

type Key = &'static str;

/// Clients and the peer write these keys one by one.
const SINGLE_KEYS: [Key; 3] = ["a", "b", "c"];
/// Clients write these keys only together, and with the same value.
const PAIR: [Key; 2] = ["x", "y"];
const ALL_KEYS: [Key; 5] = ["a", "b", "c", "x", "y"];

/// Long enough for the peer to send a new expiry without the value.
const PEER_VALUE: &[u8] = &[b'v'; VALUE_BYTES_MIN];

/// A state that the runs must reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum RareState {
    /// The delete needs no space, so only the value can make the node refuse the batch.
    ValueAndKnownDeleteOnFullDisk,
    ReadRefusedOnFailedDisk,
    QueryRefusedOnFailedDisk,
    PowerLossUndidWrite,
    ResumedWithoutSnapshot,
}

struct Run {
    random: Random,
    policy: FsyncPolicy,
    node: DurableNode,
    session: PeerSession,
    /// The lowest version that each key may have after `kill -9`.
    committed: BTreeMap<Key, Version>,
    /// The lowest version that each key may have after a power loss.
    synced: BTreeMap<Key, Version>,
    reached: BTreeSet<RareState>,
}

#[test]
fn every_reply_keeps_its_promise_through_disk_failures_and_restarts() {
    let mut reached = BTreeSet::new();
    for seed in 0..SEED_COUNT {
        println!("seed {seed}");
        let mut run = Run::start(seed);
        for _ in 0..STEPS_PER_SEED {
            run.take_step();
        }
        reached.append(&mut run.reached);
    }

    for state in [
        RareState::ValueAndKnownDeleteOnFullDisk,
        RareState::ReadRefusedOnFailedDisk,
        RareState::QueryRefusedOnFailedDisk,
        RareState::PowerLossUndidWrite,
        RareState::ResumedWithoutSnapshot,
    ] {
        assert!(reached.contains(&state), "no seed reached {state:?}");
    }
}

// What happens to the node.
impl Run {
    fn start(seed: u64) -> Self {
        let policy = POLICIES[seed as usize % POLICIES.len()];
        let (node, session) = start_node(ModelDisk::default(), policy);
        Run {
            random: Random(seed),
            policy,
            node,
            session,
            committed: BTreeMap::new(),
            synced: BTreeMap::new(),
            reached: BTreeSet::new(),
        }
    }

    fn take_step(&mut self) {
        let synced_before = self.synced.clone();
        match self.random.below(32) {
            0..7 => self.write(),
            7..12 => self.read(),
            12..21 => self.send_batch(),
            21..25 => self.send_query(),
            25..29 => self.break_disk(),
            29..31 => self.repair_disk(),
            _ => self.restart(),
        }

        // The next fsync would hide a promise that was made too early.
        if self.synced != synced_before {
            let disk = self.node.disk.after_power_loss(&mut self.random);
            let store = KeyValueStore::new();
            Durability::on_model_disk(&disk, &configuration(self.policy), &store);
            check_recovered(&store, &self.synced);
        }
    }

    fn write(&mut self) {
        let (command, keys) = self.draw_write();
        let versions_before = self.all_versions();
        let offset_before = self.feed_end();
        let was_read_only = self.is_read_only();
        let is_admitted = !was_read_only || (self.is_disk_full() && !command.contains("SET"));

        // Another request may see this write before its own client has committed it.
        if !was_read_only && self.random.one_in(2) {
            self.node.execute_without_commit(&command);
        } else if self.node.serve_client(&command).is_ok() {
            let revealed = if command == "FLUSHALL" { &ALL_KEYS[..] } else { &keys };
            self.promise_current_versions(revealed);
        } else {
            assert!(self.is_read_only(), "{command} fails although the disk works");
        }

        let versions = self.all_versions();
        if !is_admitted {
            assert_eq!(versions, versions_before, "{command} is executed on a failed disk");
            return;
        }

        // Even the delete of a missing key must leave a record, and be queued for the peer.
        for key in &keys {
            assert!(versions.get(key) > versions_before.get(key), "{command} leaves {key} alone");
        }
        assert_eq!(self.feed_end() - offset_before, keys.len() as u64, "{command} is not queued");

        // A link does this before it sends a batch.
        if keys == PAIR && command != "FLUSHALL" && self.random.one_in(2) {
            self.node.replication.manager.writer.persist_atomic_writes();
            if !self.is_read_only() && self.policy != FsyncPolicy::Never {
                self.promise_fsync_of(&PAIR);
            }
        }
    }

    /// Returns a command, and the keys that it changes.
    fn draw_write(&mut self) -> (String, Vec<Key>) {
        let key = self.pick(&SINGLE_KEYS);
        let value = self.random.next_u64();
        match self.random.below(12) {
            0..3 => (format!("SET {key} {value}"), vec![key]),
            3..6 => (format!("DEL {key}"), vec![key]),
            6 => (format!("MSET x {value} y {value}"), PAIR.to_vec()),
            7 => (format!("MULTI SET x {value}; SET y {value}"), PAIR.to_vec()),
            8 => ("DEL x y".into(), PAIR.to_vec()),
            9 => ("MULTI DEL x; DEL y".into(), PAIR.to_vec()),
            _ => {
                let keys = ALL_KEYS.into_iter().filter(|key| self.node.has_value(key));
                ("FLUSHALL".into(), keys.collect())
            }
        }
    }

    fn read(&mut self) {
        let key = self.pick(&ALL_KEYS);
        let other = self.pick(&ALL_KEYS);
        let (command, keys) = match self.random.below(4) {
            0 | 1 => (format!("GET {key}"), vec![key]),
            2 => (format!("EXISTS {key} {other}"), vec![key, other]),
            _ => (format!("PERSIST {key}"), vec![key]),
        };

        if self.node.serve_client(&command).is_ok() {
            self.promise_current_versions(&keys);
        } else {
            assert!(self.is_read_only(), "{command} fails although the disk works");
            self.reached.insert(RareState::ReadRefusedOnFailedDisk);
        }
    }

    fn send_batch(&mut self) {
        let batch = self.draw_batch();
        let records: Vec<Record> =
            decode_log(&batch).flatten().map(|update| update.record).collect();
        let versions_before = self.all_versions();
        let refuses_deletes = self.is_read_only() && !self.is_disk_full();

        let (deletes, values): (Vec<&Record>, Vec<&Record>) =
            records.iter().partition(|record| record.value.is_none());
        let knows_deletes = !deletes.is_empty() && !deletes.iter().any(|delete| self.lacks(delete));
        if self.is_disk_full() && knows_deletes && values.iter().any(|value| self.lacks(value)) {
            self.reached.insert(RareState::ValueAndKnownDeleteOnFullDisk);
        }

        let reply = self.node.serve_peer(&mut self.session, PeerRequest::Merge(batch.clone()));
        if refuses_deletes {
            assert_eq!(self.all_versions(), versions_before, "a failed disk merges a batch");
        }
        if reply.is_err() {
            assert!(self.is_read_only(), "a batch is refused although the disk works");
            return;
        }

        for record in &records {
            assert!(!self.lacks(record), "{record:?} is acknowledged but not stored");
        }
        let mut keys = SINGLE_KEYS.to_vec();
        keys.retain(|key| records.iter().any(|record| record.key == key.as_bytes()));
        self.promise_current_versions(&keys);
    }

    /// Returns a batch of new values, deletes and expiries, and of records that the node has.
    fn draw_batch(&mut self) -> Vec<u8> {
        let store = &self.node.node.store;
        let mut batch = Vec::new();

        for key in SINGLE_KEYS.map(str::as_bytes) {
            let version = self.next_peer_version();
            let value = Record { version, key, value: Some(PEER_VALUE), expiry_ms: None };
            let has_peer_value = store.value(key).as_deref() == Some(PEER_VALUE);

            match self.random.below(7) {
                0 => value.encode(&mut batch),
                1 => Record { value: None, ..value }.encode(&mut batch),
                2..5 => {
                    store.copy_record(key, &mut batch, |_| true);
                }
                _ if has_peer_value => {
                    let is_expiry_update = true;
                    batch.extend_from_slice(&log_record(&Entry::new(&value), is_expiry_update));
                }
                _ => {}
            }
        }
        batch
    }

    /// Sends a request of anti-entropy or of tombstone collection.
    fn send_query(&mut self) {
        let key = self.pick(&ALL_KEYS);
        let hash = key_hash(key.as_bytes());
        let cursor = BucketCursor { shard: shard_of(hash), bucket: bucket_of(hash), after: None };
        let (query, keys) = match self.random.below(4) {
            0 => (PeerRequest::Stable { has_tombstones: false, gc_horizon: 0 }, ALL_KEYS.to_vec()),
            1 => (PeerRequest::ShardDigests, ALL_KEYS.to_vec()),
            2 => (PeerRequest::BucketDigests(cursor.shard), vec![key]),
            _ => (PeerRequest::Versions(cursor), vec![key]),
        };

        // With a full disk, the node answers anti-entropy without a promise, to get deletes.
        let is_promise = !self.is_disk_full() || matches!(query, PeerRequest::Stable { .. });
        if self.node.serve_peer(&mut self.session, query).is_err() {
            assert!(self.is_read_only(), "a query is refused although the disk works");
            self.reached.insert(RareState::QueryRefusedOnFailedDisk);
        } else if is_promise {
            self.promise_fsync_of(&keys);
        }
    }

    fn break_disk(&mut self) {
        let faults = if self.random.one_in(3) {
            Faults { fsync_fails: true, ..Faults::default() }
        } else {
            Faults { free_bytes: Some(self.random.below(60) as usize), ..Faults::default() }
        };
        self.node.disk.set_faults(faults);

        // The compactor keeps trying to end a failure. An attempt can empty the log's buffer.
        if self.is_read_only() {
            let _ = snapshot::compact(&self.node.log, &self.node.node.store, None);
        }
    }

    /// Ends the disk's faults, and does the work of the compactor.
    fn repair_disk(&mut self) {
        self.node.disk.set_faults(Faults::default());
        if self.node.log.backlog_bytes().is_some() && self.random.one_in(2) {
            self.node.log.resume_if_intact().unwrap();
            self.reached.insert(RareState::ResumedWithoutSnapshot);
        } else {
            snapshot::compact(&self.node.log, &self.node.node.store, None).unwrap();
        }
    }

    fn restart(&mut self) {
        let versions_before = self.all_versions();
        let has_lost_power = self.random.one_in(2);
        let disk = if has_lost_power {
            self.committed = self.synced.clone();
            self.node.disk.after_power_loss(&mut self.random)
        } else {
            self.node.disk.set_faults(Faults::default());
            self.node.disk.clone()
        };

        let (node, session) = start_node(disk, self.policy);
        self.node = node;
        self.session = session;
        check_recovered(&self.node.node.store, &self.committed);

        let versions = self.all_versions();
        if has_lost_power && versions != versions_before {
            self.reached.insert(RareState::PowerLossUndidWrite);
        }

        // Recovery fsyncs what it has read.
        self.committed = versions.clone();
        self.synced = versions;
    }
}

// Helpers.
impl Run {
    fn pick(&mut self, keys: &[Key]) -> Key {
        keys[self.random.below(keys.len() as u64) as usize]
    }

    /// Returns a version that wins over every record of the node.
    fn next_peer_version(&self) -> Version {
        let latest = self.node.replication.manager.skew_guard.clock().latest();
        Version { time: latest.max(timestamp_from_millis(START_MS)) + 1, origin: PEER }
    }

    fn all_versions(&self) -> BTreeMap<Key, Version> {
        current_versions(&self.node.node.store, &ALL_KEYS)
    }

    /// Returns how many changes the node has queued for its links.
    fn feed_end(&self) -> u64 {
        self.node.replication.manager.cluster.changes().end_offset().0
    }

    fn lacks(&self, record: &Record) -> bool {
        self.node.node.store.version(record.key) < Some(record.version)
    }

    fn is_read_only(&self) -> bool {
        self.node.log.is_read_only()
    }

    fn is_disk_full(&self) -> bool {
        self.node.log.is_disk_full()
    }

    /// Expects the records of `keys` to be as durable as the fsync policy says.
    fn promise_current_versions(&mut self, keys: &[Key]) {
        let versions = current_versions(&self.node.node.store, keys);
        if self.policy == FsyncPolicy::Always {
            self.synced.extend(versions.clone());
        }
        self.committed.extend(versions);
    }

    fn promise_fsync_of(&mut self, keys: &[Key]) {
        let versions = current_versions(&self.node.node.store, keys);
        self.committed.extend(versions.clone());
        self.synced.extend(versions);
    }
}

/// Starts a node that has a peer, and so keeps tombstones, but waits for no data.
fn start_node(disk: ModelDisk, policy: FsyncPolicy) -> (DurableNode, PeerSession) {
    let node = DurableNode::start(disk, policy);
    node.replication.manager.readiness.set_needed(false);
    let session = node.connect_peer();

    // A flush needs a link to each member.
    node.replication.link_to(PEER).peer.set_connected(&super::durable_hello_from(PEER));
    (node, session)
}

fn current_versions(store: &KeyValueStore, keys: &[Key]) -> BTreeMap<Key, Version> {
    let mut versions = BTreeMap::new();
    for &key in keys {
        if let Some(version) = store.version(key.as_bytes()) {
            versions.insert(key, version);
        }
    }
    versions
}

fn check_recovered(store: &KeyValueStore, promised: &BTreeMap<Key, Version>) {
    for (key, &version) in promised {
        assert!(store.version(key.as_bytes()) >= Some(version), "{key} {version:?} is lost");
    }

    let [first, second] = PAIR.map(|key| store.value(key.as_bytes()));
    assert_eq!(first, second, "a restart finds half of a command");
}
