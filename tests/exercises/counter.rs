//! Steps 8 to 11: a counter on three nodes must be linearizable, even under faults.
//!
//! Six clients keep sending `INCR visits` while the judge injects a fault into one node after
//! another. Afterwards it checks that a single counter could have produced all the replies. If one
//! client got 7 and another then got 7 or 6, no counter could have.

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use crate::checker::{self, Condition, History, Operation, Outcome};
use crate::client::{Client, NOT_CONNECTED, Protocol};
use crate::cluster::{Cluster, NodeNumber, Program, RECOVERY_TIMEOUT, RETRY_INTERVAL};
use crate::steps::start_replicated_cluster;
use crate::supervisor::exit_unless_pausing_works;
use crate::symptoms::find_swapped_reply;
use crate::transcript::{Event, EventKind, Transcript};
use crate::verdict::{BrokenPromise, Promise, Verdict};

const KEY: &str = "visits";
const NODE_COUNT: usize = 3;
const CLIENTS_PER_NODE: usize = 2;

/// How many increments must succeed during each fault, to show that the cluster is still available.
const INCREMENTS_PER_FAULT: usize = 10;

/// Step 8.
pub fn without_faults(program: &Program) -> Verdict {
    test_counter(program, Fault::None, Promise::UniqueNumbers)
}

/// Step 9.
pub fn with_idle_crashes(program: &Program) -> Verdict {
    test_counter(program, Fault::IdleCrash, Promise::Failover)
}

/// Step 10.
pub fn with_crashes_under_load(program: &Program) -> Verdict {
    test_counter(program, Fault::CrashUnderLoad, Promise::CrashSafety)
}

/// Step 11.
pub fn with_pauses(program: &Program) -> Verdict {
    exit_unless_pausing_works();
    test_counter(program, Fault::Pause, Promise::NoStaleLeader)
}

/// What happens to each node in turn.
#[derive(Clone, Copy)]
enum Fault {
    None,
    /// The node is killed, and later restarted, while the clients send no requests.
    IdleCrash,
    /// The node is killed, and later restarted, while requests are in flight.
    CrashUnderLoad,
    /// The node is paused, and later resumed.
    Pause,
}

fn test_counter(program: &Program, fault: Fault, promise: Promise) -> Verdict {
    let cluster = start_replicated_cluster(program, NODE_COUNT)?;
    let workload = &Workload {
        cluster: &cluster,
        protocol: detect_protocol(&cluster)?,
        acked_count: AtomicUsize::new(0),
        is_idle: AtomicBool::new(false),
        is_stopped: AtomicBool::new(false),
    };

    thread::scope(|scope| {
        for _ in 0..CLIENTS_PER_NODE {
            for node in cluster.nodes() {
                scope.spawn(move || workload.run_client(node));
            }
        }

        // Stop the clients even after a failure, or the scope would wait for them forever.
        let verdict = cluster.nodes().try_for_each(|node| workload.inject_fault(fault, node));
        workload.is_stopped.store(true, Ordering::Relaxed);
        verdict
    })?;

    check_history(&cluster.transcript, KEY, promise)
}

/// Finds the protocol in which the program accepts `INCR`.
///
/// A refusal says little: it may come from a follower, or during an election. So this keeps trying
/// all nodes in both protocols.
pub fn detect_protocol(cluster: &Cluster) -> Result<Protocol, BrokenPromise> {
    let deadline = Instant::now() + RECOVERY_TIMEOUT;
    let mut sent_count = 0;

    while Instant::now() < deadline {
        for protocol in [Protocol::Line, Protocol::Resp] {
            for node in cluster.nodes() {
                sent_count += 1;
                match increment(&mut cluster.connect(node), KEY, protocol) {
                    // The requests that failed may have counted too.
                    Some(number) if (1..=sent_count).contains(&number) => return Ok(protocol),
                    Some(_) => {
                        return Err(cluster.transcript.report(Promise::Increment, &[KEY], "1"));
                    }
                    None => {}
                }
            }
        }
        sleep(RETRY_INTERVAL);
    }
    Err(cluster.transcript.report(Promise::Increment, &[KEY], "1, from at least one node"))
}

