//! The server's side of RESP, for mocks and for proxies that answer some requests themselves.
//!
//! A mock is a function from a request to the bytes of its reply. Those need not be valid RESP.
//! This mock replies to `PING`, and closes the connection at any other request:
//!
//! ```text
//! let port = listen(|stream| {
//!     serve_requests(&stream, |request| (request[0] == b"PING").then_some("+PONG\r\n"));
//! });
//! ```

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;

use kvstore::client::Response;

/// The name of a command, and then its arguments.
pub type Request = Vec<Vec<u8>>;

/// Sends what `reply_to` returns for each request, until that is `None` or the client disconnects.
///
/// The connection stays open, so the caller can close it, or fall silent with
/// [`never_reply`](super::never_reply).
pub fn serve_requests<Reply: AsRef<[u8]>>(
    mut stream: &TcpStream,
    mut reply_to: impl FnMut(Request) -> Option<Reply>,
) {
    // Nagle's algorithm would hold the later replies to a pipeline back.
    let _ = stream.set_nodelay(true);
    let mut reader = BufReader::new(stream);

    while let Some(request) = read_request(&mut reader) {
        let Some(reply) = reply_to(request) else { return };
        let _ = stream.write_all(reply.as_ref());
    }
}

/// Reads one request. Returns `None` if the input ends first, or is not an array of bulk strings.
pub fn read_request(reader: &mut impl BufRead) -> Option<Request> {
    let Ok(Response::Array(args)) = Response::read(reader) else { return None };
    args.into_iter().map(Response::value).collect()
}

/// Reads until a whole request or reply has arrived, and returns all bytes that it has read. In a
/// pipeline, they can include later messages. Returns `None` if the connection ends first.
pub fn read_message(mut stream: &TcpStream) -> Option<Vec<u8>> {
    let mut message = Vec::new();
    let mut buffer = [0; 64 * 1_024];

    while Response::read(&mut message.as_slice()).is_err() {
        let Ok(len @ 1..) = stream.read(&mut buffer) else { return None };
        message.extend_from_slice(&buffer[..len]);
    }
    Some(message)
}

/// Returns `request` with spaces between its arguments.
pub fn format_request(request: &Request) -> String {
    String::from_utf8_lossy(&request.join(&b' ')).into_owned()
}

/// Encodes `reply` in RESP2.
pub fn encode_reply(reply: &Response) -> Vec<u8> {
    match reply {
        Response::Simple(text) => format!("+{text}\r\n").into_bytes(),
        Response::Error(code, message) => format!("-{code} {message}\r\n").into_bytes(),
        Response::Integer(number) => format!(":{number}\r\n").into_bytes(),
        Response::Null => b"$-1\r\n".to_vec(),
        Response::Bulk(value) => {
            let header = format!("${}\r\n", value.len());
            [header.as_bytes(), value, b"\r\n"].concat()
        }
        Response::Array(items) => {
            let mut bytes = format!("*{}\r\n", items.len()).into_bytes();
            for item in items {
                bytes.extend(encode_reply(item));
            }
            bytes
        }
    }
}
