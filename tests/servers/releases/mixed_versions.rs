//! The previous release and this version share a cluster, and open each other's data directories.
//! So a rolling upgrade, or a rollback, loses no write and brings no deleted key back.

use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use kvstore::client::Client;

use crate::common::released::previous_release;
use crate::common::{
    FAST_ELECTIONS, FAULT_INJECTION, Node, PASSWORD, RaftCluster, assert_ok, binary, client, poll,
    put_all, query, start_linked, under_load, wait_for_field, wait_for_reply, wait_until,
    wait_until_linked, wait_until_ready,
};
use crate::replication::cluster_ids::wait_for_one_cluster_id;

#[test]
#[ignore = "builds the released version"]
fn a_rolling_upgrade_and_rollback_work_under_load() {
    let Some(old) = previous_release() else { return };
    let new = binary();
    let mut nodes = start_disk_nodes(old);

    // Upgrade two nodes, roll them back, and then upgrade all three.
    let steps = [(0, new), (1, new), (1, old), (0, old), (2, new), (0, new), (1, new)];
    check_replacements_under_load(&mut nodes, &steps);

    wait_for_one_cluster_id(&nodes);
    wait_until_tombstones_are_dropped(&nodes);
}

/// Each version reads the log that the other has written.
#[test]
#[ignore = "builds the released version"]
fn a_raft_rolling_upgrade_and_rollback_work_under_load() {
    let Some(old) = previous_release() else { return };
    let new = binary();
    let mut cluster = start_raft_nodes(old);

    let steps = [(0, new), (1, new), (1, old), (2, new), (0, old), (1, new), (0, new)];
    check_replacements_under_load(&mut cluster.nodes, &steps);

    cluster.wait_for_voters(3);
    cluster.wait_until_converged();
}

/// Neither node has a disk, so at each restart the other version has the only copy.
#[test]
#[ignore = "builds the released version"]
fn in_memory_nodes_keep_their_keys_through_an_upgrade_and_a_rollback() {
    let Some(old) = previous_release() else { return };
    let new = binary();
    let mut nodes = start_linked([(); 2].map(|()| Node::memory().with_program(Command::new(old))));
    let keys = write_and_delete_keys(&nodes, "before");

    for (index, program) in [(0, new), (1, new), (0, old), (1, old)] {
        replace_node(&mut nodes, index, program);
        wait_for_keys(&nodes, &keys);
    }
}

#[test]
#[ignore = "builds the released version"]
fn both_versions_accept_each_others_proof_of_the_password() {
    let Some(old) = previous_release() else { return };
    let [old_node, new_node] = [old, binary()]
        .map(|program| Node::memory().with_program(Command::new(program)).env("RUST_LOG", "info"));

    let old_node = old_node.env("KVSTORE_PASSWORD", PASSWORD).start();
    let new_node = new_node.env("KVSTORE_PASSWORD", PASSWORD).peer(old_node.port).start();

    new_node.wait_for_log(" is live");
    old_node.wait_for_log(" is live");
}

/// The stopped member still has keys that the others delete, and misses that a fourth node joins.
#[test]
#[ignore = "builds the released version"]
fn a_member_that_was_stopped_throughout_an_upgrade_rejoins() {
    let Some(old) = previous_release() else { return };
    let [a, b, mut stopped] = start_disk_nodes(old);
    let mut nodes = vec![a, b];
    assert_ok(&stopped, "SET deleted v");
    wait_for_reply(&nodes[0], "GET deleted", "v");
    stopped.stop();

    nodes.push(disk_node(old).peer(nodes[0].port).start());
    wait_until_linked(&nodes);
    for index in 0..nodes.len() {
        replace_node(&mut nodes, index, binary());
    }
    wait_until_ready(&nodes[0]);
    assert_eq!(query(&nodes[0], "DEL deleted"), "1");
    let keys = write_and_delete_keys(&nodes, "after");

    nodes.push(stopped.with_program(Command::new(binary())).start());

    wait_until_linked(&nodes);
    wait_for_keys(&nodes, &keys);
    wait_for_one_cluster_id(&nodes);
}

