//! Tests of the driver on a simulated disk that can fail, lose power, or be corrupted.
//!
//! The simulation runs Raft's core, but has its own model of the waits around it. So these tests
//! are the ones that notice a missing fsync or an unconfirmed read in the shipped driver. No helper
//! here may persist, confirm or retry on the node's behalf, or it would hide just such a bug.
//!
//! There is no network, and no background thread runs. A test plays the other nodes: it passes
//! their requests to the function that a peer's connection calls, and answers the node's own
//! requests at the end of a link. Where a background thread has work to do, the test calls the
//! function that the thread would call.
//!
//! This file has the node under test and builds its input. `links` and `clients` connect to it.

mod abandoned_transfers;
mod backlog;
mod clients;
mod copies;
mod corruption;
mod creation;
mod deadlines;
mod departure;
mod disk_failure;
mod disk_waits;
mod expiry;
mod failed_batches;
mod first_digests;
mod force_new_cluster;
mod full_leader;
mod interrupted_transfers;
mod joining;
mod links;
mod log_budget;
mod lone_creator;
mod lost_commits;
mod memory_limit;
mod power_loss;
mod reads;
mod records;
mod refusals;
mod scripts_at_follower;
mod scripts_at_leader;
mod seeds;
mod size_limits;
mod snapshots;
mod wake_ups;
mod walkthrough;
mod watched_keys;
mod whole_database;
mod writes;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{mem, thread};

use super::Consensus;
use super::clients::batch::ClientBatch;
use super::wal_format::{self, Recovery};
use crate::base::error::Result;
use crate::base::random::Random;
use crate::base::types::{Index, NodeId, Term};
use crate::command::operation::OpResult;
use crate::config::{Configuration, FsyncPolicy};
use crate::consensus::state_machine::entry_format::{decode_append_entries, encode_append_entries};
use crate::consensus::state_machine::records::{RaftRecord, changes};
use crate::durability::compaction::snapshot;
use crate::durability::compaction::snapshot::SnapshotHooks;
use crate::durability::disk::files::{FileLayer, FsyncSupport};
use crate::durability::format::segment::{SegmentKind, SegmentName};
use crate::durability::recovery::replay::RecordBatch;
use crate::durability::tests::disk_model::{Faults, ModelDisk};
use crate::durability::tests::{STRIDE, configuration};
use crate::durability::{RecoveryTarget, open_files};
use crate::peers::identity::Incarnation;
use crate::peers::link::inbound::InboundPeer;
use crate::peers::link::inbound::tests::connection_from;
use crate::peers::messages::hello::Hello;
use crate::peers::messages::requests::{PeerReply, PeerRequest};
use crate::protocol::resp::client::Response;
use crate::protocol::{ReplyEncoder, ReplyFormat};
use crate::raft::compaction::RETAINED_LOG_BYTES;
use crate::raft::{
    AppendEntries, AppendOutcome, Entry, EntryId, Membership, Payload, PersistentState, RaftMember,
    RequestVote, VoteKind, WalRecord,
};
use crate::store::KeyValueStore;
use crate::store::digest::SHARDS;
use crate::store::record::Record;
use crate::store::version::Version;

/// The id of the node under test. The other members are nodes 2 and 3.
const OWN_ID: NodeId = 1;
const INCARNATION: Incarnation = Incarnation { node_id: OWN_ID, run_id: 1 };

/// How long anything may take before a test gives up. No test that passes waits for this timeout.
const TEST_TIMEOUT: Duration = Duration::from_secs(60);

/// The keys and values of a store.
type Contents = BTreeMap<String, Vec<u8>>;

/// The node under test.
struct TestNode {
    consensus: Arc<Consensus>,
    /// The connections that the other members have opened to the node.
    connections: BTreeMap<NodeId, InboundPeer>,
    /// The persistent state that the node recovered when it started.
    recovered: PersistentState,
    /// The contents of its store at that moment.
    recovered_contents: Contents,
    /// Why a real member would have refused to start, if its log is shorter than it was.
    short_log: Option<String>,
}

impl TestNode {
    /// Starts a node with `--fsync always`, and panics if recovery fails.
    #[track_caller]
    fn start(disk: &ModelDisk) -> TestNode {
        TestNode::open(disk, FsyncPolicy::Always).expect("the node starts")
    }

    fn open(disk: &ModelDisk, policy: FsyncPolicy) -> Result<TestNode> {
        TestNode::open_with_timeout(disk, policy, TEST_TIMEOUT)
    }

