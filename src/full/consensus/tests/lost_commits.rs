//! With `--fsync everysec`, a power loss can remove committed entries from a majority, and the next
//! leader then writes different entries at the same indexes. A node whose store already has the
//! lost changes must not let them hide the new ones.

use std::assert_matches;

use super::clients::{TestClient, assert_fails_with, set_request, start_follower_read};
use super::links::{FOLLOWER_TERM, TestLink, wins_pre_vote};
use super::*;
use crate::base::error::{Code, Refusal};
use crate::base::uneven::uneven_len;
use crate::consensus::state_machine::transfer::{BATCH_BYTES_MAX, StateTransfer};
use crate::peers::anti_entropy::version_list::VersionCache;
use crate::peers::anti_entropy::{bucket_digests, shard_digests};
use crate::raft::SnapshotMeta;
use crate::store::record::decode_all;

#[test]
fn a_transferred_change_from_a_lost_entry_does_not_hide_a_later_write() {
    let node = TestNode::open(&ModelDisk::default(), FsyncPolicy::Everysec).expect("starts");

    // The leader transfers its state as of entry 5. It applies entry 7 in the meantime, so the
    // transfer includes that change too.
    let base = EntryId { index: 5, term: 1 };
    node.append(&append_request(1, base, 0, &[])).expect("replies with a conflict");
    node.receive_transfer(1, &[put_entry(7, 1, "key", "lost")], base).expect("accepted");
    node.compact().expect("the snapshot is written");

    // The other nodes lose entries 6 and 7, and the next leader continues after entry 5.
    let reply = node.append(&append_request(2, base, 6, &[put_entry(6, 2, "key", "new")]));

    let contents = contents_of(node.consensus.applier.store());
    let value = String::from_utf8_lossy(&contents["key"]);
    assert!(reply.is_err() || value == "new", "acknowledged 'new', but serves '{value}'");
}

/// A node is not ready while it misses committed entries. In an idle cluster, the commit index
/// would never return to where it was.
#[test]
fn a_follower_stops_waiting_for_entries_that_the_cluster_has_lost() {
    let node = TestNode::open(&ModelDisk::default(), FsyncPolicy::Everysec).expect("starts");
    let missing = || node.consensus.driver.inspect_replica(|replica| replica.entries_missing());
    let log = [first_entry(1), put_entry(2, 2, "key", "new")];

    // The node hears that entry 9 is committed. Then the other nodes lose entries 2 to 9.
    node.append(&append_request(1, LOG_START, 9, &log[..1])).expect("accepted");

    // A new leader's commit index proves nothing before it has committed an entry of its own.
    node.append(&append_request(2, last_id(&log[..1]), 1, &log[1..])).expect("accepted");
    assert_eq!(missing(), 8);

    node.append(&append_request(2, last_id(&log), 2, &[])).expect("accepted");
    assert_eq!(missing(), 0);
}

/// Returns a node whose snapshot has entries 2 to 4 of term 1, which the other nodes have lost. It
/// has noticed that, and has been restarted since, which makes it forget.
fn restarted_after_divergence() -> TestNode {
    let disk = ModelDisk::default();
    let node = TestNode::open(&disk, FsyncPolicy::Everysec).expect("starts");
    let mut log = vec![first_entry(1)];
    log.extend((2..=4).map(|index| put_entry(index, 1, "key", "lost")));
    node.append(&append_request(1, LOG_START, 4, &log)).expect("accepted");
    node.compact().expect("the snapshot is written");

    let contradiction = EntryId { index: 2, term: FOLLOWER_TERM };
    node.append(&append_request(FOLLOWER_TERM, contradiction, 2, &[])).expect_err("diverged");
    assert!(node.consensus.driver.has_stopped_serving());
    node.consensus.driver.wal().finish().expect("the disk is healthy");

    TestNode::open(&disk, FsyncPolicy::Everysec).expect("starts")
}

