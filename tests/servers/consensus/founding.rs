//! With `--bootstrap-expect`, every node keeps one command line for the cluster's whole life.
//!
//! `src/full/consensus/creation/founding/tests.rs` tries the orders of events. These tests check
//! that real nodes make the surveys, and say what they are waiting for.

use kvstore::config::{Configuration, Settings};
use tempfile::TempDir;

use crate::common::{
    FAST_ELECTIONS, Node, RaftCluster, Server, assert_has, assert_lacks_message, assert_ok,
    free_ports, kvstore, listen, never_reply, query, readiness, remove_member, replication_number,
    run, wait_for_peers, wait_for_reply, wait_until, wait_until_not_ready, wait_until_ready,
};

/// Two of three would be a majority. But the third may be the only one that has the data.
#[test]
fn the_cluster_is_created_when_the_last_founder_starts() {
    let mut cluster = RaftCluster::founders(3, &[FAST_ELECTIONS, "--request-timeout=1"]);
    cluster[1].restart();
    cluster[2].restart();

    let waiting = format!("waiting for an answer from {} (", cluster[0].address());
    wait_until_not_ready(&cluster[1], &waiting);
    cluster[1].wait_for_log(&waiting);
    let refusal = query(&cluster[2], "SET k v");
    assert_has(&refusal, "CLUSTERDOWN this node has not joined a cluster yet");
    assert_has(&refusal, "(not stored)");

    // The silent seed must not be described as if this node ran in eventual mode.
    let peers = wait_for_peers(&cluster[1], "role=unknown");
    assert_lacks_message(peers, "src/full/node", "needs_raft");

    cluster[0].restart();
    cluster.wait_until_ready();
    cluster.put("k", "v");
    assert_eq!(replication_number(&cluster[0], "raft_voters"), 3);

    let has_created = |node: &&Node| node.log().contains("creating a new cluster");
    assert_eq!(cluster.running().filter(has_created).count(), 1);
}

/// `--nodes 3 --raft` starts its nodes like this, and shows their logs to a new user.
#[test]
fn founders_that_start_one_after_another_log_no_problem_and_name_their_leader() {
    // So long that the wait counts as brief even on a busy machine.
    let mut cluster = RaftCluster::founders(2, &["--election-timeout=15000"]);
    cluster[0].restart();
    wait_until_not_ready(&cluster[0], "start a node at each one");
    cluster[1].restart();
    cluster.wait_until_ready();

    let leader = cluster[cluster.leader()].address();
    cluster[cluster.follower()].wait_for_log(&format!("the leader is {leader}"));
    for node in cluster.running() {
        assert_lacks_message(node.log(), "src/full/consensus", "has no cluster yet");
        assert_lacks_message(node.log(), "src/full/peers", "is not reachable yet");
    }
}

#[test]
fn nodes_that_have_lost_their_data_wait_for_the_survivor_whether_it_is_down_or_up() {
    let mut cluster = RaftCluster::founders(3, &[FAST_ELECTIONS]);
    cluster.start_stopped();
    cluster.wait_until_ready();
    cluster.put("name", "Dylan");
    cluster.wait_until_converged();

    let survivor = cluster[2].address();
    cluster[2].kill();
    cluster[0].wipe();
    cluster[1].wipe();
    cluster[0].restart();
    cluster[1].restart();
    wait_until_not_ready(&cluster[0], &format!("waiting for an answer from {survivor} ("));

    cluster[2].restart();
    wait_until_not_ready(&cluster[0], &format!("{survivor} belongs to a cluster"));
    wait_until_not_ready(&cluster[2], "no leader: 1 of 3 voters answer");

    // The majority is gone for good. The same command lines also work after this remedy.
    cluster[2].kill();
    run(&mut cluster[2].command_with(&["--force-new-cluster"]), "").success();
    cluster[2].restart();
    cluster.wait_until_ready();
    assert_eq!(query(&cluster[0], "GET name"), "Dylan");
}

/// The seed may be the only node that has the data, whatever keeps it from answering.
#[test]
fn no_cluster_is_created_while_a_seed_does_not_answer() {
    let seeds = [
        ("nothing listens", format!("localhost:{}", free_ports(1))),
        ("the connection is closed", format!("localhost:{}", listen(drop))),
        ("no reply comes", format!("localhost:{}", listen(never_reply))),
        // The resolver refuses an empty label without asking a name server.
        ("the name does not resolve", "no..name:1".into()),
    ];

    for (fault, seed) in seeds {
        let mut cluster = RaftCluster::founders(2, &[FAST_ELECTIONS]);
        for node in &mut cluster.nodes {
            node.seeds.push(seed.clone());
        }
        cluster.start_stopped();

        // A node names the first seed that it waits for, so it has heard the other founder by now.
        let waiting = format!("waiting for an answer from {seed} (");
        for node in cluster.running() {
            wait_until(fault, || {
                let state = readiness(node);
                assert_ne!(state, "200 ready", "a cluster was created although {fault}");
                state.contains(&waiting)
            });
        }
    }
}

