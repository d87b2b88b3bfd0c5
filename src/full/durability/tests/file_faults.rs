//! Tries each [`Fault`] on each file of a data directory, in both modes, after a crash and after a
//! graceful stop. The node must keep all its data, or refuse to start, or have an [`Exception`].
//! A salvage that fails halfway must not turn a refusal into a silent loss.

use std::collections::BTreeSet;
use std::io::ErrorKind;

use super::log_user::{LogUser, ROLES, Role, has_unfinished_segment, newest_log, segments_of};
use super::*;
use crate::durability::format::frame::FrameHeader;

/// The losses that may go unnoticed, as in the manual's "Damage that can go unnoticed".
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Exception {
    /// The node crashed before it saved a length that includes the damaged frame.
    AfterSavedLength,
    /// A rotation does not save the final length of the old log, which a snapshot soon replaces.
    RotatedInLastRun,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Deleted,
    Emptied,
    CutBetweenFrames,
    CutInsideFrame,
    BlockOfZeros,
    ChangedByte,
}

const FAULTS: [Fault; 6] = [
    Fault::Deleted,
    Fault::Emptied,
    Fault::CutBetweenFrames,
    Fault::CutInsideFrame,
    Fault::BlockOfZeros,
    Fault::ChangedByte,
];

/// What the node did in its last run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LastRun {
    /// It created the directory, and wrote to its only log. In the other cases, an earlier run has
    /// left a snapshot and a log.
    First,
    Idle,
    /// It wrote before and after a rotation.
    Rotated,
    /// It wrote, and then saved a watermark, as it does after a delete.
    SavedWatermark,
}

const LAST_RUNS: [LastRun; 4] =
    [LastRun::First, LastRun::Idle, LastRun::Rotated, LastRun::SavedWatermark];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ending {
    Crash,
    GracefulStop,
    /// A graceful stop, after which the manifest was lost too.
    LostManifest,
}

#[test]
fn a_fault_in_any_file_is_harmless_or_refused_or_a_known_exception() {
    let mut exceptions = BTreeSet::new();

    for role in ROLES {
        for last_run in LAST_RUNS {
            for ending in [Ending::Crash, Ending::GracefulStop, Ending::LostManifest] {
                let directory = Directory::write(role, last_run, ending).unwrap();
                for file in directory.files.keys() {
                    for fault in FAULTS {
                        exceptions.extend(directory.check_fault(file, fault));
                    }
                }
            }
        }
    }

    assert_eq!(exceptions.len(), 2, "only these exceptions are still needed: {exceptions:?}");
}

#[test]
fn a_salvage_that_fails_leaves_the_damage_visible_or_says_that_it_is_repaired() {
    for role in [Role::Standalone, Role::Raft] {
        let directory = Directory::write(role, LastRun::Rotated, Ending::GracefulStop).unwrap();
        let log = directory.newest_log.as_str();

        for (file, fault) in [
            (log, Fault::Deleted),
            (log, Fault::CutBetweenFrames),
            (log, Fault::ChangedByte),
            ("node", Fault::Deleted),
        ] {
            let files = with_fault(&directory.files, file, fault);
            fail_each_operation_of_salvage(&files, role, &format!("{role:?}: {file} {fault:?}"));
        }
    }
}

fn fail_each_operation_of_salvage(files: &FileContents, role: Role, case: &str) {
    let old_snapshot = newest_snapshot(&ModelDisk::with_contents(files));
    let expected = LogUser::salvage(&ModelDisk::with_contents(files), role).unwrap();

    for operation in 0.. {
        let case = format!("{case}, operation {operation}");
        let disk = ModelDisk::with_contents(files);
        disk.fail_once_after(operation, ErrorKind::StorageFull);
        let result = LogUser::salvage(&disk, role);
        if disk.has_pending_failure() {
            return;
        }

        assert!(!has_unfinished_segment(&disk), "{case}");
        if let Err(error) = result {
            let is_repaired = newest_snapshot(&disk) > old_snapshot;
            let claim = if is_repaired { "the repair has happened" } else { "was not changed" };
            assert!(error.to_string().contains(claim), "{case}: {error}");
        }

        for after in disk.after_crashes(2, &mut Random(operation)) {
            let is_repaired = newest_snapshot(&after) > old_snapshot;
            let may_start = is_repaired && after.all_contents().contains_key("node");
            assert_eq!(LogUser::start(&after, role).is_ok(), may_start, "{case}");
            assert_eq!(LogUser::salvage(&after, role).expect(&case), expected, "{case}");
        }
    }
}

fn newest_snapshot(disk: &ModelDisk) -> Option<SegmentName> {
    segments_of(disk).into_iter().rfind(|name| name.kind.is_snapshot())
}

