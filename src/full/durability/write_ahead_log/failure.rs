//! What the log does when its disk fails: it becomes read-only until the disk works again.
//!
//! A client sets `x` from 1 to 2, and the fsync fails. The store already holds 2, but a restart may
//! find either value. The key is *in doubt*: if another client read 2 now, a restart could take
//! that value back. So the node refuses to read `x`, and keeps serving other keys from memory.
//!
//! Retrying the fsync would prove nothing (see [`crate::durability::disk::files`]). Instead, the
//! [compactor](crate::durability::compaction) writes the whole store to new files. That snapshot
//! contains `x = 2`, which ends the doubt, and the log resumes in a new segment.
//!
//! Doubt arises only in eventual mode. In Raft mode, the store holds only committed entries.
//!
//! A write that merely finds no space has lost nothing, so the log can also
//! [continue without a snapshot](super::intact_log).
//!
//! In eventual mode, the log also becomes read-only if there is no space to save the membership:
//! see [`WriteAheadLog::handle_membership_error`].

use std::collections::HashSet;
use std::io::{self, ErrorKind};
use std::mem;
use std::sync::atomic::Ordering;

use log::{error, info};

use super::intact_log::{BACKLOG_BYTES_MAX, Intact};
use super::{Buffer, CurrentSegment, RETAINED_BUFFER_BYTES, WriteAheadLog};
use crate::base::error::Error;
use crate::base::locks::lock;
use crate::base::types::LogPosition;
use crate::durability::disk::files::is_out_of_space;
use crate::durability::format::frame::Frames;
use crate::durability::format::open_segment::OpenSegment;
use crate::durability::format::segment::{SegmentKind, SegmentNumber};
use crate::store::expiry_update::decode_log;

/// Why a log is read-only, and which keys are affected.
pub struct DiskFailure {
    reason: String,
    /// See [`WriteAheadLog::is_disk_full`].
    is_disk_full: bool,
    /// The keys whose latest record may not have reached the disk.
    in_doubt: HashSet<Box<[u8]>>,
    /// The position up to which the keys in the buffer have been added to `in_doubt`.
    checked_up_to: LogPosition,
    /// `None` if only a snapshot can end this failure.
    pub(super) intact: Option<Intact>,
}

impl DiskFailure {
    /// Creates a failure with no keys in doubt. `context` says what the log was trying to do.
    pub fn new(context: &str, error: &io::Error, log_kind: SegmentKind) -> Self {
        DiskFailure {
            reason: format!("{context}: {error}"),
            is_disk_full: is_out_of_space(error) && !log_kind.is_raft(),
            in_doubt: HashSet::new(),
            checked_up_to: 0,
            intact: None,
        }
    }

    /// Returns the error for an attempt to write to the failed log.
    pub fn to_error(&self) -> Error {
        Error::Fatal(self.reason.clone())
    }

    fn mark_in_doubt<'r>(&mut self, records: impl Iterator<Item = &'r [u8]>) {
        let updates = records.flat_map(|records| decode_log(records).flatten());
        self.in_doubt.extend(updates.map(|update| Box::from(update.record.key)));
    }

    /// Marks the keys that have been written since the last call, so that each read need not scan
    /// the whole buffer.
    fn check_buffer(&mut self, buffer: &Buffer) {
        self.mark_in_doubt(buffer.frames.tail(buffer.end - self.checked_up_to));
        self.checked_up_to = buffer.end;
    }
}

impl WriteAheadLog {
    /// Returns whether the disk has failed and the log has not resumed yet.
    pub fn is_read_only(&self) -> bool {
        self.is_read_only.load(Ordering::Acquire)
    }

    /// Returns why the log is read-only, or `None` if it is writable.
    pub fn read_only_reason(&self) -> Option<String> {
        self.with_failure(|failure| failure.reason.clone())
    }

    /// Returns whether the log is read-only because the disk is full. The node then still accepts
    /// deletes, since they shrink the snapshot until it fits.
    ///
    /// Always `false` in Raft mode, where a delete takes effect only after it has been logged.
    pub fn is_disk_full(&self) -> bool {
        self.with_failure(|failure| failure.is_disk_full).unwrap_or(false)
    }

    /// Returns whether a restart could undo the latest write to one of `keys`. Returns `None` if
    /// the log is writable, because only its positions can tell then.
    pub(crate) fn is_any_in_doubt(&self, keys: &[&[u8]]) -> Option<bool> {
        self.with_failure(|failure| {
            failure.check_buffer(&lock(&self.buffer));
            keys.iter().any(|&key| failure.in_doubt.contains(key))
        })
    }

    /// Calls `visit` with the failure if the log is read-only.
    pub(super) fn with_failure<R>(&self, visit: impl FnOnce(&mut DiskFailure) -> R) -> Option<R> {
        // Check the flag first. A writable log holds `current` during writes, and callers should
        // not wait for those. A read-only log does no I/O under that lock.
        if !self.is_read_only() {
            return None;
        }

        let mut current = lock(&self.current);
        current.segment.as_mut().err().map(visit)
    }

