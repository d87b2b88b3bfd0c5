//! Mock servers that fail in ways that are hard to provoke in a real one. Each function starts a
//! mock, and returns its address.

use std::io::{BufReader, Write};
use std::net::TcpStream;

use kvstore::client::Response;

use crate::common::resp_mock::{encode_reply, read_request, serve_requests};
use crate::common::{listen, never_reply};

/// Starts a mock that reads one request from each connection, and then calls `respond`. The
/// connection is closed when `respond` returns.
pub fn start_mock_for_one_request(respond: impl Fn(TcpStream) + Clone + Send + 'static) -> String {
    let port = listen(move |stream| {
        if read_request(&mut BufReader::new(&stream)).is_some() {
            respond(stream);
        }
    });
    format!("127.0.0.1:{port}")
}

/// Starts a mock that keeps its connections open, and never sends anything.
pub fn start_silent_mock() -> String {
    start_mock_for_one_request(never_reply)
}

/// Starts a mock that seems alive, and falls silent when it gets any request but `PING`.
pub fn start_mock_that_replies_only_to_ping() -> String {
    let port = listen(|stream| {
        serve_requests(&stream, |request| (request == [b"PING"]).then_some("+PONG\r\n"));
        never_reply(stream);
    });
    format!("127.0.0.1:{port}")
}

/// Starts a mock that gives the first request a one-line reply, and then closes the connection.
pub fn start_mock_that_replies_and_closes(reply: &str) -> String {
    let reply = format!("{reply}\r\n");
    start_mock_for_one_request(move |mut stream| {
        let _ = stream.write_all(reply.as_bytes());
    })
}

/// Starts a mock that gives every request the same one-line reply.
pub fn start_mock_that_always_replies(reply: &str) -> String {
    start_mock_for_scripts(reply, reply)
}

/// Starts a mock that has one reply for `EVAL`, and one for all other requests.
pub fn start_mock_for_scripts(script_reply: &str, other_reply: &str) -> String {
    let script_reply = format!("{script_reply}\r\n");
    let other_reply = format!("{other_reply}\r\n");

    let port = listen(move |stream| {
        serve_requests(&stream, |request| {
            let is_script = request[0] == b"EVAL";
            Some(if is_script { &script_reply } else { &other_reply })
        });
    });
    format!("127.0.0.1:{port}")
}

/// Starts a mock whose replies to `SCAN` are these pages of keys. A cursor is an index into them.
pub fn start_mock_for_scans(pages: &'static [&[&str]]) -> String {
    let port = listen(move |stream| {
        serve_requests(&stream, |request| {
            let index: usize = String::from_utf8_lossy(&request[1]).parse().unwrap();
            let next_index = (index + 1) % pages.len();

            let cursor = Response::Bulk(next_index.to_string().into());
            let keys = pages[index].iter().map(|&key| Response::Bulk(key.into())).collect();
            Some(encode_reply(&Response::Array(vec![cursor, Response::Array(keys)])))
        });
    });
    format!("127.0.0.1:{port}")
}
