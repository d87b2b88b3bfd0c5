//! The previous release and this version work together in one cluster, and open each other's data
//! directories. So a rolling upgrade, or a rollback, loses no write and resurrects no deleted key.

use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use kvstore::client::Client;

use crate::common::delayed_nodes::Proxy;
use crate::common::released::previous_release;
use crate::common::{
    FAST_ELECTIONS, MIB, Node, RaftCluster, assert_ok, assert_within, binary, client, in_threads,
    poll, put_all, put_keys, query, replication_number, start_linked, under_load, wait_for_field,
    wait_for_reply, wait_for_value, wait_until, wait_until_linked,
};

#[test]
#[ignore = "builds the released version"]
fn writes_and_deletes_reach_nodes_of_both_versions() {
    let Some(old) = previous_release() else { return };
    let new = binary();

    // The first node is the seed, so each version gets to dial the other.
    check_replication(&start_memory_nodes([old, new]));
    check_replication(&start_memory_nodes([new, old]));
    check_replication(&start_memory_nodes([old, old, new]));
}

/// When only the expiry of a long value changes, a node may send the change without the value.
#[test]
#[ignore = "builds the released version"]
fn expiry_updates_of_long_values_reach_nodes_of_both_versions() {
    let Some(old) = previous_release() else { return };
    let new = binary();
    let nodes = start_memory_nodes([old, new, new]);

    let value = "v".repeat(50_000);
    let mut ttl_secs = 1_000;
    assert_ok(&nodes[0], &format!("SET session {value} EX {ttl_secs}"));
    for node in &nodes {
        wait_for_value(node, "session", Some(&value));
    }

    // Each node extends the expiry twice.
    for writer in nodes.iter().chain(&nodes) {
        ttl_secs += 1_000;
        assert_eq!(query(writer, &format!("EXPIRE session {ttl_secs}")), "1");

        for node in &nodes {
            wait_for_reply(node, "EXPIRETIME session", query(writer, "EXPIRETIME session"));
            assert!(query(node, "GET session") == value, "the value has changed");
        }
    }

    for node in &nodes {
        assert_eq!(replication_number(node, "links_broken"), 0);
    }
}

#[test]
#[ignore = "builds the released version"]
fn a_rolling_upgrade_and_rollback_work_under_load() {
    let Some(old) = previous_release() else { return };
    let new = binary();
    let mut nodes = start_disk_nodes([old; 3]);

    // Upgrade two nodes, roll them back, and then upgrade all three.
    let steps = [(0, new), (1, new), (1, old), (0, old), (2, new), (0, new), (1, new)];
    check_replacements_under_load(&mut nodes, &steps);

    wait_until_tombstones_are_dropped(&nodes);
}

/// Each version reads the log that the other has written.
#[test]
#[ignore = "builds the released version"]
fn a_raft_rolling_upgrade_and_rollback_work_under_load() {
    let Some(old) = previous_release() else { return };
    let new = binary();
    let mut cluster = start_raft_nodes([old; 3]);

    let steps = [(0, new), (1, new), (1, old), (2, new), (0, old), (1, new), (0, new)];
    check_replacements_under_load(&mut cluster.nodes, &steps);

    cluster.wait_for_voters(3);
    cluster.wait_until_converged();
}

/// A follower that is catching up replies quickly, so the leader's requests grow beyond 1 MiB.
#[test]
#[ignore = "builds the released version"]
fn a_follower_of_the_previous_release_takes_large_append_entries() {
    let Some(old) = previous_release() else { return };
    check_large_append_entries(old);
}

#[test]
#[ignore = "builds the released version"]
fn no_script_on_a_busy_key_starves_under_a_leader_of_either_version() {
    let Some(old) = previous_release() else { return };
    let new = binary();

    assert_eq!(count_starved_scripts(new, old), 0);
    assert_eq!(count_starved_scripts(old, new), 0);
}

#[test]
#[ignore = "builds the released version"]
fn a_node_that_was_offline_does_not_resurrect_deleted_keys() {
    let Some(old) = previous_release() else { return };
    let new = binary();

    for programs in [[old, new, old], [new, old, new]] {
        let mut nodes = start_disk_nodes(programs);
        let keys = write_and_delete_keys(&nodes);

        // Half of the keys are deleted while the third node is offline.
        nodes[2].stop();
        let (deleted, remaining) = keys.split_at(keys.len() / 2);
        let mut client = client(&nodes[0]);
        for key in deleted {
            client.delete(key).expect("delete the key");
        }
        wait_for_keys(&nodes[..2], remaining);

        // The node returns with its old copies of those keys.
        nodes[2].restart();
        wait_until_linked(&nodes);
        wait_for_keys(&nodes, remaining);

        // The keys stay deleted after an upgrade, even when their tombstones are gone.
        replace_all_nodes(&mut nodes, new);
        wait_until_tombstones_are_dropped(&nodes);
        wait_for_keys(&nodes, remaining);
    }
}

