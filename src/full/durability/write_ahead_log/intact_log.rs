//! How a log that has only run out of space continues without a snapshot. A first reading can skip
//! this.
//!
//! A node holds 10 GiB. Another program fills the disk, a write to the log fails, and the operator
//! frees 1 GiB. If only a snapshot could end the [failure](super::failure), the node would stay
//! read-only. But unlike a failed fsync, a write that finds no space has lost nothing. Its records
//! go back into the buffer, so the files and the buffer together still have every record: the log
//! is *intact*. Once there is room, it writes the buffer where its last whole frame ends.
//!
//! ```text
//! after the failed write    | A | B | half of C |
//! after resuming            | A | B | C, and the deletes that have arrived since |
//! ```
//!
//! The new frame starts with the same records, so it covers the torn one. A crash at any point
//! leaves at most an ordinary torn write. [`crate::durability::compaction::outage`] decides when to
//! resume.
//!
//! # Invariants
//!
//! A log stops being intact, and then needs a snapshot:
//!
//! - when an fsync fails, even one that began before the disk was full;
//! - when another program removes one of its files;
//! - when an earlier write turns out to be
//!   [lost](crate::durability::format::open_segment::UnsyncedFrames), as it can be on NFS;
//! - before a snapshot that replaces its segment is renamed, because recovery would ignore anything
//!   that is added to that segment afterwards;
//! - when its buffer is discarded, for exceeding [`BACKLOG_BYTES_MAX`].

use std::io;
use std::mem;
use std::sync::atomic::Ordering;

use log::warn;

use super::failure::DiskFailure;
use super::{CurrentSegment, WriteAheadLog};
use crate::base::error::{Error, Result};
use crate::base::locks::lock;
use crate::base::platform::is_out_of_descriptors;
use crate::durability::disk::files::is_out_of_space;
use crate::durability::format::open_segment::{OpenSegment, remove_empty_logs};
use crate::durability::format::segment::SegmentName;

/// The *backlog* is what the buffer of an intact log holds. A full disk still accepts deletes, so
/// it grows. A snapshot discards a backlog that is longer than this, to free its memory.
pub const BACKLOG_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Where an intact log will continue.
pub(super) enum Intact {
    /// After the last whole frame of this segment.
    Segment(OpenSegment),
    /// In a new segment, for which the node had no space when it started.
    Start { empty_logs: Vec<SegmentName> },
}

impl CurrentSegment {
    /// Returns the segment that gets the next frame, unless only a snapshot can tell.
    pub(super) fn writable_or_intact(&self) -> Option<&OpenSegment> {
        match &self.segment {
            Ok(segment) => Some(segment),
            Err(DiskFailure { intact: Some(Intact::Segment(segment)), .. }) => Some(segment),
            Err(_) => None,
        }
    }
}

impl WriteAheadLog {
    /// Makes the log read-only because a write that began at `offset` has failed, and returns the
    /// error to report.
    pub(super) fn fail_write(
        &self,
        current: &mut CurrentSegment,
        offset: u64,
        cause: &io::Error,
    ) -> Error {
        // A write of several frames may have stored some. Repeating it would log those twice.
        let name = match &current.segment {
            Ok(segment) if is_out_of_space(cause) && segment.len == offset => segment.name,
            _ => return self.fail(current, "write", cause),
        };

        // Put the records back, in front of those that were appended during the write.
        let mut buffer = lock(&self.buffer);
        current.last_written.extend(buffer.frames.iter().map(|frame| frame.records()));
        buffer.frames = mem::take(&mut current.last_written);
        drop(buffer);

        let failure = DiskFailure::new(&format!("cannot write {name}"), cause, self.kind);
        self.make_read_only_but_intact(current, failure)
    }

    /// Makes the log read-only, and keeps its segment open. Returns the error to report.
    pub(super) fn make_read_only_but_intact(
        &self,
        current: &mut CurrentSegment,
        failure: DiskFailure,
    ) -> Error {
        let error = failure.to_error();
        let segment = self.make_read_only(current, failure);
        if let Err(failure) = &mut current.segment {
            failure.intact = segment.map(Intact::Segment);
        }
        error
    }

    /// Lets a log that has started on a full disk create its segment once there is room.
    pub(in crate::durability) fn wait_for_room(&self, empty_logs: Vec<SegmentName>) {
        self.set_intact(Some(Intact::Start { empty_logs }));
    }

    /// Keeps a read-only log from resuming without a snapshot.
    pub(in crate::durability) fn require_snapshot(&self) {
        self.set_intact(None);
    }

    fn set_intact(&self, intact: Option<Intact>) {
        self.with_failure(|failure| failure.intact = intact);
    }

    /// Returns how many bytes wait for room on the disk, if the log is read-only but intact.
    pub(crate) fn backlog_bytes(&self) -> Option<u64> {
        self.with_failure(|failure| {
            let is_intact = failure.intact.is_some();
            is_intact.then(|| lock(&self.buffer).frames.records_len() as u64)
        })?
    }

    /// Makes an intact log writable again, and puts its backlog on disk. If that does not fit, the
    /// log becomes read-only once more. Does nothing to any other log.
    ///
    /// This must not run during a snapshot.
    pub(crate) fn resume_if_intact(&self) -> Result<()> {
        self.finish_start()?;
        self.require_snapshot_after_a_hole()?;

        // Wait for any fsync from before the failure. If that one fails, the log is not intact.
        let fsync_guard = lock(&self.fsync_lock);
        let mut current = lock(&self.current);
        let Err(failure) = &mut current.segment else { return Ok(()) };
        let Some(Intact::Segment(segment)) = failure.intact.take() else { return Ok(()) };

        segment.file.seek(segment.len)?;
        self.make_writable(&mut current, segment);
        self.trim_and_fsync(&fsync_guard, &mut current)
    }

    /// Reads back what an intact log has written since its last fsync, and requires a snapshot
    /// unless all of it is in the file. The snapshot restores a lost write from the store.
    fn require_snapshot_after_a_hole(&self) -> io::Result<()> {
        // With `--fsync never`, this can be the whole segment, so do not read it under the lock.
        let frames = lock(&self.current).writable_or_intact().map(OpenSegment::unsynced_frames);
        let Some(frames) = frames else { return Ok(()) };
        let Err(error) = frames.read_back(self.files.as_ref()) else { return Ok(()) };

        // This error says nothing about the file, so the next attempt looks again.
        if is_out_of_descriptors(&error) {
            return Err(error);
        }

        warn!("cannot resume the log: {error}; the node writes all data to new files instead");
        self.require_snapshot();
        Ok(())
    }

    /// Creates the segment of a log that has started on a full disk, as the start would have.
    fn finish_start(&self) -> io::Result<()> {
        let empty_logs = self.with_failure(|failure| match &failure.intact {
            Some(Intact::Start { empty_logs }) => Some(empty_logs.clone()),
            _ => None,
        });
        let Some(empty_logs) = empty_logs.flatten() else { return Ok(()) };

        // A failed creation removes its file again, so the next call can start afresh.
        let segment = self.create_segment(self.reserve_numbers())?;
        remove_empty_logs(self.files.as_ref(), &empty_logs)
            .inspect_err(|_| self.set_intact(None))?;

        self.stats.bytes.fetch_add(segment.len, Ordering::Relaxed);
        self.set_intact(Some(Intact::Segment(segment)));
        Ok(())
    }
}
