//! Reads a data directory frame by frame, for `kvstore inspect`.
//!
//! An operator wants to see what a damaged directory still has, or what a running node has just
//! written. [Recovery](super) can show neither: it stops at the first damage, and it
//! expects the files to keep still. The [`Viewer`] selects the same files, and judges a bad frame
//! by the same rule. But it continues after damage, and it neither locks nor writes anything.
//!
//! # While the node runs
//!
//! | the node | the viewer |
//! |---|---|
//! | appends frames | stops where the log ended when it first got there, also if it reads the files again |
//! | is in the middle of a frame | reads that frame once more before it judges it |
//! | adds to the [recent frames](crate::durability::format::recent_frames) | takes the synced length from them before it measures the log |
//! | starts or removes a segment | may miss a file, and then blames the change instead of the disk |
//!
//! # What is left out
//!
//! The viewer does not decode records. It holds one frame in memory, but after a bad frame, the
//! rest of that file, as recovery does.

use std::io::{self, BufReader, ErrorKind, Read};
use std::path::Path;

use log::warn;

use super::inspection::{Recovered, RecoveryContext, SegmentFile, describe_corruption, inspect};
use super::replay::{
    BadFrame, FoundFrame, count_preallocated_zeros, ends_with_empty_frame, find_frames, open_at,
    was_synced,
};
use crate::base::error::{Error, Result};
use crate::config::FsyncPolicy;
use crate::durability::disk::files::{DiskFiles, FileLayer};
use crate::durability::format::frame::read_frame;
use crate::durability::format::node_file::NodeFile;
use crate::durability::format::recent_frames::find_patch;
use crate::durability::format::segment::{
    DAMAGED_SUFFIX, DirectoryId, FRAME_HEADER_BYTES, SegmentKind, SegmentName,
};

/// Where an [`Extent`] begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Location {
    /// The segment.
    pub file: SegmentName,
    /// The number of bytes in front of the extent.
    pub offset: u64,
}

/// A run of bytes in a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Extent<'a> {
    /// A valid frame, with its encoded records.
    Frame(&'a [u8]),
    /// The end of the last log, which a starting node would discard.
    Torn { len: u64 },
    /// Bytes that have changed since they were stored.
    Corrupt { len: u64 },
}

/// Receives the extents of a directory.
type Visitor<'v> = dyn FnMut(Location, Extent) -> Result<()> + 'v;

/// A data directory that is open for reading.
pub struct Viewer {
    files: DiskFiles,
    /// The segments that existed when the directory was opened.
    initial_segments: Vec<SegmentName>,
    /// The segments to read, and the first damage that was found.
    recovered: Recovered,
    /// The torn end that a pass has found. The node may complete it before the next pass, so it is
    /// remembered instead of being read again.
    torn_end: Option<(Location, Extent<'static>)>,
}

/// Opening a directory, and the verdict on it.
impl Viewer {
    /// Selects the segments that a starting node would read, and warns of any that were set aside.
    pub fn open(path: &Path) -> Result<Viewer> {
        let files = open_files(path);
        let initial_segments = list_segments(&files)?;
        warn_of_damaged_files(&files)?;

        let mut viewer =
            Viewer { files, initial_segments, recovered: Recovered::default(), torn_end: None };
        viewer.select_segments(path).map_err(|error| viewer.explain(error))?;
        Ok(viewer)
    }

    /// Returns whether the directory was written in Raft mode.
    pub fn is_raft(&self) -> bool {
        self.initial_segments.iter().any(|name| name.kind.is_raft())
    }

    /// Passes the extents of all segments to `visit`, oldest first. Files that cannot be read at
    /// all come before the others. Another call passes the same extents again.
    pub fn read(&mut self, visit: &mut Visitor) -> Result<()> {
        self.read_segments(visit).map_err(|error| self.explain(error))
    }

    /// Fails if a file has turned out to be missing or corrupt. That includes a short log.
    pub fn finish(mut self) -> Result<()> {
        match self.recovered.first_damage.take().or(self.recovered.short_log.take()) {
            Some(damage) => Err(self.explain(Error::Corrupt(damage))),
            None => Ok(()),
        }
    }

