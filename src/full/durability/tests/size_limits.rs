//! More data than fits into one batch of recovery, one write of a snapshot, or one frame.

use super::*;
use crate::base::uneven::uneven_len;
use crate::durability::compaction::snapshot::{FSYNC_THRESHOLD_BYTES, WRITE_THRESHOLD_BYTES};
use crate::durability::format::frame::Frames;
use crate::durability::format::segment::FRAME_BYTES_MAX;
use crate::durability::recovery::BatchMerger;
use crate::durability::recovery::inspection::inspect;
use crate::durability::recovery::replay::{BATCH_BYTES, RecordBatch, read_segments};
use crate::store::expiry_update::decode_log;
use crate::store::record::Record;

/// The scheduler decides in which order recovery's workers merge their batches. Here a seed does.
#[test]
fn the_batches_of_a_random_log_can_be_merged_in_any_order() {
    const LARGE_VALUE_COUNT: usize = 4;
    const ORDER_COUNT: usize = 6;

    let mut random = Random(1);
    let driver = write_random_log(LARGE_VALUE_COUNT, &mut random);
    let expected = live_values(&driver.store);
    let batches = read_batches(&driver.disk);
    assert_eq!(batches.len(), LARGE_VALUE_COUNT + 1);

    let mut most_deferring_batches = 0;
    for order in 0..ORDER_COUNT {
        let store = KeyValueStore::new();
        let merger = BatchMerger::new(&store);

        let mut deferring_batches = 0;
        let mut remaining: Vec<&RecordBatch> = batches.iter().collect();
        while !remaining.is_empty() {
            let batch = remaining.remove(random.below(remaining.len() as u64) as usize);
            merger.merge(batch).unwrap();
            if has_deferred_update(batch, &store) {
                deferring_batches += 1;
            }
        }
        merger.finish();

        assert!(live_values(&store) == expected, "order {order} recovers other values");
        most_deferring_batches = most_deferring_batches.max(deferring_batches);
    }
    assert!(most_deferring_batches > 1, "no order has deferred the updates of several batches");

    assert!(recover_values(&driver.disk).unwrap() == expected, "the workers recover other values");
}

/// Logs random writes, with large values among them. Each large value has a frame of its own, which
/// ends a batch, and gets its expiry in the next batch.
fn write_random_log(large_value_count: usize, random: &mut Random) -> Driver {
    const WRITES_PER_BATCH: usize = 20;

    let mut driver = Driver::new(FsyncPolicy::Never);
    for number in 0..large_value_count {
        for _ in 0..WRITES_PER_BATCH {
            driver.random_write(random);
        }
        driver.persist().unwrap();

        let key = format!("large{number}");
        driver.put(&key, &vec![b'.'; BATCH_BYTES]);
        driver.persist().unwrap();
        driver.update_expiry(&key);
    }

    driver.persist().unwrap();
    driver
}

/// Returns the batches with records that recovery would pass to its workers.
fn read_batches(disk: &ModelDisk) -> Vec<RecordBatch> {
    let mut recovered = inspect(disk, &recovery_context(disk)).unwrap();

    let mut batches = Vec::new();
    let mut collect = |batch| {
        batches.push(batch);
        Ok(())
    };
    read_segments(disk, &mut recovered, &mut collect).unwrap();

    batches.retain(|batch| !batch.records.is_empty());
    batches
}

/// Whether `store` still lacks an update of a batch that has been merged.
fn has_deferred_update(batch: &RecordBatch, store: &KeyValueStore) -> bool {
    let mut records = decode_log(&batch.records).map(|update| update.unwrap().record);
    records.any(|record| store.version(record.key) < Some(record.version))
}

#[test]
fn a_snapshot_that_is_written_and_fsynced_in_parts_has_every_key() {
    const MEAN_VALUE_BYTES: usize = WRITE_THRESHOLD_BYTES / 3;
    const VALUE_COUNT: usize = FSYNC_THRESHOLD_BYTES as usize / MEAN_VALUE_BYTES + 1;

    // The values bypass the log, so that only the snapshot can bring them back.
    let driver = Driver::new(FsyncPolicy::Always);
    for number in 0..VALUE_COUNT {
        let key = format!("key{number}");
        let value = vec![number as u8; uneven_len(number, MEAN_VALUE_BYTES)];
        let version = Version { time: 1, origin: 1 };
        let record = Record { version, key: key.as_bytes(), value: Some(&value), expiry_ms: None };
        driver.store.apply_record(&record);
    }

    driver.compact().unwrap();

    let recovered = recover_values(&driver.disk.after_power_loss(&mut Random(1))).unwrap();
    assert_eq!(recovered.len(), VALUE_COUNT);
    assert!(recovered == live_values(&driver.store), "a value has changed");
}

/// Recovery takes a longer frame for corruption.
#[test]
fn a_record_that_would_make_a_frame_too_long_starts_the_next_one() {
    let mut frames = Frames::default();
    frames.frame_with_room_for(1).push(b"a");

    // Asking for the room is enough, and saves filling 128 MiB.
    frames.frame_with_room_for(FRAME_BYTES_MAX - 1).push(b"b");
    frames.frame_with_room_for(FRAME_BYTES_MAX - 1).push(b"c");

    // This record would fit into the first frame, but must not overtake the one before it.
    frames.frame_with_room_for(1).push(b"d");

    let records: Vec<&[u8]> = frames.iter().map(|frame| frame.records()).collect();
    assert_eq!(records, [b"ab", b"cd"]);

    frames.clear(0);
    assert_eq!(frames.records_len(), 0, "a frame would be written twice");
}
