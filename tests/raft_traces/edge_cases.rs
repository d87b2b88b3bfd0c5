//! Cases that need a forged message, or more steps than a script should show.

use kvstore::command::operation::Operation;
use kvstore::internals::consensus::StateTransfer;
use kvstore::internals::peers::PeerRequest;
use kvstore::internals::raft::{
    AppendEntriesReply, AppendOutcome, EntryId, MemberChange, Payload, RequestVote,
    RequestVoteReply, SnapshotMeta, VoteKind, WaitOutcome,
};

use crate::cluster::{Cluster, append_entries, entry_id};
use crate::uneven::uneven_len;

#[test]
fn a_vote_counts_once_however_often_it_arrives() {
    let mut cluster = Cluster::new(5);
    cluster.time_out(1);
    let (request, reply) = cluster.try_request_vote(1, 2).unwrap();

    for _ in 0..2 {
        cluster.node_mut(1).handle_request_vote_reply(2, &request, &reply);
    }

    assert_eq!(cluster.node(1).term(), 1, "two of five voters have won the pre-vote");
}

/// The other two nodes could elect a second leader.
#[test]
fn half_of_the_voters_are_no_majority() {
    let mut cluster = Cluster::new(4);

    assert!(cluster.time_out(1).request_vote(1, 2));

    assert_eq!(cluster.node(1).term(), 1, "two of four voters have won the pre-vote");
}

/// Node 3 may have given its vote in the new term to another candidate.
#[test]
fn a_vote_from_an_earlier_election_does_not_count() {
    let mut cluster = Cluster::new(3);
    cluster.time_out(1).request_vote(1, 2);
    let delayed = cluster.node_mut(1).next_request_vote(3).unwrap();
    let reply = RequestVoteReply { term: delayed.term, vote_granted: true };

    cluster.time_out(1).request_vote(1, 2);
    assert_eq!(cluster.node(1).term(), delayed.term + 1);
    cluster.node_mut(1).handle_request_vote_reply(3, &delayed, &reply);

    assert!(!cluster.is_leader(1));
}

/// Node 1 has stepped down because of its disk, and has since been elected again.
#[test]
fn a_notice_about_an_earlier_term_does_not_depose_the_leader() {
    let mut cluster = Cluster::with_leader(3);
    let follower = cluster.node_mut(2);
    let term = follower.term();

    follower.handle_notice(1, term - 1);
    assert_eq!(follower.leader(), Some(1));

    follower.handle_notice(1, term);
    assert_eq!(follower.leader(), None);
}

/// A node grants a pre-vote to any number of candidates.
#[test]
fn a_delayed_pre_vote_does_not_count_as_a_vote() {
    let mut cluster = Cluster::new(3);
    let delayed = cluster.time_out(1).node_mut(1).next_request_vote(3).unwrap();
    let reply = RequestVoteReply { term: 1, vote_granted: true };

    cluster.request_vote(1, 2);
    assert_eq!(cluster.node(1).term(), delayed.term);
    cluster.node_mut(1).handle_request_vote_reply(3, &delayed, &reply);

    assert!(!cluster.is_leader(1));
}

/// A voter's log can grow between the two phases, and it may not have been asked in the first.
#[test]
fn a_real_vote_checks_the_log_again() {
    let mut cluster = Cluster::with_logs(&["1", "1", "1 1"]);
    assert!(cluster.time_out(1).request_vote(1, 2), "node 1 wins the pre-vote");

    assert!(!cluster.request_vote(1, 3));
}

/// Node 2 no longer knows whom it voted for in that term.
#[test]
fn a_voter_rejects_a_request_from_an_earlier_term() {
    let mut cluster = Cluster::with_logs(&["1 3", "1 3", "1 3"]);
    let request = RequestVote { term: 2, kind: VoteKind::Vote, last_log: entry_id(2, 3) };

    let reply = cluster.node_mut(2).handle_request_vote(1, &request).unwrap();

    assert!(!reply.vote_granted);
}

