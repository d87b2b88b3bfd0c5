//! What a linearizable read waits for (the ReadIndex and apply rules), on the leader and on a
//! follower.

use super::clients::{
    finish, prepare_linearizable_read, serve_clients, start_follower_read, write,
};
use super::links::{
    FOLLOWER_TERM, TestLink, commit_all, depose, elect, elected_leader, follower_of_node_2,
};
use super::*;
use crate::command::operation::{CurrentValue, Mutation, Operation, ResultKind};
use crate::consensus::applier::APPLY_BATCH_BYTES;
use crate::consensus::state_machine::request::AtomicRequest;
use crate::node::ConnectionState;
use crate::raft::{ReadRound, Replica};

/// The only entry of a new follower.
const FIRST_ID: EntryId = EntryId { index: 1, term: FOLLOWER_TERM };

/// Returns a batch in which the leader has read its store.
fn batch_with_read(leader: &TestNode) -> ClientBatch {
    let mut batch = leader.consensus.new_batch();
    prepare_linearizable_read(&mut batch).expect("the node is the leader");
    batch
}

#[test]
fn a_leader_holds_back_a_read_until_a_majority_has_confirmed_its_round() {
    let (leader, mut link) = elected_leader(&ModelDisk::default());

    let client = finish(&leader, batch_with_read(&leader));
    assert!(client.is_held_back(), "no follower has replied since the read");

    // This moves no index, so it also shows that the confirmation alone wakes the client.
    link.accept_append();
    client.result().expect("the round is confirmed");
}

#[test]
fn a_leader_that_is_deposed_before_the_confirmation_fails_the_read() {
    let (leader, _) = elected_leader(&ModelDisk::default());
    let client = finish(&leader, batch_with_read(&leader));
    assert!(client.is_held_back());

    depose(&leader);

    client.result().expect_err("the value may be stale");
}

/// Another leader may have overwritten the value between the two terms.
#[test]
fn a_round_of_a_later_term_does_not_confirm_a_read() {
    let (leader, mut link) = elected_leader(&ModelDisk::default());
    let batch = batch_with_read(&leader);
    let mut batch_with_two_reads = batch_with_read(&leader);

    depose(&leader);
    elect(&leader, &mut link);

    finish(&leader, batch).result().expect_err("the value may be stale");
    prepare_linearizable_read(&mut batch_with_two_reads)
        .expect_err("the batch's first read may be stale");
}

/// The write proves only that this node was the leader in the earlier term.
#[test]
fn a_write_of_another_term_does_not_confirm_a_read() {
    let (leader, mut link) = elected_leader(&ModelDisk::default());
    let mut batch = leader.consensus.new_batch();
    write(&leader, b"k", &mut batch);
    commit_all(&leader, &mut link);
    depose(&leader);
    elect(&leader, &mut link);

    prepare_linearizable_read(&mut batch).expect("the node is the leader");
    let client = finish(&leader, batch);
    assert!(client.is_held_back(), "no follower has replied since the read");

    link.accept_append();
    client.result().expect("the round is confirmed");
}

/// A check that finds nothing to delete waits for an entry that was committed before the read.
#[test]
fn a_check_for_an_expired_key_does_not_confirm_a_read() {
    let (leader, mut link) = elected_leader(&ModelDisk::default());
    let mut batch = batch_with_read(&leader);
    let mutations = vec![Mutation::Key(Operation::read(b"k", ResultKind::Flag))];
    let check = AtomicRequest { mutations, ..AtomicRequest::default() };
    batch.write(&check).expect("the node is the leader");

    let client = finish(&leader, batch);
    assert!(client.is_held_back(), "no follower has replied since the read");

    link.accept_append();
    client.result().expect("the round is confirmed");
}

