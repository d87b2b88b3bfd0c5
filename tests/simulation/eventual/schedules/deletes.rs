//! Scripted schedules in which a tombstone that is dropped too early would undo a delete.
//!
//! Node A deletes a key and later drops the tombstone. If the old value still exists anywhere, A
//! will take it for a new write. Each schedule hides that value in another place: in a delayed
//! batch, on an offline member, on a disk, or in a backup.
//! `src/full/replication/tombstones/stability.rs` explains how the nodes rule these out, and
//! `../scripts/` shows the main cases message by message.

use kvstore::store::Size;

use super::{A, B, C};
use crate::eventual::Bug;
use crate::eventual::clients::{KEYS, Key, Request};
use crate::eventual::cluster::Cluster;
use crate::eventual::machine::Storage::{Durable, InMemory};
use crate::eventual::node::{BATCH_BYTES, has_value};
use crate::eventual::transport::Message;
use crate::network::NodeIndex;

/// The key that is deleted.
const KEY: Key = "a";
const OTHER_KEY: Key = "b";

/// A's link to B is slow, and A's delete waits in the change queue behind two other writes. The
/// nodes exchange several stability polls meanwhile, and none of them may cover the delete.
pub fn a_delete_survives_waiting_in_a_change_queue(cluster: &mut Cluster) {
    cluster.start_full_mesh(&[InMemory; 2]);
    cluster.run_for(10_000, 50);
    cluster.put(A, KEY);
    cluster.run_for(5_000, 50);

    // Each of these values fills a batch. The link polls between two batches.
    let fill_batch = Request::Put { len: BATCH_BYTES, ttl_ms: None };
    cluster.write(A, "b", fill_batch);
    cluster.run_until_in_flight(1_000, 1, is_batch_between(A, B));
    cluster.write(A, "c", fill_batch);
    cluster.write(A, "d", fill_batch);
    cluster.delete(A, KEY);

    // Delay each of A's batches once. The polls travel at the normal speed.
    let mut last_delayed = None;
    for _ in 0..20_000 {
        let is_next_batch = |message: &Message| {
            is_batch_between(A, B)(message) && message.exchange() > last_delayed
        };
        if let Some(message) = cluster.delay_message(3_000, is_next_batch) {
            last_delayed = message.exchange();
        }
        cluster.tick(1);
    }

    cluster.run_for(100_000, 100);
    cluster.check_convergence();
    assert_eq!(cluster.nodes[B].version(KEY), None, "the delete is undone or its tombstone stays");
}

/// Tombstones are dropped within seconds while all members are connected. During a partition, they
/// are kept for however long it lasts.
pub fn tombstones_are_kept_only_while_a_member_is_offline(cluster: &mut Cluster) {
    cluster.start_full_mesh(&[Durable, InMemory, InMemory]);
    cluster.run_for(10_000, 100);

    for round in 0..20 {
        // The nodes take turns, so that a key is often deleted on another node than it was put on.
        for (key_index, key) in KEYS.into_iter().enumerate() {
            cluster.put((round + key_index) % 3, key);
        }
        cluster.run_for(1_000, 50);
        for (key_index, key) in KEYS.into_iter().enumerate() {
            cluster.delete(key_index % 3, key);
        }

        cluster.run_until(5_950, 50, has_no_records);
        assert!(has_no_records(cluster));
    }

    cluster.put(C, KEY);
    cluster.run_for(1_000, 50);
    cluster.partition(A, &[C]);
    cluster.delete(B, KEY);

    // Both times exceed the grace period, and the time after which a node counts as alone.
    let offline_ms = if cfg!(debug_assertions) { 150_000 } else { 1_000_000 };
    cluster.run_for(offline_ms, 100);
    for node in &cluster.nodes {
        assert_eq!(node.store.size().tombstones, 1);
    }

    cluster.heal_network();
    cluster.run_until(30_000, 100, has_no_records);
    assert!(has_no_records(cluster));
}

