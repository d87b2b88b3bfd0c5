//! Requests beyond a limit are refused, and none overflows.

use std::assert_matches;
use std::time::Duration;

use kvstore::command::operation::{Action, Mutation, OpResult, Operation};
use kvstore::config::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use kvstore::error::Code;
use kvstore::node::ConnectionState;
use kvstore::{Client, Configuration, Error, Node};

use super::cluster::{Cluster, DATABASE_COUNT, Setup, read, wait_until_unlocked};
use crate::common::{MIB, WAIT_TIMEOUT, assert_has, start_in_process, wait_until};

const LONG_KEY: &[u8] = &[b'k'; KEY_BYTES_MAX + 1];

#[test]
fn every_kind_of_node_refuses_a_key_or_a_value_beyond_the_limits() {
    // Zeros that are never read take no memory.
    let long_value = &vec![0; VALUE_BYTES_MAX + 1];

    for setup in [Setup::LoneInMemory, Setup::LoneOnDisk, Setup::EventualPair, Setup::RaftLeader] {
        let cluster = Cluster::start(setup);
        execute(cluster.node(), Operation::put(b"k", b"v")).unwrap();

        for (operation, reason) in [
            (Operation::put(b"", b"v"), "key is empty"),
            (Operation::put(LONG_KEY, b"v"), "key too long: 65537 bytes, at most 65536"),
            (Operation::delete(LONG_KEY), "key too long"),
            (Operation::put(b"k", long_value), "value too long"),
        ] {
            assert_has(execute(cluster.node(), operation).unwrap_err(), reason);
        }
        assert!(read(cluster.node(), b"k").unwrap().is_some_and(|stored| stored.value == b"v"));
    }
}

/// The sum of the two estimates must not wrap around to a size that fits.
#[test]
fn huge_offsets_do_not_get_a_write_past_the_memory_limit() {
    let server = start_in_process(|configuration| configuration.memory_bytes_max = MIB as u64);
    let large_value = vec![0; 2 * MIB];
    let action = Action::SetRange { offset: usize::MAX - large_value.len(), value: b"v" };
    let steps = [Operation { key: b"a", action }, Operation::put(b"b", &large_value)];

    let wants_results = true;
    let state = &mut ConnectionState::default();
    let result = server.node.execute_many(&steps.map(Mutation::Key), wants_results, state);
    server.stop().unwrap();

    assert_eq!(result.unwrap_err().refusal().code, Code::OutOfMemory);
}

#[test]
fn counting_a_database_that_does_not_exist_is_refused() {
    let cluster = Cluster::start(Setup::LoneInMemory);
    let state = &mut ConnectionState::default();

    state.database = DATABASE_COUNT - 1;
    assert_eq!(cluster.node().count_keys(state).unwrap(), 0);

    state.database = DATABASE_COUNT;
    assert_has(cluster.node().count_keys(state).unwrap_err().to_string(), "out of range");
}

#[test]
fn a_program_may_wait_for_its_peers_forever() {
    for setup in [Setup::EventualPair, Setup::RaftLeader] {
        let cluster = Cluster::start(setup);
        let state = &mut ConnectionState::default();
        cluster.node().execute(&Operation::put(b"k", b"v"), state).unwrap();
        cluster.node().commit(state).unwrap();

        assert_eq!(cluster.node().wait_for_peers(state, 1, Duration::MAX), 1, "{setup:?}");
    }
}

/// The client adds to its timeout for a large request, and for a slow command.
#[test]
fn a_client_may_wait_for_a_reply_forever() {
    let cluster = Cluster::start(Setup::LoneInMemory);
    let addresses = vec![cluster.servers[0].address.to_string()];
    let mut client = Client::connect_any(addresses, None, Duration::MAX).unwrap();

    client.put("k", vec![0; MIB]).unwrap();
    client.command(["KEYS", "*"]).unwrap();
}

#[test]
fn a_client_without_an_address_is_told_so() {
    for connect in [Client::connect_any, Client::connect_spread] {
        let error = connect(Vec::new(), None, WAIT_TIMEOUT).unwrap_err();

        assert_matches!(error, Error::Unreachable(_));
        assert_has(error.to_string(), "needs the address of at least one server");
    }
}

#[test]
fn a_raft_node_may_wait_for_a_commit_forever() {
    let directory = tempfile::tempdir().unwrap();
    let server = start_in_process(|configuration| {
        configuration.data_dir = Some(directory.path().into());
        configuration.raft.is_on = true;
        configuration.raft.election_timeout = Duration::from_millis(100);
        configuration.raft.request_timeout = Duration::MAX;
    });

    let result = execute(&server.node, Operation::put(b"k", b"v"));
    server.stop().unwrap();

    assert_eq!(result, Ok(OpResult::Ok));
}

#[test]
fn a_cluster_works_if_every_duration_is_forever() {
    for setup in [Setup::EventualPair, Setup::RaftFollower] {
        let cluster = Cluster::start_with(setup, set_every_duration_to_forever);
        let mut client = Client::builder()
            .address(cluster.servers[0].address)
            .timeout(WAIT_TIMEOUT)
            .connect()
            .unwrap();

        client.put("k", "v").unwrap();

        wait_until("the peer has the write", || {
            read(&cluster.servers[1].node, b"k").unwrap().is_some()
        });
    }
}

/// An overflow may happen in a background thread, which a test would not notice.
#[test]
fn no_constructor_leaves_a_node_with_a_duration_that_can_overflow() {
    let mut configuration = Configuration::default();
    set_every_duration_to_forever(&mut configuration);
    let forever = format!("{:?}", Duration::MAX);

    for node in [
        Node::new(configuration.clone()),
        Node::placeholder(configuration.clone()),
        Node::open(configuration).unwrap(),
    ] {
        let fields = format!("{:?}", node.configuration);
        assert!(!fields.contains(&forever), "{fields}");
    }
}

#[test]
fn a_new_cluster_can_be_forced_if_every_duration_is_forever() {
    let cluster = Cluster::start(Setup::RaftLeader);
    let mut configuration = cluster.node().configuration.clone();
    set_every_duration_to_forever(&mut configuration);
    cluster.servers[0].stop().unwrap();
    wait_until_unlocked(configuration.data_dir.as_ref().unwrap());

    let report = Node::force_new_cluster(&configuration).unwrap();

    assert_has(report, "now holds the new cluster");
}

fn set_every_duration_to_forever(configuration: &mut Configuration) {
    configuration.idle_timeout = Duration::MAX;
    configuration.replication.clock_skew_max = Duration::MAX;
    configuration.replication.tombstone_grace = Duration::MAX;
    configuration.raft.election_timeout = Duration::MAX;
    configuration.raft.request_timeout = Duration::MAX;
    configuration.limits.partial_request_timeout = Duration::MAX;
    configuration.limits.request_timeout = Duration::MAX;
    configuration.limits.password_timeout = Duration::MAX;
    configuration.limits.write_timeout = Duration::MAX;
    configuration.limits.seeds_timeout = Duration::MAX;
    configuration.limits.link_reply_timeout = Duration::MAX;
}

/// Executes and commits an operation. Returns the text of any error, so that it can be compared.
fn execute(node: &Node, operation: Operation) -> Result<OpResult, String> {
    let state = &mut ConnectionState::default();
    let result = node.execute(&operation, state).map_err(|error| error.to_string());
    node.commit(state).unwrap();
    result
}
