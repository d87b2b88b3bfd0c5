//! The steps on which the other procedures rely: saving a node, and rescuing keys from a copy.

use std::fs;
use std::os::unix::fs::symlink;
use std::slice;

use super::ledger::Ledger;
use super::operator::Operator;
use super::page::Passage;
use crate::common::Node;

/// The first copy is incomplete, as on a full disk. Later, the operator loses track, and saves the
/// emptied node under the old name. Neither mistake may cost the data.
#[test]
fn saved_data_survives_an_incomplete_copy_and_a_second_attempt() {
    let procedure = Passage::section("Saving nodes");
    let save_rule = Passage::section("Three rules").step(2);
    let empty = Passage::section("Emptying a directory").block();
    let mut operator = Operator::new();
    let mut ledger = Ledger::default();

    // Under systemd, the directory is a link, and a plain `cp -a` would copy only that.
    let mut node = Node::disk();
    fs::create_dir(operator.path("private")).unwrap();
    symlink(operator.path("private"), node.directory()).unwrap();
    node.restart();
    ledger.write_batch(&node, "first");
    ledger.write_batch(&node, "second");

    operator.save(&save_rule, slice::from_mut(&mut node));
    let saved_log = operator.path(&operator.saved_name(&node)).join("0000000001.log");
    fs::write(saved_log, "").unwrap();
    assert_ne!(operator.run(&node, &empty).code, Some(0));
    node.restart();
    ledger.wait_until_stored(&node);

    operator.save(&save_rule, slice::from_mut(&mut node));
    operator.run(&node, &empty).success();
    node.restart();
    Ledger::default().set(&node, "stray", "write");
    assert_ne!(operator.run(&node, &procedure.step(1).block()).code, Some(0));
    assert_ne!(operator.run(&node, &procedure.step(3).block()).code, Some(0));

    // Both the export and the directory still have the data.
    let export = format!("{}.export", operator.saved_name(&node));
    ledger.wait_until_stored(&operator.test_backup(&export).expect("the export is intact"));
    operator.try_again(slice::from_mut(&mut node));
    node.restart();
    ledger.wait_until_stored(&node);
}

/// The node is down when its keys are listed. If that counted as an empty list, the operator would
/// copy every key of the backup over the newer values.
#[test]
fn deleted_keys_are_rescued_although_the_node_crashes_meanwhile() {
    let procedure = Passage::section("Rescuing keys");
    let mut operator = Operator::new();
    let mut ledger = Ledger::default();
    let mut node = Node::disk().start();
    ledger.write_batch(&node, "first");
    let backup = operator.back_up(&node);
    ledger.write_batch(&node, "second");
    node.connect().check("DEL first-3 first-4; SET first-5 mistake -> :2; +OK");

    procedure.step(1).assert_says("[Testing a backup]");
    let trial = operator.test_backup(&backup).expect("the backup is intact");

    // A slip must not overwrite the only file that has the deleted keys.
    operator.set_word("NEW", &backup);
    assert_ne!(operator.run(&node, &procedure.step(2).block()).code, Some(0));

    node.kill();
    operator.run(&node, &procedure.step(3).block());
    assert!(!operator.path("rescue.keys").exists());

    node.restart();
    operator.rescue_keys(trial, &node, &ledger);
    operator.check(&procedure.step(6), &[node], &ledger);
}
