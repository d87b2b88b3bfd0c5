//! A log segment or snapshot that is being written, and how much of it has reached the disk.

use std::io::{self, BufReader};
use std::ops::Range;
use std::sync::Arc;

use super::frame::{Frame, read_frame};
use super::recent_frames::RecentFrames;
use super::segment::{DirectoryId, Header, SegmentName};
use crate::base::random::random_id;
use crate::durability::disk::files::{AppendFile, FileLayer, FileReader};

/// A segment that is open for appending.
pub struct OpenSegment {
    /// The segment's final name. An unfinished snapshot is still stored under a temporary name.
    pub name: SegmentName,
    /// The file. It is shared so that the log can fsync it without holding a lock on the segment.
    pub file: Arc<dyn AppendFile>,
    /// The initial value for the checksums of this segment's frames.
    pub(in crate::durability) salt: u32,
    /// The number of bytes handed to the operating system, not counting preallocated zeros.
    pub len: u64,
    /// The number of bytes known to be on disk.
    pub synced: u64,
    /// The number of zeros after `len`. See [`crate::durability::write_ahead_log::preallocation`].
    pub preallocated: u64,
    /// The copies of the frames that have overwritten zeros. `None` before the first preallocation.
    pub recent_frames: Option<RecentFrames>,
    /// The offset of the last frame, or 0 if there is no frame yet.
    pub last_frame_offset: u64,
}

impl OpenSegment {
    /// Starts a segment by writing a header with a random salt to the beginning of `file`.
    pub fn begin(
        file: Arc<dyn AppendFile>,
        name: SegmentName,
        directory_id: DirectoryId,
    ) -> io::Result<Self> {
        let salt = random_id() as u32;
        let header = Header::new(salt, directory_id).encode(name.kind);
        file.append(&header)?;

        let len = header.len() as u64;
        Ok(OpenSegment {
            name,
            file,
            salt,
            len,
            synced: 0,
            preallocated: 0,
            recent_frames: None,
            last_frame_offset: 0,
        })
    }

    /// Creates an empty log segment.
    ///
    /// The header and the file name are on disk when this returns. Recovery can therefore treat a
    /// bad header that is followed by frames as corruption.
    pub fn create_log(
        files: &dyn FileLayer,
        name: SegmentName,
        directory_id: DirectoryId,
    ) -> io::Result<Self> {
        let result = OpenSegment::create_and_sync(files, name, directory_id);
        if result.is_err() {
            // Once a newer segment has frames, an incomplete header would look like corruption.
            let _ = files.remove(&name.to_string());
        }
        result
    }

    fn create_and_sync(
        files: &dyn FileLayer,
        name: SegmentName,
        directory_id: DirectoryId,
    ) -> io::Result<Self> {
        let file = files.create(&name.to_string())?;
        let mut segment = OpenSegment::begin(file, name, directory_id)?;
        segment.fsync()?;
        files.fsync_directory()?;
        Ok(segment)
    }

    /// Seals and writes a frame. Returns by how many bytes the file has grown, which is less than
    /// the size of the frame if it overwrote preallocated zeros.
    pub fn append(&mut self, frame: &mut Frame) -> io::Result<u64> {
        assert!(self.synced <= self.len, "synced is within the segment");
        let bytes = frame.seal(self.salt, self.synced);
        self.file.append(bytes)?;

        let frame_len = bytes.len() as u64;
        self.last_frame_offset = self.len;
        self.len += frame_len;

        let overwritten_zeros = self.preallocated.min(frame_len);
        self.preallocated -= overwritten_zeros;
        Ok(frame_len - overwritten_zeros)
    }

    /// Blocks until the whole segment is on disk.
    pub fn fsync(&mut self) -> io::Result<()> {
        self.file.fsync()?;
        self.synced = self.len;
        Ok(())
    }

    /// Returns where the frames are that no fsync has covered yet.
    pub(in crate::durability) fn unsynced_frames(&self) -> UnsyncedFrames {
        UnsyncedFrames { name: self.name, salt: self.salt, offsets: self.synced..self.len }
    }
}

/// The frames that a log has written since its last fsync.
///
/// On NFS, the write of frame A only fills the page cache. If the file server later has no space
/// for A, Linux drops those pages, and reports the error once: perhaps to the write of frame B. The
/// next fsync then succeeds, although the file has a *hole* in place of A. So a log that continues
/// after a write has found no space must first read these frames back.
pub(in crate::durability) struct UnsyncedFrames {
    name: SegmentName,
    salt: u32,
    offsets: Range<u64>,
}

impl UnsyncedFrames {
    /// Fails unless each of the frames can be read from its file, and is valid.
    pub(in crate::durability) fn read_back(&self, files: &dyn FileLayer) -> io::Result<()> {
        let name = self.name.to_string();
        let mut offset = self.offsets.start;
        let FileReader { input, file_len } = files.read(&name, offset)?;
        let mut input = BufReader::new(input);

        while offset < self.offsets.end {
            let bytes_left = file_len.saturating_sub(offset);
            let frame = read_frame(&mut input, bytes_left, self.salt, &mut Vec::new())?;
            let header = frame.map_err(|reason| {
                io::Error::other(format!("{name} has lost the write at offset {offset} ({reason})"))
            })?;
            offset += header.frame_len() as u64;
        }
        Ok(())
    }
}

/// Removes the log segments that earlier processes created but never wrote a frame to.
pub(in crate::durability) fn remove_empty_logs(
    files: &dyn FileLayer,
    names: &[SegmentName],
) -> io::Result<()> {
    for name in names {
        files.remove(&name.to_string())?;
    }

    // One of them may lack its header. If a power loss brought it back after the new segment has
    // received frames, it would look like corruption.
    files.fsync_directory()
}
