//! `--max-memory` counts the store, which a delete reaches only once it is committed and applied.

use super::clients::{TestClient, assert_fails_with, script_call, serve_clients_with};
use super::links::{FOLLOWER_TERM, commit_all, depose, elected_leader, follower_of_node_2};
use super::*;
use crate::command::operation::{Action, Expiry, ExpiryCondition, Mutation, Operation, ResultKind};
use crate::node::{ConnectionState, Node};
use crate::protocol::script::ScriptOutcome;

/// The memory has room for one such value, but not for two.
const VALUE: [u8; 600] = [b'v'; 600];
const MEMORY_BYTES_MAX: u64 = 1_000;

/// Returns a node whose memory is full of the key `old`.
fn serve_full_memory(member: &TestNode) -> Node {
    let mut configuration = member.consensus.configuration.clone();
    configuration.memory_bytes_max = MEMORY_BYTES_MAX;
    let node = serve_clients_with(member, configuration);
    apply_all(&[key_entry(1, 1, b"old", Some(&VALUE))], &node.store);
    node
}

/// Returns a full node, and a connection that has just executed `operation`, which is not
/// committed.
fn fill_and_execute(leader: &TestNode, operation: Operation) -> (Node, ConnectionState) {
    let node = serve_full_memory(leader);
    let mut state = ConnectionState::default();
    node.execute(&operation, &mut state).expect("a full node accepts the operation");
    (node, state)
}

/// Pipelines `operation` and a write for which there is no room yet.
fn start_write_behind(leader: &TestNode, operation: Operation) -> TestClient<()> {
    let (node, mut state) = fill_and_execute(leader, operation);
    TestClient::spawn(leader, move |_| {
        node.execute(&Operation::put(b"new", &VALUE), &mut state).map(drop)
    })
}

/// Pipelines a delete of `key` and a write, and checks that the write waits.
fn start_write_behind_delete(leader: &TestNode, key: &[u8]) -> TestClient<()> {
    let client = start_write_behind(leader, Operation::delete(key));

    assert!(client.is_held_back(), "the write has not waited for the delete");
    client
}

#[test]
fn a_write_can_use_the_room_of_a_delete_that_is_acknowledged_but_not_applied() {
    let (leader, mut link) = elected_leader(&ModelDisk::default());
    let (node, mut state) = fill_and_execute(&leader, Operation::delete(b"old"));
    commit_all(&leader, &mut link);
    node.commit(&mut state).expect("the delete is committed");

    let mset = [Mutation::Key(Operation::put(b"new", &VALUE))];
    let wants_results = false;
    node.execute_many(&mset, wants_results, &mut state).expect("the delete has made room");
}

#[test]
fn a_write_can_use_the_room_of_a_delete_in_the_same_pipeline() {
    let (leader, mut link) = elected_leader(&ModelDisk::default());
    let client = start_write_behind_delete(&leader, b"old");

    commit_all(&leader, &mut link);

    client.result().expect("the delete has made room");
}

#[test]
fn a_write_is_refused_if_the_delete_before_it_frees_nothing() {
    let (leader, mut link) = elected_leader(&ModelDisk::default());
    let client = start_write_behind_delete(&leader, b"missing");

    commit_all(&leader, &mut link);

    assert_fails_with(client.result(), "maxmemory");
}

#[test]
fn a_write_fails_without_effect_if_the_delete_before_it_is_lost() {
    let (leader, _link) = elected_leader(&ModelDisk::default());
    let client = start_write_behind_delete(&leader, b"old");

    depose(&leader);

    assert_fails_with(client.result(), "(not stored)");
}

/// Returns the operation of an `EXPIRE old`, or of one of its variants.
fn set_expiry_of_old(expiry: Expiry) -> Operation<'static> {
    let only = ExpiryCondition::Always;
    Operation { key: b"old", action: Action::SetExpiry { expiry, only, answer: ResultKind::Flag } }
}

