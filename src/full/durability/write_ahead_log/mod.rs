//! The write-ahead log, to which every change is written before it is acknowledged.
//!
//! Fifty clients each send a `PUT` to a node. If every client's thread wrote and fsynced its own
//! record, the last one would wait for fifty fsyncs. With *group commit*, they share one or two
//! (Gray and Reuter, "Transaction Processing", 1993).
//!
//! # Group commit
//!
//! To *persist* a record is to make it as durable on this node as the fsync policy promises.
//! Three [`LogPosition`]s say how far the records have come:
//!
//! ```text
//!     on disk      |  in the page cache  |  in the buffer  |
//! ─────────────────┴─────────────────────┴─────────────────┴──►
//!                synced               written             end
//! ```
//!
//! 1. While a thread executes requests, it calls [`WriteAheadLog::append`] for each change. That
//!    only copies the record into a buffer which all threads share.
//! 2. Before the thread sends its replies, it calls [`WriteAheadLog::persist`]. If no other thread
//!    is persisting, it becomes the *writer*: it writes the whole buffer, including the records of
//!    other threads, and fsyncs it if the policy says so.
//! 3. Threads that call `persist` meanwhile wait. When the writer is done, those whose records it
//!    wrote return, and one of the others becomes the next writer.
//!
//! The buffer keeps filling during an fsync, so the more clients there are, the more writes share
//! the next one. A lone client is its own writer and pays for no thread switch. (In Raft mode, the
//! `raft-log` thread calls `persist` on behalf of the clients.)
//!
//! # Failure
//!
//! After a failed write or fsync, the log is *read-only* until a full disk has room again, or the
//! whole store has been written to new files. [`failure`] has the methods for that state, and
//! [`intact_log`] those that resume without a snapshot.
//!
//! A first reading can skip the other files. [`preallocation`] makes Raft's fsyncs faster, and
//! [`saved_length`] and [`last_frame`] tell recovery how much of the log was on disk.

pub mod failure;
pub mod intact_log;
pub mod last_frame;
pub mod preallocation;
mod saved_length;

use std::io;
use std::mem;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};

use self::failure::DiskFailure;
use crate::base::error::{Error, Result};
use crate::base::locks::{lock, unpoisoned};
use crate::base::types::LogPosition;
use crate::base::yielding::try_yield;
use crate::config::FsyncPolicy;
use crate::durability::disk::files::FileLayer;
use crate::durability::disk::stall::StallDetector;
use crate::durability::format::frame::Frames;
use crate::durability::format::manifest::ManifestWriter;
use crate::durability::format::open_segment::OpenSegment;
use crate::durability::format::segment::{DirectoryId, SegmentKind, SegmentName, SegmentNumber};

/// The capacity that a buffer keeps when it is cleared. Ordinary writes then need no allocation,
/// and one huge value does not occupy memory forever.
const RETAINED_BUFFER_BYTES: usize = 1024 * 1024;

/// The most times that a writer yields to let more records join its fsync. Without a limit, a
/// steady stream of appends could delay the fsync indefinitely.
const GROUP_COMMIT_YIELDS_MAX: u32 = 5;

/// A node's write-ahead log, shared by all of its threads.
///
/// # Locks
///
/// See the [lock order](crate::node#lock-order). `manifest`, `fsync_lock` and `current` may be held
/// during I/O; `buffer` never is. No other lock is taken while `has_writer` is held.
///
/// # Invariants
///
/// - An appended record is in the buffer or in a segment until a snapshot replaces it. Only while
///   the log is read-only can a record exist in the store alone.
/// - A segment receives its first frame only after all older segments are completely on disk.
///   Recovery relies on this to tell a torn write from corruption.
/// - The log abandons a segment after any error, except for a write that has found no space.
/// - Only a thread that holds `fsync_lock` installs a new segment.
/// - `written` and `synced` never decrease, and `synced <= written`.
pub struct WriteAheadLog {
    /// The data directory.
    pub(super) files: Arc<dyn FileLayer>,
    /// The kind of the log's segments, which depends on the replication mode.
    pub(super) kind: SegmentKind,
    /// The id that goes into the header of every new segment.
    pub(super) directory_id: DirectoryId,
    policy: FsyncPolicy,
    /// Whether the log writes zeros in advance: see [`preallocation`].
    should_preallocate: AtomicBool,

    buffer: Mutex<Buffer>,
    /// Whether a thread is currently the writer of a group commit.
    has_writer: Mutex<bool>,
    /// Notified when the writer is done, whether it succeeded or not.
    writer_done: Condvar,
    current: Mutex<CurrentSegment>,
    /// Allows one fsync at a time. The operating system reports a write-back error to only one
    /// caller, so a concurrent fsync could succeed although its bytes are not on disk.
    fsync_lock: Mutex<()>,