    /// Starts a node on an empty disk, for a test in which a request reaches its deadline.
    fn with_request_timeout(request_timeout: Duration) -> TestNode {
        TestNode::open_with_timeout(&ModelDisk::default(), FsyncPolicy::Always, request_timeout)
            .expect("the node starts")
    }

    fn open_with_timeout(
        disk: &ModelDisk,
        policy: FsyncPolicy,
        request_timeout: Duration,
    ) -> Result<TestNode> {
        let mut configuration = configuration(policy);
        configuration.raft.request_timeout = request_timeout;
        configuration.raft.election_timeout = TEST_TIMEOUT;

        // A link replies only when the test makes it, so waiting for its reply would be in vain.
        configuration.limits.link_reply_timeout = Duration::from_millis(50);

        let mut node = TestNode::recover(disk, &configuration, INCARNATION)?;
        for peer in [2, 3] {
            let handler = node.consensus.peer_handler.clone();
            node.connections.insert(peer, connection_from(&hello_from(peer), handler));
        }
        Ok(node)
    }

    /// Recovers a node from `disk`. No peer is connected to it.
    fn recover(
        disk: &ModelDisk,
        configuration: &Configuration,
        incarnation: Incarnation,
    ) -> Result<TestNode> {
        let store = Arc::new(KeyValueStore::new());

        let recovery = Recovery::new(&store, RETAINED_LOG_BYTES, configuration.salvage);
        let replay = |batch: Option<&_>| recovery.replay_batch(batch);
        let target = RecoveryTarget::ReplicatedLog(&replay);
        let opened =
            open_files(Arc::new(disk.clone()), FsyncSupport::Available, configuration, target)?;
        let recovered = recovery.finish();
        let recovered_contents = contents_of(&store);

        let log = Arc::new(opened.log);
        Ok(TestNode {
            consensus: Consensus::new(configuration, incarnation, store, log, recovered.clone()),
            connections: BTreeMap::new(),
            recovered,
            recovered_contents,
            short_log: opened.recovered.short_log,
        })
    }

    /// Handles a request from another member. An `Ok` result stands for a reply that has reached
    /// that member.
    fn request(&self, from: NodeId, request: PeerRequest) -> Result<PeerReply> {
        self.request_on(&self.connections[&from], request)
    }

    fn request_on(&self, connection: &InboundPeer, request: PeerRequest) -> Result<PeerReply> {
        let accepts_writes = || true;
        let reply = self.consensus.peer_requests(connection).handle(
            request.clone(),
            accepts_writes,
            &|_, _| None,
        )?;
        Ok(decode_reply(&request, &reply))
    }

    /// Handles an AppendEntries from the leader of its term. Then the thread `raft-apply` takes a
    /// turn.
    fn append(&self, request: &AppendEntries) -> Result<AppendOutcome> {
        let encoded = PeerRequest::Append(encode_append_entries(request));
        let PeerReply::Append(reply) = self.request(leader_of(request.term), encoded)? else {
            panic!("this is not a reply to AppendEntries");
        };

        self.consensus.applier.apply_entries();
        Ok(reply.outcome)
    }

    /// Handles a RequestVote from the future leader of `term`, whose log is as up to date as can
    /// be. Returns whether the vote was granted.
    fn vote(&self, term: Term, kind: VoteKind) -> Result<bool> {
        let last_log = EntryId { index: Index::MAX, term: Term::MAX };
        let request = PeerRequest::Vote(RequestVote { term, kind, last_log });

        let PeerReply::Vote(reply) = self.request(leader_of(term), request)? else {
            panic!("this is not a reply to RequestVote");
        };
        Ok(reply.vote_granted)
    }

    /// Makes the node start an election, as the thread `raft` does after a long silence.
    fn let_election_timer_expire(&self) {
        self.consensus.driver.change_replica(|replica| {
            replica.set_time(replica.next_tick_ms());
            replica.tick();
        });
    }

    /// Handles the first request of a state transfer from the leader of `term`.
    fn begin_transfer(&self, term: Term) -> Result<()> {
        self.consensus.applier.begin_transfer(leader_of(term))
    }

