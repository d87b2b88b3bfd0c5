//! The simulation of eventual mode, in which every node accepts writes.
//!
//! In a typical run, a client writes a key on node A while B is partitioned away. C loses power
//! before it has fsynced the write, B's clock jumps ten seconds, and a batch that A sent minutes
//! ago finally arrives. After some dozens of such steps, all faults end and the cluster gets time
//! to recover. By then it must have reached *eventual consistency*:
//!
//! - All nodes have the same values, and each is the value that was written with its version.
//! - No acknowledged write is lost, unless a later version replaced it or every copy was destroyed.
//! - No delete is undone, and yet all tombstones are dropped in the end.
//! - An idle cluster sends no records, even while its clocks are wrong.
//! - New writes reach all nodes within seconds, even if the change queues overflow.
//!
//! Other properties must hold at every moment, above all these:
//!
//! - A node that acknowledges a batch has its records.
//! - A peer that counts for `WAIT` has the write.
//! - No value comes back after its tombstone was dropped.
//! - A node that reports ready has the data that the manual promises ([`awaited_data`]).
//!
//! # What is real
//!
//! Each node has a real `KeyValueStore` and `ReplicationManager`, with the real state machines of
//! its links. The simulation stands in for everything that blocks or differs from run to run:
//!
//! | in a server | here |
//! |---|---|
//! | the scheduler | [`cluster`]: a loop that lets each node take one step |
//! | the process and its clocks | [`node`] |
//! | the data directory | [`machine`] |
//! | TCP | [`transport`] |
//! | the thread of a link | [`outbound`] |
//! | the thread that serves a peer | [`inbound`] |
//! | the thread that serves a client | [`clients`] |
//!
//! Writes and merges run the server's own code. But [`inbound`] repeats the dispatch of requests in
//! `src/full/node/peer_requests.rs`, and must be kept in step with it. That dispatch, the wire
//! format of requests and the real write-ahead log are not tested here, and neither are races
//! between threads. `src/full/replication/tests/random_requests.rs` tests the dispatch and the log,
//! on one node.
//!
//! # How a run is judged
//!
//! The [`schedules`] combine client requests with [`faults`]. Meanwhile, [`history`] records what
//! the clients were promised, and [`checks`] and [`tombstones`] compare the nodes with that.
//!
//! The files in `scripts/` drive the same nodes by hand, and show every message that matters
//! ([`script_runner`]).
//!
//! **Read first:** `scripts/README.md`, [`schedules::random`], then [`cluster::Cluster::tick`].

mod awaited_data;
mod checks;
mod clients;
mod cluster;
mod faults;
mod history;
mod inbound;
mod machine;
mod node;
mod outbound;
mod schedules;
mod script_runner;
mod tombstones;
mod transport;

use std::collections::BTreeSet;

use kvstore::internals::store::{bucket_of, key_hash, shard_of};

use crate::coverage::{
    ANTI_ENTROPY_RACES, COVERAGE_RUNS_MIN, Coverage, EVENTUAL, EVENTUAL_SIZE_LIMITS,
    EXPIRY_UPDATES, JOINING, NETWORK, OUTAGES, TWO_CLUSTERS,
};
use crate::seeds::{Seed, assert_seeds_pass, first_seeds, run_new_seeds};
use clients::KEYS;
use cluster::Cluster;
use schedules::{
    clocks, cluster_ids, deletes, first_copy, joining, membership, outages, random, readiness,
    two_clusters,
};

fn simulate_random_faults(seed: Seed) -> Coverage {
    Cluster::simulate(random::writes_and_faults, seed, Bug::None)
}

#[test]
fn clusters_converge_through_any_faults() {
    let coverage = assert_seeds_pass(first_seeds(3, COVERAGE_RUNS_MIN), &simulate_random_faults);
    coverage.assert_covers(NETWORK, COVERAGE_RUNS_MIN);
    coverage.assert_covers(EVENTUAL, COVERAGE_RUNS_MIN);
    coverage.assert_covers(EVENTUAL_SIZE_LIMITS, 3);
    coverage.assert_covers(ANTI_ENTROPY_RACES, 3);
}

