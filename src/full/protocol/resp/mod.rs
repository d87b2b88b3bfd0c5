//! RESP, the Redis serialization protocol, in versions 2 and 3.
//!
//! A program stores an image, which may contain any bytes, including line breaks. RESP makes that
//! safe with *length-prefixed framing*: a request is an array of *bulk strings*, and each string is
//! preceded by its length. The parser never looks inside a string.
//!
//! ```text
//! *3\r\n $3\r\nSET\r\n $4\r\nname\r\n $5\r\nDylan\r\n      (without the spaces)
//! ```
//!
//! The first byte of a reply gives its type:
//!
//! | type | RESP2 | RESP3, if different |
//! |---|---|---|
//! | simple string | `+OK` | |
//! | error | `-ERR message` | |
//! | integer | `:5` | |
//! | bulk string | `$5`, then `Dylan` | |
//! | null | `$-1` | `_` |
//! | array | `*2`, then two replies | |
//! | map | `*4`, then two names with their values | `%2`, then the same |
//!
//! A client selects RESP3 with `HELLO 3`. The version also applies inside arrays: redis-py 8 waits
//! forever if it finds `$-1` in a RESP3 array.
//!
//! This file parses requests, [`ReplyEncoder`](super::ReplyEncoder) encodes replies, and [`client`]
//! encodes requests and parses replies. Errors use Redis's texts where it has them, because its
//! test suite and several clients check them. See the [specification].
//!
//! [specification]: https://redis.io/docs/latest/develop/reference/protocol-spec/

pub mod client;

use super::{RETAINED_SPAN_CAPACITY, leading_blank_len};
use crate::base::error::{Error, Result};
use crate::base::numbers::{parse_lenient_integer, saturating_usize};
use crate::command::args::{Args, Span};
use crate::config::{Limits, VALUE_BYTES_MAX};

/// The type byte of an array.
const ARRAY: u8 = b'*';

/// The type byte of a bulk string.
const BULK_STRING: u8 = b'$';

const CRLF: &[u8; 2] = b"\r\n";

/// The maximum length of a header line, such as `*3` or `$5`. A longer one is a protocol error.
const HEADER_BYTES_MAX: usize = 64;

/// The maximum length of a peer's payload. It must hold a record with the longest key and the
/// longest value.
const PEER_PAYLOAD_BYTES_MAX: usize = VALUE_BYTES_MAX + 128 * 1024;

/// An incremental parser for requests. When more bytes arrive, it resumes after the last complete
/// element.
///
/// `tests/servers/server/parsers.rs` checks that the result does not depend on how the bytes are
/// split.
#[derive(Debug, Default)]
pub struct Parser {
    /// The offset of the next element from the start of the request. This is 0 until the array
    /// header has been parsed, and never lies beyond the bytes that have arrived.
    position: usize,
    /// The number of elements that have yet to be parsed.
    remaining: usize,
    /// The positions of the elements so far. This grows as they arrive, and not when the array
    /// header announces them. Each takes at least six bytes of input, which bounds the memory.
    spans: Vec<Span>,
}

impl Parser {
    /// Returns the length of the first request in `bytes`, or `None` if it is incomplete. After
    /// `None`, the next call must pass the same bytes, followed by any new ones.
    ///
    /// [`Parser::args`] then returns the request's arguments. Blank lines and empty arrays are
    /// reported as requests without arguments.
    pub fn parse(&mut self, bytes: &[u8], limits: &Limits) -> Result<Option<usize>> {
        let is_new_request = self.position == 0;
        if is_new_request {
            self.spans.clear();

            let blank_len = leading_blank_len(bytes);
            if blank_len > 0 {
                return Ok(Some(blank_len));
            }
            if !self.parse_array_header(bytes, limits)? {
                return Ok(None);
            }
        }

        while self.remaining > 0 {
            if !self.parse_bulk_string(bytes, limits)? {
                return Ok(None);
            }
        }

        let request_len = self.position;
        self.position = 0;
        Ok(Some(request_len))
    }

    /// The arguments of the request that [`Parser::parse`] has found at the start of `bytes`.
    pub fn args<'a>(&'a self, bytes: &'a [u8]) -> Args<'a> {
        Args::new(bytes, &self.spans)
    }

