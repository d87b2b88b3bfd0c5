//! One disk operation fails in the middle of a longer task, and the process keeps running.
//!
//! After a power loss, nothing more reaches the disk. Here the code that handles the error gets to
//! change the files too. `file_faults` does the same for a salvage.

use std::io::ErrorKind;
use std::sync::atomic::Ordering;

use super::log_user::{LogUser, Role, has_unfinished_segment, newest_log, segments_of};
use super::*;
use crate::durability::compaction::snapshot::{FSYNC_THRESHOLD_BYTES, SnapshotHooks};
use crate::durability::recovery::inspection::total_segment_bytes;

const LEFTOVER: &str = "0000000000.snapshot.tmp";

#[test]
fn a_compaction_survives_the_failure_of_any_operation() {
    fail_each_operation(LogUser::compact);
}

#[test]
fn the_compaction_of_a_read_only_log_survives_the_failure_of_any_operation() {
    fail_each_operation(|node| {
        node.log.fail_files_lost(&ErrorKind::NotFound.into());
        node.compact()
    });
}

#[test]
fn saving_the_manifest_survives_the_failure_of_any_operation() {
    fail_each_operation(LogUser::advance_watermark);
    fail_each_operation(|node| node.log.finish());
}

/// Runs `task` once for each of its operations, and makes that operation fail. No crash may lose
/// anything then, and the next snapshot must leave a writable log and no other segments.
fn fail_each_operation(task: fn(&LogUser) -> Result<()>) {
    for role in [Role::Member, Role::Raft] {
        for operation in 0.. {
            let case = format!("{role:?}, operation {operation}");
            let disk = ModelDisk::default();
            let node = LogUser::start(&disk, role).unwrap();
            node.write_frames(2).unwrap();
            node.compact().unwrap();
            node.write_frames(2).unwrap();

            disk.fail_once_after(operation, ErrorKind::StorageFull);
            let _ = task(&node);
            if disk.has_pending_failure() {
                assert!(operation > 0, "the task does not use the disk");
                break;
            }
            if !node.log.is_read_only() {
                node.write_frames(1).expect(&case);
            }
            assert_survives_crashes(&node, &disk, role, &case);

            node.compact().expect(&case);
            node.write_frames(1).expect(&case);
            assert_eq!(segments_of(&disk).len(), 2, "{case}");
            assert!(!has_unfinished_segment(&disk), "{case}");
            assert_survives_crashes(&node, &disk, role, &case);
        }
    }
}

fn assert_survives_crashes(node: &LogUser, disk: &ModelDisk, role: Role, case: &str) {
    for after in disk.after_crashes(3, &mut Random(disk.operation_count())) {
        let restarted = LogUser::start(&after, role).expect(case);
        assert_eq!(live_values(&restarted.store), live_values(&node.store), "{case}");

        // With a lower watermark than it has reported, the node would count as an old copy.
        assert!(restarted.log.stable_watermark() >= node.log.stable_watermark(), "{case}");
    }
}

/// Returns a directory whose recovery takes every step, and the values in it. It has a snapshot and
/// a log that ends in a bad frame. In Raft mode, only the file `recent` has the last writes.
fn directory_after_crash(role: Role) -> (FileContents, Values) {
    let disk = ModelDisk::default();
    let node = LogUser::start(&disk, role).unwrap();
    node.write_frames(2).unwrap();
    node.compact().unwrap();
    node.write_frames(1).unwrap();

    let log = newest_log(&disk);
    let earlier_log = disk.contents(&log);
    node.write_frames(2).unwrap();

    let mut files = disk.all_contents();
    if role == Role::Raft {
        assert_eq!(files[&log].len(), earlier_log.len(), "the writes have overwritten zeros");
        files.insert(log, earlier_log);
    } else {
        files.get_mut(&log).unwrap().extend_from_slice(b"the first half of a torn frame");
    }
    (files, live_values(&node.store))
}

/// A frame that cannot be read may be intact. If recovery took it for a torn write, it would cut
/// acknowledged writes off the log, and no later start could bring them back.
#[test]
fn a_recovery_loses_nothing_if_any_read_fails() {
    for role in [Role::Member, Role::Raft] {
        let (files, values) = directory_after_crash(role);

        for read in 0.. {
            let case = format!("{role:?}, read {read}");
            let disk = ModelDisk::with_contents(&files);

            disk.fail_read_once_after(read);
            let started = LogUser::start(&disk, role);
            if disk.has_pending_failure() {
                assert!(read > 0, "recovery reads nothing");
                break;
            }

            // The node may refuse to start, but not start with fewer keys.
            if let Ok(node) = started {
                assert_eq!(live_values(&node.store), values, "{case}: keys are missing");
            }
            let restarted = LogUser::start(&disk, role).expect(&case);
            assert_eq!(live_values(&restarted.store), values, "{case}: keys are lost for good");
        }
    }
}

/// Only the frames after a damaged one prove that it was once on disk. If recovery went on without
/// having read them, it would take the damage for a torn write, and cut all of them off the log.
#[test]
fn a_damaged_log_is_not_cut_if_any_read_fails() {
    let disk = ModelDisk::default();
    let node = LogUser::start(&disk, Role::Member).unwrap();
    node.write_frames(1).unwrap();
    let log = newest_log(&disk);
    let first_frame_end = disk.contents(&log).len();
    node.write_frames(2).unwrap();

    let mut files = disk.all_contents();
    files.get_mut(&log).unwrap()[first_frame_end - 1] ^= 1;

    for read in 0.. {
        let disk = ModelDisk::with_contents(&files);

        disk.fail_read_once_after(read);
        let started = LogUser::start(&disk, Role::Member);

        assert!(started.is_err(), "read {read}: the node starts on a damaged log");
        assert_eq!(disk.contents(&log), files[&log], "read {read}: the log has changed");
        if disk.has_pending_failure() {
            assert!(read > 0, "recovery reads nothing");
            break;
        }
    }
}

