//! What a full disk or an unwritable directory does to saving the membership, and to the replies
//! that peers get.

use std::io::{self, ErrorKind};
use std::sync::Arc;

use super::durable_node::{DurableNode, PEER};
use super::peer_requests::{POLL, batch, queries_that_show, record};
use super::rescue::fill_disk;
use super::{START_MS, durable_hello_from};
use crate::base::error::Code;
use crate::config::FsyncPolicy;
use crate::durability::Durability;
use crate::durability::compaction::snapshot::compact;
use crate::durability::tests::configuration;
use crate::durability::tests::disk_model::{Faults, ModelDisk};
use crate::peers::messages::requests::PeerRequest;
use crate::replication::SavedMembership;
use crate::replication::member_storage::membership_storage;
use crate::store::KeyValueStore;

pub(super) fn no_space() -> Faults {
    Faults { free_bytes: Some(0), ..Faults::default() }
}

fn join(node: &DurableNode) {
    node.replication.receive_hello(&durable_hello_from(PEER + 1));
}

fn forget(node: &DurableNode) {
    let result = node.replication.manager.forget(&format!("{:016x}", PEER + 1));
    assert_eq!(result.expect_err("the ban is not saved").refusal().code, Code::OutcomeUnknown);
}

#[test]
fn a_change_of_members_that_does_not_fit_has_the_effect_of_a_full_log() {
    for change_members in [join, forget] {
        let node = DurableNode::new(FsyncPolicy::Everysec);
        drop(node.connect_peer());
        node.serve_client("SET kept v").unwrap();
        let old_node_file = node.disk.contents("node");

        node.disk.set_faults(no_space());
        change_members(&node);

        let reasons = format!("{:?}", node.node.reasons_not_ready(&[]));
        assert!(reasons.contains("in the data directory"), "{reasons}");
        node.serve_client("SET new v").expect_err("the node is read-only");
        node.serve_client("GET kept").expect("the key is not in doubt");
        assert!(node.is_on_disk("kept"));

        let delete = batch(&[record("deleted", None, START_MS)]);
        let _ = node.serve_peer(&mut node.connect_peer(), delete);
        assert!(node.node.store.version(b"deleted").is_some(), "the delete has not arrived");

        node.disk.set_faults(Faults::default());
        compact(&node.log, &node.node.store, None).unwrap();
        node.replication.tick_after(1_000);
        node.serve_client("SET new v").expect("the node has recovered");
        assert_ne!(node.disk.contents("node"), old_node_file);
    }
}

/// A full disk accepts deletes, which must not take a new value along.
#[test]
fn a_full_disk_refuses_a_transaction_with_a_new_value_in_any_position() {
    let node = DurableNode::new(FsyncPolicy::Always);
    node.serve_client("MSET a v b v").unwrap();
    fill_disk(&node);

    for transaction in [
        "MULTI SET new v; DEL a; DEL b",
        "MULTI DEL a; SET new v; DEL b",
        "MULTI DEL a; DEL b; SET new v",
    ] {
        let error = node.serve_client(transaction).expect_err(transaction);

        assert!(error.to_string().ends_with("(not stored)"), "{transaction}: {error}");
        assert!(node.has_value("a") && node.has_value("b") && !node.has_value("new"));
    }
}

/// A peer takes only this code for a full disk. Any other refusal can make the peer unready.
#[test]
fn the_poll_that_finds_the_disk_full_is_refused_like_later_ones() {
    let node = DurableNode::new(FsyncPolicy::Everysec);
    let mut session = node.connect_peer();

    // This gives the next poll something to save.
    node.replication.manager.readiness.set_needed(false);
    node.disk.set_faults(no_space());

    let first = node.serve_peer(&mut session, POLL).expect_err("the disk is full").refusal();
    let second = node.serve_peer(&mut session, POLL).expect_err("the disk is full").refusal();
    assert_eq!(first.code, Code::ClusterDown);
    assert_eq!(first, second);
}