/// A write is acknowledged as soon as it is committed, which may be before it is applied.
#[test]
fn a_read_applies_the_committed_entries_first() {
    let (leader, mut link) = elected_leader(&ModelDisk::default());
    let mut batch = leader.consensus.new_batch();
    write(&leader, b"k", &mut batch);
    commit_all(&leader, &mut link);
    finish(&leader, batch).result().expect("the write is committed");
    assert_eq!(leader.consensus.applier.store().size().keys, 0, "no thread has applied the entry");

    batch_with_read(&leader);

    assert_eq!(leader.consensus.applier.store().size().keys, 1);
}

#[test]
fn another_clients_write_is_not_revealed_before_it_is_committed() {
    let (leader, mut link) = elected_leader(&ModelDisk::default());
    let mut batch = leader.consensus.new_batch();
    write(&leader, b"own", &mut batch);
    write(&leader, b"others", &mut leader.consensus.new_batch());

    prepare_linearizable_read(&mut batch).expect("the node is the leader");
    let copy = batch.read_unapplied(b"others").expect("still the leader");
    let copy = copy.expect("it is not applied");
    assert_eq!(copy.record.expect("it is no delete").value(), Some(&b"1"[..]));
    let client = finish(&leader, batch);
    assert!(client.is_held_back());

    // The follower takes only the entry with the batch's own write.
    let request = link.receive_append();
    link.acknowledge(&request, request.last_index() - 1);
    assert!(client.is_held_back(), "the value may never be committed");

    link.accept_append();
    client.result().expect("both entries are committed");
}

/// The write confirms the read, so no read round would notice that the node has stepped down.
#[test]
fn a_leader_that_steps_down_during_a_read_still_sees_the_batchs_write() {
    let (leader, mut link) = elected_leader(&ModelDisk::default());
    let mut batch = leader.consensus.new_batch();
    write(&leader, b"k", &mut batch);
    prepare_linearizable_read(&mut batch).expect("the node is the leader");

    commit_all(&leader, &mut link);
    leader.consensus.driver.change_replica(Replica::resign);
    let copy = batch.read_unapplied(b"k").expect("the write is committed");

    assert!(copy.is_none(), "only a leader searches its entries");
    assert_eq!(leader.consensus.applier.store().size().keys, 1, "the store lacks the write");
}

#[test]
fn the_error_of_a_read_never_mentions_a_write() {
    for deletes_expired_key in [false, true] {
        let (leader, _) = elected_leader(&ModelDisk::default());
        let consensus = &leader.consensus;
        let mut batch = leader.consensus.new_batch();
        let version = Version::default();
        let expired = Record { version, key: b"k", value: Some(b"1"), expiry_ms: Some(1) };
        consensus.applier.store().apply_record(&expired);

        if deletes_expired_key {
            // When the leader evaluates this read, it appends a delete.
            let mutations = vec![Mutation::Key(Operation::read(b"k", ResultKind::Flag))];
            let request = AtomicRequest { mutations, ..AtomicRequest::default() };
            batch.write(&request).expect("the node is the leader");
        }
        prepare_linearizable_read(&mut batch).expect("the node is the leader");
        consensus.driver.seal_and_persist();

        depose(&leader);

        let error = finish(&leader, batch).result().expect_err("deposed").to_string();
        assert!(!error.contains("stored") && !error.contains("outcome"), "{error}");
    }
}

/// Sends the follower a heartbeat which says that a majority has confirmed `round`.
pub(super) fn confirm(follower: &TestNode, round: ReadRound) {
    let heartbeat = append_request(round.term, FIRST_ID, FIRST_ID.index, &[]);
    let heartbeat = AppendEntries { confirmed_read_round: round.number, ..heartbeat };
    follower.append(&heartbeat).expect("accepted");
}

#[test]
fn a_follower_holds_back_a_read_until_a_majority_has_confirmed_its_round() {
    let (follower, mut link) = follower_of_node_2(&ModelDisk::default());
    let client = start_follower_read(&follower);

    let round = link.give_read_index(FIRST_ID.index);
    assert!(client.is_held_back(), "the leader may have been deposed without knowing it");

    confirm(&follower, round);
    let batch = client.result().expect("the round is confirmed");
    finish(&follower, batch).result().expect("nothing has interfered");
}

