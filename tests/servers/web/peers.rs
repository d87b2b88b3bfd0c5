//! The routes with which one page shows and controls a whole cluster. `/links/<id>/…` cuts and
//! heals the link to a peer. `/nodes/<id>/…` forwards a request to a peer, and gives the client no
//! right that it would not have there.

use std::io::Write;
use std::net::TcpStream;

use kvstore::config::KEY_BYTES_MAX;
use serde_json::{Value, json};

use super::requests::{CREDENTIALS, etag_of};
use crate::common::resp_mock::read_message;
use crate::common::{
    FAULT_INJECTION, MIB, Node, RawConnection, Server, assert_like, http, listen_on, wait_until,
};

#[test]
fn links_can_be_listed_partitioned_and_healed() {
    let peer = Server::start(&[FAULT_INJECTION]);
    let node = Server::start(&["--peer", &peer.address(), FAULT_INJECTION]);
    wait_until("the link is live", || fetch_link(&node)["state"] == "live");

    let link = fetch_link(&node);
    let peer_status = http::get(&peer, "/status.json").json();
    assert_eq!(link["id"], peer_status["node_id"]);
    assert_eq!(peer_status["commands_processed_total"], 0, "requests of peers do not count");

    http::check(node.port, "PUT /keys/k 1 -> 204");
    wait_until("the key has arrived", || http::get(&peer, "/keys/k").status == 200);
    let metrics = http::get(&node, "/metrics").text();
    let address = &fetch_link(&node)["address"];
    assert_like(&metrics, format!("…kvstore_replication_up{{peer={address}}} 1\n…"));
    assert_like(&metrics, "…kvstore_connected_slaves 1\n…");

    let id = link["id"].as_str().unwrap();
    http::check(node.port, &format!("POST /links/{id}/cut -> 204"));
    assert_eq!(fetch_link(&node)["state"], "partitioned");

    let refused = format!(
        "POST /links/none/cut                               -> 400
         POST /links/{id}/stop                              -> 404
         GET /links/{id}/heal                               -> 405
         POST /links/{id}/heal | Sec-Fetch-Site: cross-site -> 403"
    );
    http::check(node.port, &refused);
    assert_eq!(fetch_link(&node)["state"], "partitioned");

    http::check(node.port, &format!("POST /links/{id}/heal -> 204"));
    wait_until("the link is live again", || fetch_link(&node)["state"] == "live");
}

#[test]
fn a_node_without_fault_injection_cuts_no_link() {
    let server = Server::start(&[]);

    http::check(server.port, "POST /links/0000000000000001/cut -> 400 …--enable-fault-injection…");
}

#[test]
fn a_node_forwards_requests_to_the_other_members() {
    let mut pair = ProxyPair::start();
    assert_eq!(pair.forward("GET /status.json").json()["node_id"], pair.member_id);

    check_forwarded_value(&pair);
    check_forwarded_previews(&pair);
    check_forwarded_record(&pair);
    check_forwarded_events(&pair);
    check_what_is_not_forwarded(&pair);

    pair.member.kill();
    assert_like(pair.forward("GET /livez").summary(), "502 the request to … failed: …");
    check_write_without_a_response(&pair);
}

#[test]
fn a_forwarded_read_reports_the_remaining_ttl() {
    let pair = ProxyPair::start();
    let put_expiring = fetch_with_password(&pair.member, "PUT /keys/expiring?ttl=600 value");
    let put_permanent = fetch_with_password(&pair.member, "PUT /keys/permanent value");
    assert_eq!(put_expiring.status, 204);
    assert_eq!(put_permanent.status, 204);

    let expiring = pair.forward("GET /keys/expiring");
    let ttl: u64 = expiring.header("Ttl").expect("the Ttl header is forwarded").parse().unwrap();
    assert!((500..=600).contains(&ttl), "{ttl}");

    let permanent = pair.forward("GET /keys/permanent");
    assert_eq!(permanent.status, 200);
    assert_eq!(permanent.header("Ttl"), None);
}

