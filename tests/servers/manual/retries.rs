//! Runs the recipes of "Retrying after an error", taken from `src/book/manual/retries.md`.
//!
//! A client that gets no reply cannot tell a late request from a lost reply, so a recipe must be
//! right under either [`Fault`]. The test plays the network: it holds back the first attempt, or
//! discards its reply. Each request is answered before the next is sent, so timing plays no part.
//!
//! Each test also runs the naive forms of its recipe, and asserts the harm that they do. That shows
//! that the faults are strong enough to expose a wrong recipe.

use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

use crate::common::retry_recipes::{
    RETRIES_PAGE, increment_request, lock_request, release_request, write_request,
};
use crate::common::{
    RaftCluster, RawConnection, Server, assert_has, find_block, have, http, listen, require, run,
    start_and_connect, start_in_memory,
};

const HTTP_PAGE: &str = "src/book/manual/http.md";

/// Why a client's first attempt has got no reply.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    /// The first attempt arrives after the retry and after another client's request.
    LateRequest,
    /// The first attempt is executed. Another client's request follows, and then the retry.
    LostReply,
}

/// A fault, and the nodes that receive the three requests.
struct Scenario<'a> {
    fault: Fault,
    first_node: &'a Server,
    retry_node: &'a Server,
    other_node: &'a Server,
}

impl Scenario<'_> {
    /// Sends `request` twice and `other_request` once. Returns the reply to the retry.
    fn repeat(&self, request: &str, other_request: &str) -> String {
        self.interleave(request, other_request, |node| send(node, request))
    }

    /// Like [`Self::repeat`], but `retry` decides what the client does after its first attempt.
    fn interleave(
        &self,
        first_attempt: &str,
        other_request: &str,
        retry: impl FnOnce(&Server) -> String,
    ) -> String {
        match self.fault {
            Fault::LateRequest => {
                let reply = retry(self.retry_node);
                send(self.other_node, other_request);
                send(self.first_node, first_attempt);
                reply
            }
            Fault::LostReply => {
                send(self.first_node, first_attempt);
                send(self.other_node, other_request);
                retry(self.retry_node)
            }
        }
    }

    /// Runs a transcript without any fault.
    #[track_caller]
    fn check(&self, transcript: &str) {
        self.other_node.connect().check(transcript);
    }
}

/// Runs `test` with an empty store under each fault, on a single node and in a Raft cluster.
fn for_each_scenario(test: impl Fn(&Scenario)) {
    let single_node = Server::start(&[]);
    let cluster = RaftCluster::start_patient(3, Duration::from_secs(30));
    let [leader, follower, other_follower] = cluster.nodes.as_slice() else { unreachable!() };

    let setups: [(&str, [&Server; 3]); 2] =
        [("a single node", [&single_node; 3]), ("Raft", [follower, leader, other_follower])];
    for (name, [first_node, retry_node, other_node]) in setups {
        for fault in [Fault::LateRequest, Fault::LostReply] {
            eprintln!("{fault:?} with {name}");
            let scenario = Scenario { fault, first_node, retry_node, other_node };
            scenario.check("FLUSHALL -> +OK");
            test(&scenario);
        }
    }
}

/// Sends a command or an HTTP `PUT` on a new connection, and returns the reply or the status.
fn send(node: &Server, request: &str) -> String {
    let mut connection = node.connect();
    if request.starts_with("PUT /") {
        connection.send(request);
        return http::read_response(&mut connection, "PUT").status.to_string();
    }
    connection.query(request)
}

/// Sets `count` to 1, and returns the page's request that changes this version of it to 2.
fn prepare_conditional_put(node: &Server) -> String {
    node.connect().set("count", "1");
    let response = http::get(node, "/keys/count");
    let etag = response.header("ETag").expect("a value has an ETag");

    find_block(RETRIES_PAGE, "http", "PUT").replace("ETAG", etag).replace('\n', "\r\n")
}

#[test]
fn an_increment_with_a_request_id_counts_once() {
    for_each_scenario(|scenario| {
        let reply = scenario.repeat(&increment_request("ann-1"), &increment_request("bob-1"));
        assert_eq!(reply, "'1'");
        scenario.check("GET visits -> '2'");

        // Naive: repeat a plain `INCR`.
        scenario.repeat("INCR blind", "INCR blind");
        scenario.check("GET blind -> '3'");

        // Naive: repeat it only after a read has found the counter unchanged.
        if scenario.fault == Fault::LateRequest {
            scenario.interleave("INCR checked", "INCR checked", |node| {
                assert_eq!(send(node, "GET checked"), "nil");
                send(node, "INCR checked")
            });
            scenario.check("GET checked -> '3'");
        }
    });
}

#[test]
fn a_write_with_a_request_id_does_not_overwrite_a_newer_value() {
    for_each_scenario(|scenario| {
        // The other client appends, so the value also shows that the write was stored at all.
        assert_eq!(scenario.repeat(&write_request("ann-1"), "APPEND colour dish"), ":1");
        scenario.check("GET colour -> 'reddish'");

        // Naive: repeat a plain `SET`.
        scenario.repeat("SET colour red", "APPEND colour dish");
        scenario.check("GET colour -> 'red'");
    });
}

/// An error does not undo a script's earlier writes, so an id that was stored first would remain.
#[test]
fn a_write_that_fails_in_its_script_does_not_use_up_its_id() {
    let (_server, mut connection) = start_and_connect(&[]);
    let request = write_request("ann-1");
    let without_value = request.strip_suffix(" red").expect("the value comes last");

    assert_has(connection.query(without_value), "-ERR");

    assert_eq!(connection.query(&request), ":1");
    connection.expect_value("colour", "red");
}

