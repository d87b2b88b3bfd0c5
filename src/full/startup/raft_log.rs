//! Recovers the log of a Raft node, and decides whether the node may start with it.
//!
//! Node B votes for A in term 5, and acknowledges entry 70. Then B crashes, and the end of its log
//! is lost. If B started all the same, it could vote for C in term 5 too, or help to elect a leader
//! that lacks entry 70. The term could then have two leaders, or a committed write could be lost.
//!
//! A node without peers cannot harm an election, but it has acknowledged the lost writes to its
//! clients. So it refuses too, and the operator decides whether to go on without them.
//!
//! [`crate::durability`] refuses most damage by itself. It leaves one kind to this module, a *short
//! log*: one that ends before bytes that were once on disk, according to the file
//! [`recent`](crate::durability::format::recent_frames). The right advice then depends on whether
//! the node has peers, and the members are listed in Raft entries, which `durability` does not
//! interpret.
//!
//! # Invariants
//!
//! - The decision comes before any file is changed. Starting a node saves the current length of
//!   each log, so the next start could take a short log for an intact one.
//! - `--check` and a start call the same function, [`check_may_start`].

use std::path::Path;
use std::sync::Arc;

use crate::base::error::{Error, Result};
use crate::config::Configuration;
use crate::consensus::log_budget::retained_log_bytes;
use crate::consensus::wal_format::Recovery;
use crate::durability::format::segment::DirectoryId;
use crate::durability::recovery::inspection::Recovered;
use crate::durability::{RecoveryTarget, data_directory_error};
use crate::raft::replica::INITIAL_TERM;
use crate::raft::{Membership, Payload, PersistentState};
use crate::store::KeyValueStore;

/// Recovers the data directory of a Raft node into `store`, which must be empty.
///
/// `read_directory` passes the records to the target that it is given. Its result is returned along
/// with Raft's state.
pub(super) fn recover_raft_log<T>(
    store: &Arc<KeyValueStore>,
    configuration: &Configuration,
    read_directory: impl FnOnce(RecoveryTarget) -> Result<T>,
) -> Result<(PersistentState, T)> {
    let recovery = Recovery::new(store, retained_log_bytes(configuration), configuration.salvage);
    let result =
        read_directory(RecoveryTarget::ReplicatedLog(&|batch| recovery.replay_batch(batch)))?;
    Ok((recovery.finish(), result))
}

/// Fails if a node must not start with `state`. `files` is what recovery found in `directory`.
pub(super) fn check_may_start(
    state: &PersistentState,
    directory: &Path,
    files: &Recovered,
    configuration: &Configuration,
) -> Result<()> {
    let members = &latest_members(state).nodes;
    let own_id = files.context.directory_id;
    let has_other_member = members.keys().any(|&id| Some(DirectoryId(id)) != own_id);
    let has_seeds = !configuration.replication.seeds.is_empty();

    if let Some(damage) = &files.short_log {
        // The entries that name the peers may be among the lost ones, so a seed counts too.
        let is_alone = !members.is_empty() && !has_other_member && !has_seeds;
        let error =
            if is_alone { lost_writes_error(damage) } else { files.context.damage_error(damage) };
        return Err(data_directory_error(directory, error));
    }

    if has_other_member {
        let checked = files.check_port_of_member(configuration);
        checked.map_err(|error| data_directory_error(directory, error))?;
    }

    // A joining node learns the leader's term before it receives any entry. Without a member or a
    // seed to dial, it would take itself for new, and create a second cluster.
    if members.is_empty() && !has_seeds && state.term > INITIAL_TERM {
        return Err(Error::Fatal(
            "this node was stopped while joining a cluster, and does not know its members yet; \
             pass one of them with --peer. Only if that cluster no longer exists, save and empty \
             this directory, so that the node creates a new one: see 'Emptying a directory' in the \
             manual"
                .into(),
        ));
    }
    Ok(())
}

/// Returns the newest membership in `state`, committed or not. It is empty if there is none.
fn latest_members(state: &PersistentState) -> &Membership {
    for entry in state.entries.iter().rev() {
        if let Payload::Membership(members) = &entry.payload {
            return members;
        }
    }
    &state.members
}

fn lost_writes_error(damage: &str) -> Error {
    Error::Corrupt(format!(
        "{damage}. Acknowledged writes are lost. If this node has no peers, and is to go on \
         without them, copy the directory, and run the server once with --force-new-cluster: see \
         'Torn and damaged files' in the manual"
    ))
}
