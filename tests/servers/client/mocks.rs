//! Mock servers that fail in ways that are hard to provoke in a real one. Each function starts a
//! mock, and returns its address.

use std::io::{BufReader, Read, Write};
use std::net::TcpStream;

use kvstore::client::Response;

use crate::common::{listen, never_reply};

/// Starts a mock that reads one request from each connection, and then calls `respond`. The
/// connection is closed when `respond` returns.
pub fn start_mock(respond: impl Fn(TcpStream) + Clone + Send + 'static) -> String {
    let port = listen(move |mut stream| {
        let request_len = stream.read(&mut [0; 1024]).unwrap_or(0);
        if request_len > 0 {
            respond(stream);
        }
    });
    format!("127.0.0.1:{port}")
}

/// Starts a mock that keeps its connections open, and never sends anything.
pub fn start_silent_mock() -> String {
    start_mock(never_reply)
}

/// Starts a mock that seems alive, and falls silent when it gets any request but `PING`.
pub fn start_mock_that_replies_only_to_ping() -> String {
    let ping = Response::Array(vec![Response::Bulk("PING".into())]);

    let port = listen(move |stream| {
        let mut stream = BufReader::new(stream);
        while Response::read(&mut stream).is_ok_and(|request| request == ping) {
            let _ = stream.get_mut().write_all(b"+PONG\r\n");
        }
        never_reply(stream.into_inner());
    });
    format!("127.0.0.1:{port}")
}

/// Starts a mock that gives the first request a one-line reply, and then closes the connection.
pub fn start_mock_that_replies_and_closes(reply: &str) -> String {
    let reply = format!("{reply}\r\n");
    start_mock(move |mut stream| {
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
        let mut stream = BufReader::new(stream);
        while let Ok(Response::Array(request)) = Response::read(&mut stream) {
            let is_script = request[0] == Response::Bulk("EVAL".into());
            let reply = if is_script { &script_reply } else { &other_reply };
            let _ = stream.get_mut().write_all(reply.as_bytes());
        }
    });
    format!("127.0.0.1:{port}")
}

/// Starts a mock whose replies to `SCAN` are these pages of keys. A cursor is an index into them.
pub fn start_mock_for_scans(pages: &'static [&[&str]]) -> String {
    let port = listen(move |stream| {
        let mut stream = BufReader::new(stream);
        while let Ok(Response::Array(request)) = Response::read(&mut stream) {
            let Response::Bulk(cursor) = &request[1] else { panic!("no cursor in {request:?}") };
            let index: usize = String::from_utf8_lossy(cursor).parse().unwrap();
            let next_cursor = ((index + 1) % pages.len()).to_string();

            let mut reply = format!("*2\r\n${}\r\n{next_cursor}\r\n", next_cursor.len());
            reply += &format!("*{}\r\n", pages[index].len());
            for key in pages[index] {
                reply += &format!("${}\r\n{key}\r\n", key.len());
            }
            let _ = stream.get_mut().write_all(reply.as_bytes());
        }
    });
    format!("127.0.0.1:{port}")
}
