//! `/previews`: this node's column of the page's table of keys, in one request.
//!
//! The page shows ten keys on three nodes, and refreshes them every second. With `/keys/<key>`,
//! that would take thirty requests, fetch values of any size, and count as traffic from clients. In
//! Raft mode, it would also hide a follower that lags, because a read waits until it has caught up.
//! So the page sends each node one request, and gets the start of that node's own records:
//!
//! ```text
//! GET /previews?key=name&key=nothing&prefix=n
//!
//! {"records":[{"time":…,"value_bytes":5,"value_hex":"44796c616e"},null],
//!  "now_ms":…,"paths":["/keys/name"]}
//! ```
//!
//! The page sends a `prefix` to a node beyond a broken link, which may have keys that no other
//! node knows of.
//!
//! # Invariants
//!
//! - The response does not depend on other nodes. A stale read would not do for that: a Raft leader
//!   confirms even those with a majority, and a node that is catching up refuses to list its keys.
//! - It shows no record that `/records/<key>` would not, and waits for the log in the same way.
//! - Its size does not grow with the values, and a listing stops early in a large store.
//! - It counts neither as a command nor as a hit or a miss.
//!
//! # What is left out
//!
//! The records are read one after the other, so they may show a part of a transaction.

use super::keys::record_json;
use super::proxy::RESPONSE_BYTES_MAX;
use super::{http_error, json, url};
use crate::base::clock::cluster_time_ms;
use crate::base::error::Result;
use crate::base::key_prefix::stored_key;
use crate::node::{ConnectionState, Node};

/// The most keys that a request may name, which is a whole page of the table.
const KEYS_MAX: usize = 100;

/// The number of bytes at the start of a value that a preview includes, which is enough for a cell.
const VALUE_BYTES_MAX: usize = 64;

/// The most keys that the database may have for a listing, whether they match the prefix or not.
const LISTED_KEYS_MAX: usize = 1_000;

/// The limit on the combined length of those keys.
const LISTED_BYTES_MAX: usize = 384 * 1024;

// The response must pass through the proxy. A byte of a key takes up to three bytes in a path, and
// the other half leaves ample room for the records and the punctuation.
const _: () = assert!(3 * LISTED_BYTES_MAX < RESPONSE_BYTES_MAX as usize / 2);

/// Handles `/previews?key=&key=&prefix=`, and returns `{"records":[…],"now_ms":n,"paths":[…]}`.
///
/// The browser's clock may be wrong, so `now_ms` tells it which records have expired. `paths` is
/// `null` without a `prefix`, and if the node has too many keys to list.
pub(super) fn handle_previews(
    query: &[u8],
    node: &Node,
    state: &mut ConnectionState,
) -> Result<String> {
    let query = PreviewQuery::parse(query)?;
    let now_ms = cluster_time_ms();

    let mut records = Vec::new();
    for key in &query.keys {
        let key = stored_key(0, key);
        let record = node.inspect_record(&key, state, |found| record_json(found, VALUE_BYTES_MAX));
        records.push(record);
    }

    let mut paths = None;
    if let Some(prefix) = &query.prefix
        && let Some(mut keys) = node.inspect_keys(LISTED_KEYS_MAX, LISTED_BYTES_MAX, now_ms, state)
    {
        keys.retain(|key| key.starts_with(prefix));
        paths = Some(json::array(keys.iter().map(|key| json::string(url::key_path(key)))));
    }

    Ok(json::object([
        ("records", json::array(records)),
        ("now_ms", now_ms.to_string()),
        ("paths", json::or_null(paths)),
    ]))
}

/// The parameters of `GET /previews`.
struct PreviewQuery {
    /// Unlike in a path, a key may be empty here. A listing includes that key, so it gets a row.
    keys: Vec<Vec<u8>>,
    prefix: Option<Vec<u8>>,
}

impl PreviewQuery {
    fn parse(query: &[u8]) -> Result<Self> {
        let mut parsed = PreviewQuery { keys: Vec::new(), prefix: None };

        for parameter in url::query_parameters(query) {
            let (name, value) = url::decode_parameter(parameter)?;
            match name {
                b"key" => parsed.keys.push(value),
                b"prefix" => parsed.prefix = Some(value),
                // Previews always come from this node's own data.
                b"stale" => {}
                _ => {
                    let message = "unknown query parameter; use key, prefix or stale";
                    return Err(http_error("400", message));
                }
            }
        }

        if parsed.keys.len() > KEYS_MAX {
            let message = format!("too many keys: at most {KEYS_MAX}; send several requests");
            return Err(http_error("400", &message));
        }
        Ok(parsed)
    }
}