/// Between the two terms, another leader may have replaced what node 3 had acknowledged.
#[test]
fn an_acknowledgment_from_an_earlier_term_does_not_count() {
    let mut cluster = Cluster::with_leader(3);
    let request = cluster.put(1, "x").send(1, 3);
    let delayed = cluster.receive(1, 3, &request).unwrap();

    cluster.sync_and_apply(1).restart(1).elect(1, &[2]);
    cluster.node_mut(1).handle_append_entries_reply(3, &request, &delayed);

    assert_eq!(cluster.node(1).match_index(3), Some(0));
}

/// Two such logs would violate Log Matching, so a script cannot start from them.
#[test]
fn a_voter_compares_only_the_last_entries() {
    let mut cluster = Cluster::with_logs(&["1 1 2", "1 2 2", "1"]);

    assert!(cluster.time_out(1).request_vote(1, 2));
}

/// Node 1 was the leader of term 2. Its request passes the consistency check, so only the term
/// keeps it from replacing node 2's entry of term 3, which may be committed.
#[test]
fn a_follower_rejects_append_entries_from_an_earlier_term() {
    let mut cluster = Cluster::with_logs(&["1 2", "1 3", "1 3"]);
    let timeout_ms = cluster.wait(1).timeout_ms(2);
    let leader_commit = 1;

    let request = append_entries(2, entry_id(1, 1), &[2], leader_commit);
    let reply = cluster.receive(1, 2, &request).unwrap();

    assert_eq!(reply.outcome, AppendOutcome::StaleTerm);
    assert_eq!(reply.term, 3, "the reply must tell the old leader to step down");
    assert_eq!(cluster.log_terms(2), "1 3");
    assert_eq!(cluster.node(2).leader(), None);
    assert_eq!(cluster.timeout_ms(2), timeout_ms, "the request must not put off an election");
}

/// After entry 2, the follower's log may differ from the leader's, and here it does.
#[test]
fn a_follower_commits_only_entries_that_are_known_to_match() {
    let mut cluster = Cluster::with_logs(&["1 1 3", "1 1 2 2 2"]);
    let leader_commit = 3;

    cluster.receive(1, 2, &append_entries(4, entry_id(2, 1), &[], leader_commit)).unwrap();

    assert_eq!(cluster.log_terms(2), "1 1 2 2 2");
    assert_eq!(cluster.commit_index(2), 2);
}

/// Each term counts its read rounds from 1, so a number alone does not identify a round.
#[test]
fn a_read_round_is_not_confirmed_by_the_rounds_of_a_later_term() {
    let mut cluster = Cluster::with_leader(3);
    let old_round = cluster.node_mut(1).start_read_round().unwrap();

    cluster.elect(2, &[3]).append(2, 1).elect(1, &[2, 3]).replicate(1, &[2, 3]);
    let new_round = cluster.node_mut(1).start_read_round().unwrap();
    cluster.replicate(1, &[2, 3]);

    assert_eq!(new_round.number, old_round.number);
    for id in [1, 3] {
        assert_eq!(cluster.node(id).read_round_outcome(new_round), WaitOutcome::Succeeded);
        assert_eq!(cluster.node(id).read_round_outcome(old_round), WaitOutcome::Superseded);
    }
}

#[test]
fn a_node_that_rejoins_with_a_new_id_each_time_does_not_fill_the_membership() {
    const MEMBERS_MAX: u64 = 64;
    let mut cluster = Cluster::with_leader(1);

    for id in 100..200 {
        join(&mut cluster, id, "same:8080").unwrap();
        assert!(cluster.node(1).members().nodes.contains_key(&id));
    }

    // Only the leader and the last of those learners are members now.
    for id in 200..200 + MEMBERS_MAX - 2 {
        join(&mut cluster, id, &format!("node{id}:8080")).unwrap();
    }
    let refusal = join(&mut cluster, 300, "node300:8080").unwrap_err();
    assert!(refusal.contains("64 members"), "{refusal}");
}

