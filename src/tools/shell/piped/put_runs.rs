//! Combines a long run of `PUT` or `SET` lines into `MSET`s, so that the lines share their commits.
//!
//! A line that waits for its own reply pays for an fsync, or in Raft mode for a commit, so 2,000
//! lines take ten seconds if an fsync takes 5 ms. A pipeline would be faster, but it would go on
//! writing after a line that fails. An `MSET` is applied whole or not at all. If the server refuses
//! it, the script sends the same lines one by one, and so finds the line that fails.
//!
//! # Invariants
//!
//! - A run begins with [`SINGLE_LINES`] ordinary requests. So a short script sends just what it
//!   says, and a batch goes only to a server that has been accepting such writes.
//! - A batch has only lines that have already arrived, because the program that writes them may be
//!   waiting for a reply.
//!
//! # What is left out
//!
//! A batch ends with the input's buffer, so lines of many KiB gain little. Redis checks its
//! `maxmemory` only before a command, so one batch can take it further beyond that than one line.

use std::borrow::Cow;
use std::collections::BTreeSet;

use super::input::{InputItem, InputReader};
use super::read_ahead::StdinBuffer;
use crate::client::session::OwnedRequest;
use crate::tools::shell::is_blank_or_comment;
use crate::tools::shell::tokenize::{has_trailing_comment, split_args};

/// How many lines of a run are sent one by one before the first batch.
const SINGLE_LINES: usize = 20;

/// The most keys in a batch. An `MSET` makes other clients wait while it locks its keys.
const BATCH_KEYS_MAX: usize = 1_000;

/// The `PUT` and `SET` lines since the last item of any other kind.
#[derive(Default)]
pub(super) struct PutRun {
    single_count: usize,
    /// The commands of the single lines. Redis knows `MSET`, but must still refuse a `PUT`.
    commands: BTreeSet<Vec<u8>>,
    /// The last line that was examined for a batch. No line is offered to the server twice.
    examined_line: u64,
}

/// An `MSET` that stands for the lines from `first_line` to `last_line`.
pub(super) struct Batch {
    pub(super) request: OwnedRequest,
    pub(super) key_count: usize,
    pub(super) first_line: u64,
    pub(super) last_line: u64,
}

impl PutRun {
    /// Continues or ends the run with an `item` that is executed on its own.
    pub(super) fn record(&mut self, item: &InputItem) {
        if let Some([command, ..]) = parse_put(item) {
            self.single_count += 1;
            self.commands.insert(command);
        } else if !asks_for_nothing(item) {
            *self = PutRun::default();
        }
    }

    /// Returns a batch of the lines that continue the run. They stay in the `input`, in case the
    /// server refuses the batch.
    pub(super) fn next_batch(&mut self, input: &InputReader<StdinBuffer>) -> Option<Batch> {
        let line_number = input.line_number();
        if self.single_count < SINGLE_LINES || line_number < self.examined_line {
            return None;
        }

        let mut reader = InputReader::new(input.arrived_lines());
        let mut request = vec![b"MSET".to_vec()];
        let mut lines = Vec::new();
        while lines.len() < BATCH_KEYS_MAX
            && let Ok(Some(item)) = reader.read_item()
        {
            self.examined_line = line_number + reader.line_number();
            match parse_put(&item) {
                Some([command, key, value]) if self.commands.contains(&command) => {
                    request.extend([key, value]);
                    lines.push(self.examined_line);
                }
                None if asks_for_nothing(&item) => {}
                _ => break,
            }
        }

        let [first_line, .., last_line] = lines[..] else { return None };
        Some(Batch { request, key_count: lines.len(), first_line, last_line })
    }
}

fn asks_for_nothing(item: &InputItem) -> bool {
    matches!(item, InputItem::Line(line) if is_blank_or_comment(line))
}

/// Returns the command in upper case, the key and the value, if `item` is a valid `PUT` line, or a
/// `SET` line without options.
fn parse_put(item: &InputItem) -> Option<[Vec<u8>; 3]> {
    let InputItem::Line(line) = item else { return None };
    let args: [Cow<[u8]>; 3] = split_args(line).ok()?.try_into().ok()?;
    let [mut command, key, value] = args.map(Cow::into_owned);
    command.make_ascii_uppercase();

    let is_put = command == b"SET" || (command == b"PUT" && !key.is_empty());
    (is_put && !has_trailing_comment(line)).then_some([command, key, value])
}
