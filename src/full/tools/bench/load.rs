//! One round of the benchmark: decides when requests are due, and measures their latency.
//!
//! With `--rate 1000`, a request is due every millisecond, and the next free connection sends it.
//! If the server stalls, all connections become busy and the schedule falls behind. The overdue
//! requests are sent as soon as possible, and the time that they waited counts as latency.
//!
//! With `--also`, the nodes take turns, which is called *round robin*. Of three nodes, A gets the
//! requests that are due after 0, 3 and 6 ms, and B those after 1, 4 and 7 ms. Each node has its
//! own schedule, so if B stalls, only B's requests wait. They do not move to A, because that would
//! hide the stall.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use super::connection::{InFlightPipeline, LoadConnection};
use super::report::{RoundLatencies, ServerStats};
use super::requests::{LoadRequests, RequestKind};
use crate::base::error::Result;
use crate::base::random::Random;
use crate::config::options::BenchOptions;

/// The longest sleep, so that Ctrl-C is noticed soon even at a low rate.
const SLEEP_MAX: Duration = Duration::from_millis(100);

/// Puts a server under load for the configured time, and adds the round to `stats`. A round that
/// is interrupted or ends in an error is added too, with the replies that had arrived by then.
pub(super) fn run_round(
    options: &BenchOptions,
    requests: &LoadRequests,
    mut connections: Vec<LoadConnection>,
    is_interrupted: &AtomicBool,
    stats: &mut ServerStats,
) -> Result<()> {
    // With fewer connections than nodes, the nodes that have a connection share the whole rate.
    let last_node_index = connections.iter().map(|connection| connection.node_index).max();
    let node_count = last_node_index.unwrap_or(0) + 1;

    let mut round = LoadRound::new(options, requests, node_count as u32);
    let result = round.run(&mut connections, is_interrupted);
    stats.add_round(round.started_at.elapsed(), &round.latencies);

    // Connections remain only after an error, which is the one to report.
    let deadline = Instant::now() + options.target.silence_timeout();
    for connection in connections {
        let _ = connection.close(deadline);
    }
    result
}

/// A round in progress.
struct LoadRound<'a> {
    options: &'a BenchOptions,
    requests: &'a LoadRequests,
    started_at: Instant,
    ends_at: Instant,
    /// At a fixed rate, the time between two pipelines to one node, over all its connections.
    send_interval: Duration,
    /// At a fixed rate, when the next pipeline is due, for each node.
    next_due_at: Vec<Instant>,
    /// Chooses the kinds and keys of requests. Every round has the same seed, so that all servers
    /// get the same sequence.
    random: Random,
    latencies: RoundLatencies,
}

impl<'a> LoadRound<'a> {
    fn new(options: &'a BenchOptions, requests: &'a LoadRequests, node_count: u32) -> Self {
        let interval_seconds = f64::from(options.pipeline) / options.rate.max(1) as f64;
        let turn = Duration::from_secs_f64(interval_seconds);
        let started_at = Instant::now();

        LoadRound {
            options,
            requests,
            started_at,
            ends_at: started_at + Duration::from_secs(options.seconds),
            send_interval: turn * node_count,
            next_due_at: (0..node_count).map(|index| started_at + turn * index).collect(),
            random: Random(1),
            latencies: RoundLatencies::default(),
        }
    }

    /// Sends requests until the round is over, and then waits for the outstanding replies. Those
    /// tend to be the slowest ones, so leaving them out would flatter the server.
    fn run(
        &mut self,
        connections: &mut Vec<LoadConnection>,
        is_interrupted: &AtomicBool,
    ) -> Result<()> {
        let is_fixed_rate = self.options.rate > 0;

        while !connections.is_empty() {
            let mut has_sent = false;

            // Iterate backwards, so that `swap_remove` only moves a connection that has had a turn.
            for index in (0..connections.len()).rev() {
                let connection = &mut connections[index];
                self.poll_replies(connection)?;
                if connection.in_flight.is_some() {
                    continue;
                }

                let now = Instant::now();
                let node_index = connection.node_index;
                let due_at = if is_fixed_rate { self.next_due_at[node_index] } else { now };
                if self.is_over(now, due_at) || is_interrupted.load(Ordering::Relaxed) {
                    connections.swap_remove(index);
                } else if due_at <= now {
                    // Advance from the schedule instead of from `now`, so that no request is
                    // skipped after a delay.
                    self.next_due_at[node_index] += self.send_interval;
                    self.send_pipeline(connection, due_at)?;
                    has_sent = true;
                }
            }

            if !has_sent {
                self.wait_for_work(connections);
            }
        }
        Ok(())
    }

    /// Returns whether to stop sending, given that the next pipeline is due at `due_at`.
    fn is_over(&self, now: Instant, due_at: Instant) -> bool {
        // Requests that were due before the end are still sent after it.
        let is_schedule_complete = now >= self.ends_at && due_at >= self.ends_at;

        // A server that cannot keep up with the rate could drag the round out almost without limit.
        // Give up on the backlog once the round has taken twice its time.
        let duration = self.ends_at - self.started_at;
        let is_out_of_time = now >= self.ends_at + duration;

        is_schedule_complete || is_out_of_time
    }

    /// Sends a pipeline of either reads or writes, each for a random key.
    fn send_pipeline(&mut self, connection: &mut LoadConnection, due_at: Instant) -> Result<()> {
        let is_read = self.random.below(100) < u64::from(self.options.reads);
        let kind = if is_read { RequestKind::Read } else { RequestKind::Write };

        for _ in 0..self.options.pipeline {
            let key_number = self.random.below(self.options.keys);
            self.requests.append_request(kind, key_number, &mut connection.send_buffer);
        }

        connection.in_flight = Some(InFlightPipeline { kind, due_at });
        connection.send()
    }

    /// Reads the replies that have arrived. If they complete the pipeline in flight, records its
    /// latency and frees the connection for the next one.
    fn poll_replies(&self, connection: &mut LoadConnection) -> Result<()> {
        let Some(pipeline) = connection.in_flight else {
            return Ok(());
        };

        let is_complete = connection.receive(self.requests.expected_replies(pipeline.kind))?;
        if is_complete {
            // Every request of a pipeline counts with the latency of the last reply.
            let request_count = u64::from(self.options.pipeline);
            self.latencies.record(pipeline.kind, pipeline.due_at.elapsed(), request_count);
            connection.in_flight = None;
        }
        Ok(())
    }

    /// Gives up the processor after a pass over the connections in which nothing was sent.
    fn wait_for_work(&self, connections: &[LoadConnection]) {
        let expects_replies = connections.iter().any(|connection| connection.in_flight.is_some());
        if expects_replies {
            // Sleeping would add to the measured latency. Yielding still lets a server on the same
            // machine run.
            thread::yield_now();
        } else {
            let mut wake_at = self.ends_at;
            for due_at in &self.next_due_at {
                wake_at = wake_at.min(*due_at);
            }
            thread::sleep(wake_at.saturating_duration_since(Instant::now()).min(SLEEP_MAX));
        }
    }
}
