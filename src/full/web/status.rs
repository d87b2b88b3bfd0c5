//! The state of this node, as JSON for the page. It includes each number that
//! [`super::prometheus`] exports.
//!
//! Monitoring matters most when something is wrong. No statistic therefore waits for the
//! write-ahead log, not even the number of keys, and these endpoints respond while the disk hangs.

use std::net::SocketAddr;
use std::time::UNIX_EPOCH;

use super::json;
use super::page::demo_port;
use super::prometheus::{PROCESS_PREFIX, node_metrics};
use crate::base::events;
use crate::base::metrics::Sample;
use crate::node::statistics::Statistic;
use crate::node::{Node, PeerStatus};

/// Returns the body of `/status.json`: every metric, without its prefix, followed by the state that
/// is not a single number.
pub(super) fn status_json(node: &Node, address: SocketAddr) -> String {
    let configuration = &node.configuration;
    let status = node.status();
    let reasons_not_ready = node.reasons_not_ready(&status.peers);

    let advertised =
        if status.advertised.is_empty() { address.to_string() } else { status.advertised };
    let fsync_policy = if node.is_durable() { Some(configuration.fsync.name()) } else { None };
    let raft_role = status.leadership.map(|leadership| leadership.role);
    let is_pre_candidate = node.consensus().is_some_and(|consensus| consensus.is_pre_candidate());
    let cut_peers = status.peers.iter().filter(|peer| node.is_link_cut(peer));

    let state = [
        ("version", json::string(env!("CARGO_PKG_VERSION"))),
        ("run_id", json::hex_number(node.run_id)),
        ("address", json::string(advertised)),
        ("cluster", json::string(&configuration.replication.cluster)),
        ("not_ready", json::array(reasons_not_ready.iter().map(json::string))),
        ("read_only", json::or_null(node.read_only_reason().map(json::string))),
        ("log", json::or_null(fsync_policy.map(json::string))),
        ("node_id", json::hex_number(node.node_id)),
        ("raft_role", json::or_null(raft_role.map(json::string))),
        ("is_pre_candidate", is_pre_candidate.to_string()),
        ("peers", json::array(status.peers.iter().map(peer_json))),
        ("cut_peers", json::array(cut_peers.filter_map(|peer| peer.id).map(json::hex_number))),
        ("demo_port", json::or_null(demo_port().map(|port| port.to_string()))),
        ("fault_injection", configuration.replication.fault_injection.to_string()),
        ("last_event", events::last_number().to_string()),
        ("history", json::array(node.metrics.samples().iter().map(sample_json))),
    ];

    let metrics = node_metrics(node, address);
    let mut members = Vec::new();
    for statistic in &metrics {
        let name = statistic.metric.trim_start_matches(PROCESS_PREFIX);
        members.push((name, statistic.value.clone()));
    }
    members.extend(state);
    json::object(members)
}

/// Encodes one point of the page's charts: commands per second, and then the median and the 99th
/// percentile of their latency in nanoseconds.
fn sample_json(sample: &Sample) -> String {
    match sample.latency {
        Some((p50, p99)) => format!("[{:.1},{p50},{p99}]", sample.rate),
        None => format!("[{:.1},null,null]", sample.rate),
    }
}

/// Encodes the fields that `PEERS` shows for a peer, and whether the peer's id is known (`met`).
pub(super) fn peer_json(peer: &PeerStatus) -> String {
    let mut members = Vec::new();
    for statistic in peer.statistics() {
        if !statistic.field.is_empty() {
            members.push((statistic.field, peer_field_json(&statistic)));
        }
    }
    members.push(("met", peer.id.is_some().to_string()));
    json::object(members)
}

/// Encodes a field of `PEERS`, which is always text, with the JSON type that suits it.
fn peer_field_json(statistic: &Statistic) -> String {
    let value = statistic.value.as_str();
    if matches!(value, "" | "unknown" | "never") {
        return json::NULL.into();
    }

    // An id is hexadecimal, and must stay a string even if it happens to contain no letter.
    let is_number = statistic.field != "id" && value.parse::<i64>().is_ok();
    if is_number { value.into() } else { json::string(value) }
}

/// Returns the body of `/events`: the most recent log lines, oldest first.
pub(super) fn events_json() -> String {
    let mut objects = Vec::new();
    for event in events::recent().iter() {
        let since_epoch = event.at.duration_since(UNIX_EPOCH).unwrap_or_default();
        objects.push(json::object([
            ("number", event.number.to_string()),
            ("time_ms", since_epoch.as_millis().to_string()),
            ("level", json::string(event.level.as_str().to_lowercase())),
            ("module", json::string(&event.module)),
            ("text", json::string(&event.text)),
        ]));
    }
    json::array(objects)
}
