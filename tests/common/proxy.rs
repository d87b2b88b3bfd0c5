//! TCP proxies: one that limits bandwidth, to simulate a slow network between two nodes, and one
//! that balances connections and counts round trips.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use super::listen;

/// A throttled stream is forwarded in this many chunks per second, so that it trickles steadily
/// instead of arriving in bursts.
const CHUNKS_PER_SECOND: u64 = 20;

/// The chunk size of a stream that is not throttled.
const UNTHROTTLED_CHUNK_BYTES: u64 = 65_536;

/// Starts a proxy for the server at `server_port`, and returns the proxy's port. Each connection
/// can send `bytes_per_second` to the server. Replies are not throttled.
pub fn start_slow_proxy(server_port: u16, bytes_per_second: u64) -> u16 {
    listen(move |client| {
        let Ok(server) = TcpStream::connect(("127.0.0.1", server_port)) else { return };

        let from_server = server.try_clone().unwrap();
        let to_client = client.try_clone().unwrap();
        thread::spawn(move || forward(from_server, to_client, None));

        forward(client, server, Some(bytes_per_second));
    })
}

/// A proxy that passes each new connection to the next of its servers, and counts round trips.
pub struct LoadBalancer {
    pub port: u16,
    state: Arc<BalancerState>,
}

#[derive(Default)]
struct BalancerState {
    /// Every client's connection so far.
    connections: Mutex<Vec<TcpStream>>,
    is_reply_due: AtomicBool,
    round_trips: AtomicUsize,
    /// The bytes that servers have sent since the latest request, and the highest such number.
    reply_bytes: AtomicUsize,
    peak_reply_bytes: AtomicUsize,
}

impl LoadBalancer {
    pub fn start(server_ports: &[u16]) -> LoadBalancer {
        let server_ports = server_ports.to_vec();
        let state = Arc::new(BalancerState::default());
        let shared = Arc::clone(&state);

        let port = listen(move |client| {
            let mut connections = shared.connections.lock().unwrap();
            let server_port = server_ports[connections.len() % server_ports.len()];
            connections.push(client.try_clone().unwrap());
            drop(connections);

            let server = TcpStream::connect(("127.0.0.1", server_port)).unwrap();
            thread::scope(|scope| {
                scope.spawn(|| relay(&server, &client, |len| shared.note_reply(len)));
                relay(&client, &server, |_len| shared.note_request());
            });
        });
        LoadBalancer { port, state }
    }

    /// Returns how often a client has spoken first, or after a reply.
    pub fn count_round_trips(&self) -> usize {
        self.state.round_trips.load(Ordering::SeqCst)
    }

    /// Returns the most bytes that a client has received in one round trip.
    pub fn peak_reply_bytes(&self) -> usize {
        self.state.peak_reply_bytes.load(Ordering::SeqCst)
    }

    /// Closes all connections, so that their clients have to open new ones.
    pub fn disconnect(&self) {
        for connection in self.state.connections.lock().unwrap().iter() {
            let _ = connection.shutdown(Shutdown::Both);
        }
    }
}

impl BalancerState {
    fn note_request(&self) {
        self.reply_bytes.store(0, Ordering::SeqCst);
        if !self.is_reply_due.swap(true, Ordering::SeqCst) {
            self.round_trips.fetch_add(1, Ordering::SeqCst);
        }
    }

    fn note_reply(&self, len: usize) {
        self.is_reply_due.store(false, Ordering::SeqCst);

        let reply_bytes = self.reply_bytes.fetch_add(len, Ordering::SeqCst) + len;
        self.peak_reply_bytes.fetch_max(reply_bytes, Ordering::SeqCst);
    }
}

/// Like [`forward`] at full speed, and calls `before_write` with the length of each chunk.
fn relay(mut from: &TcpStream, mut to: &TcpStream, before_write: impl Fn(usize)) {
    let _ = to.set_nodelay(true);
    let mut chunk = vec![0; super::MIB];

    while let Ok(len @ 1..) = from.read(&mut chunk) {
        before_write(len);
        if to.write_all(&chunk[..len]).is_err() {
            break;
        }
    }

    let _ = from.shutdown(Shutdown::Both);
    let _ = to.shutdown(Shutdown::Both);
}

/// Copies bytes until either connection ends, and then closes both.
fn forward(mut from: TcpStream, mut to: TcpStream, bytes_per_second: Option<u64>) {
    let chunk_bytes = match bytes_per_second {
        Some(rate) => (rate / CHUNKS_PER_SECOND).max(1),
        None => UNTHROTTLED_CHUNK_BYTES,
    };
    let mut chunk = vec![0; chunk_bytes as usize];

    while let Ok(len) = from.read(&mut chunk) {
        if len == 0 {
            break;
        }
        if let Some(rate) = bytes_per_second {
            thread::sleep(Duration::from_micros(1_000_000 * len as u64 / rate));
        }
        if to.write_all(&chunk[..len]).is_err() {
            break;
        }
    }

    let _ = from.shutdown(Shutdown::Both);
    let _ = to.shutdown(Shutdown::Both);
}
