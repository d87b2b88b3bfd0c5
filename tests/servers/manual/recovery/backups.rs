//! Going back to an export, or to copies of the data directories.

use std::{fs, slice};

use super::ledger::Ledger;
use super::operator::{Operator, corrupt, rename_cluster};
use super::page::Passage;
use super::raft::{force_best_survivor, rejoin, start_raft_nodes};
use crate::common::{
    Node, replication_field, start_linked, wait_for_peers, wait_until_linked, wait_until_ready,
};

/// The newest backup is damaged. After going back to an older one, the operator wants the live data
/// after all.
fn go_back_and_undo_it(nodes: &mut [Node]) {
    let procedure = Passage::section("Going back to a backup");
    let mut operator = Operator::new();
    let mut ledger = Ledger::default();
    ledger.write_batch(&nodes[0], "first");
    ledger.write_batch(&nodes[0], "second");
    let older_backup = operator.back_up(&nodes[0]);
    let older_ledger = ledger.clone();
    ledger.write_batch(&nodes[0], "third");
    let newest_backup = operator.back_up(&nodes[0]);
    corrupt(&operator.path(&newest_backup), "value 5 of second");
    let old_options = nodes[0].options.clone();

    procedure.step(1).assert_says("[Test the backup]");
    assert!(operator.test_backup(&newest_backup).is_none());
    assert!(operator.test_backup(&older_backup).is_some());
    operator.go_back_to(&older_backup, nodes);
    operator.check(&procedure.step(6), nodes, &older_ledger);

    operator.try_again(nodes);
    for node in nodes.iter_mut() {
        node.options.clone_from(&old_options);
        node.restart();
    }
    operator.check(&procedure.step(6), nodes, &ledger);
}

#[test]
fn a_single_node_goes_back_past_a_damaged_backup_and_can_undo_that() {
    go_back_and_undo_it(&mut [Node::disk().start()]);
}

#[test]
#[ignore = "restarts a cluster twice"]
fn a_raft_cluster_goes_back_past_a_damaged_backup_and_can_undo_that() {
    go_back_and_undo_it(&mut start_raft_nodes());
}

/// One machine is off during the recovery. If it could rejoin, it would bring newer keys along.
#[test]
#[ignore = "restarts a cluster"]
fn a_node_that_missed_the_restore_cannot_change_its_result() {
    let mut operator = Operator::new();
    let mut ledger = Ledger::default();
    let mut nodes = start_linked([Node::disk(), Node::disk(), Node::disk()]);
    ledger.write_batch(&nodes[0], "first");
    let backup = operator.back_up(&nodes[0]);
    let backup_ledger = ledger.clone();
    ledger.write_batch(&nodes[0], "second");
    ledger.wait_until_stored(&nodes[2]);
    nodes[2].kill();

    operator.go_back_to(&backup, &mut nodes[..2]);
    nodes[2].restart();
    wait_for_peers(&nodes[2], "belongs to another cluster");

    let last_step = Passage::section("Going back to a backup").step(6);
    operator.check(&last_step, &nodes[..2], &backup_ledger);
}

/// Copies the directory of a stopped node, and returns the name of the copy.
fn copy_directory(operator: &mut Operator, node: &Node) -> String {
    let name = operator.new_name("copy");
    operator.run(node, &format!("cp -a DIR {name}")).success();
    name
}

/// Follows steps 1 and 2 of "Restoring a whole cluster". The last nodes may have no copy.
fn put_copies_back(operator: &mut Operator, nodes: &mut [Node], copies: &[String]) {
    let procedure = Passage::section("Restoring a whole cluster");
    operator.save(&procedure.step(1), nodes);
    operator.empty(&procedure.step(2), nodes);

    for (node, copy) in nodes.iter().zip(copies) {
        operator.set_word("COPY", copy);
        operator.run(node, &procedure.step(2).block()).success();
        operator.set_saved_name(node, copy);
    }
}

/// The first node had been down for a while when the copies were taken. In both newer copies, the
/// file `node` is damaged.
#[test]
#[ignore = "restarts a cluster twice"]
fn a_raft_cluster_is_restored_from_its_newest_copy() {
    let mut operator = Operator::new();
    let mut ledger = Ledger::default();
    let mut nodes = start_raft_nodes();
    ledger.write_batch(&nodes[0], "first");
    nodes[0].stop();
    ledger.write_batch(&nodes[1], "second");
    nodes[1].stop();
    nodes[2].stop();
    let copies: Vec<String> =
        nodes.iter().map(|node| copy_directory(&mut operator, node)).collect();

    for copy in &copies[1..] {
        fs::write(operator.path(copy).join("node"), "").unwrap();
    }

    for node in nodes.iter_mut() {
        node.restart();
    }
    ledger.clone().write_batch(&nodes[0], "unwanted");

    put_copies_back(&mut operator, &mut nodes, &copies);
    let raft_step = Passage::section("Restoring a whole cluster").step(3);
    raft_step.assert_says("continue with step 2 of [Losing a majority]");
    force_best_survivor(&mut operator, &mut nodes);
    rejoin(&operator, &mut nodes[1..]);

    operator.check(&Passage::section("Losing a majority").step(6), &nodes, &ledger);
}

/// The third node has no copy, and the second node's copy is damaged.
#[test]
#[ignore = "restarts a cluster twice"]
fn a_cluster_in_eventual_mode_is_restored_from_its_only_good_copy() {
    let procedure = Passage::section("Restoring a whole cluster");
    let mut operator = Operator::new();
    let mut ledger = Ledger::default();
    let mut nodes = start_linked([(); 3].map(|()| Node::disk().with(&["--fsync=always"])));
    let old_ids = [1, 2].map(|index| replication_field(&nodes[index], "node_id"));
    ledger.write_batch(&nodes[1], "first");
    ledger.wait_until_stored(&nodes[1]);
    ledger.write_batch(&nodes[1], "second");
    for node in nodes.iter() {
        ledger.wait_until_stored(node);
    }
    for node in nodes.iter_mut() {
        node.stop();
    }
    let copies = [0, 1].map(|index| copy_directory(&mut operator, &nodes[index]));
    corrupt(&operator.path(&copies[1]), "value 5 of first");

    for node in nodes.iter_mut() {
        node.restart();
    }
    wait_until_linked(&nodes);
    ledger.clone().write_batch(&nodes[2], "unwanted");

    put_copies_back(&mut operator, &mut nodes, &copies);
    let check = procedure.step(4).code("kvstore server");
    operator.run(&nodes[0], &check).success();
    operator.run(&nodes[1], &check).expect(1, "", "…is corrupt…");
    operator.empty(&procedure.step(4), slice::from_ref(&nodes[1]));

    rename_cluster(&procedure.step(5), &mut nodes);
    for node in nodes.iter_mut() {
        node.restart();
    }
    wait_until_ready(&nodes[0]);
    for id in old_ids {
        wait_for_peers(&nodes[0], &format!("id={id} state=connecting"));
        operator.set_word("ID", &id);
        operator.run(&nodes[0], &procedure.step(6).block()).success();
    }

    operator.check(&procedure.step(7), &nodes, &ledger);
}
