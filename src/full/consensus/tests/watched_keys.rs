//! What a transaction watches while a key's latest write is not in the node's store yet.

use super::clients::{TestClient, serve_clients, write};
use super::links::{
    FOLLOWER_TERM, TestLink, commit_all, depose, depose_by_writing, elect, elected_leader,
    follow_node_2, follower_of_node_2,
};
use super::*;
use crate::command::operation::{Mutation, Operation};
use crate::node::ConnectionState;
use crate::node::transaction::{OpResults, Watched};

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

/// Watches the missing key `inbox`. `READONLY` spares a follower the wait for its leader.
fn watch_inbox(member: &TestNode) -> Watched {
    let state = &mut ConnectionState::default();
    state.set_allows_stale_reads(true);

    let mut watched = Watched::default();
    serve_clients(member).watch([&b"inbox"[..]].into_iter(), &mut watched, state).unwrap();
    watched
}

/// Starts the `EXEC` of a write, on a connection that has sent `READONLY`.
fn start_exec(member: &TestNode, watched: Watched) -> TestClient<OpResults> {
    let node = serve_clients(member);

    TestClient::spawn(member, move |_| {
        let state = &mut ConnectionState::default();
        state.set_allows_stale_reads(true);
        node.execute_watched(&watched, &[Mutation::Key(Operation::put(b"ann", b"100"))], state)
    })
}

fn log_in_which_inbox_comes_and_goes() -> Vec<Arc<Entry>> {
    vec![
        first_entry(FOLLOWER_TERM),
        put_entry(2, FOLLOWER_TERM, "inbox", "100"),
        delete_entry(3, FOLLOWER_TERM, "inbox"),
    ]
}

/// Answers a follower's request for a read index, as a leader that has committed `log`.
fn confirm_read(follower: &TestNode, link: &mut TestLink, log: &[Arc<Entry>]) {
    let commit_index = last_id(log).index;
    let round = link.give_read_index(commit_index);

    let request = append_request(FOLLOWER_TERM, LOG_START, commit_index, log);
    let request = AppendEntries { confirmed_read_round: round.number, ..request };
    follower.append(&request).expect("accepted");
}

fn assert_aborts_without_forwarding(client: TestClient<OpResults>, link: &mut TestLink) {
    wait_for("the client to finish", || {
        assert!(link.try_receive().is_none(), "the transaction was sent to the leader");
        client.is_finished().then_some(())
    });
    assert_eq!(client.result().unwrap(), None);
}

#[test]
fn a_lagging_follower_catches_up_before_it_asks_its_trackers() {
    let (follower, mut link) = follower_of_node_2(&ModelDisk::default());

    let client = start_exec(&follower, watch_inbox(&follower));
    confirm_read(&follower, &mut link, &log_in_which_inbox_comes_and_goes());

    assert_aborts_without_forwarding(client, &mut link);
}

/// A program that embeds the node need not commit between its `WATCH` and its `EXEC`.
#[test]
fn exec_does_not_reuse_the_read_index_of_its_watch() {
    let (follower, mut link) = follower_of_node_2(&ModelDisk::default());
    let node = serve_clients(&follower);
    let log = log_in_which_inbox_comes_and_goes();

    let client = TestClient::spawn(&follower, move |_| {
        let state = &mut ConnectionState::default();
        let mut watched = Watched::default();
        node.watch([&b"inbox"[..]].into_iter(), &mut watched, state)?;
        node.execute_watched(&watched, &[], state)
    });
    confirm_read(&follower, &mut link, &log[..1]);
    confirm_read(&follower, &mut link, &log);

    assert_aborts_without_forwarding(client, &mut link);
}

#[test]
fn a_state_transfer_aborts_a_transaction_that_watches_a_missing_key() {
    let (follower, mut link) = follower_of_node_2(&ModelDisk::default());
    let log = log_in_which_inbox_comes_and_goes();
    let watched = watch_inbox(&follower);

    follower.receive_transfer(FOLLOWER_TERM, &log, last_id(&log)).expect("accepted");
    follower.compact().expect("the snapshot is written");
    let client = start_exec(&follower, watched);
    confirm_read(&follower, &mut link, &log);

    assert_aborts_without_forwarding(client, &mut link);
}

/// The key may have come and gone under a later leader, of which this node knows nothing yet.
#[test]
fn a_leader_confirms_its_term_before_it_trusts_its_trackers() {
    let (leader, _link) = elected_leader(&ModelDisk::default());

    let client = start_exec(&leader, watch_inbox(&leader));
    assert!(client.is_held_back(), "no follower has confirmed the term");
    depose(&leader);

    let error = client.wait_for_result().unwrap_err().to_string();
    assert!(error.ends_with("(not stored)"), "{error}");
}

#[test]
fn exec_waits_until_the_earlier_writes_of_its_batch_are_applied() {
    let (leader, mut link) = elected_leader(&ModelDisk::default());
    let client = start_exec_after_own_writes(&leader);

    commit_all(&leader, &mut link);

    assert_eq!(client.wait_for_result().unwrap(), None);
}

#[test]
fn an_exec_that_was_never_sent_is_not_in_doubt_even_if_earlier_writes_are() {
    let leader = TestNode::with_request_timeout(Duration::from_millis(100));
    let _old_leader = follow_node_2(&leader);
    elect(&leader, &mut TestLink::connect(&leader, 3));

    let error = start_exec_after_own_writes(&leader).wait_for_result().unwrap_err().to_string();

    assert!(error.ends_with("(nothing was changed)"), "{error}");
}

/// Watches `inbox`, creates it, deletes it, and starts an `EXEC`, all without a commit.
fn start_exec_after_own_writes(leader: &TestNode) -> TestClient<OpResults> {
    let node = serve_clients(leader);
    let watched = watch_inbox(leader);
    let mut state = ConnectionState::default();
    node.execute(&Operation::put(b"inbox", b"100"), &mut state).unwrap();
    node.execute(&Operation::delete(b"inbox"), &mut state).unwrap();

    let client =
        TestClient::spawn(leader, move |_| node.execute_watched(&watched, &[], &mut state));

    // Let the client run until it waits for the commit, or has given up.
    client.is_held_back();
    client
}
