//! One wrong clock does not make values expire early or late.
//!
//! Clocks decide when a value expires, and which of two writes wins. So a node does not simply
//! trust its own. The nodes compare their clocks, and each uses the time on which a majority
//! agrees, the *cluster time*. `src/full/base/clock.rs` has the rules, and `future_timestamps.rs`
//! tests what happens when a wrong time has got into a record all the same.

use std::ops::RangeInclusive;
use std::time::UNIX_EPOCH;

use super::wrong_clock::{DAY_MS, WrongClock};
use crate::common::{
    FAST_ELECTIONS, Node, RaftCluster, Server, assert_like, assert_ok, free_port, http, query,
    readiness, replicate, replication_number, start_in_memory, start_linked, wait_for_peer_row,
    wait_for_peer_state, wait_for_reply, wait_for_value, wait_until, wait_until_lost,
    wait_until_ready,
};

/// Each way to give the key `k` an hour to live, from now.
const WRITES_FOR_AN_HOUR: [&str; 5] = [
    "SET k v EX 3600",
    "PSETEX k 3600000 v",
    "SET k v; EXPIRE k 3600",
    "SET k v; GETEX k EX 3600",
    "MULTI; SET k v; EXPIRE k 3600; EXEC",
];

/// Each way to read the key `session`, with the replies if it has no value.
const READS_OF_SESSION: [(&str, &str); 6] = [
    ("GET session", "nil"),
    ("READONLY; GET session", "+OK; nil"),
    ("TTL session", ":-2"),
    ("MGET session missing", "[nil, nil]"),
    ("GETEX session PERSIST", "nil"),
    ("MULTI; GET session; EXEC", "+OK; +QUEUED; [nil]"),
];

// A day is 86,400 s. A measured difference is not exact, so these match only its first digits.
const PEER_IS_A_DAY_AHEAD: &str = "clock_ahead_ms=86";
const PEER_IS_A_DAY_BEHIND: &str = "clock_ahead_ms=-86";

/// C's clock is a day ahead. If C believed it, A's values with an hour to live would expire on
/// arrival, and C's own would live a day too long on A and B.
#[test]
fn one_wrong_clock_is_outvoted_by_two_correct_ones() {
    // Far less than a day, and more than the time between two requests.
    const TIME_DIFFERENCE_SECONDS_MAX: u64 = 60;

    let Some(clock) = WrongClock::create(DAY_MS) else { return };
    let [a, b] = start_in_memory(&[]);
    let c = clock.attach_to(Node::memory()).peer(a.port).peer(b.port).start();
    c.wait_for_log("this machine's clock differs by 86");

    // Values keep their lifetimes in both directions.
    assert_ok(&a, "SET theirs v EX 3600");
    replicate(&c, "SET session v EX 3600", &b);
    wait_for_value(&c, "theirs", Some("v"));
    assert!(query_ttl(&b, "session") <= 3_600);

    // `TIME` returns the cluster time too, because clients compute the expiry of locks from it.
    let difference = query_time(&c).abs_diff(query_time(&b));
    assert!(difference < TIME_DIFFERENCE_SECONDS_MAX, "C and B differ by {difference} s");

    // C stays ready, and both sides tell the operator which clock is wrong.
    let report_of_c =
        "200 ready\nthis machine's clock is 86400 s ahead of the cluster's time; correct";
    wait_until("C reports its own clock", || readiness(&c).starts_with(report_of_c));
    let report_of_b = format!(":{} is 86400 s ahead of this machine's; correct the wrong", c.port);
    wait_until("B reports C's clock once", || readiness(&b).matches(&report_of_b).count() == 1);

    // Correcting the clock makes it jump back by a day, which does not disturb C.
    clock.set_ahead(0);
    replicate(&c, "SET after v", &b);
    wait_until_ready(&c);
}

