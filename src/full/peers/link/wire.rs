//! A link's TCP connection, with a timeout on inactivity instead of a deadline.
//!
//! At 100 KB/s, a batch of one megabyte takes ten seconds. With a five-second deadline, that batch
//! would fail however often it was retried. With a much longer one, a dead peer would go unnoticed.
//! So an exchange may take any time, and fails only when the peer has shown no *progress* for
//! [`Limits::link_reply_timeout`](crate::config::Limits). Two things count as progress:
//!
//! - Another kibibyte of a reply has arrived.
//! - A *progress line*, `+<bytes so far>`, has arrived. The peer sends one about once a second
//!   while it is receiving a long request ([`crate::server::connection`]).
//!
//! If a request stalls on its way, the peer keeps sending the same number, for up to
//! [`Limits::partial_request_timeout`](crate::config::Limits). Those lines count too. Behind a long
//! queue, TCP can need more than five seconds to repair one lost packet. If that failed the link, a
//! large value would start over after each loss, and might never arrive. The price is that a Raft
//! leader whose packets begin to vanish in the middle of a request steps down later.
//!
//! A successful `write` does not count. It only means that the local kernel has buffered the bytes,
//! and it buffers megabytes even for a machine that is dead.
//!
//! If this process itself is paused for the whole timeout, as with Ctrl-Z, the timeout starts over.
//! The reply has probably been waiting in the socket all along.
//!
//! # Memory
//!
//! Each reply has a size limit, but anti-entropy requests up to two thousand pages of versions at
//! once. It expects them to be short, and yet each may have a megabyte. So once an exchange holds
//! [`PAGE_BYTES_MAX`] of pages, it drops its further replies, and anti-entropy asks for them again.

use std::io::{self, BufReader, ErrorKind, Read};
use std::net::{Shutdown, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::status::PeerHandle;
use crate::base::error::Result;
use crate::base::metrics;
use crate::base::platform::{read_socket, write_socket};
use crate::base::sockets::{connect_rotating, is_closed_or_readable};
use crate::config::Configuration;
use crate::peers::messages::requests::{PeerReply, PeerRequest};
use crate::protocol::peer::{REPLY_OVERHEAD_BYTES, decode_reply, opening};
use crate::protocol::resp::client::Response;

/// How long to wait for one IP address to accept the connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a single `read` or `write` may block before the inactivity timeout is checked again.
const IO_TIMEOUT: Duration = Duration::from_millis(100);

/// A gap between two checks of the inactivity timeout means that this process was paused, if the
/// gap is longer than both that timeout and this minimum.
const PAUSE_MIN: Duration = Duration::from_secs(1);

/// How many bytes of a reply count as progress. A trickle must not keep a connection alive.
const PROGRESS_BYTES: usize = 1024;

/// The size of the read buffer.
const BUFFER_BYTES: usize = 64 * 1024;

/// How many bytes of pages one exchange keeps. Its last page may take it beyond this. This is room
/// for 64 first pages of the largest size, 1 MiB.
const PAGE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// An outbound connection to a peer. Dropping it closes the socket.
pub(in crate::peers) struct PeerConnection {
    reader: BufReader<TimeoutSocket>,
}

impl PeerConnection {
    /// Connects to `address`, and does the [`opening`].
    pub(in crate::peers) fn open(
        address: &str,
        peer: &Arc<PeerHandle>,
        configuration: &Configuration,
    ) -> Result<Self> {
        // A Raft peer whose port is blocked calls this node instead: see `consensus::call_back`.
        let stream = if let Some(stream) = peer.take_offer(address) {
            stream.set_nonblocking(false)?;
            stream.set_write_timeout(Some(IO_TIMEOUT))?;
            stream
        } else {
            // If the name has several IP addresses, each failed attempt moves on to the next one.
            let (stream, machines) =
                connect_rotating(address, peer.failures(), CONNECT_TIMEOUT, IO_TIMEOUT)?;
            peer.info().machines.record_dial(machines);
            Arc::new(stream)
        };
        stream.set_read_timeout(Some(IO_TIMEOUT))?;

        peer.set_socket(Some(Arc::clone(&stream)));
        let socket = TimeoutSocket {
            stream,
            peer: Arc::clone(peer),
            timeout: configuration.limits.link_reply_timeout,
            last_progress: Instant::now(),
            last_check: Instant::now(),
            bytes_since_progress: 0,
        };

        let reader = BufReader::with_capacity(BUFFER_BYTES, socket);
        let mut connection = PeerConnection { reader };
        let password = configuration.passwords.first.as_deref();
        opening::open(password, |request| connection.round_trip(request))?;
        Ok(connection)
    }

    /// Sends the requests together, and returns their replies, up to [`PAGE_BYTES_MAX`].
    pub(in crate::peers) fn exchange(
        &mut self,
        requests: &[PeerRequest],
    ) -> Result<Vec<PeerReply>> {
        // The time for which the link was idle does not count against the peer.
        self.reader.get_mut().record_progress();

        // Most requests are sent alone, and some are large. Appending the others to the first one
        // avoids copying it.
        let mut encoded = requests.iter().map(PeerRequest::encode);
        let mut bytes = encoded.next().unwrap_or_default();
        for request in encoded {
            bytes.extend(request);
        }

        let mut replies = Replies::new(requests);
        let mut unsent = self.write_some(&bytes)?;
        while !unsent.is_empty() {
            // The send buffer is full. Read what has arrived: it shows that the peer is alive, and
            // the peer may take no more requests until it has sent its replies.
            while !replies.is_complete() && self.is_readable() {
                self.reader.get_ref().stream.set_nonblocking(false)?;
                self.read_reply_or_progress(&mut replies)?;
            }
            unsent = self.write_some(unsent)?;
        }

        while !replies.is_complete() {
            self.read_reply_or_progress(&mut replies)?;
        }
        Ok(replies.kept)
    }

    /// Returns whether a read would return at once, with either bytes or the end of the stream.
    /// Between exchanges, both mean that the connection is no longer usable.
    ///
    /// If this returns true, it may leave the socket in non-blocking mode.
    pub(in crate::peers) fn is_readable(&self) -> bool {
        !self.reader.buffer().is_empty() || is_closed_or_readable(&self.reader.get_ref().stream)
    }

    /// Sends a request of the opening, and returns its reply.
    fn round_trip(&mut self, mut unsent: &[u8]) -> Result<Response> {
        self.reader.get_mut().record_progress();
        while !unsent.is_empty() {
            unsent = self.write_some(unsent)?;
        }
        Ok(Response::read_limited(&mut self.reader, opening::REPLY_BYTES_MAX)?)
    }

    /// Writes as much as the socket takes within [`IO_TIMEOUT`], and returns the rest.
    fn write_some<'b>(&mut self, bytes: &'b [u8]) -> io::Result<&'b [u8]> {
        let socket = self.reader.get_mut();
        socket.check_timeout()?;

        match write_socket(&socket.stream, bytes) {
            Ok(0) => Err(ErrorKind::WriteZero.into()),
            Ok(written) => {
                metrics::add(&socket.peer.sent_bytes, written as u64);
                Ok(&bytes[written..])
            }
            Err(error) if is_transient(&error) => Ok(bytes),
            Err(error) => Err(error),
        }
    }

    /// Reads one progress line, or the next reply. `replies` must not be complete.
    fn read_reply_or_progress(&mut self, replies: &mut Replies) -> Result<()> {
        let request = &replies.unanswered[0];
        let bytes_max = request.reply_bytes_max();
        let response = Response::read_limited(&mut self.reader, bytes_max + REPLY_OVERHEAD_BYTES)?;

        let is_progress_line =
            matches!(&response, Response::Simple(text) if text.parse::<u64>().is_ok());
        if is_progress_line {
            self.reader.get_mut().record_progress();
        } else {
            replies.add(request.decode_reply(decode_reply(response, bytes_max)?)?);
        }
        Ok(())
    }
}

