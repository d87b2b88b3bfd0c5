//! The counters and the latency histogram behind `INFO`, `/metrics` and the web page.
//!
//! Suppose that fifty connections each run a million `GET`s. If every `GET` incremented a shared
//! atomic counter, the CPUs would spend much of their time passing its cache line back and forth.
//! So a connection counts in its own [`crate::node::ConnectionState`], with a plain addition, and
//! adds the totals to the shared [`Metrics`] once per batch.
//!
//! Each counter is read on its own, so a report is not a consistent snapshot of all of them.
//!
//! [`Metrics`] also keeps recent [samples](Sample) of the load, for the charts of the web page.

mod histogram;

use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::base::locks::lock;
use crate::base::platform;
pub use histogram::Histogram;

/// The counters of one node, since it started or since the last [`Metrics::reset`].
#[derive(Default)]
pub struct Metrics {
    /// Connections that are open right now. This is a gauge: unlike the others, it also goes down.
    pub connections_open: AtomicU64,
    /// Connections that were accepted.
    pub connections_accepted: AtomicU64,
    /// Connections that were turned away because of `--max-connections`.
    pub connections_rejected: AtomicU64,
    /// Failures to accept a connection or to start its thread.
    pub accept_errors: AtomicU64,
    /// Connections that were closed because their input was invalid.
    pub protocol_errors: AtomicU64,

    /// Commands that were executed.
    pub commands: AtomicU64,
    /// Reads that found a value.
    pub hits: AtomicU64,
    /// Reads that found no value.
    pub misses: AtomicU64,
    /// Values that were removed because they had expired.
    pub expired: AtomicU64,

    /// Bytes received on inbound connections.
    pub input_bytes: AtomicU64,
    /// Bytes of replies to inbound connections.
    pub output_bytes: AtomicU64,

    /// The nanoseconds from the arrival of a command's last byte until its reply may be sent.
    /// Commands in one batch wait for each other, so each is recorded with the time of the batch.
    pub latency: Histogram,

    history: Mutex<History>,
}

/// The recent samples, and the readings from which the next sample is measured.
#[derive(Default)]
struct History {
    samples: VecDeque<Sample>,
    last_uptime: Duration,
    last_commands: u64,
    last_latency: Histogram,
}

/// The load during one sampling interval: one point in the charts of the web page.
#[derive(Clone, Copy, Debug)]
pub struct Sample {
    /// Commands per second.
    pub rate: f64,
    /// The median and the 99th percentile of the latency, in nanoseconds. `None` if there were no
    /// commands.
    pub latency: Option<(u64, u64)>,
}

impl Metrics {
    /// Records the load since the previous sample, and keeps the newest `samples_max` samples.
    pub fn take_sample(&self, uptime: Duration, samples_max: usize) {
        let mut history = lock(&self.history);

        let commands = read(&self.commands);
        let interval = uptime - history.last_uptime;
        let rate = (commands - history.last_commands) as f64 / interval.as_secs_f64();
        history.last_uptime = uptime;
        history.last_commands = commands;

        let new_latencies = history.last_latency.take_delta(&self.latency);
        let latency = if new_latencies.count() > 0 {
            Some((new_latencies.quantile(0.5), new_latencies.quantile(0.99)))
        } else {
            None
        };

        history.samples.push_back(Sample { rate, latency });
        if history.samples.len() > samples_max {
            history.samples.pop_front();
        }
    }

    /// Returns the recorded samples, oldest first.
    pub fn samples(&self) -> Vec<Sample> {
        lock(&self.history).samples.iter().copied().collect()
    }

    /// Sets every counter except `connections_open` to 0, for `CONFIG RESETSTAT`.
    pub fn reset(&self) {
        // Hold the lock throughout. A sample taken halfway would subtract the old readings from
        // counters that are already 0.
        let mut history = lock(&self.history);

        for counter in [
            &self.connections_accepted,
            &self.connections_rejected,
            &self.accept_errors,
            &self.protocol_errors,
            &self.hits,
            &self.misses,
            &self.expired,
            &self.commands,
            &self.input_bytes,
            &self.output_bytes,
        ] {
            counter.store(0, Ordering::Relaxed);
        }
        self.latency.clear();

        history.last_commands = 0;
        history.last_latency = Histogram::default();
    }
}

/// Adds to a counter. Relaxed ordering is enough, because a counter guards no other data.
#[inline]
pub fn add(counter: &AtomicU64, amount: u64) {
    counter.fetch_add(amount, Ordering::Relaxed);
}

/// Reads a counter.
#[inline]
pub fn read(counter: &AtomicU64) -> u64 {
    counter.load(Ordering::Relaxed)
}

/// Returns the physical memory that this process uses (its resident set size) in bytes, or 0 if
/// that is unknown.
pub fn resident_bytes() -> u64 {
    platform::resident_bytes().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sample_covers_only_the_time_since_the_previous_one() {
        let metrics = Metrics::default();
        let samples_max = 2;

        // Ten fast commands in the first second, then ten slow ones in the next two seconds.
        for (uptime_secs, latency_ns) in [(1, 1_000), (3, 1_000_000)] {
            add(&metrics.commands, 10);
            metrics.latency.observe(latency_ns, 10);
            metrics.take_sample(Duration::from_secs(uptime_secs), samples_max);
        }

        let samples = metrics.samples();
        for (sample, (rate, latency_ns)) in samples.iter().zip([(10.0, 1_000), (5.0, 1_000_000)]) {
            let (p50, p99) = sample.latency.expect("there were commands");
            assert_eq!(sample.rate, rate);
            assert_eq!(p50, p99);
            assert!((latency_ns..latency_ns * 33 / 32).contains(&p50), "{samples:?}");
        }

        // An idle second adds an empty sample, which evicts the oldest one.
        metrics.take_sample(Duration::from_secs(4), samples_max);
        let [busy, idle] = metrics.samples()[..] else {
            panic!("expected exactly two samples");
        };
        assert_eq!(busy.latency, samples[1].latency);
        assert_eq!(idle.latency, None);
        assert_eq!(idle.rate, 0.0);
    }
}
