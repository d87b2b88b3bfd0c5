//! The client's side of RESP: encoding requests and reading replies. Nodes use it too, when they
//! talk to their peers.
//!
//! A user mistypes a port, and the client connects to a web server. Or a broken server announces a
//! string of a terabyte. So the reader trusts nothing: it limits lengths and nesting, and only
//! allocates memory for bytes that have arrived. The kind of its error tells the cases apart:
//!
//! | [`ErrorKind`] | meaning |
//! |---|---|
//! | `UnexpectedEof` | the connection was closed before the reply was complete |
//! | `Unsupported` | the other side does not speak RESP |
//! | `InvalidData` | the reply is malformed, or exceeds a limit |

use std::io::{self, BufRead, ErrorKind, Read};

use super::CRLF;
use crate::base::limits::escape_text;
use crate::base::numbers::parse_lenient_integer;
use crate::protocol::{ReplyEncoder, ReplyFormat};

/// The maximum length of a line. The longest lines are errors that quote part of a request.
const LINE_BYTES_MAX: u64 = 64 * 1024;

/// The maximum length of a bulk string. This is Redis's default, and eight times the longest value
/// that a kvstore server accepts.
const BULK_BYTES_MAX: u64 = 512 * 1024 * 1024;

/// The maximum nesting of arrays, which bounds the recursion. A kvstore server nests less deeply.
const DEPTH_MAX: u32 = 8;

/// The length of the format that starts a verbatim string, such as `txt:`.
const VERBATIM_PREFIX_LEN: usize = 4;

/// Encodes a request as an array of bulk strings.
pub fn encode_request(args: &[&[u8]]) -> Vec<u8> {
    let mut bytes = Vec::new();

    // A request is encoded exactly like a reply that is a list of values.
    let mut writer = ReplyEncoder { out: &mut bytes, format: ReplyFormat::Resp2 };
    writer.list(args.len());
    for arg in args {
        writer.value(Some(arg));
    }
    bytes
}

/// A reply from a server. The additional types of RESP3 are mapped to those of RESP2.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    /// A simple string, such as `OK` or `PONG`.
    Simple(String),
    /// An error, with its code (such as `ERR` or `NOAUTH`) and its message.
    Error(String, String),
    /// An integer.
    Integer(i64),
    /// A byte string, such as a stored value.
    Bulk(Vec<u8>),
    /// No value, for example because the key does not exist.
    Null,
    /// A list. A map becomes a list of alternating keys and values.
    Array(Vec<Response>),
}

impl Response {
    /// Reads one reply, without a limit on its total size.
    pub fn read(reader: &mut impl BufRead) -> io::Result<Response> {
        Response::read_limited(reader, u64::MAX)
    }

    /// Reads one reply, and fails as soon as it needs more than about `bytes_max` bytes of memory.
    pub(crate) fn read_limited(reader: &mut impl BufRead, bytes_max: u64) -> io::Result<Response> {
        let mut budget = bytes_max;
        read_reply(reader, DEPTH_MAX, &mut budget)
    }

    /// Returns the bytes of a [`Response::Bulk`], or `None` for any other reply.
    pub fn value(self) -> Option<Vec<u8>> {
        match self {
            Response::Bulk(value) => Some(value),
            _ => None,
        }
    }
}

/// Reads a reply that may contain `depth_left` levels of arrays, and charges its size to `budget`.
fn read_reply(
    reader: &mut impl BufRead,
    depth_left: u32,
    budget: &mut u64,
) -> io::Result<Response> {
    let line = read_line(reader)?;
    charge_budget(budget, (line.len() + CRLF.len()) as u64)?;
    let Some((&type_byte, rest)) = line.split_first() else {
        return Err(invalid_reply_error("an empty line"));
    };

    let response = match type_byte {
        // Big numbers (`(`) and floating-point numbers (`,`) are kept as text.
        b'+' | b'(' | b',' => Response::Simple(String::from_utf8_lossy(rest).into_owned()),
        b'-' => {
            let text = String::from_utf8_lossy(rest);
            let (code, message) = text.split_once(' ').unwrap_or((&text, ""));
            Response::Error(code.into(), message.into())
        }
        b':' => Response::Integer(parse_number(rest)?),
        // A boolean.
        b'#' => Response::Integer(if rest == b"t" { 1 } else { 0 }),

        // RESP3 has a type for null, and RESP2 uses a negative length.
        b'_' => Response::Null,
        b'$' | b'*' | b'%' if parse_number(rest)? < 0 => Response::Null,

        b'$' => Response::Bulk(read_bulk(reader, parse_number(rest)? as u64, budget)?),
        // A verbatim string, whose format is dropped.
        b'=' => {
            let mut text = read_bulk(reader, parse_number(rest)? as u64, budget)?;
            text.drain(..text.len().min(VERBATIM_PREFIX_LEN));
            Response::Bulk(text)
        }

        // An array or a set.
        b'*' | b'~' => read_array(reader, parse_number(rest)?, depth_left, budget)?,
        // A map, whose length counts pairs.
        b'%' => read_array(reader, parse_number(rest)?.saturating_mul(2), depth_left, budget)?,

        _ => return Err(invalid_reply_error("an unsupported type of reply")),
    };
    Ok(response)
}

