//! The state of this node, as JSON for the page and as text for Prometheus.
//!
//! The number of open connections appears in `INFO`, in `/status.json` and in `/metrics`. All three
//! take it from the same list of [`Statistic`]s, so this file only chooses names and formats.
//!
//! Monitoring matters most when something is wrong. No statistic therefore waits for the
//! write-ahead log, not even the number of keys, and these endpoints respond while the disk hangs.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::time::UNIX_EPOCH;

use super::json;
use super::page::demo_port;
use crate::base::events;
use crate::base::metrics::Sample;
use crate::node::statistics::{Statistic, help_text};
use crate::node::{Node, PeerStatus};

/// The prefix of the metrics that Prometheus defines for any process. They keep their standard
/// names, and all others get the prefix `kvstore_`.
const PROCESS_PREFIX: &str = "process_";

const LATENCY_HISTOGRAM: &str = "kvstore_command_duration_seconds";

/// The exported latency buckets end at 2ⁿ nanoseconds for each of these n: from about 1 µs to 17 s.
/// The node's own, finer histogram also has a boundary at every power of two, so the counts are
/// exact.
const LATENCY_BOUND_EXPONENTS: RangeInclusive<u32> = 10..=34;

const NANOS_PER_SECOND: f64 = 1e9;

/// Returns the node's statistics that have a metric name.
fn node_metrics(node: &Node, address: SocketAddr) -> Vec<Statistic> {
    let mut metrics = Vec::new();
    for (_, statistics) in node.statistics(address, |_section| true) {
        metrics.extend(statistics.into_iter().filter(|statistic| !statistic.metric.is_empty()));
    }
    metrics
}

// ---- JSON ----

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
    let cut_peers = status.peers.iter().filter(|peer| node.report().is_link_cut(peer));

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
        ("is_pre_candidate", node.report().is_pre_candidate().to_string()),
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

// ---- Prometheus ----

/// One line of a metric, such as `kvstore_db_keys{db="db0"} 7`.
struct MetricLine {
    /// What follows the metric's name: its labels, and in a histogram first `_bucket` or the like.
    suffix: String,
    value: String,
}

impl MetricLine {
    fn new(suffix: impl Into<String>, value: impl ToString) -> Self {
        MetricLine { suffix: suffix.into(), value: value.to_string() }
    }
}

/// Returns the body of `/metrics`, in Prometheus's
/// [text format](https://prometheus.io/docs/instrumenting/exposition_formats/).
pub(super) fn prometheus_text(node: &Node, address: SocketAddr) -> String {
    let mut output = String::new();
    write_node_metrics(&mut output, node, address);
    write_latency_histogram(&mut output, node);
    write_peer_metrics(&mut output, node);
    output
}

fn write_node_metrics(output: &mut String, node: &Node, address: SocketAddr) {
    // `db_keys` and `db_keys_expiring` are totals. Export one line per database in their place.
    let mut key_counts = Vec::new();
    let mut expiring_counts = Vec::new();
    for (database, [keys, expiring]) in node.databases() {
        let labels = format!("{{db=\"db{database}\"}}");
        key_counts.push(MetricLine::new(&labels, keys));
        expiring_counts.push(MetricLine::new(&labels, expiring));
    }

    for Statistic { metric, value, .. } in node_metrics(node, address) {
        let prefix = if metric.starts_with(PROCESS_PREFIX) { "" } else { "kvstore_" };
        let name = format!("{prefix}{metric}");
        match metric.as_str() {
            "db_keys" => write_metric_family(output, &name, &key_counts),
            "db_keys_expiring" => write_metric_family(output, &name, &expiring_counts),
            _ => write_metric_family(output, &name, &[MetricLine::new("", value)]),
        }
    }
}

/// Writes the latency histogram. In Prometheus, buckets are cumulative: each one counts all
/// commands up to its bound, including those in the smaller buckets.
fn write_latency_histogram(output: &mut String, node: &Node) {
    // Copy the buckets once, so that the counts agree with each other while commands keep running.
    let buckets: Vec<(u64, u64)> = node.metrics.latency.buckets().collect();

    let mut lines = Vec::new();
    for exponent in LATENCY_BOUND_EXPONENTS {
        let bound_ns = 1_u64 << exponent;
        let suffix = format!("_bucket{{le=\"{}\"}}", bound_ns as f64 / NANOS_PER_SECOND);
        lines.push(MetricLine::new(suffix, count_below(&buckets, bound_ns)));
    }

    let total_count = count_below(&buckets, u64::MAX);
    let total_seconds = node.metrics.latency.sum() as f64 / NANOS_PER_SECOND;
    lines.push(MetricLine::new("_bucket{le=\"+Inf\"}", total_count));
    lines.push(MetricLine::new("_sum", total_seconds));
    lines.push(MetricLine::new("_count", total_count));

    write_metric_family(output, LATENCY_HISTOGRAM, &lines);
}

/// Adds up the counts of the buckets whose upper bound is below `limit_ns`.
fn count_below(buckets: &[(u64, u64)], limit_ns: u64) -> u64 {
    let mut total = 0;
    for &(upper_bound_ns, count) in buckets {
        if upper_bound_ns < limit_ns {
            total += count;
        }
    }
    total
}

/// Writes the metrics that have one line per peer, labelled with the peer's address.
fn write_peer_metrics(output: &mut String, node: &Node) {
    let peers = label_peers(node.peers());
    let statistics_by_peer: Vec<Vec<Statistic>> =
        peers.values().map(PeerStatus::statistics).collect();

    // Every peer has the same statistics in the same order. Take their names from a blank peer, so
    // that the metrics are described even if there are no peers.
    for (index, Statistic { metric, .. }) in PeerStatus::default().statistics().iter().enumerate() {
        if metric.is_empty() {
            continue;
        }

        let mut lines = Vec::new();
        for (labels, statistics) in peers.keys().zip(&statistics_by_peer) {
            lines.push(MetricLine::new(labels, &statistics[index].value));
        }
        write_metric_family(output, &format!("kvstore_{metric}"), &lines);
    }
}

/// Gives each peer its own labels, because Prometheus rejects two lines with the same ones.
///
/// A member that has lost its disk shares its address with its replacement. It must not be left
/// out, because it holds back tombstones or counts as a voter until it is removed.
fn label_peers(mut peers: Vec<PeerStatus>) -> BTreeMap<String, PeerStatus> {
    // The plain address goes to the live peer. `false` sorts first.
    peers.sort_by_key(|peer| !peer.is_live());

    let mut by_labels = BTreeMap::new();
    for peer in peers {
        let address = json::string(&peer.address);
        let mut labels = format!("{{peer={address}}}");
        if by_labels.contains_key(&labels) {
            // A seed without an id is no member, so nothing waits for it.
            let Some(id) = peer.id else { continue };
            labels = format!("{{peer={address},id=\"{id:016x}\"}}");
        }
        by_labels.insert(labels, peer);
    }
    by_labels
}

/// Writes a metric's description and type, and then all of its lines. The type follows from the
/// name, because by convention only counters end in `_total`.
fn write_metric_family(output: &mut String, name: &str, lines: &[MetricLine]) {
    let metric_type = if name == LATENCY_HISTOGRAM {
        "histogram"
    } else if name.ends_with("_total") {
        "counter"
    } else {
        "gauge"
    };

    *output += &format!("# HELP {name} {}\n", help_text(name));
    *output += &format!("# TYPE {name} {metric_type}\n");
    for MetricLine { suffix, value } in lines {
        *output += &format!("{name}{suffix} {value}\n");
    }
}