/// The old leader's index may be from before a write that the new leader has acknowledged.
#[test]
fn a_follower_asks_a_new_leader_again_if_its_round_was_never_confirmed() {
    let (follower, mut old_link) = follower_of_node_2(&ModelDisk::default());
    let client = start_follower_read(&follower);
    old_link.give_read_index(FIRST_ID.index);
    assert!(client.is_held_back());

    let new_term = FOLLOWER_TERM + 1;
    let mut new_link = TestLink::connect(&follower, leader_of(new_term));
    follower.append(&append_request(new_term, FIRST_ID, FIRST_ID.index, &[])).expect("accepted");
    wait_for("a second request for a read index", || {
        assert!(!client.is_finished(), "the read has trusted the deposed leader's index");
        new_link.try_receive()
    });

    let entry = put_entry(2, new_term, "k", "1");
    let round = ReadRound { term: new_term, number: 1 };
    new_link.reply_with_read_index(round, entry.index);
    follower.append(&append_request(new_term, FIRST_ID, entry.index, &[entry])).expect("accepted");
    confirm(&follower, round);
    client.result().expect("the new leader's round is confirmed");
}

#[test]
fn a_follower_holds_back_a_read_until_it_has_applied_the_read_index() {
    let (follower, mut link) = follower_of_node_2(&ModelDisk::default());
    let client = start_follower_read(&follower);
    let entry = put_entry(2, FOLLOWER_TERM, "k", "1");

    let round = link.give_read_index(entry.index);
    confirm(&follower, round);
    assert!(client.is_held_back(), "the follower lacks an acknowledged write");

    let request = append_request(FOLLOWER_TERM, FIRST_ID, entry.index, &[entry]);
    follower.append(&request).expect("accepted");
    client.result().expect("the write is applied");
}

/// A transfer changes keys in no particular order, so a read during one could see a later write and
/// miss an earlier one.
#[test]
fn each_step_of_a_state_transfer_invalidates_a_followers_read() {
    let merge = PeerRequest::Merge(Vec::new());
    let install = install_request(EntryId { index: 9, term: FOLLOWER_TERM });

    for step in [merge, install] {
        let (follower, mut link) = follower_of_node_2(&ModelDisk::default());
        let client = start_follower_read(&follower);
        let round = link.give_read_index(FIRST_ID.index);
        confirm(&follower, round);
        let batch = client.result().expect("the round is confirmed");

        follower.begin_transfer(FOLLOWER_TERM).expect("accepted");
        follower.request(leader_of(FOLLOWER_TERM), step).expect("accepted");

        finish(&follower, batch).result().expect_err("the read may have seen half of the transfer");
    }
}

#[test]
fn a_state_transfer_invalidates_a_read_that_a_write_has_confirmed() {
    let (leader, mut link) = elected_leader(&ModelDisk::default());
    let mut batch = leader.consensus.new_batch();
    write(&leader, b"k", &mut batch);
    prepare_linearizable_read(&mut batch).expect("the node is the leader");
    commit_all(&leader, &mut link);

    depose(&leader);
    let next_term = leader.consensus.driver.inspect_replica(Replica::term);
    leader.begin_transfer(next_term).expect("accepted");
    leader.request(leader_of(next_term), PeerRequest::Merge(Vec::new())).expect("accepted");

    finish(&leader, batch).result().expect_err("the read may have seen half of the transfer");
}

