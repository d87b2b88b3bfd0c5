//! The graceful stop, which `SHUTDOWN`, `SIGTERM`, `SIGHUP` and Ctrl-C start.
//!
//! An operator is about to retire node A. In eventual mode, A may have acknowledged writes that it
//! has not sent to node B yet. After `kill -9`, they would exist only on A's disk, or nowhere if A
//! keeps its data in memory. A graceful stop *drains* them to the peers first:
//!
//! 1. [`GracefulStop::request`] sets a flag. From now on, the node admits no write from a client.
//! 2. The server stops accepting connections ([`crate::server::NodeServer::drain`]).
//! 3. [`Node::close`] waits for the peers, and fsyncs the log. In eventual mode, it waits until
//!    each reachable peer has acknowledged every write. It waits for a peer that is down only while
//!    no other peer has the writes. A Raft node waits until it has answered its clients, and a
//!    leader also until it has been replaced: `consensus::departure` lists the calls.
//!
//! Until step 1, a thread waits in [`Node::wait_for_shutdown`]. It also samples the metrics once a
//! second, which saves a thread for that purpose.
//!
//! # Ending the threads
//!
//! After step 3, the `kvstore` program exits, and the operating system cleans up. A program that
//! embeds a node keeps running, so [`crate::server::NodeServer::stop`] cleans up by itself. It ends
//! the node's three [groups of threads](crate::base::thread_group), in this order:
//!
//! 4. The node's own group is cancelled, which closes every connection.
//! 5. The replication mode ends its threads, and fails the requests that wait for other nodes.
//! 6. The node's own threads are joined. None of them is still waiting, thanks to step 5.
//! 7. The data directory fsyncs the log, ends its threads, and is unlocked. This comes last,
//!    because no thread may write to the directory once another node can open it.
//!
//! # Why the drain misses no acknowledged write
//!
//! A write can be admitted just before step 1, and be queued for the peers only after step 3. So
//! [`Node::commit`] reads the flag a second time, after the write is queued. If the flag is still
//! clear, the drain has not begun, and will include the write. If it is set, the client is told
//! that the outcome is unknown.
//!
//! In Raft mode, the drain has to outlast the reply itself. So a connection counts its batch before
//! the batch reads the flag. Either the drain sees that count, or the batch's writes are refused.
//!
//! # Limitations
//!
//! The drain has a timeout. When it expires, the node logs a warning and stops anyway. In eventual
//! mode, the warning says how many writes no peer has. In Raft mode, it says what the node was
//! still waiting for, such as a new leader.
//!
//! A snapshot that is being written is not interrupted, so step 7 waits for it. If the log is
//! read-only, or another program has removed it, only a new snapshot can save the data. The last
//! fsync then waits for one, far beyond its usual timeout.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use super::Node;
use crate::base::error::{Code, Error, Outcome, Refusal, Result, STOPPING};
use crate::base::locks::{Latch, lock, poll};

/// How long a graceful stop waits for long polls to send their replies.
const LONG_POLL_RELEASE_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a graceful stop waits for the peers, and then again for the disk.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// How long steps 4 to 6 wait for threads to end, and then again step 7. Most end within
/// milliseconds, but a snapshot of a large store takes many seconds.
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);

/// The time between two samples of the counters for the web page's charts. It is short enough to
/// show a stall, and costs an idle node almost nothing.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// The number of samples that are kept, which covers five minutes.
const SAMPLES_MAX: usize = 300;

/// The flag that says whether a graceful stop has been requested. Clones share the flag.
#[derive(Clone, Debug, Default)]
pub struct GracefulStop {
    requested: Latch,
    /// The number of [`UnansweredBatch`] guards.
    unanswered_batches: Arc<AtomicUsize>,
}

/// A guard that a connection holds until it has sent the replies of a batch.
pub(crate) struct UnansweredBatch<'s> {
    count: &'s AtomicUsize,
}

impl Drop for UnansweredBatch<'_> {
    fn drop(&mut self) {
        self.count.fetch_sub(1, Ordering::SeqCst);
    }
}

impl GracefulStop {
    /// Requests a graceful stop. From now on, the node refuses writes from clients.
    pub fn request(&self) {
        self.requested.open();
    }

    /// Returns whether a stop has been requested.
    pub fn is_requested(&self) -> bool {
        self.requested.is_open()
    }

