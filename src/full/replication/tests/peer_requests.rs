//! What a node's reply to a peer promises. The simulation assumes these rules, because it has no
//! log, and dispatches the requests itself.

use std::sync::Arc;

use super::durable_node::{DurableNode, PEER};
use super::{START_MS, TestNode, durable_hello_from};
use crate::base::types::timestamp_from_millis;
use crate::config::FsyncPolicy;
use crate::durability::tests::disk_model::Faults;
use crate::peers::anti_entropy::version_list::BucketCursor;
use crate::peers::handshake::accept_hello;
use crate::peers::link::inbound::tests::NoSocket;
use crate::peers::messages::requests::{PeerReply, PeerRequest};
use crate::replication::changes::ChangeOffset;
use crate::store::digest::{bucket_of, key_hash, shard_of};
use crate::store::expiry_update::{VALUE_BYTES_MIN, log_record};
use crate::store::record::{Entry, Record};
use crate::store::version::Version;

pub(super) const POLL: PeerRequest = PeerRequest::Stable { has_tombstones: true, gc_horizon: 0 };

const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

/// Returns a record that the peer has written at the given wall-clock time.
pub(super) fn record<'a>(key: &'a str, value: Option<&'a [u8]>, wall_ms: u64) -> Record<'a> {
    let version = Version { time: timestamp_from_millis(wall_ms), origin: PEER };
    Record { version, key: key.as_bytes(), value, expiry_ms: None }
}

pub(super) fn batch(records: &[Record]) -> PeerRequest {
    let mut bytes = Vec::new();
    for record in records {
        record.encode(&mut bytes);
    }
    PeerRequest::Merge(bytes)
}

/// Returns one anti-entropy query of each kind, whose reply covers `key`.
pub(super) fn queries_that_show(key: &str) -> [PeerRequest; 3] {
    let hash = key_hash(key.as_bytes());
    let shard = shard_of(hash);
    let cursor = BucketCursor { shard, bucket: bucket_of(hash), after: None };
    [PeerRequest::ShardDigests, PeerRequest::BucketDigests(shard), PeerRequest::Versions(cursor)]
}

fn batch_with_value(key: &str) -> PeerRequest {
    batch(&[record(key, Some(b"v"), START_MS)])
}

/// The peer counts the acknowledgement for `WAIT`.
#[test]
fn a_batch_is_acknowledged_only_once_it_is_durable() {
    let node = DurableNode::new(FsyncPolicy::Always);

    node.serve_peer(&mut node.connect_peer(), batch_with_value("k")).unwrap();

    assert!(node.is_on_disk("k"));
}

/// The batch adds nothing to the log. But the peer takes the reply to mean that this node has its
/// record or a newer one.
#[test]
fn a_batch_that_loses_is_acknowledged_only_once_the_winner_is_durable() {
    let node = DurableNode::new(FsyncPolicy::Always);
    node.execute_without_commit("SET k newer");

    node.serve_peer(&mut node.connect_peer(), batch_with_value("k")).unwrap();

    assert!(node.is_on_disk("k"));
}

#[test]
fn a_watermark_is_reported_only_after_an_fsync_whatever_the_policy() {
    let node = DurableNode::new(FsyncPolicy::Never);
    let session = &mut node.connect_peer();
    node.serve_peer(session, batch_with_value("k")).unwrap();
    assert!(!node.is_on_disk("k"), "the batch alone must not cause an fsync");

    node.serve_peer(session, POLL).unwrap();

    assert!(node.is_on_disk("k"));
}

/// The peer would drop its tombstone because of the report. A power loss could then take this
/// node's copy too, and leave the deleted value in its log.
#[test]
fn a_watermark_is_not_reported_if_the_log_fails_during_the_poll() {
    for is_own_fsync in [true, false] {
        let node = DurableNode::new(FsyncPolicy::Never);
        let session = &mut node.connect_peer();
        node.serve_peer(session, batch_with_value("k")).unwrap();
        node.serve_peer(session, POLL).unwrap();
        node.serve_peer(session, batch(&[record("k", None, START_MS + 1)])).unwrap();

        node.disk.set_faults(Faults { fsync_fails: true, ..Faults::default() });
        if !is_own_fsync {
            // Another thread finds the fault, after the poll has checked that the log is writable.
            let log = Arc::clone(&node.log);
            node.replication.interrupt_next_uptime_read(move || assert!(log.fsync().is_err()));
        }
        let reply = node.serve_peer(session, POLL);

        assert!(reply.is_err(), "the delete is not on disk, but the peer got {reply:?}");
        assert!(node.log.is_read_only());
    }
}

/// The peer takes a report to mean that the batches before its poll have been merged. But a
/// connection that has been replaced refuses them.
#[test]
fn a_poll_on_an_old_connection_gets_no_report() {
    let node = DurableNode::new(FsyncPolicy::Never);
    let old = &mut node.connect_peer();
    let new = &mut node.connect_peer();

    node.serve_peer(old, POLL).expect_err("the connection is fenced");

    node.serve_peer(new, POLL).expect("the new connection gets a report");
}

