//! Tells a peer how many bytes of its large request have arrived.
//!
//! A large payload can take minutes on a slow network, and the sender drops a connection that stays
//! silent. *Progress lines* come before the actual reply, and restart the sender's timeout.
//!
//! ```text
//! peer:       PEER MERGE checksum $1048576 <1,048,576 bytes>
//! this node:                               +102400   +204800   …   the reply
//! ```

use std::io::{self, ErrorKind};
use std::time::{Duration, Instant};

use crate::config::Limits;
use crate::server::transport::{ReadBuffer, Transport};

/// How often a peer is told how much of its large request has arrived.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// Sends the progress lines of one connection, at most one per [`PROGRESS_INTERVAL`].
pub(super) struct ProgressReporter {
    last_sent_at: Instant,
}

impl ProgressReporter {
    pub(super) fn new() -> Self {
        ProgressReporter { last_sent_at: Instant::now() }
    }

    /// Reads into the spare capacity of `input`, and keeps sending progress lines while no bytes
    /// arrive. Fails once `timeout` has passed since `last_read_at`.
    pub(super) fn read(
        &mut self,
        transport: &mut Transport,
        input: &mut ReadBuffer,
        limits: &Limits,
        timeout: Option<Duration>,
        last_read_at: Instant,
    ) -> io::Result<usize> {
        loop {
            let buffer = input.spare_capacity(limits);
            let error = match transport.read(buffer, Some(PROGRESS_INTERVAL)) {
                Ok(len) => return Ok(len),
                Err(error) => error,
            };

            // A read that times out fails with `WouldBlock`.
            let has_time_left = timeout.is_some_and(|limit| last_read_at.elapsed() < limit);
            if error.kind() != ErrorKind::WouldBlock || !has_time_left {
                return Err(error);
            }
            self.send_if_due(transport, input, limits)?;
        }
    }

    /// Sends the number of unread bytes in `input`, unless a line was sent only recently.
    pub(super) fn send_if_due(
        &mut self,
        transport: &mut Transport,
        input: &mut ReadBuffer,
        limits: &Limits,
    ) -> io::Result<()> {
        if self.last_sent_at.elapsed() < PROGRESS_INTERVAL {
            return Ok(());
        }

        self.last_sent_at = Instant::now();
        let line = format!("+{}\r\n", input.unread().len());
        transport.write_all(line.as_bytes(), input, limits, |_| Ok(()))
    }
}