/// Each version collects tombstones while the other is not running.
#[test]
#[ignore = "builds the released version"]
fn an_upgrade_can_be_repeated_after_a_rollback() {
    let Some(old) = previous_release() else { return };
    let new = binary();
    let mut nodes = start_disk_nodes([new; 3]);

    for next_program in [old, new] {
        write_and_delete_keys(&nodes);
        wait_until_tombstones_are_dropped(&nodes);
        replace_all_nodes(&mut nodes, next_program);
    }

    for node in &nodes {
        assert_ok(node, "PUT k v");
    }
}

/// The new node's data directory is older than the tombstones that the old nodes have collected by
/// the time it joins.
#[test]
#[ignore = "builds the released version"]
fn a_new_node_that_joins_old_ones_late_is_not_mistaken_for_a_stale_copy() {
    let Some(old) = previous_release() else { return };
    let latecomer = Node::disk().start();
    let mut nodes = Vec::from(start_memory_nodes([old, old]));
    let keys = write_and_delete_keys(&nodes);
    for node in &nodes {
        wait_until("the node drops tombstones", || {
            replication_number(node, "tombstones_dropped") > 0
        });
    }

    // This restarts the new node with a seed.
    nodes.push(latecomer.peer(nodes[0].port).start());

    wait_until_linked(&nodes);
    wait_for_keys(&nodes, &keys);
    assert_ok(&nodes[2], "PUT k v");
}

/// Starts a cluster with one in-memory node for each program. The first node is the seed.
fn start_memory_nodes<const N: usize>(programs: [&Path; N]) -> [Node; N] {
    start_linked(programs.map(|program| Node::memory().with_program(Command::new(program))))
}

