//! Reads and waits for what a node reports about itself in `PEERS`, `INFO`, `/readyz` and
//! `/metrics`.

use super::{Server, assert_has, http, peer_row, query, readiness, wait_for_text, wait_until};

/// Waits until `PEERS` says this of any peer.
#[track_caller]
pub fn wait_for_peers(server: &Server, part: &str) -> String {
    wait_for_text(part, || query(server, "PEERS"))
}

#[track_caller]
pub fn wait_until_lost(server: &Server, port: u16) {
    let is_live = || peer_row(server, port).is_some_and(|row| row.contains("state=live"));
    wait_until("the peer is lost", || !is_live());
}

/// Waits until `/readyz` refuses with this reason.
#[track_caller]
pub fn wait_until_not_ready(server: &Server, reason: &str) -> String {
    let answer = wait_for_text(reason, || readiness(server));
    assert_has(&answer, "503 ");
    answer
}

#[track_caller]
pub fn wait_for_field(server: &Server, name: &str, value: &str) {
    wait_for_text(&format!("\n{name}:{value}\r"), || query(server, "INFO replication"));
}

/// A series of `/metrics`, without `kvstore_`.
pub fn metric(server: &Server, series: &str) -> f64 {
    let (metrics, start) = (http::get(server, "/metrics").text(), format!("kvstore_{series} "));
    let value = metrics.lines().find_map(|line| line.strip_prefix(&start)?.parse().ok());
    value.unwrap_or_else(|| panic!("no {series} in {metrics}"))
}

/// How many keys a node itself holds. It says so also while it serves no client.
pub fn own_keys(server: &Server) -> usize {
    metric(server, "db_keys{db=\"db0\"}") as usize
}
