//! `kvstore bench`: a load generator that measures a server's throughput and latency.
//!
//! Suppose that a server stalls for one second. A client that waits for each reply before it sends
//! its next request records one slow request, although real users would have sent thousands during
//! that second. Gil Tene calls this mistake *coordinated omission* ("How NOT to Measure Latency").
//! For this reason, there are two kinds of load:
//!
//! - In a *closed loop*, the default, each connection sends its next requests as soon as it has the
//!   replies to the previous ones. This finds the highest throughput, but its latencies say little.
//! - At a *fixed rate* (`--rate`), requests are due on a schedule that does not depend on the
//!   server. Latency counts from when a request was due, not from when it was sent, so a stall
//!   shows in every request that it delayed.
//!
//! A single thread polls all connections and never blocks on one of them. With a thread for each
//! connection, the benchmark would take processor time away from a server on the same machine.
//!
//! The server may have real data. So the keys of a run have a random prefix, and are deleted at its
//! end, also after an error or Ctrl-C.
//!
//! `requests` builds the requests and their expected replies, `connection` sends and checks them,
//! `load` runs one round, and `report` prints the results of all rounds.
//!
//! # What is left out
//!
//! Skewed key distributions, commands other than `GET` and `SET`, and load from several machines.
//! Use `memtier_benchmark` or YCSB for those.

mod connection;
mod load;
mod report;
mod requests;

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::base::error::{Error, Result};
use crate::client::{Client, Response};
use crate::config::options::BenchOptions;
use crate::tools::stdio::{print, print_stderr};
use connection::LoadConnection;
use report::{ServerStats, format_json, format_table};
use requests::{LoadRequests, choose_key_prefix, key_name, shared_value};

/// The default number of rounds with `--compare`, which needs several to estimate the noise.
const COMPARISON_ROUNDS: u32 = 5;

/// The most bytes of values in one pipeline of the preload, unless a single value is larger. This
/// keeps the memory use low when values are large.
const PRELOAD_BATCH_BYTES: usize = 16 * 1024;

/// The most keys in one pipeline of the preload.
const PRELOAD_BATCH_KEYS: usize = 100;

/// How many keys one `DEL` of the clean-up removes.
const DELETE_BATCH_KEYS: u64 = 1_000;

/// Runs the benchmark and prints the results.
///
/// If a server fails or refuses a request during a round, this prints what has been measured up to
/// then, and returns the error.
///
/// `catch_stop_signals` is called once there will be keys to delete. From then on, Ctrl-C must set
/// the flag that it gets, instead of ending the process.
pub fn run(
    options: &BenchOptions,
    catch_stop_signals: impl FnOnce(Arc<AtomicBool>) -> io::Result<()>,
) -> Result<()> {
    let key_prefix = choose_key_prefix();
    let mut benchmark = Benchmark {
        options,
        requests: LoadRequests::new(options, &key_prefix),
        key_prefix,
        password: options.target.password()?,
        timeout: options.target.silence_timeout(),
        is_interrupted: Arc::default(),
        preloads: Vec::new(),
    };
    let targets = list_targets(options);

    for address in targets.iter().flat_map(|target| &target.addresses) {
        benchmark.connect(address)?.request_checked(&[b"PING"])?;
    }
    catch_stop_signals(Arc::clone(&benchmark.is_interrupted))?;

    let result = benchmark.measure(&targets);
    let clean_up_result = benchmark.delete_keys();
    if result.is_err()
        && let Err(error) = &clean_up_result
    {
        print_stderr(&format!("Error: {error}"));
    }
    result.and(clean_up_result)
}

/// A server or a cluster that is measured as a whole.
struct BenchTarget {
    /// The nodes that the load is spread over. The first one names the target in reports.
    addresses: Vec<String>,
}

/// Returns the main target, followed by the one to compare it with, if any.
fn list_targets(options: &BenchOptions) -> Vec<BenchTarget> {
    let mut addresses = vec![options.target.address()];
    addresses.extend_from_slice(&options.also);

    let mut targets = vec![BenchTarget { addresses }];
    if let Some(address) = &options.compare {
        targets.push(BenchTarget { addresses: vec![address.clone()] });
    }
    targets
}

/// What all targets and all rounds have in common.
struct Benchmark<'a> {
    options: &'a BenchOptions,
    key_prefix: String,
    requests: LoadRequests,
    password: Option<Vec<u8>>,
    timeout: Duration,
    is_interrupted: Arc<AtomicBool>,
    /// The keys that may have been written so far.
    preloads: Vec<Preload>,
}

/// The keys with the numbers below `key_count` have been sent to `address`.
struct Preload {
    address: String,
    key_count: u64,
}