/// A suspend stops the monotonic clock, so to a node it looks like a jump of the wall clock. If the
/// node added an hour to its old time, the value would expire once the node has the right time.
#[test]
fn a_value_that_is_written_right_after_a_suspend_gets_its_whole_lifetime() {
    const SCRIPT: &str = r#"EVAL 'return redis.call("SETEX", KEYS[1], 3600, "v")' 1 k"#;

    let Some(clock) = WrongClock::create(0) else { return };
    let eventual = start_linked([Node::memory(), Node::memory()].map(|node| clock.attach_to(node)));
    let raft =
        RaftCluster::from_nodes([Node::raft(), Node::raft()].map(|node| clock.attach_to(node)));

    let mut cases = vec![(&raft[0], SCRIPT), (&raft[1], SCRIPT)];
    for node in [&eventual[0], &raft[0], &raft[1]] {
        cases.extend(WRITES_FOR_AN_HOUR.map(|write| (node, write)));
    }

    for (days, (node, write)) in (1..).zip(cases) {
        let mut connection = node.connect();
        clock.set_ahead(days * DAY_MS);
        let replies = connection.query(write);
        assert!(!replies.contains('-'), "{write}: {replies}");

        // By the old time, the value would have expired almost a day ago.
        let expiry = connection.query("EXPIRETIME k")[1..].parse::<u64>().expect("an expiry");
        let now = UNIX_EPOCH.elapsed().expect("it is after 1970").as_secs() + days * DAY_MS / 1_000;
        assert!((now..=now + 3_601).contains(&expiry), "{write}: expires at {expiry}, now {now}");
    }
}

/// The node cannot tell whether a day has passed, so `session` may or may not have expired.
#[test]
fn after_a_suspend_a_node_that_reaches_no_peer_refuses_only_what_depends_on_the_time() {
    let Some(clock) = WrongClock::create(0) else { return };
    let [a, mut b] = start_linked([Node::disk(), Node::disk()].map(|node| clock.attach_to(node)));
    assert_ok(&a, "SET k v");
    assert_ok(&a, "SET session v EX 3600");
    assert_ok(&a, "SET logout v EX 3600");
    replicate(&a, "SET year v EX 31536000", &b);
    b.kill();
    wait_until_lost(&a, b.port);
    let mut connection = a.connect();

    clock.set_ahead(DAY_MS);

    for (read, _) in READS_OF_SESSION {
        assert_like(connection.query(read), "…-CLUSTERDOWN …after a suspend…");
    }
    http::check(a.port, "GET /keys/session -> 503");
    for write in WRITES_FOR_AN_HOUR {
        assert_like(connection.query(write), "…-CLUSTERDOWN …after a suspend…(not stored)");
    }
    connection.check(
        "TTL k; SET k v EXAT 4200000000 -> :-1; +OK
         GET year; MGET year missing    -> 'v'; ['v', nil]
         KEYS sess*; DEL logout         -> ['session']; :1",
    );

    b.restart();
    wait_for_reply(&a, "SET k v EX 3600", "OK");
    connection.check("GET session -> nil");
}

/// A stale read needs no leader, so only the node's own clock stands between it and the value.
#[test]
fn after_a_suspend_a_raft_node_that_reaches_no_peer_serves_no_value_that_may_have_expired() {
    let Some(clock) = WrongClock::create(0) else { return };
    let mut cluster =
        RaftCluster::from_nodes([Node::raft(), Node::raft()].map(|node| clock.attach_to(node)));
    let mut connection = cluster[0].connect();
    connection.check("SET k v; SET session v EX 3600; READONLY -> +OK; +OK; +OK");
    cluster.nodes[1].kill();
    wait_until_lost(&cluster[0], cluster[1].port);

    clock.set_ahead(DAY_MS);

    for read in ["GET session", "MGET k session"] {
        assert_like(connection.query(read), "-CLUSTERDOWN …after a suspend…");
    }
    connection.check("GET k; MGET k missing -> 'v'; ['v', nil]");
}

/// A leader also evaluates a request against entries that it has yet to apply. So a key that its
/// store lacks may have a value, which may have expired.
#[test]
fn after_a_suspend_a_raft_write_that_uses_a_value_waits_for_a_peers_clock() {
    let Some(clock) = WrongClock::create(0) else { return };
    let mut cluster =
        RaftCluster::from_nodes([Node::raft(), Node::raft()].map(|node| clock.attach_to(node)));
    cluster.nodes[1].kill();
    wait_until_lost(&cluster[0], cluster[1].port);
    let mut connection = cluster[0].connect();

    clock.set_ahead(DAY_MS);

    for request in ["GETEX unapplied PERSIST", "MULTI; GET unapplied; EXEC"] {
        assert_like(connection.query(request), "…-CLUSTERDOWN …after a suspend…");
    }
}

