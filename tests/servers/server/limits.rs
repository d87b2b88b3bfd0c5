//! The limits on keys, values, requests and replies. A request that exceeds one, or that is
//! malformed, is refused, and does not affect other clients.
//!
//! The limits on connections are tested in `connections.rs`.

use std::io::Write;
use std::time::{Duration, Instant};

use kvstore::internals::base::Random;
use kvstore::internals::protocol::encode_request;
use kvstore::internals::store::{key_hash, shard_of};

use crate::common::key_positions::requests_with_key;
use crate::common::{
    MIB, Node, RaftCluster, RawConnection, Server, WAIT_TIMEOUT, assert_like, http, resident_bytes,
    serve_in_process, start_and_connect,
};

#[test]
fn keys_have_1_to_65536_bytes() {
    const TOO_LONG: &str = "key too long: 65537 bytes, at most 65536";

    let server = Server::start(&[]);
    let longest = "k".repeat(65_536);

    server.connect().check(&format!("SET {longest} v; GET {longest} -> +OK; 'v'"));
    server.connect().check(&format!("SET {longest}k v -> -ERR {TOO_LONG}"));

    server.connect().assert_reply(
        format!("GET {longest}\nGET {longest}k\nPUT  v\nPING\n"),
        format!("v\nERROR {TOO_LONG}\nERROR key is empty\nPONG\n"),
    );
}

#[test]
fn a_key_that_is_too_long_is_refused_in_any_position() {
    let (_server, mut connection) = start_and_connect(&[]);

    for request in requests_with_key(&"k".repeat(65_537), "v") {
        let reply = connection.query(&request.text);
        assert!(reply.contains("key too long"), "{:.100} -> {reply}", request.text);

        // A refused `WATCH` would abort the next transaction.
        connection.check("UNWATCH -> +OK");
    }
    connection.check("KEYS k* -> []");
}

#[test]
fn keys_outside_database_0_have_at_most_65520_bytes() {
    let (_server, mut connection) = start_and_connect(&[]);
    let longest = "k".repeat(65_520);

    connection.check(&format!(
        "SELECT 1; SET {longest} v -> +OK; +OK
         SET {longest}k v          -> -ERR key too long: 65521 bytes, at most 65520"
    ));
}

#[test]
#[cfg_attr(debug_assertions, ignore = "takes long: add --profile checks")]
fn values_have_at_most_64_mib() {
    let (server, mut connection) = start_and_connect(&[]);
    let longest = "v".repeat(64 * MIB);

    connection.set("k", &longest);
    connection.check("STRLEN k -> :67108864");
    connection.expect_value("k", &longest);

    // RESP announces the length, so the server refuses the value before it arrives.
    let refusal = connection.send_and_read_to_end("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$67108865\r\n");
    assert_eq!(refusal, "-ERR Protocol error: invalid bulk length\r\n");

    // A line has been read in full when its length is known, so its connection can stay open.
    let mut connection = server.connect();
    let refusal = connection.call_line(format!("PUT k {longest}v"));
    assert_eq!(refusal, "ERROR value too long: 67108865 bytes, at most 67108864");
    connection.assert_reply(format!("PUT k2 {longest}\nSTRLEN k2\n"), "OK\n67108864\n");
}

/// A client that never sends a newline would otherwise fill the server's memory.
#[test]
fn line_length_is_limited() {
    const LINE_BYTES_MAX: usize = 64 * MIB + 128 * 1_024;

    let (server, connection) = start_and_connect(&[]);

    let refusal = connection.send_and_read_to_end(vec![b'x'; LINE_BYTES_MAX + 1]);

    assert_eq!(refusal, "ERROR line too long: at most 67239936 bytes\n");
    assert!(!server.log().contains("panic"));
}