/// Sends one `INCR`, and returns the reply if it is a number.
pub fn increment(client: &mut Client, key: &str, protocol: Protocol) -> Option<u64> {
    let reply = match protocol {
        Protocol::Line => client.request(&format!("INCR {key}")),
        Protocol::Resp => client.request_resp(&[b"INCR", key.as_bytes()]),
    };
    reply.parse().ok()
}

/// Calls `send` with a connection to one node after another, until it returns a number. Gives up
/// after [`RECOVERY_TIMEOUT`].
pub fn try_each_node(cluster: &Cluster, send: impl Fn(&mut Client) -> Option<u64>) -> Option<u64> {
    let deadline = Instant::now() + RECOVERY_TIMEOUT;
    while Instant::now() < deadline {
        for node in cluster.nodes() {
            if let Some(number) = send(&mut cluster.connect(node)) {
                return Some(number);
            }
        }
        sleep(RETRY_INTERVAL);
    }
    None
}

/// The state that the client threads share with the thread that injects faults.
struct Workload<'a> {
    cluster: &'a Cluster,
    protocol: Protocol,
    /// How many increments have been answered with a number.
    acked_count: AtomicUsize,
    /// Tells the clients to send nothing for now.
    is_idle: AtomicBool,
    /// Tells the clients to exit.
    is_stopped: AtomicBool,
}

impl Workload<'_> {
    /// Increments the counter until stopped, and moves on to the next node after each failure.
    fn run_client(&self, first_node: NodeNumber) {
        let mut client = self.cluster.connect(first_node);
        while !self.is_stopped.load(Ordering::Relaxed) {
            sleep(Duration::from_millis(5));
            if self.is_idle.load(Ordering::Relaxed) {
                continue;
            }

            if increment(&mut client, KEY, self.protocol).is_some() {
                self.acked_count.fetch_add(1, Ordering::Relaxed);
            } else {
                client = self.cluster.connect(self.cluster.node_after(client.node));
            }
        }
    }

    /// Injects a fault into one node, checks that the cluster makes progress, and ends the fault.
    fn inject_fault(&self, fault: Fault, node: NodeNumber) -> Verdict {
        match fault {
            Fault::None => {}
            Fault::IdleCrash => self.while_idle(|| self.cluster.kill(node)),
            Fault::CrashUnderLoad => self.cluster.kill(node),
            Fault::Pause => self.cluster.pause(node),
        }

        let is_node_missing = !matches!(fault, Fault::None);
        let promise = if is_node_missing { Promise::Availability } else { Promise::Progress };
        self.wait_for_progress(promise)?;

        match fault {
            Fault::None => {}
            Fault::IdleCrash => self.while_idle(|| self.cluster.start_node(node))?,
            Fault::CrashUnderLoad => self.cluster.start_node(node)?,
            Fault::Pause => self.cluster.resume(node),
        }

        // Let the node catch up before the next one fails.
        sleep(Duration::from_secs(2));
        Ok(())
    }

    /// Runs `action` with a second of silence before and after it, so that replication can finish.
    fn while_idle<T>(&self, action: impl FnOnce() -> T) -> T {
        self.is_idle.store(true, Ordering::Relaxed);
        sleep(Duration::from_secs(1));

        let result = action();

        sleep(Duration::from_secs(1));
        self.is_idle.store(false, Ordering::Relaxed);
        result
    }

    /// Waits at least two seconds, and until [`INCREMENTS_PER_FAULT`] more increments succeeded.
    fn wait_for_progress(&self, promise: Promise) -> Verdict {
        let target = self.acked_count.load(Ordering::Relaxed) + INCREMENTS_PER_FAULT;
        let deadline = Instant::now() + RECOVERY_TIMEOUT;

        sleep(Duration::from_secs(2));
        while self.acked_count.load(Ordering::Relaxed) < target {
            if Instant::now() >= deadline {
                self.cluster.record_exited_nodes();
                let expected = "more successful increments";
                return Err(self.cluster.transcript.report(promise, &[KEY], expected));
            }
            sleep(Duration::from_millis(10));
        }
        Ok(())
    }
}

