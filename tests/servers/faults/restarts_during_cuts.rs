//! An in-memory node that restarts while it is cut off comes back with a new id. If the cut to its
//! old id remained, its peers would list it twice, and healing the new id would not help.

use serde_json::json;

use crate::common::{
    FAULT_INJECTION, Node, assert_ok, http, query, replication_field, start_in_memory,
    wait_for_peer_state, wait_until,
};

#[test]
fn a_silent_cut_ends_with_the_in_memory_node_that_it_has_cut_off() {
    let [near, mut far] = start_in_memory::<2>(&[FAULT_INJECTION]);
    let old_id = replication_field(&far, "node_id");
    http::check(near.port, &format!("POST /links/{old_id}/silence -> 204"));

    far.restart();

    wait_until_replaced(&near, &old_id, &far);
}

#[test]
fn a_partition_outlasts_a_restart_and_then_one_heal_ends_it_for_both_ids() {
    let [near, neighbour, mut far] = start_in_memory::<3>(&[FAULT_INJECTION]);
    let old_id = replication_field(&far, "node_id");
    assert_ok(&near, &format!("PARTITION {old_id}"));

    // The partition covers the address, so `near` can learn the new id only from its neighbour.
    far.seeds = vec![neighbour.address()];
    far.restart();
    let new_id = replication_field(&far, "node_id");

    // An idle link asks for news only once a minute. A received write makes it ask within seconds.
    wait_until("the neighbour has passed the new id on", || {
        assert_ok(&neighbour, "SET k v");
        query(&near, "PEERS").contains(&new_id)
    });
    wait_for_peer_state(&far, near.port, "refused");

    http::check(near.port, &format!("POST /links/{new_id}/heal -> 204"));

    wait_until_replaced(&near, &old_id, &far);
}

/// Waits until `node` lists `successor` instead of `old_id`, and asserts that it has no cut left.
#[track_caller]
fn wait_until_replaced(node: &Node, old_id: &str, successor: &Node) {
    wait_until("the old id is gone", || !query(node, "PEERS").contains(old_id));
    wait_for_peer_state(node, successor.port, "live");
    assert_eq!(http::get(node, "/status.json").json()["cut_peers"], json!([]));
}
