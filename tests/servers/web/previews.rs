//! `/previews`, from which the page fills its table. It shows the start of a node's own records,
//! whatever the state of the cluster, and its cost does not grow with the data.
//!
//! `access.rs` checks that it needs the password, and `peers.rs` sends it through the proxy.

use std::time::{SystemTime, UNIX_EPOCH};

use kvstore::command::operation::Operation;
use kvstore::config::{Configuration, KEY_BYTES_MAX};
use kvstore::node::ConnectionState;
use kvstore::node::databases::prefix_keys;
use kvstore::server::NodeServer;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::requests::{PUT_HEAD, read_client_counters, read_status};
use crate::common::{
    FAULT_INJECTION, MIB, Node, PATIENT_REQUESTS, RaftCluster, Server, WAIT_TIMEOUT, assert_has,
    assert_like, assert_ok, free_port, http, put_keys, query, start_and_connect, start_in_process,
    start_linked, wait_for_peer_state, wait_until, wait_until_ready,
};

/// The number of bytes at the start of a value that a preview includes.
const VALUE_BYTES_MAX: usize = 64;

/// The combined length of keys beyond which a node does not list them.
const LISTED_BYTES_MAX: usize = 384 * 1024;

#[test]
fn each_key_gets_its_record_in_the_order_of_the_query() {
    in_both_modes(|server| {
        write(server, "SET name Dylan; SET empty ''; SET session x EX 600");

        let previews =
            fetch_previews(server, "key=session&key=nothing&key=name&key=empty&key=name");

        let records = ["session", "nothing", "name", "empty", "name"]
            .map(|key| http::get(server, &format!("/records/{key}")).json());
        assert_eq!(previews["records"], json!(records));
        assert!(records[0]["end_ms"].as_u64() > previews["now_ms"].as_u64(), "{previews}");
        assert_eq!(records[1], Value::Null);
        assert_eq!(records[2]["value_hex"], encode_hex(b"Dylan"));
        assert_eq!(records[3]["value_hex"], "");
        assert_eq!(previews["paths"], Value::Null, "there is no prefix");
    });
}

/// The page takes the keys of its next request from the paths of a listing.
#[test]
fn every_listed_key_can_be_previewed_whatever_its_bytes() {
    let every_byte: Vec<u8> = (0..=255).collect();
    let keys: [&[u8]; 6] = [b"", b"..", b"a b", b"a+b", b"k&key=k", &every_byte];

    in_both_modes(|server| {
        let mut connection = server.connect();
        for (number, key) in keys.iter().enumerate() {
            connection.set(key, [number as u8]);
        }
        wait_until_applied(server);

        let mut values = Vec::new();
        for path in list_paths(server, "").unwrap() {
            let previews = fetch_previews(server, &path.replace("/keys/", "key="));
            values.push(previews["records"][0]["value_hex"].as_str().unwrap().to_string());
        }

        values.sort();
        assert_eq!(values, ["00", "01", "02", "03", "04", "05"]);
    });
}

#[test]
fn a_value_is_cut_after_64_bytes_even_inside_a_character() {
    // The limit falls between the first and the second of the three bytes of "€".
    let text = format!("{}€", "x".repeat(VALUE_BYTES_MAX - 1));
    let values = [text.into_bytes(), vec![0xff; VALUE_BYTES_MAX], vec![0x0a; MIB]];

    in_both_modes(|server| {
        for value in &values {
            server.connect().set("k", value);
            wait_until_applied(server);

            let record = fetch_record(server, "k");
            assert_eq!(record["value_hex"], encode_hex(&value[..VALUE_BYTES_MAX]));
            assert_eq!(record["value_bytes"], value.len());
        }
    });
}

/// The version of a tombstone tells the page that a peer's value is the older copy.
#[test]
fn a_deleted_key_has_a_newer_tombstone_in_eventual_mode() {
    // A member that is down keeps the tombstone from being dropped.
    let [mut member, server] = start_linked([Node::disk(), Node::memory()]);
    wait_until_ready(&server);
    member.kill();
    write(&server, "SET k v");
    let value = fetch_record(&server, "k");

    write(&server, "DEL k");

    let tombstone = fetch_record(&server, "k");
    assert!(tombstone["time"].as_str() > value["time"].as_str(), "{tombstone} after {value}");
    assert_eq!(tombstone["value_hex"], Value::Null);
    assert_eq!(tombstone["value_bytes"], Value::Null);
}

