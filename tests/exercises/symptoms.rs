//! Chooses the promise to report, and with it the hint, from what a store has actually replied.
//!
//! Suppose that a step reads `colour` from a node, and does not get `blue`. The step was aimed at
//! stale reads, but the store may have any bug. It may have stopped making progress, handed out
//! the reply to another request, or lost the write. A hint about stale reads would then send the
//! learner to code that is correct. So the judge looks at the reply, and asks again if that can
//! tell two causes apart. If the symptom still fits unrelated causes, the report has no hint.
//!
//! All of this happens after a check has failed. It never changes whether a store passes.

use std::thread::sleep;
use std::time::Duration;

use crate::client::is_failure;
use crate::cluster::{Cluster, NodeNumber};
use crate::transcript::{Event, EventKind, Transcript};
use crate::verdict::{BrokenPromise, Promise, Verdict};

/// How long a node that is merely behind gets to catch up, before a write counts as lost.
const CATCH_UP_TIME: Duration = Duration::from_secs(4);

/// What is wrong with a reply that a check does not accept.
#[derive(Clone, Copy, PartialEq)]
enum Symptom {
    /// The request was refused, or got no reply.
    NoProgress,
    /// The request could have got this reply at another time, such as a key's earlier value.
    WrongState,
    /// The request can never get this reply, but another one of the step can: `OK` for a `GET`.
    OtherRequestsReply,
    /// No request of the step can get this reply.
    Nonsense,
}

/// The requests that a step has sent so far.
struct SentRequests(Vec<String>);

impl SentRequests {
    fn of(transcript: &Transcript) -> SentRequests {
        let mut requests = Vec::new();
        for event in transcript.events() {
            if let EventKind::Request { request, .. } = event.kind {
                requests.push(request);
            }
        }
        requests.sort();
        requests.dedup();
        SentRequests(requests)
    }

    fn classify(&self, request: &str, reply: &str) -> Symptom {
        if is_failure(reply) {
            Symptom::NoProgress
        } else if self.is_possible_reply(request, reply) {
            Symptom::WrongState
        } else if self.0.iter().any(|other| self.is_possible_reply(other, reply)) {
            Symptom::OtherRequestsReply
        } else {
            Symptom::Nonsense
        }
    }

    /// Whether some order of the requests gives this reply to `request`.
    fn is_possible_reply(&self, request: &str, reply: &str) -> bool {
        match request.split_once(' ') {
            Some(("GET", key)) => {
                reply == "NOT_FOUND" || self.0.contains(&format!("PUT {key} {reply}"))
            }
            Some(("PUT" | "DELETE", _)) => reply == "OK",
            // The remaining requests count something.
            _ => reply.parse::<u64>().is_ok(),
        }
    }
}

/// Builds the report for an unacceptable reply to a request with a key, such as `GET colour`.
/// `promise` is the one that is broken if the reply shows a wrong state of that key.
pub fn report_reply(
    cluster: &Cluster,
    request: &str,
    reply: &str,
    expected: &str,
    promise: Promise,
) -> BrokenPromise {
    let transcript = &cluster.transcript;
    let keys = [request.split(' ').nth(1).expect("the request has a key")];

    match SentRequests::of(transcript).classify(request, reply) {
        Symptom::NoProgress => report_no_progress(cluster, &keys, expected),
        Symptom::WrongState => transcript.report(promise, &keys, expected),
        Symptom::OtherRequestsReply => transcript.report(Promise::OwnReply, &keys, expected),
        Symptom::Nonsense => transcript.report(promise, &keys, expected).without_hint(),
    }
}

/// Builds the report for requests that were refused, or got no reply, for too long.
pub fn report_no_progress(cluster: &Cluster, keys: &[&str], expected: &str) -> BrokenPromise {
    cluster.record_exited_nodes();
    cluster.transcript.report(Promise::Progress, keys, expected)
}

/// Returns a report if one of these requests got a reply that only another request can get.
pub fn find_swapped_reply(transcript: &Transcript, events: &[&Event]) -> Option<BrokenPromise> {
    let sent = SentRequests::of(transcript);
    for &event in events {
        if let EventKind::Request { request, reply } = &event.kind
            && sent.classify(request, reply) == Symptom::OtherRequestsReply
        {
            let expected = format!("a reply that fits {request}");
            let evidence = vec![event.clone()];
            return Some(transcript.report_events(Promise::OwnReply, evidence, &expected));
        }
    }
    None
}

/// Reads a key whose only write was acknowledged, while all running nodes can reach each other.
/// `promise` is the one that is broken if that write is lost.
pub fn check_write_survives(
    cluster: &Cluster,
    node: NodeNumber,
    key: &str,
    value: &str,
    promise: Promise,
) -> Verdict {
    let request = format!("GET {key}");
    let reply = cluster.request_with_retries(node, &request);
    if reply == value {
        return Ok(());
    }
    if reply != "NOT_FOUND" {
        return Err(report_reply(cluster, &request, &reply, value, promise));
    }

    // The write is lost, or only not yet visible. A new leader may commit its predecessor's entries
    // only along with one of its own (§5.4.2), so give it one.
    let report_if_lost = cluster.transcript.report(promise, &[key], value);
    cluster.request_with_retries(node, "PUT weather fine");
    sleep(CATCH_UP_TIME);

    if cluster.request_with_retries(node, &request) == value {
        let expected = format!("{value} in the earlier reply too");
        return Err(cluster.transcript.report(Promise::NoStaleRead, &[key], &expected));
    }

    let mut is_lost_everywhere = true;
    for other in cluster.started_nodes() {
        is_lost_everywhere &= cluster.request(other, &request) == "NOT_FOUND";
    }
    if is_lost_everywhere {
        return Err(report_if_lost);
    }

    // The nodes disagree, or some no longer reply. Most mistakes in Raft can end like that.
    cluster.record_exited_nodes();
    Err(cluster.transcript.report(promise, &[key], value).without_hint())
}