    fn select_segments(&mut self, path: &Path) -> Result<()> {
        // The segments have the directory's id too, so they can be read without the file `node`.
        let (node_file, node_file_damage) = match NodeFile::load(&self.files) {
            Ok(node_file) => (node_file, None),
            Err(Error::Corrupt(damage)) => (None, Some(damage)),
            Err(error) => return Err(error),
        };
        let has_node_file = node_file.is_some() || node_file_damage.is_some();
        if self.initial_segments.is_empty() && !has_node_file {
            return Err(no_segments_error(path));
        }

        let context = RecoveryContext {
            is_in_cluster: node_file.as_ref().is_some_and(|file| !file.members.is_empty()),
            directory_id: node_file.map(|node_file| DirectoryId(node_file.node_id)),
            log_kind: if self.is_raft() { SegmentKind::RaftLog } else { SegmentKind::Log },
            // Like a salvaging node, go on without the file `node`.
            salvage: true,
            is_viewing: true,
        };
        self.recovered = inspect(&self.files, &context)?;

        // Without a directory id, `inspect` has reported a damaged file `node` as missing.
        if node_file_damage.is_some() {
            self.recovered.first_damage = node_file_damage;
        }

        let Some((last, older)) = self.recovered.segments.split_last_mut() else {
            return Ok(());
        };

        // A running node may have finished one log and begun the next between the reads of their
        // lengths. Without this, the end of the older log would be missing from the listing.
        for segment in older {
            segment.len = current_len(&self.files, segment.name)?;
        }

        if last.name.kind == SegmentKind::RaftLog {
            last.patch = find_patch(&self.files, last.name, last.header.salt)?;
        }
        Ok(())
    }

    /// Replaces an error that a running node has probably caused by the advice to try again.
    fn explain(&self, error: Error) -> Error {
        let is_caused_by_node = match &error {
            // A file has shrunk, because the node has cut off its preallocated zeros.
            Error::Io(cause) if cause.kind() == ErrorKind::UnexpectedEof => true,
            Error::Io(cause) if cause.kind() == ErrorKind::NotFound => self.has_other_segments(),
            // For example, our list of files lacks both a removed log and its new snapshot.
            Error::Corrupt(_) => self.has_other_segments(),
            _ => false,
        };
        if !is_caused_by_node {
            return error;
        }

        let message = "its files have changed meanwhile, as they do when the node compacts its \
                       log; run the command again";
        Error::Fatal(message.into())
    }

    /// Returns whether a segment was created or removed since the directory was opened.
    fn has_other_segments(&self) -> bool {
        list_segments(&self.files).is_ok_and(|segments| segments != self.initial_segments)
    }
}

/// Reading frames.
impl Viewer {
    fn read_segments(&mut self, visit: &mut Visitor) -> Result<()> {
        // The inspection has rejected these files because of their headers.
        for &file in &self.recovered.salvaged {
            let len = current_len(&self.files, file)?;
            visit(Location { file, offset: 0 }, Extent::Corrupt { len })?;
        }

        for index in 0..self.recovered.segments.len() {
            if let Some(bad_frame) = self.read_valid_frames(index, visit)? {
                self.handle_bad_frame(index, bad_frame, visit)?;
            }
        }

        if let Some((location, extent)) = self.torn_end {
            visit(location, extent)?;
        }
        Ok(())
    }

    /// Reads the segment at `index` up to its end or its first bad frame, which is returned.
    fn read_valid_frames(&self, index: usize, visit: &mut Visitor) -> Result<Option<BadFrame>> {
        let segment = &self.recovered.segments[index];
        let SegmentFile { name, len, header, .. } = *segment;
        let mut offset = header.first_frame_offset(name.kind);
        let mut input = BufReader::new(open_at(&self.files, segment, offset)?);

        // A log may end after any frame, but a snapshot only after an empty one.
        while offset < len || name.kind.is_snapshot() {
            let mut records = Vec::new();
            let bytes_left = len.saturating_sub(offset);
            let frame = match read_frame(&mut input, bytes_left, header.salt, &mut records)? {
                Ok(frame) => frame,
                Err(reason) => return Ok(Some(BadFrame { offset, reason })),
            };

            let frame_end = offset + frame.frame_len() as u64;
            if records.is_empty() {
                if name.kind.is_snapshot() && frame_end == len {
                    break;
                }
                return Ok(Some(BadFrame { offset, reason: "unexpected empty frame" }));
            }

            visit(Location { file: name, offset }, Extent::Frame(&records))?;
            offset = frame_end;
        }
        Ok(None)
    }

    /// Decides whether a bad frame is corrupt, torn, or just the end of what the node has written.
    fn handle_bad_frame(
        &mut self,
        index: usize,
        bad_frame: BadFrame,
        visit: &mut Visitor,
    ) -> Result<()> {
        let BadFrame { offset, reason } = bad_frame;
        let file = self.recovered.segments[index].name;
        let is_short = self.recovered.note_log_end(file, offset);

        let segment = &self.recovered.segments[index];
        let tail_len = segment.len.saturating_sub(offset);

        let mut tail = Vec::new();
        open_at(&self.files, segment, offset)?.take(tail_len).read_to_end(&mut tail)?;
        let later_frames = find_frames(&tail, offset, segment);

        let is_last_log = self.recovered.is_last_log(index);
        let may_be_preallocated = is_last_log && file.kind.is_raft();
        let zeros = if may_be_preallocated { count_preallocated_zeros(&tail) } else { 0 };

        // A running node may have finished this frame just after we read it, and then written a
        // later frame that vouches for it. That would pass for corruption, so read it again.
        // Recovery must never do this: there, a frame that changes is a sign of a failing disk.
        let was_in_flight = is_last_log && self.has_valid_frame_at(segment, offset)?;

        let is_corrupt =
            !was_in_flight && was_synced(&self.recovered, index, offset, &later_frames);
        if is_corrupt || is_short {
            // The search for frames skips the empty one that ends a snapshot.
            let has_end_frame =
                file.kind.is_snapshot() && ends_with_empty_frame(&tail, segment.header.salt);
            let padding = if has_end_frame { FRAME_HEADER_BYTES } else { zeros };

            visit_corrupt_tail(segment, offset, &later_frames, padding, visit)?;

            // A log that is only short has its description already.
            if is_corrupt {
                self.recovered.fail_or_salvage(&describe_corruption(file, offset, reason))?;
            }
            return Ok(());
        }

        // Nothing but zeros is how a preallocated log normally ends.
        if !was_in_flight && tail.len() > zeros {
            self.torn_end = Some((Location { file, offset }, Extent::Torn { len: tail_len }));
        }

        // Reading the files again must stop here too, even if the node has appended more.
        self.recovered.segments[index].len = offset;
        Ok(())
    }

