//! Works on a data directory without starting a node, mainly for `--check` and
//! `--force-new-cluster`.
//!
//! Two of the three nodes of a Raft cluster lose their disks. The survivor can never again be part
//! of a majority, so it can neither accept writes nor remove the lost members. The way out is to
//! leave Raft's rules: `--force-new-cluster` rewrites the survivor's directory as a new cluster of
//! one node. Writes that only the lost nodes had are gone, even if they were committed.
//!
//! If several nodes survive, `--check` shows where the log of each one ends, so that the operator
//! can pick the most up-to-date one.

use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use log::warn;

use super::raft_log::{check_may_start, recover_raft_log};
use super::warnings::warn_of_risky_options;
use super::{check_not_local_cluster, is_local_cluster};
use crate::base::addresses::{parse_advertised, socket_address};
use crate::base::error::{Error, Result};
use crate::base::quoting::option_for_shell;
use crate::base::random::random_id;
use crate::config::Configuration;
use crate::consensus::creation::forced::{force_new_cluster, is_ahead_of_log};
use crate::consensus::wal_format::encode_snapshot_header;
use crate::durability::format::segment::SegmentName;
use crate::durability::{self, RecoveryTarget};
use crate::node::Node;
use crate::peers::identity::advertised_address;
use crate::raft::{EntryId, Membership, PersistentState};
use crate::server::listen;
use crate::store::KeyValueStore;

/// The second line of the report of `--force-new-cluster`, if the store is ahead of its log.
const AHEAD_OF_LOG_WARNING: &str = "\nWarning: some values are newer than the log, as after a \
    state transfer that had not caught up. The data may have only a part of an MSET or a \
    transaction, so check the keys that are written together, or choose another survivor";

impl Node {
    /// Executes `--check`: tests whether a node could start with this configuration, without
    /// changing any data. Returns a report for the operator.
    ///
    /// If the data directory is missing, this does not test whether it can be created.
    pub fn check(configuration: &Configuration) -> Result<String> {
        let configuration = &configuration.clone().with_clamped_durations();
        configuration.check()?;
        warn_of_risky_options(configuration);

        // Check that the port is free, and release it again.
        drop(listen(configuration)?);

        let Some(directory) = &configuration.data_dir else {
            return Ok("the options are valid; there is no data directory".into());
        };
        let path = directory.display();

        let exists = directory
            .try_exists()
            .map_err(|error| durability::data_directory_error(directory, error.into()))?;
        if !exists {
            return Ok(format!(
                "the options are valid; {path} does not exist, and will be created"
            ));
        }

        check_not_local_cluster(directory, configuration.port)?;
        let contents = check_data_directory(directory, configuration)?;
        Ok(format!("the options and the data directory {path} are valid: {contents}"))
    }

    /// Executes `--force-new-cluster`: makes the node in the data directory the only member of a
    /// new Raft cluster. Returns a report for the operator.
    ///
    /// The new cluster starts with every entry in the node's log, whether committed or not. With
    /// `--salvage`, it starts with those that are still readable.
    pub fn force_new_cluster(configuration: &Configuration) -> Result<String> {
        let configuration = &configuration.clone().with_clamped_durations();

        // This is the one use of `salvage` in Raft mode. The node will start without it.
        Configuration { salvage: false, ..configuration.clone() }.check()?;

        let directory = match &configuration.data_dir {
            Some(directory) if configuration.raft.is_on => directory,
            _ => {
                let message = "--force-new-cluster needs --raft and --data-dir DIR";
                return Err(Error::Usage(message.into()));
            }
        };
        let path = directory.display();
        if matches!(directory.try_exists(), Ok(false)) {
            return Err(Error::Usage(format!("{path} does not exist")));
        }

        // Opening a directory creates a lock file in it, so refuse a wrong one before that. With
        // that file, the directory of a `--nodes` cluster would pass for that of a single node.
        if is_local_cluster(directory, configuration.port) {
            return Err(local_cluster_error(directory));
        }
        let has_records = Node::has_stored_records(directory)
            .map_err(|error| durability::data_directory_error(directory, error.into()))?;
        if !has_records {
            return Err(no_data_error(directory));
        }

        let store = Arc::new(KeyValueStore::new());
        let (old_state, (_lock, files)) = recover_raft_log(&store, configuration, |target| {
            durability::lock_and_read(directory, configuration, target)
        })
        .map_err(|error| durability::data_directory_error(directory, error))?;
        if old_state.last() == EntryId::default() && store.size().keys == 0 {
            return Err(no_data_error(directory));
        }
        if let Some(damage) = &files.recovered.short_log {
            warn!("{damage}. The new cluster will lack the writes after that offset");
        }
        let log_end = describe_log_end(&old_state);
        let warning = if is_ahead_of_log(&store, &old_state) { AHEAD_OF_LOG_WARNING } else { "" };

        // The new cluster id keeps the old cluster's nodes out, should any of them come back.
        let cluster_id = random_id();
        let node_id = files.id.0;
        let address = own_address(configuration)?;
        let members = Membership::single_voter(cluster_id, node_id, &address);
        let new_state = force_new_cluster(&old_state, &store, members);

        files
            .replace_with_snapshot(&store, &encode_snapshot_header(&new_state))
            .map_err(|error| Error::Fatal(format!("{path}: {error}")))?;

        // The directory may be a scratch copy, whose real cluster keeps running. So the report must
        // not say to start this node, or to stop the others.
        let key_count = store.size().keys;
        Ok(format!(
            "{path} now holds the new cluster {cluster_id:016x}, with this node as its only \
             member; {log_end}, and it has {key_count} keys. Other nodes of the old cluster may \
             have writes that it lacks, so keep their directories. If this node is to replace the \
             old cluster, see 'Losing a majority' in the manual{warning}"
        ))
    }

