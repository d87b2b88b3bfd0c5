//! After a failed write or fsync, a node acknowledges nothing (the failed-disk rule) until a
//! snapshot has replaced its WAL. These tests cover that recovery, and snapshots with large
//! unapplied entries.

use std::sync::atomic::Ordering;

use super::clients::serve_clients;
use super::links::{FOLLOWER_TERM, depose, elect, elected_leader, follower_of_node_2};
use super::snapshots::{Moment, compact_around};
use super::*;
use crate::base::locks::lock;
use crate::base::thread_group::ThreadGroup;
use crate::durability::compaction::Compactor;

const MIB: usize = 1024 * 1024;

fn three_entries() -> Vec<Arc<Entry>> {
    vec![first_entry(1), put_entry(2, 1, "a", "1"), put_entry(3, 1, "b", "2")]
}

/// Starts a follower that has the three entries of `log`, of which the first two are committed.
fn follower_with(disk: &ModelDisk, log: &[Arc<Entry>]) -> TestNode {
    let node = TestNode::start(disk);
    node.append(&append_request(1, LOG_START, 2, log)).expect("accepted");
    node
}

fn durable_index(node: &TestNode) -> Index {
    node.consensus.driver.inspect_replica(|replica| replica.durable_index())
}

#[test]
fn healing_saves_the_entries_and_the_term_that_a_failed_fsync_lost() {
    let disk = ModelDisk::default();
    let mut log = three_entries();
    let node = follower_with(&disk, &log);

    log.push(put_entry(4, 2, "c", "3"));
    let request = append_request(2, EntryId::of(&log[2]), 3, &log[3..]);
    disk.set_faults(failing_fsync());
    node.append(&request).expect_err("the fsync fails");

    // The disk works again, but the WAL may have lost records.
    disk.set_faults(Faults::default());
    node.consensus.new_ticker().update_disk_health();
    node.append(&request).expect_err("the failed-disk rule");
    node.vote(3, VoteKind::Vote).expect_err("the failed-disk rule");
    assert_eq!(durable_index(&node), 3);

    node.heal().expect("the snapshot is written");
    assert_eq!(node.append(&request).expect("accepted"), AppendOutcome::Accepted(4));
    assert_eq!(durable_index(&node), 4);

    let restarted = TestNode::start(&disk.after_power_loss(&mut Random(1)));
    assert_eq!(restarted.recovered.term, 2);
    assert_eq!(restarted.recovered.base.index, 2);
    assert_eq!(restarted.recovered.entries, log[2..]);
    assert_eq!(restarted.recovered_contents, expected_contents(&log[..2]));
}

/// `INFO` must not wait for a disk that `/readyz` already calls stalled. A disk that has failed
/// makes no reply wait, so `INFO` keeps the key counts, which help an operator to free space.
#[test]
fn the_node_knows_of_a_stall_as_soon_as_raft_does_and_tells_it_from_a_failure() {
    let disk = ModelDisk::default();
    let member = follower_with(&disk, &three_entries());
    let node = serve_clients(&member);
    let driver = &member.consensus.driver;
    assert!(!node.is_disk_stalled());

    // A record waits for ten seconds, and no thread writes it.
    driver.wal().append(&wal_format::encode_commit(2));
    let mut ticker = member.consensus.new_ticker();
    for _ in 0..100 {
        let next_tick_ms = driver.now_ms() + 100;
        *lock(&driver.manual_time_ms) = Some(next_tick_ms);
        ticker.update_disk_health();
    }
    assert!(node.is_disk_stalled());

    disk.set_faults(failing_fsync());
    driver.persist_log().expect_err("the fsync fails");
    assert!(!node.is_disk_stalled());
}

