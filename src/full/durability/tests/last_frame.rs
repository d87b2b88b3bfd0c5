//! The witness for the last frame reveals damage, and stops no intact directory from starting.
//! [`super::power_loss`] cuts the power while it is written.

use std::assert_matches;

use super::full_disk::almost_no_space;
use super::*;
use crate::durability::format::recent_frames::RECENT_FRAMES_FILE;
use crate::durability::write_ahead_log::last_frame::LastFrameWitness;

/// Returns a log that is on disk, and whose witness says so.
fn witnessed_log(policy: FsyncPolicy) -> ExampleLog {
    let mut example = ExampleLog::new(policy);
    example.driver.fsync().unwrap();
    LastFrameWitness::default().update(&example.driver.log).unwrap();
    example
}

/// Recovers from a copy of `disk` whose log has these bytes.
fn recover_with_log(disk: &ModelDisk, bytes: &[u8]) -> Result<Values> {
    let mut files = disk.all_contents();
    files.insert(FIRST_LOG.into(), bytes.to_vec());
    recover_values(&ModelDisk::with_contents(&files))
}

#[test]
fn damage_to_any_byte_of_the_last_frame_is_refused() {
    for policy in [FsyncPolicy::Always, FsyncPolicy::Everysec] {
        let example = witnessed_log(policy);

        for offset in example.last_frame_offset()..example.bytes().len() {
            let mut changed = example.bytes();
            changed[offset] ^= 1;
            let mut zeroed = example.bytes();
            zeroed[offset..].fill(0);

            for damaged in [changed, zeroed] {
                let recovered = recover_with_log(&example.driver.disk, &damaged);
                assert!(matches!(recovered, Err(Error::Corrupt(_))), "{policy:?}, byte {offset}");
            }
        }
    }
}

/// The copy has read the log first, at any point of any write, and the file `recent` afterwards.
#[test]
fn a_copy_of_a_running_node_starts() {
    let example = witnessed_log(FsyncPolicy::Always);

    for len in (LOG_HEADER_BYTES..example.bytes().len()).step_by(STRIDE) {
        let recovered = recover_with_log(&example.driver.disk, &example.bytes()[..len]);

        let checkpoint = example.checkpoints.iter().rfind(|checkpoint| checkpoint.log_len <= len);
        assert_eq!(recovered.unwrap(), checkpoint.unwrap().values, "{len} bytes");
    }
}

#[test]
fn a_frame_that_awaits_its_fsync_may_still_be_torn() {
    let mut driver = witnessed_log(FsyncPolicy::Everysec).driver;
    driver.put("not on disk", &[1; 100]);
    driver.persist().unwrap();

    LastFrameWitness::default().update(&driver.log).unwrap();

    for disk in driver.disk.after_crashes(30, &mut Random(0)) {
        assert_eq!(driver.verify_recovery(&recover_values(&disk)), Ok(()));
    }
}

#[test]
fn the_last_frame_before_a_full_disk_gets_its_witness() {
    let mut driver = witnessed_log(FsyncPolicy::Always).driver;
    driver.put("acknowledged", &[1]);
    driver.persist().unwrap();
    let acknowledged_len = driver.disk.contents(FIRST_LOG).len();
    driver.disk.set_faults(almost_no_space());
    driver.put("refused", &[2; 50]);
    driver.persist().expect_err("the disk is full");

    LastFrameWitness::default().update(&driver.log).unwrap();

    let mut damaged = driver.disk.contents(FIRST_LOG);
    damaged[acknowledged_len - 1] ^= 1;
    assert_matches!(recover_with_log(&driver.disk, &damaged), Err(Error::Corrupt(_)));
}

#[test]
fn an_idle_node_does_not_write_to_its_disk() {
    let driver = ExampleLog::new(FsyncPolicy::Always).driver;
    let mut witness = LastFrameWitness::default();
    witness.update(&driver.log).unwrap();
    let operations_before = driver.disk.operation_count();

    witness.update(&driver.log).unwrap();

    assert_eq!(driver.disk.operation_count(), operations_before);
}

/// The file system may have no fsync, and then a power loss could keep the note, but not the log.
#[test]
fn fsync_never_gets_no_witness() {
    let example = witnessed_log(FsyncPolicy::Never);

    assert!(!example.driver.disk.all_contents().contains_key(RECENT_FRAMES_FILE));
}
