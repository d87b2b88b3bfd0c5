//! The first step of [recovery](super): checks that the files of a data directory belong
//! together, and selects the ones to read.
//!
//! An operator copies a data directory and misses the snapshot. Every remaining frame has a valid
//! checksum, so a node that simply replayed the logs would start with most of its keys missing.
//! The inspection catches such mistakes by comparing the segments' headers with the file `node` and
//! the [manifest]. It reads no frame of a segment, and changes nothing.
//!
//! Recovery needs the newest snapshot and all later logs that have frames. The node refuses to
//! start if one of them is missing, has a corrupt header or is shorter than its saved length, if a
//! segment with frames comes from another directory, or if the manifest is damaged or missing.
//!
//! The [recent frames](crate::durability::format::recent_frames) may also prove that a Raft log has
//! lost its end. The inspection only records that, in `Recovered::short_log`. A starting node
//! refuses such a log later, when it knows its members and so the right advice.
//! `--force-new-cluster` accepts it.
//!
//! # What is left out
//!
//! A log that was cut between two frames looks like a shorter log, so only a saved length reveals
//! the cut. In these cases, the manifest has no such length:
//!
//! - For what was written since the manifest was last saved. After a compaction that did not
//!   finish, that includes the end of the previous log.
//! - On a file system without fsync, where a newest log that was emptied goes unnoticed too.
//! - If the manifest lacks the newest log, because the disk was too full to replace it. Such a
//!   manifest is ignored, so even a missing segment goes unnoticed.

use std::collections::BTreeMap;
use std::io::Read;
use std::time::Duration;

use log::error;

use crate::base::error::{Error, Result};
use crate::base::types::Timestamp;
use crate::durability::disk::files::{FileLayer, FileReader, TEST_WRITE_FILE};
use crate::durability::format::manifest::{self, MANIFEST_FILE, Manifest, SavedWatermark};
use crate::durability::format::node_file::{
    REPAIR_ADVICE, bad_node_file_error, describe_bad_node_file,
};
use crate::durability::format::recent_frames::{
    LogPatch, RECENT_FRAMES_FILE, find_synced_len, read_entries,
};
use crate::durability::format::segment::{
    DirectoryId, Header, SegmentKind, SegmentName, SegmentNumber, is_unfinished_segment,
};

/// What recovery knows about a data directory before it reads the segments.
#[derive(Clone, Copy, Debug, Default)]
pub struct RecoveryContext {
    /// The directory's id, or `None` if there is no file `node`.
    pub directory_id: Option<DirectoryId>,
    /// Whether other nodes may share this data. If so, the node must not start with only a part of
    /// it: a lost tombstone that the others have already dropped would bring a deleted key back.
    pub is_in_cluster: bool,
    /// Whether the operator has asked to keep what is readable instead of refusing to start.
    pub salvage: bool,
    /// Whether the files are only being [viewed](super::viewer), so that no node starts from them.
    pub is_viewing: bool,
    /// The kind of log that the node's replication mode uses.
    pub log_kind: SegmentKind,
}

impl RecoveryContext {
    /// Returns the error with which a node refuses to start because of `damage`.
    pub fn damage_error(&self, damage: &str) -> Error {
        let message = if self.is_in_cluster && self.salvage {
            format!(
                "{damage}. --salvage is refused, because this node may have peers. {REPAIR_ADVICE}"
            )
        } else if self.is_in_cluster || self.salvage {
            format!("{damage}. {REPAIR_ADVICE}")
        } else {
            format!(
                "{damage}. Copy the directory before you use --salvage, which keeps only what is \
                 still readable: see 'Salvaging the last node' in the manual"
            )
        };
        Error::Corrupt(message)
    }
}

/// Describes a segment that has changed since it was stored.
pub fn describe_corruption(name: SegmentName, offset: u64, reason: &str) -> String {
    format!(
        "{name} is corrupt at offset {offset}: {reason}. This is not an interrupted write: the \
         file changed after it was stored"
    )
}

