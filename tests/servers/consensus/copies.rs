//! A Raft node runs on files that are not quite its own: a log that has lost its end, or a copy of
//! another running node's directory. Neither may lead to ready nodes with different data.

use std::fs;

use crate::common::disk::directory_contents;
use crate::common::{
    FAST_ELECTIONS, Node, Output, RaftCluster, assert_has, assert_lacks_message, assert_ok, query,
    run, wait_until_not_ready, wait_until_ready,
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
        assert_lacks_message(&output.stderr, "src/durability", "which is normal after");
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

/// Only `--fsync always` replaces the file `recent`, so the evidence of the loss stays around.
#[test]
fn a_lone_node_that_has_continued_after_a_cut_may_get_a_seed() {
    let mut node = start_lone_node();
    assert_ok(&node, "SET cut-key value");
    assert_ok(&node, "SET witness value");
    node.kill();
    node.cut_log_within("cut-key");

    node.options.push("--fsync=everysec".into());
    node.restart();
    wait_until_ready(&node);
    node.stop();

    run_with(&node, &["--check", "--peer", &node.address()]).expect(0, "…are valid…", "…");
}

#[test]
fn a_lone_node_whose_log_was_cut_only_warns_unless_it_has_a_seed() {
    let mut node = start_lone_node();
    for key in ["kept-key", "cut-key", "witness"] {
        assert_ok(&node, &format!("SET {key} value"));
    }
    node.kill();
    node.cut_log_within("cut-key");

    // The lost entries may have added that seed as a member.
    let with_seed = run_with(&node, &["--check", "--peer", &node.address()]);
    with_seed.expect(1, "…", &format!("…{SHORT_LOG}…"));

    run_with(&node, &["--check"]).expect(0, "…", "…This node has no peers…");
    node.restart();
    node.wait_for_log(SHORT_LOG);
    wait_until_ready(&node);
    assert_eq!(query(&node, "EXISTS kept-key cut-key"), "1");
}

/// Each of the two elects itself, so a load balancer would send clients to separate stores.
#[test]
fn a_lone_node_is_not_ready_while_its_seed_has_its_id() {
    let mut original = start_lone_node();
    original.stop();

    // The copy gets the longer log, which must not make it the original.
    let mut copy = original.copy().start();
    wait_until_ready(&copy);
    for number in 0..5 {
        assert_ok(&copy, &format!("SET key {number}"));
    }
    copy.stop();

    original.seeds = vec![copy.address()];
    copy.seeds = vec![original.address()];
    original.restart();
    copy.restart();

    for node in [&original, &copy] {
        // A node gives this reason only once it has elected itself.
        let reason = wait_until_not_ready(node, "has the same id");
        assert_has(&reason, "The copy may be either");
        assert_lacks_message(&reason, "src/peers", "Keep clients away from");
    }

    // A twin that merely dials a node cannot take it out of service.
    original.seeds.clear();
    original.restart();
    original.wait_for_log("two running nodes have the id");
    wait_until_ready(&original);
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
