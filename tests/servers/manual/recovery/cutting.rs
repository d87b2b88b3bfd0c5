//! A mistaken `FLUSHALL` has removed writes that no backup has.

use std::fs;
use std::path::Path;

use super::ledger::Ledger;
use super::operator::Operator;
use super::page::Passage;
use super::raft::start_raft_nodes;
use crate::common::{Node, Server, get, query, wait_for_reply};

#[test]
fn a_cut_log_undoes_a_flush_in_eventual_mode() {
    flush_and_undo_it(&mut [Node::disk().start()], "0000000001.log");
}

#[test]
#[ignore = "waits for an election after each cut"]
fn a_cut_log_undoes_a_flush_in_raft_mode() {
    flush_and_undo_it(&mut start_raft_nodes(), "0000000001.raftlog");
}

/// The node crashes after the mistake, and its restart begins a new log. So `log`, which has the
/// delete, is not the newest. The application keeps writing.
fn flush_and_undo_it(nodes: &mut [Node], log: &str) {
    let procedure = Passage::section("Cutting the log");
    let mut operator = Operator::new();
    let mut ledger = Ledger::default();
    for name in ["first", "second", "third", "last"] {
        ledger.write_batch(&nodes[0], name);
    }
    let before_flush = ledger.clone();

    wait_for_reply(&nodes[0], "FLUSHALL", "OK");
    nodes[0].kill();
    nodes[0].restart();
    ledger.write_batch(&nodes[0], "afterwards");

    operator.save(&procedure.step(1), &mut nodes[..1]);
    nodes[0].restart();
    let trial = find_best_cut(&mut operator, &nodes[0], log, &before_flush);

    procedure.step(6).assert_says("step 2 of [Rescuing keys]");
    operator.rescue_keys(trial, &nodes[0], &ledger);
    operator.check(&Passage::section("Rescuing keys").step(6), nodes, &ledger);
}

/// Follows step 5 of "Cutting the log", until a trial server has the data from before the flush.
fn find_best_cut(operator: &mut Operator, node: &Node, log: &str, before_flush: &Ledger) -> Server {
    let rule = "Lower `BYTES` if the delete had begun, and otherwise raise it";
    Passage::section("Cutting the log").step(5).assert_says(rule);

    let saved_log = operator.path(&operator.saved_name(node)).join(log);
    let mut too_short: u64 = 0;
    let mut too_long = fs::metadata(saved_log).unwrap().len();

    while too_short + 1 < too_long {
        let length = too_short.midpoint(too_long);
        let trial = start_on_cut_log(operator, node, log, length);

        // The last write before the flush has set this key to `last`. The first batch creates the
        // key, and is too small a part of the log for the search to cut into it.
        let lacks_last_write = get(&trial, "latest").is_some_and(|batch| batch != "last");
        if lacks_last_write {
            too_short = length;
        } else if before_flush.keys_missing_in(&Ledger::read_from(&trial)).is_empty() {
            return trial;
        } else {
            too_long = length;
        }
    }
    panic!("no length of {log} gives the data from before the flush");
}

/// Follows steps 2 to 4 of "Cutting the log".
fn start_on_cut_log(operator: &mut Operator, node: &Node, log: &str, length: u64) -> Server {
    let procedure = Passage::section("Cutting the log");

    procedure.step(2).assert_says("Remove those with higher numbers");
    remove_logs_after(&operator.make_scratch_copy(node).join(log));

    operator.set_word("LOG", log);
    operator.set_word("BYTES", &length.to_string());
    operator.run(node, &procedure.step(3).block()).success();

    let trial = operator.start_on_scratch_copy(node);
    let count = operator.run(node, &procedure.step(4).block().replace("PREFIX", "")).stdout;
    assert_eq!(count.trim(), query(&trial, "DBSIZE"));
    trial
}

fn remove_logs_after(log: &Path) {
    for entry in fs::read_dir(log.parent().unwrap()).unwrap() {
        let path = entry.unwrap().path();
        if path.extension() == log.extension() && path.as_path() > log {
            fs::remove_file(path).unwrap();
        }
    }
}