    /// Receives the MERGE requests with which the leader of `term` makes the node's store equal to
    /// its own, which is the result of `entries`.
    fn receive_records(&self, term: Term, entries: &[Arc<Entry>]) -> Result<()> {
        self.begin_transfer(term)?;

        // The leader deletes every key first, with a version that beats any other.
        let mut records = Vec::new();
        for key in contents_of(self.consensus.applier.store()).keys() {
            let version = Version { time: u64::MAX, origin: u64::MAX };
            Record { version, key: key.as_bytes(), value: None, expiry_ms: None }
                .encode(&mut records);
        }

        let leader_store = KeyValueStore::new();
        apply_all(entries, &leader_store);
        for shard in 0..SHARDS {
            leader_store.for_each_in_shard(shard, |entry| records.extend(entry.bytes()));
        }

        self.request(leader_of(term), PeerRequest::Merge(records))?;
        Ok(())
    }

    /// Receives a whole state transfer: [`TestNode::receive_records`], and then the INSTALL for
    /// `base`. The snapshot is not written until [`TestNode::compact`] is called.
    fn receive_transfer(&self, term: Term, entries: &[Arc<Entry>], base: EntryId) -> Result<()> {
        self.receive_records(term, entries)?;
        self.request(leader_of(term), install_request(base))?;

        assert!(
            self.consensus.snapshot_hooks().needs_snapshot(),
            "the log does not have the base yet"
        );
        Ok(())
    }

    /// Writes a snapshot.
    fn compact(&self) -> Result<()> {
        let consensus = &self.consensus;
        snapshot::compact(
            consensus.driver.wal(),
            consensus.applier.store(),
            Some(&consensus.snapshot_hooks()),
        )
    }

    /// Recovers from a disk failure, as the compactor and the thread `raft` would.
    fn heal(&self) -> Result<()> {
        self.compact()?;
        self.consensus.new_ticker().update_disk_health();
        Ok(())
    }

    /// Describes everything that a restart must restore, for comparison with [`recovered_state`].
    fn state(&self) -> String {
        let state = self.consensus.driver.change_replica(|replica| replica.begin_snapshot());
        format!("{state:?} {:?}", contents_of(self.consensus.applier.store()))
    }
}

/// Starts a node, and describes what it has recovered in the format of [`TestNode::state`].
fn recovered_state(disk: &ModelDisk) -> Result<String> {
    let node = TestNode::open(disk, FsyncPolicy::Always)?;

    // `begin_snapshot` leaves out the commit index, so leave it out here too.
    let state = PersistentState { commit_index: 0, ..node.recovered };
    Ok(format!("{state:?} {:?}", node.recovered_contents))
}

/// Calls `check` until it returns something. `what` names that for the message after a timeout.
fn wait_for<T>(what: &str, mut check: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        if let Some(found) = check() {
            return found;
        }
        assert!(Instant::now() < deadline, "timed out waiting for {what}");
        thread::sleep(Duration::from_millis(1));
    }
}

fn hello_from(node_id: NodeId) -> Hello {
    Hello { node_id, is_raft: true, cluster_id: members().joined_cluster_id(), ..Hello::default() }
}

/// Returns the reply to `request` as its sender reads it from the wire.
fn decode_reply(request: &PeerRequest, reply: &OpResult) -> PeerReply {
    let mut wire = Vec::new();
    ReplyEncoder { out: &mut wire, format: ReplyFormat::Resp2 }.result(reply);

    let response = Response::read(&mut wire.as_slice()).expect("valid RESP");
    request.decode_reply(response).expect("a valid reply")
}

fn install_request(base: EntryId) -> PeerRequest {
    PeerRequest::Install { base, members: members().encode().into_bytes() }
}

fn failing_fsync() -> Faults {
    Faults { fsync_fails: true, ..Faults::default() }
}

/// Nodes 2 and 3 take turns as the leader.
fn leader_of(term: Term) -> NodeId {
    2 + term % 2
}

/// Returns the membership with the voters 1, 2 and 3.
fn members() -> Arc<Membership> {
    let mut members = Membership::single_voter(0x5EED, 2, "localhost:2");
    for id in [OWN_ID, 3] {
        let member = RaftMember { address: format!("localhost:{id}"), is_voter: true };
        members.nodes.insert(id, member);
    }
    Arc::new(members)
}

/// Returns entry 1, which holds the membership.
fn first_entry(term: Term) -> Arc<Entry> {
    Arc::new(Entry { index: 1, term, payload: Payload::Membership(members()) })
}

