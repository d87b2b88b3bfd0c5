//! A group of threads that can be stopped together.
//!
//! A test suite starts and stops an embedded server a thousand times. If each server left a thread
//! behind, that thread would keep the server's port, files and memory. But a thread cannot be
//! killed from outside: it has to return by itself, and most of the time it is blocked on a socket
//! or a timer.
//!
//! A [`ThreadGroup`] solves this with *cooperative cancellation*. [`ThreadGroup::cancel`] sets a
//! flag, which every loop in the group checks. What else a thread has to do depends on how it
//! blocks:
//!
//! | a thread blocks on | it uses |
//! |---|---|
//! | a timer | [`ThreadGroup::sleep`], which returns early |
//! | a socket | [`ThreadGroup::close_on_cancel`], which makes its reads and writes fail |
//! | anything else | [`ThreadGroup::on_cancel`], with an *interrupt*: a callback that wakes it |
//!
//! # Invariants
//!
//! - A cancelled group starts no more threads, so the number that are left can only fall.
//! - An interrupt can miss its thread, for example if it closes a socket just before the thread
//!   opens the next one. So [`ThreadGroup::join`] repeats the interrupts until all threads have
//!   ended, and an interrupt must be safe to call many times.
//! - Every thread is joined. A thread that ends joins the one that ended before it, and
//!   [`ThreadGroup::join`] joins the last one. Handles therefore do not pile up in a server that
//!   runs for years.
//!
//! # What is left out
//!
//! Nothing can interrupt a thread that is waiting for the disk, resolving a host name or opening a
//! connection. That is why [`ThreadGroup::join`] has a deadline.

use std::collections::HashMap;
use std::io;
use std::mem::DropGuard;
use std::net::{Shutdown, TcpStream};
use std::sync::{Arc, Condvar, Mutex};
use std::thread::{self, JoinHandle, ThreadId};
use std::time::{Duration, Instant};

use crate::base::error::{Error, Result};
use crate::base::locks::{Latch, explain_spawn_error, lock, unpoisoned};

/// How long [`ThreadGroup::join`] waits before it repeats the interrupts.
const INTERRUPT_INTERVAL: Duration = Duration::from_millis(20);

/// How many threads the error of [`ThreadGroup::join`] names. There may be thousands.
const NAMED_THREADS_MAX: usize = 5;

/// Identifies an interrupt within its group.
type InterruptId = u64;

/// A callback that wakes a blocked thread.
type Interrupt = Arc<dyn Fn() + Send + Sync>;

/// Threads that are cancelled and joined together. Clones are handles to the same group, and
/// dropping them has no effect on the threads.
#[derive(Clone, Default)]
pub struct ThreadGroup(Arc<GroupState>);

#[derive(Default)]
struct GroupState {
    cancelled: Latch,
    threads: Mutex<GroupThreads>,
    /// Signalled when the last thread of a cancelled group ends.
    all_ended: Condvar,
    interrupts: Mutex<Interrupts>,
}

#[derive(Default)]
struct GroupThreads {
    running: HashMap<ThreadId, JoinHandle<()>>,
    /// The thread that ended most recently. It has not been joined yet.
    last_ended: Option<JoinHandle<()>>,
}

#[derive(Default)]
struct Interrupts {
    by_id: HashMap<InterruptId, Interrupt>,
    next_id: InterruptId,
}

// Starting threads.
impl ThreadGroup {
    /// Starts a thread in this group. Its name appears in every line that it logs.
    ///
    /// If the group has been cancelled, `run` is dropped without being called.
    pub fn spawn(&self, name: &str, run: impl FnOnce() + Send + 'static) -> io::Result<()> {
        self.spawn_with(thread::Builder::new().name(name.into()), run).map_err(explain_spawn_error)
    }

    /// Like [`ThreadGroup::spawn`], for a thread that needs more settings than a name.
    pub fn spawn_with(
        &self,
        builder: thread::Builder,
        run: impl FnOnce() + Send + 'static,
    ) -> io::Result<()> {
        // Hold the lock until the handle is stored. Otherwise the thread could end before that, or
        // `join` could find the group empty although a thread is about to start.
        let mut threads = lock(&self.0.threads);
        if self.is_cancelled() {
            return Ok(());
        }

        let group = self.clone();
        let handle = builder.spawn(move || {
            // The guard also acts if the thread ends with a panic.
            let _exit_guard = DropGuard::new(group, leave_group);
            run();
        })?;
        threads.running.insert(handle.thread().id(), handle);
        Ok(())
    }
}