/// A control character takes the most room in a page, because JSON and the path both escape it.
///
/// On a busy machine, escaping a whole page can take longer than the proxy waits. So this fetches
/// the pages directly, and gives the proxy a value of the same size, which needs no escaping.
#[test]
fn every_page_of_long_binary_keys_passes_through_the_proxy() {
    const TOTAL_BYTES: usize = 640 * 1024;

    for key_bytes in [1_024, KEY_BYTES_MAX] {
        let pair = ProxyPair::start();
        let mut connection = pair.member.connect();
        connection.check("AUTH secret -> +OK");

        let key_count = TOTAL_BYTES / key_bytes;
        for number in 0..key_count {
            let mut key = number.to_string().into_bytes();
            key.resize(key_bytes, 0x01);
            connection.set(key, "v");
        }

        let mut listed_count = 0;
        let mut largest_response_bytes = 0;
        let mut cursor = 0;
        loop {
            let request = format!("GET /keys?count=1000&cursor={cursor}");
            let response = fetch_with_password(&pair.member, &request);
            let response_bytes = response.head.len() + response.body.len();
            largest_response_bytes = largest_response_bytes.max(response_bytes);

            let page = response.json();
            listed_count += page["paths"].as_array().unwrap().len();
            cursor = page["cursor"].as_u64().unwrap();
            if cursor == 0 {
                break;
            }
        }
        assert_eq!(listed_count, key_count);

        connection.set("stand-in", vec![b'v'; largest_response_bytes]);
        let forwarded = pair.forward("GET /keys/stand-in");
        assert_eq!(forwarded.status, 200, "{largest_response_bytes} bytes: {}", forwarded.text());
        assert_eq!(forwarded.body.len(), largest_response_bytes);
    }
}

/// Writes the key `a/b` through the proxy, and reads it back.
fn check_forwarded_value(pair: &ProxyPair) {
    let put = pair.forward("PUT /keys/a%2Fb?ttl=60 over there");
    assert_eq!(put.status, 204);

    let forwarded = pair.forward("GET /keys/a%2Fb");
    assert_eq!(forwarded.summary(), "200 over there");
    assert_eq!(forwarded.header("Content-Type"), Some("application/octet-stream"));
    assert_eq!(pair.forward("HEAD /keys/a%2Fb").header("Content-Length"), Some("10"));

    // The page needs the ETag to tell whether it has read the newest value.
    let direct = fetch_with_password(&pair.member, "GET /keys/a%2Fb");
    assert_eq!(etag_of(&forwarded), etag_of(&direct));
}

/// Checks that the whole query and the password reach the member, which must have the key `a/b`.
fn check_forwarded_previews(pair: &ProxyPair) {
    let previews = pair.forward("GET /previews?key=nothing&key=a%2Fb&prefix=a").json();

    let record = pair.forward("GET /records/a%2Fb").json();
    assert_eq!(previews["records"], json!([null, record]));
    assert_eq!(previews["paths"], json!(["/keys/a%2Fb"]));
}

/// Checks that the member is the origin of the key `a/b`, and that both nodes get the same record.
fn check_forwarded_record(pair: &ProxyPair) {
    let request = "GET /records/a%2Fb";
    let member_status = fetch_with_password(&pair.member, "GET /status.json").json();

    let record = pair.forward(request).json();
    assert_eq!(record["origin"], member_status["run_id"]);
    assert_eq!(record["value_hex"], "6f766572207468657265");
    assert_eq!(record["value_bytes"], 10);
    assert!(record["end_ms"].is_u64(), "{record}");
    wait_until("the record has arrived", || {
        fetch_with_password(&pair.proxy, request).json() == record
    });

    // A tombstone is a record without a value.
    let delete = pair.forward("DELETE /keys/a%2Fb");
    assert_eq!(delete.status, 204);
    wait_until("the tombstone has arrived", || {
        fetch_with_password(&pair.proxy, request).json()["value_hex"].is_null()
    });

    assert!(pair.forward("GET /records/nothing").json().is_null());
}

