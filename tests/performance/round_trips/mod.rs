//! How often each request and each routine job may wait for the network or the disk.
//!
//! A loop that waits once for each key goes unnoticed on loopback, and takes minutes between data
//! centres. So these tests count waits instead of measuring time. To see the counts, run:
//!
//! ```text
//! cargo test --test servers round_trips:: -- --include-ignored --nocapture
//! ```
//!
//! A single request has an exact cost. For many writes at a leader, the budget counts round trips
//! and not commits: the scheduler decides how many writes share an entry, but all entries that are
//! waiting travel together.
//!
//! The budgets for round trips between peers are generous, but well below one for each request. A
//! busy machine adds heartbeats, and makes a link send smaller batches. The tests in
//! `src/full/peers/anti_entropy/tests.rs` count the exchanges of a round without either.

mod cluster;
mod jobs;

use cluster::Cost::{self, Commits, Forwards, Fsyncs, PeerRoundTrips, ReadRounds, ToolRoundTrips};
use cluster::DelayedCluster;
use cluster::Target::{self, Eventual, Follower, Leader};
use jobs::Job::{self, CatchUp, Contend, DeletePrefix, Expire, Export, Pipeline, Restore};
use jobs::Job::{ExportCache, Request, StateTransfer, Transaction};

/// What a rate limiter sends for each request of its application.
const SCRIPT: &str = r#"EVAL 'return redis.call("INCR", KEYS[1])' 1 hits"#;

/// Transactions that watch a key. An earlier job has stored `k`.
const WATCH_PRESENT: &str = "WATCH k; MULTI; SET k v; EXEC";
const WATCH_MISSING: &str = "WATCH nobody; MULTI; SET k v; EXEC";

/// The most that a job may cost: the node that it uses, the job, and a limit for each kind of wait.
struct Budget(Target, Job, &'static [(Cost, u64)]);

#[rustfmt::skip]
const BUDGETS: &[Budget] = &[
    Budget(Eventual, Request("SET k v"),         &[(Fsyncs, 1)]),
    Budget(Eventual, Request("GET k"),           &[(Fsyncs, 0)]),
    Budget(Eventual, Pipeline(100, "SET k v"),   &[(Fsyncs, 5)]),
    Budget(Eventual, Export(10_000),             &[(ToolRoundTrips, 60)]),
    Budget(Eventual, Restore(10_000),            &[(ToolRoundTrips, 60)]),
    Budget(Eventual, CatchUp(20_000),            &[(PeerRoundTrips, 150)]),

    Budget(Leader,   Request("SET k v"),         &[(Commits, 1), (ReadRounds, 0)]),
    Budget(Leader,   Request("GET k"),           &[(Commits, 0), (ReadRounds, 1)]),
    Budget(Leader,   Request(SCRIPT),            &[(Commits, 1), (ReadRounds, 0)]),
    Budget(Leader,   Request(WATCH_PRESENT),     &[(Commits, 1), (ReadRounds, 0)]),
    Budget(Leader,   Request(WATCH_MISSING),     &[(Commits, 1), (ReadRounds, 1)]),
    Budget(Leader,   Pipeline(100, "GET k"),     &[(Commits, 0), (ReadRounds, 5)]),
    Budget(Leader,   Pipeline(100, "INCR n"),    &[(PeerRoundTrips, 25)]),
    Budget(Leader,   Pipeline(100, SCRIPT),      &[(PeerRoundTrips, 50)]),
    Budget(Leader,   Contend(100, SCRIPT),       &[(PeerRoundTrips, 50)]),
    Budget(Leader,   Expire(3_000),              &[(Commits, 10)]),

    Budget(Follower, Request("SET k v"),         &[(Forwards, 1), (Commits, 1), (ReadRounds, 0)]),
    Budget(Follower, Request("GET k"),           &[(Forwards, 1), (Commits, 0), (ReadRounds, 1)]),
    Budget(Follower, Request(SCRIPT),            &[(Forwards, 2), (Commits, 1)]),
    Budget(Follower, Request(WATCH_PRESENT),     &[(Forwards, 2), (Commits, 1)]),
    Budget(Follower, Request(WATCH_MISSING),     &[(Forwards, 3), (Commits, 1)]),
    Budget(Follower, Pipeline(100, "SET k v"),   &[(Forwards, 5)]),
    Budget(Follower, Transaction(100, "INCR n"), &[(Forwards, 1), (Commits, 1)]),
    Budget(Follower, Contend(100, SCRIPT),       &[(Forwards, 400)]),
    Budget(Follower, DeletePrefix(3_000),        &[(Forwards, 20)]),
    Budget(Follower, ExportCache(500),           &[(Forwards, 20)]),
    Budget(Follower, StateTransfer(20_000),      &[(PeerRoundTrips, 150)]),
];

#[test]
fn eventual_mode_stays_within_its_budgets() {
    check_budgets(DelayedCluster::start_eventual(), |target, _| target == Eventual);
}

#[test]
fn raft_mode_stays_within_its_budgets() {
    check_budgets(DelayedCluster::start_raft(), |target, job| target != Eventual && !job.is_slow());
}

#[test]
#[ignore = "writes 320 MiB"]
fn slow_jobs_stay_within_their_budgets() {
    check_budgets(DelayedCluster::start_raft(), |_, job| job.is_slow());
}

/// Runs the selected jobs one after the other, and reports all that have cost too much.
fn check_budgets(mut cluster: DelayedCluster, is_selected: fn(Target, Job) -> bool) {
    let mut overruns = Vec::new();

    for &Budget(target, job, limits) in BUDGETS {
        if !is_selected(target, job) {
            continue;
        }

        let costs = job.measure(&mut cluster, target);
        for &(cost, limit) in limits {
            let count = costs[&cost];
            let report = format!("{target:?}, {job:?}: {count} {cost:?}, at most {limit}");
            println!("{report}");

            // A counter that has stopped counting would stay within any budget.
            assert!(count > 0 || limit == 0, "nothing was counted: {report}");
            if count > limit {
                overruns.push(report);
            }
        }
    }

    assert!(overruns.is_empty(), "{overruns:#?}");
}