    /// The position up to which records have been handed to the operating system.
    written: AtomicU64,
    /// The position up to which records are on disk.
    synced: AtomicU64,
    /// Mirrors `current.segment.is_err()`, so that requests can check it without taking a lock.
    is_read_only: AtomicBool,

    /// Writes the [manifest](crate::durability::format::manifest), for one thread at a time.
    manifest: Mutex<ManifestWriter>,
    /// Statistics for `INFO`, the metrics and the compactor.
    pub stats: LogStats,
    /// Tells whether the disk has stopped responding.
    pub stalls: StallDetector,
}

/// The records that have been appended but not yet written.
#[derive(Debug, Default)]
struct Buffer {
    frames: Frames,
    /// The position after the last appended record.
    end: LogPosition,
}

/// The segment that the log is writing to.
struct CurrentSegment {
    /// The open segment, or the failure that made the log read-only.
    segment: Result<OpenSegment, DiskFailure>,
    /// The lowest segment number that is still free.
    next_number: SegmentNumber,
    /// The frames of the latest write, kept until the next write or successful fsync. If the disk
    /// fails, their keys are in doubt. Each write swaps them with the buffer's frames (double
    /// buffering), so that both allocations are reused.
    last_written: Frames,
}

impl CurrentSegment {
    /// Returns the open segment, or fails if the log is read-only.
    fn writable(&mut self) -> Result<&mut OpenSegment> {
        self.segment.as_mut().map_err(|failure| failure.to_error())
    }
}

/// Statistics about a log.
#[derive(Debug, Default)]
pub struct LogStats {
    /// The total size of the segments that recovery would read, including the snapshot.
    pub bytes: AtomicU64,
    /// The size of the newest snapshot.
    pub snapshot_bytes: AtomicU64,
    /// The number of frames written to the log since the process started.
    pub frames: AtomicU64,
    /// The number of fsyncs of the log since the process started.
    pub fsyncs: AtomicU64,
    /// The number of snapshots completed since the process started.
    pub compactions: AtomicU64,
    /// Whether the compactor is writing a snapshot.
    pub is_compacting: AtomicBool,
    /// Whether the compactor's latest attempt to write a snapshot failed.
    pub last_compaction_failed: AtomicBool,
    /// The number of records that recovery read at startup.
    pub recovered_records: u64,
    /// How long recovery took, in milliseconds.
    pub recovery_ms: u64,
}

impl WriteAheadLog {
    /// Creates a log that begins with the segment `name`. `segment` is the result of creating that.
    /// If it is an error, the log starts read-only.
    pub(super) fn new(
        files: Arc<dyn FileLayer>,
        policy: FsyncPolicy,
        directory_id: DirectoryId,
        name: SegmentName,
        segment: io::Result<OpenSegment>,
        manifest: ManifestWriter,
        stats: LogStats,
    ) -> Self {
        let kind = name.kind;
        let segment =
            segment.map_err(|error| DiskFailure::new("cannot write at the start", &error, kind));

        WriteAheadLog {
            files,
            kind,
            directory_id,
            policy,
            should_preallocate: AtomicBool::new(kind.is_raft() && policy == FsyncPolicy::Always),
            buffer: Mutex::default(),
            has_writer: Mutex::new(false),
            writer_done: Condvar::new(),
            is_read_only: AtomicBool::new(segment.is_err()),
            current: Mutex::new(CurrentSegment {
                segment,
                next_number: name.number + 1,
                last_written: Frames::default(),
            }),
            fsync_lock: Mutex::default(),
            written: AtomicU64::new(0),
            synced: AtomicU64::new(0),
            manifest: Mutex::new(manifest),
            stats,
            stalls: StallDetector::default(),
        }
    }

    /// Copies an encoded record into the buffer, and returns the position after it.
    ///
    /// Callers hold the lock of a shard or of the Raft replica, so this never waits for the disk.
    pub fn append(&self, record: &[u8]) -> LogPosition {
        let mut buffer = lock(&self.buffer);
        buffer.frames.frame_with_room_for(record.len()).push(record);
        buffer.end += record.len() as u64;
        buffer.end
    }

