//! A graceful stop loses no acknowledged write. The node refuses new writes, sends the earlier ones
//! to its peers and its disk, and only then exits.

use std::fs;
use std::net::TcpStream;
use std::thread;
use std::time::{Duration, Instant};

use kvstore::client::Client;
use kvstore::command::operation::Operation;
use kvstore::node::ConnectionState;
use tempfile::TempDir;

use crate::common::unused_user::UnusedUser;
use crate::common::{
    FAST_ELECTIONS, MIB, Node, RaftCluster, RawConnection, Server, WAIT_TIMEOUT, assert_has,
    assert_lacks_message, assert_like, assert_ok, assert_within, encode_pipeline, format_reply,
    have_proc, http, own_keys, query, replicate, require, run_client, start_in_memory,
    start_in_process, under_load, wait_for_reply, wait_for_value, wait_until, wait_until_lost,
};

#[test]
fn a_graceful_stop_after_a_pipeline_replies_to_it_and_replicates_it() {
    const KEY_COUNT: usize = 20_000;

    let [mut node, peer] = start_in_memory(&[]);
    let mut connection = node.connect();
    let puts: String = (0..KEY_COUNT).map(|number| format!("PUT key{number} v\n")).collect();

    connection.send(puts + "SHUTDOWN\n");

    let replies = connection.read_to_end();
    assert!(replies == b"OK\n".repeat(KEY_COUNT), "each PUT has a reply, and SHUTDOWN has none");
    assert_eq!(node.take().exit_code(), Some(0));
    wait_for_reply(&peer, "DBSIZE", KEY_COUNT);
}

/// A member is a member even while the node cannot start the thread that would send it the writes.
#[test]
fn a_stop_warns_of_the_writes_that_a_member_without_a_link_lacks() {
    require!(have_proc("threads"));
    let Some(user) = UnusedUser::create() else { return };
    let mut server = Server::spawn(user.command("./kvstore server 0")).expect("the server starts");
    let mut connection = server.connect();
    connection.check("PING -> +PONG");

    // Leave one thread for the peer's connection, and none for the link to that peer. A thread of
    // the start may still be ending, and its place would go to the link.
    let threads = format!("/proc/{}/task", server.pid());
    wait_until("the thread that printed the port has ended", || {
        let mut tasks = fs::read_dir(&threads).unwrap().flatten();
        tasks.all(|task| fs::read(task.path().join("comm")).is_ok_and(|name| name != b"stdout\n"))
    });
    user.limit_threads(&server, fs::read_dir(&threads).unwrap().count() + 1);
    let peer = Server::start(&["--peer", &server.address()]);
    server.wait_for_log("cannot start a link");
    connection.set("name", "Ada");

    // The threads that end during the stop must not make room either.
    user.limit_threads(&server, 1);
    connection.send("*1\r\n$8\r\nSHUTDOWN\r\n");

    assert_eq!(server.exit_code(), Some(0));
    server.wait_for_log("stopped by SHUTDOWN");
    assert_has(server.log(), "stopping with 1 write that no peer is known to have");
    assert_like(server.log(), format!("…may be missing them: …:{}\n…", peer.port));
}

#[test]
fn a_raft_node_does_not_wait_for_a_client_that_ignores_the_replies_to_its_reads() {
    let mut cluster = RaftCluster::start(1, &[FAST_ELECTIONS]);
    let node = &mut cluster[0];
    let mut reader = node.connect();
    reader.set("large", vec![b'x'; MIB]);

    // These replies are more than the sockets can buffer.
    reader.send(encode_pipeline("GET large").repeat(64));
    reader.stream.peek(&mut [0]).expect("the replies begin to arrive");
    node.connect().send("SHUTDOWN\n");

    node.wait_for_log("stopped by SHUTDOWN");
    let log = node.take().log();
    assert_lacks_message(log, "src/full/consensus", "in doubt");
}

