//! Many connections at once. Idle ones use little memory and do not delay other clients, and new
//! ones can wait until the server accepts them.

use std::fs;
use std::net::TcpStream;
use std::time::{Duration, Instant};

use crate::common::{
    RawConnection, Server, encode_pipeline, have_open_files, http, measure_with_retries, median,
    require, resident_bytes, signal, skip, test_cases, wait_until,
};

/// For the files and sockets of this process, apart from the connections that a test counts.
const SPARE_DESCRIPTORS: usize = 200;

/// The memory of an idle connection. Without optimization, a thread uses more of its stack.
const BYTES_PER_CONNECTION_MAX: u64 = if cfg!(debug_assertions) { 48 } else { 24 } * 1024;

const LARGE_VALUE: &[u8] = &[b'v'; 100_000];

test_cases! {
    a_thousand_idle_connections_are_held_while_others_are_served => check_idle_connections(1_000);
    #[ignore = "opens 10,000 connections"]
    ten_thousand_idle_connections_are_held_while_others_are_served =>
        check_idle_connections(10_000);
}

/// The standard library's backlog holds only 128 connections. Any further client would have to
/// retry after a second.
#[test]
fn a_burst_of_connections_waits_in_the_listen_backlog() {
    const BURST_SIZE: usize = 400;
    const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

    let kernel_limit = fs::read_to_string("/proc/sys/net/core/somaxconn").unwrap_or_default();
    if kernel_limit.trim().parse().unwrap_or(0) < BURST_SIZE {
        return skip(&format!("net.core.somaxconn is below {BURST_SIZE}, or unknown"));
    }
    require!(have_open_files(BURST_SIZE + SPARE_DESCRIPTORS));
    let server = Server::start(&[]);
    let address = server.address().parse().expect("the address is valid");

    // A stopped server accepts nothing, so all the connections have to fit into the backlog.
    signal(server.pid(), "STOP");
    let mut streams = Vec::new();
    for _ in 0..BURST_SIZE {
        let result = TcpStream::connect_timeout(&address, CONNECT_TIMEOUT);
        streams.push(result.expect("the backlog has room"));
    }
    signal(server.pid(), "CONT");

    for stream in streams {
        RawConnection { stream }.assert_reply("PING\n", "PONG\n");
    }
}

test_cases! {
    an_idle_connection_frees_the_buffer_of_a_large_request =>
        check_buffers_are_freed(|connection, value| connection.set("page", value));
    an_idle_connection_frees_the_buffer_of_a_large_reply =>
        check_buffers_are_freed(|connection, value| connection.expect_value("page", value));
}

#[test]
fn a_connection_that_is_blocked_in_wait_frees_its_buffers() {
    let (_server, mut pool) = use_pool_and_wait(|connection, value| {
        connection.set("page", value);
        connection.expect_value("page", value);

        // The server has no peer, so this blocks, and the `PING` stays in the read buffer.
        connection.send(encode_pipeline("WAIT 1 0; PING"));
    });

    // Closing the sending side ends a `WAIT`. No request may have been lost or repeated.
    let connection = &mut pool[0];
    connection.shutdown_write();
    assert_eq!(connection.read_to_end(), b":0\r\n+PONG\r\n");
}

#[test]
fn a_long_poll_frees_its_buffers_and_keeps_its_request() {
    let (server, mut pool) = use_pool_and_wait(|connection, value| {
        http::send_request(connection, "PUT", "/keys/page", &[], value);
        assert_eq!(http::send_request(connection, "GET", "/keys/page", &[], b"").body, value);

        let headers = "Host: localhost\r\nIf-None-Match: \"0\"\r\nPrefer: wait=999";
        connection.send(format!("GET /keys/news HTTP/1.1\r\n{headers}\r\n\r\n"));
    });

    server.connect().set("news", "rain");

    for connection in &mut pool {
        assert_eq!(http::read_response(connection, "GET").summary(), "200 rain");
    }
}

fn check_buffers_are_freed(carry: fn(&mut RawConnection, &[u8])) {
    let (_server, mut pool) = use_pool_and_wait(carry);

    for connection in &mut pool {
        connection.expect_value("page", LARGE_VALUE);
    }
}