/// Recovery copies the last writes from the file `recent` into the log. If it carried on after that
/// had failed, the next write would empty the only file that has them.
#[test]
fn a_recovery_loses_nothing_if_any_operation_fails() {
    for role in [Role::Member, Role::Raft] {
        let (files, values) = directory_after_crash(role);

        for operation in 0.. {
            let case = format!("{role:?}, operation {operation}");
            let disk = ModelDisk::with_contents(&files);

            disk.fail_once_after(operation, ErrorKind::StorageFull);
            let started = LogUser::start(&disk, role);
            if disk.has_pending_failure() {
                assert!(operation > 0, "recovery does not use the disk");
                break;
            }

            // An operator starts the node again if it has refused to start.
            let node = started.or_else(|_| LogUser::start(&disk, role)).expect(&case);
            assert_eq!(live_values(&node.store), values, "{case}");
            if !node.log.is_read_only() {
                node.write_frames(1).expect(&case);
            }
            assert_survives_crashes(&node, &disk, role, &case);
        }
    }
}

/// Hooks that call a function just before the snapshot's file is created, and fail if it does.
struct BeforeCopy<F>(F);

impl<F: Fn() -> Result<()> + Send + Sync> SnapshotHooks for BeforeCopy<F> {
    fn prefix_records(&self, _: SegmentNumber) -> Result<Vec<u8>> {
        (self.0)()?;
        Ok(Vec::new())
    }

    fn prefix_bytes(&self) -> u64 {
        0
    }
}

/// The hooks supply the term, the vote and the unapplied entries. A snapshot without those would
/// replace the only log that has them.
#[test]
fn a_snapshot_whose_marker_fails_replaces_no_log() {
    let disk = ModelDisk::default();
    let node = LogUser::start(&disk, Role::Raft).unwrap();
    node.write_frames(2).unwrap();
    let log = newest_log(&disk);

    let hooks = BeforeCopy(|| Err(Error::refused("the marker cannot be written")));
    let result = snapshot::compact(&node.log, &node.store, Some(&hooks));

    assert!(disk.all_contents().contains_key(&log), "the log is gone");
    assert!(result.is_err());
    assert_survives_crashes(&node, &disk, Role::Raft, "after the failed snapshot");
}

/// A large snapshot is also fsynced on the way. If such an fsync fails, the last one succeeds
/// without storing the earlier pages, so a snapshot with a hole would replace the log.
#[test]
fn a_large_snapshot_whose_first_fsync_fails_replaces_no_log() {
    // The file is created, and gets its header and the frame with the value.
    const OPERATIONS_BEFORE_FSYNC: u64 = 3;

    let disk = ModelDisk::default();
    let node = LogUser::start(&disk, Role::Raft).unwrap();
    node.write_new_key(&vec![1; FSYNC_THRESHOLD_BYTES as usize]).unwrap();
    let log = newest_log(&disk);

    let hooks = BeforeCopy(|| {
        disk.fail_once_after(OPERATIONS_BEFORE_FSYNC, ErrorKind::StorageFull);
        Ok(())
    });
    let result = snapshot::compact(&node.log, &node.store, Some(&hooks));

    assert!(disk.all_contents().contains_key(&log), "a snapshot with a hole has replaced the log");
    assert!(result.is_err());

    let after = disk.after_power_loss(&mut Random(0));
    let restarted = LogUser::start(&after, Role::Raft).expect("no file has a hole");
    assert!(live_values(&restarted.store) == live_values(&node.store), "the value is lost");
}

#[test]
fn a_snapshot_uses_the_space_of_an_unfinished_one() {
    let driver = ExampleLog::new(FsyncPolicy::Always).driver;
    driver.disk.reserve(LEFTOVER, 10_000).unwrap();
    driver.disk.set_faults(Faults { free_bytes: Some(0), ..Faults::default() });

    driver.compact().expect("the snapshot fits");

    assert!(!has_unfinished_segment(&driver.disk));
}

#[test]
fn an_unfinished_snapshot_that_cannot_be_removed_does_not_keep_the_replaced_logs() {
    let driver = ExampleLog::new(FsyncPolicy::Always).driver;
    driver.disk.create(LEFTOVER).unwrap();
    driver.disk.fail_once_after(0, ErrorKind::IsADirectory);

    driver.compact().unwrap();

    assert!(has_unfinished_segment(&driver.disk), "another operation has failed");
    assert!(!driver.disk.all_contents().contains_key(FIRST_LOG));
}

#[test]
fn a_salvage_uses_the_space_of_an_unfinished_snapshot() {
    let disk = ExampleLog::new(FsyncPolicy::Always).driver.disk;
    disk.remove("node").unwrap();
    disk.reserve(LEFTOVER, 10_000).unwrap();
    disk.set_faults(Faults { free_bytes: Some(0), ..Faults::default() });

    let (_store, log) = open(&disk, &salvage_configuration()).expect("the snapshot fits");

    // If the log still counted the replaced files, the compactor would report them as lost.
    let actual_bytes = total_segment_bytes(&disk, log.directory_id).unwrap();
    assert_eq!(log.stats.bytes.load(Ordering::Relaxed), actual_bytes);
}
