//! `RENAME`: its replies, its atomicity, and where it is refused. `compared_with_redis` also sends
//! it to a real Redis.

use crate::common::{
    Node, RaftCluster, RawConnection, WAIT_TIMEOUT, assert_like, start_linked, under_load,
};

const REPLIES: &str = "
    # The value and its expiry time replace those of the destination.
    SET a 1 PXAT 99999999999999; SET b 2 EX 100 -> +OK; +OK
    RENAME a b; MGET a b; PEXPIRETIME b         -> +OK; [nil, '1']; :99999999999999
    SET a 3; RENAME a b; GET b; TTL b           -> +OK; +OK; '3'; :-1

    # A source that is missing or has expired leaves the destination alone.
    RENAME a b; RENAME a a                      -> -ERR no such key; -ERR no such key
    SET a 4 PXAT 1; RENAME a b; GET b           -> +OK; -ERR no such key; '3'
    RENAME b b; GET b                           -> +OK; '3'

    # Both keys belong to the selected database, and may be empty.
    SELECT 1; RENAME b c                        -> +OK; -ERR no such key
    SET b 5; RENAME b c; KEYS *                 -> +OK; +OK; ['c']
    SELECT 0; MGET b c                          -> +OK; ['3', nil]
    RENAME b ''; GET ''; RENAME '' b            -> +OK; '3'; +OK

    # It conflicts with a transaction that watches either key, and leaves the watch in place.
    WATCH b; RENAME b c; MULTI; EXEC            -> +OK; +OK; +OK; *-1
    WATCH b; RENAME c b; MULTI; EXEC            -> +OK; +OK; +OK; *-1

    # It cannot be part of a transaction.
    MULTI; SET b 6; RENAME b c                  -> +OK; +QUEUED; -ERR …RENAME cannot be atomic…
    EXEC; MGET b c                              -> -EXECABORT …; ['3', nil]
    FLUSHALL                                    -> +OK";

#[test]
fn a_single_node_and_every_raft_node_reply_alike() {
    let alone = Node::memory().start();
    let cluster = RaftCluster::start_patient(2, WAIT_TIMEOUT);

    for node in [&alone, &cluster[0], &cluster[1]] {
        node.connect().check(REPLIES);
    }
}

#[test]
fn an_acknowledged_rename_survives_a_crash() {
    let mut node = Node::disk().start();
    node.connect().check("SET a 1 PXAT 99999999999999; RENAME a b -> +OK; +OK");

    node.restart();

    node.connect().check("MGET a b; PEXPIRETIME b -> [nil, '1']; :99999999999999");
}

#[test]
fn a_script_renames_the_keys_that_it_has_written() {
    let node = Node::memory().start();

    node.connect().check(
        r#"EVAL 'redis.call("SET", "a", 1, "EX", 99) redis.call("RENAME", "a", "b")' 0 -> nil
           MGET a b; PERSIST b                            -> [nil, '1']; :1
           EVAL 'return redis.call("RENAME", "b", "b")' 0 -> +OK
           EVAL 'return redis.call("RENAME", "a", "b")' 0 -> -ERR no such key…
           GET b                                          -> '1'"#,
    );
}

/// Unlike in Redis Cluster, every node has every key, so there is no `CROSSSLOT` error.
#[test]
fn the_keys_may_be_in_different_hash_slots() {
    let node = Node::memory().with(&["--redis-cluster"]).start();

    node.connect().check(
        "CLUSTER KEYSLOT a; CLUSTER KEYSLOT b -> :15495; :3300
         SET a 1; RENAME a b; GET b           -> +OK; +OK; '1'
         COMMAND GETKEYS RENAME a b           -> ['a', 'b']",
    );
}

#[test]
fn the_read_of_the_source_is_neither_a_hit_nor_a_miss() {
    let node = Node::memory().start();
    let mut connection = node.connect();

    connection.check("SET a 1; GET a; RENAME a b; RENAME a b -> +OK; '1'; +OK; -ERR no such key");

    assert_eq!(connection.info_number("keyspace_hits"), 1);
    assert_eq!(connection.info_number("keyspace_misses"), 0);
}

