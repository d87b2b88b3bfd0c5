//! [`Waiters`] lists the threads that wait for the replica to reach some state. The list belongs to
//! the [`Driver`](super::driver::Driver), which keeps it behind a mutex, and both puts those
//! threads to sleep and wakes them.
//!
//! Fifty clients have written to entry 7, and are waiting for it to be committed. With a condition
//! variable, every change of the replica would wake all fifty, and each would queue for the
//! replica's lock just to check the commit index (a *thundering herd*). Instead, the thread that
//! changes the replica evaluates the conditions, and hands each waiter its outcome. Threads that
//! wait for the same condition share one [`Latch`], so one system call wakes them all.
//!
//! The driver follows two rules to make this work:
//!
//! - A thread checks its condition and registers without releasing the replica's lock in between.
//!   Conditions are evaluated under the same lock, so no wakeup can be lost.
//! - Waiters are woken after the replica's lock is released, so that they do not block on it.
//!
//! A thread that times out does not unregister. The next change of the replica discards any latch
//! that no thread is waiting for.

use std::collections::BTreeMap;
use std::mem;

use crate::base::locks::Latch;
use crate::base::types::Index;
use crate::raft::{EntryId, ReadRound, Replica, WaitOutcome};

/// What a thread waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum WaitCondition {
    /// This node is a ready leader, or can forward its requests to the leader.
    HasLeader,
    /// This entry is committed, or never can be.
    Committed(EntryId),
    /// All entries up to this index are applied.
    Applied(Index),
    /// A majority has confirmed this read round, or never will.
    ReadConfirmed(ReadRound),
}

impl WaitCondition {
    /// Returns whether the wait is over, and how it has ended.
    #[inline]
    pub(super) fn evaluate(self, replica: &Replica) -> WaitOutcome {
        match self {
            WaitCondition::HasLeader => {
                pending_until(replica.is_ready_leader() || replica.can_forward_to_leader())
            }
            WaitCondition::Committed(entry) => replica.entry_outcome(entry),
            WaitCondition::Applied(index) => pending_until(replica.applied_index() >= index),
            WaitCondition::ReadConfirmed(round) => replica.read_round_outcome(round),
        }
    }
}

/// Returns the outcome of a wait that cannot fail.
#[inline]
fn pending_until(is_over: bool) -> WaitOutcome {
    if is_over { WaitOutcome::Succeeded } else { WaitOutcome::Pending }
}

/// The waiting threads, grouped by their condition.
#[derive(Debug, Default)]
pub(super) struct Waiters {
    latches: BTreeMap<WaitCondition, Latch<WaitOutcome>>,
}

/// A wait whose outcome is known, but whose threads have not been woken yet.
pub(super) struct CompletedWait {
    latch: Latch<WaitOutcome>,
    outcome: WaitOutcome,
}

impl CompletedWait {
    /// Wakes the waiting threads. Call this after releasing the replica's lock.
    #[inline]
    pub(super) fn wake(self) {
        self.latch.open_with(self.outcome);
    }
}

impl Waiters {
    /// Returns the latch that will open with the outcome of `condition`. The `replica` shows that
    /// the caller holds its lock, so the outcome cannot arrive before the latch exists.
    pub(super) fn register(
        &mut self,
        condition: WaitCondition,
        replica: &Replica,
    ) -> Latch<WaitOutcome> {
        debug_assert_eq!(condition.evaluate(replica), WaitOutcome::Pending);
        self.latches.entry(condition).or_default().clone()
    }

    /// Removes and returns the waits that are over.
    pub(super) fn take_completed(&mut self, replica: &Replica) -> Vec<CompletedWait> {
        let mut completed = Vec::new();
        self.latches.retain(|condition, latch| {
            let outcome = condition.evaluate(replica);
            if outcome != WaitOutcome::Pending {
                completed.push(CompletedWait { latch: latch.clone(), outcome });
                return false;
            }

            // Discard a latch whose threads have all timed out. Such latches would otherwise pile
            // up for as long as there is no majority.
            latch.other_handles() > 0
        });
        completed
    }

    /// Wakes all waiting threads without an outcome, as if their deadlines had passed.
    pub(super) fn abandon_all(&mut self) {
        for latch in mem::take(&mut self.latches).into_values() {
            latch.open_with(WaitOutcome::Pending);
        }
    }

    /// Returns the number of waiting threads.
    pub(super) fn count(&self) -> usize {
        self.latches.values().map(Latch::other_handles).sum()
    }

    /// Returns the conditions that threads have registered for.
    #[cfg(test)]
    pub(super) fn conditions(&self) -> Vec<WaitCondition> {
        self.latches.keys().copied().collect()
    }
}
