//! With `--redis-cluster`, Redis Cluster clients spread their keys over the nodes, find a node that
//! joins, and keep writing when one fails. `.ci/run` installs the libraries.

use std::path::PathBuf;
use std::process::{Child, Stdio};

use redis::cluster::ClusterClient;
use redis::{Commands, ProtocolVersion};

use crate::common::{
    Node, RaftCluster, WAIT_TIMEOUT, client_script, clients_folder, external_tests, have,
    have_client, metric, node_js, poll, python, query, require, run, start_in_memory,
    wait_for_peer_state, wait_until_linked, wait_until_lost, with_timeout,
};

/// The options of every node in this file.
const CLUSTER_MODE: &[&str] = &["--redis-cluster"];

/// The longest that a write may take, with all its retries, while a node fails.
const STALL_MS_MAX: u64 = 7_000;

/// The number of writes by which a test judges how evenly a client spreads its keys.
const SAMPLE_SIZE: u64 = 900;

external_tests! {
    redis_py if have_client("python/bin/python") => check_library(&Library::python("redis-py"));
    valkey_glide if have_client("python/bin/python") =>
        check_library(&Library::python("valkey-glide"));
    ioredis if have_client("node_modules/ioredis") => check_library(&Library::node_js("ioredis"));
    node_redis if have_client("node_modules/redis") =>
        check_library(&Library::node_js("node-redis"));
}

#[test]
#[ignore = "drives a program that a base system lacks"]
fn redis_py_leaves_a_node_whose_disk_is_full() {
    require!(have_client("python/bin/python"));
    let full = Node::small_disk().with(CLUSTER_MODE).start();
    let second = Node::memory().with(CLUSTER_MODE).peer(full.port).start();
    let third = Node::memory().with(CLUSTER_MODE).peer(full.port).start();
    wait_for_peer_state(&full, second.port, "live");
    wait_for_peer_state(&full, third.port, "live");

    let writer = Library::python("redis-py").start_writer(second.port, &["3"]);
    full.wait_for_log("read-only");

    wait_for_commands(&[&second, &third], SAMPLE_SIZE);
    writer.stop_and_assert_no_stall();
}

/// The crate's synchronous client keeps retrying a dead address. So after a node dies, the test
/// creates a new client from another node.
#[test]
#[ignore = "starts four clusters"]
fn the_redis_crate() {
    for version in [ProtocolVersion::RESP2, ProtocolVersion::RESP3] {
        // In eventual mode, the nodes share the keys.
        let [first, mut second, third] = start_in_memory(CLUSTER_MODE);
        let counter = CommandCounter::start(&[&first, &second, &third]);
        write_with_redis_crate(&second, version);
        assert_evenly_spread(&counter.wait_for_total(SAMPLE_SIZE));

        second.kill();
        wait_until_lost(&first, second.port);
        write_with_redis_crate(&first, version);

        // In Raft mode, the client can start from any node, before and after a failover.
        let mut cluster = RaftCluster::start(3, CLUSTER_MODE);
        let leader = cluster.leader();
        write_with_redis_crate(&cluster[cluster.follower()], version);

        cluster[leader].kill();
        write_with_redis_crate(&cluster[cluster.leader()], version);
    }
}

#[test]
#[ignore = "drives a program that a base system lacks"]
fn the_redis_tools_work_with_a_cluster() {
    const REQUESTS: u64 = 9_000;

    require!(have("redis-cli", "redis-tools"));
    let nodes = start_in_memory::<3>(CLUSTER_MODE);
    let raft = RaftCluster::start(3, CLUSTER_MODE);

    // `redis-cli -c` writes through any node.
    for node in nodes.iter().chain(&raft.nodes) {
        for version in ["-2", "-3"] {
            let args = ["-c", version, "-p", &node.port.to_string(), "set", "name", "Dylan"];
            let output = run(with_timeout("redis-cli").args(args), "");
            assert_eq!(output.stdout, "OK\n");
        }
    }

    // `redis-benchmark --cluster` uses all nodes.
    let counter = CommandCounter::start(&nodes.each_ref());
    let mut benchmark = with_timeout("redis-benchmark");
    benchmark.args(["--cluster", "-p", &nodes[0].port.to_string()]);
    benchmark.args(["-t", "set", "-n", &REQUESTS.to_string()]);
    run(&mut benchmark, "").success();

    // Each node gets equally many connections, but its share of the requests also depends on the
    // scheduler, so a tenth is enough.
    let counts = counter.wait_for_total(REQUESTS);
    assert!(counts.iter().all(|count| *count >= REQUESTS / 10), "{counts:?}");
}

/// Checks a library with both replication modes and both versions of RESP.
fn check_library(library: &Library) {
    check_failed_writes_are_not_repeated(library);
    for resp_version in ["2", "3"] {
        check_joins_and_crashes_in_eventual_mode(library, resp_version);
        check_leader_crash_in_raft_mode(library, resp_version);
    }
}

/// A disk that keeps filling up leaves writes whose outcome the client cannot know. If the library
/// sent those again, a counter would end up higher than the number of increments.
fn check_failed_writes_are_not_repeated(library: &Library) {
    let node = Node::small_disk().with(CLUSTER_MODE).start();

    // With `once`, the script increments one key, whose long name soon fills the disk.
    let writer = library.start_writer(node.port, &["3", "once"]);
    wait_for_commands(&[&node], 500);
    let report = writer.stop();

    let read_counter = format!("GET {}", "x".repeat(1_000));
    let counter: u64 = poll("the node serves reads", || query(&node, &read_counter).parse().ok());
    assert!(report.failures > 0, "the disk was never full: {report:?}");
    let acknowledged = report.writes - report.failures;
    assert!((acknowledged..=report.writes).contains(&counter), "{counter} after {report:?}");
}