/// Without its marker, recovery would replay the replaced entries on top of the snapshot.
#[test]
fn a_snapshot_is_not_published_if_the_wal_fails_before_its_marker_is_durable() {
    let disk = ModelDisk::default();
    let log = three_entries();
    let node = follower_with(&disk, &log);

    // Entries 4 to 7 reach the new segment. The entry that replaces them does not.
    let action = || {
        let tail: Vec<_> = (4..8).map(|index| put_entry(index, 1, "x", "y")).collect();
        node.append(&append_request(1, EntryId::of(&log[2]), 2, &tail)).expect("accepted");

        disk.set_faults(failing_fsync());
        let replacement = [put_entry(3, 2, "b", "other")];
        let request = append_request(2, EntryId::of(&log[1]), 2, &replacement);
        node.append(&request).expect_err("the fsync fails");
        disk.set_faults(Faults::default());
    };
    compact_around(&node, Moment::BeforeMarker, action).expect_err("the marker cannot be written");

    let names = file_names(&disk);
    assert!(!names.iter().any(|name| name.ends_with("raftsnapshot")), "{names:?}");
    TestNode::start(&disk.after_power_loss(&mut Random(1)));

    node.heal().expect("the snapshot is written");
    let healed = node.state();
    assert_eq!(recovered_state(&disk.after_power_loss(&mut Random(2))).expect("starts"), healed);
}

#[test]
fn a_node_that_starts_on_a_failing_disk_neither_votes_nor_acknowledges() {
    let disk = ModelDisk::default();
    let log = three_entries();
    drop(follower_with(&disk, &log));

    disk.set_faults(failing_fsync());
    let node = TestNode::start(&disk);
    node.vote(2, VoteKind::PreVote).expect_err("the recovered state may not be durable");
    node.append(&append_request(1, last_id(&log), 2, &[])).expect_err("nor may the entries");

    disk.set_faults(Faults::default());
    node.heal().expect("the snapshot is written");
    assert!(node.vote(2, VoteKind::PreVote).expect("the node replies"));
}

/// Makes the node's next fsync fail, and lets the node find out.
fn fail_disk(node: &TestNode, disk: &ModelDisk) {
    let driver = &node.consensus.driver;
    disk.set_faults(failing_fsync());
    driver.wal().append(&wal_format::encode_commit(1));
    driver.persist_log().expect_err("the fsync fails");
}

/// Any byte from the former leader restarts a follower's election timer, and even an idle link
/// sends some. With a long election timeout, the cluster would stay without a leader.
#[test]
fn a_leader_whose_disk_fails_sends_its_notice_until_it_is_answered() {
    let disk = ModelDisk::default();
    let (node, mut link) = elected_leader(&disk);

    fail_disk(&node, &disk);
    let term = node.consensus.driver.inspect_replica(|replica| replica.term());
    let notice = link.try_receive();
    assert_eq!(notice, Some(PeerRequest::Resign { term }));

    link.break_and_reconnect();
    assert_eq!(link.try_receive(), notice, "the first notice may have been lost");

    link.reply(PeerReply::TurnedAway);
    assert_eq!(link.try_receive(), None);
}

/// A follower ignores a notice about an earlier term, and would keep this node as its leader.
#[test]
fn a_leader_that_was_elected_twice_gives_notice_of_its_latest_term() {
    let disk = ModelDisk::default();
    let (node, mut link) = elected_leader(&disk);
    depose(&node);
    elect(&node, &mut link);

    fail_disk(&node, &disk);

    let term = node.consensus.driver.inspect_replica(|replica| replica.term());
    assert_eq!(link.try_receive(), Some(PeerRequest::Resign { term }));
}

/// Its followers usually hear from the successor meanwhile.
#[test]
fn a_deposed_leader_whose_disk_works_waits_an_election_timeout_with_its_notice() {
    let (node, mut link) = elected_leader(&ModelDisk::default());
    let driver = &node.consensus.driver;
    let term = driver.inspect_replica(|replica| replica.term());
    depose(&node);
    assert_eq!(link.try_receive(), None);

    let due_ms = driver.inspect_replica(|replica| replica.now_ms() + replica.election_timeout_ms());
    *lock(&driver.manual_time_ms) = Some(due_ms);

    assert_eq!(link.try_receive(), Some(PeerRequest::Resign { term }));
}

