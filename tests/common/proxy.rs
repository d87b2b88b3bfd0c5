//! A TCP proxy that limits bandwidth, to simulate a slow network between two nodes.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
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