    /// Waits up to `timeout` for a stop to be requested, and returns whether it has been.
    pub fn wait(&self, timeout: Duration) -> bool {
        self.requested.wait_timeout(timeout)
    }

    /// Fails if a stop has been requested. `outcome` is what has become of the write.
    pub fn check(&self, code: Code, outcome: Outcome) -> Result<()> {
        if self.is_requested() {
            return Err(Error::Refused(Refusal::with_outcome(code, STOPPING, outcome)));
        }
        Ok(())
    }

    /// Counts a batch that is about to be executed. After a stop request, a batch can write nothing
    /// and is not counted, so that busy clients cannot hold up the stop.
    fn count_batch(&self) -> Option<UnansweredBatch<'_>> {
        self.unanswered_batches.fetch_add(1, Ordering::SeqCst);
        let batch = UnansweredBatch { count: &self.unanswered_batches };

        if self.is_requested() {
            drop(batch);
            return None;
        }
        Some(batch)
    }

    /// Returns whether a batch that began before the stop request has yet to send its replies.
    pub(crate) fn has_unanswered_batches(&self) -> bool {
        self.unanswered_batches.load(Ordering::SeqCst) > 0
    }
}

impl Node {
    /// Makes the graceful stop of a Raft node wait until the returned guard is dropped. Eventual
    /// mode does not wait for replies, so it need not pay for the count.
    #[inline]
    pub(crate) fn begin_batch(&self) -> Option<UnansweredBatch<'_>> {
        if self.configuration.raft.is_on { self.stop.count_batch() } else { None }
    }

    /// Blocks until a graceful stop is requested. The calling thread has nothing else to do, so
    /// meanwhile it samples the counters for the web page's charts.
    pub fn wait_for_shutdown(&self) {
        while !self.stop.wait(SAMPLE_INTERVAL) {
            self.metrics.take_sample(self.started.elapsed(), SAMPLES_MAX);
        }
    }

    /// Finishes a graceful stop: ends long polls, drains the links, and fsyncs the log. Each step
    /// has a timeout, and only a failure to put the data on disk is an error.
    ///
    /// The timeout of the fsync needs another thread. If none can be started, the fsync still
    /// happens, but has no timeout.
    pub fn close(self: &Arc<Self>) -> Result<()> {
        self.finish_pending_requests();

        match &self.durability {
            Some(durability) => durability.fsync_with_timeout(SHUTDOWN_TIMEOUT),
            None => Ok(()),
        }
    }

    /// Like [`Node::close`], but also ends all threads and unlocks the data directory. Calling it
    /// again continues after an error, and does nothing after a success.
    pub(crate) fn close_and_join(self: &Arc<Self>) -> Result<()> {
        let _stop_guard = lock(&self.stop_lock);
        self.finish_pending_requests();

        let deadline = Instant::now() + JOIN_TIMEOUT;
        self.threads.cancel();

        // If the node has failed to start, connections may still be waiting for it to serve.
        self.serving.open();

        let joined = self.replicator.stop(deadline).and_then(|()| self.threads.join(deadline));
        let Some(durability) = &self.durability else {
            return joined;
        };

        // Fsync even if a thread is stuck, but then keep the directory locked.
        let synced = durability.fsync_with_timeout(SHUTDOWN_TIMEOUT);
        joined?;

        // A last snapshot may have taken until after `deadline`.
        durability.close(Instant::now() + JOIN_TIMEOUT)?;
        synced
    }

    /// Ends the long polls, and lets the replication mode finish this node's writes.
    fn finish_pending_requests(&self) {
        // A node that has been stopped before has neither connections nor links.
        if self.threads.is_cancelled() {
            return;
        }

        self.release_long_polls();
        self.replicator.hand_over(&self.stop, SHUTDOWN_TIMEOUT);
    }

    /// Wakes every long poll, and gives them a moment to reply before their connections close.
    fn release_long_polls(&self) {
        let latches = self.store.wake_subscribers();

        // A connection keeps its handle of the latch until it has replied.
        poll(
            LONG_POLL_RELEASE_TIMEOUT,
            || latches.iter().all(|latch| latch.other_handles() == 0),
            |&have_all_replied| have_all_replied,
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stop_waits_only_for_batches_that_began_before_it() {
        let stop = GracefulStop::default();
        let earlier = stop.count_batch();
        stop.request();
        let _later = stop.count_batch();
        assert!(stop.has_unanswered_batches());

        drop(earlier);
        assert!(!stop.has_unanswered_batches());
    }
}
