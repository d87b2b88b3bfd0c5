//! Scripted schedules about a first copy that comes late, or is interrupted.
//!
//! A new node must not be ready with none or a part of the data. But once it has a copy, it must
//! not wait for nodes that it does not need. These schedules look for both mistakes in
//! `src/full/replication/readiness/`.

use super::readiness::is_ready;
use super::{A, B, C, D};
use crate::eventual::clients::KEYS;
use crate::eventual::cluster::Cluster;
use crate::eventual::machine::Storage::{Durable, InMemory};
use crate::eventual::node::has_value;
use crate::network::NodeIndex;

/// B and C start two seconds apart while their seed A is down. A client writes on B, so C gets a
/// whole sync with data. That says nothing about A's keys.
pub fn no_node_is_ready_with_a_part_of_a_late_seeds_data(cluster: &mut Cluster) {
    start_with_data_and_crash(cluster);
    cluster.add_node(Durable, &[A, C]);
    cluster.run_for(2_000, 50);
    cluster.add_node(Durable, &[A, B]);
    cluster.put(B, KEYS[0]);
    cluster.run_for(20_000, 50);
    assert!(!is_ready(cluster, B) && !is_ready(cluster, C));

    // The nodes remember the seed, even if it returns while they are starting.
    let late_node = [B, C][cluster.seed as usize % 2];
    if cluster.seed % 4 >= 2 {
        cluster.crash(late_node);
        cluster.restart(late_node);
    }

    cluster.restart(A);
    interrupt_and_finish_copy(cluster, A, late_node);
}

/// The seed A stays down. The data comes from its fellow member B, which has the new node C as a
/// seed. The new nodes C and D have never heard of B.
pub fn a_copy_may_come_from_a_node_that_is_no_seed(cluster: &mut Cluster) {
    cluster.heal_network();
    cluster.add_node(Durable, &[]);
    cluster.add_node(Durable, &[A, C]);
    cluster.run_for(2_000, 50);
    cluster.put_all_keys(A);
    cluster.run_for(5_000, 50);
    cluster.crash(A);
    cluster.crash(B);

    cluster.add_node(Durable, &[A]);
    cluster.add_node(Durable, &[A, C]);
    cluster.run_for(12_000, 50);
    if cluster.seed % 2 == 1 {
        cluster.crash(C);
        cluster.restart(C);
        cluster.run_for(8_000, 50);
    }
    assert!(!is_ready(cluster, C) && !is_ready(cluster, D));

    cluster.restart(B);
    interrupt_and_finish_copy(cluster, B, C);
}

/// C joins while the old member A is down, and crashes while it is sending A the missed writes. B
/// has them all too, so A must not wait for C, even if B has nothing left to send.
pub fn an_old_member_does_not_wait_for_a_dead_newcomer(cluster: &mut Cluster) {
    cluster.start_full_mesh(&[Durable; 2]);
    cluster.run_for(5_000, 50);
    cluster.crash(A);

    cluster.add_node(Durable, &[B]);
    cluster.put_all_keys(B);
    cluster.run_for(5_000, 50);

    // B cannot dial A at first, so A's first records come from C.
    cluster.add_firewall(B, A);
    cluster.restart(A);
    run_until_it_has_a_part(cluster, A);
    if cluster.seed % 2 == 1 {
        let has_all = |cluster: &Cluster| count_copied_keys(cluster, A) == KEYS.len() - 1;
        cluster.run_until(10_000, 1, has_all);
    }
    cluster.crash(C);

    cluster.heal_network();
    cluster.run_for(10_000, 50);
    assert!(is_ready(cluster, A), "A waits for C");
    assert_eq!(count_copied_keys(cluster, A), KEYS.len() - 1);
}

