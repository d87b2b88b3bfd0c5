//! The REST API for keys: `/keys/<key>`, `/keys` and `/records/<key>`.
//!
//! ```text
//! curl -X PUT -d blue 'localhost:9000/keys/colour?ttl=60'   204, ETag: "TAG"
//! curl localhost:9000/keys/colour                           200 blue, ETag: "TAG", Ttl: 60
//! ```
//!
//! The *tag* in `ETag` names one version of the value. Writes can be conditional on it: see the
//! module `etag`. A read that sends the current tag in `If-None-Match`, together with
//! `Prefer: wait=60`, is a *long poll*: it gets the next value as soon as there is one, or status
//! 304 after 60 seconds.

use super::etag::{
    EntityTag, NewerTag, check_preconditions, explain_failed_write, reject_malformed_if_none_match,
};
use super::proxy::RESPONSE_BYTES_MAX;
use super::{http_error, json, method_not_allowed_error, reject_query, text_response, url};
use crate::base::clock::cluster_time_ms;
use crate::base::error::{Code, Outcome, Refusal, Result};
use crate::base::glob::prefix_pattern;
use crate::base::key_prefix::stored_key;
use crate::base::numbers::{parse_lenient_integer, saturating_usize};
use crate::command::operation::{Action, Expiry, Operation, ResultKind};
use crate::command::parse_unsigned;
use crate::config::KEY_BYTES_MAX;
use crate::node::scan::ScanOptions;
use crate::node::{ConnectionState, Node, Record, Version};
use crate::protocol::http::{AwaitedChange, HttpRequest, HttpResponse, content_type};
use crate::protocol::percent::percent_decode;

/// A version that no key ever has. A client gets it as the tag of a value that someone else has
/// already overwritten, so that its next conditional write fails, as it would with the real tag.
const UNMATCHABLE_VERSION: Version = Version { time: 0, origin: 1 };

/// The number of bytes at the start of a value that `/records/<key>` includes.
const RECORD_VALUE_BYTES_MAX: usize = 4_096;

/// The number of keys in a page of `/keys` if the request has no `count`.
const LIST_COUNT_DEFAULT: usize = 100;

/// The number of keys to which a larger `count` is reduced.
const LIST_COUNT_MAX: usize = 1_000;

/// The combined length of keys at which a page ends.
const LIST_BYTES_MAX: usize = 384 * 1024;

/// The most bytes that one byte of a key takes in a page: `\u0001` in `keys`, and `%01` in `paths`.
const LISTED_BYTES_PER_KEY_BYTE: usize = 9;

// A page must pass through the proxy, even if its last key has the maximum length.
const _: () = assert!(
    (LIST_BYTES_MAX + KEY_BYTES_MAX) * LISTED_BYTES_PER_KEY_BYTE < RESPONSE_BYTES_MAX as usize
);

/// The number of scanned keys, matching or not, at which a page ends. A scan continues even if its
/// client has disconnected, and this limits it to about 0.1 s.
const KEYS_SCANNED_MAX: usize = 100_000;

/// Handles `/keys/<key>`. The key is the rest of the path, so it may contain slashes.
pub(super) fn handle_key(
    request: &HttpRequest,
    encoded_key: &[u8],
    node: &Node,
    state: &mut ConnectionState,
) -> Result<HttpResponse> {
    let key = decode_key(encoded_key)?;
    state.commands += 1;

    let operation = match request.method {
        b"GET" | b"HEAD" => {
            reject_other_database(request.query())?;
            return handle_get(request, &key, node, state);
        }
        b"PUT" => {
            let expiry = parse_expiry(request)?;
            Operation::set(&key, request.body.unwrap_or_default(), expiry)
        }
        b"DELETE" => {
            reject_query(request)?;

            // The response does not say whether there was a value. That makes this a blind write,
            // which a node accepts even while it is catching up.
            let action = Action::Delete { only: None, answer: ResultKind::OkOrNull };
            Operation { key: &key, action }
        }
        _ => {
            let message = "use GET, HEAD, PUT or DELETE on a key";
            return Err(method_not_allowed_error("GET, HEAD, PUT, DELETE", message));
        }
    };
    handle_write(request, &operation, node, state)
}

