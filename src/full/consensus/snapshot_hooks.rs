//! Raft's part in writing a snapshot. [`wal_format`] describes the steps.
//!
//! The thread `compaction` copies the store in both modes. But a Raft node that restarts from that
//! copy also needs its term, its vote and its unapplied entries, which [`RaftSnapshotHooks`] adds.

use std::sync::Arc;

use log::info;

use super::driver::Driver;
use super::wal_format;
use crate::base::error::Result;
use crate::durability::compaction::snapshot::SnapshotHooks;
use crate::durability::format::segment::SegmentNumber;
use crate::raft::Replica;

/// Adds the replica's state to each snapshot of the store.
pub(crate) struct RaftSnapshotHooks {
    driver: Arc<Driver>,
}

impl RaftSnapshotHooks {
    pub(super) fn new(driver: Arc<Driver>) -> Self {
        RaftSnapshotHooks { driver }
    }
}

impl SnapshotHooks for RaftSnapshotHooks {
    fn prefix_records(&self, number: SegmentNumber) -> Result<Vec<u8>> {
        // Append the marker and capture the state under one lock, so that the state reflects
        // exactly the records before the marker.
        let state = self.driver.change_replica(|replica| {
            self.driver.append_under_lock(&wal_format::encode_snapshot_marker(number));
            replica.begin_snapshot()
        });
        Ok(wal_format::encode_snapshot_header(&state))
    }

    fn prefix_bytes(&self) -> u64 {
        let entries = self.driver.inspect_replica(Replica::unapplied_entries);
        entries.iter().map(|entry| entry.encoded_len() as u64).sum()
    }

    /// Records the commit index, whatever the fsync policy.
    ///
    /// The copy of the store may include changes from any entry committed so far, and they cannot
    /// be undone. If the other nodes lose those entries in a power loss, this node must notice that
    /// its log has diverged, instead of letting a new leader replace them.
    fn on_copied(&self) {
        let index_to_record = self.driver.inspect_replica(|replica| {
            // The snapshot itself says that the entries up to its base are committed.
            let is_beyond_base = replica.commit_index() > replica.log().last_compacted.index;
            is_beyond_base.then_some(replica.commit_index())
        });

        if let Some(index) = index_to_record {
            self.driver.wal().append(&wal_format::encode_commit(index));
        }
    }

    fn on_published(&self) {
        let installed = self.driver.change_replica(|replica| replica.handle_snapshot_written());
        if let Some(index) = installed {
            info!("installed the leader's state up to entry {index}; resuming log replication");
        }
    }

    /// The records of a state transfer bypass the WAL, so only a snapshot makes them durable.
    fn needs_snapshot(&self) -> bool {
        self.driver.inspect_replica(Replica::is_installing)
    }
}