/// C joins through A while its other seed B is down. A knows B, so C's copy is that of B's cluster,
/// and C stays ready when B returns with writes that only B has.
pub fn a_complete_node_stays_ready_when_a_member_returns(cluster: &mut Cluster) {
    cluster.start_full_mesh(&[Durable; 2]);
    cluster.run_for(2_000, 50);
    cluster.put(A, KEYS[0]);
    cluster.run_for(5_000, 50);
    cluster.partition(B, &[A, C]);
    cluster.put_all_keys(B);

    cluster.add_node(Durable, &[A, B]);
    cluster.run_for(12_000, 50);

    cluster.heal_network();
    for elapsed_ms in (0..8_000).step_by(5) {
        cluster.tick(5);
        assert!(is_ready(cluster, C), "C is unready after {elapsed_ms} ms");
    }
    cluster.check_convergence();
}

/// B has a write of its own, and restarts both before and after its first handshake with A.
pub fn a_known_seed_is_still_awaited_after_a_restart(cluster: &mut Cluster) {
    start_with_data_and_crash(cluster);
    cluster.add_node(Durable, &[A]);
    cluster.put(B, KEYS[0]);
    cluster.run_for(12_000, 50);
    cluster.crash(B);
    cluster.restart(B);

    cluster.add_firewall(A, B);
    cluster.restart(A);
    cluster.run_for(3_000, 50);
    assert!(cluster.nodes[B].knows(cluster.nodes[A].id()));
    cluster.crash(B);
    cluster.restart(B);

    cluster.heal_network();
    interrupt_and_finish_copy(cluster, A, B);
}

/// B and C are waiting for A, and have not met. A introduces them, and crashes while it is copying
/// to both. They have the same part, so a sync between them must not end the wait, even if it
/// brings a key that a client has written.
pub fn a_fellow_receiver_does_not_end_a_bootstrap(cluster: &mut Cluster) {
    start_with_data_and_crash(cluster);
    cluster.add_node(Durable, &[A]);
    cluster.add_node(Durable, &[A]);
    cluster.run_for(12_000, 50);
    if cluster.seed % 2 == 1 {
        // A key of A's would be left out of the copy to C, which would then differ from B's.
        cluster.put(C, "e");
    }

    // Both find A before A can dial them.
    cluster.add_firewall(B, C);
    cluster.add_firewall(C, B);
    cluster.add_firewall(A, B);
    cluster.add_firewall(A, C);
    cluster.restart(A);
    cluster.run_for(8_000, 50);

    // Each gets the first keys of the same sequence.
    for receiver in [B, C] {
        cluster.firewalls.remove(&(A, receiver));
        run_until_it_has_a_part(cluster, receiver);
        cluster.partition(A, &[receiver]);
    }

    cluster.crash(A);
    assert_eq!(count_copied_keys(cluster, B), count_copied_keys(cluster, C));

    cluster.heal_network();
    cluster.run_for(15_000, 50);
    assert!(cluster.nodes[B].knows(cluster.nodes[C].id()));
    assert!(!is_ready(cluster, B) && !is_ready(cluster, C), "a node is ready with a part");

    finish_copy(cluster, A, B);
}

/// The in-memory seed A restarts halfway through its copy to C, and so stops being a member. Its
/// fellow member B has the rest, so C must go on waiting.
pub fn a_bootstrap_outlasts_its_source(cluster: &mut Cluster) {
    cluster.start_full_mesh(&[InMemory, Durable]);
    cluster.run_for(2_000, 50);
    cluster.put_all_keys(A);
    cluster.run_for(5_000, 50);
    cluster.add_firewall(C, A);
    cluster.add_node(Durable, &[A]);
    cluster.run_for(12_000, 50);

    cluster.crash(B);
    cluster.heal_network();
    run_until_it_has_a_part(cluster, C);

    // The operator may also remove A, which ends the wait for that seed.
    cluster.crash(A);
    if cluster.seed.is_multiple_of(2) {
        cluster.restart(A);
    } else {
        cluster.forget(C, A);
    }
    cluster.run_for(15_000, 50);
    assert!(!is_ready(cluster, C), "C is ready with a part");

    finish_copy(cluster, B, C);
}

