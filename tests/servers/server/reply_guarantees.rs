//! What a reply guarantees: the data that it reveals is durable, an error says truly whether
//! anything may have changed, and `WAIT` counts only the peers that have the write.
//!
//! Some tests call the node directly, with one [`ConnectionState`] for each imagined client. That
//! lets them act between a client's write and its commit.

use std::io::Read;
use std::time::{Duration, Instant};

use kvstore::client::Client;
use kvstore::command::operation::{Mutation, Operation};
use kvstore::config::FsyncPolicy;
use kvstore::node::ConnectionState;
use kvstore::node::databases::prefix_keys;
use kvstore::node::transaction::Watched;
use kvstore::server::NodeServer;
use tempfile::TempDir;

use crate::common::{
    Node, RawConnection, Tmpfs, assert_has, assert_like, assert_within, encode_pipeline,
    format_reply, http, query, start_in_memory, start_in_process, start_linked, wait_for_text,
    wait_until_lost,
};

/// Executes a write, like a client whose thread has not reached its commit yet.
type UncommittedWrite<'a> = dyn Fn(&mut ConnectionState) -> Result<(), kvstore::Error> + 'a;

/// The size of a disk that a test fills up.
const DISK_MIB: u32 = 1;

/// Client A deletes `k`, and client B is told that `k` is missing. If the node then crashed before
/// the delete was in its log, `k` would come back. Each of these requests shows that `k` is
/// missing, or how many keys there are.
#[test]
fn a_reply_that_reveals_a_delete_waits_until_it_is_durable() {
    const RESP_REQUESTS: &str = "GET k; MGET k; EXISTS k; STRLEN k; TYPE k; DEL k; UNLINK k; \
        DELETE k; DBSIZE; KEYS *; SCAN 0; INFO; INFO keyspace; FLUSHALL; FLUSHDB";
    const HTTP_REQUESTS: [&str; 4] = ["GET /keys/k", "HEAD /keys/k", "DELETE /keys/k", "GET /keys"];
    const LINES: [&str; 5] = ["GET k\n", "EXISTS k\n", "DELETE k\n", "DBSIZE\n", "INFO\n"];

    let directory = TempDir::new().unwrap();
    let server = start_in_process(|configuration| {
        configuration.data_dir = Some(directory.path().into());
    });
    let mut requests: Vec<Vec<u8>> = RESP_REQUESTS.split("; ").map(encode_pipeline).collect();
    requests.extend(HTTP_REQUESTS.map(encode_http));
    requests.extend(LINES.map(Vec::from));

    for request in requests {
        delete_without_commit(&server);

        send_and_wait_for_reply(&server, &request);

        let uncommitted_bytes = server.node.uncommitted_bytes();
        assert_eq!(uncommitted_bytes, 0, "'{}' did not wait", request.escape_ascii());
    }

    server.stop().unwrap();
}

/// Each way of writing must leave a mark for later readers, and each way of reading must look for
/// it.
#[test]
fn a_read_waits_for_a_write_that_was_made_in_any_way() {
    let directory = TempDir::new().unwrap();
    let server = start_in_process(|configuration| {
        configuration.data_dir = Some(directory.path().into());
    });
    let node = &server.node;

    let put = Operation::put(b"k", b"v");
    let puts = [Mutation::Key(put), Mutation::Key(Operation::put(b"other", b"v"))];
    let delete = Operation::delete(b"k");
    let deletes = [Mutation::Key(delete), Mutation::Key(Operation::delete(b"other"))];
    let watched = Watched::default();
    let wants_results = true;

    let writes: [(&str, &UncommittedWrite); 7] = [
        ("SET", &|state| node.execute(&put, state).map(drop)),
        ("DEL", &|state| node.execute(&delete, state).map(drop)),
        ("MSET", &|state| node.execute_many(&puts, wants_results, state).map(drop)),
        ("DEL of two", &|state| node.execute_many(&deletes, wants_results, state).map(drop)),
        ("SET in EXEC", &|state| node.execute_watched(&watched, &puts, state).map(drop)),
        ("DEL in EXEC", &|state| node.execute_watched(&watched, &deletes, state).map(drop)),
        ("FLUSHALL in EXEC", &|state| {
            node.execute_watched(&watched, &[Mutation::FlushAll], state).map(drop)
        }),
    ];
    let reads = ["GET k", "MGET k other", "SETNX k v", "MULTI; GET k; EXEC", "DBSIZE"];

    let mut reader = RawConnection::connect(server.address.port());
    for (name, write) in writes {
        for read in reads {
            reader.check("MSET k old other old -> +OK");
            write(&mut ConnectionState::default()).unwrap();
            assert!(node.uncommitted_bytes() > 0, "{name} is already committed");

            reader.query(read);

            assert_eq!(node.uncommitted_bytes(), 0, "{read} did not wait for {name}");
        }
    }

    server.stop().unwrap();
}

