//! Lists of steps that no command produces, and calls in an order that the server never uses.

use std::time::Duration;

use kvstore::command::operation::{Action, Mutation, OpResult, Operation, ResultKind};
use kvstore::node::ConnectionState;
use kvstore::node::transaction::Watched;

use super::calls::Method;
use super::cluster::{Cluster, Setup, read};
use crate::common::{RawConnection, WAIT_TIMEOUT, assert_has};

const WANTS_RESULTS: bool = true;

#[test]
fn each_step_after_a_read_is_executed_and_gets_its_own_kind_of_result() {
    let cluster = Cluster::start(Setup::LoneInMemory);
    let state = &mut ConnectionState::default();
    let exists = Mutation::Key(Operation::read(b"k", ResultKind::Flag));
    let get = Mutation::Key(Operation::read(b"k", ResultKind::OldValue));
    let put = Mutation::Key(Operation::put(b"k", b"v"));

    let results = cluster.node().execute_many(&[exists, put], WANTS_RESULTS, state).unwrap();
    assert_eq!(results, [OpResult::Integer(0), OpResult::Ok]);

    let results = cluster.node().execute_many(&[exists, get], WANTS_RESULTS, state).unwrap();
    assert_eq!(results, [OpResult::Integer(1), OpResult::Bytes(b"v".into())]);
}

#[test]
fn a_compare_and_set_fails_if_its_operation_cannot_be_applied() {
    let cluster = Cluster::start(Setup::LoneOnDisk);
    let operation = Operation { key: b"k", action: Action::IncrByFloat(b"word") };

    let state = &mut ConnectionState::default();
    let result = cluster.node().execute_if_version(None, &operation, state);

    assert_has(result.unwrap_err().to_string(), "not a valid float");
}

/// In eventual mode, a delete is recorded even if the key is missing, because a node that joins may
/// have a value.
#[test]
fn a_delete_is_recorded_unless_it_was_skipped() {
    let cluster = Cluster::start(Setup::LoneOnDisk);
    let node = cluster.node();
    let state = &mut ConnectionState::default();
    node.execute(&Operation::put(b"existing", b"v"), state).unwrap();
    node.commit(state).unwrap();

    let skip_one_if = |key| Operation { key, action: Action::SkipIfExists(1) };
    let cases: [(&[Operation], bool); 4] = [
        (&[skip_one_if(b"existing"), Operation::delete(b"existing")], false),
        (&[skip_one_if(b"existing"), Operation::delete(b"missing")], false),
        (&[skip_one_if(b"missing"), Operation::delete(b"missing")], true),
        // This is an `MSETNX` that stores nothing, and then a `DEL`.
        (&[skip_one_if(b"existing"), Operation::put(b"a", b"v"), Operation::delete(b"b")], true),
    ];

    for (operations, is_recorded) in cases {
        let steps: Vec<Mutation> = operations.iter().copied().map(Mutation::Key).collect();
        node.execute_watched(&Watched::default(), &steps, state).unwrap();

        assert_eq!(node.uncommitted_bytes() > 0, is_recorded, "{operations:?}");
        node.commit(state).unwrap();
    }
    assert!(read(node, b"existing").unwrap().is_some());
}

#[test]
fn a_second_wait_in_one_batch_covers_the_newer_write_in_eventual_mode() {
    check_second_wait(Setup::EventualPair);
}

#[test]
fn a_second_wait_in_one_batch_covers_the_newer_write_in_raft_mode() {
    check_second_wait(Setup::RaftLeaderOfThree);
}

/// The follower is up to date again, but the write has never left it.
#[test]
fn no_peer_counts_for_a_batch_that_has_failed() {
    let cluster = Cluster::start_with_request_timeout(Setup::RaftFollower, Duration::from_secs(1));
    let node = cluster.node();
    let mut operator = RawConnection::connect(cluster.servers[0].address.port());
    let state = &mut ConnectionState::default();

    // A follower only buffers this write, so it is the wait that fails to send it.
    node.execute(&Operation::put(b"k", b"v"), state).unwrap();
    operator.check("PARTITION * -> +OK");
    assert_eq!(node.wait_for_peers(state, 1, Duration::ZERO), 0);

    operator.check("HEAL -> +OK");
    assert_eq!(node.wait_for_peers(state, 1, WAIT_TIMEOUT), 0);
    node.commit(state).expect_err("the batch has failed");
}

/// With a message for each call, a program would wait for a thousand round trips.
#[test]
fn a_follower_forwards_single_steps_without_results_in_one_message() {
    let cluster = Cluster::start(Setup::RaftFollower);
    let node = cluster.node();
    let state = &mut ConnectionState::default();
    let increment = [Mutation::Key(Operation { key: b"n", action: Action::IncrBy(1) })];

    let wants_results = false;
    for _ in 0..1000 {
        node.execute_many(&increment, wants_results, state).unwrap();
    }
    node.commit(state).unwrap();

    let mut operator = RawConnection::connect(cluster.servers[0].address.port());
    assert_eq!(operator.info_number("raft_forwarded_writes"), 1);
    assert_eq!(read(node, b"n").unwrap().unwrap().value, b"1000");
}

/// Cuts one peer off between two writes, and checks that it counts only for the first.
fn check_second_wait(setup: Setup) {
    const SHORT_WAIT: Duration = Duration::from_millis(100);

    let cluster = Cluster::start(setup);
    let node = cluster.node();
    let peer_count = cluster.servers.len() - 1;
    let mut peer = RawConnection::connect(cluster.servers[1].address.port());
    let state = &mut ConnectionState::default();

    // These take the two paths of a write.
    let put = Mutation::Key(Operation::put(b"k", b"v"));
    let other_put = Mutation::Key(Operation::put(b"other", b"v"));
    let calls: [(Method, &[Mutation]); 2] =
        [(Method::Execute, &[put]), (Method::ExecuteMany, &[put, other_put])];

    for (method, steps) in calls {
        method.call(node, steps, state).unwrap();
        assert_eq!(node.wait_for_peers(state, peer_count, WAIT_TIMEOUT), peer_count);

        peer.check("PARTITION * -> +OK");
        method.call(node, steps, state).unwrap();
        assert_eq!(node.wait_for_peers(state, peer_count, SHORT_WAIT), peer_count - 1);

        peer.check("HEAL -> +OK");
        node.commit(state).unwrap();
    }
}
