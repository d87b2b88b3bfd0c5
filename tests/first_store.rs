//! Runs the first store as a user would: two nodes and a client, each a process of its own.
//!
//! `cargo test-first` runs this test, and the unit tests at the ends of the files in `src/first/`.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

/// Cargo builds the program before this test, and puts its path here.
const PROGRAM: &str = env!("CARGO_BIN_EXE_kvstore-first");

/// The example of the Java project: each line that the user types, and what the client prints.
const SESSION: [(&str, &str); 7] = [
    ("PUT name Dylan", "Response: OK"),
    ("PUT age 25", "Response: OK"),
    ("GET name", "Value: Dylan"),
    ("GET age", "Value: 25"),
    ("DELETE name", "Response: OK"),
    ("GET name", "Value: NOT_FOUND"),
    ("QUIT", "Goodbye!"),
];

#[test]
fn a_session_on_one_node_reaches_its_peer() {
    let second = Node::start(&[]);
    let first = Node::start(&["--peer", &format!("localhost:{}", second.port)]);

    let client = spawn(&["client", "localhost", &first.port]);
    let mut expected = String::new();
    for (typed, printed) in SESSION {
        writeln!(client.stdin.as_ref().unwrap(), "{typed}").unwrap();
        expected += &format!("> {printed}\n");
    }

    // Skip the greeting, whose list of commands changes when you add one.
    let output = read_output(client);
    assert!(output.ends_with(&expected), "expected:\n{expected}\nbut got:\n{output}");

    // Replication is asynchronous, so the second node may not have the writes yet. Ask for `age`
    // first: until that has arrived, `name` may be missing only because its `PUT` is on the way.
    second.wait_for_reply("age", "25");
    second.wait_for_reply("name", "NOT_FOUND");
}

/// A running node, which is killed when it is dropped, even if the test fails.
struct Node {
    process: Child,
    port: String,
}

impl Node {
    /// With port 0, the system chooses a free port, which the node prints once it is listening.
    fn start(options: &[&str]) -> Node {
        let mut process = spawn(&[&["server", "0"], options].concat());

        for line in BufReader::new(process.stdout.as_mut().unwrap()).lines() {
            if let Some(port) = line.unwrap().strip_prefix("Server started on port ") {
                return Node { process, port: port.into() };
            }
        }
        panic!("the node has exited: {:?}", process.wait());
    }

    fn wait_for_reply(&self, key: &str, expected: &str) {
        let deadline = Instant::now() + Duration::from_secs(30);
        while read_output(spawn(&["client", &self.port, "GET", key])).trim_end() != expected {
            assert!(Instant::now() < deadline, "GET {key} never returned {expected}");
            thread::sleep(Duration::from_millis(10));
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
    }
}

/// Starts the program, with pipes in place of the keyboard and the screen.
fn spawn(args: &[&str]) -> Child {
    let mut command = Command::new(PROGRAM);
    command.args(args).env("RUST_LOG", "warn").stdin(Stdio::piped()).stdout(Stdio::piped());
    command.spawn().unwrap()
}

/// Waits for a client to exit, and returns what it has printed.
fn read_output(client: Child) -> String {
    let output = client.wait_with_output().unwrap();
    assert!(output.status.success(), "the client has failed");
    String::from_utf8(output.stdout).unwrap()
}
