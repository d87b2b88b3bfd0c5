//! A node that knows that it has lost its data does not serve an empty store.
//!
//! The first node of a cluster has no `--peer`, and restarts with a mistyped `--data-dir`. If it
//! acted as a new store, it would log all users out, and count from 0 again.

use crate::common::{
    Node, assert_has, assert_ok, query, replicate, start_linked, wait_for_peer_state,
    wait_for_reply, wait_until_not_ready,
};

const WARNING: &str = "possible data loss";

/// Restarts the first node of a cluster empty, and returns it once the second one has dialed it.
fn lose_first_directory() -> [Node; 2] {
    let [mut a, b] = start_linked([Node::disk(), Node::disk()]);
    replicate(&a, "SET visits 7", &b);

    a.restart_empty();
    wait_until_not_ready(&a, WARNING);
    [a, b]
}

#[test]
fn neither_the_node_nor_one_that_joins_it_calls_a_key_missing() {
    let [a, _b] = lose_first_directory();

    // By the time of this warning, a node that nobody has dialed has founded a cluster.
    a.wait_for_log(WARNING);
    assert_has(query(&a, "GET visits"), WARNING);
    assert_has(query(&a, "INCR visits"), WARNING);
    assert_ok(&a, "SET blind v");

    let c = Node::memory().peer(a.port).start();
    wait_for_peer_state(&c, a.port, "live");
    assert_has(query(&c, "GET visits"), "CLUSTERDOWN");
}

/// The dialer may have been a leftover of a cluster that nobody needs any more.
#[test]
#[ignore = "waits for ten seconds of silence"]
fn the_wait_ends_with_the_dials_but_the_warning_stays_in_ci() {
    let [a, mut b] = lose_first_directory();

    b.kill();

    wait_for_reply(&a, "INCR visits", 1);
    wait_until_not_ready(&a, WARNING);
}
