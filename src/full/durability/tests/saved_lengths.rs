//! The manifest must never claim more than is on disk, or a healthy node would refuse to start. Nor
//! may it forget what was there. [`super::file_faults`] tests the damage that it reveals.

use std::time::Duration;

use super::log_user::{LogUser, ROLES, Role, newest_log, segments_of};
use super::*;
use crate::durability::format::manifest;
use crate::durability::recovery::inspection::inspect;

/// Does everything that writes the manifest, mostly with frames that await their fsync.
fn run_three_times(disk: &ModelDisk, role: Role, policy: FsyncPolicy) -> Result<()> {
    let start = || LogUser::start_with(disk, role, FsyncSupport::Available, &configuration(policy));

    // This run is killed, and the next one leaves an empty log.
    start()?.write_frames(1)?;
    start()?.log.finish()?;

    let node = start()?;
    node.write_frames(1)?;
    node.advance_watermark()?;
    node.write_frames(1)?;
    node.compact()?;
    node.write_frames(1)?;
    node.log.finish()?;

    // A request can still arrive before the process exits.
    node.write_frames(1)
}

/// Crashes in every disk operation, with `outcomes` different power losses and with a kill.
fn check_restart_after_every_crash(role: Role, policy: FsyncPolicy, outcomes: usize) {
    /// About how many disk operations a start takes.
    const START_OPERATIONS: u64 = 20;

    for cut in 0.. {
        let disk = ModelDisk::default();
        disk.cut_power_after(cut);
        let has_finished = run_three_times(&disk, role, policy).is_ok();

        let mut random = Random(cut);
        for crashed in disk.after_crashes(outcomes, &mut random) {
            // A refusal changes nothing, so the second start would repeat it.
            crashed.cut_power_after(random.below(START_OPERATIONS));
            let _ = LogUser::start(&crashed, role);

            if let Err(error) = LogUser::start(&crashed.after_power_loss(&mut random), role) {
                panic!("{role:?}, {policy:?}, crash in operation {cut}: {error}");
            }
        }
        if has_finished {
            break;
        }
    }
}

#[test]
fn no_power_loss_causes_a_refusal() {
    check_restart_after_every_crash(Role::Standalone, FsyncPolicy::Never, 1);
    check_restart_after_every_crash(Role::Raft, FsyncPolicy::Always, 1);
}

#[test]
#[ignore = "full size: every role and policy"]
fn no_power_loss_causes_a_refusal_full_size() {
    for role in ROLES {
        for policy in POLICIES {
            check_restart_after_every_crash(role, policy, 10);
        }
    }
}

#[test]
fn a_write_after_the_last_fsync_is_not_part_of_the_saved_length() {
    let mut driver = Driver::new(FsyncPolicy::Never);
    driver.put("late", b"value");
    driver.persist().unwrap();

    driver.log.save_final_length();

    for disk in driver.disk.after_crashes(10, &mut Random(0)) {
        assert_eq!(driver.verify_recovery(&recover_values(&disk)), Ok(()));
    }
}

/// Without fsync, a power loss can keep the manifest, and lose all of the log that it describes.
#[test]
fn a_file_system_without_fsync_gets_no_saved_lengths() {
    let never = configuration(FsyncPolicy::Never);

    for role in ROLES {
        let disk = ModelDisk::default();
        let start = || LogUser::start_with(&disk, role, FsyncSupport::Missing, &never).unwrap();
        start().write_frames(1).unwrap();
        start().write_frames(1).unwrap();

        disk.truncate_and_sync(&newest_log(&disk), 0, 0).unwrap();

        assert_eq!(start().store.size().keys, 1, "{role:?}");
    }
}

#[test]
fn without_fsync_a_power_loss_after_a_stop_does_not_make_a_member_an_old_copy() {
    let disk = ModelDisk::default();
    let never = configuration(FsyncPolicy::Never);
    let node = LogUser::start_with(&disk, Role::Member, FsyncSupport::Missing, &never).unwrap();
    node.write_frames(1).unwrap();
    node.log.finish().unwrap();

    disk.truncate_and_sync(FIRST_LOG, 0, LOG_HEADER_BYTES as u64).unwrap();

    let restarted = LogUser::start(&disk, Role::Member).unwrap();
    assert_eq!(restarted.log.stable_watermark(), node.log.stable_watermark());
}

#[test]
fn a_raft_manifest_without_length_lines_still_protects_the_newest_log() {
    let disk = ModelDisk::default();
    let never = configuration(FsyncPolicy::Never);
    let node = LogUser::start_with(&disk, Role::Raft, FsyncSupport::Missing, &never).unwrap();
    node.write_frames(1).unwrap();
    node.log.finish().unwrap();

    disk.truncate_and_sync(&newest_log(&disk), 0, SegmentKind::RaftLog.header_bytes()).unwrap();

    assert!(matches!(LogUser::start(&disk, Role::Raft), Err(Error::Corrupt(_))));
}

#[test]
fn a_log_whose_only_frame_was_torn_is_not_missed() {
    let disk = ModelDisk::default();
    LogUser::start(&disk, Role::Standalone).unwrap();
    disk.overwrite(FIRST_LOG, LOG_HEADER_BYTES as u64, b"torn").unwrap();
    LogUser::start(&disk, Role::Standalone).unwrap();

    disk.remove(FIRST_LOG).unwrap();

    LogUser::start(&disk, Role::Standalone).expect("nothing is lost");
}

