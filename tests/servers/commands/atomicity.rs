//! A command that touches several keys is atomic on the node that executes it. Neither a concurrent
//! reader nor a crash reveals half of it.

use std::fs;

use kvstore::command::operation::{Mutation, Operation};
use kvstore::config::FsyncPolicy;
use kvstore::internals::base::cluster_time_ms;
use kvstore::node::ConnectionState;
use kvstore::node::transaction::Watched;
use kvstore::{Configuration, NodeServer};

use crate::common::{
    FAULT_INJECTION, MIB, NIL, Node, RawConnection, assert_ok, in_threads, query,
    start_and_connect, start_in_memory, test_cases, under_load, wait_for_peer_state,
    wait_for_reply, wait_for_value, wait_until, wait_until_ready,
};

/// Enough keys that a reader would often find a write half done.
const KEY_COUNT: usize = 200;

/// Requests that read the first and the last key, each with all the replies that it may get.
const READS: &[(&str, &[&str])] = &[
    ("MGET key0 key199", &["[nil, nil]", "['a', 'a']", "['b', 'b']"]),
    ("EXISTS key199 key0", &[":0", ":2"]),
    ("DBSIZE", &[":0", ":200"]),
    (
        "MULTI; STRLEN key0; STRLEN key199; EXEC",
        &["+OK; +QUEUED; +QUEUED; [:0, :0]", "+OK; +QUEUED; +QUEUED; [:1, :1]"],
    ),
    (
        r#"EVAL 'return redis.call("GET", KEYS[1]) == redis.call("GET", KEYS[2])' 2 key0 key199"#,
        &[":1"],
    ),
];

test_cases! {
    readers_never_see_half_of_a_write => check_atomicity(Node::disk(), 0);
    readers_never_see_half_of_a_write_in_another_database => check_atomicity(Node::disk(), 3);
    readers_never_see_half_of_a_write_with_raft => check_atomicity(Node::raft(), 0);
}

#[test]
fn a_key_may_appear_twice_in_one_command() {
    let mut node = Node::disk().start();
    node.connect().check(
        "MSET a 1 b 2 c 3 a 4  -> +OK
         DEL b missing b       -> :1
         MGET a b c            -> ['4', nil, '3']",
    );

    node.restart();
    node.connect().check("MGET a b c -> ['4', nil, '3']");
}

#[test]
fn a_crash_while_an_mset_is_logged_keeps_none_of_its_keys() {
    let mut node = Node::disk().start();
    assert_ok(&node, "MSET first old second old");
    assert_ok(&node, "MSET first new second interrupted");
    node.kill();

    // Cut the log just before the last value, as a power loss can.
    let path = node.directory().join("0000000001.log");
    let log = fs::read(&path).unwrap();
    let last_value = b"interrupted";
    let cut = log.windows(last_value.len()).position(|bytes| bytes == last_value);
    fs::write(&path, &log[..cut.expect("the log contains the value")]).unwrap();

    node.restart();
    node.connect().check("MGET first second -> ['old', 'old']");
}

/// If a peer had a key of an `MSET` that is still in the log's buffer, a crash could leave the node
/// with only that key. The node runs inside this test, which never commits: that keeps the window
/// open until a link closes it.
#[test]
fn a_peer_gets_no_key_of_an_atomic_write_before_the_log_has_all_of_them() {
    let directory = tempfile::tempdir().unwrap();
    let configuration = Configuration {
        port: 0,
        data_dir: Some(directory.path().into()),
        fsync: FsyncPolicy::Always,
        ..Configuration::default()
    };
    let server = NodeServer::start(kvstore::Node::open(configuration).unwrap()).unwrap();
    let node = &server.node;
    let peer = Node::memory().peer(server.address.port()).start();
    wait_for_peer_state(&peer, server.address.port(), "live");
    wait_until_ready(&peer);

    // A peer's anti-entropy round makes the node fsync too, and could hide one mistake.
    for round in 0..10 {
        let value = round.to_string();
        let puts = [b"a", b"b"].map(|key| Mutation::Key(Operation::put(key, value.as_bytes())));

        // Alternate between the path of an `MSET` and that of a transaction.
        let state = &mut ConnectionState::default();
        if round % 2 == 0 {
            let wants_results = false;
            node.execute_many(&puts, wants_results, state).unwrap();
        } else {
            node.execute_watched(&Watched::default(), &puts, state).unwrap();
        }

        wait_for_value(&peer, "a", Some(&value));
        assert_eq!(node.uncommitted_bytes(), 0, "round {round}");
    }
    server.stop().unwrap();
}

