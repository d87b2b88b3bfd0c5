//! Nodes prove to each other that they know the password, and never send it.

use std::assert_matches;
use std::io::{self, BufReader, Read};
use std::net::TcpStream;
use std::sync::{Arc, Mutex, mpsc};

use kvstore::client::Response;
use kvstore::command::operation::OpResult;

use super::fake_peer::{
    FakePeer, NOWHERE, accept_meet, encode_hello, encode_peer_request, format_hello_fields,
    send_reply,
};
use crate::common::relay::relay;
use crate::common::{
    Node, Server, WAIT_TIMEOUT, assert_has, http, listen, query, replication_field,
    start_in_memory, wait_for_peer_row, wait_until,
};

const PASSWORD: &str = "secret";

/// `default:secret` in Base64, as a browser sends it.
const CREDENTIALS: &str = "ZGVmYXVsdDpzZWNyZXQ=";

/// A relay holds A's address, and keeps all bytes that pass in either direction.
#[test]
fn no_link_survey_or_proxy_sends_the_password() {
    for new_node in [Node::memory, || Node::raft().with(&["--bootstrap-expect=2"])] {
        let traffic = Arc::new(Mutex::new(Vec::new()));
        let [a, b] = [(), ()].map(|()| new_node().env("KVSTORE_PASSWORD", PASSWORD));
        let relay = start_recording_relay(a.port, &traffic);
        let a = a.with(&[&format!("--advertise=localhost:{relay}")]).peer(b.port).start();
        let b = b.peer(relay).start();

        // B's proxy passes a write on to A, which replicates it.
        let mut client = a.connect();
        client.check(&format!("AUTH {PASSWORD} -> +OK"));
        let put = format!("PUT /nodes/{}/keys/k v", client.info("node_id"));
        let request = format!("{put} | Authorization: Basic {CREDENTIALS}");
        wait_until("B knows A", || http::fetch(&b, &request).status == 204);
        let mut client = b.connect();
        client.check(&format!("AUTH {PASSWORD} -> +OK"));
        wait_until("B has the write", || client.query("EXISTS k") == ":1");

        let traffic = String::from_utf8_lossy(&traffic.lock().unwrap()).into_owned();
        assert!(traffic.contains("HELLO") && traffic.contains("/keys/k"));
        assert!(!traffic.contains(PASSWORD) && !traffic.contains(CREDENTIALS));
    }
}

/// The stranger speaks the protocol, and sends A's own proof back.
#[test]
fn a_stranger_at_the_address_of_a_peer_is_told_nothing_after_the_opening() {
    let (sender, after_opening) = mpsc::channel();
    let port = listen(move |mut stream| {
        let mut play = || -> io::Result<Vec<u8>> {
            accept_meet(&stream)?;
            let Response::Array(mut args) = Response::read(&mut BufReader::new(&stream))? else {
                panic!("a request is an array");
            };
            let proof = args.pop().and_then(Response::value).expect("a proof");
            send_reply(&stream, &OpResult::Bytes(proof))?;

            let mut rest = Vec::new();
            stream.read_to_end(&mut rest)?;
            Ok(rest)
        };
        let _ = sender.send(play().ok());
    });

    let a = Node::memory().env("KVSTORE_PASSWORD", PASSWORD).peer(port).start();

    assert_eq!(after_opening.recv_timeout(WAIT_TIMEOUT), Ok(Some(Vec::new())));
    a.wait_for_log("cannot prove that it knows the password");
}

#[test]
fn a_dialer_that_does_not_prove_the_password_gets_one_error_and_nothing_else() {
    let a = Server::with_password(PASSWORD, &[]);
    let hello = encode_hello(&format_hello_fields(NOWHERE, "anyone"));
    let others = ["PROVE guess", "PING", "SURVEY", "HTTP 0 GET /keys x"].map(encode_peer_request);

    for request in others.into_iter().chain([hello]) {
        let mut dialer = FakePeer::connect(&a);
        let meeting = dialer.ask("MEET 3 3 nonce 1");
        assert_matches!(meeting, Response::Array(_));

        dialer.connection.send(request.repeat(2));

        let reply = String::from_utf8_lossy(&dialer.connection.read_to_end()).into_owned();
        assert!(reply.is_empty() || reply.matches(" not-applied ").count() == 1, "{reply}");
    }
    a.connect().check(&format!("AUTH {PASSWORD}; PEERS -> +OK; []"));
}

