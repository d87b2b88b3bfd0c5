//! The [`Applier`] makes every change to the store of a running Raft node. It guarantees that only
//! committed entries are applied, in the order of the log (the apply rule), and never at the same
//! time as a step of a state transfer. Its `apply_lock` enforces that, and is taken before the
//! replica's lock. The callers are the thread `raft-apply`, clients that wait for the store, and
//! the leader's connection during a [state transfer](crate::raft::state_transfer).
//!
//! Clients may commit entries faster than they are applied. A thread that kept the lock until no
//! entry was left would then *starve* every reader. So threads take turns with the lock, one batch
//! of entries at a time. Each stops once the entries that were committed when it began are applied.
//!
//! A read still has to wait for all of those entries. So when they no longer fit into one batch,
//! writers wait for them too, which keeps the *backlog* short: see [`Applier::apply_backlog`].
//!
//! A transfer updates keys in no particular order, so a read during one could see a later write and
//! then miss an earlier one (the undisturbed-read rule of a transfer). The applier therefore counts
//! the steps of transfers. A follower's read is valid only if that [`TransferEpoch`] is the same
//! before and after it.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use log::info;

use super::driver::Driver;
use super::report::steps::show_applied;
use super::state_machine::records::{RaftRecord, changes};
use crate::base::error::Result;
use crate::base::locks::lock;
use crate::base::types::NodeId;
use crate::raft::{Entry, Replica, SnapshotMeta};
use crate::store::KeyValueStore;
use crate::store::record::decode_all;

/// How many bytes of entries are applied before the replica is told of the progress.
pub(super) const APPLY_BATCH_BYTES: usize = 1024 * 1024;

/// The number of `PEER MERGE` and `PEER INSTALL` requests at some moment. If two epochs are equal,
/// no transfer has changed the store in between.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TransferEpoch(u64);

/// The store, with the lock under which it changes.
pub(crate) struct Applier {
    driver: Arc<Driver>,
    store: Arc<KeyValueStore>,
    /// Held while entries or a state transfer change the store.
    apply_lock: Mutex<()>,
    /// Held by the thread that is next to get `apply_lock`.
    turnstile: Mutex<()>,
    /// Whether the latest batch has left committed entries over. It changes only under
    /// `apply_lock`. Writers read it without that lock, and an outdated value costs only time.
    has_backlog: AtomicBool,
    /// The current [`TransferEpoch`]. It changes only under `apply_lock`.
    transfer_epoch: AtomicU64,
}

/// Applying entries.
impl Applier {
    pub(super) fn new(driver: Arc<Driver>, store: Arc<KeyValueStore>) -> Self {
        Applier {
            driver,
            store,
            apply_lock: Mutex::default(),
            turnstile: Mutex::default(),
            has_backlog: AtomicBool::new(false),
            transfer_epoch: AtomicU64::new(0),
        }
    }

    /// The thread `raft-apply`: applies entries as they are committed.
    pub(super) fn run(&self) {
        loop {
            self.driver.wakeups().applier.sleep();
            if self.driver.threads().is_cancelled() {
                return;
            }
            self.apply_entries();
        }
    }

    /// Applies the entries that are committed by now to the store, in order (the apply rule).
    pub(super) fn apply_entries(&self) {
        let target_index = self.driver.inspect_replica(Replica::commit_index);
        loop {
            // Lock again for each batch, so that a waiting thread gets its turn.
            let _apply_guard = self.lock_in_turn();
            let entries = self.next_batch();
            let Some(last_entry) = entries.last() else {
                return;
            };
            if entries[0].index > target_index {
                // Another thread has already applied the entries up to the target.
                return;
            }

            // The replica is unlocked here, so that heartbeats and new writes can continue.
            self.apply_batch(&entries);
            show_applied(&entries);

            self.driver
                .with_store_replica(|store_replica| store_replica.mark_applied(last_entry.index));
            if last_entry.index >= target_index {
                return;
            }
        }
    }

