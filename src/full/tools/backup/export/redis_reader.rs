//! Reads values and their expiry times from Redis, which has no single command for both.
//!
//! A client could overwrite a key between the two reads, and the backup would have the old value
//! with the new expiry time. So each key is read in a transaction of its own. But if Redis 7.0 is
//! full and cannot evict, it refuses to queue even a read. The keys are then read without one.

use super::unexpected_reply_error;
use crate::base::error::Result;
use crate::client::{Client, Response, with_hint};
use crate::tools::common::server_info::time_ms;

/// What `PTTL` returns for a key that never expires.
const NO_EXPIRY: i64 = -1;

/// What `PTTL` returns for a key that does not exist.
const NO_SUCH_KEY: i64 = -2;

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

/// Reads `keys`, and returns one result for each of them, in the same order.
pub(super) fn read_values(client: &mut Client, keys: &[Vec<u8>]) -> Result<Vec<FetchedValue>> {
    if keys.is_empty() {
        return Ok(Vec::new());
    }

    match read_in_transactions(client, keys)? {
        Some(values) => Ok(values),
        None => read_without_transactions(client, keys),
    }
}

/// Reads `keys` in a pipeline of one transaction per key. Returns `None` if the server has refused
/// one of the transactions.
fn read_in_transactions(
    client: &mut Client,
    keys: &[Vec<u8>],
) -> Result<Option<Vec<FetchedValue>>> {
    const REQUESTS_PER_KEY: usize = 5;

    let mut requests: Vec<Vec<&[u8]>> = Vec::new();
    for key in keys {
        requests.push(vec![b"MULTI"]);
        requests.push(vec![b"TIME"]);
        requests.push(vec![b"GET", key]);
        requests.push(vec![b"PTTL", key]);
        requests.push(vec![b"EXEC"]);
    }
    let replies = client.pipeline(&requests)?;

    // Only the reply to each `EXEC` has results. The others are `OK` and `QUEUED`.
    let mut values = Vec::new();
    for reply in replies.into_iter().skip(REQUESTS_PER_KEY - 1).step_by(REQUESTS_PER_KEY) {
        let Response::Array(results) = reply else { return Ok(None) };
        let Ok([time, value, ttl]) = <[Response; 3]>::try_from(results) else {
            return Err(unexpected_reply_error("EXEC"));
        };
        values.push(parse_value(&time, value, ttl)?);
    }
    Ok(Some(values))
}

/// Reads each key's value, then its expiry time, and then its value again. If the value has not
/// changed in between, the expiry time is taken to belong to it.
fn read_without_transactions(client: &mut Client, keys: &[Vec<u8>]) -> Result<Vec<FetchedValue>> {
    const REQUESTS_PER_KEY: usize = 4;

    let mut requests: Vec<Vec<&[u8]>> = Vec::new();
    for key in keys {
        requests.push(vec![b"GET", key]);
        requests.push(vec![b"TIME"]);
        requests.push(vec![b"PTTL", key]);
        requests.push(vec![b"GET", key]);
    }
    let replies = client.pipeline(&requests)?;

    let mut values = Vec::new();
    let (replies_by_key, _) = replies.as_chunks::<REQUESTS_PER_KEY>();
    for [before, time, ttl, after] in replies_by_key {
        let is_deleted = *after == Response::Null;
        if after == before || is_deleted {
            values.push(parse_value(time, after.clone(), ttl.clone())?);
        } else {
            let reason = "the value changed while it was being read; try again".to_string();
            values.push(FetchedValue::Refused { reason });
        }
    }
    Ok(values)
}

/// Combines the replies to `TIME`, `GET` and `PTTL` for one key.
fn parse_value(time: &Response, value: Response, ttl: Response) -> Result<FetchedValue> {
    let value = match value {
        Response::Bulk(value) => value,
        Response::Null => return Ok(FetchedValue::Absent),
        Response::Error(code, message) => {
            return Ok(FetchedValue::Refused { reason: with_hint(&code, &message) });
        }
        _ => return Err(unexpected_reply_error("GET")),
    };

    let ttl_ms = match ttl {
        Response::Integer(ttl_ms @ 0..) => ttl_ms,
        Response::Integer(NO_EXPIRY) => {
            return Ok(FetchedValue::Found { value, expires_at_ms: None });
        }
        // Before Redis 6.0.15 and 6.2.5, a key can expire in the middle of a transaction.
        Response::Integer(NO_SUCH_KEY) => return Ok(FetchedValue::Absent),
        Response::Error(code, message) => {
            return Ok(FetchedValue::Refused { reason: with_hint(&code, &message) });
        }
        _ => return Err(unexpected_reply_error("PTTL")),
    };

    // `PTTL` is relative, so add the server's time. This machine's clock may differ.
    if let Response::Error(code, message) = time {
        let reason =
            format!("their expiry times need the command TIME: {}", with_hint(code, message));
        return Ok(FetchedValue::Refused { reason });
    }
    let expires_at_ms = time_ms(time)?.saturating_add(ttl_ms);
    Ok(FetchedValue::Found { value, expires_at_ms: Some(expires_at_ms) })
}
