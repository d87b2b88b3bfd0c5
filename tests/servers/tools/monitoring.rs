//! What an operator sees of a node. Prometheus's own tools accept the metrics, a dashboard for
//! Redis gets correct values from `INFO`, and the trace log shows each step of a write.

use std::collections::HashMap;
use std::net::TcpStream;
use std::process::{Command, Stdio};

use crate::common::{
    ChildGuard, Node, RawConnection, Server, assert_like, free_port, have, have_module, have_proc,
    http, poll, python, require, resident_bytes, run, start_in_memory, start_linked, wait_for_text,
};

/// A Python program that parses metrics with Prometheus's client library, and prints the values of
/// each name as JSON.
const PARSE_METRICS: &str = "\
import sys, json
from prometheus_client.parser import text_string_to_metric_families as parse
values = {}
for family in parse(sys.stdin.read()):
    assert family.type in ('counter', 'gauge', 'histogram') and family.documentation, family
    for sample in family.samples: values.setdefault(sample.name, []).append(float(sample.value))
print(json.dumps(values))";

#[test]
fn prometheus_reads_the_metrics() {
    // Any process is larger than this. A size in pages or in kibibytes would be smaller.
    const RESIDENT_BYTES_MIN: f64 = 100_000.0;

    require!(have_module("prometheus_client"));
    let server = Server::start(&[]);
    server.connect().assert_reply("PUT a 1\nGET a\nGET b\n", "OK\n1\nNOT_FOUND\n");
    wait_for_text("commands_processed_total 3\n", || http::get(&server, "/metrics").text());

    let metrics = http::get(&server, "/metrics");
    assert_eq!(metrics.header("Content-Type"), Some("text/plain; version=0.0.4; charset=utf-8"));
    assert!(metrics.text().ends_with('\n'));

    let printed = run(Command::new(python()).args(["-c", PARSE_METRICS]), metrics.text()).success();
    let values: HashMap<String, Vec<f64>> = serde_json::from_str(&printed).unwrap();
    assert_eq!(values["kvstore_keyspace_hits_total"], [1.0]);
    assert_eq!(values["kvstore_db_keys"][0], 1.0);
    assert!(values["process_resident_memory_bytes"][0] > RESIDENT_BYTES_MIN);
    assert_eq!(values["kvstore_command_duration_seconds_count"], [3.0]);

    // Each bucket of a histogram includes those before it.
    let buckets = &values["kvstore_command_duration_seconds_bucket"];
    assert!(buckets.is_sorted(), "{buckets:?}");
    assert_eq!(buckets.last(), Some(&3.0));
}

/// `promtool` is Prometheus's own parser. It also checks the conventions for names, units and help
/// texts.
#[test]
fn promtool_accepts_the_metrics_without_warnings() {
    require!(have("promtool", "prometheus"));

    // Some metrics appear only on a node that has a peer.
    let [_peer, node] = start_in_memory(&[]);
    let metrics = wait_for_text("kvstore_replication_up{", || http::get(&node, "/metrics").text());

    run(Command::new("promtool").args(["check", "metrics"]), metrics).expect(0, "", "");
}

