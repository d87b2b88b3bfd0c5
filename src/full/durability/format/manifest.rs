//! The manifest: a file named `segments` that lists what a data directory must contain.
//!
//! A cleanup job deletes `0000000004.log` while the node is stopped, or a copy onto a full disk
//! leaves it with half of its frames. All that remains is valid, and gaps in the segments' numbers
//! are normal, so only a separate list can reveal the loss. LevelDB's `MANIFEST` is such a list.
//!
//! ```text
//! 0000000004.log                                  one line for each segment
//! 0000000005.log
//! length 0000000004.log 8192                      how many bytes of each log were on disk
//! length 0000000005.log 4096
//! settled 01a2b3c4d5e60000 0000000005.log 4096    stable watermark, newest log, and its length
//! port 8080                                       the port of the node's last run, unless it was 0
//! ..........                                      padding, which readers ignore
//! crc32 …                                         checksum of all lines above
//! ```
//!
//! The file is replaced whenever a log segment is created or the stable watermark advances, and
//! when the node stops gracefully.
//!
//! **The segments** that are listed must exist at startup, unless a later snapshot has replaced
//! them.
//!
//! **A `length` line** counts only bytes that were fsynced before the manifest was written. No
//! crash can take those back, so damage within this *saved length* is never a torn write. A file
//! system without fsync gets no such lines, because it may store the manifest before the log.
//!
//! **The `settled` line** holds the highest stable watermark that this node has reported, which
//! allows its peers to drop tombstones up to that time
//! ([`crate::replication::tombstones::stability`]). The peers cannot go further without this node's
//! agreement. So if they have dropped later tombstones, this directory is an old copy from before
//! that agreement, and could bring deleted keys back. The length of the log is saved too, because a
//! copy of a running node can combine a new manifest with an old log.
//!
//! Raft mode has no watermark, but still checks the newest log against the length in the `settled`
//! line. That protects a directory whose manifest has no `length` lines.
//!
//! **The `port` line** reveals a
//! [copy that is started on another port](crate::durability::recovery::last_port).
//!
//! **The padding** gives each version of the file another length than the versions before it.
//! `rsync` skips a file that has the same length and was modified in the same second. While keys
//! are being deleted, the watermark advances several times a second. So the second pass of a copy
//! could skip the last update, and the copy would count as old.
//!
//! A manifest is still valid without some kinds of line, because early releases did not write them.
//! A reader ignores the lines that it does not know. But a wrong checksum is damage: whatever has
//! hit the manifest may also have taken a log. So is a missing manifest, if a segment's header says
//! that there was one.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use log::warn;

use super::open_segment::OpenSegment;
use super::segment::SegmentName;
use crate::base::addresses::parse_id;
use crate::base::crc32::{strip_checksum_line, with_checksum_line};
use crate::base::types::Timestamp;
use crate::durability::disk::files::{FileLayer, FsyncSupport, read_text, replace_atomically};

/// The file name of the manifest.
pub const MANIFEST_FILE: &str = "segments";
const LENGTH_LINE_PREFIX: &str = "length ";
const WATERMARK_LINE_PREFIX: &str = "settled ";
const PORT_LINE_PREFIX: &str = "port ";

/// The number of consecutive versions of the manifest that all have different lengths. Each takes
/// an exchange with the peers and several fsyncs, so far fewer fall into one second.
const DISTINCT_LENGTHS: usize = 256;

/// The contents of the manifest.
#[derive(Debug, Default)]
pub struct Manifest {
    /// The segments that must exist unless a later snapshot has replaced them, oldest first.
    pub segments: Vec<SegmentName>,
    /// The `length` lines: how many bytes of each log were on disk.
    pub(in crate::durability) saved_lengths: BTreeMap<SegmentName, u64>,
    /// The `settled` line, if there is one.
    pub stable_watermark: Option<SavedWatermark>,
    /// The `port` line, if there is one.
    pub(in crate::durability) port: Option<u16>,
    /// Whether the file exists, but fails its checksum. The other fields are empty then.
    pub(in crate::durability) is_damaged: bool,
}

/// A stable watermark, and how far the log reached when it was saved.
#[derive(Clone, Copy, Debug)]
pub struct SavedWatermark {
    /// The watermark itself.
    pub timestamp: Timestamp,
    /// The newest log segment at the time.
    pub log: SegmentName,
    /// How many bytes of that segment were on disk.
    pub log_len: u64,
}

impl SavedWatermark {
    /// Parses a `settled` line. Returns `None` for any other line.
    fn parse(line: &str) -> Option<Self> {
        let mut fields = line.strip_prefix(WATERMARK_LINE_PREFIX)?.split(' ');

        // A timestamp is written like an id, as 16 hex digits.
        let timestamp = parse_id(fields.next()?)?;
        let log = SegmentName::parse(fields.next()?)?;
        let log_len = fields.next()?.parse().ok()?;
        Some(SavedWatermark { timestamp, log, log_len })
    }
}

/// Parses a `length` line. Returns `None` for any other line.
fn parse_length(line: &str) -> Option<(SegmentName, u64)> {
    let (name, len) = line.strip_prefix(LENGTH_LINE_PREFIX)?.split_once(' ')?;
    Some((SegmentName::parse(name)?, len.parse().ok()?))
}

