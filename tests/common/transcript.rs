//! A text notation for RESP requests and replies, so that a test reads like a terminal session.
//!
//! A *transcript* has one line of the form `request -> reply` for each step. Lines that begin with
//! `#` are comments. [`RawConnection::check`] sends each request and compares the reply:
//!
//! ```text
//! SET name 'two words'  -> +OK
//! MGET name missing     -> ['two words', nil]
//! # Requests separated by semicolons are pipelined in one write.
//! DEL name; SELECT 99   -> :1; -ERR DB index …
//! ```
//!
//! In an expected reply, `…` matches any text. [`RawConnection::read_reply`] describes how replies
//! are written.

use std::io::{BufRead, Read};

use kvstore::internals::protocol::encode_request;

use super::RawConnection;

/// Splits a line into arguments at spaces. Text in single quotes is one argument, which may be
/// empty or contain spaces. There are no escape sequences.
pub fn split_args(line: &str) -> Vec<&str> {
    let mut args = Vec::new();
    let mut is_quoted = false;
    for part in line.split('\'') {
        if is_quoted {
            args.push(part);
        } else {
            args.extend(part.split(' ').filter(|arg| !arg.is_empty()));
        }
        is_quoted = !is_quoted;
    }
    args
}

/// Like [`split_args`], but returns the byte strings that [`Client::request`] takes.
pub fn split_byte_args(line: &str) -> Vec<&[u8]> {
    split_args(line).into_iter().map(str::as_bytes).collect()
}

/// Encodes one or more requests, separated by `; `, in RESP.
pub fn encode_pipeline(requests: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    for request in requests.split("; ") {
        bytes.extend(encode_request(&split_byte_args(request)));
    }
    bytes
}

/// Returns the request and the expected reply of each step of a transcript.
pub fn transcript_steps(transcript: &str) -> impl Iterator<Item = (&str, &str)> {
    transcript.lines().filter_map(parse_step)
}

/// Parses one line of a transcript. Returns `None` for a blank line or a comment.
fn parse_step(line: &str) -> Option<(&str, &str)> {
    let line = line.trim();
    if line.is_empty() || line.starts_with('#') {
        return None;
    }

    let Some((request, expected)) = line.split_once(" -> ") else {
        panic!("no '->' in {line}");
    };
    Some((request.trim_end(), expected))
}

/// Returns whether all of `text` matches `pattern`, in which `…` matches any text, even none.
pub fn is_like(text: &str, pattern: &str) -> bool {
    let literals: Vec<&str> = pattern.split('…').collect();
    let [prefix, middle @ .., suffix] = literals.as_slice() else {
        // The pattern has no wildcard.
        return text == pattern;
    };

    let Some(mut rest) = text.strip_prefix(prefix) else { return false };
    for literal in middle {
        // The earliest match leaves the most text for the remaining literals.
        let Some((_, after)) = rest.split_once(literal) else { return false };
        rest = after;
    }
    rest.ends_with(suffix)
}

/// Asserts that `text` matches `pattern`. See [`is_like`].
#[track_caller]
pub fn assert_like(text: impl AsRef<str>, pattern: impl AsRef<str>) {
    let text = text.as_ref();
    let pattern = pattern.as_ref();
    assert!(is_like(text, pattern), "expected: {pattern}\n     got: {text:.5000}");
}

impl RawConnection {
    /// Runs a transcript, and asserts that each reply matches.
    #[track_caller]
    pub fn check(&mut self, transcript: &str) {
        for (request, expected) in transcript_steps(transcript) {
            let reply = self.query(request);
            assert!(is_like(&reply, expected), "{request} -> {reply:.500}\nexpected: {expected}");
        }
    }

    /// Like [`Self::pipeline`], but joins the replies with `; `, as a transcript does.
    pub fn query(&mut self, requests: &str) -> String {
        self.pipeline(requests).join("; ")
    }

