//! The steps on which the other procedures rely: saving a node, and trying again.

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
    let export = operator.export_name(&node);
    ledger.wait_until_stored(&operator.test_backup(&export).expect("the export is intact"));
    operator.try_again(slice::from_mut(&mut node));
    node.restart();
    ledger.wait_until_stored(&node);
}