/// The library writes to three nodes, while a fourth joins and the one that it was given is killed.
fn check_joins_and_crashes_in_eventual_mode(library: &Library, resp_version: &str) {
    let [first, mut second, third] = start_in_memory(CLUSTER_MODE);
    let writer = library.start_writer(second.port, &[resp_version]);

    // Let the client start up before sampling its writes.
    wait_for_commands(&[&first, &second, &third], 100);
    assert_evenly_spread(&wait_for_commands(&[&first, &second, &third], SAMPLE_SIZE));

    let fourth = Node::memory().with(CLUSTER_MODE).peer(first.port).start();
    wait_until_linked([&first, &third, &fourth]);
    second.kill();

    // The client asks for the slots again, now or at its next interval, and finds the new node.
    wait_for_commands(&[&fourth], 100);
    writer.stop_and_assert_no_stall();
}

/// The library is given a follower. It must find the leader, and then the leader's successor.
fn check_leader_crash_in_raft_mode(library: &Library, resp_version: &str) {
    let mut cluster = RaftCluster::start(3, CLUSTER_MODE);
    let leader = cluster.leader();
    let writer = library.start_writer(cluster[cluster.follower()].port, &[resp_version]);
    wait_for_commands(&[&cluster[leader]], 300);

    cluster[leader].kill();

    wait_for_commands(&[&cluster[cluster.leader()]], 100);
    writer.stop_and_assert_no_stall();
}

/// Writes [`SAMPLE_SIZE`] keys with a new cluster client, which learns the slots from `node`.
fn write_with_redis_crate(node: &Node, version: ProtocolVersion) {
    let builder = ClusterClient::builder([format!("redis://{}", node.address())]);
    // The default timeout is one second, which may be too short on a busy machine.
    let builder = builder.use_protocol(version).connection_timeout(WAIT_TIMEOUT);
    let client = builder.build().expect("create a client");
    let mut connection = client.get_connection().expect("connect to the cluster");

    for number in 0..SAMPLE_SIZE {
        let _: () = connection.set(format!("key{number}"), "value").expect("store the value");
    }
}

/// Asserts that each node has executed at least a quarter of the commands.
#[track_caller]
fn assert_evenly_spread(counts: &[u64]) {
    let total: u64 = counts.iter().sum();
    assert!(counts.iter().all(|count| 4 * count >= total), "{counts:?}");
}

/// Waits until these nodes together have executed `total` more commands. Returns each one's count.
fn wait_for_commands(nodes: &[&Node], total: u64) -> Vec<u64> {
    CommandCounter::start(nodes).wait_for_total(total)
}

/// Counts the commands that some nodes execute from now on.
struct CommandCounter<'a> {
    /// Each node, and how many commands it had executed at the start.
    baselines: Vec<(&'a Node, u64)>,
}

impl<'a> CommandCounter<'a> {
    fn start(nodes: &[&'a Node]) -> CommandCounter<'a> {
        let baselines = nodes.iter().map(|&node| (node, count_commands(node))).collect();
        CommandCounter { baselines }
    }

    /// Waits until the nodes together have executed `total` commands. Returns each one's count.
    fn wait_for_total(self, total: u64) -> Vec<u64> {
        poll("the nodes execute commands", || {
            let mut counts = Vec::new();
            for (node, baseline) in &self.baselines {
                counts.push(count_commands(node) - baseline);
            }
            if counts.iter().sum::<u64>() >= total { Some(counts) } else { None }
        })
    }
}

/// Returns how many commands `node` has executed since it started.
fn count_commands(node: &Node) -> u64 {
    metric(node, "commands_processed_total") as u64
}

/// A cluster client library, and the script in `tests/common/clients` that writes through it.
struct Library {
    name: &'static str,
    interpreter: PathBuf,
    script: &'static str,
}

impl Library {
    fn python(name: &'static str) -> Library {
        Library { name, interpreter: python(), script: "cluster.py" }
    }

    fn node_js(name: &'static str) -> Library {
        Library { name, interpreter: node_js(), script: "cluster.mjs" }
    }

    /// Starts the script with the node at `port`. `args` is the version of RESP, and optionally
    /// `once`, which keeps the script from retrying a failed write.
    fn start_writer(&self, port: u16, args: &[&str]) -> Writer {
        let mut command = with_timeout(&self.interpreter);
        command.arg(client_script(self.script)).args([self.name, &port.to_string()]).args(args);
        // Node.js looks for its packages from here.
        command.current_dir(clients_folder());
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        Writer(command.spawn().expect("run the script"))
    }
}

/// A running script that makes one write after another until its input is closed.
struct Writer(Child);

/// What a [`Writer`] prints when it stops.
#[derive(Debug)]
struct WriterReport {
    longest_write_ms: u64,
    failures: u64,
    writes: u64,
}

impl Writer {
    /// Closes the script's input, and waits for its report.
    fn stop(self) -> WriterReport {
        let output = self.0.wait_with_output().expect("wait for the script");
        assert!(output.status.success(), "{output:?}");

        let text = String::from_utf8(output.stdout).expect("the report is UTF-8");
        let numbers: Vec<u64> =
            text.split_whitespace().map(|field| field.parse().expect("a number")).collect();
        assert_eq!(numbers.len(), 3, "{text}");
        WriterReport { longest_write_ms: numbers[0], failures: numbers[1], writes: numbers[2] }
    }

    /// Stops the script, and asserts that no write took longer than [`STALL_MS_MAX`].
    #[track_caller]
    fn stop_and_assert_no_stall(self) {
        let report = self.stop();
        assert!(report.longest_write_ms <= STALL_MS_MAX, "{report:?}");
    }
}
