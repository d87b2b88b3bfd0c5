//! The first store has the limits that its files name, and a learner must meet no other flaw.
//!
//! `slips.rs` has its messages about wrong arguments, and `client/run_scripts.rs` its prompt at a
//! terminal.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::process::{Command, Stdio};
use std::{fs, thread};

use tempfile::NamedTempFile;

use super::requests::send;
use crate::common::{
    ChildGuard, FIRST_STORE, Output, RawConnection, assert_has, assert_lacks_message, assert_like,
    free_port, have_proc, lines_of, require, run, run_client, signal, wait_for_text, wait_until,
    with_timeout,
};

/// A running node of the first store.
struct FirstNode {
    process: ChildGuard,
    port: u16,
    /// What the node has printed before `Server started`.
    banner: String,
    log_file: NamedTempFile,
}

impl FirstNode {
    fn start(port: u16, options: &[&str]) -> FirstNode {
        FirstNode::start_after("true", port, options)
    }

    /// Starts the node from a shell that has run the command `setup`, such as `ulimit`.
    fn start_after(setup: &str, port: u16, options: &[&str]) -> FirstNode {
        let log_file = NamedTempFile::new().unwrap();
        let mut command = Command::new("sh");
        command.args(["-c", &format!(r#"{setup} && exec "$0" "$@""#), FIRST_STORE]);
        command.args(["server", &port.to_string()]).args(options).env_remove("RUST_LOG");
        command.stdout(Stdio::piped()).stderr(log_file.reopen().unwrap());
        let mut process = ChildGuard(command.spawn().unwrap());

        let mut banner = String::new();
        for line in lines_of(process.0.stdout.as_mut()) {
            if line.starts_with("Server started") {
                break;
            }
            banner += &line;
        }
        FirstNode { process, port, banner, log_file }
    }

    fn get(&self, key: &str) -> String {
        client(self.port, &["GET", key], "").success().trim_end().into()
    }

    fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.log_file).unwrap()).into_owned()
    }

