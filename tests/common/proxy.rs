//! TCP proxies: one that limits bandwidth, to simulate a slow network between two nodes, and one
//! that balances connections and counts round trips.

use std::net::{Shutdown, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use super::listen;
use super::relay::{Direction, Flow, relay};
use super::traffic::Traffic;

/// A throttled stream is forwarded in this many chunks per second, so that it trickles steadily
/// instead of arriving in bursts.
const CHUNKS_PER_SECOND: u64 = 20;

/// Starts a proxy for the server at `server_port`, and returns the proxy's port. Each connection
/// can send `bytes_per_second` to the server. Replies are not throttled.
pub fn start_slow_proxy(server_port: u16, bytes_per_second: u64) -> u16 {
    listen(move |client| {
        let Ok(server) = TcpStream::connect(("127.0.0.1", server_port)) else { return };

        relay(&client, &server, |flow| match flow.direction {
            Direction::ToServer => forward_slowly(flow, bytes_per_second),
            Direction::ToClient => flow.forward(|_chunk| {}),
        });
    })
}

fn forward_slowly(mut flow: Flow, bytes_per_second: u64) {
    flow.chunk_bytes_max = (bytes_per_second / CHUNKS_PER_SECOND).max(1) as usize;
    flow.forward(|chunk| {
        thread::sleep(Duration::from_micros(1_000_000 * chunk.len() as u64 / bytes_per_second));
    });
}

/// A proxy that passes each new connection to the next of its servers, and counts round trips.
pub struct LoadBalancer {
    pub port: u16,
    pub traffic: Arc<Traffic>,
    /// Every client's connection so far.
    connections: Arc<Mutex<Vec<TcpStream>>>,
}

impl LoadBalancer {
    pub fn start(server_ports: &[u16]) -> LoadBalancer {
        let server_ports = server_ports.to_vec();
        let traffic = Arc::new(Traffic::default());
        let shared_traffic = Arc::clone(&traffic);
        let connections = Arc::new(Mutex::new(Vec::new()));
        let shared_connections = Arc::clone(&connections);

        let port = listen(move |client| {
            let mut connections = shared_connections.lock().unwrap();
            let server_port = server_ports[connections.len() % server_ports.len()];
            connections.push(client.try_clone().unwrap());
            drop(connections);

            let server = TcpStream::connect(("127.0.0.1", server_port)).unwrap();
            let meter = shared_traffic.new_meter();
            relay(&client, &server, |flow| flow.forward(|chunk| meter.note(flow.direction, chunk)));
        });
        LoadBalancer { port, traffic, connections }
    }

    /// Closes all connections, so that their clients have to open new ones.
    pub fn disconnect(&self) {
        for connection in self.connections.lock().unwrap().iter() {
            let _ = connection.shutdown(Shutdown::Both);
        }
    }
}
