//! `kvstore bench` sends the load that it is asked for, and reports what it has measured. It hides
//! no stall, and counts no wrong reply as a success.

use std::process::{Child, Command};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::common::{
    Output, Redis, Server, assert_like, have_redis, kvstore, measure_with_retries, require, run,
    signal, spawn, wait_until,
};

#[test]
fn a_bench_writes_its_keys_and_reports_what_it_measured() {
    // The server also counts commands such as `AUTH`.
    const OTHER_COMMANDS_MAX: f64 = 20.0;
    // The table has two rates, each rounded to a whole number.
    const ROUNDING_ERROR_MAX: f64 = 1.0;
    const KEY_COUNT: f64 = 500.0;

    let server = Server::with_password("secret", &[]);
    let options = "--seconds 1 --keys 500 --connections 3 --pipeline 7 --reads 30";

    let started_at = Instant::now();
    let table = run(bench(&server, options).env("KVSTORE_PASSWORD", "secret"), "").success();
    let seconds_max = started_at.elapsed().as_secs_f64();

    let load = "3 connections, pipeline 7, values of 64 bytes, 500 keys, 30% reads, closed loop";
    assert_like(&table, format!("{load}, 1 x 1 s\n…"));

    let reads = find_row(&table, &server.address(), "GET");
    let writes = find_row(&table, &server.address(), "SET");
    for row in [&reads, &writes] {
        assert!([row.p50_us, row.p99_us, row.p999_us, row.max_us].is_sorted(), "{table}");
    }

    let total = reads.requests_per_second + writes.requests_per_second;
    let read_share = reads.requests_per_second / total;

    // Each pipeline is a random draw, and a busy machine completes only a few. The tolerance is
    // then four standard deviations.
    let pipeline_count = total / 7.0;
    let tolerance = f64::max(0.1, 4.0 * (0.3 * 0.7 / pipeline_count).sqrt());
    assert!((read_share - 0.3).abs() < tolerance, "{read_share} of the requests were reads");

    // The round has taken at least its one second, and at most as long as the whole process.
    let mut connection = server.connect();
    connection.check("AUTH secret; DBSIZE -> +OK; :0");
    let request_count = connection.info_number("total_commands_processed") as f64 - KEY_COUNT;
    let rate_min = (request_count - OTHER_COMMANDS_MAX) / seconds_max - ROUNDING_ERROR_MAX;
    assert!((rate_min..=request_count).contains(&total), "{request_count} requests: {table}");
}

const FIXED_RATE_OPTIONS: &str = "--seconds 4 --keys 10 --connections 2 --rate 100 --reads 100";
const STALL: Duration = Duration::from_millis(600);

/// A stall of 0.6 s in 4 s delays 15 % of the requests. If a request became due only after the
/// reply to the previous one, just two of 400 would show the stall. That mistake is known as
/// *coordinated omission*.
#[test]
fn a_fixed_rate_bench_charges_a_stall_to_every_request_that_it_delayed() {
    const P99_US_MIN: f64 = 400_000.0;

    // Other load can only lower the rate and raise the latencies.
    measure_with_retries(
        "the rate is not exceeded, and the 99th percentile shows the stall",
        || measure_stalled_reads(FIXED_RATE_OPTIONS, STALL),
        |reads| reads.requests_per_second < 102.0 && reads.p99_us > P99_US_MIN,
    );
}

#[test]
#[ignore = "needs a machine that is not overloaded"]
fn a_fixed_rate_bench_catches_up_after_a_stall() {
    const P50_US_MAX: f64 = 300_000.0;

    measure_with_retries(
        "the rate is kept, and the median does not show the stall",
        || measure_stalled_reads(FIXED_RATE_OPTIONS, STALL),
        |reads| reads.requests_per_second >= 95.0 && reads.p50_us < P50_US_MAX,
    );
}

#[test]
fn a_bench_spreads_over_nodes_and_prints_json() {
    const ROUND_COUNT: u64 = 2;
    // Half of the default for `--connections`.
    const CONNECTIONS_PER_NODE: u64 = 25;

    let first = Server::start(&[]);
    let second = Server::start(&[]);
    let load = format!("--seconds 1 --rounds {ROUND_COUNT} --keys 10 --rate 500");
    let options = format!("{load} --json --also {}", second.address());

    let printed = run(&mut bench(&first, &options), "").success();

    let report: Value = serde_json::from_str(&printed).unwrap();
    let rounds = report[0]["total"]["requests_per_second"].as_array().unwrap();
    assert_eq!(rounds.len() as u64, ROUND_COUNT, "{report}");
    assert!(rounds[0].as_f64().unwrap() > 0.0, "{report}");

    // Further connections ping the node, write the keys, delete them, and ask for this number.
    for node in [first, second] {
        let connections = node.connect().info_number("total_connections_received");
        assert_eq!(connections, ROUND_COUNT * CONNECTIONS_PER_NODE + 4);
    }
}