fn put_entry(index: Index, term: Term, key: &str, value: &str) -> Arc<Entry> {
    key_entry(index, term, key.as_bytes(), Some(value.as_bytes()))
}

fn delete_entry(index: Index, term: Term, key: &str) -> Arc<Entry> {
    key_entry(index, term, key.as_bytes(), None)
}

fn key_entry(index: Index, term: Term, key: &[u8], value: Option<&[u8]>) -> Arc<Entry> {
    let version = Version::from_raft(index, 0, term);
    let mut records = Vec::new();
    Record { version, key, value, expiry_ms: None }.encode(&mut records);
    Arc::new(Entry { index, term, payload: Payload::Command(records) })
}

fn flush_all_entry(index: Index, term: Term) -> Arc<Entry> {
    let mut records = Vec::new();
    RaftRecord::FlushAll(Version::from_raft(index, 0, term)).encode(&mut records);
    Arc::new(Entry { index, term, payload: Payload::Command(records) })
}

/// Returns an AppendEntries whose `entries` follow the entry `prev_log`.
fn append_request(
    term: Term,
    prev_log: EntryId,
    leader_commit: Index,
    entries: &[Arc<Entry>],
) -> AppendEntries {
    let entries = entries.to_vec();
    AppendEntries { term, prev_log, leader_commit, read_round: 1, confirmed_read_round: 0, entries }
}

/// The `prev_log` of a request that starts with entry 1.
const LOG_START: EntryId = EntryId { index: 0, term: 0 };

fn last_id(entries: &[Arc<Entry>]) -> EntryId {
    entries.last().map_or(LOG_START, |entry| EntryId::of(entry))
}

fn apply_all(entries: &[Arc<Entry>], store: &KeyValueStore) {
    for record in entries.iter().flat_map(|entry| changes(entry)) {
        record.apply_to(store);
    }
}

fn contents_of(store: &KeyValueStore) -> Contents {
    let mut contents = Contents::new();
    for shard in 0..SHARDS {
        store.for_each_in_shard(shard, |entry| {
            if let Some(value) = entry.value() {
                contents.insert(String::from_utf8_lossy(entry.key()).into(), value.to_vec());
            }
        });
    }
    contents
}

/// Returns what an empty store should contain after `entries`. Does not use the real store.
fn expected_contents(entries: &[Arc<Entry>]) -> Contents {
    let mut contents = Contents::new();
    for record in entries.iter().flat_map(|entry| changes(entry)) {
        match record {
            RaftRecord::FlushAll(_) => contents.clear(),
            RaftRecord::Key(record) => {
                let key = String::from_utf8_lossy(record.key).into_owned();
                match record.value {
                    Some(value) => contents.insert(key, value.to_vec()),
                    None => contents.remove(&key),
                };
            }
        }
    }
    contents
}

/// Appends the WAL record of `entry` to `out`.
fn encode_entry(entry: &Arc<Entry>, out: &mut Vec<u8>) {
    wal_format::encode(&WalRecord::Entry(Arc::clone(entry)), out);
}

/// Wraps encoded records as if they had been read from the first WAL segment.
fn wal_batch(records: Vec<u8>) -> RecordBatch {
    let name = SegmentName { number: 1, kind: SegmentKind::RaftLog };
    RecordBatch { name, offset: 0, records }
}

/// A copy of the files on a disk, by name.
type Files = BTreeMap<String, Vec<u8>>;

fn file_names(disk: &ModelDisk) -> Vec<String> {
    disk.names().expect("the directory can be listed")
}

fn files_of(disk: &ModelDisk) -> Files {
    let mut files = Files::new();
    for name in file_names(disk) {
        let bytes = disk.contents(&name);
        files.insert(name, bytes);
    }
    files
}

fn disk_with(files: &Files) -> ModelDisk {
    let files: Vec<_> =
        files.iter().map(|(name, bytes)| (name.as_str(), bytes.as_slice())).collect();
    ModelDisk::with_files(&files)
}

/// Returns a disk with `files`, on which the file `name` holds `bytes` instead.
fn disk_with_replaced(files: &Files, name: &str, bytes: Vec<u8>) -> ModelDisk {
    let mut files = files.clone();
    files.insert(name.into(), bytes);
    disk_with(&files)
}

/// Returns a disk with all of `files` except `name`.
fn disk_without(files: &Files, name: &str) -> ModelDisk {
    let mut files = files.clone();
    files.remove(name);
    disk_with(&files)
}