/// The error says that another database has a key. A crash must not make that untrue.
#[test]
fn a_refused_flushdb_waits_until_the_key_that_it_reveals_is_durable() {
    let directory = TempDir::new().unwrap();
    let server = start_in_process(|configuration| {
        configuration.data_dir = Some(directory.path().into());
    });

    let database = 1;
    let request = prefix_keys([&b"GET"[..], b"k"].into_iter(), database);
    let key = request.range(0..2).get(1);
    server.node.execute(&Operation::put(key, b"v"), &mut ConnectionState::default()).unwrap();
    assert!(server.node.uncommitted_bytes() > 0, "the write is already committed");

    let mut connection = RawConnection::connect(server.address.port());
    connection.assert_reply(encode_pipeline("MULTI; FLUSHDB"), "+OK\r\n+QUEUED\r\n");
    connection.assert_reply(encode_pipeline("EXEC"), "-ERR FLUSHDB is not allowed");

    assert_eq!(server.node.uncommitted_bytes(), 0);

    server.stop().unwrap();
}

/// An operator needs these replies most while the node's disk hangs.
#[test]
fn a_reply_to_a_monitoring_request_does_not_wait_for_the_disk() {
    const RESP_REQUESTS: [&str; 4] = ["PING", "PEERS", "ROLE", "INFO persistence"];
    const HTTP_REQUESTS: [&str; 5] =
        ["GET /status.json", "GET /metrics", "GET /readyz", "GET /livez", "GET /events"];

    let directory = TempDir::new().unwrap();
    let server = start_in_process(|configuration| {
        configuration.data_dir = Some(directory.path().into());
    });
    let mut requests = RESP_REQUESTS.map(encode_pipeline).to_vec();
    requests.extend(HTTP_REQUESTS.map(encode_http));

    for request in requests {
        delete_without_commit(&server);

        send_and_wait_for_reply(&server, &request);

        let uncommitted_bytes = server.node.uncommitted_bytes();
        assert!(uncommitted_bytes > 0, "'{}' waited for the disk", request.escape_ascii());
    }

    server.stop().unwrap();
}

/// The read runs before the disk fails, so only its commit can notice that the value may be lost.
/// Listings must keep working, or an operator could not find the keys that fill the disk.
#[test]
fn a_read_fails_if_the_disk_then_refuses_what_it_has_seen_but_a_listing_does_not() {
    const VALUE_BYTES: usize = 50_000;

    let Some(disk) = Tmpfs::mount(DISK_MIB) else { return };
    let server = start_in_process(|configuration| {
        configuration.data_dir = Some(disk.path().join("data"));
        configuration.fsync = FsyncPolicy::Always;
    });
    let node = &server.node;
    let mut writer = ConnectionState::default();
    let mut reader = ConnectionState::default();
    let mut lister = ConnectionState::default();
    disk.set_full(true);

    node.execute(&Operation::put(b"k", &[b'v'; VALUE_BYTES]), &mut writer).unwrap();
    let is_found = node.get(b"k", &mut reader, |value| value.is_some()).unwrap();
    let listed_keys = node.keys(b"*", &mut lister).unwrap();
    assert!(is_found);
    assert_eq!(listed_keys.len(), 1);

    let write_error = node.commit(&mut writer).unwrap_err();
    let read_error = node.commit(&mut reader).unwrap_err();
    assert_like(write_error.to_string(), "…(outcome unknown)");
    assert_like(read_error.to_string(), "…(nothing was changed)");
    node.commit(&mut lister).expect("the listing succeeds");

    // Listings that begin after the failure work too.
    let port = server.address.port();
    RawConnection::connect(port).check("KEYS *; DBSIZE -> ['k']; :1");
    let record = http::request(&mut RawConnection::connect(port), "GET /records/k");
    assert_eq!(record.json()["value_bytes"], VALUE_BYTES);

    // The stop may report the failed disk.
    let _ = server.stop();
}

