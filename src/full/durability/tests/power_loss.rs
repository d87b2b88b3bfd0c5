//! Cuts the power during each disk operation in turn, and checks that promised writes survive.
//!
//! A process that is only killed at that point leaves another danger: its restart sees changes that
//! are not on disk yet, and must not rely on them, because the power may fail next.

use std::ops::Range;

use super::*;
use crate::durability::compaction::snapshot::WRITE_THRESHOLD_BYTES;
use crate::durability::disk::files::{replace_atomically, temporary_name};

/// The number of random steps in one workload.
const WORKLOAD_STEPS: usize = 16;

/// Runs one workload per seed again and again, cutting the power a little later each time. Returns
/// the first violation of the durability guarantee.
fn simulate_power_losses(policy: FsyncPolicy, seeds: Range<u64>) -> Result<(), String> {
    for seed in seeds {
        for cut in (0..).step_by(STRIDE) {
            let disk = ModelDisk::default();
            disk.cut_power_after(cut);

            let Ok(mut driver) = Driver::start(disk, policy) else {
                continue;
            };
            if run_workload(&mut driver, seed).is_ok() {
                // The workload ended before the cut, so all of its operations have been covered.
                break;
            }

            let mut random = Random((seed << 32) | cut);
            for disk in driver.disk.after_crashes(3, &mut random) {
                if let Err(problem) = check_one_outcome(&driver, &disk, policy, &mut random) {
                    return Err(format!("seed {seed}, crash in operation {cut}: {problem}"));
                }
            }
        }
    }
    Ok(())
}

fn run_workload(driver: &mut Driver, seed: u64) -> Result<()> {
    let mut random = Random(seed);
    for _ in 0..WORKLOAD_STEPS {
        driver.random_step_with_races(&mut random)?;
    }
    Ok(())
}

/// Recovers from `disk`, which is one state that the crash of `driver` may have left.
fn check_one_outcome(
    driver: &Driver,
    disk: &ModelDisk,
    policy: FsyncPolicy,
    random: &mut Random,
) -> Result<(), String> {
    // The power fails during the restart, or right after it.
    disk.cut_power_after(random.below(12));
    let _ = open(disk, &configuration(policy));
    let disk = disk.after_power_loss(random);

    let recovered = recover_values(&disk);
    driver.verify_recovery(&recovered)?;
    assert_eq!(recovered.ok(), recover_values(&disk).ok(), "recovery must be idempotent");

    match open(&disk, &configuration(policy)) {
        Ok(_) => Ok(()),
        Err(error) => Err(format!("the node does not start: {error}")),
    }
}

#[test]
fn promised_writes_survive_a_power_loss() {
    for policy in POLICIES {
        assert_eq!(simulate_power_losses(policy, 0..1), Ok(()), "{policy:?}");
    }
}

#[test]
#[ignore = "full size: minutes"]
fn promised_writes_survive_a_power_loss_full_size() {
    for policy in POLICIES {
        assert_eq!(simulate_power_losses(policy, 100..160), Ok(()), "{policy:?}");
    }
}

/// [`simulate_power_losses`] repeats its workload for each cut, so it can afford only short ones.
/// Here the power fails on a copy of the disk and the workload goes on, so it reaches rarer states.
#[test]
fn promised_writes_survive_a_power_loss_after_any_step() {
    let step_count = if cfg!(debug_assertions) { 100 } else { 1_000 };
    let mut deletes_while_resuming = 0;
    let mut resumptions = 0;
    let mut failed_resumptions = 0;

    for (seed, policy) in POLICIES.into_iter().enumerate() {
        let mut random = Random(seed as u64);
        let mut driver = Driver::new(policy);
        for step in 0..step_count {
            driver.random_step_with_races(&mut random).unwrap();
            if random.one_in(2) {
                driver.fsync().unwrap();
            }

            let recovered = recover_values(&driver.disk.after_power_loss(&mut random));
            assert_eq!(driver.verify_recovery(&recovered), Ok(()), "{policy:?}, step {step}");
        }
        deletes_while_resuming += driver.deletes_while_resuming;
        resumptions += driver.resumptions;
        failed_resumptions += driver.failed_resumptions;
    }

    assert!(deletes_while_resuming > 0, "no delete raced with the end of a full disk");
    assert!(resumptions > 0, "no full disk ended without a snapshot");
    assert!(failed_resumptions > 0, "no log tried to resume too early");
}

