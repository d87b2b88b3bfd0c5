//! The server's system calls: one `write` for all the requests of one `read`, and none while idle.
//!
//! For a socket, these calls are named `sendto` and `recvfrom`.

use std::time::Duration;
use std::{fs, thread};

use tempfile::NamedTempFile;

use crate::common::{
    Server, binary, command_from, encode_pipeline, have_strace, require, wait_until,
};

/// With a system call for each reply, pipelining would save the server little work.
#[test]
fn all_requests_of_a_read_are_answered_with_one_write() {
    require!(have_strace());
    const PIPELINE_LEN: usize = 100;
    const WARM_UP_ROUNDS: usize = 4;
    let traced = TracedServer::start();
    let mut connection = traced.server.connect();
    let requests = encode_pipeline("GET key").repeat(PIPELINE_LEN);
    let replies = b"$-1\r\n".repeat(PIPELINE_LEN);

    // The read buffer starts small, and grows until a whole pipeline fits into one read.
    for _ in 0..WARM_UP_ROUNDS {
        connection.assert_reply(&requests, &replies);
    }

    let writes_before = traced.count_calls("sendto");
    connection.assert_reply(&requests, &replies);

    wait_until("the trace shows a write", || traced.count_calls("sendto") > writes_before);
    assert_eq!(traced.count_calls("sendto"), writes_before + 1);
}

/// If threads kept polling their sockets, idle connections would take CPU time from busy ones.
#[test]
fn an_idle_connection_costs_no_system_calls() {
    require!(have_strace());
    const IDLE_TIME: Duration = Duration::from_millis(500);
    // One read gets the request. The thread then polls at most 16 times, and blocks in a last read.
    const READS_MAX: usize = 1 + 16 + 1;
    let traced = TracedServer::start();
    let mut connection = traced.server.connect();

    connection.assert_reply("PING\n", "PONG\n");
    thread::sleep(IDLE_TIME);

    let reads = traced.count_calls("recvfrom");
    assert!(reads <= READS_MAX, "{reads} reads for one request");
}

/// A server that runs under `strace`, which writes a line to a file for each read and write.
struct TracedServer {
    server: Server,
    trace_file: NamedTempFile,
}

impl TracedServer {
    fn start() -> TracedServer {
        let trace_file = NamedTempFile::new().expect("create a temporary file");
        let mut strace = command_from("strace -f -qq -e trace=recvfrom,sendto,read,write -o");
        strace.arg(trace_file.path()).arg(binary()).args(["server", "0"]);

        let server = Server::spawn(strace).expect("the server starts");
        TracedServer { server, trace_file }
    }

    /// Returns how often the server has made the system call `name`.
    fn count_calls(&self, name: &str) -> usize {
        let trace = fs::read_to_string(self.trace_file.path()).expect("read the trace");
        let call = format!(" {name}(");

        // A call that overlaps with one of another thread gets a second line, marked `resumed`.
        trace.lines().filter(|line| line.contains(&call) && !line.contains("resumed")).count()
    }
}

impl Drop for TracedServer {
    fn drop(&mut self) {
        // Killing `strace` would leave the server running. If the server exits, so does `strace`.
        self.server.connect().send("SHUTDOWN\n");
        self.server.exit_code();
    }
}
