//! The probes `/livez` and `/readyz`, and `/status.json`. A node that cannot serve its clients is
//! still alive, but says that it is not ready, and why. An orchestrator then sends the clients
//! elsewhere, instead of restarting the node.

use std::net::TcpListener;
use std::thread;

use super::requests::{NO_VALUE_ETAG, PUT_HEAD, etag_of, read_status};
use crate::common::{
    FAST_ELECTIONS, Node, RaftCluster, RawConnection, WAIT_TIMEOUT, assert_has, assert_like, http,
    start_and_connect, start_in_process, wait_for_peer_state, wait_for_text, wait_until,
    wait_until_not_ready, wait_until_ready,
};
use crate::replication::fake_peer::accept_meet;

#[test]
fn the_status_reports_requests_keys_and_connections() {
    let (server, mut monitor) = start_and_connect(&["--cluster", "shop"]);

    // The monitor's own requests do not count as commands.
    assert_eq!(http::request(&mut monitor, "GET /livez").text(), "alive\n");
    assert_eq!(http::request(&mut monitor, "GET /readyz").text(), "ready\n");
    let mut client = server.connect();
    client.assert_reply("PUT a 1\nGET a\nGET a\nGET b\n", "OK\n1\n1\nNOT_FOUND\n");
    wait_until("the commands are counted", || {
        read_status(&mut monitor)["commands_processed_total"] == 4
    });

    let status = read_status(&mut monitor);
    assert_eq!(status["keyspace_hits_total"], 2);
    assert_eq!(status["keyspace_misses_total"], 1);
    assert_eq!(status["db_keys"], 1);
    assert_eq!(status["connected_clients"], 2);
    assert_eq!(status["cluster"], "shop", "the page needs it to say how to start a second node");
    assert_eq!(status["aof_current_size_bytes"], 0, "dashboards expect it even without a log");

    let metrics = http::request(&mut monitor, "GET /metrics").text();
    assert_like(metrics, "…\nkvstore_command_duration_seconds_count 4\n…");

    wait_until("the history for the page's charts has the commands", || {
        let history = read_status(&mut monitor)["history"].take();
        history.as_array().unwrap().iter().any(|sample| {
            let request_rate = sample[0].as_f64();
            let p99_latency = sample[2].as_u64();
            request_rate > Some(1.0) && p99_latency.is_some()
        })
    });
}

#[test]
fn a_node_is_not_ready_while_all_its_connections_are_in_use() {
    let (server, mut monitor) = start_and_connect(&["--max-connections", "3"]);
    assert_eq!(http::request(&mut monitor, "GET /readyz").text(), "ready\n");

    let _second = server.connect();
    let third = server.connect();
    wait_until("the node is not ready", || {
        http::request(&mut monitor, "GET /readyz").status == 503
    });

    let reason = "all 3 connections are in use";
    assert_eq!(http::request(&mut monitor, "GET /readyz").text(), format!("not ready: {reason}\n"));
    assert_eq!(read_status(&mut monitor)["not_ready"][0], reason);

    drop(third);
    wait_until("the node is ready again", || {
        http::request(&mut monitor, "GET /readyz").status == 200
    });
}

/// Until then, the node cannot know whether its cluster has data that it lacks.
#[test]
fn a_node_is_not_ready_while_its_seed_is_silent() {
    // The seed never answers the `HELLO`, and the node does not time out.
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let seed_address = listener.local_addr().unwrap().to_string();
    let starting = thread::spawn(|| {
        start_in_process(|configuration| {
            configuration.replication.seeds = vec![seed_address];
            configuration.limits.seeds_timeout = 2 * WAIT_TIMEOUT;
            configuration.limits.link_reply_timeout = 2 * WAIT_TIMEOUT;
        })
    });
    let mut seed = RawConnection { stream: listener.accept().unwrap().0 };
    seed.stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    let port = read_port_from_handshake(&mut seed);

    let mut monitor = RawConnection::connect(port);
    let reasons = "503 not ready: starting: waiting for the first response from each peer\n\
                   not ready: starting: no answer yet from 127.0.0.1:…";
    assert_like(http::request(&mut monitor, "GET /readyz").summary(), reasons);
    http::check(port, "GET /livez -> 200");

    // A write is not refused meanwhile. It waits, and succeeds when the seed has failed.
    let mut writer = RawConnection::connect(port);
    writer.send(format!("{PUT_HEAD}Content-Length: 1\r\n\r\n1"));
    http::check(port, "GET /readyz -> 503");
    drop(seed);
    let written = http::read_response(&mut writer, "PUT");
    assert_eq!(written.status, 204);

    http::check(port, "GET /readyz -> 503");
    let forget = format!("PEER FORGET {} -> +OK", listener.local_addr().unwrap());
    RawConnection::connect(port).check(&forget);
    wait_until("the node is ready without its seed", || {
        http::request(&mut monitor, "GET /readyz").text() == "ready\n"
    });
    let server = starting.join().unwrap();
    assert_eq!(server.address.port(), port);

    server.stop().unwrap();
}

