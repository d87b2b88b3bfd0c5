//! The client, the export and a local cluster wait for a pipe that another program has made
//! non-blocking.

use std::fs::File;
use std::io::{self, PipeReader, PipeWriter, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Command, Stdio};
use std::thread;

use kvstore::client::Client;

use super::clients::client_command;
use crate::common::{
    ChildGuard, MIB, Server, assert_like, export, free_ports, kvstore, lines_of, run_client,
    start_and_connect, temp_file_with, wait_until,
};

/// The test reads and writes this much at a time, so that it is slower than the program.
const PIECE_BYTES: usize = 64;

#[test]
fn a_large_value_passes_through_non_blocking_pipes() {
    let server = Server::start(&[]);
    let value = "x".repeat(MIB);

    assert_eq!(run_slowly(client_command(&server, "--stdin SET k"), &value), "OK\n");
    assert!(run_slowly(client_command(&server, "--raw GET k"), "") == value);
    assert!(run_slowly(client_command(&server, ""), "GET k\n") == format!("Value: {value}\n"));
}

#[test]
fn a_backup_passes_through_non_blocking_pipes() {
    let (server, mut connection) = start_and_connect(&[]);
    connection.set("k", "a line\n".repeat(MIB / 8));

    let output = run_slowly(kvstore(format!("export 127.0.0.1:{}", server.port)), "");

    let (backup, summary) = output.split_at(output.rfind("exported").expect("a summary"));
    assert!(backup == export(&server, "").success());
    assert_like(summary, "exported 1 key in …");
    assert_like(run_slowly(client_command(&server, ""), backup), "keys written: 1 …");
}

/// A client prints errors more slowly than any test reads them, so the pipe is full from the start.
#[test]
fn no_error_is_lost_in_a_non_blocking_pipe() {
    let server = Server::start(&[]);
    let mut observer = Client::builder().addresses([server.address()]).connect().unwrap();
    let (error_pipe, stderr) = io::pipe().unwrap();
    let mut stderr = PipeWriter::from(make_non_blocking(stderr));
    while stderr.write(b".").is_ok() {}

    let script = temp_file_with("SET started yes\nGET 'a'b'\n");
    let mut command = client_command(&server, "");
    command.stdin(File::open(script.path()).unwrap()).stdout(Stdio::null()).stderr(stderr);
    let _child = ChildGuard(command.spawn().unwrap());
    drop(command);

    // The error follows this key at once, and so finds the pipe still full.
    wait_until("the script has started", || observer.get("started").unwrap().is_some());
    let output = read_slowly(error_pipe);

    assert_like(output.trim_start_matches('.'), "Error: …\nline 2 (GET) failed\n");
}

/// The pipe is empty at the cluster's first read, which must not be taken for the end of the input.
#[test]
fn a_line_on_a_non_blocking_pipe_restarts_a_node_of_a_local_cluster() {
    let port = free_ports(2);
    let (stdin, mut input_pipe) = io::pipe().unwrap();
    let mut command = kvstore(format!("server {port} --nodes 2"));
    command.stdin(make_non_blocking(stdin)).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut supervisor = ChildGuard(command.spawn().unwrap());
    let mut output = lines_of(supervisor.0.stdout.take());
    let mut log = lines_of(supervisor.0.stderr.take());
    output.find(|line| line.starts_with("Server started on ports ")).expect("the nodes start");
    run_client(port, "SHUTDOWN").success();
    log.find(|line| line.contains("press Enter")).expect("the stop is logged");

    input_pipe.write_all(b"\n").unwrap();

    wait_until("the node has restarted", || run_client(port, "PING").stdout == "PONG\n");
}

/// Runs `command` with one non-blocking pipe for its input, and one for both its output and its
/// errors. Returns all that it has printed.
fn run_slowly(mut command: Command, input: &str) -> String {
    let (stdin, mut input_pipe) = io::pipe().unwrap();
    let (output_pipe, stdout) = io::pipe().unwrap();
    let stdout = make_non_blocking(stdout);
    command.stdin(make_non_blocking(stdin)).stderr(stdout.try_clone().unwrap()).stdout(stdout);
    let _child = ChildGuard(command.spawn().unwrap());

    // The output ends only when this process has closed its copies of the child's pipes.
    drop(command);

    thread::scope(|scope| {
        scope.spawn(move || {
            for piece in input.as_bytes().chunks(PIECE_BYTES) {
                input_pipe.write_all(piece).expect("the program reads all of its input");
            }
        });
        read_slowly(output_pipe)
    })
}

fn read_slowly(mut pipe: PipeReader) -> String {
    let mut output = Vec::new();
    let mut piece = [0; PIECE_BYTES];
    while let Ok(len @ 1..) = pipe.read(&mut piece) {
        output.extend_from_slice(&piece[..len]);
    }
    String::from_utf8(output).unwrap()
}

/// `std` offers this only for sockets, but the system call works for any descriptor.
fn make_non_blocking(pipe_end: impl Into<OwnedFd>) -> OwnedFd {
    let as_socket = UnixStream::from(pipe_end.into());
    as_socket.set_nonblocking(true).unwrap();
    as_socket.into()
}
