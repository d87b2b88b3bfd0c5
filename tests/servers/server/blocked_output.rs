//! A server keeps serving, and can still be stopped, when its output cannot be written. That
//! happens when a log collector hangs, or when the disk with the log is full.

use std::fs::File;
use std::io::Write;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::Stdio;

use crate::common::{
    ChildGuard, RawConnection, assert_like, free_ports, kvstore, lines_of, poll, run_client,
    signal, skip, spawn, wait_until,
};

#[test]
fn an_unread_log_blocks_no_client() {
    // Each request logs several lines. The pipe holds 64 KiB, and the server queues 4,096 lines.
    const REQUEST_COUNT: usize = 5_000;

    let mut server = ChildGuard(spawn(kvstore("server 0").env("RUST_LOG", "trace")));
    let mut output = lines_of(server.0.stdout.take());
    let port = read_port_after("Server started on port ", &mut output);
    let mut connection = RawConnection::connect(port);

    for _ in 0..REQUEST_COUNT {
        connection.assert_reply("PING\n", "PONG\n");
    }
    connection.send("SHUTDOWN\n");

    let log: String = lines_of(server.0.stderr.take()).collect();
    assert_like(log, "…dropped … log lines because stderr was blocked…");
    assert_eq!(server.0.wait().unwrap().code(), Some(0));
}

/// `println!` panics if its write fails.
#[test]
fn a_server_keeps_running_when_writes_to_its_output_fail() {
    let Ok(full_device) = File::options().write(true).open("/dev/full") else {
        return skip("this system has no /dev/full, on which every write fails");
    };

    let child = kvstore("server 0").stdout(full_device).stderr(Stdio::piped()).spawn();
    let mut server = ChildGuard(child.unwrap());

    // This also closes the pipe of the log, so that writes to both streams fail.
    let port = read_port_after("listening on 127.0.0.1:", lines_of(server.0.stderr.take()));

    RawConnection::connect(port).check("SET k v -> +OK \n GET k -> 'v'");
}

#[test]
fn blocked_output_does_not_keep_a_node_from_stopping() {
    check_stop_with_blocked_output("");
}

#[test]
fn blocked_output_does_not_keep_a_cluster_from_stopping() {
    check_stop_with_blocked_output("--nodes 2");
}

/// Reads lines until one contains `marker`, and returns the port that follows it.
fn read_port_after(marker: &str, lines: impl Iterator<Item = String>) -> u16 {
    for line in lines {
        if let Some((_, rest)) = line.split_once(marker) {
            let digits: String = rest.chars().take_while(char::is_ascii_digit).collect();
            return digits.parse().expect("the port is a number");
        }
    }
    panic!("the server did not print '{marker}'");
}

/// Starts a server whose output nobody reads, as when a log collector hangs, and stops it.
fn check_stop_with_blocked_output(options: &str) {
    let port = free_ports(3);
    let (output, _reader) = blocked_stream();
    let mut command = kvstore(format!("server {port} {options}"));
    command.stdin(Stdio::null()).stdout(output.try_clone().unwrap()).stderr(output);
    let mut server = ChildGuard(command.spawn().unwrap());
    wait_until("the first node serves clients", || run_client(port, "PING").code == Some(0));

    signal(server.0.id(), "TERM");

    let status = poll("the server exits", || server.0.try_wait().unwrap());
    assert_eq!(status.code(), Some(0));
}

/// Returns a stream on which every write blocks, and its other end, which must stay open.
fn blocked_stream() -> (OwnedFd, UnixStream) {
    let (mut writer, reader) = UnixStream::pair().unwrap();
    writer.set_nonblocking(true).unwrap();
    while writer.write(b"x").is_ok() {}
    writer.set_nonblocking(false).unwrap();
    (writer.into(), reader)
}