/// The replies of one exchange, as far as they have arrived.
struct Replies<'r> {
    unanswered: &'r [PeerRequest],
    kept: Vec<PeerReply>,
    /// The size of the pages of versions in `kept`.
    page_bytes: usize,
}

impl<'r> Replies<'r> {
    fn new(requests: &'r [PeerRequest]) -> Self {
        Replies { unanswered: requests, kept: Vec::with_capacity(requests.len()), page_bytes: 0 }
    }

    fn is_complete(&self) -> bool {
        self.unanswered.is_empty()
    }

    /// Counts the next request as answered, and keeps its reply if there is room.
    fn add(&mut self, reply: PeerReply) {
        self.unanswered = &self.unanswered[1..];
        if self.page_bytes >= PAGE_BYTES_MAX {
            return;
        }

        if let PeerReply::Versions(page) = &reply {
            self.page_bytes += page.bytes.len() + page.last.as_deref().map_or(0, <[u8]>::len);
        }
        self.kept.push(reply);
    }
}

/// A socket whose reads fail after a period without progress.
struct TimeoutSocket {
    stream: Arc<TcpStream>,
    peer: Arc<PeerHandle>,
    timeout: Duration,
    last_progress: Instant,
    /// When the thread last checked the timeout. It does so every [`IO_TIMEOUT`] while it waits.
    last_check: Instant,
    bytes_since_progress: usize,
}

impl TimeoutSocket {
    /// Restarts the inactivity timeout.
    fn record_progress(&mut self) {
        self.last_progress = Instant::now();
        self.bytes_since_progress = 0;
    }

    fn record_received(&mut self, bytes: usize) {
        metrics::add(&self.peer.received_bytes, bytes as u64);

        self.bytes_since_progress += bytes;
        if self.bytes_since_progress >= PROGRESS_BYTES {
            self.record_progress();
        }
    }

    fn check_timeout(&mut self) -> io::Result<()> {
        let was_paused = self.last_check.elapsed() > self.timeout.max(PAUSE_MIN);
        self.last_check = Instant::now();
        if was_paused {
            self.record_progress();
        }

        let inactive = self.last_progress.elapsed();
        if inactive < self.timeout {
            return Ok(());
        }

        let seconds = inactive.as_secs_f32();
        Err(io::Error::new(ErrorKind::TimedOut, format!("no response for {seconds:.1} s")))
    }
}

impl Read for TimeoutSocket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            self.check_timeout()?;

            match read_socket(&self.stream, buffer) {
                // A link only reads while it expects a reply, so the end of the stream is an error.
                Ok(0) => {
                    let reason = "the peer closed the connection; it may be shutting down, or \
                                  still loading its data";
                    return Err(io::Error::new(ErrorKind::UnexpectedEof, reason));
                }
                Ok(received) => {
                    self.record_received(received);
                    return Ok(received);
                }
                Err(error) if is_transient(&error) => {}
                Err(error) => return Err(error),
            }
        }
    }
}

impl Drop for TimeoutSocket {
    fn drop(&mut self) {
        self.peer.set_socket(None);
        let _ = self.stream.shutdown(Shutdown::Both);
    }
}

/// Returns whether a `read` or `write` merely timed out or was interrupted, and can be retried.
fn is_transient(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut | ErrorKind::Interrupted)
}

#[cfg(test)]
mod tests;
