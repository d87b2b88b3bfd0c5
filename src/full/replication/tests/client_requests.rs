//! What a node's reply to a client promises, and what a client's write leaves for the peers.

use std::thread;
use std::time::Duration;

use super::durable_node::{DurableNode, PEER};
use super::{START, START_MS, TestNode, durable_hello_from};
use crate::base::random::Random;
use crate::base::types::Timestamp;
use crate::base::types::timestamp_from_millis;
use crate::command::operation::atomic::ATOMIC_BYTES_MAX;
use crate::command::operation::{Action, Expiry, Mutation, Operation, ResultKind};
use crate::config::{Configuration, FsyncPolicy};
use crate::durability::tests::disk_model::Faults;
use crate::node::transaction::{ClientRequest, Watched};
use crate::node::{ConnectionState, Node};
use crate::peers::anti_entropy::{bucket_digests, shard_digests};
use crate::peers::link::protocol::{LinkProtocol, ProtocolStep};
use crate::peers::messages::hello::Hello;
use crate::peers::messages::requests::{PeerReply, PeerRequest};
use crate::protocol::script::ScriptWrite;
use crate::replication::EventualLinkProtocol;
use crate::replication::changes::ChangeOffset;
use crate::store::KeyValueStore;
use crate::store::digest::{key_hash, shard_of};
use crate::store::record::Record;
use crate::store::tests::make_keys_in_one_bucket;
use crate::store::version::Version;

/// These take the three paths of a write: one key, overwrites of several, and a write set.
#[test]
fn a_write_is_acknowledged_only_once_it_is_durable() {
    for command in ["SET k v", "MSET k v other v", "MSETNX k v other v"] {
        let node = DurableNode::new(FsyncPolicy::Always);

        node.serve_client(command).unwrap();

        assert!(node.is_on_disk("k"), "{command} is acknowledged too early");
    }
}

/// A write that changes nothing reveals the old value too.
#[test]
fn a_reply_waits_for_the_uncommitted_write_that_it_reveals() {
    for command in ["GET k", "EXISTS k other", "SET k w NX", "MSETNX k w other w"] {
        let node = DurableNode::new(FsyncPolicy::Always);
        node.execute_without_commit("SET k v");

        node.serve_client(command).unwrap();

        assert!(node.is_on_disk("k"), "{command} has revealed a value that may be lost");
    }
}

/// Suppose that every run of a script reads one setting. Its other readers must not have to wait
/// for the fsyncs of those runs.
#[test]
fn a_read_does_not_wait_for_a_transaction_that_has_only_watched_its_key() {
    let node = DurableNode::new(FsyncPolicy::Always);
    let state = &mut ConnectionState::default();
    let mut watched = Watched::default();
    node.node.watch([b"setting".as_slice()].into_iter(), &mut watched, state).unwrap();
    let put = Mutation::Key(Operation::put(b"k", b"v"));
    node.node.execute_watched(&watched, &[put], state).unwrap();

    node.serve_client("GET setting").unwrap();
    assert!(!node.is_on_disk("k"));

    node.serve_client("GET k").unwrap();
    assert!(node.is_on_disk("k"));
}

/// A transaction that only overwrites keys needs no write set. One more step, a read, makes it use
/// one, and must change nothing else.
#[test]
fn a_transaction_has_the_same_effect_with_and_without_a_write_set() {
    const KEYS: [&[u8]; 3] = [b"a", b"b", b"c"];
    const EXPIRIES: [Expiry; 3] = [Expiry::Never, Expiry::At(1), Expiry::At(9_000_000_000_000)];

    let direct = DurableNode::new(FsyncPolicy::Never);
    let deferred = DurableNode::new(FsyncPolicy::Never);
    direct.replication.manager.tombstones.start_keeping();
    deferred.replication.manager.tombstones.start_keeping();
    let state = &mut ConnectionState::default();
    let deferred_state = &mut ConnectionState::default();
    let watched = &Watched::default();
    let mut random = Random(1);

    for round in 0..300 {
        let value = round.to_string();
        let mut steps = Vec::new();
        for _ in 0..=random.below(4) {
            let key = KEYS[random.below(3) as usize];
            let set = Operation::set(key, value.as_bytes(), EXPIRIES[random.below(3) as usize]);
            steps.push(Mutation::Key(if random.one_in(3) { Operation::delete(key) } else { set }));
        }

        let results = direct.node.execute_watched(watched, &steps, state).unwrap().unwrap();
        steps.push(Mutation::Key(Operation::read(b"a", ResultKind::Flag)));
        let expected = deferred.node.execute_watched(watched, &steps, deferred_state);

        assert_eq!(results, expected.unwrap().unwrap()[..results.len()], "{steps:?}");
        for key in KEYS {
            let record = unversioned_record(&direct.node.store, key);
            assert_eq!(record, unversioned_record(&deferred.node.store, key), "{steps:?}");
        }
    }
}

