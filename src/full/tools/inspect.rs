//! `kvstore inspect`: prints the records of a data directory, or the keys of a backup.
//!
//! An operator has deleted the wrong keys, and searches the log for the first of those deletes with
//! `grep` and `awk`. But keys and values can hold any bytes. A line feed in a value could forge a
//! record, and an escape sequence could control the terminal.
//!
//! So keys and values are quoted as at the prompt, and can be pasted into a command. A pipe gets
//! the same escapes as a terminal, because `grep` passes its input on to one.
//!
//! ```text
//! 0000000001.raftlog 987 7@2 - SET db0 lock ann expires=2027-01-01T08:39:14.370Z     a directory
//! db2 "first\x20name" "Mary Ann"                                                     a backup
//! ```
//!
//! # Invariants
//!
//! - Up to and including the key, no field has a space in it, so `cut` and `awk` find the key.
//! - A listing that may lack a record fails, or warns if a starting node would drop it too.
//!
//! This is public only because the `kvstore` program is a separate crate. It is not for others.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, ErrorKind, Write};
use std::path::Path;

use super::shell::{quote_for_terminal, read_backup_keys};
use super::stdio;
use crate::base::dates::format_unix_ms;
use crate::base::error::{Error, Result};
use crate::base::passwords::redact_address;
use crate::startup::listing::{Detail, Line, ListedKey, ListedVersion, list_directory};

/// What the field with an expiry time begins with.
const EXPIRY_LABEL: &str = "expires=";

/// Lists the data directory or the backup at `path` on standard output. Changes no file.
pub fn run(path: &Path) -> Result<()> {
    let mut output = BufWriter::new(stdio::stdout());
    let listed = list(path, &mut output);

    // The lines in front of a fault are worth having too.
    let flushed = output.flush().map_err(output_error);

    match listed.and(flushed) {
        Ok(()) => Ok(()),
        // The reader has seen enough, as `head` does. The program ends quietly after this error.
        Err(Error::Io(cause)) if cause.kind() == ErrorKind::BrokenPipe => Err(cause.into()),
        Err(Error::Io(cause)) if path.is_dir() && cause.kind() != ErrorKind::PermissionDenied => {
            Err(Error::Fatal(format!(
                "cannot list all of {}: {cause}; see 'Torn and damaged files' in the manual, on \
                 the page 'Recovery'",
                path.display()
            )))
        }
        Err(error) => Err(Error::Fatal(format!("cannot list all of {}: {error}", describe(path)))),
    }
}

/// Returns `path` for a message. The user may have passed a server's URL, with a password in it.
fn describe(path: &Path) -> String {
    let text = path.display().to_string();
    if text.contains("://") { redact_address(&text) } else { text }
}

fn list(path: &Path, output: &mut impl Write) -> Result<()> {
    if path.is_dir() {
        return list_directory(path, &mut |line| write_line(output, &line).map_err(output_error));
    }

    let backup = BufReader::new(File::open(path)?);
    read_backup_keys(backup, &mut |key| {
        writeln!(output, "{}", format_key(&key)).map_err(output_error)
    })
}

fn write_line(output: &mut impl Write, line: &Line) -> io::Result<()> {
    let Line { location, version, kind, detail } = line;
    let version = format_version(*version);
    write!(output, "{} {} {version} {kind}", location.file, location.offset)?;

    match detail {
        Detail::Nothing => writeln!(output),
        Detail::Text(text) => writeln!(output, " {text}"),
        Detail::Key(key) => writeln!(output, " {}", format_key(key)),
    }
}

/// Formats the third and the fourth column of a line.
fn format_version(version: ListedVersion) -> String {
    match version {
        ListedVersion::None => "- -".into(),
        // After a `+`, `date` would read the counter as a time zone. The fixed widths make `sort`
        // put the versions in order.
        ListedVersion::Eventual { wall_ms, counter, run_id } => {
            format!("{}/{counter:05} {run_id:016x}", format_unix_ms(wall_ms))
        }
        ListedVersion::Entry(id) => format!("{}@{} -", id.index, id.term),
        ListedVersion::ReplacedEntry(id) => format!("{}@{} replaced", id.index, id.term),
    }
}

/// Formats a key as `dbN KEY [VALUE] [expires=TIME]`.
fn format_key(listed: &ListedKey) -> String {
    // A key with a space is in quotes, so the prompt understands this escape.
    let key = quote_for_terminal(listed.key).replace(' ', r"\x20");
    let mut text = format!("db{} {key}", listed.database);

    if let Some(value) = listed.value {
        let mut value = quote_for_terminal(value);

        // Without quotes, such a value would pass for an expiry time.
        if value.starts_with(EXPIRY_LABEL) {
            value = format!("\"{value}\"");
        }
        text.push(' ');
        text.push_str(&value);
    }

    if let Some(expiry_ms) = listed.expiry_ms {
        text += &format!(" {EXPIRY_LABEL}{}", format_unix_ms(expiry_ms));
    }
    text
}

/// Marks an error as one of the output, so that the user does not blame the files.
fn output_error(cause: io::Error) -> Error {
    if cause.kind() == ErrorKind::BrokenPipe {
        return cause.into();
    }
    Error::Fatal(format!("cannot write to standard output: {cause}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::EntryId;

    #[test]
    fn an_entry_is_shown_as_index_at_term_and_then_whether_it_was_replaced() {
        let id = EntryId { index: 8, term: 2 };

        assert_eq!(format_version(ListedVersion::Entry(id)), "8@2 -");
        assert_eq!(format_version(ListedVersion::ReplacedEntry(id)), "8@2 replaced");
    }
}