    /// Returns whether the file, as it is now, has a valid frame with records at `offset`.
    fn has_valid_frame_at(&self, segment: &SegmentFile, offset: u64) -> io::Result<bool> {
        let bytes_left = current_len(&self.files, segment.name)?.saturating_sub(offset);
        let mut input = open_at(&self.files, segment, offset)?;

        let frame = read_frame(&mut input, bytes_left, segment.header.salt, &mut Vec::new())?;
        Ok(frame.is_ok_and(|frame| frame.records_len > 0))
    }
}

/// Visits the valid frames after the corrupt one at `start`, and the gaps around them. The segment
/// ends with `padding` bytes that are no gap: preallocated zeros, or a snapshot's empty frame.
fn visit_corrupt_tail(
    segment: &SegmentFile,
    start: u64,
    later_frames: &[FoundFrame],
    padding: usize,
    visit: &mut Visitor,
) -> Result<()> {
    let file = segment.name;

    let mut offset = start;
    for frame in later_frames {
        let frame_end = start + frame.end as u64;
        let frame_start = frame_end - (FRAME_HEADER_BYTES + frame.records.len()) as u64;

        if frame_start > offset {
            visit(Location { file, offset }, Extent::Corrupt { len: frame_start - offset })?;
        }
        visit(Location { file, offset: frame_start }, Extent::Frame(frame.records))?;
        offset = frame_end;
    }

    let len = segment.len.saturating_sub(offset);
    if later_frames.is_empty() || len > padding as u64 {
        visit(Location { file, offset }, Extent::Corrupt { len })?;
    }
    Ok(())
}

fn open_files(path: &Path) -> DiskFiles {
    // Nothing is written, so the policy has no effect.
    DiskFiles::unguarded(path, FsyncPolicy::Never)
}

fn list_segments(files: &DiskFiles) -> io::Result<Vec<SegmentName>> {
    Ok(SegmentName::parse_and_sort(&files.names()?))
}

/// A file that `--salvage` has set aside may be the only one that has a key's earlier values.
fn warn_of_damaged_files(files: &DiskFiles) -> io::Result<()> {
    let mut names = files.names()?;
    names.sort();

    for name in names {
        if name.strip_suffix(DAMAGED_SUFFIX).and_then(SegmentName::parse).is_some() {
            warn!(
                "{name} is not listed, because --salvage has replaced it; to see its records, \
                 inspect a copy of the directory from before the salvage"
            );
        }
    }
    Ok(())
}

fn current_len(files: &DiskFiles, file: SegmentName) -> io::Result<u64> {
    Ok(files.read(&file.to_string(), 0)?.file_len)
}

/// Returns the error for a directory without data. With `--nodes`, the data is one level down.
fn no_segments_error(path: &Path) -> Error {
    let mut names = open_files(path).names().unwrap_or_default();
    names.sort();

    for name in names {
        let child = path.join(name);
        if list_segments(&open_files(&child)).is_ok_and(|segments| !segments.is_empty()) {
            let child = child.display();
            return Error::Fatal(format!(
                "it has no log; name a node's directory, such as {child}"
            ));
        }
    }
    Error::Fatal("it has no log and no snapshot; name the --data-dir of a node".into())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// A log without a valid header stands for any file that the node was just changing.
    #[test]
    fn damage_is_blamed_on_the_node_only_if_the_set_of_segments_has_changed() {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("0000000001.log"), [1; 100]).unwrap();
        let finish = |viewer: Viewer| viewer.finish().unwrap_err().to_string();

        let undisturbed = finish(Viewer::open(directory.path()).unwrap());

        let viewer = Viewer::open(directory.path()).unwrap();
        fs::write(directory.path().join("0000000003.log"), []).unwrap();
        let disturbed = finish(viewer);

        assert!(!undisturbed.contains("run the command again"), "{undisturbed}");
        assert!(disturbed.contains("run the command again"), "{disturbed}");
    }
}