/// One of these values fills a batch of recovery, and two fill a write of a snapshot.
#[test]
fn large_values_survive_a_power_loss_after_any_step() {
    let step_count = if cfg!(debug_assertions) { 3 } else { 50 };
    let mut random = Random(0);
    let mut driver = Driver::new(FsyncPolicy::Always);
    driver.padding = vec![b'.'; WRITE_THRESHOLD_BYTES / 2];

    // Begin with a snapshot that has a value left after its first write.
    while driver.store.size().keys < 3 {
        driver.random_write(&mut random);
    }
    driver.persist().unwrap();
    driver.compact().unwrap();

    for step in 0..step_count {
        driver.random_step_with_races(&mut random).unwrap();

        let recovered = recover_values(&driver.disk.after_power_loss(&mut random));
        if let Err(problem) = driver.verify_recovery(&recovered) {
            panic!("step {step}: {problem:.200}");
        }
    }
}

#[test]
fn a_commit_survives_a_power_loss_with_fsync_always() {
    let mut driver = Driver::new(FsyncPolicy::Always);

    driver.put("key", b"value");
    driver.persist().unwrap();

    assert_survives_power_losses(&driver.disk, 20, &live_values(&driver.store));
}

/// Raft's log has the same rule: see `consensus::tests::power_loss`.
#[test]
fn a_graceful_stop_puts_every_write_on_disk_with_any_fsync_policy() {
    for policy in POLICIES {
        let mut driver = Driver::new(policy);

        driver.put("key", b"value");
        driver.log.finish().unwrap();

        assert_survives_power_losses(&driver.disk, 20, &live_values(&driver.store));
    }
}

/// The operating system keeps what a killed process has written.
#[test]
fn a_commit_survives_kill_9_with_any_fsync_policy() {
    for policy in POLICIES {
        let mut driver = Driver::new(policy);

        driver.put("key", b"value");
        driver.persist().unwrap();

        assert_eq!(recover_values(&driver.disk).unwrap(), live_values(&driver.store), "{policy:?}");
    }
}

#[test]
fn a_power_loss_in_any_step_of_a_compaction_loses_nothing() {
    for operation in 0.. {
        let mut driver = Driver::new(FsyncPolicy::Always);
        driver.put("key", b"value");
        driver.persist().unwrap();

        driver.disk.cut_power_after(driver.disk.operation_count() + operation);
        let has_finished = driver.compact().is_ok();

        assert_survives_power_losses(&driver.disk, 10, &live_values(&driver.store));
        if has_finished {
            break;
        }
    }
}

/// A process dies after renaming a snapshot, but before it has fsynced the directory. If the
/// restart removed the older log at once, a power loss could leave neither file. The random
/// workloads rarely hit two such moments in a row, so this tries every pair of disk operations.
#[test]
fn a_kill_and_then_a_power_loss_during_the_restart_lose_nothing() {
    let mut random = Random(0);

    for kill in 0.. {
        let mut driver = Driver::new(FsyncPolicy::Always);
        driver.put("key", b"old");
        driver.persist().unwrap();

        driver.disk.cut_power_after(driver.disk.operation_count() + kill);
        driver.put("key", b"new");
        let has_finished = driver.persist().is_ok() && driver.compact().is_ok();

        let result = check_every_power_loss_in_restart(&driver, &mut random);
        assert_eq!(result, Ok(()), "killed in operation {kill}");
        if has_finished {
            break;
        }
    }
}