/// The rate is so low that even a busy machine keeps up, and no request is left unsent.
const TWELVE_READS: &str = "--seconds 3 --rounds 1 --rate 4 --keys 10 --reads 100 --timeout 60";

/// At this rate, one connection could send every request, and leave the other nodes idle.
#[test]
fn a_fixed_rate_bench_gives_each_node_an_equal_share() {
    let nodes = [(); 3].map(|()| Server::start(&[]));
    let also = format!("--also {},{}", nodes[1].address(), nodes[2].address());

    run(&mut bench(&nodes[0], &format!("{TWELVE_READS} {also}")), "").success();

    assert_eq!(nodes.each_ref().map(count_reads), [4, 4, 4]);
}

#[test]
fn a_fixed_rate_bench_keeps_its_rate_with_fewer_connections_than_nodes() {
    let nodes = [(); 3].map(|()| Server::start(&[]));
    let also = format!("--also {} --also {}", nodes[1].address(), nodes[2].address());
    let options = format!("{TWELVE_READS} --connections 2 {also}");

    run(&mut bench(&nodes[0], &options), "").success();

    assert_eq!(nodes.each_ref().map(count_reads), [6, 6, 0]);
}

#[test]
fn a_fixed_rate_bench_sends_the_whole_rate_to_the_server_that_it_compares_with() {
    let [first, second, compared] = [(); 3].map(|()| Server::start(&[]));
    let others = format!("--also {} --compare {}", second.address(), compared.address());

    run(&mut bench(&first, &format!("{TWELVE_READS} {others}")), "").success();

    assert_eq!([&first, &second, &compared].map(count_reads), [6, 6, 12]);
}

/// If the healthy node took over the requests of the stalled one, the latencies would hide the
/// stall. If it waited for its turn, they would charge it with a stall that it did not have.
#[test]
fn a_stalled_node_neither_delays_the_requests_of_another_nor_passes_on_its_own() {
    const READS_PER_NODE: u64 = 6;
    const READS_DURING_STALL: u64 = 3;

    let [healthy, stalled] = [(); 2].map(|()| Server::start(&[]));
    let options = format!("{TWELVE_READS} --connections 2 --also {}", stalled.address());
    let running = spawn(&mut bench(&healthy, &options));
    wait_until("the load runs", || count_reads(&stalled) > 0);

    signal(stalled.pid(), "STOP");
    let goal = u64::min(count_reads(&healthy) + READS_DURING_STALL, READS_PER_NODE);
    wait_until("the healthy node gets more reads", || count_reads(&healthy) >= goal);
    signal(stalled.pid(), "CONT");

    Output::wait_for(running).success();
    assert_eq!([&healthy, &stalled].map(count_reads), [READS_PER_NODE; 2]);
}

#[test]
#[ignore = "compares with a real Redis"]
fn a_bench_compares_with_a_real_redis() {
    // Printed instead of a ratio if the difference may be noise.
    const INCONCLUSIVE: &str = "~";
    // The table rounds its figures to whole numbers, which changes the ratio of two small ones.
    const ROUNDING_ERROR_MAX: f64 = 0.1;

    require!(have_redis());
    let server = Server::start(&[]);
    let redis = Redis::start(&[]);
    let redis_address = format!("127.0.0.1:{}", redis.port);
    let options = format!("--seconds 1 --rounds 2 --keys 100 --reads 0 --compare {redis_address}");

    let table = run(&mut bench(&server, &options), "").success();

    let ours = find_figures(&table, &server.address(), "SET");
    let theirs = find_figures(&table, &redis_address, "SET");
    let ratios = find_cells(&table, "ratio", "SET");
    assert_eq!(ratios.len(), ours.len(), "{table}");

    for (column, ratio) in ratios.into_iter().enumerate() {
        if ratio != INCONCLUSIVE {
            let shown: f64 = ratio.parse().unwrap();
            let computed = ours[column] / theirs[column];
            assert!((shown / computed - 1.0).abs() < ROUNDING_ERROR_MAX, "{table}");
        }
    }
}

#[test]
fn a_bench_with_a_wrong_password_prints_no_figures() {
    let server = Server::with_password("secret", &[]);

    let output = run(bench(&server, "--seconds 1").env("KVSTORE_PASSWORD", "wrong"), "");

    output.expect(1, "", "…rejected the password…");
}

/// A server that refuses every write replies quickly, and would look fast if only replies counted.
#[test]
fn a_bench_ends_with_the_reason_when_a_request_is_refused() {
    let server = Server::start(&["--max-memory", "1MiB"]);
    let running = start_bench(&server, "--seconds 60 --keys 20 --connections 2");

    server.fill_memory();

    Output::wait_for(running).expect(1, "… SET …", "… refused a request: OOM …");
    server.connect().check("KEYS bench:* -> []");
}