/// A short request can ask for a huge reply, for example by naming one value many times.
#[test]
fn reply_size_is_limited() {
    const TOO_LONG: &str =
        "-ERR reply too long: at most 100000 bytes; ask for fewer keys at a time (SCAN)";

    let port = serve_in_process(|configuration| configuration.limits.reply_bytes_max = 100_000);
    let mut connection = RawConnection::connect(port);
    connection.set("k", [b'v'; 30_000]);
    for number in 0..2_000 {
        connection.set(format!("key:{number:020}"), "");
    }

    connection.check(&format!(
        "MGET k k k k         -> {TOO_LONG}
         KEYS key:*           -> {TOO_LONG}
         SCAN 0 COUNT 1000000 -> {TOO_LONG}
         STRLEN k             -> :30000"
    ));
}

/// A transaction is atomic on disk because it is one frame of the log, which has at most 128 MiB.
#[test]
#[cfg_attr(debug_assertions, ignore = "takes long: add --profile checks")]
fn the_deletes_of_a_transaction_must_fit_in_one_log_frame() {
    const TOO_MANY: &str =
        "-ERR too many keys to delete in one transaction; run FLUSHALL outside MULTI (not stored)";

    // These are 2,048 keys of almost 64 KiB each.
    let node = Node::disk().start();
    let mut connection = node.connect();
    for number in 0..2_048 {
        connection.set(format!("{number:065535}"), "");
    }

    connection.check(&format!(
        "MULTI; FLUSHALL; EXEC    -> +OK; +QUEUED; {TOO_MANY}
         DBSIZE; FLUSHALL; DBSIZE -> :2048; +OK; :0"
    ));
}

/// Each request has three values, of which any two would fit.
#[test]
fn all_values_of_a_request_count_towards_the_memory_limit() {
    const LIMIT: &str = "--max-memory=10000";
    let alone = Node::memory().with(&[LIMIT]).start();
    let timeout = format!("--election-timeout={}", WAIT_TIMEOUT.as_millis());
    let cluster = RaftCluster::start_together(2, &[LIMIT, &timeout, "--request-timeout=60"]);

    for node in [&alone, &cluster[0], &cluster[1]] {
        let mut connection = node.connect();

        for (value_bytes, is_refused) in [(4_000, true), (3_000, false)] {
            let value = "v".repeat(value_bytes);
            let mut requests = requests_with_key("key", &value);
            requests.retain(|request| request.text.contains(&value));

            for request in requests {
                let reply = connection.query(&request.text);
                assert_eq!(reply.contains("OOM"), is_refused, "{:.100} -> {reply}", request.text);

                let stored = if is_refused { 0 } else { 3 };
                connection.check(&format!("DBSIZE; FLUSHALL -> :{stored}; +OK"));
            }
        }
    }
}

/// The data that a node loads from its disk must count against `--max-memory` too.
#[test]
fn a_full_store_is_full_after_a_restart() {
    let mut node = Node::disk().with(&["--max-memory=1MiB"]).start();
    let value = "x".repeat(100_000);

    // Ten of these values fit in 1 MiB.
    let mut connection = node.connect();
    for number in 0..10 {
        connection.set(format!("key{number}"), &value);
    }
    assert_like(connection.query(&format!("SET refused {value}")), "-OOM …");

    node.restart();

    assert_like(node.connect().query(&format!("SET refused {value}")), "-OOM …");
}

#[test]
#[cfg_attr(debug_assertions, ignore = "takes long: add --profile checks")]
fn a_slow_pattern_match_finishes_and_delays_no_other_client() {
    check_slow_pattern(4, "[]");
}

#[test]
#[ignore = "makes 1,000 million comparisons"]
fn a_pattern_that_takes_too_long_is_refused() {
    check_slow_pattern(60, "-ERR the pattern takes too long with these keys; use SCAN with MATCH");
}

#[test]
fn a_pattern_has_at_most_1024_bytes() {
    const TOO_LONG: &str = "-ERR pattern too long: 1025 bytes, at most 1024";

    let (_server, mut connection) = start_and_connect(&[]);
    let pattern = "*".repeat(1_025);

    connection.check(&format!("KEYS {pattern}; SCAN 0 MATCH {pattern} -> {TOO_LONG}; {TOO_LONG}"));
}

