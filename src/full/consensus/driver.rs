//! The [`Driver`] owns the replica, and lets many threads share it. The replica's lock is a private
//! field, so every other part of Raft mode reaches the replica through the driver. The driver
//! guarantees that each change reaches the write-ahead log (WAL) in order, and wakes every thread
//! that waits for that change.
//!
//! A link's thread receives the acknowledgment that commits entry 7. The replica only advances a
//! number. The clients that wrote entry 7 still have to be woken, the entry has to be applied, and
//! a follower may be waiting to hear of the commit. So that no caller has to remember all this,
//! every change goes through [`Driver::with_store_replica`]. After each change, that function:
//!
//! 1. appends the replica's new records to the buffer of the WAL,
//! 2. wakes the threads in [`Driver::wait_until`] whose wait is over,
//! 3. wakes the links and the background threads that now have work.
//!
//! # The disk
//!
//! A follower acknowledges entry 7, loses power, and restarts without it. The leader has counted a
//! copy that does not exist, and a committed write can be lost. So the replica counts an entry only
//! once it is durable (the acknowledgment rule), which means as durable as the `--fsync` policy
//! promises. [`Driver::persist_log`] waits for that, and reports it. The term and the vote are
//! always fsynced, by [`Driver::persist_hard_state`]. Both wait with the replica unlocked.
//!
//! A thread calls `persist_hard_state` before it sends a message that has a term. A follower also
//! calls `persist_log` before it acknowledges entries. The leader does not wait for its log before
//! it sends entries: its own fsync runs in the thread `raft-log`, in parallel with the followers'.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Instant;

use log::warn;

use super::clients::forward_queue::ForwardQueue;
use super::links::Links;
use super::report::leadership::LeadershipLog;
use super::report::recorder::Recorder;
use super::report::steps::show_appended;
use super::state_machine::StoreReplica;
use super::waiters::{WaitCondition, Waiters};
use super::wakeups::{ReplicaSummary, Wakeups};
use super::wal_format;
use crate::base::error::Result;
use crate::base::locks::lock;
use crate::base::thread_group::ThreadGroup;
use crate::base::types::{ClusterId, LogPosition, NodeId, Term};
use crate::durability::write_ahead_log::WriteAheadLog;
use crate::raft::{Membership, Replica, WaitOutcome, WalRecord};

/// The value of `Driver::ready_leader_term` while this node cannot serve as the leader. No leader
/// has term 0.
const NOT_READY_LEADER: Term = 0;

/// A replica, with its WAL and the threads that wait for it.
pub(crate) struct Driver {
    id: NodeId,
    /// Raft, with the writes on their way into its log. Comments call this mutex the replica's
    /// lock. No thread waits for the disk or the network while it holds this lock.
    store_replica: Mutex<StoreReplica>,
    /// The threads that are waiting for the replica to reach some state.
    waiters: Mutex<Waiters>,

    /// The log on disk. The Raft log in memory is part of the replica.
    wal: Arc<WriteAheadLog>,
    /// The WAL position after the newest hard state. The WAL must be fsynced up to here before a
    /// message reveals the term or the vote (the hard-state rule).
    hard_state_position: AtomicU64,

    /// The term in which this node is a leader that can serve clients, or [`NOT_READY_LEADER`].
    /// Like `has_entries_to_apply`, it mirrors the replica so that reads need not take its lock.
    ready_leader_term: AtomicU64,
    has_entries_to_apply: AtomicBool,
    /// Mirrors [`Replica::is_removed`], which every forwarded write checks.
    is_removed: AtomicBool,
    /// Whether a graceful stop has begun.
    is_stopping: AtomicBool,
    /// Why this node has stopped serving clients for good: it was removed, its log has diverged, or
    /// it seems to have lost its data and created a second cluster by mistake.
    stopped_reason: OnceLock<String>,

    leadership_log: LeadershipLog,
    wakeups: Wakeups,
    /// The requests that wait for a link to the leader. The driver only ever rejects them.
    forward_queue: Arc<ForwardQueue>,
    /// The recent elections, for the demo. `None` unless fault injection is enabled.
    recorder: Option<Recorder>,
    /// The threads `raft`, `raft-log`, `raft-apply`, `raft-seeds` and `link-N`.
    threads: ThreadGroup,
    /// Time 0 of the replica's clock.
    started_at: Instant,
    /// The time, if a test has taken over the clock.
    #[cfg(test)]
    pub(super) manual_time_ms: Mutex<Option<u64>>,
}