#[test]
#[ignore = "takes minutes"]
fn clusters_converge_through_any_faults_100_000_times_full_size() {
    let coverage = assert_seeds_pass(0..100_000, &simulate_random_faults);
    coverage.assert_covers(NETWORK, COVERAGE_RUNS_MIN);
    coverage.assert_covers(EVENTUAL, COVERAGE_RUNS_MIN);
}

#[test]
#[ignore = "takes a minute, with new seeds"]
fn clusters_converge_through_new_faults() {
    run_new_seeds(&simulate_random_faults);
}

/// In this run, two nodes drop a tombstone after the only node that knew a third one has been
/// replaced. They cannot ask the third node, so the delete is not guaranteed there.
#[test]
fn checks_raise_no_false_alarm_for_a_member_that_no_node_knows() {
    simulate_random_faults(1_797_913_339);
}

#[test]
fn expiry_updates_of_long_values_reach_every_node() {
    let simulate = |seed| Cluster::simulate(random::with_expiry_updates, seed, Bug::None);
    let seed_count = first_seeds(2, 300).end;
    let coverage = assert_seeds_pass(100..100 + seed_count, &simulate);
    coverage.assert_covers(EXPIRY_UPDATES, 100);
}

/// Even the few seeds of a debug build must reach the rare states.
#[test]
fn no_joining_node_is_ready_without_its_data() {
    let simulate = |seed| Cluster::simulate(joining::nodes_join_through_faults, seed, Bug::None);
    let seeds = first_seeds(30, 3_000);
    assert_seeds_pass(seeds.clone(), &simulate).assert_covers(JOINING, seeds.end);
}

#[test]
fn nodes_converge_after_each_outage() {
    let schedule = outages::nodes_converge_after_each_outage;
    let simulate = |seed| Cluster::simulate(schedule, seed, Bug::None);
    let seeds = first_seeds(8, 1_000);
    assert_seeds_pass(seeds.clone(), &simulate).assert_covers(OUTAGES, seeds.end);
}

#[test]
fn two_clusters_lose_nothing_while_their_machines_move() {
    let simulate = |seed| Cluster::simulate(two_clusters::machines_move, seed, Bug::None);
    let coverage = assert_seeds_pass(first_seeds(1, 100), &simulate);
    coverage.assert_covers(TWO_CLUSTERS, 100);
}

/// Guards the choice of [`KEYS`] against a change of the hash function.
#[test]
fn two_keys_share_a_bucket_and_the_others_have_their_own_shards() {
    let hashes = KEYS.map(|key| key_hash(key.as_bytes()));
    let shards = BTreeSet::from(hashes.map(shard_of));
    assert_eq!(shards.len(), KEYS.len() - 1);
    assert_eq!(bucket_of(hashes[4]), bucket_of(hashes[5]));
}

