//! What a node saves about its cluster must be what it finds after a power loss.
//!
//! The simulation keeps that state in memory, so it would not notice a field that is lost on the
//! way to the files or back. The first test saves random states on a simulated disk.

use std::assert_matches;
use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use crate::base::error::Result;
use crate::base::locks::lock;
use crate::base::random::Random;
use crate::base::types::{NodeId, Timestamp};
use crate::config::{Configuration, FsyncPolicy};
use crate::durability::Durability;
use crate::durability::format::seeds_file::SeedsFile;
use crate::durability::tests::configuration;
use crate::durability::tests::disk_model::ModelDisk;
use crate::peers::members::entry::SavedMember;
use crate::peers::members::list::SavedMemberList;
use crate::replication::member_storage::membership_storage;
use crate::replication::{MembershipStorage, SavedMembership};
use crate::store::KeyValueStore;

#[test]
fn the_members_and_seeds_that_were_saved_last_survive_a_power_loss() {
    let random = &mut Random(0);
    let mut disk = ModelDisk::default();
    let mut durability = open(&disk);

    for _ in 0..30 {
        let storage = membership_storage(&durability);
        let mut membership = lock(&storage.last_saved).clone();
        for _ in 0..=random.below(2) {
            membership = random_membership(random, membership.stable_watermark);
            save(&storage, &membership).unwrap();
        }

        // A restart writes a new manifest, which must carry the watermark over.
        for _ in 0..=random.below(2) {
            disk = disk.after_power_loss(random);
            durability = open(&disk);
        }

        assert_eq!(*lock(&membership_storage(&durability).last_saved), membership);
    }
}

/// The disk was full for a moment, and the log stays read-only until its next snapshot. If the node
/// lost its own ban in a restart, it would acknowledge writes that no member will ever take.
#[test]
fn a_ban_is_saved_even_if_a_read_only_log_refuses_the_watermark() {
    let disk = ModelDisk::default();
    let durability = open(&disk);
    let storage = membership_storage(&durability);
    let old = lock(&storage.last_saved).clone();
    durability.log.fail_files_lost(&ErrorKind::StorageFull.into());

    let mut new = SavedMembership { stable_watermark: old.stable_watermark + 1, ..old.clone() };
    new.list.bans.push(durability.node_file.node_id);
    save(&storage, &new).expect_err("the node must not report the new watermark");

    let restarted = open(&disk.after_power_loss(&mut Random(0)));
    let recovered = lock(&membership_storage(&restarted).last_saved).clone();
    assert_eq!(recovered.list, new.list);
    assert_eq!(recovered.stable_watermark, old.stable_watermark);
}

/// Otherwise a later save would drop the flag without an fsync, or never drop it.
#[test]
fn the_end_of_a_bootstrap_stays_unsaved_while_the_log_cannot_be_fsynced() {
    let disk = ModelDisk::default();
    let durability = open(&disk);
    let storage = membership_storage(&durability);
    let list = random_membership(&mut Random(0), 0).list;
    let mut membership = SavedMembership { list, ..lock(&storage.last_saved).clone() };
    assert!(membership.needs_bootstrap);
    save(&storage, &membership).unwrap();
    durability.log.fail_files_lost(&ErrorKind::StorageFull.into());

    membership.needs_bootstrap = false;
    save(&storage, &membership).unwrap();
    membership.list.bans.push(7);
    save(&storage, &membership).unwrap();

    let restarted = open(&disk.after_power_loss(&mut Random(0)));
    assert!(lock(&membership_storage(&restarted).last_saved).needs_bootstrap);
}

/// The first write makes the id due, and the disk fills up before it is saved. The log may still
/// have room, and the deletes that make more must keep arriving.
#[test]
fn a_cluster_id_that_cannot_be_saved_stops_nothing_and_is_saved_later() {
    let disk = ModelDisk::default();
    let durability = open(&disk);
    let storage = membership_storage(&durability);
    let mut with_id = lock(&storage.last_saved).clone();
    with_id.seeds.cluster_id = Some(7);

    disk.fail_once_after(0, ErrorKind::StorageFull);
    save(&storage, &with_id).expect("the links go on");
    assert!(!disk.has_pending_failure() && !durability.log.is_read_only());

    save(&storage, &with_id).unwrap();
    assert_eq!(durability.load_seeds_file(), with_id.seeds);
}