/// Checks that `/events` has the member's log lines, in order.
fn check_forwarded_events(pair: &ProxyPair) {
    let events = pair.forward("GET /events").json();
    let numbers = events.as_array().unwrap().iter().map(|event| event["number"].as_u64().unwrap());
    assert!(numbers.is_sorted(), "{events}");
    assert_eq!(events[0]["number"], 1, "{events}");

    // The member knows its peer by two host names, and either may be the first to respond.
    let link_is_live = format!(":{} is live\"", pair.proxy.port);
    wait_until("an event shows the link", || {
        pair.forward("GET /events").text().contains(&link_is_live)
    });
}

fn check_what_is_not_forwarded(pair: &ProxyPair) {
    let id = &pair.member_id;

    // A browser would run the member's HTML as a page of the proxy.
    assert_eq!(pair.forward("GET /").header("Content-Type"), Some("application/octet-stream"));

    // A request goes one hop, and only to a member.
    assert_eq!(pair.forward(&format!("GET /nodes/{id}/livez")).status, 400);
    assert_eq!(fetch_with_password(&pair.proxy, "GET /nodes/0000000000000001/livez").status, 404);

    // Other sites, and clients without the password, are refused as on any other route.
    let from_another_site = pair.forward("PUT /keys/k 1 | Sec-Fetch-Site: cross-site");
    assert_eq!(from_another_site.status, 403);
    assert_eq!(http::get(&pair.proxy, &format!("/nodes/{id}/status.json")).status, 401);

    // The proxy buffers a response, and so limits it to 4 MiB.
    let large_put = pair.forward(&format!("PUT /keys/long {}", "x".repeat(5 * MIB)));
    assert_eq!(large_put.status, 204);
    assert_like(pair.forward("GET /keys/long").summary(), "502 …ask the node directly…");
}

/// The member must be down. A write that is sent after the opening may have been executed.
fn check_write_without_a_response(pair: &ProxyPair) {
    assert_like(pair.forward("PUT /keys/k 1").summary(), "502 the request to … failed: …");

    // The other node knows the password too, so it can answer MEET and PROVE for the mock.
    let node_port = pair.proxy.port;
    listen_on(pair.member.port, move |mut dialer| {
        let mut node = RawConnection::connect(node_port).stream;
        for _ in 0..2 {
            pass_one_message(&dialer, &mut node);
            pass_one_message(&node, &mut dialer);
        }
    });
    assert_like(pair.forward("PUT /keys/k 1").summary(), "500 outcome unknown…");
    assert_eq!(pair.forward("GET /keys/k").status, 502);
}

fn pass_one_message(from: &TcpStream, to: &mut TcpStream) {
    let message = read_message(from).expect("read a message");
    to.write_all(&message).expect("pass it on");
}

/// Two linked nodes with a password. The test reaches `member` through `proxy`.
struct ProxyPair {
    proxy: Server,
    member: Server,
    member_id: String,
}

impl ProxyPair {
    fn start() -> ProxyPair {
        let proxy = Server::with_password("secret", &[]);

        // Unlike a port that the kernel chooses, that of a `Node` stays free after a kill.
        let member =
            Node::memory().peer(proxy.port).env("KVSTORE_PASSWORD", "secret").start().take();

        let status = fetch_with_password(&member, "GET /status.json").json();
        let member_id = status["node_id"].as_str().unwrap().to_string();
        wait_until("the proxy knows the member", || {
            fetch_with_password(&proxy, "GET /status.json").json()["peers"][0]["id"] == member_id
        });

        ProxyPair { proxy, member, member_id }
    }

    /// Sends `METHOD /path` to the proxy, as `METHOD /nodes/<member>/path`.
    fn forward(&self, request: &str) -> http::Response {
        let (method, rest) = request.split_once(' ').unwrap();
        fetch_with_password(&self.proxy, &format!("{method} /nodes/{}{rest}", self.member_id))
    }
}

fn fetch_with_password(server: &Server, request: &str) -> http::Response {
    http::fetch(server, &format!("{request} | {CREDENTIALS}"))
}

/// Returns what the node's status says about the link to its only peer.
fn fetch_link(node: &Server) -> Value {
    http::get(node, "/status.json").json()["peers"][0].take()
}