    /// Takes `apply_lock`. A `Mutex` is not fair: a thread that unlocks it can lock it again before
    /// a waiting thread has woken up. To prevent that, one waiting thread holds the turnstile until
    /// it has the lock. The threads behind it follow in no fixed order.
    fn lock_in_turn(&self) -> MutexGuard<'_, ()> {
        let _next_in_line = lock(&self.turnstile);
        lock(&self.apply_lock)
    }

    /// Returns the next entries to apply, and notes whether more are committed than fit.
    fn next_batch(&self) -> Vec<Arc<Entry>> {
        self.driver.inspect_replica(|replica| {
            let entries = replica.next_committed_entries(APPLY_BATCH_BYTES);
            let has_more = entries.last().is_some_and(|last| last.index < replica.commit_index());
            self.has_backlog.store(has_more, Ordering::Relaxed);
            entries
        })
    }

    /// Makes the changes of `entries` in the store, with any flush last.
    ///
    /// Suppose that a transaction flushes the store and sets `k` again. A `GET k` that found
    /// nothing to apply a moment ago does not wait for this batch, so it could find `k` missing
    /// between those two changes. Flushing last leaves no such gap. The end result is the same,
    /// because a flush removes only the versions that are older than its own.
    fn apply_batch(&self, entries: &[Arc<Entry>]) {
        let records = entries.iter().flat_map(|entry| changes(entry));
        let records = self.store.prefetching(records, |record| record.key().unwrap_or_default());

        // A later flush removes everything that an earlier one would.
        let mut last_flush = None;
        for record in records {
            match record {
                RaftRecord::Key(_) => record.apply_to(&self.store),
                RaftRecord::FlushAll(_) => last_flush = Some(record),
            }
        }

        if let Some(flush) = last_flush {
            flush.apply_to(&self.store);
        }
    }

    /// Like [`Applier::apply_entries`], but takes no lock if there is nothing to apply.
    ///
    /// Every read starts with this. A write may be acknowledged as soon as it is committed, so a
    /// read that did not apply it first could miss an acknowledged write.
    #[inline]
    pub(super) fn apply_entries_if_needed(&self) {
        if self.driver.has_entries_to_apply() {
            self.apply_entries();
        }
    }

    /// Like [`Applier::apply_entries`], but only if the applier has fallen behind.
    ///
    /// A connection's thread calls this before it acknowledges a write. It reads no more requests
    /// meanwhile, so clients slow down to the applier's pace. Waiting even without a backlog would
    /// make every write slower, although reads are fast then anyway.
    #[inline]
    pub(super) fn apply_backlog(&self) {
        if self.has_backlog.load(Ordering::Relaxed) {
            self.apply_entries();
        }
    }

    /// Keeps the store from changing until the guard is dropped, so that the caller can read
    /// several keys atomically.
    pub(super) fn pause(&self) -> MutexGuard<'_, ()> {
        self.lock_in_turn()
    }

    /// Returns whether some thread is changing the store, or keeps it from changing.
    #[cfg(test)]
    pub(super) fn is_locked(&self) -> bool {
        self.apply_lock.try_lock().is_err()
    }

    /// Returns whether some thread is about to get `apply_lock`.
    #[cfg(test)]
    pub(super) fn has_next_in_line(&self) -> bool {
        self.turnstile.try_lock().is_err()
    }

    /// Returns the store, for reading.
    #[inline]
    pub(super) fn store(&self) -> &Arc<KeyValueStore> {
        &self.store
    }
}

/// The follower's side of a state transfer.
impl Applier {
    /// Handles the first request of a transfer. Fails if this node cannot receive one now.
    pub(super) fn begin_transfer(&self, leader: NodeId) -> Result<()> {
        // Apply all committed entries now. Otherwise they would change the store while the leader
        // compares it with its own.
        self.apply_entries();

        let _apply_guard = self.lock_in_turn();
        self.driver.change_replica(|replica| replica.begin_receiving(leader))
    }

    /// Handles `PEER MERGE`: applies records from the leader's store, and returns their number.
    pub(super) fn handle_merge(&self, leader: NodeId, encoded: &[u8]) -> Result<u64> {
        // Keep entries from being applied between the check and the last record.
        let _apply_guard = self.lock_in_turn();
        self.driver.inspect_replica(|replica| replica.check_receiving(leader))?;

        // Invalidate the reads in progress before they can see any of these records.
        self.transfer_epoch.fetch_add(1, Ordering::SeqCst);

        let records = self.store.prefetching(decode_all(encoded), |record| match record {
            Ok(record) => record.key,
            Err(_) => &[],
        });
        let mut count = 0;
        for record in records {
            self.store.apply_record(&record?);
            count += 1;
        }
        Ok(count)
    }

    /// Handles `PEER INSTALL`, with which the leader declares that this node's store now includes
    /// all entries up to `snapshot.base`.
    pub(super) fn handle_install(&self, leader: NodeId, snapshot: SnapshotMeta) -> Result<()> {
        let _apply_guard = self.lock_in_turn();

        // Invalidate the reads in progress even if this transfer merged nothing. An earlier one may
        // have left the store ahead of `base`.
        self.transfer_epoch.fetch_add(1, Ordering::SeqCst);

        // This node skips the entries up to `base`, which may have written a watched key.
        self.store.invalidate_trackers();

        // The thread `compaction` writes the snapshot: see `SnapshotHooks::needs_snapshot`.
        let index = snapshot.base.index;
        let needs_snapshot =
            self.driver.change_replica(|replica| replica.handle_install(leader, snapshot))?;
        if needs_snapshot {
            info!("received the leader's state up to entry {index}; writing a snapshot");
        }
        Ok(())
    }

    /// Returns the current epoch. A reader compares it with the one from before its read.
    #[inline]
    pub(super) fn transfer_epoch(&self) -> TransferEpoch {
        TransferEpoch(self.transfer_epoch.load(Ordering::SeqCst))
    }
}
