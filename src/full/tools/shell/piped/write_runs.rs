//! Sends a long run of simple writes in batches, so that the lines share their commits.
//!
//! A line that waits for its own reply pays for an fsync, or in Raft mode for a commit, so 2,000
//! lines take ten seconds if an fsync takes 5 ms. A pipeline would be faster, but it would go on
//! writing after a line that fails. So a batch is a transaction, which is accepted whole or not at
//! all. If the server refuses it, the script sends the same lines one by one, and so finds the line
//! that fails.
//!
//! Most long scripts have only *plain* lines, which store a value without an expiry. A batch of
//! those is sent as an `MSET`, which is just as atomic, and costs the server less.
//!
//! Any server gets those `MSET`s, but only this store gets a transaction. Another server may be a
//! proxy that sends a whole transaction to the shard of its first key, where no read finds the
//! other keys. Or it may queue the writes and lack `EXEC`. Every reply would look like success.
//!
//! # Invariants
//!
//! - A batch has only *simple writes*, which set or delete keys whatever those hold, and have valid
//!   arguments. Another command could fail inside `EXEC`, which would still execute the later ones.
//! - A run begins with [`SINGLE_LINES`] ordinary requests. So a short script sends just what it
//!   says, and a batch goes only to a server that has been accepting writes.
//! - The first write with each command is sent on its own. Redis knows `MSET`, but must still
//!   refuse a `PUT`.
//! - A batch has only lines that have already arrived, because the program that writes them may be
//!   waiting for a reply.
//!
//! # What is left out
//!
//! A batch ends with the input's buffer, so lines of many KiB gain little. Redis checks its
//! `maxmemory` only before a batch, as this store checks its budget for tombstones. So one batch
//! can go further beyond such a limit than one line.

use std::borrow::Cow;
use std::collections::BTreeSet;

use super::input::{InputItem, InputReader};
use super::read_ahead::StdinBuffer;
use crate::base::error::Result;
use crate::base::numbers::parse_integer;
use crate::client::Client;
use crate::client::session::OwnedRequest;
use crate::config::KEY_BYTES_MAX;
use crate::tools::backup::restore::is_plain_set;
use crate::tools::shell::is_blank_or_comment;
use crate::tools::shell::tokenize::{has_trailing_comment, split_args};

/// How many lines of a run are sent one by one before the first batch.
const SINGLE_LINES: usize = 20;

/// The most lines in a batch. It makes other clients wait while it locks its keys.
const BATCH_LINES_MAX: usize = 1_000;

/// A batch that begins with this many plain lines ends before any other write, and so stays an
/// `MSET`. A rare `DEL` would otherwise turn every batch of a file into a transaction.
const MSET_LINES_MIN: usize = 100;

/// The largest expiry in a batch. A much larger one could overflow, and fail only inside `EXEC`. As
/// `PXAT`, this is the year 2286.
const SAFE_EXPIRY_MAX: i64 = 10_000_000_000_000;

/// A key of this length leaves room for the prefix of any database.
const SAFE_KEY_BYTES_MAX: usize = KEY_BYTES_MAX / 2;

/// The simple writes since the last item of any other kind.
#[derive(Default)]
pub(super) struct WriteRun {
    single_count: usize,
    /// The commands of the lines that were sent on their own.
    commands: BTreeSet<Vec<u8>>,
    /// The last line that was examined for a batch. No line is offered to the server twice.
    examined_line: u64,
}

impl WriteRun {
    /// Continues or ends the run with an `item` that is executed on its own.
    pub(super) fn record(&mut self, item: &InputItem) {
        if let Some(mut request) = parse_simple_write(item) {
            self.single_count += 1;
            self.commands.insert(request.swap_remove(0));
        } else if !asks_for_nothing(item) {
            *self = WriteRun::default();
        }
    }