#[test]
fn scan_and_wait_refuse_invalid_numbers_and_options() {
    let (_server, mut connection) = start_and_connect(&[]);

    connection.check(
        "SCAN -1                   -> -ERR …
         SCAN x                    -> -ERR …
         SCAN 18446744073709551616 -> -ERR …
         SCAN 0 COUNT 0            -> -ERR …
         SCAN 0 COUNT              -> -ERR …
         SCAN 0 FROM 5             -> -ERR …
         WAIT x 1                  -> -ERR …
         WAIT 1 -1                 -> -ERR …
         WAIT +1 1                 -> -ERR …",
    );
}

#[test]
fn malformed_resp_gets_an_error_and_the_connection_is_closed() {
    let server = Server::start(&[]);

    for (bytes, error) in [
        ("*1048577\r\n", "invalid multibulk length"),
        ("*99999999999999999999999\r\n", "invalid multibulk length"),
        ("*1\r\n$99999999999\r\n", "invalid bulk length"),
        ("*1\r\n$-1\r\n", "invalid bulk length"),
        ("*1\r\n:5\r\n", "expected '$', got ':'"),
        ("$1\r\nx\r\n", "a request starts with '*' (RESP) or a letter (lines, HTTP), not with '$'"),
        ("\x16\x03\x01", "this looks like TLS, which is not supported; connect without it"),
    ] {
        let reply = server.connect().send_and_read_to_end(bytes);
        assert_eq!(reply, format!("-ERR Protocol error: {error}\r\n"));
    }

    server.connect().check("PING -> +PONG");
}