/// Writes the manifest of a running node.
///
/// The writer remembers the segments and their lengths. If it took them from the directory, it
/// would hide the loss of a file that another program has just removed or shortened.
pub(in crate::durability) struct ManifestWriter {
    /// The newest snapshot that the writer has seen.
    snapshot: Option<SegmentName>,
    /// The logs after that snapshot, and how many bytes of each are known to be on disk.
    logs: BTreeMap<SegmentName, u64>,
    /// The timestamp up to which this node has allowed its peers to drop tombstones.
    pub(in crate::durability) stable_watermark: Timestamp,
    pub(in crate::durability) fsync_support: FsyncSupport,
    /// The node's configured port. With 0, the operating system chooses another at each start.
    port: u16,
}

impl ManifestWriter {
    /// Starts with the segments that recovery has read. Before the first write, they must have been
    /// [fsynced](crate::durability::recovery::clean_up_files), or replaced by a snapshot.
    pub(in crate::durability) fn new(
        recovered: impl IntoIterator<Item = (SegmentName, u64)>,
        stable_watermark: Timestamp,
        fsync_support: FsyncSupport,
        port: u16,
    ) -> Self {
        let mut snapshot = None;
        let mut logs = BTreeMap::new();
        for (name, len) in recovered {
            // A log whose first frame was torn is empty now, and the next start removes it.
            let has_frames = len > name.kind.header_bytes();
            if name.kind.is_snapshot() {
                snapshot = Some(name);
            } else if has_frames {
                logs.insert(name, len);
            }
        }
        ManifestWriter { snapshot, logs, stable_watermark, fsync_support, port }
    }

    /// Rewrites the manifest to include a log that has just been created.
    pub(in crate::durability) fn add_log(&mut self, files: &dyn FileLayer, log: &OpenSegment) {
        // The manifest is only used for checks at startup, so the log can continue without it.
        if let Err(error) = self.write(files, log.name, log.synced, self.stable_watermark) {
            warn!(
                "cannot update the file {MANIFEST_FILE} in the data directory: {error}; the node \
                 continues, but may not detect a missing log or snapshot at its next startup"
            );
        }
    }

    /// Replaces the manifest. `current_log` is the segment that the log writes to, and `synced`
    /// bytes of it are on disk.
    pub(in crate::durability) fn write(
        &mut self,
        files: &dyn FileLayer,
        current_log: SegmentName,
        synced: u64,
        stable_watermark: Timestamp,
    ) -> io::Result<()> {
        self.logs.insert(current_log, synced);

        let mut text = String::new();
        for name in self.update_segments(files, current_log)? {
            text += &format!("{name}\n");
        }
        if self.fsync_support == FsyncSupport::Available {
            for (name, len) in &self.logs {
                text += &format!("{LENGTH_LINE_PREFIX}{name} {len}\n");
            }
        }
        text += &format!("{WATERMARK_LINE_PREFIX}{stable_watermark:016x} {current_log} {synced}\n");
        if self.port != 0 {
            text += &format!("{PORT_LINE_PREFIX}{}\n", self.port);
        }

        let previous_len = files.read(MANIFEST_FILE, 0).map_or(0, |reader| reader.file_len);
        let text = pad_and_add_checksum(&text, previous_len as usize);
        replace_atomically(files, MANIFEST_FILE, &text)?;

        self.stable_watermark = stable_watermark;
        Ok(())
    }

    /// Forgets the segments that a new snapshot has replaced, and returns those to list.
    fn update_segments(
        &mut self,
        files: &dyn FileLayer,
        current_log: SegmentName,
    ) -> io::Result<BTreeSet<SegmentName>> {
        let existing = SegmentName::parse_and_sort(&files.names()?);

        // The compactor may have renamed a snapshot just now. If a power loss kept the new manifest
        // but undid that rename, the snapshot would seem to be missing at the next startup.
        files.fsync_directory()?;

        let mut listed = BTreeSet::new();
        for name in existing {
            if name > current_log {
                // A failed compaction can leave such a segment behind. List it, because startup
                // ignores a manifest that lacks the newest segment.
                listed.insert(name);
            } else if name.kind.is_snapshot() {
                self.snapshot = self.snapshot.max(Some(name));
                self.logs.retain(|log, _| *log > name);
            }
        }

        listed.extend(self.snapshot);
        listed.extend(self.logs.keys());
        Ok(listed)
    }
}

/// Completes a manifest so that its length is `previous_len + 1`, modulo [`DISTINCT_LENGTHS`].
fn pad_and_add_checksum(body: &str, previous_len: usize) -> String {
    let with_padding = |dots: usize| with_checksum_line(format!("{body}{}\n", ".".repeat(dots)));

    let unpadded_len = with_padding(0).len();
    let wanted_remainder = (previous_len + 1) % DISTINCT_LENGTHS;

    let mut dots = 0;
    while (unpadded_len + dots) % DISTINCT_LENGTHS != wanted_remainder {
        dots += 1;
    }
    with_padding(dots)
}

/// Reads the manifest. Returns an empty one if the file is missing or corrupt.
pub fn read(files: &dyn FileLayer) -> io::Result<Manifest> {
    let Some(text) = read_text(files, MANIFEST_FILE)? else {
        return Ok(Manifest::default());
    };

    let Some(body) = strip_checksum_line(&text) else {
        return Ok(Manifest { is_damaged: true, ..Manifest::default() });
    };

    Ok(Manifest {
        segments: body.lines().filter_map(SegmentName::parse).collect(),
        saved_lengths: body.lines().filter_map(parse_length).collect(),
        stable_watermark: body.lines().find_map(SavedWatermark::parse),
        port: body.lines().find_map(|line| line.strip_prefix(PORT_LINE_PREFIX)?.parse().ok()),
        is_damaged: false,
    })
}
