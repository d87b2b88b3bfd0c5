//! What the reply to a write waits for, and what its error may claim.

use super::clients::{
    TestClient, assert_fails_with, finish, prepare_linearizable_read, set_request, write,
};
use super::links::{FOLLOWER_TERM, commit_all, depose, elect, elected_leader, follower_of_node_2};
use super::*;
use crate::command::operation::{Mutation, Operation};
use crate::consensus::state_machine::request::AtomicRequest;

#[test]
fn a_leader_holds_back_a_write_until_it_is_committed() {
    let (leader, mut link) = elected_leader(&ModelDisk::default());
    let mut batch = leader.consensus.new_batch();
    write(&leader, b"k", &mut batch);

    let client = finish(&leader, batch);
    assert!(client.is_held_back(), "only one disk has the write");

    link.accept_append();
    client.result().expect("two disks have the write");
}

#[test]
fn replication_and_write_replies_do_not_wait_for_entries_to_be_applied() {
    let (leader, mut link) = elected_leader(&ModelDisk::default());
    let mut batch = leader.consensus.new_batch();
    write(&leader, b"k", &mut batch);

    // Hold the lock, as another thread would while it applies a long `FLUSHALL`.
    let _apply_guard = leader.consensus.applier.pause();
    let replication = thread::spawn(move || link.accept_append());

    wait_for("the link", || replication.is_finished().then_some(()));
    finish(&leader, batch).result().expect("the write is committed");
}

#[test]
fn a_batch_whose_only_write_was_replaced_fails_as_not_stored() {
    let (leader, _) = elected_leader(&ModelDisk::default());
    let mut batch = leader.consensus.new_batch();
    write(&leader, b"k", &mut batch);

    depose(&leader);

    assert_fails_with(finish(&leader, batch).result(), "(not stored)");
}

#[test]
fn a_batch_with_one_committed_and_one_replaced_write_has_an_unknown_outcome() {
    for waits_in_between in [false, true] {
        let (leader, mut link) = elected_leader(&ModelDisk::default());
        let mut batch = leader.consensus.new_batch();
        write(&leader, b"first", &mut batch);
        commit_all(&leader, &mut link);

        // Before a `SCAN`, a connection waits for its writes without sending their replies.
        if waits_in_between {
            batch.wait_for_earlier_requests().expect("the first write is committed");
        }
        write(&leader, b"second", &mut batch);
        depose(&leader);

        assert_fails_with(finish(&leader, batch).result(), "outcome unknown");
    }
}

/// Committing an entry commits the earlier ones of its term, but says nothing about an entry that
/// an intervening leader has replaced.
#[test]
fn a_committed_write_of_a_later_term_does_not_vouch_for_an_earlier_one() {
    let (leader, mut link) = elected_leader(&ModelDisk::default());
    let mut batch = leader.consensus.new_batch();
    write(&leader, b"replaced", &mut batch);
    depose(&leader);

    elect(&leader, &mut link);
    write(&leader, b"committed", &mut batch);
    commit_all(&leader, &mut link);

    assert_fails_with(finish(&leader, batch).result(), "outcome unknown");
}

/// The batch fails in a read, before it has looked at what became of its write.
#[test]
fn a_batch_that_fails_before_it_waits_for_its_write_has_an_unknown_outcome() {
    let (leader, mut link) = elected_leader(&ModelDisk::default());
    let mut batch = leader.consensus.new_batch();
    write(&leader, b"k", &mut batch);
    commit_all(&leader, &mut link);
    prepare_linearizable_read(&mut batch).expect("the node is the leader");

    depose(&leader);
    elect(&leader, &mut link);
    prepare_linearizable_read(&mut batch).expect_err("the batch's first read may be stale");

    assert!(contents_of(leader.consensus.applier.store()).contains_key("k"));
    assert_fails_with(finish(&leader, batch).result(), "outcome unknown");
}

#[test]
fn a_failed_read_does_not_fail_the_rest_of_its_batch() {
    let (leader, mut link) = elected_leader(&ModelDisk::default());
    let consensus = &leader.consensus;
    let mut batch = leader.consensus.new_batch();
    write(&leader, b"k", &mut batch);
    commit_all(&leader, &mut link);

    // This makes reads fail at once, without waiting for a leader.
    consensus.driver.stop_serving("removed".into());
    for _ in 0..2 {
        prepare_linearizable_read(&mut batch).expect_err("the node serves no reads");
    }

    finish(&leader, batch).result().expect("the write is committed");
}

