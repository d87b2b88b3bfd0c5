//! Fetches the databases, keys and values to export, from this store or from Redis.
//!
//! A value and its expiry time must be read atomically. Otherwise, a client could overwrite the key
//! between the two reads, and the backup would have the old value with the new expiry time. This
//! store has the command `MGETPXAT` for that purpose. For Redis, see `redis_reader`.

use std::slice;

use super::redis_reader::read_from_redis;
use crate::base::error::{Error, Result};
use crate::client::scan::parse_page;
use crate::client::{Client, Response};
use crate::command::UNKNOWN_COMMAND;
use crate::tools::common::server_info::info;

/// How many keys to ask for in the first `SCAN`, and in later ones if the keys are long.
pub(crate) const PAGE_KEYS_MIN: usize = 100;

/// How many keys to ask for in a `SCAN` if they are short.
pub(super) const PAGE_KEYS_MAX: usize = 1_000;

/// Between those limits, the keys of a page should add up to this size. A page is in memory several
/// times over, and Redis may close a connection whose reply exceeds a limit.
const PAGE_BYTES: usize = 48 * 1024;

/// The cursor with which a `SCAN` begins, and which the server returns when the scan is complete.
pub(crate) const INITIAL_CURSOR: &[u8] = b"0";

/// What `MGETPXAT` and `PTTL` return for a key that never expires.
pub(super) const NO_EXPIRY: i64 = -1;

/// What `MGETPXAT` and `PTTL` return for a key that does not exist.
pub(super) const NO_SUCH_KEY: i64 = -2;

/// Returns the databases that have keys.
pub(super) fn list_databases(client: &mut Client) -> Result<Vec<u32>> {
    let keyspace = info(client, "keyspace")?;

    let mut databases = Vec::new();
    for line in keyspace.lines().filter(|line| line.starts_with("db")) {
        databases.push(database_number(line).ok_or_else(|| unexpected_reply_error("INFO"))?);
    }

    // Only a section that is there can show that the server is empty.
    let has_section = keyspace.lines().any(|line| line.eq_ignore_ascii_case("# Keyspace"));
    if databases.is_empty() && !has_section {
        let message = "unexpected reply to INFO: the section Keyspace is missing, so the \
                       databases are unknown; try again, or export each with --database";
        return Err(Error::Corrupt(message.into()));
    }
    Ok(databases)
}

/// Parses the number from a line of `INFO keyspace`, such as `db3:keys=10,expires=0`.
fn database_number(line: &str) -> Option<u32> {
    let (name, _statistics) = line.split_once(':')?;
    name.strip_prefix("db")?.parse().ok()
}

/// The reply to one `SCAN`.
pub(crate) struct ScannedKeys {
    pub(crate) next_cursor: Vec<u8>,
    pub(crate) keys: Vec<Vec<u8>>,
}

impl ScannedKeys {
    /// Returns how many keys to ask for next, given that asking for `count` has brought this page.
    pub(crate) fn choose_next_count(&self, count: usize) -> usize {
        let bytes: usize = self.keys.iter().map(Vec::len).sum();
        let fitting_count = count * PAGE_BYTES / bytes.max(1);
        fitting_count.clamp(PAGE_KEYS_MIN, PAGE_KEYS_MAX)
    }
}

/// Lists about `count` keys of the selected database, starting at `cursor`. With a glob `pattern`,
/// leaves out the keys that do not match it.
pub(crate) fn scan_keys(
    client: &mut Client,
    cursor: &[u8],
    count: usize,
    pattern: Option<&[u8]>,
) -> Result<ScannedKeys> {
    let count = count.to_string();
    let mut request: Vec<&[u8]> = vec![b"SCAN", cursor, b"COUNT", count.as_bytes()];
    if let Some(pattern) = pattern {
        request.extend([b"MATCH", pattern]);
    }
    let reply = client.request_checked(&request)?;

    let (next_cursor, keys) = parse_page(&reply).ok_or_else(|| unexpected_reply_error("SCAN"))?;
    Ok(ScannedKeys { next_cursor, keys })
}

/// The result of reading one key.
pub(super) enum FetchedValue {
    Found {
        value: Vec<u8>,
        /// In milliseconds since the Unix epoch; `None` if the key never expires.
        expires_at_ms: Option<i64>,
    },
    /// The key was deleted or has expired since `SCAN` listed it.
    Absent,
    /// The server replied with an error, for example because the key is a Redis list.
    Refused { reason: String },
}

/// Reads values together with their expiry times from one server, in the way that it supports.
#[derive(Default)]
pub(super) struct ValueReader {
    /// Set once the server has rejected `MGETPXAT` as an unknown command.
    is_redis: bool,
}

impl ValueReader {
    /// Reads `keys`, and returns one result for each of them, in the same order.
    pub(super) fn read(
        &mut self,
        client: &mut Client,
        keys: &[Vec<u8>],
    ) -> Result<Vec<FetchedValue>> {
        if keys.is_empty() {
            return Ok(Vec::new());
        }
        if self.is_redis {
            return read_from_redis(client, keys);
        }

        let mut args: Vec<&[u8]> = vec![b"MGETPXAT"];
        args.extend(keys.iter().map(Vec::as_slice));

        match client.request(&args)? {
            Response::Array(parts) if parts.len() == 2 * keys.len() => parse_mgetpxat(parts),
            Response::Error(_, reason) if reason.starts_with(UNKNOWN_COMMAND) => {
                self.is_redis = true;
                read_from_redis(client, keys)
            }
            Response::Error(_, reason) if keys.len() == 1 => {
                Ok(vec![FetchedValue::Refused { reason }])
            }
            Response::Error(..) => {
                // Either the values are too large for one reply, or one of the keys cannot be read.
                // Read the keys one by one, so that only the unreadable ones are left out.
                let mut values = Vec::new();
                for key in keys {
                    values.extend(self.read(client, slice::from_ref(key))?);
                }
                Ok(values)
            }
            _ => Err(unexpected_reply_error("MGETPXAT")),
        }
    }
}

/// Parses the reply to `MGETPXAT`, which has a value and then an expiry time for each key.
fn parse_mgetpxat(parts: Vec<Response>) -> Result<Vec<FetchedValue>> {
    let mut values = Vec::new();

    let mut parts = parts.into_iter();
    while let (Some(value), Some(expiry)) = (parts.next(), parts.next()) {
        values.push(match (value, expiry) {
            (Response::Null, Response::Integer(NO_SUCH_KEY)) => FetchedValue::Absent,
            (Response::Bulk(value), Response::Integer(NO_EXPIRY)) => {
                FetchedValue::Found { value, expires_at_ms: None }
            }
            (Response::Bulk(value), Response::Integer(expiry_ms @ 0..)) => {
                FetchedValue::Found { value, expires_at_ms: Some(expiry_ms) }
            }
            _ => return Err(unexpected_reply_error("MGETPXAT")),
        });
    }
    Ok(values)
}

pub(super) fn unexpected_reply_error(command: &str) -> Error {
    Error::Corrupt(format!("unexpected reply to {command}; is this a kvstore or Redis server?"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_grows_only_as_far_as_its_keys_are_short_or_few() {
        for (key_count, key_bytes, next_count) in
            [(100, 20, 1_000), (100, 128, 384), (100, 30_000, 100), (5, 128, 1_000), (0, 0, 1_000)]
        {
            let keys = vec![vec![b'k'; key_bytes]; key_count];
            let page = ScannedKeys { next_cursor: b"7".to_vec(), keys };

            assert_eq!(page.choose_next_count(100), next_count, "{key_count} × {key_bytes} bytes");
        }
    }
}
