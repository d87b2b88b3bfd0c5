//! Tests the durability guarantees against power losses, failing disks and modified files.
//!
//! The tests run the real log and recovery code on a [simulated disk](disk_model). Most of them use
//! a [`Driver`], which plays the part of the node. This file has the shared helpers.

mod concurrency;
mod copies;
mod corruption;
mod disk_failures;
pub mod disk_model;
mod driver;
mod failed_operations;
mod file_faults;
mod first_start;
mod full_disk;
mod holes;
mod intact_log;
mod last_frame;
mod log_user;
mod missing_files;
mod outages;
mod power_loss;
mod restamp;
mod retries;
mod saved_lengths;
mod size_limits;
pub mod stalls;
mod watermark;

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock, Mutex};

use disk_model::{Faults, FileContents, ModelDisk};
use driver::{Driver, ExampleLog};

use super::compaction::snapshot;
use super::disk::files::{FileLayer, FsyncSupport, replace_atomically};
use super::format::manifest::MANIFEST_FILE;
use super::format::node_file::NodeFile;
use super::format::segment::{DirectoryId, Header, SegmentKind, SegmentName, SegmentNumber};
use super::recovery::inspection::RecoveryContext;
use super::recovery::{clean_up_files, recover};
use super::write_ahead_log::WriteAheadLog;
use super::{Durability, OpenedLog, RecoveredDirectory, RecoveryTarget};
use crate::base::crc32::with_checksum_line;
use crate::base::error::{Error, Result};
use crate::base::random::Random;
use crate::base::thread_group::ThreadGroup;
use crate::base::types::{LogPosition, RunId, Timestamp};
use crate::config::{Configuration, FsyncPolicy};
use crate::store::KeyValueStore;
use crate::store::digest::SHARDS;
use crate::store::version::Version;

pub const POLICIES: [FsyncPolicy; 3] =
    [FsyncPolicy::Always, FsyncPolicy::Everysec, FsyncPolicy::Never];

/// The step for tests that inject a fault at each byte or each disk operation. Every case needs a
/// full recovery, so unoptimized builds try only every fifth.
pub const STRIDE: usize = if cfg!(debug_assertions) { 5 } else { 1 };

/// The name of the first log segment in a new directory.
const FIRST_LOG: &str = "0000000001.log";
/// The length of the header of a `.log` file.
const LOG_HEADER_BYTES: usize = 35;

/// The live values of a store, by key. An expiry time is appended to its value as text.
type Values = BTreeMap<String, Vec<u8>>;

/// Returns the default configuration with the given fsync policy.
pub fn configuration(fsync: FsyncPolicy) -> Configuration {
    static DEFAULT: LazyLock<Configuration> = LazyLock::new(Configuration::default);
    Configuration { fsync, ..DEFAULT.clone() }
}

fn salvage_configuration() -> Configuration {
    Configuration { salvage: true, ..configuration(FsyncPolicy::Always) }
}

fn log_name(number: SegmentNumber) -> String {
    SegmentName { number, kind: SegmentKind::Log }.to_string()
}

fn live_values(store: &KeyValueStore) -> Values {
    let mut values = Values::new();
    for shard in 0..SHARDS {
        store.for_each_in_shard(shard, |entry| {
            let Some(value) = entry.value() else {
                return;
            };

            let mut value = value.to_vec();
            if let Some(expiry_ms) = entry.expiry_ms() {
                value.extend_from_slice(format!(" until {expiry_ms}").as_bytes());
            }
            values.insert(String::from_utf8_lossy(entry.key()).into_owned(), value);
        });
    }
    values
}

/// Runs both phases of opening a directory, without locking it.
pub(crate) fn open_files(
    files: Arc<dyn FileLayer>,
    fsync_support: FsyncSupport,
    configuration: &Configuration,
    target: RecoveryTarget,
) -> Result<OpenedLog> {
    RecoveredDirectory::read(files, fsync_support, configuration, target)?
        .repair_or_continue(target)
}

/// Opens `disk` like a starting node without peers, which keeps no tombstones.
fn open(disk: &ModelDisk, configuration: &Configuration) -> Result<(KeyValueStore, WriteAheadLog)> {
    let store = KeyValueStore::new();
    let log = open_files(
        Arc::new(disk.clone()),
        FsyncSupport::Available,
        configuration,
        RecoveryTarget::Store(&store),
    )?
    .log;
    store.drop_tombstones_before(Timestamp::MAX);
    Ok((store, log))
}