/// An `INCR` request, and the number to which it set the counter.
struct Increment<'a> {
    event: &'a Event,
    number: u64,
}

impl Increment<'_> {
    /// Describes this increment to the checker, as a compare-and-set from the previous number.
    fn to_checker_event(&self, outcome: Outcome) -> checker::Event {
        let condition =
            if self.number <= 1 { Condition::Absent } else { Condition::Equals(self.number - 1) };
        let new_state = Some(self.number);
        let operation = Operation::ConditionalWrite { condition, new_state, succeeded: Some(true) };
        let client = self.event.node.expect("a request is sent to one node");
        checker::Event { client, start: self.event.start, operation, outcome }
    }

    /// Whether `later` got the same number as this increment, or a lower one although it started
    /// after this increment had ended.
    fn is_contradicted_by(&self, later: &Increment) -> bool {
        let is_duplicate = self.event.start < later.event.start && later.number == self.number;
        let went_backwards = self.event.end < later.event.start && later.number < self.number;
        is_duplicate || went_backwards
    }
}

/// Checks that the increments of `key` are linearizable.
pub fn check_history(transcript: &Transcript, key: &str, promise: Promise) -> Verdict {
    let events = transcript.events_about(&[key]);
    let mut acked = Vec::new();
    let mut failed = Vec::new();
    for event in &events {
        if let EventKind::Request { reply, .. } = &event.kind {
            match reply.parse() {
                Ok(number) => acked.push(Increment { event, number }),
                // A blank reply reports no failure, and a request that was never sent has no
                // effect. So neither can excuse a gap in the numbers.
                Err(_) if reply.is_empty() || reply == NOT_CONNECTED => {}
                Err(_) => failed.push(event),
            }
        }
    }

    // A gap in the numbers must come from a request that failed but took effect anyway. Such a
    // request may take effect at any time after its start. So if any assignment of gaps to failed
    // requests works, giving the lowest gap to the earliest request does.
    let acked_numbers: HashSet<u64> = acked.iter().map(|increment| increment.number).collect();
    let highest = acked_numbers.iter().copied().max().unwrap_or(0);
    let gaps = (1..=highest).filter(|number| !acked_numbers.contains(number));

    let mut history = History::default();
    for (number, event) in gaps.zip(&failed) {
        history.add(key, Increment { event, number }.to_checker_event(Outcome::Unknown));
    }
    for increment in &acked {
        history.add(key, increment.to_checker_event(Outcome::Ok(increment.event.end)));
    }
    if history.check().is_ok() {
        return Ok(());
    }

    // If replies reach the wrong clients, the numbers say nothing about the counter itself.
    if let Some(broken) = find_swapped_reply(transcript, &failed) {
        return Err(broken);
    }

    // The checker's own explanation is too general for a learner, so look for a simple one.
    if let Some(evidence) = find_closest_contradiction(&acked) {
        let expected = "a higher number in the second reply";
        return Err(transcript.report_events(promise, evidence, expected));
    }

    // No two replies contradict each other, so the counter has grown without enough requests.
    let expected = format!("at most {}, the number of requests", acked.len() + failed.len());
    Err(transcript.report(Promise::AtMostOnce, &[key], &expected))
}

/// Of all pairs of increments that contradict each other, returns the one that is closest in time.
fn find_closest_contradiction(acked: &[Increment]) -> Option<Vec<Event>> {
    let mut closest = None;
    let mut shortest_span = u64::MAX;
    for earlier in acked {
        for later in acked {
            let span = later.event.end.abs_diff(earlier.event.start);
            if earlier.is_contradicted_by(later) && span < shortest_span {
                closest = Some(vec![earlier.event.clone(), later.event.clone()]);
                shortest_span = span;
            }
        }
    }
    closest
}