/// Returns the key's value or tombstone, with the default version in place of its own.
fn unversioned_record(store: &KeyValueStore, key: &[u8]) -> Option<Vec<u8>> {
    let mut encoded = Vec::new();
    store.with_entry(key, |entry| {
        Record { version: Version::default(), ..entry?.record() }.encode(&mut encoded);
        Some(encoded)
    })
}

/// Without a write set, each step has its own record, and recovery must end with the last one.
#[test]
fn a_key_that_a_transaction_deletes_and_sets_again_survives_a_crash() {
    let node = DurableNode::new(FsyncPolicy::Always);

    node.serve_client("MULTI SET k 1; DEL k; SET k 2").unwrap();

    assert!(node.is_on_disk("k"));
}

/// `GETDEL` deletes whatever its key holds, but unlike `DEL`, it can still fail halfway.
#[test]
fn a_transaction_whose_results_are_too_large_deletes_nothing() {
    const KEYS: [&[u8]; 2] = [b"a", b"b"];

    let node = Node::new(Configuration::default());
    node.serving.open();
    let state = &mut ConnectionState::default();
    let value = vec![0; ATOMIC_BYTES_MAX / 2 + 1];
    for key in KEYS {
        node.execute(&Operation::put(key, &value), state).unwrap();
    }

    let action = Action::Delete { only: None, answer: ResultKind::OldValue };
    let steps = KEYS.map(|key| Mutation::Key(Operation { key, action }));
    let outcome = node.execute_watched(&Watched::default(), &steps, state);

    assert!(outcome.is_err_and(|error| error.to_string().contains("too large")));
    assert!(KEYS.iter().all(|key| node.store.value(key).is_some()));
}

#[test]
fn a_key_whose_fsync_has_failed_is_not_served() {
    let node = DurableNode::new(FsyncPolicy::Always);
    node.serve_client("SET durable v").unwrap();
    node.disk.set_faults(Faults { fsync_fails: true, ..Faults::default() });

    node.serve_client("SET k v").expect_err("the fsync fails");

    node.serve_client("GET k").expect_err("a restart may undo the write");
    node.serve_client("GET durable").expect("this key is not in doubt");
}

/// An abort would tell the client that the key has changed, although a restart may undo that.
#[test]
fn a_transaction_without_writes_fails_only_if_a_watched_key_is_in_doubt() {
    let node = DurableNode::new(FsyncPolicy::Always);
    node.serve_client("MSET k old durable old").unwrap();
    let state = &mut ConnectionState::default();
    let mut in_doubt = Watched::default();
    let mut durable = Watched::default();
    node.node.watch([b"k".as_slice()].into_iter(), &mut in_doubt, state).unwrap();
    node.node.watch([b"durable".as_slice()].into_iter(), &mut durable, state).unwrap();
    node.node.commit(state).unwrap();

    // After any other disk error, the node would refuse every transaction.
    node.disk.set_faults(Faults { free_bytes: Some(0), ..Faults::default() });
    node.serve_client("SET k new").expect_err("the disk is full");

    node.node.execute_watched(&in_doubt, &[], state).expect_err("a restart may undo the write");

    let results = node.node.execute_watched(&durable, &[], state).expect("not in doubt");
    assert_eq!(results, Some(Vec::new()));
    node.node.commit(state).expect("the reply depends on no failed write");
}

