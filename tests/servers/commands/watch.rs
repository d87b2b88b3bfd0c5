//! `EXEC` aborts if a watched key has changed, and otherwise commits. These tests take fixed steps
//! on a lone node, at a Raft leader and at a follower. `faults::serializable` takes random ones.
//!
//! A *schedule* lists round trips, separated by ` | `. Ann sends them, except those that begin with
//! `Bob: `. The last one ends with Ann's `EXEC`.

use kvstore::internals::base::Random;

use crate::common::{
    Node, RaftCluster, RawConnection, Server, WAIT_TIMEOUT, assert_like, pick, seed_or,
    start_in_memory,
};

/// The reply to `EXEC` if every `WATCH` was refused.
const REFUSED_WATCH_ERROR: &str =
    "-EXECABORT …WATCH on this connection was refused. It is safe to retry (nothing was changed)";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Exec {
    Commits,
    Aborts,
}

#[test]
fn every_watched_key_counts_whatever_the_transaction_does() {
    let transactions =
        ["MULTI; EXEC", "MULTI; GET a; EXEC", "MULTI; SET b 2; EXEC", "MULTI; SET other 2; EXEC"];

    let mut schedules = Vec::new();
    for transaction in transactions {
        for key in ["a", "b", "c"] {
            for change in ["INCR", "DEL"] {
                schedules.push(format!(
                    "MSET a 1 b 1 c 1; WATCH a b; WATCH c | Bob: {change} {key} | {transaction}"
                ));
            }
            schedules.push(format!("WATCH a b c | Bob: INCR {key}; DEL {key} | {transaction}"));
        }
    }

    check_everywhere(&schedules, Exec::Aborts);
}

#[test]
fn a_missing_key_that_has_had_a_value_aborts_the_transaction() {
    let schedules = [
        "WATCH k | Bob: SET k 100 | GET k | Bob: DEL k | MULTI; INCRBY ann 100; EXEC",
        "WATCH k | Bob: MSET k 1 x 1; FLUSHALL | MULTI; EXEC",
        "WATCH k | Bob: SET x 1; RENAME x k; RENAME k x | MULTI; EXEC",
        "WATCH k | Bob: MULTI; SET k 1; EXEC; DEL k | MULTI; FLUSHDB; EXEC",
        "WATCH k | Bob: SET k 1; PEXPIREAT k 1 | MULTI; EXEC",
        "SELECT 3; WATCH k | Bob: SELECT 3; SET k 1; DEL k | MULTI; EXEC",
        // Ann's own writes count, even if they are not committed when her `EXEC` begins.
        "WATCH k; INCR k; DEL k; MULTI; EXEC",
        "WATCH k; SET k 1; FLUSHALL; MULTI; EXEC",
        // Another `WATCH` of the key does not end the first.
        "WATCH k | Bob: SET k 1; DEL k | WATCH k; MULTI; EXEC",
        "WATCH k | Bob: WATCH k; UNWATCH; SET k 1; DEL k | MULTI; EXEC",
    ];

    check_everywhere(&schedules, Exec::Aborts);
}

#[test]
fn a_key_that_has_stayed_missing_aborts_nothing() {
    let schedules = [
        "WATCH k | Bob: DEL k; DEL k x; GETDEL k; MULTI; DEL k; EXEC | MULTI; SET k 1; EXEC",
        "WATCH k | Bob: SET k 1 XX; EXPIRE k 9; SET x 1; MSETNX k 1 x 1; FLUSHALL | MULTI; EXEC",
        "WATCH k | Bob: SELECT 3; SET k 1; DEL k | MULTI; EXEC",
        "SET k 1 PXAT 1; WATCH k | Bob: SET k 1 XX; PERSIST k; DEL k | MULTI; EXEC",
        // These values are gone before the `WATCH` that counts.
        "SET k 1; DEL k; WATCH k; MULTI; EXEC",
        "Bob: WATCH k; SET k 1; DEL k | WATCH k; MULTI; EXEC",
        "WATCH k | Bob: SET k 1; DEL k | UNWATCH; WATCH k; MULTI; EXEC",
    ];

    check_everywhere(&schedules, Exec::Commits);
}

