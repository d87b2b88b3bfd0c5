//! The lines that the user has entered, in memory and in a file.
//!
//! A history file outlives the session, and ends up in backups of the home directory. So a line
//! that carries a password is never recorded. A line with an unknown command could be a password
//! that was pasted into the wrong window, so it can be recalled and corrected, but is not saved.
//!
//! Each line is appended to the file at once. Several clients can therefore share the file, and a
//! client that is killed loses nothing. The history is only a convenience: if the file cannot be
//! read or written, the prompt works without it.

use std::collections::VecDeque;
use std::env;
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use crate::base::platform;
use crate::command::{find_command, is_secret_command};

/// The environment variable that names the file.
const FILE_VARIABLE: &str = "KVSTORE_HISTORY_FILE";

/// The name of the file in the home directory, if the variable is not set.
const DEFAULT_FILE_NAME: &str = ".kvstore_history";

/// The most lines that can be recalled.
const ENTRIES_MAX: usize = 1_000;

/// The most memory that those lines may use, unless the newest alone is larger.
const MEMORY_BYTES_MAX: usize = 4 << 20;

/// The longest line that is saved. A few pasted values would otherwise displace everything else.
const SAVED_LINE_BYTES_MAX: usize = 4 << 10;

/// When the file grows beyond this size, its older half is dropped.
const FILE_BYTES_MAX: u64 = 256 << 10;

/// The lines that can be recalled. Index 0 is the oldest.
#[derive(Debug, Default)]
pub(super) struct LineHistory {
    entries: VecDeque<Vec<u8>>,
    /// The sum of the lengths of `entries`.
    total_bytes: usize,
}

impl LineHistory {
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn entry(&self, index: usize) -> &[u8] {
        &self.entries[index]
    }

    /// Records a line, unless it is blank, repeats the previous one, or may contain a password.
    /// Returns whether it was recorded.
    pub(super) fn add(&mut self, line: &[u8]) -> bool {
        let is_repeat = self.entries.back().is_some_and(|newest| newest == line);
        if line.trim_ascii().is_empty() || is_repeat || is_secret_command(&[line]) {
            return false;
        }

        self.total_bytes += line.len();
        while (self.entries.len() >= ENTRIES_MAX || self.total_bytes > MEMORY_BYTES_MAX)
            && let Some(oldest) = self.entries.pop_front()
        {
            self.total_bytes -= oldest.len();
        }
        self.entries.push_back(line.to_vec());
        true
    }

    /// Returns the index of the newest entry before `end` that contains `query`, ignoring case.
    pub(super) fn find_before(&self, end: usize, query: &[u8]) -> Option<usize> {
        self.entries.range(..end).rposition(|entry| {
            query.is_empty()
                || entry.windows(query.len()).any(|part| part.eq_ignore_ascii_case(query))
        })
    }
}

/// The file in which the history is kept between sessions, one entry per line.
#[derive(Debug)]
pub(super) struct HistoryFile {
    path: PathBuf,
}

impl HistoryFile {
    /// Returns the user's history file, or `None` if the user has no home directory.
    pub(super) fn locate() -> Option<HistoryFile> {
        let path = match env::var_os(FILE_VARIABLE) {
            Some(path) if !path.is_empty() => PathBuf::from(path),
            _ => env::home_dir()?.join(DEFAULT_FILE_NAME),
        };
        Some(HistoryFile { path })
    }

    pub(super) fn load(&self) -> io::Result<LineHistory> {
        // The file may already have values. If this fails, `append` adds no more.
        let _ = platform::make_private(&File::open(&self.path)?);

        let mut history = LineHistory::default();
        for line in read_last_lines(&self.path, FILE_BYTES_MAX)?.split(|&byte| byte == b'\n') {
            history.add(line);
        }
        Ok(history)
    }

