//! Detects a disk that has stopped responding.
//!
//! A backup tool freezes the file system and fails to thaw it. The log's next `write` neither
//! succeeds nor fails: it blocks, and so does every client that waits for it. The blocked thread
//! cannot report that, so another thread has to notice that the operation does not end.
//!
//! The log writes once for each batch of requests, which is too often to read the clock and take a
//! lock. So a thread that uses the disk only counts the operations that it starts and finishes. The
//! `disk-watch` thread samples those counters. If an operation is in flight and none has finished
//! for [`STALL_THRESHOLD`], the disk is *stalled*, and the node is not ready.
//!
//! The whole process can stand still too, after `SIGSTOP` or in a suspended virtual machine. When
//! it resumes, an operation may have been in flight for minutes on a healthy disk. So a wait is
//! added up from sample to sample, and a long gap between two samples counts for little.
//!
//! # What is left out
//!
//! An idle node does not probe its disk, so it notices a stall only after its next write. Writing a
//! snapshot is not watched, because it may take long on a healthy disk and no client waits for it.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use log::{info, warn};

use crate::base::locks::lock;
use crate::base::thread_group::ThreadGroup;

/// An operation that takes longer than this counts as stalled. A healthy disk takes milliseconds,
/// and a busy one rarely more than a second.
const STALL_THRESHOLD: Duration = Duration::from_secs(5);

/// How often the counters are sampled. A stall is reported up to this much later than the
/// threshold.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);

/// The most that the gap between two samples adds to a wait. A longer gap means that the sampling
/// thread was not running, and the thread that uses the disk may not have been either.
pub(crate) const SAMPLE_GAP_MAX: Duration = Duration::from_secs(1);

/// The disk operations of a log.
///
/// Each kind has its own counters. Otherwise, writes that keep reaching the page cache would look
/// like progress while an fsync hangs.
#[derive(Debug, Default)]
pub struct StallDetector {
    /// Writes of frames to the current segment.
    pub(in crate::durability) writes: OperationCounter,
    /// Fsyncs of the current segment.
    pub(in crate::durability) fsyncs: OperationCounter,
    /// Creating a segment, and replacing the manifest or the file `node`.
    pub(in crate::durability) file_updates: OperationCounter,
}

impl StallDetector {
    /// Returns how long the disk has not responded, if that exceeds [`STALL_THRESHOLD`].
    pub fn stall_duration(&self) -> Option<Duration> {
        self.stall_duration_at(Instant::now())
    }

    /// Samples all counters, taking `now` as the current time.
    pub(in crate::durability) fn stall_duration_at(&self, now: Instant) -> Option<Duration> {
        let mut longest_wait = Duration::ZERO;
        for counter in [&self.writes, &self.fsyncs, &self.file_updates] {
            longest_wait = longest_wait.max(counter.sample(now));
        }
        (longest_wait > STALL_THRESHOLD).then_some(longest_wait)
    }

    /// Runs the `disk-watch` thread until `threads` is cancelled. It does no I/O on the data
    /// directory, so a stall cannot block it.
    pub(in crate::durability) fn run(&self, threads: &ThreadGroup) {
        let mut was_stalled = false;
        while threads.sleep(SAMPLE_INTERVAL) {
            let is_stalled = self.stall_duration().is_some();
            if is_stalled && !was_stalled {
                warn!(
                    "the disk is not responding: a write or an fsync in the data directory has \
                     taken more than {} s. The node is not ready until the disk responds",
                    STALL_THRESHOLD.as_secs()
                );
            }
            if was_stalled && !is_stalled {
                info!("the disk is responding again");
            }
            was_stalled = is_stalled;
        }
    }
}

/// Counts the disk operations of one kind.
#[derive(Debug, Default)]
pub(in crate::durability) struct OperationCounter {
    started: AtomicU64,
    finished: AtomicU64,
    /// `None` if no operation was in flight at the last sample.
    wait: Mutex<Option<ObservedWait>>,
}

/// A period in which an operation was in flight at every sample, and none has finished.
#[derive(Clone, Copy, Debug)]
struct ObservedWait {
    /// The length of the period, without the pauses of the process.
    duration: Duration,
    sampled_at: Instant,
    /// The number of finished operations throughout the period.
    finished: u64,
}

impl OperationCounter {
    /// Runs `operation`, which counts as in flight until it returns.
    #[inline]
    pub(in crate::durability) fn watch<R>(&self, operation: impl FnOnce() -> R) -> R {
        self.started.fetch_add(1, Ordering::SeqCst);
        let result = operation();
        self.finished.fetch_add(1, Ordering::SeqCst);
        result
    }

    /// Returns for how long the samples have shown an operation in flight, but no progress.
    fn sample(&self, now: Instant) -> Duration {
        let mut wait = lock(&self.wait);
        let finished = self.finished.load(Ordering::SeqCst);
        let is_idle = self.started.load(Ordering::SeqCst) == finished;
        if is_idle {
            *wait = None;
            return Duration::ZERO;
        }

        match &mut *wait {
            Some(wait) if wait.finished == finished => {
                let gap = now.saturating_duration_since(wait.sampled_at);
                wait.sampled_at += gap;
                wait.duration += gap.min(SAMPLE_GAP_MAX);
                wait.duration
            }
            _ => {
                *wait = Some(ObservedWait { duration: Duration::ZERO, sampled_at: now, finished });
                Duration::ZERO
            }
        }
    }
}
