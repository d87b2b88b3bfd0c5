//! A disk that is full at startup, or that the log fills while the node runs.

use std::io::ErrorKind;

use super::*;
use crate::durability::disk::reserve::{self, RESERVE_FILE};

/// Too little space for even a segment header.
pub(super) fn almost_no_space() -> Faults {
    Faults { free_bytes: Some(10), ..Faults::default() }
}

#[test]
fn a_full_disk_makes_the_log_read_only_and_a_snapshot_ends_that() {
    let mut driver = ExampleLog::new(FsyncPolicy::Everysec).driver;
    let acknowledged = live_values(&driver.store);

    driver.disk.set_faults(almost_no_space());
    driver.put("in doubt", &[1; 50]);
    driver.persist().expect_err("the disk is full");
    assert!(driver.log.read_only_reason().is_some());
    driver.persist().expect_err("the disk is still full");
    driver.compact().expect_err("the snapshot does not fit");

    // A restart at this point would find all acknowledged writes.
    let copy = ModelDisk::with_contents(&driver.disk.all_contents());
    assert_eq!(recover_values(&copy).unwrap(), acknowledged);

    driver.disk.set_faults(Faults::default());
    driver.compact().unwrap();
    assert_eq!(driver.log.read_only_reason(), None);

    // The snapshot has also made the failed write durable.
    driver.put("after", &[2]);
    driver.persist().unwrap();
    assert_eq!(recover_values(&driver.disk).unwrap(), live_values(&driver.store));
}

#[test]
fn a_node_starts_read_only_on_a_full_disk_and_resumes_later() {
    let example = ExampleLog::new(FsyncPolicy::Everysec);
    let configuration = configuration(FsyncPolicy::Everysec);
    let disk = ModelDisk::with_contents(&example.driver.disk.all_contents());
    disk.set_faults(almost_no_space());

    let (store, log) = open(&disk, &configuration).unwrap();
    assert_eq!(live_values(&store), example.final_values());
    assert!(log.read_only_reason().unwrap().contains("cannot write at the start"));
    snapshot::compact(&log, &store, None).expect_err("the snapshot does not fit");
    drop(log);

    // The failed attempts have done no harm.
    let (store, log) = open(&disk, &configuration).unwrap();
    assert_eq!(live_values(&store), example.final_values());

    disk.set_faults(Faults::default());
    snapshot::compact(&log, &store, None).unwrap();
    assert_eq!(log.read_only_reason(), None);
    assert_survives_power_losses(&disk, 20, &example.final_values());
}

#[test]
fn a_new_directory_on_a_full_disk_is_refused() {
    let disk = ModelDisk::default();
    disk.set_faults(almost_no_space());

    assert!(open(&disk, &configuration(FsyncPolicy::Always)).is_err());
}

#[test]
fn reserved_space_lets_a_snapshot_succeed_on_a_full_disk() {
    // The second compaction reserves the space of the first snapshot.
    let mut driver = ExampleLog::new(FsyncPolicy::Always).driver;
    driver.compact().unwrap();
    driver.put("key", &[3; 50]);
    driver.persist().unwrap();
    driver.compact().unwrap();
    let reserved_bytes = driver.disk.contents(RESERVE_FILE).len();
    assert!(reserved_bytes > 100);

    // The store has grown since the first snapshot, so extend the file as the compactor would.
    driver.disk.reserve(RESERVE_FILE, 100).unwrap();
    assert_eq!(driver.disk.contents(RESERVE_FILE).len(), reserved_bytes + 100);

    driver.disk.set_faults(Faults { free_bytes: Some(600), ..Faults::default() });
    while !driver.log.is_read_only() {
        driver.put("key", &[4; 50]);
        let _ = driver.persist();
    }

    driver.compact().expect("the snapshot fits into the reserved space");
    assert_eq!(driver.log.read_only_reason(), None);
    driver.put("after", &[5]);
    driver.persist().unwrap();
    assert_survives_power_losses(&driver.disk, 20, &live_values(&driver.store));
}

/// Another node on the same disk may need just that space to finish its own snapshot.
#[test]
fn a_snapshot_that_does_not_fit_gives_up_the_reserve() {
    const RESERVED_BYTES: usize = 100;
    let mut driver = ExampleLog::new(FsyncPolicy::Always).driver;
    driver.disk.reserve(RESERVE_FILE, RESERVED_BYTES as u64).unwrap();
    driver.disk.set_faults(almost_no_space());
    driver.put("key", &[1; 50]);
    driver.persist().expect_err("the disk is full");

    driver.compact().expect_err("the reserve is too small");

    let other_file = driver.disk.create("other").unwrap();
    other_file.append(&[0; RESERVED_BYTES]).expect("the space is free");
}

#[test]
fn a_reserve_never_takes_the_last_free_block() {
    const BLOCK_BYTES: usize = 4096;
    const WANTED_BYTES: usize = 10 * BLOCK_BYTES;

    for (free_bytes, expected) in [(WANTED_BYTES, 0), (WANTED_BYTES + BLOCK_BYTES, WANTED_BYTES)] {
        let disk = ModelDisk::default();
        disk.set_faults(Faults { free_bytes: Some(free_bytes), ..Faults::default() });

        let _ = reserve::extend(&disk, WANTED_BYTES as u64);

        let mut files = disk.all_contents();
        assert_eq!(files.remove(RESERVE_FILE).unwrap_or_default().len(), expected);
        assert!(files.is_empty(), "{:?} is left over", files.keys());
    }
}

/// In the moment in which an attempt has filled the disk, a client's write would fail.
#[test]
fn a_reserve_that_is_known_not_to_fit_is_not_attempted() {
    let disk = ModelDisk::default();
    disk.set_faults(Faults { reports_free_bytes: true, ..almost_no_space() });

    reserve::extend(&disk, 1_000).expect_err("the disk is full");

    assert_eq!(disk.operation_count(), 0);
}

/// An empty file takes an inode. If that was the last one, the node could not save its membership,
/// and would take another snapshot to free it, forever.
#[test]
fn a_failed_reservation_removes_its_file_only_if_it_began_empty_and_lacked_space() {
    const WANTED_BYTES: u64 = 10_000;

    let cases = [
        (0, ErrorKind::StorageFull, None),
        (0, ErrorKind::QuotaExceeded, None),
        (0, ErrorKind::Other, Some(0)),
        (100, ErrorKind::StorageFull, Some(100)),
    ];
    for (reserved_bytes, kind, expected_bytes) in cases {
        let disk = ModelDisk::with_files(&[(RESERVE_FILE, &vec![0; reserved_bytes])]);
        disk.fail_once_after(0, kind);

        reserve::extend(&disk, WANTED_BYTES).expect_err("the disk fails");

        let remaining_bytes = disk.all_contents().get(RESERVE_FILE).map(Vec::len);
        assert_eq!(remaining_bytes, expected_bytes, "{kind} after {reserved_bytes} bytes");
    }
}

/// The node has no free file descriptor for a moment, and so cannot see how large its reserve is.
#[test]
fn a_reserve_that_cannot_be_opened_is_kept() {
    const RESERVED_BYTES: usize = 100;
    let disk = ModelDisk::with_files(&[(RESERVE_FILE, &[0; RESERVED_BYTES])]);
    disk.set_faults(almost_no_space());
    disk.fail_read_once_after(0);

    reserve::extend(&disk, RESERVED_BYTES as u64).expect_err("the size is unknown");

    assert_eq!(disk.contents(RESERVE_FILE).len(), RESERVED_BYTES);
}