impl Benchmark<'_> {
    /// Writes the keys, runs the rounds, and prints their results.
    fn measure(&mut self, targets: &[BenchTarget]) -> Result<()> {
        let options = self.options;
        print_stderr(&format!(
            "writing {} keys that begin with {}, and deleting them afterwards",
            options.keys, self.key_prefix
        ));
        for address in targets.iter().flat_map(|target| &target.addresses) {
            self.preload_keys(address)?;
        }

        let default_rounds = if options.compare.is_some() { COMPARISON_ROUNDS } else { 1 };
        let round_count = options.rounds.unwrap_or(default_rounds);

        let mut stats: Vec<ServerStats> =
            targets.iter().map(|target| ServerStats::new(&target.addresses[0])).collect();
        let result = self.run_rounds(round_count, targets, &mut stats);

        let has_measurements = !stats.iter().all(ServerStats::is_empty);
        if has_measurements {
            if options.json {
                print(&format_json(&stats))?;
            } else {
                print(&format_table(options, round_count, &stats))?;
            }
        }
        result
    }

    /// Writes every key once, so that each `GET` of the benchmark is a hit with a known reply.
    fn preload_keys(&mut self, address: &str) -> Result<()> {
        let mut client = self.connect(address)?;
        let position = self.preloads.len();
        self.preloads.push(Preload { address: address.into(), key_count: 0 });

        let key_count = self.options.keys;
        let value = shared_value(self.options);
        let batch_size = (PRELOAD_BATCH_BYTES / value.len().max(1)).clamp(1, PRELOAD_BATCH_KEYS);

        for batch_start in (0..key_count).step_by(batch_size) {
            self.check_not_interrupted()?;
            let batch_end = key_count.min(batch_start + batch_size as u64);
            self.preloads[position].key_count = batch_end;

            let keys = self.list_keys(batch_start..batch_end);
            let writes: Vec<Vec<&[u8]>> =
                keys.iter().map(|key| vec![b"SET", key.as_bytes(), &value]).collect();

            for reply in client.pipeline(&writes)? {
                if let Response::Error(code, reason) = reply {
                    let address = client.address();
                    let message = format!("{address} refused a request: {code} {reason}");
                    return Err(Error::Fatal(message));
                }
            }
        }
        Ok(())
    }

    /// Runs the rounds, and records the results of each target in the same position of `stats`.
    ///
    /// The targets take turns, so that a change in the machine's load affects both of them alike.
    fn run_rounds(
        &self,
        round_count: u32,
        targets: &[BenchTarget],
        stats: &mut [ServerStats],
    ) -> Result<()> {
        for _ in 0..round_count {
            for (target, target_stats) in targets.iter().zip(stats.iter_mut()) {
                let connections = self.open_connections(target)?;
                let Benchmark { options, requests, is_interrupted, .. } = self;
                load::run_round(options, requests, connections, is_interrupted, target_stats)?;
                self.check_not_interrupted()?;
            }
        }
        Ok(())
    }

    /// Opens the connections for one round, spread evenly over the nodes of `target`.
    fn open_connections(&self, target: &BenchTarget) -> Result<Vec<LoadConnection>> {
        let count = self.options.connections as usize;

        let mut connections = Vec::new();
        for (node_index, address) in target.addresses.iter().enumerate().cycle().take(count) {
            let client = self.connect(address)?;
            connections.push(LoadConnection::new(client, node_index, self.timeout)?);
        }
        Ok(connections)
    }

    /// Deletes the keys at every node that got them, even if another one fails. In eventual mode, a
    /// node may have writes that have not reached the others.
    fn delete_keys(&self) -> Result<()> {
        let mut failures = Vec::new();
        for preload in &self.preloads {
            if let Err(error) = self.delete_preload(preload) {
                let Preload { address, .. } = preload;
                failures.push(format!(
                    "keys of the benchmark may remain at {address}: {error}; delete them with \
                     `kvstore client HOST:PORT --delete-prefix {}`",
                    self.key_prefix
                ));
            }
        }

        if failures.is_empty() { Ok(()) } else { Err(Error::Fatal(failures.join(". Also, "))) }
    }

    fn delete_preload(&self, preload: &Preload) -> Result<()> {
        let mut client = self.connect(&preload.address)?;

        for start in (0..preload.key_count).step_by(DELETE_BATCH_KEYS as usize) {
            let keys = self.list_keys(start..preload.key_count.min(start + DELETE_BATCH_KEYS));
            let mut request: Vec<&[u8]> = vec![b"DEL"];
            request.extend(keys.iter().map(String::as_bytes));
            client.request_checked(&request)?;
        }
        Ok(())
    }

    fn list_keys(&self, numbers: Range<u64>) -> Vec<String> {
        numbers.map(|number| key_name(&self.key_prefix, number)).collect()
    }

    fn check_not_interrupted(&self) -> Result<()> {
        if self.is_interrupted.load(Ordering::Relaxed) {
            return Err(Error::Fatal("the benchmark was interrupted".into()));
        }
        Ok(())
    }

    fn connect(&self, address: &str) -> Result<Client> {
        Client::connect_any(vec![address.to_string()], self.password.clone(), self.timeout)
            .map_err(|error| Error::Fatal(error.to_string()))
    }
}
