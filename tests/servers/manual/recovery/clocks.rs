//! A node has accepted writes while its clock was a day ahead.

use std::slice;

use super::ledger::Ledger;
use super::operator::Operator;
use super::page::Passage;
use crate::common::{
    Node, Server, get, have, require, signal, start_linked, wait_for_peer_state, wait_for_peers,
    wait_until, wait_until_ready,
};
use crate::replication::wrong_clock::{DAY_MS, WrongClock};

/// Two nodes have future records, and one of them was down during the last batch. Restamping that
/// one last would undo the batch. A third node rejects both, and has a write of its own in memory,
/// which it cannot export. Then the collector crashes.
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
    clock.set_ahead(0);
    current.seeds = vec![healthy.address()];
    current.restart();
    wait_for_peers(&current, "'Timestamps in the future' in the manual");

    procedure.step(1).assert_says("Never stop a node without a data directory");
    operator.save(&procedure.step(1), slice::from_mut(&mut outdated));
    outdated.restart();

    // With the healthy node as its seed, only its option makes the collector accept the records.
    operator.set_word("NAME", "shop");
    let crashed_collector = operator.start_server(&healthy, &procedure.step(2).block());
    wait_for_peer_state(&current, crashed_collector.port, "live");
    drop(crashed_collector);

    procedure.step(4).assert_says("If the collector has crashed, go back to step 2");
    let collector = operator.start_server(&healthy, &procedure.step(2).block());
    let merged = export_collector(&mut operator, &collector, &[&current, &outdated, &healthy]);

    procedure.step(5).assert_says("[Going back to a backup]");
    assert!(operator.test_backup(&merged).is_some());
    procedure.step(5).assert_says("you may also stop an in-memory node");
    healthy.stop();
    drop(collector);
    healthy.seeds = vec![current.address()];
    let mut nodes = [current, outdated, healthy];
    operator.go_back_to(&merged, &mut nodes);

    operator.check(&procedure.step(7), &nodes, &ledger);
}

/// A client overwrites a key at the node that has rejected its future record. The collector lets
/// that record win, so the later value survives only in the export from before.
#[test]
#[ignore = "restarts a cluster"]
fn a_value_that_loses_to_a_future_record_is_rescued() {
    require!(have("awk", "mawk"));
    let Some(clock) = WrongClock::create(0) else { return };
    let procedure = Passage::section("Timestamps in the future");
    let mut operator = Operator::new();
    let mut ledger = Ledger::default();
    let nodes = [clock.attach_to(Node::disk()), Node::disk()];
    let [mut ahead, healthy] = start_linked(nodes.map(|node| node.with(&["--cluster=shop"])));
    ledger.write_batch(&ahead, "first");
    ledger.wait_until_stored(&healthy);

    // A peer that answers would correct the wrong clock.
    ahead.stop();
    signal(healthy.pid(), "STOP");
    clock.set_ahead(DAY_MS);
    ahead.restart();
    ledger.write_batch(&ahead, "future");
    clock.set_ahead(0);
    signal(healthy.pid(), "CONT");
    wait_for_peers(&ahead, "replication rejected");
    ledger.set(&healthy, "latest", "later");

    procedure.step(1).assert_says("Export each running node");
    operator.export(&healthy);
    let earlier_export = operator.export_name(&healthy);

    operator.set_word("NAME", "shop");
    let collector = operator.start_server(&ahead, &procedure.step(2).block());
    let merged = export_collector(&mut operator, &collector, &[&ahead, &healthy]);
    drop(collector);
    let mut nodes = [ahead, healthy];
    operator.go_back_to(&merged, &mut nodes);
    assert_eq!(get(&nodes[0], "latest").as_deref(), Some("future"));

    procedure.step(6).assert_says("[Rescuing keys] with the copies from step 1");
    let trial = operator.test_backup(&earlier_export).expect("the export is intact");
    operator.rescue_keys(trial, &nodes[0], &ledger);
    operator.check(&procedure.step(7), &nodes, &ledger);
}

/// Follows steps 3 and 4 of "Timestamps in the future", and returns the name of the file.
fn export_collector(operator: &mut Operator, collector: &Server, nodes: &[&Node]) -> String {
    let procedure = Passage::section("Timestamps in the future");

    let live_row = format!("id={} state=live", collector.connect().info("node_id"));
    for node in nodes {
        let list_peers = procedure.step(3).code("kvstore client");
        wait_until(&live_row, || operator.run(node, &list_peers).success().contains(&live_row));
    }

    operator.export_to_new_file(nodes[0], &procedure.step(4).block())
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
