//! A Raft node keeps its log on disk, so acknowledged writes survive even if all nodes crash.
//!
//! [`crate::durability`] tests the data directory in more detail.

use std::fs;
use std::path::Path;

use kvstore::client::Client;
use kvstore::internals::base::Random;

use crate::common::disk::{directory_contents, startup_failure, sum_file_sizes};
use crate::common::{
    FAST_ELECTIONS, MIB, Node, Output, RaftCluster, WAIT_TIMEOUT, assert_has, assert_like,
    assert_ok, own_keys, query, run, under_load, wait_until, wait_until_ready,
};

/// Replication hides the crash of one node, but not of all. If a node acknowledged entries that it
/// held only in memory, a write could be on a majority and still vanish.
#[test]
fn all_nodes_killed_at_once_lose_nothing_that_was_acknowledged() {
    check_killing_all_nodes(1, &[FAST_ELECTIONS]);

    // The page cache outlives a process, so this needs no fsync.
    check_killing_all_nodes(1, &[FAST_ELECTIONS, "--fsync=never"]);
}

#[test]
#[ignore = "full size: a minute"]
fn all_nodes_killed_at_once_30_times_lose_nothing_full_size() {
    check_killing_all_nodes(30, &[FAST_ELECTIONS]);
}

/// Raft assumes that a node remembers its votes and entries. Only `always` ensures that after a
/// power loss, so an operator who chooses another policy must be told.
#[test]
fn every_fsync_policy_works_and_weaker_ones_warn() {
    for policy in ["always", "everysec", "never"] {
        let mut cluster = RaftCluster::start(1, &[FAST_ELECTIONS, "--fsync", policy]);
        cluster.put("name", "Dylan");

        // This is the last line that a starting node logs, so any warning comes before it.
        cluster[0].wait_for_log("listening on");
        let log = cluster[0].log();
        let has_warned = log.contains("when a node loses power");
        assert_eq!(has_warned, policy != "always", "{log}");

        cluster[0].restart();
        cluster.leader();
        assert_eq!(cluster.query("GET name"), "Dylan", "{policy}");
    }
}

/// Without compaction, overwriting five keys would fill the disk. The snapshot that replaces the
/// log must hold all that a restart needs.
#[test]
#[ignore = "writes 450 MB"]
fn compaction_under_load_keeps_the_log_short_and_the_data_intact() {
    const KEYS: u8 = 5;
    // At 1 MiB each, this is more than twice the size at which a log is compacted.
    const WRITES: u8 = 150;
    const FILE_BYTES_MAX: u64 = 110 * MIB as u64;

    let mut cluster = RaftCluster::start(3, &[]);
    for number in 0..WRITES {
        cluster.put(&format!("key{}", number % KEYS), &make_large_value(number));
    }

    for node in &cluster.nodes {
        wait_until("a snapshot has replaced most of the log", || {
            let snapshot_bytes = sum_file_sizes(&node.directory(), ".raftsnapshot");
            snapshot_bytes > 0
                && snapshot_bytes + sum_file_sizes(&node.directory(), ".raftlog") < FILE_BYTES_MAX
        });
    }

    cluster.wait_until_converged();
    for node in &mut cluster.nodes {
        node.kill();
    }
    restart_all(&mut cluster);
    cluster.wait_until_converged();
    for number in WRITES - KEYS..WRITES {
        let value = cluster.query(&format!("GET key{}", number % KEYS));
        assert!(value == make_large_value(number), "write {number} is lost");
    }
}

/// The two modes keep different files. A node that ignored those of the other mode would start
/// empty, as if all data were lost.
#[test]
fn a_directory_of_the_other_replication_mode_is_refused_with_a_hint() {
    const HINT: &str = "kvstore export HOST OLD_PORT | kvstore client HOST NEW_PORT";

    let mut raft = Node::raft().start();
    raft.kill();
    let failure = startup_failure(&["--data-dir", raft.directory().to_str().unwrap()]);
    assert_has(&failure, "was written by a node that was started with --raft; add --raft");
    assert_has(&failure, HINT);

    let mut eventual = Node::disk().start();
    eventual.kill();
    let failure =
        startup_failure(&["--raft", "--data-dir", eventual.directory().to_str().unwrap()]);
    assert_has(&failure, "was started without --raft; omit --raft");
    assert_has(&failure, HINT);

    // The refused starts have not locked out the right command lines.
    raft.restart();
    eventual.restart();
}

/// A node without a disk would forget its vote in a restart, and could help to elect two leaders in
/// one term.
#[test]
fn raft_needs_a_data_directory() {
    assert_has(startup_failure(&["--raft"]), "--raft needs --data-dir DIR");
}

/// An operator moves a node with `rsync -a`, once while it runs and again after it has stopped. A
/// Raft log is extended with zeros in advance, so a write does not change its length, and the
/// second pass may skip it. Some other file must then carry the write to the copy.
#[test]
fn a_directory_that_is_copied_in_two_passes_has_every_acknowledged_write() {
    for end_process in [Node::stop, Node::kill] {
        let mut original = start_single_node(Node::raft());
        let moved = Node::raft();

        assert_ok(&original, "SET balance 100");
        copy_changed_lengths(&original.directory(), &moved.directory());
        assert_ok(&original, "SET balance 250");
        end_process(&mut original);
        copy_changed_lengths(&original.directory(), &moved.directory());

        assert_eq!(query(&start_single_node(moved), "GET balance"), "250");
    }
}

/// A Raft log normally ends with unused zeros, so writes that a faulty disk has zeroed could vanish
/// unnoticed. A graceful stop records the length of the log, which reveals the loss.
#[test]
fn zeros_in_place_of_acknowledged_writes_are_corruption_after_a_graceful_stop() {
    let mut node = start_single_node(Node::raft());
    assert_ok(&node, "SET erased value");
    node.stop();

    erase_log_from(&node, b"erased");

    run_check(&node).expect(1, "", "…0000000001.raftlog is corrupt at offset…");
}