#[test]
fn a_watch_is_neither_a_hit_nor_a_miss() {
    let alone = Node::memory().start();
    let cluster = RaftCluster::start_patient(2, WAIT_TIMEOUT);

    for node in [&alone, &cluster[0], &cluster[1]] {
        let mut connection = node.connect();
        connection.check("SET k v; WATCH k nobody; GET k -> +OK; +OK; 'v'");

        assert_eq!(connection.info_number("keyspace_hits"), 1);
        assert_eq!(connection.info_number("keyspace_misses"), 0);
    }
}

/// Some clients ignore the reply to `WATCH`, and a pool then gives the connection to another user.
#[test]
fn a_refused_watch_stops_the_next_transaction_and_no_other() {
    let alone = Node::memory().start();
    let cluster = RaftCluster::start_patient(2, WAIT_TIMEOUT);
    let [with_peer, _peer] = start_in_memory(&[]);

    for node in [&alone, &cluster[0], &cluster[1], &with_peer] {
        send_random_watches(&mut node.connect(), &mut Random(seed_or(1)));
    }
}

/// Sends valid and invalid `WATCH`es, transactions, and the commands that unwatch all keys.
fn send_random_watches(connection: &mut RawConnection, random: &mut Random) {
    let too_long = format!("WATCH watched {}", "k".repeat(70_000));
    let mut was_refused = false;
    let mut was_accepted = false;

    for step in 0..200 {
        match random.below(5) {
            0..3 => {
                let watch = pick(random, &["WATCH watched", "WATCH watched", "watch", &too_long]);
                if connection.query(watch) == "+OK" {
                    was_accepted = true;
                } else {
                    was_refused = true;
                }
                continue;
            }
            3 => {
                let replies =
                    connection.pipeline(&format!("MULTI; SET {step} v; EXEC; DEL {step}"));
                let expected = match (was_refused, was_accepted) {
                    (false, _) => "[+OK]; :1".into(),
                    (true, true) => "*-1; :0".into(),
                    (true, false) => format!("{REFUSED_WATCH_ERROR}; :0"),
                };
                assert_like(replies[2..].join("; "), expected);
            }
            _ => _ = connection.query(pick(random, &["UNWATCH", "MULTI; DISCARD", "RESET"])),
        }
        was_refused = false;
        was_accepted = false;
    }
}

/// This refusal comes before the request reaches the code that watches keys.
#[test]
fn a_watch_that_lacks_the_password_stops_the_transaction_too() {
    let server = Server::with_password("secret", &[]);

    server.connect().check(&format!(
        "WATCH k; AUTH secret         -> -NOAUTH …; +OK
         MULTI; SET k 1; EXEC; GET k  -> +OK; +QUEUED; {REFUSED_WATCH_ERROR}; nil"
    ));
}

fn check_everywhere(schedules: &[impl AsRef<str>], expected: Exec) {
    let alone = Node::memory().start();
    let cluster = RaftCluster::start_patient(2, WAIT_TIMEOUT);
    let setups = [
        ("a lone node", &alone, &alone),
        ("the leader", &cluster[0], &cluster[1]),
        ("a follower", &cluster[1], &cluster[0]),
    ];

    for (name, anns_node, bobs_node) in setups {
        for schedule in schedules.iter().map(AsRef::as_ref) {
            let outcome = run_schedule(schedule, anns_node, bobs_node);
            assert_eq!(outcome, expected, "at {name}: {schedule}");
        }
    }
}

/// Runs a schedule on an empty store, with new connections.
fn run_schedule(schedule: &str, anns_node: &Node, bobs_node: &Node) -> Exec {
    let mut ann = anns_node.connect();
    let mut bob = bobs_node.connect();
    ann.check("FLUSHALL -> +OK");

    let mut replies = Vec::new();
    for round_trip in schedule.split(" | ") {
        replies = match round_trip.strip_prefix("Bob: ") {
            Some(requests) => bob.pipeline(requests),
            None => ann.pipeline(round_trip),
        };
        assert!(!replies.iter().any(|reply| reply.starts_with('-')), "{round_trip}: {replies:?}");
    }

    if replies.last().unwrap() == "*-1" { Exec::Aborts } else { Exec::Commits }
}
