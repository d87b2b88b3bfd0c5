//! A node catches up even if the leader has discarded the log entries that it needs.
//!
//! The leader then sends the keys that differ instead, which is called a *state transfer*.

use std::thread;
use std::time::{Duration, Instant};

use kvstore::config::VALUE_BYTES_MAX;
use kvstore::internals::base::Random;

use crate::common::{
    FAULT_INJECTION, MIB, Node, PATIENT_REQUESTS, RaftCluster, Server, assert_ok, assert_within,
    client, evict_log_entries, own_keys, put_all, put_keys, put_small_values_before, query,
    replication_number, under_load, wait_until,
};

const ELECTION_TIMEOUT: &str = "--election-timeout=500";
const OPTIONS: [&str; 2] = [ELECTION_TIMEOUT, FAULT_INJECTION];

/// The size of the values that a joining node has to receive.
const VALUE_BYTES: usize = 1_000;

/// The number of clients that write while a node joins.
const WRITERS: usize = 4;

/// In the Raft paper, the leader sends a whole snapshot. A follower that has missed a hundred
/// changes would then cost as much as an empty one.
#[test]
#[ignore = "writes 80 MiB"]
fn a_node_that_was_offline_receives_only_changed_keys() {
    check_return_after_absence(20_000);
}

#[test]
#[ignore = "full size: a million keys"]
fn a_node_that_was_offline_receives_only_changed_keys_out_of_a_million_full_size() {
    check_return_after_absence(1_000_000);
}

/// Clients keep writing during a transfer. If the leader discarded those entries too, the new node
/// would need another transfer after each one, and would never catch up.
#[test]
#[ignore = "writes 100 MiB"]
fn an_empty_node_joins_under_writes() {
    let mut cluster = RaftCluster::start(3, &OPTIONS);
    let join = Join { key_count: 20_000, write_bytes_per_second: 2_000_000, seconds_max: 70 };

    check_join_under_writes(&mut cluster, Node::raft(), join);
}

#[test]
#[ignore = "full size: 400,000 keys of 1 KB"]
fn an_empty_node_joins_under_writes_at_full_speed_full_size() {
    let mut cluster = RaftCluster::start(3, &OPTIONS);
    let join = Join { key_count: 400_000, write_bytes_per_second: u64::MAX, seconds_max: 260 };

    check_join_under_writes(&mut cluster, Node::raft(), join);
}

/// A transfer that takes long must not be mistaken for a dead link, and be cut off again and again.
#[test]
#[ignore = "full size: 40 MB at 1 MB/s, longer than the pause between two HELLOs"]
fn a_node_on_a_slow_link_catches_up_while_writes_use_half_its_bandwidth_full_size() {
    const LINK_BYTES_PER_SECOND: u64 = 1_000_000;

    // Once the new node is a voter, each write has to wait for the slow link.
    let mut cluster = RaftCluster::start(1, &[ELECTION_TIMEOUT, "--request-timeout=30"]);
    let (new_node, _) = Node::raft().behind_slow_proxy(LINK_BYTES_PER_SECOND);
    let write_bytes_per_second = LINK_BYTES_PER_SECOND / 2;
    let join = Join { key_count: 40_000, write_bytes_per_second, seconds_max: 430 };

    check_join_under_writes(&mut cluster, new_node, join);

    // On a busy machine, 5 s may pass without a reply. Nothing else may break the link.
    let timeouts = cluster[0].log().matches("no response for").count() as u64;
    let broken_links = replication_number(&cluster[0], "links_broken");
    assert!(broken_links <= timeouts, "{broken_links} broken links, {timeouts} timeouts");
}

/// If a transfer started over after each broken connection, it might never finish on a bad network.
#[test]
#[ignore = "waits for a slow path"]
fn an_interrupted_transfer_resumes_with_the_remaining_differences() {
    const DATA_BYTES: u64 = 5_000_000;
    const LINK_BYTES_PER_SECOND: u64 = 1_000_000;
    const INTERRUPT_AFTER_BYTES: u64 = DATA_BYTES * 6 / 10;
    // Starting over would send 160 % of the data in all.
    const SENT_BYTES_MAX: u64 = DATA_BYTES * 15 / 10;

    let mut cluster = RaftCluster::start(1, &OPTIONS);
    put_keys(&cluster[0], DATA_BYTES as usize / VALUE_BYTES, VALUE_BYTES);
    evict_log_entries(&cluster[0]);
    let (new_node, proxy_port) =
        Node::raft().with(&OPTIONS).behind_slow_proxy(LINK_BYTES_PER_SECOND);
    cluster.add(new_node);
    let leader = &cluster[0];

    wait_until("most of the data is sent", || count_sent_bytes(leader) > INTERRUPT_AFTER_BYTES);
    assert_ok(leader, &format!("PARTITION localhost:{proxy_port}"));
    assert_ok(leader, "HEAL");

    cluster.wait_for_voters(2);
    let sent_bytes = count_sent_bytes(leader);
    assert!(sent_bytes < SENT_BYTES_MAX, "{sent_bytes} bytes were sent");
    cluster.wait_until_converged();
}

