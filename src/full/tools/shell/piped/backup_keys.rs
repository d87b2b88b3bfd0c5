//! Reads the keys of a backup without a server, for `kvstore inspect`.
//!
//! An operator compares two backups to find the keys that were deleted in between. If the listing
//! of a truncated backup succeeded, its missing keys would look deleted too. So a backup goes
//! through the same [`InputReader`] as in a restore, and fails for the same faults.
//!
//! Unlike a restore, this refuses commands around a backup, because only a server could tell what
//! they do to the keys.

use std::io::BufRead;

use super::fault_error;
use super::input::{InputError, InputItem, InputReader};
use crate::base::error::{Error, Result};
use crate::base::limits::escape_text;
use crate::client::session::OwnedRequest;
use crate::command::parse_unsigned;
use crate::startup::listing::ListedKey;
use crate::tools::shell::is_blank_or_comment;

/// Receives the keys of a backup.
type KeyCallback<'c> = dyn FnMut(ListedKey) -> Result<()> + 'c;

/// Passes each verified key to `on_key`. Fails unless `input` consists of complete backups.
pub(in crate::tools) fn read_backup_keys(
    input: impl BufRead,
    on_key: &mut KeyCallback,
) -> Result<()> {
    let mut reader = InputReader::new(input);
    let mut database = 0;
    let mut has_backup = false;

    while let Some(item) = reader.read_item().map_err(describe_input_error)? {
        match item {
            // A backup of only database 0 has no `SELECT`.
            InputItem::BackupStart => database = 0,
            InputItem::BackupData(requests) => {
                for request in &requests {
                    read_request(request, &mut database, on_key)?;
                }
            }
            InputItem::BackupEnd => has_backup = true,
            InputItem::Line(line) if is_blank_or_comment(&line) => {}
            InputItem::Line(_) | InputItem::Request(_) => {
                // The file may be a node's log, so do not advise editing it.
                return Err(Error::Fatal(format!(
                    "line {} is not part of a backup. If kvstore export has written this file, \
                     inspect a copy without that line. To list a log, name its directory",
                    reader.line_number()
                )));
            }
        }
    }

    if !has_backup {
        return Err(Error::Fatal("it has no backup, as when an export never started".into()));
    }
    Ok(())
}

/// Passes the key of a `SET` to `on_key`, or changes `database` for a `SELECT`.
fn read_request(
    request: &OwnedRequest,
    database: &mut u32,
    on_key: &mut KeyCallback,
) -> Result<()> {
    let args: Vec<&[u8]> = request.iter().map(Vec::as_slice).collect();

    // Format 1 has no checksums, so a damaged request can get this far.
    let damage_error = || {
        let request = escape_text(args.join(&b' '));
        Error::Fatal(format!("the backup is damaged: no export writes the request '{request}'"))
    };

    match args[..] {
        [b"SELECT", number] => {
            *database = parse_unsigned(number).ok_or_else(damage_error)?;
            Ok(())
        }
        [b"SET", key, value] => {
            on_key(ListedKey { database: *database, key, value: Some(value), expiry_ms: None })
        }
        [b"SET", key, value, b"PXAT", time] => {
            let expiry_ms = Some(parse_expiry(time).ok_or_else(damage_error)?);
            on_key(ListedKey { database: *database, key, value: Some(value), expiry_ms })
        }
        _ => Err(damage_error()),
    }
}

/// Parses the time after `PXAT`. A server accepts only a positive 64-bit signed integer there.
fn parse_expiry(time: &[u8]) -> Option<u64> {
    let expiry_ms: u64 = parse_unsigned(time)?;
    let is_in_range = expiry_ms > 0 && i64::try_from(expiry_ms).is_ok();
    is_in_range.then_some(expiry_ms)
}

fn describe_input_error(error: InputError) -> Error {
    match error {
        InputError::Backup(fault) => fault_error("the backup", &fault, "Keys may be missing"),
        InputError::Other(error) => error,
    }
}