/// A server soon promotes a learner that is up to date, so a test of whole servers would hardly
/// notice that a voter had lost its vote. But until then, a smaller majority would commit entries.
#[test]
fn a_member_that_moves_to_a_new_address_keeps_its_role() {
    const LEARNER: u64 = 4;
    let mut cluster = Cluster::with_leader(3);

    // The learner joins first. Then it moves, as do a follower and the leader.
    for (step, id) in [LEARNER, LEARNER, 2, 1].into_iter().enumerate() {
        let address = format!("host{step}:8080");
        cluster.change_members(1, &MemberChange::Join { id, address: address.clone() }).unwrap();
        cluster.replicate(1, &[2, 3]);

        for node in 1..=3 {
            let members = cluster.node(node).members();
            assert_eq!(members.nodes[&id].address, address);
            assert_eq!(members.voters().collect::<Vec<_>>(), [1, 2, 3], "{id} is at {address}");
        }
    }
}

/// Has node 1, the only voter, add a learner and commit that change.
fn join(cluster: &mut Cluster, id: u64, address: &str) -> Result<(), String> {
    cluster.change_members(1, &MemberChange::Join { id, address: address.into() })?;
    cluster.sync_and_apply(1);
    Ok(())
}

/// Runs the remaining steps of a transfer from node 1 to node 3.
fn finish_transfer(cluster: &mut Cluster, transfer: &mut StateTransfer) {
    loop {
        let requests = cluster.append(1, 3).send_transfer_step(1, 3, transfer);
        if cluster.deliver_transfer_step(1, 3, transfer, &requests) {
            return;
        }
    }
}

/// A follower learns from its own log that a forwarded write has succeeded.
#[test]
fn a_follower_forwards_no_requests_until_its_transfer_is_complete() {
    let mut cluster = Cluster::with_lagging_follower();

    finish_transfer(&mut cluster, &mut StateTransfer::default());
    assert!(!cluster.node(3).can_forward_to_leader());

    cluster.compact(3).replicate(1, &[3]);
    assert!(cluster.node(3).can_forward_to_leader());
}

#[test]
fn a_delayed_merge_is_refused_once_the_follower_has_committed_more() {
    let mut cluster = Cluster::with_lagging_follower();
    let mut transfer = StateTransfer::default();
    let delayed_merge = loop {
        let mut requests = cluster.append(1, 3).send_transfer_step(1, 3, &mut transfer);
        if matches!(requests[..], [PeerRequest::Merge(_)]) {
            break requests.remove(0);
        }
        cluster.deliver_transfer_step(1, 3, &mut transfer, &requests);
    };

    // Node 2 still has all entries, so as the leader it needs no transfer.
    cluster.elect(2, &[3]).replicate(2, &[3]);
    let keys: Vec<&Vec<u8>> = cluster.machine(3).store.0.keys().collect();
    assert_eq!(keys, [b"new"]);

    let refusal = cluster.machine_mut(3).handle_transfer_request(1, &delayed_merge).unwrap_err();
    assert!(refusal.to_string().contains("has changed since"), "{refusal}");
}

/// The follower may have acknowledged the entries after the base, and a leader may count on them.
#[test]
fn a_follower_that_has_the_base_of_a_transfer_keeps_its_log() {
    let cluster = install_over_five_entries(entry_id(3, 1));

    assert!(!cluster.node(2).is_installing());
}

/// The old log is longer than the base. If its length still counted as durable, the follower would
/// acknowledge the next entries before they are on disk.
#[test]
fn an_install_outlasts_a_new_term_and_leaves_nothing_of_a_conflicting_log() {
    let base = entry_id(3, 2);
    let mut cluster = install_over_five_entries(base);

    let follower = cluster.node_mut(2);
    let outcome =
        follower.handle_append_entries(3, &append_entries(3, entry_id(0, 0), &[], 0)).unwrap();
    assert_eq!(outcome, AppendOutcome::Installing);

    follower.begin_snapshot();
    follower.handle_snapshot_written();
    assert_eq!(follower.log().last(), base);
    assert_eq!(follower.durable_index(), base.index);
}

