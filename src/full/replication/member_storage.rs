//! Saves what a node knows about its cluster in the data directory.
//!
//! [`MembershipSaver`] owns the last saved copy of that knowledge, a [`SavedMembership`]. It
//! guarantees that an older copy never replaces a newer one. The manager calls it after each change
//! of the members, before each stability report, and once a second. Its lock is `last_saved`
//! ([lock order](crate::node#lock-order)), held during a save.
//!
//! Node A restarts while its peer B is offline. If A had forgotten B, it would conclude that it is
//! alone and drop its tombstones, and B would later bring the deleted keys back. So A keeps its
//! members and bans in the file `node`. The rest is in the file `seeds` and in the log's manifest.
//! A crash can come between two of these files, so [`save_changes`] writes them in a fixed order.
//!
//! The member list knows nothing about files, and to [`NodeFile`] a member is just an id and
//! a text. This module translates between the two. The text is the member's address, followed by
//! whichever flags apply, each with a leading space:
//!
//! ```text
//! 10.0.0.2:8080 memory typed=node-b:8080 wanted
//! ```

use std::sync::{Arc, Mutex};

use super::cluster::Cluster;
use super::readiness::Readiness;
use super::refused_polls::RefusedPolls;
use super::tombstones::TombstoneCollector;
use crate::base::error::{Error, Result};
use crate::base::locks::lock;
use crate::base::types::{NodeId, Timestamp};
use crate::durability::Durability;
use crate::durability::format::node_file::NodeFile;
use crate::durability::format::seeds_file::SeedsFile;
use crate::peers::members::entry::SavedMember;
use crate::peers::members::list::SavedMemberList;

/// The member has no data directory.
const FLAG_IN_MEMORY: &str = " memory";

/// The member has a data directory, and has said goodbye.
const FLAG_STOPPED: &str = " stopped";

/// The member is not a seed: it dialed this node, or another member named it.
const FLAG_NOT_SEED: &str = " introduced";

/// Precedes the member's seed address, if that differs from the address that it advertises.
const FLAG_SEED_ADDRESS: &str = " typed=";

/// This node, not the member, has yet to finish its bootstrap. The flag is on every member's line.
const FLAG_NEEDS_BOOTSTRAP: &str = " wanted";

/// What a node with a data directory remembers about its cluster across a restart.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SavedMembership {
    /// The members and the bans.
    pub list: SavedMemberList,
    /// The highest stable watermark that this node has reported. Other nodes may have dropped
    /// tombstones up to it ([`super::tombstones::stability`]).
    pub stable_watermark: Timestamp,
    /// Whether the node started empty and has not finished its bootstrap. A node without members
    /// has no line for this flag, so it relies on [`Readiness::is_unsynced`] in `seeds`.
    pub needs_bootstrap: bool,
    /// What became of the `--peer` addresses, and the cluster id.
    pub seeds: SeedsFile,
}

/// The connection between replication and the data directory, where the membership is saved.
pub struct MembershipStorage {
    /// The value that is on disk. The lock is held during a save, so that a slower thread cannot
    /// overwrite a newer value with an older one.
    pub last_saved: Mutex<SavedMembership>,
    /// The newest timestamp among the records that were recovered at startup.
    pub max_timestamp: Timestamp,
    /// Saves a new value.
    pub save: Box<SaveFunction>,
}

/// A function that takes the membership that is on disk, and a new one to save. It copies each part
/// into the former once that part is durable, so the next call retries only what has failed.
pub type SaveFunction = dyn Fn(&mut SavedMembership, &SavedMembership) -> Result<()> + Send + Sync;

/// Collects the state that must survive a restart from the other parts, and saves it.
pub(super) struct MembershipSaver {
    /// `None` on an in-memory node.
    storage: Option<MembershipStorage>,
    /// The `--peer` addresses.
    seed_addresses: Vec<String>,
    cluster: Arc<Cluster>,
    tombstones: Arc<TombstoneCollector>,
    readiness: Arc<Readiness>,
    refused_polls: RefusedPolls,
}

