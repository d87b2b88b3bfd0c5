//! The histories that clients observe on real servers are linearizable, on a single node and with
//! `--raft`.
//!
//! A *history* lists each operation with its result, and the times at which it began and ended. It
//! is *linearizable* if each operation can be given one instant between those times, so that a
//! single copy of the data would have given the same results. For example, once `SET a 2` has been
//! acknowledged, or any client has read that 2, no read that starts later may return the older 1.

use std::time::{Duration, Instant};

use super::injection::Fault;
use super::workload::{ALL_KEYS, PLAIN_KEYS, assert_linearizable, record_history, wait_for_puts};
use crate::common::{
    FAULT_INJECTION, Node, RaftCluster, WAIT_TIMEOUT, in_threads, poll, start_in_memory,
    under_load, wait_until,
};
use crate::linearizability::{Event, Outcome, Recorder, Session};

const SEED: u64 = 1;

/// Even one node can violate linearizability: if it shows a write to a reader before the write is
/// in its log, a crash brings the older value back.
#[test]
fn a_single_node_is_linearizable_also_when_it_is_killed() {
    const KILLS: usize = 3;
    const PUTS_BETWEEN_KILLS: u64 = 300;

    let mut node = Node::disk().start();

    let recorder = record_history(&[node.client_address()], PLAIN_KEYS, SEED, |recorder| {
        for _ in 0..KILLS {
            wait_for_puts(recorder, PUTS_BETWEEN_KILLS);
            node.restart();
        }
        wait_for_puts(recorder, PUTS_BETWEEN_KILLS);
    });

    assert_linearizable(&recorder, &node);
    let was_interrupted = list_events(&recorder).any(|event| event.outcome == Outcome::Unknown);
    assert!(was_interrupted, "no kill has hit an operation, so the test proves little");
}

/// `DEL` reports whether the key existed. If it checked and deleted in two steps, two clients could
/// both be told that they had deleted the same value.
#[test]
fn deletes_at_a_single_node_are_linearizable() {
    const CLIENTS: usize = 4;
    const ROUNDS: usize = 300;

    let node = Node::memory().start();
    let addresses = [node.client_address()];
    let recorder = Recorder::new();

    in_threads(CLIENTS, |client| {
        let mut session = Session::new(&recorder, client, &addresses);
        for _ in 0..ROUNDS {
            let completions = [session.put("a"), session.get("a"), session.delete("a")];
            assert_eq!(completions, [true; 3], "an operation failed without a fault");
        }
    });

    assert_linearizable(&recorder, &node);
}

/// In eventual mode, both sides of a partition keep serving, so a client on one side misses writes
/// that the other side has acknowledged. This is the price of staying available. It also shows that
/// these clients and the checker can detect a violation.
#[test]
fn two_partitioned_nodes_are_not_linearizable() {
    let [first, second] = start_in_memory(&[FAULT_INJECTION]);
    first.set_partitioned(true);
    let addresses = [first.client_address(), second.client_address()];

    let recorder =
        record_history(&addresses, PLAIN_KEYS, SEED, |recorder| wait_for_puts(recorder, 500));

    let violation = recorder.check().expect_err("each node has values of its own");
    println!("{violation}");
}

/// A cluster that refused every request would be linearizable too. So in a healthy cluster, no
/// operation may fail, whichever node receives it.
#[test]
fn without_a_fault_every_raft_node_acknowledges_every_write() {
    let cluster = RaftCluster::start_patient(3, WAIT_TIMEOUT);
    let addresses = cluster.addresses();

    let recorder =
        record_history(&addresses, ALL_KEYS, SEED, |recorder| wait_for_puts(recorder, 500));

    let failed_event = list_events(&recorder).find(|event| event.end().is_none());
    assert_eq!(failed_event, None);
    assert_linearizable(&recorder, &cluster[0]);
}