/// In an application's pool, each connection has to `carry` a large value sooner or later. Returns
/// the server and the pool, once the server has freed the buffers that this took.
fn use_pool_and_wait(carry: fn(&mut RawConnection, &[u8])) -> (Server, Vec<RawConnection>) {
    const POOL_SIZE: u64 = 100;
    // A freed buffer leaves the two pages that it shares with its neighbours.
    const SHARED_PAGES_BYTES: u64 = 16 * 1024;

    let server = Server::start(&[]);
    let mut first = server.connect();
    first.set("page", LARGE_VALUE);
    first.expect_value("page", LARGE_VALUE);
    let bytes_before = resident_bytes(server.pid());

    let mut pool: Vec<RawConnection> = (0..POOL_SIZE).map(|_| server.connect()).collect();
    for connection in &mut pool {
        carry(connection, LARGE_VALUE);
    }

    let bytes_max = bytes_before + POOL_SIZE * (BYTES_PER_CONNECTION_MAX + SHARED_PAGES_BYTES);
    wait_until("the buffers are freed", || resident_bytes(server.pid()) < bytes_max);
    (server, pool)
}

/// Checks that a server keeps `count` idle connections open, that each needs little memory, and
/// that other clients are nearly as fast as without them. Each connection has its own thread, so a
/// large buffer or a busy wait would be multiplied by `count`.
fn check_idle_connections(count: usize) {
    // No slowdown is expected. The margin is for noise in the measurement.
    const RELATIVE_THROUGHPUT_MIN: f64 = 0.7;
    const SPARE_CONNECTIONS: usize = 10;

    require!(have_open_files(count + SPARE_DESCRIPTORS));
    let empty = Server::start(&[]);
    let crowded = Server::start(&["--max-connections", &(count + SPARE_CONNECTIONS).to_string()]);
    empty.connect().set("k", "v");
    crowded.connect().set("k", "v");

    // The reply to `PING` shows that the server has set up the connection.
    let bytes_before = resident_bytes(crowded.pid());
    let mut idle: Vec<RawConnection> = (0..count).map(|_| crowded.connect()).collect();
    for connection in &mut idle {
        connection.assert_reply("PING\n", "PONG\n");
    }
    let bytes_each = (resident_bytes(crowded.pid()) - bytes_before) / count as u64;
    assert!(bytes_each < BYTES_PER_CONNECTION_MAX, "each idle connection uses {bytes_each} bytes");

    measure_with_retries(
        &format!("speed of others beside {count} idle connections of {bytes_each} bytes"),
        || measure_relative_throughput(&crowded, &empty),
        |ratio| *ratio > RELATIVE_THROUGHPUT_MIN,
    );

    // The server has closed none of the idle connections.
    for connection in &mut idle {
        connection.assert_reply("GET k\n", "v\n");
    }
}

/// Returns the throughput of `server` as a multiple of that of `baseline`. The two are measured in
/// alternation, so that a busy machine slows both.
fn measure_relative_throughput(server: &Server, baseline: &Server) -> f64 {
    const SAMPLE_COUNT: usize = 7;

    let mut ratios = Vec::new();
    for _ in 0..SAMPLE_COUNT {
        ratios.push(measure_throughput(server) / measure_throughput(baseline));
    }
    median(ratios)
}

/// Returns how many pipelined `GET`s per second a server answers. Its key `k` must have the value
/// `v`.
fn measure_throughput(server: &Server) -> f64 {
    const CONNECTION_COUNT: usize = 4;
    const PIPELINE_LEN: usize = 16;
    const ROUNDS: usize = 500;

    let mut connections: Vec<RawConnection> =
        (0..CONNECTION_COUNT).map(|_| server.connect()).collect();
    let requests = encode_pipeline("GET k").repeat(PIPELINE_LEN);
    let replies = b"$1\r\nv\r\n".repeat(PIPELINE_LEN);

    let started_at = Instant::now();
    for _ in 0..ROUNDS {
        for connection in &mut connections {
            connection.send(&requests);
        }
        for connection in &mut connections {
            connection.expect(&replies);
        }
    }

    let request_count = ROUNDS * CONNECTION_COUNT * PIPELINE_LEN;
    request_count as f64 / started_at.elapsed().as_secs_f64()
}