fn read_array(
    reader: &mut impl BufRead,
    len: i64,
    depth_left: u32,
    budget: &mut u64,
) -> io::Result<Response> {
    if depth_left == 0 {
        return Err(invalid_reply_error("arrays that are nested too deeply"));
    }

    // Do not reserve capacity for `len` elements, which may never arrive.
    let mut elements = Vec::new();
    for _ in 0..len {
        // A short element takes more room in memory than on the wire.
        charge_budget(budget, size_of::<Response>() as u64)?;
        elements.push(read_reply(reader, depth_left - 1, budget)?);
    }
    Ok(Response::Array(elements))
}

/// Reads the first line of a reply, and returns it without its CRLF.
fn read_line(reader: &mut impl BufRead) -> io::Result<Vec<u8>> {
    let mut line = Vec::new();
    reader.take(LINE_BYTES_MAX).read_until(b'\n', &mut line)?;

    if line.first().is_some_and(|&first| !is_reply_type_byte(first)) {
        return Err(not_resp_error(&line));
    }

    let reached_limit = line.len() as u64 >= LINE_BYTES_MAX;
    if !line.ends_with(b"\n") && !reached_limit {
        return Err(ErrorKind::UnexpectedEof.into());
    }
    if !line.ends_with(CRLF) {
        return Err(invalid_reply_error("a line that is too long or does not end in CRLF"));
    }

    line.truncate(line.len() - CRLF.len());
    Ok(line)
}

/// Reads the `len` bytes of a bulk string, and the CRLF after them.
fn read_bulk(reader: &mut impl BufRead, len: u64, budget: &mut u64) -> io::Result<Vec<u8>> {
    let len_with_crlf = len.saturating_add(CRLF.len() as u64);
    charge_budget(budget, len_with_crlf)?;
    if len > BULK_BYTES_MAX {
        return Err(invalid_reply_error("a string that is too long"));
    }

    // `read_to_end` allocates memory as bytes arrive, and not for the announced length.
    let mut bytes = Vec::new();
    reader.take(len_with_crlf).read_to_end(&mut bytes)?;
    if bytes.len() as u64 != len_with_crlf {
        return Err(ErrorKind::UnexpectedEof.into());
    }
    if !bytes.ends_with(CRLF) {
        return Err(invalid_reply_error("a string that does not have its announced length"));
    }

    bytes.truncate(len as usize);
    Ok(bytes)
}

fn parse_number(digits: &[u8]) -> io::Result<i64> {
    parse_lenient_integer(digits).ok_or_else(|| invalid_reply_error("an invalid length or integer"))
}

/// Subtracts `bytes` from the memory that the reply may still use, or fails if too little is left.
fn charge_budget(budget: &mut u64, bytes: u64) -> io::Result<()> {
    if bytes > *budget {
        return Err(invalid_reply_error("a longer reply than this request allows"));
    }
    *budget -= bytes;
    Ok(())
}

/// Whether a reply in RESP2 or RESP3 can start with this byte.
pub fn is_reply_type_byte(first: u8) -> bool {
    b"+-:$*_#,(!=%~>|".contains(&first)
}