/// A cache sends an `EXPIRE` after each `SET`. If each refusal waited, its pipeline would take one
/// commit for each pair.
#[test]
fn a_refusal_does_not_wait_for_a_write_that_only_sets_an_expiry() {
    for expiry in [Expiry::After(60_000), Expiry::At(1 << 46), Expiry::Never] {
        let (leader, _link) = elected_leader(&ModelDisk::default());

        let client = start_write_behind(&leader, set_expiry_of_old(expiry));

        assert_fails_with(client.result(), "maxmemory");
    }
}

#[test]
fn a_write_still_waits_for_a_delete_if_an_expiry_is_set_in_between() {
    let (leader, mut link) = elected_leader(&ModelDisk::default());
    let (node, mut state) = fill_and_execute(&leader, Operation::delete(b"old"));
    node.execute(&set_expiry_of_old(Expiry::After(60_000)), &mut state).expect("accepted");

    let client = TestClient::spawn(&leader, move |_| {
        node.execute(&Operation::put(b"new", &VALUE), &mut state).map(drop)
    });
    assert!(client.is_held_back(), "the write has not waited for the delete");
    commit_all(&leader, &mut link);

    client.result().expect("the delete has made room");
}

#[test]
fn a_refusal_does_not_wait_again_for_a_delete_that_is_committed() {
    for ends_batch in [false, true] {
        let (leader, mut link) = elected_leader(&ModelDisk::default());
        let (node, mut state) = fill_and_execute(&leader, Operation::delete(b"missing"));
        let write = Operation::put(b"new", &VALUE);

        commit_all(&leader, &mut link);
        if ends_batch {
            node.commit(&mut state).expect("the delete is committed");
        } else {
            node.execute(&write, &mut state).expect_err("the delete has freed nothing");
        }
        node.execute(&set_expiry_of_old(Expiry::After(60_000)), &mut state).expect("accepted");

        let client =
            TestClient::spawn(&leader, move |_| node.execute(&write, &mut state).map(drop));
        assert_fails_with(client.result(), "maxmemory");
    }
}

#[test]
fn a_write_can_use_the_room_of_a_flushall_in_the_same_pipeline() {
    let (leader, mut link) = elected_leader(&ModelDisk::default());
    let (node, mut state) = fill_and_execute(&leader, set_expiry_of_old(Expiry::Never));
    let wants_results = false;
    node.execute_many(&[Mutation::FlushAll], wants_results, &mut state).expect("accepted");

    let client = TestClient::spawn(&leader, move |_| {
        node.execute(&Operation::put(b"new", &VALUE), &mut state).map(drop)
    });
    assert!(client.is_held_back(), "the write has not waited for the `FLUSHALL`");
    commit_all(&leader, &mut link);

    client.result().expect("the `FLUSHALL` has made room");
}

/// Only the leader's run decides what the script writes.
#[test]
fn a_write_can_use_the_room_of_a_forwarded_script_in_the_same_pipeline() {
    let (follower, mut link) = follower_of_node_2(&ModelDisk::default());
    let node = serve_full_memory(&follower);
    let client = TestClient::spawn(&follower, move |_| {
        let state = &mut ConnectionState::default();
        node.forward_script(&script_call("return redis.call('DEL', 'old')"), state)?;
        node.execute(&Operation::put(b"new", &VALUE), state).map(drop)
    });

    link.receive();
    link.report_result(2, ScriptOutcome::Appended(b":1\r\n".to_vec()).into_result());
    assert!(client.is_held_back(), "the write has not waited for the script");

    let entries = [delete_entry(2, FOLLOWER_TERM, "old")];
    let prev_log = EntryId { index: 1, term: FOLLOWER_TERM };
    follower.append(&append_request(FOLLOWER_TERM, prev_log, 2, &entries)).expect("accepted");
    client.result().expect("the script has made room");
}

#[test]
fn a_write_can_use_the_room_of_any_write_that_frees_memory() {
    let operations = [
        set_expiry_of_old(Expiry::After(0)),
        set_expiry_of_old(Expiry::At(1)),
        Operation::put(b"old", b"shorter"),
    ];

    for operation in operations {
        let (leader, mut link) = elected_leader(&ModelDisk::default());
        let client = start_write_behind(&leader, operation);
        assert!(client.is_held_back(), "the write has not waited for {operation:?}");

        commit_all(&leader, &mut link);

        client.result().expect("the earlier write has made room");
    }
}