#[test]
fn a_graceful_stop_under_load_replicates_every_acknowledged_write() {
    // Only a write that races with the stop could be lost, so try several times.
    for _ in 0..3 {
        let [peer, mut node] = start_in_memory(&[]);

        let acknowledged_keys = stop_under_load(&mut node);

        assert_has_keys(&peer, &acknowledged_keys);
    }
}

#[test]
fn a_graceful_stop_under_load_keeps_every_acknowledged_write_on_the_disk() {
    let mut node = Node::disk().start();

    let acknowledged_keys = stop_under_load(&mut node);

    node.restart();
    assert_has_keys(&node, &acknowledged_keys);
}

#[test]
fn a_graceful_stop_waits_for_the_live_peer_and_not_for_the_dead_one() {
    let [mut node, paused_peer, mut dead_peer] = start_with_lagging_peer();
    dead_peer.kill();
    wait_until_lost(&node, dead_peer.port);

    check_that_the_stop_waits(&mut node, &paused_peer);
}

#[test]
fn a_graceful_stop_waits_for_a_slow_peer_although_another_has_every_write() {
    let [mut node, paused_peer, _quick_peer] = start_with_lagging_peer();

    check_that_the_stop_waits(&mut node, &paused_peer);
}

/// Returns a node that has made two writes, a paused peer that lacks them, and one that has them.
fn start_with_lagging_peer() -> [Node; 3] {
    let [node, paused_peer, other_peer] = start_in_memory(&[]);
    paused_peer.set_paused(true);

    // The first write may be in the paused peer's socket. The second is not sent to that peer until
    // it has acknowledged the first.
    for key in ["first", "second"] {
        assert_ok(&node, &format!("SET {key} v"));
        wait_for_value(&other_peer, key, Some("v"));
    }
    [node, paused_peer, other_peer]
}

fn check_that_the_stop_waits(node: &mut Node, paused_peer: &Node) {
    const OBSERVATION_TIME: Duration = Duration::from_millis(300);
    // A stop that waited for a dead peer would run into its timeout.
    const STOP_TIMEOUT_SECS: u64 = 5;

    let mut server = node.take();
    let started_at = Instant::now();
    server.connect().send("SHUTDOWN\n");
    thread::sleep(OBSERVATION_TIME);
    assert!(server.is_running(), "the node did not wait for the paused peer");
    paused_peer.set_paused(false);

    assert_eq!(server.exit_code(), Some(0));
    assert_within(STOP_TIMEOUT_SECS, started_at);
    assert_eq!(query(paused_peer, "MGET first second"), "v\nv\n");
}

#[test]
fn a_stopping_node_accepts_neither_writes_nor_connections() {
    const REFUSAL: &str = "ERROR stopping: ask another node (not stored)\n";

    let server = start_in_process(|_| ());
    let port = server.address.port();
    let mut connection = RawConnection::connect(port);
    let mut probe = RawConnection::connect(port);
    connection.assert_reply("PUT k before\n", "OK\n");
    assert_like(http::request(&mut probe, "GET /readyz").summary(), "200 …");

    server.node.stop.request();

    connection.assert_reply("PUT k after\nDELETE k\n", REFUSAL.repeat(2));
    connection.assert_reply("GET k\n", "before\n");
    let readiness = http::request(&mut probe, "GET /readyz");
    assert_like(readiness.summary(), "503 …stopping: this node is shutting down…");

    server.stop().unwrap();
    wait_until("the port is closed", || TcpStream::connect(("127.0.0.1", port)).is_err());
}

/// Such a write may be queued for the peers too late to be sent, so it must not be acknowledged.
#[test]
fn a_write_that_is_in_flight_when_the_stop_begins_has_an_unknown_outcome() {
    let server = start_in_process(|_| ());
    let mut writer = ConnectionState::default();
    server.node.execute(&Operation::put(b"in-flight", b"v"), &mut writer).unwrap();

    server.node.stop.request();

    let error = server.node.commit(&mut writer).unwrap_err();
    assert_eq!(error.to_string(), "stopping: ask another node (outcome unknown)");
    server.stop().unwrap();
}

