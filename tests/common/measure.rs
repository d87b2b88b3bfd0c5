//! Support for performance tests, which share the machine with unrelated load.

use std::fmt::Debug;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// How often [`measure_with_retries`] measures before it gives up.
const ATTEMPTS_MAX: usize = 3;

/// Takes a lock that keeps the measurements of one test process from running at the same time.
pub fn lock_measurements() -> MutexGuard<'static, ()> {
    static LOCK: Mutex<()> = Mutex::new(());

    // A failed test poisons the lock, which is no reason to fail the others.
    LOCK.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns the median of `samples`. For an even count, that is the larger of the middle two.
pub fn median(mut samples: Vec<f64>) -> f64 {
    samples.sort_by(f64::total_cmp);
    samples[samples.len() / 2]
}

/// Prints and returns the first result of `measure` that is acceptable. Panics if none of
/// [`ATTEMPTS_MAX`] results is.
///
/// A burst of unrelated load can spoil one measurement, but a real regression spoils all of them.
pub fn measure_with_retries<T: Debug>(
    description: &str,
    measure: impl Fn() -> T,
    is_acceptable: impl Fn(&T) -> bool,
) -> T {
    let mut rejected = Vec::new();
    for _ in 0..ATTEMPTS_MAX {
        let result = measure();
        if is_acceptable(&result) {
            println!("{description}: {result:.2?}");
            return result;
        }
        rejected.push(result);
    }
    panic!("{description}: {rejected:.2?}");
}