/// Each side makes up a cluster id by itself. A restart ends a node's own `PARTITION`, so the two
/// nodes take turns to keep up the cut.
#[test]
#[ignore = "builds the released version"]
fn the_two_sides_of_a_partition_are_upgraded_separately_and_merge_again() {
    let Some(old) = previous_release() else { return };
    let mut nodes = Vec::from(start_linked([disk_node(old), disk_node(old)]));
    let mut keys = write_and_delete_keys(&nodes, "before");

    for (upgraded, other) in [(0, 1), (1, 0)] {
        nodes[other].set_partitioned(true);
        nodes[upgraded].stop();
        nodes[upgraded].program = Command::new(binary());
        nodes[upgraded].restart();
        keys.extend(write_and_delete_keys(&nodes[upgraded..=upgraded], &format!("side{upgraded}")));
    }
    nodes[0].set_partitioned(false);

    wait_until_linked(&nodes);
    wait_for_keys(&nodes, &keys);
    wait_for_one_cluster_id(&nodes);
}

/// Configures a durable node whose tombstones have a grace period of only a second.
fn disk_node(program: &Path) -> Node {
    let options = ["--fsync=everysec", "--tombstone-grace=1", FAULT_INJECTION];
    Node::disk().with(&options).with_program(Command::new(program))
}

/// Starts three durable nodes. Every node is a seed of every node.
fn start_disk_nodes(program: &Path) -> [Node; 3] {
    let nodes = [(); 3].map(|()| disk_node(program));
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

/// Stops a node, starts `program` on its data directory, and waits until all links are live.
fn replace_node(nodes: &mut [Node], index: usize, program: &Path) {
    nodes[index].stop();
    nodes[index].program = Command::new(program);
    nodes[index].restart();
    wait_until_linked(&*nodes);
}

/// Replaces nodes while a client writes to each of the three. A step is the index of a node and its
/// next program. In the end, every node must hold exactly the keys that the clients have left.
fn check_replacements_under_load(nodes: &mut [Node], steps: &[(usize, &Path)]) {
    let addresses: Vec<String> = nodes.iter().map(Node::client_address).collect();
    let batch_counts: [AtomicUsize; 3] = Default::default();

    let keys_by_writer = under_load(
        batch_counts.len(),
        |writer, should_continue| {
            let mut client = Client::connect(&addresses[writer]).expect("connect to the node");
            let mut remaining = Vec::new();
            while should_continue() {
                let batch = batch_counts[writer].load(Ordering::Relaxed);
                remaining.extend(write_batch(&mut client, &format!("{writer}:{batch}")));
                batch_counts[writer].fetch_add(1, Ordering::Relaxed);
            }
            remaining
        },
        || {
            wait_for_whole_batches(&batch_counts);
            for &(index, program) in steps {
                replace_node(nodes, index, program);
                wait_for_whole_batches(&batch_counts);
            }
        },
    );

    wait_for_keys(nodes, &keys_by_writer.concat());
}

/// Puts keys that begin with `prefix`, deletes every second one, and returns the others. Each
/// request is repeated until it is acknowledged, because the node may be restarting.
fn write_batch(client: &mut Client, prefix: &str) -> Vec<String> {
    const KEYS_PER_BATCH: usize = 40;
    // The test is about versions, and not about how fast a restarted node catches up.
    const PAUSE_AFTER_PUT: Duration = Duration::from_millis(1);

    let keys: Vec<String> =
        (0..KEYS_PER_BATCH).map(|number| format!("{prefix}:{number}")).collect();
    for key in &keys {
        poll("a put is acknowledged", || client.put(key, key).ok());
        thread::sleep(PAUSE_AFTER_PUT);
    }

    let mut remaining = Vec::new();
    for pair in keys.chunks(2) {
        remaining.push(pair[0].clone());
        poll("a delete is acknowledged", || client.delete(&pair[1]).ok());
    }
    remaining
}

/// Waits until each client has finished its current batch, and then a whole new one.
fn wait_for_whole_batches(batch_counts: &[AtomicUsize; 3]) {
    let counts_before = batch_counts.each_ref().map(|count| count.load(Ordering::Relaxed));
    for (count, before) in batch_counts.iter().zip(counts_before) {
        wait_until("a whole batch is written", || count.load(Ordering::Relaxed) > before + 1);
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