/// Starting and stopping.
impl Driver {
    /// Takes charge of a replica that has just been recovered from `wal`, at time 0.
    pub(super) fn new(
        replica: Replica,
        wal: Arc<WriteAheadLog>,
        links: Arc<Links>,
        forward_queue: Arc<ForwardQueue>,
        recorder: Option<Recorder>,
    ) -> Self {
        let id = replica.id();
        let driver = Driver {
            id,
            store_replica: Mutex::new(StoreReplica::new(replica)),
            waiters: Mutex::default(),
            wal,
            hard_state_position: AtomicU64::new(0),
            ready_leader_term: AtomicU64::new(NOT_READY_LEADER),
            has_entries_to_apply: AtomicBool::new(false),
            is_removed: AtomicBool::new(false),
            is_stopping: AtomicBool::new(false),
            stopped_reason: OnceLock::new(),
            leadership_log: LeadershipLog::default(),
            wakeups: Wakeups::new(id, links),
            forward_queue,
            recorder,
            threads: ThreadGroup::default(),
            started_at: Instant::now(),
            #[cfg(test)]
            manual_time_ms: Mutex::default(),
        };

        // The replica takes all recovered entries to be durable. If the disk is already failing,
        // they may not be, and the replica must not acknowledge them (the failed-disk rule).
        let failure = driver.wal.read_only_reason();
        driver.change_replica(|replica| replica.set_disk_failure(failure));
        driver
    }

    /// Stops serving clients until the process is restarted. `reason` tells the operator what to
    /// do. If this is called again, the first reason is kept.
    pub(super) fn stop_serving(&self, reason: String) {
        if self.stopped_reason.set(reason.clone()).is_ok() {
            warn!("{reason}");
        }
        self.ready_leader_term.store(NOT_READY_LEADER, Ordering::SeqCst);
    }

    /// Records that a graceful stop has begun. From now on, this node accepts no proposal.
    pub(super) fn mark_stopping(&self) {
        // Set the atomic first, so that a client whose proposal is refused finds the reason.
        self.is_stopping.store(true, Ordering::SeqCst);
        self.with_store_replica(StoreReplica::mark_stopping);
    }

    /// Ends the links and threads, and fails every request that is waiting for other nodes. To the
    /// rest of the cluster, this looks like a crash.
    pub(super) fn stop(&self, deadline: Instant) -> Result<()> {
        // Cancel first. Every thread that is woken below then sees that it has to give up.
        self.threads.cancel();

        self.wakeups.ticker.wake();
        self.wakeups.log_writer.wake();
        self.wakeups.applier.wake();
        self.forward_queue.reject_all();
        lock(&self.waiters).abandon_all();

        self.threads.join(deadline)
    }
}

/// Changing the replica, and waiting for a change.
impl Driver {
    /// Locks the replica, sets its clock, and calls `act`. Then appends the replica's new records
    /// to the WAL, and wakes the threads that have to react to its changes.
    pub(super) fn with_store_replica<R>(&self, act: impl FnOnce(&mut StoreReplica) -> R) -> R {
        let mut store_replica = lock(&self.store_replica);
        store_replica.raft.set_time(self.now_ms());
        let before = ReplicaSummary::of(&store_replica);

        let result = act(&mut store_replica);
        let after = ReplicaSummary::of(&store_replica);

        // Log a new role before the new entries, or a candidate would seem to append a no-op.
        if after.has_new_leadership(&before) || self.leadership_log.is_postponed() {
            self.leadership_log.write(&store_replica.raft);
        }

        // Append under the lock, so that records reach the WAL in the order of their creation.
        self.append_wal_records(&mut store_replica.raft);

        let replica = &store_replica.raft;
        self.update_mirrors(replica);
        let completed_waits = lock(&self.waiters).take_completed(replica);
        if let Some(recorder) = &self.recorder {
            recorder.observe(replica);
        }

        // Unlock first, or the threads that are woken would at once block on this lock.
        drop(store_replica);
        for wait in completed_waits {
            wait.wake();
        }
        self.wakeups.wake_workers(&before, &after);

        // Leave the applying to another thread. A large `MSET` or a `FLUSHALL` takes long, and the
        // caller may have a heartbeat or a reply to send.
        if self.has_entries_to_apply() {
            self.wakeups.applier.wake();
        }
        result
    }