#[test]
fn a_read_fails_if_the_write_that_it_has_seen_cannot_be_committed() {
    let node = DurableNode::new(FsyncPolicy::Always);
    node.execute_without_commit("SET k v");
    node.disk.set_faults(Faults { fsync_fails: true, ..Faults::default() });

    node.serve_client("GET k").expect_err("a restart may undo the write");
}

#[test]
fn a_node_with_members_refuses_a_read_modify_write() {
    let node = DurableNode::new(FsyncPolicy::Never);
    let _session = node.connect_peer();

    for command in ["INCR k", "MSETNX k v other v"] {
        let error = node.serve_client(command).expect_err(command);
        assert!(error.to_string().contains("--raft"), "{command}: {error}");
    }
}

#[test]
fn a_transaction_is_aborted_if_a_watched_key_has_changed() {
    let node = DurableNode::new(FsyncPolicy::Never);
    let state = &mut ConnectionState::default();
    let mut watched = Watched::default();
    node.node.watch([b"k".as_slice()].into_iter(), &mut watched, state).unwrap();
    node.serve_client("SET k v").unwrap();

    let put = Mutation::Key(Operation::put(b"other", b"v"));
    let results = node.node.execute_watched(&watched, &[put], state).unwrap();

    assert_eq!(results, None);
    assert!(!node.has_value("other"));
}

/// A script reads its keys one by one, so even one that writes nothing may have seen a mixed state.
#[test]
fn a_script_is_aborted_if_any_key_that_it_has_read_has_changed() {
    const KEYS: [&str; 3] = ["a", "b", "c"];

    let delete_a =
        [ScriptWrite { key: b"a".into(), value: None, expiry_ms: None, keeps_value: false }];

    for writes in [&delete_a[..], &[]] {
        for changed_key in KEYS {
            let node = DurableNode::new(FsyncPolicy::Never);
            let state = &mut ConnectionState::default();
            let mut watched = Watched::new(ClientRequest::Script);
            for key in KEYS {
                node.node.watch_and_get(key.as_bytes(), &mut watched, state).unwrap();
            }

            node.serve_client(&format!("SET {changed_key} v")).unwrap();

            let results = node.node.execute_script_writes(&watched, writes, state).unwrap();
            assert_eq!(results, None, "{changed_key} has changed, with {} writes", writes.len());
        }
    }
}

/// A snapshot that starts in between would miss the write, and delete the log that has it.
#[test]
fn a_write_is_logged_while_its_shard_is_locked() {
    let node = TestNode::in_memory();
    let mut was_locked = false;

    let append = |_: &_| {
        was_locked = node.manager.store.is_locked(b"k");
        0
    };
    node.manager.writer.write(&Operation::put(b"k", b"v"), START, append).unwrap();

    assert!(was_locked);
}

/// A peer may have a value that has not arrived here yet.
#[test]
fn a_delete_of_a_missing_key_leaves_a_tombstone_for_the_peers() {
    let (node, _connection) = TestNode::joined_by_node_3();

    node.manager.writer.write(&Operation::delete(b"k"), START, |_| 0).unwrap();

    assert_eq!(node.manager.store.size().tombstones, 1);
    assert_eq!(node.manager.cluster.changes().end_offset(), ChangeOffset(1));
}

/// A member that was offline may have an older value that never expires.
#[test]
fn an_expired_value_leaves_a_tombstone_on_a_node_with_members() {
    // Long enough for the node to stop waiting for a second opinion on its clock.
    const LIFETIME_MS: u64 = 100_000;

    let node = TestNode::on_disk(|_| Ok(()));
    let _connection = node.accept_connection(&durable_hello_from(PEER));
    let set = Operation::set(b"k", b"v", Expiry::At((START_MS + LIFETIME_MS) as i64));
    node.manager.writer.write(&set, START, |_| 0).unwrap();
    node.tick_after(LIFETIME_MS);

    assert_eq!(node.manager.writer.expire(shard_of(key_hash(b"k"))), 1);

    assert_eq!(node.manager.store.size().tombstones, 1);
}

