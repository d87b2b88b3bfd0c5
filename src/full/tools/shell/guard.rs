//! Holds back the commands that may depend on a line that has failed.
//!
//! A script copies a key with `SET new …`, and then runs `DEL old`. If the `SET` fails, the `DEL`
//! destroys the only copy. If its outcome is unknown, it may even take effect after the lines below
//! it. The client cannot know what depends on a line, so it follows four rules:
//!
//! 1. After any failure, no write is sent, and no transaction is committed.
//! 2. After a failed `SELECT`, no read is sent either, because it would use the wrong database. An
//!    unknown command counts too: `USE 3` or `SELCT 3` may have been meant as a `SELECT`.
//! 3. Two commands use no key, but cannot be undone, so they count as writes. One is `PEER FORGET`.
//!    The other is a `SHUTDOWN` after a failed `SAVE` or `BGSAVE`: it would end an in-memory store.
//! 4. Other commands still run, so that a script can clean up with `HEAL`, or stop its server.
//!
//! A person at the prompt sees the error and decides what to type next, so the prompt then starts
//! over with a new guard. Lines that were pasted or typed ahead are guarded like those of a script.

use super::tokenize::first_two_args;
use super::{LineOutcome, is_blank_or_comment};
use crate::base::error::Result;
use crate::base::numbers::format_count;
use crate::client::Client;
use crate::command::find_command;

/// The only name that includes its subcommand, because the other forms of `PEER` change nothing.
const PEER_FORGET: &str = "PEER FORGET";

/// What the failures of a script have ruled out. The methods take names in upper case.
#[derive(Default)]
pub(super) struct ScriptGuard {
    has_failed: bool,
    /// Whether the script may expect another database than the selected one.
    is_database_in_doubt: bool,
    /// Whether a `SAVE` or a `BGSAVE` has failed, or has been skipped.
    has_failed_to_save: bool,
    /// Whether the open transaction has a `SELECT`, which takes effect only if `EXEC` succeeds.
    has_queued_select: bool,
    skipped_writes: usize,
    skipped_reads: usize,
}

impl ScriptGuard {
    /// Calls `execute` unless the command `name` must be held back, and records the outcome. An
    /// `Err` counts as a success: either only the printing of the reply has failed, or the session
    /// is about to end.
    pub(super) fn execute(
        &mut self,
        client: &mut Client,
        name: &str,
        execute: impl FnOnce(&mut Client) -> Result<LineOutcome>,
    ) -> Result<LineOutcome> {
        if self.skip_if_unsafe(name) {
            // The user may yet type `EXEC`, which would commit a transaction without this line.
            client.fail_transaction();
            return Ok(LineOutcome::Skipped);
        }

        // The server refuses a `WATCH` inside `MULTI`, and would commit the rest. Decide this at
        // `EXEC`: a person who has seen that error has a new guard by then, and can still commit.
        if name == "EXEC" && self.has_failed {
            client.fail_transaction();
        }

        let result = execute(client);
        if matches!(result, Ok(LineOutcome::Failed)) {
            self.record_failure(name);
        }
        self.has_queued_select =
            client.session().is_queuing() && (self.has_queued_select || name == "SELECT");
        result
    }

    /// Returns whether a command has failed, so that no write may be sent.
    pub(super) fn has_failed(&self) -> bool {
        self.has_failed
    }

    /// Returns whether any command has been skipped.
    pub(super) fn has_skipped(&self) -> bool {
        self.skipped_writes > 0 || self.skipped_reads > 0
    }

    /// Records that the command `name` has failed.
    pub(super) fn record_failure(&mut self, name: &str) {
        // `RESET` selects database 0.
        let selects = matches!(name, "SELECT" | "RESET") || self.has_queued_select;

        self.has_failed = true;
        self.is_database_in_doubt |= selects || is_unknown(name);
        self.has_failed_to_save |= matches!(name, "SAVE" | "BGSAVE");
    }

    /// Returns whether the command `name` must not be sent, and if so, counts it as skipped.
    pub(super) fn skip_if_unsafe(&mut self, name: &str) -> bool {
        if !self.has_failed {
            return false;
        }

        let spec = find_command(name.as_bytes());
        let is_irreversible =
            name == PEER_FORGET || (name == "SHUTDOWN" && self.has_failed_to_save);

        // An unknown command counts as a write, because another server may know it, like `HSET`.
        if is_irreversible || is_unknown(name) || spec.is_some_and(|spec| spec.writes) {
            // Rules 2 and 3 hold for a skipped `USE 3` or `SAVE` too.
            self.record_failure(name);
            self.skipped_writes += 1;
            return true;
        }
        if self.is_database_in_doubt && spec.is_some_and(|spec| spec.uses_keys()) {
            self.skipped_reads += 1;
            return true;
        }
        false
    }

    /// Says how many commands were skipped, as in `2 writes and 1 read`. Returns `None` for none.
    pub(super) fn describe_skipped(&self) -> Option<String> {
        let writes = format_count(self.skipped_writes, "write");
        let reads = format_count(self.skipped_reads, "read");

        match (self.skipped_writes, self.skipped_reads) {
            (0, 0) => None,
            (_, 0) => Some(writes),
            (0, _) => Some(reads),
            _ => Some(format!("{writes} and {reads}")),
        }
    }
}

/// Returns whether `name` is a command of neither the server nor the shell.
fn is_unknown(name: &str) -> bool {
    find_command(name.as_bytes()).is_none() && !matches!(name, "HELP" | "EXIT" | PEER_FORGET)
}

/// Returns whether `line` is neither blank, nor a comment, nor begins with the name of a command.
pub(super) fn is_foreign_line(line: &[u8]) -> bool {
    !is_blank_or_comment(line) && is_unknown(&command_name(line))
}

/// Returns the name of the command that `line` was meant to be, even if its quotes are invalid.
pub(super) fn command_name(line: &[u8]) -> String {
    if let Ok(args) = first_two_args(line) {
        return request_name(&args);
    }

    let line = String::from_utf8_lossy(line);
    let word = line.split_whitespace().next().unwrap_or_default();
    word.trim_matches(['"', '\'']).to_ascii_uppercase()
}

/// Returns the name, in upper case, by which the guard judges a request of at least one argument.
pub(super) fn request_name(args: &[impl AsRef<[u8]>]) -> String {
    let name = String::from_utf8_lossy(args[0].as_ref()).to_ascii_uppercase();
    let subcommand = args.get(1).map(AsRef::as_ref).unwrap_or_default();

    if name == "PEER" && subcommand.eq_ignore_ascii_case(b"FORGET") {
        return PEER_FORGET.to_string();
    }
    name
}
