//! The line protocol, which a person can type into `nc`. Requests are answered in order, a mistake
//! does not close the connection, and nothing but a complete line is executed.

use std::process::Command;

use kvstore::internals::protocol::encode_request;

use crate::common::{
    Server, assert_like, command_from, encode_pipeline, have, require, run, skip,
    start_and_connect, transcript_steps, wait_for_reply,
};

#[test]
fn put_get_and_delete_work_with_one_connection_per_request() {
    let server = Server::start(&[]);

    for (request, reply) in [
        ("PUT name Dylan\n", "OK\n"),
        ("PUT age 25\r\n", "OK\n"),
        ("GET name\n", "Dylan\n"),
        ("get age\n", "25\n"),
        ("DELETE name\n", "OK\n"),
        ("GET name\n", "NOT_FOUND\n"),
        ("DELETE name\n", "OK\n"),
    ] {
        server.connect().assert_reply(request, reply);
    }
}

#[test]
fn nc_can_talk_to_the_server() {
    require!(have("nc", "netcat-openbsd"));

    // Without -N, nc waits forever for the server to close the connection. The traditional netcat
    // lacks that option, and on macOS it means something else.
    let help = run(Command::new("nc").arg("-h"), "");
    if !(help.stdout + &help.stderr).contains("Shutdown the network socket") {
        return skip(
            "this nc cannot close its half of a connection with -N (Debian: netcat-openbsd)",
        );
    }
    let server = Server::start(&[]);

    let mut nc = command_from(format!("nc -N 127.0.0.1 {}", server.port));
    let output = run(&mut nc, "PUT greeting hello world\nGET greeting\n");

    output.expect(0, "OK\nhello world\n", "");
}

#[test]
fn many_requests_in_one_write_get_their_replies_in_order() {
    let steps = [
        // Blank lines before the first request are ignored. A value keeps all its spaces.
        ("\r\n\nPUT k a  b \n", "OK\n"),
        ("GET k\n", "a  b \n"),
        ("EXISTS k x k\n", "2\n"),
        ("STRLEN k\n", "5\n"),
        ("TYPE k\n", "string\n"),
        ("TYPE x\n", "none\n"),
        ("DBSIZE\n", "1\n"),
        ("SET k v\n", "OK\n"),
        ("GET k\n", "v\n"),
        // A value may be empty.
        ("PUT k \n", "OK\n"),
        ("GET k\n", "\n"),
        ("DEL k x\n", "1\n"),
        ("GET k\n", "NOT_FOUND\n"),
    ];
    let (_server, mut connection) = start_and_connect(&[]);

    let requests = steps.map(|(request, _)| request).concat();
    let replies = steps.map(|(_, reply)| reply).concat();
    connection.assert_reply(requests, replies);
    connection.assert_reply("PING\nPING hello\nWAIT 1 10\n", "PONG\nhello\n0\n");
}

/// These replies have several lines, so a client needs a marker for their end.
#[test]
fn info_and_peers_end_with_an_empty_line() {
    let (server, mut connection) = start_and_connect(&[]);

    connection.send("INFO server\nPEERS\nPING\n");

    assert_eq!(connection.read_line(), "# Server");
    let mut fields = Vec::new();
    loop {
        let line = connection.read_line();
        if line.is_empty() {
            break;
        }
        fields.push(line);
    }
    assert!(fields.contains(&format!("tcp_port:{}", server.port)), "{fields:?}");

    // The server has no peers, so the empty line is the whole reply.
    assert_eq!(connection.read_line(), "");
    assert_eq!(connection.read_line(), "PONG");
}

#[test]
fn requests_after_quit_are_not_executed() {
    let (server, connection) = start_and_connect(&[]);

    let replies = connection.send_and_read_to_end("QUIT\nPUT after quit\n");

    assert_eq!(replies, "OK\n");
    server.connect().assert_reply("GET after\n", "NOT_FOUND\n");
}

