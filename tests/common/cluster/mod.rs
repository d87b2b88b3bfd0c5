//! Queries the nodes of a cluster, and waits for replication to take effect.
//!
//! These functions open a new connection on every call, so they keep working after a test has
//! restarted a node. [`Node`] starts the nodes.

use kvstore::client::{Client, Response};

use crate::common::{
    Server, http, split_args, split_byte_args, wait_for_matching_text, wait_for_text, wait_until,
};

mod node;
pub use node::*;

/// How [`format_reply`] shows a missing value.
pub const NIL: &str = "(nil)";

/// The number of requests that [`put_all`] sends before it reads their replies.
const PIPELINE_LEN: usize = 1_000;

/// Connects the library's client to `server`.
pub fn client(server: &Server) -> Client {
    Client::connect(&server.address()).expect("connect to the server")
}

/// Formats a reply as plain text: `OK`, `7`, [`NIL`] or `ERR reason`. An array becomes one line
/// per element.
pub fn format_reply(response: Response) -> String {
    match response {
        Response::Simple(text) => text,
        Response::Integer(number) => number.to_string(),
        Response::Null => NIL.into(),
        Response::Error(code, message) => format!("{code} {message}"),
        Response::Array(items) => items.into_iter().map(|item| format_reply(item) + "\n").collect(),
        Response::Bulk(bytes) => String::from_utf8(bytes).expect("the reply is UTF-8"),
    }
}

/// Sends a command such as `SET name 'two words'`, and returns the reply as plain text.
pub fn query(server: &Server, command: &str) -> String {
    let response = client(server).request(&split_byte_args(command)).expect("get a reply");
    format_reply(response)
}

/// Sends a command, and asserts that the reply is `OK`.
#[track_caller]
pub fn assert_ok(server: &Server, command: &str) {
    assert_eq!(query(server, command), "OK", "{command:.80}");
}

/// Returns the value of `key` on `server`.
pub fn get(server: &Server, key: &str) -> Option<String> {
    let value = client(server).get(key).expect("get a reply")?;
    Some(String::from_utf8(value).expect("the value is UTF-8"))
}

/// Stores many values with pipelined `PUT`s. Each item of `pairs` has the form `key value`.
pub fn put_all(server: &Server, pairs: impl Iterator<Item = String>) {
    let mut connection = server.connect();
    let mut requests = pairs.map(|pair| format!("PUT {pair}\n"));
    loop {
        let batch: Vec<String> = requests.by_ref().take(PIPELINE_LEN).collect();
        if batch.is_empty() {
            return;
        }
        connection.assert_reply(batch.concat(), "OK\n".repeat(batch.len()));
    }
}

/// Returns a field of `INFO replication`. This works even while the node refuses data commands.
pub fn replication_field(server: &Server, name: &str) -> String {
    server.connect().info(&format!("replication {name}"))
}

/// Returns a numeric field of `INFO replication`.
pub fn replication_number(server: &Server, name: &str) -> u64 {
    replication_field(server, name).parse().expect("the field is a number")
}

/// Returns the row of `PEERS` that describes the peer at `port`, if there is one.
pub fn peer_row(server: &Server, port: u16) -> Option<String> {
    let address_suffix = format!(":{port} ");
    let peers = query(server, "PEERS");
    peers.lines().find(|row| row.contains(&address_suffix)).map(str::to_string)
}

/// Returns the status code and the body of `/readyz`, such as `200 ready`.
pub fn readiness(server: &Server) -> String {
    http::get(server, "/readyz").summary().trim_end().into()
}

/// Repeats `command` until [`query`] returns exactly `expected`.
#[track_caller]
pub fn wait_for_reply(server: &Server, command: &str, expected: impl ToString) {
    let expected = expected.to_string();
    wait_for_matching_text(&expected, || query(server, command), |reply| reply == expected);
}

/// Waits until `key` has this value on `server`. `None` waits until the key is missing.
#[track_caller]
pub fn wait_for_value(server: &Server, key: &str, value: Option<&str>) {
    let description = format!("{key} becomes {value:?} on {}", server.port);

    // A node that is still catching up refuses to read a missing key.
    wait_until(&description, || {
        client(server).get(key).is_ok_and(|found| found.as_deref() == value.map(str::as_bytes))
    });
}

/// Sends `PUT key value` or `SET key value …` to `from`, and waits until `to` has the value.
#[track_caller]
pub fn replicate(from: &Server, command: &str, to: &Server) {
    assert_ok(from, command);

    let args = split_args(command);
    let key = args[1];
    let value = args[2];
    wait_for_value(to, key, Some(value));
}

/// Waits until `PEERS` shows the peer at `port` in a state such as `live`.
#[track_caller]
pub fn wait_for_peer_state(server: &Server, port: u16, state: &str) {
    wait_for_peer_row(server, port, &format!(" state={state}"));
}

/// Waits until the row of `PEERS` for the peer at `port` contains `part`, and returns the row.
#[track_caller]
pub fn wait_for_peer_row(server: &Server, port: u16, part: &str) -> String {
    wait_for_text(part, || peer_row(server, port).unwrap_or_default())
}

/// Waits until `/readyz` succeeds.
#[track_caller]
pub fn wait_until_ready(server: &Server) {
    wait_for_text("200 ready", || readiness(server));
}
