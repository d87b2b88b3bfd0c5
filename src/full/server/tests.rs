//! Servers that run inside the test process. Most tests stop one, and check that nothing is left.

use std::fs::File;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tempfile::TempDir;

use super::NodeServer;
use crate::base::error::Error;
use crate::base::locks::poll;
use crate::base::metrics;
use crate::client::{Client, Response};
use crate::config::{Configuration, FsyncPolicy};
use crate::node::expiry::tests::{key_with_late_removal, postpone_removal};
use crate::node::status::PeerCommand;
use crate::node::{Node, Record, Version};

/// A timeout that never expires during a test. A stop that waited for it would fail.
const NEVER: Duration = Duration::from_secs(3600);

fn in_memory() -> Configuration {
    Configuration { port: 0, ..Configuration::default() }
}

fn on_disk(directory: &TempDir) -> Configuration {
    let data_dir = Some(directory.path().into());
    Configuration { data_dir, fsync: FsyncPolicy::Everysec, ..in_memory() }
}

fn in_raft_mode(directory: &TempDir) -> Configuration {
    let mut configuration = on_disk(directory);
    configuration.fsync = FsyncPolicy::Always;
    configuration.raft.is_on = true;
    configuration.raft.election_timeout = Duration::from_millis(200);
    configuration.raft.request_timeout = NEVER;
    configuration
}

fn with_seed(mut configuration: Configuration, seed: impl ToString) -> Configuration {
    configuration.replication.seeds = vec![seed.to_string()];
    configuration
}

fn start(configuration: Configuration) -> NodeServer {
    NodeServer::open(configuration, Node::open, || {}).unwrap()
}

fn connect(server: &NodeServer) -> Client {
    Client::builder().address(server.address).timeout(NEVER).connect().unwrap()
}

/// Opens a connection and sends `requests`, without reading any reply.
fn send(server: &NodeServer, requests: &str) -> TcpStream {
    let mut stream = TcpStream::connect(server.address).unwrap();
    stream.write_all(requests.as_bytes()).unwrap();
    stream
}

#[track_caller]
fn wait_until(description: &str, condition: impl FnMut() -> bool) {
    let has_happened = poll(Duration::from_secs(60), condition, |&is_true| is_true);
    assert!(has_happened, "did not happen: {description}");
}

fn is_locked(directory: &Path) -> bool {
    File::open(directory.join("lock")).unwrap().try_lock().is_err()
}

/// Stops `server`, and asserts that it has let go of its directory and of its memory. The threads
/// of a node own the node or its store, so this also shows that they have ended.
#[track_caller]
fn stop_and_assert_released(server: NodeServer) {
    server.stop().unwrap();
    if let Some(directory) = &server.node.configuration.data_dir {
        // A process that another test is spawning may share the lock for a moment.
        wait_until("the directory is unlocked", || !is_locked(directory));
    }

    let store = Arc::downgrade(&server.node.store);
    drop(server);
    assert_eq!(store.strong_count(), 0, "a thread or a reference cycle still owns the store");
}

#[test]
fn a_stopped_server_restarts_with_its_data_in_both_modes() {
    for configure in [on_disk, in_raft_mode] {
        let directory = TempDir::new().unwrap();
        let first = start(configure(&directory));
        let mut client = connect(&first);
        client.put("name", "Dylan").unwrap();

        first.stop().unwrap();
        assert!(client.put("late", "write").is_err());

        // `first` still exists, so the stop alone has freed the directory.
        let second = start(configure(&directory));
        assert_eq!(connect(&second).get("name").unwrap(), Some(b"Dylan".to_vec()));

        // The old server cannot disturb the new one.
        first.stop().unwrap();
        let refusal = first.node.run_peer_command(PeerCommand::Forget, "0123456789abcdef");
        assert!(refusal.unwrap_err().to_string().contains("has been stopped"));
        assert!(is_locked(directory.path()));

        stop_and_assert_released(second);
    }
}

/// A directory of release 0.17 may have such a record. As an `i64`, its time would be negative,
/// so an export would fail, and a command that copies the time would delete the value.
#[test]
fn a_stored_expiry_time_above_the_largest_counts_as_the_largest() {
    const APPEND: &str = "return redis.call('APPEND', 'k', '')";
    const RENAME: &str = "return redis.call('RENAME', 'k', 'renamed')";

    let cases: [(&[&str], &str); 4] = [
        (&["APPEND", "k", ""], "k"),
        (&["RENAME", "k", "renamed"], "renamed"),
        (&["EVAL", APPEND, "0"], "k"),
        (&["EVAL", RENAME, "0"], "renamed"),
    ];
    for (command, final_key) in cases {
        let mut configuration = in_memory();
        configuration.limits.seeds_timeout = Duration::ZERO;
        let server = start(configuration);

        // No request can create this record, so put it into the store as recovery would.
        let version = Version { time: 1, origin: 1 };
        let expiry_ms = Some(i64::MAX as u64 + 1);
        server.node.store.apply_record(&Record {
            version,
            key: b"k",
            value: Some(b"v"),
            expiry_ms,
        });

        let mut client = connect(&server);
        client.command(command).unwrap();

        let latest = Response::Integer(i64::MAX);
        assert_eq!(client.command(["PEXPIRETIME", final_key]).unwrap(), latest, "{command:?}");
        let shortened = client.command(["PEXPIREAT", final_key, &i64::MAX.to_string(), "LT"]);
        assert_eq!(shortened.unwrap(), Response::Integer(0), "{command:?}");
        let exported = client.command(["MGETPXAT", final_key]).unwrap();
        assert_eq!(exported, Response::Array(vec![Response::Bulk(b"v".into()), latest]));
        server.stop().unwrap();
    }
}