    /// Blocks until all records up to `position` are as durable as the fsync policy promises.
    ///
    /// This is why a value survives a restart: each write is a *record* in the log, `position` says
    /// where the client's last record ends, and the client's `OK` waits for this call. One of the
    /// waiting threads writes the records to the file in [`Self::flush_buffer`], so they survive
    /// even `kill -9`, and [`recover`](crate::durability::recovery::recover) reads them at the next
    /// start. To survive a power loss, they also need an *fsync*, which makes the operating system
    /// put them on the disk: here with `--fsync always`, the default, or once a second with
    /// `everysec`.
    ///
    /// After an error, a restart may or may not find those records.
    pub fn persist(&self, position: LogPosition) -> Result<()> {
        if self.is_persisted(position) {
            return Ok(());
        }

        // Wait for the current writer, whose write may include our records.
        let mut has_writer = lock(&self.has_writer);
        while *has_writer && !self.is_persisted(position) {
            has_writer = unpoisoned(self.writer_done.wait(has_writer));
        }
        if self.is_persisted(position) {
            return Ok(());
        }

        // Become the writer, for our own records and everything else in the buffer.
        *has_writer = true;
        drop(has_writer);
        let result = if self.policy == FsyncPolicy::Always {
            self.yield_for_group_commit();
            self.fsync()
        } else {
            self.flush_buffer(&mut lock(&self.current))
        };

        // After an error, each waiting thread becomes the writer in turn, finds the log read-only,
        // and returns the same error.
        *lock(&self.has_writer) = false;
        self.writer_done.notify_all();
        result
    }

    /// Lets other runnable threads append their records, so that they share the coming fsync.
    fn yield_for_group_commit(&self) {
        let mut previous_end = self.end();
        for _ in 0..GROUP_COMMIT_YIELDS_MAX {
            if !try_yield() {
                return;
            }

            let end = self.end();
            if end == previous_end {
                return;
            }
            previous_end = end;
        }
    }

    /// Returns the position after the last appended record.
    pub fn end(&self) -> LogPosition {
        lock(&self.buffer).end
    }

    /// Returns the position up to which records are as durable as the fsync policy promises.
    pub fn persisted_position(&self) -> LogPosition {
        let position = match self.policy {
            FsyncPolicy::Always => &self.synced,
            FsyncPolicy::Everysec | FsyncPolicy::Never => &self.written,
        };
        position.load(Ordering::Acquire)
    }

    #[inline]
    fn is_persisted(&self, position: LogPosition) -> bool {
        position <= self.persisted_position()
    }

    /// Returns whether all records up to `position` are on disk.
    pub fn is_synced(&self, position: LogPosition) -> bool {
        position <= self.synced.load(Ordering::Acquire)
    }

    /// Returns how many bytes before `position` are waiting to be written. This is 0 while the log
    /// is read-only, because `persist` could not write them.
    pub fn unwritten_bytes(&self, position: LogPosition) -> u64 {
        let written = self.written.load(Ordering::Acquire);
        if self.is_read_only() { 0 } else { position.saturating_sub(written) }
    }

    /// Blocks until all records appended so far are on disk, whatever the fsync policy.
    ///
    /// Fails if the log is read-only, or becomes read-only before those records are on disk.
    pub fn fsync(&self) -> Result<()> {
        let end = self.end();
        if self.is_synced(end) {
            // Positions do not cover recovered data. If the log started read-only, that data may
            // not be on disk, so we must not report success.
            return match self.read_only_reason() {
                Some(reason) => Err(Error::Fatal(reason)),
                None => Ok(()),
            };
        }

        let _fsync_guard = lock(&self.fsync_lock);
        if self.is_synced(end) {
            // The fsync that we waited for has covered our records.
            return Ok(());
        }

        // Other threads may write while we wait for the disk, and the fsync need not cover their
        // bytes. So note what it does cover before releasing the lock.
        let mut current = lock(&self.current);
        self.flush_buffer(&mut current)?;
        let segment = current.writable()?;
        let file = Arc::clone(&segment.file);
        let covered_len = segment.len;
        let covered_position = self.written.load(Ordering::Acquire);
        drop(current);

        self.stats.fsyncs.fetch_add(1, Ordering::Relaxed);
        let result = self.stalls.fsyncs.watch(|| file.fsync());

        let mut current = lock(&self.current);
        if let Err(error) = result {
            return Err(self.fail(&mut current, "fsync", &error));
        }

        // We hold `fsync_lock`, so this is still the same segment, unless the log has failed.
        if let Ok(segment) = &mut current.segment {
            segment.synced = covered_len;
            current.last_written.clear(RETAINED_BUFFER_BYTES);
        }
        self.synced.fetch_max(covered_position, Ordering::AcqRel);
        Ok(())
    }

    /// The log's part in a graceful stop: puts all records on disk, and saves its length.
    ///
    /// The length is saved only after the fsync, so a crash at any point leaves a valid directory.
    /// Threads that are still running may continue to append.
    pub fn finish(&self) -> Result<()> {
        self.fsync()?;
        if self.kind.is_raft() {
            self.end_preallocation()?;
        }

        self.save_final_length();
        Ok(())
    }

