//! Executes the input of `kvstore client` when it is a pipe or a file.
//!
//! A script runs unattended, and its caller may look only at the exit code. Three rules follow:
//!
//! 1. If anything that the input asks for is not done, the client says so on standard error, and
//!    the script fails.
//! 2. After a failure, no more keys are changed, and the last message says where to resume. Only
//!    the keys of one batch or one backup do not wait for each other.
//! 3. Text that may belong to a value is never executed. So an unclosed quote ends the script.
//!
//! ```text
//!                            ┌─► lines and requests ─► guard ─► one request at a time
//! stdin ─► check ─► input ───┤
//!                            └─► backups ─► restore ─► batches of keys
//! ```
//!
//! The input is read twice. The first pass only looks for faults, so that a damaged backup is
//! refused before anything is written, and before a `FLUSHALL` in front of it is executed.
//!
//! ## What is left out
//!
//! A pipe cannot be read twice, and the program that writes to it may be waiting for a reply. So
//! the first pass covers only the bytes that are already in the pipe. A later fault stops the
//! script when it is reached, and what was executed until then is not undone. In particular, if a
//! piped backup has lost its beginning and starts inside a value that is longer than the pipe, the
//! lines of that value are taken for commands.
//!
//! `input` has the grammar, and `request` parses RESP. The shell's `guard` enforces the second
//! rule. `write_runs` lets many lines share one commit. `read_ahead` tells whether the input
//! pauses. `backup_keys` reads a backup for `kvstore inspect`.

pub(super) mod backup_keys;
mod input;
mod read_ahead;
mod request;
mod write_runs;

use std::io::{BufRead, BufReader, ErrorKind, Seek, SeekFrom};

use self::input::{InputError, InputItem, InputReader};
use self::read_ahead::{READ_BYTES_MAX, StdinBuffer};
use self::write_runs::{Batch, WriteRun};
use super::format::Destination;
use super::guard::{ScriptGuard, command_name, is_foreign_line, request_name};
use super::tokenize::{MULTILINE_ADVICE, find_open_quote};
use super::{
    LineOutcome, execute_and_report, execute_request_and_report, is_blank_or_comment,
    is_unusual_space, print_stderr, reason_for_refusal, report_error,
};
use crate::base::error::{Error, Result};
use crate::base::platform;
use crate::client::Client;
use crate::client::session::OwnedRequest;
use crate::command::redact_command;
use crate::tools::backup::BackupFault;
use crate::tools::backup::restore::{Restore, is_plain_set};
use crate::tools::common::server_info::{info, is_kvstore};
use crate::tools::stdio::print;

/// The most characters of a command's name that a report repeats. A line that is no command can
/// begin with a word of any length.
const REPORTED_NAME_CHARS_MAX: usize = 32;

/// What to do with a backup that is truncated or damaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DamagePolicy {
    /// Write as little as possible.
    Refuse,
    /// Restore the keys that precede the fault. The script still fails.
    Salvage,
}

/// Executes standard input. Returns whether everything in it succeeded, or an error if the script
/// had to stop early.
pub(super) fn run(client: &mut Client, policy: DamagePolicy) -> Result<bool> {
    let mut input = StdinBuffer::new();
    check_stdin(&mut input, policy)?;
    if input.fill_buf()?.is_empty() {
        print_stderr("the input is empty, so nothing was done");
    }

    let mut script = Script::new(client);
    let result = script.execute_all(InputReader::new(input), policy);
    let ends_in_transaction = script.client.session().is_queuing();
    let skip_report = script.describe_skipped();

    // The queued keys have been verified, so send them even if the script has stopped early.
    let restore_result = script.restore.finish(script.client);
    let mut result = result.and(restore_result);

    if result.is_ok() && ends_in_transaction {
        let message = "the input ends after MULTI without EXEC, so the transaction was discarded";
        result = Err(Error::Fatal(message.into()));
    }

    let Some(skip_report) = skip_report else {
        return Ok(result? && script.first_failure.is_none());
    };
    if let Err(error) = result {
        print_stderr(&format!("Error: {error}"));
    }
    print_stderr(&skip_report);
    Ok(false)
}

