//! Fetches the databases and values to export, from this store or from Redis.
//!
//! A value and its expiry time must be read atomically. Otherwise, a client could overwrite the key
//! between the two reads, and the backup would have the old value with the new expiry time. This
//! store has the command `MGETPXAT` for that purpose. For Redis, see `redis_reader`.

use std::slice;

use super::redis_reader::read_from_redis;
use crate::base::error::{Error, Result};
use crate::client::{Client, Response};
use crate::command::UNKNOWN_COMMAND;
use crate::tools::common::server_info::info;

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