    /// Saves a line that [`LineHistory::add`] has accepted, if it is short and has a known command.
    pub(super) fn append(&self, line: &[u8]) -> io::Result<()> {
        // The whole first word must be the command, because `Ping_2024!` could be a password.
        let first_word = line.trim_ascii_start().split(u8::is_ascii_whitespace).next();
        let is_known = first_word.and_then(find_command).is_some();
        if !is_known || line.len() > SAVED_LINE_BYTES_MAX {
            return Ok(());
        }

        let mut file =
            platform::private_file_options().create(true).append(true).open(&self.path)?;
        platform::make_private(&file)?;

        // A single write, so that the lines of two clients cannot be mixed.
        file.write_all(&[line, b"\n"].concat())?;

        // Rewriting the file in place keeps its permissions, and a symbolic link to it.
        if file.metadata()?.len() > FILE_BYTES_MAX {
            fs::write(&self.path, read_last_lines(&self.path, FILE_BYTES_MAX / 2)?)?;
        }
        Ok(())
    }
}

/// Returns the whole lines within the last `bytes_max` bytes of a file.
fn read_last_lines(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut file = File::open(path)?;
    let start = file.metadata()?.len().saturating_sub(bytes_max);
    file.seek(SeekFrom::Start(start))?;

    let mut text = Vec::new();
    file.take(bytes_max).read_to_end(&mut text)?;

    // The end of a line could look like another command, so drop a line that was cut.
    if start > 0 {
        let first_line_end = text.iter().position(|&byte| byte == b'\n').unwrap_or(text.len());
        text.drain(..text.len().min(first_line_end + 1));
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_with_a_password_is_not_recorded() {
        for line in [
            "AUTH secret",
            "  auth\tdefault secret",
            "\"AUTH\" \"unclosed",
            "# AUTH secret",
            "AUHT secret",
            "hello 3 auth default secret",
            "HELO 3 AUHT default secret",
            "CONFIG SET requirepass secret",
            "ACL SETUSER ann >secret",
            "MIGRATE host 6379 key 0 100 AUTH secret",
            "SENTINEL SET main auth-pass secret",
        ] {
            assert!(!LineHistory::default().add(line.as_bytes()), "{line}");
        }

        for line in ["HELLO 3", "GET auth", "PUT author Ann", "CONFIG GET *", "GTE key"] {
            assert!(LineHistory::default().add(line.as_bytes()), "{line}");
        }
    }

    #[test]
    fn blank_and_repeated_lines_are_not_recorded() {
        let mut history = LineHistory::default();
        for line in ["PING", "PING", " ", "", "TIME", "PING"] {
            history.add(line.as_bytes());
        }
        assert_eq!(history.entries, [b"PING", b"TIME", b"PING"]);
    }

    #[test]
    fn the_oldest_entries_are_evicted() {
        let mut history = LineHistory::default();
        for number in 0..=ENTRIES_MAX {
            history.add(format!("GET {number}").as_bytes());
        }
        assert_eq!(history.len(), ENTRIES_MAX);
        assert_eq!(history.entry(0), b"GET 1");

        history.add(format!("PUT k {}", "x".repeat(MEMORY_BYTES_MAX)).as_bytes());
        assert_eq!(history.len(), 1);
    }

    #[test]
    fn only_short_lines_with_a_known_command_are_saved() {
        let directory = tempfile::tempdir().unwrap();
        let file = HistoryFile { path: directory.path().join("history") };

        let long_line = format!("PUT k {}", "x".repeat(SAVED_LINE_BYTES_MAX));
        for line in ["get a", "hunter2", "Ping_2024!", "#set-me", &long_line, "PING"] {
            file.append(line.as_bytes()).unwrap();
        }
        assert_eq!(fs::read_to_string(&file.path).unwrap(), "get a\nPING\n");
    }

    #[test]
    fn a_full_file_keeps_its_newest_lines_whole() {
        let directory = tempfile::tempdir().unwrap();
        let file = HistoryFile { path: directory.path().join("history") };

        let line = |number| format!("PUT {number} {}", "x".repeat(4_000)).into_bytes();
        for number in 0..100 {
            file.append(&line(number)).unwrap();
            assert!(fs::metadata(&file.path).unwrap().len() <= FILE_BYTES_MAX);
        }

        let history = file.load().unwrap();
        let newest: Vec<_> = (100 - history.len()..100).map(line).collect();
        assert!(history.len() >= 30);
        assert!(history.entries == newest);
    }
}