/// The node has applied an entry at the read index, but not the leader's. It needs two requests to
/// find that out, and a read round can be confirmed in between.
#[test]
fn a_diverged_node_serves_no_linearizable_read_after_a_restart() {
    const READ_INDEX: Index = 3;
    let node = restarted_after_divergence();
    let beyond_log = EntryId { index: 9, term: FOLLOWER_TERM };
    let heartbeat = append_request(FOLLOWER_TERM, beyond_log, READ_INDEX, &[]);
    node.append(&heartbeat).expect("replies with a conflict");

    let client = start_follower_read(&node);
    let round = TestLink::connect(&node, leader_of(FOLLOWER_TERM)).give_read_index(READ_INDEX);
    let prev_log = EntryId { index: 4, term: FOLLOWER_TERM };
    let retry = AppendEntries { prev_log, confirmed_read_round: round.number, ..heartbeat };
    node.append(&retry).expect_err("diverged");

    assert!(client.is_held_back(), "the store has a value that the cluster has lost");
}

/// The leader would commit the write at an index at which this node has another committed entry.
/// The client would then be told that its write was not stored, and could repeat it.
#[test]
fn a_node_that_diverges_does_not_forward_a_write_that_was_already_queued() {
    let node = TestNode::open(&ModelDisk::default(), FsyncPolicy::Everysec).expect("starts");
    let log = [first_entry(1), put_entry(2, 1, "key", "lost"), put_entry(3, 1, "key", "lost")];
    node.append(&append_request(1, LOG_START, 3, &log)).expect("accepted");
    let client = TestClient::spawn(&node, |consensus| {
        consensus.new_batch().write(&set_request(b"k")).map(drop)
    });
    wait_for("the write", || node.consensus.forwarder.queue().has_requests().then_some(()));

    let contradiction = EntryId { index: 2, term: FOLLOWER_TERM };
    node.append(&append_request(FOLLOWER_TERM, contradiction, 2, &[])).expect_err("diverged");

    assert_eq!(TestLink::connect(&node, leader_of(FOLLOWER_TERM)).try_receive(), None);
    node.consensus.driver.stop(Instant::now() + TEST_TIMEOUT).expect("the node has no threads");
    assert_fails_with(client.wait_for_result(), "not stored");
}

/// The node has not noticed its divergence yet, so it forwards a write. The leader commits that at
/// an index at which this node has committed a lost entry. Seeing a later term changes nothing,
/// because the next leader has the write too.
#[test]
fn a_diverged_node_does_not_deny_a_write_that_it_has_forwarded() {
    for current_term in [FOLLOWER_TERM, FOLLOWER_TERM + 1] {
        let node = TestNode::open(&ModelDisk::default(), FsyncPolicy::Everysec).expect("starts");
        let log = [first_entry(1), put_entry(2, 1, "key", "lost"), put_entry(3, 1, "key", "lost")];
        node.append(&append_request(1, LOG_START, 3, &log)).expect("accepted");
        let heartbeat = |term| append_request(term, EntryId { index: 9, term }, 0, &[]);
        node.append(&heartbeat(FOLLOWER_TERM)).expect("replies with a conflict");

        let client = TestClient::spawn(&node, |consensus| {
            let mut batch = consensus.new_batch();
            batch.write(&set_request(b"k"))?;
            batch.finish()
        });
        let mut link = TestLink::connect(&node, leader_of(FOLLOWER_TERM));
        assert_matches!(link.receive(), PeerRequest::Forward { .. });
        node.append(&heartbeat(current_term)).expect("replies with a conflict");
        link.report_appended(3);

        assert_fails_with(client.wait_for_result(), "outcome unknown");
    }
}

/// Once the others have committed anything new, a majority has an entry of a later term.
#[test]
fn a_diverged_node_campaigns_after_a_restart_and_loses() {
    let candidate = restarted_after_divergence();
    let log = [first_entry(1), put_entry(2, FOLLOWER_TERM, "key", "new")];

    assert!(!wins_pre_vote(&candidate, &log));
}

