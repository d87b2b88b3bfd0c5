//! The supervisor's stdout and stderr, to which writing never blocks.
//!
//! Suppose that the program which reads the supervisor's output hangs. A thread that wrote there
//! directly would hang too, and could then neither forward a signal nor notice that a node has
//! exited. So all lines go through a [`LogQueue`], which drops them if it is full.

use std::io::{self, Write};

use crate::base::log_queue::LogQueue;

/// A handle to both streams. Clones share the queues.
#[derive(Clone)]
pub(super) struct Output {
    stdout: LogQueue,
    stderr: LogQueue,
}

impl Output {
    pub(super) fn start() -> io::Result<Self> {
        Ok(Output {
            stdout: LogQueue::start(io::stdout())?,
            stderr: LogQueue::start(io::stderr())?,
        })
    }

    /// Queues a line for stdout.
    pub(super) fn print(&self, line: impl AsRef<[u8]>) {
        queue_line(&self.stdout, line.as_ref());
    }

    /// Queues a line for stderr.
    pub(super) fn print_stderr(&self, line: impl AsRef<[u8]>) {
        queue_line(&self.stderr, line.as_ref());
    }

    /// Waits briefly until the queued lines have been written.
    pub(super) fn flush(&self) {
        self.stdout.write_now("");
        self.stderr.write_now("");
    }
}

fn queue_line(queue: &LogQueue, line: &[u8]) {
    // Use a single write, so that lines from different nodes do not get mixed up. It cannot fail.
    let _ = queue.clone().write_all(&[line, b"\n"].concat());
}