/// The first pass. Fails if the input has a fault.
fn check_stdin(input: &mut impl BufRead, policy: DamagePolicy) -> Result<()> {
    let file = platform::stdin_file();
    let FirstPass { has_intact_data, subject, error } = match file.as_ref() {
        Some(mut file) => {
            // This handle shares its position with standard input.
            let start = file.stream_position()?;
            let result = find_first_error(BufReader::with_capacity(READ_BYTES_MAX, file));
            file.seek(SeekFrom::Start(start))?;
            result
        }
        None => find_first_error(complete_lines(input.fill_buf()?)),
    };

    let fault = match error {
        None => return Ok(()),
        Some(InputError::Other(error)) => return Err(error),
        Some(InputError::Backup(fault)) => fault,
    };

    let consequence = match fault {
        BackupFault::Unusable(_) => "Nothing was written",
        // The rest may not have arrived in the pipe yet.
        BackupFault::Truncated(_) if file.is_none() => return Ok(()),
        BackupFault::Damaged(_) | BackupFault::Truncated(_) if !has_intact_data => {
            "Nothing was written, and no intact key precedes the damage"
        }
        BackupFault::Incomplete if !has_intact_data => "It has no keys, so nothing was written",
        // The keys of a larger backup would be written before this is known, so do the same.
        BackupFault::Incomplete if file.is_none() => return Ok(()),
        _ if policy == DamagePolicy::Salvage => return Ok(()),
        BackupFault::Incomplete => {
            "Nothing was written; to restore the keys that it has, pass --salvage"
        }
        _ => "Nothing was written; to restore the keys before that point, pass --salvage",
    };
    Err(fault_error(subject, &fault, consequence))
}

/// What reading the input up to its first error has revealed.
struct FirstPass {
    /// Whether `--salvage` would find anything to restore before the error.
    has_intact_data: bool,
    /// What a message calls the part of the input at which the pass has ended.
    subject: &'static str,
    error: Option<InputError>,
}

fn find_first_error(input: impl BufRead) -> FirstPass {
    let mut reader = InputReader::new(input);
    let mut has_quit = false;
    let mut has_intact_data = false;
    let error = loop {
        match reader.read_item() {
            Ok(Some(InputItem::Line(line))) => {
                has_quit |= matches!(command_name(&line).as_str(), "QUIT" | "EXIT");
            }
            // `cat prepare backup` would succeed without restoring anything.
            Ok(Some(InputItem::BackupStart)) if has_quit => {
                let message = "the input has QUIT or EXIT in front of a backup, which would not be \
                               restored. Nothing was done; remove that line";
                break Some(InputError::Other(Error::Fatal(message.into())));
            }
            Ok(Some(InputItem::BackupData(requests))) => has_intact_data |= has_key(&requests),
            Ok(Some(InputItem::Request(_))) => has_intact_data = true,
            Ok(Some(_)) => {}
            Ok(None) => break None,
            Err(error) => break Some(error),
        }
    };

    let subject = name_subject(&reader);
    if matches!(error, Some(InputError::Backup(BackupFault::Truncated(_)))) {
        has_intact_data |= has_key(&reader.into_unverified());
    }
    FirstPass { has_intact_data, subject, error }
}

/// Returns whether some `requests` of a backup write a key, and do not only select a database.
fn has_key(requests: &[OwnedRequest]) -> bool {
    requests.iter().any(|request| request[0] == b"SET")
}

/// Returns what to blame for a fault at the position of `reader`. A bulk load is no backup.
fn name_subject(reader: &InputReader<impl BufRead>) -> &'static str {
    if reader.is_in_backup() { "the backup" } else { "the input" }
}

/// Returns `bytes` without their last line if that is incomplete.
fn complete_lines(bytes: &[u8]) -> &[u8] {
    let len = bytes.iter().rposition(|&byte| byte == b'\n').map_or(0, |last| last + 1);
    &bytes[..len]
}

fn fault_error(subject: &str, fault: &BackupFault, consequence: &str) -> Error {
    let problem = match fault {
        BackupFault::Truncated(reason) => format!("is truncated: {reason}"),
        BackupFault::Incomplete => "is incomplete: its export could not read all data".to_string(),
        BackupFault::Damaged(reason) => format!("is damaged: {reason}"),
        // Only a backup has markers, even if the reader has not got past its first.
        BackupFault::Unusable(reason) => {
            return Error::Fatal(format!("the backup cannot be restored: {reason}. {consequence}"));
        }
    };
    Error::Fatal(format!("{subject} {problem}. {consequence}"))
}

/// A place from which the input can be run again.
#[derive(Clone, Copy, Default)]
struct ResumePoint {
    line_number: u64,
    /// The database that is selected there. A client that starts at that line would not know it.
    database: u32,
}