/// Each read is the first request after a suspend, and usually comes before a peer's clock.
#[test]
fn no_read_returns_a_value_that_has_expired_during_a_suspend() {
    let Some(clock) = WrongClock::create(0) else { return };
    let eventual = start_linked([Node::memory(), Node::memory()].map(|node| clock.attach_to(node)));
    let raft =
        RaftCluster::from_nodes([Node::raft(), Node::raft()].map(|node| clock.attach_to(node)));

    let mut days = 0;
    for node in [&eventual[0], &raft[0], &raft[1]] {
        for (read, reply) in READS_OF_SESSION {
            let mut connection = node.connect();
            connection.check("SET session v EX 3600; GET session -> +OK; 'v'");

            days += 1;
            clock.set_ahead(days * DAY_MS);
            connection.check(&format!("{read} -> {reply}"));
        }
    }
}

/// The leader has deleted one key of a group, and the others still look live by the follower's
/// clock. A read of the deleted key must then not find the others.
#[test]
fn a_follower_with_a_slow_clock_finds_all_or_none_of_the_keys_that_expire_together() {
    // Clocks that are less than a second apart count as correct.
    const LEADER_AHEAD_MS: u64 = 900;
    const KEY_COUNT: usize = 50;

    let Some(clock) = WrongClock::create(LEADER_AHEAD_MS) else { return };
    let cluster = RaftCluster::from_nodes([clock.attach_to(Node::raft()), Node::raft()]);
    let mut leader = cluster[0].connect();
    let mut follower = cluster[1].connect();
    let keys: Vec<String> = (0..KEY_COUNT).map(|number| format!("k{number}")).collect();
    let writes: String = keys.iter().map(|key| format!("SET {key} v PX 300; ")).collect();
    let keys = keys.join(" ");

    for read in ["MGET", "EXISTS"] {
        leader.query(&format!("MULTI; {writes}EXEC"));
        wait_until("the first key expires", || leader.query("GET k0") == "nil");

        let reply = follower.query(&format!("{read} {keys}"));
        assert!(reply == ":0" || reply.matches("nil").count() == KEY_COUNT, "{read}: {reply}");
    }

    // The leader's answer has the values and the expiries that are left.
    leader.check("SET lasting 1; SET brief 2 PX 1000 -> +OK; +OK");
    let reply = follower.query("MGETPXAT k0 lasting brief");
    assert_like(reply, "[nil, :-2, '1', :-1, …]");
}

/// An in-memory node is restarted again and again on a machine whose clock is a day ahead, and is a
/// new member each time. If each of its former selves kept a vote, they would soon outvote A and B,
/// and the session would expire.
#[test]
fn a_machine_has_one_vote_however_often_its_node_was_replaced() {
    // More than enough for a majority against two correct clocks.
    const STARTS: usize = 4;

    let Some(clock) = WrongClock::create(DAY_MS) else { return };
    let [a, b] = start_in_memory(&[]);
    replicate(&a, "SET session v EX 3600", &b);

    for _ in 0..STARTS {
        let mut c = clock.attach_to(Node::memory()).peer(a.port).peer(b.port).start();
        for node in [&a, &b] {
            wait_for_peer_state(node, c.port, "live");
            wait_for_peer_row(node, c.port, PEER_IS_A_DAY_AHEAD);
            assert_eq!(query(node, "GET session"), "v");
        }

        c.kill();
        for node in [&a, &b] {
            wait_until_lost(node, c.port);
            assert_eq!(query(node, "GET session"), "v");
        }
    }
}

/// A and B agree on the time, and B goes offline. C joins, and then its clock is set back by a day.
/// If A followed C, one clock of three would have decided, and values would live a day too long.
#[test]
fn a_new_member_does_not_take_the_clock_vote_of_an_offline_one() {
    // A `WrongClock` cannot be behind the real time, so all clocks start a day ahead.
    let Some(steady_clock) = WrongClock::create(DAY_MS) else { return };
    let Some(clock_of_c) = WrongClock::create(DAY_MS) else { return };
    let [a, b] =
        start_linked([steady_clock.attach_to(Node::disk()), steady_clock.attach_to(Node::disk())]);
    wait_for_peer_row(&a, b.port, "version=");
    drop(b);

    let c = clock_of_c.attach_to(Node::memory()).peer(a.port).start();
    wait_for_peer_row(&a, c.port, "version=");
    assert_ok(&a, "SET session v EX 3600");

    clock_of_c.set_ahead(0);
    wait_for_peer_row(&a, c.port, PEER_IS_A_DAY_BEHIND);

    let ttl = query_ttl(&a, "session");
    assert!(ttl <= 3_600, "the session has {ttl} s to live, so A has followed C's clock");
}

