//! A request or a batch that a server refuses tries every address, and a batch keeps its order.
//!
//! A [`RefusingProxy`] in front of a real server stands for a node of a cluster: it shares its data
//! with the other addresses, and refuses the requests that a test chooses.

use std::io::Write;
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use kvstore::client::Client;
use kvstore::error::Result;

use super::mocks::start_mock_for_one_request;
use crate::common::resp_mock::{Request, encode_reply, format_request, serve_requests};
use crate::common::{
    LoadBalancer, Output, Server, encode_pipeline, kvstore, listen, never_reply, run,
    start_and_connect,
};

const NO_LEADER: &str = "-CLUSTERDOWN no leader (not stored)";
const OUTCOME_UNKNOWN: &str = "-ERR outcome unknown: no majority confirmed the request";

/// How long a Raft node holds a request before it refuses it. This uses up the time limit of the
/// client's failover.
const SLOW_REFUSAL_DELAY: Duration = Duration::from_millis(3_100);

/// The healthy server comes last, so one more attempt after the slow refusal is not enough.
#[test]
fn a_request_tries_every_address_however_long_the_first_refusal_takes() -> Result<()> {
    let (server, mut connection) = start_and_connect(&[]);
    let slow = start_mock_for_one_request(|mut stream| {
        thread::sleep(SLOW_REFUSAL_DELAY);
        let _ = write!(stream, "{NO_LEADER}\r\n");
    });
    let refusing = RefusingProxy::start(&server, "GET", NO_LEADER);
    connection.check("SET k v -> +OK");

    let addresses = [slow, refusing.address.clone(), server.address()];
    let value = Client::builder().addresses(addresses).connect()?.get("k")?;

    assert_eq!(value, Some(b"v".to_vec()));
    assert_eq!(refusing.count_refusals(), 1);
    Ok(())
}

#[test]
fn a_restore_leaves_a_server_that_refuses_it() {
    for refusal in [
        NO_LEADER,
        "-LOADING reading the data",
        "-ERR max number of clients + cluster connections reached",
    ] {
        let (server, mut connection) = start_and_connect(&[]);
        let first = RefusingProxy::start(&server, "EXISTS|SET", refusal);
        let second = RefusingProxy::start(&server, "EXISTS|SET", refusal);
        connection.check("SET a old -> +OK");

        let addresses = [first.address.as_str(), &second.address, &server.address()];
        let output = restore(&addresses, "SET a 1; SET b 2");

        output.expect(0, "", "keys written: 2 (replaced: 1)…");
        connection.expect_value("a", "1");
        connection.expect_value("b", "2");
    }
}

#[test]
fn a_batch_is_sent_again_in_order_from_its_first_refused_write() {
    let (server, mut connection) = start_and_connect(&[]);
    let first = RefusingProxy::start(&server, "EXISTS|SET b 1", NO_LEADER);
    let second = RefusingProxy::start(&server, "SET a", "-ERR this write was not to be repeated");

    let output = restore(&[&first.address, &second.address], "SET a 1; SET b 1; SET b 2");

    output.expect(0, "", "keys written: 3 (replaced: unknown)…");
    connection.expect_value("b", "2");
    assert_eq!(second.count_refusals(), 0);
}

#[test]
fn a_batch_does_not_move_for_an_unknown_outcome_or_in_a_transaction() {
    let (server, mut connection) = start_and_connect(&[]);

    for (error, requests) in [(OUTCOME_UNKNOWN, "SET a 1"), (NO_LEADER, "WATCH a; SET a 1")] {
        let first = RefusingProxy::start(&server, "SET", error);

        let output = restore(&[&first.address, &server.address()], requests);

        output.expect(1, "…", "keys written: 0 …not written: 1 key, 'a'…");
        connection.check("DBSIZE -> :0");
    }
}

/// The first `SET b` may still take effect, even after a second one and after later writes to `b`.
#[test]
fn a_refused_write_takes_no_write_with_an_unknown_outcome_to_the_next_server() {
    let (server, mut connection) = start_and_connect(&[]);
    let in_doubt = RefusingProxy::start(&server, "SET b", OUTCOME_UNKNOWN);
    let first = RefusingProxy::start_in_front_of(&in_doubt.address, "SET a", NO_LEADER);

    let output = restore(&[&first.address, &server.address()], "SET a 1; SET b 1");

    output.expect(1, "…", "keys written: 0 …'b': outcome unknown…");
    connection.check("DBSIZE -> :0");
}

/// If each batch waited for an election, a large restore would take hours to fail.
#[test]
fn a_restore_waits_only_once_for_a_cluster_that_is_down() {
    let server = Server::start(&[]);
    let first = RefusingProxy::start(&server, "SET", NO_LEADER);
    let second = RefusingProxy::start(&server, "SET", NO_LEADER);
    let late_counter = RefusingProxy::start_in_front_of(&second.address, "SET late", NO_LEADER);

    // The `ECHO` ends the first batch.
    let addresses = [first.address.as_str(), &late_counter.address];
    let output = restore(&addresses, "SET early 1; ECHO between; SET late 1");

    output.expect(1, "…", "keys written: 0 …1 key, 'early': no leader…no server accepts writes…");
    assert_eq!(late_counter.count_refusals(), 0);
}

