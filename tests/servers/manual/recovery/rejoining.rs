//! A node was removed, runs on a copy, has lost its directory, or has a diverged log.
//!
//! Wherever that is possible, the node has acknowledged writes that no other node has.

use std::{fs, slice};

use super::ledger::Ledger;
use super::operator::Operator;
use super::page::Passage;
use super::raft::{force_best_survivor, start_raft_nodes};
use crate::common::{
    FAST_ELECTIONS, FAULT_INJECTION, Node, RaftCluster, assert_has, assert_ok, get, have,
    member_named_in, peer_row, query, remove_member, replication_field, require, start_linked,
    wait_for_field, wait_for_peer_state, wait_for_peers, wait_until, wait_until_not_ready,
    wait_until_ready,
};

fn procedure() -> Passage {
    Passage::section("Rejoining a cluster")
}

/// A restart would lose the node's writes for good, because only its memory has them.
#[test]
fn a_removed_in_memory_node_rejoins_without_losing_its_unsent_writes() {
    require!(have("awk", "mawk"));
    let mut operator = Operator::new();
    let mut ledger = Ledger::default();
    let nodes = [Node::disk(), Node::memory()].map(|node| node.with(&[FAULT_INJECTION]));
    let [mut healthy, mut removed] = start_linked(nodes);
    ledger.write_batch(&removed, "first");
    ledger.wait_until_stored(&healthy);

    // After its restart, the member refuses the handoff.
    removed.set_partitioned(true);
    ledger.write_batch(&removed, "unsent");
    assert_ok(&healthy, &format!("PEER FORGET {}", removed.address()));
    healthy.stop();
    healthy.restart();
    removed.set_partitioned(false);
    wait_until_not_ready(&removed, "was removed");

    start_afresh(&mut operator, slice::from_mut(&mut removed), &healthy);
    assert_eq!(get(&healthy, "unsent-0"), None);
    rescue_from_export(&mut operator, &removed, &healthy, &ledger);

    operator.check(&procedure().step(6), &[healthy, removed], &ledger);
}

#[test]
#[ignore = "restarts a cluster"]
fn a_removed_voter_rejoins_and_needs_no_rescue() {
    let mut operator = Operator::new();
    let mut ledger = Ledger::default();
    let [mut removed, healthy, third] = start_raft_nodes();
    ledger.write_batch(&removed, "first");
    remove_member(&healthy, &removed.address());
    wait_until_not_ready(&removed, "was removed");
    ledger.write_batch(&healthy, "second");

    start_afresh(&mut operator, slice::from_mut(&mut removed), &healthy);

    procedure().step(5).assert_says("In Raft mode, a removed or damaged node needs no rescue");
    operator.check(&procedure().step(6), &[removed, healthy, third], &ledger);
}

/// Removing the copy's id would ban the original too.
#[test]
#[ignore = "restarts a node in each mode"]
fn a_copy_of_a_running_member_rejoins_and_its_original_stays_a_member() {
    let modes: [&[&str]; 2] = [&[], &["--raft", FAST_ELECTIONS]];
    for options in modes {
        let mut operator = Operator::new();
        let mut ledger = Ledger::default();
        let [healthy, original] = start_linked([(); 2].map(|()| Node::disk().with(options)));
        ledger.write_batch(&healthy, "first");
        ledger.wait_until_stored(&original);
        let mut copy = original.copy().start();
        wait_for_peers(&copy, "copied data directory");

        start_copy_afresh(&mut operator, &mut copy, &healthy);

        ledger.write_batch(&original, "second");
        operator.check(&procedure().step(6), &[healthy, original, copy], &ledger);
    }
}