/// Handles a `PUT` or a `DELETE`, and responds with the key's new tag.
fn handle_write(
    request: &HttpRequest,
    operation: &Operation,
    node: &Node,
    state: &mut ConnectionState,
) -> Result<HttpResponse> {
    let key = operation.key;

    if request.has_conditions() {
        reject_malformed_if_none_match(request)?;

        // Check the conditions against the current version, and write only if the key still has
        // that version. If another write got in between, check again: the conditions may still
        // hold, as with `If-Match: *`.
        loop {
            let tag = read_key(key, node, state, |_| false)?.tag;
            if check_preconditions(request, tag, NewerTag::Differs).is_some() {
                let reason = explain_failed_write(request);
                let cause = format!("precondition failed: {reason}");
                let refusal = Refusal::with_outcome(Code::Http("412"), cause, Outcome::NotStored);
                return Ok(HttpResponse { headers: tag.header(), ..HttpResponse::from(&refusal) });
            }
            if node.execute_if_version(tag.version, operation, state)? {
                break;
            }
        }
    } else {
        node.execute(operation, state)?;
    }

    // A write does not return the version that it has created, so read the key back. The key may
    // already hold another client's value. With that value's tag, our client could overwrite an
    // update that it has never seen.
    let new_version = node.commit_and_get(key, state, |record| match record {
        Some(record) if record.value == request.body => record.version,
        _ => UNMATCHABLE_VERSION,
    })?;

    let new_tag = match request.method {
        b"DELETE" => EntityTag::default(),
        _ => EntityTag::new(new_version, request.body.unwrap_or_default(), node.cluster_id()),
    };
    Ok(HttpResponse::empty("204", new_tag.header()))
}

/// Handles a `GET` or a `HEAD`.
///
/// This never blocks for a long poll. It sets `next_change` in the response instead. The connection
/// then waits for that change or for the timeout, and executes the same request again.
fn handle_get(
    request: &HttpRequest,
    key: &[u8],
    node: &Node,
    state: &mut ConnectionState,
) -> Result<HttpResponse> {
    // Subscribe before reading the key. In the other order, a write between the two would be
    // missed, and the client would wait although the key has changed.
    let may_wait = !request.wait.is_zero() && !request.long_poll_expired;
    let latch = if may_wait { Some(node.subscribe(key)) } else { None };

    // A client that has read the key on another node may have a newer version than this node, so a
    // long poll waits for that version to arrive. But it may never come: its node may be lost, or a
    // restore may have undone it. So a request that does not wait gets what this node has.
    let may_be_lagging =
        may_wait && !node.peers().is_empty() && matches!(node.allows_blocking(), Ok(true));
    let newer_tag = if may_be_lagging { NewerTag::Matches } else { NewerTag::Differs };

    let check = |tag| check_preconditions(request, tag, newer_tag);
    let found = read_key(key, node, state, |tag| request.method == b"GET" && check(tag).is_none())?;
    let expiry_ms = found.expiry_ms;
    let mut response = match check(found.tag) {
        Some(status) => HttpResponse::empty(status, found.tag.header()),
        None => value_response(found),
    };

    let is_unchanged = response.status == "304";
    if is_unchanged
        && let Some(latch) = latch
        && node.allows_blocking()?
    {
        response.next_change = Some(AwaitedChange { latch, expiry_ms });
    }
    Ok(response)
}

/// What [`read_key`] has found. The default stands for a key without a value.
#[derive(Default)]
struct FoundKey {
    tag: EntityTag,
    /// `None` if the caller has not asked for the value.
    value: Option<Vec<u8>>,
    value_len: usize,
    expiry_ms: Option<u64>,
}

/// Reads a key's tag, and its value if `wants_value` says so for that tag.
fn read_key(
    key: &[u8],
    node: &Node,
    state: &mut ConnectionState,
    wants_value: impl FnOnce(EntityTag) -> bool,
) -> Result<FoundKey> {
    let cluster_id = node.cluster_id();

    let found = node.get_record(key, state, |record| {
        let Record { version, value, expiry_ms, .. } = record?;
        let value = value?;
        let tag = EntityTag::new(version, value, cluster_id);
        let copy = wants_value(tag).then(|| value.to_vec());
        Some(FoundKey { tag, value: copy, value_len: value.len(), expiry_ms })
    })?;
    Ok(found.unwrap_or_default())
}