    /// Parses the first line of a request, such as `*3`. Returns `false` if it is incomplete.
    fn parse_array_header(&mut self, bytes: &[u8], limits: &Limits) -> Result<bool> {
        self.spans.shrink_to(RETAINED_SPAN_CAPACITY);

        // A lone CR may be the first half of a blank line.
        if matches!(bytes, [] | [b'\r']) {
            return Ok(false);
        }
        let Some(header) = parse_header(bytes, 0, ARRAY)? else {
            return Ok(false);
        };

        // As in Redis, a negative length means an empty request.
        let element_count = saturating_usize(header.len.max(0) as u64);
        if element_count > limits.request_elements_max {
            return Err(invalid_length_error(ARRAY));
        }

        self.position = header.content_start;
        self.remaining = element_count;
        Ok(true)
    }

    /// Parses the next element. Returns `false` if it is incomplete. The next call then parses its
    /// header again, which is cheap.
    fn parse_bulk_string(&mut self, bytes: &[u8], limits: &Limits) -> Result<bool> {
        let Some(header) = parse_header(bytes, self.position, BULK_STRING)? else {
            return Ok(false);
        };

        // Check the announced length now, so that an oversized request is never buffered.
        let is_large_peer_payload =
            header.len > VALUE_BYTES_MAX as i64 && self.is_reading_peer_payload(bytes);
        let len_max = if is_large_peer_payload { PEER_PAYLOAD_BYTES_MAX } else { VALUE_BYTES_MAX };
        let len = match usize::try_from(header.len) {
            Ok(len) if len <= len_max => len,
            _ => return Err(invalid_length_error(BULK_STRING)),
        };

        let start = header.content_start;
        let end = start + len;
        if end > limits.request_bytes_max {
            let message = format!("request too long: at most {} bytes", limits.request_bytes_max);
            return Err(Error::protocol(message));
        }

        let Some(terminator) = bytes.get(end..end + CRLF.len()) else {
            return Ok(false);
        };
        if terminator != CRLF {
            return Err(Error::protocol(format!(
                "expected CR LF after {len} bytes, got '{}'",
                terminator.escape_ascii()
            )));
        }

        self.spans.push(Span::new(start, end));
        self.position = end + CRLF.len();
        self.remaining -= 1;
        Ok(true)
    }

    /// Whether the next element is a peer's *payload*: the records of `PEER MERGE`, the entries of
    /// `PEER APPEND` or the proposals of `PEER FORWARD`. A payload wraps values, so it is the only
    /// argument that may be longer than the longest value.
    #[cold]
    pub fn is_reading_peer_payload(&self, bytes: &[u8]) -> bool {
        // The payload is always the last argument.
        if self.remaining != 1 {
            return false;
        }

        // Each of the three requests has a different number of arguments before it.
        let subcommand: &[u8] = match self.spans.len() {
            3 => b"MERGE",
            4 => b"FORWARD",
            9 => b"APPEND",
            _ => return false,
        };
        let args = self.args(bytes);
        args.get(0).eq_ignore_ascii_case(b"PEER") && args.get(1).eq_ignore_ascii_case(subcommand)
    }
}

/// A parsed header line, such as `*3\r\n` or `$5\r\n`.
struct LengthHeader {
    /// The announced number of elements or bytes. It has not been validated, and may be negative.
    len: i64,
    /// The offset just after the line.
    content_start: usize,
}

/// Parses the header line at offset `start`, which must begin with `type_byte`. Returns `None` if
/// the line is incomplete.
#[inline]
fn parse_header(bytes: &[u8], start: usize, type_byte: u8) -> Result<Option<LengthHeader>> {
    match parse_header_fast(bytes, start) {
        Some(header) if bytes[start] == type_byte => Ok(Some(header)),
        _ => parse_header_slow(bytes, start, type_byte),
    }
}

