//! An export returns the values of its instant whatever happens to the store, or it fails.

use super::*;
use crate::base::key_prefix::stored_key;
use crate::base::random::Random;
use crate::store::version::Version;

const MIB: u64 = 1024 * 1024;
const DATABASES: [u8; 3] = [0, 1, 15];

#[test]
fn overlapping_exports_each_return_the_values_of_their_own_instant() {
    const STEPS: u64 = 3_000;
    const STEPS_BETWEEN_EXPORTS: u64 = 500;

    for seed in 0..5 {
        let mut random = Random(seed);
        let store = Arc::new(KeyValueStore::new());
        let mut exports = Vec::new();

        for time in 1..STEPS {
            change_randomly(&store, time, &mut random);

            if time % STEPS_BETWEEN_EXPORTS == 0 {
                let export = Export::begin(&store, &DATABASES, time, Some(u64::MAX));
                exports.push((export, Vec::new(), list_live_values(&store, time)));
            }
            for (export, read, _expected) in &mut exports {
                if random.one_in(10) {
                    read.extend(export.next_page(1).unwrap());
                }
            }
        }

        for (mut export, mut read, expected) in exports {
            read.extend(read_rest(&mut export).unwrap());
            assert_eq!(sort_records(&read), expected, "seed {seed}");
            assert_eq!(export.undo_bytes(), 0, "seed {seed}");
        }
    }
}

#[test]
fn a_key_costs_one_copy_however_often_it_changes() {
    let store = Arc::new(KeyValueStore::new());
    write_large_values(&store, 1, 1);
    let _export = Export::begin(&store, &[0], 0, None);

    write_large_values(&store, 1, 2);
    let bytes = store.undo_bytes();
    write_large_values(&store, 1, 3);

    assert!((MIB..2 * MIB).contains(&bytes), "{bytes}");
    assert_eq!(store.undo_bytes(), bytes);
}

#[test]
fn a_change_of_the_expiry_keeps_no_copy() {
    let store = Arc::new(KeyValueStore::new());
    write_large_values(&store, 1, 1);
    let instant_ms = 10;
    let expected = list_live_values(&store, instant_ms);
    let mut export = Export::begin(&store, &[0], instant_ms, None);

    // A late write from a peer can even bring an expiry that is before the instant.
    let value = store.lock_for_read(b"0").entry().unwrap().clone();
    for time in 2..4 {
        let version = Version { time, origin: 1 };
        store.apply_record(&Record { version, expiry_ms: Some(time), ..value.record() });
    }

    assert!(store.undo_bytes() < 1_000);
    assert!(sort_records(&read_rest(&mut export).unwrap()) == expected);
}

#[test]
fn a_write_of_the_same_value_or_of_nothing_keeps_no_copy() {
    let store = Arc::new(KeyValueStore::new());
    write_large_values(&store, 2, 1);
    let _export = Export::begin(&store, &[0], 0, None);

    write_large_values(&store, 1, 1);
    // A refused `SET NX` does this.
    drop(store.lock_for_write(b"1"));

    assert!(store.undo_bytes() < 1_000);
}

#[test]
fn the_store_reports_the_memory_of_all_its_exports() {
    let store = Arc::new(KeyValueStore::new());
    write_large_values(&store, 1, 1);
    let exports = [(); 3].map(|()| Export::begin(&store, &[0], 0, None));

    write_large_values(&store, 1, 2);

    assert!((3 * MIB..4 * MIB).contains(&store.undo_bytes()));
    drop(exports);
    assert_eq!(store.undo_bytes(), 0);
}

#[test]
fn a_page_begins_with_the_copies() {
    let store = Arc::new(KeyValueStore::new());
    write_large_values(&store, 10, 1);
    let mut export = Export::begin(&store, &[0], 0, None);

    write_large_values(&store, 2, 2);
    export.next_page(2 * MIB as usize).unwrap();

    assert!(store.undo_bytes() < 1_000);
}

#[test]
fn an_export_fails_only_once_its_copies_exceed_the_free_memory_and_the_margin() {
    const VALUE_COUNT: u64 = 70;

    // A store can exceed its limit, as in the last two rows.
    for (limit_mib, overwritten_count, fails) in [
        (None, 70, false),
        (Some(74), 35, false),
        (Some(74), 37, true),
        (Some(1), 31, false),
        (Some(1), 33, true),
    ] {
        let store = Arc::new(KeyValueStore::new());
        write_large_values(&store, VALUE_COUNT, 1);
        let mut export = Export::begin(&store, &[0], 0, limit_mib.map(|mib| mib * MIB));

        write_large_values(&store, overwritten_count, 2);

        let context = format!("{limit_mib:?} MiB, {overwritten_count} values");
        assert_eq!(store.undo_bytes() == 0, fails, "{context}");
        assert_eq!(read_rest(&mut export).is_err(), fails, "{context}");
        assert_eq!(export.next_page(1).is_err(), fails, "{context}");
    }
}

