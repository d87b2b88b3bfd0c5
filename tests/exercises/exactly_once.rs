//! Step 18, which is optional: a client may repeat a request, and it is still executed only once.
//!
//! `ONCE ann 7 INCR visits` is request number 7 of the client `ann` (§8 of the Raft paper). The
//! judge repeats each request until it gets a number, and only then sends a new one. So, unlike in
//! step 10, no outcome stays unknown, and the judge knows the exact reply to every request.

use std::thread;

use crate::cluster::{Cluster, Program};
use crate::consensus::start_led_by_node_1;
use crate::counter::try_each_node;
use crate::network::NetworkFault;
use crate::symptoms::report_no_progress;
use crate::verdict::{Promise, Verdict};

const KEY: &str = "visits";

/// Both clients use the same request numbers, so a store must tell the clients apart.
const CLIENTS: [&str; 2] = ["ann", "bob"];

/// An increment, and the only number that it may ever be answered with.
struct Request {
    line: String,
    expected: u64,
}

/// Creates requests, whose replies must be 1, 2, 3 and so on.
#[derive(Default)]
struct Requests {
    /// The number of each client's latest request.
    request_number: u64,
    /// The value of the counter after all requests so far.
    counter: u64,
}

impl Requests {
    /// Returns the next request of each client. They must be executed in this order.
    fn next_round(&mut self) -> [Request; 2] {
        self.request_number += 1;
        CLIENTS.map(|client| {
            self.counter += 1;
            let line = format!("ONCE {client} {} INCR {KEY}", self.request_number);
            Request { line, expected: self.counter }
        })
    }
}

/// Step 18: requests are repeated after a lost reply, after failovers, and after a full restart.
pub fn repeat_requests(program: &Program) -> Verdict {
    let cluster = start_led_by_node_1(program)?;
    let mut requests = Requests::default();

    for request in &requests.next_round() {
        cluster.break_network(NetworkFault::LostReplies(1));
        cluster.request(2, &request.line);
        cluster.heal_network();
        check_replies(&cluster, request)?;
    }

    // Node 1 leads, so there is at least one failover.
    for node in cluster.nodes() {
        let round = requests.next_round();
        check_round(&cluster, &round)?;
        cluster.kill(node);
        check_round(&cluster, &round)?;
        cluster.start_node(node)?;
    }

    let round = requests.next_round();
    check_round(&cluster, &round)?;
    for node in cluster.nodes() {
        cluster.kill(node);
    }
    for node in cluster.nodes() {
        cluster.start_node(node)?;
    }
    check_round(&cluster, &round)?;

    // A repetition may have got the right reply and still have counted. New requests show that.
    check_round(&cluster, &requests.next_round())
}

fn check_round(cluster: &Cluster, round: &[Request]) -> Verdict {
    round.iter().try_for_each(|request| check_replies(cluster, request))
}

/// Sends a request to all nodes at once, and then again until some node replies with a number. All
/// numbers must be the expected one.
fn check_replies(cluster: &Cluster, request: &Request) -> Verdict {
    // These copies can all be in the log before the first is applied. A leader that looks for
    // repetitions only when a request arrives then executes several.
    let mut numbers: Vec<u64> = Vec::new();
    thread::scope(|scope| {
        let mut senders = Vec::new();
        for node in cluster.nodes() {
            senders.push(scope.spawn(move || cluster.request(node, &request.line)));
        }
        for sender in senders {
            if let Ok(number) = sender.join().expect("a client does not panic").parse() {
                numbers.push(number);
            }
        }
    });

    let retried = try_each_node(cluster, |client| client.request(&request.line).parse().ok());
    numbers.extend(retried);

    let expected = format!("{} in reply to {}", request.expected, request.line);
    if numbers.iter().any(|number| *number != request.expected) {
        return Err(cluster.transcript.report(Promise::ExactlyOnce, &[KEY], &expected));
    }
    if retried.is_none() {
        return Err(report_no_progress(cluster, &[KEY], &expected));
    }
    Ok(())
}
