//! A node that has created a cluster on its own, while it delays its first election.
//!
//! `kvstore export --stale` fails if the node does not apply its whole log within a few seconds.
//! The delay can be longer than that, so the node must not need the election to apply its log.

use super::*;
use crate::durability::tests::POLICIES;
use crate::raft::Replica;
use crate::raft::replica::INITIAL_TERM;

fn create_alone(disk: &ModelDisk, policy: FsyncPolicy) -> TestNode {
    let node = TestNode::open(disk, policy).expect("starts");
    node.consensus.creation.create_alone("localhost:1").expect("the disk is healthy");
    node
}

/// Lets the thread `raft-apply` take a turn, and returns the index of the last applied entry.
fn apply(node: &TestNode) -> Index {
    node.consensus.applier.apply_entries();
    node.consensus.driver.inspect_replica(Replica::applied_index)
}

#[test]
fn a_lone_creator_applies_its_first_entry_before_its_election() {
    let node = create_alone(&ModelDisk::default(), FsyncPolicy::Always);

    assert_eq!(apply(&node), 1);
    assert!(!node.consensus.driver.inspect_replica(Replica::is_leader));
}

/// The node would announce a cluster of which its next start may find no trace.
#[test]
fn no_cluster_is_created_if_the_fsync_of_its_term_fails() {
    for policy in POLICIES {
        let disk = ModelDisk::default();
        let node = TestNode::open(&disk, policy).expect("starts");
        disk.set_faults(failing_fsync());

        let created = node.consensus.creation.create_alone("localhost:1");

        assert!(created.is_err(), "{policy:?}: the node starts with a cluster that is not on disk");
        assert_eq!(apply(&node), 0, "{policy:?}");
    }
}

/// The node has voted for an earlier creator, so its term is on disk and needs no fsync.
#[test]
fn no_cluster_is_created_if_the_fsync_of_its_first_entry_fails() {
    let disk = ModelDisk::default();
    let node = TestNode::start(&disk);
    assert!(node.vote(INITIAL_TERM, VoteKind::Vote).expect("the node replies"));
    disk.set_faults(failing_fsync());

    node.consensus.creation.create_alone("localhost:1").expect_err("the entry is not on disk");

    assert_eq!(apply(&node), 0);
}

/// Returns the disk of a lone creator that has been elected, but has recorded no commit index.
fn disk_of_elected_creator() -> ModelDisk {
    let disk = ModelDisk::default();
    let node = create_alone(&disk, FsyncPolicy::Everysec);
    node.let_election_timer_expire();
    node.consensus.driver.seal_and_persist();
    disk
}

#[test]
fn a_restarted_lone_creator_applies_its_log_before_its_election() {
    let node = TestNode::open(&disk_of_elected_creator(), FsyncPolicy::Everysec).expect("starts");

    node.consensus.guard.handle_restart();

    assert_eq!(apply(&node), 2, "the membership and the no-op");
    assert!(!node.consensus.driver.inspect_replica(Replica::is_leader));
}

/// The recovered entries may exist only in the page cache.
#[test]
fn a_lone_creator_that_restarts_on_a_failing_disk_commits_nothing() {
    let disk = disk_of_elected_creator();
    disk.set_faults(failing_fsync());
    let node = TestNode::open(&disk, FsyncPolicy::Everysec).expect("starts read-only");

    node.consensus.guard.handle_restart();

    assert_eq!(apply(&node), 0);
}
