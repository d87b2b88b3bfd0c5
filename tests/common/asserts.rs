//! Assertions whose failure shows what was found.

use std::time::{Duration, Instant};

/// Asserts that `text` contains `part`.
#[track_caller]
pub fn assert_has(text: impl AsRef<str>, part: &str) {
    assert!(text.as_ref().contains(part), "no {part:?} in {:?}", text.as_ref());
}

/// Asserts that less than `seconds` have passed since `started_at`.
#[track_caller]
pub fn assert_within(seconds: u64, started_at: Instant) {
    assert!(
        started_at.elapsed() < Duration::from_secs(seconds),
        "it took {:?}",
        started_at.elapsed()
    );
}
