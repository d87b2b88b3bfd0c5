//! On NFS, a write can report that an earlier one has found no space, and the next fsync succeeds.
//! A log that carried on would have a hole, and the node could not start again.

use super::full_disk::almost_no_space;
use super::log_user::{LogUser, Role};
use super::*;

/// More than the frames without an fsync have in these tests, so that each page is lost once.
const PAGE_COUNT: usize = 12;

/// Writes a frame with an fsync, three without one, and another that finds the disk full. The disk
/// has room again afterwards.
fn fill_disk_after_unsynced_frames(driver: &mut Driver) {
    driver.put("synced", b"value");
    driver.fsync().unwrap();
    for number in 0..3 {
        driver.put(&format!("unsynced{number}"), &[1; 50]);
        driver.persist().unwrap();
    }

    driver.disk.set_faults(almost_no_space());
    driver.put("refused", &[2; 50]);
    driver.persist().expect_err("the disk is full");
    driver.disk.set_faults(Faults::default());
}

fn assert_only_a_snapshot_helps(driver: &Driver, case: &str) {
    assert!(driver.log.is_read_only(), "{case}: the log has resumed");
    assert_eq!(driver.log.backlog_bytes(), None, "{case}: the log counts as intact");

    driver.compact().unwrap();
    assert_survives_power_losses(&driver.disk, 2, &live_values(&driver.store));
}

#[test]
fn a_log_does_not_resume_after_a_hole_in_any_page() {
    for page in 0..PAGE_COUNT {
        let mut driver = Driver::new(FsyncPolicy::Everysec);
        driver.disk.lose_a_page_when_full(page);
        fill_disk_after_unsynced_frames(&mut driver);

        driver.log.resume_if_intact().unwrap();

        assert_only_a_snapshot_helps(&driver, &format!("page {page}"));
    }
}

/// If the log stayed intact, the node could try to read the same bad block forever, and never take
/// the snapshot that replaces it.
#[test]
fn a_frame_that_cannot_be_read_back_counts_as_a_hole() {
    for read in 0.. {
        let mut driver = Driver::new(FsyncPolicy::Never);
        fill_disk_after_unsynced_frames(&mut driver);

        driver.disk.fail_read_once_after(read);
        driver.log.resume_if_intact().unwrap();
        if driver.disk.has_pending_failure() {
            assert!(read > 0, "the log reads nothing");
            assert!(!driver.log.is_read_only(), "a log without a hole resumes");
            break;
        }

        assert_only_a_snapshot_helps(&driver, &format!("read {read}"));
    }
}

/// Resuming unchecked could leave a hole, and giving up would demand the space for a snapshot.
#[test]
fn a_log_without_a_free_descriptor_waits_until_it_can_look_for_a_hole() {
    let mut driver = Driver::new(FsyncPolicy::Everysec);
    fill_disk_after_unsynced_frames(&mut driver);

    driver.disk.set_faults(Faults { out_of_descriptors: true, ..Faults::default() });
    driver.log.resume_if_intact().expect_err("the log cannot be opened");
    assert!(driver.log.is_read_only());

    driver.disk.set_faults(Faults::default());
    driver.log.resume_if_intact().unwrap();
    assert!(!driver.log.is_read_only());
}

/// A Raft log carries on if only its zeros do not fit. But their write can report the loss of the
/// frame before them, which the node is about to acknowledge.
#[test]
fn a_write_fails_if_the_preallocation_after_it_reports_its_loss() {
    const ROOM_FOR_FRAME: usize = 100;

    let full_disk = Faults { free_bytes: Some(ROOM_FOR_FRAME), ..Faults::default() };
    let full_file = Faults { limits_file_size: true, ..full_disk };

    for faults in [full_disk, full_file] {
        for is_frame_lost in [false, true] {
            let disk = ModelDisk::default();
            let node = LogUser::start(&disk, Role::Raft).unwrap();
            disk.set_faults(faults);
            if is_frame_lost {
                disk.lose_a_page_when_full(0);
            }

            let result = node.write_frames(1);

            assert_eq!(result.is_err(), is_frame_lost, "{faults:?}: {result:?}");
            assert_eq!(node.log.backlog_bytes(), None);
        }
    }
}

#[test]
fn promised_writes_survive_a_disk_that_loses_pages_whenever_it_is_full() {
    let round_count = if cfg!(debug_assertions) { 15 } else { 200 };

    for (seed, policy) in POLICIES.into_iter().enumerate() {
        let mut random = Random(seed as u64);
        let mut driver = Driver::new(policy);
        for round in 0..round_count {
            driver.disk.lose_a_page_when_full(round);
            driver.random_step(&mut random).unwrap();
            driver.fill_disk_and_resume(&mut random).unwrap();

            let recovered = recover_values(&driver.disk.after_power_loss(&mut random));
            assert_eq!(driver.verify_recovery(&recovered), Ok(()), "{policy:?}, round {round}");
        }
    }
}