#[test]
fn a_busy_leader_does_not_claim_that_there_is_no_leader() {
    let (leader, _) = elected_leader(&ModelDisk::default());

    let reason = leader.consensus.refusals.unavailable_reason().to_string();

    assert!(!reason.contains("no leader"), "{reason}");
}

#[test]
fn wait_backs_off_between_its_requests_to_the_leader() {
    let (leader, mut link) = elected_leader(&ModelDisk::default());
    let client = TestClient::spawn(&leader, |consensus| {
        Ok(consensus.forwarder.wait_for_replicas(
            &mut Some(Index::MAX),
            1,
            Duration::from_millis(500),
        ))
    });

    // The follower confirms every read round at once.
    while !client.is_finished() {
        link.accept_append();
    }

    assert_eq!(client.result().expect("`WAIT` cannot fail"), 0);
    let rounds = leader.consensus.driver.inspect_replica(|replica| replica.counts().read_rounds);
    assert!(rounds < 20, "{rounds} read rounds in half a second");
}

/// Starts a client that writes at a follower, and finishes when its reply may be sent.
fn start_forwarded_write(follower: &TestNode) -> TestClient<()> {
    TestClient::spawn(follower, |consensus| {
        let mut batch = consensus.new_batch();
        batch.write(&set_request(b"k"))?;
        batch.finish()
    })
}

#[test]
fn a_follower_holds_back_a_forwarded_write_until_it_is_committed() {
    let (follower, mut link) = follower_of_node_2(&ModelDisk::default());
    let client = start_forwarded_write(&follower);
    let prev_log = EntryId { index: 1, term: FOLLOWER_TERM };
    let entry = put_entry(2, FOLLOWER_TERM, "k", "1");

    link.receive();
    link.report_appended(entry.index);
    let request = append_request(FOLLOWER_TERM, prev_log, 1, &[entry]);
    follower.append(&request).expect("accepted");
    assert!(client.is_held_back(), "the follower has the entry, but it is not committed");

    follower.append(&AppendEntries { leader_commit: 2, ..request }).expect("accepted");
    client.result().expect("the entry is committed");
}

/// The leader may have executed the write. A second execution could count an `INCR` twice.
#[test]
fn a_write_whose_reply_is_lost_is_not_forwarded_again() {
    let (follower, mut link) = follower_of_node_2(&ModelDisk::default());
    let client = start_forwarded_write(&follower);

    link.receive();
    link.break_and_reconnect();

    wait_for("the client", || {
        assert_eq!(link.try_receive(), None, "the write was sent twice");
        client.is_finished().then_some(())
    });
    assert_fails_with(client.result(), "outcome unknown");
}

#[test]
fn a_write_that_the_leader_has_turned_down_is_forwarded_again() {
    let (follower, mut link) = follower_of_node_2(&ModelDisk::default());
    let _client = start_forwarded_write(&follower);

    let first_attempt = link.receive();
    link.decline();
    link.end_pause();

    assert_eq!(link.receive(), first_attempt);
}

/// A follower buffers a plain `SET`. If it is elected before the batch ends, it must not append the
/// connection's next write first.
#[test]
fn a_write_does_not_overtake_one_that_was_buffered_before_an_election() {
    let (node, mut link) = follower_of_node_2(&ModelDisk::default());
    let mut batch = node.consensus.new_batch();
    let plain_set = |value| {
        let mutations = vec![Mutation::Key(Operation::put(b"k", value))];
        AtomicRequest { mutations, ..AtomicRequest::default() }
    };

    batch.write(&plain_set(b"first")).expect("there is a leader");
    elect(&node, &mut link);
    batch.write(&plain_set(b"second")).expect("the node is the leader");

    let client = finish(&node, batch);
    assert!(client.is_held_back());
    commit_all(&node, &mut link);
    client.result().expect("both writes are committed");

    node.consensus.applier.apply_entries();
    assert_eq!(contents_of(node.consensus.applier.store())["k"], b"second");
}

/// Taken for an abort, the leader's error would make the client try the same request again.
#[test]
fn a_follower_passes_on_the_error_with_which_the_leader_has_evaluated_a_write() {
    let (follower, mut link) = follower_of_node_2(&ModelDisk::default());
    let client = start_forwarded_write(&follower);

    link.receive();
    link.report_result(2, OpResult::Error("too large".into()));

    assert_fails_with(client.result(), "too large");
}