/// `redis_exporter` converts `INFO` into the metrics that Redis dashboards show.
#[test]
fn redis_exporter_reports_correct_values() {
    require!(have("prometheus-redis-exporter", "prometheus-redis-exporter"));
    let node = Node::disk().env("KVSTORE_PASSWORD", "secret").start();
    let mut connection = node.connect();
    connection.check("AUTH secret; SET a 1; SET b 2 -> +OK; +OK; +OK");
    connection.check("GET a; GET a; GET c -> '1'; '1'; nil");

    let metrics = scrape_with_redis_exporter(&node, "secret");

    for (series, expected) in [
        ("redis_up", 1.0),
        ("redis_exporter_last_scrape_error{err=\"\"}", 0.0),
        // The two clients are this test and the exporter.
        ("redis_connected_clients", 2.0),
        ("redis_connections_received_total", 2.0),
        ("redis_rejected_connections_total", 0.0),
        ("redis_config_maxclients", 10_000.0),
        ("redis_db_keys{db=\"db0\"}", 2.0),
        ("redis_keyspace_hits_total", 2.0),
        ("redis_keyspace_misses_total", 1.0),
        ("redis_connected_slaves", 0.0),
        ("redis_aof_enabled", 1.0),
        ("redis_aof_last_write_status", 1.0),
        ("redis_process_id", f64::from(node.pid())),
    ] {
        assert_eq!(find_value(&metrics, series), expected, "{series}");
    }

    // This test has sent six commands, and the exporter sends a few before its `INFO`.
    let commands = find_value(&metrics, "redis_commands_processed_total");
    assert!((6.0..12.0).contains(&commands), "{metrics}");
    assert!(find_value(&metrics, "redis_net_input_bytes_total") > 50.0, "{metrics}");
    assert!(find_value(&metrics, "redis_aof_current_size_bytes") > 50.0, "{metrics}");

    if have_proc("memory use") {
        let reported = find_value(&metrics, "redis_memory_used_rss_bytes");
        let actual = resident_bytes(node.pid()) as f64;
        assert!((0.5..2.0).contains(&(reported / actual)), "{reported} instead of {actual} bytes");
    }
}

#[test]
fn a_trace_follows_one_write_through_two_nodes() {
    let [node, peer] = start_linked([
        Node::disk().with(&["--fsync=always"]).env("RUST_LOG", "kvstore=trace"),
        Node::memory().env("RUST_LOG", "kvstore=trace"),
    ]);

    node.connect().assert_reply("PUT name Dylan\n", "OK\n");

    node.wait_for_log(" acknowledged ");
    peer.wait_for_log("merged 1 record from a peer");
    node.wait_for_log("replied with 3 bytes");
    let log = node.log();

    let stamped = "key \"name\" gets the version ";
    let client_steps = format!(
        "… client-… TRACE …received 15 bytes\n\
         …queuing the key for replication (links: 1)\n\
         …{stamped}\
         …committed up to position 33: on the disk\n\
         …replied with 3 bytes\n…"
    );
    assert_like(find_thread_log(&log, stamped), client_steps);

    let acknowledged = format!("localhost:{} acknowledged 33 bytes", peer.port);
    assert_like(find_thread_log(&log, &acknowledged), format!("… link-… TRACE …{acknowledged}…"));

    // The link runs alongside the client's thread, and may finish before that thread's later steps.
    assert_like(&log, format!("…received 15 bytes…{acknowledged}…"));
}

/// Starts `redis_exporter` for `server`, and returns its response to one request for its metrics.
fn scrape_with_redis_exporter(server: &Server, password: &str) -> String {
    let address = format!("127.0.0.1:{}", free_port());
    let mut command = Command::new("prometheus-redis-exporter");
    command.args(["--redis.addr", &format!("redis://{}", server.address())]);
    command.args(["--web.listen-address", &address]).env("REDIS_PASSWORD", password);
    let mut exporter = ChildGuard(command.stderr(Stdio::null()).spawn().unwrap());

    let stream = poll("the exporter listens", || {
        assert!(exporter.is_running(), "the exporter has exited");
        TcpStream::connect(&address).ok()
    });
    RawConnection { stream }.send_and_read_to_end("GET /metrics HTTP/1.0\r\n\r\n")
}

/// Returns the value of a series in Prometheus's text format.
fn find_value(metrics: &str, series: &str) -> f64 {
    let prefix = format!("{series} ");
    let Some(value) = metrics.lines().find_map(|line| line.strip_prefix(&prefix)) else {
        panic!("no {series} in\n{metrics}");
    };
    value.parse().unwrap()
}

/// Returns all lines of the first thread that has logged `text`.
fn find_thread_log(log: &str, text: &str) -> String {
    let Some(first_match) = log.lines().find(|line| line.contains(text)) else {
        panic!("no {text:?} in\n{log}");
    };

    let mut thread_log = String::new();
    for line in log.lines() {
        if thread_name(line) == thread_name(first_match) {
            thread_log.push_str(line);
            thread_log.push('\n');
        }
    }
    thread_log
}

/// Returns the name of the thread that has written a log line. It follows the time.
fn thread_name(line: &str) -> Option<&str> {
    line.split(' ').nth(1)
}
