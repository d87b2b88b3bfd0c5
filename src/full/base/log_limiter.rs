//! A rate limiter for log messages that clients and peers can trigger.
//!
//! A client that reconnects in a tight loop could cause thousands of warnings a second, which would
//! fill the disk and bury everything else. With a [`LogLimiter`], most of them are suppressed, and
//! the next line that is logged says how many.
//!
//! The limiter behaves like a *token bucket*, but stores a single time instead of a token count.
//! This form is known as the generic cell rate algorithm (GCRA). Each logged line books one
//! interval on a schedule, and a line is suppressed if the schedule is booked too far ahead.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use crate::base::locks::lock;

/// Decides whether a line may be logged, and counts the lines that were suppressed.
pub struct LogLimiter {
    /// How many lines may be logged at once after a quiet period.
    burst: u32,
    /// The time between two lines once the burst is used up.
    interval: Duration,
    state: Mutex<LogLimiterState>,
}

#[derive(Debug, Default)]
struct LogLimiterState {
    /// The end of the last booked interval. `None` before the first line.
    next_free: Option<Instant>,
    /// The number of lines suppressed since the last one that was logged.
    suppressed: u64,
}

impl Default for LogLimiter {
    /// Allows one line per second.
    fn default() -> Self {
        LogLimiter::new(1, Duration::from_secs(1))
    }
}

impl LogLimiter {
    /// Allows `burst` lines at once, and then one per `interval`. `burst` must be at least 1.
    pub fn new(burst: u32, interval: Duration) -> Self {
        LogLimiter { burst, interval, state: Mutex::default() }
    }

    /// Asks for permission to log one line. Returns `None` if the line must be suppressed.
    ///
    /// Otherwise returns a suffix for the message: ` (and 7 more)` if seven lines were suppressed
    /// since the last one, and an empty string if none were.
    pub fn try_acquire(&self) -> Option<String> {
        self.try_acquire_at(Instant::now())
    }

    fn try_acquire_at(&self, now: Instant) -> Option<String> {
        let mut state = lock(&self.state);

        // Time that went unused in the past cannot be booked any more.
        let next_free = state.next_free.unwrap_or(now).max(now);
        let booked_ahead = next_free - now;
        if booked_ahead > self.interval * (self.burst - 1) {
            state.suppressed += 1;
            return None;
        }
        state.next_free = Some(next_free + self.interval);

        match std::mem::take(&mut state.suppressed) {
            0 => Some(String::new()),
            suppressed => Some(format!(" (and {suppressed} more)")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_allows_one_line_a_second_and_counts_the_rest() {
        let limiter = LogLimiter::default();
        let start = Instant::now();

        for (ms, expected) in [
            (0, Some("")),
            (1, None),
            (500, None),
            (999, None),
            (1_000, Some(" (and 3 more)")),
            (2_000, Some("")),
        ] {
            let suffix = limiter.try_acquire_at(start + Duration::from_millis(ms));
            assert_eq!(suffix.as_deref(), expected, "at {ms} ms");
        }
    }

    #[test]
    fn a_burst_is_followed_by_one_line_per_interval() {
        let limiter = LogLimiter::new(3, Duration::from_secs(1));
        let start = Instant::now();

        // Each row has a time, and which of the lines attempted at that time are allowed.
        let timeline: [(u64, &[bool]); 5] = [
            (0, &[true, true, true, false]),
            (999, &[false]),
            (1_000, &[true]),
            (1_001, &[false]),
            (9_000, &[true, true, true, false]),
        ];
        for (ms, attempts) in timeline {
            for &is_allowed in attempts {
                let suffix = limiter.try_acquire_at(start + Duration::from_millis(ms));
                assert_eq!(suffix.is_some(), is_allowed, "at {ms} ms");
            }
        }
    }
}