/// Where `usize` has 32 bits, a cast would turn 2³² into 0, and 2³² + 1 into 1. So this test can
/// catch such a cast only on a 32-bit machine.
#[test]
fn a_number_beyond_32_bits_is_not_truncated() {
    let (server, mut connection) = start_and_connect(&[]);

    connection.check(
        "MSET a hello b hello             -> +OK
         SETRANGE a 4294967296 X          -> -ERR string exceeds maximum allowed size…
         GETRANGE a 4294967296 4294967297 -> ''
         GET a                            -> 'hello'",
    );

    connection.check("EVAL return(KEYS[1]):sub(4294967297) 1 hello -> ''");

    let page = http::fetch(&server, "GET /keys?count=4294967297").summary();
    assert!(page.contains(r#""a""#) && page.contains(r#""b""#), "{page}");

    let reply = server.connect().send_and_read_to_end("*4294967297\r\n$4\r\nQUIT\r\n");
    assert_eq!(reply, "-ERR Protocol error: invalid multibulk length\r\n");
}

/// A client could otherwise make the server allocate 64 MiB by sending some twenty bytes.
#[test]
fn an_announced_resp_length_costs_no_memory() {
    const CONNECTION_COUNT: usize = 20;
    // A quarter of what one connection announces.
    const GROWTH_BYTES_MAX: u64 = 16 * MIB as u64;

    let mut server = Server::start(&[]);
    let resident_before = resident_bytes(server.pid());

    // Announce the largest number of arguments, and the largest value. The last client also sends
    // the first byte of that value.
    let mut connections = Vec::new();
    for _ in 0..CONNECTION_COUNT {
        let mut connection = server.connect();
        connection.send("*1048576\r\n$67108864\r\n");
        connections.push(connection);
    }
    connections[CONNECTION_COUNT - 1].send("x");

    server.connect().check("PING -> +PONG");
    let growth = resident_bytes(server.pid()).saturating_sub(resident_before);
    assert!(growth < GROWTH_BYTES_MAX, "memory grew by {growth} bytes");
    assert!(server.is_running());
}

/// A hostile web page can make a browser send an HTTP request to `localhost`, and chooses its body.
/// If the server read that request as lines, it would execute the commands in the body.
#[test]
fn commands_embedded_in_http_like_requests_are_not_executed() {
    let server = Server::start(&[]);

    let with_unknown_host = "GET / HTTP/1.1\r\nHost: x\r\n\r\nPUT k stolen\n";
    assert_like(server.connect().send_and_read_to_end(with_unknown_host), "HTTP/1.1 403 …");
    for request in [
        "POST / HTTP/1.1\r\nHost: localhost\r\n\r\nPUT k stolen\r\n",
        "PUT /k HTTP/1.1\r\nPUT k stolen\r\n",
        "GET / HTTP/0.9\r\nPUT k stolen\r\n",
        "post /x\r\nPUT k stolen\r\n",
        "PING\r\nHost: localhost\r\nPUT k stolen\r\n",
    ] {
        let replies = server.connect().send_and_read_to_end(request);
        assert!(!replies.contains("OK"), "{request:?}: {replies}");
    }

    server.connect().assert_reply("GET k\n", "NOT_FOUND\n");
}

#[test]
fn garbage_on_one_connection_never_harms_another() {
    const ROUNDS: usize = 120;
    const GARBAGE_BYTES: usize = 2_000;
    // A valid beginning gets the garbage past the detection of the protocol.
    const BEGINNINGS: [&[u8]; 6] =
        [b"", b"*", b"*3\r\n$3\r\nSET\r\n", b"GET ", b"PUT k2 ", b"*1\r\n$4\r\n"];

    let (mut server, mut bystander) = start_and_connect(&[]);
    bystander.set("k", "v");
    let mut random = Random(1);

    for round in 0..ROUNDS {
        let mut bytes = BEGINNINGS[round % BEGINNINGS.len()].to_vec();
        for _ in 0..GARBAGE_BYTES {
            bytes.push(random.next_u64() as u8);
        }

        // The server may close the connection before it has read everything.
        let mut connection = server.connect();
        let _ = connection.stream.write_all(&bytes);

        // Half of the clients wait for the server's replies. The rest hang up without reading.
        if round % 2 == 0 {
            connection.shutdown_write();
            connection.read_to_end();
        }
        bystander.expect_value("k", "v");
    }

    assert!(server.is_running());
    assert!(!server.log().contains("panic"), "{}", server.log());
}

/// Sends `KEYS` with a pattern that takes 20 million comparisons for each of `key_count` keys.
/// Checks its reply, and that another client can meanwhile read a key of the same shard.
fn check_slow_pattern(key_count: usize, expected_reply: &str) {
    const READ_COUNT: usize = 50;
    const READ_TIME_MAX: Duration = Duration::from_millis(500);

    let server = Server::start(&[]);
    let mut reader = server.connect();
    for index in 0..key_count {
        reader.set(find_key_in_fixed_shard(20_000, index), "v");
    }
    let short_key = find_key_in_fixed_shard(1, 0);
    reader.set(&short_key, "v");

    // At each position of a long key, the pattern matches for 1,000 bytes and then fails.
    let pattern = format!("*{}b*", "a".repeat(1_000));
    let mut lister = server.connect();
    lister.stream.set_read_timeout(Some(2 * WAIT_TIMEOUT)).unwrap();
    lister.send(encode_request(&[b"KEYS", pattern.as_bytes()]));

    for _ in 0..READ_COUNT {
        let started_at = Instant::now();
        reader.expect_value(&short_key, "v");
        let elapsed = started_at.elapsed();
        assert!(elapsed < READ_TIME_MAX, "a read took {elapsed:?}");
    }
    assert_eq!(lister.read_reply(), expected_reply);

    // With the same pattern, SCAN returns early: without keys, and with a cursor other than 0.
    let reply = reader.query(&format!("SCAN 0 COUNT 1000000 MATCH {pattern}"));
    assert!(reply.ends_with("', []]"), "{reply}");
    assert!(!reply.starts_with("['0'"), "SCAN did not return early: {reply}");
}

/// Returns a key that consists of `prefix_len` times `a` and a number. All such keys are in the
/// same shard, and each `index` gives a different one.
fn find_key_in_fixed_shard(prefix_len: usize, index: usize) -> String {
    const SHARD: usize = 5;
    const FIRST_NUMBER: usize = 1_000_000;
    // One key in 1,024 is in the shard, so each index finds one among its own numbers.
    const NUMBERS_PER_INDEX: usize = 10_000;

    let prefix = "a".repeat(prefix_len);
    let mut number = FIRST_NUMBER + index * NUMBERS_PER_INDEX;
    loop {
        let key = format!("{prefix}{number}");
        if shard_of(key_hash(key.as_bytes())) == SHARD {
            return key;
        }
        number += 1;
    }
}
