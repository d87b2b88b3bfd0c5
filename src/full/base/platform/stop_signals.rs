//! Decides whether a repeated stop signal means "exit at once", or only duplicates the first.
//!
//! An operator who does not want to wait for a graceful stop presses Ctrl-C again, and the process
//! exits at once. But one request can also arrive twice. `timeout` signals its child and then its
//! process group. systemd signals every process of a local cluster, whose supervisor also forwards
//! the signal to its nodes. Such copies follow each other much faster than a person can decide that
//! the stop takes too long, so the time since the first signal tells the two cases apart.

use std::io;
use std::sync::{OnceLock, mpsc};
use std::time::{Duration, Instant};

use crate::base::locks::spawn;

/// A signal that follows the first one within this time counts as the same request.
const DUPLICATE_WINDOW: Duration = Duration::from_millis(500);

/// The stop signals that a process has received.
pub(super) struct ReceivedSignals {
    first_received_at: OnceLock<Instant>,
    /// Wakes the thread that runs the callback.
    callback_trigger: mpsc::Sender<()>,
}

/// What a process does after a stop signal.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum StopKind {
    Graceful,
    Immediate,
}

impl ReceivedSignals {
    /// Starts a thread that runs `callback` at the first signal. The callback may block without
    /// keeping later signals from being handled.
    pub(super) fn new(callback: impl FnOnce() + Send + 'static) -> io::Result<Self> {
        let (callback_trigger, receiver) = mpsc::channel();
        spawn("signals", move || {
            if receiver.recv().is_ok() {
                callback();
            }
        })?;
        Ok(ReceivedSignals { first_received_at: OnceLock::new(), callback_trigger })
    }

    /// Records a signal that has arrived at `now`, and returns which kind of stop it asks for.
    pub(super) fn record(&self, now: Instant) -> StopKind {
        let first_received_at = *self.first_received_at.get_or_init(|| {
            let _ = self.callback_trigger.send(());
            now
        });

        let is_same_request = now.duration_since(first_received_at) <= DUPLICATE_WINDOW;
        if is_same_request { StopKind::Graceful } else { StopKind::Immediate }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_signal_more_than_half_a_second_after_the_first_is_a_new_request() {
        let signals = ReceivedSignals::new(|| {}).unwrap();
        let start = Instant::now();

        for millis in [0, 2, 400, 500] {
            assert_eq!(signals.record(start + Duration::from_millis(millis)), StopKind::Graceful);
        }
        assert_eq!(signals.record(start + Duration::from_millis(501)), StopKind::Immediate);
    }
}