#[test]
fn a_deleted_or_expired_value_is_neither_listed_nor_shown_as_readable() {
    in_both_modes(|server| {
        write(server, "MSET kept v deleted v; DEL deleted; SET expired v PX 1");
        wait_until("the value has expired", || query(server, "EXISTS expired") == "0");

        let asked_at_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64;
        let previews = fetch_previews(server, "key=deleted&key=expired&prefix=");

        assert_eq!(previews["paths"], json!(["/keys/kept"]));
        assert_eq!(previews["records"][0]["value_hex"], Value::Null);

        // The node may or may not have removed the expired value yet.
        let now_ms = previews["now_ms"].as_u64().unwrap();
        let expired = &previews["records"][1];
        let has_passed = expired["end_ms"].as_u64().is_some_and(|end_ms| end_ms <= now_ms);
        assert!(has_passed || expired["value_hex"].is_null(), "{previews}");
        assert!(now_ms.abs_diff(asked_at_ms) < WAIT_TIMEOUT.as_millis() as u64, "{previews}");
    });
}

#[test]
fn a_prefix_matches_literally_and_does_not_affect_the_records() {
    in_both_modes(|server| {
        write(server, "MSET user:1 v user:2 v '* b' v other v");

        assert_eq!(list_paths(server, "user:").unwrap(), ["/keys/user%3A1", "/keys/user%3A2"]);
        assert_eq!(list_paths(server, "*").unwrap(), ["/keys/%2A%20b"]);
        assert_eq!(list_paths(server, "%2A+").unwrap(), ["/keys/%2A%20b"]);
        assert_eq!(list_paths(server, "ser"), Some(Vec::new()));

        let previews = fetch_previews(server, "prefix=user&key=other");
        assert_eq!(previews["records"][0]["value_bytes"], 1);
    });
}

#[test]
fn no_key_reaches_into_another_database() {
    let database = 1;
    let request = prefix_keys([&b"GET"[..], b"k"].into_iter(), database);
    let stored_key = request.range(0..2).get(1);
    let encoded: String = stored_key.iter().map(|byte| format!("%{byte:02X}")).collect();

    in_both_modes(|server| {
        write(server, "SELECT 1; SET k secret");

        let previews = fetch_previews(server, &format!("key=k&key={encoded}&prefix="));

        assert_eq!(previews["records"], json!([null, null]));
        assert_eq!(previews["paths"], json!([]));
    });
}

/// A prefix that few keys have must not make the node search a large store every second.
#[test]
fn a_listing_is_given_up_beyond_1000_keys_whether_they_match_or_not() {
    const KEYS_MAX: usize = 1_000;

    let server = Server::start(&[]);
    put_keys(&server, KEYS_MAX, 1);
    assert_eq!(list_paths(&server, "").unwrap().len(), KEYS_MAX);

    write(&server, "SET other v");

    assert_eq!(list_paths(&server, ""), None);
    let previews = fetch_previews(&server, "key=other&prefix=other");
    assert_eq!(previews["paths"], Value::Null);
    assert_eq!(previews["records"][0]["value_bytes"], 1);
}

#[test]
fn a_listing_is_given_up_beyond_384_kib_of_keys() {
    let server = Server::start(&[]);
    let key_count = put_longest_listing(&server);
    assert_eq!(list_paths(&server, "").unwrap().len(), key_count);

    write(&server, "SET k v");

    assert_eq!(list_paths(&server, "k"), None);
}

/// A listing searches each shard that has a key of database 0, and passes over all else in it.
#[test]
fn a_listing_is_given_up_among_many_keys_of_another_database() {
    const OTHER_KEYS: usize = 25_000;
    // These fall into more than half of the shards.
    const OWN_KEYS: usize = 900;

    let server = Server::start(&[]);
    let pairs: String = (0..OTHER_KEYS).map(|number| format!(" {number} v")).collect();
    write(&server, &format!("SELECT 1; MSET{pairs}"));
    put_keys(&server, 1, 1);
    assert_eq!(list_paths(&server, "").unwrap(), ["/keys/key0"]);

    put_keys(&server, OWN_KEYS, 1);

    assert_eq!(list_paths(&server, ""), None);
}

