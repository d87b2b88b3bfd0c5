//! Clusters with `--raft`: requests to any node, leader changes, and the loss of a majority.

use crate::common::*;
use kvstore::config::VALUE_BYTES_MAX;

#[test]
fn a_killed_leader_is_replaced_and_nothing_is_lost() {
    let mut cluster = RaftCluster::start(3, &[]);
    let mut took = Vec::new();
    for round in ["0", "1", "2", "3", "4"] {
        let leader = cluster.leader();
        cluster[leader].kill();
        let started_at = Instant::now();
        cluster.put("round", round);
        took.push(started_at.elapsed());
        assert_eq!(cluster.query("GET round"), round);
        cluster[leader].restart();
        cluster.wait_for_voters(3);
        cluster.wait_until_converged();
    }
    took.sort();
    assert!(took[2] < Duration::from_millis(500), "until the next acknowledged write: {took:?}");
    assert!(took[4] < Duration::from_secs(3), "until the next acknowledged write: {took:?}");
}

#[test]
fn dialing_a_dead_member_does_not_break_other_links() {
    let mut cluster = RaftCluster::start(3, &[FAST_ELECTIONS]);
    cluster[2].kill();
    cluster.leader();
    // Node 0 is the seed of node 1, which looks for the dead one there, too.
    let mut conn = cluster[1].connect();
    conn.assert_reply("SET k v\n", "OK\n");
    let (started_at, before) = (Instant::now(), replication_number(&cluster[1], "links_broken"));
    while started_at.elapsed() < Duration::from_secs(2) {
        conn.assert_reply("SET k v\n", "OK\n");
        thread::sleep(Duration::from_millis(20));
    }
    // The link to the dead one may have broken later than the leader was elected.
    assert!(replication_number(&cluster[1], "links_broken") <= before + 1, "{before} before");
}

#[test]
#[ignore = "takes 95 s, in which nothing happens"]
fn an_idle_cluster_keeps_its_connections() {
    let cluster = RaftCluster::start(3, &[FAST_ELECTIONS]);
    let broken =
        || Vec::from_iter(cluster.running().map(|node| replication_number(node, "links_broken")));
    let before = broken();
    thread::sleep(kvstore::config::PEER_IDLE_TIMEOUT + Duration::from_secs(5));
    assert_eq!(broken(), before);
}

#[test]
fn every_node_accepts_every_command_and_reads_see_earlier_writes() {
    let cluster = RaftCluster::start(3, &[FAST_ELECTIONS]);
    let requests = "SET k 1; GET k; DEL k other; GET k; MSET a 1 b 2; MGET a b k; EXISTS a b k; \
                    SET c -9223372036854775807; DECR c; DEL a b; DBSIZE; SCAN 0 COUNT 100; \
                    FLUSHALL; GET c; DBSIZE";
    let replies = "+OK; '1'; :1; nil; +OK; ['1', '2', nil]; :2; \
                   +OK; :-9223372036854775808; :2; :1; ['0', ['c']]; +OK; nil; :0";
    let mut conns = Vec::from_iter(cluster.running().map(|node| node.connect()));
    conns.iter_mut().for_each(|conn| assert_eq!(conn.query(requests), replies));
    // What one node has acknowledged is what any other reads, at once.
    for round in 100..300 {
        conns[round % 3].check(&format!("SET name {round} -> +OK"));
        conns[(round + 1) % 3].check(&format!("GET name -> '{round}'"));
    }
    cluster.wait_until_converged();
    conns[cluster.follower()].check("READONLY; GET name; DBSIZE; READWRITE -> +OK; '299'; :1; +OK");
    assert_eq!(cluster.query("WAIT 2 5000"), "2");
}

#[test]
#[ignore = "sends 64 MiB"]
fn a_follower_accepts_the_largest_value_within_a_pipeline_in_ci() {
    // A busy machine takes seconds for it.
    let cluster = RaftCluster::start(2, &["--request-timeout=15"]);
    let (follower, longest) = (&cluster[cluster.follower()], vec![b'x'; VALUE_BYTES_MAX]);
    let some = resp(&[b"SET", b"some", &longest[..900_000]]);
    let all = [some.clone(), resp(&[b"SET", b"longest", &longest]), some].concat();
    follower.connect().assert_reply(all, "+OK\r\n+OK\r\n+OK\r\n");
    assert!(client(follower).get("longest").expect("a reply") == Some(longest));
}