#[test]
fn a_restore_outlasts_an_election() {
    const REFUSED_ROUNDS: usize = 3;

    let (server, mut connection) = start_and_connect(&[]);
    let leaderless = RefusingProxy::start(&server, "SET", NO_LEADER);
    let mut ports = vec![leaderless.port; REFUSED_ROUNDS];
    ports.push(server.port);
    let winner = LoadBalancer::start(&ports);

    let addresses = [leaderless.address.as_str(), &format!("127.0.0.1:{}", winner.port)];
    let output = restore(&addresses, "SET early 1; ECHO between; SET late 1");

    output.expect(0, "…", "keys written: 2 …");
    connection.check("DBSIZE -> :2");
}

/// Such a client returns a refusal at once, so it has not waited for an election.
#[test]
fn a_bulk_load_with_a_single_address_reports_a_refused_batch_and_skips_the_next() {
    let server = Server::start(&[]);
    let proxy = RefusingProxy::start(&server, "SET early", NO_LEADER);
    let requests = encode_pipeline("SET early 1; ECHO between; SET late 1");

    let output = run(&mut kvstore(format!("client {}", proxy.address)), requests);

    output.expect(1, "…", "…keys written: 0 …1 key, 'early': no leader…skipped 1 write…");
}

#[test]
fn a_restore_fails_if_it_leaves_a_batch_with_a_silent_server() {
    let (server, mut connection) = start_and_connect(&[]);
    let silent = start_proxy_until_set(&server, never_reply);
    let closing = start_proxy_until_set(&server, drop);

    let options = format!("--also {} --timeout 2", server.address());
    let output =
        run(&mut kvstore(format!("client {silent} {options}")), encode_pipeline("SET a 1"));

    let cause = format!("{silent} did not reply…may still execute it");
    output.expect(1, "", &format!("keys written: 1 …{cause}…--timeout\n"));
    connection.expect_value("a", "1");

    // This proxy goes on accepting connections, as a load balancer does whose node is frozen.
    let output = restore(&[&closing, &server.address()], "SET a 2");
    output.expect(1, "", &format!("keys written: 1 …{closing} closed…may still execute it…"));
}

/// The first server takes only one key at a time. The `DEL` after the one for which it has no
/// leader is executed twice, and finds its key only the first time.
#[test]
fn deleting_by_prefix_fails_over_and_counts_each_key_once() {
    for refused in ["DEL k1", "DEL k2"] {
        let (server, mut connection) = start_and_connect(&[]);
        let leaderless = RefusingProxy::start(&server, refused, NO_LEADER);
        let first = RefusingProxy::start_in_front_of(
            &leaderless.address,
            "DEL k1 k2|DEL k2 k1",
            "-CROSSSLOT no",
        );
        connection.check("MSET k1 v k2 v -> +OK");

        let args =
            format!("client {} --also {} --delete-prefix k", first.address, server.address());
        let output = run(&mut kvstore(args), "");

        assert_eq!(output.success().trim(), "2");
        assert_eq!(first.count_refusals(), 1);
        connection.check("DBSIZE -> :0");
    }
}

/// Pipes `requests` as RESP into a client of `addresses`, which sends each `SET` in a batch.
fn restore(addresses: &[&str], requests: &str) -> Output {
    let mut client = kvstore(format!("client {} --also", addresses[0]));
    run(client.arg(addresses[1..].join(", ")), encode_pipeline(requests))
}

/// Starts a proxy that hands its connection to `fail` at the first `SET`, and closes all later
/// connections. Returns its address.
fn start_proxy_until_set(server: &Server, fail: fn(TcpStream)) -> String {
    let target = server.address();
    let was_used = Arc::new(AtomicBool::new(false));

    let port = listen(move |stream: TcpStream| {
        if was_used.swap(true, Ordering::SeqCst) {
            return;
        }
        let Ok(mut server) = Client::connect(&target) else { return };

        serve_requests(&stream, |request| {
            if request[0] == b"SET" {
                return None;
            }
            Some(forward(&request, &mut server))
        });
        fail(stream);
    });
    format!("127.0.0.1:{port}")
}

/// A proxy that answers some requests with an error, and forwards the others.
struct RefusingProxy {
    port: u16,
    address: String,
    refusal_count: Arc<AtomicUsize>,
}

impl RefusingProxy {
    /// `refused` has the beginnings of the requests that get `error`, separated by `|`.
    fn start(server: &Server, refused: &'static str, error: &'static str) -> RefusingProxy {
        RefusingProxy::start_in_front_of(&server.address(), refused, error)
    }

    fn start_in_front_of(target: &str, refused: &'static str, error: &'static str) -> Self {
        let target = target.to_string();
        let refusal_count = Arc::new(AtomicUsize::new(0));
        let shared_count = Arc::clone(&refusal_count);

        let port = listen(move |stream: TcpStream| {
            let Ok(mut server) = Client::connect(&target) else { return };

            serve_requests(&stream, |request| {
                let text = format_request(&request);
                if refused.split('|').any(|beginning| text.starts_with(beginning)) {
                    shared_count.fetch_add(1, Ordering::SeqCst);
                    return Some(format!("{error}\r\n").into_bytes());
                }
                Some(forward(&request, &mut server))
            });
        });
        RefusingProxy { port, address: format!("127.0.0.1:{port}"), refusal_count }
    }

    fn count_refusals(&self) -> usize {
        self.refusal_count.load(Ordering::SeqCst)
    }
}

/// Sends `request` to `server`, and returns the encoded reply.
fn forward(request: &Request, server: &mut Client) -> Vec<u8> {
    let args: Vec<&[u8]> = request.iter().map(Vec::as_slice).collect();
    encode_reply(&server.request(&args).expect("the server replies"))
}