/// A node's link would take the connection, and send the caller a proof to test guesses against.
#[test]
fn a_dialer_that_does_not_prove_the_password_cannot_call_back() {
    let a = Node::raft().env("KVSTORE_PASSWORD", PASSWORD).start();
    let mut dialer = FakePeer::connect(&a);
    dialer.ask("MEET 3 3 nonce 1");

    assert_has(dialer.refusal("CALLBACK 1"), "Authentication required");
}

/// The operator may look at either node.
#[test]
fn both_nodes_say_which_of_them_lacks_the_password() {
    const REASON: &str = "the dialed node requires a password, but the dialing node has none";

    let a = Server::with_password(PASSWORD, &[]);
    let b = Node::memory().peer(a.port).start();

    wait_for_peer_row(&b, a.port, REASON);
    a.wait_for_log(REASON);
}

/// Behind a gateway, or on one machine, a node and its clients have the same address.
#[test]
fn wrong_proofs_are_rate_limited_without_delaying_clients() {
    const ATTEMPTS: usize = 4;

    let a = Server::with_password(PASSWORD, &[]);
    for attempt in 0..ATTEMPTS {
        let mut dialer = FakePeer::connect(&a);
        dialer.ask("MEET 3 3 nonce 1");
        assert_has(dialer.refusal(&format!("PROVE guess{attempt}")), "WRONGPASSWORD");
    }

    let mut client = a.connect();
    client.check(&format!("AUTH {PASSWORD} -> +OK"));
    assert_eq!(client.info_number("wrong_passwords"), ATTEMPTS as u64);
    assert!(client.info_number("passwords_delayed") <= 1);
}

/// The node is all that an empty restart leaves of a member, whose peers still have the data.
#[test]
fn an_empty_node_is_not_ready_while_a_node_dials_in_another_version() {
    for node in [Node::memory(), Node::raft()] {
        let node = node.start();

        let refusal = FakePeer::connect(&node).refusal("MEET 4 5 nonce 0");

        assert_has(refusal, "too far apart");
        assert_has(http::get(&node, "/readyz").summary(), "has dialed this empty node");
    }
}

#[test]
fn a_dial_in_another_version_takes_no_node_out_of_service_without_the_password() {
    for node in [Node::memory(), Node::raft()] {
        let node = node.env("KVSTORE_PASSWORD", PASSWORD).start();
        let readiness = || http::get(&node, "/readyz").summary();

        assert_has(FakePeer::connect(&node).refusal("MEET 4 5 nonce 1"), "too far apart");
        wait_until("the node is ready", || {
            assert!(!readiness().contains("has dialed"), "{}", readiness());
            http::get(&node, "/readyz").status == 200
        });

        // Release 0.27 logs in like a client before it introduces itself.
        node.connect().check(&format!("AUTH {PASSWORD}; PEER HELLO -> +OK; -ERR release 0.27…"));
        assert_has(readiness(), "has dialed this empty node");
    }
}

/// In Latin-1, `é` is a byte that is not UTF-8.
#[test]
fn the_proxy_passes_the_bytes_of_a_key_unchanged_and_only_to_its_member() {
    let [a, b] = start_in_memory(&[]);
    let head = format!("PUT /nodes/{}/keys/caf", replication_field(&b, "node_id"));
    let request = [head.as_bytes(), b"\xe9 HTTP/1.0\r\nContent-Length: 1\r\n\r\nx"].concat();

    assert_has(a.connect().send_and_read_to_end(request), "HTTP/1.1 204");
    assert_eq!(http::get(&b, "/keys/caf%E9").text(), "x");

    let refusal = FakePeer::open(&b).refusal("HTTP 00000000000000c3 PUT /keys/other x");
    assert_has(refusal, "another node has taken this member's address");
    assert_eq!(query(&b, "DBSIZE"), "1");
}

/// Starts a relay to `node_port` that appends whatever it passes on to `traffic`. Returns its port.
fn start_recording_relay(node_port: u16, traffic: &Arc<Mutex<Vec<u8>>>) -> u16 {
    let traffic = Arc::clone(traffic);
    listen(move |dialer| {
        let Ok(node) = TcpStream::connect(("127.0.0.1", node_port)) else { return };
        relay(&dialer, &node, |flow| {
            flow.forward(|chunk| traffic.lock().unwrap().extend_from_slice(chunk));
        });
    })
}