    /// Writes the buffer to the current segment without an fsync.
    fn flush_buffer(&self, current: &mut CurrentSegment) -> Result<()> {
        // Check this first: if the log is read-only, the records must stay in the buffer.
        let segment = current.segment.as_mut().map_err(|failure| failure.to_error())?;

        // Swap in an empty buffer, so that other threads can append during the write.
        current.last_written.clear(RETAINED_BUFFER_BYTES);
        let mut buffer = lock(&self.buffer);
        mem::swap(&mut buffer.frames, &mut current.last_written);
        let end = buffer.end;
        drop(buffer);

        let frames = &mut current.last_written;
        let offset = segment.len;
        if let Err(error) = self.stalls.writes.watch(|| self.write_frames(segment, frames)) {
            return Err(self.fail_write(current, offset, &error));
        }
        self.written.fetch_max(end, Ordering::AcqRel);
        Ok(())
    }

    /// Appends `frames` to `segment`.
    #[inline]
    fn write_frames(&self, segment: &mut OpenSegment, frames: &mut Frames) -> io::Result<()> {
        for frame in frames.non_empty_mut() {
            let growth = segment.append(frame)?;
            self.stats.frames.fetch_add(1, Ordering::Relaxed);
            self.stats.bytes.fetch_add(growth, Ordering::Relaxed);

            if self.should_preallocate.load(Ordering::Relaxed) {
                self.maintain_preallocation(segment, frame, growth)?;
            }
        }
        Ok(())
    }

    /// Reserves two consecutive segment numbers, for a snapshot and for the log segment that
    /// follows it. Returns the first.
    pub fn reserve_numbers(&self) -> SegmentNumber {
        let mut current = lock(&self.current);
        let first = current.next_number;
        current.next_number += 2;
        first
    }

    /// Finishes the current segment, and continues the log in a new one with the given number.
    pub fn rotate(&self, number: SegmentNumber) -> Result<()> {
        // Do the slow work while other threads can still write. The second fsync below blocks
        // their writes, but only has to cover what has arrived since this one.
        self.fsync()?;
        let new_segment = self.create_segment(number)?;

        let fsync_guard = lock(&self.fsync_lock);
        let mut current = lock(&self.current);

        // Once a newer segment has frames, recovery would report zeros in this one as corruption.
        self.trim_and_fsync(&fsync_guard, &mut current)?;

        self.stats.bytes.fetch_add(new_segment.len, Ordering::Relaxed);
        current.segment = Ok(new_segment);
        Ok(())
    }

    /// Writes the buffer to the current segment, cuts off any preallocated zeros, and fsyncs it.
    /// The guard shows that the caller holds `fsync_lock`.
    fn trim_and_fsync(
        &self,
        _fsync_guard: &MutexGuard<()>,
        current: &mut CurrentSegment,
    ) -> Result<()> {
        self.flush_buffer(current)?;
        let segment = current.writable()?;

        self.stats.fsyncs.fetch_add(1, Ordering::Relaxed);
        let result = self.stalls.fsyncs.watch(|| {
            self.trim_zeros(segment)?;
            segment.fsync()
        });
        if let Err(error) = result {
            return Err(self.fail(current, "fsync", &error));
        }
        self.synced.fetch_max(self.written.load(Ordering::Acquire), Ordering::AcqRel);
        Ok(())
    }

    /// Creates an empty log segment on disk and lists it in the manifest.
    pub(super) fn create_segment(&self, number: SegmentNumber) -> io::Result<OpenSegment> {
        let name = SegmentName { number, kind: self.kind };

        // Lock first, or another thread could list a file that a failed creation removes again.
        let mut manifest = lock(&self.manifest);
        self.stalls.file_updates.watch(|| {
            let segment = OpenSegment::create_log(self.files.as_ref(), name, self.directory_id)?;
            manifest.add_log(self.files.as_ref(), &segment);
            Ok(segment)
        })
    }

    /// Updates the statistics after a snapshot has replaced all segments except the current one.
    pub fn record_compaction(&self, snapshot_bytes: u64) {
        let current = lock(&self.current);
        let segment = current.writable_or_intact();
        let log_bytes = segment.map_or(0, |segment| segment.len + segment.preallocated);

        self.stats.bytes.store(snapshot_bytes + log_bytes, Ordering::Relaxed);
        self.stats.snapshot_bytes.store(snapshot_bytes, Ordering::Relaxed);
        self.stats.compactions.fetch_add(1, Ordering::Relaxed);
    }
}

/// Lets a test stand for a thread that is waiting for the disk.
#[cfg(test)]
impl WriteAheadLog {
    pub(super) fn hold_current(&self) -> impl Sized {
        lock(&self.current)
    }

    pub(super) fn hold_manifest(&self) -> impl Sized {
        lock(&self.manifest)
    }
}
