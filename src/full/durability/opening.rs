//! Opens a data directory at startup, or checks that it could be opened.
//!
//! An operator starts a node with the wrong options, or on a directory with a corrupt file. The
//! node must refuse to start without making matters worse. So opening has two phases:
//!
//! 1. Read and verify everything, without changing a file ([`super::recovery`]).
//! 2. Clean up after the previous process, and start a new log segment. An existing segment is
//!    never appended to again.
//!
//! A starting node runs both phases, and [`check`] only the first. Between the two, the directory
//! is a [`RecoveredDirectory`]. A [repair](super::repair) has a second phase of its own.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use log::{error, info, warn};

use super::disk::directory_lock;
use super::disk::files::{
    BLOCK_BYTES, DiskFiles, FileLayer, FsyncSupport, describe_with_advice, is_out_of_space,
    try_writing,
};
use super::format::manifest::ManifestWriter;
use super::format::node_file::{NodeFile, REPAIR_ADVICE};
use super::format::open_segment::{OpenSegment, remove_empty_logs};
use super::format::segment::{DirectoryId, SegmentKind, SegmentName};
use super::recovery::clock_repair;
use super::recovery::first_start;
use super::recovery::inspection::{Recovered, RecoveryContext};
use super::recovery::{RecoveryTarget, clean_up_files, recover};
use super::write_ahead_log::{LogStats, WriteAheadLog};
use crate::base::clock::cluster_time_ms;
use crate::base::error::{Error, Result};
use crate::base::numbers::format_count;
use crate::base::platform::is_out_of_descriptors;
use crate::base::random::random_id;
use crate::base::startup_status;
use crate::base::types::timestamp_from_millis;
use crate::config::{Configuration, FsyncPolicy};

/// The result of the second phase.
pub struct OpenedLog {
    /// The log, ready for appends unless it is read-only.
    pub log: WriteAheadLog,
    /// What recovery found.
    pub recovered: Recovered,
    /// The contents of the file `node`.
    pub node_file: NodeFile,
}

/// A data directory whose records have been read, and in which no file has been changed yet.
pub(crate) struct RecoveredDirectory {
    pub(super) files: Arc<dyn FileLayer>,
    pub(crate) recovered: Recovered,
    /// The id in the files, or a random one for a new directory.
    pub(crate) id: DirectoryId,
    /// `None` if the directory is new, or has lost that file.
    stored_node_file: Option<NodeFile>,
    fsync_support: FsyncSupport,
    fsync_policy: FsyncPolicy,
    port: u16,
}

impl RecoveredDirectory {
    /// The first phase: passes the records in `files` to `target`.
    pub(crate) fn read(
        files: Arc<dyn FileLayer>,
        fsync_support: FsyncSupport,
        configuration: &Configuration,
        target: RecoveryTarget,
    ) -> Result<Self> {
        let stored_node_file = NodeFile::load(files.as_ref()).map_err(with_read_advice)?;
        let recovered =
            read_files(files.as_ref(), stored_node_file.as_ref(), configuration, target)
                .map_err(with_read_advice)?;
        let id = recovered.context.directory_id.unwrap_or_else(|| DirectoryId(random_id()));

        let fsync_policy = configuration.fsync;
        Ok(RecoveredDirectory {
            files,
            recovered,
            id,
            stored_node_file,
            fsync_support,
            fsync_policy,
            port: configuration.port,
        })
    }

    /// Runs the second phase, or that of a repair. `target` is where the records have gone.
    pub(super) fn repair_or_continue(self, target: RecoveryTarget) -> Result<OpenedLog> {
        // After `--salvage` or `--restamp`, the store no longer matches the files. In Raft mode,
        // the snapshot needs the replica's state, so only `--force-new-cluster` can write it.
        if let RecoveryTarget::Store(store) = target
            && self.recovered.needs_snapshot
        {
            startup_status::set_step("writing all readable records to new files".into());
            return self.replace_with_snapshot(store, &[]);
        }
        Ok(self.continue_log()?)
    }

