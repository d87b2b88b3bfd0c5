//! `--max-memory` counts the store, which a delete reaches only once it is committed and applied.

use super::clients::{TestClient, assert_fails_with, serve_clients_with};
use super::links::{commit_all, depose, elected_leader};
use super::*;
use crate::base::error::NOT_STORED;
use crate::command::operation::{Mutation, Operation};
use crate::node::{ConnectionState, Node};

/// The memory has room for one such value, but not for two.
const VALUE: [u8; 600] = [b'v'; 600];
const MEMORY_BYTES_MAX: u64 = 1_000;

/// Returns a node whose memory is full of the key `old`, and a connection that has just deleted
/// `key`. That delete is not committed.
fn fill_and_delete(leader: &TestNode, key: &[u8]) -> (Node, ConnectionState) {
    let mut configuration = leader.consensus.configuration.clone();
    configuration.memory_bytes_max = MEMORY_BYTES_MAX;
    let node = serve_clients_with(leader, configuration);
    apply_all(&[key_entry(1, 1, b"old", Some(&VALUE))], &node.store);

    let mut state = ConnectionState::default();
    node.execute(&Operation::delete(key), &mut state).expect("a full node accepts deletes");
    (node, state)
}

/// Pipelines a delete of `key` and a write, and checks that the write waits.
fn start_write_behind_delete(leader: &TestNode, key: &[u8]) -> TestClient<()> {
    let (node, mut state) = fill_and_delete(leader, key);
    let client = TestClient::spawn(leader, move |_| {
        node.execute(&Operation::put(b"new", &VALUE), &mut state).map(drop)
    });

    assert!(client.is_held_back(), "the write has not waited for the delete");
    client
}

#[test]
fn a_write_can_use_the_room_of_a_delete_that_is_acknowledged_but_not_applied() {
    let (leader, mut link) = elected_leader(&ModelDisk::default());
    let (node, mut state) = fill_and_delete(&leader, b"old");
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

    assert_fails_with(client.result(), NOT_STORED);
}