/// What recovery has found in a data directory. [`inspect`] classifies the files, and the later
/// steps add what they learn from the records.
#[derive(Debug, Default)]
pub struct Recovered {
    /// The context of the recovery. If the file `node` is missing, the id comes from a segment.
    pub context: RecoveryContext,
    /// The segments to read, oldest first.
    pub segments: Vec<SegmentFile>,
    /// The names of unfinished snapshots and test writes, and of segments that a snapshot has
    /// replaced.
    pub obsolete: Vec<String>,
    /// Log segments without frames. They are removed once a new log segment exists.
    pub empty_logs: Vec<SegmentName>,
    /// The corrupt or foreign segments that `--salvage` has tolerated. They are renamed rather than
    /// removed, so that the operator can examine them.
    pub salvaged: Vec<SegmentName>,
    /// The number for the next segment.
    pub next_number: SegmentNumber,
    /// The stable watermark according to the [manifest], or `None` if it is unknown.
    pub stable_watermark: Option<Timestamp>,
    /// The port of the node's last run according to the [manifest], or `None` if it is unknown.
    pub(super) last_port: Option<u16>,
    /// See [`Self::saved_len`].
    saved_lengths: BTreeMap<SegmentName, u64>,
    /// Whether the store differs from the files because of `--salvage` or `--restamp`, so that a
    /// snapshot must replace them before any client is served.
    pub needs_snapshot: bool,
    /// The first damage at which recovery has continued, because of `--salvage` or while viewing.
    pub first_damage: Option<String>,
    /// How many bytes of the newest Raft logs were on disk, according to their recent frames.
    synced_lengths: BTreeMap<SegmentName, u64>,
    /// Describes the Raft log that ends before its synced length, if there is one.
    pub(crate) short_log: Option<String>,
    /// The number of records read.
    pub records: u64,
    /// The highest timestamp of any record, which the node's clock must start above. Always 0 in
    /// Raft mode, where versions are not timestamps.
    pub max_timestamp: Timestamp,
    /// How long recovery took.
    pub elapsed: Duration,
}

/// A segment that recovery reads.
#[derive(Debug)]
pub struct SegmentFile {
    /// The file name.
    pub name: SegmentName,
    /// The length of the file. Replay reduces it to exclude a torn write or preallocated zeros.
    pub len: u64,
    /// How many bytes are known to be on disk. This is 0 until replay has read the segment.
    pub synced: u64,
    /// The segment's header.
    pub header: Header,
    /// The frames that belong where the file has zeros: see
    /// [`crate::durability::format::recent_frames`].
    pub patch: Option<LogPatch>,
}

/// A segment of which only the header has been read.
struct SegmentProbe {
    name: SegmentName,
    len: u64,
    /// `None` if the header is incomplete or corrupt.
    header: Option<Header>,
}

impl SegmentProbe {
    fn read(files: &dyn FileLayer, name: SegmentName) -> Result<Self> {
        let FileReader { input, file_len } = files.read(&name.to_string(), 0)?;
        let mut bytes = Vec::new();
        input.take(name.kind.header_bytes()).read_to_end(&mut bytes)?;

        let header = Header::decode(name.kind, &bytes)
            .map_err(|error| Error::Fatal(format!("{name} {error}")))?;
        Ok(SegmentProbe { name, len: file_len, header })
    }

    /// Returns whether this is a log segment that is too short to hold a frame.
    fn is_empty_log(&self) -> bool {
        self.name.kind.is_log() && self.len <= self.name.kind.header_bytes()
    }

    /// Returns whether the header is valid, and says that the directory has a manifest.
    fn asks_for_manifest(&self) -> bool {
        self.header.is_some_and(|header| header.has_manifest)
    }

    /// Returns whether the header is valid and matches the given directory.
    fn belongs_to(&self, directory_id: Option<DirectoryId>) -> bool {
        self.header.is_some_and(|header| header.belongs_to(directory_id))
    }
}

