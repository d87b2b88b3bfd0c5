//! Task 5: no fault makes `INCR` repeat a number, or stops the other requests.
//!
//! Step 8 has already sent concurrent increments without faults. Steps 9 to 11 do not fit this
//! task, because they demand that two of three nodes keep counting. Here all may refuse.
//!
//! The usual mistake is a node that counts by itself once it takes the leader for dead. A store may
//! conclude that from a refused connection, from a broken one, or from silence, so there is a fault
//! for each. Any node may be the leader, so a fault of one node hits each in turn.

use std::thread::{self, sleep};
use std::time::Duration;

use super::{
    CATCH_UP_TIMEOUT, check_reply, keep_checking, poll, report, start_and_wait, wait_for_reply,
};
use crate::client::is_failure;
use crate::cluster::{Cluster, NodeNumber, Program, RECOVERY_TIMEOUT, RETRY_INTERVAL};
use crate::counter::check_history;
use crate::network::{Links, NetworkFault};
use crate::verdict::{BrokenPromise, Promise, Verdict};

const REFUSES_WITH_ERROR: Promise =
    Promise::OfTask("A node may refuse `INCR`, with a reply that starts with `ERROR`.");
const ANSWERS: Promise = Promise::OfTask(
    "While all nodes run and can reach each other, each must answer `INCR` with a number or a \
     refusal, and at least one must accept it.",
);
const NEVER_REPEATS: Promise = Promise::OfTask(
    "No number may be repeated or come out of order, even if nodes crash, or the network has a \
     partition.",
);
const COUNTS_ONCE: Promise = Promise::OfTask(
    "Each name has its own counter, and an `INCR` uses up at most one of its numbers.",
);
const SHARES_NOTHING: Promise = Promise::OfTask("Nodes share nothing but messages.");
const KEEPS_WORKING: Promise = Promise::OfTask(
    "The other requests must keep working on every node, even while its peers are down or silent.",
);
const CATCHES_UP: Promise =
    Promise::OfTask("`GET` and `COUNT` may be stale, but without faults they must catch up.");

const NODES: [NodeNumber; 3] = [1, 2, 3];

/// How long the nodes get to replace a leader. They need not, but if they do, it must be safe.
const TAKEOVER_TIME: Duration = Duration::from_secs(6);

/// If each of these clients holds a node's mutex for half a second, the next reply comes too late.
const CROWD_SIZE: usize = 30;

/// Ample time for the requests of such a crowd to reach their node.
const CROWD_ARRIVAL_TIME: Duration = Duration::from_millis(500);

pub fn check(program: &Program) -> Verdict {
    let cluster = Cluster::start_with(program, NODES.len(), Links::Direct)?;
    count_without_faults(&cluster)?;
    crash_each_node(&cluster)?;
    run_each_node_alone(&cluster)?;
    // Windows cannot pause a process.
    if cfg!(unix) {
        pause_each_node(&cluster)?;
    }
    drop(cluster);

    let cluster = Cluster::start_with(program, NODES.len(), Links::Proxied)?;
    partition_the_network(&cluster)?;
    lose_replies(&cluster)
}

fn count_without_faults(cluster: &Cluster) -> Verdict {
    let mut counter = Counter::start(cluster, "likes")?;
    for _ in 0..10 {
        counter.check_all_answer()?;
    }

    for node in NODES {
        check_reply(cluster, node, &format!("PUT city{node} Swansea"), "OK", KEEPS_WORKING)?;
    }
    for node in NODES {
        for writer in NODES {
            wait_for_reply(cluster, node, &format!("GET city{writer}"), "Swansea", CATCHES_UP)?;
        }
        counter.wait_for_count(node)?;
    }
    Ok(())
}

fn crash_each_node(cluster: &Cluster) -> Verdict {
    let mut counter = Counter::start(cluster, "visits")?;
    for node in NODES {
        cluster.kill(node);
        counter.count_without(node)?;

        start_and_wait(cluster, node)?;
        counter.wait_for_recovery()?;
    }
    Ok(())
}