    /// Returns the log, once it contains `part`.
    #[track_caller]
    fn wait_for_log(&self, part: &str) -> String {
        wait_for_text(part, || self.log())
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
        (&["PUT", "poem", "Roses are red\nDELETE user"], "a value one line"),
        (&["PUT", "user", "Ann\r"], "a value one line"),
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
fn the_client_takes_a_host_with_its_port_and_any_word_as_a_value() {
    let node = FirstNode::start(free_port(), &[]);
    let address = format!("localhost:{}", node.port);

    for value in ["-5", "-x", "--verbose", "--help", "--"] {
        let mut client = with_timeout(FIRST_STORE);
        run(client.args(["client", &address, "PUT", "option", value]), "").expect(0, "OK\n", "");

        assert_eq!(node.get("option"), value);
    }
}

#[test]
fn the_data_of_another_protocol_is_not_executed() {
    let node = FirstNode::start(free_port(), &[]);
    send(node.port, "PUT name Dylan\n");

    for head in [
        "*3\r\n$3\r\nSET\r\n$4\r\npoem\r\n$11\r\n",
        "POST / HTTP/1.1\r\nHost: localhost\r\nContent-Length: 13\r\n\r\n",
        // Node.js writes the names of headers in lower case.
        "POST / HTTP/1.1\r\nhost: localhost\r\ncontent-length: 13\r\n\r\n",
    ] {
        let request = format!("{head}DELETE name\r\nQUIT\r\n");
        RawConnection::connect(node.port).send_and_read_to_end(request);

        assert_eq!(node.get("name"), "Dylan", "after {head:?}");
    }
}

/// A worker repeats a copy until it is acknowledged. So a single write that a node accepts from
/// `nc`, but that its own client or its peer refuses, would hold up all later ones forever.
#[test]
fn every_write_that_a_node_accepts_can_be_copied() {
    const PIECES: [&str; 8] = ["", " ", "\r", "\t", "\0", "*", "é", "COPY"];
    let peer = FirstNode::start(free_port(), &[]);
    let node = FirstNode::start(free_port(), &["--peer", &format!("localhost:{}", peer.port)]);

    let mut accepted_count = 0;
    for command in ["PUT ", "put key ", "DELETE "] {
        let mut lines = String::new();
        for first in PIECES {
            for second in PIECES {
                for third in PIECES {
                    lines += &format!("{command}{first}{second}{third}\n");
                }
            }
        }
        accepted_count += send(node.port, &lines).lines().filter(|reply| *reply == "OK").count();
    }
    send(node.port, "PUT last sent\n");

    // A node logs a copy only after it has executed it, so a `GET` could see the write too early.
    let log = peer.wait_for_log("COPY PUT last sent");
    assert!(accepted_count > PIECES.len().pow(3), "only {accepted_count} were accepted");
    assert_eq!(log.matches("] \"COPY ").count(), accepted_count + 1);
}

#[test]
fn a_late_peer_gets_the_writes_and_the_log_shows_them_escaped() {
    let peer_port = free_port();
    let node = FirstNode::start(free_port(), &["--peer", &format!("localhost:{peer_port}")]);
    send(node.port, "PUT name \x1b[2JBob\rDylan\nPUT age 25\nPUT age 26\nPUT last sent\n");
    node.wait_for_log("will keep trying");

    let peer = FirstNode::start(peer_port, &[]);

    wait_until("the writes arrive", || peer.get("last") == "sent");
    assert_eq!([peer.get("name"), peer.get("age")], ["\x1b[2JBob\rDylan", "26"]);
    let log = node.wait_for_log("after all");
    assert!(!log.contains(['\x1b', '\r']), "{log:?}");
}

#[test]
fn all_nodes_can_have_one_list_of_peers() {
    let ports = [free_port(), free_port(), free_port()];
    let list = format!("localhost:{},127.0.0.1:{}, LOCALHOST:{}", ports[0], ports[1], ports[2]);
    let nodes = ports.map(|port| FirstNode::start(port, &["--peer", &list]));

    for writer in &nodes {
        assert_lacks_message(&writer.banner, "src/first", "copies its writes to nobody");
        let key = format!("from{}", writer.port);
        client(writer.port, &["PUT", &key, "sent"], "").success();

        for node in &nodes {
            wait_until("the write arrives", || node.get(&key) == "sent");
        }
    }
}

/// The copies of a needless worker could arrive at any later time, so waiting cannot rule them out.
#[test]
fn a_node_has_no_worker_for_itself_or_for_a_peers_second_name() {
    require!(have_proc("threads"));
    let [port, a, b] = [free_port(), free_port(), free_port()];
    let count_threads = |peers: &str| {
        let node = FirstNode::start(port, &["--peer", peers]);
        fs::read_dir(format!("/proc/{}/task", node.process.0.id())).unwrap().count()
    };

    let with_one_peer = count_threads(&format!("localhost:{a}"));
    let with_two_peers = count_threads(&format!("localhost:{a},localhost:{b}"));
    let untidy_list = format!("localhost:{a},localhost:{b},localhost:{port},127.0.0.1:{a}");

    assert!(with_two_peers > with_one_peer);
    assert_eq!(count_threads(&untidy_list), with_two_peers);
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

    let log = node.wait_for_log("UTF-8");
    assert_like(log, "…the connection from 127.0.0.1:… has failed: …UTF-8…");
}

#[test]
fn a_node_without_file_descriptors_serves_again_once_clients_leave() {
    const OPEN_FILES_MAX: usize = 20;
    let node = FirstNode::start_after(&format!("ulimit -n {OPEN_FILES_MAX}"), free_port(), &[]);
    send(node.port, "PUT name Dylan\n");

    let silent: Vec<_> = (0..OPEN_FILES_MAX).map(|_| RawConnection::connect(node.port)).collect();
    node.wait_for_log("cannot take another connection");
    drop(silent);

    assert_eq!(node.get("name"), "Dylan");
}

#[test]
fn a_node_that_cannot_start_a_thread_drops_only_that_connection() {
    // No machine has the memory for such a stack. A limit on threads would not hold for root.
    let setup = format!("export RUST_MIN_STACK={}", 1_u64 << 60);
    let mut node = FirstNode::start_after(&setup, free_port(), &[]);

    for _ in 0..2 {
        assert_eq!(RawConnection::connect(node.port).read_to_end(), b"");
    }

    assert_has(node.log(), "cannot take another connection");
    assert!(node.process.is_running());
}