/// Reads the headers of all segments, and decides what recovery will do with each file.
pub fn inspect(files: &dyn FileLayer, context: &RecoveryContext) -> Result<Recovered> {
    // The manifest and the recent frames say how long a log once was, so read them first. While the
    // files are being viewed, a running node may extend a log and update both, and a log that we
    // had measured before would then seem too short. A length that was read earlier is safe,
    // because a log never loses a synced frame. Even Raft replaces entries by appending records.
    let mut manifest = manifest::read(files)?;
    let recent = read_entries(files)?;
    let file_names = files.names()?;
    let probes = probe_segments(files, &file_names)?;
    let last_port = manifest.port;
    let has_manifest = manifest.is_damaged || !manifest.segments.is_empty();

    // The manifest is out of date if it does not list the newest segment: its last update failed,
    // or the segment was written by a version that keeps no manifest.
    let newest_segment = probes.last().map(|probe| probe.name);
    if newest_segment > manifest.segments.last().copied() && !manifest.is_damaged {
        manifest = Manifest::default();
    }

    // The manifest may list a newer log that is missing. The snapshot of a salvage must get a
    // higher number than that log, or the next start would still ask for the log.
    let newest_known = newest_segment.max(manifest.segments.last().copied());

    let directory_id = context.directory_id.or_else(|| newest_directory_id(&probes));
    let mut recovered = Recovered {
        context: RecoveryContext { directory_id, ..*context },
        next_number: newest_known.map_or(1, |name| name.number + 1),
        obsolete: file_names.into_iter().filter(|name| is_left_over(name)).collect(),
        saved_lengths: required_lengths(&manifest),
        last_port,
        ..Recovered::default()
    };

    if context.directory_id.is_none() {
        recovered.check_directory_is_new(&probes)?;
    }

    let newest_snapshot = probes
        .iter()
        .rfind(|probe| probe.name.kind.is_snapshot() && probe.belongs_to(directory_id));
    let snapshot_number = newest_snapshot.map_or(0, |probe| probe.name.number);
    let newest_with_frames = probes.iter().rfind(|probe| !probe.is_empty_log());
    let newest_with_frames = newest_with_frames.map(|probe| probe.name);
    for probe in &probes {
        recovered.classify_segment(probe, snapshot_number, newest_with_frames)?;
    }

    if context.directory_id.is_some() {
        recovered.check_segments_exist(&probes)?;
    }
    if !has_manifest && needs_manifest(&probes, context) {
        recovered.fail_or_salvage(&format!(
            "the file {MANIFEST_FILE} is missing, so the node cannot tell whether a log or a \
             snapshot is missing too"
        ))?;
    }
    recovered.check_no_segment_is_missing(&manifest, &probes, snapshot_number)?;
    recovered.check_no_log_is_truncated(&probes, snapshot_number)?;

    for probe in &probes {
        // Check only the newest logs. After a repair, `recent` can still describe a short one.
        if Some(probe.name) >= newest_with_frames {
            recovered.compare_with_recent_frames(&recent, probe);
        }
    }

    if let Some(saved) = manifest.stable_watermark {
        recovered.stable_watermark = Some(verify_watermark(saved, &probes, snapshot_number));
    }
    Ok(recovered)
}

/// Returns whether a directory with these segments must have a manifest. Whatever has taken that
/// file may also have taken a segment.
fn needs_manifest(probes: &[SegmentProbe], context: &RecoveryContext) -> bool {
    if probes.iter().any(|probe| probe.asks_for_manifest() && !probe.is_empty_log()) {
        return true;
    }

    // A start creates its empty log before it writes the manifest, and may crash in between. But
    // then the directory has no file `node` yet, or still has a segment of an earlier release.
    let has_node_file = context.directory_id.is_some();
    has_node_file && !probes.is_empty() && probes.iter().all(SegmentProbe::asks_for_manifest)
}

/// Returns how many bytes of each log must be intact.
fn required_lengths(manifest: &Manifest) -> BTreeMap<SegmentName, u64> {
    let mut lengths = manifest.saved_lengths.clone();

    // There may be no `length` lines. Without fsync, a power loss often takes the header of a new
    // log, so the `settled` line counts only if the log had frames.
    if let Some(SavedWatermark { log, log_len, .. }) = manifest.stable_watermark
        && log.kind.is_raft()
        && log_len > log.kind.header_bytes()
    {
        lengths.insert(log, log_len);
    }
    lengths
}

/// Returns the total size of the segments that have a valid header with the given directory id.
pub fn total_segment_bytes(files: &dyn FileLayer, directory_id: DirectoryId) -> Result<u64> {
    let probes = probe_segments(files, &files.names()?)?;
    let own_segments = probes.iter().filter(|probe| probe.belongs_to(Some(directory_id)));
    Ok(own_segments.map(|probe| probe.len).sum())
}

/// Reads the header of each segment among `file_names`, oldest first.
fn probe_segments(files: &dyn FileLayer, file_names: &[String]) -> Result<Vec<SegmentProbe>> {
    let names = SegmentName::parse_and_sort(file_names);
    names.into_iter().map(|name| SegmentProbe::read(files, name)).collect()
}

