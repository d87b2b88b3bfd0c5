//! A disk that hangs instead of failing.

use std::cell::Cell;
use std::thread;
use std::time::{Duration, Instant};

use super::*;
use crate::base::locks::poll;

const LONG_WAIT: Duration = Duration::from_secs(60);

/// Returns whether the log would report a stall if nothing happened for a long time on `clock`.
fn would_report_stall(log: &WriteAheadLog, clock: &Cell<Instant>) -> bool {
    for _ in 0..LONG_WAIT.as_secs() {
        log.stalls.stall_duration_at(clock.get());
        clock.set(clock.get() + Duration::from_secs(1));
    }
    log.stalls.stall_duration_at(clock.get()).is_some()
}

/// Runs `operation` on a log with one unwritten record, while the disk hangs. Asserts that the log
/// reports a stall, and that the report ends when the disk responds.
#[track_caller]
fn assert_stall_is_reported(faults: Faults, operation: impl FnOnce(&WriteAheadLog) + Send) {
    let clock = Cell::new(Instant::now());
    let disk = ModelDisk::default();
    let (store, log) = open(&disk, &configuration(FsyncPolicy::Everysec)).unwrap();
    put(&store, &log, 1, "key", 1);
    assert!(!would_report_stall(&log, &clock), "an idle log is not stalled");

    disk.set_faults(faults);
    let was_reported = thread::scope(|scope| {
        scope.spawn(|| operation(&log));
        let was_reported = poll(LONG_WAIT, || would_report_stall(&log, &clock), |stalled| *stalled);
        disk.set_faults(Faults::default());
        was_reported
    });

    assert!(was_reported);
    assert!(!would_report_stall(&log, &clock), "the disk has responded");
}

/// Runs `act` while the log reports an fsync that has been hanging for ten seconds. Other fsyncs
/// still succeed, and the first of them ends the report.
pub fn during_stall<R>(log: &WriteAheadLog, act: impl FnOnce() -> R) -> R {
    log.stalls.fsyncs.watch(|| {
        for half_seconds_ago in (0..=20).rev() {
            let sampled_at = Instant::now() - Duration::from_millis(500) * half_seconds_ago;
            log.stalls.stall_duration_at(sampled_at);
        }
        act()
    })
}

fn hanging_write() -> Faults {
    Faults { write_hangs: true, ..Faults::default() }
}

fn hanging_fsync() -> Faults {
    Faults { fsync_hangs: true, ..Faults::default() }
}

#[test]
fn a_hanging_write_is_a_stall() {
    assert_stall_is_reported(hanging_write(), |log| log.persist(log.end()).unwrap());
}

#[test]
fn a_hanging_fsync_is_a_stall() {
    assert_stall_is_reported(hanging_fsync(), |log| log.fsync().unwrap());
}

#[test]
fn a_hang_in_either_step_of_a_rotation_is_a_stall() {
    assert_stall_is_reported(hanging_fsync(), |log| {
        log.create_segment(log.reserve_numbers()).unwrap();
    });

    // `rotate` would hang in its first step. Its second is the same as in `end_preallocation`.
    assert_stall_is_reported(hanging_fsync(), |log| {
        log.end_preallocation().unwrap();
    });
}

#[test]
fn a_busy_disk_that_makes_progress_is_not_stalled() {
    let (_store, log) = open(&ModelDisk::default(), &configuration(FsyncPolicy::Always)).unwrap();
    let start = Instant::now();

    // Each sample finds a write in flight, but never the same one.
    for secs in 0..LONG_WAIT.as_secs() {
        let now = start + Duration::from_secs(secs);
        assert_eq!(log.stalls.writes.watch(|| log.stalls.stall_duration_at(now)), None);
    }
}

#[test]
fn a_pause_of_the_process_during_an_fsync_is_not_a_stall() {
    let (_store, log) = open(&ModelDisk::default(), &configuration(FsyncPolicy::Always)).unwrap();
    let paused_at = Instant::now();

    let stall = log.stalls.fsyncs.watch(|| {
        log.stalls.stall_duration_at(paused_at);
        log.stalls.stall_duration_at(paused_at + LONG_WAIT)
    });

    assert_eq!(stall, None);
}