/// Returns the follower's reply to one request of a state transfer.
fn follower_reply(store: &KeyValueStore, request: &PeerRequest) -> PeerReply {
    match request {
        PeerRequest::ShardDigests => PeerReply::Bytes(shard_digests(store)),
        PeerRequest::BucketDigests(shard) => PeerReply::Bytes(bucket_digests(store, *shard)),
        PeerRequest::Versions(range) => {
            PeerReply::Versions(VersionCache::default().reply(store, range, range.bytes_max()))
        }
        PeerRequest::Merge(records) => {
            for record in decode_all(records) {
                store.apply_record(&record.expect("valid record"));
            }
            PeerReply::Merged { merged: 0, missing_values: Vec::new() }
        }
        _ => PeerReply::Installed,
    }
}

/// Runs a whole state transfer from `leader` to `follower`. Returns how many batches were full.
///
/// The link is so slow that the first batch shrinks the limit of the later ones to its minimum.
fn run_transfer(leader: &KeyValueStore, follower: &KeyValueStore) -> usize {
    const ROUND_TRIP_MS: u64 = 100_000;

    let snapshot = SnapshotMeta { base: EntryId { index: 9, term: 2 }, members: members() };
    let mut now_ms = 0;

    let mut transfer = StateTransfer::default();
    let mut full_batches = 0;
    loop {
        let requests = transfer.next_requests(snapshot.clone(), leader, now_ms);
        if matches!(&requests[..], [PeerRequest::Merge(batch)] if batch.len() >= BATCH_BYTES_MAX) {
            full_batches += 1;
        }
        let replies: Vec<PeerReply> =
            requests.iter().map(|request| follower_reply(follower, request)).collect();

        now_ms += ROUND_TRIP_MS;
        transfer.handle_replies(&requests, &replies, leader, now_ms).expect("valid replies");
        if !transfer.is_active() {
            return full_batches;
        }
    }
}

fn store_with(entries: &[Arc<Entry>]) -> KeyValueStore {
    let store = KeyValueStore::new();
    apply_all(entries, &store);
    store
}

#[test]
fn a_transfer_removes_every_value_from_lost_entries() {
    // The majority lost the entries after 5 of term 1, and wrote others in term 2.
    let shared_entry = put_entry(3, 1, "older", "right");
    let leader = store_with(&[
        Arc::clone(&shared_entry),
        put_entry(4, 1, "kept", "right"),
        put_entry(6, 2, "newer", "right"),
        put_entry(8, 2, "last", "right"),
    ]);

    let follower = store_with(&[
        Arc::clone(&shared_entry),
        put_entry(6, 1, "kept", "lost"),
        put_entry(7, 1, "newer", "lost"),
        put_entry(7, 1, "last", "lost"),
        put_entry(7, 1, "surplus", "lost"),
    ]);

    run_transfer(&leader, &follower);

    assert_eq!(contents_of(&follower), contents_of(&leader));
}

/// A value that arrived before the delete of its key would be ignored, and then be missing.
#[test]
fn a_transfer_replaces_more_lost_values_than_one_batch_can_delete() {
    // A key of this length does not fit into the smallest batch.
    const MEAN_KEY_BYTES: usize = 21_000;
    const KEY_COUNT: usize = BATCH_BYTES_MAX / MEAN_KEY_BYTES + 7;

    let leader = KeyValueStore::new();
    let follower = KeyValueStore::new();
    for number in 0..KEY_COUNT {
        let key = format!("{}{number}", "k".repeat(uneven_len(number, MEAN_KEY_BYTES)));
        apply_all(&[put_entry(4, 1, &key, "right")], &leader);
        apply_all(&[put_entry(6, 1, &key, "lost")], &follower);
    }

    let full_batches = run_transfer(&leader, &follower);

    assert!(contents_of(&follower) == contents_of(&leader), "the stores differ");
    assert_eq!(full_batches, 1, "only the first batch of deletes has the full size");
}

#[test]
fn a_transfer_whose_last_step_is_refused_is_not_complete() {
    let leader = KeyValueStore::new();
    let install = [install_request(EntryId { index: 9, term: 2 })];
    let refusal = [PeerReply::Error(Refusal::new(Code::General, "read-only"))];

    let result = StateTransfer::default().handle_replies(&install, &refusal, &leader, 0);

    assert_fails_with(result.map(drop), "read-only");
}