#[test]
fn a_delete_of_several_keys_also_removes_those_that_have_not_arrived() {
    const CLOCK_MARGIN_MS: u64 = 10;

    let [first, second] = start_in_memory(&[FAULT_INJECTION]);
    first.set_partitioned(true);
    assert_ok(&second, "MSET a 1 b 1 c 1");

    // The delete must be the later write, and timestamps have a resolution of one millisecond.
    let written_ms = cluster_time_ms();
    wait_until("the clock advances", || cluster_time_ms() > written_ms + CLOCK_MARGIN_MS);
    assert_eq!(query(&first, "DEL a b"), "0");

    first.set_partitioned(false);
    for node in [&first, &second] {
        wait_for_reply(node, "MGET a b c", format!("{NIL}\n{NIL}\n1\n"));
    }
}

/// A transaction holds at most 64 MiB. Each of these two requests is larger than that.
#[test]
#[ignore = "sends requests of many megabytes"]
fn a_request_that_is_too_large_for_a_transaction_still_succeeds() {
    let (_server, mut connection) = start_and_connect(&[]);

    let value = vec![b'v'; 40 * MIB];
    assert_eq!(connection.call(&[b"MSET", b"a", &value, b"b", &value]), "+OK");
    connection.check(&format!("STRLEN b -> :{}", value.len()));

    let long_key = vec![b'k'; 60_000];
    let mut delete: Vec<&[u8]> = vec![b"DEL", b"a", b"b"];
    delete.resize(1_200, &long_key);
    assert_eq!(connection.call(&delete), ":2");
}

/// Runs [`READS`] while two clients keep setting and deleting all keys.
fn check_atomicity(node: Node, database: u8) {
    const WRITERS: usize = 2;

    let node = node.start();
    wait_until_ready(&node);

    under_load(
        READS.len(),
        |reader, should_continue| {
            let (request, valid_replies) = READS[reader];
            let mut connection = connect_to_database(&node, database);
            while should_continue() {
                let reply = connection.query(request);
                assert!(valid_replies.contains(&reply.as_str()), "{request} -> {reply}");
            }
        },
        || {
            in_threads(WRITERS, |writer| set_and_delete_all_keys(&node, database, writer));
        },
    );
}

/// Repeatedly sets all keys with one `MSET`, and deletes them with one `DEL`. Writers 0 and 1 name
/// the keys in opposite orders, which would deadlock if the server locked them in the order given.
fn set_and_delete_all_keys(node: &Node, database: u8, writer: usize) {
    const ROUNDS: usize = 10;

    let mut keys: Vec<String> = (0..KEY_COUNT).map(|number| format!("key{number}")).collect();
    let value = ["a", "b"][writer];
    if writer == 1 {
        keys.reverse();
    }
    let pairs: String = keys.iter().map(|key| format!(" {key} {value}")).collect();

    let mut connection = connect_to_database(node, database);
    for _ in 0..ROUNDS {
        assert_eq!(connection.query(&format!("MSET{pairs}")), "+OK");
        let deleted = connection.query(&format!("DEL {}", keys.join(" ")));
        assert!([":0", ":200"].contains(&deleted.as_str()), "DEL -> {deleted}");
    }
}

/// Opens a connection, and selects `database` on it.
fn connect_to_database(node: &Node, database: u8) -> RawConnection {
    let mut connection = node.connect();
    connection.check(&format!("SELECT {database} -> +OK"));
    connection
}
