//! The steps `task-3`, `task-4`, `task-5` and `task-9`, which check a chapter's "Your turn".
//!
//! A task borrows numbered steps from the exercises, but demands more than they try. Task 5 forbids
//! repeating a number after a crash, and step 8 crashes no node. The steps here try the rest. Each
//! file begins with its task's promises, in the words of the chapter.
//!
//! A learner may choose the messages between nodes, the format of the files, and the intervals. So
//! these steps send only a client's requests, and poll where a node may take its time.
//!
//! Reports have no hint, because the chapters have their own. Mistakes that need a crash at one
//! exact instant are left out: the chapters' solutions list them.

mod numbers;
mod restarts;
mod sessions;
mod tombstones;

use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::cluster::{Cluster, NodeNumber, Program, RETRY_INTERVAL};
use crate::verdict::{BrokenPromise, Promise, Verdict};

/// How long the chapters give a write to reach the other nodes.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(20);

pub struct Task {
    pub chapter: usize,
    pub check: fn(&Program) -> Verdict,
}

pub const TASKS: [Task; 4] = [
    Task { chapter: 3, check: restarts::check },
    Task { chapter: 4, check: tombstones::check },
    Task { chapter: 5, check: numbers::check },
    Task { chapter: 9, check: sessions::check },
];

/// Sends a request with a key, such as `GET pet`. Any other reply than `expected` breaks `promise`.
fn check_reply(
    cluster: &Cluster,
    node: NodeNumber,
    request: &str,
    expected: &str,
    promise: Promise,
) -> Verdict {
    if cluster.request(node, request) != expected {
        return Err(report(cluster, node, request, &format!("`{expected}`"), promise));
    }
    Ok(())
}

/// Repeats a read until it gets the `expected` reply, for at most [`CATCH_UP_TIMEOUT`].
fn wait_for_reply(
    cluster: &Cluster,
    node: NodeNumber,
    request: &str,
    expected: &str,
    promise: Promise,
) -> Verdict {
    poll(CATCH_UP_TIMEOUT, || Ok(cluster.request(node, request) == expected))?;
    check_reply(cluster, node, request, expected, promise)
}

/// Calls `is_done` until it says so, finds a broken promise, or the time is up. Running out of time
/// is no failure: the caller then checks the state, and can report what exactly is missing.
fn poll(timeout: Duration, mut is_done: impl FnMut() -> Result<bool, BrokenPromise>) -> Verdict {
    let deadline = Instant::now() + timeout;
    while !is_done()? && Instant::now() < deadline {
        sleep(RETRY_INTERVAL);
    }
    Ok(())
}

/// Repeats a check that must hold all the time.
fn keep_checking(duration: Duration, mut check: impl FnMut() -> Verdict) -> Verdict {
    poll(duration, || {
        check()?;
        Ok(false)
    })
}

/// Builds the report for a wrong reply, from the events about the request's key.
fn report(
    cluster: &Cluster,
    node: NodeNumber,
    request: &str,
    expected: &str,
    promise: Promise,
) -> BrokenPromise {
    let key = request.split(' ').nth(1).expect("the request has a key");
    let expected = format!("{expected} from node {node}, in reply to {request}");

    cluster.record_exited_nodes();
    cluster.transcript.report(promise, &[key], &expected)
}

/// Starts a node that was killed, and gives it time to recover.
fn start_and_wait(cluster: &Cluster, node: NodeNumber) -> Verdict {
    cluster.start_node(node)?;
    cluster.wait_until_serving(node);
    Ok(())
}

fn restart(cluster: &Cluster, node: NodeNumber) -> Verdict {
    cluster.kill(node);
    start_and_wait(cluster, node)
}
