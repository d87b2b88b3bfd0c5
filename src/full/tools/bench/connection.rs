//! One non-blocking connection of the benchmark.
//!
//! A server that refuses every write can reply very quickly, and would look fast to a benchmark
//! that only counted replies. So every byte that arrives is compared with the expected reply.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use super::requests::RequestKind;
use crate::base::error::{Error, Result};
use crate::base::limits::{escape_message, escape_text};
use crate::client::Client;

const READ_BUFFER_BYTES: usize = 16 * 1024;

/// A pipeline of requests that has been sent, but whose replies have not all arrived.
#[derive(Clone, Copy)]
pub(super) struct InFlightPipeline {
    pub(super) kind: RequestKind,
    /// When the pipeline should have been sent. Its latency counts from this time.
    pub(super) due_at: Instant,
}

/// A connection to a server, with at most one pipeline in flight.
pub(super) struct LoadConnection {
    /// The server's address, for error messages.
    address: String,
    /// The position of that address among the nodes of the target, counted from 0.
    pub(super) node_index: usize,
    stream: TcpStream,
    /// How long a send or a receive may make no progress.
    timeout: Duration,
    /// When the current send began, or bytes were last sent or received.
    last_activity_at: Instant,
    /// The encoded requests that [`Self::send`] sends next.
    pub(super) send_buffer: Vec<u8>,
    pub(super) in_flight: Option<InFlightPipeline>,
    /// How much of the replies to the pipeline in flight has arrived.
    received_bytes: usize,
}

impl LoadConnection {
    /// Takes over the socket of a connected client.
    pub(super) fn new(client: Client, node_index: usize, timeout: Duration) -> Result<Self> {
        let address = client.address().into();
        let stream = client.into_socket()?;
        stream.set_nonblocking(true)?;

        Ok(LoadConnection {
            address,
            node_index,
            stream,
            timeout,
            last_activity_at: Instant::now(),
            send_buffer: Vec::new(),
            in_flight: None,
            received_bytes: 0,
        })
    }

    /// Sends the whole send buffer. If the socket is full, this spins until the server has read
    /// enough, and the other connections have to wait.
    pub(super) fn send(&mut self) -> Result<()> {
        self.last_activity_at = Instant::now();

        let mut unsent = self.send_buffer.as_slice();
        while !unsent.is_empty() {
            match self.stream.write(unsent) {
                Ok(len) => {
                    unsent = &unsent[len..];
                    self.last_activity_at = Instant::now();
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    self.check_timeout("has not read any requests")?;
                    thread::yield_now();
                }
                Err(error) => return Err(self.connection_lost_error(&error)),
            }
        }

        self.send_buffer.clear();
        Ok(())
    }

    /// Reads whatever has arrived, and checks it against `expected`, the replies to the whole
    /// pipeline in flight. Returns whether these are now complete.
    pub(super) fn receive(&mut self, expected: &[u8]) -> Result<bool> {
        let mut buffer = [0; READ_BUFFER_BYTES];

        while self.received_bytes < expected.len() {
            let received = match self.stream.read(&mut buffer) {
                Ok(0) => {
                    let error = io::Error::other("the server closed it");
                    return Err(self.connection_lost_error(&error));
                }
                Ok(len) => &buffer[..len],
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    self.check_timeout("has not replied")?;
                    return Ok(false);
                }
                Err(error) => return Err(self.connection_lost_error(&error)),
            };
            self.last_activity_at = Instant::now();

            let outstanding = &expected[self.received_bytes..];
            if !outstanding.starts_with(received) {
                return Err(self.wrong_reply_error(received, outstanding));
            }
            self.received_bytes += received.len();
        }

        self.received_bytes = 0;
        Ok(true)
    }

    /// Waits until the server has executed everything that it has received, and has hung up, or
    /// until `deadline`. A write that was still on its way could otherwise outlive the clean-up.
    pub(super) fn close(mut self, deadline: Instant) -> io::Result<()> {
        self.stream.shutdown(Shutdown::Write)?;
        self.stream.set_nonblocking(false)?;

        // A timeout of zero is refused, so this fails once the deadline has passed.
        self.stream.set_read_timeout(Some(deadline.saturating_duration_since(Instant::now())))?;
        io::copy(&mut self.stream, &mut io::sink()).map(drop)
    }

    /// Fails if the connection has been idle for too long. `symptom` goes into the error message.
    fn check_timeout(&self, symptom: &str) -> Result<()> {
        if self.last_activity_at.elapsed() < self.timeout {
            return Ok(());
        }

        let seconds = self.timeout.as_secs();
        Err(Error::Unreachable(format!("{} {symptom} for {seconds} s", self.address)))
    }

    fn connection_lost_error(&self, error: &io::Error) -> Error {
        Error::Unreachable(format!("connection to {} lost: {error}", self.address))
    }

    fn wrong_reply_error(&self, received: &[u8], expected: &[u8]) -> Error {
        let address = &self.address;
        let line = first_differing_line(received, expected);

        // In RESP, an error reply begins with a minus sign.
        if let Some(reason) = line.strip_prefix(b"-") {
            let reason = escape_message(reason);
            return Error::Fatal(format!("{address} refused a request: {reason}"));
        }

        let quoted = escape_text(line);
        Error::Fatal(format!(
            "{address} returned a value that the benchmark did not write: {quoted}; make sure that \
             no other client writes to the keys that begin with bench:"
        ))
    }
}

/// Returns the line of `received` in which it first differs from `expected`, without its ending.
fn first_differing_line<'a>(received: &'a [u8], expected: &[u8]) -> &'a [u8] {
    let matching_len =
        received.iter().zip(expected).take_while(|(actual, wanted)| actual == wanted).count();

    let line_start = match received[..matching_len].iter().rposition(|byte| *byte == b'\n') {
        Some(newline) => newline + 1,
        None => 0,
    };
    received[line_start..].split(|byte| *byte == b'\r').next().unwrap_or_default()
}
