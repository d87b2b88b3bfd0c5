//! Frees the buffers of a connection that has become idle.
//!
//! An application has a pool of 200 connections, and each of them has once carried a value of
//! 100 kB. If they kept their buffers, the pool would take 50 MB while doing nothing. But a busy
//! connection should keep them, because growing them again takes time. So a connection with large
//! buffers waits for its next request in two steps, and frees them after the first.
//!
//! A connection that is blocked in `WAIT` or a long poll frees its buffers after the same time. It
//! keeps only the requests that it has yet to answer.

use std::io::{self, ErrorKind};
use std::mem;
use std::time::{Duration, Instant};

use super::Connection;
use crate::base::platform::free_with_pages;
use crate::protocol::{line, resp};

/// How long a connection keeps large buffers without receiving a request.
const BUFFER_TIMEOUT: Duration = Duration::from_secs(1);

/// The two buffers count as large if together they exceed this size.
const IDLE_BUFFER_BYTES_MAX: usize = 4 * 1024;

impl Connection<'_> {
    /// Whether the connection is between two requests, and has buffers that are worth freeing.
    #[inline]
    pub(super) fn has_large_unused_buffers(&self) -> bool {
        let buffer_bytes = self.input.capacity() + self.output.capacity();
        let are_unused = self.input.unread().is_empty() && self.output.is_empty();
        buffer_bytes > IDLE_BUFFER_BYTES_MAX && are_unused
    }

    /// Like [`Self::read_within`], but frees the buffers if nothing arrives for a while.
    pub(super) fn read_or_free_buffers(&mut self, timeout: Option<Duration>) -> io::Result<usize> {
        if timeout.is_some_and(|timeout| timeout <= BUFFER_TIMEOUT) {
            return self.read_within(timeout);
        }

        match self.read_within(Some(BUFFER_TIMEOUT)) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            result => return result,
        }

        self.free_buffers();
        self.read_within(timeout.map(|timeout| timeout - BUFFER_TIMEOUT))
    }

    /// Frees large buffers, if the current request has been blocked for long enough.
    pub(super) fn free_buffers_while_blocked(&mut self, blocked_since: Instant) {
        // Allow twice the unread bytes, because the next read would double a full buffer anyway.
        let needed_bytes = 2 * self.input.unread().len();
        let buffer_bytes = self.input.capacity() + self.output.capacity();
        let are_large = buffer_bytes > needed_bytes + IDLE_BUFFER_BYTES_MAX;

        if are_large && self.output.is_empty() && blocked_since.elapsed() >= BUFFER_TIMEOUT {
            self.free_buffers();
        }
    }

    /// Keeps the unread input. The write buffer must be empty.
    #[cold]
    fn free_buffers(&mut self) {
        free_with_pages(self.input.shrink_to_unread());
        free_with_pages(mem::take(&mut self.output));

        // A parser keeps the position of each argument of its last request.
        self.resp_parser = resp::Parser::default();
        self.lines.parser = line::Parser::default();
    }
}