/// The node misses its peer's writes meanwhile, so the load balancer must drop it, not the peer.
#[test]
fn a_node_that_cannot_write_to_its_directory_blames_itself_until_a_save_succeeds() {
    let node = DurableNode::new(FsyncPolicy::Always);
    let mut session = node.connect_peer();
    let blames_directory = || {
        let reasons = format!("{:?}", node.node.reasons_not_ready(&[]));
        reasons.contains("data directory: permission denied")
    };

    // This gives the next poll something to save.
    node.replication.manager.readiness.set_needed(false);
    node.disk.set_faults(Faults { create_denied: true, ..Faults::default() });

    let error = node.serve_peer(&mut session, POLL).expect_err("the state is not saved");
    assert_eq!(error.refusal().code, Code::ClusterDown, "this must not make the peer unready");
    assert!(!blames_directory(), "one failure is no reason to leave the load balancer");

    node.replication.tick_after(3_000);
    assert!(blames_directory());
    node.serve_client("SET new v").expect("the log is still writable");
    assert!(node.is_on_disk("new"));

    node.disk.set_faults(Faults::default());
    node.replication.tick_after(1_000);
    assert!(!blames_directory());
    node.serve_peer(&mut session, POLL).expect("the state is saved");
}

/// The disk fills between a peer's poll and its round. A record that the log has refused is still
/// in the store. If the peer saw it there, its link would go live, and `WAIT` would count it.
#[test]
fn a_full_disk_shows_its_records_only_to_a_peer_whose_poll_it_has_refused() {
    for query in queries_that_show("filler") {
        let node = DurableNode::new(FsyncPolicy::Always);
        let session = &mut node.connect_peer();
        node.serve_peer(session, POLL).expect("the disk has space");
        fill_disk(&node);

        let error = node.serve_peer(session, query.clone()).expect_err("a record is not on disk");
        assert_eq!(error.refusal().code, Code::ClusterDown, "this must not make the peer unready");

        node.serve_peer(session, POLL).expect_err("the disk is full");
        node.serve_peer(session, query).expect("the peer can find the deletes to send");
    }
}

/// Another thread finds the disk full while the poll saves the membership, so that only the poll's
/// fsync is refused. The peer holds back its values all the same, and its deletes must arrive.
#[test]
fn a_poll_that_is_refused_at_its_last_step_also_lets_the_peer_compare() {
    let node = DurableNode::new(FsyncPolicy::Always);
    let session = &mut node.connect_peer();

    // This gives the next poll something to save.
    node.replication.manager.readiness.set_needed(false);
    let log = Arc::clone(&node.log);
    node.disk.interrupt_after(node.disk.operation_count(), move || {
        log.fail_files_lost(&ErrorKind::StorageFull.into());
    });
    node.serve_peer(session, POLL).expect_err("the disk is full");

    node.serve_peer(session, PeerRequest::ShardDigests).expect("the peer can find the deletes");
}

#[test]
fn a_lack_of_space_or_quota_in_any_operation_of_a_save_makes_the_log_read_only() {
    for kind in [ErrorKind::StorageFull, ErrorKind::QuotaExceeded] {
        for durability in fail_each_operation_of_save(|| kind.into()) {
            assert!(durability.log.is_disk_full(), "{kind}");
        }
    }
}

#[test]
fn a_lack_of_descriptors_in_a_save_leaves_the_log_writable() {
    const EMFILE: i32 = 24;

    for durability in fail_each_operation_of_save(|| io::Error::from_raw_os_error(EMFILE)) {
        assert_eq!(durability.log.read_only_reason(), None);
    }
}

/// Saves the files `seeds`, `segments` and `node`, and makes each operation fail in turn. Returns
/// the directory of each attempt.
fn fail_each_operation_of_save(make_error: impl Fn() -> io::Error) -> Vec<Arc<Durability>> {
    let configuration = configuration(FsyncPolicy::Always);
    let mut membership =
        SavedMembership { stable_watermark: u64::MAX, ..SavedMembership::default() };
    membership.list.bans.push(PEER);
    membership.seeds.is_unsynced = true;

    let mut attempts = Vec::new();
    loop {
        let disk = ModelDisk::default();
        let durability =
            Arc::new(Durability::on_model_disk(&disk, &configuration, &KeyValueStore::new()));
        disk.fail_once_after(attempts.len() as u64, make_error());

        let _ =
            (membership_storage(&durability).save)(&mut SavedMembership::default(), &membership);
        if disk.has_pending_failure() {
            assert!(!attempts.is_empty(), "nothing was saved");
            return attempts;
        }
        attempts.push(durability);
    }
}
