//! A network that changes bytes cannot make a node store a wrong value, in either mode.
//!
//! All traffic between the nodes passes through relays, which change a byte at random places.

use std::net::TcpStream;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kvstore::internals::base::Random;

use crate::common::relay::{Flow, relay};
use crate::common::{
    FAST_ELECTIONS, Node, listen, query, seed_or, wait_for_reply, wait_until, wait_until_ready,
};

/// How many bytes each test changes.
const FLIPS: usize = 12;

/// One in this many bytes is changed. Most bytes belong to values, which are a quarter as long.
const BYTES_PER_FLIP: u64 = 8_000;
const VALUE_BYTES: usize = 2_000;

/// A changed length can make a node wait many seconds for bytes that never come. So a relay ends a
/// connection that falls silent after a change.
const SILENCE_MAX: Duration = Duration::from_millis(200);

#[test]
fn no_changed_byte_is_stored_in_eventual_mode() {
    check_no_changed_byte_is_stored([Node::memory(), Node::memory()]);
}

/// The follower forwards its writes, which the leader must execute at most once.
#[test]
fn no_changed_byte_is_stored_in_raft_mode() {
    let founder = || Node::raft().with(&[FAST_ELECTIONS, "--bootstrap-expect=2"]);
    check_no_changed_byte_is_stored([founder(), founder()]);
}

fn check_no_changed_byte_is_stored(mut nodes: [Node; 2]) {
    let seed = seed_or(1);
    println!("SEED={seed}");
    let noise = Arc::new(Mutex::new(Noise { random: Random(seed), flips_left: 0 }));
    start_behind_relays(&mut nodes, &noise);

    // The nodes take turns, and each write has a key of its own.
    noise.lock().unwrap().flips_left = FLIPS;
    let mut connections = nodes.each_ref().map(|node| node.connect());
    let mut replies = Vec::new();
    wait_until("all bytes have been changed", || {
        let number = replies.len();
        let request = format!("SET key{number} {}", value_of(number));
        replies.push(connections[number % 2].query(&request));
        noise.lock().unwrap().flips_left == 0
    });

    // Once a node has the other's last write, it has all the earlier ones that it will ever get.
    for (writer, reader) in [(0, 1), (1, 0)] {
        let request = format!("SET last{writer} done");
        wait_until("a write succeeds", || nodes[writer].connect().query(&request) == "+OK");
        wait_for_reply(&nodes[reader], &format!("GET last{writer}"), "done");
    }
    for (number, reply) in replies.iter().enumerate() {
        check_write(&nodes, number, reply);
    }

    // A changed key would be an extra one.
    for node in &nodes {
        let keys: Vec<String> = (0..replies.len()).map(|number| format!("key{number}")).collect();
        let written = query(node, &format!("EXISTS last0 last1 {}", keys.join(" ")));
        wait_for_reply(node, "DBSIZE", written);
    }
    assert!(nodes.iter().any(|node| node.log().contains("has failed its checksum")));
}

/// Checks that both nodes have what `reply` has promised about a write, and no other value.
fn check_write(nodes: &[Node], number: usize, reply: &str) {
    for node in nodes {
        if reply == "+OK" {
            wait_for_reply(node, &format!("EXISTS key{number}"), 1);
        }

        let is_stored = query(node, &format!("EXISTS key{number}")) == "1";
        if is_stored {
            assert!(reply == "+OK" || reply.contains("outcome unknown"), "{reply}");
            assert!(query(node, &format!("GET key{number}")) == value_of(number), "a wrong value");
        }
    }
}

fn value_of(number: usize) -> String {
    format!("{number:08}").repeat(VALUE_BYTES / 8)
}

/// Decides which bytes to change.
struct Noise {
    random: Random,
    flips_left: usize,
}

impl Noise {
    /// Changes at most one of `bytes`, and returns whether it has.
    fn disturb(&mut self, bytes: &mut [u8]) -> bool {
        let index = self.random.below(BYTES_PER_FLIP) as usize;
        if self.flips_left == 0 || index >= bytes.len() {
            return false;
        }

        bytes[index] ^= 1 << self.random.below(8);
        self.flips_left -= 1;
        true
    }
}

/// Starts `nodes`, each of which advertises a relay, and waits until all are ready.
fn start_behind_relays(nodes: &mut [Node], noise: &Arc<Mutex<Noise>>) {
    let relays: Vec<String> = nodes.iter().map(|node| start_relay(node.port, noise)).collect();
    for (node, relay) in nodes.iter_mut().zip(&relays) {
        node.options.push(format!("--advertise={relay}"));
        node.seeds.clone_from(&relays);
        node.restart();
    }
    for node in nodes {
        wait_until_ready(node);
    }
}

/// Starts a relay to the node on `node_port`, and returns its address.
fn start_relay(node_port: u16, noise: &Arc<Mutex<Noise>>) -> String {
    let noise = Arc::clone(noise);
    let port = listen(move |dialer| {
        let Ok(node) = TcpStream::connect(("127.0.0.1", node_port)) else { return };
        relay(&dialer, &node, |flow| forward_with_noise(flow, &noise));
    });
    format!("127.0.0.1:{port}")
}

fn forward_with_noise(mut flow: Flow, noise: &Mutex<Noise>) {
    // `disturb` would never change the later bytes of a longer chunk.
    flow.chunk_bytes_max = BYTES_PER_FLIP as usize;

    flow.forward(|chunk| {
        if noise.lock().unwrap().disturb(chunk) {
            let _ = flow.from.set_read_timeout(Some(SILENCE_MAX));
        }
    });
}
