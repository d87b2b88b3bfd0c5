//! Writes that race with commits, fsyncs and compactions.

use std::thread;

use super::*;
use crate::durability::disk::files::temporary_name;
use crate::store::digest::{key_hash, shard_of};
use crate::store::record::Record;

#[test]
fn no_record_is_lost_while_writers_race_with_compaction() {
    for policy in POLICIES {
        let disk = ModelDisk::default();
        let (store, log) = &open(&disk, &configuration(policy)).unwrap();

        thread::scope(|scope| {
            for writer in 0..4 {
                scope.spawn(move || {
                    for i in 0..500 {
                        let position = put(store, log, writer, &format!("{writer}:{}", i % 50), i);
                        if i % 7 == 0 {
                            log.persist(position).unwrap();
                        }
                    }
                    log.persist(log.end()).unwrap();
                });
            }

            for _ in 0..4 {
                snapshot::compact(log, store, None).unwrap();
                log.fsync().unwrap();
            }
        });

        assert_eq!(recover_values(&disk).unwrap(), live_values(store));
        assert_eq!(live_values(store).len(), 4 * 50);
    }
}

/// The second client's record has been written for it, but the fsync has not returned.
#[test]
fn a_commit_does_not_mistake_a_running_fsync_for_a_finished_one() {
    let disk = ModelDisk::default();
    let (store, log) = &open(&disk, &configuration(FsyncPolicy::Always)).unwrap();
    let first = put(store, log, 1, "first", 1);
    let second = put(store, log, 2, "second", 2);
    disk.set_faults(Faults { fsync_hangs: true, ..Faults::default() });

    let persisted_during_fsync = thread::scope(|scope| {
        scope.spawn(|| log.persist(first).unwrap());
        while log.unwritten_bytes(second) > 0 {
            thread::yield_now();
        }

        let persisted = log.persisted_position();
        disk.set_faults(Faults::default());
        persisted
    });

    assert_eq!(persisted_during_fsync, 0);
    assert_eq!(log.persisted_position(), second);
}

/// The operating system promises nothing about bytes that arrive during an fsync. If they counted
/// as synced, the next fsync would be skipped, even one that a vote or a peer's reply waits for.
#[test]
fn an_fsync_does_not_cover_a_record_that_was_written_while_it_ran() {
    let disk = ModelDisk::default();
    let (store, log) = &open(&disk, &configuration(FsyncPolicy::Everysec)).unwrap();
    let before = put(store, log, 1, "before", 1);
    disk.set_faults(Faults { fsync_hangs: true, ..Faults::default() });

    let during = thread::scope(|scope| {
        scope.spawn(|| log.fsync().unwrap());
        while log.unwritten_bytes(before) > 0 {
            thread::yield_now();
        }

        let during = put(store, log, 1, "during", 2);
        log.persist(during).unwrap();
        disk.set_faults(Faults::default());
        during
    });
    assert!(log.is_synced(before));
    assert!(!log.is_synced(during), "this record needs an fsync of its own");

    log.fsync().unwrap();
    assert!(log.is_synced(during));
}

/// A rotation fsyncs the old segment twice, and clients may write in between.
#[test]
fn a_write_during_a_rotation_is_on_disk_before_the_new_segment_is_used() {
    let disk = ModelDisk::default();
    let (store, log) = &open(&disk, &configuration(FsyncPolicy::Everysec)).unwrap();
    let before = put(store, log, 1, "before", 1);

    thread::scope(|scope| {
        // Creating the new segment takes this lock, so the rotation stops after its first fsync.
        let _manifest = log.hold_manifest();
        scope.spawn(|| log.rotate(log.reserve_numbers() + 1).unwrap());
        while !log.is_synced(before) {
            thread::yield_now();
        }
        log.persist(put(store, log, 1, "during", 2)).unwrap();
    });
    put(store, log, 1, "after", 3);
    log.fsync().unwrap();

    assert_survives_power_losses(&disk, 20, &live_values(store));
}

/// The snapshot lacks the write, so the write must be in a segment that the snapshot leaves alone.
#[test]
fn a_write_to_a_shard_that_a_snapshot_has_already_copied_survives() {
    let disk = ModelDisk::default();
    let (store, log) = &open(&disk, &configuration(FsyncPolicy::Always)).unwrap();
    let [early_key, _, _] = keys_in_copy_order();

    interrupt_snapshot(&disk, store, log, || {
        log.persist(put(store, log, 1, early_key, 2)).unwrap();
    });

    let recovered = recover_values(&disk).unwrap();
    assert!(recovered == live_values(store), "the write is lost");
}

/// The snapshot has only the second key, because the first key's shard was copied before the write.
#[test]
fn a_write_of_two_keys_during_a_snapshot_survives_completely_or_not_at_all() {
    let disk = ModelDisk::default();
    let (store, log) = &open(&disk, &configuration(FsyncPolicy::Everysec)).unwrap();
    let [early_key, _, late_key] = keys_in_copy_order();

    interrupt_snapshot(&disk, store, log, || {
        put_atomically(store, log, &[early_key, late_key], b"new", 2);
    });

    let values = recover_values(&disk.after_power_loss(&mut Random(1))).unwrap();
    let is_new = |key: &str| values.get(key).is_some_and(|value| value == b"new");
    assert_eq!(is_new(early_key), is_new(late_key));
}

/// Returns three keys in the order in which a snapshot copies their shards.
fn keys_in_copy_order() -> [&'static str; 3] {
    let mut keys = ["a", "b", "c"];
    keys.sort_by_key(|key| shard_of(key_hash(key.as_bytes())));
    keys
}

/// Compacts a new log. Calls `write` when the snapshot has the first of [`keys_in_copy_order`], and
/// has not reached the last.
fn interrupt_snapshot(
    disk: &ModelDisk,
    store: &KeyValueStore,
    log: &WriteAheadLog,
    write: impl FnOnce(),
) {
    let [early_key, middle_key, _] = keys_in_copy_order();

    // This value is large enough for the snapshot to write it out as soon as it has copied it.
    let large_value = vec![1; snapshot::WRITE_THRESHOLD_BYTES];
    put_atomically(store, log, &[early_key], &large_value, 1);
    let has_copied_early_key = || {
        let file = disk.read(&temporary_name("0000000002.snapshot"), 0);
        file.is_ok_and(|file| file.file_len > large_value.len() as u64)
    };

    thread::scope(|scope| {
        // `with_entry` holds the lock of the middle shard, so the snapshot cannot get past it.
        store.with_entry(middle_key.as_bytes(), |_| {
            scope.spawn(|| snapshot::compact(log, store, None).unwrap());
            while !has_copied_early_key() {
                thread::yield_now();
            }
            write();
        });
    });
}

fn put_atomically(
    store: &KeyValueStore,
    log: &WriteAheadLog,
    keys: &[&str],
    value: &[u8],
    time: Timestamp,
) {
    let version = Version { time, origin: 1 };
    let mut records = Vec::new();
    for key in keys {
        records.push(Record { version, key: key.as_bytes(), value: Some(value), expiry_ms: None });
    }

    let keep_tombstones = false;
    let mut shards = store.lock_keys(records.iter().map(|record| record.key));
    shards.put_all(&records, keep_tombstones, |encoded| log.append(encoded));
}