/// What has become of the lines of a batch.
#[derive(PartialEq, Eq)]
enum BatchOutcome {
    /// They have taken effect, or may have, and that has been reported.
    Reported,
    /// The batch has had no effect, so they remain to be sent one by one.
    SendSingly,
}

/// A script in progress.
struct Script<'a> {
    client: &'a mut Client,
    guard: ScriptGuard,
    restore: Restore,
    write_run: WriteRun,
    /// Whether the server is this store. `None` until a batch depends on that.
    is_kvstore: Option<bool>,
    /// The line of the input on which the current item began.
    line_number: u64,
    /// Where the current command began, or the transaction, batch or backup that it belongs to.
    resume_point: ResumePoint,
    /// The `resume_point` at the time of the first failure.
    first_failure: Option<ResumePoint>,
    /// Whether every key of a backup was restored, and no known command has followed it.
    follows_restore: bool,
    has_quit: bool,
    /// Set when the reader of standard output has gone, as `head` does.
    is_output_closed: bool,
}

impl<'a> Script<'a> {
    fn new(client: &'a mut Client) -> Self {
        Script {
            client,
            guard: ScriptGuard::default(),
            restore: Restore::default(),
            write_run: WriteRun::default(),
            is_kvstore: None,
            line_number: 0,
            resume_point: ResumePoint::default(),
            first_failure: None,
            follows_restore: false,
            has_quit: false,
            is_output_closed: false,
        }
    }

    /// The second pass.
    fn execute_all(
        &mut self,
        mut reader: InputReader<StdinBuffer>,
        policy: DamagePolicy,
    ) -> Result<()> {
        // The last line that a batch has taken care of.
        let mut batched_line = 0;

        let fault = loop {
            let item = match reader.read_item() {
                Ok(Some(item)) => item,
                Ok(None) => return Ok(()),
                Err(InputError::Other(error)) => return Err(error),
                Err(InputError::Backup(fault)) => break fault,
            };
            if reader.line_number() <= batched_line {
                continue;
            }

            self.line_number = reader.line_number();
            self.write_run.record(&item);
            let is_outside_backup = matches!(item, InputItem::Line(_) | InputItem::Request(_));
            self.execute_item(item)?;
            if self.has_quit {
                return Ok(());
            }

            if let Some(batch) = self.next_batch(&reader)
                && self.execute_batch(&batch)? == BatchOutcome::Reported
            {
                batched_line = batch.last_line;
            }

            // A program may write one `SET` an hour, so a batch must not wait for more input.
            if is_outside_backup && self.restore.has_batch() && !reader.has_item_ready() {
                self.restore.flush(self.client)?;
                self.check_restored_keys();
            }
        };

        let subject = name_subject(&reader);

        // Resuming at an earlier failure would only lead here again. The fault has its own advice.
        if matches!(fault, BackupFault::Unusable(_)) {
            self.first_failure = None;
        }

        // The last keys of a truncated backup have no checksum, but no sign of damage either.
        let mut consequence = "Keys that were already restored remain on the server".to_string();
        let mut salvage_result = Ok(());
        if matches!(fault, BackupFault::Truncated(_)) {
            let unverified = reader.into_unverified();
            if policy == DamagePolicy::Salvage {
                salvage_result = self.add_backup_data(unverified);
            } else if has_key(&unverified) {
                consequence += "; to restore the last ones without a checksum, pass --salvage";
            }
        }

        // Send the last batch now, so that one error can report both the fault and a failed write.
        let restore_result = salvage_result.and_then(|()| self.restore.confirm(self.client));
        if let Err(error) = restore_result {
            consequence += &format!(". The restore has also failed: {error}");
        } else if fault == BackupFault::Incomplete
            && self.restore.has_kept_every_key()
            && !self.guard.has_failed()
        {
            consequence = "It was restored to its end, but no input after it was executed".into();
        }
        Err(fault_error(subject, &fault, &consequence))
    }