/// Returns the directory id from the newest segment that has both frames and an id.
fn newest_directory_id(probes: &[SegmentProbe]) -> Option<DirectoryId> {
    let mut newest_first = probes.iter().rev().filter(|probe| !probe.is_empty_log());
    newest_first.find_map(|probe| probe.header?.directory_id)
}

/// Returns whether a crash has left this file behind, which may be large and holds no data.
fn is_left_over(file_name: &str) -> bool {
    is_unfinished_segment(file_name) || file_name == TEST_WRITE_FILE
}

/// Returns the saved watermark if the segments still have everything that they had when it was
/// saved. Otherwise they are an older copy than the manifest, and may lack deletes, so this
/// returns 0. `snapshot_number` is that of this directory's newest snapshot, or 0 if there is none.
fn verify_watermark(
    saved: SavedWatermark,
    probes: &[SegmentProbe],
    snapshot_number: SegmentNumber,
) -> Timestamp {
    let is_log_complete =
        probes.iter().any(|probe| probe.name == saved.log && probe.len >= saved.log_len);

    // The watermark may have been saved just before a compaction, which then removed its log. The
    // snapshot was taken later, so it has the effect of every delete in that log.
    let is_log_replaced = saved.log.number < snapshot_number;

    if is_log_complete || is_log_replaced { saved.timestamp } else { 0 }
}

