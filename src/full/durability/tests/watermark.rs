//! Saving the stable watermark while a compaction runs.
//!
//! A rotation creates the new log first, and switches to it later. A watermark that is saved in
//! between names the old log, which the compaction is about to remove. And whichever log it names,
//! the old one can disappear while the manifest is being put together.

use std::assert_matches;

use super::*;
use crate::durability::disk::files::publish;
use crate::durability::recovery::inspection::inspect;

const SNAPSHOT: SegmentName = SegmentName { number: 2, kind: SegmentKind::Snapshot };
const NEW_LOG: SegmentNumber = 3;
const WATERMARK: Timestamp = Timestamp::MAX;

/// How far the rotation has come when the watermark is saved.
#[derive(Clone, Copy, Debug)]
enum Rotation {
    /// The new log exists, but the old one is still in use.
    Begun,
    Finished,
}

/// When the compaction publishes its snapshot and removes the old log.
#[derive(Clone, Copy, Debug)]
enum Removal {
    /// The directory has been listed for the new manifest, but that is not written yet.
    AfterListing,
    AfterSaving,
}

const ALL_ORDERS: [(Rotation, Removal); 4] = [
    (Rotation::Begun, Removal::AfterSaving),
    (Rotation::Begun, Removal::AfterListing),
    (Rotation::Finished, Removal::AfterSaving),
    (Rotation::Finished, Removal::AfterListing),
];

/// Returns a node that has saved [`WATERMARK`] in the middle of a compaction, and finished both.
fn save_during_compaction(rotation: Rotation, removal: Removal) -> Driver {
    let driver = ExampleLog::new(FsyncPolicy::Always).driver;
    let disk = driver.disk.clone();
    let directory_id = directory_id(&disk).unwrap();

    match rotation {
        Rotation::Begun => drop(driver.log.create_segment(NEW_LOG).unwrap()),
        Rotation::Finished => driver.log.rotate(NEW_LOG).unwrap(),
    }
    snapshot::write_temporary(&disk, SNAPSHOT, directory_id, &driver.store, &[]).unwrap();

    let finish_compaction = move || {
        publish(&disk, &SNAPSHOT.to_string()).unwrap();
        snapshot::remove_replaced_segments(&disk, SNAPSHOT.number, &[]).unwrap();
    };
    match removal {
        Removal::AfterListing => {
            driver.disk.interrupt_next_listing(finish_compaction);
            driver.log.save_stable_watermark(WATERMARK).unwrap();
        }
        Removal::AfterSaving => {
            driver.log.save_stable_watermark(WATERMARK).unwrap();
            finish_compaction();
        }
    }

    assert!(driver.disk.read(FIRST_LOG, 0).is_err(), "the old log must be gone");
    driver
}

/// Returns the watermark with which a member would start. With 0, it counts as an old copy.
fn recover_watermark(disk: &ModelDisk) -> Result<Timestamp> {
    let recovered = inspect(disk, &member_context(disk))?;
    Ok(recovered.stable_watermark.expect("the manifest is up to date"))
}

#[test]
fn a_watermark_that_is_saved_during_a_compaction_survives_a_crash() {
    for (rotation, removal) in ALL_ORDERS {
        let driver = save_during_compaction(rotation, removal);

        for disk in driver.disk.after_crashes(10, &mut Random(1)) {
            assert_eq!(recover_watermark(&disk).unwrap(), WATERMARK, "{rotation:?}, {removal:?}");
            assert_eq!(recover_values(&disk).unwrap(), live_values(&driver.store));
        }
    }
}

#[test]
fn a_manifest_from_the_middle_of_a_compaction_still_reveals_a_missing_segment() {
    for (rotation, removal) in ALL_ORDERS {
        let driver = save_during_compaction(rotation, removal);

        for name in [SNAPSHOT.to_string(), log_name(NEW_LOG)] {
            let mut files = driver.disk.all_contents();
            files.remove(&name).unwrap();

            let result = recover_watermark(&ModelDisk::with_contents(&files));

            let is_refused = matches!(result, Err(Error::Corrupt(_)));
            assert!(is_refused, "{rotation:?}, {removal:?}, without {name}: {result:?}");
        }
    }
}

/// The copy has the manifest from after a delete, and the segments from before it.
#[test]
fn an_old_copy_is_noticed_although_it_has_a_snapshot() {
    let mut driver = ExampleLog::new(FsyncPolicy::Always).driver;
    driver.put("key", b"value");
    driver.compact().unwrap();
    let mut copy = driver.disk.all_contents();

    driver.delete("key");
    driver.log.save_stable_watermark(WATERMARK).unwrap();
    copy.insert(MANIFEST_FILE.into(), driver.disk.contents(MANIFEST_FILE));

    let copy = ModelDisk::with_contents(&copy);
    assert_matches!(recover_watermark(&copy), Err(Error::Corrupt(_)));

    remove_length_lines(&copy);
    assert_eq!(recover_watermark(&copy).unwrap(), 0);
}

/// `--salvage` starts without that snapshot, and so without the deletes that it should have had.
#[test]
fn a_snapshot_of_another_directory_does_not_stand_in_for_the_log() {
    let own = save_during_compaction(Rotation::Begun, Removal::AfterSaving);
    let other = save_during_compaction(Rotation::Begun, Removal::AfterSaving);
    let mut files = own.disk.all_contents();
    files.insert(SNAPSHOT.to_string(), other.disk.contents(&SNAPSHOT.to_string()));

    let disk = ModelDisk::with_contents(&files);
    let context = RecoveryContext { salvage: true, ..recovery_context(&disk) };

    assert_eq!(inspect(&disk, &context).unwrap().stable_watermark, Some(0));
}
