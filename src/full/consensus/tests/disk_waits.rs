//! What must be on disk before a message leaves the node (the hard-state, acknowledgment and
//! failed-disk rules).
//!
//! Killing a process does not lose the page cache, so tests with real servers cannot notice a
//! missing fsync. Each test here takes one message from the node, and cuts the power at once.

use std::assert_matches;

use super::clients::{finish, set_request, write};
use super::links::{FOLLOWER_TERM, elected_leader, follower_of_node_2};
use super::*;
use crate::base::locks::lock;
use crate::consensus::ticker::DISK_STALL_TIMEOUT_MS;
use crate::raft::{Replica, RequestVoteReply};

/// Returns what the node recovers after each of several ways in which the power could fail now.
fn states_after_power_loss(disk: &ModelDisk) -> Vec<PersistentState> {
    let mut states = Vec::new();
    for seed in 0..10 {
        let restarted = TestNode::start(&disk.after_power_loss(&mut Random(seed)));
        states.push(restarted.recovered);
    }
    states
}

#[test]
fn a_follower_has_entries_on_disk_before_it_acknowledges_them() {
    let disk = ModelDisk::default();
    let (node, _) = follower_of_node_2(&disk);

    // The term is on disk already, so no fsync for the term can save the entry by accident.
    let prev_log = EntryId { index: 1, term: FOLLOWER_TERM };
    let entry = put_entry(2, FOLLOWER_TERM, "k", "1");
    let request = append_request(FOLLOWER_TERM, prev_log, 1, &[Arc::clone(&entry)]);
    assert_eq!(node.append(&request).expect("accepted"), AppendOutcome::Accepted(2));

    for state in states_after_power_loss(&disk) {
        assert_eq!(state.entries.last(), Some(&entry));
    }
}

/// The last entry that the follower in [`replace_entries_during_fsync`] has committed.
const COMMITTED: EntryId = EntryId { index: 1, term: 1 };

/// Node 2 sends a follower the entries 2 and 3, and `replacement` arrives before their fsync has
/// returned. Returns what node 2 is told.
fn replace_entries_during_fsync(replacement: &AppendEntries) -> Result<AppendOutcome> {
    let disk = ModelDisk::default();
    let node = TestNode::start(&disk);
    let first = append_request(FOLLOWER_TERM, LOG_START, 1, &[first_entry(COMMITTED.term)]);
    node.append(&first).expect("accepted");

    let entries = [put_entry(2, FOLLOWER_TERM, "a", "1"), put_entry(3, FOLLOWER_TERM, "b", "1")];
    let original = append_request(FOLLOWER_TERM, COMMITTED, 1, &entries);

    disk.set_faults(Faults { fsync_hangs: true, ..Faults::default() });
    thread::scope(|scope| {
        let connection = scope.spawn(|| node.append(&original));
        wait_until_log_ends_with(&node, last_id(&original.entries));

        scope.spawn(|| node.append(replacement).expect("accepted"));
        wait_until_log_ends_with(&node, last_id(&replacement.entries));

        disk.set_faults(Faults::default());
        connection.join().expect("the connection does not panic")
    })
}

fn wait_until_log_ends_with(node: &TestNode, entry: EntryId) {
    wait_for("the entries to be appended", || {
        let last = node.consensus.driver.inspect_replica(|replica| replica.log().last());
        (last == entry).then_some(())
    });
}

/// The follower's log is durable up to index 3 in the end, but with the next leader's entries. If
/// the old leader counted this follower, it would acknowledge writes that no majority has.
#[test]
fn entries_that_a_new_leader_replaces_during_their_fsync_are_not_acknowledged() {
    let term = FOLLOWER_TERM + 1;
    let entries = [put_entry(2, term, "a", "2"), put_entry(3, term, "b", "2")];

    let outcome = replace_entries_during_fsync(&append_request(term, COMMITTED, 1, &entries));

    assert_eq!(outcome.expect("the node replies"), AppendOutcome::StaleTerm);
}