#[test]
fn more_than_100_keys_are_refused() {
    let server = Server::start(&[]);
    let most_keys = "key=k&".repeat(100);

    assert_eq!(fetch_previews(&server, &most_keys)["records"], json!(vec![Value::Null; 100]));

    let refusal = http::get(&server, &format!("/previews?{most_keys}key=k"));
    assert_eq!(refusal.summary(), "400 too many keys: at most 100; send several requests\n");
}

#[test]
fn only_a_valid_read_from_a_known_host_is_served() {
    let server = Server::start(&[]);

    let transcript = r#"
        GET /previews                            -> 200 {"records":[],"now_ms":…,"paths":null}
        HEAD /previews?key=k                     -> 200
        GET /previews?key=k&stale                -> 200 {"records":[null],…
        GET /previews?key=k&stale=true           -> 200 {"records":[null],…
        GET /previews?key=k&db=1                 -> 400 unknown query parameter; use key, …
        GET /previews?key=%4                     -> 400 the query is not percent-encoded
        GET /previews?prefix=%zz                 -> 400 the query is not percent-encoded
        PUT /previews?key=k v                    -> 405 this path is read-only…
        DELETE /previews?key=k                   -> 405 this path is read-only…
        POST /previews?key=k                     -> 405 this path is read-only…
        GET /previews?key=k | Host: evil.example -> 403 this Host is not allowed…"#;
    http::check(server.port, transcript);
}

/// An open page would otherwise show its own requests as the cluster's traffic.
#[test]
fn previews_count_neither_as_commands_nor_as_hits_or_misses() {
    in_both_modes(|server| {
        // A node counts a connection's requests before it reads the next ones from it.
        let mut connection = server.connect();
        http::check_request(&mut connection, "PUT /keys/k v", "204");
        http::check_request(&mut connection, "GET /keys/k", "200 v");
        let before = read_client_counters(&mut connection);
        assert_eq!(before["keyspace_hits_total"], 1);

        http::check_request(&mut connection, "GET /previews?key=k&key=nothing&prefix=", "200");

        assert_eq!(read_client_counters(&mut connection), before);
    });
}

/// If the node crashed before the delete was in its log, the key would come back.
#[test]
fn previews_that_reveal_a_delete_wait_until_it_is_durable() {
    let directory = TempDir::new().unwrap();
    let server = start_in_process(|configuration| {
        configuration.data_dir = Some(directory.path().into());
    });
    let port = server.address.port();

    for parameter in ["key=k", "prefix="] {
        http::check(port, "PUT /keys/k v -> 204");

        // This client's thread has not reached its commit yet.
        server.node.execute(&Operation::delete(b"k"), &mut ConnectionState::default()).unwrap();
        assert!(server.node.uncommitted_bytes() > 0, "the delete is already committed");

        http::check(port, &format!("GET /previews?{parameter} -> 200"));

        assert_eq!(server.node.uncommitted_bytes(), 0, "{parameter} did not wait");
    }

    server.stop().unwrap();
}

/// The page needs a node's own copy most when the node is cut off. An ordinary read fails there,
/// and at the leader, so does a stale one.
#[test]
fn a_raft_node_that_is_cut_off_shows_what_it_has_committed() {
    let options = [FAULT_INJECTION, PATIENT_REQUESTS, "--election-timeout=60000"];
    let cluster = RaftCluster::start_together(3, &options);
    let leader = &cluster[0];
    let follower = &cluster[2];
    write(leader, "SET k old");
    wait_until_applied(follower);

    follower.set_partitioned(true);
    write(leader, "MSET k new added v");

    // The leader appends this write to its log, but cannot commit it.
    http::check(leader.port, "POST /links/*/silence -> 204");
    let read_last_index = || read_status(&mut leader.connect())["raft_last_index"].take();
    let last_index = read_last_index();
    let mut writer = leader.connect();
    writer.send(format!("{PUT_HEAD}Content-Length: 11\r\n\r\nuncommitted"));
    wait_until("the write is in the log", || read_last_index() != last_index);

    assert_eq!(fetch_record(follower, "k")["value_hex"], encode_hex(b"old"));
    assert_eq!(list_paths(follower, "").unwrap(), ["/keys/k"]);
    assert_eq!(fetch_record(leader, "k")["value_hex"], encode_hex(b"new"));
    assert_eq!(list_paths(leader, "").unwrap(), ["/keys/added", "/keys/k"]);
}

#[test]
fn a_node_that_is_catching_up_shows_what_it_has_so_far() {
    let source = Node::memory().start();
    assert_ok(&source, "SET missing v");

    // Nothing listens at the advertised address, so the source cannot send its data.
    let advertise = format!("--advertise=127.0.0.1:{}", free_port());
    let joiner = Node::memory().with(&[&advertise]).peer(source.port).start();
    wait_for_peer_state(&joiner, source.port, "live");
    assert_ok(&joiner, "SET own v");
    assert_has(query(&joiner, "GET missing"), "catching up");

    let previews = fetch_previews(&joiner, "key=missing&key=own&prefix=");

    assert_eq!(previews["records"][0], Value::Null);
    assert_eq!(previews["records"][1]["value_bytes"], 1);
    assert_eq!(previews["paths"], json!(["/keys/own"]));
}

/// Until it has read its files, the node would call every key missing.
#[test]
fn a_node_that_is_loading_its_data_refuses_previews() {
    let port = free_port();
    let load = |configuration| {
        http::check(port, "GET /previews?key=k -> 503 reading the data…");
        kvstore::node::Node::open(configuration)
    };

    let configuration = Configuration { port, ..Configuration::default() };
    let server = NodeServer::open(configuration, load, || {}).expect("the server starts");

    http::check(port, "GET /previews?key=k -> 200");
    server.stop().unwrap();
}

#[test]
fn previews_count_towards_the_reply_memory() {
    let (server, mut connection) = start_and_connect(&["--reply-memory", "1MiB"]);
    put_longest_listing(&server);

    let response = http::request(&mut connection, "GET /previews?prefix=");

    assert_like(response.summary(), "400 unread replies exceed…");
}

/// Runs `check` with a single node, and then with the leader of a Raft cluster.
fn in_both_modes(check: impl Fn(&Server)) {
    check(&Server::start(&[]));

    let cluster = RaftCluster::start_patient(2, WAIT_TIMEOUT);
    check(&cluster[0]);
}

/// Sends requests that are separated by `; `, and waits until their writes are in the store.
#[track_caller]
fn write(server: &Server, requests: &str) {
    for reply in server.connect().pipeline(requests) {
        assert!(!reply.starts_with('-'), "{reply}");
    }
    wait_until_applied(server);
}

/// Raft acknowledges a write before it is in the store. Unlike a preview, a read waits for that.
#[track_caller]
fn wait_until_applied(server: &Server) {
    server.connect().check("DBSIZE -> :…");
}

/// Stores keys that have [`LISTED_BYTES_MAX`] together, nearly all of which a path must escape.
/// Returns their number.
fn put_longest_listing(server: &Server) -> usize {
    let key_count = LISTED_BYTES_MAX / KEY_BYTES_MAX;

    let mut connection = server.connect();
    for number in 0..key_count {
        let mut key = number.to_string().into_bytes();
        key.resize(KEY_BYTES_MAX, 0xff);
        connection.set(key, "v");
    }
    key_count
}

#[track_caller]
fn fetch_previews(server: &Server, parameters: &str) -> Value {
    let response = http::get(server, &format!("/previews?{parameters}"));
    assert_eq!(response.status, 200, "{}", response.text());
    response.json()
}

#[track_caller]
fn fetch_record(server: &Server, key: &str) -> Value {
    fetch_previews(server, &format!("key={key}"))["records"][0].take()
}

/// Returns the sorted paths of the keys with `prefix`, or `None` if the node does not list them.
#[track_caller]
fn list_paths(server: &Server, prefix: &str) -> Option<Vec<String>> {
    let paths = fetch_previews(server, &format!("prefix={prefix}"))["paths"].take();

    let mut paths: Option<Vec<String>> = serde_json::from_value(paths).unwrap();
    paths.as_mut()?.sort();
    paths
}

fn encode_hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