// What the threads of the group call.
impl ThreadGroup {
    /// Returns whether the threads should end. This is a single atomic load.
    pub fn is_cancelled(&self) -> bool {
        self.0.cancelled.is_open()
    }

    /// Sleeps for `duration`, and returns true. Returns false as soon as the group is cancelled, so
    /// a periodic task can be written as `while threads.sleep(INTERVAL) { … }`.
    pub fn sleep(&self, duration: Duration) -> bool {
        !self.0.cancelled.wait_timeout(duration)
    }

    /// Registers a callback that wakes a blocked thread when the group is cancelled. It stays
    /// registered until the returned guard is dropped.
    pub fn on_cancel(&self, interrupt: impl Fn() + Send + Sync + 'static) -> InterruptGuard {
        let mut interrupts = lock(&self.0.interrupts);
        let id = interrupts.next_id;
        interrupts.next_id += 1;
        interrupts.by_id.insert(id, Arc::new(interrupt));

        InterruptGuard { group: self.clone(), id }
    }

    /// Registers an interrupt that shuts down `socket` in both directions.
    pub fn close_on_cancel(&self, socket: &Arc<TcpStream>) -> InterruptGuard {
        // A weak reference lets the socket close as soon as its owner drops it.
        let socket = Arc::downgrade(socket);
        self.on_cancel(move || {
            if let Some(socket) = socket.upgrade() {
                // This fails only if the connection has already ended.
                let _ = socket.shutdown(Shutdown::Both);
            }
        })
    }
}

// Stopping the threads.
impl ThreadGroup {
    /// Tells all threads to end, and interrupts those that are blocked. Does not wait for them.
    pub fn cancel(&self) {
        self.0.cancelled.open();

        // Work on a copy, because an interrupt may block or take other locks.
        let interrupts: Vec<Interrupt> = lock(&self.0.interrupts).by_id.values().cloned().collect();
        for interrupt in interrupts {
            interrupt();
        }
    }

    /// Cancels the group, and waits until all its threads have ended. Must not be called by one of
    /// those threads, which would wait for itself.
    ///
    /// Fails if some are still running at `deadline`. The call can then be repeated.
    pub fn join(&self, deadline: Instant) -> Result<()> {
        loop {
            self.cancel();

            let threads = lock(&self.0.threads);
            let woken =
                self.0.all_ended.wait_timeout_while(threads, INTERRUPT_INTERVAL, |threads| {
                    threads.any_running()
                });
            let (mut threads, _timed_out) = unpoisoned(woken);

            if !threads.any_running() {
                let last_ended = threads.last_ended.take();
                drop(threads);
                if let Some(handle) = last_ended {
                    join_ended_thread(handle);
                }
                return Ok(());
            }
            if Instant::now() >= deadline {
                return Err(threads.still_running_error());
            }
        }
    }
}

impl GroupThreads {
    fn any_running(&self) -> bool {
        !self.running.is_empty()
    }

    fn still_running_error(&self) -> Error {
        let mut names = Vec::new();
        for handle in self.running.values().take(NAMED_THREADS_MAX) {
            names.push(handle.thread().name().unwrap_or("unnamed"));
        }
        if self.running.len() > NAMED_THREADS_MAX {
            names.push("…");
        }

        Error::Fatal(format!(
            "some threads have not ended in time ({}); they may be waiting for the disk or for a \
             name server",
            names.join(", ")
        ))
    }
}

/// Keeps an interrupt registered. See [`ThreadGroup::on_cancel`].
#[must_use = "dropping the guard removes the interrupt"]
pub struct InterruptGuard {
    group: ThreadGroup,
    id: InterruptId,
}

impl Drop for InterruptGuard {
    fn drop(&mut self) {
        // Drop the callback after unlocking, because it may own other guards.
        let interrupt = lock(&self.group.0.interrupts).by_id.remove(&self.id);
        drop(interrupt);
    }
}

/// Removes the current thread, which is about to end, from its group.
fn leave_group(group: ThreadGroup) {
    // Join first, and leave the group afterwards. In the opposite order, the next thread would
    // wait for this one while this one waits for its predecessor. On a busy server, that chain
    // of waiting threads grows faster than it unwinds.
    let mut threads = lock(&group.0.threads);
    while let Some(predecessor) = threads.last_ended.take() {
        drop(threads);
        join_ended_thread(predecessor);
        threads = lock(&group.0.threads);
    }

    threads.last_ended = threads.running.remove(&thread::current().id());
    if group.is_cancelled() && !threads.any_running() {
        group.0.all_ended.notify_all();
    }
}