#[test]
fn a_bench_leaves_the_data_as_it_was_however_it_ends() {
    // The first is the name that `redis-benchmark` uses.
    const OWN_DATA: &str = "MSET key:000000000001 mine bench:000000000001 mine";
    const CHECK_DATA: &str =
        "MGET key:000000000001 bench:000000000001; DBSIZE -> ['mine', 'mine']; :2";

    let server = Server::start(&["--max-memory", "1MiB"]);
    let mut connection = server.connect();
    connection.check(&format!("{OWN_DATA} -> +OK"));

    // These keys take more than one `DEL`.
    run(&mut bench(&server, "--seconds 1 --keys 2500 --rate 100"), "").success();
    connection.check(CHECK_DATA);

    run(&mut bench(&server, "--keys 999999999 --value-bytes 1000"), "").expect(1, "", "…OOM…");
    connection.check(CHECK_DATA);

    for signal_name in ["INT", "TERM"] {
        let reads_before = count_reads(&server);
        let running = spawn(&mut bench(&server, "--seconds 600 --keys 100 --connections 4"));
        wait_until("the load runs", || count_reads(&server) > reads_before);

        signal(running.id(), signal_name);

        Output::wait_for(running).expect(1, "…", "…the benchmark was interrupted\n");
        connection.check(CHECK_DATA);
    }
}

#[test]
fn a_bench_that_cannot_delete_its_keys_says_how_to() {
    let mut server = Server::start(&[]);
    let running = start_bench(&server, "--seconds 600 --keys 20 --connections 2");

    server.kill();

    Output::wait_for(running).expect(1, "…", "…may remain at…--delete-prefix bench:…");
}

#[test]
fn a_bench_ends_when_another_client_writes_its_keys() {
    let server = Server::start(&[]);
    let running = start_bench(&server, "--keys 1 --seconds 20 --connections 1 --reads 100");

    let mut connection = server.connect();
    let listing = connection.call(&[b"KEYS", b"bench:*"]);
    let key = listing.trim_matches(['[', '\'', ']']);
    connection.check(&format!("STRLEN {key} -> :64"));
    connection.set(key, "other");

    let reason = "…returned a value that the benchmark did not write: $5…";
    Output::wait_for(running).expect(1, "…", reason);
}

/// Returns a command that runs `kvstore bench` against `server`.
fn bench(server: &Server, options: &str) -> Command {
    kvstore(format!("bench 127.0.0.1 {} {options}", server.port))
}

/// Starts a benchmark, and waits until it has written its keys and has begun to read them.
fn start_bench(server: &Server, options: &str) -> Child {
    let running = spawn(&mut bench(server, options));
    wait_until("the load runs", || count_reads(server) > 10);
    running
}

/// Returns how many reads of a benchmark the server has answered. Each of them finds its key.
fn count_reads(server: &Server) -> u64 {
    server.connect().info_number("keyspace_hits")
}

/// Runs a benchmark against a new server, pauses that server once for `stall`, and returns the
/// results for `GET`.
fn measure_stalled_reads(options: &str, stall: Duration) -> Row {
    let server = Server::start(&[]);
    let running = start_bench(&server, options);

    signal(server.pid(), "STOP");
    thread::sleep(stall);
    signal(server.pid(), "CONT");

    let table = Output::wait_for(running).success();
    find_row(&table, &server.address(), "GET")
}

/// The throughput and the latencies of one command on one server.
#[derive(Debug)]
struct Row {
    requests_per_second: f64,
    p50_us: f64,
    p99_us: f64,
    p999_us: f64,
    max_us: f64,
}

fn find_row(table: &str, address: &str, command: &str) -> Row {
    let figures = find_figures(table, address, command);
    let [requests_per_second, p50_us, p99_us, p999_us, max_us] = figures[..] else {
        panic!("the table has other columns:\n{table}");
    };
    Row { requests_per_second, p50_us, p99_us, p999_us, max_us }
}

/// Like [`find_cells`], for a row of numbers.
fn find_figures(table: &str, address: &str, command: &str) -> Vec<f64> {
    find_cells(table, address, command).iter().map(|cell| cell.parse().unwrap()).collect()
}

/// Returns the remaining cells of the row that begins with `label` and `command`.
fn find_cells<'a>(table: &'a str, label: &str, command: &str) -> Vec<&'a str> {
    for line in table.lines() {
        let cells: Vec<&str> = line.split_whitespace().collect();
        if cells.starts_with(&[label, command]) {
            return cells[2..].to_vec();
        }
    }
    panic!("no row {label} {command} in\n{table}");
}
