//! The format of a backup, which `kvstore export` writes and `kvstore client` restores.
//!
//! An operator runs `kvstore export > backup` every night. One night the disk fills up halfway
//! through, and on another it flips a bit in a value. Months later, restoring either file must not
//! report success.
//!
//! The file is a *logical backup*: the requests that recreate the data, encoded in RESP. So
//! `redis-cli --pipe` can load it too. The *markers* only set the name of the connection, which
//! makes them harmless on any server.
//!
//! ```text
//! CLIENT SETNAME kvstore-export-begins-format:2
//! SELECT 3                                        unless the backup has only database 0
//! SET key value [PXAT milliseconds]               once for each key
//! CLIENT SETNAME kvstore-export-crc32:1c291ca3    after each block of requests
//! CLIENT SETNAME kvstore-export-ends-keys:1       only if the export is complete
//! ```
//!
//! An export that could not read all of the data, such as the lists of a Redis server, ends with
//! the marker `kvstore-export-incomplete` instead. That tells it apart from a file that was cut.
//! `kvstore client` reads no further. An unknown command follows, to make `redis-cli` fail too.
//!
//! ## Why there is a checksum after each block
//!
//! A pipe cannot be read twice. With a single checksum at the end, a restore from a pipe would have
//! written the damaged key long before it noticed. A *block* is small enough to be held in memory
//! until its checksum arrives. Each checksum covers all `SELECT` and `SET` requests since the begin
//! marker, so a missing or repeated block is detected as well.
//!
//! Format 1 begins with the marker `kvstore-export-begins`, and has no checksums.

pub mod export;
pub(super) mod restore;
mod slot_router;

use std::io::{self, Write};

use crate::base::crc32::crc32;
use crate::base::limits::escape_text;
use crate::client::encode_request;
use crate::client::session::OwnedRequest;
use crate::command::redact_command;

const FORMAT_1_BEGIN_MARKER: &str = "kvstore-export-begins";
const INCOMPLETE_MARKER: &str = "kvstore-export-incomplete";

// These markers are followed by the format, the checksum and the number of keys.
const BEGIN_MARKER: &str = "kvstore-export-begins-format:";
const CHECKSUM_MARKER: &str = "kvstore-export-crc32:";
const END_MARKER: &str = "kvstore-export-ends-keys:";

// An export writes reports with these words to standard error. `2>&1` puts them into the backup, so
// a restore must recognize them.
pub(crate) const PROGRESS_SUFFIX: &str = " keys so far";
pub(crate) const SUMMARY_PREFIX: &str = "exported ";
pub(crate) const SUMMARY_SUFFIX: &str = " s";
const PRIVACY_WARNING_PREFIX: &str = "Warning: cannot make the backup private";

/// The format that [`BackupWriter`] writes.
const FORMAT: &str = "2";

/// A block ends as soon as it reaches either of these sizes. They are part of the format, because a
/// reader treats a longer block as damage.
const BLOCK_REQUESTS_MAX: usize = 100;
const BLOCK_BYTES_MAX: usize = 1024 * 1024;

/// The checksum of a backup so far, and the size of its current block.
#[derive(Default)]
struct BlockChecksum {
    checksum: u32,
    block_requests: usize,
    block_bytes: usize,
}

impl BlockChecksum {
    fn add_request(&mut self, encoded: &[u8]) {
        self.checksum = crc32(self.checksum, encoded);
        self.block_requests += 1;
        self.block_bytes += encoded.len();
    }

    fn is_block_full(&self) -> bool {
        self.block_requests >= BLOCK_REQUESTS_MAX || self.block_bytes >= BLOCK_BYTES_MAX
    }

    /// Ends the block, and returns the checksum as its marker spells it.
    fn end_block(&mut self) -> String {
        self.block_requests = 0;
        self.block_bytes = 0;
        format!("{:08x}", self.checksum)
    }
}

/// Encodes a backup.
pub(crate) struct BackupWriter<W> {
    output: W,
    checksum: BlockChecksum,
    key_count: u64,
}

impl<W: Write> BackupWriter<W> {
    /// Writes the begin marker.
    pub(crate) fn begin(output: W) -> io::Result<Self> {
        let mut writer = BackupWriter { output, checksum: BlockChecksum::default(), key_count: 0 };
        writer.write_marker(&format!("{BEGIN_MARKER}{FORMAT}"))?;
        Ok(writer)
    }

    /// Returns the number of keys written so far.
    pub(crate) fn key_count(&self) -> u64 {
        self.key_count
    }

    /// Records that the keys that follow belong to `database`.
    pub(crate) fn write_select(&mut self, database: u32) -> io::Result<()> {
        self.write_request(&[b"SELECT", database.to_string().as_bytes()])
    }