/// Waits for a thread that has finished its work to exit, which takes only a moment.
fn join_ended_thread(handle: JoinHandle<()>) {
    // An error means that the thread has panicked, which the panic hook has already reported.
    let _ = handle.join();
}

#[cfg(test)]
mod tests {
    use std::any::Any;
    use std::cell::Cell;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::sync::mpsc;

    use super::*;

    fn far_deadline() -> Instant {
        Instant::now() + Duration::from_secs(60)
    }

    #[test]
    fn join_ends_sleeping_threads_and_releases_what_they_own() {
        let group = ThreadGroup::default();
        let resource = Arc::new(());
        for _ in 0..10 {
            let threads = group.clone();
            let resource = Arc::clone(&resource);
            let run = move || {
                while threads.sleep(Duration::MAX) {}
                drop(resource);
            };
            group.spawn("sleeper", run).unwrap();
        }

        group.join(far_deadline()).unwrap();

        assert_eq!(Arc::strong_count(&resource), 1);
    }

    #[test]
    fn an_interrupt_is_repeated_until_its_thread_has_ended() {
        let group = ThreadGroup::default();
        let woken = Latch::default();
        let _interrupt = group.on_cancel({
            let woken = woken.clone();
            let calls = AtomicUsize::new(0);
            move || {
                let has_missed_twice = calls.fetch_add(1, Ordering::SeqCst) >= 2;
                if has_missed_twice {
                    woken.open();
                }
            }
        });
        group.spawn("blocked", move || assert!(woken.wait_timeout(Duration::MAX))).unwrap();

        group.join(far_deadline()).unwrap();
    }

    #[test]
    fn join_names_a_thread_that_is_stuck_and_can_be_repeated() {
        let group = ThreadGroup::default();
        let disk = Latch::default();
        let run = {
            let disk = disk.clone();
            move || assert!(disk.wait_timeout(Duration::MAX))
        };
        group.spawn("stuck", run).unwrap();

        let error = group.join(Instant::now()).unwrap_err();
        assert!(error.to_string().contains("(stuck)"), "{error}");

        disk.open();
        group.join(far_deadline()).unwrap();
    }

    #[test]
    fn a_cancelled_group_starts_no_thread() {
        let group = ThreadGroup::default();
        group.cancel();

        let has_run = Latch::default();
        let run = {
            let has_run = has_run.clone();
            move || has_run.open()
        };
        group.spawn("late", run).unwrap();
        group.join(far_deadline()).unwrap();

        assert!(!has_run.is_open());
    }

    /// Makes the current thread run `callback` while it exits, after it has left its group.
    fn on_thread_exit(callback: impl Fn() + 'static) {
        thread_local!(static ON_EXIT: Cell<Option<Box<dyn Any>>> = const { Cell::new(None) });
        ON_EXIT.set(Some(Box::new(DropGuard::new(callback, |callback| callback()))));
    }

    #[test]
    #[cfg_attr(windows, ignore = "Windows lets only one thread exit at a time")]
    fn a_thread_that_is_slow_to_exit_delays_at_most_one_other() {
        const FAST_THREADS: usize = 10;
        let group = ThreadGroup::default();
        let (exit_sender, exits) = mpsc::channel();
        let has_exit_begun = || exits.recv_timeout(Duration::from_secs(30)).is_ok();

        let may_exit = Latch::default();
        let slow_exit = {
            let exit_sender = exit_sender.clone();
            let may_exit = may_exit.clone();
            move || {
                exit_sender.send(()).unwrap();
                may_exit.wait_timeout(Duration::MAX);
            }
        };
        group.spawn("slow", move || on_thread_exit(slow_exit)).unwrap();
        assert!(has_exit_begun());

        for _ in 0..FAST_THREADS {
            let exit_sender = exit_sender.clone();
            let fast_exit = move || exit_sender.send(()).unwrap();
            group.spawn("fast", move || on_thread_exit(fast_exit)).unwrap();
        }
        let have_others_exited = (1..FAST_THREADS).all(|_| has_exit_begun());

        may_exit.open();
        group.join(far_deadline()).unwrap();
        assert!(have_others_exited);
    }

    #[test]
    fn a_thread_that_panics_leaves_the_group() {
        let group = ThreadGroup::default();
        group.spawn("faulty", || panic!("this test expects a panic")).unwrap();

        group.join(far_deadline()).unwrap();
    }
}
