//! A log that has only run out of space resumes without a snapshot, and no other log does.
//! [`super::power_loss`] cuts the power meanwhile.

use std::io::ErrorKind;
use std::sync::atomic::Ordering;
use std::thread;

use super::full_disk::almost_no_space;
use super::log_user::{LogUser, Role};
use super::*;
use crate::durability::compaction::Compactor;
use crate::durability::recovery::inspection::total_segment_bytes;

/// Returns a log with a torn write, a failed snapshot, and deletes from before and after that.
fn log_with_backlog() -> Driver {
    let mut driver = ExampleLog::new(FsyncPolicy::Everysec).driver;
    driver.disk.set_faults(almost_no_space());
    driver.put("in doubt", &[1; 50]);
    driver.persist().expect_err("the disk is full");
    driver.delete("other0");
    driver.compact().expect_err("the snapshot does not fit");
    driver.delete("other1");

    driver.disk.set_faults(Faults::default());
    driver
}

#[test]
fn a_log_that_only_lacked_space_resumes_without_a_snapshot() {
    let driver = log_with_backlog();
    for (key, is_in_doubt) in [("in doubt", true), ("other1", true), ("other2", false)] {
        assert_eq!(driver.log.is_any_in_doubt(&[key.as_bytes()]), Some(is_in_doubt), "{key}");
    }

    driver.log.resume_if_intact().unwrap();

    assert_eq!(driver.log.read_only_reason(), None);
    assert_survives_power_losses(&driver.disk, 20, &live_values(&driver.store));
}

#[test]
fn a_record_that_is_appended_during_the_failing_write_is_kept() {
    let mut driver = Driver::new(FsyncPolicy::Always);
    let store = Arc::clone(&driver.store);
    let log = Arc::clone(&driver.log);
    driver.disk.set_faults(almost_no_space());
    driver.disk.interrupt_after(driver.disk.operation_count(), move || {
        put(&store, &log, 7, "second", 2);
    });
    driver.put("first", &[1]);
    driver.persist().expect_err("the disk is full");

    driver.disk.set_faults(Faults::default());
    driver.log.resume_if_intact().unwrap();

    assert_eq!(driver.store.size().keys, 2);
    assert_survives_power_losses(&driver.disk, 5, &live_values(&driver.store));
}

/// If the snapshot has got its final name, recovery ignores the segment in which the log ended.
#[test]
fn a_log_never_resumes_behind_a_snapshot_whichever_operation_fails() {
    let mut resumptions = 0;

    for operation in 0.. {
        let mut driver = log_with_backlog();
        driver.disk.fail_once_after(operation, ErrorKind::StorageFull);
        let has_compacted = driver.compact().is_ok();
        if driver.disk.has_pending_failure() {
            break;
        }

        driver.log.resume_if_intact().unwrap();
        if !driver.log.is_read_only() {
            resumptions += usize::from(!has_compacted);
            driver.put("after", &[2]);
            driver.fsync().unwrap();
            assert_survives_power_losses(&driver.disk, 10, &live_values(&driver.store));
        }
    }
    assert!(resumptions > 0, "no log has resumed after a failed snapshot");
}

/// The snapshot has its reserve, but the new segment finds no space. A second snapshot might not
/// fit, and would free nothing.
#[test]
fn a_log_that_runs_out_of_space_during_a_snapshot_resumes_after_it() {
    let mut resumptions = 0;

    for operation in 0.. {
        let driver = ExampleLog::new(FsyncPolicy::Always).driver;
        let store = Arc::clone(&driver.store);
        let log = Arc::clone(&driver.log);
        driver.disk.interrupt_after(driver.disk.operation_count() + operation, move || {
            put(&store, &log, 7, "during the snapshot", 2);
        });
        driver.disk.fail_once_after(operation + 1, ErrorKind::StorageFull);

        let has_compacted = driver.compact().is_ok();
        if driver.disk.has_pending_failure() {
            break;
        }
        if !has_compacted || driver.log.backlog_bytes().is_none() {
            continue;
        }

        driver.log.resume_if_intact().unwrap();
        resumptions += 1;

        let actual_bytes = total_segment_bytes(&driver.disk, driver.log.directory_id).unwrap();
        assert_eq!(driver.log.stats.bytes.load(Ordering::Relaxed), actual_bytes);
        assert_survives_power_losses(&driver.disk, 10, &live_values(&driver.store));
    }
    assert!(resumptions > 0, "the log never stayed intact");
}

#[test]
fn a_log_is_not_intact_after_an_fsync_has_found_no_space() {
    let mut driver = Driver::new(FsyncPolicy::Everysec);
    driver.put("key", &[1]);
    driver.persist().unwrap();

    driver.disk.fail_once_after(0, ErrorKind::StorageFull);
    driver.fsync().expect_err("the fsync fails");

    assert_eq!(driver.log.backlog_bytes(), None);
}

#[test]
fn a_log_is_not_intact_after_any_other_error_of_a_write() {
    let mut driver = Driver::new(FsyncPolicy::Everysec);
    driver.put("key", &[1]);

    driver.disk.fail_once_after(0, ErrorKind::Other);
    driver.persist().expect_err("the write fails");

    assert_eq!(driver.log.backlog_bytes(), None);
}

