//! A Raft node runs on files that are not quite its own: a log that has lost its end, or a copy of
//! another running node's directory. Neither may lead to ready nodes with different data.

use std::fs;

use crate::common::disk::directory_contents;
use crate::common::{
    FAST_ELECTIONS, Node, Output, RaftCluster, assert_has, assert_lacks_message, assert_ok, export,
    query, run, wait_for_reply, wait_until_not_ready, wait_until_ready,
};

const LOG_HEADER_BYTES: u64 = 36;

const SHORT_LOG: &str = "or the directory was copied while its node was running";

/// The member could vote twice in a term, or for a leader that lacks a committed write.
#[test]
fn a_member_whose_log_was_cut_after_a_crash_is_refused_but_can_be_converted() {
    let mut cluster = RaftCluster::start(2, &[FAST_ELECTIONS]);
    for key in ["kept-key", "cut-key", "witness"] {
        cluster.put(key, "value");
    }
    cluster.wait_until_converged();
    cluster[1].kill();

    // This node has no seeds, so only its log tells that it has a peer.
    let member = &mut cluster[0];
    member.kill();
    member.seeds.clear();
    member.cut_log_within("cut-key");
    let contents_before = directory_contents(&member.directory());

    // The check comes first, because a start that is not refused would never end.
    for options in [&["--check"][..], &[]] {
        let output = run_with(member, options);
        output.expect(1, "…", &format!("…{SHORT_LOG}. Keep this directory…"));
        assert_lacks_message(&output.stderr, "src/full/durability", "which is normal after");
    }
    assert!(directory_contents(&member.directory()) == contents_before, "a file has changed");

    run_with(member, &["--force-new-cluster"]).expect(0, "…", &format!("…{SHORT_LOG}…"));
    member.restart();
    wait_until_ready(member);
    assert_eq!(query(member, "EXISTS kept-key cut-key"), "1");
}

/// Its snapshot says that the node is alone, and the rest of its log names only a learner.
#[test]
fn a_founder_that_has_lost_the_promotion_of_its_peer_is_refused() {
    let mut founder = start_lone_node();
    founder.stop();
    run_with(&founder, &["--force-new-cluster"]).expect(0, "…", "…");
    founder.restart();

    let mut cluster = RaftCluster { nodes: vec![founder] };
    cluster.add(Node::raft().with(&[FAST_ELECTIONS]));
    cluster.wait_for_voters(2);

    // Only a frame that is written after the promotion's fsync shows that it was on disk.
    cluster.wait_until_converged();
    cluster.put("witness", "value");
    cluster.wait_until_converged();
    cluster[0].kill();

    // The promotion is the last entry that has the peer's address.
    cluster[0].cut_log_within(&format!(":{}", cluster[1].port));

    run_with(&cluster[0], &["--check"]).expect(1, "…", &format!("…{SHORT_LOG}…"));
}

/// The member would take itself for a new node, and create a second cluster.
#[test]
fn a_member_whose_log_was_cut_back_to_its_header_is_refused() {
    let mut cluster = RaftCluster::start(2, &[FAST_ELECTIONS]);
    cluster.put("witness", "value");
    cluster[0].kill();

    let log = fs::File::options().write(true).open(cluster[0].newest_raft_log()).unwrap();
    log.set_len(LOG_HEADER_BYTES).unwrap();

    run_with(&cluster[0], &["--check"]).expect(1, "…", &format!("…{SHORT_LOG}…"));
}