/// The only two nodes have one id, and refuse each other. If the original had to be ready to count
/// as healthy, step 1 could send the operator from each node to the other without end.
#[test]
#[ignore = "restarts two nodes in each mode"]
fn a_copy_rejoins_with_its_own_writes_although_its_original_is_the_only_other_node() {
    require!(have("awk", "mawk"));
    let modes: [&[&str]; 2] = [&[], &["--raft", FAST_ELECTIONS]];
    for options in modes {
        let mut operator = Operator::new();
        let mut ledger = Ledger::default();
        let mut original = Node::disk().with(options).start();
        ledger.write_batch(&original, "first");
        original.stop();
        let mut copy = original.copy().start();
        ledger.write_batch(&copy, "unsent");
        copy.stop();
        original.restart();
        ledger.write_batch(&original, "second");
        ledger.write_batch(&original, "third");

        original.seeds = vec![copy.address()];
        copy.seeds = vec![original.address()];
        original.restart();
        copy.restart();
        wait_for_peers(&original, "two running nodes have the id");

        procedure().assert_says("or else the original. The node that you keep counts as healthy");
        start_copy_afresh(&mut operator, &mut copy, &original);
        rescue_from_export(&mut operator, &copy, &original, &ledger);

        operator.check(&procedure().step(6), &[original, copy], &ledger);
    }
}

/// A node is restored from an old copy, and accepts a write while its peer hangs. The copy also
/// has a key that the cluster has deleted, and whose tombstone is gone.
#[test]
#[ignore = "waits until a tombstone is dropped"]
fn an_old_copy_rejoins_with_its_new_write_but_without_a_deleted_key() {
    require!(have("awk", "mawk"));
    let mut operator = Operator::new();
    let mut ledger = Ledger::default();
    let [healthy, mut original] = start_linked([Node::disk(), Node::disk()]);
    ledger.write_batch(&healthy, "first");
    ledger.wait_until_stored(&original);
    let mut copy = original.copy().on_port(original.port);
    ledger.write_batch(&healthy, "second");
    ledger.wait_until_stored(&original);
    wait_for_field(&healthy, "tombstones", "0");
    wait_for_field(&original, "tombstones", "0");

    original.wipe();
    healthy.set_paused(true);
    copy.restart();
    ledger.set(&copy, "order", "paid");
    healthy.set_paused(false);
    wait_until_not_ready(&copy, "old copy");

    start_afresh(&mut operator, slice::from_mut(&mut copy), &healthy);
    assert_eq!(get(&healthy, "order"), None);
    rescue_from_export(&mut operator, &copy, &healthy, &ledger);

    operator.check(&procedure().step(6), &[healthy, copy], &ledger);
}

/// The node is down, so there is nothing to save, and its old id is all that is left of it.
#[test]
#[ignore = "restarts a cluster"]
fn a_voter_that_has_lost_its_disk_rejoins() {
    let mut operator = Operator::new();
    let mut ledger = Ledger::default();
    let [mut wiped, healthy, third] = start_raft_nodes();
    ledger.write_batch(&wiped, "first");
    wiped.wipe();
    ledger.write_batch(&healthy, "second");

    procedure().step(2).assert_says("if anything is left of it");
    remove_old_ids(&mut operator, &wiped, &healthy);
    wiped.restart();

    operator.check(&procedure().step(6), &[wiped, healthy, third], &ledger);
}

#[test]
#[ignore = "restarts a cluster"]
fn a_node_returns_to_its_unmounted_directory_in_eventual_mode() {
    return_to_unmounted_directory(start_linked([(); 3].map(|()| Node::disk())));
}

#[test]
#[ignore = "restarts a cluster"]
fn a_node_returns_to_its_unmounted_directory_in_raft_mode() {
    return_to_unmounted_directory(start_raft_nodes());
}

