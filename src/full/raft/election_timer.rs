//! The election timer: a randomized deadline that moves whenever the leader is heard.
//!
//! This type only keeps time. [`super::timers`] explains the rules, and decides what a replica does
//! when the deadline passes.

use crate::base::random::Random;

/// The backoff stops at this minimum timeout, unless the configured one is already longer.
const BACKOFF_TIMEOUT_MS_MAX: u64 = 5_000;
/// The timeout doubles at most this many times, which keeps the shift from overflowing.
const BACKOFF_DOUBLINGS_MAX: u32 = 8;

/// The shortest delay before an early election. It lets a live leader reconnect, and the other
/// followers notice that their connections have closed too.
const EARLY_ELECTION_DELAY_MS: u64 = 50;
/// The range of the random addition to that delay, which makes a split vote unlikely.
const EARLY_ELECTION_JITTER_MS: u64 = 100;

/// Decides when a follower or a candidate starts an election.
#[derive(Debug)]
pub(super) struct ElectionTimer {
    /// The shortest election timeout, before backoff and randomization.
    timeout_ms: u64,
    /// When the timer expires, unless it is reset first.
    deadline_ms: u64,
    /// The elections started since the last contact with a leader, not counting an early one.
    attempts: u32,
    /// Whether the deadline was moved forward because the leader's connection closed.
    is_early: bool,
    /// When this node last heard from the leader.
    last_contact_ms: Option<u64>,
    /// The number of AppendEntries requests that the caller is still handling.
    appends_in_progress: u32,
    /// Randomizes the timeouts. It is seeded, so that a simulation can be replayed.
    random: Random,
}

/// The deadline.
impl ElectionTimer {
    /// Creates a timer that starts to run at `now_ms`.
    pub(super) fn new(timeout_ms: u64, seed: u64, now_ms: u64) -> Self {
        let mut timer = ElectionTimer {
            timeout_ms,
            deadline_ms: now_ms,
            attempts: 0,
            is_early: false,
            last_contact_ms: None,
            appends_in_progress: 0,
            random: Random(seed),
        };
        timer.reset(now_ms);
        timer
    }

    /// Restarts the timer, with a random timeout between one and two times the minimum.
    pub(super) fn reset(&mut self, now_ms: u64) {
        let doublings = self.attempts.min(BACKOFF_DOUBLINGS_MAX);
        let limit_ms = BACKOFF_TIMEOUT_MS_MAX.max(self.timeout_ms);
        let minimum_ms = (self.timeout_ms << doublings).min(limit_ms);
        let jitter_ms = self.random.below(minimum_ms.max(1));

        self.deadline_ms = now_ms + minimum_ms + jitter_ms;
        self.is_early = false;
    }

    /// Makes the timer expire almost at once, for one early election.
    pub(super) fn expire_early(&mut self, now_ms: u64) {
        let delay_ms = EARLY_ELECTION_DELAY_MS + self.random.below(EARLY_ELECTION_JITTER_MS);
        self.deadline_ms = now_ms + delay_ms;
        self.is_early = true;
    }

    /// Makes the timer expire at exactly this time.
    pub(super) fn set_deadline(&mut self, deadline_ms: u64) {
        self.deadline_ms = deadline_ms;
    }

    pub(super) fn deadline_ms(&self) -> u64 {
        self.deadline_ms
    }

    /// Whether it is time for an election. It never is while an AppendEntries is being handled.
    pub(super) fn has_expired(&self, now_ms: u64) -> bool {
        now_ms >= self.deadline_ms && !self.is_append_in_progress()
    }

    /// Whether the deadline is the one from [`ElectionTimer::expire_early`].
    pub(super) fn is_early(&self) -> bool {
        self.is_early
    }

    /// Returns the configured election timeout.
    pub(super) fn timeout_ms(&self) -> u64 {
        self.timeout_ms
    }

    /// Whether `at_ms` is less than the configured election timeout ago.
    pub(super) fn is_within_timeout(&self, at_ms: u64, now_ms: u64) -> bool {
        now_ms.saturating_sub(at_ms) < self.timeout_ms
    }
}

/// Backoff.
impl ElectionTimer {
    /// Records that an election starts, which doubles the next timeout. An early election is
    /// exempt: it was triggered by a sign that the leader is gone, not by a full timeout.
    pub(super) fn record_attempt(&mut self) {
        if !self.is_early {
            self.attempts += 1;
        }
    }

    /// Goes back to the shortest timeout, because an election has succeeded.
    pub(super) fn clear_backoff(&mut self) {
        self.attempts = 0;
    }
}

/// Contact with the leader.
impl ElectionTimer {
    /// Records that the leader was heard, and restarts the timer.
    pub(super) fn record_contact(&mut self, now_ms: u64) {
        self.last_contact_ms = Some(now_ms);
        self.clear_backoff();
        self.reset(now_ms);
    }

    /// Forgets the last contact, because that leader is gone.
    pub(super) fn forget_contact(&mut self) {
        self.last_contact_ms = None;
    }

    /// Whether the leader was heard within the election timeout.
    pub(super) fn has_recent_contact(&self, now_ms: u64) -> bool {
        self.last_contact_ms.is_some_and(|at_ms| self.is_within_timeout(at_ms, now_ms))
    }

    /// Keeps the timer from expiring until the matching [`ElectionTimer::end_append`].
    pub(super) fn begin_append(&mut self) {
        self.appends_in_progress += 1;
    }

    pub(super) fn end_append(&mut self) {
        self.appends_in_progress -= 1;
    }

    pub(super) fn is_append_in_progress(&self) -> bool {
        self.appends_in_progress > 0
    }
}