/// No correct leader contradicts itself. If one does, the term cannot show that the entries are
/// gone, and the follower must still not claim to have them.
#[test]
fn entries_that_their_own_leader_cuts_off_during_their_fsync_are_not_acknowledged() {
    let entries = [put_entry(2, COMMITTED.term, "a", "2")];
    let replacement = append_request(FOLLOWER_TERM, COMMITTED, 1, &entries);

    let outcome = replace_entries_during_fsync(&replacement);

    outcome.expect_err("the follower no longer has entry 3");
}

/// A heartbeat in flight does not count as contact. If it waited for a slow fsync of the commit
/// marker, the leader would step down after each write.
#[test]
fn a_heartbeat_does_not_wait_for_the_commit_marker() {
    let disk = ModelDisk::default();
    let (node, _) = follower_of_node_2(&disk);
    node.consensus.new_ticker().record_commit_index();
    let wal = node.consensus.driver.wal();
    assert!(wal.end() > wal.persisted_position(), "no marker is waiting for the disk");
    let operations_before = disk.operation_count();

    let prev_log = EntryId { index: 1, term: FOLLOWER_TERM };
    let heartbeat = append_request(FOLLOWER_TERM, prev_log, 1, &[]);

    assert_eq!(node.append(&heartbeat).expect("accepted"), AppendOutcome::Accepted(1));
    assert_eq!(disk.operation_count(), operations_before);
}

#[test]
fn a_vote_is_on_disk_before_it_is_granted_with_any_fsync_policy() {
    for policy in [FsyncPolicy::Always, FsyncPolicy::Everysec, FsyncPolicy::Never] {
        let disk = ModelDisk::default();
        let node = TestNode::open(&disk, policy).expect("starts");

        assert!(node.vote(7, VoteKind::Vote).expect("the node replies"));

        for state in states_after_power_loss(&disk) {
            assert_eq!(state.voted_for, Some(leader_of(7)), "{policy:?}");
        }
    }
}

#[test]
fn a_candidate_has_its_own_vote_on_disk_before_it_asks_for_others() {
    let disk = ModelDisk::default();
    let (node, mut link) = follower_of_node_2(&disk);
    node.let_election_timer_expire();
    link.grant_vote();

    let request = link.receive();

    assert_matches!(request, PeerRequest::Vote(RequestVote { kind: VoteKind::Vote, .. }));
    for state in states_after_power_loss(&disk) {
        assert_eq!(state.voted_for, Some(OWN_ID));
    }
}

/// A restart may forget the candidate's vote for itself. The node could then vote for another
/// candidate in the same term, and both could win.
#[test]
fn a_candidate_whose_own_vote_fails_to_reach_the_disk_asks_for_no_others() {
    let disk = ModelDisk::default();
    let (node, mut link) = follower_of_node_2(&disk);
    node.let_election_timer_expire();
    link.grant_vote();

    disk.set_faults(failing_fsync());
    link.poll().expect_err("the request must not leave the node");

    // The next fsync would succeed, but without storing the vote.
    disk.set_faults(Faults::default());
    link.break_and_reconnect();
    assert_eq!(link.try_receive(), None);
}

#[test]
fn a_term_is_on_disk_before_the_reply_to_a_forwarded_request_reveals_it() {
    const LATER_TERM: Term = 9;
    let disk = ModelDisk::default();
    let (node, mut link) = follower_of_node_2(&disk);

    // The node learns the term from a reply, and so has not had to send anything since.
    node.let_election_timer_expire();
    link.receive();
    link.reply(PeerReply::Vote(RequestVoteReply { term: LATER_TERM, vote_granted: false }));

    let request = PeerRequest::Forward { wants_read: true, proposals: Vec::new() };
    let reply = node.request(3, request).expect("the node replies");

    assert_matches!(reply, PeerReply::Forward(reply) if reply.term == LATER_TERM);
    for state in states_after_power_loss(&disk) {
        assert_eq!(state.term, LATER_TERM);
    }
}

