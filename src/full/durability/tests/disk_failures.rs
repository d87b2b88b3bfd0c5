//! A disk whose fsync fails or whose writes hang.

use std::io::ErrorKind;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use super::*;
use crate::base::locks::Latch;
use crate::durability::compaction::Compactor;
use crate::durability::data_directory_error;

fn failing_fsync() -> Faults {
    Faults { fsync_fails: true, ..Faults::default() }
}

#[test]
fn the_compactor_does_not_wait_for_a_hanging_write() {
    let (store, log) = open(&ModelDisk::default(), &configuration(FsyncPolicy::Everysec)).unwrap();
    let compactor = Compactor::new(Arc::new(log), Arc::new(store), None);
    let checked = Latch::default();

    thread::scope(|scope| {
        // A hanging write would hold this lock.
        let _current = compactor.log.hold_current();
        scope.spawn(|| {
            compactor.check_files();
            checked.open();
        });
        assert!(checked.wait_timeout(Duration::from_secs(30)), "check_files must not block");
    });
}

#[test]
fn a_failed_fsync_is_not_retried() {
    let example = ExampleLog::new(FsyncPolicy::Always);
    let mut expected = example.final_values();
    let mut driver = example.driver;

    driver.disk.set_faults(failing_fsync());
    driver.put("in doubt", &[1]);
    driver.persist().expect_err("the fsync fails");

    // The disk works again. A second fsync of the same file would succeed, but store nothing.
    driver.disk.set_faults(Faults::default());
    driver.persist().expect_err("the log is read-only until a snapshot succeeds");
    driver.fsync().expect_err("the log is read-only until a snapshot succeeds");

    driver.compact().unwrap();
    driver.put("after", &[2]);
    driver.persist().unwrap();

    expected.insert("in doubt".into(), vec![1]);
    expected.insert("after".into(), vec![2]);
    assert_survives_power_losses(&driver.disk, 50, &expected);
}

#[test]
fn recovery_rewrites_bytes_that_may_not_be_on_disk() {
    let mut driver = ExampleLog::new(FsyncPolicy::Always).driver;
    driver.disk.set_faults(failing_fsync());
    driver.put("in doubt", &[1]);
    driver.persist().expect_err("the fsync fails");

    // The next process reads the record from the page cache, although it is not on disk.
    driver.disk.set_faults(Faults::default());
    let (store, _log) = open(&driver.disk, &configuration(FsyncPolicy::Always)).unwrap();
    let served = live_values(&store);
    assert!(served.contains_key("in doubt"));

    assert_survives_power_losses(&driver.disk, 50, &served);
}

#[test]
fn fsync_fails_if_the_log_started_read_only() {
    let mut driver = Driver::new(FsyncPolicy::Everysec);
    driver.put("key", b"value");
    driver.persist().unwrap();

    driver.disk.set_faults(failing_fsync());
    let (_, log) = open(&driver.disk, &configuration(FsyncPolicy::Everysec)).unwrap();
    assert!(log.read_only_reason().is_some());
    assert!(log.fsync().is_err(), "the recovered data may not be on disk");
}

/// Writes 1, 2, 3, … to the writer's own key until `stop` is set. Returns the last number whose
/// commit succeeded.
fn count_up(store: &KeyValueStore, log: &WriteAheadLog, writer: RunId, stop: &AtomicBool) -> u64 {
    let mut number = 0;
    let mut acknowledged = 0;
    while !stop.load(Ordering::Relaxed) {
        number += 1;
        let position = put(store, log, writer, &writer.to_string(), number);
        if log.persist(position).is_ok() {
            acknowledged = number;
        }
    }
    acknowledged
}

/// Breaks the disk until the log has noticed, then repairs it and lets the log resume.
fn fail_and_resume(
    disk: &ModelDisk,
    store: &KeyValueStore,
    log: &WriteAheadLog,
    random: &mut Random,
) {
    let free_bytes = Some(random.below(2_000) as usize);
    let fsync_fails = random.one_in(2);
    let fsync_slow = !fsync_fails;
    disk.set_faults(Faults { free_bytes, fsync_fails, fsync_slow, ..Faults::default() });
    while log.read_only_reason().is_none() {
        thread::yield_now();
    }

    disk.set_faults(Faults::default());
    snapshot::compact(log, store, None).unwrap();

    let power_losses = if cfg!(debug_assertions) { 1 } else { 3 };
    for seed in 0..power_losses {
        thread::sleep(Duration::from_millis(2));
        let after = disk.after_power_loss(&mut Random(seed));
        recover_values(&after).expect("a power loss must not prevent a restart");
    }
}

#[test]
fn acknowledged_writes_survive_disk_failures_under_load() {
    for (round, policy) in POLICIES.into_iter().enumerate() {
        let disk = ModelDisk::default();
        let (store, log) = &open(&disk, &configuration(policy)).unwrap();
        let stop = &AtomicBool::new(false);
        let mut random = Random(round as u64);

        let acknowledged: Vec<u64> = thread::scope(|scope| {
            let mut writers = Vec::new();
            for writer in 0..3 {
                writers.push(scope.spawn(move || count_up(store, log, writer, stop)));
            }
            scope.spawn(|| {
                while !stop.load(Ordering::Relaxed) {
                    let _ = log.fsync();
                }
            });

            for _ in 0..2 {
                fail_and_resume(&disk, store, log, &mut random);
            }
            stop.store(true, Ordering::Relaxed);
            writers.into_iter().map(|writer| writer.join().unwrap()).collect()
        });

        for seed in 0..10 {
            let after = disk.after_power_loss(&mut Random(seed));
            let values = recover_values(&after).expect("a power loss must not prevent a restart");

            for (writer, acknowledged) in acknowledged.iter().enumerate() {
                let recovered = match values.get(&writer.to_string()) {
                    Some(bytes) => u64::from_le_bytes(bytes.as_slice().try_into().unwrap()),
                    None => 0,
                };

                // The other policies may lose acknowledged writes in a power loss.
                if policy == FsyncPolicy::Always {
                    assert!(recovered >= *acknowledged, "writer {writer}, seed {seed}");
                }
            }
        }
    }
}

/// In another directory, the node would start without its data.
#[test]
fn no_error_in_an_existing_directory_advises_another_one() {
    let directory = tempfile::tempdir().unwrap();

    for (kind, advice) in [
        (ErrorKind::ReadOnlyFilesystem, "mounted, writable and healthy"),
        (ErrorKind::NotFound, "mounted, writable and healthy"),
        (ErrorKind::QuotaExceeded, "free some disk space"),
    ] {
        let message = data_directory_error(directory.path(), Error::Io(kind.into())).to_string();
        assert!(message.ends_with(advice), "{message}");
    }
}