    /// Blocks until the outcome of `condition` is known. Returns [`WaitOutcome::Pending`] if it is
    /// still unknown at `deadline`.
    pub(super) fn wait_until(&self, condition: WaitCondition, deadline: Instant) -> WaitOutcome {
        let store_replica = lock(&self.store_replica);
        let outcome = condition.evaluate(&store_replica.raft);
        if outcome != WaitOutcome::Pending {
            return outcome;
        }

        let latch = lock(&self.waiters).register(condition, &store_replica.raft);
        drop(store_replica);

        // Check after registering, so that a stop either is seen here or opens the latch.
        if self.threads.is_cancelled() {
            return WaitOutcome::Pending;
        }
        latch.wait(deadline).unwrap_or(WaitOutcome::Pending)
    }

    /// Returns whether a request must stop waiting and retrying, because its deadline has passed or
    /// the node's threads have been cancelled. [`Driver::is_stopping`] is an earlier stage of a
    /// stop, in which requests still wait for their outcome.
    pub(super) fn must_give_up(&self, deadline: Instant) -> bool {
        self.threads.is_cancelled() || Instant::now() >= deadline
    }

    /// Like [`Driver::with_store_replica`], for a change that needs only the replica.
    pub(super) fn change_replica<R>(&self, act: impl FnOnce(&mut Replica) -> R) -> R {
        self.with_store_replica(|store_replica| act(&mut store_replica.raft))
    }

    /// Locks the replica, sets its clock, and calls `inspect`.
    pub(super) fn inspect_replica<R>(&self, inspect: impl FnOnce(&Replica) -> R) -> R {
        let mut store_replica = lock(&self.store_replica);
        store_replica.raft.set_time(self.now_ms());
        inspect(&store_replica.raft)
    }

    /// Moves the replica's new records to the WAL's buffer. Does not wait for the disk.
    fn append_wal_records(&self, replica: &mut Replica) {
        let mut encoded = Vec::new();
        for record in replica.take_wal_records() {
            encoded.clear();
            wal_format::encode(&record, &mut encoded);
            let position = self.append_under_lock(&encoded);
            replica.mark_written(&record, position);

            match record {
                WalRecord::HardState { .. } => {
                    self.hard_state_position.store(position, Ordering::Release);
                }
                WalRecord::Entry(entry) => {
                    show_appended(&entry);
                    if let Some(recorder) = &self.recorder {
                        recorder.note_appended_entry(&entry);
                    }
                }
            }
        }
    }

    /// Appends a record whose place in the WAL must match the order of the replica's changes. The
    /// caller holds the replica's lock, or another thread's records could slip in between.
    pub(super) fn append_under_lock(&self, record: &[u8]) -> LogPosition {
        // Without the lock, the order would be wrong too rarely for any test to see it.
        debug_assert!(self.store_replica.try_lock().is_err(), "the replica is not locked");
        self.wal.append(record)
    }

    /// Updates the atomics that mirror the replica. The caller holds the replica's lock.
    fn update_mirrors(&self, replica: &Replica) {
        let is_ready_leader = replica.is_ready_leader() && !self.has_stopped_serving();
        let term = if is_ready_leader { replica.term() } else { NOT_READY_LEADER };
        let previous_term = self.ready_leader_term.swap(term, Ordering::SeqCst);
        self.has_entries_to_apply.store(replica.has_entries_to_apply(), Ordering::SeqCst);
        self.is_removed.store(replica.is_removed(), Ordering::Release);

        // Requests that were queued for the old leader will never be sent now that this node leads.
        // Reject them, so that their threads retry them here.
        if is_ready_leader && term != previous_term {
            self.forward_queue.reject_all();
        }
    }
}

/// Waiting for the disk.
impl Driver {
    /// The thread `raft-log`: writes a leader's own entries to disk, and any node's commit markers.
    pub(super) fn run_log_writer(&self) {
        loop {
            self.wakeups.log_writer.sleep();
            if self.threads.is_cancelled() {
                return;
            }
            self.seal_and_persist();
        }
    }

    /// Seals the leader's open entry, and makes the WAL durable.
    ///
    /// Writes that arrive during one fsync collect in the next open entry, and share the next fsync
    /// (*group commit*).
    pub(super) fn seal_and_persist(&self) {
        self.with_store_replica(StoreReplica::seal_open_entry);

        // `persist_log` has already reported any failure to the replica, which steps down.
        let _ = self.persist_log();
    }

    /// Blocks until everything appended to the WAL so far is durable.
    pub(super) fn persist_log(&self) -> Result<()> {
        let result = self.wal.persist(self.wal.end());
        self.handle_persist_result(result)
    }

