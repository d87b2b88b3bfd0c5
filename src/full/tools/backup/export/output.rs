//! Writes an export to standard output, so that neither a failure nor a crash goes unnoticed.
//!
//! - Empty input is a valid script for `kvstore client`. So the begin marker is written before
//!   anything can fail. An export that is then killed leaves a truncated backup, not an empty file.
//! - The shell creates the file, usually readable by all users. The export takes that permission
//!   away before it writes a key, because the data directory is private too. Only the file's owner
//!   can do that, and some file systems have no permissions.
//! - A script renames a successful export over the previous backup. If the rename reached the disk
//!   before the data, a power loss would leave an empty file in place of both. So the export fsyncs
//!   its output before it succeeds.
//!
//! ## What is left out
//!
//! A file at the far end of a pipe is neither made private nor fsynced.

use std::fs::File;
use std::io::{self, BufWriter, IsTerminal, StdoutLock, Write};
use std::time::{Duration, Instant};

use crate::base::error::{Error, Result};
use crate::base::numbers::format_count;
use crate::base::platform;
use crate::tools::backup::{
    BackupWriter, PRIVACY_WARNING_PREFIX, PROGRESS_SUFFIX, SUMMARY_PREFIX, SUMMARY_SUFFIX,
};
use crate::tools::common::missing_keys::MissingKeys;
use crate::tools::stdio::{self, Blocking, print_stderr};

const BUFFER_BYTES: usize = 1 << 20;

/// How often progress is shown on a terminal, where each report overwrites the previous one.
const TERMINAL_PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

/// How often progress is written to a file or a pipe, where each report adds a line.
const LOG_PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// Writes a backup that no restore accepts, for an export that fails before it can begin.
pub fn write_failed_backup() {
    if !io::stdout().is_terminal()
        && let Ok(mut backup) = BackupWriter::begin(stdio::stdout())
    {
        let _ = backup.mark_incomplete().and_then(|()| backup.flush());
    }
}

/// The backup that an export is writing.
pub(super) struct ExportOutput {
    backup: BackupWriter<BufWriter<Blocking<StdoutLock<'static>>>>,
    /// Standard output, if it is a regular file.
    file: Option<File>,
    /// The keys that a server has refused to read.
    pub(super) unreadable_keys: MissingKeys,
    started_at: Instant,
    last_progress_at: Instant,
}

impl ExportOutput {
    pub(super) fn begin() -> Result<Self> {
        let stdout = BufWriter::with_capacity(BUFFER_BYTES, stdio::stdout());
        let mut backup = BackupWriter::begin(stdout).map_err(write_error)?;
        backup.flush().map_err(write_error)?;

        let file = platform::stdout_file().map_err(write_error)?;
        let now = Instant::now();
        let unreadable_keys = MissingKeys::default();
        Ok(ExportOutput { backup, file, unreadable_keys, started_at: now, last_progress_at: now })
    }

    /// Lets only the file's owner read it. If that is impossible, a backup is still better than
    /// none, unless its mode lets anyone read the data that a password protects.
    pub(super) fn make_private(&self, has_password: bool) -> Result<()> {
        let Some(file) = &self.file else { return Ok(()) };
        let Err(error) = platform::make_private(file) else { return Ok(()) };

        if has_password && platform::is_exposed_by_another_user(file).map_err(write_error)? {
            return Err(Error::Fatal(
                "nothing was exported, because the server has a password, and the mode of the \
                 output file lets other users read it. Another user owns the file, as under sudo \
                 -u, so the export cannot change its mode. Run chmod 600 FILE, or umask 077 for a \
                 new file, and export again"
                    .into(),
            ));
        }

        print_stderr(&format!(
            "{PRIVACY_WARNING_PREFIX}: {error}; keep it in a directory that other users cannot \
             enter"
        ));
        Ok(())
    }

    pub(super) fn write_select(&mut self, database: u32) -> Result<()> {
        self.backup.write_select(database).map_err(write_error)
    }

    pub(super) fn write_key(
        &mut self,
        key: &[u8],
        value: &[u8],
        expires_at_ms: Option<i64>,
    ) -> Result<()> {
        self.backup.write_key(key, value, expires_at_ms).map_err(write_error)
    }

    /// Prints the number of keys written so far, unless the last report is still recent.
    pub(super) fn report_progress(&mut self) -> Result<()> {
        let is_terminal = io::stderr().is_terminal();
        let interval = if is_terminal { TERMINAL_PROGRESS_INTERVAL } else { LOG_PROGRESS_INTERVAL };
        if self.last_progress_at.elapsed() < interval {
            return Ok(());
        }
        self.last_progress_at = Instant::now();

        // With `2>&1`, the report ends up in the backup. Flush first, so that it lands between two
        // commands instead of inside a value.
        self.backup.flush().map_err(write_error)?;

        // A closed stderr is no reason to give up the export.
        let line_end = if is_terminal { '\r' } else { '\n' };
        let _ = write!(stdio::stderr(), "{}{PROGRESS_SUFFIX}{line_end}", self.backup.key_count());
        Ok(())
    }

    /// Adds the unreadable keys to `missing`, and ends the backup, as complete if nothing is
    /// missing. Then prints a summary.
    pub(super) fn finish(mut self, missing: &mut Vec<String>) -> Result<()> {
        missing.extend(self.unreadable_keys.texts());
        if missing.is_empty() {
            self.backup.mark_complete().map_err(write_error)?;
        } else {
            self.backup.mark_incomplete().map_err(write_error)?;
        }
        self.backup.flush().map_err(write_error)?;
        self.fsync().map_err(fsync_error)?;

        let seconds = self.started_at.elapsed().as_secs_f64();
        let keys = format_count(self.backup.key_count(), "key");
        let _ = writeln!(stdio::stderr(), "{SUMMARY_PREFIX}{keys} in {seconds:.1}{SUMMARY_SUFFIX}");
        Ok(())
    }

    /// Ends the backup after an error. If this fails too, the backup still lacks its end marker.
    pub(super) fn abandon(mut self) {
        let _ = self.backup.mark_incomplete().and_then(|()| self.backup.flush());
    }

    fn fsync(&self) -> io::Result<()> {
        let Some(file) = &self.file else { return Ok(()) };

        match platform::sync_all(file) {
            // Some shared folders have no fsync. A backup there is still better than none.
            Err(error) if platform::is_fsync_unsupported(&error) => Ok(()),
            result => result,
        }
    }
}

fn fsync_error(error: io::Error) -> Error {
    Error::Fatal(format!(
        "cannot fsync the output file: {error}; keep the previous backup, check the disk and its \
         free space, and export again"
    ))
}

fn write_error(error: io::Error) -> Error {
    Error::Fatal(format!("cannot write to stdout: {error}"))
}