    /// Writes a key. Its expiry time is absolute, so that a restore does not extend its life.
    pub(crate) fn write_key(
        &mut self,
        key: &[u8],
        value: &[u8],
        expires_at_ms: Option<i64>,
    ) -> io::Result<()> {
        self.key_count += 1;
        match expires_at_ms {
            Some(ms) => {
                self.write_request(&[b"SET", key, value, b"PXAT", ms.to_string().as_bytes()])
            }
            None => self.write_request(&[b"SET", key, value]),
        }
    }

    /// Writes the checksum of the current block, unless the block is empty.
    fn end_block(&mut self) -> io::Result<()> {
        if self.checksum.block_requests == 0 {
            return Ok(());
        }

        let checksum = self.checksum.end_block();
        self.write_marker(&format!("{CHECKSUM_MARKER}{checksum}"))
    }

    /// Writes the end marker, which declares that the backup is complete.
    pub(crate) fn mark_complete(&mut self) -> io::Result<()> {
        self.end_block()?;
        self.write_marker(&format!("{END_MARKER}{}", self.key_count))
    }

    /// Ends a backup that lacks some data. The last checksum protects the keys that it does have.
    pub(crate) fn mark_incomplete(&mut self) -> io::Result<()> {
        self.end_block()?;
        self.write_marker(INCOMPLETE_MARKER)?;
        self.output.write_all(&encode_request(&[INCOMPLETE_MARKER.as_bytes()]))
    }

    /// Flushes the output, which then ends between two requests.
    pub(crate) fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }

    fn write_request(&mut self, args: &[&[u8]]) -> io::Result<()> {
        let encoded = encode_request(args);
        self.output.write_all(&encoded)?;

        self.checksum.add_request(&encoded);
        if self.checksum.is_block_full() {
            self.end_block()?;
        }
        Ok(())
    }

    fn write_marker(&mut self, name: &str) -> io::Result<()> {
        self.output.write_all(&encode_request(&[b"CLIENT", b"SETNAME", name.as_bytes()]))
    }
}