/// The nodes drop a tombstone at different times. A client sets the key again before, between or
/// after those, on a node that may or may not still have the tombstone.
pub fn a_new_value_survives_the_collection_of_its_keys_tombstone(cluster: &mut Cluster) {
    const NODES: usize = 3;

    // With different start times, the nodes do their maintenance at different times too.
    cluster.heal_network();
    cluster.add_node(Durable, &[]);
    for storage in [Durable, InMemory] {
        cluster.run_for(300, 50);
        cluster.add_node(storage, &[A]);
    }
    cluster.run_for(10_000, 100);

    let count_copies =
        |cluster: &Cluster| cluster.nodes.iter().filter(|node| node.version(KEY).is_some()).count();
    let mut has_written_in_between = false;

    for tombstones_left in (0..=NODES).cycle().take(8) {
        let deleter = cluster.net.pick_index(NODES);
        cluster.delete(deleter, KEY);
        cluster.run_for(500, 50);
        cluster.run_until(20_000, 20, |cluster| count_copies(cluster) <= tombstones_left);
        has_written_in_between |= (1..NODES).contains(&count_copies(cluster));

        let writer = cluster.net.pick_index(NODES);
        cluster.write(writer, KEY, Request::PutNumber(tombstones_left as u64));
        cluster.run_for(6_000, 100);
        for node in &cluster.nodes {
            assert!(has_value(&node.store, KEY), "node {} has lost the new value", node.id());
        }
    }

    assert!(has_written_in_between, "all nodes drop each tombstone at the same time");
    cluster.check_convergence();
}

/// C misses a delete for longer than the grace period, and B restarts empty. C sends the old value
/// to B and crashes at that moment. Now no node has the value, but it is still in flight.
pub fn a_delete_survives_an_empty_and_a_stale_node(cluster: &mut Cluster) {
    cluster.start_full_mesh(&[InMemory; 3]);
    cluster.net.is_healthy = false;
    cluster.run_for(5_000, 100);
    cluster.put(C, KEY);
    cluster.run_for(10_000, 100);

    cluster.partition(C, &[A, B]);
    cluster.delete(A, KEY);
    cluster.run_for(60_000, 200);
    cluster.crash(B);
    cluster.restart(B);
    cluster.run_for(10_000, 200);

    // C can reach B again, but not A.
    cluster.heal_partitions();
    cluster.partition(A, &[C]);
    let timeout_ms = cluster.net.below(4_000);
    cluster.run_until_in_flight(timeout_ms, 20, |message| message.is_batch_from(C));
    let delay_ms = cluster.net.below(30_000);
    cluster.delay_message(delay_ms, |message| message.is_batch_from(C));
    cluster.crash(C);
    cluster.restart(C);

    cluster.heal();
    cluster.run_for(500_000, 500);
    cluster.check_convergence();
}

/// C is down with the old value on its disk, while the in-memory nodes A and B restart in turn.
/// Each must learn from the other that C exists, and keep the tombstone for it.
pub fn a_delete_survives_restarts_while_a_member_is_offline(cluster: &mut Cluster) {
    cluster.start_full_mesh(&[InMemory, InMemory, Durable]);
    cluster.run_for(5_000, 100);
    cluster.put(C, KEY);
    cluster.run_for(10_000, 100);
    assert!(cluster.nodes[A].version(KEY).is_some(), "the value has not been replicated");

    cluster.crash(C);
    cluster.delete(A, KEY);
    for (restarting, running) in [(B, A), (A, B), (B, A)] {
        cluster.run_for(1_000, 100);
        cluster.crash(restarting);
        cluster.restart(restarting);

        // Give the running node something to send, so that it is sure to notice the restart.
        cluster.put(running, OTHER_KEY);
        cluster.run_for(9_000, 100);
    }
    assert!(has_tombstone(cluster, A));
    assert!(has_tombstone(cluster, B));

    cluster.run_for(600_000, 500);
    cluster.restart(C);
    cluster.run_for(100_000, 500);
    cluster.check_convergence();
}

/// A knows B only because B has dialed it. After a restart, A must still keep tombstones for B.
pub fn a_tombstone_is_kept_for_a_member_that_cannot_be_dialed(cluster: &mut Cluster) {
    cluster.start_full_mesh(&[Durable; 2]);
    cluster.add_firewall(A, B);
    cluster.run_for(5_000, 100);
    cluster.put(B, KEY);
    cluster.run_for(10_000, 100);
    assert!(cluster.nodes[A].version(KEY).is_some(), "the value has not been replicated");

    cluster.partition(A, &[B]);
    cluster.delete(A, KEY);
    cluster.crash(A);
    if cluster.bug == Bug::UndialedMembersAreNotSaved {
        let disk = cluster.nodes[A].machine.disk.as_ref().expect("A is durable");
        disk.lock_membership().list.members.clear();
    }
    cluster.restart(A);
    cluster.run_for(300_000, 500);
    assert!(has_tombstone(cluster, A));

    cluster.heal();
    cluster.run_for(600_000, 500);
    cluster.check_convergence();
    assert!(has_no_records(cluster));
}