impl Durability {
    /// Like [`Durability::open`], but on a simulated disk and without threads.
    pub fn on_model_disk(
        disk: &ModelDisk,
        configuration: &Configuration,
        store: &KeyValueStore,
    ) -> Self {
        let OpenedLog { log, recovered, node_file } = open_files(
            Arc::new(disk.clone()),
            FsyncSupport::Available,
            configuration,
            RecoveryTarget::Store(store),
        )
        .unwrap();
        Durability {
            log: Arc::new(log),
            recovered,
            node_file,
            threads: ThreadGroup::default(),
            directory_lock: Mutex::new(None),
            compactor: Default::default(),
        }
    }
}

/// Returns the store with which a node would start from `disk`.
pub fn recover_store(disk: &ModelDisk) -> KeyValueStore {
    let (store, _log) = open(disk, &configuration(FsyncPolicy::Always)).unwrap();
    store
}

/// Runs recovery without starting a new log segment, and returns the values that it finds.
fn recover_values(disk: &ModelDisk) -> Result<Values> {
    let store = KeyValueStore::new();
    let recovered = recover(disk, RecoveryTarget::Store(&store), &recovery_context(disk))?;

    // If the repair fails, a node still serves what it has read.
    let _ = clean_up_files(disk, &recovered);
    Ok(live_values(&store))
}

/// Asserts that recovery finds `expected` after each of `count` different power losses.
fn assert_survives_power_losses(disk: &ModelDisk, count: u64, expected: &Values) {
    for seed in 0..count {
        let after = disk.after_power_loss(&mut Random(seed));
        assert_eq!(&recover_values(&after).unwrap(), expected, "seed {seed}");
    }
}

/// Makes the manifest look like that of a file system without fsync.
fn remove_length_lines(disk: &ModelDisk) {
    let manifest = String::from_utf8(disk.contents(MANIFEST_FILE)).unwrap();
    let lines = manifest.split_inclusive('\n');
    let kept = lines.filter(|line| !line.starts_with("length ") && !line.starts_with("crc32 "));
    replace_atomically(disk, MANIFEST_FILE, &with_checksum_line(kept.collect())).unwrap();
}

/// Returns the context of a node that has peers.
fn member_context(disk: &ModelDisk) -> RecoveryContext {
    RecoveryContext { is_in_cluster: true, ..recovery_context(disk) }
}

fn recovery_context(disk: &ModelDisk) -> RecoveryContext {
    RecoveryContext { directory_id: directory_id(disk), ..RecoveryContext::default() }
}

/// Returns the id in the file `node`. Many tests put only segments on a disk, and for them this
/// returns an id that a matching file `node` would have.
fn directory_id(disk: &ModelDisk) -> Option<DirectoryId> {
    if let Ok(Some(node_file)) = NodeFile::load(disk) {
        return Some(DirectoryId(node_file.node_id));
    }

    let segments = SegmentName::parse_and_sort(&disk.names().unwrap());
    if segments.is_empty() {
        return None;
    }
    let from_header = segments.iter().find_map(|name| read_header(disk, *name)?.directory_id);
    Some(from_header.unwrap_or(DirectoryId(0xD1)))
}

/// Returns the header of a segment, or `None` if it cannot be decoded.
fn read_header(disk: &ModelDisk, name: SegmentName) -> Option<Header> {
    let mut bytes = disk.contents(&name.to_string());
    bytes.truncate(name.kind.header_bytes() as usize);
    Header::decode(name.kind, &bytes).ok()?
}

/// Writes a value to the store and the log, from any thread. Returns the position to commit.
fn put(
    store: &KeyValueStore,
    log: &WriteAheadLog,
    origin: RunId,
    key: &str,
    value: u64,
) -> LogPosition {
    let keep_tombstone = false;
    let outcome = store.write(
        key.as_bytes(),
        Some(&value.to_le_bytes()),
        keep_tombstone,
        |previous| Version { time: previous + 1, origin },
        |record| log.append(record),
    );
    outcome.position
}
