//! A buffer for standard input that can grow without blocking.
//!
//! A bulk load is sent in batches, but a batch must not wait for a program that writes one `SET` an
//! hour. So the client has to know whether it can read the next request without blocking. A
//! `BufReader` cannot tell: it reads only when it is empty, so its last request is usually cut off,
//! even if the rest is waiting in the pipe. Each refill would then look like a pause.

use std::io::{self, BufRead, Read, StdinLock};
use std::time::Duration;

use crate::base::platform;
use crate::tools::stdio::{self, Blocking};

/// The most that one read takes, and so the most that the first pass sees of a pipe. On Linux, a
/// pipe holds this much.
pub(super) const READ_BYTES_MAX: usize = 64 * 1024;

/// The buffer stops growing at this size. A larger request fills a batch by itself.
const BUFFER_BYTES_MAX: usize = 1024 * 1024;

/// Input that follows within this time is no pause. The writer of a full pipe needs a moment to
/// wake up and refill it.
const PAUSE_MIN: Duration = Duration::from_millis(5);

pub(super) struct StdinBuffer {
    stdin: Blocking<StdinLock<'static>>,
    bytes: Vec<u8>,
    /// How many of the `bytes` have been consumed.
    consumed: usize,
}

impl StdinBuffer {
    pub(super) fn new() -> StdinBuffer {
        StdinBuffer { stdin: stdio::stdin(), bytes: Vec::new(), consumed: 0 }
    }

    /// Returns the bytes that can be read without blocking.
    pub(super) fn buffered(&self) -> &[u8] {
        &self.bytes[self.consumed..]
    }

    /// Adds input to the buffer, unless the input pauses or ends. Returns whether it has added any.
    pub(super) fn read_ahead(&mut self) -> bool {
        // If the system cannot tell whether input is waiting, the read could block.
        let has_room = self.buffered().len() < BUFFER_BYTES_MAX;
        if !has_room || !platform::wait_for_stdin(PAUSE_MIN).unwrap_or(false) {
            return false;
        }

        // An error that lasts is reported by the next ordinary read.
        self.read_more().is_ok_and(|len| len > 0)
    }

    fn read_more(&mut self) -> io::Result<usize> {
        let mut chunk = [0; READ_BYTES_MAX];
        let len = self.stdin.read(&mut chunk)?;

        self.bytes.drain(..self.consumed);
        self.consumed = 0;
        self.bytes.extend_from_slice(&chunk[..len]);
        Ok(len)
    }
}

impl Read for StdinBuffer {
    fn read(&mut self, output: &mut [u8]) -> io::Result<usize> {
        let len = self.fill_buf()?.read(output)?;
        self.consume(len);
        Ok(len)
    }
}

impl BufRead for StdinBuffer {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.buffered().is_empty() {
            self.read_more()?;
        }
        Ok(self.buffered())
    }

    fn consume(&mut self, len: usize) {
        self.consumed += len;
    }
}
