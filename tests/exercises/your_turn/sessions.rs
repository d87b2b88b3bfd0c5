//! Task 9: the three rules of client sessions hold for every request and every reply.
//!
//! Step 18 has already repeated increments across failovers. What is left concerns the state
//! machine, so one node is enough, and each scenario is a dialogue whose replies are known.

use std::thread::sleep;
use std::time::Instant;

use crate::client::is_failure;
use crate::cluster::{Cluster, Program, RECOVERY_TIMEOUT, RETRY_INTERVAL};
use crate::transcript::Event;
use crate::verdict::{BrokenPromise, Promise, Verdict};

const HIGHER: Promise = Promise::OfTask(
    "A request with a higher number is executed, and its number and reply are remembered.",
);
const SAME: Promise = Promise::OfTask(
    "A request with the same number is a retry. It gets the remembered reply, and is not executed.",
);
const LOWER: Promise =
    Promise::OfTask("A request with a lower number is a late duplicate, and gets an error.");
const NEVER_FORGETS: Promise =
    Promise::OfTask("The cluster never forgets a client, even after a failover or a restart.");
const UNTOUCHED: Promise =
    Promise::OfTask("No `PUT` or `DELETE` touches a session, whatever its key.");
const AS_BEFORE: Promise =
    Promise::OfTask("Requests without `ONCE` work as before, for every key.");

/// Exceeds a limit of 1,000 or 1,024 sessions.
const CROWD_SIZE: usize = 1_100;

/// With these, the third store says that it is slow. They do not come from its state machine.
const TRANSIENT_ERRORS: [&str; 2] = ["ERROR: timed out", "ERROR: no leader"];

pub fn check(program: &Program) -> Verdict {
    let cluster = Cluster::start(program, 1)?;
    retry_writes(&cluster)?;
    retry_reads(&cluster)?;
    retry_an_error(&cluster)?;
    send_late_duplicates(&cluster)?;
    skip_numbers(&cluster)?;
    use_similar_names(&cluster)?;
    write_likely_session_keys(&cluster)?;
    send_a_duplicate_after_a_restart(&cluster)?;
    serve_a_crowd(&cluster)
}

/// A second execution of a write shows only if another client has changed the key in between.
fn retry_writes(cluster: &Cluster) -> Verdict {
    let mut dialogue = Dialogue::new(cluster);
    dialogue.expect("ONCE ann 1 PUT pet a  black cat", "OK", HIGHER)?;
    dialogue.expect("GET pet", "a  black cat", HIGHER)?;
    dialogue.expect("PUT pet dog", "OK", AS_BEFORE)?;
    dialogue.expect("ONCE ann 1 PUT pet a  black cat", "OK", SAME)?;
    dialogue.expect("GET pet", "dog", SAME)?;

    dialogue.expect("ONCE ann 2 DELETE pet", "OK", HIGHER)?;
    dialogue.expect("GET pet", "NOT_FOUND", HIGHER)?;
    dialogue.expect("PUT pet dog", "OK", AS_BEFORE)?;
    dialogue.expect("ONCE ann 2 DELETE pet", "OK", SAME)?;
    dialogue.expect("GET pet", "dog", SAME)?;

    // The number alone makes a retry, whatever the request says.
    dialogue.expect("ONCE ann 2 GET pet", "OK", SAME)
}

fn retry_reads(cluster: &Cluster) -> Verdict {
    let mut dialogue = Dialogue::new(cluster);
    let mut old_value = "NOT_FOUND";

    for (number, new_value) in (1..).zip([" a:b, c|d=e", "", "ONCE upon a time", "the end"]) {
        let read = format!("ONCE bob {number} GET story");
        dialogue.expect(&read, old_value, HIGHER)?;
        dialogue.expect(&format!("PUT story {new_value}"), "OK", AS_BEFORE)?;
        dialogue.expect(&read, old_value, SAME)?;
        old_value = new_value;
    }
    Ok(())
}

fn retry_an_error(cluster: &Cluster) -> Verdict {
    let mut dialogue = Dialogue::new(cluster);
    dialogue.expect("PUT age unknown", "OK", AS_BEFORE)?;
    let error = dialogue.expect_error("ONCE cleo 1 INCR age", HIGHER)?;

    dialogue.expect("PUT age 30", "OK", AS_BEFORE)?;
    dialogue.expect("ONCE cleo 1 INCR age", &error, SAME)?;
    dialogue.expect("ONCE cleo 2 INCR age", "31", HIGHER)
}

fn send_late_duplicates(cluster: &Cluster) -> Verdict {
    let mut dialogue = Dialogue::new(cluster);
    dialogue.expect("ONCE dan 1 INCR visits", "1", HIGHER)?;
    dialogue.expect("ONCE dan 2 INCR visits", "2", HIGHER)?;

    for request in ["INCR visits", "GET visits", "PUT visits 7", "DELETE visits"] {
        dialogue.expect_error(&format!("ONCE dan 1 {request}"), LOWER)?;

        // The error must have changed neither the map nor the session.
        dialogue.expect("GET visits", "2", LOWER)?;
        dialogue.expect("ONCE dan 2 INCR visits", "2", SAME)?;
    }
    Ok(())
}

