//! Once a batch has failed, none of its later writes is sent.
//!
//! A client pipelines two writes, and the first fails. If the second were still sent, it could take
//! effect without the first, or before it. And the batch's error could tell the client that a write
//! was not stored although it was.

use std::assert_matches;

use super::clients::{
    TestClient, plain_set, prepare_linearizable_read, script_call, serve_clients, set_request,
    write,
};
use super::links::{TestLink, depose, elect, elected_leader, follow_node_2, follower_of_node_2};
use super::reads::confirm;
use super::*;
use crate::command::operation::{Mutation, Operation};
use crate::consensus::clients::forward_script;
use crate::consensus::state_machine::evaluate::OPEN_ENTRY_BYTES_MAX;
use crate::node::ConnectionState;
use crate::node::transaction::Watched;

const SCRIPT: &str = "return redis.call('INCR', 'later')";

/// Receives a forwarded write, and breaks the connection before the reply.
fn lose_next_write(link: &mut TestLink) {
    let request = link.receive();
    assert_matches!(request, PeerRequest::Forward { wants_read: false, .. });
    link.break_and_reconnect();
}

/// Lets `client` finish, and asserts that the leader at the end of `link` gets nothing from it.
fn assert_sends_nothing_more(client: TestClient<()>, link: &mut TestLink) {
    wait_for("the client to finish", || {
        assert!(link.try_receive().is_none(), "a request was sent after the batch had failed");
        client.is_finished().then_some(())
    });
    client.result().expect("the client has run to its end");
}

#[test]
fn no_script_or_write_is_sent_behind_a_write_whose_reply_is_lost() {
    let (follower, mut link) = follower_of_node_2(&ModelDisk::default());
    let node = serve_clients(&follower);

    let client = TestClient::spawn(&follower, move |_| {
        let state = &mut ConnectionState::default();
        node.execute(&Operation::put(b"first", b"1"), state)?;

        // The `SET` waits in the buffer until the script needs the leader.
        node.forward_script(&script_call(SCRIPT), state).expect_err("the SET is lost");

        node.forward_script(&script_call(SCRIPT), state).expect_err("the batch has failed");
        node.execute(&Operation::put(b"later", b"1"), state).expect_err("the batch has failed");
        node.commit(state).expect_err("the batch has failed");
        Ok(())
    });
    lose_next_write(&mut link);

    assert_sends_nothing_more(client, &mut link);
}

/// The session checks for a failure too, so this test calls the batch itself.
#[test]
fn a_failed_batch_refuses_scripts_and_writes_by_itself() {
    let (follower, mut link) = follower_of_node_2(&ModelDisk::default());

    let client = TestClient::spawn(&follower, |consensus| {
        let batch = &mut consensus.new_batch();
        batch.write(&set_request(b"first")).expect_err("the reply is lost");

        forward_script::forward(&script_call(SCRIPT), batch).expect_err("the batch has failed");
        batch.write(&set_request(b"later")).expect_err("the batch has failed");
        Ok(())
    });
    lose_next_write(&mut link);

    assert_sends_nothing_more(client, &mut link);
}

#[test]
fn no_transaction_is_sent_behind_a_write_whose_reply_is_lost() {
    let (follower, mut link) = follower_of_node_2(&ModelDisk::default());
    let node = serve_clients(&follower);

    let client = TestClient::spawn(&follower, move |_| {
        let state = &mut ConnectionState::default();
        let mut watched = Watched::default();
        node.watch([&b"missing"[..]].into_iter(), &mut watched, state)?;
        node.execute(&Operation::put(b"first", b"1"), state)?;

        let transaction = [Mutation::Key(Operation::put(b"later", b"1"))];
        node.execute_watched(&watched, &transaction, state).expect_err("the SET is lost");
        Ok(())
    });
    confirm(&follower, link.give_read_index(1));
    lose_next_write(&mut link);

    assert_sends_nothing_more(client, &mut link);
}

/// The read must not report the key as missing right after the client has set it.
#[test]
fn a_read_that_finds_its_batchs_write_replaced_fails_and_no_write_follows_it() {
    const NEXT_LEADER: NodeId = 2;
    let (leader, _) = elected_leader(&ModelDisk::default());
    let mut batch = leader.consensus.new_batch();
    write(&leader, b"first", &mut batch);
    prepare_linearizable_read(&mut batch).expect("the node is the leader");

    depose(&leader);
    assert!(batch.read_unapplied(b"first").is_err(), "the read goes on without the write");

    let client = TestClient::spawn(&leader, move |_| {
        batch.write(&set_request(b"later")).expect_err("the batch has failed");
        Ok(())
    });
    assert_sends_nothing_more(client, &mut TestLink::connect(&leader, NEXT_LEADER));
}

#[test]
fn no_write_is_appended_behind_a_large_mset_that_has_timed_out() {
    // The leader stays full for the whole wait, so the length of the wait decides nothing.
    const REQUEST_TIMEOUT: Duration = Duration::from_millis(10);
    let leader = TestNode::with_request_timeout(REQUEST_TIMEOUT);
    follow_node_2(&leader);
    elect(&leader, &mut TestLink::connect(&leader, 3));
    let driver = &leader.consensus.driver;

    // One unapplied entry fills a log whose budget is one byte.
    write(&leader, b"filler", &mut leader.consensus.new_batch());
    driver.change_replica(|replica| replica.set_retained_log_bytes(1));
    let index_before = driver.with_store_replica(|replica| replica.last_index_with_open());

    let mut batch = leader.consensus.new_batch();
    let large_value = vec![0; OPEN_ENTRY_BYTES_MAX];
    batch.write(&plain_set(b"first", &large_value)).expect_err("the leader has no room");

    driver.change_replica(|replica| replica.set_retained_log_bytes(RETAINED_LOG_BYTES));
    batch.write(&plain_set(b"later", b"1")).expect_err("the batch has failed");
    batch.finish().expect_err("the batch has failed");

    assert_eq!(driver.with_store_replica(|replica| replica.last_index_with_open()), index_before);
}