// Each line is a test: the schedule, and its number of seeds in a debug and an optimized build.
schedules! {
    clocks::no_value_expires_early_or_late: 1, 100;

    cluster_ids::concurrent_joins_end_with_one_id: 2, 60;
    cluster_ids::a_new_node_joins_standalone_nodes: 2, 60;
    cluster_ids::directories_without_an_id_agree_on_one: 1, 30;

    deletes::a_delete_survives_waiting_in_a_change_queue: 1, 20;
    deletes::tombstones_are_kept_only_while_a_member_is_offline: 1, 1;
    deletes::a_new_value_survives_the_collection_of_its_keys_tombstone: 1, 20;
    deletes::a_delete_survives_an_empty_and_a_stale_node: 1, 200;
    deletes::a_delete_survives_restarts_while_a_member_is_offline: 1, 1;
    deletes::a_tombstone_is_kept_for_a_member_that_cannot_be_dialed: 1, 1;
    deletes::a_delete_survives_a_late_duplicate: 1, 200;
    deletes::a_delete_survives_a_power_loss: 1, 200;
    deletes::a_delete_survives_on_a_node_without_seeds: 1, 200;
    deletes::a_stale_backup_is_detected_and_undoes_no_delete: 1, 200;

    first_copy::no_node_is_ready_with_a_part_of_a_late_seeds_data: 4, 100;
    first_copy::a_copy_may_come_from_a_node_that_is_no_seed: 2, 50;
    first_copy::an_old_member_does_not_wait_for_a_dead_newcomer: 2, 50;
    first_copy::a_complete_node_stays_ready_when_a_member_returns: 1, 20;
    first_copy::a_known_seed_is_still_awaited_after_a_restart: 1, 20;
    first_copy::a_fellow_receiver_does_not_end_a_bootstrap: 2, 20;
    first_copy::a_bootstrap_outlasts_its_source: 2, 20;
    first_copy::a_seed_may_introduce_the_cluster_from_which_it_copies: 1, 20;
    first_copy::a_silent_seed_makes_no_node_wait_for_a_synced_member: 1, 20;

    membership::a_second_node_with_the_same_id_is_refused: 1, 200;
    membership::clusters_do_not_mix_when_an_address_is_reused: 4, 800;
    membership::a_full_member_list_drops_in_memory_nodes_that_have_ended: 1, 1;
    membership::a_silent_in_memory_member_brings_no_deleted_key_back: 2, 50;

    readiness::nodes_stay_ready_while_a_late_node_bootstraps: 1, 1;
    readiness::a_node_syncs_its_peers_soon_after_its_bootstrap: 1, 20;
    readiness::two_new_nodes_wait_for_the_node_with_the_data: 2, 200;
    readiness::a_peer_that_finds_data_during_its_round_is_no_source: 2, 50;
    readiness::a_local_write_does_not_end_a_bootstrap: 2, 20;
    readiness::nodes_become_ready_under_constant_writes: 1, 4;
    readiness::a_node_does_not_wait_for_peers_that_cannot_dial_it: 2, 2;
    readiness::a_rolling_restart_loses_nothing: 2, 60;
}

// Each entry is a test: the planted bug, a schedule that must catch it, and the seeds to try.
// Search for `Bug::` and the name to see where it is planted. These bugs are in the simulation's
// own code, so they only show that its checks can fail. Whether the server keeps a rule is shown by
// the bugs in `tests/mutants/`.
bugs! {
    /// A node ignores a received record if it has any version of that key.
    MergeKeepsOlderVersion: random::writes_and_faults, 0..100, two_clusters::machines_move, 0..20;
    /// Anti-entropy never finds a difference in one shard.
    AntiEntropySkipsOneShard: random::writes_and_faults, 0..500;
    /// A node queues received records for its own links, so they circle forever.
    ReceivedRecordsAreForwarded: random::writes_and_faults, 0..100;
    /// A node stores a received record with the right version and a wrong value.
    MergeCorruptsValues: random::writes_and_faults, 0..10;
    /// A node acknowledges a batch that it has refused.
    RefusedBatchIsAcknowledged: random::writes_and_faults, 6..106;
    /// A node receives a new expiry for a value that it does not have, and does not say so.
    MissingValuesAreNotReported: random::with_expiry_updates, 0..500;

    /// The data directory does not list a member that the node could never dial.
    UndialedMembersAreNotSaved:
        deletes::a_tombstone_is_kept_for_a_member_that_cannot_be_dialed, 0..1;
    /// Unlike TCP, a connection delivers a request after a later one.
    ConnectionReordersRequests: deletes::a_delete_survives_a_late_duplicate, 0..10;

    /// Every handshake has the same run id, so two processes with one node id look like one.
    AllRunIdsAreEqual: membership::a_second_node_with_the_same_id_is_refused, 0..10;

    /// A node tells its peers the cluster time that it has adopted, and not its own wall clock.
    ClusterTimeIsEchoed: clocks::no_value_expires_early_or_late, 0..100;
}