/// After a crash, the length of the log is not known. The file `recent` has a second copy of the
/// last writes. Without it, the warning must not understate how much may be lost.
#[test]
fn zeros_in_place_of_acknowledged_writes_are_repaired_or_reported_in_full_after_a_crash() {
    let mut node = start_single_node(Node::raft());
    assert_ok(&node, "SET erased value");
    node.kill();

    let erased_bytes = erase_log_from(&node, b"erased");
    run_check(&node).expect(0, "…", "…taking the last writes from the file recent…");

    fs::remove_file(node.directory().join("recent")).expect("remove the recent frames");
    let warning = run_check(&node).stderr;
    assert_has(&warning, "acknowledged writes are missing");
    let (_, count) = warning.split_once("discarding the last ").expect("a warning");
    let reported_bytes: usize = count.split(' ').next().unwrap().parse().expect("a number");
    assert!(reported_bytes >= erased_bytes, "{erased_bytes} bytes were erased: {warning}");
}

/// The usual errors blame a missing majority, which would send the operator of a single node
/// looking for a network problem.
#[cfg(unix)]
#[test]
fn every_error_of_a_single_node_with_a_full_disk_names_the_disk() {
    // With a short `--request-timeout`, a busy machine may reply before the disk has been tried.
    let node = start_single_node(Node::small_disk().with(&["--raft"]));

    // The value fits neither in the log nor in a snapshot, so the node cannot recover.
    let reply = query(&node, &format!("SET large {}", "v".repeat(100_000)));

    assert_like(reply, "ERR outcome unknown: this node's disk is failing (cannot write …");
    assert_like(query(&node, "GET large"), "CLUSTERDOWN …check the disk and its free space…");
}

/// Kills all three nodes of a cluster while clients write, `rounds` times. After each restart, all
/// keys that were acknowledged in any round must be there.
fn check_killing_all_nodes(rounds: u64, options: &[&str]) {
    const WRITERS: usize = 4;

    let mut cluster = RaftCluster::start(3, options);
    let addresses = cluster.addresses();
    let mut random = Random(rounds);
    let mut acknowledged_keys = Vec::new();

    for round in 0..rounds {
        let keys_before_kill = acknowledged_keys.len() + 100 + random.below(200) as usize;
        let keys_by_writer = under_load(
            WRITERS,
            |writer, should_continue| {
                write_new_keys(&addresses, &format!("{round}:{writer}"), should_continue)
            },
            || {
                wait_until("enough keys are written", || own_keys(&cluster[0]) > keys_before_kill);
                for node in &mut cluster.nodes {
                    node.kill();
                }
            },
        );
        acknowledged_keys.extend(keys_by_writer.concat());

        restart_all(&mut cluster);

        let values = cluster.query(&format!("MGET {}", acknowledged_keys.join(" ")));
        assert_eq!(values, acknowledged_keys.join("\n") + "\n");
        cluster.wait_until_converged();
    }
}

/// Writes keys that start with `prefix`, each with its own name as its value. Returns the keys
/// whose write was acknowledged.
fn write_new_keys(
    addresses: &[String],
    prefix: &str,
    should_continue: &dyn Fn() -> bool,
) -> Vec<String> {
    // The other writers may be so fast that the nodes are dead before this one connects.
    let Ok(mut client) = Client::connect_any(addresses.to_vec(), None, WAIT_TIMEOUT) else {
        return Vec::new();
    };

    let mut acknowledged_keys = Vec::new();
    let mut number = 0;
    while should_continue() {
        let key = format!("{prefix}:{number}");
        if client.put(&key, &key).is_ok() {
            acknowledged_keys.push(key);
        }
        number += 1;
    }
    acknowledged_keys
}

/// Starts all nodes again, and waits until they have a leader that counts them all as voters.
fn restart_all(cluster: &mut RaftCluster) {
    for node in &mut cluster.nodes {
        node.restart();
    }
    cluster.wait_for_voters(cluster.nodes.len());
}

/// Returns 1 MiB of a letter that depends on `number`.
fn make_large_value(number: u8) -> String {
    char::from(b'a' + number % 26).to_string().repeat(MIB)
}

/// Starts a cluster of one that elects itself almost at once.
fn start_single_node(node: Node) -> Node {
    let node = node.with(&["--election-timeout=100"]).start();
    wait_until_ready(&node);
    node
}

/// Brings the directory `copy` up to date as `rsync -a` does if all changes fall within one second:
/// it skips each file that has the same length on both sides.
fn copy_changed_lengths(source: &Path, copy: &Path) {
    fs::create_dir_all(copy).expect("create the copy");
    for (path, contents) in directory_contents(source) {
        let destination = copy.join(path.file_name().expect("a file name"));
        let old_len = fs::metadata(&destination).ok().map(|metadata| metadata.len());
        if old_len != Some(contents.len() as u64) {
            fs::write(destination, contents).expect("write the copy");
        }
    }
}

/// Overwrites a stopped node's log with zeros, from `key` to the end. Returns the number of bytes.
fn erase_log_from(node: &Node, key: &[u8]) -> usize {
    let path = node.directory().join("0000000001.raftlog");
    let mut log = fs::read(&path).expect("read the log");
    let start = log.windows(key.len()).position(|bytes| bytes == key).expect("find the key");

    log[start..].fill(0);
    fs::write(path, &log).expect("write the log");
    log.len() - start
}

/// Runs `kvstore server --check` on a stopped node's directory.
fn run_check(node: &Node) -> Output {
    run(&mut node.command_with(&["--check"]), "")
}
