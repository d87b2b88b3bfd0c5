//! A node remembers what became of its `--peer` addresses, so a restart with the same options does
//! not undo it.

use crate::common::{
    Node, assert_has, assert_ok, free_port, own_keys, peer_row, put_all, query, readiness,
    wait_for_peer_state, wait_for_reply, wait_for_value, wait_until, wait_until_ready,
};

/// A node refuses `INCR` while it has a peer, and a seed counts as one.
#[test]
fn a_forgotten_seed_is_no_peer_after_a_restart_until_a_new_node_answers_there() {
    let mut b = Node::disk().start();
    let mut a = Node::disk().peer(b.port).start();
    wait_for_peer_state(&a, b.port, "live");
    assert_ok(&a, "SET k v");
    b.kill();

    assert_ok(&a, &format!("PEER FORGET {}", b.address()));
    a.restart();
    wait_for_reply(&a, "INCR visits", 1);

    b.restart_empty();
    wait_for_value(&b, "k", Some("v"));
    b.kill();
    a.restart();
    assert_has(query(&a, "INCR visits"), "a node with peers");
}

#[test]
fn forgetting_a_seed_that_never_answered_leaves_the_other_seeds_alone() {
    let [forgotten, kept] = [free_port(), free_port()];
    let mut a = Node::disk().peer(forgotten).peer(kept).start();

    assert_ok(&a, &format!("PEER FORGET localhost:{forgotten}"));
    a.restart();
    assert_eq!(peer_row(&a, forgotten), None);
    assert_has(query(&a, "INCR visits"), &format!("such as localhost:{kept}"));

    assert_ok(&a, &format!("PEER FORGET localhost:{kept}"));
    a.restart();
    wait_for_reply(&a, "INCR visits", 1);
}

/// The key on A's disk is no copy of the cluster's data.
#[test]
fn a_restart_with_a_clients_write_does_not_end_the_wait_for_a_seed() {
    let mut a = Node::disk().peer(free_port()).start();
    assert_ok(&a, "SET own v");

    a.restart();

    assert_eq!(query(&a, "GET own"), "v");
    assert_has(query(&a, "GET other"), "no answer yet from");
}

/// B accepts a write while its seed A is down. It restarts once before A returns, and once more
/// while A is down again in the middle of the copy.
#[test]
#[ignore = "waits for a warning and for a slow path"]
fn a_node_is_not_ready_during_the_copy_from_a_late_seed() {
    const KEYS: usize = 8_000;
    const BYTES_PER_SECOND_TO_B: u64 = 1_000_000;

    let mut a = Node::disk().start();
    put_all(&a, (0..KEYS).map(|number| format!("key{number} {}", "x".repeat(1_000))));
    a.stop();

    let (b, _) = Node::disk().peer(a.port).behind_slow_proxy(BYTES_PER_SECOND_TO_B);
    let mut b = b.start();
    b.wait_for_log(&format!("no answer yet from {}", a.address()));
    assert_ok(&b, "SET own 1");
    b.restart();
    assert_has(readiness(&b), "503 ");

    a.restart();
    wait_until("B has some of A's keys", || own_keys(&b) > 1);
    a.kill();
    assert_has(readiness(&b), "503 ");
    b.restart();
    assert_has(readiness(&b), "503 ");
    assert_has(query(&b, "GET nothing"), "no answer yet from");

    a.restart();
    wait_until_ready(&b);
    assert_eq!(own_keys(&b), KEYS + 1);
}