impl MembershipSaver {
    pub(super) fn new(
        storage: Option<MembershipStorage>,
        seed_addresses: Vec<String>,
        cluster: Arc<Cluster>,
        tombstones: Arc<TombstoneCollector>,
        readiness: Arc<Readiness>,
    ) -> Self {
        MembershipSaver {
            storage,
            seed_addresses,
            cluster,
            tombstones,
            readiness,
            refused_polls: RefusedPolls::default(),
        }
    }

    /// Returns whether this node has a data directory.
    pub(super) fn is_durable(&self) -> bool {
        self.storage.is_some()
    }

    /// Saves whatever has changed since the last call. A full disk makes the log read-only.
    pub(super) fn save(&self) -> Result<()> {
        let Some(storage) = &self.storage else { return Ok(()) };

        // Lock order: `last_saved`, then members. Members is unlocked again before the slow save.
        let mut last_saved = lock(&storage.last_saved);
        let mut members = lock(self.cluster.members());
        let forgotten_seeds = members.prune_forgotten_seeds(&self.seed_addresses);
        let current = SavedMembership {
            list: members.to_saved(),
            stable_watermark: self.tombstones.reported_watermark(),
            needs_bootstrap: self.readiness.needs_bootstrap(),
            seeds: SeedsFile {
                forgotten: forgotten_seeds,
                is_unsynced: self.readiness.is_unsynced(&members),
                cluster_id: self.readiness.cluster_id(&mut members),
            },
        };
        drop(members);

        if *last_saved != current {
            (storage.save)(&mut last_saved, &current)?;
        }
        self.refused_polls.clear();
        Ok(())
    }

    /// Like [`Self::save`], before the reply to a poll. See [`RefusedPolls`] for a failure.
    pub(super) fn save_for_poll(&self) -> Result<()> {
        self.save().map_err(|error| match error {
            Error::Io(cause) => self.refused_polls.refuse(&cause, self.cluster.host().uptime_ms()),
            other => other,
        })
    }

    /// Returns the message for `/readyz` if this node keeps refusing polls, and so misses writes.
    pub(super) fn refusal_reason(&self) -> Option<String> {
        self.refused_polls.reason_not_ready(self.cluster.host().uptime_ms())
    }
}

/// Returns the membership that was saved in a data directory, with a callback that saves changes.
pub(crate) fn membership_storage(durability: &Arc<Durability>) -> MembershipStorage {
    let last_saved = Mutex::new(load_membership(durability));
    let max_timestamp = durability.recovered.max_timestamp;

    let durability = Arc::clone(durability);
    let save: Box<SaveFunction> = Box::new(move |on_disk, new| {
        save_changes(&durability, on_disk, new)
            .map_err(|error| durability.log.handle_membership_error(error))
    });

    MembershipStorage { last_saved, max_timestamp, save }
}

fn load_membership(durability: &Durability) -> SavedMembership {
    let file = &durability.node_file;

    // Without members there is no line to carry the flag. Then the node needs a bootstrap if it has
    // recovered no records.
    let needs_bootstrap = match file.members.first() {
        Some((_, text)) => text.ends_with(FLAG_NEEDS_BOOTSTRAP),
        None => durability.recovered.max_timestamp == 0,
    };

    let members = file.members.iter().map(|(id, text)| decode_member(*id, text)).collect();
    SavedMembership {
        list: SavedMemberList { members, bans: file.bans.clone() },
        stable_watermark: durability.log.stable_watermark(),
        needs_bootstrap,
        seeds: durability.load_seeds_file(),
    }
}

