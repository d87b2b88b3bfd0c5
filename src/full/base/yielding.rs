//! Decides whether a thread that is about to wait should first yield the processor.
//!
//! This module only affects speed. In other files, read [`try_yield`] as `thread::yield_now`.
//!
//! # The problem
//!
//! A thread that expects a request or a commit very soon *yields*: it lets another thread run, but
//! does not go to sleep. On an idle machine, that other thread belongs to the node or to its
//! client, and runs for microseconds. Yielding then costs less than sleeping and being woken.
//!
//! Now start a compiler beside the node. The yield hands the processor to the compiler, which keeps
//! it for a whole *time slice*, such as 4 ms. A request wakes a sleeping thread at once, but a
//! thread that has yielded must wait for its turn. So each request takes 4 ms.
//!
//! # The idea
//!
//! One slow yield proves little. Even an idle machine runs another program now and then. And with
//! 500 clients, a yield is slow because 499 of the node's own threads get their turns. So the
//! process compares the time that it loses with the work that it gets done:
//!
//! - The time of a slow yield becomes *debt*.
//! - Work earns *credit*, which repays debt. A thread yields after it has done some work, so each
//!   yield earns a little credit, even a slow one. Each byte from a peer earns some too.
//! - When the debt reaches a limit, all yields *pause* for a while, and threads sleep at once.
//!
//! The debt remains after a pause. If the machine is still busy, one slow yield therefore starts
//! the next pause. If it is idle again, quick yields soon repay the debt.
//!
//! # What is left out
//!
//! `crossbeam_channel` also yields before it sleeps, and those yields never pause. This affects
//! Raft's timer, for which no request waits, and the threads that send to peers. Without the yields
//! of those threads, Raft mode is slower on an idle machine.
//!
//! A time slice below [`QUICK_YIELD_MAX`] looks like a quick yield. A kernel with such short
//! slices, as Linux may have on one processor from 7.1 on, can therefore keep the node yielding
//! beside a busy program, which delays replies. This was only simulated.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{LazyLock, Mutex};
use std::thread;
use std::time::Instant;

use super::locks::lock;

/// A duration, or a time since [`STARTED_AT`]. Unlike a `Duration`, it fits into an atomic.
type Microseconds = u64;

/// A yield that takes longer is *slow*: it may have given another program a time slice.
const QUICK_YIELD_MAX: Microseconds = 1_000;

/// The credit for a yield, which is a generous estimate of a thread's turn. 20,000 yields earn
/// one second, so a process that yields that often in a second seldom pauses.
const CREDIT_PER_YIELD: Microseconds = 50;

/// The credit for a byte from a peer. A write of 50 bytes in a batch thus earns as much as a
/// client's request, which is followed by a yield.
const CREDIT_PER_PEER_BYTE: Microseconds = 1;

/// The debt at which yields pause. This is several time slices, so that a program which runs only
/// briefly causes no pause.
const DEBT_MAX: Microseconds = 16_000;

/// How long a pause lasts. On a busy machine, one time slice is lost between two pauses, which is
/// about 1 % of this.
const PAUSE: Microseconds = 500_000;

static STARTED_AT: LazyLock<Instant> = LazyLock::new(Instant::now);

/// All threads of the process compete with the same programs, so they share one account.
static ACCOUNT: YieldAccount = YieldAccount::new();

/// Yields the processor, unless yields are paused. Returns whether it has yielded.
///
/// If it has not, the caller should stop polling, and go to sleep.
pub(crate) fn try_yield() -> bool {
    let started_at = now();
    if !ACCOUNT.try_begin_yield(started_at) {
        return false;
    }

    thread::yield_now();
    ACCOUNT.end_yield(started_at, now());
    true
}

/// Counts a request from a peer as work.
///
/// A follower may get hundreds of writes in one request, so it seldom yields. Without this credit,
/// it would mistake a leader on the same machine for a busy program, and stop yielding. It would
/// then reply sooner, so the leader's batches would shrink, and the throughput would fall.
pub(crate) fn record_peer_request(bytes: usize) {
    ACCOUNT.credit_peer_bytes(bytes);
}

fn now() -> Microseconds {
    STARTED_AT.elapsed().as_micros() as Microseconds
}

/// The rule for pausing. It reads no clock, so tests can make up the times.
///
/// The atomics guard no other data. A stale value only causes one yield more or less.
struct YieldAccount {
    /// The credit that has been earned since the last slow yield.
    credit: AtomicU64,
    paused_until: AtomicU64,
    /// Only a slow yield takes this lock.
    debt: Mutex<Debt>,
}

struct Debt {
    /// The lost time that has not been repaid. At most [`DEBT_MAX`].
    amount: Microseconds,
    /// The end of the last slow yield.
    counted_until: Microseconds,
}

impl YieldAccount {
    const fn new() -> Self {
        YieldAccount {
            credit: AtomicU64::new(0),
            paused_until: AtomicU64::new(0),
            debt: Mutex::new(Debt { amount: 0, counted_until: 0 }),
        }
    }

    /// Returns whether a thread may yield now. If so, credits that yield.
    fn try_begin_yield(&self, now: Microseconds) -> bool {
        if now < self.paused_until.load(Ordering::Relaxed) {
            return false;
        }

        self.credit.fetch_add(CREDIT_PER_YIELD, Ordering::Relaxed);
        true
    }

    fn credit_peer_bytes(&self, bytes: usize) {
        self.credit.fetch_add(bytes as u64 * CREDIT_PER_PEER_BYTE, Ordering::Relaxed);
    }