    /// The second phase: makes the recovered records durable, and starts a new log segment.
    ///
    /// If an existing directory can be read but not written, for example because the disk is full,
    /// the log starts read-only so that the node can still serve its data.
    pub(crate) fn continue_log(self) -> io::Result<OpenedLog> {
        let cleaned_up = clean_up_files(self.files.as_ref(), &self.recovered);
        let is_clean = cleaned_up.is_ok();

        match cleaned_up.and_then(|()| self.create_next_log()) {
            Ok(segment) => self.into_log(Ok(segment)),
            Err(error) if is_fatal_at_start(&error, self.stored_node_file.as_ref()) => Err(error),
            Err(error) => {
                error!(
                    "cannot write to the data directory: {}. The node is read-only until it can \
                     write again, which it retries automatically",
                    describe_with_advice(&error)
                );

                // If all recovered data is on disk, the log lacks only space for its new segment.
                let is_intact = is_clean && is_out_of_space(&error);
                let opened = self.into_log(Err(error))?;
                if is_intact {
                    opened.log.wait_for_room(opened.recovered.empty_logs.clone());
                }
                Ok(opened)
            }
        }
    }

    pub(super) fn create_next_log(&self) -> io::Result<OpenSegment> {
        OpenSegment::create_log(self.files.as_ref(), self.next_log_name(), self.id)
    }

    fn next_log_name(&self) -> SegmentName {
        SegmentName { number: self.recovered.next_number, kind: self.recovered.context.log_kind }
    }

    /// Lists the new `segment` in the manifest, and creates the file `node` if it is missing. If
    /// `segment` is an error, the log starts read-only.
    pub(super) fn into_log(self, segment: io::Result<OpenSegment>) -> io::Result<OpenedLog> {
        let name = self.next_log_name();
        let files = self.files;
        let recovered = self.recovered;

        // The manifest may be missing or lack a watermark. Too low a value would make this
        // directory look like an old copy. Any watermark that the node has reported is in the past,
        // so use the current time.
        let stable_watermark =
            recovered.stable_watermark.unwrap_or_else(|| timestamp_from_millis(cluster_time_ms()));
        let mut manifest = ManifestWriter::new(
            recovered.segments.iter().map(|segment| (segment.name, segment.len)),
            stable_watermark,
            self.fsync_support,
            self.port,
        );

        if let Ok(segment) = &segment {
            // The old manifest may list the empty logs, so replace it before removing them.
            if self.stored_node_file.is_some() {
                manifest.add_log(files.as_ref(), segment);
            } else {
                // A new directory cannot do without it, or a start after a crash would miss it.
                manifest.write(files.as_ref(), segment.name, segment.synced, stable_watermark)?;
            }
            remove_empty_logs(files.as_ref(), &recovered.empty_logs)?;
        }

        // Create the file `node` only after the first log segment. That way, a directory that has
        // this file but no segment must have lost data.
        let node_file = match self.stored_node_file {
            Some(node_file) => node_file,
            None => {
                let node_file = NodeFile { node_id: self.id.0, ..NodeFile::default() };
                node_file.save(files.as_ref())?;
                node_file
            }
        };

        let new_segment_bytes = segment.as_ref().map_or(0, |segment| segment.len);
        let stats = LogStats {
            bytes: AtomicU64::new(recovered.bytes() + new_segment_bytes),
            snapshot_bytes: AtomicU64::new(recovered.snapshot_bytes()),
            recovered_records: recovered.records,
            recovery_ms: recovered.elapsed.as_millis() as u64,
            ..LogStats::default()
        };

        let policy = self.fsync_policy;
        let log = WriteAheadLog::new(files, policy, self.id, name, segment, manifest, stats);
        Ok(OpenedLog { log, recovered, node_file })
    }
}

/// Reads an existing data directory as a starting node would, and leaves it as it was. Fails if a
/// server is using the directory.
pub fn check(
    path: &Path,
    configuration: &Configuration,
    target: RecoveryTarget,
) -> Result<Recovered> {
    let _locks = directory_lock::lock_existing(path)?;

    let files = DiskFiles::unguarded(path, configuration.fsync);
    let node_file = NodeFile::load(&files).map_err(with_read_advice)?;
    let recovered =
        read_files(&files, node_file.as_ref(), configuration, target).map_err(with_read_advice)?;

    if let Err(error) = try_writing(&files, BLOCK_BYTES) {
        if is_fatal_at_start(&error, node_file.as_ref()) {
            return Err(error.into());
        }
        warn!("cannot write to the data directory: {error}; the node would start read-only");
    }
    Ok(recovered)
}

/// Returns whether a write error should stop the node instead of making it start read-only.
fn is_fatal_at_start(error: &io::Error, node_file: Option<&NodeFile>) -> bool {
    // Wrong permissions will not go away by themselves, and a new directory has no data to serve.
    let is_new_directory = node_file.is_none();
    error.kind() == ErrorKind::PermissionDenied || is_new_directory
}