/// A read normally waits for every earlier write to its shard. After the disk has failed, one lost
/// write would then make all keys of the shard unreadable.
#[test]
fn a_full_disk_still_serves_a_durable_key_to_a_script_and_after_a_watch() {
    let Some(disk) = Tmpfs::mount(DISK_MIB) else { return };
    let server = start_in_process(|configuration| {
        configuration.data_dir = Some(disk.path().join("data"));
    });
    let mut connection = RawConnection::connect(server.address.port());
    connection.check("SET durable v -> +OK");
    disk.set_full(true);

    // These are enough keys that one of them shares the shard of `durable`.
    let pairs: String = (0..10_000).map(|number| format!(" lost{number} v")).collect();
    assert_like(connection.query(&format!("MSET{pairs}")), "…(outcome unknown)");

    let mut client = Client::connect(&server.address.to_string()).unwrap();
    assert_eq!(read_in_script(&mut client, "durable"), "v");
    assert_like(read_in_script(&mut client, "lost0"), "CLUSTERDOWN …");
    connection.check("WATCH durable; GET durable -> +OK; 'v'");

    // The stop may report the failed disk.
    let _ = server.stop();
}

/// Pipelined requests share one commit. When it fails, the write may or may not be stored, the read
/// has changed nothing, and the requests that only changed the connection have taken effect.
#[test]
fn each_request_of_a_failed_batch_gets_a_reply_that_is_true_of_it() {
    let node = Node::small_disk().start();

    // The value is longer than the log may grow.
    let replies = node.connect().query("SELECT 1; SETRANGE k 40000 v; STRLEN k; MULTI; INCR n");

    assert_like(
        replies,
        "+OK; -MISCONF …(outcome unknown); -CLUSTERDOWN …(nothing was changed); +OK; +QUEUED",
    );
}

/// `web/peers.rs` has the case in which the write was sent, and so has an unknown outcome.
#[test]
#[ignore = "waits for the proxy's timeout"]
fn a_write_that_could_not_be_forwarded_has_changed_nothing() {
    let [node, mut member] = start_in_memory(&[]);
    let status = http::get(&member, "/status.json").json();
    let member_id = status["node_id"].as_str().expect("the id is a string");
    let forwarded_write = format!("PUT /nodes/{member_id}/keys/k v");

    // The write is sent only after the opening, to which a paused member does not reply.
    member.set_paused(true);
    let response = http::fetch(&node, &forwarded_write);
    assert_like(response.summary(), "502 …silent for 5s…");
    member.set_paused(false);
    assert_eq!(query(&member, "EXISTS k"), "0");

    member.kill();
    let response = http::fetch(&node, &forwarded_write);
    assert_eq!(response.status, 502);
}

