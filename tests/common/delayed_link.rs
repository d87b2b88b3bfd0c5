//! A network link that takes time, and measures the round trips that cross it.
//!
//! On loopback, the first reply of a pipeline can arrive before the last request has left, so one
//! wait looks like many. The delay keeps the two apart, as a real network does.
//!
//! This file needs only `std`, `relay.rs` and `traffic.rs`, because the comparison with etcd
//! includes it too.

use std::io;
use std::net::TcpStream;
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::{Duration, Instant};

use super::relay::{Flow, relay};
use super::traffic::{Meter, Traffic};

const CHUNK_BYTES_MAX: usize = 256 * 1_024;

/// A sender has to wait if this many of its chunks are in flight.
const CHUNKS_IN_FLIGHT_MAX: usize = 1_024;

/// The link to one server on this machine.
pub struct DelayedLink {
    server_port: u16,
    one_way_delay: Duration,
    pub traffic: Traffic,
}

/// Bytes that are in flight.
struct Chunk {
    bytes: Vec<u8>,
    arrives_at: Instant,
}

impl DelayedLink {
    pub fn new(server_port: u16, round_trip_time: Duration) -> DelayedLink {
        DelayedLink { server_port, one_way_delay: round_trip_time / 2, traffic: Traffic::default() }
    }

    /// Connects `client` to the server, and returns when either has closed its connection.
    pub fn serve(&self, client: TcpStream) {
        let Ok(server) = TcpStream::connect(("127.0.0.1", self.server_port)) else { return };

        let meter = self.traffic.new_meter();
        relay(&client, &server, |flow| self.forward_with_delay(flow, &meter));
    }

    fn forward_with_delay(&self, mut flow: Flow, meter: &Meter) {
        flow.chunk_bytes_max = CHUNK_BYTES_MAX;

        thread::scope(|scope| {
            // Another thread does the waiting, so that the delays of several chunks overlap.
            let (sender, in_flight) = mpsc::sync_channel(CHUNKS_IN_FLIGHT_MAX);
            scope.spawn(|| deliver(in_flight, &flow));

            flow.read_chunks(|bytes| {
                meter.note(flow.direction, bytes);
                let arrives_at = Instant::now() + self.one_way_delay;
                sender.send(Chunk { bytes: bytes.to_vec(), arrives_at }).map_err(io::Error::other)
            });
        });
    }
}

/// Writes each chunk when its time has come, and closes the connection after the last one.
fn deliver(in_flight: Receiver<Chunk>, flow: &Flow) {
    for chunk in in_flight {
        thread::sleep(chunk.arrives_at.saturating_duration_since(Instant::now()));
        if flow.write(&chunk.bytes).is_err() {
            break;
        }
    }

    flow.close();
}