    /// After a slow yield, adds its time to the debt, and subtracts the credit earned so far.
    /// Starts a pause if the debt is then at its limit.
    fn end_yield(&self, started_at: Microseconds, ended_at: Microseconds) {
        // Tools that fake the time can set even the monotonic clock back.
        if ended_at.saturating_sub(started_at) <= QUICK_YIELD_MAX {
            return;
        }

        // If eight threads wait during the same time slice, the process loses that time only once.
        let mut debt = lock(&self.debt);
        let lost = ended_at.saturating_sub(started_at.max(debt.counted_until));
        debt.counted_until = debt.counted_until.max(ended_at);

        // Spare credit is dropped. Otherwise, an hour of quick yields could hide a busy program for
        // as long again.
        let credit = self.credit.swap(0, Ordering::Relaxed);
        debt.amount = (debt.amount + lost).saturating_sub(credit).min(DEBT_MAX);

        if debt.amount == DEBT_MAX {
            self.paused_until.store(debt.counted_until + PAUSE, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIME_SLICE: Microseconds = 4_000;

    /// An account with a made-up clock.
    struct Process {
        account: YieldAccount,
        now: Microseconds,
    }

    impl Process {
        fn new() -> Self {
            Process { account: YieldAccount::new(), now: 0 }
        }

        fn is_paused(&self) -> bool {
            self.now < self.account.paused_until.load(Ordering::Relaxed)
        }

        /// Lets `threads` threads yield at the same time. Panics if yields are paused.
        fn yield_together(&mut self, threads: usize, duration: Microseconds) {
            let started_at = self.now;
            for _ in 0..threads {
                assert!(self.account.try_begin_yield(started_at), "paused at {started_at} µs");
            }

            self.now += duration;
            for _ in 0..threads {
                self.account.end_yield(started_at, self.now);
            }
        }

        /// Returns how many time slices `threads` threads lose before yields pause.
        fn lose_slices_until_paused(&mut self, threads: usize) -> usize {
            for slices in 1..100 {
                self.yield_together(threads, TIME_SLICE);
                if self.is_paused() {
                    return slices;
                }
            }
            panic!("yields never pause");
        }
    }

    #[test]
    fn a_few_lost_time_slices_pause_yields_for_a_while() {
        let mut process = Process::new();

        assert_eq!(process.lose_slices_until_paused(1), 5);

        assert!(!process.account.try_begin_yield(process.now + PAUSE - 1));
        assert!(process.account.try_begin_yield(process.now + PAUSE));
    }

    #[test]
    fn threads_that_wait_together_lose_a_time_slice_only_once() {
        assert_eq!(Process::new().lose_slices_until_paused(8), 5);
    }

    /// A lone client of a slow disk makes few requests, and would lose a time slice in each.
    #[test]
    fn waiting_repays_no_debt() {
        let mut process = Process::new();

        for _ in 0..5 {
            process.now += 60_000_000;
            process.yield_together(1, TIME_SLICE);
        }

        assert!(process.is_paused());
    }

    #[test]
    fn on_a_busy_machine_each_further_pause_costs_one_time_slice() {
        let mut process = Process::new();
        process.lose_slices_until_paused(1);

        for _ in 0..10 {
            process.now += PAUSE;
            assert_eq!(process.lose_slices_until_paused(1), 1);
        }
    }

    #[test]
    fn quick_yields_repay_the_debt_but_save_up_no_credit() {
        let mut process = Process::new();
        process.lose_slices_until_paused(1);
        process.now += PAUSE;

        for _ in 0..100_000 {
            process.yield_together(1, QUICK_YIELD_MAX);
        }

        // The credit pays for the first slice. The other five are those that a new process loses.
        assert_eq!(process.lose_slices_until_paused(1), 1 + 5);
    }

    /// The process may have been stopped for an hour. Its debt must not outlast one pause.
    #[test]
    fn a_very_slow_yield_counts_only_up_to_the_limit() {
        let mut process = Process::new();
        process.yield_together(1, 3_600_000_000);
        process.now += PAUSE;

        process.yield_together(1_000, 1);
        process.yield_together(1, TIME_SLICE);

        assert!(!process.is_paused());
    }

    #[test]
    fn the_turns_of_many_own_threads_cause_no_pause() {
        const TURN: Microseconds = 30;

        for threads in [50, 500, 5_000] {
            let mut process = Process::new();
            for _ in 0..100 {
                process.yield_together(threads, threads as u64 * TURN);
            }
            assert!(!process.is_paused(), "{threads} threads");
        }
    }

    #[test]
    fn a_follower_pauses_only_if_its_batches_are_small() {
        const WRITE_BYTES: usize = 100;

        for (writes, should_pause) in [(8, true), (100, false)] {
            let mut process = Process::new();
            for _ in 0..100 {
                if !process.is_paused() {
                    process.account.credit_peer_bytes(writes * WRITE_BYTES);
                    process.yield_together(1, TIME_SLICE);
                }
            }
            assert_eq!(process.is_paused(), should_pause, "{writes} writes in a batch");
        }
    }

    #[test]
    fn a_clock_that_goes_back_causes_no_pause() {
        let account = YieldAccount::new();

        account.end_yield(100_000, 100_000 + TIME_SLICE);
        account.end_yield(200_000, 0);
        account.end_yield(0, TIME_SLICE);

        assert!(account.try_begin_yield(TIME_SLICE));
    }
}
