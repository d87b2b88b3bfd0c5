//! One disk operation fails in the middle of a longer task, and the process keeps running.
//!
//! After a power loss, nothing more reaches the disk. Here the code that handles the error gets to
//! change the files too. `file_faults` does the same for a salvage.

use std::io::ErrorKind;
use std::sync::atomic::Ordering;

use super::log_user::{LogUser, Role, has_unfinished_segment, segments_of};
use super::*;
use crate::durability::inspection::total_segment_bytes;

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
