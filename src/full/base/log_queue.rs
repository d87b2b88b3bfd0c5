//! Asynchronous logging: one background thread writes all log lines to stderr.
//!
//! Suppose that an operator presses Ctrl-S in the terminal of a Raft leader, or that the program
//! which collects its logs hangs. Writes to stderr then block. If threads wrote their own lines,
//! one of them could block while holding a lock, and the whole node would stall.
//!
//! So threads only put their lines into a bounded queue. When the queue is full, new lines are
//! dropped, and their number is reported once the queue has drained.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender, bounded};

use crate::base::locks::{Latch, spawn};
use crate::base::metrics;
use crate::base::platform::without_terminal_signals;

/// The capacity of the queue.
const LINES_MAX: usize = 4_096;

/// How long [`LogQueue::write_now`] waits at most, so that a blocked stderr cannot keep the process
/// from exiting.
const WRITE_TIMEOUT: Duration = Duration::from_secs(1);

/// The sending end of the queue. It implements [`Write`], so that a logger can use it as its
/// output. Each call to `write` queues one line, and never blocks.
#[derive(Clone, Debug)]
pub struct LogQueue {
    sender: Sender<LogLine>,
    /// The number of lines that were dropped and have not been reported yet.
    dropped_lines: Arc<AtomicU64>,
}

struct LogLine {
    text: Vec<u8>,
    /// Opens when the line has been written.
    written: Latch,
}

impl LogQueue {
    /// Starts the thread that writes the queued lines to `output`.
    pub fn start(output: impl Write + Send + 'static) -> io::Result<Self> {
        let (sender, receiver) = bounded(LINES_MAX);
        let dropped_lines = Arc::new(AtomicU64::new(0));
        let queue = LogQueue { sender, dropped_lines: Arc::clone(&dropped_lines) };

        // This is the only thread that runs beside the client's prompt.
        without_terminal_signals(|| {
            spawn("log", move || write_lines(&receiver, &dropped_lines, output))
        })?;
        Ok(queue)
    }

    /// Queues `text`, and waits up to a second for it to be written. All earlier lines are written
    /// first, so passing an empty text flushes the log.
    pub fn write_now(&self, text: &str) {
        let deadline = Instant::now() + WRITE_TIMEOUT;
        let written = Latch::default();

        let line = LogLine { text: text.into(), written: written.clone() };
        if self.sender.send_deadline(line, deadline).is_ok() {
            written.wait(deadline);
        }
    }

    /// Returns how many lines are waiting to be written.
    pub(crate) fn count_queued_lines(&self) -> usize {
        self.sender.len()
    }
}

impl Write for LogQueue {
    fn write(&mut self, text: &[u8]) -> io::Result<usize> {
        let line = LogLine { text: text.into(), written: Latch::default() };
        if self.sender.try_send(line).is_err() {
            metrics::add(&self.dropped_lines, 1);
        }
        Ok(text.len())
    }

    /// Does nothing, because loggers flush after every line and must not block.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The body of the `log` thread. Write errors are ignored, as there is nowhere left to report them.
fn write_lines(queue: &Receiver<LogLine>, dropped_lines: &AtomicU64, mut output: impl Write) {
    for line in queue {
        let _ = output.write_all(&line.text);

        if queue.is_empty() {
            let count = dropped_lines.swap(0, Ordering::Relaxed);
            if count > 0 {
                let _ = writeln!(output, "dropped {count} log lines because stderr was blocked");
            }
        }

        line.written.open();
    }
}