#[test]
fn readiness_and_metrics_show_who_leads() {
    let cluster = RaftCluster::start(3, &[FAST_ELECTIONS]);
    let leader = cluster.leader();
    for (index, node) in cluster.nodes.iter().enumerate() {
        assert_eq!(readiness(node), "200 ready", "every node takes every request");
        let status = http::get(node, "/status.json").text();
        for (name, value) in [("raft_is_leader", u8::from(index == leader)), ("raft_voters", 3)] {
            assert_eq!(metric(node, name), f64::from(value), "{name}");
            assert_has(&status, &format!("\"{name}\":{value}"));
        }
        assert_has(&status, "\"raft_term\":");
        assert!(metric(node, "raft_commit_index") > 0.0);
    }
}

#[test]
fn the_first_node_says_why_it_waits_before_its_election() {
    let directory = tempfile::tempdir().unwrap();
    let data_dir = directory.path().to_str().unwrap();
    let server = Server::start(&["--raft", "--data-dir", data_dir, "--election-timeout=60000"]);

    assert_like(http::get(&server, "/readyz").summary(), "503 …is creating a new cluster…");
}

#[test]
fn without_a_majority_a_node_refuses_all_but_stale_reads() {
    const NO_LEADER: &str = "no leader: 1 of 2 voters answer, 2 are needed";
    let mut cluster = RaftCluster::start(2, &[FAST_ELECTIONS, "--request-timeout=1"]);
    cluster.put("name", "Dylan");
    cluster.wait_until_converged();
    cluster[1].kill();
    let node = &cluster[0];
    wait_for_field(node, "role", "slave");
    assert_eq!(query(node, "PUT name x"), format!("CLUSTERDOWN {NO_LEADER} (not stored)"));
    let started_at = Instant::now();
    assert_eq!(query(node, "GET name"), format!("CLUSTERDOWN {NO_LEADER}"));
    assert_within(2, started_at);
    let stale = "READONLY; GET name; RESET; GET name -> +OK; 'Dylan'; +RESET; -CLUSTERDOWN …";
    node.connect().check(stale);
    http::check(node.port, &format!("DELETE /keys/name -> 503 …{NO_LEADER} (not stored)…"));
    assert_like(http::get(node, "/keys/name").summary(), format!("503 …{NO_LEADER}\n…"));
    http::check(node.port, "GET /keys/name?stale -> 200 Dylan");
    http::check(node.port, r#"GET /keys?stale&count=5 -> 200 {"keys":["name"]…"#);
    wait_until("it refuses at once, after longer than a request may take", || {
        let started_at = Instant::now();
        query(node, "GET name");
        started_at.elapsed() < Duration::from_millis(100)
    });
    cluster[1].restart();
    cluster.leader();
    assert_eq!(cluster.query("GET name"), "Dylan");
}

#[test]
fn a_leader_reports_how_many_members_are_unresponsive() {
    let cluster = RaftCluster::start(3, &["--request-timeout=1"]);
    let leader = cluster.leader();
    (1..3).for_each(|step| cluster[(leader + step) % 3].set_paused(true));
    // It leads for two election timeouts more. Later, it counts its links, once these have broken.
    let refusal = "CLUSTERDOWN no leader: 1 of 3 voters answer, 2 are needed";
    wait_for_reply(&cluster[leader], "GET name", refusal);
}

#[test]
fn a_partitioned_leader_refuses_requests_and_the_majority_continues() {
    let cluster = RaftCluster::start(3, &[FAST_ELECTIONS, FAULT_INJECTION, "--request-timeout=1"]);
    cluster.put("fruit", "apple");
    let old = &cluster[cluster.leader()];
    old.set_partitioned(true);
    let (started_at, refusal) = (Instant::now(), query(old, "PUT fruit pear"));
    assert_within(3, started_at);
    let is_unknown = refusal.contains("outcome unknown");
    assert!(is_unknown || refusal.contains("not stored"), "{refusal}");
    assert_eq!(replication_number(old, "raft_unknown"), u64::from(is_unknown));
    let others =
        cluster.addresses().into_iter().filter(|other| *other != old.client_address()).collect();
    let mut client = Client::connect_any(others, None, SILENCE_TIMEOUT).expect("they serve");
    client.put("fruit", "plum").expect("the majority takes it");
    old.set_partitioned(false);
    cluster.wait_until_converged();
    assert_eq!(cluster.query("GET fruit"), "plum");
}

/// A round trip to the leader takes longer than the poll interval of `WAIT`.
#[test]
fn wait_at_a_follower_works_when_the_leader_replies_slowly() {
    let (leader, path) = Node::raft().behind_slow_proxy(100);
    let (_leader, follower) = (leader.start(), Node::raft().peer(path).start());
    wait_until_ready(&follower);
    let mut conn = follower.connect();
    wait_until("the handshakes are over", || conn.call_line("PUT k v") == "OK");
    conn.assert_reply("WAIT 1 10000\n", "1\n");
}
