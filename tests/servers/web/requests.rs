//! Requests that the tests of several files send. Those for a value all use the key `k`.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::common::http::{self, Response};
use crate::common::{RawConnection, Server};

/// The header for the user `default` with the password `secret`.
pub const CREDENTIALS: &str = "Authorization: Basic ZGVmYXVsdDpzZWNyZXQ=";

/// The start of a write, without the headers that describe its body.
pub const PUT_HEAD: &str = "PUT /keys/k HTTP/1.1\r\nHost: localhost\r\n";

/// The ETag of a key without a value.
pub const NO_VALUE_ETAG: &str = "\"0\"";

/// Returns the `ETag` header, which the response must have.
#[track_caller]
pub fn etag_of(response: &Response) -> String {
    let Some(etag) = response.header("ETag") else { panic!("no ETag in {response:?}") };
    etag.to_string()
}

/// Reads the key, and returns its current ETag.
#[track_caller]
pub fn fetch_etag(server: &Server) -> String {
    etag_of(&http::get(server, "/keys/k"))
}

/// Writes the key, with these conditional headers.
pub fn put(server: &Server, conditions: &[&str], value: &str) -> Response {
    http::request_once(server, "PUT", "/keys/k", conditions, value.as_bytes())
}

/// Sends a read that waits until the key's ETag differs from `etag`. Does not read the response.
pub fn start_long_poll(connection: &mut RawConnection, etag: &str, seconds: u64) {
    let headers = format!("If-None-Match: {etag}\r\nPrefer: respond-async, wait={seconds}");
    connection.send(format!("GET /keys/k HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n\r\n"));
}

/// Like [`start_long_poll`], but also waits for the response.
pub fn long_poll(connection: &mut RawConnection, etag: &str, seconds: u64) -> Response {
    start_long_poll(connection, etag, seconds);
    http::read_response(connection, "GET")
}

/// Reads `/status.json` on an open connection, which leaves the number of connections unchanged.
pub fn read_status(connection: &mut RawConnection) -> Value {
    http::request(connection, "GET /status.json").json()
}

/// Returns the metrics that count the requests of clients, by their names in `/status.json`.
pub fn read_client_counters(connection: &mut RawConnection) -> BTreeMap<&'static str, u64> {
    let status = read_status(connection);
    let names = ["commands_processed_total", "keyspace_hits_total", "keyspace_misses_total"];
    names.map(|name| (name, status[name].as_u64().expect("the counter is a number"))).into()
}
