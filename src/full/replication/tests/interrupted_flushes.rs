//! A flush deletes its keys in steps. If a later step is refused, the error must not say that
//! nothing was stored. The server would correct such an error, but a program that embeds the node
//! gets it directly.

use std::thread;
use std::time::Duration;

use super::durable_node::{DurableNode, PEER};
use super::{OWN, durable_hello_from};
use crate::base::error::{Code, Result};
use crate::base::key_prefix::stored_key;
use crate::command::operation::{Mutation, Operation};
use crate::config::FsyncPolicy;
use crate::node::flush::FLUSH_STEP_KEYS;
use crate::node::{ConnectionState, Node};
use crate::peers::messages::hello::Hello;
use crate::store::digest::{SHARDS, key_hash, shard_of};

const DATABASE: u8 = 3;

#[test]
fn flushdb_has_an_unknown_outcome_if_the_node_stops_between_two_steps() {
    let node = DurableNode::new(FsyncPolicy::Never);
    let flush = |state: &mut ConnectionState| node.node.flush_database(state);

    // These keys take two steps, of which only the second reaches the last shard.
    let key_count = FLUSH_STEP_KEYS * 11 / 10;
    check_interrupted(&node.node, key_count, flush, || node.node.stop.request());
}

#[test]
fn flushall_has_an_unknown_outcome_if_the_node_is_removed_between_two_shards() {
    let node = DurableNode::new(FsyncPolicy::Never);
    let wants_results = false;
    let flush = |state: &mut ConnectionState| {
        node.node.execute_many(&[Mutation::FlushAll], wants_results, state).map(drop)
    };
    let remove_node = || {
        let _session = node.connect_peer();
        let link = node.replication.link_to(PEER);
        let reply = Hello { bans: vec![OWN.node_id], ..durable_hello_from(PEER) };
        node.replication.receive_hello_reply(&link, &reply).expect("the link stays, to hand off");
    };

    check_interrupted(&node.node, 0, flush, remove_node);
}

/// Stores a key in the first shard, one in the last, and `other_key_count` more. Calls `interrupt`
/// once `flush` has deleted the first key, and while it cannot reach the last.
fn check_interrupted(
    node: &Node,
    other_key_count: usize,
    flush: impl Fn(&mut ConnectionState) -> Result<()> + Sync,
    interrupt: impl FnOnce(),
) {
    let state = &mut ConnectionState::default();
    state.database = DATABASE;

    let keys = (0_usize..).map(|number| stored_key(DATABASE, &number.to_le_bytes()));
    let key_in = |shard| keys.clone().find(|key| shard_of(key_hash(key)) == shard).unwrap();
    let first_key = key_in(0);
    let last_key = key_in(SHARDS - 1);
    for key in keys.clone().take(other_key_count).chain([first_key.clone(), last_key.clone()]) {
        node.execute(&Operation::put(&key, b"v"), state).unwrap();
    }

    let result = thread::scope(|scope| {
        let first_change = node.subscribe(&first_key);
        let locked = node.store.lock_for_read(&last_key);
        let client = scope.spawn(|| flush(state));
        assert!(first_change.wait_timeout(Duration::from_secs(60)), "nothing was deleted");

        interrupt();
        drop(locked);
        client.join().unwrap()
    });
    assert_eq!(result.unwrap_err().refusal().code, Code::OutcomeUnknown);

    // This attempt deletes nothing, so its error keeps the promise.
    assert_eq!(flush(state).unwrap_err().refusal().code, Code::ClusterDown);
}
