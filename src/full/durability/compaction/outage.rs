//! Decides how a read-only log becomes writable again: by a snapshot, or by resuming. A first
//! reading can skip this.
//!
//! Most failures leave no choice but a snapshot. An
//! [intact](crate::durability::write_ahead_log::intact_log) log can also wait for room, and neither
//! way is always right:
//!
//! - The log has filled the disk with overwritten values. Only a snapshot frees that space.
//! - Another program has filled the disk, and the files hold only live data. A snapshot would free
//!   nothing, and if it failed, it would give up the [reserve] for that program to take.
//!
//! So a snapshot comes first, unless it is *futile*. If it fails a few times, the log resumes as
//! soon as the disk has room for its backlog and its reserve.
//!
//! The node asks the operator for the space of the way that it has chosen. If overwritten values
//! have filled the disk, room for the log alone would last only for a few more writes.

use std::sync::atomic::Ordering;

use super::{Compactor, is_lack_of_space, warn_of_failure};
use crate::base::error::{Error, Result};
use crate::durability::disk::files::{BLOCK_BYTES, MIB, try_writing};
use crate::durability::disk::reserve::{self, estimate_snapshot_bytes};
use crate::durability::write_ahead_log::WriteAheadLog;

/// How many snapshots must fail before a log resumes without one. Meanwhile, each of the nodes that
/// share a full disk can try its snapshot in the reserves that all of them have given up.
pub(in crate::durability) const FAILURES_BEFORE_RESUMING: u32 = 4;

/// Less space than this is worth neither resuming nor a snapshot. With a single block, the node
/// could fail again at once, when it saves a small file.
const USEFUL_BYTES: u64 = 2 * BLOCK_BYTES;

/// A snapshot that may not fit is futile unless it frees the live data's size divided by this.
const GAIN_DIVISOR: u64 = 16;

/// One period in which a log is read-only.
pub(in crate::durability) struct Outage {
    /// The size of the reserve before a failed snapshot has given it up.
    reserved_bytes: u64,
    failed_snapshots: u32,
    /// The free space that the latest warning has asked for, which is 0 if space was not the
    /// problem. `None` before the first warning.
    pub(in crate::durability) requested_bytes: Option<u64>,
}

impl Outage {
    pub(in crate::durability) fn begin(log: &WriteAheadLog) -> Self {
        let reserved_bytes = reserve::file_bytes(log.files.as_ref()).unwrap_or(0);
        Outage { reserved_bytes, failed_snapshots: 0, requested_bytes: None }
    }

    /// Tries once to make the log writable. An error asks for a pause before the next snapshot.
    /// After a failed snapshot, it does so even if the log has resumed.
    pub(in crate::durability) fn try_to_end(&mut self, compactor: &Compactor) -> Result<()> {
        if self.is_snapshot_futile(compactor) {
            let resumed = self.resume_if_there_is_room(compactor);
            return resumed.inspect_err(|error| {
                let needed_bytes = self.bytes_to_resume(&compactor.log).unwrap_or(0);
                self.warn("resume the log", error, needed_bytes);
            });
        }

        let Err(error) = compactor.compact() else { return Ok(()) };
        let needed_bytes = estimate_snapshot_bytes(compactor.live_bytes());
        self.warn("write a snapshot", &error, needed_bytes);

        self.failed_snapshots += 1;
        if self.failed_snapshots >= FAILURES_BEFORE_RESUMING {
            self.resume_if_there_is_room(compactor)?;
        }
        Err(error)
    }

    /// Returns whether the log is intact, and a snapshot would free too little space.
    fn is_snapshot_futile(&self, compactor: &Compactor) -> bool {
        let log = &compactor.log;
        let Some(backlog_bytes) = log.backlog_bytes() else { return false };
        let replaced_bytes = log.stats.bytes.load(Ordering::Relaxed) + backlog_bytes;
        let live_bytes = compactor.live_bytes();

        // A snapshot that exceeds the reserve may fail, and cost it. That risk needs a real gain.
        if live_bytes > self.reserved_bytes {
            return replaced_bytes <= live_bytes + live_bytes / GAIN_DIVISOR;
        }

        // This one frees the old files and the rest of the reserve. But the space of the old
        // snapshot is reserved again at once.
        let freed_bytes = replaced_bytes + self.reserved_bytes - live_bytes;
        freed_bytes <= log.stats.snapshot_bytes.load(Ordering::Relaxed) + USEFUL_BYTES
    }

    /// Resumes an intact log, unless the disk lacks [`Self::bytes_to_resume`].
    fn resume_if_there_is_room(&self, compactor: &Compactor) -> Result<()> {
        let log = &compactor.log;
        let files = log.files.as_ref();
        let Some(needed_bytes) = self.bytes_to_resume(log) else { return Ok(()) };

        // Only a write reveals a quota. But ask first, because a failing one fills the disk.
        files.check_space(needed_bytes)?;
        try_writing(files, needed_bytes)?;

        // If the log used up the reserve's space, not even deleting keys would help afterwards.
        reserve::extend(files, self.reserved_bytes)?;
        compactor.resume_log()
    }

    /// Returns how much free space the log needs to resume, or `None` if it is not intact.
    fn bytes_to_resume(&self, log: &WriteAheadLog) -> Option<u64> {
        let still_reserved = reserve::file_bytes(log.files.as_ref()).unwrap_or(0);
        let given_up = self.reserved_bytes.saturating_sub(still_reserved);
        Some(given_up + log.backlog_bytes()? + USEFUL_BYTES)
    }

    /// Tells the operator how much space would end the outage. It warns again only if the latest
    /// warning would mislead: the node has come to need more, or space is no longer the problem.
    fn warn(&mut self, action: &str, error: &Error, needed_bytes: u64) {
        let needed_bytes = if is_lack_of_space(error) { needed_bytes } else { 0 };
        let mib = needed_bytes.div_ceil(MIB);

        if let Some(requested_bytes) = self.requested_bytes {
            let needs_more = mib > requested_bytes.div_ceil(MIB);
            let is_request_void = requested_bytes > 0 && needed_bytes == 0;
            if !needs_more && !is_request_void {
                return;
            }
        }

        self.requested_bytes = Some(needed_bytes);
        let demand = format!("to accept writes again, the node needs {mib} MiB");
        warn_of_failure(action, error, &demand);
    }
}