/// If the leader added the largest value to a batch that has small ones, the new node would refuse
/// that batch as too long. Every attempt would build the same batch again.
#[test]
#[ignore = "sends 64 MiB"]
fn a_node_joins_a_store_with_the_largest_value_among_small_ones() {
    let mut cluster = RaftCluster::start(1, &[ELECTION_TIMEOUT, PATIENT_REQUESTS]);
    let small_count = put_small_values_before(&cluster[0], "largest");
    client(&cluster[0]).put("largest", vec![b'v'; VALUE_BYTES_MAX]).unwrap();
    evict_log_entries(&cluster[0]);

    cluster.add(Node::raft().with(&[ELECTION_TIMEOUT]));
    cluster.wait_for_voters(2);

    let new_node = &cluster[1];
    assert!(replication_number(new_node, "raft_states_installed") > 0);
    assert_eq!(own_keys(new_node), small_count + 1);
    new_node.connect().check(&format!("READONLY; STRLEN largest -> +OK; :{VALUE_BYTES_MAX}"));
}

/// Changes 100 of `key_count` keys while a follower is down, and checks how it catches up.
fn check_return_after_absence(key_count: usize) {
    const SMALL_VALUE_BYTES: usize = 25;

    let mut cluster = RaftCluster::start(3, &OPTIONS);
    let leader = cluster.leader();
    let absent = cluster.follower();
    put_keys(&cluster[leader], key_count, SMALL_VALUE_BYTES);
    cluster.wait_until_converged();

    // The follower misses 50 updates, 25 new keys and 25 deletes.
    cluster[absent].kill();
    put_all(&cluster[leader], (0..50).map(|number| format!("key{number} new")));
    put_all(&cluster[leader], (key_count..key_count + 25).map(|number| format!("key{number} new")));
    let deleted_keys: Vec<String> = (100..125).map(|number| format!("key{number}")).collect();
    assert_eq!(query(&cluster[leader], &format!("DEL {}", deleted_keys.join(" "))), "25");
    evict_log_entries(&cluster[leader]);
    cluster.wait_until_converged();

    let sent_before = count_sent_bytes(&cluster[leader]);
    cluster[absent].restart();
    cluster.wait_until_converged();

    // One small transfer has brought the follower up to date.
    let sent_bytes = count_sent_bytes(&cluster[leader]) - sent_before;
    assert!(sent_bytes < MIB as u64, "{sent_bytes} bytes were sent");
    assert_eq!(replication_number(&cluster[absent], "raft_states_installed"), 1);
    assert_eq!(own_keys(&cluster[absent]), key_count);
    let old_value = "v".repeat(SMALL_VALUE_BYTES);
    assert_eq!(query(&cluster[absent], "MGET key7 key77"), format!("new\n{old_value}\n"));

    // The transferred state survives a crash.
    cluster[absent].wait_for_log("resuming log replication");
    cluster[absent].restart();
    cluster.wait_until_converged();
    assert_eq!(own_keys(&cluster[absent]), key_count);
}

/// The conditions under which a node joins.
struct Join {
    /// How many keys the cluster has beforehand.
    key_count: usize,
    /// How fast all clients together write meanwhile.
    write_bytes_per_second: u64,
    /// How long the node may take to become a voter.
    seconds_max: u64,
}

/// Checks that the empty `new_node` becomes a voter by a state transfer, and ends up with all keys.
fn check_join_under_writes(cluster: &mut RaftCluster, new_node: Node, join: Join) {
    const POLL_INTERVAL: Duration = Duration::from_millis(50);

    let leader = cluster.leader();
    put_keys(&cluster[leader], join.key_count, VALUE_BYTES);
    evict_log_entries(&cluster[leader]);

    cluster.add(new_node.with(&OPTIONS));
    let leader = &cluster[leader];
    let started_at = Instant::now();
    under_load(
        WRITERS,
        |writer, should_continue| {
            let random = Random(writer as u64);
            write_steadily(leader, random, join.write_bytes_per_second, should_continue);
        },
        || {
            // This may take longer than `wait_until` allows.
            while replication_number(leader, "raft_voters") < cluster.nodes.len() as u64 {
                assert_within(join.seconds_max, started_at);
                thread::sleep(POLL_INTERVAL);
            }
        },
    );

    let new_node = cluster.nodes.last().expect("the node was added");
    assert_ne!(replication_number(new_node, "raft_states_installed"), 0);
    cluster.wait_until_converged();
    assert_eq!(own_keys(new_node), own_keys(leader));
}

/// Overwrites random keys, at a pace at which [`WRITERS`] such clients reach `bytes_per_second`.
fn write_steadily(
    leader: &Server,
    mut random: Random,
    bytes_per_second: u64,
    should_continue: &dyn Fn() -> bool,
) {
    const OVERWRITTEN_KEYS: u64 = 20_000;
    const PIPELINE_LEN: usize = 20;

    let started_at = Instant::now();
    let mut connection = leader.connect();
    let value = "w".repeat(VALUE_BYTES);
    let mut bytes_of_all_writers = 0;

    while should_continue() {
        let mut pipeline = String::new();
        for _ in 0..PIPELINE_LEN {
            pipeline += &format!("PUT key{} {value}\n", random.below(OVERWRITTEN_KEYS));
        }
        connection.assert_reply(pipeline, "OK\n".repeat(PIPELINE_LEN));

        bytes_of_all_writers += (WRITERS * PIPELINE_LEN * VALUE_BYTES) as u64;
        let next_due = Duration::from_millis(bytes_of_all_writers * 1_000 / bytes_per_second);
        thread::sleep(next_due.saturating_sub(started_at.elapsed()));
    }
}

/// Returns how many bytes a node has sent to its peers.
fn count_sent_bytes(node: &Server) -> u64 {
    replication_number(node, "sent_bytes")
}