/// The first node starts on an empty mount point while the others are down, and accepts writes. So
/// each of its two directories has data that the other lacks.
fn return_to_unmounted_directory(mut nodes: [Node; 3]) {
    require!(have("awk", "mawk"));
    let mut operator = Operator::new();
    let mut ledger = Ledger::default();
    ledger.write_batch(&nodes[0], "first");
    for node in &nodes {
        ledger.wait_until_stored(node);
    }
    for node in &mut nodes {
        node.kill();
    }

    let [unmounted, others @ ..] = &mut nodes;
    let volume = unmounted.directory().with_extension("volume");
    fs::rename(unmounted.directory(), &volume).unwrap();
    unmounted.seeds.clear();
    unmounted.options.retain(|option| !option.starts_with("--bootstrap-expect"));
    unmounted.restart();
    wait_until_ready(unmounted);
    ledger.write_batch(unmounted, "stray");
    for node in others {
        node.restart();
    }
    wait_until_not_ready(unmounted, "possible data loss");

    procedure().assert_says("Keep it running until you have exported them");
    operator.save(&procedure(), slice::from_mut(unmounted));
    procedure().assert_says("restart it with the right directory, and go on with step 5");
    fs::remove_dir_all(unmounted.directory()).unwrap();
    fs::rename(volume, unmounted.directory()).unwrap();
    unmounted.restart();

    rescue_from_export(&mut operator, &nodes[0], &nodes[1], &ledger);
    operator.check(&procedure().step(6), &nodes, &ledger);
}

/// A power loss takes a committed batch from two nodes, which go on without the third. That one has
/// an uncommitted entry too, so it cannot export, and only its directory has the batch.
#[test]
#[ignore = "restarts a cluster"]
fn a_diverged_node_rejoins_although_it_cannot_be_exported() {
    require!(have("awk", "mawk"));
    let mut operator = Operator::new();
    let mut ledger = Ledger::default();

    // The leader must still lead when it gets its last write, even on a busy machine.
    let options = ["--election-timeout=2000", "--request-timeout=1", "--fsync=everysec"];
    let mut cluster = RaftCluster::start(3, &options);
    ledger.write_batch(&cluster[0], "first");
    cluster.wait_until_converged();
    let leader = cluster.leader();
    let mut diverged = cluster.nodes.remove(leader);
    let mut others = cluster.nodes;

    let log_of = |node: &Node| node.directory().join("0000000001.raftlog");
    let earlier_logs: Vec<Vec<u8>> =
        others.iter().map(|node| fs::read(log_of(node)).unwrap()).collect();
    ledger.write_batch(&diverged, "lost");
    for (node, log) in others.iter_mut().zip(earlier_logs) {
        node.kill();
        fs::write(log_of(node), log).unwrap();
    }
    assert_has(query(&diverged, "SET latest lost"), "outcome unknown");

    diverged.set_paused(true);
    for node in &mut others {
        node.restart();
    }
    ledger.set(&others[0], "order", "paid");
    diverged.set_paused(false);
    wait_until_not_ready(&diverged, "Raft log has diverged");

    start_afresh(&mut operator, slice::from_mut(&mut diverged), &others[0]);
    let export = operator.export_name(&diverged);
    assert!(operator.test_backup(&export).is_none());

    procedure().step(5).assert_says("with its saved directory if");
    let trial = operator.start_trial_server(&diverged);
    operator.rescue_keys(trial, &others[0], &ledger);

    others.push(diverged);
    operator.check(&procedure().step(6), &others, &ledger);
}

/// If one of the two rejoined while the other still ran, it would carry their writes into the real
/// cluster unchecked, where a cart that was begun anew would replace the real one.
#[test]
#[ignore = "restarts a cluster"]
fn two_of_three_nodes_rejoin_after_forming_their_own_cluster_in_eventual_mode() {
    require!(have("awk", "mawk"));
    let mut operator = Operator::new();
    let mut ledger = Ledger::default();
    let [first, second, mut survivor] = start_linked([(); 3].map(|()| Node::disk()));
    ledger.write_batch(&first, "first");
    ledger.set(&first, "cart", "book,lamp");
    ledger.wait_until_stored(&survivor);

    // With a seed among the two, the survivor would simply merge with them.
    survivor.stop();
    survivor.seeds.clear();
    let mut strays = [first, second];
    form_new_cluster(&mut strays, &mut ledger);
    assert_ok(&strays[0], "SET cart pen");
    survivor.restart();
    assert_only_named_node_counts(&strays, slice::from_ref(&survivor));

    start_afresh(&mut operator, &mut strays, &survivor);
    assert_eq!(get(&survivor, "cart").as_deref(), Some("book,lamp"));
    for stray in &strays {
        rescue_from_export(&mut operator, stray, &survivor, &ledger);
    }

    operator.check(&procedure().step(6), &strays, &ledger);
    ledger.wait_until_stored(&survivor);
}