#[test]
fn a_lone_node_whose_log_was_cut_starts_only_after_a_conversion() {
    let mut node = start_lone_node();
    for key in ["kept-key", "cut-key", "witness"] {
        assert_ok(&node, &format!("SET {key} value"));
    }
    node.kill();
    node.cut_log_within("cut-key");
    let contents_before = directory_contents(&node.directory());

    // The lost entries may have added that seed as a member.
    let with_seed = run_with(&node, &["--check", "--peer", &node.address()]);
    with_seed.expect(1, "…", &format!("…{SHORT_LOG}. Keep this directory…"));

    for options in [&["--check"][..], &[]] {
        run_with(&node, options).expect(1, "…", &format!("…{SHORT_LOG}…--force-new-cluster…"));
    }
    assert!(directory_contents(&node.directory()) == contents_before, "a file has changed");

    run_with(&node, &["--force-new-cluster"]).expect(0, "…", "…");
    node.restart();
    wait_until_ready(&node);
    assert_eq!(query(&node, "EXISTS kept-key cut-key"), "1");
}

/// Each twin elects itself, so a load balancer would send clients to separate stores.
#[test]
fn of_two_lone_twins_only_the_current_one_serves_whichever_starts_or_dials() {
    for is_outdated_first in [false, true] {
        for does_outdated_dial in [false, true] {
            let [mut current, mut outdated] = create_twins();

            // Each start appends an entry, so the outdated twin gets the longer log. And the only
            // write that it lacks leaves no trace in the store.
            for _ in 0..3 {
                restart_and_stop(&mut outdated);
            }
            current.restart();
            wait_for_reply(&current, "DEL old", "1");
            current.stop();

            if does_outdated_dial {
                outdated.seeds = vec![current.address()];
            } else {
                current.seeds = vec![outdated.address()];
            }
            if is_outdated_first {
                outdated.restart();
                current.restart();
            } else {
                current.restart();
                outdated.restart();
            }

            check_gives_way(outdated, &current);
        }
    }
}

#[test]
fn of_two_lone_twins_with_the_same_data_the_one_that_started_first_serves() {
    let [mut first, mut second] = create_twins();
    first.seeds = vec![second.address()];
    second.seeds = vec![first.address()];

    first.restart();
    second.restart();

    check_gives_way(second, &first);
}

/// The copy has more writes, but nothing would stop the cluster from accepting writes beside it.
#[test]
fn a_lone_twin_gives_way_to_a_member_of_a_working_cluster() {
    let [mut member, mut lone] = create_twins();
    lone.restart();
    for number in 0..20 {
        wait_for_reply(&lone, &format!("SET key {number}"), "OK");
    }
    lone.stop();
    member.restart();
    let mut cluster = RaftCluster { nodes: vec![member] };
    cluster.add(Node::raft().with(&[FAST_ELECTIONS]));
    cluster.wait_for_voters(2);

    lone.seeds = vec![cluster[0].address()];
    lone.restart();

    check_gives_way(lone, &cluster[0]);
}

/// Returns two stopped nodes with the same id, each of which has the key `old`.
fn create_twins() -> [Node; 2] {
    let mut original = start_lone_node();
    assert_ok(&original, "SET old value");
    original.stop();

    let mut copy = original.copy();
    restart_and_stop(&mut copy);
    [original, copy]
}

fn restart_and_stop(node: &mut Node) {
    node.restart();
    wait_until_ready(node);
    node.stop();
}

/// Checks that `loser` refuses writes but keeps its data, and that `winner` goes on.
fn check_gives_way(mut loser: Node, winner: &Node) {
    let reason = wait_until_not_ready(&loser, "This node has stopped serving");
    assert_has(reason, "'Rejoining a cluster'");
    assert_has(query(&loser, "SET new value"), "(not stored)");
    assert_has(export(&loser, "--stale").success(), "old");

    wait_until_ready(winner);
    wait_for_reply(winner, "SET new value", "OK");

    // The winner's seed may now be silent, which must not take it out of service.
    loser.stop();
    wait_until_ready(winner);
}

fn start_lone_node() -> Node {
    let node = Node::raft().with(&[FAST_ELECTIONS]).start();
    wait_until_ready(&node);
    node
}

/// Runs a stopped node's command line with further options, until the process exits.
fn run_with(node: &Node, options: &[&str]) -> Output {
    run(&mut node.command_with(options), "")
}