/// B waits for its seed C. Then C starts empty, with the seed A. So A's cluster is the one
/// that B was meant to join, and B learns of it from C.
pub fn a_seed_may_introduce_the_cluster_from_which_it_copies(cluster: &mut Cluster) {
    start_with_data_and_crash(cluster);
    cluster.add_node(Durable, &[C]);
    cluster.run_for(12_000, 50);

    cluster.add_node(Durable, &[A]);
    cluster.run_for(3_000, 50);
    assert!(cluster.nodes[B].knows(cluster.nodes[C].id()));
    assert!(!is_ready(cluster, B), "B takes the empty C for the whole cluster");

    // C gets no records from A, so it has none to pass on.
    cluster.add_firewall(A, C);
    cluster.restart(A);
    cluster.run_until(120_000, 5, |cluster| cluster.nodes[B].knows(cluster.nodes[A].id()));
    run_until_it_has_a_part(cluster, B);
    cluster.crash(A);
    cluster.run_for(8_000, 50);
    assert!(!is_ready(cluster, B), "B is ready with a part");

    cluster.heal_network();
    finish_copy(cluster, A, B);
}

/// B has a seed that never answers, and has synced with A. After a restart, B only has to catch up,
/// so it stops waiting when A crashes halfway.
pub fn a_silent_seed_makes_no_node_wait_for_a_synced_member(cluster: &mut Cluster) {
    cluster.start_full_mesh(&[Durable]);
    cluster.put(A, KEYS[0]);
    cluster.add_node(Durable, &[A, C]);
    cluster.run_for(12_000, 50);

    cluster.crash(B);
    cluster.put_all_keys(A);
    cluster.restart(B);
    run_until_it_has_a_part(cluster, B);
    cluster.crash(A);

    cluster.run_until(20_000, 50, |cluster| is_ready(cluster, B));
    assert!(is_ready(cluster, B), "B waits for A");
}

/// Starts A alone, writes all keys there, and kills it.
fn start_with_data_and_crash(cluster: &mut Cluster) {
    cluster.start_full_mesh(&[Durable]);
    cluster.put_all_keys(A);
    cluster.run_for(5_000, 50);
    cluster.crash(A);
}

/// Kills `source` while `receiver` has a part of its data, and checks that `receiver` is not ready
/// until it has the rest, even after a restart. In rare runs, another receiver gets the whole copy
/// before `source` dies, and passes the rest on.
fn interrupt_and_finish_copy(cluster: &mut Cluster, source: NodeIndex, receiver: NodeIndex) {
    run_until_it_has_a_part(cluster, receiver);
    assert!(!is_ready(cluster, receiver), "node {receiver} is ready during the copy");

    cluster.crash(source);
    cluster.run_for(8_000, 50);
    assert!(!is_ready_with_a_part(cluster, receiver), "node {receiver} is ready without a source");

    cluster.crash(receiver);
    cluster.restart(receiver);
    cluster.run_for(8_000, 50);
    assert!(!is_ready_with_a_part(cluster, receiver), "node {receiver} is ready after its restart");

    finish_copy(cluster, source, receiver);
}

/// Restarts `source`, and checks that `receiver` becomes ready, with all the data.
fn finish_copy(cluster: &mut Cluster, source: NodeIndex, receiver: NodeIndex) {
    cluster.restart(source);
    cluster.run_until(20_000, 5, |cluster| is_ready(cluster, receiver));
    assert!(is_ready(cluster, receiver), "node {receiver} never becomes ready");
    assert_eq!(count_copied_keys(cluster, receiver), KEYS.len() - 1);
}

fn run_until_it_has_a_part(cluster: &mut Cluster, index: NodeIndex) {
    cluster.run_until(10_000, 1, |cluster| count_copied_keys(cluster, index) > 0);

    let count = count_copied_keys(cluster, index);
    assert!((1..KEYS.len() - 1).contains(&count), "node {index} has {count} keys at once");
}

fn is_ready_with_a_part(cluster: &Cluster, index: NodeIndex) -> bool {
    is_ready(cluster, index) && count_copied_keys(cluster, index) < KEYS.len() - 1
}

/// Counts a node's keys, except for the first key, which a client may have written there.
fn count_copied_keys(cluster: &Cluster, index: NodeIndex) -> usize {
    KEYS[1..].iter().filter(|key| has_value(&cluster.nodes[index].store, key)).count()
}