impl Recovered {
    /// Returns the total size of the segments to read.
    pub fn bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.len).sum()
    }

    /// Returns the part of [`Self::bytes`] that belongs to a snapshot.
    pub fn snapshot_bytes(&self) -> u64 {
        let snapshots = self.segments.iter().filter(|segment| segment.name.kind.is_snapshot());
        snapshots.map(|snapshot| snapshot.len).sum()
    }

    /// Returns whether `segments[index]` is the last log with frames. No other segment can be torn.
    pub fn is_last_log(&self, index: usize) -> bool {
        self.segments.iter().rposition(|segment| segment.name.kind.is_log()) == Some(index)
    }

    /// Returns how many bytes of a segment have been on disk, according to the manifest or to the
    /// [witness for its last frame](crate::durability::write_ahead_log::last_frame).
    pub fn saved_len(&self, name: SegmentName) -> u64 {
        self.saved_lengths.get(&name).copied().unwrap_or(0)
    }

    /// Handles lost data. Normally this returns an error, and the node refuses to start. With
    /// `--salvage` on a node outside a cluster, it logs the damage and lets recovery continue. A
    /// viewer always continues, and reports the damage at its end.
    pub fn fail_or_salvage(&mut self, damage: &str) -> Result<()> {
        self.first_damage.get_or_insert(damage.into());
        if self.context.is_viewing {
            return Ok(());
        }

        let may_salvage = self.context.salvage && !self.context.is_in_cluster;
        if !may_salvage {
            return Err(self.context.damage_error(damage));
        }

        error!("{damage}; continuing because of --salvage, without the data that cannot be read");
        self.needs_snapshot = true;
        Ok(())
    }

    /// Notes that the readable part of a log ends at `offset`. Returns whether its recent frames
    /// prove that it was longer, and if so, sets `short_log`.
    pub(super) fn note_log_end(&mut self, name: SegmentName, offset: u64) -> bool {
        let synced_len = self.synced_lengths.get(&name).copied().unwrap_or(0);
        if offset >= synced_len {
            return false;
        }

        let reason = format!(
            "the file {RECENT_FRAMES_FILE} shows that it once had at least {synced_len} bytes"
        );
        let corruption = describe_corruption(name, offset, &reason);
        self.short_log =
            Some(format!("{corruption}, or the directory was copied while its node was running"));
        true
    }

    /// Looks up how long a log was according to its recent frames, and compares the file with that.
    /// `recent` is the contents of their file.
    fn compare_with_recent_frames(&mut self, recent: &[u8], probe: &SegmentProbe) {
        let Some(header) = probe.header else { return };
        let synced_len = find_synced_len(recent, header.salt);

        if probe.name.kind.is_raft() {
            self.synced_lengths.insert(probe.name, synced_len);
            self.note_log_end(probe.name, probe.len);
        } else if synced_len <= probe.len {
            // A shorter log may come from a copy of a running node, which must start.
            self.saved_lengths.insert(probe.name, synced_len.max(self.saved_len(probe.name)));
        }
    }

    /// Checks a directory without the file `node`. That file is written before the first frame, so
    /// if there are frames, it has been lost.
    fn check_directory_is_new(&mut self, probes: &[SegmentProbe]) -> Result<()> {
        if probes.iter().all(SegmentProbe::is_empty_log) {
            return Ok(());
        }

        // That file lists the members. Without it, a node that seems to be standalone may be a
        // member, so the error must not recommend `--salvage`.
        let reason = "it is missing, although the directory has logs or snapshots";
        if !self.context.salvage {
            return Err(bad_node_file_error(reason));
        }
        self.fail_or_salvage(&describe_bad_node_file(reason))
    }

    /// Checks a directory that has the file `node`. That file is written after the header of the
    /// first log segment, so if not even a header is left, the segments have been lost.
    fn check_segments_exist(&mut self, probes: &[SegmentProbe]) -> Result<()> {
        if probes.iter().any(|probe| probe.header.is_some() || !probe.is_empty_log()) {
            return Ok(());
        }

        self.fail_or_salvage(
            "there is no log and no snapshot with a valid header, although this directory has \
             been used before: the files were removed or overwritten",
        )
    }

    /// Checks that each segment in the manifest exists, unless the newest snapshot replaces it.
    fn check_no_segment_is_missing(
        &mut self,
        manifest: &Manifest,
        probes: &[SegmentProbe],
        snapshot_number: SegmentNumber,
    ) -> Result<()> {
        if manifest.is_damaged {
            return self.fail_or_salvage(&format!(
                "the file {MANIFEST_FILE} is corrupt, so the node cannot tell whether a log or a \
                 snapshot is missing"
            ));
        }

        for &name in &manifest.segments {
            let is_needed = name.number > snapshot_number;
            let exists = probes.iter().any(|probe| probe.name == name);
            if is_needed && !exists {
                self.fail_or_salvage(&format!(
                    "{name} is missing, and no later snapshot replaces it, so acknowledged writes \
                     may be lost"
                ))?;
            }
        }
        Ok(())
    }

    /// Checks that no log is shorter than the manifest says, unless a snapshot replaces it.
    fn check_no_log_is_truncated(
        &mut self,
        probes: &[SegmentProbe],
        snapshot_number: SegmentNumber,
    ) -> Result<()> {
        for probe in probes {
            // A log without a valid header has been reported already.
            let is_needed = probe.header.is_some() && probe.name.number > snapshot_number;
            let saved_len = self.saved_len(probe.name);
            if is_needed && probe.len < saved_len {
                let reason = format!("it once had at least {saved_len} bytes");
                self.fail_or_salvage(&describe_corruption(probe.name, probe.len, &reason))?;
            }
        }
        Ok(())
    }

    /// Adds a segment to `empty_logs`, `salvaged`, `obsolete` or `segments`. `snapshot_number` is
    /// the number of the newest snapshot, or 0 if there is none.
    fn classify_segment(
        &mut self,
        probe: &SegmentProbe,
        snapshot_number: SegmentNumber,
        newest_with_frames: Option<SegmentName>,
    ) -> Result<()> {
        let SegmentProbe { name, len, header } = *probe;

        // A crash can leave a new log segment with an incomplete header. But if a later segment has
        // frames, or the log has a saved length, this header was on disk once.
        let has_later_frames = newest_with_frames.is_some_and(|newest| newest > name);
        let may_be_unfinished = !has_later_frames && self.saved_len(name) == 0;
        if probe.is_empty_log() && (header.is_some() || may_be_unfinished) {
            self.empty_logs.push(name);
            return Ok(());
        }

        // Check this before the number, so that another node's file is never removed as obsolete.
        let is_foreign = header.is_some() && !probe.belongs_to(self.context.directory_id);
        if is_foreign {
            return self.reject_segment(name, "it belongs to another data directory");
        }

        if name.number < snapshot_number {
            self.obsolete.push(name.to_string());
            return Ok(());
        }

        let Some(header) = header else {
            let reason = if len < name.kind.header_bytes() {
                "it is too short for its header"
            } else {
                "the checksum of its header does not match"
            };
            return self.reject_segment(name, reason);
        };
        self.segments.push(SegmentFile { name, len, synced: 0, header, patch: None });
        Ok(())
    }

    fn reject_segment(&mut self, name: SegmentName, reason: &str) -> Result<()> {
        self.salvaged.push(name);
        self.fail_or_salvage(&describe_corruption(name, 0, reason))
    }
}
