//! Clients that keep a cluster busy while a test stops, wipes and restarts its nodes.

use std::io::{self, BufRead, BufReader, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use super::{WAIT_TIMEOUT, under_load, wait_until};

/// With several clients on a node, some write is under way at almost any moment.
const CLIENTS_PER_NODE: usize = 4;

/// The clients overwrite this many keys each, so that the data stays small.
const KEYS_PER_CLIENT: usize = 50;

/// Keeps clients that are being refused from taking the processor away from the nodes.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_millis(10);

/// Runs `scenario` while clients write to each of `ports`, starting once a write has succeeded. The
/// clients carry on after any error, and reconnect to a node that is restarted.
pub fn while_writing_to(ports: &[u16], scenario: impl FnOnce()) {
    let acknowledged = AtomicU64::new(0);

    under_load(
        CLIENTS_PER_NODE * ports.len(),
        |client, should_continue| {
            let port = ports[client % ports.len()];
            while should_continue() {
                if write_keys(port, client, &acknowledged, should_continue).is_err() {
                    thread::sleep(PAUSE_AFTER_FAILURE);
                }
            }
        },
        || {
            wait_until("a write succeeds", || acknowledged.load(Ordering::Relaxed) > 0);
            scenario();
        },
    );
}

/// Writes the keys of one client over and over, on a new connection, until the first failure.
fn write_keys(
    port: u16,
    client: usize,
    acknowledged: &AtomicU64,
    should_continue: &dyn Fn() -> bool,
) -> io::Result<()> {
    let mut stream = TcpStream::connect(("127.0.0.1", port))?;
    stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
    let mut replies = BufReader::new(stream.try_clone()?);

    for key in (0..KEYS_PER_CLIENT).cycle().take_while(|_| should_continue()) {
        stream.write_all(format!("PUT load:{client}:{key} value\n").as_bytes())?;

        let mut reply = String::new();
        replies.read_line(&mut reply)?;
        if reply.trim_end() != "OK" {
            return Err(io::Error::other(reply));
        }
        acknowledged.fetch_add(1, Ordering::Relaxed);
    }
    Ok(())
}