/// Expiry lists a shard's expired keys, and then removes them one by one.
#[test]
fn expiry_spares_the_keys_that_a_client_sets_again_meanwhile() {
    const LIFETIME_MS: u64 = 100_000;

    let node = TestNode::in_memory();
    let writer = &node.manager.writer;
    let keys = make_keys_in_one_bucket(RACING_KEYS, 0);
    for key in &keys {
        let set = Operation::set(key, b"old", Expiry::At((START_MS + LIFETIME_MS) as i64));
        writer.write(&set, START, |_| 0).unwrap();
    }
    node.tick_after(LIFETIME_MS);

    set_keys_during_job(&node, &keys, || writer.expire(shard_of(key_hash(&keys[0]))));
}

/// A sweep is safe because it finds and removes a shard's tombstones under one lock. This test
/// fails if it lists them first, as expiry does, and then removes them without looking again.
#[test]
fn tombstone_collection_spares_the_keys_that_a_client_sets_again_meanwhile() {
    let (node, _connection) = TestNode::joined_by_node_3();
    let keys = make_keys_in_one_bucket(RACING_KEYS, 0);
    for key in &keys {
        node.manager.writer.write(&Operation::delete(key), START, |_| 0).unwrap();
    }

    set_keys_during_job(&node, &keys, || {
        node.manager.store.drop_tombstones(Timestamp::MAX, |_| true)
    });
}

/// A client can overtake a job that removes this many keys one by one.
const RACING_KEYS: usize = 4_000;

/// Runs a `job` that removes all of `keys`, and returns their number. As soon as any is gone, a
/// client sets them all again. Checks that none of those writes is lost.
fn set_keys_during_job(node: &TestNode, keys: &[Vec<u8>], job: impl FnOnce() -> usize + Send) {
    let store = &node.manager.store;
    let size_before = store.size();

    thread::scope(|scope| {
        let job = scope.spawn(job);
        while store.size() == size_before && !job.is_finished() {
            thread::yield_now();
        }

        for key in keys {
            node.manager.writer.write(&Operation::put(key, b"new"), START, |_| 0).unwrap();
        }
        assert!(job.join().unwrap() > 0, "the job has removed nothing");
    });

    assert_eq!(store.size().keys, keys.len());
}

/// The stored record comes from a clock that is ahead, and this node's clock has not seen it.
#[test]
fn a_write_gets_a_higher_version_than_the_record_that_it_replaces() {
    let node = TestNode::in_memory();
    let version = Version { time: timestamp_from_millis(START_MS + 1_000), origin: PEER };
    node.manager.store.merge(&Record { version, key: b"k", value: None, expiry_ms: None }, |_| 0);

    let written = node.manager.writer.write(&Operation::put(b"k", b"v"), START, |_| 0).unwrap();

    assert!(written.version > Some(version));
}

/// The clock of the restarted node is years behind the one that stamped the write.
#[test]
fn the_clock_of_a_restarted_node_is_past_its_recovered_writes() {
    let node = DurableNode::new(FsyncPolicy::Always);
    node.serve_client("SET k v").unwrap();
    let version = node.node.store.version(b"k").unwrap();

    let restarted = DurableNode::start(node.disk.clone(), FsyncPolicy::Always);

    assert!(restarted.replication.manager.skew_guard.clock().latest() >= version.time);
}

/// Otherwise this node could restart without the `MSET`, and get half of it back from the peer.
#[test]
fn a_link_sends_no_part_of_an_atomic_write_before_it_is_on_disk() {
    for command in ["MSET a 1 b 1", "MULTI SET a 1; SET b 1", "MULTI SET a 1; GET a; SET b 1"] {
        let node = DurableNode::new(FsyncPolicy::Everysec);
        let _session = node.connect_peer();
        let mut protocol = node.replication.protocol_for(PEER);
        node.serve_client(command).unwrap();
        assert!(!node.is_on_disk("a"), "the commit alone must not cause an fsync");

        let high_watermark = node.replication.manager.skew_guard.clock().latest();
        protocol.on_handshake(0, &Hello { high_watermark, ..durable_hello_from(PEER) });
        run_until_first_batch(&mut protocol);

        assert!(node.is_on_disk("a") && node.is_on_disk("b"), "{command}");
    }
}

