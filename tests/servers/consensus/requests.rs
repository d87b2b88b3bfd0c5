//! A client can use any node of a healthy cluster, without knowing which one is the leader.

use kvstore::config::VALUE_BYTES_MAX;
use kvstore::internals::protocol::encode_request;

use crate::common::{
    Node, PATIENT_REQUESTS, RaftCluster, RawConnection, WAIT_TIMEOUT, assert_has, client, http,
    metric, query, readiness, wait_until, wait_until_ready,
};

/// Leader A acknowledges `SET name 2` once B has stored it, while C may still hold 1. If C answered
/// the next `GET` from its own store, the client would see its write undone. So C must first ask
/// the leader what is committed, and apply that much of the log.
#[test]
fn every_node_accepts_every_command_and_reads_see_earlier_writes() {
    let cluster = RaftCluster::start_patient(3, WAIT_TIMEOUT);
    let mut connections: Vec<RawConnection> =
        cluster.running().map(|node| node.connect()).collect();

    // In a pipeline, each request sees the writes before it, on the leader and on a follower.
    let requests = "SET k 1; GET k; DEL k other; GET k; MSET a 1 b 2; MGET a b k; EXISTS a b k; \
                    SET c -9223372036854775807; DECR c; DEL a b; DBSIZE; SCAN 0 COUNT 100; \
                    FLUSHALL; GET c; DBSIZE";
    let replies = "+OK; '1'; :1; nil; +OK; ['1', '2', nil]; :2; \
                   +OK; :-9223372036854775808; :2; :1; ['0', ['c']]; +OK; nil; :0";
    for connection in &mut connections {
        assert_eq!(connection.query(requests), replies);
        connection.check("SET k 1; WATCH k; MULTI; DEL k; EXEC -> +OK; +OK; +OK; +QUEUED; [:1]");
    }

    // As soon as one node has acknowledged a write, the next node returns it.
    for value in 0..6 {
        let writer = value % 3;
        let reader = (value + 1) % 3;
        connections[writer].check(&format!("SET name {value} -> +OK"));
        connections[reader].check(&format!("GET name -> '{value}'"));
    }

    // The writes also reach each follower's own store, from which `READONLY` reads.
    cluster.wait_until_converged();
    let follower = &mut connections[cluster.follower()];
    follower.check("READONLY; GET name; DBSIZE; READWRITE -> +OK; '5'; :1; +OK");
    assert_eq!(cluster.query("WAIT 2 5000"), "2");
}

/// A follower forwards the writes of a pipeline to the leader together. If it added the largest
/// value to the writes that it has already collected, the message could exceed the size limit.
#[test]
#[ignore = "sends 64 MiB"]
fn a_follower_accepts_the_largest_value_within_a_pipeline() {
    let cluster = RaftCluster::start_patient(2, WAIT_TIMEOUT);
    let follower = &cluster[cluster.follower()];
    let largest_value = vec![b'x'; VALUE_BYTES_MAX];
    let set_largest = encode_request(&[b"SET", b"longest", &largest_value]);
    let set_smaller = encode_request(&[b"SET", b"some", &largest_value[..900_000]]);

    let pipeline = [set_smaller.clone(), set_largest, set_smaller].concat();
    follower.connect().assert_reply(pipeline, "+OK\r\n+OK\r\n+OK\r\n");

    let stored = client(follower).get("longest").expect("get a reply");
    assert!(stored == Some(largest_value), "the follower returns a different value");
}

#[test]
fn each_wait_counts_the_copies_of_the_latest_write_on_any_connection() {
    let mut cluster = RaftCluster::start_patient(3, WAIT_TIMEOUT);
    let mut connection = cluster[cluster.leader()].connect();
    connection.check("SET k 1; WAIT 2 0 -> +OK; :2");

    let follower = cluster.follower();
    cluster[follower].kill();

    connection.check("SET k 2; WAIT 1 0; WAIT 2 100 -> +OK; :1; :1");
    for node in 0..3 {
        if node != follower {
            cluster[node].connect().check("WAIT 2 100 -> :1");
        }
    }
}

/// A follower has to ask the leader how far the others have come. Here that takes longer than the
/// interval at which `WAIT` polls. If each poll abandoned its question, none would be answered.
#[test]
fn wait_at_a_follower_works_when_the_leader_replies_slowly() {
    const BYTES_PER_SECOND: u64 = 100;

    let (leader, proxy_port) = Node::raft().behind_slow_proxy(BYTES_PER_SECOND);
    let _leader = leader.start();
    let follower = Node::raft().peer(proxy_port).start();
    wait_until_ready(&follower);

    // The first writes may time out, because the handshakes still occupy the slow link.
    let mut connection = follower.connect();
    wait_until("a write succeeds", || connection.call_line("PUT k v") == "OK");

    connection.assert_reply("WAIT 1 10000\n", "1\n");
}

/// If the leader closed the follower's link, all clients of that follower would be left in doubt.
#[test]
fn replies_to_a_follower_do_not_count_against_the_leaders_reply_memory() {
    let mut cluster = RaftCluster::founders(2, &["--election-timeout=60000", PATIENT_REQUESTS]);
    cluster.nodes.sort_by_key(|node| node.port);
    cluster[0].options.push("--reply-memory=1MiB".into());
    cluster.start_stopped();
    cluster.wait_until_ready();
    assert_eq!(cluster.leader(), 0);
    let value = "v".repeat(2 * 1024 * 1024);
    cluster[0].connect().set("large", &value);

    let reply = query(&cluster[1], "GETDEL large");

    assert!(reply == value, "{reply:.200}");
}

/// A load balancer uses every node that is ready, so followers must be ready too. An operator finds
/// the leader in the metrics instead.
#[test]
fn readiness_and_metrics_show_who_leads() {
    let cluster = RaftCluster::start_patient(3, WAIT_TIMEOUT);
    let leader = cluster.leader();

    for (index, node) in cluster.nodes.iter().enumerate() {
        assert_eq!(readiness(node), "200 ready", "node {index}");

        let status = http::get(node, "/status.json").text();
        let is_leader = if index == leader { 1 } else { 0 };
        for (name, value) in [("raft_is_leader", is_leader), ("raft_voters", 3)] {
            assert_eq!(metric(node, name), f64::from(value), "{name}");
            assert_has(&status, &format!("\"{name}\":{value}"));
        }
        assert_has(&status, "\"raft_term\":");
        assert!(metric(node, "raft_commit_index") > 0.0);
    }
}
