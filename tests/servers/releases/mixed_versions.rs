//! The previous release and this version refuse each other without losing data, and the manual's
//! steps take a cluster from either to the other.
//!
//! The previous release speaks another protocol between nodes. Once it speaks the same one, these
//! tests of refusal must give way to tests of a rolling restart.

use std::path::Path;
use std::process::Command;

use crate::common::released::previous_release;
use crate::common::{
    FAST_ELECTIONS, Node, PASSWORD, RaftCluster, assert_has, assert_ok, binary, client, export,
    kvstore, poll, put_all, query, replication_number, run, start_linked, wait_for_field,
    wait_for_peer_row, wait_for_reply, wait_until, wait_until_linked, wait_until_not_ready,
};

/// What a node of this version logs when the previous release dials it.
const DIALED_BY_OLD: &str = "cannot share a cluster with release";

/// What a node of this version says about a peer of the previous release.
const PEER_IS_OLD: &str = "or runs release 0.27 or older";

/// The operator begins a rolling restart, as with earlier upgrades.
#[test]
#[ignore = "builds the released version"]
fn a_node_that_is_upgraded_alone_is_refused_and_no_side_forgets_the_other() {
    let Some(old) = previous_release() else { return };
    let mut nodes = start_disk_nodes(old);
    let mut keys = write_and_delete_keys(&nodes, "before");
    wait_until_tombstones_are_dropped(&nodes);

    replace(&mut nodes[2..], binary());
    wait_for_peer_row(&nodes[2], nodes[0].port, PEER_IS_OLD);
    wait_until_not_ready(&nodes[2], "To upgrade, stop all nodes");
    nodes[2].wait_for_log(DIALED_BY_OLD);
    wait_for_peer_row(&nodes[0], nodes[2].port, DIALED_BY_OLD);

    // Each side deletes a key, counts no copy on the other side, and keeps the tombstone.
    for (node, copies) in [(&nodes[0], 1), (&nodes[2], 0)] {
        let key = keys.pop().expect("a key is left");
        node.connect().check(&format!("DEL {key}; WAIT 2 2000 -> :1; :{copies}"));
        assert!(replication_number(node, "tombstones") > 0);
    }

    replace(&mut nodes[..2], binary());
    wait_until_linked(&nodes);
    wait_for_keys(&nodes, &keys);
}

/// If the empty node looked ready, the operator would go on to restart the last one with the data.
#[test]
#[ignore = "builds the released version"]
fn an_in_memory_node_that_is_upgraded_alone_is_not_ready() {
    let Some(old) = previous_release() else { return };

    // The first node has no `--peer`, and the second has one.
    for upgraded in [0, 1] {
        let mut nodes = start_memory_nodes(old);
        let keys = write_and_delete_keys(&nodes, "before");

        replace(&mut nodes[upgraded..=upgraded], binary());

        wait_until_not_ready(&nodes[upgraded], "To upgrade, stop all nodes");
        assert_eq!(query(&nodes[1 - upgraded], "DBSIZE"), keys.len().to_string());
    }
}

#[test]
#[ignore = "builds the released version"]
fn a_raft_node_that_is_upgraded_alone_neither_serves_nor_creates_a_second_cluster() {
    let Some(old) = previous_release() else { return };
    let mut cluster = start_raft_nodes(old);
    let keys = write_and_delete_keys(&cluster.nodes, "before");

    // The founder has no `--peer`. It runs first with its data, and then without.
    replace(&mut cluster.nodes[..1], binary());
    cluster[0].wait_for_log(DIALED_BY_OLD);
    assert_has(cluster[0].connect().query("SET k v"), "(not stored)");
    cluster.nodes[0].restart_empty();
    wait_until_not_ready(&cluster[0], "has dialed this empty node");
    assert_has(cluster[0].connect().query("SET k v"), "(not stored)");

    wait_for_keys(&cluster.nodes[1..], &keys);
}

/// The previous release answers `NOAUTH`, which must not tempt this one to log in.
#[test]
#[ignore = "builds the released version"]
fn nodes_with_a_password_explain_the_refusal_too() {
    let Some(old) = previous_release() else { return };
    let [old_node, new_node] = [old, binary()].map(|program| {
        Node::memory().with_program(Command::new(program)).env("KVSTORE_PASSWORD", PASSWORD)
    });

    let new_node = new_node.peer(old_node.port).start();
    let _old_node = old_node.peer(new_node.port).start();

    new_node.wait_for_log(PEER_IS_OLD);
    new_node.wait_for_log(DIALED_BY_OLD);
}