    /// Returns whether any log or snapshot in `directory` is longer than its header. This looks
    /// only at the sizes of the files, so it also works while a node has locked the directory.
    pub(crate) fn has_stored_records(directory: &Path) -> io::Result<bool> {
        for file in fs::read_dir(directory)? {
            let file = file?;
            let Some(segment) = SegmentName::parse(&file.file_name().to_string_lossy()) else {
                continue;
            };

            if file.metadata()?.len() > segment.kind.header_bytes() {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// The port on the command line is only the cluster's first, so the error cannot say which
/// subdirectory to convert. That node may be outdated, and the damaged one may be another.
fn local_cluster_error(directory: &Path) -> Error {
    Error::Fatal(format!(
        "{} contains the data directories of a cluster that was started with --nodes, and only one \
         node may be converted; pass its PORT and {}, without --nodes. To choose that node, see \
         'Losing a majority' in the manual",
        directory.display(),
        option_for_shell("--data-dir", directory.join("PORT").display())
    ))
}

fn no_data_error(directory: &Path) -> Error {
    Error::Fatal(format!(
        "{} has no data from which to create a cluster; check --data-dir, or choose another \
         survivor: see 'Losing a majority' in the manual",
        directory.display()
    ))
}

/// Recovers a data directory into a scratch store, and returns a summary of its contents.
fn check_data_directory(directory: &Path, configuration: &Configuration) -> Result<String> {
    let store = Arc::new(KeyValueStore::new());
    let read_directory = |target: RecoveryTarget| {
        durability::check(directory, configuration, target)
            .map_err(|error| durability::data_directory_error(directory, error))
    };

    if !configuration.raft.is_on {
        let recovered = read_directory(RecoveryTarget::Store(&store))?;
        return Ok(format!("{} records in {} bytes", recovered.records, recovered.bytes()));
    }

    let (state, recovered) = recover_raft_log(&store, configuration, read_directory)?;
    check_may_start(&state, directory, &recovered, configuration)?;

    let log_end = describe_log_end(&state);
    Ok(format!("{} records in {} bytes; {log_end}", recovered.records, recovered.bytes()))
}

/// Describes the last entry of a Raft log. Of two logs, the one with the higher last term is more
/// up to date. If the terms are equal, it is the one with the higher index.
fn describe_log_end(state: &PersistentState) -> String {
    let EntryId { index, term } = state.last();
    format!("its log ends with entry {index} of term {term}")
}

/// Returns the address that the node will advertise when it starts with this configuration.
fn own_address(configuration: &Configuration) -> Result<String> {
    let listening = socket_address(configuration.bind, configuration.port);
    let configured = configuration.replication.advertise.as_deref();
    let address = advertised_address(configured, listening).map_err(Error::Usage)?;

    // Recovery would take a snapshot with an invalid address, such as port 0, for corrupt.
    parse_advertised(&address).map_err(|_| {
        Error::Usage(format!(
            "--force-new-cluster must store this node's address, but {} cannot be dialed; nothing \
             was changed. Pass a port other than 0, or --advertise HOST:PORT",
            address.escape_debug()
        ))
    })
}
