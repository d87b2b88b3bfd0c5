//! Copies bytes between a client and a server, so that a test can watch, delay or change them.
//!
//! [`relay`] splits a connection into two [`Flow`]s, one for each direction. This proxy prints all
//! that it passes on:
//!
//! ```text
//! let proxy_port = listen(move |client| {
//!     let server = TcpStream::connect(("127.0.0.1", server_port)).unwrap();
//!     relay(&client, &server, |flow| flow.forward(|chunk| println!("{chunk:?}")));
//! });
//! ```
//!
//! A *chunk* is the result of one read, so it may have a part of a message, or several messages.
//! Half-closed connections are not supported: a flow that closes also ends the opposite one.
//!
//! This file needs only `std`, because the comparison with etcd includes it too.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::thread;

/// With short chunks, the first replies to a pipeline could come before its last requests have been
/// read, and one round trip would look like several.
const DEFAULT_CHUNK_BYTES_MAX: usize = 1 << 20;

#[derive(Clone, Copy, PartialEq)]
pub enum Direction {
    ToServer,
    ToClient,
}

/// One direction of a relayed connection.
pub struct Flow<'a> {
    pub direction: Direction,
    pub from: &'a TcpStream,
    pub to: &'a TcpStream,
    pub chunk_bytes_max: usize,
}

/// Calls `serve` for both directions at the same time, and returns when both calls have returned.
pub fn relay(client: &TcpStream, server: &TcpStream, serve: impl Fn(Flow) + Sync) {
    thread::scope(|scope| {
        scope.spawn(|| serve(Flow::new(Direction::ToClient, server, client)));
        serve(Flow::new(Direction::ToServer, client, server));
    });
}

impl<'a> Flow<'a> {
    fn new(direction: Direction, from: &'a TcpStream, to: &'a TcpStream) -> Flow<'a> {
        // Nagle's algorithm would hold a short chunk back until the previous one is acknowledged.
        let _ = to.set_nodelay(true);

        Flow { direction, from, to, chunk_bytes_max: DEFAULT_CHUNK_BYTES_MAX }
    }

    /// Passes on each chunk after `before_write` has seen it. In the end, closes both connections.
    pub fn forward(&self, mut before_write: impl FnMut(&mut [u8])) {
        self.read_chunks(|chunk| {
            before_write(chunk);
            self.write(chunk)
        });
        self.close();

        // If the receiver has died, the opposite flow must not pass on the rest of its backlog.
        let _ = self.from.shutdown(Shutdown::Both);
    }

    /// Calls `handle` with each chunk, until the sender closes, or a read or `handle` fails.
    pub fn read_chunks(&self, mut handle: impl FnMut(&mut [u8]) -> io::Result<()>) {
        let mut from = self.from;
        let mut buffer = vec![0; self.chunk_bytes_max];

        loop {
            let len = match from.read(&mut buffer) {
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Ok(0) | Err(_) => return,
                Ok(len) => len,
            };
            if handle(&mut buffer[..len]).is_err() {
                return;
            }
        }
    }

    /// Sends `bytes` to the receiver.
    pub fn write(&self, bytes: &[u8]) -> io::Result<()> {
        let mut to = self.to;
        to.write_all(bytes)
    }

    /// Closes the connection to the receiver, from which the opposite flow reads.
    pub fn close(&self) {
        let _ = self.to.shutdown(Shutdown::Both);
    }
}