/// Parses a header line of one to four digits, which covers nearly all of them. Returns `None` for
/// anything else, or if fewer than seven bytes have arrived. The type byte is not checked.
#[inline]
fn parse_header_fast(bytes: &[u8], start: usize) -> Option<LengthHeader> {
    // Seven bytes hold the type byte, four digits and CRLF. With an array of fixed size, the
    // compiler checks the bounds once and not for each byte.
    let line: &[u8; 7] = bytes.get(start..)?.first_chunk()?;

    // Index 0 is the type byte. The CR after four digits is at index 5.
    let mut len = 0;
    for index in 1..6 {
        // A byte below '0' wraps around, so one comparison detects all non-digits.
        let digit = line[index].wrapping_sub(b'0');
        if digit > 9 {
            let has_digits = index > 1;
            if has_digits && line[index..index + 2] == *CRLF {
                return Some(LengthHeader { len, content_start: start + index + CRLF.len() });
            }
            return None;
        }
        len = len * 10 + i64::from(digit);
    }
    None
}

/// The general case of [`parse_header`], which also reports all errors. It is kept out of line, so
/// that the fast path stays small.
#[inline(never)]
fn parse_header_slow(bytes: &[u8], start: usize, type_byte: u8) -> Result<Option<LengthHeader>> {
    let window_end = bytes.len().min(start + HEADER_BYTES_MAX);
    let window = &bytes[start..window_end];

    if let Some(&first) = window.first()
        && first != type_byte
    {
        let expected = char::from(type_byte);
        let found = first.escape_ascii();
        return Err(Error::protocol(format!("expected '{expected}', got '{found}'")));
    }

    let Some(cr_index) = window.iter().position(|&byte| byte == b'\r') else {
        if window.len() < HEADER_BYTES_MAX {
            return Ok(None);
        }
        // Redis abbreviates "multibulk", its word for an array, in this one error.
        let name = if type_byte == ARRAY { "mbulk" } else { "bulk" };
        return Err(Error::protocol(format!("too big {name} count string")));
    };

    match bytes.get(start + cr_index + 1) {
        Some(b'\n') => {}
        Some(_) => return Err(invalid_length_error(type_byte)),
        None => return Ok(None),
    }

    let Some(len) = parse_lenient_integer(&window[1..cr_index]) else {
        return Err(invalid_length_error(type_byte));
    };
    Ok(Some(LengthHeader { len, content_start: start + cr_index + CRLF.len() }))
}

/// Redis's error for a header whose length is malformed or out of range.
fn invalid_length_error(type_byte: u8) -> Error {
    let name = if type_byte == ARRAY { "multibulk" } else { "bulk" };
    Error::protocol(format!("invalid {name} length"))
}

/// An iterator over the keys of the buffered requests, for prefetching.
///
/// In a large store, each lookup waits for main memory. Prefetching the keys of a pipeline lets
/// those waits overlap. This iterator only guesses: it takes the second argument of each request
/// as its key, and validates nothing, because a wrong guess merely wastes a prefetch. It stops at
/// the first request that is incomplete, or does not have the shape of a short `GET` or `SET`.
pub struct PipelinedKeys<'a>(pub &'a [u8]);