/// Shows that collecting tombstones relies on the order within a connection. B sends a value and
/// deletes it. Minutes after the tombstone is dropped, a duplicate of the first batch arrives on
/// the same connection. TCP discards it, and nothing else would.
pub fn a_delete_survives_a_late_duplicate(cluster: &mut Cluster) {
    cluster.start_full_mesh(&[InMemory; 2]);
    cluster.heal();
    cluster.run_for(5_000, 100);

    cluster.put(B, KEY);
    cluster.run_until_in_flight(60_000, 10, |message| message.is_batch_from(B));
    let batch = cluster.net.in_flight.values().find(|message| message.is_batch_from(B));
    let duplicate = batch.expect("B sends the value").clone();
    cluster.net.deliver_after(400_000, duplicate);
    cluster.run_for(5_000, 100);

    cluster.delete(B, KEY);
    cluster.run_for(420_000, 500);
    cluster.check_convergence();
    assert!(has_no_records(cluster), "the tombstone was not dropped, so nothing was tested");
}

/// A has fsynced the value, and never fsyncs on its own. When it agrees to drop the tombstone, it
/// must fsync the delete, or a power loss would bring the value back.
pub fn a_delete_survives_a_power_loss(cluster: &mut Cluster) {
    cluster.start_full_mesh(&[Durable, InMemory]);
    let disk = cluster.nodes[A].machine.disk.as_mut().expect("A is durable");
    disk.fsyncs_every_second = false;
    cluster.run_for(5_000, 100);
    cluster.put(A, KEY);
    cluster.run_for(5_000, 100);
    cluster.fsync(A);

    cluster.delete(B, KEY);
    cluster.run_until(600_000, 500, has_no_records);
    assert!(has_no_records(cluster));

    cluster.lose_power(A);
    cluster.restart(A);
    cluster.run_for(100_000, 500);
    check_stays_deleted(cluster);
}

/// A has no seeds and no disk, so after a power loss it knows no peer until B dials it again. It
/// may not conclude from its lack of seeds that a delete needs no tombstone.
pub fn a_delete_survives_on_a_node_without_seeds(cluster: &mut Cluster) {
    cluster.add_node(InMemory, &[]);
    cluster.add_node(Durable, &[A]);
    cluster.heal_network();
    cluster.run_for(5_000, 100);
    cluster.put(B, KEY);
    cluster.run_for(10_000, 100);

    cluster.lose_power(A);
    cluster.restart(A);
    cluster.run_for(25_000, 200);

    cluster.delete(A, KEY);
    cluster.run_for(120_000, 200);
    check_stays_deleted(cluster);
}

/// B is restored from a backup with a value whose tombstone all nodes have dropped. B must detect
/// that and keep the value to itself, also after further restarts.
pub fn a_stale_backup_is_detected_and_undoes_no_delete(cluster: &mut Cluster) {
    cluster.start_full_mesh(&[Durable, Durable, InMemory]);
    cluster.run_for(5_000, 100);
    cluster.put(A, KEY);
    cluster.run_for(10_000, 100);
    let backup = cluster.back_up(B);

    cluster.delete(A, KEY);
    cluster.run_for(20_000, 100);
    assert!(has_no_records(cluster));

    // B itself will have the old value, so exempt it from the invariants.
    cluster.nodes[B].machine.is_forgotten = true;
    cluster.crash(B);
    cluster.restore(B, backup);

    for _ in 0..3 {
        cluster.run_for(10_000, 100);
        assert!(cluster.nodes[B].refuses_writes(), "the stale backup is not detected");
        assert_eq!(cluster.nodes[A].store.size(), Size::default());
        assert_eq!(cluster.nodes[C].store.size(), Size::default());

        cluster.crash(B);
        cluster.restart(B);
    }
}

fn is_batch_between(from: NodeIndex, to: NodeIndex) -> impl Fn(&Message) -> bool {
    move |message| message.is_batch_from(from) && message.connection.to == to
}

/// Returns whether no node has a value or a tombstone.
fn has_no_records(cluster: &Cluster) -> bool {
    cluster.nodes.iter().all(|node| node.store.size() == Size::default())
}

/// Returns whether a node has a tombstone for [`KEY`], provided that no other key was deleted.
fn has_tombstone(cluster: &Cluster, index: NodeIndex) -> bool {
    let node = &cluster.nodes[index];
    node.version(KEY).is_some() && node.store.size().tombstones > 0
}

fn check_stays_deleted(cluster: &Cluster) {
    cluster.check_convergence();
    assert!(cluster.verified_values(&cluster.nodes[A]).is_empty(), "the delete is undone");
}
