//! Preallocation: the log writes zeros in advance, so that its fsyncs are faster.
//!
//! An fsync of a file that has grown must also store the new length and the newly allocated blocks.
//! With `--raft` and `--fsync always`, the log avoids most of that work. It extends the file with
//! [`PREALLOCATE_BYTES`] of zeros at a time, and later frames overwrite them. Rotation, recovery
//! and a graceful stop cut off the unused zeros.
//!
//! The price is that the length of the file no longer shows whether it has changed, which tools
//! such as `rsync` rely on. The file of [recent frames](crate::durability::format::recent_frames)
//! makes up for that.
//!
//! Eventual mode does not preallocate, because the [manifest](crate::durability::format::manifest)
//! relies on the length of the log to detect an old copy.
//!
//! # Invariant
//!
//! Every frame changes the length of the log, or else the length of the file of recent frames.

use std::io::{self, ErrorKind};
use std::sync::atomic::Ordering;

use super::WriteAheadLog;
use crate::base::error::Result;
use crate::base::locks::lock;
use crate::durability::disk::files::is_out_of_space;
use crate::durability::format::frame::Frame;
use crate::durability::format::open_segment::OpenSegment;
use crate::durability::format::recent_frames::{RECENT_FRAMES_FILE, RecentFrames};
use crate::durability::format::segment::PREALLOCATE_BYTES;

impl WriteAheadLog {
    /// Called after `frame` was appended to `segment`, whose file has thereby grown by `growth`
    /// bytes. Maintains the invariant, and preallocates more space if it has run out.
    pub(super) fn maintain_preallocation(
        &self,
        segment: &mut OpenSegment,
        frame: &Frame,
        growth: u64,
    ) -> io::Result<()> {
        if growth == 0 {
            if let Some(recent_frames) = &mut segment.recent_frames
                && recent_frames.append(segment.last_frame_offset, frame).is_ok()
            {
                return Ok(());
            }

            // The frame could not be copied, so the length of the log has to change instead.
            self.trim_zeros(segment)?;
        }

        // Preallocation is only an optimization, so the log continues if it fails.
        match self.preallocate(segment) {
            Ok(()) => {
                segment.preallocated = PREALLOCATE_BYTES;
                self.stats.bytes.fetch_add(PREALLOCATE_BYTES, Ordering::Relaxed);
            }
            // On NFS, these errors may concern the frame, and not only the zeros.
            Err(error) if is_out_of_space(&error) || error.kind() == ErrorKind::FileTooLarge => {
                segment.unsynced_frames().read_back(self.files.as_ref())?;
            }
            Err(_) => {}
        }
        Ok(())
    }

    /// Empties the file of recent frames, and extends `segment` with zeros.
    fn preallocate(&self, segment: &mut OpenSegment) -> io::Result<()> {
        match &segment.recent_frames {
            Some(recent_frames) => recent_frames.clear()?,
            None => segment.recent_frames = Some(RecentFrames::create(self.files.as_ref())?),
        }
        segment.file.end_with_zeros(segment.len, PREALLOCATE_BYTES)
    }

    /// Cuts off the preallocated zeros of `segment`.
    pub(super) fn trim_zeros(&self, segment: &mut OpenSegment) -> io::Result<()> {
        // Lower the expected size first, or the compactor could think that bytes have been lost.
        self.stats.bytes.fetch_sub(segment.preallocated, Ordering::SeqCst);
        segment.preallocated = 0;
        segment.file.end_with_zeros(segment.len, 0)
    }

    /// Cuts off the zeros for good, and fsyncs the log.
    pub(in crate::durability) fn end_preallocation(&self) -> Result<()> {
        // Lock order: `fsync_lock`, then `current`.
        let fsync_guard = lock(&self.fsync_lock);
        let mut current = lock(&self.current);

        self.should_preallocate.store(false, Ordering::Relaxed);
        let had_zeros = current.segment.as_ref().is_ok_and(|segment| segment.preallocated > 0);
        self.trim_and_fsync(&fsync_guard, &mut current)?;

        // Cutting off the zeros has changed the length of the log, so `rsync` will copy the log
        // itself. Otherwise a copy still needs the recent frames. A leftover file does no harm.
        if had_zeros {
            current.writable()?.recent_frames = None;
            let _ = self.files.remove(RECENT_FRAMES_FILE);
        }
        Ok(())
    }
}