impl<'a> Iterator for PipelinedKeys<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        let bytes = self.0;
        let array = parse_header_fast(bytes, 0)?;
        if !matches!(array.len, 2..=3) {
            return None;
        }

        let mut key = None;
        let mut position = array.content_start;
        for index in 0..array.len {
            let header = parse_header_fast(bytes, position)?;
            let end = header.content_start + header.len as usize;
            let arg = bytes.get(header.content_start..end)?;
            if index == 1 {
                key = Some(arg);
            }
            position = end + CRLF.len();
        }

        self.0 = bytes.get(position..)?;
        key
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks that `bytes` starts with a complete request of this length and these arguments.
    #[track_caller]
    fn assert_parses(bytes: &[u8], expected_len: usize, expected_args: &[&[u8]]) {
        let mut parser = Parser::default();
        assert_eq!(parser.parse(bytes, &Limits::default()).unwrap(), Some(expected_len));

        let args: Vec<&[u8]> = parser.args(bytes).iter().collect();
        assert_eq!(args, expected_args);
    }

    #[test]
    fn a_request_is_split_into_its_arguments() {
        assert_parses(b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\nrest", 20, &[b"GET", b"k"]);
        assert_parses(b"*1\r\n$4\r\nPING\r\nfoo", 14, &[b"PING"]);
        assert_parses(b"*1\r\n$4\r\n\r\n\0\xff\r\n", 14, &[b"\r\n\0\xff"]);
    }

    #[test]
    fn blank_lines_and_empty_arrays_have_no_arguments() {
        assert_parses(b"\r\n*1\r\n$4\r\nPING\r\n", 2, &[]);
        assert_parses(b"*0\r\n", 4, &[]);
        assert_parses(b"*-10\r\n", 6, &[]);
    }

    #[test]
    fn framing_errors_have_the_same_text_as_in_redis() {
        let endless_bulk_header = [&b"*1\r\n$"[..], &[b'1'; 80]].concat();

        for (bytes, message) in [
            (&b"*3000000000\r\n"[..], "invalid multibulk length"),
            (b"*1048577\r\n", "invalid multibulk length"),
            (b"*x\r\n", "invalid multibulk length"),
            (b"*\r\n", "invalid multibulk length"),
            (b"*99999999999999999999\r\n", "invalid multibulk length"),
            (b"*1\r\nfooz\r\n", "expected '$', got 'f'"),
            (b"*1\r\n$-10\r\n", "invalid bulk length"),
            (b"*1\r\n$2000000000\r\n", "invalid bulk length"),
            (b"*1\r\n$67108865\r\n", "invalid bulk length"),
            (b"*1\r\n$blabla\r\n", "invalid bulk length"),
            (b"*1\r\n$1\r\nxyz", "expected CR LF after 1 bytes, got 'yz'"),
            (b"PING\r\n", "expected '*', got 'P'"),
            (&[b'*'; 64], "too big mbulk count string"),
            (&endless_bulk_header, "too big bulk count string"),
        ] {
            let error = Parser::default().parse(bytes, &Limits::default()).unwrap_err();
            let expected = format!("Protocol error: {message}");
            assert_eq!(error.to_string(), expected, "{}", bytes.escape_ascii());
        }
    }

    #[test]
    fn unauthenticated_clients_may_only_send_small_requests() {
        let limits = Limits::default().for_unauthenticated();

        assert!(Parser::default().parse(b"*10\r\n", &limits).is_ok());
        assert!(Parser::default().parse(b"*11\r\n", &limits).is_err());
        assert!(Parser::default().parse(b"*1\r\n$16372\r\n", &limits).is_ok());
        assert!(Parser::default().parse(b"*1\r\n$16385\r\n", &limits).is_err());
    }

    #[test]
    fn the_total_size_of_a_request_is_limited() {
        let limits = Limits { request_bytes_max: 40, ..Limits::default() };
        let bytes = b"*3\r\n$9\r\n123456789\r\n$9\r\n123456789\r\n$9\r\n";

        let error = Parser::default().parse(bytes, &limits).unwrap_err();
        assert_eq!(error.to_string(), "Protocol error: request too long: at most 40 bytes");
    }

    #[test]
    fn pipelined_keys_end_at_the_first_incomplete_or_unusual_request() {
        let get: &[u8] = b"*2\r\n$3\r\nGET\r\n$1\r\na\r\n";
        let set: &[u8] = b"*3\r\n$3\r\nSET\r\n$2\r\nbc\r\n$0\r\n\r\n";
        let ping: &[u8] = b"*1\r\n$4\r\nPING\r\n";
        let pipeline = [get, set, get, ping, get].concat();

        let keys: Vec<&[u8]> = PipelinedKeys(&pipeline).collect();
        assert_eq!(keys, [&b"a"[..], b"bc", b"a"]);

        for len in 0..get.len() + set.len() {
            let complete_requests = if len < get.len() { 0 } else { 1 };
            assert_eq!(PipelinedKeys(&pipeline[..len]).count(), complete_requests, "{len} bytes");
        }

        for bytes in [
            &b"GET a\r\n"[..],
            b"*2\r\n$3\r\nGET\r\n$-1\r\n",
            b"*2\r\n$9999999\r\n",
            b"\r\n",
            b"*4\r\n",
            b"",
        ] {
            assert_eq!(PipelinedKeys(bytes).next(), None, "{}", bytes.escape_ascii());
        }
    }
}