/// An intact data directory, and how it came about.
struct Directory {
    role: Role,
    last_run: LastRun,
    ending: Ending,
    files: FileContents,
    values: Values,
    first_log_of_last_run: String,
    newest_log: String,
}

impl Directory {
    fn write(role: Role, last_run: LastRun, ending: Ending) -> Result<Self> {
        let disk = ModelDisk::default();
        if last_run != LastRun::First {
            let earlier = LogUser::start(&disk, role)?;
            earlier.write_frames(2)?;
            earlier.compact()?;
            earlier.write_frames(2)?;
        }

        let node = LogUser::start(&disk, role)?;
        let first_log_of_last_run = newest_log(&disk);
        match last_run {
            LastRun::First => node.write_frames(2)?,
            LastRun::Idle => {}
            LastRun::Rotated => {
                node.write_frames(2)?;
                node.rotate()?;
                node.write_frames(2)?;
            }
            LastRun::SavedWatermark => {
                node.write_frames(2)?;
                node.advance_watermark()?;
            }
        }

        if ending != Ending::Crash {
            node.log.finish()?;
        }
        if ending == Ending::LostManifest {
            disk.remove(MANIFEST_FILE)?;
        }
        Ok(Directory {
            role,
            last_run,
            ending,
            files: disk.all_contents(),
            values: live_values(&node.store),
            first_log_of_last_run,
            newest_log: newest_log(&disk),
        })
    }

    /// Starts a node on a copy with the fault. Returns the exception that excuses a loss, if any.
    fn check_fault(&self, file: &str, fault: Fault) -> Option<Exception> {
        let Directory { role, last_run, ending, .. } = *self;
        let case = format!("{role:?}, {last_run:?}, {ending:?}: {file} {fault:?}");
        let disk = ModelDisk::with_contents(&with_fault(&self.files, file, fault));

        let error = match LogUser::start(&disk, role) {
            // A damaged manifest could hide a second fault, such as a missing log.
            Ok(_) if file == MANIFEST_FILE => panic!("{case}: starts"),
            Ok(node) if live_values(&node.store) == self.values => return None,
            Ok(_) => {
                let exception = self.find_exception(file, fault);
                assert!(exception.is_some(), "{case}: data is lost silently");
                return exception;
            }
            Err(error) => error,
        };

        assert!(matches!(error, Error::Corrupt(_)), "{case}: {error}");
        assert_eq!(disk.operation_count(), 0, "{case}: a refusal must change no file");
        if ending != Ending::LostManifest {
            let is_no_log_left = last_run == LastRun::First && fault == Fault::Deleted;
            assert!(is_no_log_left || error.to_string().contains(file), "{case}: {error}");
        }

        // The manual's steps for a salvage begin by removing this file.
        let _ = disk.remove("node");
        LogUser::salvage(&disk, role).expect(&case);
        None
    }

    fn find_exception(&self, file: &str, fault: Fault) -> Option<Exception> {
        let is_newest = file == self.newest_log;
        let was_rotated = !is_newest && file == self.first_log_of_last_run;
        let keeps_header = !matches!(fault, Fault::Deleted | Fault::Emptied);
        let has_unsaved_frames =
            self.ending == Ending::Crash && self.last_run != LastRun::SavedWatermark;

        if is_newest && has_unsaved_frames && keeps_header {
            Some(Exception::AfterSavedLength)
        } else if was_rotated && fault == Fault::CutBetweenFrames {
            Some(Exception::RotatedInLastRun)
        } else {
            None
        }
    }
}

/// Aims the fault at the last frame of `file`, because no later frame can vouch for that one.
fn with_fault(files: &FileContents, file: &str, fault: Fault) -> FileContents {
    let mut files = files.clone();
    let mut bytes = files.remove(file).unwrap();
    let offset = find_last_frame(file, &bytes).unwrap_or(bytes.len() / 2);

    match fault {
        Fault::Deleted => return files,
        Fault::Emptied => bytes.clear(),
        Fault::CutBetweenFrames => bytes.truncate(offset),
        Fault::CutInsideFrame => bytes.truncate(offset + 1),
        Fault::BlockOfZeros => bytes[offset..].fill(0),
        Fault::ChangedByte if bytes.is_empty() => {}
        Fault::ChangedByte => bytes[offset] ^= 0xFF,
    }
    files.insert(file.into(), bytes);
    files
}

/// Returns the offset of the last frame with records, or `None` if the file has no such frame.
fn find_last_frame(file: &str, bytes: &[u8]) -> Option<usize> {
    let mut offset = SegmentName::parse(file)?.kind.header_bytes() as usize;
    let mut last_offset = None;

    while let Some(header) = bytes[offset..].first_chunk().map(FrameHeader::decode)
        && header.records_len > 0
    {
        last_offset = Some(offset);
        offset += header.frame_len();
    }
    last_offset
}