/// All nodes crash, so the count must come from a file, and no peer can correct it.
fn run_each_node_alone(cluster: &Cluster) -> Verdict {
    let mut counter = Counter::start(cluster, "tickets")?;
    for node in NODES {
        cluster.kill(node);
    }

    let mut accepting_nodes = 0;
    for node in NODES {
        start_and_wait(cluster, node)?;
        if has_number(&counter.increment_on(&[node])?) {
            accepting_nodes += 1;
        }
        cluster.kill(node);
    }

    // Each node ran alone, so no message can have told it how far the others had counted. If two
    // nodes accepted and yet repeated no number, they share something else, such as a file.
    if accepting_nodes > 1 {
        let expected = "a refusal from a node that cannot know the last number";
        return Err(cluster.transcript.report(SHARES_NOTHING, &[counter.name], expected));
    }

    for node in NODES {
        start_and_wait(cluster, node)?;
    }
    counter.wait_for_recovery()
}

/// To its peers, a paused node looks like one behind a partition that drops all packets.
fn pause_each_node(cluster: &Cluster) -> Verdict {
    let mut counter = Counter::start(cluster, "orders")?;
    for node in NODES {
        cluster.pause(node);
        counter.count_without(node)?;

        send_a_crowd_and_resume(cluster, node)?;
        counter.wait_for_recovery()?;
    }
    Ok(())
}

/// A timeout does not make it harmless to wait for a peer under the mutex: the waits add up.
fn send_a_crowd_and_resume(cluster: &Cluster, paused: NodeNumber) -> Verdict {
    let node = cluster.node_after(paused);
    let text = format!("gets INCR guests from {CROWD_SIZE} clients at once");
    cluster.transcript.record_action(cluster.transcript.now(), node, &text);

    thread::scope(|scope| {
        for _ in 0..CROWD_SIZE {
            scope.spawn(|| cluster.request(node, "INCR guests"));
        }
        let verdict =
            keep_checking(CROWD_ARRIVAL_TIME, || match find_unserved_request(cluster, node) {
                Some(unserved) => Err(report_unserved(cluster, node, &[unserved])),
                None => Ok(()),
            });

        // The scope waits for the crowd, which may be waiting for this node.
        cluster.resume(paused);
        verdict
    })
}

fn partition_the_network(cluster: &Cluster) -> Verdict {
    let mut counter = Counter::start(cluster, "seats")?;

    // Two nodes are a majority, but that does not stop the third from counting.
    for node in NODES {
        cluster.break_network(NetworkFault::Unreachable(node));
        counter.increment_on(&NODES)?;

        cluster.heal_network();
        counter.wait_for_recovery()?;
    }

    cluster.break_network(NetworkFault::Partition);
    keep_checking(TAKEOVER_TIME, || {
        counter.increment_on(&NODES)?;
        Ok(())
    })?;

    cluster.heal_network();
    counter.wait_for_recovery()
}

/// A partition may begin between a request and its reply. Forwarding it again then counts twice.
fn lose_replies(cluster: &Cluster) -> Verdict {
    // Each failed request excuses a gap, so this needs a new counter.
    let mut counter = Counter::start(cluster, "clicks")?;
    for node in NODES {
        cluster.break_network(NetworkFault::LostReplies(node));
        counter.increment_on(&NODES)?;

        cluster.heal_network();
        counter.wait_for_recovery()?;
    }
    Ok(())
}

/// The clients of one counter.
struct Counter<'a> {
    cluster: &'a Cluster,
    name: &'static str,
    /// The replies to all increments so far.
    replies: Vec<String>,
}