#[test]
fn a_full_node_renames_until_longer_names_exceed_its_limit() {
    let node = Node::memory().with(&["--max-memory=1000"]).start();
    let value = "v".repeat(900);
    let long_name = "n".repeat(200);

    node.connect().check(&format!(
        "SET a {value}; SET b {value}            -> +OK; -OOM …
         RENAME a {long_name}                    -> +OK
         RENAME {long_name} {long_name}:longer   -> -OOM …
         RENAME {long_name} b; STRLEN b          -> +OK; :900"
    ));
}

#[test]
fn an_eventual_node_with_peers_refuses_and_says_why() {
    let [node, _peer] = start_linked([Node::memory(), Node::memory()]);
    let mut connection = node.connect();
    connection.set("a", "1");

    let reply = connection.query("RENAME a b");

    assert_like(&reply, "-ERR a node with peers…--raft…(not stored)");
    assert!(!reply.contains("WATCH"), "{reply}");
    connection.check("MGET a b -> ['1', nil]");
}

/// A follower applies a write a moment after the leader has acknowledged it. If `READONLY` let
/// `RENAME` read the follower's own data, it would often miss the source.
#[test]
fn a_connection_that_allows_stale_reads_still_finds_a_new_key() {
    const ROUNDS: usize = 30;

    let cluster = RaftCluster::start_patient(3, WAIT_TIMEOUT);
    let mut writer = cluster[0].connect();
    let mut renamer = cluster[1].connect();
    renamer.check("READONLY -> +OK");

    for _ in 0..ROUNDS {
        writer.set("a", "1");
        renamer.check("RENAME a b -> +OK");
    }
}

#[test]
fn a_reader_sees_the_value_under_exactly_one_name() {
    const ROUNDS: usize = 500;

    let node = Node::memory().start();
    let mut renamer = node.connect();
    renamer.set("a", "1");

    under_load(
        1,
        |_, should_continue| {
            let mut reader = node.connect();
            while should_continue() {
                reader.check("EXISTS a b -> :1");
            }
        },
        || {
            for _ in 0..ROUNDS {
                renamer.check("RENAME a b; RENAME b a -> +OK; +OK");
            }
        },
    );
}

#[test]
fn concurrent_renames_lose_no_increment_on_a_single_node() {
    let node = Node::memory().start();
    check_no_increment_is_lost([&node; 3], 3_000);
}

#[test]
fn concurrent_renames_lose_no_increment_in_raft_mode() {
    let cluster = RaftCluster::start_patient(3, WAIT_TIMEOUT);
    check_no_increment_is_lost([&cluster[0], &cluster[1], &cluster[2]], 100);
}

/// One client increments a counter, while two others keep moving it away and adding it up. A
/// `RENAME` that was not atomic would drop an increment, or give the same value to both.
fn check_no_increment_is_lost(nodes: [&Node; 3], increments: u64) {
    let mut counter = nodes[2].connect();

    let sums = under_load(
        2,
        |index, should_continue| {
            let mut connection = nodes[index].connect();
            let mut sum = 0;
            while should_continue() {
                sum += take_counter(&mut connection, &format!("taken:{index}"));
            }
            sum
        },
        || {
            for _ in 0..increments {
                counter.check("INCR hits -> :…");
            }
        },
    );

    let rest = take_counter(&mut counter, "rest");
    assert_eq!(sums[0] + sums[1] + rest, increments);
}

/// Renames the counter to `name` and returns its value, or returns 0 if it was not renamed.
fn take_counter(connection: &mut RawConnection, name: &str) -> u64 {
    let reply = connection.query(&format!("RENAME hits {name}"));
    if reply == "-ERR no such key" || reply.ends_with("(nothing was changed)") {
        return 0;
    }

    assert_eq!(reply, "+OK");
    let value = connection.query(&format!("GET {name}"));
    value.trim_matches('\'').parse().expect("a number")
}
