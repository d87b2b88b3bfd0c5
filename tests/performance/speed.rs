//! Checks that `kvstore bench` agrees with `redis-benchmark`, and measures how long a large request
//! stalls other clients. The servers are release builds.
//!
//! The measurement sets no limit. It prints its results, which `--nocapture` shows.

#[path = "../common/mod.rs"]
mod common;

use std::time::{Duration, Instant};

use kvstore::internals::protocol::encode_request;

use crate::common::{
    Server, command_from, have, lock_measurements, measure_with_retries, median, require, run,
    run_kvstore, under_load,
};

/// The number of different keys that both benchmarks use.
const BENCHMARK_KEY_COUNT: u32 = 100_000;

/// How many samples the measurement takes for a median.
const SAMPLE_COUNT: usize = 11;

/// A mistake in how `kvstore bench` counts or times its requests would spoil every figure that is
/// measured with it. An independent tool would not make the same mistake.
#[test]
#[ignore = "takes half a minute of both processors"]
fn the_bench_agrees_with_redis_benchmark_full_size() {
    require!(have("redis-benchmark", "redis-tools"));
    const RATIO_MIN: f64 = 0.5;
    let _alone = lock_measurements();
    let server = Server::start(&[]);

    // Keys are chosen at random, so it takes several writes per key to create nearly all of them.
    let fill = Workload { command: "SET", pipeline: 32, request_count: 5 * BENCHMARK_KEY_COUNT };
    run_redis_benchmark(&server, fill);

    // Without pipelining, `redis-benchmark` needs a whole processor for itself, and so shows less.
    for (workload, ratio_max) in [
        (Workload { command: "SET", pipeline: 1, request_count: 250_000 }, 2.5),
        (Workload { command: "GET", pipeline: 1, request_count: 250_000 }, 2.5),
        (Workload { command: "SET", pipeline: 16, request_count: 2_500_000 }, 2.0),
        (Workload { command: "GET", pipeline: 16, request_count: 2_500_000 }, 2.0),
    ] {
        let Workload { command, pipeline, .. } = workload;
        measure_with_retries(
            &format!("{command} at pipeline {pipeline}, times what redis-benchmark says"),
            || compare_benchmarks(&server, workload),
            |ratio| (RATIO_MIN..ratio_max).contains(ratio),
        );
    }
}

/// An `MSET` is atomic, so it locks the shards of all its keys at once, and other clients wait.
#[test]
#[ignore = "takes half a minute"]
fn measure_the_stall_during_an_atomic_mset_full_size() {
    let _alone = lock_measurements();

    for key_count in [1_000, 10_000, 100_000, 500_000] {
        let request = encode_mset(key_count);

        // Each round has a new server, because inserting keys takes longer than replacing them.
        let mut waits = Vec::new();
        for _ in 0..SAMPLE_COUNT {
            waits.push(measure_longest_wait_ms(&Server::start(&[]), &request));
        }

        let worst = waits.iter().copied().fold(0.0, f64::max);
        println!("{key_count} keys: median {:.1} ms, worst {worst:.1} ms", median(waits));
    }
}

/// The requests that a benchmark sends.
#[derive(Clone, Copy)]
struct Workload {
    /// `GET` or `SET`.
    command: &'static str,
    /// How many requests a client sends before it reads their replies.
    pipeline: u32,
    /// How many requests `redis-benchmark` sends. `kvstore bench` runs for a fixed time instead.
    request_count: u32,
}

/// Returns the throughput that `kvstore bench` reports, as a multiple of what `redis-benchmark`
/// reports. This is the median of several rounds.
fn compare_benchmarks(server: &Server, workload: Workload) -> f64 {
    const ROUNDS: usize = 3;

    let mut ratios = Vec::new();
    for _ in 0..ROUNDS {
        let ours = run_bench(server, workload);
        let theirs = run_redis_benchmark(server, workload);
        ratios.push(ours / theirs);
    }
    median(ratios)
}

/// Runs `kvstore bench`, and returns the requests per second that it reports.
fn run_bench(server: &Server, workload: Workload) -> f64 {
    let Workload { command, pipeline, .. } = workload;
    let read_percent = if command == "GET" { 100 } else { 0 };
    let options = format!(
        "--pipeline {pipeline} --keys {BENCHMARK_KEY_COUNT} --reads {read_percent} --seconds 2"
    );

    let table = run_kvstore(format!("bench 127.0.0.1 {} {options}", server.port)).success();
    parse_throughput(&table, command)
}

/// Runs `redis-benchmark`, and returns the requests per second that it reports.
fn run_redis_benchmark(server: &Server, workload: Workload) -> f64 {
    let Workload { command, pipeline, request_count } = workload;
    // 50 clients and values of 64 bytes are the defaults of `kvstore bench`.
    let options = format!(
        "-t {command} -c 50 -P {pipeline} -n {request_count} -d 64 -r {BENCHMARK_KEY_COUNT} --csv"
    );

    let mut benchmark = command_from(format!("redis-benchmark -p {} {options}", server.port));
    let csv = run(&mut benchmark, "").success();
    parse_throughput(&csv.replace(['"', ','], " "), command)
}

/// Returns the number that follows the name of `command` in a table of results.
fn parse_throughput(table: &str, command: &str) -> f64 {
    let word = table.split_whitespace().skip_while(|word| *word != command).nth(1);
    word.and_then(|word| word.parse().ok()).unwrap_or_else(|| panic!("no {command} in {table}"))
}

/// Returns an `MSET` request with `key_count` keys.
fn encode_mset(key_count: usize) -> Vec<u8> {
    let keys: Vec<String> = (0..key_count).map(|number| format!("key:{number:012}")).collect();

    let mut args: Vec<&[u8]> = vec![b"MSET"];
    for key in &keys {
        args.push(key.as_bytes());
        args.push(b"value");
    }
    encode_request(&args)
}

/// Sends `request` while another client keeps writing, and returns how many milliseconds the
/// slowest of those writes has taken.
fn measure_longest_wait_ms(server: &Server, request: &[u8]) -> f64 {
    let longest_waits = under_load(
        1,
        |_, should_continue| time_slowest_write(server, should_continue),
        || server.connect().assert_reply(request, "+OK\r\n"),
    );
    longest_waits[0].as_secs_f64() * 1_000.0
}

/// Writes a key for as long as `should_continue` returns true, and returns the longest latency.
fn time_slowest_write(server: &Server, should_continue: &dyn Fn() -> bool) -> Duration {
    let mut connection = server.connect();
    let mut longest = Duration::ZERO;
    while should_continue() {
        let started_at = Instant::now();
        connection.assert_reply("PUT other value\n", "OK\n");
        longest = longest.max(started_at.elapsed());
    }
    longest
}
