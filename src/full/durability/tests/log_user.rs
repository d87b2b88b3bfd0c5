//! A stand-in for a node in either mode, for tests of the rules that both modes share.
//!
//! In Raft mode, it logs the records of the store in place of entries. Unlike a real replica, it
//! cannot notice a gap between two entries, so the checks of the files have to find every loss.

use super::*;
use crate::durability::RecoveredDirectory;
use crate::durability::format::segment::{RAFT_HEADER_BYTES, RAFT_STATE, is_unfinished_segment};
use crate::durability::recovery::replay::RecordBatch;
use crate::store::expiry_update::decode_log;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Eventual mode, without peers.
    Standalone,
    /// Eventual mode, with peers.
    Member,
    Raft,
}

pub const ROLES: [Role; 3] = [Role::Standalone, Role::Member, Role::Raft];

/// A store and its log.
pub struct LogUser {
    pub store: KeyValueStore,
    pub log: WriteAheadLog,
}

impl LogUser {
    /// Starts with `--fsync always`.
    pub fn start(disk: &ModelDisk, role: Role) -> Result<Self> {
        LogUser::start_with(
            disk,
            role,
            FsyncSupport::Available,
            &configuration(FsyncPolicy::Always),
        )
    }

    pub fn start_with(
        disk: &ModelDisk,
        role: Role,
        fsync_support: FsyncSupport,
        configuration: &Configuration,
    ) -> Result<Self> {
        let store = KeyValueStore::new();
        let replay = |batch: Option<&_>| merge_raft_records(batch, &store);
        let target = match role {
            Role::Standalone | Role::Member => RecoveryTarget::Store(&store),
            Role::Raft => RecoveryTarget::ReplicatedLog(&replay),
        };
        let OpenedLog { log, mut node_file, .. } =
            open_files(Arc::new(disk.clone()), fsync_support, configuration, target)?;

        if role == Role::Member && node_file.members.is_empty() {
            node_file.members.push((7, "192.0.2.7:8080".into()));
            node_file.save(disk)?;
        }
        Ok(LogUser { store, log })
    }

    /// Runs `--salvage`, in Raft mode as a part of `--force-new-cluster`. Returns what it has kept.
    pub fn salvage(disk: &ModelDisk, role: Role) -> Result<Values> {
        let configuration = salvage_configuration();
        if role != Role::Raft {
            let (store, _log) = open(disk, &configuration)?;
            return Ok(live_values(&store));
        }

        let store = KeyValueStore::new();
        let replay = |batch: Option<&_>| merge_raft_records(batch, &store);
        let target = RecoveryTarget::ReplicatedLog(&replay);
        RecoveredDirectory::read(
            Arc::new(disk.clone()),
            FsyncSupport::Available,
            &configuration,
            target,
        )?
        .replace_with_snapshot(&store, &[])?;
        Ok(live_values(&store))
    }

    /// Writes and commits `count` new keys, each in a frame of its own.
    pub fn write_frames(&self, count: usize) -> Result<()> {
        for _ in 0..count {
            self.write_new_key(b"value")?;
        }
        Ok(())
    }

    /// Writes and commits one new key with the given value.
    pub fn write_new_key(&self, value: &[u8]) -> Result<()> {
        let key = format!("key{}", self.store.size().keys);
        let keep_tombstone = false;
        let outcome = self.store.write(
            key.as_bytes(),
            Some(value),
            keep_tombstone,
            |_| Version { time: 1, origin: 1 },
            |record| self.append(record),
        );
        self.log.persist(outcome.position)
    }

    fn append(&self, record: &[u8]) -> LogPosition {
        if !self.log.kind.is_raft() {
            return self.log.append(record);
        }
        let len = (record.len() as u32).to_le_bytes();
        self.log.append(&[&[RAFT_STATE], &len[..], record].concat())
    }

    pub fn compact(&self) -> Result<()> {
        snapshot::compact(&self.log, &self.store, None)
    }

    /// Begins a compaction that never writes its snapshot.
    pub fn rotate(&self) -> Result<()> {
        self.log.rotate(self.log.reserve_numbers() + 1)
    }

    pub fn advance_watermark(&self) -> Result<()> {
        self.log.save_stable_watermark(self.log.stable_watermark() + 1)
    }
}

fn merge_raft_records(batch: Option<&RecordBatch>, store: &KeyValueStore) -> Result<()> {
    let Some(batch) = batch else { return Ok(()) };

    for record in batch.name.kind.records(&batch.records) {
        for update in decode_log(&record[RAFT_HEADER_BYTES..]) {
            store.merge_update(&update?, |_| 0);
        }
    }
    Ok(())
}

/// Returns the segments on `disk`, oldest first.
pub fn segments_of(disk: &ModelDisk) -> Vec<SegmentName> {
    SegmentName::parse_and_sort(&disk.names().unwrap())
}

pub fn newest_log(disk: &ModelDisk) -> String {
    segments_of(disk).last().unwrap().to_string()
}

pub fn has_unfinished_segment(disk: &ModelDisk) -> bool {
    disk.names().unwrap().iter().any(|name| is_unfinished_segment(name))
}
