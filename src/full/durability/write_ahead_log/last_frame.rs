//! A witness for the last frame of a log in eventual mode. A first reading can skip this.
//!
//! A client's write is fsynced and acknowledged. An hour later, the idle node is killed, and a byte
//! of that write changes on the disk. Normally a later frame proves that a bad one was once on disk
//! ([`crate::durability::recovery::replay`]), but this frame is the last. Recovery would take it
//! for a torn write, and the node would serve the key's previous value.
//!
//! So whenever more of the log has been fsynced, the [compactor's](crate::durability::compaction)
//! thread notes the new length in the file [`recent`](crate::durability::format::recent_frames), as
//! an empty frame with that `synced` field. No request waits for this, and the file is never
//! fsynced. A witness inside the log would often share a sector with the frame, and be lost with
//! it.
//!
//! # Invariants
//!
//! - The noted length never exceeds what is on disk, so a power loss cannot cause a refusal.
//! - Recovery ignores a note that reaches beyond the end of the log. A copy of a running node can
//!   have an earlier log and a later note, and must start.
//!
//! # What is left out
//!
//! A log that was cut looks like such a copy. A write just before the crash has no witness yet, and
//! neither has one during a snapshot, which keeps the thread busy. A power loss can undo the latest
//! notes. In Raft mode, the file has whole frames, and a `COMMIT` record follows the last write.

use std::io::{self, ErrorKind};

use super::WriteAheadLog;
use crate::base::locks::lock;
use crate::config::FsyncPolicy;
use crate::durability::format::frame::Frame;
use crate::durability::format::recent_frames::{RECENT_FRAMES_FILE, encode_entry};

/// Writes the notes for one log.
#[derive(Default)]
pub(in crate::durability) struct LastFrameWitness {
    /// What this process has last written to the file.
    note: Vec<u8>,
}

impl LastFrameWitness {
    /// Notes how much of `log` is on disk, if that has changed.
    pub(in crate::durability) fn update(&mut self, log: &WriteAheadLog) -> io::Result<()> {
        // With `--fsync never`, the file system may only pretend to fsync.
        if log.kind.is_raft() || log.policy == FsyncPolicy::Never {
            return Ok(());
        }
        let Some(note) = encode_note(log) else { return Ok(()) };
        if note == self.note {
            return Ok(());
        }

        // All notes have the same length, so overwriting one needs no free space.
        match log.files.overwrite(RECENT_FRAMES_FILE, 0, &note) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                log.files.create(RECENT_FRAMES_FILE)?.append(&note)?;
            }
            result => result?,
        }
        self.note = note;
        Ok(())
    }
}

/// Returns the note for the log's segment, or `None` if no frame of it is on disk yet.
fn encode_note(log: &WriteAheadLog) -> Option<Vec<u8>> {
    let current = lock(&log.current);
    let segment = current.writable_or_intact()?;
    let synced_len = segment.synced;
    if synced_len <= log.kind.header_bytes() {
        return None;
    }

    let mut frame = Frame::default();
    frame.seal(segment.salt, synced_len);

    let mut note = Vec::new();
    encode_entry(synced_len, &frame, &mut note);
    Some(note)
}
