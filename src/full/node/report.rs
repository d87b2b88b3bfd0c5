//! What a node reports about itself: all statistics, grouped into the sections of `INFO`.
//!
//! `INFO`, `/metrics` and the web page collect them anew for each request. No lock is held between
//! two values, so the numbers are not from a single instant.
//!
//! To add a statistic, add a row to its section here. If it is a metric, describe it in
//! `src/book/manual/metrics.md` too; a test checks that. [`super::statistics`] explains the
//! constructors.

use std::cell::LazyCell;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::time::{SystemTime, UNIX_EPOCH};

use super::statistics::{Statistic, counter, info_and_metric, info_only, metric_only, with_names};
use super::{Node, PeerStatus};
use crate::base::clock::cluster_time_ms;
use crate::base::key_prefix::NAMES;
use crate::base::metrics::{read, resident_bytes};
use crate::base::platform::{open_files, open_files_max};
use crate::config::REDIS_VERSION;
use crate::durability::write_ahead_log::LogStats;
use crate::store::Size;

const SECS_PER_DAY: u64 = 24 * 60 * 60;

impl Node {
    /// Returns the name and the statistics of each section for which `is_wanted` returns true, in
    /// the order of `INFO`. `address` is where the server listens.
    ///
    /// The last section has an empty name, and holds metrics that `INFO` does not show.
    pub fn statistics(
        &self,
        address: SocketAddr,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Vec<(&'static str, Vec<Statistic>)> {
        // Some sections visit every shard, peer or open file, so each is built only on demand.
        let size = LazyCell::new(|| self.size());
        let builders: [(&str, &dyn Fn() -> Vec<Statistic>); 10] = [
            ("Server", &|| server_section(self, address)),
            ("Clients", &|| clients_section(self)),
            ("Memory", &|| memory_section(self, &size)),
            ("Persistence", &|| persistence_section(self)),
            ("Stats", &|| stats_section(self)),
            ("Latencystats", &|| latency_section(self)),
            ("Replication", &|| replication_section(self, &size)),
            ("Cluster", &|| cluster_section(self)),
            ("Keyspace", &|| keyspace_section(self, &size)),
            ("", &|| process_section(self)),
        ];

        let mut sections = Vec::new();
        for (name, build) in builders {
            if is_wanted(name) {
                sections.push((name, build()));
            }
        }
        sections
    }
}

fn server_section(node: &Node, address: SocketAddr) -> Vec<Statistic> {
    let uptime_secs = node.started.elapsed().as_secs();

    vec![
        info_only("redis_version", REDIS_VERSION),
        info_only("redis_mode", node.configuration.redis_mode()),
        info_only("kvstore_version", env!("CARGO_PKG_VERSION")),
        info_only("process_id", std::process::id()),
        info_only("node_id", format!("{:016x}", node.node_id)),
        info_only("run_id", format!("{:016x}", node.run_id)),
        info_only("tcp_port", address.port()),
        info_and_metric("uptime_in_seconds", uptime_secs),
        info_only("uptime_in_days", uptime_secs / SECS_PER_DAY),
    ]
}

fn clients_section(node: &Node) -> Vec<Statistic> {
    vec![
        info_and_metric("connected_clients", read(&node.metrics.connections_open)),
        info_and_metric("clients_without_password", node.client_limits.unauthenticated.used()),
        with_names("maxclients", "max_clients", node.configuration.connections_max),
        info_and_metric("blocked_clients", node.status().waiting),
    ]
}

fn memory_section(node: &Node, size: &Size) -> Vec<Statistic> {
    vec![
        with_names("used_memory", "memory_used_bytes", size.bytes),
        info_only("used_memory_human", format_bytes(size.bytes)),
        with_names("used_memory_rss", "process_resident_memory_bytes", resident_bytes()),
        with_names("maxmemory", "memory_max_bytes", node.configuration.memory_bytes_max),
        info_only("maxmemory_policy", "noeviction"),
        with_names("reply_memory", "reply_memory_bytes", node.client_limits.replies.used()),
        info_only("reply_memory_max", node.configuration.reply_memory_bytes),
        with_names("export_memory", "export_memory_bytes", node.store.undo_bytes()),
    ]
}

/// Redis calls its log the append-only file (`aof`), and a compaction a rewrite.
fn persistence_section(node: &Node) -> Vec<Statistic> {
    let log = node.log();
    let no_stats = LogStats::default();
    let stats = log.map_or(&no_stats, |log| &log.stats);

    let read_only_reason = log.and_then(|log| log.read_only_reason());
    let is_read_only = read_only_reason.is_some();
    let is_compacting = stats.is_compacting.load(Ordering::Relaxed);
    let has_compaction_failed = stats.last_compaction_failed.load(Ordering::Relaxed);
    let has_unsynced_bytes = log.is_some_and(|log| !log.is_synced(log.end()));

    vec![
        // Always 0, because a node refuses `INFO` while it is recovering its data.
        info_only("loading", 0),
        info_only("data_dir", node.configuration.data_dir_display()),
        info_and_metric("aof_enabled", u8::from(node.is_durable())),
        info_only("aof_rewrite_in_progress", u8::from(is_compacting)),
        info_only("aof_last_bgrewrite_status", format_status(has_compaction_failed)),
        with_names("aof_rewrites", "log_compactions_total", read(&stats.compactions)),
        info_only("aof_last_write_status", format_status(is_read_only)),
        metric_only("aof_last_write_status", u8::from(!is_read_only)),
        with_names("aof_current_size", "aof_current_size_bytes", read(&stats.bytes)),
        info_only("aof_base_size", read(&stats.snapshot_bytes)),
        info_only("fsync_policy", node.configuration.fsync.name()),
        with_names("log_frames_written", "log_frames_total", read(&stats.frames)),
        counter("log_fsyncs", read(&stats.fsyncs)),
        info_only("log_unsynced", u8::from(has_unsynced_bytes)),
        info_only("read_only", u8::from(is_read_only)),
        info_only("read_only_reason", read_only_reason.unwrap_or_default()),
        info_only("recovered_records", stats.recovered_records),
        info_only("recovery_ms", stats.recovery_ms),
    ]
}

fn stats_section(node: &Node) -> Vec<Statistic> {
    let metrics = &node.metrics;
    let connections = read(&metrics.connections_accepted);
    let commands = read(&metrics.commands);
    let input_bytes = read(&metrics.input_bytes);
    let output_bytes = read(&metrics.output_bytes);

    let limits = &node.client_limits;
    let evicted_for_auth = read(&limits.unauthenticated.closed);
    let evicted_for_memory = read(&limits.replies.closed);

    vec![
        with_names("total_connections_received", "connections_received_total", connections),
        with_names("total_commands_processed", "commands_processed_total", commands),
        with_names("total_net_input_bytes", "net_input_bytes_total", input_bytes),
        with_names("total_net_output_bytes", "net_output_bytes_total", output_bytes),
        counter("rejected_connections", read(&metrics.connections_rejected)),
        counter("keyspace_hits", read(&metrics.hits)),
        counter("keyspace_misses", read(&metrics.misses)),
        counter("expired_keys", read(&metrics.expired)),
        counter("accept_errors", read(&metrics.accept_errors)),
        counter("protocol_errors", read(&metrics.protocol_errors)),
        counter(
            "wrong_passwords",
            read(&limits.password_rate.failed) + read(&limits.proof_rate.failed),
        ),
        counter(
            "passwords_delayed",
            read(&limits.password_rate.delayed) + read(&limits.proof_rate.delayed),
        ),
        with_names("closed_without_password", "strangers_closed_total", evicted_for_auth),
        with_names("closed_for_reply_memory", "reply_memory_closed_total", evicted_for_memory),
    ]
}

fn latency_section(node: &Node) -> Vec<Statistic> {
    // The histogram counts nanoseconds, and Redis reports microseconds.
    let [p50, p99, p999] =
        [0.5, 0.99, 0.999].map(|share| node.metrics.latency.quantile(share) as f64 / 1_000.0);

    let percentiles = format!("p50={p50:.3},p99={p99:.3},p99.9={p999:.3}");
    vec![info_only("latency_percentiles_usec_all", percentiles)]
}

fn replication_section(node: &Node, size: &Size) -> Vec<Statistic> {
    let status = node.status();
    let peers = &status.peers;
    let live_count = peers.iter().filter(|peer| peer.is_live()).count();
    let sent_bytes: u64 = peers.iter().map(|peer| peer.sent_bytes).sum();
    let received_bytes: u64 = peers.iter().map(|peer| peer.received_bytes).sum();
    let refused_count = read(&node.replicator.peer_handler().table().inbound.refused.count);

    // A peer that connects stops being absent, and starts a catch-up. Ask in that order, so
    // that an export notices at least one of the two.
    let mode_statistics = node.replicator.statistics(peers, size);

    let mut statistics = vec![
        info_only("role", status.role),
        info_and_metric("connected_slaves", live_count),
        info_only("node_id", format!("{:016x}", node.node_id)),
        info_only("cluster", &node.configuration.replication.cluster),
        info_only("advertised_address", &status.advertised),
        info_only("peers", peers.len()),
        info_only("not_ready", node.replication_problems(peers).join("; ")),
        info_only("sent_bytes", sent_bytes),
        info_only("received_bytes", received_bytes),
        counter("peers_refused", refused_count),
    ];
    statistics.extend(mode_statistics);
    statistics
}

fn cluster_section(node: &Node) -> Vec<Statistic> {
    vec![info_only("cluster_enabled", u8::from(node.configuration.redis_cluster))]
}

fn keyspace_section(node: &Node, total_size: &Size) -> Vec<Statistic> {
    let sizes = node.store.databases(total_size);

    // These two metrics describe only database 0.
    let default_database = sizes.get(&0).copied().unwrap_or_default();
    let mut statistics = vec![
        metric_only("db_keys", default_database.keys),
        metric_only("db_keys_expiring", default_database.expiring),
    ];

    for (database, size) in sizes {
        let ttl_ms = size.average_ttl_ms(cluster_time_ms());
        let summary = format!("keys={},expires={},avg_ttl={ttl_ms}", size.keys, size.expiring);
        statistics.push(info_only(NAMES[usize::from(database)], summary));
    }
    statistics
}

fn process_section(node: &Node) -> Vec<Statistic> {
    let is_ready = node.reasons_not_ready(&node.peers()).is_empty();
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let started_at = now.saturating_sub(node.started.elapsed());

    vec![
        metric_only("ready", u8::from(is_ready)),
        metric_only("process_start_time_seconds", started_at.as_secs()),
        metric_only("process_open_fds", open_files().unwrap_or(0)),
        metric_only("process_max_fds", open_files_max().unwrap_or(0)),
    ]
}

impl PeerStatus {
    /// Returns the statistics of a peer, in the order in which `PEERS` shows them. A field that
    /// does not apply has an empty value.
    pub fn statistics(&self) -> Vec<Statistic> {
        let id = self.id.map_or("unknown".into(), |id| format!("{id:016x}"));
        let last_sync_ms = self.last_sync_ms.map_or("never".into(), |ms| ms.to_string());

        let raft = self.raft.as_ref();
        let is_behind = raft.is_some_and(|member| member.is_behind);
        let match_index = match raft {
            Some(member) => member.matched.map_or("unknown".into(), |index| index.to_string()),
            None => String::new(),
        };

        // What a node in eventual mode refuses for as long as it has a peer.
        let needs_raft = if raft.is_none() { "counters,locks,watch" } else { "" };

        vec![
            info_only("address", &self.address),
            info_only("id", id),
            info_only("role", raft.map_or("", |member| member.role)),
            info_only("matched", match_index),
            info_only("behind", format_flag(is_behind)),
            info_only("state", &self.state),
            metric_only("replication_up", u8::from(self.is_live())),
            with_names("queued_keys", "replication_queue_keys", self.queued_keys),
            info_only("lag_ms", self.lag_ms),
            metric_only("replication_lag_seconds", self.lag_ms as f64 / 1_000.0),
            info_only("last_sync_ms", last_sync_ms),
            with_names("sent_bytes", "replication_sent_bytes_total", self.sent_bytes),
            with_names("received_bytes", "replication_received_bytes_total", self.received_bytes),
            info_only("clock_ahead_ms", self.clock_ahead_ms),
            metric_only("clock_skew_seconds", self.clock_ahead_ms as f64 / 1_000.0),
            info_only("version", self.version.as_deref().unwrap_or_default()),
            info_only("needs_raft", needs_raft),
            info_only("holds_tombstones", format_flag(self.holds_tombstones)),
            // This field must come last, because its value contains spaces.
            info_only("error", self.error.as_deref().unwrap_or_default()),
        ]
    }
}

/// Formats a flag of `PEERS`, which has no value unless it is set.
fn format_flag(is_set: bool) -> &'static str {
    if is_set { "1" } else { "" }
}

/// Formats the outcome of a background task as Redis does.
fn format_status(has_failed: bool) -> &'static str {
    if has_failed { "err" } else { "ok" }
}

/// Formats a size as Redis does, such as `512B` or `1.50M`.
fn format_bytes(bytes: u64) -> String {
    if bytes < 1024 {
        return format!("{bytes}B");
    }

    let mut amount = bytes as f64 / 1024.0;
    for unit in ["K", "M", "G"] {
        if amount < 1024.0 {
            return format!("{amount:.2}{unit}");
        }
        amount /= 1024.0;
    }
    format!("{amount:.2}T")
}
