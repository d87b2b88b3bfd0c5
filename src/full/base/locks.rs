//! Helpers for threads: locking, spawning, and three ways to wait.
//!
//! | a thread waits for | it uses |
//! |---|---|
//! | more work, again and again | a [`Waker`] |
//! | something that happens once, such as the commit of a log entry | a [`Latch`] |
//! | something that cannot notify it, such as another process | [`poll`] |
//!
//! # Poisoning is ignored
//!
//! If a thread panics while it holds a lock, `std` marks the lock as *poisoned*, because the value
//! inside may be half updated. The `kvstore` program aborts on any panic, so its threads never see
//! such a lock. In tests, and in programs that embed the library and survive a panic, the value is
//! used as it is.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, LockResult, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use std::{io, thread};

use crossbeam_channel::{Receiver, Select, Sender, bounded};

use super::yielding::try_yield;

/// How long [`poll`] sleeps between two checks.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The most times that [`yield_until`] yields the processor.
const YIELDS_MAX: u32 = 4;

/// Locks a mutex, ignoring poisoning.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    unpoisoned(mutex.lock())
}

/// Unwraps the result of a call such as `RwLock::read` or `Condvar::wait`, ignoring poisoning.
pub fn unpoisoned<T>(result: LockResult<T>) -> T {
    result.unwrap_or_else(PoisonError::into_inner)
}

/// Starts a detached thread. Its name appears in every line that it logs.
pub fn spawn(name: &str, run: impl FnOnce() + Send + 'static) -> io::Result<()> {
    thread::Builder::new().name(name.into()).spawn(run).map_err(explain_spawn_error)?;
    Ok(())
}

/// Says that a thread could not be started. The system's own message, such as "Resource temporarily
/// unavailable", does not name the resource.
pub(crate) fn explain_spawn_error(error: io::Error) -> io::Error {
    let message = format!(
        "cannot start a thread: {error}; raise the limit on threads (ulimit -u, or that of the \
         service or container), or free some memory"
    );
    io::Error::new(error.kind(), message)
}

/// Calls `check` repeatedly, until `is_final` accepts its result or `timeout` has passed. Returns
/// the last result in either case.
pub fn poll<T>(
    timeout: Duration,
    mut check: impl FnMut() -> T,
    is_final: impl Fn(&T) -> bool,
) -> T {
    let started_at = Instant::now();
    loop {
        let result = check();
        if is_final(&result) || started_at.elapsed() >= timeout {
            return result;
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// Yields the processor a few times, in case another thread makes `is_done` true meanwhile. That is
/// cheaper than going to sleep and being woken. The caller must still be prepared to sleep.
fn yield_until(is_done: impl Fn() -> bool) {
    for _ in 0..YIELDS_MAX {
        if is_done() || !try_yield() {
            return;
        }
    }
}

/// Lets any thread wake one worker thread.
///
/// This is a channel with room for one message. A wake-up that arrives while the worker is busy
/// stays in the channel, so it is never lost. Further ones are merged with it.
pub struct Waker {
    sender: Sender<()>,
    /// The worker sleeps by receiving from this channel.
    pub receiver: Receiver<()>,
}

impl Default for Waker {
    fn default() -> Self {
        let (sender, receiver) = bounded(1);
        Waker { sender, receiver }
    }
}

impl Waker {
    /// Wakes the worker, or makes its next sleep return at once. Never blocks.
    pub fn wake(&self) {
        // If the channel is full, a wake-up is already pending.
        let _ = self.sender.try_send(());
    }

    /// Blocks the worker until it is woken.
    pub(crate) fn sleep(&self) {
        yield_until(|| !self.receiver.is_empty());

        // `Receiver::recv` would yield again, even while yields are paused. `select` does not.
        let mut select = Select::new();
        select.recv(&self.receiver);
        let _ = select.select().recv(&self.receiver);
    }

    /// Blocks the worker until it is woken, or until `timeout` has passed.
    pub(crate) fn sleep_at_most(&self, timeout: Duration) {
        let _ = self.receiver.recv_timeout(timeout);
    }
}

/// A one-time event that any number of threads can wait for, optionally with a result.
///
/// A latch starts closed. Once it is opened it stays open, so a thread that arrives late does not
/// miss the event. Clones are handles to the same latch, and compare as equal.
#[derive(Clone, Debug, Default)]
pub struct Latch<T = ()>(Arc<LatchState<T>>);

#[derive(Debug, Default)]
struct LatchState<T> {
    /// A copy of `result.is_some()` that can be read without the lock.
    is_open: AtomicBool,
    /// `None` while the latch is closed. A waiter holds this lock from its check until it sleeps,
    /// so the latch cannot open unnoticed in between.
    result: Mutex<Option<T>>,
    opened: Condvar,
}

impl<T> PartialEq for Latch<T> {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Latch {
    /// Opens the latch, and wakes all waiting threads. Opening it again has no effect.
    pub fn open(&self) {
        self.open_with(());
    }

    /// Blocks until the latch is open or `timeout` has passed. Returns whether it is open.
    pub fn wait_timeout(&self, timeout: Duration) -> bool {
        self.sleep_until_open(timeout).is_some()
    }
}

impl<T: Clone> Latch<T> {
    /// Opens the latch with a result, and wakes all waiting threads with one system call. If the
    /// latch is already open, this replaces its result.
    pub fn open_with(&self, result: T) {
        let mut stored_result = lock(&self.0.result);
        *stored_result = Some(result);
        self.0.is_open.store(true, Ordering::SeqCst);

        // Unlock first, so that the woken threads do not block on the mutex right away.
        drop(stored_result);
        self.0.opened.notify_all();
    }

    /// Whether the latch is open. This is a single atomic load.
    pub fn is_open(&self) -> bool {
        self.0.is_open.load(Ordering::SeqCst)
    }

    /// Returns the number of other handles to this latch. If it is 0, no other thread can be
    /// waiting for the latch.
    pub fn other_handles(&self) -> usize {
        Arc::strong_count(&self.0) - 1
    }

    /// Blocks until the latch is open, and returns its result. Returns `None` if it is still closed
    /// at `deadline`.
    pub fn wait(&self, deadline: Instant) -> Option<T> {
        yield_until(|| self.is_open() || Instant::now() >= deadline);
        self.sleep_until_open(deadline.saturating_duration_since(Instant::now()))
    }

    fn sleep_until_open(&self, timeout: Duration) -> Option<T> {
        let guard = lock(&self.0.result);
        let woken = self.0.opened.wait_timeout_while(guard, timeout, |result| result.is_none());
        let (result, _timed_out) = unpoisoned(woken);
        result.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_open_latch_releases_current_and_later_waiters() {
        let latch = Latch::default();
        assert!(!latch.is_open());
        assert!(!latch.wait_timeout(Duration::from_millis(1)));

        thread::scope(|scope| {
            scope.spawn(|| assert!(latch.wait_timeout(Duration::MAX)));
            scope.spawn(|| assert!(latch.wait_timeout(Duration::from_secs(60))));
            latch.open();
        });

        // Opening it a second time is harmless.
        latch.open();
        assert!(latch.wait_timeout(Duration::MAX));
        assert!(latch.is_open());
    }

    /// A worker that found the same wake-up again and again would never sleep.
    #[test]
    fn a_sleep_uses_up_the_wake_ups_that_came_before_it() {
        let waker = Waker::default();
        waker.wake();
        waker.wake();

        waker.sleep();

        assert!(waker.receiver.is_empty());
    }
}