/// The [`SaveFunction`] of a real data directory.
fn save_changes(
    durability: &Durability,
    on_disk: &mut SavedMembership,
    new: &SavedMembership,
) -> Result<()> {
    // The seeds come first. After a crash in between, a member that is still saved keeps its seed,
    // whereas a removed member's seed must already be marked.
    save_seeds_file(durability, &mut on_disk.seeds, &new.seeds)?;

    let watermark_result = durability.log.save_stable_watermark(new.stable_watermark);
    if watermark_result.is_ok() {
        on_disk.stable_watermark = new.stable_watermark;
    }

    // A read-only log cannot save the watermark, although the disk may have space for a small file.
    // Save `node` anyway, or a removed node would forget its ban, and accept writes after a
    // restart. Nothing in `node` depends on the watermark, or on the fsync that precedes it.
    let node_file_result = save_node_file(durability, on_disk, new);

    watermark_result.and(node_file_result)
}

fn save_seeds_file(
    durability: &Durability,
    on_disk: &mut SeedsFile,
    new: &SeedsFile,
) -> Result<()> {
    if on_disk == new {
        return Ok(());
    }

    // The members can tell this node the cluster id again. So if only that is new, a failure need
    // stop neither the links nor the log.
    let is_only_id_new = *on_disk == SeedsFile { cluster_id: on_disk.cluster_id, ..new.clone() };
    match durability.save_seeds_file(new) {
        Ok(()) => on_disk.clone_from(new),
        Err(_) if is_only_id_new => {}
        Err(error) => return Err(error.into()),
    }
    Ok(())
}

/// Saves the members, the bans, and whether this node needs a bootstrap.
fn save_node_file(
    durability: &Durability,
    on_disk: &mut SavedMembership,
    new: &SavedMembership,
) -> Result<()> {
    // The copy must be on disk before the file says that it is whole. With `--fsync everysec`, a
    // power loss would otherwise leave a ready node with a part of the data.
    let has_flag = on_disk.needs_bootstrap && !on_disk.list.members.is_empty();
    let needs_bootstrap = new.needs_bootstrap || (has_flag && durability.log.fsync().is_err());

    // Often only the watermark has changed.
    let node_id = durability.node_file.node_id;
    let file = encode_node_file(node_id, &new.list, needs_bootstrap);
    if file != encode_node_file(node_id, &on_disk.list, on_disk.needs_bootstrap) {
        durability.save_node_file(&file)?;
    }

    on_disk.list.clone_from(&new.list);
    on_disk.needs_bootstrap = needs_bootstrap;
    Ok(())
}

fn encode_node_file(node_id: NodeId, list: &SavedMemberList, needs_bootstrap: bool) -> NodeFile {
    let mut members = Vec::new();
    for member in &list.members {
        let mut text = encode_member(member);
        if needs_bootstrap {
            text += FLAG_NEEDS_BOOTSTRAP;
        }
        members.push((member.id, text));
    }
    NodeFile { node_id, members, bans: list.bans.clone() }
}

/// Returns a member's address, followed by the flags that describe the member.
fn encode_member(member: &SavedMember) -> String {
    let address = &member.address;
    let mut text = address.clone();

    if !member.is_durable {
        text += FLAG_IN_MEMORY;
    }
    if member.has_stopped {
        text += FLAG_STOPPED;
    }

    // Usually the member is a seed under its own address, which needs no flag.
    match &member.seed_address {
        None => text += FLAG_NOT_SEED,
        Some(seed_address) if seed_address != address => {
            text += FLAG_SEED_ADDRESS;
            text += seed_address;
        }
        Some(_) => {}
    }
    text
}

/// The inverse of [`encode_member`]. Unknown flags are ignored.
fn decode_member(id: NodeId, text: &str) -> SavedMember {
    let address = first_word(text);
    let flags = &text[address.len()..];

    let seed_address = if let Some((_, rest)) = flags.split_once(FLAG_SEED_ADDRESS) {
        Some(first_word(rest))
    } else if flags.contains(FLAG_NOT_SEED) {
        None
    } else {
        Some(address)
    };

    SavedMember {
        id,
        address: address.into(),
        is_durable: !flags.contains(FLAG_IN_MEMORY),
        has_stopped: flags.contains(FLAG_STOPPED),
        seed_address: seed_address.map(str::to_string),
    }
}

/// Returns `text` up to its first space.
fn first_word(text: &str) -> &str {
    text.split_once(' ').map_or(text, |(word, _)| word)
}