/// A, B and C run on a laptop that sleeps for a day. Its monotonic clock stops meanwhile, so each
/// node sees its wall clock jump. This time the jump is right. If a node kept the old time while
/// the others moved on, the values that it writes would expire on arrival.
#[test]
fn no_value_expires_early_after_the_host_of_all_nodes_was_suspended() {
    // The lifetimes that should remain, in seconds, allowing for the time that the test takes.
    const ONE_DAY_LEFT: RangeInclusive<i64> = 86_000..=86_400;
    const TEN_MINUTES_LEFT: RangeInclusive<i64> = 590..=600;
    let modes: [&[&str]; 2] = [&[], &["--raft", FAST_ELECTIONS]];

    for options in modes {
        let Some(clock) = WrongClock::create(0) else { return };
        let a = clock.attach_to(Node::disk().with(options)).start();
        let b = clock.attach_to(Node::disk().with(options)).peer(a.port).start();
        let c = clock.attach_to(Node::disk().with(options)).peer(a.port).start();

        // This value has two days to live.
        wait_for_reply(&a, "SET before v EX 172800", "OK");
        wait_for_value(&b, "before", Some("v"));
        wait_for_value(&c, "before", Some("v"));

        clock.set_ahead(DAY_MS);

        // A node uses the old time until it has asked its peers again, so repeat the write.
        wait_until("the old value has aged by a day, and a new one has its full lifetime", || {
            wait_for_reply(&a, "SET after v EX 600", "OK");
            [&b, &c].iter().all(|node| {
                ONE_DAY_LEFT.contains(&query_ttl(node, "before"))
                    && TEN_MINUTES_LEFT.contains(&query_ttl(node, "after"))
            })
        });
        replicate(&a, "SET before newer", &b);
    }
}

/// In Raft mode, the leader's clock decides. If a follower hid the values that look expired by its
/// own clock, a key could be missing there and present on the leader. And if asking the leader took
/// a log entry, every such read would cost a write.
#[test]
fn with_raft_a_follower_whose_clock_is_ahead_asks_the_leader_and_the_log_does_not_grow() {
    const READS: usize = 10;

    let Some(clock) = WrongClock::create(0) else { return };
    let cluster = RaftCluster::from_nodes([Node::raft(), clock.attach_to(Node::raft())]);
    let leader = &cluster[0];
    let follower = &cluster[1];
    assert_ok(leader, "SET k v EX 3600");

    clock.set_ahead(DAY_MS);
    let last_index_before = replication_number(leader, "raft_last_index");
    for _ in 0..READS {
        assert_eq!(query(follower, "GET k"), "v");
        assert_eq!(query(follower, "EXISTS k k nobody"), "2");
    }

    assert_eq!(replication_number(leader, "raft_last_index"), last_index_before);
}

/// An in-memory node forgets its last timestamp when it restarts. If that timestamp was ahead of
/// the wall clock, and no peer can remind the node of it, a new write can lose against an older
/// one. The node cannot prevent that, so it warns the operator.
#[test]
fn an_isolated_in_memory_node_warns_that_its_writes_may_lose_conflicts() {
    const WARNING: &str = "may be overwritten by writes from before the restart";

    let isolated = Node::memory().peer(free_port()).start();
    isolated.wait_for_log(WARNING);

    // A node with a data directory finds its last timestamp there.
    let durable = Node::disk().peer(free_port()).start();
    durable.wait_for_log("0 of 1 peers known");

    // A node that reaches a peer learns the latest timestamp in the handshake.
    let connected = Node::memory().peer(isolated.port).start();
    assert_ok(&connected, "SHUTDOWN");
    connected.wait_for_log("stopped by SHUTDOWN");

    for log in [durable.log(), connected.log()] {
        assert!(!log.contains(WARNING), "{log}");
    }
}

/// Returns the seconds that `key` has left to live, or a negative number as `TTL` does.
fn query_ttl(server: &Server, key: &str) -> i64 {
    query(server, &format!("TTL {key}")).parse().expect("the reply is a number")
}

/// Returns the server's time in seconds since 1970.
fn query_time(server: &Server) -> u64 {
    let reply = query(server, "TIME");
    let seconds = reply.lines().next().expect("the reply has two elements");
    seconds.parse().expect("the seconds are a number")
}