#[test]
fn a_node_with_other_options_is_named_until_it_is_corrected() {
    let mut cluster = RaftCluster::founders(2, &[FAST_ELECTIONS]);
    let correct_options = cluster[1].options.clone();
    let address = cluster[1].address();
    cluster[0].restart();

    for (options, complaint) in [
        ("--raft", format!("{address} was not started with --bootstrap-expect 2")),
        ("--raft --bootstrap-expect=3", format!("{address} was not started with")),
        ("--raft --bootstrap-expect=2 --cluster=b", "with the same --cluster".into()),
    ] {
        cluster[1].options = options.split(' ').map(String::from).collect();
        cluster[1].restart();
        wait_until_not_ready(&cluster[0], &complaint);
    }

    cluster[1].options = correct_options;
    cluster[1].restart();
    cluster.wait_until_ready();
}

#[test]
fn a_single_founder_needs_no_other_node() {
    let mut cluster = RaftCluster::founders(1, &[FAST_ELECTIONS]);
    cluster.start_stopped();
    wait_for_reply(&cluster[0], "SET k v", "OK");
}

/// The last node of a cluster that has shrunk still has its `--peer` list.
#[test]
fn the_only_voter_does_not_wait_for_a_dead_seed_when_it_stops() {
    let mut cluster = RaftCluster::start(1, &[FAST_ELECTIONS]);
    cluster.put("k", "v");
    let mut node = cluster.nodes.remove(0).peer(free_ports(1)).start();
    wait_for_reply(&node, "SET k w", "OK");

    node.connect().send("SHUTDOWN\n");

    node.wait_for_log("stopped by SHUTDOWN");
    let log = node.take().log();
    assert_lacks_message(log, "src/full/consensus", "stopping, although");
}

/// The remaining member has no keys yet, but it accepts writes, so the other node must not.
#[test]
#[ignore = "takes two seconds"]
fn the_last_member_of_an_empty_cluster_keeps_its_seed_from_leading_another() {
    let mut cluster = RaftCluster::start(2, &[FAST_ELECTIONS]);
    remove_member(&cluster[1], &cluster[0].address());

    // The default election timeout gives the member time to call, even on a busy machine.
    cluster[0].options = vec!["--raft".into()];
    cluster[0].restart_empty();

    wait_until_not_ready(&cluster[0], "possible data loss");
    wait_for_reply(&cluster[1], "SET k v", "OK");
}

/// Without seeds, each node would lead a cluster of its own. Every way of starting a node checks.
#[test]
fn the_option_needs_raft_and_seeds() {
    for (node, complaint) in [
        (Node::disk().peer(1), "--bootstrap-expect needs --raft"),
        (Node::raft(), "--bootstrap-expect 3 needs the addresses"),
    ] {
        for options in [&["--bootstrap-expect=3"][..], &["--bootstrap-expect=3", "--check"]] {
            let output = run(&mut node.command_with(options), "");
            assert_eq!(output.code, Some(2));
            assert_has(output.stderr, complaint);
        }

        let mut configuration =
            Configuration { data_dir: Some(node.directory()), ..Configuration::default() };
        configuration.raft.is_on = node.options.contains(&"--raft".into());
        let mut settings = Settings::default();
        settings.bootstrap_expect = Some(3);

        let opened = kvstore::Node::open_with(configuration, settings);
        assert_has(opened.expect_err("the library refuses too").to_string(), complaint);
    }
}

/// The first node of a local cluster has no `--peer` on its command line.
#[test]
fn the_first_node_of_a_local_cluster_rejoins_after_it_has_lost_its_directory() {
    let first_port = free_ports(3);
    let directory = TempDir::new().unwrap();
    let start = |port| start_local_node(first_port, port, &directory);
    let [first, second, third] = [0, 1, 2].map(|offset| start(first_port + offset));
    for node in [&first, &second, &third] {
        wait_until_ready(node);
    }
    assert_ok(&second, "SET name Dylan");

    drop([first, second, third]);
    std::fs::remove_dir_all(directory.path().join(first_port.to_string())).unwrap();
    let first = start(first_port);
    wait_until_not_ready(&first, "waiting for an answer from");

    let _others = [start(first_port + 1), start(first_port + 2)];
    wait_for_reply(&first, "GET name", "Dylan");
}

#[test]
fn a_local_cluster_that_is_started_by_hand_serves_before_all_its_nodes_run() {
    let first_port = free_ports(3);
    let directory = TempDir::new().unwrap();

    let first = start_local_node(first_port, first_port, &directory);
    wait_for_reply(&first, "SET name Dylan", "OK");

    let second = start_local_node(first_port, first_port + 1, &directory);
    wait_for_reply(&second, "GET name", "Dylan");
}

#[test]
fn a_local_node_that_is_still_waiting_does_not_hold_up_the_first_one() {
    let first_port = free_ports(3);
    let directory = TempDir::new().unwrap();

    let second = start_local_node(first_port, first_port + 1, &directory);
    let _first = start_local_node(first_port, first_port, &directory);
    wait_for_reply(&second, "SET name Dylan", "OK");
}

/// Starts only the node on `port` of a local cluster of three.
fn start_local_node(first_port: u16, port: u16, directory: &TempDir) -> Server {
    let options = format!("--nodes 3 --raft {FAST_ELECTIONS} --only {port} --data-dir");
    let mut command = kvstore(format!("server {first_port} {options}"));
    command.arg(directory.path());
    Server::spawn(command).expect("the node starts")
}