/// The error for a reply that is not RESP at all, such as that of a web server. The message quotes
/// the start of the reply, and is meant to follow the server's address.
pub fn not_resp_error(reply: &[u8]) -> io::Error {
    let first_line = reply.split(|&byte| byte == b'\n').next().unwrap_or_default().trim_ascii();
    let quoted = escape_text(first_line);

    let message = format!("is not a kvstore or Redis server: it replied '{quoted}'");
    io::Error::new(ErrorKind::Unsupported, message)
}

fn invalid_reply_error(description: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, format!("the server sent {description}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn read(text: &str) -> io::Result<Response> {
        Response::read(&mut text.as_bytes())
    }

    fn bulk(text: &str) -> Response {
        Response::Bulk(text.as_bytes().to_vec())
    }

    #[test]
    fn every_type_of_reply_is_decoded() {
        for (reply, expected) in [
            ("+OK\r\n", Response::Simple("OK".into())),
            ("-ERR no such thing\r\n", Response::Error("ERR".into(), "no such thing".into())),
            (":-5\r\n", Response::Integer(-5)),
            (":-9223372036854775808\r\n", Response::Integer(i64::MIN)),
            ("$3\r\na\r\n\r\n", bulk("a\r\n")),
            ("$-1\r\n", Response::Null),
            ("_\r\n", Response::Null),
            ("*2\r\n$1\r\na\r\n$-1\r\n", Response::Array(vec![bulk("a"), Response::Null])),
            ("=8\r\ntxt:text\r\n", bulk("text")),
            ("#t\r\n", Response::Integer(1)),
            (",1.5\r\n", Response::Simple("1.5".into())),
            ("%1\r\n$1\r\na\r\n:1\r\n", Response::Array(vec![bulk("a"), Response::Integer(1)])),
        ] {
            assert_eq!(read(reply).unwrap(), expected);
        }
    }

    #[test]
    fn a_truncated_reply_is_an_unexpected_eof() {
        for reply in ["", "+O", "$5\r\nabc", "*2\r\n:1\r\n", "$5\r"] {
            assert_eq!(read(reply).unwrap_err().kind(), ErrorKind::UnexpectedEof, "{reply:?}");
        }
    }

    #[test]
    fn a_reply_in_another_protocol_is_reported_as_such() {
        for reply in [
            "HTTP/1.1 400 Bad Request\r\n\r\n",
            "<!DOCTYPE HTML>\n",
            "SSH-2.0-x\r\n",
            "\x15\x03\x01",
        ] {
            assert_eq!(read(reply).unwrap_err().kind(), ErrorKind::Unsupported, "{reply:?}");
        }

        let error = not_resp_error(b"HTTP/1.1 400 Bad Request\r\nServer: x\r\n");
        assert_eq!(
            error.to_string(),
            "is not a kvstore or Redis server: it replied 'HTTP/1.1 400 Bad Request'"
        );
    }

    #[test]
    fn malformed_replies_and_huge_lengths_are_errors() {
        for reply in [
            "",
            "$5\r\nabc",
            "$2\r\nabcd",
            "$99999999999\r\n",
            "*9999999999\r\n",
            "?\r\n",
            "\r\n",
            "+OK",
            "$x\r\n",
        ] {
            assert!(read(reply).is_err(), "{reply:?}");
        }

        let deeply_nested = "*1\r\n".repeat(100_000);
        assert!(read(&deeply_nested).is_err());
    }

    #[test]
    fn a_reply_that_exceeds_the_memory_limit_is_an_error() {
        let flat = format!("*100\r\n{}", "*0\r\n".repeat(100));
        let nested = format!("*3\r\n{flat}{flat}{flat}");

        for (reply, bytes_needed) in
            [("$5\r\nabcde\r\n", 11), (flat.as_str(), 3_500), (nested.as_str(), 10_000)]
        {
            assert!(Response::read_limited(&mut reply.as_bytes(), 2 * bytes_needed).is_ok());
            assert!(Response::read_limited(&mut reply.as_bytes(), bytes_needed - 1).is_err());
        }
    }

    #[test]
    fn reading_stops_at_the_memory_limit() {
        let endless = format!("*1000000000\r\n{}", "*0\r\n".repeat(100_000));
        let mut unread = endless.as_bytes();

        assert!(Response::read_limited(&mut unread, 65_536).is_err());
        assert!(unread.len() > endless.len() - 65_536);
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let _ = Response::read(&mut bytes.as_slice());
        }
    }
}