/// A read goes straight to the store if all committed entries count as applied. So an entry must
/// not count before its last record is there.
#[test]
fn an_entry_counts_as_applied_only_once_it_is_in_the_store() {
    let node = TestNode::start(&ModelDisk::default());
    let entries = [first_entry(1), put_entry(2, 1, "first", "1"), put_entry(3, 1, "last", "1")];
    let request = encode_append_entries(&append_request(1, LOG_START, 3, &entries));
    node.request(leader_of(1), PeerRequest::Append(request)).expect("accepted");
    let applier = &node.consensus.applier;

    thread::scope(|scope| {
        // This keeps the applier from finishing.
        let _locked = applier.store().lock_for_write(b"last");
        scope.spawn(|| applier.apply_entries());

        wait_for("the first record", || applier.store().version(b"first"));
        assert!(node.consensus.driver.has_entries_to_apply());
    });
}

/// Returns a follower with three entries, of which the first is applied. The second sets the key
/// `big` and fills a batch, and the third sets the key `later`.
fn follower_with_two_batches(commit_index: Index) -> TestNode {
    let node = TestNode::start(&ModelDisk::default());
    let big_value = "v".repeat(APPLY_BATCH_BYTES);
    let entries =
        [first_entry(1), put_entry(2, 1, "big", &big_value), put_entry(3, 1, "later", "1")];
    let request = encode_append_entries(&append_request(1, LOG_START, 1, &entries));
    node.request(leader_of(1), PeerRequest::Append(request)).expect("accepted");
    node.consensus.applier.apply_entries();

    announce_commit(&node, commit_index);
    node
}

/// Sends a heartbeat with `commit_index` to a follower that has three entries.
fn announce_commit(node: &TestNode, commit_index: Index) {
    let heartbeat = append_request(1, EntryId { index: 3, term: 1 }, commit_index, &[]);
    let request = PeerRequest::Append(encode_append_entries(&heartbeat));
    node.request(leader_of(1), request).expect("accepted");
}

/// Otherwise a read would never end while clients commit entries faster than they are applied.
#[test]
fn a_read_does_not_apply_entries_that_were_committed_after_it_began() {
    let node = follower_with_two_batches(2);
    let applier = &node.consensus.applier;

    thread::scope(|scope| {
        let _locked = applier.store().lock_for_write(b"big");
        scope.spawn(|| applier.apply_entries_if_needed());
        wait_for("the read to begin", || applier.is_locked().then_some(()));
        announce_commit(&node, 3);
    });

    assert!(applier.store().version(b"big").is_some());
    assert!(applier.store().version(b"later").is_none());
    assert!(node.consensus.driver.has_entries_to_apply());
}

/// Otherwise a read would never get the lock while there is always another batch to apply.
#[test]
fn a_waiting_read_gets_its_turn_between_two_batches() {
    let node = follower_with_two_batches(3);
    let applier = &node.consensus.applier;
    let applied_index = || node.consensus.driver.inspect_replica(Replica::applied_index);

    thread::scope(|scope| {
        let locked = applier.store().lock_for_write(b"big");
        scope.spawn(|| applier.apply_entries());
        let is_applying = || applier.is_locked() && !applier.has_next_in_line();
        wait_for("the applier", || is_applying().then_some(()));

        let reader = scope.spawn(|| {
            let _apply_guard = applier.pause();
            applied_index()
        });
        wait_for("the read", || applier.has_next_in_line().then_some(()));
        drop(locked);

        assert_eq!(reader.join().expect("no panic"), 2);
    });

    assert_eq!(applied_index(), 3);
}

/// Otherwise the reply could show half of a transaction.
#[test]
fn no_entry_is_applied_while_mget_reads_its_keys() {
    let (leader, _) = elected_leader(&ModelDisk::default());
    let node = serve_clients(&leader);

    let mut was_paused = Vec::new();
    let mut visit = |_, _: Option<CurrentValue>| {
        was_paused.push(leader.consensus.applier.is_locked());
        Ok(())
    };
    node.get_many(&[b"a", b"b"], &mut ConnectionState::default(), &mut visit).expect("a leader");

    assert_eq!(was_paused, [true, true]);
}
