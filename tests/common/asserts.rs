//! Assertions whose failure shows what was found.

use std::time::{Duration, Instant};

use super::sources::program_string_literals;

/// Asserts that `text` contains `part`.
#[track_caller]
pub fn assert_has(text: impl AsRef<str>, part: &str) {
    assert!(text.as_ref().contains(part), "no {part:?} in {:?}", text.as_ref());
}

/// Asserts that `text` lacks `message`, which the code in `directory` prints in other situations.
///
/// A plain `!text.contains(…)` passes forever once the message is reworded, or if only the other
/// mode prints it. So this also checks that a string literal in `directory` has the message.
#[track_caller]
pub fn assert_lacks_message(text: impl AsRef<str>, directory: &str, message: &str) {
    let literals = program_string_literals(directory);
    let can_be_printed = literals.iter().any(|literal| literal.contains(message));
    assert!(can_be_printed, "{directory} has no message {message:?}, so update this test");

    assert!(!text.as_ref().contains(message), "{message:?} is in {:?}", text.as_ref());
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
