//! The server's system calls: one `write` for all the requests of one `read`, and none while idle.
//!
//! For a socket, these calls are named `sendto` and `recvfrom`. This file also counts the calls of
//! `sched_yield`, with which a thread yields the processor.

use std::time::{Duration, Instant};
use std::{fs, thread};

use tempfile::{NamedTempFile, tempdir};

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

#[test]
fn slow_yields_stop_socket_polling() {
    require!(have_strace());
    assert_seldom_yields(&TracedServer::start_with_slow_yields(&[]), 0);
}

#[test]
fn slow_yields_stop_the_yields_of_group_commit() {
    require!(have_strace());
    let directory = tempdir().unwrap();
    let options = ["--fsync", "always", "--data-dir", directory.path().to_str().unwrap()];

    assert_seldom_yields(&TracedServer::start_with_slow_yields(&options), 0);
}

/// A Raft write makes a client's thread, the log writer and the applier wait.
#[test]
fn slow_yields_stop_the_yields_of_raft() {
    require!(have_strace());
    // Raft's timer yields about this often, inside the channel on which it sleeps.
    const TIMER_YIELDS_PER_SECOND: usize = 80;
    let directory = tempdir().unwrap();
    let options = ["--raft", "--data-dir", directory.path().to_str().unwrap()];

    assert_seldom_yields(&TracedServer::start_with_slow_yields(&options), TIMER_YIELDS_PER_SECOND);
}

/// Fails if any step of a write still yields. Beside a busy program, each such yield would make the
/// client wait for a whole time slice.
fn assert_seldom_yields(traced: &TracedServer, timer_yields_per_second: usize) {
    const WRITES: usize = 400;
    // A few yields follow each pause.
    const RESUMED_YIELDS_PER_SECOND_MAX: usize = 20;

    let mut connection = traced.server.connect();
    wait_until("the node accepts writes", || {
        connection.send("PUT key 0\n");
        connection.read_line().starts_with("OK")
    });
    let yields_before = traced.count_calls("sched_yield");
    let started_at = Instant::now();

    for _ in 0..WRITES {
        connection.assert_reply("PUT key 1\n", "OK\n");
    }

    let yields = traced.count_calls("sched_yield") - yields_before;
    let elapsed_ms = started_at.elapsed().as_millis() as usize;
    let background_rate = RESUMED_YIELDS_PER_SECOND_MAX + timer_yields_per_second;
    let allowed = WRITES / 10 + background_rate * elapsed_ms / 1_000;
    assert!(yields <= allowed, "{yields} yields for {WRITES} writes, but {allowed} are allowed");
}

/// A server that runs under `strace`, which writes a line to a file for each traced system call.
struct TracedServer {
    server: Server,
    trace_file: NamedTempFile,
}

impl TracedServer {
    /// Traces reads and writes.
    fn start() -> TracedServer {
        TracedServer::spawn("-e trace=recvfrom,sendto,read,write", &[])
    }

    /// Traces yields, and makes each take 2 ms longer, as if another program had got the processor.
    fn start_with_slow_yields(options: &[&str]) -> TracedServer {
        TracedServer::spawn("-e trace=sched_yield -e inject=sched_yield:delay_exit=2000", options)
    }

    fn spawn(strace_options: &str, server_options: &[&str]) -> TracedServer {
        let trace_file = NamedTempFile::new().expect("create a temporary file");
        let mut strace = command_from(format!("strace -f -qq {strace_options} -o"));
        strace.arg(trace_file.path()).arg(binary()).args(["server", "0"]).args(server_options);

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
