//! State transfer: when a node needs entries that the leader has already discarded, the leader
//! sends it the keys that differ instead.

use crate::common::*;

const OPTIONS: [&str; 2] = ["--election-timeout=500", FAULT_INJECTION];

fn three() -> RaftCluster {
    RaftCluster::start(3, &OPTIONS)
}

/// Writes so much that the leader keeps none of the entries before in memory, and leaves no key.
fn push_out_entries(leader: &Server) {
    let (mut conn, set) = (leader.connect(), resp(&[b"SET", b"long", &vec![b'x'; 4 * MIB]]));
    (0..20).for_each(|_| conn.assert_reply(&set, "+OK\r\n"));
    conn.check("DEL long -> :1");
}

/// A follower is away while 100 of so many keys change.
fn return_after_an_absence(count: usize) {
    let mut cluster = three();
    let (leader, away) = (cluster.leader(), cluster.follower());
    put_keys(&cluster[leader], count, 25);
    cluster.wait_until_converged();
    cluster[away].kill();
    put_all(&cluster[leader], (0..50).chain(count..count + 25).map(|key| format!("key{key} new")));
    let gone: String = (100..125).map(|key| format!(" key{key}")).collect();
    assert_eq!(query(&cluster[leader], &format!("DEL{gone}")), "25");
    push_out_entries(&cluster[leader]);
    cluster.wait_until_converged();
    let before = replication_number(&cluster[leader], "sent_bytes");
    cluster[away].restart();
    cluster.wait_until_converged();
    let sent = replication_number(&cluster[leader], "sent_bytes") - before;
    assert!(sent < MIB as u64, "{sent} bytes were sent");
    assert_eq!(replication_number(&cluster[away], "raft_states_installed"), 1);
    assert_eq!(own_keys(&cluster[away]), count);
    assert_eq!(query(&cluster[away], "MGET key7 key77"), format!("new\n{}\n", "v".repeat(25)));
    // What it got survives.
    cluster[away].wait_for_log("resuming log replication");
    cluster[away].restart();
    cluster.wait_until_converged();
    assert_eq!(own_keys(&cluster[away]), count);
}

test_cases! {
    #[ignore = "writes 80 MiB"]
    a_node_that_was_offline_receives_only_changed_keys_in_ci => return_after_an_absence(20_000);
    #[ignore = "full size: a million keys"]
    a_node_that_was_offline_receives_only_changed_keys_out_of_a_million =>
        return_after_an_absence(1_000_000);
}

/// An empty node joins a cluster with so many keys of 1 KB, while four clients write `rate` bytes a
/// second together. It must become a voter within so many seconds.
fn join_under_writes(cluster: &mut RaftCluster, new: Node, count: usize, rate: u64, seconds: u64) {
    let leader = cluster.leader();
    put_keys(&cluster[leader], count, 1_000);
    push_out_entries(&cluster[leader]);
    cluster.add(new.with(&OPTIONS));
    let (leader, started_at) = (&cluster[leader], Instant::now());
    let write = |client: usize, goes_on: &dyn Fn() -> bool| {
        let (mut conn, mut random) = (leader.connect(), Random(client as u64));
        let value = "w".repeat(1_000);
        for round in (1..).take_while(|_| goes_on()) {
            let puts = (0..20).map(|_| format!("PUT key{} {value}\n", random.below(20_000)));
            conn.assert_reply(String::from_iter(puts), "OK\n".repeat(20));
            let due = Duration::from_millis(round * 4 * 20_000 * 1_000 / rate);
            thread::sleep(due.saturating_sub(started_at.elapsed()));
        }
    };
    under_load(4, write, || {
        // It may take longer than `wait_until` allows.
        while replication_number(leader, "raft_voters") < cluster.nodes.len() as u64 {
            assert_within(seconds, started_at);
            thread::sleep(Duration::from_millis(50));
        }
    });
    let new = cluster.nodes.last().expect("it was added");
    assert_ne!(replication_number(new, "raft_states_installed"), 0);
    cluster.wait_until_converged();
    assert_eq!(own_keys(new), own_keys(leader));
}

test_cases! {
    #[ignore = "writes 100 MiB"]
    an_empty_node_joins_under_writes_in_ci =>
        join_under_writes(&mut three(), Node::raft(), 20_000, 2_000_000, 70);
    #[ignore = "full size: 400,000 keys of 1 KB"]
    an_empty_node_joins_under_writes_at_full_speed =>
        join_under_writes(&mut three(), Node::raft(), 400_000, u64::MAX, 260);
}

#[test]
#[ignore = "full size: 40 MB at 1 MB/s, longer than the pause between two HELLOs"]
fn a_node_on_a_slow_link_catches_up_while_writes_use_half_its_bandwidth() {
    // Once the node is a voter, each write waits for the slow path.
    let mut cluster = RaftCluster::start(1, &[OPTIONS[0], "--request-timeout=30"]);
    let (new, _) = Node::raft().behind_slow_proxy(1_000_000);
    join_under_writes(&mut cluster, new, 40_000, 500_000, 430);
    // On a busy machine, 5 s may pass without a reply. Nothing else may break the link.
    let silences = cluster[0].log().matches("no response for").count() as u64;
    assert!(replication_number(&cluster[0], "links_broken") <= silences);
}

#[test]
#[ignore = "waits for a slow path"]
fn an_interrupted_transfer_resumes_with_the_remaining_differences_in_ci() {
    const BYTES: u64 = 5_000_000;
    let mut cluster = RaftCluster::start(1, &OPTIONS);
    put_keys(&cluster[0], BYTES as usize / 1_000, 1_000);
    push_out_entries(&cluster[0]);
    let (new, path) = Node::raft().with(&OPTIONS).behind_slow_proxy(1_000_000);
    cluster.add(new);
    let sent = || replication_number(&cluster[0], "sent_bytes");
    wait_until("more than half has left", || sent() > BYTES * 6 / 10);
    assert_ok(&cluster[0], &format!("PARTITION localhost:{path}"));
    assert_ok(&cluster[0], "HEAL");
    cluster.wait_for_voters(2);
    assert!(sent() < BYTES * 15 / 10, "{} bytes were sent", sent());
    cluster.wait_until_converged();
}