/// A request that describes a backup instead of its data.
#[derive(Clone, Copy, Debug)]
enum BackupMarker<'a> {
    Begin { format: &'a str },
    Checksum(&'a str),
    End { key_count: &'a str },
    Incomplete,
}

impl<'a> BackupMarker<'a> {
    fn parse(request: &'a OwnedRequest) -> Option<Self> {
        let [command, subcommand, name] = request.as_slice() else { return None };
        if command != b"CLIENT" || subcommand != b"SETNAME" {
            return None;
        }

        let name = std::str::from_utf8(name).ok()?;
        if name == FORMAT_1_BEGIN_MARKER {
            Some(BackupMarker::Begin { format: "1" })
        } else if name == INCOMPLETE_MARKER {
            Some(BackupMarker::Incomplete)
        } else if let Some(format) = name.strip_prefix(BEGIN_MARKER) {
            Some(BackupMarker::Begin { format })
        } else if let Some(checksum) = name.strip_prefix(CHECKSUM_MARKER) {
            Some(BackupMarker::Checksum(checksum))
        } else {
            name.strip_prefix(END_MARKER).map(|key_count| BackupMarker::End { key_count })
        }
    }
}

/// Returns whether a request that is no marker would be a begin marker with the right subcommand.
/// Replacing `SET` throughout a backup damages all of its markers, so no later one would reveal it.
fn is_damaged_begin_marker(request: &OwnedRequest) -> bool {
    let [command, subcommand, name] = request.as_slice() else { return false };
    command == b"CLIENT"
        && !subcommand.eq_ignore_ascii_case(b"SETNAME")
        && name.starts_with(BEGIN_MARKER.as_bytes())
}

/// What is wrong with a backup. The strings give the reason, as part of a sentence.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum BackupFault {
    /// The backup ends too early. Nothing suggests that the part that is there has changed.
    Truncated(String),
    /// The file is intact, but its export could not read all of the data.
    Incomplete,
    /// Some bytes have changed. Only the blocks before the fault can be trusted.
    Damaged(String),
    /// No part of the backup can be restored safely.
    Unusable(String),
}

impl BackupFault {
    /// The fault of a backup that is followed by the end of the input, or by another backup.
    pub(super) fn missing_end() -> BackupFault {
        let reason = "its end marker is missing, so the copy or the export did not finish";
        BackupFault::Truncated(reason.into())
    }

    /// The fault of a backup that contains `text`, which no export writes.
    pub(super) fn unexpected(what: &str, text: &[u8], line_number: u64) -> BackupFault {
        let text = escape_text(redact_command(text));
        BackupFault::Damaged(format!("unexpected {what} '{text}' in line {line_number}"))
    }

    /// The fault of a backup that follows `line`, which is no command.
    pub(super) fn foreign_line(line: &[u8], line_number: u64) -> BackupFault {
        let line = escape_text(redact_command(line));
        BackupFault::Unusable(format!(
            "line {line_number} before it is not a command: '{line}'. Correct or delete each \
             such line, and run the restore again, with -n N if the line was meant to choose \
             database N"
        ))
    }
}

/// Returns whether `line` is one of the reports that `kvstore export` writes to standard error.
pub(super) fn is_export_report(line: &[u8]) -> bool {
    let is_progress =
        line.first().is_some_and(u8::is_ascii_digit) && line.ends_with(PROGRESS_SUFFIX.as_bytes());
    let is_summary =
        line.starts_with(SUMMARY_PREFIX.as_bytes()) && line.ends_with(SUMMARY_SUFFIX.as_bytes());
    is_progress || is_summary || line.starts_with(PRIVACY_WARNING_PREFIX.as_bytes())
}

/// The result of passing one request to a [`BackupVerifier`].
pub(super) enum VerifierStep {
    /// The request is held until the checksum of its block arrives.
    Held,
    /// These `SELECT` and `SET` requests have passed every check that the format allows.
    Verified(Vec<OwnedRequest>),
    /// The backup has ended, and is complete.
    Complete,
}

/// Checks the requests of one backup, after its begin marker.
pub(super) struct BackupVerifier {
    /// `None` in format 1.
    checksum: Option<BlockChecksum>,
    /// The requests of the current block.
    held: Vec<OwnedRequest>,
    key_count: u64,
}

impl BackupVerifier {
    /// Examines a request that is outside any backup. Returns a verifier if it begins one.
    pub(super) fn begin(request: &OwnedRequest) -> Result<Option<Self>, BackupFault> {
        let checksum = match BackupMarker::parse(request) {
            None if is_damaged_begin_marker(request) => {
                return Err(BackupFault::Unusable("its begin marker is damaged".into()));
            }
            None => return Ok(None),
            Some(BackupMarker::Begin { format: "1" }) => None,
            Some(BackupMarker::Begin { format: FORMAT }) => Some(BlockChecksum::default()),
            Some(BackupMarker::Begin { format }) => {
                return Err(BackupFault::Unusable(format!(
                    "it has format '{}', which this version of kvstore does not know; use the \
                     version that exported it",
                    format.escape_debug()
                )));
            }
            // A `SELECT` may have been lost with the beginning, so the keys have no known database.
            Some(_) => {
                return Err(BackupFault::Unusable("its beginning is missing or damaged".into()));
            }
        };
        Ok(Some(BackupVerifier { checksum, held: Vec::new(), key_count: 0 }))
    }

    /// Checks the next request of the backup, which begins in the line `line_number`.
    pub(super) fn verify(
        &mut self,
        request: OwnedRequest,
        line_number: u64,
    ) -> Result<VerifierStep, BackupFault> {
        match BackupMarker::parse(&request) {
            None => self.add_data(request, line_number),
            Some(BackupMarker::Checksum(expected)) => self.end_block(expected),
            Some(BackupMarker::End { key_count }) => self.end_backup(key_count),
            Some(BackupMarker::Incomplete) if self.held.is_empty() => Err(BackupFault::Incomplete),
            Some(BackupMarker::Incomplete) => Err(self.checksum_fault("is missing")),
            Some(BackupMarker::Begin { .. }) => Err(BackupFault::missing_end()),
        }
    }

    /// Returns the requests whose checksum has not arrived.
    pub(super) fn into_unverified(self) -> Vec<OwnedRequest> {
        self.held
    }

    fn add_data(
        &mut self,
        request: OwnedRequest,
        line_number: u64,
    ) -> Result<VerifierStep, BackupFault> {
        let args: Vec<&[u8]> = request.iter().map(Vec::as_slice).collect();
        match args.as_slice() {
            [b"SET", _key, _value, ..] => self.key_count += 1,
            [b"SELECT", _database] => {}
            _ => return Err(BackupFault::unexpected("request", &args.join(&b' '), line_number)),
        }

        let Some(checksum) = &mut self.checksum else {
            return Ok(VerifierStep::Verified(vec![request]));
        };
        if checksum.is_block_full() {
            return Err(self.checksum_fault("is missing"));
        }

        checksum.add_request(&encode_request(&args));
        self.held.push(request);
        Ok(VerifierStep::Held)
    }

    fn end_block(&mut self, expected: &str) -> Result<VerifierStep, BackupFault> {
        let actual = self.checksum.as_mut().map(BlockChecksum::end_block);
        if actual.as_deref() != Some(expected) {
            return Err(self.checksum_fault("does not match"));
        }
        Ok(VerifierStep::Verified(std::mem::take(&mut self.held)))
    }

    fn end_backup(&self, expected_keys: &str) -> Result<VerifierStep, BackupFault> {
        if !self.held.is_empty() {
            return Err(self.checksum_fault("is missing"));
        }

        let key_count = self.key_count;
        if key_count.to_string() != expected_keys {
            let expected_keys = expected_keys.escape_debug();
            let reason = format!("it has {key_count} of its {expected_keys} keys");
            return Err(BackupFault::Truncated(reason));
        }
        Ok(VerifierStep::Complete)
    }

    fn checksum_fault(&self, problem: &str) -> BackupFault {
        BackupFault::Damaged(format!("the checksum near key number {} {problem}", self.key_count))
    }
}