/// Returns the response that carries a key's value, or status 404 if it has none.
fn value_response(FoundKey { tag, value, value_len, expiry_ms }: FoundKey) -> HttpResponse {
    let mut headers = tag.header();
    if tag.version.is_none() {
        return HttpResponse { headers, ..text_response("404", "no such key\n") };
    }

    if let Some(expiry_ms) = expiry_ms {
        let ttl_seconds = expiry_ms.saturating_sub(cluster_time_ms()).div_ceil(1_000);
        headers += &format!("Ttl: {ttl_seconds}\r\n");
    }

    let omitted_body_len = value.is_none().then_some(value_len);
    let response = HttpResponse::with_body("200", content_type::BYTES, value.unwrap_or_default());
    HttpResponse { headers, omitted_body_len, ..response }
}

/// Decodes the key at the end of a path, and returns it as the store has it in database 0.
fn decode_key(encoded_key: &[u8]) -> Result<Vec<u8>> {
    match percent_decode(encoded_key) {
        None => Err(http_error("400", "the key is not percent-encoded")),
        Some(key) if key.is_empty() => Err(http_error("400", "key is empty")),
        Some(key) => Ok(stored_key(0, &key)),
    }
}

/// Fails if the query of a read asks for a database other than 0, which HTTP cannot reach.
pub(super) fn reject_other_database(query: &[u8]) -> Result<()> {
    for parameter in url::query_parameters(query) {
        let (name, value) = url::split_parameter(parameter);
        let names_database = matches!(name.to_ascii_lowercase().as_slice(), b"db" | b"database");
        if names_database && value != b"0" {
            let message = "HTTP reaches only database 0; read another one with a Redis client, or \
                           with kvstore client --database N";
            return Err(http_error("400", message));
        }
    }
    Ok(())
}

/// Parses the query of a `PUT`. If there is a `?`, a single parameter must follow.
fn parse_expiry(request: &HttpRequest) -> Result<Expiry> {
    if !request.target.contains(&b'?') {
        return Ok(Expiry::Never);
    }

    let parameters: Vec<&[u8]> = url::query_parameters(request.query()).collect();
    if let [parameter] = parameters[..]
        && let Some(expiry) = parse_expiry_parameter(parameter)
    {
        return Ok(expiry);
    }

    let message = "a PUT accepts only ?ttl=SECONDS or ?end_ms=UNIX_MILLISECONDS, with a positive \
                   integer, so nothing was changed. Write a ? in a key as %3F";
    Err(http_error("400", message))
}

/// A client that edits a value passes the `end_ms` of its record. With the remaining `ttl`, each
/// edit would postpone the expiry a little.
fn parse_expiry_parameter(parameter: &[u8]) -> Option<Expiry> {
    match url::split_parameter(parameter) {
        (b"ttl", seconds) => {
            let ttl_ms = parse_lenient_integer(seconds)?.checked_mul(1_000)?;
            (ttl_ms > 0).then_some(Expiry::After(ttl_ms))
        }
        (b"end_ms", digits) => {
            let end_ms: u64 = parse_unsigned(digits)?;
            (end_ms > 0).then(|| Expiry::from_stored(Some(end_ms)))
        }
        _ => None,
    }
}

/// Handles `/records/<key>`, with which people compare the replicas of a key. Returns this node's
/// record as JSON, even if it is a tombstone or has expired, and `null` if there is no record.
pub(super) fn handle_record(
    encoded_key: &[u8],
    node: &Node,
    state: &mut ConnectionState,
) -> Result<String> {
    let key = decode_key(encoded_key)?;
    Ok(node.inspect_record(&key, state, |record| record_json(record, RECORD_VALUE_BYTES_MAX)))
}