    /// Makes the log read-only until a snapshot succeeds, because `action` (a verb, such as
    /// "write") failed. Returns the error to report. If the log is read-only already, that is the
    /// error of the first failure.
    pub(super) fn fail(
        &self,
        current: &mut CurrentSegment,
        action: &str,
        cause: &io::Error,
    ) -> Error {
        let name = match &mut current.segment {
            Ok(segment) => segment.name,
            Err(first_failure) => {
                first_failure.intact = None;
                return first_failure.to_error();
            }
        };

        let mut failure = DiskFailure::new(&format!("cannot {action} {name}"), cause, self.kind);
        failure.mark_in_doubt(current.last_written.iter().map(|frame| frame.records()));

        let error = failure.to_error();
        self.make_read_only(current, failure);
        error
    }

    /// Puts `failure` in the place of the open segment, and returns that segment.
    pub(super) fn make_read_only(
        &self,
        current: &mut CurrentSegment,
        failure: DiskFailure,
    ) -> Option<OpenSegment> {
        error!(
            "{}; the node is read-only until it can write again, which it retries automatically",
            failure.reason
        );

        self.is_read_only.store(true, Ordering::Release);
        mem::replace(&mut current.segment, Err(failure)).ok()
    }

    /// Returns whether the current log segment is gone, or an older copy has replaced it. With
    /// preallocation, such a copy can have the right length, but zeros in place of the last frame.
    pub(in crate::durability) fn is_current_segment_lost(&self) -> bool {
        // A slow write holds this lock. The next check comes soon enough, so do not wait.
        let Ok(current) = self.current.try_lock() else {
            return false;
        };
        let Some(segment) = current.writable_or_intact() else {
            return false;
        };
        let name = segment.name;
        let last_frame_offset = segment.last_frame_offset;
        drop(current);

        let mut reader = match self.files.read(&name.to_string(), last_frame_offset) {
            Ok(reader) => reader,
            Err(error) => return error.kind() == ErrorKind::NotFound,
        };

        // These are a frame's checksum and length, or the start of the segment header if there is
        // no frame yet. Neither is ever all zeros.
        let mut first_bytes = [0; 8];
        reader.input.read_exact(&mut first_bytes).is_ok() && first_bytes == [0; 8]
    }

    /// Makes the log read-only because another program has moved, removed or replaced its files.
    pub fn fail_files_lost(&self, cause: &io::Error) {
        let mut current = lock(&self.current);

        // The latest write itself succeeded, so its keys are no more in doubt than any others.
        current.last_written.clear(RETAINED_BUFFER_BYTES);
        self.fail(&mut current, "continue writing to", cause);
    }

    /// Makes the log read-only if eventual mode could not save its membership for lack of space.
    /// Returns [`Error::Fatal`] then, as a failed write to the log does, and otherwise `error`.
    ///
    /// Such a node has to refuse `PEER STABLE`, after which its peers send it no more values. So
    /// its log might never notice the full disk, and the node would stay ready with outdated data.
    /// Other errors leave the log alone: without a free file descriptor, it can still be written.
    pub(crate) fn handle_membership_error(&self, error: Error) -> Error {
        let Error::Io(cause) = &error else { return error };
        if !is_out_of_space(cause) {
            return error;
        }

        // The segment may still work. Put its records on disk, so that none of them is in doubt.
        let fsync_guard = lock(&self.fsync_lock);
        let mut current = lock(&self.current);
        if let Err(log_error) = self.trim_and_fsync(&fsync_guard, &mut current) {
            return log_error;
        }
        current.last_written.clear(RETAINED_BUFFER_BYTES);

        let context = "cannot save the cluster's state in the data directory";
        self.make_read_only_but_intact(&mut current, DiskFailure::new(context, cause, self.kind))
    }

    /// Returns the position that a snapshot of this read-only log will cover. The records in the
    /// buffer are in the store too, so only an intact log keeps them, in case the snapshot fails.
    pub fn prepare_snapshot(&self) -> LogPosition {
        // Lock order: `current`, then `buffer`.
        let mut current = lock(&self.current);
        let mut buffer = lock(&self.buffer);

        // The snapshot may fail too, so the keys stay in doubt until the log resumes.
        if let Err(failure) = &mut current.segment {
            failure.check_buffer(&buffer);
            if failure.intact.is_none() || buffer.frames.records_len() > BACKLOG_BYTES_MAX {
                failure.intact = None;
                buffer.frames.clear(RETAINED_BUFFER_BYTES);
            }
        }
        buffer.end
    }

    /// Makes the log writable again, in a new segment with the given number. A snapshot with all
    /// records up to `position` must be on disk.
    pub fn resume(&self, number: SegmentNumber, position: LogPosition) -> io::Result<()> {
        let segment = self.create_segment(number)?;

        let _fsync_guard = lock(&self.fsync_lock);
        let mut current = lock(&self.current);

        // The buffer may still have records that the snapshot covers.
        let mut buffer = lock(&self.buffer);
        let mut later_frames = Frames::default();
        later_frames.extend(buffer.frames.tail(buffer.end - position));
        buffer.frames = later_frames;
        drop(buffer);

        self.stats.bytes.fetch_add(segment.len, Ordering::Relaxed);
        self.written.fetch_max(position, Ordering::AcqRel);
        self.synced.fetch_max(position, Ordering::AcqRel);
        self.make_writable(&mut current, segment);
        Ok(())
    }

    /// Ends the failure, and continues the log in `segment`.
    pub(super) fn make_writable(&self, current: &mut CurrentSegment, segment: OpenSegment) {
        current.segment = Ok(segment);
        self.is_read_only.store(false, Ordering::Release);
        info!("the disk has recovered, and the node accepts writes again");
    }
}
