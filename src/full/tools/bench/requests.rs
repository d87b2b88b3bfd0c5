//! The requests of the benchmark, and the replies that they must get.
//!
//! The benchmark should spend as little time as possible on its own side. So a request is a copy of
//! a template in which only the digits of the key change. Replies need no parsing either: every key
//! exists and has the same value, so their exact bytes are known in advance.

use std::ops::Range;

use crate::base::random::random_id;
use crate::client::encode_request;
use crate::config::options::BenchOptions;

/// The number of decimal digits at the end of each key.
const KEY_DIGITS: usize = 12;

/// Returns a prefix for the keys of one run. It is random, so that the server has no such keys.
pub(super) fn choose_key_prefix() -> String {
    format!("bench:{:08x}:", random_id() as u32)
}

/// Returns the key with the given number.
pub(super) fn key_name(prefix: &str, number: u64) -> String {
    format!("{prefix}{number:0KEY_DIGITS$}")
}

/// Returns the value that every key has.
pub(super) fn shared_value(options: &BenchOptions) -> Vec<u8> {
    vec![b'x'; options.value_bytes as usize]
}

/// Whether a request is a `GET` or a `SET`. All requests of one pipeline are of the same kind.
#[derive(Clone, Copy)]
pub(super) enum RequestKind {
    Read,
    Write,
}

/// The encoded requests and replies.
pub(super) struct LoadRequests {
    read_template: Vec<u8>,
    write_template: Vec<u8>,
    /// Where the digits of the key are, in both templates.
    key_digits: Range<usize>,
    /// The replies to a whole pipeline of reads.
    read_replies: Vec<u8>,
    /// The replies to a whole pipeline of writes.
    write_replies: Vec<u8>,
}

impl LoadRequests {
    pub(super) fn new(options: &BenchOptions, key_prefix: &str) -> Self {
        let key = key_name(key_prefix, 0);
        let value = shared_value(options);
        let read_template = encode_request(&[b"GET", key.as_bytes()]);
        let write_template = encode_request(&[b"SET", key.as_bytes(), &value]);

        // `GET` and `SET` are equally long, so the key is at the same offset in both templates.
        let key_end = read_template.len() - b"\r\n".len();

        let read_reply = [format!("${}\r\n", value.len()).as_bytes(), &value, b"\r\n"].concat();
        let pipeline_len = options.pipeline as usize;

        LoadRequests {
            read_template,
            write_template,
            key_digits: key_end - KEY_DIGITS..key_end,
            read_replies: read_reply.repeat(pipeline_len),
            write_replies: b"+OK\r\n".repeat(pipeline_len),
        }
    }

    /// Appends a request for the key with the given number to `buffer`.
    pub(super) fn append_request(&self, kind: RequestKind, key_number: u64, buffer: &mut Vec<u8>) {
        let template = match kind {
            RequestKind::Read => &self.read_template,
            RequestKind::Write => &self.write_template,
        };
        let request_start = buffer.len();
        buffer.extend_from_slice(template);

        // Overwrite the key's digits in place, starting with the least significant one.
        let request = &mut buffer[request_start..];
        let mut remaining = key_number;
        for digit in request[self.key_digits.clone()].iter_mut().rev() {
            *digit = b'0' + (remaining % 10) as u8;
            remaining /= 10;
        }
    }

    /// Returns the bytes that the server must send in reply to a whole pipeline of this kind.
    pub(super) fn expected_replies(&self, kind: RequestKind) -> &[u8] {
        match kind {
            RequestKind::Read => &self.read_replies,
            RequestKind::Write => &self.write_replies,
        }
    }
}