/// Restarts the killed `driver` again and again, cutting the power one operation later each time.
fn check_every_power_loss_in_restart(driver: &Driver, random: &mut Random) -> Result<(), String> {
    const OUTCOMES_PER_CUT: usize = 2;

    for cut in 0.. {
        let disk = driver.disk.after_kill();
        disk.cut_power_after(cut);
        let _ = open(&disk, &configuration(FsyncPolicy::Always));

        for _ in 0..OUTCOMES_PER_CUT {
            let recovered = recover_values(&disk.after_power_loss(random));
            if let Err(problem) = driver.verify_recovery(&recovered) {
                return Err(format!("power lost in operation {cut} of the restart: {problem}"));
            }
        }

        // The result of `open` would not tell, because a node also starts on a failing disk.
        let has_finished = disk.operation_count() <= cut;
        if has_finished {
            break;
        }
    }
    Ok(())
}

#[test]
fn a_replaced_file_is_on_disk_when_the_call_returns() {
    let disk = ModelDisk::with_files(&[("file", b"old")]);

    replace_atomically(&disk, "file", "new").unwrap();

    for seed in 0..20 {
        assert_eq!(disk.after_power_loss(&mut Random(seed)).contents("file"), b"new");
    }
}

/// The peers drop tombstones up to the watermark, so this node must not lose its own.
#[test]
fn saving_a_watermark_makes_the_log_durable_whatever_the_policy() {
    let mut driver = Driver::new(FsyncPolicy::Never);
    driver.put("key", b"value");
    driver.fsync().unwrap();
    driver.delete("key");
    driver.persist().unwrap();

    driver.log.save_stable_watermark(Timestamp::MAX).unwrap();

    assert_survives_power_losses(&driver.disk, 20, &Values::new());
}

#[test]
fn a_removed_log_without_a_header_stays_removed_after_a_power_loss() {
    let mut driver = Driver::new(FsyncPolicy::Always);
    driver.put("before", &[1]);
    driver.persist().unwrap();

    // A first power loss leaves a new segment without its header, which the restart removes.
    driver.disk.create(&log_name(2)).unwrap();
    driver.disk.fsync_directory().unwrap();
    driver.restart().unwrap();

    // Now a later segment has frames. If the removed one came back, it would look like corruption.
    driver.put("after", &[2]);
    driver.persist().unwrap();
    for seed in 0..20 {
        let recovered = recover_values(&driver.disk.after_power_loss(&mut Random(seed)));
        assert_eq!(driver.verify_recovery(&recovered), Ok(()), "seed {seed}");
    }
}

#[test]
fn a_key_deleted_on_a_standalone_node_stays_deleted_across_restarts() {
    let mut driver = Driver::new(FsyncPolicy::Always);
    driver.put("key", b"old");
    driver.delete("key");
    driver.persist().unwrap();

    driver.restart().unwrap();
    assert_eq!(driver.store.size(), crate::store::Size::default(), "no tombstone is left");

    driver.compact().unwrap();
    driver.restart().unwrap();
    assert_eq!(live_values(&driver.store), Values::new());
}

/// Another thread can update the manifest right after the compactor has renamed a snapshot.
#[test]
fn the_manifest_never_lists_a_snapshot_that_a_power_loss_can_take_back() {
    let name = SegmentName { number: 2, kind: SegmentKind::Snapshot };

    for operation in 0.. {
        let disk = ModelDisk::default();
        let (store, log) = open(&disk, &configuration(FsyncPolicy::Always)).unwrap();
        log.rotate(3).unwrap();
        snapshot::write_temporary(&disk, name, directory_id(&disk).unwrap(), &store, &[]).unwrap();
        disk.rename(&temporary_name(&name.to_string()), &name.to_string()).unwrap();

        disk.cut_power_after(disk.operation_count() + operation);
        let has_finished = log.save_stable_watermark(Timestamp::MAX).is_ok();

        assert_survives_power_losses(&disk, 10, &Values::new());
        if has_finished {
            break;
        }
    }
}