#[test]
fn wait_counts_the_peers_that_acknowledged_the_writes() {
    let [first, mut second, third] = start_in_memory(&[]);
    let mut connection = first.connect();

    // Nothing has been written yet, so every live peer counts.
    connection.assert_reply("WAIT 2 1000\n", "2\n");

    connection.assert_reply("PUT k v\nWAIT 2 5000\n", "OK\n2\n");
    assert_eq!(query(&second, "GET k"), "v");
    assert_eq!(query(&third, "GET k"), "v");

    // With one peer left, `WAIT` lasts until its timeout. It delays only the replies after it.
    second.kill();
    let started_at = Instant::now();
    connection.assert_reply("PUT k w\nWAIT 2 1500\nPING\n", "OK\n");
    assert_within(1, started_at);
    connection.expect("1\nPONG\n");
    assert!(started_at.elapsed() >= Duration::from_millis(1_500));

    // A `WAIT` without a timeout ends when its client hangs up, even if a request follows it. The
    // two connections that remain are the peer's link and the one that asks.
    connection.send("WAIT 2 0\n");
    wait_for_text("blocked_clients:1", || query(&first, "INFO clients"));
    connection.send("PING\n");
    drop(connection);
    let clients = wait_for_text("connected_clients:2", || query(&first, "INFO clients"));
    assert_has(clients, "blocked_clients:0");
}

/// The peer's copy was lost with its process.
#[test]
fn wait_does_not_count_an_offline_peer_without_a_disk() {
    check_wait_with_offline_peer(Node::memory(), 0);
}

#[test]
fn wait_counts_an_offline_peer_only_for_writes_that_it_has_stored() {
    check_wait_with_offline_peer(Node::disk(), 1);
}

/// Kills `peer` after it has acknowledged a write, and checks that `WAIT` then replies with
/// `expected_count` for that write, and with 0 for a later one.
fn check_wait_with_offline_peer(peer: Node, expected_count: usize) {
    let [mut peer, node] = start_linked([peer, Node::memory()]);
    let mut early_writer = node.connect();
    let mut late_writer = node.connect();
    early_writer.assert_reply("PUT k v\nWAIT 1 20000\n", "OK\n1\n");

    peer.kill();
    wait_until_lost(&node, peer.port);

    early_writer.assert_reply("WAIT 1 50\n", format!("{expected_count}\n"));
    late_writer.assert_reply("PUT later v\nWAIT 1 50\n", "OK\n0\n");

    // A pool may send the `WAIT` on another connection, whether or not that has been used.
    early_writer.assert_reply("WAIT 1 50\n", "0\n");
    node.connect().assert_reply("WAIT 1 50\n", "0\n");

    // After a restart, the peer counts once it has the write.
    peer.restart();
    early_writer.assert_reply("WAIT 1 20000\n", "1\n");
    assert_eq!(query(&peer, "GET k"), "v");
}

/// Encodes an HTTP request without a body, such as `GET /keys`.
fn encode_http(method_and_target: &str) -> Vec<u8> {
    format!("{method_and_target} HTTP/1.1\r\nHost: localhost\r\n\r\n").into_bytes()
}

/// Stores `k` durably. Then deletes it, like a client whose thread has not reached its commit yet.
fn delete_without_commit(server: &NodeServer) {
    let node = &server.node;

    let mut writer = ConnectionState::default();
    node.execute(&Operation::put(b"k", b"v"), &mut writer).unwrap();
    node.commit(&mut writer).unwrap();

    let mut deleter = ConnectionState::default();
    node.execute(&Operation::delete(b"k"), &mut deleter).unwrap();
    assert!(node.uncommitted_bytes() > 0, "the delete is already committed");
}

/// Sends `request` on a new connection, and waits for the first byte of its reply.
fn send_and_wait_for_reply(server: &NodeServer, request: &[u8]) {
    let mut connection = RawConnection::connect(server.address.port());
    connection.send(request);
    connection.stream.read_exact(&mut [0]).expect("read the reply");
}

/// Reads `key` with a script, and returns the reply as plain text.
fn read_in_script(client: &mut Client, key: &str) -> String {
    const SCRIPT: &[u8] = b"return(redis.call('GET',KEYS[1]))";

    let response = client.request(&[b"EVAL", SCRIPT, b"1", key.as_bytes()]).expect("get a reply");
    format_reply(response)
}