/// Encodes a record with at most `value_bytes_max` bytes of its value, or `null` if there is none.
pub(super) fn record_json(record: Option<Record>, value_bytes_max: usize) -> String {
    let Some(record) = record else { return json::NULL.into() };

    let value_hex = record.value.map(|value| value_prefix_json(value, value_bytes_max));
    json::object([
        ("time", json::hex_number(record.version.time)),
        ("origin", json::hex_number(record.version.origin)),
        ("end_ms", json::or_null(record.expiry_ms.map(|expiry_ms| expiry_ms.to_string()))),
        ("value_bytes", json::or_null(record.value.map(|value| value.len().to_string()))),
        ("value_hex", json::or_null(value_hex)),
    ])
}

/// Returns the start of a value as a JSON string of hexadecimal digits.
fn value_prefix_json(value: &[u8], bytes_max: usize) -> String {
    const HEX_DIGITS: &[u8; 16] = b"0123456789abcdef";

    // The key's shard is locked, so avoid `format!`, which would allocate for each byte.
    let mut digits = String::new();
    for &byte in value.iter().take(bytes_max) {
        digits.push(HEX_DIGITS[usize::from(byte / 16)].into());
        digits.push(HEX_DIGITS[usize::from(byte % 16)].into());
    }
    format!("\"{digits}\"")
}

/// Handles `/keys?prefix=&cursor=&count=`, and returns `{"keys":[…],"paths":[…],"cursor":n}`.
///
/// As with `SCAN`, a page may have fewer than `count` keys, or none, and the listing is complete
/// only when the returned cursor is 0. JSON cannot represent a key that is not UTF-8, so `paths`
/// has the exact, percent-encoded path of each key.
pub(super) fn handle_list(
    query: &[u8],
    node: &Node,
    state: &mut ConnectionState,
) -> Result<String> {
    let query = ListQuery::parse(query)?;

    let options = ScanOptions {
        found: query.count.min(LIST_COUNT_MAX),
        bytes: LIST_BYTES_MAX,
        ..ScanOptions::scan(query.cursor, KEYS_SCANNED_MAX, Some(&query.pattern))
    };
    let page = node.list(options, state)?;

    let keys = page.keys.iter().map(json::string);
    let paths = page.keys.iter().map(|key| json::string(url::key_path(key)));
    Ok(json::object([
        ("keys", json::array(keys)),
        ("paths", json::array(paths)),
        ("cursor", page.next.to_string()),
    ]))
}

/// The parameters of `GET /keys`.
struct ListQuery {
    /// A glob pattern that matches the keys with the requested prefix.
    pattern: Vec<u8>,
    cursor: u64,
    count: usize,
}

impl ListQuery {
    fn parse(query: &[u8]) -> Result<Self> {
        let mut parsed = ListQuery { pattern: b"*".to_vec(), cursor: 0, count: LIST_COUNT_DEFAULT };

        for parameter in url::query_parameters(query) {
            let (name, value) = url::decode_parameter(parameter)?;
            match name {
                b"prefix" => parsed.pattern = prefix_pattern(&value),
                b"cursor" => match parse_lenient_integer(&value) {
                    Some(cursor) if cursor >= 0 => parsed.cursor = cursor as u64,
                    _ => return Err(http_error("400", "cursor must be a non-negative integer")),
                },
                b"count" => match parse_lenient_integer(&value) {
                    Some(count) if count >= 1 => parsed.count = saturating_usize(count as u64),
                    _ => return Err(http_error("400", "count must be a positive integer")),
                },
                // `route` has already applied this one.
                b"stale" => {}
                _ => {
                    let message = "unknown query parameter; use prefix, cursor, count or stale";
                    return Err(http_error("400", message));
                }
            }
        }
        Ok(parsed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Configuration;

    #[test]
    fn head_does_not_copy_the_value() {
        const VALUE_BYTES: usize = 100_000;

        let node = &Node::new(Configuration::default());
        node.serving.open();
        let state = &mut ConnectionState::default();
        node.execute(&Operation::put(b"k", &vec![0; VALUE_BYTES]), state).unwrap();

        let head = HttpRequest::without_headers(b"HEAD", b"/keys/k", b"");
        let allocations = allocation_counter::measure(|| {
            assert_eq!(handle_key(&head, b"k", node, state).unwrap().status, "200");
        });

        assert!(allocations.bytes_total < VALUE_BYTES as u64, "{allocations:?}");
    }
}