    /// Executes one item of the input, unless it is blank or a comment.
    fn execute_item(&mut self, item: InputItem) -> Result<()> {
        if let InputItem::Line(line) = &item {
            if is_blank_or_comment(line) {
                return Ok(());
            }
            if let Some(column) = find_open_quote(line) {
                return Err(Error::Fatal(format!(
                    "unclosed quote in line {}, column {column}. That line and the rest of the \
                     input were not executed, because they may be part of a value. \
                     {MULTILINE_ADVICE}",
                    self.line_number
                )));
            }
        }

        // Continuing without a reader would never end for `yes PING | kvstore client | head`.
        if self.is_output_closed {
            let message = "standard output was closed, so the rest of the input was not executed; \
                           to discard the replies, redirect them to a file or the null device";
            return Err(Error::Fatal(message.into()));
        }

        if self.follows_restore {
            self.follows_restore = matches!(&item, InputItem::Line(line) if is_foreign_line(line));
        }

        match item {
            InputItem::Line(line) => {
                self.restore.confirm(self.client)?;

                let name = command_name(&line);
                let outcome =
                    self.execute_guarded(&name, |client| execute_and_report(client, &line))?;
                if outcome == LineOutcome::Failed {
                    print_stderr(&self.failure_report(&name, reason_for_refusal(&line)));
                }
                Ok(())
            }
            InputItem::Request(request) => self.execute_request(request),
            InputItem::BackupStart => self.begin_backup(),
            InputItem::BackupData(requests) => self.add_backup_data(requests),
            // After a failure, `begin_backup` has begun nothing.
            InputItem::BackupEnd if self.guard.has_failed() => Ok(()),
            InputItem::BackupEnd => {
                self.restore.end_backup(self.client)?;
                self.follows_restore = self.restore.has_kept_every_key();
                Ok(())
            }
        }
    }

    /// Returns the next lines as a batch, if they continue a long run of successful writes.
    fn next_batch(&mut self, reader: &InputReader<StdinBuffer>) -> Option<Batch> {
        // In the script's own transaction, each line must have its own result, and the `EXEC` of a
        // batch would use up a `WATCH`.
        //
        // After a failure, no write may be sent, and the guard sees a batch only once it was sent.
        let is_in_transaction = self.client.session().is_in_transaction();
        if is_in_transaction || self.guard.has_failed() || self.is_output_closed {
            return None;
        }

        // Ask only once, because a proxy that does not know `INFO` may hang up at each attempt.
        self.write_run.next_batch(reader, || {
            *self.is_kvstore.get_or_insert_with(|| {
                info(self.client, "server").is_ok_and(|text| is_kvstore(&text))
            })
        })
    }

    /// Sends `batch`, and prints a reply for each of its lines, unless the server refuses it.
    fn execute_batch(&mut self, batch: &Batch) -> Result<BatchOutcome> {
        let result = batch.send(self.client);
        if matches!(result, Err(Error::Refused(_) | Error::Unreachable(_) | Error::Usage(_))) {
            return Ok(BatchOutcome::SendSingly);
        }
        if let Some(notice) = self.client.take_notice() {
            print_stderr(&notice);
        }

        let Batch { first_line, last_line, .. } = batch;
        self.line_number = *first_line;
        let outcome = self.execute_guarded("SET", |client| {
            let printed = result.and_then(|replies| print(&replies));
            report_error(client, printed.map(|()| LineOutcome::Succeeded))
        })?;

        if outcome == LineOutcome::Failed {
            let ResumePoint { line_number, database } = self.resume_point;
            print_stderr(&format!(
                "lines {first_line} to {last_line} were sent as one batch, so all of them may have \
                 taken effect. Resume at line {line_number} in database {database}"
            ));
        }
        Ok(BatchOutcome::Reported)
    }

    /// Executes a RESP request that is not part of a backup.
    fn execute_request(&mut self, mut request: OwnedRequest) -> Result<()> {
        // A series of these is a bulk load, and is sent in batches.
        if is_plain_set(&request) && !self.client.session().is_queuing() {
            self.check_restored_keys();
            if !self.guard.has_failed() {
                if !self.restore.has_batch() {
                    self.move_resume_point();
                }
                return self.restore.add_key(self.client, request);
            }
        }

        self.restore.flush(self.client)?;

        // A program may have put all of `AUTH secret` into the name, which errors repeat.
        request[0] = redact_command(&request[0]);
        let name = request_name(&request);

        let args: Vec<&[u8]> = request.iter().map(Vec::as_slice).collect();
        let outcome =
            self.execute_guarded(&name, |client| execute_request_and_report(client, &args))?;
        if outcome == LineOutcome::Failed {
            print_stderr(&self.failure_report(&name, None));
        }
        Ok(())
    }

    /// Says where the command `name` has failed. The shell explains an unknown or incomplete
    /// command on standard output, which a script may discard, so `reason` repeats that.
    fn failure_report(&self, name: &str, reason: Option<String>) -> String {
        let line = self.describe_line(name);
        match reason {
            Some(reason) => format!("{line} failed: {reason}"),
            None => format!("{line} failed"),
        }
    }

