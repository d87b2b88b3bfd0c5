//! Sends every kind of write into a commit that is certain to fail.
//!
//! In a random round, only the few writes that are in flight meet the fault between their execution
//! and their commit. Later ones are refused up front. So a round would rarely notice a single kind
//! of write that is acknowledged although its commit has failed.
//!
//! Here each reply must say `outcome unknown`. That also shows that the write has reached its
//! commit, because a refusal would say `not stored`.

use super::clients::read_last_reply;
use super::commands::{ABORTED_SCRIPT, CREATES, DELETES, FLUSH_DATABASE, INITIAL_SET, UPDATES};
use super::ledger::{Key, Outcome, new_key, query_until_served};
use crate::common::{Node, RaftCluster, RawConnection, Server, assert_like, encode_pipeline, http};

#[test]
fn no_write_is_acknowledged_by_a_leader_without_a_majority() {
    // With its long election timeout, the leader keeps accepting writes after the follower's death.
    let options = ["--election-timeout=60000", "--request-timeout=1"];
    let mut cluster = RaftCluster::start_together(2, &options);
    let keys = one_key_for_each_write();
    store_initial_values(&cluster[0], &keys);
    cluster[1].kill();

    let writes: Vec<String> = keys.iter().map(|key| key.requests(key.write)).collect();
    assert_outcomes_are_unknown(&cluster[0], &writes);

    for request in ["PUT /keys/http 2", "DELETE /keys/http"] {
        assert_like(http::fetch(&cluster[0], request).summary(), "500 …outcome unknown…");
    }

    // This comes last, because it would leave many of the other writes with nothing to change.
    assert_outcomes_are_unknown(&cluster[0], &["FLUSHALL".into()]);
}

#[test]
fn no_write_is_acknowledged_if_its_batch_does_not_fit_in_the_log() {
    const FILE_LIMIT_KIB: u32 = 8;

    // The request is short, so it arrives in one batch with the write, but its record is too long.
    let overflow = format!("SETRANGE large {} x", FILE_LIMIT_KIB * 1_024);
    let mut keys = one_key_for_each_write();
    keys.push(new_key("key".into(), 0, "FLUSHALL"));

    // The failed commit makes a node read-only, so each write needs a new node.
    for key in keys {
        let pipeline = format!("{overflow}; {}", key.requests(key.write));
        let node = Node::disk().with_file_limit(FILE_LIMIT_KIB).start();
        store_initial_values(&node, &[key]);

        assert_outcomes_are_unknown(&node, &[pipeline]);
    }
}

fn one_key_for_each_write() -> Vec<Key> {
    let mut keys = vec![new_key("flushed".into(), 1, FLUSH_DATABASE)];
    for write in [UPDATES, CREATES, DELETES].concat() {
        if write != ABORTED_SCRIPT {
            keys.push(new_key(format!("key{}", keys.len()), 0, write));
        }
    }
    keys
}

fn store_initial_values(server: &Server, keys: &[Key]) {
    let existing_keys = keys.iter().filter(|key| !key.is_initially_missing);
    let sets: Vec<String> = existing_keys.map(|key| key.requests(INITIAL_SET)).collect();

    if !sets.is_empty() {
        query_until_served(&mut server.connect(), &sets);
    }
}

/// Checks the last reply to each pipeline. Each gets its own connection, and so its own batch. All
/// are sent before any reply is read, so that they wait for their commits at the same time.
fn assert_outcomes_are_unknown(server: &Server, pipelines: &[String]) {
    let mut connections: Vec<RawConnection> = Vec::new();
    for pipeline in pipelines {
        let mut connection = server.connect();
        connection.send(encode_pipeline(pipeline));
        connections.push(connection);
    }

    for (pipeline, connection) in pipelines.iter().zip(&mut connections) {
        let reply = read_last_reply(connection, pipeline).expect("a reply");
        assert_eq!(Outcome::of_reply(&reply), Outcome::Unknown, "{pipeline} -> {reply}");
    }
}