#[test]
fn an_export_of_a_full_store_survives_the_deletion_of_all_values() {
    const VALUE_COUNT: u64 = 40;

    let store = Arc::new(KeyValueStore::new());
    write_large_values(&store, VALUE_COUNT, 1);
    let mut export = Export::begin(&store, &[0], 0, Some(VALUE_COUNT * MIB));

    store.remove_before(Version { time: 2, origin: 1 });

    assert!(store.undo_bytes() > VALUE_COUNT * MIB);
    assert_eq!(read_rest(&mut export).unwrap().len() as u64, VALUE_COUNT);
}

#[test]
fn exports_share_the_margin_and_the_one_that_keeps_the_most_gives_way() {
    const VALUE_COUNT: u64 = 20;

    let store = Arc::new(KeyValueStore::new());
    write_large_values(&store, VALUE_COUNT, 1);
    let mut exports = [(); 3].map(|()| Export::begin(&store, &[0], 0, Some(MIB)));

    write_large_values(&store, 10, 2);
    exports[0].next_page(10 * MIB as usize).unwrap();
    exports[2].next_page(10 * MIB as usize).unwrap();
    write_large_values(&store, VALUE_COUNT, 3);

    assert_eq!(exports.map(|mut export| read_rest(&mut export).is_err()), [false, true, false]);
}

#[test]
fn without_a_limit_every_export_but_the_last_gives_way() {
    // Even one export's copies exceed half of this many MiB and the margin.
    const VALUE_COUNT: u64 = 70;

    let store = Arc::new(KeyValueStore::new());
    write_large_values(&store, VALUE_COUNT, 1);
    let mut exports = [(); 3].map(|()| Export::begin(&store, &[0], 0, None));

    write_large_values(&store, VALUE_COUNT, 2);

    assert_eq!(exports.iter_mut().filter_map(|export| read_rest(export).ok()).count(), 1);
}

#[test]
fn a_dropped_export_leaves_nothing_behind() {
    let store = Arc::new(KeyValueStore::new());
    write_large_values(&store, 2, 1);
    let export = Export::begin(&store, &[0], 0, Some(MIB));
    write_large_values(&store, 2, 2);

    drop(export);

    assert!((0..SHARDS).all(|index| store.lock(index).exports.is_empty()));
}

/// Changes the map in one of the ways that either mode has.
fn change_randomly(store: &KeyValueStore, time: u64, random: &mut Random) {
    const KEYS_PER_DATABASE: u64 = 100;

    let database = DATABASES[random.below(DATABASES.len() as u64) as usize];
    let name = random.below(KEYS_PER_DATABASE).to_string();
    let key = stored_key(database, name.as_bytes());
    let version = Version { time, origin: 1 };
    // With so few values, many writes change only the expiry.
    let value = random.below(3).to_string();
    let delete = Record { version, key: &key, value: None, expiry_ms: None };
    let put = Record { value: Some(value.as_bytes()), ..delete };

    match random.below(200) {
        0 => store.remove_before(Version { time: time / 2, origin: 1 }),
        1 => store.restamp_after(time / 2, version),
        2..40 => _ = store.merge(&Record { expiry_ms: Some(time + 100), ..put }, |_| 0),
        40..60 => _ = store.merge(&delete, |_| 0),
        60..80 => _ = store.expire(&key, time, || random.one_in(2)),
        80..100 => store.apply_record(&delete),
        // A write that changes nothing still takes the entry out, and puts it back.
        100..120 => drop(store.lock_for_write(&key)),
        _ => store.apply_record(&put),
    }
}

/// Gives the first `count` keys a value of 1 MiB.
fn write_large_values(store: &KeyValueStore, count: u64, time: u64) {
    let value = vec![time as u8; MIB as usize];
    let version = Version { time, origin: 1 };
    for number in 0..count {
        let key = number.to_string();
        let record = Record { version, key: key.as_bytes(), value: Some(&value), expiry_ms: None };
        store.apply_record(&record);
    }
}

fn read_rest(export: &mut Export) -> Result<Vec<Entry>, UndoLogsDiscarded> {
    export.next_page(usize::MAX)
}

fn list_live_values(store: &KeyValueStore, now_ms: u64) -> Vec<Vec<u8>> {
    let mut values = Vec::new();
    for index in 0..SHARDS {
        store.for_each_in_shard(index, |entry| {
            if entry.record().live_version(now_ms).is_some() {
                values.push(entry.clone());
            }
        });
    }
    sort_records(&values)
}

/// Entries compare by their keys alone, so this returns their bytes, without the versions.
fn sort_records(entries: &[Entry]) -> Vec<Vec<u8>> {
    let version = Version { time: 1, origin: 1 };
    let encode = |entry: &Entry| Entry::new(&Record { version, ..entry.record() }).bytes().to_vec();
    let mut records: Vec<Vec<u8>> = entries.iter().map(encode).collect();
    records.sort();
    records
}
