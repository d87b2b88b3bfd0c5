//! Rescuing keys from a backup, and comparing that backup with the live data.

use std::fs;

use super::ledger::{Ledger, SECOND_DATABASE};
use super::operator::Operator;
use super::page::Passage;
use crate::common::{Node, assert_ok};

/// The application has kept writing after the mistake, so the backup has outdated keys.
#[test]
fn flushed_keys_are_rescued_although_the_node_crashes_meanwhile() {
    let procedure = Passage::section("Rescuing keys");
    let mut operator = Operator::new();
    let mut ledger = Ledger::default();
    let mut node = Node::disk().start();
    ledger.write_batch(&node, "first");
    let backup = operator.back_up(&node);
    assert_ok(&node, "FLUSHALL");
    ledger.write_batch(&node, "second");

    procedure.step(1).assert_says("[Testing a backup]");
    let trial = operator.test_backup(&backup).expect("the backup is intact");

    // A slip must not overwrite the only file that has the deleted keys.
    operator.set_word("NEW", &backup);
    assert_ne!(operator.run(&node, &procedure.step(2).block()).code, Some(0));

    // With an empty export, the backup's values would replace the newer ones.
    node.kill();
    operator.set_word("NEW", "failed-export");
    procedure.step(2).assert_says("Go on only if this succeeds");
    assert_ne!(operator.run(&node, &procedure.step(2).block()).code, Some(0));

    node.restart();
    operator.rescue_keys(trial, &node, &ledger);
    operator.check(&procedure.step(6), &[node], &ledger);
}

/// Each side has some right values, so the operator chooses by the comparison.
#[test]
fn the_comparison_shows_changed_missing_and_extra_keys_and_selects_what_is_rescued() {
    let procedure = Passage::section("Comparing the two sides");
    let mut operator = Operator::new();
    let mut ledger = Ledger::default();
    let node = Node::memory().start();
    ledger.write_batch(&node, "first");
    let backup = operator.back_up(&node);

    // The first of these writes changes only the expiry time, which the rescue must not undo.
    ledger.set(&node, "#first", "#first");
    ledger.set(&node, "extra", "new");
    ledger.set(&node, "two\r\nlines\tfirst", "new");
    node.connect().check("DEL first-3; SET first-5 mistake -> :1; +OK");
    node.connect().check(&format!("SELECT {SECOND_DATABASE}; DEL latest -> +OK; :1"));
    let _trial = operator.test_backup(&backup).expect("the backup is intact");
    operator.export_to_new_file(&node, &Passage::section("Rescuing keys").step(2).block());

    assert_eq!(compare(&operator, &node, SECOND_DATABASE), [r#"< latest = "session of first""#]);
    assert_eq!(
        compare(&operator, &node, 0),
        [
            r#"< "two\r\nlines\tfirst" = "two\r\nlines\tfirst""#,
            r#"< first-3 = "value 3 of first""#,
            r#"< first-5 = "value 5 of first""#,
            r#"> "two\r\nlines\tfirst" = new"#,
            "> extra = new",
            "> first-5 = mistake",
        ]
    );

    operator.run(&node, &procedure.step(4).block()).success();
    operator.run(&node, &procedure.step(5).block().replace("user:", "first-")).success();

    // Some editors save a file without its final newline.
    let unwanted = fs::read_to_string(operator.path("unwanted.txt")).unwrap();
    fs::write(operator.path("unwanted.txt"), unwanted.trim_end()).unwrap();
    operator.run(&node, &procedure.step(6).block()).success();

    procedure.assert_says("step 5 of [Rescuing keys]");
    operator.run(&node, &Passage::section("Rescuing keys").step(5).block()).success();
    ledger.wait_until_stored(&node);
}

/// An empty or outdated list would make the cluster's keys look missing.
#[test]
fn a_node_that_is_down_leaves_no_list_to_compare() {
    let list = Passage::section("Comparing the two sides").step(1).block();
    let operator = Operator::new();
    let mut node = Node::memory().start();

    operator.run(&node, &list).success();
    assert_eq!(fs::read_to_string(operator.path("live.list")).unwrap(), "");

    node.kill();
    assert_ne!(operator.run(&node, &list).code, Some(0));
    assert!(!operator.path("live.list").exists());
}

/// Follows steps 1 to 3 of "Comparing the two sides". Returns the lines that differ, sorted, and
/// with ` = ` for the tab between a key and its value.
fn compare(operator: &Operator, node: &Node, database: u32) -> Vec<String> {
    let procedure = Passage::section("Comparing the two sides");

    procedure.assert_says("`-n N` after each `kvstore client`");
    let client = format!("kvstore client -n {database}");
    let list_live = procedure.step(1).block().replace("kvstore client", &client);
    operator.run(node, &list_live).success();

    let list_trial = list_live
        .replace("ADDRESS", &procedure.step(2).code("localhost"))
        .replace("live.list", &procedure.step(2).code("trial"));
    operator.run(node, &list_trial).success();

    // If a key were quoted wrongly, both sides would lack its value, and so look equal.
    let live_list = fs::read_to_string(operator.path("live.list")).unwrap();
    assert!(!live_list.contains("NOT_FOUND"), "{live_list}");

    let mut differences = Vec::new();
    for line in operator.run(node, &procedure.step(3).block()).stdout.lines() {
        if line.starts_with(['<', '>']) {
            differences.push(line.replace('\t', " = "));
        }
    }
    differences.sort();
    differences
}
