//! Measures work in a way that other load on the machine does not disturb.
//!
//! This file needs only `std`, because the library's unit tests include it too.

use std::fs;
use std::time::{Duration, Instant};

/// Returns how long `work` keeps this thread on a processor, which does not depend on other load.
/// A system that does not report that gets the elapsed time instead.
pub fn measure_processor_time(work: impl FnOnce()) -> Duration {
    let started_at = Instant::now();
    let used_before = read_processor_time();

    work();

    match (used_before, read_processor_time()) {
        (Some(before), Some(after)) => after - before,
        _ => started_at.elapsed(),
    }
}

/// Returns the processor time that this thread has used, as Linux reports it.
fn read_processor_time() -> Option<Duration> {
    let statistics = fs::read_to_string("/proc/thread-self/schedstat").ok()?;
    let nanoseconds = statistics.split(' ').next()?.parse().ok()?;
    Some(Duration::from_nanos(nanoseconds))
}
