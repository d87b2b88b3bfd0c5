//! Recovers the log of a Raft node, and decides whether the node may start with it.
//!
//! Node B votes for A in term 5, and acknowledges entry 70. Then B crashes, and the end of its log
//! is lost. If B started all the same, it could vote for C in term 5 too, or help to elect a leader
//! that lacks entry 70. The term could then have two leaders, or a committed write could be lost.
//!
//! A node without peers has given no vote or acknowledgment to another node, and no other node has
//! its data. So it may start with what is left, and only warns.
//!
//! [`crate::durability`] cannot tell whether a node has peers, because the members are listed in
//! Raft entries, which it does not interpret. So it leaves two kinds of loss for this module to
//! judge: the records that `salvage` has skipped, and a *short log*. A log is short if it ends
//! before bytes that were once on disk, according to the file
//! [`recent`](crate::durability::recent_frames).
//!
//! # Invariants
//!
//! - A node that is known to have lost records starts only if it has no other member and no seed.
//! - The decision comes before any file is changed. Starting a node saves the current length of
//!   each log, so the next start could take a short log for an intact one.
//! - `--check` and a start call the same function, [`RecoveredLog::check_may_start`].
//!
//! # What is left out
//!
//! A node may lose every entry that names another member, but keep an older one that names only
//! itself. Unless it has seeds, it is then mistaken for a node without peers, and starts.

use std::path::Path;
use std::sync::Arc;

use log::warn;

use crate::base::error::{Error, Result};
use crate::config::Configuration;
use crate::consensus::log_budget::retained_log_bytes;
use crate::consensus::wal_format::Recovery;
use crate::durability::inspection::{Recovered, RecoveryContext};
use crate::durability::segment::DirectoryId;
use crate::durability::{RecoveryTarget, data_directory_error};
use crate::raft::replica::INITIAL_TERM;
use crate::raft::{EntryId, Membership, Payload, PersistentState};
use crate::store::KeyValueStore;

/// The Raft state that results from replaying all records of a data directory.
pub(super) struct RecoveredLog {
    pub(super) state: PersistentState,
    /// Whether a salvage has skipped lost records.
    has_gap: bool,
}

/// Recovers the data directory of a Raft node into `store`, which must be empty.
///
/// `read_directory` passes the records to the target that it is given. Its result is returned along
/// with the log.
pub(super) fn recover_raft_log<T>(
    store: &Arc<KeyValueStore>,
    configuration: &Configuration,
    read_directory: impl FnOnce(RecoveryTarget) -> Result<T>,
) -> Result<(RecoveredLog, T)> {
    let recovery = Recovery::new(store, retained_log_bytes(configuration), configuration.salvage);
    let result =
        read_directory(RecoveryTarget::ReplicatedLog(&|batch| recovery.replay_batch(batch)))?;

    let has_gap = recovery.has_gap();
    Ok((RecoveredLog { state: recovery.finish(), has_gap }, result))
}

impl RecoveredLog {
    /// Fails if a node must not start with this log. `files` is what recovery found in `directory`.
    pub(super) fn check_may_start(
        &self,
        directory: &Path,
        files: &Recovered,
        store: &KeyValueStore,
        configuration: &Configuration,
    ) -> Result<()> {
        let damage = self.describe_damage(files);
        if let Some(damage) = damage
            && self.may_have_peers(files, configuration)
        {
            return Err(data_directory_error(directory, damaged_member_error(damage, files)));
        }
        check_can_find_cluster(&self.state, store, configuration)?;
        if self.has_other_member(files) {
            files
                .check_port_of_member(configuration)
                .map_err(|error| data_directory_error(directory, error))?;
        }

        if let Some(damage) = damage {
            warn!("{damage}. This node has no peers, so it can start without the lost writes");
        }
        Ok(())
    }

    /// Describes how records were lost, or returns `None` if no loss is known.
    fn describe_damage<'f>(&self, files: &'f Recovered) -> Option<&'f str> {
        if let Some(damage) = files.first_damage.as_ref().or(files.short_log.as_ref()) {
            return Some(damage);
        }
        self.has_gap.then_some("the Raft log has a gap, so records are missing")
    }

    /// Returns whether this node, which has lost records, may belong to a cluster with others.
    fn may_have_peers(&self, files: &Recovered, configuration: &Configuration) -> bool {
        let members = &latest_members(&self.state).nodes;

        // The entries that name the peers may be among the lost ones, so a seed counts too.
        let has_seeds = !configuration.replication.seeds.is_empty();

        // If no list of members has survived, assume that there are peers. By setting `salvage`,
        // the operator states that no other node is left.
        let are_members_unknown = members.is_empty() && !configuration.salvage;

        self.has_other_member(files) || has_seeds || are_members_unknown
    }

    fn has_other_member(&self, files: &Recovered) -> bool {
        let own_id = files.context.directory_id;
        latest_members(&self.state).nodes.keys().any(|&id| Some(DirectoryId(id)) != own_id)
    }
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

fn damaged_member_error(damage: &str, files: &Recovered) -> Error {
    let context = RecoveryContext { is_in_cluster: true, ..files.context };
    let error = context.damage_error(damage);
    if !context.salvage {
        return error;
    }

    // Only a program that uses the library gets here: the command line refuses `--raft --salvage`.
    Error::Corrupt(format!(
        "{error}. If no other node is left, copy the directory, call Node::force_new_cluster with \
         salvage, and open the node again"
    ))
}

/// Fails if this Raft node has belonged to a cluster, but has neither a list of members nor a seed.
/// It would take itself for new, and try to create a second cluster.
fn check_can_find_cluster(
    state: &PersistentState,
    store: &KeyValueStore,
    configuration: &Configuration,
) -> Result<()> {
    let has_members = !latest_members(state).nodes.is_empty();
    let has_seeds = !configuration.replication.seeds.is_empty();
    if has_members || has_seeds {
        return Ok(());
    }

    // The first entry of every log lists the members, and so does every snapshot. Only a salvage
    // that has skipped a gap keeps later entries without that list.
    let has_entries = state.last() != EntryId::default();

    // A salvage that has skipped the start of a snapshot keeps keys without any entry. A version is
    // a position in the log, so the writes of a new log would lose to those keys.
    let has_salvaged_keys = configuration.salvage && store.size().keys > 0;

    if has_entries || has_salvaged_keys {
        return Err(Error::Fatal(format!(
            "the Raft log in {} has lost entries, so this node cannot tell who the members \
             are. If no other node is left, copy the directory, call Node::force_new_cluster \
             with salvage, and open the node again. Otherwise see 'Torn and damaged files' in the \
             manual",
            configuration.data_dir_display()
        )));
    }

    // A joining node learns the leader's term before it receives any entry.
    let has_seen_other_term = state.term > INITIAL_TERM;
    if has_seen_other_term {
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