    /// Names the current line and its command, as in `line 2 (INCR)`.
    fn describe_line(&self, name: &str) -> String {
        // Redact first, because a shortened name may no longer look like a password.
        let name = redact_command(name.as_bytes());
        let name = String::from_utf8_lossy(&name);

        // What follows an unusual space was meant as the arguments, which may be secret.
        let name = name.trim().split(is_unusual_space).next().unwrap_or_default();
        let name: String = name.chars().take(REPORTED_NAME_CHARS_MAX).collect();

        format!("line {} ({})", self.line_number, Destination::Terminal.escape(name.as_bytes()))
    }

    /// Calls `execute` unless the guard holds back the command `name`, and records the outcome.
    fn execute_guarded(
        &mut self,
        name: &str,
        execute: impl FnOnce(&mut Client) -> Result<LineOutcome>,
    ) -> Result<LineOutcome> {
        self.check_restored_keys();
        self.move_resume_point();
        let has_skipped_before = self.guard.has_skipped();

        let outcome = match self.guard.execute(self.client, name, execute) {
            Ok(outcome) => outcome,
            // The command has succeeded, and only its reply could not be printed.
            Err(Error::Io(error)) if error.kind() == ErrorKind::BrokenPipe => {
                self.is_output_closed = true;
                LineOutcome::Succeeded
            }
            Err(error @ Error::Usage(_)) => return Err(error),
            Err(error) => {
                return Err(Error::Fatal(format!(
                    "cannot write to standard output, so the rest of the input was not executed: \
                     {error}"
                )));
            }
        };

        match outcome {
            LineOutcome::Failed => _ = self.first_failure.get_or_insert(self.resume_point),
            // The input may never end, so say it now. But a million lines would bury the failure.
            LineOutcome::Skipped if !has_skipped_before => {
                let line = self.describe_line(name);
                print_stderr(&format!("{line} skipped; further skipped lines are only counted"));
            }
            LineOutcome::Succeeded | LineOutcome::Skipped => {}
            LineOutcome::Quit => self.has_quit = true,
        }
        Ok(outcome)
    }

    fn begin_backup(&mut self) -> Result<()> {
        if self.client.session().is_queuing() {
            let message = "the backup and the rest of the input were not executed, because it \
                           follows MULTI, and a restore cannot be part of a transaction";
            return Err(Error::Fatal(message.into()));
        }

        self.restore.flush(self.client)?;
        self.check_restored_keys();
        if self.guard.has_failed() {
            return Ok(());
        }

        self.move_resume_point();
        self.restore.begin_backup(self.client)
    }

    /// Restores some `requests` of a backup, unless a failure has preceded that backup.
    fn add_backup_data(&mut self, requests: Vec<OwnedRequest>) -> Result<()> {
        if !self.guard.has_failed() {
            return self.restore.add_backup_data(self.client, requests);
        }

        for request in &requests {
            self.guard.skip_if_unsafe(&String::from_utf8_lossy(&request[0]));
        }
        Ok(())
    }

    /// Counts a key that the last batch or backup has left out as a failed line. Call this before
    /// [`Script::move_resume_point`], so that the script resumes at that batch or backup.
    fn check_restored_keys(&mut self) {
        if !self.restore.has_kept_every_key() {
            self.guard.record_failure("SET");
            self.first_failure.get_or_insert(self.resume_point);
        }
    }

    /// Makes the current line the place to resume, unless it continues a transaction.
    fn move_resume_point(&mut self) {
        let session = self.client.session();
        if !session.is_in_transaction() {
            self.resume_point =
                ResumePoint { line_number: self.line_number, database: session.database() };
        }
    }

    /// Returns the last message of a script that has left lines out after a failure.
    fn describe_skipped(&self) -> Option<String> {
        let ResumePoint { line_number, database } = self.first_failure?;

        // `(time kvstore export) > FILE 2>&1` leaves text after the backup. That is no lost write.
        if self.follows_restore {
            return Some(format!(
                "Error: the backup was restored in full, but the text after it, from line \
                 {line_number}, has only unknown commands"
            ));
        }

        let skipped = self.guard.describe_skipped()?;
        Some(format!(
            "Error: skipped {skipped} after the first failure. Resume at line {line_number} in \
             database {database}, but leave out any command that has taken effect"
        ))
    }
}
