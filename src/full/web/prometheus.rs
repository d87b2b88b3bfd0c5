//! The metrics of this node, as text for Prometheus, which fetches `/metrics` every few seconds.
//!
//! The number of open connections appears in `INFO`, in `/status.json` and in `/metrics`. All three
//! take it from the same list of [`Statistic`]s, so this file only chooses names and formats.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::RangeInclusive;

use super::json;
use crate::node::statistics::{Statistic, help_text};
use crate::node::{Node, PeerStatus};

/// The prefix of the metrics that Prometheus defines for any process. They keep their standard
/// names, and all others get the prefix `kvstore_`.
pub(super) const PROCESS_PREFIX: &str = "process_";

const LATENCY_HISTOGRAM: &str = "kvstore_command_duration_seconds";

/// The exported latency buckets end at 2ⁿ nanoseconds for each of these n: from about 1 µs to 17 s.
/// The node's own, finer histogram also has a boundary at every power of two, so the counts are
/// exact.
const LATENCY_BOUND_EXPONENTS: RangeInclusive<u32> = 10..=34;

const NANOS_PER_SECOND: f64 = 1e9;

/// Returns the body of `/metrics`, in Prometheus's
/// [text format](https://prometheus.io/docs/instrumenting/exposition_formats/).
///
/// Each number gets a line, such as `kvstore_db_keys{db="db0"} 2` for two keys in database 0.
/// Nothing is counted here: a shard of the store adjusts its own count when a `PUT` adds a key, and
/// [`Node::databases`] sums those counts on each request. `node/report.rs` collects the node's
/// other numbers, and names them.
pub(super) fn prometheus_text(node: &Node, address: SocketAddr) -> String {
    let mut output = String::new();
    write_node_metrics(&mut output, node, address);
    write_latency_histogram(&mut output, node);
    write_peer_metrics(&mut output, node);
    output
}

fn write_node_metrics(output: &mut String, node: &Node, address: SocketAddr) {
    // `db_keys` and `db_keys_expiring` describe only database 0. Export one line per database in
    // their place.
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

/// Returns the node's statistics that have a metric name.
pub(super) fn node_metrics(node: &Node, address: SocketAddr) -> Vec<Statistic> {
    let mut metrics = Vec::new();
    for (_, statistics) in node.statistics(address, |_section| true) {
        metrics.extend(statistics.into_iter().filter(|statistic| !statistic.metric.is_empty()));
    }
    metrics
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