/// The second of the two is ready and has data. If it counted as the healthy member, the operator
/// would empty its leader, and no node would be ready any more.
#[test]
#[ignore = "restarts a cluster twice"]
fn two_of_three_nodes_rejoin_after_forming_their_own_cluster_in_raft_mode() {
    require!(have("awk", "mawk"));
    let two_clusters = Passage::section("Two clusters");
    let mut operator = Operator::new();
    let mut ledger = Ledger::default();
    let (mut strays, mut survivors) = split_raft_cluster(3, &mut ledger);

    wait_until_not_ready(&survivors[0], "no leader");
    procedure().step(1).assert_says("follow [Two clusters] after `possible data loss`");
    operator.save(&two_clusters.step(2), &mut strays);

    two_clusters.step(2).assert_says("[Losing a majority] with its own survivors");
    operator.save(&Passage::section("Losing a majority").step(1), &mut survivors);
    force_best_survivor(&mut operator, &mut survivors);

    operator.empty(&two_clusters.step(3), &strays);
    start_with_seed(&mut strays, &survivors[0]);

    two_clusters.step(4).assert_says("Follow [Rescuing keys]");
    let trial = operator.start_trial_server(&strays[0]);
    operator.rescue_keys(trial, &survivors[0], &ledger);

    survivors.extend(strays);
    operator.check(&two_clusters.step(5), &survivors, &ledger);
}

/// Here the real cluster keeps its majority, so the node that the message names is healthy.
#[test]
#[ignore = "restarts a cluster of five"]
fn two_of_five_voters_rejoin_after_forming_their_own_cluster() {
    require!(have("awk", "mawk"));
    let mut operator = Operator::new();
    let mut ledger = Ledger::default();
    let (mut strays, mut survivors) = split_raft_cluster(5, &mut ledger);

    start_afresh(&mut operator, &mut strays, &survivors[0]);
    for stray in &strays {
        rescue_from_export(&mut operator, stray, &survivors[0], &ledger);
    }

    survivors.extend(strays);
    operator.check(&procedure().step(6), &survivors, &ledger);
}

/// Starts a Raft cluster of `count` nodes, of which the first two then lose their directories and
/// form a new cluster. Returns those two, and the others. All are running.
fn split_raft_cluster(count: usize, ledger: &mut Ledger) -> (Vec<Node>, Vec<Node>) {
    let cluster = RaftCluster::start(count, &[FAST_ELECTIONS]);
    ledger.write_batch(&cluster[0], "first");
    cluster.wait_until_converged();

    let mut strays = cluster.nodes;
    let mut survivors = strays.split_off(2);
    for node in &mut survivors {
        node.kill();
    }
    form_new_cluster(&mut strays, ledger);
    for node in &mut survivors {
        node.restart();
    }

    assert_only_named_node_counts(&strays, &survivors);
    (strays, survivors)
}

/// Restarts two nodes without their directories. They find each other, and accept a batch.
fn form_new_cluster(strays: &mut [Node], ledger: &mut Ledger) {
    for node in strays.iter_mut() {
        node.wipe();
    }
    for node in strays.iter_mut() {
        node.restart();
        wait_until_ready(node);
    }

    ledger.write_batch(&strays[0], "stray");
}