#[test]
fn a_forgotten_seed_that_cannot_be_saved_makes_the_log_read_only() {
    let disk = ModelDisk::default();
    let durability = open(&disk);
    let storage = membership_storage(&durability);
    let mut new = lock(&storage.last_saved).clone();
    new.seeds.forgotten.insert("seed:1".into());

    disk.fail_once_after(0, ErrorKind::StorageFull);
    save(&storage, &new).expect_err("the caller must know");

    assert!(durability.log.is_read_only());
}

/// With the ban alone, the restarted node would wait for the removed member at its seed address.
/// The failure also must not make the next save skip a file.
#[test]
fn a_ban_is_never_on_disk_before_its_forgotten_seed_and_a_second_save_adds_what_is_missing() {
    for operations_before_failure in 0.. {
        let disk = ModelDisk::default();
        let storage = membership_storage(&open(&disk));
        let mut new = lock(&storage.last_saved).clone();
        new.list.bans.push(3);
        new.seeds.forgotten.insert("seed:1".into());
        let recover = || {
            let restarted = open(&disk.after_power_loss(&mut Random(0)));
            lock(&membership_storage(&restarted).last_saved).clone()
        };

        disk.fail_once_after(operations_before_failure, ErrorKind::PermissionDenied);
        let _ = save(&storage, &new);
        if disk.has_pending_failure() {
            assert!(operations_before_failure > 0, "nothing was saved");
            return;
        }
        let recovered = recover();
        assert!(recovered.list.bans.is_empty() || recovered.seeds == new.seeds);

        save(&storage, &new).unwrap();
        assert_eq!(recover(), new);
    }
}

#[test]
fn the_stored_sample_has_a_cluster_id_and_a_stopped_member() {
    const SAMPLE: &str = "tests/compatibility/formats/cluster-id/member";

    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join(SAMPLE);
    let names = ["0000000001.log", "node", "seeds", "segments"];
    let files = names.map(|name| (name, fs::read(directory.join(name)).unwrap()));
    let files = files.each_ref().map(|(name, bytes)| (*name, bytes.as_slice()));

    // A member opens only with the port of its last run.
    let configuration = Configuration { port: 8500, ..configuration(FsyncPolicy::Never) };
    let disk = ModelDisk::with_files(&files);
    let durability =
        Arc::new(Durability::on_model_disk(&disk, &configuration, &KeyValueStore::new()));

    assert_eq!(durability.load_seeds_file().cluster_id, Some(0xC43B_0179_DB80_566D));
    let membership = lock(&membership_storage(&durability).last_saved).clone();
    assert_matches!(&membership.list.members[..], [member] if member.has_stopped);
}

fn save(storage: &MembershipStorage, new: &SavedMembership) -> Result<()> {
    (storage.save)(&mut lock(&storage.last_saved), new)
}

fn open(disk: &ModelDisk) -> Arc<Durability> {
    let configuration = configuration(FsyncPolicy::Never);
    Arc::new(Durability::on_model_disk(disk, &configuration, &KeyValueStore::new()))
}

/// Returns a state with at least one member, because the members' lines carry `needs_bootstrap`.
fn random_membership(random: &mut Random, previous_watermark: Timestamp) -> SavedMembership {
    let mut members = Vec::new();
    for id in 1..=1 + random.below(3) {
        let address = format!("node-{id}:1");
        let seed_address = match random.below(3) {
            0 => None,
            1 => Some(address.clone()),
            _ => Some(format!("seed-{id}:1")),
        };
        let (is_durable, has_stopped) = (random.one_in(2), random.one_in(2));
        members.push(SavedMember { id, address, is_durable, has_stopped, seed_address });
    }

    SavedMembership {
        list: SavedMemberList { members, bans: random_ids(random).into_iter().collect() },
        stable_watermark: previous_watermark + random.below(2),
        needs_bootstrap: random.one_in(2),
        seeds: random_seeds_file(random),
    }
}

fn random_seeds_file(random: &mut Random) -> SeedsFile {
    SeedsFile {
        cluster_id: random.one_in(2).then(|| random.below(u64::MAX)),
        forgotten: random_ids(random).iter().map(|id| format!("seed-{id}:1")).collect(),
        is_unsynced: random.one_in(2),
    }
}

fn random_ids(random: &mut Random) -> BTreeSet<NodeId> {
    (0..random.below(3)).map(|_| random.next_u64()).collect()
}
