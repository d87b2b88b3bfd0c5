//! A node that knows that it has lost its data does not serve an empty store.
//!
//! The first node of a cluster has no `--peer`, and restarts with a mistyped `--data-dir`. If it
//! acted as a new store, it would log all users out, and count from 0 again.

use std::fs;

use crate::common::{
    Node, assert_has, assert_like, assert_ok, query, replicate, start_linked, wait_for_peer_state,
    wait_for_reply, wait_until_not_ready, wait_until_ready,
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

/// `PEER FORGET` would ban the intact directory, so the advice to rejoin must not come first.
#[test]
fn in_both_modes_the_report_first_leads_back_to_a_directory_that_was_not_mounted() {
    for new_node in [Node::disk, Node::raft] {
        let mut a = new_node().start();
        wait_until_ready(&a);
        let b = new_node().peer(a.port).start();
        wait_until_ready(&b);
        assert_ok(&a, "SET visits 7");
        let volume = a.directory().with_extension("unmounted");
        a.kill();
        fs::rename(a.directory(), &volume).unwrap();

        a.restart();
        let report = wait_until_not_ready(&a, WARNING);
        assert_like(report, "…not mounted…the right directory…'Rejoining a cluster'…");

        a.wipe();
        fs::rename(&volume, a.directory()).unwrap();
        a.restart();
        wait_until_ready(&a);
        wait_for_reply(&a, "GET visits", "7");
    }
}

/// The dialer may have been a leftover of a cluster that nobody needs any more.
#[test]
#[ignore = "waits for ten seconds of silence"]
fn the_wait_ends_with_the_dials_but_the_warning_stays() {
    let [a, mut b] = lose_first_directory();

    b.kill();

    wait_for_reply(&a, "INCR visits", 1);
    wait_until_not_ready(&a, WARNING);
}