/// The fsync may have discarded a frame, and the next one would report success all the same.
#[test]
fn a_log_does_not_resume_if_an_fsync_from_before_the_full_disk_fails() {
    let mut driver = Driver::new(FsyncPolicy::Everysec);
    driver.put("first", &[1]);
    driver.disk.set_faults(Faults { fsync_hangs: true, ..Faults::default() });
    let log = Arc::clone(&driver.log);
    let fsync = thread::spawn(move || log.fsync());
    while driver.log.stats.fsyncs.load(Ordering::Relaxed) == 0 {
        thread::yield_now();
    }

    driver.disk.set_faults(Faults { fsync_hangs: true, ..almost_no_space() });
    driver.put("second", &[2; 50]);
    driver.persist().expect_err("the disk is full");
    assert!(driver.log.backlog_bytes().is_some());

    driver.disk.set_faults(Faults { fsync_fails: true, ..Faults::default() });
    fsync.join().unwrap().expect_err("the fsync fails");
    driver.disk.set_faults(Faults::default());
    driver.log.resume_if_intact().unwrap();

    assert!(driver.log.is_read_only());
}

/// A Raft log can fail after its frame is whole, while it maintains its preallocated zeros.
#[test]
fn a_log_never_repeats_a_frame_that_it_has_written_whole() {
    for operation in 0..5 {
        let disk = ModelDisk::default();
        let node = LogUser::start(&disk, Role::Raft).unwrap();
        node.write_frames(1).unwrap();
        disk.fail_once_after(operation, ErrorKind::StorageFull);
        disk.fail_once_after(operation + 1, ErrorKind::StorageFull);
        let _ = node.write_frames(1);

        disk.cancel_failures();
        node.log.resume_if_intact().unwrap();

        assert!(node.log.stats.frames.load(Ordering::Relaxed) <= 2, "operation {operation}");
    }
}

/// The snapshot takes the records out of the buffer, and then fails. A restart may lose them.
#[test]
fn a_key_stays_in_doubt_after_its_record_has_been_discarded() {
    let mut driver = log_with_backlog();
    driver.log.require_snapshot();
    driver.delete("other2");

    driver.disk.set_faults(almost_no_space());
    driver.compact().expect_err("the snapshot does not fit");

    assert_eq!(driver.log.is_any_in_doubt(&[b"other2"]), Some(true));
}

/// A failed rotation has left an empty log behind, so the files still have their expected size.
#[test]
fn a_log_is_not_intact_after_the_loss_of_a_segment_without_frames() {
    let mut driver = Driver::new(FsyncPolicy::Always);
    driver.log.create_segment(driver.log.reserve_numbers()).unwrap();
    driver.disk.set_faults(almost_no_space());
    driver.put("key", &[1]);
    driver.persist().expect_err("the disk is full");

    driver.disk.remove(FIRST_LOG).unwrap();
    Compactor::new(Arc::clone(&driver.log), Arc::clone(&driver.store), None).check_files();

    assert_eq!(driver.log.backlog_bytes(), None);
}

/// An operator makes room by removing a log.
#[test]
fn a_log_is_not_intact_after_the_loss_of_a_file() {
    let Driver { disk, store, log, .. } = log_with_backlog();

    disk.remove(FIRST_LOG).unwrap();
    Compactor::new(Arc::clone(&log), store, None).check_files();

    assert_eq!(log.backlog_bytes(), None);
}

#[test]
fn a_node_that_starts_on_a_full_disk_resumes_without_a_snapshot() {
    let example = ExampleLog::new(FsyncPolicy::Everysec);
    let disk = ModelDisk::with_contents(&example.driver.disk.all_contents());
    disk.set_faults(almost_no_space());
    let (store, log) = open(&disk, &configuration(FsyncPolicy::Everysec)).unwrap();
    log.resume_if_intact().expect_err("the disk is still full");

    disk.set_faults(Faults::default());
    log.resume_if_intact().unwrap();
    put(&store, &log, 7, "after", 1);
    log.fsync().unwrap();

    assert_survives_power_losses(&disk, 20, &live_values(&store));
}

/// A crash has left a log without its header. Before a newer log with frames, it would be corrupt.
#[test]
fn a_node_that_starts_on_a_full_disk_removes_an_unfinished_log_when_it_resumes() {
    let mut files = ExampleLog::new(FsyncPolicy::Everysec).driver.disk.all_contents();
    files.insert(log_name(2), Vec::new());
    let disk = ModelDisk::with_contents(&files);
    disk.set_faults(almost_no_space());
    let (store, log) = open(&disk, &configuration(FsyncPolicy::Everysec)).unwrap();

    disk.set_faults(Faults::default());
    log.resume_if_intact().unwrap();
    put(&store, &log, 7, "after", 1);
    log.fsync().unwrap();

    assert_survives_power_losses(&disk, 5, &live_values(&store));
}

/// The recovered records may be in the page cache only, and a new segment would vouch for them.
#[test]
fn a_log_is_not_intact_if_recovery_could_not_put_it_on_disk() {
    let disk = ExampleLog::new(FsyncPolicy::Never).driver.disk;
    disk.fail_once_after(0, ErrorKind::StorageFull);

    let (_store, log) = open(&disk, &configuration(FsyncPolicy::Never)).unwrap();

    assert!(log.is_read_only());
    assert_eq!(log.backlog_bytes(), None);
}