/// Returns a cluster in which node 2 has five entries of term 1, and has just received an INSTALL.
fn install_over_five_entries(base: EntryId) -> Cluster {
    let mut cluster = Cluster::with_logs(&["1 1 2", "1 1 1 1 1", "1 1 2"]);
    let follower = cluster.node_mut(2);
    let members = follower.members().clone();

    follower.handle_append_entries(1, &append_entries(2, entry_id(0, 0), &[], 0)).unwrap();
    follower.begin_receiving(1).unwrap();
    follower.handle_install(1, SnapshotMeta { base, members }).unwrap();
    cluster
}

/// Otherwise the follower would need another transfer as soon as the first one ends.
#[test]
fn entries_written_during_a_slow_transfer_are_retained_for_the_follower() {
    // More than the 64 MiB that a leader normally retains.
    const WRITTEN_MIB: usize = 80;
    let mut cluster = Cluster::with_lagging_follower();
    let mut transfer = StateTransfer::default();

    cluster.replicate(1, &[2]).append(1, 3);
    let slow_step = cluster.send_transfer_step(1, 3, &mut transfer);
    let first_written = cluster.node(1).next_entry_id().index;
    for number in 0..WRITTEN_MIB {
        let value = vec![7; uneven_len(number, 1024 * 1024)];
        cluster.forward_write(2, 1, Operation::put(b"large", &value));
        cluster.replicate(1, &[2]);
    }
    cluster.deliver_transfer_step(1, 3, &mut transfer, &slow_step);
    finish_transfer(&mut cluster, &mut transfer);

    cluster.append(1, 3).compact(3);
    for _ in 0..2 * WRITTEN_MIB {
        cluster.append(1, 3);
    }
    assert!(cluster.node_mut(1).next_transfer_step(3).is_none(), "another transfer is needed");
    assert_eq!(cluster.commit_index(3), cluster.commit_index(1));

    // Now that the follower has caught up, the normal limit applies again.
    cluster.put(1, "later").replicate(1, &[2, 3]);
    assert!(cluster.node(1).log().get(first_written).is_none(), "the log has not shrunk");
}

/// Otherwise a follower whose transfer never ends would use up the leader's memory.
#[test]
fn entries_are_retained_for_a_stalled_transfer_only_up_to_a_limit() {
    // The last four fit into the limit of 256 MiB. So would the first, but a log has no gaps.
    const COMMAND_MIB: [usize; 6] = [1, 100, 60, 1, 120, 60];
    let mut cluster = Cluster::with_lagging_follower();
    cluster.replicate(1, &[2]).append(1, 3);
    cluster.send_transfer_step(1, 3, &mut StateTransfer::default());

    // The test plays node 2 and the state machine. Zeros that are never read take no memory.
    let leader = cluster.machine_mut(1);
    let mut indexes = Vec::new();
    for mib in COMMAND_MIB {
        let index = leader.store_replica.raft.propose(vec![0; mib * 1024 * 1024]).unwrap().index;
        leader.write();
        leader.sync(leader.disk.end());

        let raft = &mut leader.store_replica.raft;
        let request = raft.next_append_entries(2).unwrap();
        let outcome = AppendOutcome::Accepted(index);
        let reply = AppendEntriesReply { term: request.term, read_round: 0, outcome };
        raft.handle_append_entries_reply(2, &request, &reply);
        raft.mark_applied(index);
        indexes.push(index);
    }

    assert_eq!(leader.replica().log().last_compacted.index, indexes[1]);
}

/// The log's budget counts the length of a command, so spare capacity would be memory beyond it.
#[test]
fn a_proposed_command_keeps_no_spare_capacity() {
    let mut cluster = Cluster::with_lagging_follower();
    let mut command = Vec::with_capacity(4_096);
    command.push(0);

    let entry = cluster.node_mut(1).propose(command).unwrap();

    let Payload::Command(stored) = &entry.payload else { panic!("not a command") };
    assert_eq!(stored.capacity(), 1);
}