/// With Raft, a commit means that a majority has the write, so no stop can lose it.
#[test]
fn a_raft_write_that_is_in_flight_when_the_stop_begins_is_acknowledged() {
    let directory = TempDir::new().unwrap();
    let server = start_in_process(|configuration| {
        configuration.data_dir = Some(directory.path().into());
        configuration.raft.is_on = true;
        configuration.raft.election_timeout = Duration::from_millis(200);
        configuration.raft.request_timeout = WAIT_TIMEOUT;
    });
    let mut writer = ConnectionState::default();
    server.node.execute(&Operation::put(b"in-flight", b"v"), &mut writer).unwrap();

    server.node.stop.request();

    server.node.commit(&mut writer).unwrap();
    server.stop().unwrap();
}

/// systemd stops a server this way, and kills whatever still runs when the command has returned.
#[test]
fn shutdown_returns_only_after_the_server_has_exited() {
    // Sending this to the peer makes the stop take a while.
    const VALUE_BYTES: usize = 20 * MIB;

    let directory = TempDir::new().unwrap();
    let options = ["--data-dir", directory.path().to_str().unwrap(), "--cluster", "stop"];
    let mut server = Server::start(&options);
    let peer = Node::memory().with(&["--cluster", "stop"]).peer(server.port).start();
    replicate(&server, "SET name Dylan", &peer);
    server.connect().set("last", vec![b'x'; VALUE_BYTES]);

    run_client(server.port, "SHUTDOWN").expect(0, "OK\n", "…");

    // A new server can use the port and the directory at once.
    let length_on_peer = peer.connect().query("STRLEN last");
    Node::memory().on_port(server.port).with(&options).start();
    assert_eq!(server.exit_code(), Some(0));

    // The peer had the last write by then, unless a busy machine has made the server give up on it.
    if length_on_peer != format!(":{VALUE_BYTES}") {
        server.wait_for_log("have not acknowledged the latest writes within 5s");
    }
}

/// How many writes must have been acknowledged for a test under load to mean something.
const ACKNOWLEDGED_WRITES_MIN: usize = 1_000;

/// Stops a node while four clients write. Returns the keys whose writes were acknowledged.
fn stop_under_load(node: &mut Node) -> Vec<String> {
    // The margin allows for keys that are already in the store, but not acknowledged yet.
    const KEYS_BEFORE_STOP: usize = ACKNOWLEDGED_WRITES_MIN + 100;

    let address = node.client_address();
    let keys_by_client = under_load(
        4,
        |client_index, _| write_until_disconnected(&address, client_index),
        || {
            wait_until("the clients are writing", || own_keys(node) > KEYS_BEFORE_STOP);
            node.stop();
        },
    );
    keys_by_client.concat()
}

/// Writes new keys until the connection fails. Returns the keys whose writes were acknowledged.
fn write_until_disconnected(address: &str, client_index: usize) -> Vec<String> {
    let mut acknowledged_keys = Vec::new();

    // On a busy machine, the node may have stopped before this client starts.
    let Ok(mut client) = Client::connect(address) else { return acknowledged_keys };

    for number in 0.. {
        let key = format!("{client_index}:{number}");
        let Ok(response) = client.request(&[b"SET", key.as_bytes(), b"v"]) else { break };

        // A stopping node refuses a write, or says that its outcome is unknown.
        if format_reply(response) == "OK" {
            acknowledged_keys.push(key);
        }
    }
    acknowledged_keys
}

/// Asserts that `node` has all the keys that [`stop_under_load`] has returned.
#[track_caller]
fn assert_has_keys(node: &Node, keys: &[String]) {
    assert!(keys.len() >= ACKNOWLEDGED_WRITES_MIN, "only {} were acknowledged", keys.len());
    assert_eq!(query(node, &format!("EXISTS {}", keys.join(" "))), keys.len().to_string());
}