#[test]
fn stop_sends_the_last_writes_and_ends_the_links() {
    let directory = TempDir::new().unwrap();
    let peer = start(in_memory());
    let server = start(with_seed(on_disk(&directory), peer.address));
    connect(&server).put("name", "Dylan").unwrap();

    stop_and_assert_released(server);

    assert_eq!(peer.node.size().keys, 1);
    stop_and_assert_released(peer);
}

#[test]
fn stop_closes_connections_that_are_idle_blocked_or_not_reading() {
    let server = start(in_memory());
    let value_len = 1024 * 1024;
    connect(&server).put("large", vec![b'x'; value_len]).unwrap();

    let streams = [
        send(&server, ""),
        send(&server, "PUT incomplete"),
        send(&server, "WAIT 1 0\n"),
        send(&server, &"GET large\n".repeat(1000)),
    ];
    wait_until("the requests have blocked", || {
        let has_replied = metrics::read(&server.node.metrics.output_bytes) > value_len as u64;
        has_replied && server.node.status().waiting == 1
    });

    stop_and_assert_released(server);

    // A connection that was still open would block this forever. A reset is as good as an end.
    for mut stream in streams {
        let _ = stream.read_to_end(&mut Vec::new());
    }
}

#[test]
fn stop_interrupts_a_link_whose_peer_never_replies() {
    let silent_peer = TcpListener::bind("127.0.0.1:0").unwrap();
    let directory = TempDir::new().unwrap();
    let mut configuration = with_seed(in_raft_mode(&directory), silent_peer.local_addr().unwrap());
    configuration.limits.link_reply_timeout = NEVER;
    let server = start(configuration);

    let (mut link, _) = silent_peer.accept().unwrap();
    link.read_exact(&mut [0]).unwrap();

    stop_and_assert_released(server);
}

#[test]
fn stop_fails_the_raft_requests_that_wait_for_a_leader() {
    let directories = [TempDir::new().unwrap(), TempDir::new().unwrap()];
    let first = start(in_raft_mode(&directories[0]));
    let second = start(with_seed(in_raft_mode(&directories[1]), first.address));
    wait_until("both nodes are voters", || {
        let info = connect(&second).request(&[b"INFO", b"replication"]).unwrap();
        String::from_utf8(info.value().unwrap()).unwrap().contains("raft_voters:2")
    });
    stop_and_assert_released(first);

    // These may still be queued for the old leader.
    let _early_streams = [send(&second, "PUT name Ada\n"), send(&second, "GET name\n")];
    wait_until("there is no leader", || {
        second.node.status().leadership.is_some_and(|leadership| !leadership.is_led)
    });

    let _late_stream = send(&second, "PUT name Dylan\n");
    wait_until("a request waits for a leader", || second.node.status().waiting > 0);

    stop_and_assert_released(second);
}

#[test]
fn a_dropped_server_keeps_serving() {
    let NodeServer { node, address } = start(in_memory());
    let weak_node = Arc::downgrade(&node);
    drop(node);

    Client::connect(&address.to_string()).unwrap().put("name", "Dylan").unwrap();

    stop_and_assert_released(NodeServer { node: weak_node.upgrade().unwrap(), address });
}

#[test]
fn a_failed_start_closes_the_port() {
    // Find a port by starting a server on it. Until the end, this connection keeps the system from
    // choosing the same port for another test.
    let server = start(in_memory());
    let _client = connect(&server);
    let address = server.address;
    server.stop().unwrap();

    let configuration = Configuration { port: address.port(), ..in_memory() };
    let result = NodeServer::open(configuration, |_| Err(Error::Fatal("damaged".into())), || {});

    assert_eq!(result.unwrap_err().to_string(), "damaged");
    assert!(TcpStream::connect(address).is_err());
}

#[test]
fn dropping_a_node_that_was_never_started_releases_it() {
    let directory = TempDir::new().unwrap();
    let node = Node::open(in_raft_mode(&directory)).unwrap();
    let store = Arc::downgrade(&node.store);

    drop(node);

    assert_eq!(store.strong_count(), 0);
}

/// The key is in a large shard, from which an expired value is removed up to ten seconds late.
#[test]
fn a_long_poll_ends_when_its_value_expires_and_not_when_it_is_removed() {
    let open = |configuration| {
        let node = Node::open(configuration)?;
        postpone_removal(&node);
        Ok(node)
    };
    let server = NodeServer::open(in_memory(), open, || {}).unwrap();
    let key = key_with_late_removal();
    connect(&server).request(&[b"SET", key.as_bytes(), b"me", b"PX", b"300"]).unwrap();

    let headers = "Host: localhost\r\nIf-None-Match: *\r\nPrefer: wait=60\r\nConnection: close";
    let mut stream = send(&server, &format!("GET /keys/{key} HTTP/1.1\r\n{headers}\r\n\r\n"));
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();

    assert!(response.starts_with("HTTP/1.1 404"), "{response}");
    let is_stored = server.node.store.value(key.as_bytes()).is_some();
    assert!(is_stored, "the long poll has waited for the removal");
    stop_and_assert_released(server);
}