/// An entry that is sealed during an fsync is not covered by that fsync.
#[test]
fn a_leader_counts_its_own_copy_only_once_that_is_on_disk() {
    let disk = ModelDisk::default();
    let (leader, mut link) = elected_leader(&disk);
    let consensus = &leader.consensus;
    let mut early_batch = leader.consensus.new_batch();
    let mut late_batch = leader.consensus.new_batch();
    early_batch.write(&set_request(b"early")).expect("the node is the leader");

    disk.set_faults(Faults { fsync_hangs: true, ..Faults::default() });
    let operations_before = disk.operation_count();
    thread::scope(|scope| {
        scope.spawn(|| consensus.driver.seal_and_persist());
        wait_for("the write", || (disk.operation_count() > operations_before).then_some(()));

        late_batch.write(&set_request(b"late")).expect("the node is the leader");
        link.accept_append();
        disk.set_faults(Faults::default());
    });

    finish(&leader, early_batch).result().expect("two disks have the early write");
    let late_client = finish(&leader, late_batch);
    assert!(late_client.is_held_back(), "only the follower's disk has the late write");

    consensus.driver.seal_and_persist();
    late_client.result().expect("two disks have the late write");
}

/// The entry's own fsync fails, and a snapshot saves it later. No leader is there to send an
/// AppendEntries, after which the node would look at its WAL again.
#[test]
fn an_entry_that_a_snapshot_has_saved_counts_as_durable() {
    let disk = ModelDisk::default();
    let (node, _) = elected_leader(&disk);
    let driver = &node.consensus.driver;
    disk.set_faults(failing_fsync());
    write(&node, b"k", &mut node.consensus.new_batch());
    let last = driver.inspect_replica(|replica| replica.log().last());

    node.consensus.new_ticker().update_disk_health();
    assert_eq!(driver.inspect_replica(Replica::durable_index), last.index - 1);

    disk.set_faults(Faults::default());
    node.heal().expect("the disk is healthy again");

    assert_eq!(driver.inspect_replica(Replica::durable_index), last.index);
    for state in states_after_power_loss(&disk) {
        assert_eq!(last_id(&state.entries), last);
    }
}

#[test]
fn a_leader_whose_fsync_fails_steps_down() {
    let disk = ModelDisk::default();
    let (leader, _) = elected_leader(&disk);

    disk.set_faults(failing_fsync());
    write(&leader, b"k", &mut leader.consensus.new_batch());

    assert!(!leader.consensus.driver.inspect_replica(|replica| replica.is_leader()));
}

/// With a weaker policy, a power loss can take committed entries from a majority. A node that
/// remembered them as committed would apply them, and then contradict the next leader.
#[test]
fn the_commit_index_is_recorded_only_if_commits_are_final() {
    for (policy, recorded) in [(FsyncPolicy::Always, 1), (FsyncPolicy::Everysec, 0)] {
        let disk = ModelDisk::default();
        let node = TestNode::open(&disk, policy).expect("starts");
        node.append(&append_request(1, LOG_START, 1, &[first_entry(1)])).expect("accepted");

        node.consensus.new_ticker().record_commit_index();
        node.consensus.driver.seal_and_persist();

        assert_eq!(TestNode::start(&disk).recovered.commit_index, recorded, "{policy:?}");
    }
}

/// A hanging fsync returns no error, so only the time shows that the disk has failed.
#[test]
fn a_leader_steps_down_if_its_disk_makes_no_progress_but_not_if_it_is_idle() {
    let (leader, _) = elected_leader(&ModelDisk::default());
    let driver = &leader.consensus.driver;
    let mut ticker = leader.consensus.new_ticker();
    ticker.update_disk_health();

    for has_unwritten_entry in [false, true] {
        if has_unwritten_entry {
            leader.consensus.new_batch().write(&set_request(b"k")).expect("the node leads");
            driver.with_store_replica(|store_replica| store_replica.seal_open_entry());
        }

        // One long step would count as a pause of the process.
        const STEP_MS: u64 = 100;
        for _ in 0..=DISK_STALL_TIMEOUT_MS / STEP_MS {
            let later_ms = driver.now_ms() + STEP_MS;
            *lock(&driver.manual_time_ms) = Some(later_ms);
            ticker.update_disk_health();
        }

        assert_eq!(driver.is_ready_leader(), !has_unwritten_entry);
    }
}
