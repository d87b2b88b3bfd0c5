//! Where one HTTP request ends and the next begins. A server that got this wrong would store a part
//! of a value, or execute the body of a request as commands.

use super::requests::PUT_HEAD;
use crate::common::{MIB, Server, assert_like, http, start_and_connect};

#[test]
fn requests_in_one_write_are_answered_in_order() {
    let (_server, mut connection) = start_and_connect(&[]);
    let put = "PUT /keys/a HTTP/1.1\r\nHost: [::1]\r\nContent-Length: 1\r\n\r\n1";
    let get = "GET /keys/a HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n";

    connection.send(format!("{put}{get}"));

    let put_response = http::read_response(&mut connection, "PUT");
    let get_response = http::read_response(&mut connection, "GET");
    assert_eq!(put_response.status, 204);
    assert_eq!(get_response.text(), "1");
}

/// RFC 9112, section 3.2, defines these forms of the target besides a path.
#[test]
fn a_target_may_be_a_whole_url_or_an_asterisk() {
    let (server, mut connection) = start_and_connect(&[]);
    http::check(server.port, "PUT /keys/a 1 -> 204");

    let get = http::request(&mut connection, "GET http://localhost/keys/a");
    assert_eq!(get.text(), "1");

    let options = http::request(&mut connection, "OPTIONS *");
    assert!(options.header("Allow").is_some(), "{options:?}");
}

#[test]
fn a_connection_with_http_1_0_stays_open_only_with_keep_alive() {
    let (server, mut connection) = start_and_connect(&[]);
    http::check(server.port, "PUT /keys/a 1 -> 204");

    connection.send("GET /keys/a HTTP/1.0\r\nConnection: keep-alive\r\n\r\n");
    let first = http::read_response(&mut connection, "GET");
    assert_eq!(first.text(), "1");

    connection.send("GET /keys/a HTTP/1.0\r\n\r\n");
    let second = http::read_response(&mut connection, "GET");
    assert_eq!(second.text(), "1");
    assert_eq!(connection.read_to_end(), b"");
}

/// A client that sends `Expect: 100-continue` holds back the body until the server has responded.
#[test]
fn expect_100_continue_is_accepted_or_refused_before_the_body() {
    let (_server, mut connection) = start_and_connect(&[]);
    let head = format!("{PUT_HEAD}Expect: 100-continue\r\nContent-Length: 4\r\n\r\n");

    connection.assert_reply(&head, "HTTP/1.1 100 Continue\r\n\r\n");
    connection.send("ab");
    connection.send("cd");
    let accepted = http::read_response(&mut connection, "PUT");
    assert_eq!(accepted.status, 204);
    assert_eq!(http::request(&mut connection, "GET /keys/k").text(), "abcd");

    connection.send(head.replace("localhost", "evil.example"));
    let refused = http::read_response(&mut connection, "PUT");
    assert_eq!(refused.status, 403);
    assert_eq!(connection.read_to_end(), b"");
}

/// After such a head, the server cannot rely on finding the start of the next request.
#[test]
fn an_unusable_head_gets_a_reason_and_closes_the_connection() {
    const BODY_BYTES_MAX: usize = 64 * MIB;

    let server = Server::start(&[]);
    let too_long_for_a_head = "x".repeat(17_000);
    let chunked = "Transfer-Encoding: chunked\r\n";

    for (head, status) in [
        // HTTP/1.1 requires a `Host`.
        ("GET / HTTP/1.1\r\n".to_string(), 400),
        // The length of the body is unknown, ambiguous or too large.
        (PUT_HEAD.to_string(), 411),
        (format!("{PUT_HEAD}{chunked}\r\n0\r\n"), 501),
        (format!("{PUT_HEAD}{chunked}Content-Length: 5\r\n\r\n0\r\n"), 400),
        (format!("{PUT_HEAD}Content-Length: 1\r\nContent-Length: 2\r\n"), 400),
        (format!("{PUT_HEAD}Content-Length: {}\r\n", BODY_BYTES_MAX + 1), 413),
        // Ignoring one of these headers would store a wrong value.
        (format!("{PUT_HEAD}Content-Range: bytes 4-4/5\r\n"), 501),
        (format!("{PUT_HEAD}Content-Encoding: gzip\r\n"), 501),
        // The head itself is too large.
        (format!("GET /{too_long_for_a_head} HTTP/1.1\r\n"), 431),
        (format!("GET / HTTP/1.1\r\nHost: {too_long_for_a_head}\r\n"), 431),
    ] {
        let mut connection = server.connect();
        connection.send(format!("{head}\r\n"));
        let response = http::read_response(&mut connection, "GET");

        assert_eq!(response.status, status, "{head:.100}");
        assert_eq!(response.header("Connection"), Some("close"), "{head:.100}");
        assert_eq!(response.text().lines().count(), 1, "not one line: {}", response.text());
        assert_eq!(connection.read_to_end(), b"");
    }
}

/// Any web site can make a browser send a request with a body of its choice. All protocols share
/// one port, so a body that the server left unread could pass for commands.
#[test]
fn a_body_never_reaches_another_parser() {
    let server = Server::start(&[]);
    // The same write in the line protocol, in RESP and in HTTP.
    let body = "\r\nPUT evil 1\r\n\
                *3\r\n$3\r\nSET\r\n$4\r\nevil\r\n$1\r\n1\r\n\
                PUT /keys/evil HTTP/1.1\r\nHost: localhost\r\nContent-Length: 0\r\n\r\n";
    let length = format!("Content-Length: {}\r\n", body.len());

    for head in [
        format!("{PUT_HEAD}{length}"),
        format!("POST / HTTP/1.1\r\nHost: localhost\r\n{length}"),
        format!("POST / HTTP/1.1\r\nHost: evil.example\r\n{length}"),
        format!("{PUT_HEAD}Transfer-Encoding: chunked\r\n"),
        format!("{PUT_HEAD}Content-Length: x\r\n"),
        "POST / HTTP/1.1\r\n".to_string(),
        "POST / HTTP/2.0\r\n".to_string(),
        "PUT k HTTP/1.1\r\nHost: localhost\r\n".to_string(),
    ] {
        let mut connection = server.connect();
        connection.send(format!("{head}\r\n{body}"));
        connection.shutdown_write();
        connection.read_to_end();

        assert_eq!(http::get(&server, "/keys/evil").status, 404, "{head}");
    }
}

#[test]
fn a_connection_that_began_with_http_accepts_no_other_protocol() {
    let (_server, mut connection) = start_and_connect(&[]);
    assert_eq!(http::request(&mut connection, "GET /livez").status, 200);

    let reply = connection.send_and_read_to_end("PUT evil 1\n");

    assert_like(reply, "HTTP/1.1 400 …");
}