/// As text, 10 comes before 9. And the last numbers do not fit a small integer type.
fn skip_numbers(cluster: &Cluster) -> Verdict {
    let mut dialogue = Dialogue::new(cluster);
    for (count, number) in (1..).zip([9, 10, 200, 999_999_999, 1_000_000_000]) {
        let request = format!("ONCE eve {number} INCR likes");
        dialogue.expect(&request, &count.to_string(), HIGHER)?;
        dialogue.expect(&request, &count.to_string(), SAME)?;
        dialogue.expect_error(&format!("ONCE eve {} INCR likes", number - 1), LOWER)?;
    }
    Ok(())
}

fn use_similar_names(cluster: &Cluster) -> Verdict {
    let mut dialogue = Dialogue::new(cluster);
    dialogue.expect("ONCE fay 11 INCR seats", "1", HIGHER)?;
    dialogue.expect("ONCE fay1 1 INCR seats", "2", HIGHER)?;
    dialogue.expect("ONCE Fay 1 INCR seats", "3", HIGHER)?;
    dialogue.expect("ONCE fay 11 INCR seats", "1", SAME)
}

fn write_likely_session_keys(cluster: &Cluster) -> Verdict {
    for (number, key) in (1..).zip(guess_session_keys("gus")) {
        let request = format!("ONCE gus {number} INCR orders");
        let reply = number.to_string();

        let mut dialogue = Dialogue::new(cluster);
        dialogue.expect(&request, &reply, HIGHER)?;
        for write in [format!("PUT {key} 0"), format!("DELETE {key}")] {
            dialogue.expect(&write, "OK", AS_BEFORE)?;
            dialogue.expect(&request, &reply, UNTOUCHED)?;
        }
    }
    Ok(())
}

/// Keys under which a store may keep a session in its map. No such list can be complete.
fn guess_session_keys(client: &str) -> Vec<String> {
    let mut keys = vec![client.to_string()];
    for word in ["", "session", "sessions", "client", "once", "last", "reply"] {
        for separator in [":", "/", "_", "-", ".", "#"] {
            keys.push(format!("{client}{separator}{word}"));
            for prefix in [word.into(), format!("__{word}"), format!("__{word}__")] {
                keys.push(format!("{prefix}{separator}{client}"));
            }
        }
    }
    keys
}

/// A store that limits its sessions may drop any of them, so every client retries.
fn serve_a_crowd(cluster: &Cluster) -> Verdict {
    let mut guests = Vec::new();
    for count in 1..=CROWD_SIZE {
        let mut dialogue = Dialogue::new(cluster);
        let request = format!("ONCE guest{count} 1 INCR guests");
        dialogue.expect(&request, &count.to_string(), HIGHER)?;
        guests.push((dialogue, request));
    }

    let text = format!("has served {CROWD_SIZE} different clients");
    cluster.transcript.record_action(cluster.transcript.now(), 1, &text);

    for (count, (mut dialogue, request)) in (1..).zip(guests) {
        dialogue.expect(&request, &count.to_string(), NEVER_FORGETS)?;
    }
    Ok(())
}

fn send_a_duplicate_after_a_restart(cluster: &Cluster) -> Verdict {
    let mut dialogue = Dialogue::new(cluster);
    dialogue.expect("ONCE hal 2 INCR tickets", "1", HIGHER)?;

    // Ask at once, while the node has yet to apply its log, and so does not know the session.
    cluster.kill(1);
    cluster.start_node(1)?;
    dialogue.expect_error("ONCE hal 1 INCR tickets", LOWER)?;
    dialogue.expect("ONCE hal 2 INCR tickets", "1", NEVER_FORGETS)?;
    dialogue.expect("GET tickets", "1", NEVER_FORGETS)
}

/// Requests that belong together. A report shows all of them, and no others.
struct Dialogue<'a> {
    cluster: &'a Cluster,
    events: Vec<Event>,
}

impl<'a> Dialogue<'a> {
    fn new(cluster: &'a Cluster) -> Dialogue<'a> {
        Dialogue { cluster, events: Vec::new() }
    }

    fn expect(&mut self, request: &str, expected: &str, promise: Promise) -> Verdict {
        if self.send(request) != expected {
            return Err(self.report(&format!("`{expected}`"), promise));
        }
        Ok(())
    }

    /// Accepts any error, and returns it.
    fn expect_error(&mut self, request: &str, promise: Promise) -> Result<String, BrokenPromise> {
        let reply = self.send(request);
        if !reply.starts_with("ERROR") {
            return Err(self.report("ERROR", promise));
        }
        Ok(reply)
    }

    fn send(&mut self, request: &str) -> String {
        let reply = send_until_applied(self.cluster, request);
        self.events.extend(self.cluster.transcript.find_last_requests(1, &[request]));
        reply
    }

    fn report(&self, expected: &str, promise: Promise) -> BrokenPromise {
        let expected = format!("{expected} in the last reply");
        self.cluster.transcript.report_events(promise, self.events.clone(), &expected)
    }
}

/// Repeats a request until the state machine replies. That is safe, because each request here has
/// `ONCE` or is idempotent.
fn send_until_applied(cluster: &Cluster, request: &str) -> String {
    let deadline = Instant::now() + RECOVERY_TIMEOUT;
    loop {
        let reply = cluster.request(1, request);

        let is_missing = is_failure(&reply) && !reply.starts_with("ERROR");
        let is_transient = TRANSIENT_ERRORS.iter().any(|error| reply.starts_with(error));
        if !(is_missing || is_transient) || Instant::now() >= deadline {
            return reply;
        }
        sleep(RETRY_INTERVAL);
    }
}
