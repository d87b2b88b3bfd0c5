//! # Protocols: from bytes to commands and back
//!
//! The first store reads one request from each line. So its client must refuse a value with a line
//! break, or the rest of that value would be executed as the next request. TCP does not help: it
//! delivers a stream of bytes, in pieces that have nothing to do with requests. Finding where each
//! request ends is called *framing*.
//!
//! One port serves three protocols: [`resp`] for programs with a Redis library, [`mod@line`] for
//! people with `nc`, and [`http`] for browsers and probes. The first bytes of a connection show
//! which one the client speaks (see [`detect`]). Each protocol has a parser, which finds the first
//! request in the read buffer. The arguments of that request borrow from the buffer, and are not
//! copied. For RESP and lines, a [`ReplyEncoder`] encodes the result. What a command does is
//! defined elsewhere.
//!
//! ```text
//! read buffer    *3 $3 SET $4 name $5 Dylan *2 $3 GE
//!                └──────── complete ───────┘ └─ incomplete: wait for more bytes
//!                             │ parse
//!                             ▼
//!          ParsedCommand: store "Dylan" under "name" ─► server: execute
//!                                                               │
//! write buffer   +OK  ◄──────────────── ReplyEncoder ◄──────────┘
//! ```
//!
//! ## Invariants
//!
//! - A parser is given the unread bytes, starting at a request, and returns `None` while that
//!   request is incomplete. The result never depends on how TCP has split the bytes.
//! - The RESP and line parsers resume where they stopped, so a request of n bytes costs O(n) in
//!   however many pieces it arrives. The HTTP parser rereads only the head, whose size is limited.
//! - Every length is checked against a limit (see [`crate::config::Limits`]), and no memory is
//!   allocated for bytes that have only been announced.
//! - After an invalid *request*, the server replies with an error and keeps the connection. After
//!   invalid *framing*, it also closes the connection, because it cannot know where the next
//!   request starts.
//! - This module does not depend on the store, the node or sockets.
//!
//! ## What is left out
//!
//! HTTP bodies must have a `Content-Length`. RESP3's push messages and streamed strings are not
//! supported. Nor are Redis's inline commands, except for the few that libraries and health checks
//! send when they connect; people can use the line protocol instead.
//!
//! Read [`resp`] first. [`http`] is best read together with [`crate::web`], and [`resp::client`]
//! with [`crate::client`]. [`script`] has the types in which a Lua script and its reply travel
//! between the interpreter, the node and Raft mode. [`peer`] adds checksums and proofs of the
//! password to RESP, for connections between nodes.

pub(crate) mod base64;
pub mod http;
pub(crate) mod json;
pub mod line;
pub mod peer;
pub(crate) mod percent;
mod reply;
pub mod resp;
pub(crate) mod script;

use crate::base::error::{Error, Result};
pub(crate) use reply::ReplyEncoder;

/// Redis's error text for a connection beyond `--max-connections`.
pub const TOO_MANY_CLIENTS_ERROR: &str = "max number of clients reached";

/// The first byte that a TLS client sends: the type of a handshake record.
const TLS_HANDSHAKE_BYTE: u8 = 0x16;

/// How many argument positions a parser keeps room for between requests. They take 2 KiB, and are
/// enough for most requests. Without a limit, one huge request would tie up memory for as long as
/// its connection lasts.
const RETAINED_SPAN_CAPACITY: usize = 256;

/// How replies are encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplyFormat {
    /// The line protocol, which cannot express values that contain line breaks.
    Line,
    /// RESP version 2, the default for RESP connections.
    Resp2,
    /// RESP version 3, which a client selects with `HELLO 3`.
    Resp3,
}

/// The protocol that a connection speaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// RESP, whose requests start with `*`. A RESP connection never changes its protocol.
    Resp,
    /// The line protocol, whose requests start with a letter. The first line may still turn out to
    /// be HTTP ([`line::is_http`]), and the client may switch to RESP at any time.
    Line,
    /// HTTP. An HTTP connection never changes its protocol.
    Http,
}

/// Returns the total length of the blank lines at the start of `bytes`.
pub fn leading_blank_len(bytes: &[u8]) -> usize {
    let mut len = 0;
    loop {
        match bytes[len..] {
            [b'\n', ..] => len += 1,
            [b'\r', b'\n', ..] => len += 2,
            _ => return len,
        }
    }
}

/// Detects the protocol from the first bytes of a connection, or returns `None` if it needs more.
/// The caller must first remove blank lines (see [`leading_blank_len`]).
///
/// HTTP also starts with a letter, so it is reported as [`Protocol::Line`] at this point.
pub fn detect(bytes: &[u8]) -> Result<Option<Protocol>> {
    match bytes {
        // A lone CR may be the first half of a blank line.
        [] | [b'\r'] => Ok(None),
        [b'*', ..] => Ok(Some(Protocol::Resp)),
        [first, ..] if first.is_ascii_alphabetic() => Ok(Some(Protocol::Line)),
        [TLS_HANDSHAKE_BYTE, ..] => {
            Err(Error::protocol("this looks like TLS, which is not supported; connect without it"))
        }
        [first, ..] => Err(Error::protocol(format!(
            "a request starts with '*' (RESP) or a letter (lines, HTTP), not with '{}'",
            first.escape_ascii()
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_byte_determines_the_protocol() {
        assert_eq!(detect(b"").unwrap(), None);
        assert_eq!(detect(b"\r").unwrap(), None);
        assert_eq!(detect(b"*").unwrap(), Some(Protocol::Resp));
        assert_eq!(detect(b"g").unwrap(), Some(Protocol::Line));
    }

    #[test]
    fn any_other_first_byte_is_a_protocol_error() {
        for bytes in [&b"$5"[..], b"\x16\x03\x01", b"\0", b"\xff", b"\rx", b"1", b" GET k"] {
            let message = detect(bytes).unwrap_err().to_string();
            assert!(message.starts_with("Protocol error: "), "{message}");
        }
    }

    #[test]
    fn only_complete_blank_lines_are_skipped() {
        assert_eq!(leading_blank_len(b"\r\n\n\r\nPING"), 5);
        assert_eq!(leading_blank_len(b"\r"), 0);
    }
}