/// The node stops before its compactor has noticed the loss.
#[test]
fn a_graceful_stop_does_not_hide_a_segment_that_was_just_removed() {
    /// A log of an earlier run or a new snapshot, then a rotated log, and the current one.
    const SEGMENT_COUNT: usize = 3;

    for role in ROLES {
        for compacts in [false, true] {
            for index in 0..SEGMENT_COUNT {
                let disk = ModelDisk::default();
                LogUser::start(&disk, role).unwrap().write_frames(1).unwrap();
                let node = LogUser::start(&disk, role).unwrap();
                if compacts {
                    node.compact().unwrap();
                }
                node.write_frames(1).unwrap();
                node.rotate().unwrap();
                node.write_frames(1).unwrap();

                let name = segments_of(&disk)[index].to_string();
                disk.remove(&name).unwrap();
                node.log.finish().unwrap();

                let error = LogUser::start(&disk, role).map(drop).expect_err(&name);
                assert!(error.to_string().contains(&format!("{name} is missing")), "{error}");
            }
        }
    }
}

/// The manifest learns of a snapshot only when it is next written.
#[test]
fn a_log_stays_listed_until_the_manifest_lists_the_snapshot_that_replaces_it() {
    let driver = ExampleLog::new(FsyncPolicy::Always).driver;
    driver.compact().unwrap();

    driver.disk.remove("0000000002.snapshot").unwrap();
    driver.log.finish().unwrap();
    assert!(matches!(recover_values(&driver.disk), Err(Error::Corrupt(_))));

    driver.compact().unwrap();
    driver.log.finish().unwrap();
    assert_eq!(manifest::read(&driver.disk).unwrap().segments, segments_of(&driver.disk));
}

/// A copy of a running node can have the beginning of a log, and the snapshot that replaces it.
#[test]
fn a_log_that_a_snapshot_replaces_may_be_shorter_than_its_saved_length() {
    let disk = ModelDisk::default();
    LogUser::start(&disk, Role::Standalone).unwrap().write_frames(1).unwrap();
    let header = disk.contents(FIRST_LOG)[..LOG_HEADER_BYTES].to_vec();
    LogUser::start(&disk, Role::Standalone).unwrap().compact().unwrap();

    let mut copy = disk.all_contents();
    copy.insert(FIRST_LOG.into(), header);

    let node = LogUser::start(&ModelDisk::with_contents(&copy), Role::Standalone).unwrap();
    assert_eq!(node.store.size().keys, 1);
}

/// Otherwise a retry would succeed at once, and the node would report a watermark that it forgets.
#[test]
fn a_watermark_that_could_not_be_saved_does_not_count() {
    let disk = ModelDisk::default();
    let node = LogUser::start(&disk, Role::Member).unwrap();
    let saved = node.log.stable_watermark();

    disk.set_faults(Faults { free_bytes: Some(0), ..Faults::default() });
    node.advance_watermark().expect_err("the disk is full");

    assert_eq!(node.log.stable_watermark(), saved);
}

#[test]
fn a_segment_that_is_newer_than_the_current_log_does_not_make_the_manifest_outdated() {
    let disk = ModelDisk::default();
    let node = LogUser::start(&disk, Role::Standalone).unwrap();
    disk.create("0000000003.log").unwrap();

    node.log.finish().unwrap();

    assert_eq!(manifest::read(&disk).unwrap().segments, segments_of(&disk));
}

#[test]
fn a_viewer_does_not_hold_a_newer_manifest_against_the_files_that_it_saw() {
    let driver = ExampleLog::new(FsyncPolicy::Always).driver;
    let context = RecoveryContext { is_viewing: true, ..recovery_context(&driver.disk) };
    let log = Arc::clone(&driver.log);
    driver.disk.interrupt_next_listing(move || log.rotate(log.reserve_numbers()).unwrap());

    assert_eq!(inspect(&driver.disk, &context).unwrap().first_damage, None);
}

/// The viewer reads the manifest, the recent frames and the log one after the other. Here the node
/// writes before each of those reads in turn, by as much as several preallocations.
#[test]
fn a_viewer_never_finds_the_log_of_a_running_raft_node_short() {
    // The viewer needs three reads. The margin is for one that reads a file again.
    const READS_MAX: u64 = 5;
    let follow_ups: [fn(&LogUser) -> Result<()>; 3] =
        [|_| Ok(()), LogUser::rotate, |node| node.log.finish()];

    for reads in 0..READS_MAX {
        for frames in 1..20 {
            for follow_up in follow_ups {
                let disk = ModelDisk::default();
                let node = LogUser::start(&disk, Role::Raft).unwrap();
                node.write_frames(3).unwrap();
                let log_kind = SegmentKind::RaftLog;
                let context =
                    RecoveryContext { is_viewing: true, log_kind, ..recovery_context(&disk) };
                disk.interrupt_after_reads(reads, move || {
                    node.write_frames(frames).unwrap();
                    follow_up(&node).unwrap();
                    node.write_frames(2).unwrap();
                });

                let found = inspect(&disk, &context).unwrap();

                let damage = found.first_damage.or(found.short_log);
                assert_eq!(damage, None, "{frames} frames after {reads} reads");
            }
        }
    }
}

/// An idle node has nothing to lose, so a disk that hangs must not make its stop fail.
#[test]
fn a_stop_succeeds_if_only_the_saving_of_the_length_times_out() {
    let disk = ModelDisk::default();
    let store = KeyValueStore::new();
    let durability = Durability::on_model_disk(&disk, &configuration(FsyncPolicy::Never), &store);
    disk.set_faults(Faults { fsync_hangs: true, ..Faults::default() });

    let when_idle = durability.fsync_with_timeout(Duration::ZERO);
    put(&store, &durability.log, 1, "key", 1);
    let after_write = durability.fsync_with_timeout(Duration::ZERO);
    disk.set_faults(Faults::default());

    when_idle.unwrap();
    after_write.expect_err("the write is not on disk");
}