/// A rolling upgrade has to stop the leader at some point. The followers elect a new one as soon as
/// it has resigned. Otherwise every client would wait for a whole election timeout.
#[test]
fn a_graceful_stop_of_the_leader_loses_nothing_and_stalls_no_client() {
    const STOPS: usize = 3;
    // So long that even a busy machine elects a leader much sooner.
    const ELECTION_TIMEOUT: Duration = Duration::from_secs(20);
    const STALL_MAX: Duration = Duration::from_secs(15);

    let mut cluster = RaftCluster::start_patient(3, ELECTION_TIMEOUT);

    let mut stalls = Vec::new();
    let recorder = record_history(&cluster.addresses(), PLAIN_KEYS, SEED, |recorder| {
        for _ in 0..STOPS {
            wait_for_puts(recorder, 100);
            let leader = cluster.leader();

            let stopped_at = Instant::now();
            cluster[leader].stop();
            wait_for_puts(recorder, 10);
            stalls.push(stopped_at.elapsed());

            cluster[leader].restart();
            cluster.wait_for_voters(3);
        }
    });

    stalls.sort();
    assert!(stalls[STOPS / 2] < STALL_MAX, "ten more writes took {stalls:?}");
    let longest_wait = list_events(&recorder).filter_map(measure_latency).max().unwrap();
    assert!(longest_wait < STALL_MAX, "a client waited {longest_wait:?}");
    assert_linearizable(&recorder, &cluster[cluster.leader()]);
}

/// A full leader has writes in its line, and its followers have declined writes in their queues. A
/// change of leader must neither repeat one of those, nor revive one that was reported as failed.
#[test]
#[ignore = "writes hundreds of megabytes"]
fn histories_are_linearizable_while_full_leaders_are_replaced() {
    // Together, they have about twice the budget of 8 MiB in flight.
    const FILLERS: usize = 9;

    let options = ["--max-memory=32MiB", FAULT_INJECTION];
    let log_filter = "info,kvstore::consensus::clients::forward=debug";
    let nodes = (0..3).map(|_| Node::raft().with(&options).env("RUST_LOG", log_filter));
    let mut cluster = RaftCluster::from_nodes(nodes);
    let addresses = cluster.addresses();

    let recorder = record_history(&addresses, ALL_KEYS, SEED, |recorder| {
        under_load(
            FILLERS,
            |client, should_continue| {
                fill_log(&addresses[client % addresses.len()], should_continue)
            },
            || {
                for fault in [Fault::Kill, Fault::Pause, Fault::Partition] {
                    wait_for_puts(recorder, 20);
                    replace_full_leader(&mut cluster, fault);
                }
                wait_for_puts(recorder, 20);
            },
        );
    });

    cluster.wait_until_converged();
    assert_linearizable(&recorder, &cluster[cluster.leader()]);
}

/// Keeps sending short requests, each of which adds a whole large value to the log.
fn fill_log(address: &str, should_continue: impl Fn() -> bool) {
    let burst = ["SETRANGE filler 500000 x"; 4].join("; ");
    let unused_recorder = Recorder::new();
    let addresses = [address.to_string()];
    let mut session = Session::new(&unused_recorder, 0, &addresses);

    while should_continue() {
        // A fault makes some of these fail.
        let _ = session.send(&burst);
    }
}

/// Waits until a leader reports that it is full, and gives it `fault` until another node leads.
fn replace_full_leader(cluster: &mut RaftCluster, fault: Fault) {
    let count_reports = |node: &Node| node.log().matches("the leader is full").count();
    let counts_before: Vec<usize> = cluster.nodes.iter().map(count_reports).collect();
    let leader = poll("a leader is full", || {
        let leader = cluster.leader();
        (count_reports(&cluster[leader]) > counts_before[leader]).then_some(leader)
    });

    fault.begin(&mut cluster[leader]);
    wait_until("another node leads", || {
        let mut others = (0..cluster.nodes.len()).filter(|index| *index != leader);
        others.any(|index| cluster[index].connect().info("role") == "master")
    });
    fault.end(&mut cluster[leader]);
}

/// Returns the recorded operations on all keys.
fn list_events(recorder: &Recorder) -> impl Iterator<Item = Event> {
    recorder.history().keys.into_values().flatten()
}

/// Returns how long an operation took, or `None` if it did not complete.
fn measure_latency(event: Event) -> Option<Duration> {
    Some(Duration::from_micros(event.end()? - event.start))
}
