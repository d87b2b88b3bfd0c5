//! A connection's socket and its read buffer.
//!
//! A client sends a million pipelined requests before it reads any reply. The replies fill the
//! kernel's buffers, so the server blocks in `write`. The server then reads no more requests, so
//! the client blocks in `write` too, and the two are deadlocked. To avoid this, a [`Transport`]
//! that cannot write *reads ahead* into the [`ReadBuffer`].
//!
//! The transport also implements *adaptive polling*: before a read goes to sleep, it may try a few
//! nonblocking reads. This only affects speed, so skip it on a first reading.

use std::io::{self, ErrorKind, Read, Write};
use std::mem;
use std::net::TcpStream;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::base::platform::{enable_keepalive, read_socket, write_socket};
use crate::base::yielding::try_yield;
use crate::config::Limits;

/// The most times that a thread polls its socket before it sleeps. It yields the CPU before each
/// poll. Under full load, the next request arrives while other threads run, and a poll costs less
/// than going to sleep and being woken.
const POLLS_MAX: u32 = 16;

/// Polling counts as worthwhile if bytes arrive within this many polls.
const POLL_SUCCESS_THRESHOLD: u32 = 4;

/// The timeout of a single blocking `write`. It lets a blocked writer read ahead regularly.
const WRITE_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A socket with timeouts for reading and writing.
pub struct Transport {
    stream: Arc<TcpStream>,

    /// A copy of the socket's mode, which saves system calls that would change nothing.
    mode: SocketMode,
    /// A copy of the socket's read timeout, for the same reason.
    read_timeout: Option<Duration>,

    /// How many times the next read may poll. This returns to [`POLLS_MAX`] when polling was
    /// worthwhile. It is halved when all polls found nothing, since they took CPU time from other
    /// threads, but never falls below 1.
    poll_budget: u32,
    /// Whether the next read polls at all.
    pub may_poll: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SocketMode {
    Blocking,
    Nonblocking,
}

impl Transport {
    /// Wraps and configures a blocking socket. This may fail if the client has already left.
    pub fn new(stream: Arc<TcpStream>) -> io::Result<Self> {
        // The replies of a batch go out in one write, so Nagle's algorithm could only delay them.
        stream.set_nodelay(true)?;
        stream.set_write_timeout(Some(WRITE_POLL_INTERVAL))?;
        // Some sandboxes lack the keep-alive options. The connection works without them.
        let _ = enable_keepalive(&stream);

        Ok(Transport {
            stream,
            mode: SocketMode::Blocking,
            read_timeout: None,
            poll_budget: 1,
            may_poll: false,
        })
    }

    /// Reads into `buffer`, waiting up to `timeout` for the first byte. Returns the number of bytes
    /// read, which is 0 at the end of the stream.
    ///
    /// A read that times out fails with `WouldBlock`, or with `TimedOut` if the timeout is zero.
    pub fn read(&mut self, buffer: &mut [u8], timeout: Option<Duration>) -> io::Result<usize> {
        if timeout.is_some_and(|timeout| timeout.is_zero()) {
            return Err(ErrorKind::TimedOut.into());
        }

        // Poll first, in case the client is about to send.
        if let Some(result) = self.poll(buffer, try_yield) {
            return result;
        }

        // Nothing has arrived, so go to sleep.
        self.set_mode(SocketMode::Blocking)?;
        if self.read_timeout != timeout {
            self.stream.set_read_timeout(timeout)?;
            self.read_timeout = timeout;
        }
        loop {
            match read_socket(&self.stream, buffer) {
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                result => return result,
            }
        }
    }

    /// Tries a few nonblocking reads, each after a yield, and stops early if `try_yield` declines.
    /// Returns `None` if nothing has arrived.
    fn poll(
        &mut self,
        buffer: &mut [u8],
        try_yield: impl Fn() -> bool,
    ) -> Option<io::Result<usize>> {
        if !self.may_poll {
            return None;
        }

        for attempt in 1..=self.poll_budget {
            if !try_yield() {
                return None;
            }
            match self.read_nonblocking(buffer) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                result => {
                    if attempt <= POLL_SUCCESS_THRESHOLD {
                        self.poll_budget = POLLS_MAX;
                    }
                    return Some(result);
                }
            }
        }

        self.poll_budget = self.poll_budget.div_ceil(2);
        None
    }