/// After a restart, the saved watermark and members are all that is left of the report.
#[test]
fn a_watermark_is_not_reported_while_the_membership_cannot_be_saved() {
    let node = TestNode::on_full_disk();
    node.receive_hello(&durable_hello_from(PEER));

    let has_tombstones = true;
    let report = node.manager.handle_stability_request(PEER, has_tombstones, 0);

    assert!(report.is_err(), "{report:?}");
}

/// The peer does not send a record that it has seen here, so a power loss would leave a gap.
#[test]
fn anti_entropy_shows_a_record_only_after_an_fsync_whatever_the_policy() {
    for query in queries_that_show("k") {
        let node = DurableNode::new(FsyncPolicy::Never);
        let session = &mut node.connect_peer();
        node.serve_peer(session, batch_with_value("k")).unwrap();

        node.serve_peer(session, query.clone()).unwrap();

        assert!(node.is_on_disk("k"), "{query:?} is answered before the fsync");
    }
}

/// Closing the socket is not enough: the connection's thread may have read the batch already.
#[test]
fn a_batch_from_an_old_connection_is_not_merged() {
    let node = DurableNode::new(FsyncPolicy::Never);
    let old = &mut node.connect_peer();
    let new = &mut node.connect_peer();

    let reply = node.serve_peer(old, batch_with_value("k"));
    assert!(reply.is_err() && !node.has_value("k"), "the old connection got {reply:?}");

    node.serve_peer(new, batch_with_value("k")).unwrap();
    assert!(node.has_value("k"));
}

#[test]
fn a_received_record_is_not_queued_for_the_links() {
    let node = DurableNode::new(FsyncPolicy::Never);

    node.serve_peer(&mut node.connect_peer(), batch_with_value("k")).unwrap();

    assert_eq!(node.replication.manager.cluster.changes().end_offset(), ChangeOffset(0));
}

#[test]
fn a_record_from_the_far_future_is_refused_and_does_not_move_the_clock() {
    let node = DurableNode::new(FsyncPolicy::Never);
    let future = record("k", Some(b"v"), START_MS + DAY_MS);

    let reply = node.serve_peer(&mut node.connect_peer(), batch(&[future]));

    assert!(reply.is_err(), "{reply:?}");
    assert!(!node.has_value("k"));
    assert!(node.replication.manager.skew_guard.clock().latest() < future.version.time);
}

/// A client that has read the record may write any key next, and must get a later version.
#[test]
fn a_merged_record_moves_the_clock() {
    let node = DurableNode::new(FsyncPolicy::Never);
    let ahead = record("k", Some(b"v"), START_MS + 500);

    node.serve_peer(&mut node.connect_peer(), batch(&[ahead])).unwrap();

    assert!(node.replication.manager.skew_guard.clock().latest() >= ahead.version.time);
}

#[test]
fn an_expiry_update_without_its_value_is_reported_and_not_counted() {
    let node = DurableNode::new(FsyncPolicy::Never);
    let entry = Entry::new(&record("k", Some(&[b'v'; VALUE_BYTES_MIN]), START_MS));
    let is_expiry_update = true;
    let update = PeerRequest::Merge(log_record(&entry, is_expiry_update).to_vec());

    let reply = node.serve_peer(&mut node.connect_peer(), update).unwrap();

    let expected = PeerReply::Merged { merged: 0, missing_values: vec![b"k".to_vec()] };
    assert_eq!(reply, expected.encode());
}

#[test]
fn a_full_disk_acknowledges_no_batch_whose_values_it_has_left_out() {
    let node = DurableNode::new(FsyncPolicy::Always);
    let session = &mut node.connect_peer();
    node.disk.set_faults(Faults { free_bytes: Some(0), ..Faults::default() });
    node.serve_client("SET filler v").expect_err("the disk is full");

    let reply = node.serve_peer(session, batch_with_value("k"));

    assert!(reply.is_err(), "{reply:?}");
    assert!(!node.has_value("k"));
}

/// A link also repeats its HELLO before a round, and after one that has left out the values.
#[test]
fn only_a_hello_that_says_so_ends_a_bootstrap() {
    let node = DurableNode::new(FsyncPolicy::Always);
    let manager = &node.replication.manager;
    let socket = Arc::new(NoSocket);
    let mut connection = None;
    let mut shake_hands = |ends_sync| {
        let mut hello = durable_hello_from(PEER);
        hello.ends_sync = ends_sync;
        accept_hello(manager.clone(), &hello, Some(socket.clone()), &mut connection).unwrap();
    };

    shake_hands(false);
    shake_hands(false);
    assert!(manager.readiness.needs_bootstrap());

    shake_hands(true);
    assert!(!manager.readiness.needs_bootstrap());
}

/// The peer has dropped tombstones with an agreement of which this directory knows nothing.
#[test]
fn a_node_that_finds_itself_a_stale_copy_accepts_no_writes() {
    let node = DurableNode::new(FsyncPolicy::Never);
    let session = &mut node.connect_peer();
    let gc_horizon = node.replication.manager.tombstones.reported_watermark() + 1;
    let poll = PeerRequest::Stable { has_tombstones: false, gc_horizon };

    node.serve_peer(session, poll).expect_err("the directory is a stale copy");

    for command in ["SET k v", "MSET a 1 b 1", "MULTI SET a 1; SET b 1"] {
        let error = node.serve_client(command).expect_err(command);
        assert!(error.to_string().contains("old copy"), "{command}: {error}");
    }
}