    /// Sends one or more requests, separated by `; `, in one write. Returns the reply to each.
    pub fn pipeline(&mut self, requests: &str) -> Vec<String> {
        self.send(encode_pipeline(requests));

        let request_count = requests.split("; ").count();
        self.read_replies(request_count)
    }

    /// Sends one request whose arguments may contain any bytes, and returns the reply.
    pub fn call(&mut self, args: &[&[u8]]) -> String {
        self.send(encode_request(args));
        self.read_reply()
    }

    /// Sends a request in the line protocol, and returns the first line of the reply.
    pub fn call_line(&mut self, request: impl AsRef<str>) -> String {
        self.send(format!("{}\n", request.as_ref()));
        self.read_line()
    }

    /// Reads one RESP reply, and returns it in the notation of transcripts:
    ///
    /// | reply | notation |
    /// |---|---|
    /// | bulk string, verbatim string | `'text'`, `='text'`, with escapes such as `\r\n` |
    /// | array | `[first, second]` |
    /// | map | `{key, value, key, value}` |
    /// | null bulk string | `nil` |
    /// | anything else | as it was sent, such as `+OK` or `:1` |
    pub fn read_reply(&mut self) -> String {
        let header = self.read_reply_header();
        if header == "$-1" {
            return "nil".into();
        }

        let (type_marker, rest) = header.split_at(1);
        let Ok(len) = rest.parse::<usize>() else { return header };
        match type_marker {
            "*" => format!("[{}]", self.read_replies(len).join(", ")),
            "%" => format!("{{{}}}", self.read_replies(2 * len).join(", ")),
            "$" => format!("'{}'", self.read_string(len).escape_ascii()),
            "=" => format!("='{}'", self.read_string(len).escape_ascii()),
            _ => header,
        }
    }

    /// Sends a `SET`, and asserts that it succeeds.
    #[track_caller]
    pub fn set(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        assert_eq!(self.call(&[b"SET", key.as_ref(), value.as_ref()]), "+OK");
    }

    /// Sends a `GET`, and asserts that `key` has this value.
    #[track_caller]
    pub fn expect_value(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        let value = value.as_ref();
        self.send(encode_request(&[b"GET", key.as_ref()]));
        self.expect(format!("${}\r\n", value.len()));
        self.expect([value, b"\r\n"].concat());
    }

    /// Returns the value of a field of `INFO`. `field` is either a name, or a section and a name
    /// such as `replication role`, in which case only that section is requested.
    pub fn info(&mut self, field: &str) -> String {
        let (section, name) = field.split_once(' ').unwrap_or(("", field));
        let info = self.query(&format!("INFO {section}"));

        // `query` has escaped the line endings.
        let prefix = format!("{name}:");
        for line in info.split(r"\r\n") {
            if let Some(value) = line.strip_prefix(&prefix) {
                return value.into();
            }
        }
        panic!("no {name} in {info}");
    }

    /// Returns the value of a numeric field of `INFO`. See [`Self::info`].
    pub fn info_number(&mut self, field: &str) -> u64 {
        self.info(field).parse().expect("the field is a number")
    }

    pub fn read_replies(&mut self, count: usize) -> Vec<String> {
        (0..count).map(|_| self.read_reply()).collect()
    }

    /// Reads the first line of a reply, and asserts that it ends with `\r\n`.
    fn read_reply_header(&mut self) -> String {
        let line = self.read_raw_line();
        let Some(header) = line.strip_suffix(b"\r\n") else {
            panic!("not a RESP reply: '{}'", line.escape_ascii());
        };
        String::from_utf8_lossy(header).into_owned()
    }

    /// Reads a string of `len` bytes, and the `\r\n` that follows it.
    fn read_string(&mut self, len: usize) -> Vec<u8> {
        let mut bytes = vec![0; len + 2];
        self.stream.read_exact(&mut bytes).expect("read the whole string");

        let terminator = bytes.split_off(len);
        assert_eq!(terminator, b"\r\n");
        bytes
    }
}