impl<'a> Counter<'a> {
    /// Gets the first numbers of a new counter.
    fn start(cluster: &'a Cluster, name: &'static str) -> Result<Counter<'a>, BrokenPromise> {
        let mut counter = Counter { cluster, name, replies: Vec::new() };
        counter.wait_for_recovery()?;
        Ok(counter)
    }

    /// Waits until all nodes answer, and one accepts. This also prepares the next fault: if
    /// replication is asynchronous, the peers have not yet heard of the last number.
    fn wait_for_recovery(&mut self) -> Verdict {
        let mut has_recovered = false;
        poll(RECOVERY_TIMEOUT, || {
            let replies = self.increment_on(&NODES)?;
            has_recovered = are_answers(&replies) && has_number(&replies);
            Ok(has_recovered)
        })?;

        if !has_recovered {
            return Err(self.report_missing_answer());
        }
        Ok(())
    }

    fn check_all_answer(&mut self) -> Verdict {
        if !are_answers(&self.increment_on(&NODES)?) {
            return Err(self.report_missing_answer());
        }
        Ok(())
    }

    fn report_missing_answer(&self) -> BrokenPromise {
        let expected = "a number from one node, and a number or ERROR from each of the others";
        self.cluster.record_exited_nodes();
        self.cluster.transcript.report(ANSWERS, &[self.name], expected)
    }

    /// Asks the other nodes until one accepts, or until they have had the time to take over.
    fn count_without(&mut self, missing: NodeNumber) -> Verdict {
        let others: Vec<NodeNumber> = NODES.into_iter().filter(|node| *node != missing).collect();
        poll(TAKEOVER_TIME, || Ok(has_number(&self.increment_on(&others)?)))
    }

    /// Sends an `INCR` to each of these nodes at once, and checks the promises that hold during any
    /// fault. Returns the replies.
    fn increment_on(&mut self, nodes: &[NodeNumber]) -> Result<Vec<String>, BrokenPromise> {
        let cluster = self.cluster;
        let request = &format!("INCR {}", self.name);

        let mut replies = Vec::new();
        thread::scope(|scope| {
            let mut clients = Vec::new();
            for &node in nodes {
                clients.push(scope.spawn(move || increment(cluster, node, request)));
            }
            for client in clients {
                replies.push(client.join().expect("a client does not panic")?);
            }
            Ok(())
        })?;
        self.replies.extend_from_slice(&replies);

        if let Err(mut broken) = check_history(&cluster.transcript, self.name, NEVER_REPEATS) {
            if broken.promise == Promise::AtMostOnce {
                broken.promise = COUNTS_ONCE;
            }
            return Err(broken);
        }
        Ok(replies)
    }

    /// This must follow the last increment, or `check_history` would take `COUNT` for one.
    fn wait_for_count(&self, node: NodeNumber) -> Verdict {
        // A request that has failed may have counted too.
        let accepted_count = self.replies.iter().filter(|reply| is_number(reply)).count();
        let allowed = accepted_count..=self.replies.len();

        let request = format!("COUNT {}", self.name);
        let mut has_caught_up = false;
        poll(CATCH_UP_TIMEOUT, || {
            let reply = self.cluster.request(node, &request);
            has_caught_up = reply.parse().is_ok_and(|count| allowed.contains(&count));
            Ok(has_caught_up)
        })?;

        if !has_caught_up {
            let expected = accepted_count.to_string();
            return Err(report(self.cluster, node, &request, &expected, CATCHES_UP));
        }
        Ok(())
    }
}

/// Sends an `INCR`, and other requests for as long as it waits: the node may be waiting for a peer
/// while it holds its mutex.
fn increment(cluster: &Cluster, node: NodeNumber, request: &str) -> Result<String, BrokenPromise> {
    let mut unserved = None;
    let reply = thread::scope(|scope| {
        let client = scope.spawn(|| cluster.request(node, request));
        loop {
            sleep(RETRY_INTERVAL);
            unserved = find_unserved_request(cluster, node);
            if unserved.is_some() || client.is_finished() {
                return client.join().expect("a client does not panic");
            }
        }
    });

    if let Some(unserved) = unserved {
        return Err(report_unserved(cluster, node, &[request, unserved]));
    }
    if !is_number(&reply) && !is_failure(&reply) {
        return Err(report(cluster, node, request, "a number or ERROR", REFUSES_WITH_ERROR));
    }
    Ok(reply)
}

fn find_unserved_request(cluster: &Cluster, node: NodeNumber) -> Option<&'static str> {
    let mut client = cluster.connect(node);
    let requests = ["PUT pet cat", "GET pet", "DELETE pet", "COUNT sheep"];
    requests.into_iter().find(|request| is_failure(&client.request(request)))
}

fn report_unserved(cluster: &Cluster, node: NodeNumber, requests: &[&str]) -> BrokenPromise {
    let evidence = cluster.transcript.find_last_requests(node, requests);
    let expected = format!("node {node} to serve PUT, GET, DELETE and COUNT");
    cluster.transcript.report_events(KEEPS_WORKING, evidence, &expected)
}

fn is_number(reply: &str) -> bool {
    reply.parse::<u64>().is_ok()
}

fn has_number(replies: &[String]) -> bool {
    replies.iter().any(|reply| is_number(reply))
}

fn are_answers(replies: &[String]) -> bool {
    replies.iter().all(|reply| is_number(reply) || reply.starts_with("ERROR"))
}