/// If the follower kept its leader, it would not campaign once its own disk has recovered.
#[test]
fn a_follower_whose_disk_fails_still_takes_a_notice() {
    let disk = ModelDisk::default();
    let (node, _link) = follower_of_node_2(&disk);
    fail_disk(&node, &disk);

    let driver = &node.consensus.driver;
    let reply = node.request(leader_of(FOLLOWER_TERM), PeerRequest::Resign { term: FOLLOWER_TERM });

    assert_eq!(reply.expect("the reply needs no disk"), PeerReply::TurnedAway);
    assert_eq!(driver.inspect_replica(|replica| replica.leader()), None);
}

#[test]
fn a_follower_whose_disk_fails_sends_no_notice() {
    let disk = ModelDisk::default();
    let (node, mut link) = follower_of_node_2(&disk);

    fail_disk(&node, &disk);

    assert_eq!(link.try_receive(), None);
}

/// Returns whether a node blames its disk after ticks at these times, between which a record waits
/// to be written.
fn blames_disk_after(ticks_ms: impl IntoIterator<Item = u64>) -> bool {
    let node = follower_with(&ModelDisk::default(), &three_entries());
    let driver = &node.consensus.driver;
    let mut ticker = node.consensus.new_ticker();
    driver.wal().append(&wal_format::encode_commit(2));

    for now_ms in ticks_ms {
        *lock(&driver.manual_time_ms) = Some(now_ms);
        ticker.update_disk_health();
    }
    driver.inspect_replica(|replica| replica.disk_failure().is_some())
}

#[test]
fn a_disk_is_stalled_only_by_time_in_which_the_node_was_running() {
    assert!(blames_disk_after((0..=7_000).step_by(100)));
    assert!(!blames_disk_after([0, 7_000]), "the process was paused between its two ticks");
}

/// Unapplied entries make a snapshot larger than the store. The compactor must not take that
/// difference for garbage, and write the same snapshot over and over.
#[test]
#[ignore = "writes 200 MB"]
fn a_snapshot_with_large_unapplied_entries_is_written_only_once() {
    let node = TestNode::start(&ModelDisk::default());
    let consensus = &node.consensus;

    // Each leader replaces its predecessor's entries, so two thirds of the WAL are garbage.
    let value = "v".repeat(35 * MIB);
    for term in 1..=3 {
        let entries = [put_entry(1, term, "k", &value), put_entry(2, term, "k", &value)];
        node.append(&append_request(term, LOG_START, 0, &entries)).expect("accepted");
    }

    let compactor = Compactor::new(
        Arc::clone(consensus.driver.wal()),
        Arc::clone(consensus.applier.store()),
        Some(Box::new(consensus.snapshot_hooks())),
    );
    let compactions = &consensus.driver.wal().stats.compactions;
    let threads = ThreadGroup::default();
    thread::scope(|scope| {
        scope.spawn(|| compactor.run(&threads));
        while compactions.load(Ordering::Relaxed) == 0 {
            thread::sleep(Duration::from_millis(10));
        }
        thread::sleep(Duration::from_secs(1));
        threads.cancel();
    });

    assert_eq!(compactions.load(Ordering::Relaxed), 1);
}

#[test]
#[ignore = "needs 400 MiB of memory"]
fn unapplied_entries_may_span_several_frames_of_a_snapshot() {
    let disk = ModelDisk::default();
    let node = TestNode::start(&disk);

    let value = "v".repeat(50 * MIB);
    let mut prev_log = LOG_START;
    for index in 1..=3 {
        let entries = [put_entry(index, 1, &format!("k{index}"), &value)];
        node.append(&append_request(1, prev_log, 0, &entries)).expect("accepted");
        prev_log = last_id(&entries);
    }
    node.compact().expect("the snapshot is written");

    assert_eq!(TestNode::start(&disk).recovered.entries.len(), 3);
}
