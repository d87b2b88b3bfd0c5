//! The first store has six flaws on purpose, and a learner must not meet any other.
//!
//! `slips.rs` has its messages about wrong arguments, and `client/run_scripts.rs` its prompt at a
//! terminal.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::process::Command;
use std::thread;

use crate::common::{
    ChildGuard, FIRST_STORE, Output, RawConnection, assert_has, assert_lacks_message, assert_like,
    free_port, lines_of, run, run_client, signal, spawn, wait_until, with_timeout,
};

/// A running node of the first store.
struct FirstNode {
    process: ChildGuard,
    port: u16,
    /// What the node has printed before `Server started`.
    banner: String,
}

impl FirstNode {
    fn start(port: u16, options: &[&str]) -> FirstNode {
        let mut command = Command::new(FIRST_STORE);
        command.args(["server", &port.to_string()]).args(options).env_remove("RUST_LOG");
        let mut process = ChildGuard(spawn(&mut command));

        let mut banner = String::new();
        for line in lines_of(process.0.stdout.as_mut()) {
            if line.starts_with("Server started") {
                break;
            }
            banner += &line;
        }
        FirstNode { process, port, banner }
    }

    fn get(&self, key: &str) -> String {
        client(self.port, &["GET", key], "").success().trim_end().into()
    }

    /// Kills the node, and returns what it has logged.
    fn finish(mut self) -> String {
        self.process.0.kill().unwrap();
        lines_of(self.process.0.stderr.take()).collect()
    }
}

fn client(port: u16, command: &[&str], input: &str) -> Output {
    run(with_timeout(FIRST_STORE).args(["client", &port.to_string()]).args(command), input)
}

#[test]
fn a_refused_write_ends_the_client_with_the_reply() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();

    for write in ["PUT name Dylan", "DELETE name"] {
        let words: Vec<&str> = write.split(' ').collect();
        for (command, input) in [(words.as_slice(), ""), (&[], write)] {
            let output = thread::scope(|scope| {
                scope.spawn(|| refuse_one_request(&listener));
                client(port, command, input)
            });

            output.expect(1, "…", "Error: the node replied \"ERROR: no room\"\n");
        }
    }
}

fn refuse_one_request(listener: &TcpListener) {
    let (mut stream, _address) = listener.accept().unwrap();
    BufReader::new(&stream).read_line(&mut String::new()).unwrap();
    stream.write_all(b"ERROR: no room\r\n").unwrap();
}

#[test]
fn a_file_is_executed_up_to_its_first_bad_line() {
    let node = FirstNode::start(free_port(), &[]);

    // Blank lines, the line endings of Windows and a last line without one are all harmless.
    client(node.port, &[], "PUT name Dylan\r\n\r\n  PUT age 25").success();
    assert_eq!([node.get("name"), node.get("age")], ["Dylan", "25"]);

    for line in [
        "\u{feff}PUT name Bob",
        "PUT\tname\tBob",
        "PUT\u{a0}name Bob",
        "PUT  name Bob",
        "PUT name",
        "COPY PUT name Bob",
        "COPY QUIT",
    ] {
        let output = client(node.port, &[], &format!("{line}\nDELETE name\n"));

        output.expect(1, "…", &format!("Error: {line:?} is not a command. …"));
    }
    assert_eq!(node.get("name"), "Dylan");
}

#[test]
fn a_command_in_the_arguments_changes_no_other_key() {
    let node = FirstNode::start(free_port(), &[]);
    client(node.port, &["PUT", "user", "Bob Dylan"], "").expect(0, "OK\n", "");

    for (command, cause) in [
        (&["PUT", "user 2", "Ann"][..], "a key must be one word"),
        (&["DELETE", "user\n2"], "a key must be one word"),
        (&["DELETE", "user\r"], "a key must be one word"),
        (&["PUT", "", "user", "Ann"], "is not a command"),
        (&["COPY", "DELETE", "user"], "is not a command"),
        (&["COPY", "GET", "user"], "is not a command"),
    ] {
        client(node.port, command, "").expect(1, "", &format!("Error: …{cause}…"));
    }
    client(node.port, &["QUIT"], "").expect(0, "", "");

    assert_eq!(node.get("user"), "Bob Dylan");
}

#[test]
fn all_nodes_can_have_one_list_of_peers() {
    let ports = [free_port(), free_port(), free_port()];
    let list = format!("localhost:{},127.0.0.1:{}, LOCALHOST:{}", ports[0], ports[1], ports[2]);
    let nodes = ports.map(|port| FirstNode::start(port, &["--peer", &list]));

    // A worker finishes one write before the next. So once `last` is everywhere, a node that copies
    // to itself has logged its copy of `first`.
    for writer in ports {
        client(writer, &[], &format!("PUT first{writer} sent\nPUT last{writer} sent\n")).success();
        for node in &nodes {
            wait_until("the writes arrive", || node.get(&format!("last{writer}")) == "sent");
        }
    }

    for node in nodes {
        assert_lacks_message(&node.banner, "src/first", "copies its writes to nobody");
        let own_port = node.port;
        let log = node.finish();
        for writer in ports {
            let has_copy = log.contains(&format!("COPY PUT first{writer} "));
            assert_eq!(has_copy, writer != own_port, "{log}");
        }
    }
}

#[test]
fn a_node_without_a_peer_says_so() {
    let port = free_port();

    for options in [&[][..], &["--peer", &format!("localhost:{port}")]] {
        assert_like(&FirstNode::start(port, options).banner, "…to nobody…--peer…");
    }
}

/// `the_first_store_has_no_timeouts` in the conventions extends this to a pause of any length.
#[test]
fn a_paused_peer_ends_with_the_last_value() {
    let peer = FirstNode::start(free_port(), &[]);
    let node = FirstNode::start(free_port(), &["--peer", &format!("localhost:{}", peer.port)]);

    signal(peer.process.0.id(), "STOP");
    let writes: String = (1..=20).map(|count| format!("PUT count {count}\n")).collect();
    client(node.port, &[], &format!("{writes}PUT last sent\n")).success();
    signal(peer.process.0.id(), "CONT");

    wait_until("the writes arrive", || peer.get("last") == "sent");
    assert_eq!(peer.get("count"), "20");
}

#[test]
fn the_full_client_quotes_the_advice_to_pass_first() {
    let node = FirstNode::start(free_port(), &[]);

    for command in ["GET name", "PUT name Dylan"] {
        assert_has(run_client(node.port, command).stderr, "use ./run_client.sh --first");
    }
}

#[test]
fn a_failed_connection_is_logged() {
    let node = FirstNode::start(free_port(), &[]);

    let mut connection = RawConnection::connect(node.port);
    connection.send(b"PUT name \xff\n");
    assert_eq!(connection.read_to_end(), b"");

    assert_like(node.finish(), "…the connection from 127.0.0.1:… has failed: …UTF-8…");
}