/// Starts a cluster with one durable node for each program. Every node is a seed of every node, and
/// tombstones have a grace period of only a second.
fn start_disk_nodes(programs: [&Path; 3]) -> [Node; 3] {
    let options = ["--fsync=everysec", "--tombstone-grace=1"];
    let nodes =
        programs.map(|program| Node::disk().with(&options).with_program(Command::new(program)));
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

/// Starts a Raft cluster with one node for each program.
fn start_raft_nodes(programs: [&Path; 3]) -> RaftCluster {
    let nodes = programs
        .map(|program| Node::raft().with(&[FAST_ELECTIONS]).with_program(Command::new(program)));
    RaftCluster::from_nodes(nodes)
}

/// Has a follower miss many writes of a leader of this version, and checks that it gets them in
/// large requests, without a broken link or a state transfer.
fn check_large_append_entries(followers_program: &Path) {
    const KEYS: usize = 300;
    const VALUE_BYTES: usize = 100_000;

    // The first node creates the cluster, and the others never campaign.
    let patient = "--election-timeout=60000";
    let follower = Node::raft().with_program(Command::new(followers_program));
    let proxy = Proxy::start(&follower, Duration::ZERO);
    let follower = follower.with(&[patient, &format!("--advertise={}", proxy.address)]);
    let leader = Node::raft().with(&["--request-timeout=60"]);
    let mut cluster = RaftCluster::from_nodes([leader, Node::raft().with(&[patient]), follower]);

    // On a busy machine, all replies of one attempt may be too slow.
    wait_until("the follower gets a large request", || {
        cluster.nodes[2].stop();
        put_keys(&cluster[0], KEYS, VALUE_BYTES);
        let broken_links = replication_number(&cluster[0], "links_broken");

        cluster.nodes[2].restart();
        cluster.wait_until_converged();

        assert_eq!(replication_number(&cluster[0], "links_broken"), broken_links);
        assert_eq!(replication_number(&cluster[2], "raft_states_installed"), 0);
        proxy.link.longest_request_bytes() > 3 * MIB
    });

    wait_for_reply(&cluster[2], "DBSIZE", KEYS);
    wait_for_value(&cluster[2], "key0", Some(&"v".repeat(VALUE_BYTES)));
}

/// Has several clients of a follower increment one key with a script. Checks that the key counts
/// exactly the scripts that succeed, and returns how many have failed.
fn count_starved_scripts(leaders_program: &Path, followers_program: &Path) -> usize {
    const CLIENTS: usize = 4;
    const SCRIPTS_PER_CLIENT: usize = 25;
    const INCREMENT: &str = r#"EVAL 'return redis.call("INCR", KEYS[1])' 1 hits"#;

    // The first node creates the cluster, and the second never campaigns.
    let leader = Node::raft().with_program(Command::new(leaders_program));
    let follower = Node::raft().with_program(Command::new(followers_program));
    let follower = follower.with(&["--election-timeout=60000", "--request-timeout=60"]);
    let cluster = RaftCluster::from_nodes([leader, follower]);

    let replies = in_threads(CLIENTS, |_| {
        let mut connection = cluster[1].connect();
        (0..SCRIPTS_PER_CLIENT).map(|_| connection.query(INCREMENT)).collect::<Vec<_>>()
    });

    let mut counts = Vec::new();
    for reply in replies.concat() {
        match reply.strip_prefix(':') {
            Some(count) => counts.push(count.parse::<usize>().expect("a number")),
            None => assert!(reply.contains("other clients kept changing"), "{reply}"),
        }
    }
    counts.sort();
    assert_eq!(counts, Vec::from_iter(1..=counts.len()), "a script was lost or repeated");

    // The operations that carry a forwarded script must not have been executed.
    cluster[0].connect().check(&format!("GET hits; DBSIZE -> '{}'; :1", counts.len()));
    assert_eq!(replication_number(&cluster[1], "links_broken"), 0);
    CLIENTS * SCRIPTS_PER_CLIENT - counts.len()
}

/// Stops a node, starts `program` on its data directory, and waits until all links are live.
fn replace_node(nodes: &mut [Node], index: usize, program: &Path) {
    nodes[index].stop();
    nodes[index].program = Command::new(program);
    nodes[index].restart();
    wait_until_linked(&*nodes);
}

/// Replaces the nodes with `program`, one at a time.
fn replace_all_nodes(nodes: &mut [Node], program: &Path) {
    for index in 0..nodes.len() {
        replace_node(nodes, index, program);
    }
}

/// Checks that writes and deletes reach all nodes, without a broken link or a warning.
fn check_replication(nodes: &[Node]) {
    write_and_delete_keys(nodes);

    for node in nodes {
        assert_eq!(replication_number(node, "links_broken"), 0);
        assert_eq!(replication_number(node, "peers_refused"), 0);
        assert!(!node.log().contains("WARN"), "{}", node.log());
    }
}

/// Lets each node write keys, and the next node delete every second one of them. Waits until all
/// nodes agree, and returns the remaining keys.
fn write_and_delete_keys(nodes: &[Node]) -> Vec<String> {
    const KEYS_PER_NODE: usize = 1_000;

    let mut keys_by_writer = Vec::new();
    for (writer, node) in nodes.iter().enumerate() {
        let keys: Vec<String> =
            (0..KEYS_PER_NODE).map(|number| format!("{writer}:{number}")).collect();
        put_all(node, keys.iter().map(|key| format!("{key} {key}")));
        keys_by_writer.push(keys);
    }
    wait_for_keys(nodes, &keys_by_writer.concat());

    let mut remaining = Vec::new();
    for (writer, keys) in keys_by_writer.iter().enumerate() {
        let mut deleter = client(&nodes[(writer + 1) % nodes.len()]);
        for pair in keys.chunks(2) {
            remaining.push(pair[0].clone());
            deleter.delete(&pair[1]).expect("delete the key");
        }
    }
    wait_for_keys(nodes, &remaining);
    remaining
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

/// Waits until each node holds these keys, each with itself as its value, and no others.
#[track_caller]
fn wait_for_keys(nodes: &[Node], keys: &[String]) {
    for node in nodes {
        wait_for_reply(node, "DBSIZE", keys.len());
        wait_for_reply(node, &format!("MGET {}", keys.join(" ")), keys.join("\n") + "\n");
    }
}

/// Waits until no node has a tombstone, and asserts that this took less than half a minute.
#[track_caller]
fn wait_until_tombstones_are_dropped(nodes: &[Node]) {
    let started_at = Instant::now();
    for node in nodes {
        wait_for_field(node, "tombstones", "0");
    }
    assert_within(30, started_at);
}