#[test]
fn an_invalid_line_gets_an_error_and_the_connection_stays_open() {
    const ERRORS: &str = "
        PUT k     -> PUT needs a key and a value: PUT <key> <value>
        GET a b   -> GET takes one key and nothing after it: GET <key>
        DELETE    -> DELETE takes one key and nothing after it: DELETE <key>
        PUT  v    -> key is empty
        MGET a b  -> use RESP
        FLUSHALL  -> use RESP
        GTE k     -> unknown command 'GTE', with args beginning with: 'k'…
        SET k a b -> SET takes one word as its value in the line protocol; use PUT for a value \
            with spaces, or RESP for options
        AUTH x    -> AUTH <password> called without any password configured for the default user. \
                     Are you sure your configuration is correct?
        # Redis would remove these quotes.
        SET city \"Paris\" -> the line protocol does not strip quotes…
        SET 'city' Paris -> the line protocol does not strip quotes…
        EXISTS \"city\"    -> the line protocol does not strip quotes…";

    let (_server, mut connection) = start_and_connect(&[]);

    for (request, error) in transcript_steps(ERRORS) {
        assert_like(connection.call_line(request), format!("ERROR {error}"));
    }

    // A transcript cannot express a trailing space or an empty line.
    connection
        .assert_reply("GET a \n", "ERROR GET takes one key and nothing after it: GET <key>\n");
    connection.assert_reply("\n", "ERROR empty request\n");
}

#[test]
fn quotes_are_ordinary_characters_in_put_and_get_and_inside_a_word() {
    let (_server, mut connection) = start_and_connect(&[]);

    connection.assert_reply("PUT \"city\" \"Paris\"\nGET \"city\"\n", "OK\n\"Paris\"\n");
    connection.assert_reply("SET json {\"a\":\"b\"}\nGET json\n", "OK\n{\"a\":\"b\"}\n");
}

/// The client would take the second line of the value for the reply to its next request.
#[test]
fn a_value_that_does_not_fit_on_a_line_is_not_sent_as_one() {
    let server = Server::start(&[]);
    server.connect().set("k", "two\nlines");

    server.connect().assert_reply("GET k\nSTRLEN k\n", "ERROR value is not a line, use RESP\n9\n");
}

/// A client that crashes in the middle of a `PUT` would otherwise store part of its value.
#[test]
fn an_incomplete_last_line_is_not_executed() {
    let (server, mut connection) = start_and_connect(&[]);

    connection.send("PUT k whole\nPUT k hal");
    connection.shutdown_write();

    let replies = connection.read_to_end();
    assert_eq!(replies, b"OK\nERROR the last request has no newline and was not executed\n");
    server.connect().assert_reply("GET k\n", "whole\n");
}

/// If the server went on reading lines, it would execute the lines inside a RESP value.
#[test]
fn resp_requests_may_follow_a_line_and_their_contents_are_not_executed() {
    let server = Server::with_password("secret", &[]);
    let text = b"To remove it, say\r\nDELETE name\r\nSHUTDOWN\r\n";
    let mut requests = encode_pipeline("SET name v");
    requests.extend(encode_request(&[b"SET", b"text", text]));

    let mut connection = server.connect();
    connection.assert_reply("AUTH secret\r\n", "OK\n");
    connection.assert_reply(&requests, "+OK\r\n".repeat(2));
    connection.expect_value("name", "v");

    // If the line arrives together with the RESP requests, its reply is in RESP too.
    let mut connection = server.connect();
    connection.assert_reply([b"AUTH secret\n", &requests[..]].concat(), "+OK\r\n".repeat(3));
    connection.expect_value("name", "v");
}

/// HAProxy and other load balancers check a server this way, and expect the `+` in the replies.
#[test]
fn repeated_health_checks_get_the_same_reply_as_from_redis() {
    let (server, mut connection) = start_and_connect(&[]);

    for _ in 0..3 {
        connection.assert_reply("PING\r\n", "+PONG\r\n");
    }
    connection.assert_reply("QUIT\r\n", "+OK\r\n");

    // A `PING` without `\r` is not a health check.
    server.connect().assert_reply("PING\nQUIT\r\n", "PONG\nOK\n");

    // After a health check, other lines get ordinary replies, even one that ends like HTTP.
    let mut connection = server.connect();
    connection.assert_reply("PING\r\n", "+PONG\r\n");
    connection
        .assert_reply("PUT protocol HTTP/1.1\r\nGET protocol\nPING\n", "OK\nHTTP/1.1\nPONG\n");
}

#[test]
fn a_first_line_that_only_ends_like_http_is_an_ordinary_request() {
    let (_server, mut connection) = start_and_connect(&[]);

    connection.assert_reply("PUT protocol HTTP/1.1\r\n", "OK\n");
}

/// A script may send its requests and exit. Writing the first replies then fails.
#[test]
fn all_sent_requests_are_executed_even_if_the_client_reads_no_reply() {
    const KEY_COUNT: usize = 300;

    let (server, mut connection) = start_and_connect(&[]);
    let mut requests = Vec::new();
    for number in 0..KEY_COUNT {
        requests.extend(encode_pipeline(&format!("SET key{number} {number:040}")));
    }

    connection.send(requests);
    drop(connection);

    wait_for_reply(&server, "DBSIZE", KEY_COUNT);
}