#[test]
fn a_client_that_retries_learns_that_it_holds_the_lock() {
    for_each_scenario(|scenario| {
        let reply = scenario.repeat(&lock_request("ann-1"), &lock_request("bob-1"));
        assert_eq!(reply, "'ann-1'");
        assert_eq!(send(scenario.other_node, &lock_request("bob-2")), "'ann-1'");

        // Naive: a plain `SET … NX` refuses the retry, although Ann holds the lock.
        if scenario.fault == Fault::LostReply {
            assert_eq!(scenario.repeat("SET naive ann-1 NX", "SET naive bob-1 NX"), "nil");
            scenario.check("GET naive -> 'ann-1'");
        }
    });
}

#[test]
fn a_repeated_release_leaves_the_next_lease_alone() {
    for_each_scenario(|scenario| {
        send(scenario.first_node, &lock_request("ann-1"));
        scenario.repeat(&release_request("ann-1"), &lock_request("bob-1"));
        scenario.check("GET lock -> 'bob-1'");

        // Naive: Bob releases with `DEL`, which also ends Ann's lease.
        scenario.repeat("DEL lock", &lock_request("ann-2"));
        scenario.check("GET lock -> nil");

        // Naive: Ann uses the same value for two leases, and loses the second.
        send(scenario.first_node, &lock_request("ann"));
        scenario.repeat(&release_request("ann"), &lock_request("ann"));
        scenario.check("GET lock -> nil");
    });
}

/// One client adds 1 to a count of 1, and the other adds 10.
#[test]
fn a_put_that_is_repeated_with_the_same_etag_is_stored_once() {
    for_each_scenario(|scenario| {
        let put = prepare_conditional_put(scenario.first_node);
        let status = scenario.repeat(&put, "INCRBY count 10");
        match scenario.fault {
            Fault::LateRequest => assert_eq!(status, "204"),
            Fault::LostReply => assert_eq!(status, "412"),
        }
        scenario.check("GET count -> '12'");

        // Naive: take the 412 for a conflict, and start over from the read.
        if status == "412" {
            let response = http::get(scenario.retry_node, "/keys/count");
            let count: u64 = response.text().parse().unwrap();
            let etag = response.header("ETag").unwrap();
            let second_put = format!("PUT /keys/count {} | If-Match: {etag}", count + 1);
            http::fetch(scenario.retry_node, &second_put);
            scenario.check("GET count -> '13'");
        }

        // Naive: repeat a `PUT` without a condition.
        scenario.repeat(&put.replace("If-Match", "X-Ignored"), "INCRBY count 10");
        scenario.check("GET count -> '2'");
    });
}

#[test]
fn ids_and_locks_expire_when_the_page_says() {
    let (_server, mut connection) = start_and_connect(&[]);

    assert_lifetime(&mut connection, &increment_request("ann-1"), "{visits}:ann-1", 3600);
    assert_lifetime(&mut connection, &write_request("ann-2"), "{colour}:ann-2", 3600);
    assert_lifetime(&mut connection, &lock_request("ann-3"), "lock", 30);
}

/// Asserts that `request` makes `key` expire after `seconds`, however long the request takes.
#[track_caller]
fn assert_lifetime(connection: &mut RawConnection, request: &str, key: &str, seconds: u64) {
    let started_at = Instant::now();
    connection.query(request);
    let reply = connection.query(&format!("TTL {key}"));
    let elapsed_seconds = started_at.elapsed().as_secs() + 1;

    let ttl: u64 = reply.trim_start_matches(':').parse().expect("the key has an expiry");
    assert!(ttl <= seconds && ttl + elapsed_seconds >= seconds, "{key} expires in {ttl} s");
}

/// If two nodes in eventual mode accepted a recipe, each could execute one copy of a request.
#[test]
fn a_node_with_peers_in_eventual_mode_refuses_every_recipe() {
    let [node, _peer] = start_in_memory(&[]);

    for build_request in [increment_request, write_request, lock_request, release_request] {
        assert_has(send(&node, &build_request("ann-1")), "--raft");
    }
    assert_eq!(send(&node, &prepare_conditional_put(&node)), "400");
}

/// curl leaves out a header that has no value, which would make the writes unconditional.
#[test]
fn the_curl_example_writes_nothing_after_its_read_has_failed() {
    require!(have("curl", "curl"));
    let (server, mut connection) = start_and_connect(&[]);
    connection.set("count", "50");
    let example = find_block(HTTP_PAGE, "console", "If-Match");

    run_with_failing_read(&example, &server);
    connection.expect_value("count", "50");

    // Naive: write without a look at the saved ETag.
    run_with_failing_read(&example.replace("test -s target/etag && ", ""), &server);
    connection.expect_value("count", "2");
}

/// Runs the commands of `example`. Its writes reach `server`, but its read gets no response.
fn run_with_failing_read(example: &str, server: &Server) {
    const ADDRESS_ON_PAGE: &str = "localhost:9000";

    let broken_address = format!("127.0.0.1:{}", listen(drop));
    let folder = tempfile::tempdir().unwrap();
    fs::create_dir(folder.path().join("target")).unwrap();

    for command in example.lines().filter_map(|line| line.strip_prefix("$ ")) {
        assert_has(command, ADDRESS_ON_PAGE);
        let is_write = command.contains("-X PUT");
        let address = if is_write { &server.address() } else { &broken_address };

        let mut shell = Command::new("sh");
        shell.args(["-c", &command.replace(ADDRESS_ON_PAGE, address)]);
        run(shell.env("no_proxy", "*").current_dir(&folder), "");
    }
}