/// Each version collects tombstones while the other is not running.
#[test]
#[ignore = "builds the released version"]
fn directories_are_upgraded_and_downgraded_by_restarting_all_nodes_together() {
    let Some(old) = previous_release() else { return };
    let mut nodes = start_disk_nodes(old);

    let mut keys = Vec::new();
    for (round, program) in [binary(), old, binary()].into_iter().enumerate() {
        keys.extend(write_and_delete_keys(&nodes, &format!("round{round}")));
        wait_until_tombstones_are_dropped(&nodes);

        replace(&mut nodes, program);
        wait_until_linked(&nodes);
        wait_for_keys(&nodes, &keys);
    }
    assert_ok(&nodes[0], "PUT k v");
}

/// Each version reads the log that the other has written.
#[test]
#[ignore = "builds the released version"]
fn a_raft_cluster_is_upgraded_and_downgraded_by_restarting_all_nodes_together() {
    let Some(old) = previous_release() else { return };
    let mut cluster = start_raft_nodes(old);

    let mut keys = Vec::new();
    for (round, program) in [binary(), old, binary()].into_iter().enumerate() {
        keys.extend(write_and_delete_keys(&cluster.nodes, &format!("round{round}")));

        replace(&mut cluster.nodes, program);
        cluster.wait_until_ready();
        cluster.wait_for_voters(3);
        wait_for_keys(&cluster.nodes, &keys);
    }
}

#[test]
#[ignore = "builds the released version"]
fn a_cluster_in_memory_is_upgraded_with_an_export() {
    let Some(old) = previous_release() else { return };
    let mut nodes = start_memory_nodes(old);
    let keys = write_and_delete_keys(&nodes, "before");

    let backup = export(&nodes[0], "").success();
    replace(&mut nodes, binary());
    wait_until_linked(&nodes);
    run(&mut kvstore(format!("client localhost:{}", nodes[0].port)), backup).success();

    wait_for_keys(&nodes, &keys);
}

/// Starts two in-memory nodes. The first is the seed of the second.
fn start_memory_nodes(program: &Path) -> [Node; 2] {
    start_linked([(); 2].map(|()| Node::memory().with_program(Command::new(program))))
}

/// Starts three durable nodes. Every node is a seed of every node, and tombstones have a grace
/// period of only a second.
fn start_disk_nodes(program: &Path) -> [Node; 3] {
    let options = ["--fsync=everysec", "--tombstone-grace=1"];
    let nodes = [(); 3].map(|()| Node::disk().with(&options).with_program(Command::new(program)));
    let ports = nodes.each_ref().map(|node| node.port);

    let nodes = nodes.map(|mut node| {
        for port in ports {
            node = node.peer(port);
        }
        node.start()
    });
    wait_until_linked(&nodes);
    nodes
}

fn start_raft_nodes(program: &Path) -> RaftCluster {
    let new_node = |()| Node::raft().with(&[FAST_ELECTIONS]).with_program(Command::new(program));
    RaftCluster::from_nodes([(); 3].map(new_node))
}

/// Stops all of `nodes`, and then starts `program` with the same options and directories.
fn replace(nodes: &mut [Node], program: &Path) {
    for node in nodes.iter_mut() {
        node.stop();
    }
    for node in nodes {
        node.program = Command::new(program);
        node.restart();
    }
}

/// Lets each node write keys that begin with `prefix`, and the next node delete every second one of
/// them. Waits until all nodes agree, and returns the remaining keys.
fn write_and_delete_keys(nodes: &[Node], prefix: &str) -> Vec<String> {
    const KEYS_PER_NODE: usize = 100;

    let mut remaining = Vec::new();
    for (writer, node) in nodes.iter().enumerate() {
        let keys: Vec<String> =
            (0..KEYS_PER_NODE).map(|number| format!("{prefix}:{writer}:{number}")).collect();
        put_all(node, keys.iter().map(|key| format!("{key} {key}")));
        wait_for_count(nodes, &keys, KEYS_PER_NODE);

        let mut deleter = client(&nodes[(writer + 1) % nodes.len()]);
        for pair in keys.chunks(2) {
            remaining.push(pair[0].clone());
            poll("a delete is acknowledged", || deleter.delete(&pair[1]).ok());
        }
        wait_for_count(nodes, &keys, KEYS_PER_NODE / 2);
    }
    remaining
}

/// Waits until each node holds exactly `count` of `keys`.
#[track_caller]
fn wait_for_count(nodes: &[Node], keys: &[String], count: usize) {
    let request = format!("EXISTS {}", keys.join(" "));
    for node in nodes {
        wait_until("the nodes agree", || node.connect().query(&request) == format!(":{count}"));
    }
}

/// Waits until each node holds these keys, each with itself as its value, and no others.
#[track_caller]
fn wait_for_keys(nodes: &[Node], keys: &[String]) {
    for node in nodes {
        wait_for_reply(node, "DBSIZE", keys.len());
        wait_for_reply(node, &format!("MGET {}", keys.join(" ")), keys.join("\n") + "\n");
    }
}

#[track_caller]
fn wait_until_tombstones_are_dropped(nodes: &[Node]) {
    for node in nodes {
        wait_for_field(node, "tombstones", "0");
    }
}
