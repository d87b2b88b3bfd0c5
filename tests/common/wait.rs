//! Waits for a condition by polling.
//!
//! A write to node A reaches node B some time later. A test that slept for a fixed time would be
//! slow on an idle machine and flaky on a busy one, so tests poll for the state that they expect.

use std::thread;
use std::time::{Duration, Instant};

/// How long a test waits for anything before it fails. This is generous because the machine may be
/// busy, and because some client libraries look for new nodes only every 30 seconds.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

const POLL_INTERVAL_MIN: Duration = Duration::from_millis(5);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(100);

/// Calls `attempt` until it returns a value, and returns that value. Panics with `description`
/// after [`WAIT_TIMEOUT`].
#[track_caller]
pub fn poll<T>(description: &str, attempt: impl FnMut() -> Option<T>) -> T {
    poll_within(WAIT_TIMEOUT, description, attempt)
}

/// Like [`poll`], for a wait whose `timeout` is part of what the test checks.
#[track_caller]
pub fn poll_within<T>(
    timeout: Duration,
    description: &str,
    mut attempt: impl FnMut() -> Option<T>,
) -> T {
    let started_at = Instant::now();
    loop {
        if let Some(value) = attempt() {
            return value;
        }

        let waited = started_at.elapsed();
        assert!(waited < timeout, "did not happen in {timeout:?}: {description}");

        // Back off, so that short waits end promptly and long ones use little CPU time.
        thread::sleep((waited / 20).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX));
    }
}

/// Waits until `condition` is true. Panics with `description` after [`WAIT_TIMEOUT`].
#[track_caller]
pub fn wait_until(description: &str, mut condition: impl FnMut() -> bool) {
    poll(description, || condition().then_some(()));
}

/// Waits until the text that `fetch` returns contains `part`, and returns that text.
#[track_caller]
pub fn wait_for_text(part: &str, fetch: impl FnMut() -> String) -> String {
    wait_for_matching_text(part, fetch, |text| text.contains(part))
}

/// Waits until the text that `fetch` returns satisfies `predicate`, and returns that text. After a
/// timeout, the panic message shows `expected` and the last text.
#[track_caller]
pub(super) fn wait_for_matching_text(
    expected: &str,
    mut fetch: impl FnMut() -> String,
    predicate: impl Fn(&str) -> bool,
) -> String {
    let started_at = Instant::now();
    let text = poll(expected, || {
        let text = fetch();
        // Stop before `poll` panics, because its message would not include the text.
        let has_timed_out = started_at.elapsed() > WAIT_TIMEOUT;
        (predicate(&text) || has_timed_out).then_some(text)
    });

    assert!(
        predicate(&text),
        "waited {WAIT_TIMEOUT:?} for \"{expected:.200}\", got \"{text:.2000}\""
    );
    text
}
