//! Which version a leader watches while a key's latest write is not committed yet.

use super::clients::{TestClient, serve_clients, write};
use super::links::{commit_all, depose_by_writing, elect, elected_leader};
use super::*;
use crate::command::operation::{Mutation, Operation};
use crate::node::ConnectionState;
use crate::node::transaction::Watched;

#[test]
fn renames_build_on_uncommitted_writes_and_share_their_commit() {
    let (leader, mut link) = elected_leader(&ModelDisk::default());
    let node = serve_clients(&leader);

    let client = TestClient::spawn(&leader, move |_| {
        let state = &mut ConnectionState::default();
        node.execute(&Operation::put(b"a", b"1"), state)?;
        node.rename(b"a", b"b", state)?;
        node.rename(b"b", b"c", state)?;
        node.commit(state)
    });
    assert!(client.is_held_back(), "nothing is committed yet");

    commit_all(&leader, &mut link);
    client.result().expect("one commit covers all three requests");

    leader.consensus.applier.apply_entries();
    let expected = Contents::from([("c".into(), b"1".to_vec())]);
    assert_eq!(contents_of(leader.consensus.applier.store()), expected);
}

#[test]
fn a_transaction_that_has_read_a_discarded_write_is_aborted() {
    // The key keeps its committed version, or gets a new one at the index of the discarded write.
    for next_leaders_key in ["other", "k"] {
        check_discarded_write_is_not_copied(next_leaders_key);
    }
}

/// Takes the steps of a script or a `RENAME`, with a change of leader between its read and its
/// write.
fn check_discarded_write_is_not_copied(next_leaders_key: &str) {
    let (leader, mut link) = elected_leader(&ModelDisk::default());
    let node = serve_clients(&leader);
    write(&leader, b"k", &mut leader.consensus.new_batch());
    commit_all(&leader, &mut link);

    let state = &mut ConnectionState::default();
    let mut watched = Watched::default();
    node.execute(&Operation::put(b"k", b"discarded"), state).expect("the node is the leader");
    let found = node.watch_and_get(b"k", &mut watched, state).expect("the node is the leader");
    let (value, _expiry) = found.expect("the key exists");
    assert_eq!(value, b"discarded");

    depose_by_writing(&leader, next_leaders_key);
    elect(&leader, &mut link);

    let copy = [Mutation::Key(Operation::put(b"copy", &value))];
    let results = node.execute_watched(&watched, &copy, state).expect("the node leads again");
    assert_eq!(results, None, "a value that was never stored has been copied");
}

#[test]
fn watch_waits_until_the_version_that_it_takes_is_committed() {
    let (leader, mut link) = elected_leader(&ModelDisk::default());
    let node = serve_clients(&leader);

    let client = TestClient::spawn(&leader, move |_| {
        let state = &mut ConnectionState::default();
        let mut watched = Watched::default();
        node.execute(&Operation::put(b"k", b"1"), state)?;
        node.watch([&b"k"[..]].into_iter(), &mut watched, state)?;
        node.execute_watched(&watched, &[], state)
    });
    assert!(client.is_held_back(), "a later GET could return a value older than the version");

    commit_all(&leader, &mut link);
    let results = client.result().expect("the node is the leader");
    assert!(results.is_some(), "a write before the WATCH has aborted the transaction");
}
