//! Saves the result of a *repair*: `--salvage`, `--restamp` or `--force-new-cluster`.
//!
//! A Raft node refuses to start, because its log is shorter than the
//! [manifest](super::format::manifest) says. The operator salvages the directory, but the disk
//! fills up halfway. If the salvage had already written a new manifest, the short log would now
//! look intact. The node could return to its cluster, and vote without entries that it has
//! acknowledged.
//!
//! So a repair writes one snapshot of everything that it keeps, before any other file. The rename
//! that gives the snapshot its final name is the *commit point*.
//!
//! # Invariants
//!
//! - Before the commit point, only obsolete and temporary files change. Even an empty new log would
//!   hide damage, because recovery ignores a manifest that lacks the newest segment.
//! - After the commit point, a node starts with the repaired data or not at all. It may still lack
//!   the file `node`, for example, until the repair is repeated.
//! - An error says on which side of the commit point it has happened.

use std::io;

use log::{info, warn};

use super::compaction::snapshot::{remove_replaced_segments, write_temporary};
use super::disk::files::{describe_with_advice, temporary_name};
use super::format::segment::SegmentName;
use super::opening::{OpenedLog, RecoveredDirectory};
use super::recovery::discard_obsolete_files;
use crate::base::error::{Error, Result};
use crate::store::KeyValueStore;

impl RecoveredDirectory {
    /// Replaces all segments with a snapshot of `store`, and starts a new log after it.
    /// `prefix_records` has Raft's state, and is empty in eventual mode.
    pub(crate) fn replace_with_snapshot(
        self,
        store: &KeyValueStore,
        prefix_records: &[u8],
    ) -> Result<OpenedLog> {
        let kind = self.recovered.context.log_kind.snapshot_kind();
        let name = SegmentName { number: self.recovered.next_number, kind };

        let snapshot_bytes =
            self.commit_snapshot(name, store, prefix_records).map_err(|error| {
                Error::Fatal(format!(
                    "the repair has failed, and the data was not changed: {}. Then try again",
                    describe_with_advice(&error)
                ))
            })?;
        info!("saved the repaired data in a snapshot of {snapshot_bytes} bytes");

        let opened = self.start_log_after(name).map_err(|error| {
            Error::Fatal(format!(
                "the repair has happened, and {name} holds its result, but a later step has \
                 failed: {}. Then run the same command again. That deletes the replaced files, \
                 even damaged ones, so copy the directory first",
                describe_with_advice(&error)
            ))
        })?;
        opened.log.record_compaction(snapshot_bytes);
        Ok(opened)
    }

    /// Takes the steps up to the commit point, and returns the size of the snapshot.
    fn commit_snapshot(
        &self,
        name: SegmentName,
        store: &KeyValueStore,
        prefix_records: &[u8],
    ) -> io::Result<u64> {
        let files = self.files.as_ref();
        let final_name = name.to_string();
        let unfinished_name = temporary_name(&final_name);

        // Make room for the snapshot. If that fails, the snapshot may still fit.
        if let Err(error) = discard_obsolete_files(files, &self.recovered) {
            warn!("cannot remove the files that are no longer needed: {error}");
        }

        let committed =
            write_temporary(files, name, self.id, store, prefix_records).and_then(|bytes| {
                files.rename(&unfinished_name, &final_name)?;
                Ok(bytes)
            });
        if committed.is_err() {
            // The unfinished file may have filled the disk.
            let _ = files.remove(&unfinished_name);
        }
        committed
    }

    /// Takes the steps after the commit point.
    fn start_log_after(mut self, snapshot: SegmentName) -> io::Result<OpenedLog> {
        let files = self.files.as_ref();

        // The snapshot's name must be on disk before the files that it replaces are removed.
        files.fsync_directory()?;
        remove_replaced_segments(files, snapshot.number, &self.recovered.salvaged)?;

        // Go on as an ordinary start does, except that the empty logs are gone already. The new
        // manifest leaves out the old segments, because it finds the snapshot in the directory.
        self.recovered.empty_logs.clear();
        self.recovered.next_number = snapshot.number + 1;
        let segment = self.create_next_log()?;
        self.into_log(Ok(segment))
    }
}
