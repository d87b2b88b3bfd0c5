//! A node has accepted writes while its clock was a day ahead.

use std::slice;

use super::ledger::Ledger;
use super::operator::Operator;
use super::page::Passage;
use crate::common::{
    Node, assert_ok, query, start_linked, wait_for_peer_state, wait_for_peers, wait_until,
    wait_until_ready,
};
use crate::replication::wrong_clock::{DAY_MS, WrongClock};

/// Two nodes have future records, and one of them was down during the last batch. Restamping that
/// one last would undo the batch. A third node rejects both, and has a write of its own in memory.
/// Then the collector crashes.
#[test]
#[ignore = "restarts a cluster twice"]
fn future_records_are_merged_although_a_node_was_down_and_the_collector_crashes() {
    let Some(clock) = WrongClock::create(DAY_MS) else { return };
    let procedure = Passage::section("Timestamps in the future");
    let mut operator = Operator::new();
    let mut ledger = Ledger::default();
    let [mut current, mut outdated] =
        start_linked([(); 2].map(|()| clock.attach_to(Node::disk()).with(&["--cluster=shop"])));
    ledger.write_batch(&current, "first");
    ledger.wait_until_stored(&outdated);
    outdated.kill();
    ledger.write_batch(&current, "second");
    current.stop();

    let mut healthy = Node::memory().with(&["--cluster=shop"]).start();
    ledger.set(&healthy, "session", "unsent");
    assert_ok(&healthy, "SET session unsent EX 3600");
    clock.set_ahead(0);
    current.seeds = vec![healthy.address()];
    current.restart();
    wait_for_peers(&current, "'Timestamps in the future' in the manual");

    procedure.step(1).assert_says("Start any node that is down, but do not stop a running one");
    outdated.restart();

    // With the healthy node as its seed, only its option makes the collector accept the records.
    operator.set_word("NAME", "shop");
    let crashed_collector = operator.start_server(&healthy, &procedure.step(2).block());
    wait_for_peer_state(&current, crashed_collector.port, "live");
    drop(crashed_collector);

    procedure.step(4).assert_says("If the collector has crashed, go back to step 2");
    let collector = operator.start_server(&healthy, &procedure.step(2).block());
    let live_row = format!("id={} state=live", collector.connect().info("node_id"));
    for node in [&current, &outdated, &healthy] {
        let list_peers = procedure.step(3).code("kvstore client");
        wait_until(&live_row, || operator.run(node, &list_peers).success().contains(&live_row));
    }

    let merged = operator.export_to_new_file(&current, &procedure.step(4).block());

    procedure.step(5).assert_says("[Going back to a backup]");
    assert!(operator.test_backup(&merged).is_some());
    procedure.step(5).assert_says("you may also stop an in-memory node");
    healthy.stop();
    drop(collector);
    healthy.seeds = vec![current.address()];
    let mut nodes = [current, outdated, healthy];
    operator.go_back_to(&merged, &mut nodes);

    operator.check(&Passage::section("Going back to a backup").step(6), &nodes, &ledger);
    let seconds_left: i64 = query(&nodes[0], "TTL session").parse().unwrap();
    assert!((1..=3_600).contains(&seconds_left), "{seconds_left}");
}

/// The node crashes right after the repair. A new peer accepts its records only if the repair has
/// reached the disk.
#[test]
#[ignore = "compiles a library, and waits for a new peer"]
fn a_single_node_is_restamped_although_it_crashes_right_afterwards() {
    let Some(clock) = WrongClock::create(DAY_MS) else { return };
    let procedure = Passage::section("A node without peers");
    let mut operator = Operator::new();
    let mut ledger = Ledger::default();
    let mut node = clock.attach_to(Node::disk()).start();
    ledger.write_batch(&node, "first");
    ledger.write_batch(&node, "second");

    procedure.step(1).assert_says("Correct the clock");
    clock.set_ahead(0);
    operator.save(&procedure.step(1), slice::from_mut(&mut node));
    let mut restamped = operator.start_server(&node, &procedure.step(2).code("kvstore server"));
    restamped.wait_for_log("They now have the current time");
    restamped.kill();

    node.restart();
    wait_until_ready(&node);
    let peer = Node::memory().peer(node.port).start();
    operator.check(&procedure.step(3), &[node, peer], &ledger);
}