#[test]
fn a_full_disk_shows_in_writes_probes_and_the_status() {
    let node = Node::small_disk().with(&["--fsync=always"]).start();
    http::check(node.port, "PUT /keys/a small -> 204");
    wait_until_ready(&node);

    // This write may have happened, so its status must not be 503. A proxy could then repeat it,
    // and undo a later write.
    let too_large = http::request_once(&node, "PUT", "/keys/long", &[], &[b'x'; 200_000]);
    assert_like(too_large.summary(), "500 read-only: …(outcome unknown)\n");

    let transcript = "
        PUT /keys/b small -> 503 …(not stored)
        GET /keys/a       -> 200 small
        GET /readyz       -> 503 not ready: read-only: …
        GET /livez        -> 200";
    http::check(node.port, transcript);

    // The value can no longer change, so a long poll fails if it would have to wait.
    let long_poll = "GET /keys/a | Prefer: wait=9 | If-None-Match:";
    let changed = http::fetch(&node, &format!("{long_poll} {NO_VALUE_ETAG}"));
    assert_eq!(changed.summary(), "200 small");
    let unchanged = http::fetch(&node, &format!("{long_poll} {}", etag_of(&changed)));
    assert_eq!(unchanged.status, 503);

    let status = http::get(&node, "/status.json").json();
    assert_like(status["read_only"].as_str().unwrap(), "read-only: …");
    assert_eq!(status["log"], "always");
    assert_eq!(status["aof_last_write_status"], 0);
}

/// A load balancer may use any of these checks, and would otherwise keep sending writes here.
#[test]
fn every_kind_of_health_check_notices_a_lost_leader() {
    let mut cluster = RaftCluster::start_patient(2, WAIT_TIMEOUT);
    let follower_port = cluster[1].port;
    let mut follower = cluster[1].connect();
    wait_for_text("connected", || follower.query("ROLE"));
    http::check(follower_port, "HEAD /readyz -> 200 \n OPTIONS /readyz -> 204");

    cluster[0].kill();
    wait_until_not_ready(&cluster[1], "no leader");

    let transcript = "
        HEAD /readyz            -> 503
        OPTIONS /readyz         -> 503 not ready: no leader…
        OPTIONS /readyz?verbose -> 503
        OPTIONS /livez          -> 204
        OPTIONS /               -> 204";
    http::check(follower_port, transcript);

    let role = follower.query("ROLE");
    assert_has(&role, "connect");
    assert!(!role.contains("connected"), "{role}");
}

/// The error of a link, such as "Connection refused", does not say where that link leads.
#[test]
fn a_reason_about_a_seed_names_the_seed() {
    let mut node = Node::raft().with(&[FAST_ELECTIONS]).start();
    wait_until_ready(&node);
    node.stop();

    // The seed has another cluster name, so it responds, but the handshake fails.
    let mut seed = Node::raft().with(&["--cluster=other"]).start();
    node.seeds.push(seed.address());
    node.restart();
    wait_for_peer_state(&node, seed.port, "refused");
    seed.kill();

    let reason = wait_until_not_ready(&node, "Connection refused");
    assert_has(reason, &format!("its seed {}: ", seed.address()));
}

/// Returns the port of a node that is still starting, from the address in its handshake.
fn read_port_from_handshake(seed: &mut RawConnection) -> u16 {
    const LINES_MAX: usize = 20;

    // The address is in the `HELLO`, which the node sends only after the opening.
    accept_meet(&seed.stream).unwrap();
    for _ in 0..LINES_MAX {
        if let Some(port) = seed.read_line().strip_prefix("localhost:") {
            return port.parse().expect("the port is a number");
        }
    }
    panic!("the handshake has no address");
}