    /// Returns a batch of the lines that continue the run. They stay in the `input`, in case the
    /// server refuses the batch. `is_kvstore` is called only if the batch would be a transaction.
    pub(super) fn next_batch(
        &mut self,
        input: &InputReader<StdinBuffer>,
        mut is_kvstore: impl FnMut() -> bool,
    ) -> Option<Batch> {
        let line_number = input.line_number();
        if self.single_count < SINGLE_LINES || line_number < self.examined_line {
            return None;
        }

        let mut reader = InputReader::new(input.arrived_lines());
        let mut requests = Vec::new();
        let mut lines = Vec::new();
        let mut is_mset = true;
        while lines.len() < BATCH_LINES_MAX
            && let Ok(Some(item)) = reader.read_item()
        {
            self.examined_line = line_number + reader.line_number();
            if asks_for_nothing(&item) {
                continue;
            }

            let Some(request) = parse_simple_write(&item) else { break };
            if !self.commands.contains(&request[0]) {
                break;
            }

            // This line would turn the batch into a transaction.
            if is_mset && !fits_into_mset(&request) {
                if lines.len() >= MSET_LINES_MIN || !is_kvstore() {
                    break;
                }
                is_mset = false;
            }

            requests.push(request);
            lines.push(self.examined_line);
        }

        let [first_line, .., last_line] = lines[..] else { return None };
        Some(Batch { requests, is_mset, first_line, last_line })
    }
}

/// The requests of the lines from `first_line` to `last_line`.
pub(super) struct Batch {
    requests: Vec<OwnedRequest>,
    /// Whether all of the lines are plain.
    is_mset: bool,
    pub(super) first_line: u64,
    pub(super) last_line: u64,
}

impl Batch {
    /// Executes all of the lines or none. Returns what they would print one by one.
    pub(super) fn send(&self, client: &mut Client) -> Result<String> {
        if self.is_mset {
            let mut mset: Vec<&[u8]> = vec![b"MSET"];
            for request in &self.requests {
                mset.extend(request[1..].iter().map(Vec::as_slice));
            }

            let reply = client.request_checked(&mset)?;
            return Ok(format!("Response: {reply}\n").repeat(self.requests.len()));
        }

        let replies = client.transact(&self.requests)?;
        Ok(replies.iter().map(|reply| format!("Response: {reply}\n")).collect())
    }
}

fn asks_for_nothing(item: &InputItem) -> bool {
    matches!(item, InputItem::Line(line) if is_blank_or_comment(line))
}

/// Returns whether a simple write stores a value without an expiry.
fn fits_into_mset(request: &OwnedRequest) -> bool {
    matches!(request.as_slice(), [name, _key, _value] if name == b"PUT" || name == b"SET")
}

/// Returns the request, with its command in upper case, if `item` is a line with a simple write.
fn parse_simple_write(item: &InputItem) -> Option<OwnedRequest> {
    let InputItem::Line(line) = item else { return None };
    let args = split_args(line).ok()?;
    let mut request: OwnedRequest = args.into_iter().map(Cow::into_owned).collect();
    request[0].make_ascii_uppercase();

    let [name, key, rest @ ..] = request.as_slice() else { return None };
    let is_rest_simple = match (name.as_slice(), rest) {
        (b"PUT" | b"SET", [_]) | (b"DELETE", []) => true,
        (b"SET", [_value, _option, time]) => is_plain_set(&request) && is_safe_expiry(time),
        (b"SETEX" | b"PSETEX", [time, _value]) => is_safe_expiry(time),
        (b"DEL" | b"UNLINK", more_keys) => more_keys.iter().all(|key| is_safe_key(key)),
        _ => false,
    };
    (is_safe_key(key) && is_rest_simple && !has_trailing_comment(line)).then_some(request)
}

fn is_safe_key(key: &[u8]) -> bool {
    matches!(key.len(), 1..=SAFE_KEY_BYTES_MAX)
}

fn is_safe_expiry(time: &[u8]) -> bool {
    matches!(parse_integer(time), Some(1..=SAFE_EXPIRY_MAX))
}
