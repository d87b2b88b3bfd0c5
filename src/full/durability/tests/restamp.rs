//! `--restamp` gives records from the future a new version, and nothing else does.

use std::time::Duration;

use super::*;
use crate::base::clock::cluster_time_ms;
use crate::base::types::timestamp_from_millis;
use crate::durability::recovery::clock_repair::check_future_timestamps;
use crate::durability::recovery::inspection::Recovered;

const HOUR_MS: i64 = 3_600_000;
const DAY_MS: i64 = 24 * HOUR_MS;
/// The default of `--max-clock-skew`.
const SKEW_MAX: Duration = Duration::from_secs(60);

/// What a store holds for one key.
#[derive(Debug, PartialEq)]
struct StoredRecord {
    version: Version,
    /// `None` for a tombstone.
    value: Option<Vec<u8>>,
}

/// Returns all records by key, including tombstones.
fn all_records(store: &KeyValueStore) -> BTreeMap<String, StoredRecord> {
    let mut records = BTreeMap::new();
    for shard in 0..SHARDS {
        store.for_each_in_shard(shard, |entry| {
            let key = String::from_utf8_lossy(entry.key()).into_owned();
            let value = entry.value().map(<[u8]>::to_vec);
            records.insert(key, StoredRecord { version: entry.version(), value });
        });
    }
    records
}

/// Like [`all_records`], but without the versions.
fn values_and_tombstones(store: &KeyValueStore) -> BTreeMap<String, Option<Vec<u8>>> {
    all_records(store).into_iter().map(|(key, record)| (key, record.value)).collect()
}

fn with_restamp() -> Configuration {
    Configuration { restamp: true, ..without_restamp() }
}

fn without_restamp() -> Configuration {
    let configuration = configuration(FsyncPolicy::Always);
    assert_eq!(configuration.replication.clock_skew_max, SKEW_MAX);
    configuration
}

/// Like [`open`], but keeps the tombstones and returns what recovery found.
fn restart(disk: &ModelDisk, configuration: &Configuration) -> Result<(KeyValueStore, Recovered)> {
    let store = KeyValueStore::new();
    let opened = open_files(
        Arc::new(disk.clone()),
        FsyncSupport::Available,
        configuration,
        RecoveryTarget::Store(&store),
    )?;
    Ok((store, opened.recovered))
}

/// Returns a directory in which three keys are too far in the future, and three are not.
fn disk_with_future_records() -> ModelDisk {
    let disk = ModelDisk::default();
    let (store, log) = open(&disk, &without_restamp()).unwrap();
    let now_ms = cluster_time_ms();
    let keep_tombstone = true;

    for (key, value, ahead_ms) in [
        ("past", Some("1"), -HOUR_MS),
        ("past gone", None, -HOUR_MS),
        ("within", Some("2"), 50_000),
        ("changed", Some("before"), -HOUR_MS),
        ("changed", Some("in the future"), DAY_MS),
        ("future", Some(""), 366 * DAY_MS),
        ("future gone", Some("was there"), DAY_MS),
        ("future gone", None, DAY_MS + 1),
    ] {
        let time = timestamp_from_millis(now_ms.saturating_add_signed(ahead_ms));
        let version = Version { time, origin: 0xA1 };
        let value = value.map(str::as_bytes);
        let append = |record: &[u8]| log.append(record);

        store.write(key.as_bytes(), value, keep_tombstone, |_| version, append);
        log.persist(log.end()).unwrap();
    }
    disk
}

#[test]
fn restamp_changes_only_the_versions_of_future_records() {
    let disk = disk_with_future_records();

    // An ordinary startup leaves the timestamps alone.
    let (store, recovered) = restart(&disk, &without_restamp()).unwrap();
    let before = all_records(&store);
    let in_a_year = timestamp_from_millis(cluster_time_ms() + 365 * DAY_MS as u64);
    assert!(recovered.max_timestamp > in_a_year);

    let started_at_ms = cluster_time_ms();
    let (store, recovered) = restart(&disk, &with_restamp()).unwrap();
    let during_restart = started_at_ms..=cluster_time_ms();
    let after = all_records(&store);

    assert_eq!(after.len(), before.len());
    for (key, new) in &after {
        let old = &before[key];
        assert_eq!(new.value, old.value, "{key}");

        if key.contains("past") || key == "within" {
            assert_eq!(new.version, old.version, "{key}");
        } else {
            assert!(during_restart.contains(&new.version.wall_ms()), "{key}: {new:?}");
            assert_ne!(new.version.origin, old.version.origin, "{key}");
        }
    }
    let max_timestamp = after.values().map(|record| record.version.time).max().unwrap();
    assert_eq!(recovered.max_timestamp, max_timestamp);

    // Later startups find the same records, with or without the option. They compute their digests
    // from scratch, which shows that restamping has kept the digests up to date.
    for configuration in [with_restamp(), without_restamp()] {
        let (restarted, recovered) = restart(&disk, &configuration).unwrap();
        assert_eq!(all_records(&restarted), after);
        assert_eq!(recovered.max_timestamp, max_timestamp);
        for shard in 0..SHARDS {
            assert_eq!(restarted.bucket_digests(shard), store.bucket_digests(shard));
        }
    }
}

#[test]
fn restamp_is_atomic_under_power_loss() {
    let files = disk_with_future_records().all_contents();
    let (store, _) = restart(&ModelDisk::with_contents(&files), &without_restamp()).unwrap();
    let expected = values_and_tombstones(&store);

    let mut was_interrupted = false;
    for cut in 0.. {
        let disk = ModelDisk::with_contents(&files);
        disk.cut_power_after(cut);
        let has_started = restart(&disk, &with_restamp()).is_ok();
        was_interrupted |= !has_started;

        let limit = timestamp_from_millis(cluster_time_ms() + 2 * SKEW_MAX.as_millis() as u64);
        for seed in 0..5 {
            let after = disk.after_power_loss(&mut Random(seed));
            let (store, _) = restart(&after, &without_restamp()).unwrap();
            assert_eq!(values_and_tombstones(&store), expected);

            let records = all_records(&store);
            let in_future = records.values().filter(|record| record.version.time > limit).count();
            if has_started {
                assert_eq!(in_future, 0, "old versions are back after a cut in operation {cut}");
            } else {
                assert!(in_future == 0 || in_future == 3, "{in_future} after operation {cut}");
            }
        }

        if has_started && disk.operation_count() < cut {
            break;
        }
    }
    assert!(was_interrupted);
}

#[test]
fn startup_fails_if_the_restamped_records_cannot_be_saved() {
    let disk = ModelDisk::with_contents(&disk_with_future_records().all_contents());

    disk.set_faults(Faults { free_bytes: Some(100), ..Faults::default() });
    assert!(restart(&disk, &with_restamp()).is_err());

    disk.set_faults(Faults::default());
    restart(&disk, &with_restamp()).unwrap();
}

#[test]
fn restamp_is_refused_if_the_clock_is_implausible() {
    let (store, mut recovered) = restart(&disk_with_future_records(), &without_restamp()).unwrap();
    let records = all_records(&store);
    let max_timestamp = recovered.max_timestamp;

    let in_1970_ms = 1_000;
    let error =
        check_future_timestamps(&store, &mut recovered, in_1970_ms, &with_restamp()).unwrap_err();

    assert!(error.to_string().contains("correct the clock"), "{error}");
    assert_eq!(all_records(&store), records);
    assert_eq!(recovered.max_timestamp, max_timestamp);
}