#[test]
fn a_peer_counts_for_wait_only_once_it_has_acknowledged_the_last_write() {
    let (node, _connection) = TestNode::joined_by_node_3();
    let manager = &node.manager;
    let link = node.link_to(PEER);
    let acknowledge_all =
        || link.edit_status(|status| status.acked = Some(manager.cluster.changes().end()));
    let count_peers =
        || manager.cluster.links_acked_up_to(manager.cluster.changes().end_offset()).len();
    acknowledge_all();

    manager.writer.write(&Operation::put(b"k", b"v"), START, |_| 0).unwrap();
    assert_eq!(count_peers(), 0);

    acknowledge_all();
    assert_eq!(count_peers(), 1);
}

#[test]
fn each_wait_of_a_connection_covers_the_writes_since_its_last_one() {
    let node = DurableNode::new(FsyncPolicy::Never);
    let _session = node.connect_peer();
    let changes = node.replication.manager.cluster.changes();
    let state = &mut ConnectionState::default();

    for _ in 0..2 {
        node.node.execute(&Operation::put(b"k", b"v"), state).unwrap();
        assert_eq!(node.node.wait_for_peers(state, 1, Duration::ZERO), 0);

        node.replication.link_to(PEER).edit_status(|status| status.acked = Some(changes.end()));
        assert_eq!(node.node.wait_for_peers(state, 1, Duration::ZERO), 1);
        node.node.commit(state).unwrap();
    }
}

/// The node is new, and its peer has not sent its data yet.
#[test]
fn a_node_that_is_catching_up_reports_no_key_as_missing() {
    let node = DurableNode::new(FsyncPolicy::Never);
    let _session = node.connect_peer();

    for command in ["GET k", "EXISTS k other", "DEL k", "FLUSHALL"] {
        let error = node.serve_client(command).expect_err(command);
        assert!(error.to_string().contains("catching up"), "{command}: {error}");
    }
}

/// Answers a link's requests as an empty peer would, until the link sends a batch.
fn run_until_first_batch(protocol: &mut EventualLinkProtocol) {
    loop {
        let ProtocolStep::Send(requests) = protocol.choose_step(0).unwrap() else {
            panic!("the link sends no batch");
        };
        let reply = match requests[0] {
            PeerRequest::Merge(_) => return,
            PeerRequest::Stable { .. } => PeerReply::Stable(Default::default()),
            PeerRequest::ShardDigests => PeerReply::Bytes(shard_digests(&KeyValueStore::new())),
            _ => PeerReply::Bytes(bucket_digests(&KeyValueStore::new(), 0)),
        };
        protocol.handle_replies(0, &requests, vec![reply; requests.len()]).unwrap();
    }
}

/// A peer may have a newer value that has not arrived yet, and a new tombstone would beat that.
#[test]
fn a_transaction_that_finds_an_expired_value_writes_only_if_it_was_told_to() {
    let node = DurableNode::new(FsyncPolicy::Never);
    node.replication.manager.tombstones.start_keeping();
    let version = Version::from_timestamp(START, 7);
    let expired = Record { version, key: b"k", value: Some(b"old"), expiry_ms: Some(START_MS) };
    node.node.store.merge(&expired, |_| 0);

    for command in ["GET k", "MGET k other", "EXISTS k", "TTL k", "EXPIRE k 9", "PERSIST k"] {
        node.serve_client(&format!("MULTI {command}; SET other v")).unwrap();
        assert_eq!(node.node.store.version(b"k"), Some(version), "{command}");
    }

    node.serve_client("MULTI GET k; DEL k").unwrap();
    assert!(node.node.store.version(b"k") > Some(version));
}
