//! Lets a thread wait until the links have achieved something.
//!
//! A client runs `WAIT 1 500`, and its thread must sleep until a peer has acknowledged its write.
//! Other threads wait for an initial sync, or for a fence to be lifted. All of them share one
//! condition variable. Whichever thread changes such a state signals the variable, and each waiting
//! thread then checks its own condition again.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Condvar, Mutex};
use std::time::Duration;

use crate::base::locks::{lock, unpoisoned};

/// How often a thread checks a condition that no other thread signals, such as a link giving up.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A condition variable that costs one atomic load to signal while no thread is waiting.
///
/// A waiting thread checks its condition with `mutex` locked, so that lock comes early in the
/// [lock order](crate::node#lock-order).
#[derive(Default)]
pub(super) struct PeerWaiters {
    mutex: Mutex<()>,
    condvar: Condvar,
    count: AtomicUsize,
}

impl PeerWaiters {
    /// Blocks until `is_done` returns true or `timeout` expires. Calls `is_done` again after each
    /// [`Self::wake_all`].
    pub(super) fn wait_until(&self, timeout: Duration, mut is_done: impl FnMut() -> bool) {
        self.count.fetch_add(1, Ordering::SeqCst);
        let result = self.condvar.wait_timeout_while(lock(&self.mutex), timeout, |()| !is_done());
        drop(unpoisoned(result));
        self.count.fetch_sub(1, Ordering::SeqCst);
    }

    /// Wakes the threads in [`Self::wait_until`]. The caller must hold no lock that they may need.
    pub(super) fn wake_all(&self) {
        if self.count() == 0 {
            return;
        }

        // Take the lock, or a thread could miss the signal between its check and its sleep.
        let _guard = lock(&self.mutex);
        self.condvar.notify_all();
    }

    /// Returns the number of threads in [`Self::wait_until`].
    pub(super) fn count(&self) -> usize {
        self.count.load(Ordering::SeqCst)
    }
}
