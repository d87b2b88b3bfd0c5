//! A network link that takes time, and measures the round trips that cross it.
//!
//! On loopback, the first reply of a pipeline can arrive before the last request has left, so one
//! wait looks like many. The delay keeps the two apart, as a real network does.
//!
//! This file needs only `std`, because the comparison with etcd includes it too.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::{Duration, Instant};

const CHUNK_BYTES_MAX: usize = 256 * 1_024;

/// A sender has to wait if this many of its chunks are in flight.
const CHUNKS_IN_FLIGHT_MAX: usize = 1_024;

/// The link to one server on this machine.
pub struct DelayedLink {
    server_port: u16,
    one_way_delay: Duration,
    round_trips: AtomicU64,
    longest_request_bytes: AtomicUsize,
}

/// Bytes that are in flight.
struct Chunk {
    bytes: Vec<u8>,
    arrives_at: Instant,
}

impl DelayedLink {
    pub fn new(server_port: u16, round_trip_time: Duration) -> DelayedLink {
        DelayedLink {
            server_port,
            one_way_delay: round_trip_time / 2,
            round_trips: AtomicU64::new(0),
            longest_request_bytes: AtomicUsize::new(0),
        }
    }

    /// Returns how often a client has spoken first, or after a reply.
    pub fn count_round_trips(&self) -> u64 {
        self.round_trips.load(Ordering::SeqCst)
    }

    /// Returns the most bytes that a client has sent without getting a reply in between.
    pub fn longest_request_bytes(&self) -> usize {
        self.longest_request_bytes.load(Ordering::SeqCst)
    }

    /// Connects `client` to the server, and returns when either has closed its connection.
    pub fn serve(&self, client: TcpStream) {
        let Ok(server) = TcpStream::connect(("127.0.0.1", self.server_port)) else { return };

        let unanswered_bytes = AtomicUsize::new(0);
        let note_reply = |_len| unanswered_bytes.store(0, Ordering::SeqCst);
        let note_request = |len| {
            let earlier_bytes = unanswered_bytes.fetch_add(len, Ordering::SeqCst);
            if earlier_bytes == 0 {
                self.round_trips.fetch_add(1, Ordering::SeqCst);
            }
            self.longest_request_bytes.fetch_max(earlier_bytes + len, Ordering::SeqCst);
        };

        thread::scope(|scope| {
            scope.spawn(|| self.forward(&server, &client, note_reply));
            self.forward(&client, &server, note_request);
        });
    }

    /// Copies one direction of a connection, and calls `on_read` with the length of each chunk.
    fn forward(&self, mut from: &TcpStream, to: &TcpStream, on_read: impl Fn(usize)) {
        thread::scope(|scope| {
            // Another thread does the waiting, so that the delays of several chunks overlap.
            let (sender, in_flight) = mpsc::sync_channel(CHUNKS_IN_FLIGHT_MAX);
            scope.spawn(|| deliver(in_flight, to));

            let mut buffer = vec![0; CHUNK_BYTES_MAX];
            while let Ok(len @ 1..) = from.read(&mut buffer) {
                on_read(len);
                let arrives_at = Instant::now() + self.one_way_delay;
                if sender.send(Chunk { bytes: buffer[..len].to_vec(), arrives_at }).is_err() {
                    break;
                }
            }
        });
    }
}

/// Writes each chunk when its time has come, and closes the connection after the last one.
fn deliver(in_flight: Receiver<Chunk>, mut to: &TcpStream) {
    let _ = to.set_nodelay(true);

    for chunk in in_flight {
        thread::sleep(chunk.arrives_at.saturating_duration_since(Instant::now()));
        if to.write_all(&chunk.bytes).is_err() {
            break;
        }
    }

    let _ = to.shutdown(Shutdown::Both);
}