/// Asserts that step 1 tells the two clusters apart: the message names one of `survivors`, and
/// `PEERS` shows only the other of the two `strays` as `live`.
fn assert_only_named_node_counts(strays: &[Node], survivors: &[Node]) {
    let step = procedure().step(1);

    step.assert_says("only the node that the message names counts");
    let named = member_named_in(&wait_until_not_ready(&strays[0], "possible data loss"));
    assert!(survivors.iter().any(|survivor| survivor.address() == named), "{named}");

    step.assert_says("This node's `PEERS` shows such nodes as `live`");
    wait_for_peer_state(&strays[0], strays[1].port, "live");
    for survivor in survivors {
        let row = peer_row(&strays[0], survivor.port).unwrap_or_default();
        assert!(!row.contains(" state=live "), "{row}");
    }
}

/// Follows steps 1 to 4 for `nodes`, given that `healthy` has data.
pub fn start_afresh(operator: &mut Operator, nodes: &mut [Node], healthy: &Node) {
    procedure().step(1).assert_says("If you find a healthy member, go on with step 2.");
    wait_until_ready(healthy);

    procedure().step(1).assert_says("do each step for all of them before you begin the next");
    operator.save(&procedure().step(2), nodes);
    for node in nodes.iter() {
        remove_old_ids(operator, node, healthy);
    }
    restart_empty(operator, nodes, healthy);

    // An old id would hold back tombstones, or count towards the quorum.
    for node in nodes.iter() {
        let new_id = replication_field(node, "node_id");
        wait_until("only the new id has the node's address", || {
            list_ids_at(healthy, node) == [new_id.clone()]
        });
    }
}

/// Follows steps 2 to 4 for a copy whose twin stays a member.
pub fn start_copy_afresh(operator: &mut Operator, copy: &mut Node, healthy: &Node) {
    operator.save(&procedure().step(2), slice::from_mut(copy));
    procedure().step(3).assert_says("a copy and you keep its twin");
    restart_empty(operator, slice::from_mut(copy), healthy);
}

/// Follows step 3 for `node`, which is stopped.
pub fn remove_old_ids(operator: &mut Operator, node: &Node, healthy: &Node) {
    let step = procedure().step(3);
    step.assert_says("the rows that have the node's address");

    for id in list_ids_at(healthy, node) {
        operator.forget(&step, healthy, &id);
    }
}

/// Returns the ids that `PEERS` at `member` shows with the address of `node`.
fn list_ids_at(member: &Node, node: &Node) -> Vec<String> {
    let row_start = format!("address={} id=", node.address());

    let mut ids = Vec::new();
    for row in query(member, "PEERS").lines() {
        if let Some(rest) = row.strip_prefix(&row_start)
            && let Some((id, _)) = rest.split_once(' ')
            && id != "unknown"
        {
            ids.push(id.to_string());
        }
    }
    ids
}

/// Follows step 4.
fn restart_empty(operator: &Operator, nodes: &mut [Node], healthy: &Node) {
    let step = procedure().step(4);
    operator.empty(&step, nodes);

    step.assert_says("Add the healthy member to the node's `--peer`");
    start_with_seed(nodes, healthy);
}

/// Adds `seed` to the seeds of each node, starts the node, and waits until it is ready.
pub fn start_with_seed(nodes: &mut [Node], seed: &Node) {
    for node in nodes {
        node.seeds.push(seed.address());
        node.restart();
        wait_until_ready(node);
    }
}

/// Follows step 5 with the export that step 2 has saved.
fn rescue_from_export(operator: &mut Operator, node: &Node, healthy: &Node, known: &Ledger) {
    procedure().step(5).assert_says("Follow [Rescuing keys] with its `SAVED.export`");

    let export = operator.export_name(node);
    let trial = operator.test_backup(&export).expect("the export is intact");
    operator.rescue_keys(trial, healthy, known);
}
