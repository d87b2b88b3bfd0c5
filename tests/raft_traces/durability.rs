//! What a node may say before its records are on disk, and what happens if a disk loses them.

use kvstore::command::operation::Operation;
use kvstore::internals::raft::{AppendOutcome, RETAINED_LOG_BYTES};

use crate::cluster::{Cluster, append_entries, entry_id, put_operation};

#[test]
fn a_pre_vote_writes_nothing_to_the_voters_disk() {
    let mut cluster = Cluster::new(3);
    cluster.time_out(1);
    let end_before = cluster.machine(2).disk.end();

    assert!(cluster.request_vote(1, 2));

    assert_eq!(cluster.machine(2).disk.end(), end_before);
}

#[test]
fn a_follower_replies_once_the_entries_of_the_request_are_durable() {
    let mut cluster = Cluster::with_leader(3);
    let request = cluster.put(1, "x").send(1, 2);

    let outcome = cluster.node_mut(2).handle_append_entries(1, &request).unwrap();
    cluster.machine_mut(2).write();
    assert_eq!(cluster.node(2).reply_if_durable(&request, outcome), None);

    // The connection breaks, and the entry arrives again. It is in memory, but still not on disk.
    let outcome = cluster.node_mut(2).handle_append_entries(1, &request).unwrap();
    assert_eq!(cluster.node(2).reply_if_durable(&request, outcome), None);

    cluster.sync_and_apply(2);
    let reply = cluster.node(2).reply_if_durable(&request, outcome).unwrap();
    assert_eq!(reply.outcome, AppendOutcome::Accepted(3));
}

#[test]
fn a_replacement_entry_does_not_inherit_the_durability_of_the_old_one() {
    let mut cluster = Cluster::with_logs(&["1 3", "1 2 2", "1"]);
    cluster.elect(1, &[2, 3]).append(1, 2);
    let request = cluster.send(1, 2);
    assert_eq!(request.prev_log.index, 0, "node 2 does not know yet that entry 1 is committed");

    let outcome = cluster.node_mut(2).handle_append_entries(1, &request).unwrap();
    cluster.machine_mut(2).write();

    assert_eq!(cluster.node(2).durable_index(), 1);
    assert_eq!(cluster.node(2).reply_if_durable(&request, outcome), None);
}

/// A leader has an open entry when a later leader replaces it. Three records then go to the WAL in
/// one step: the old entry, the new term, and the new entry.
#[test]
fn syncing_a_replaced_entry_does_not_make_its_replacement_durable() {
    const OLD_ENTRY_END: u64 = 1_000;
    let mut cluster = Cluster::with_leader(3);
    cluster.forward_write(1, 1, put_operation("a"));

    let request = append_entries(3, entry_id(2, 2), &[3], 0);
    let replica = cluster.node_mut(1);
    let outcome = replica.handle_append_entries(2, &request).unwrap();
    for (position, record) in (OLD_ENTRY_END..).zip(replica.take_wal_records()) {
        replica.mark_written(&record, position);
    }
    replica.mark_durable(OLD_ENTRY_END);

    assert_eq!(replica.reply_if_durable(&request, outcome), None);
}

#[test]
fn a_reply_that_waited_for_the_disk_is_void_after_a_term_change() {
    let mut cluster = Cluster::with_leader(3);
    let request = cluster.put(1, "x").send(1, 2);
    let outcome = cluster.node_mut(2).handle_append_entries(1, &request).unwrap();

    cluster.append(1, 3).restart(1).elect(3, &[1]).append(3, 2);

    let reply = cluster.node(2).reply_if_durable(&request, outcome).unwrap();
    assert_eq!(reply.term, 3);
    assert_eq!(reply.outcome, AppendOutcome::StaleTerm);
}

/// The two followers are a majority, so the leader applies entries that its own disk lacks.
#[test]
fn a_leader_with_a_slow_disk_compacts_no_entry_before_it_is_durable() {
    // Three of these, with their keys, are more than a leader retains.
    let value = vec![0; RETAINED_LOG_BYTES / 3];
    let mut cluster = Cluster::with_leader(3);

    for _ in 0..3 {
        cluster.propose(1, Operation::put(b"large", &value)).append(1, 2).append(1, 3);
    }

    let leader = cluster.node(1);
    assert_eq!(leader.applied_index(), leader.durable_index() + 3);
    assert!(leader.log().last_compacted.index <= leader.durable_index());
}

// Without `--fsync always`, a power loss can erase entries that a node has acknowledged. That
// breaks an assumption of Raft, so the remaining cases would fail the safety checks of a script.

#[test]
fn a_follower_that_lost_acknowledged_entries_gets_them_again() {
    let mut cluster = Cluster::new(3);
    let old_disk = cluster.machine(2).disk.clone();
    cluster.elect(1, &[2]).replicate(1, &[2]).put(1, "x").replicate(1, &[2]);

    cluster.machine_mut(2).disk = old_disk;
    cluster.restart(2).append(1, 2);
    assert_eq!(cluster.node(1).match_index(2), Some(1), "the lost entries still count");

    cluster.replicate(1, &[2]);
    assert_eq!(cluster.log_terms(2), "1 2 2");
}

#[test]
fn a_leader_whose_previous_entry_contradicts_a_committed_one_is_refused() {
    let mut cluster = Cluster::with_logs(&["1 1 2 2", "1 1 3"]);
    let commit_entry_3 = append_entries(3, entry_id(3, 3), &[], 3);
    cluster.receive(1, 2, &commit_entry_3).unwrap();

    let result = cluster.receive(1, 2, &append_entries(4, entry_id(3, 2), &[2], 0));

    let error = result.unwrap_err().to_string();
    assert!(error.contains("log has diverged"), "{error}");
    assert_eq!(cluster.log_terms(2), "1 1 3");

    cluster.time_out(2);
    assert!(cluster.try_request_vote(2, 1).is_none(), "the diverged node campaigns");
}

#[test]
fn a_leader_that_would_replace_a_committed_entry_is_refused() {
    let mut cluster = Cluster::with_logs(&["1 1 3", "1 1 2 2 2"]);
    let commit_entry_2 = append_entries(4, entry_id(2, 1), &[], 2);
    cluster.receive(1, 2, &commit_entry_2).unwrap();

    let result = cluster.receive(1, 2, &append_entries(4, entry_id(1, 1), &[4], 0));

    assert!(result.is_err());
    assert_eq!(cluster.log_terms(2), "1 1 2 2 2");
}

#[test]
fn a_leader_that_would_replace_a_compacted_entry_is_refused() {
    let mut cluster = Cluster::with_leader(3);
    cluster.put(1, "x").put(1, "y").replicate(1, &[2]).compact(2).restart(2);
    assert!(cluster.node(2).log().last_compacted.index > 2);

    let replace_entry_2 = append_entries(9, entry_id(1, 1), &[9], 0);

    assert!(cluster.receive(1, 2, &replace_entry_2).is_err());
}
