//! Where one HTTP response ends and the next begins. If the server got this wrong, a client would
//! wait forever for a body, or take the rest of one response for the next.
//!
//! [`http::read_response`] checks the framing, so these tests only have to provoke each response.

use std::collections::BTreeSet;

use crate::common::{
    FAST_ELECTIONS, RaftCluster, Server, WAIT_TIMEOUT, assert_ok, http, start_and_connect,
    wait_until_not_ready,
};

const FAULT_INJECTION: &str = "--enable-fault-injection";

/// `PUT` comes first, so that the reads find a value.
const METHODS: [&str; 7] = ["PUT", "GET", "HEAD", "DELETE", "POST", "OPTIONS", "PATCH"];

/// Targets, some with a header. `PEER` stands for the id of the other member.
const TARGETS: &[&str] = &[
    "/",
    "/livez",
    "/readyz",
    "/metrics",
    "/status.json",
    "/events",
    "/trace",
    "/unknown",
    "/keys",
    "/keys/",
    "/keys/k",
    "/keys/k?stale",
    "/keys/k | If-None-Match: *",
    "/keys/k | If-Match: \"outdated\"",
    "/keys/k | Host: other.example",
    "/keys/k | Connection: close",
    "/keys/k | Content-Length: invalid",
    "/records/k",
    "/previews?key=k&prefix=",
    "/previews?unknown",
    "/links/PEER/unknown",
    "/nodes/PEER/readyz",
    "/nodes/PEER/keys/k",
    "/nodes/unknown/livez",
];

#[test]
fn every_route_and_method_gets_a_framed_response_with_and_without_a_leader() {
    let healthy = RaftCluster::start_patient(2, WAIT_TIMEOUT);
    let statuses = send_every_request(&healthy[0], &healthy[1]);
    for status in [200, 204, 304, 400, 403, 404, 405, 412] {
        assert!(statuses.contains(&status), "no {status} among {statuses:?}");
    }

    let split = RaftCluster::start(2, &[FAST_ELECTIONS, FAULT_INJECTION, "--request-timeout=1"]);
    assert_ok(&split[0], "PARTITION *");
    wait_until_not_ready(&split[0], "no leader");
    let statuses = send_every_request(&split[0], &split[1]);
    assert!(statuses.contains(&503), "no 503 among {statuses:?}");
}

/// `HEAD` does not copy the value, so it cannot take the length from a body.
#[test]
fn head_reports_the_length_of_a_value_also_through_the_proxy() {
    let cluster = RaftCluster::start_patient(2, WAIT_TIMEOUT);
    let peer_status = http::get(&cluster[1], "/status.json").json();
    let peer_id = peer_status["node_id"].as_str().unwrap();
    http::check(cluster[0].port, "PUT /keys/k blue -> 204");

    for path in ["/keys/k".into(), format!("/nodes/{peer_id}/keys/k")] {
        let response = http::fetch(&cluster[0], &format!("HEAD {path}"));
        assert_eq!(response.header("Content-Length"), Some("4"), "{path}");
    }
}

/// A leader that is cut off executes a read, and fails only when it commits the batch. The error
/// that replaces its response says `Connection: close`.
#[test]
fn no_request_is_executed_after_a_failed_commit() {
    let options = [FAULT_INJECTION, "--election-timeout=60000", "--request-timeout=1"];
    let cluster = RaftCluster::start_together(2, &options);
    let leader = &cluster[0];
    http::check(leader.port, "POST /links/*/silence -> 204");

    for method in ["GET", "HEAD"] {
        let mut connection = leader.connect();
        let read = format!("{method} /keys/k HTTP/1.1\r\nHost: localhost\r\n\r\n");
        let heal = "POST /links/*/heal HTTP/1.0\r\n\r\n";
        connection.send(read + heal);

        let response = http::read_response(&mut connection, method);
        assert_eq!(response.status, 503);
        assert_eq!(response.header("Connection"), Some("close"));
        http::assert_closed(&mut connection);
    }

    // The link has not been healed.
    http::check(leader.port, "GET /keys/k -> 503");
}

#[test]
fn a_head_request_beyond_the_connection_limit_is_refused_without_a_body() {
    let (server, mut only_client) = start_and_connect(&["--max-connections=1"]);
    only_client.check("PING -> +PONG");

    let mut refused = server.connect();
    http::check_request(&mut refused, "HEAD /keys/k", "503");

    http::assert_closed(&mut refused);
}

/// Sends each method to each target, and keeps a connection for as long as `server` allows. Returns
/// the statuses of the responses.
fn send_every_request(server: &Server, peer: &Server) -> BTreeSet<u16> {
    let peer_status = http::get(peer, "/status.json").json();
    let peer_id = peer_status["node_id"].as_str().unwrap();
    let mut connection = server.connect();
    let mut statuses = BTreeSet::new();

    for target in TARGETS {
        for method in METHODS {
            let request = format!("{method} {}", target.replace("PEER", peer_id));
            println!("{request}");
            let response = http::request(&mut connection, &request);
            statuses.insert(response.status);

            if response.status == 405 {
                assert!(response.header("Allow").is_some(), "{response:?}");
            }
            if response.header("Connection") == Some("close") {
                http::assert_closed(&mut connection);
                connection = server.connect();
            }
        }
    }

    connection.shutdown_write();
    http::assert_closed(&mut connection);
    statuses
}