/// Passes the records in `files` to `target`, and changes no file.
fn read_files(
    files: &dyn FileLayer,
    node_file: Option<&NodeFile>,
    configuration: &Configuration,
    target: RecoveryTarget,
) -> Result<Recovered> {
    let log_kind = match target {
        RecoveryTarget::Store(_) => SegmentKind::Log,
        RecoveryTarget::ReplicatedLog(_) => SegmentKind::RaftLog,
    };
    if node_file.is_none() {
        first_start::check_no_file_is_in_the_way(files)?;
    }
    check_mode(files, log_kind)?;

    let context = RecoveryContext {
        directory_id: node_file.map(|node_file| DirectoryId(node_file.node_id)),
        is_in_cluster: is_in_cluster(log_kind, node_file, configuration),
        salvage: configuration.salvage,
        is_viewing: false,
        log_kind,
    };
    let mut recovered = recover(files, target, &context)?;

    // In Raft mode, the members are in the log, so `startup` makes this check.
    if node_file.is_some_and(|node_file| !node_file.members.is_empty()) {
        recovered.check_port_of_member(configuration)?;
    }

    if let RecoveryTarget::Store(store) = target {
        let now_ms = cluster_time_ms();
        clock_repair::check_future_timestamps(store, &mut recovered, now_ms, configuration)?;
    }

    if recovered.records > 0 {
        let records = format_count(recovered.records, "record");
        info!("recovered {records} from {} bytes in {:.1?}", recovered.bytes(), recovered.elapsed);
    }
    Ok(recovered)
}

/// Returns whether other nodes may share this directory's data.
fn is_in_cluster(
    log_kind: SegmentKind,
    node_file: Option<&NodeFile>,
    configuration: &Configuration,
) -> bool {
    if log_kind.is_raft() {
        // The membership is in the log, which has not been read yet. Assume a cluster, unless the
        // operator has declared this the last node with `--force-new-cluster --salvage`.
        return !configuration.salvage;
    }

    match node_file {
        // A member is saved before it receives any data from this node.
        Some(node_file) => !node_file.members.is_empty(),
        // The file may have been lost, and then `--peer` is the only evidence.
        None => !configuration.replication.seeds.is_empty(),
    }
}

/// Refuses a directory that was written in the other replication mode.
fn check_mode(files: &dyn FileLayer, log_kind: SegmentKind) -> Result<()> {
    let names = SegmentName::parse_and_sort(&files.names()?);
    let Some(other) = names.iter().find(|name| name.kind.is_raft() != log_kind.is_raft()) else {
        return Ok(());
    };

    let (before, remedy) = if other.kind.is_raft() {
        ("with", "add --raft (with --demo, omit --eventual instead)")
    } else {
        ("without", "omit --raft (with --demo, add --eventual instead)")
    };
    Err(Error::Fatal(format!(
        "{other} was written by a node that was started {before} --raft; {remedy}, or pass a \
         different --data-dir. To migrate the data, stop the clients, start both nodes, and run \
         `kvstore export HOST OLD_PORT | kvstore client HOST NEW_PORT`. Both commands must succeed"
    )))
}

/// Points to the manual's repairs if a file that cannot be read may be damaged.
fn with_read_advice(error: Error) -> Error {
    let Error::Io(cause) = &error else { return error };

    if cause.kind() == ErrorKind::PermissionDenied || is_out_of_descriptors(cause) {
        return error;
    }
    Error::Fatal(format!("{cause}. {REPAIR_ADVICE}, on the page 'Recovery'"))
}

/// Wraps `error` in a message that names the data directory and tells the operator what to do.
pub fn data_directory_error(path: &Path, error: Error) -> Error {
    let description = match &error {
        // The node would start empty in another directory. Advise that only if no data is here.
        Error::Io(cause) if cannot_be_directory(path, cause) => {
            format!("{cause}; choose another directory with --data-dir DIR")
        }
        Error::Io(cause) => describe_with_advice(cause),
        _ => error.to_string(),
    };
    Error::Fatal(format!("cannot use the data directory {}: {description}", path.display()))
}

fn cannot_be_directory(path: &Path, error: &io::Error) -> bool {
    let is_bad_path = matches!(
        error.kind(),
        ErrorKind::NotADirectory
            | ErrorKind::NotFound
            | ErrorKind::InvalidFilename
            | ErrorKind::InvalidInput
    );

    // If the directory exists, the error is about a file in it.
    is_bad_path && !path.is_dir()
}
