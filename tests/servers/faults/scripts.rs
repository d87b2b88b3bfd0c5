//! A script that a follower forwards has the guarantees of any other forwarded write.

use std::sync::atomic::{AtomicUsize, Ordering};

use kvstore::internals::base::Random;

use super::workload::wait_for_puts;
use crate::common::{
    FAST_ELECTIONS, Node, PASSWORD, RaftCluster, poll, query, replication_field, under_load,
    wait_until, wait_until_ready,
};
use crate::linearizability::{Recorder, Session};

/// Does what `APPEND log` does.
const APPEND_WITH_SCRIPT: &str = r#"EVAL 'return redis.call("APPEND", "log", ARGV[1])' 0"#;

/// The manual tells a client to read before it repeats a write whose outcome is unknown. That
/// advice would be wrong if the frozen leader could still execute the write after its return.
#[test]
fn a_write_in_doubt_that_a_later_leader_lacks_stays_missing() {
    const FREEZES_MAX: usize = 30;

    let cluster = RaftCluster::start(3, &[FAST_ELECTIONS, "--request-timeout=1"]);

    // Which writes a freeze catches on their way is a matter of chance.
    let mut checked = String::new();
    for freeze in 0..FREEZES_MAX {
        checked += &check_one_freeze(&cluster, freeze).concat();
        if checked.contains("plain") && checked.contains("script") {
            return;
        }
    }
    panic!("too few writes were left in doubt and missing: {checked}");
}

/// Freezes the leader until it is replaced. Returns the pieces that were in doubt and missing then,
/// after checking that they are still missing once the old leader is back.
fn check_one_freeze(cluster: &RaftCluster, freeze: usize) -> Vec<String> {
    let old_leader = cluster.leader();
    let followers = [&cluster[(old_leader + 1) % 3], &cluster[(old_leader + 2) % 3]];
    let old_leader = &cluster[old_leader];
    let mut missing = append_until_leader_is_replaced(old_leader, followers, freeze);

    // These writes follow whatever is still in flight to the new leader.
    for follower in followers {
        wait_until("a new leader serves", || query(follower, "SET other 1") == "OK");
    }
    let term = replication_field(followers[0], "raft_term");
    let log = read_log(followers[0]);
    missing.retain(|piece| !log.contains(piece));

    old_leader.set_paused(false);
    wait_until("the old leader serves", || query(old_leader, "SET other 2") == "OK");
    let log = read_log(old_leader);

    // On a busy machine, the old leader may have been elected again, and then nothing is promised.
    if replication_field(old_leader, "raft_term") != term {
        return Vec::new();
    }
    for piece in &missing {
        assert!(!log.contains(piece), "{piece} was stored after a read had missed it");
    }
    missing
}

/// Has clients of the followers append unique pieces to the key `log`, and leaves `leader` frozen.
/// Returns the pieces whose outcome is unknown.
fn append_until_leader_is_replaced(
    leader: &Node,
    followers: [&Node; 2],
    freeze: usize,
) -> Vec<String> {
    const CLIENTS: usize = 12;
    const APPENDS_BEFORE_FREEZE: usize = 5 * CLIENTS;

    let sent_count = AtomicUsize::new(0);
    let pieces_by_client = under_load(
        CLIENTS,
        |client, should_continue| {
            let mut connection = followers[client % 2].connect();
            let (kind, append) = match client % 3 {
                0 => ("plain", "APPEND log"),
                _ => ("script", APPEND_WITH_SCRIPT),
            };

            let mut in_doubt = Vec::new();
            while should_continue() {
                let number = sent_count.fetch_add(1, Ordering::Relaxed);
                let piece = format!("<{kind}:{freeze}:{number}>");
                if connection.query(&format!("{append} {piece}")).contains("outcome unknown") {
                    in_doubt.push(piece);
                }
            }
            in_doubt
        },
        || {
            wait_until("the clients write", || {
                sent_count.load(Ordering::Relaxed) > APPENDS_BEFORE_FREEZE
            });
            leader.set_paused(true);
            wait_until("there is a new leader", || {
                followers.iter().any(|node| replication_field(node, "role") == "master")
            });
        },
    );
    pieces_by_client.concat()
}

fn read_log(node: &Node) -> String {
    poll("the log is read", || {
        Some(query(node, "GET log")).filter(|log| !log.contains("CLUSTERDOWN"))
    })
}

/// All clients use one key, so most scripts at a follower meet a conflict, and are forwarded.
#[test]
fn scripts_are_linearizable_on_five_nodes_with_a_password_and_a_memory_limit() {
    const NODES: usize = 5;
    const CLIENTS: usize = 2 * NODES;
    const PUTS_BETWEEN_FAULTS: u64 = 15;

    let mut nodes: Vec<Node> = Vec::new();
    for _ in 0..NODES {
        let mut node = Node::raft().with(&[FAST_ELECTIONS, "--max-memory=1000000"]);
        node.seeds = nodes.iter().map(Node::address).collect();
        nodes.push(node.env("KVSTORE_PASSWORD", PASSWORD).start());
    }
    for node in &nodes {
        wait_until_ready(node);
    }
    let addresses: Vec<String> = nodes.iter().map(Node::client_address).collect();
    let recorder = Recorder::new();

    under_load(
        CLIENTS,
        |client, should_continue| {
            let mut random = Random(client as u64);
            let mut session = Session::new(&recorder, client, &addresses).with_password(PASSWORD);
            while should_continue() {
                match random.below(6) {
                    0 => session.get("lock"),
                    1 => session.put("progress"),
                    _ => session.change("lock", &mut random),
                };
            }
        },
        || {
            wait_for_puts(&recorder, PUTS_BETWEEN_FAULTS);
            let leader = find_leader(&nodes);
            nodes[leader].restart();

            wait_for_puts(&recorder, PUTS_BETWEEN_FAULTS);
            let leader = find_leader(&nodes);
            nodes[leader].set_paused(true);
            let others = nodes.iter().filter(|node| node.port != nodes[leader].port);
            wait_until("there is a new leader", || others.clone().any(is_leader));
            nodes[leader].set_paused(false);

            wait_for_puts(&recorder, PUTS_BETWEEN_FAULTS);
        },
    );

    recorder.check().expect("the history is linearizable");
}

fn find_leader(nodes: &[Node]) -> usize {
    poll("there is a leader", || nodes.iter().position(is_leader))
}

fn is_leader(node: &Node) -> bool {
    let mut connection = node.connect();
    connection.check(&format!("AUTH '{PASSWORD}' -> +OK"));
    connection.info("replication role") == "master"
}