    /// Writes all of `bytes`, and reads ahead into `input` while the client is not reading. Fails
    /// if the client reads nothing for [`Limits::write_timeout`].
    ///
    /// Each time that the write cannot proceed, `on_blocked` is called with the memory that this
    /// connection is holding on to: all of `bytes`, plus the unread input. If the callback fails,
    /// the write is abandoned.
    pub fn write_all(
        &mut self,
        bytes: &[u8],
        input: &mut ReadBuffer,
        limits: &Limits,
        mut on_blocked: impl FnMut(usize) -> io::Result<()>,
    ) -> io::Result<()> {
        // Unread input suggests that the client is still sending, and it may not read until it has
        // finished. Do not sleep in `write` then, but read ahead at once.
        if !input.unread().is_empty() {
            self.set_mode(SocketMode::Nonblocking)?;
        }

        let mut unsent = bytes;
        let mut blocked_since: Option<Instant> = None;
        while !unsent.is_empty() {
            match self.write_once(unsent) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(written) => {
                    unsent = &unsent[written..];
                    blocked_since = None;
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    let blocked_for = blocked_since.get_or_insert_with(Instant::now).elapsed();
                    if blocked_for >= limits.write_timeout {
                        return Err(ErrorKind::TimedOut.into());
                    }
                    on_blocked(bytes.len() + input.unread().len())?;

                    // If there is nothing to read either, sleep in the next write and do not spin.
                    let has_read = self.read_ahead(input, limits)?;
                    if !has_read {
                        self.set_mode(SocketMode::Blocking)?;
                    }
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Checks, without blocking, whether the client has closed its side of the connection.
    ///
    /// The end of the stream only shows after all earlier bytes have been read, so this reads them
    /// into `input`. If they exceed [`Limits::unread_bytes_max`], the connection counts as open.
    pub fn is_closed(&mut self, input: &mut ReadBuffer, limits: &Limits) -> bool {
        while let Ok(true) = self.read_ahead(input, limits) {}

        match self.peek_nonblocking() {
            Ok(len) => len == 0,
            Err(error) => error.kind() != ErrorKind::WouldBlock,
        }
    }

    /// Reads into `input` once without blocking, unless `input` is at its limit. Returns whether
    /// any bytes were read.
    fn read_ahead(&mut self, input: &mut ReadBuffer, limits: &Limits) -> io::Result<bool> {
        if input.unread().len() >= limits.unread_bytes_max {
            return Ok(false);
        }

        match self.read_nonblocking(input.spare_capacity(limits)) {
            Ok(len) => {
                input.mark_filled(len);
                Ok(len > 0)
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Writes as many of `bytes` as the socket accepts in its current mode.
    fn write_once(&self, bytes: &[u8]) -> io::Result<usize> {
        match self.mode {
            SocketMode::Blocking => write_socket(&self.stream, bytes),
            SocketMode::Nonblocking => (&*self.stream).write(bytes),
        }
    }

    fn read_nonblocking(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.set_mode(SocketMode::Nonblocking)?;
        (&*self.stream).read(buffer)
    }

    fn peek_nonblocking(&mut self) -> io::Result<usize> {
        self.set_mode(SocketMode::Nonblocking)?;
        self.stream.peek(&mut [0])
    }

    fn set_mode(&mut self, mode: SocketMode) -> io::Result<()> {
        if self.mode != mode {
            self.stream.set_nonblocking(mode == SocketMode::Nonblocking)?;
            self.mode = mode;
        }
        Ok(())
    }
}

/// The bytes that a connection has received but not yet consumed.
///
/// ```text
/// bytes:  │ consumed │ unread │ spare capacity │
///         0        start     end          bytes.len()
/// ```
///
/// The size follows the bytes that have actually arrived, never a length that a client announces.
/// After [`ReadBuffer::spare_capacity`], it is at most four times the unread bytes, or
/// [`Limits::read_buffer_bytes`] if that is more.
#[derive(Debug, Default)]
pub struct ReadBuffer {
    bytes: Vec<u8>,
    start: usize,
    end: usize,
    /// Whether the last read used all the spare capacity, so that more input is probably waiting.
    was_filled: bool,
}

impl ReadBuffer {
    /// The bytes that have been received but not yet consumed.
    pub fn unread(&self) -> &[u8] {
        &self.bytes[self.start..self.end]
    }

    /// The memory that the buffer takes, in bytes.
    pub(super) fn capacity(&self) -> usize {
        self.bytes.capacity()
    }

    /// Moves the unread bytes to an allocation of their own size, and returns the old allocation.
    pub(super) fn shrink_to_unread(&mut self) -> Vec<u8> {
        let bytes = self.unread().to_vec();
        let shrunk = ReadBuffer { start: 0, end: bytes.len(), bytes, was_filled: false };
        mem::replace(self, shrunk).bytes
    }

    /// Discards the first `len` unread bytes. Panics if there are fewer.
    pub fn consume(&mut self, len: usize) {
        self.start += len;
        assert!(self.start <= self.end, "consumed more bytes than were received");
    }

    /// Returns the space for the next read, which is never empty. After reading into it, call
    /// [`ReadBuffer::mark_filled`].
    pub fn spare_capacity(&mut self, limits: &Limits) -> &mut [u8] {
        // In the common case, everything has been consumed and no bytes need to move.
        if self.start == self.end {
            self.start = 0;
            self.end = 0;
        }

        let unread_len = self.end - self.start;
        let is_oversized =
            self.bytes.len() > limits.read_buffer_bytes && unread_len <= self.bytes.len() / 4;
        if is_oversized {
            // Give back the memory that a large request needed.
            self.bytes = self.unread().to_vec();
            self.start = 0;
            self.end = unread_len;
        } else if self.start > 0 && self.end == self.bytes.len() {
            // Reuse the consumed space before growing.
            self.bytes.copy_within(self.start..self.end, 0);
            self.start = 0;
            self.end = unread_len;
        }

        let size = self.bytes.len();
        if self.end == size {
            // The buffer is new, or the unread bytes fill it.
            self.grow_to((size * 2).max(limits.read_buffer_bytes_min));
        } else if self.was_filled && size < limits.read_buffer_bytes {
            // The client is sending a lot, so larger reads will save system calls.
            self.grow_to((size * 4).min(limits.read_buffer_bytes));
        }

        self.was_filled = false;
        &mut self.bytes[self.end..]
    }

    /// Records that a read has filled the first `len` bytes of the spare capacity.
    pub fn mark_filled(&mut self, len: usize) {
        self.end += len;
        assert!(self.end <= self.bytes.len(), "filled more bytes than the spare capacity has");
        self.was_filled = self.end == self.bytes.len();
    }

    fn grow_to(&mut self, size: usize) {
        // `resize` alone might allocate more than was asked for.
        self.bytes.reserve_exact(size - self.bytes.len());
        self.bytes.resize(size, 0);
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use proptest::prelude::*;
    use std::net::TcpListener;

    // The real decision depends on the machine's load.
    const ALWAYS_YIELD: fn() -> bool = || true;
    const NEVER_YIELD: fn() -> bool = || false;

    /// Returns both ends of a new connection.
    fn connect() -> (TcpStream, Transport) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (server, _) = listener.accept().unwrap();
        (client, Transport::new(Arc::new(server)).unwrap())
    }

    #[test]
    fn the_poll_budget_grows_on_success_and_halves_on_failure() {
        let (mut client, mut transport) = connect();
        let mut buffer = [0; 10];
        client.write_all(&[b'x'; 26]).unwrap();

        assert_eq!(transport.read(&mut buffer, None).unwrap(), 10);
        assert_eq!(transport.mode, SocketMode::Blocking, "a new connection does not poll");

        transport.may_poll = true;
        for expected_len in [10, 6] {
            let result = transport.poll(&mut buffer, ALWAYS_YIELD);
            assert_eq!(result.unwrap().unwrap(), expected_len);
            assert_eq!(transport.poll_budget, POLLS_MAX, "the first poll found bytes");
        }

        for expected_budget in [8, 4, 2, 1, 1] {
            assert!(transport.poll(&mut buffer, ALWAYS_YIELD).is_none());
            assert_eq!(transport.poll_budget, expected_budget);
        }

        let error = transport.read(&mut buffer, Some(Duration::from_millis(1))).unwrap_err();
        assert_matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut);
    }

    /// Polling without a yield would keep the processor from the thread that has work to do.
    #[test]
    fn a_transport_that_may_not_yield_does_not_poll() {
        let (_client, mut transport) = connect();
        transport.may_poll = true;

        assert!(transport.poll(&mut [0; 10], NEVER_YIELD).is_none());

        assert_eq!(transport.mode, SocketMode::Blocking);
    }

    #[test]
    fn a_write_does_not_block_while_there_is_unread_input() {
        let (_client, mut transport) = connect();
        let mut input = ReadBuffer::default();
        let limits = Limits::default();

        for (unread_len, expected_mode) in [(0, SocketMode::Blocking), (1, SocketMode::Nonblocking)]
        {
            input.spare_capacity(&limits);
            input.mark_filled(unread_len);

            transport.write_all(b"+OK\r\n", &mut input, &limits, |_| Ok(())).unwrap();
            assert_eq!(transport.mode, expected_mode);
        }
    }

    proptest! {
        #[test]
        fn the_read_buffer_keeps_its_contents_and_stays_proportional_to_them(
            steps in prop::collection::vec((0usize..300, 0usize..300), 1..60),
        ) {
            let limits =
                Limits { read_buffer_bytes_min: 8, read_buffer_bytes: 64, ..Limits::default() };
            let mut buffer = ReadBuffer::default();
            let mut expected = Vec::new();
            let mut next_byte = 0u8;

            for (receive_len, consume_len) in steps {
                buffer.spare_capacity(&limits);
                let size_max = (expected.len() * 4).max(limits.read_buffer_bytes);
                prop_assert!(buffer.bytes.len() <= size_max);

                let spare = buffer.spare_capacity(&limits);
                prop_assert!(!spare.is_empty());

                let receive_len = receive_len.min(spare.len());
                for byte in &mut spare[..receive_len] {
                    next_byte = next_byte.wrapping_add(1);
                    *byte = next_byte;
                    expected.push(next_byte);
                }
                buffer.mark_filled(receive_len);
                prop_assert_eq!(buffer.unread(), &expected[..]);

                let consume_len = consume_len.min(expected.len());
                buffer.consume(consume_len);
                expected.drain(..consume_len);
            }
        }
    }
}
