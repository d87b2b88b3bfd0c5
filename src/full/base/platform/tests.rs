//! Tests of the behaviour that every system must share.

use std::assert_matches;
use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, mpsc};
use std::thread;

use super::*;

const SHORT_TIMEOUT: Option<Duration> = Some(Duration::from_millis(10));

/// Returns both ends of a new connection.
fn connect() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let (server, _) = listener.accept().unwrap();
    (client, server)
}

#[test]
fn a_positioned_write_leaves_the_cursor_alone() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("file");
    let mut file = private_file_options().write(true).create_new(true).open(&path).unwrap();

    file.write_all(b"ab").unwrap();
    write_all_at(&file, b"....", 2).unwrap();
    file.write_all(b"c").unwrap();

    assert_eq!(fs::read(&path).unwrap(), b"abc...");
}

#[test]
fn a_file_keeps_its_identity_when_another_takes_its_path() {
    let directory = tempfile::tempdir().unwrap();
    let old_path = directory.path().join("old");
    let new_path = directory.path().join("new");
    let file = fs::File::create(&old_path).unwrap();
    let identity = file_identity(&file).unwrap();

    fs::rename(&old_path, &new_path).unwrap();
    fs::copy(&new_path, &old_path).unwrap();

    assert_eq!(path_identity(&new_path).unwrap(), identity);
    assert_ne!(path_identity(&old_path).unwrap(), identity);
}

#[test]
fn a_socket_is_usable_after_a_read_has_timed_out() {
    let (mut client, server) = connect();
    let mut buffer = [0; 8];
    server.set_read_timeout(SHORT_TIMEOUT).unwrap();
    assert_eq!(read_socket(&server, &mut buffer).unwrap_err().kind(), ErrorKind::WouldBlock);

    client.write_all(b"x").unwrap();
    server.set_read_timeout(None).unwrap();
    assert_eq!(read_socket(&server, &mut buffer).unwrap(), 1);
}

#[test]
fn a_write_that_times_out_has_sent_nothing() {
    let (mut client, server) = connect();
    server.set_write_timeout(SHORT_TIMEOUT).unwrap();

    // The client is not reading, so the kernel's buffers fill up.
    let mut sent = 0;
    let error = loop {
        match write_socket(&server, &[0; 64 * 1024]) {
            Ok(len) => sent += len,
            Err(error) => break error,
        }
    };
    assert_eq!(error.kind(), ErrorKind::WouldBlock);

    drop(server);
    assert_eq!(client.read_to_end(&mut Vec::new()).unwrap(), sent);
}

#[test]
fn a_shutdown_ends_a_read_that_is_waiting() {
    let (_silent_client, server) = connect();
    let server = Arc::new(server);
    let (sender, results) = mpsc::channel();
    thread::spawn({
        let server = Arc::clone(&server);
        move || sender.send(read_socket(&server, &mut [0]).ok())
    });
    assert!(results.recv_timeout(Duration::from_millis(50)).is_err());

    server.shutdown(Shutdown::Both).unwrap();

    let received = results.recv_timeout(Duration::from_secs(60)).expect("the read ends");
    assert_matches!(received, None | Some(0));
}

#[test]
fn the_system_accepts_the_keepalive_options() {
    let (client, _server) = connect();
    enable_keepalive(&client).unwrap();
}

#[cfg(unix)]
#[test]
fn the_descriptor_limit_is_the_soft_limit() {
    let (soft_limit, _) = rlimit::Resource::NOFILE.get().unwrap();
    let expected = (soft_limit != rlimit::INFINITY).then_some(soft_limit as usize);
    assert_eq!(open_files_max(), expected);
}

/// The pages at the ends of a buffer also hold other allocations, which must keep their contents.
#[test]
fn freeing_a_buffer_with_its_pages_leaves_its_neighbours_intact() {
    for len in [0, 1, 4_095, 4_096, 4_097, 20_000, 70_000] {
        let mut neighbours = Vec::new();
        let mut buffers = Vec::new();
        for _ in 0..16 {
            neighbours.push(vec![7_u8; len]);
            buffers.push(vec![7_u8; len]);
        }

        for buffer in buffers {
            free_with_pages(buffer);
        }

        let expected = vec![7_u8; len];
        assert!(neighbours.iter().all(|neighbour| *neighbour == expected), "{len} bytes");
    }
}
