//! A faulty peer cannot exhaust a node's memory, flood its log, or block its clients.
//!
//! Whatever listens at a peer's address may be stuck, broken, or another program altogether. In
//! these tests, node A dials a fake server that misbehaves in its replies.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::sync::mpsc;
use std::time::{Duration, Instant};
use std::{fs, thread};

use kvstore::command::operation::OpResult;
use kvstore::internals::base::cluster_time_ms;

use super::fake_peer::{
    FAKE_PEER_ID, NOWHERE, accept_meet, connect_as_peer, format_hello_fields, send_reply,
};
use crate::common::{
    MIB, Node, WAIT_TIMEOUT, assert_has, assert_within, listen, never_reply, peer_row, put_keys,
    resident_bytes, wait_for_peer_row, wait_for_peer_state, wait_for_value,
};

/// One of A's seeds never replies, and the other sends a byte now and then. If A waited for them,
/// or if its links shared a thread, one stuck machine would stall A's clients and its healthy peer.
#[test]
fn an_unresponsive_or_trickling_peer_blocks_no_client() {
    // A waits for its seeds for a second. The rest is a margin for a busy machine.
    const STARTUP_SECONDS_MAX: u64 = 5;
    const TIME_PER_BYTE: Duration = Duration::from_millis(20);

    let silent_port = start_fake_server(|_| Ok(()));
    let trickling_port = start_fake_server(|stream| {
        stream.write_all(b"$60000\r\n")?;
        loop {
            stream.write_all(b"x")?;
            thread::sleep(TIME_PER_BYTE);
        }
    });

    // A starts, accepts writes, and replicates them to a healthy node.
    let started_at = Instant::now();
    let a = Node::memory().peer(silent_port).peer(trickling_port).start();
    assert_within(STARTUP_SECONDS_MAX, started_at);
    put_keys(&a, 2_000, 1);
    let b = Node::memory().peer(a.port).start();
    wait_for_value(&b, "key1999", Some("v"));

    // Both attempts time out, because a trickle does not count as progress.
    for port in [silent_port, trickling_port] {
        wait_for_peer_state(&a, port, "connecting");
        a.wait_for_log(&format!(
            "localhost:{port} is not reachable yet; retrying: no response for"
        ));
    }

    // The traffic of a failed attempt is counted too.
    let row = peer_row(&a, trickling_port).expect("A lists the seed");
    assert_has(&row, " received_bytes=");
    assert!(!row.contains("received_bytes=0"), "{row}");
}

/// The peer announces an array of a billion elements. If A read the whole reply before checking it,
/// A would run out of memory.
#[test]
fn an_endless_reply_is_aborted() {
    // A reply takes several times its size once it is parsed.
    const GROWTH_BYTES_MAX: u64 = 32 * MIB as u64;

    let port = start_fake_server(|stream| {
        stream.write_all(b"*1000000000\r\n")?;
        loop {
            stream.write_all(&b"*0\r\n".repeat(65_536))?;
        }
    });
    let a = Node::memory().start();
    let bytes_before = resident_bytes(a.pid());

    // A dials a new peer back at the address that the peer advertises.
    connect_as_peer(&a, &format!("localhost:{port}"));

    wait_for_peer_row(&a, port, "longer reply");
    let bytes_after = resident_bytes(a.pid());
    assert!(
        bytes_after < bytes_before + GROWTH_BYTES_MAX,
        "{bytes_before} bytes before, {bytes_after} after"
    );
}

/// A node saves bans for good, and gossips them. Without a limit, one faulty peer could bloat the
/// data directory and the handshakes of every node in the cluster.
#[test]
fn a_reply_with_too_many_bans_is_refused_and_not_stored() {
    // One more than a cluster can remember.
    const BANS: u64 = 10_001;

    // The reply has three lists: the peer's own fields, no members, and the bans.
    let fields = format_hello_fields(NOWHERE, "anyone").split(' ').collect();
    let banned_ids = (0..BANS).map(|id| format!("{id:016x}")).collect();
    let reply = OpResult::List(vec![fields, OpResult::List(Vec::new()), banned_ids]);
    let port = listen(move |stream| {
        let _ = accept_meet(&stream).and_then(|()| send_reply(&stream, &reply));
        never_reply(stream);
    });
    let a = Node::disk().start();

    connect_as_peer(&a, &format!("localhost:{port}"));

    // A has saved the peer as a member, but none of its bans.
    wait_for_peer_row(&a, port, &format!("{BANS} bans"));
    let saved = fs::read_to_string(a.directory().join("node")).expect("read the member list");
    assert_has(&saved, FAKE_PEER_ID);
    assert!(!saved.contains("banned"), "{saved}");
}

/// Redis repeats the arguments of an unknown command in its error, and a MEET contains a
/// nonce. So the text differs each time, and A must not take each one for a new problem.
#[test]
fn a_redis_server_mistaken_for_a_peer_is_logged_once() {
    const ATTEMPTS: usize = 4;

    let (attempt_sender, attempts) = mpsc::channel();
    let port = start_fake_server(move |stream| {
        let args = format!("'MEET' '3' '3' '{}'", cluster_time_ms());
        write!(stream, "-ERR unknown command 'PEER', with args beginning with: {args} \r\n")?;
        attempt_sender.send(()).map_err(io::Error::other)
    });

    let a = Node::memory().peer(port).start();
    for _ in 0..ATTEMPTS {
        attempts.recv_timeout(WAIT_TIMEOUT).expect("A dials again");
    }

    a.wait_for_log("is not a kvstore node");
    assert_eq!(a.log().matches(" refused: ").count(), 1, "{}", a.log());
}

/// Starts a fake server, and returns its port. On each connection, it waits for a request, calls
/// `reply`, and then stays silent until the node disconnects.
fn start_fake_server(
    reply: impl Fn(&mut TcpStream) -> io::Result<()> + Clone + Send + 'static,
) -> u16 {
    listen(move |mut stream| {
        let mut request = [0; 4_096];
        if stream.read(&mut request).is_ok() {
            // This fails if the node hangs up, which is what several tests expect of it.
            let _ = reply(&mut stream);
        }
        never_reply(stream);
    })
}