    /// Blocks until the term and the vote are fsynced, whatever the fsync policy (the hard-state
    /// rule). Returns at once if they already are.
    pub(super) fn persist_hard_state(&self) -> Result<()> {
        let position: LogPosition = self.hard_state_position.load(Ordering::Acquire);
        if self.wal.is_synced(position) {
            return Ok(());
        }

        let result = self.wal.fsync();
        self.handle_persist_result(result)
    }

    /// Reports the result of a write or fsync to the replica, and returns it.
    fn handle_persist_result(&self, result: Result<()>) -> Result<()> {
        let durable_position = self.wal.persisted_position();
        self.change_replica(|replica| match &result {
            Ok(()) => replica.mark_durable(durable_position),
            Err(error) => replica.set_disk_failure(Some(error.to_string())),
        });
        result
    }
}

/// Queries that do not lock the replica.
impl Driver {
    /// Whether this node is the leader and can serve clients. A new leader cannot until it has
    /// applied the no-op entry that starts its term.
    #[inline]
    pub(super) fn is_ready_leader(&self) -> bool {
        self.ready_leader_term().is_some()
    }

    /// Returns the current term if [`Driver::is_ready_leader`] is true.
    #[inline]
    pub(super) fn ready_leader_term(&self) -> Option<Term> {
        match self.ready_leader_term.load(Ordering::SeqCst) {
            NOT_READY_LEADER => None,
            term => Some(term),
        }
    }

    #[inline]
    pub(super) fn has_entries_to_apply(&self) -> bool {
        self.has_entries_to_apply.load(Ordering::SeqCst)
    }

    #[inline]
    pub(super) fn has_stopped_serving(&self) -> bool {
        self.stopped_reason.get().is_some()
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::SeqCst)
    }

    /// Whether the newest membership in the log has removed this node.
    #[inline]
    pub(super) fn is_removed(&self) -> bool {
        self.is_removed.load(Ordering::Acquire)
    }

    /// Returns the reason that was given to [`Driver::stop_serving`], if any.
    pub(super) fn stopped_reason(&self) -> Option<&String> {
        self.stopped_reason.get()
    }

    /// Returns the number of threads that are in [`Driver::wait_until`].
    pub(super) fn count_waiters(&self) -> usize {
        lock(&self.waiters).count()
    }

    /// Returns what those threads are waiting for.
    #[cfg(test)]
    pub(super) fn awaited_conditions(&self) -> Vec<WaitCondition> {
        lock(&self.waiters).conditions()
    }

    /// Returns the milliseconds since the node started, on a monotonic clock.
    #[inline]
    pub(super) fn now_ms(&self) -> u64 {
        #[cfg(test)]
        if let Some(now_ms) = *lock(&self.manual_time_ms) {
            return now_ms;
        }
        self.started_at.elapsed().as_millis() as u64
    }

    pub(super) fn started_at(&self) -> Instant {
        self.started_at
    }

    #[inline]
    pub(super) fn id(&self) -> NodeId {
        self.id
    }

    #[inline]
    pub(super) fn wal(&self) -> &Arc<WriteAheadLog> {
        &self.wal
    }

    #[inline]
    pub(super) fn wakeups(&self) -> &Wakeups {
        &self.wakeups
    }

    #[inline]
    pub(super) fn recorder(&self) -> Option<&Recorder> {
        self.recorder.as_ref()
    }

    #[inline]
    pub(super) fn threads(&self) -> &ThreadGroup {
        &self.threads
    }
}

/// Frequent queries of the replica. Unlike [`Driver::inspect_replica`], they do not read the clock.
impl Driver {
    /// Returns the id of this node's cluster, or `None` if it has not joined one yet.
    pub(super) fn cluster_id(&self) -> Option<ClusterId> {
        self.members().joined_cluster_id()
    }

    /// Returns the newest membership in the log, whether or not it is committed.
    pub(super) fn members(&self) -> Arc<Membership> {
        Arc::clone(lock(&self.store_replica).raft.members())
    }

    /// Whether the committed membership includes this node. Until it does, a new leader could
    /// replace the entry that added this node.
    pub(super) fn is_committed_member(&self) -> bool {
        lock(&self.store_replica).raft.committed_members().nodes.contains_key(&self.id)
    }

    /// Returns the leader of the current term, if one is known. It may be this node.
    pub(super) fn known_leader(&self) -> Option<NodeId> {
        lock(&self.store_replica).raft.leader()
    }

    /// See [`Replica::leaderless_since_ms`].
    pub(super) fn leaderless_since_ms(&self) -> u64 {
        lock(&self.store_replica).raft.leaderless_since_ms()
    }
}
