//! A mistaken `FLUSHALL` has removed writes that no backup has.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use super::ledger::{Ledger, SECOND_DATABASE};
use super::operator::Operator;
use super::page::Passage;
use super::raft::start_raft_nodes;
use crate::common::{Node, Server, wait_for_reply};

/// The search ends when the neighbouring cuts are this close, which is less than one record.
const PRECISION_BYTES: u64 = 10;

#[test]
fn a_cut_log_undoes_a_flush_in_eventual_mode() {
    flush_and_undo_it(&mut [Node::disk().start()], "0000000001.log");
}

#[test]
#[ignore = "waits for an election after each cut"]
fn a_cut_log_undoes_a_flush_in_raft_mode() {
    // With only two nodes running, each stores a write before it is acknowledged. With three, the
    // saved node could lag, and miss the flush or store it in one frame with the previous write.
    let mut nodes = start_raft_nodes();
    nodes[2].kill();

    flush_and_undo_it(&mut nodes[..2], "0000000001.raftlog");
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
    let length = find_best_cut(&mut operator, &nodes[0], log);
    let trial = start_on_cut_log(&mut operator, &nodes[0], log, length);
    before_flush.wait_until_stored(&trial);

    procedure.step(6).assert_says("step 2 of [Rescuing keys]");
    operator.rescue_keys(trial, &nodes[0], &ledger);
    operator.check(&Passage::section("Rescuing keys").step(6), nodes, &ledger);
}

/// Follows step 5 of "Cutting the log", and returns the greatest length before the flush. Like an
/// operator, this sees only the counts, and does not know what the data should be.
fn find_best_cut(operator: &mut Operator, node: &Node, log: &str) -> u64 {
    let search = Passage::section("Cutting the log").step(5);
    search.assert_says("try each tenth of the size");
    search.assert_says("Try the two lengths halfway to its neighbours");
    search.assert_says(&format!("at most {PRECISION_BYTES} bytes away"));

    let saved_log = operator.path(&operator.saved_name(node)).join(log);
    let size = fs::metadata(saved_log).unwrap().len();
    let mut untried: Vec<u64> = (1..=10).map(|tenths| size * tenths / 10).collect();
    let mut counts = BTreeMap::from([(0, 0)]);

    loop {
        for length in untried {
            let trial = start_on_cut_log(operator, node, log, length);
            counts.insert(length, count_trial_keys(operator, node, &trial));
        }

        // Each batch adds keys, so the fall begins after the last of the highest counts.
        let (&best, _) = counts.iter().max_by_key(|&(length, count)| (count, length)).unwrap();
        let (&shorter, _) = counts.range(..best).next_back().expect("some cut has keys");
        let (&longer, _) = counts.range(best + 1..).next().expect("the whole log has the flush");

        let is_precise = best - shorter <= PRECISION_BYTES && longer - best <= PRECISION_BYTES;
        if is_precise {
            return best;
        }
        untried = vec![shorter.midpoint(best), best.midpoint(longer)];
    }
}

/// Counts the trial server's keys with the command in step 4 of "Cutting the log".
fn count_trial_keys(operator: &Operator, node: &Node, trial: &Server) -> usize {
    let step = Passage::section("Cutting the log").step(4);
    step.assert_says("add up their counts");

    let mut total = 0;
    for database in [0, SECOND_DATABASE] {
        let client = format!("kvstore client -n {database}");
        let command = step.block().replace("PREFIX", "").replace("kvstore client", &client);
        let count: usize = operator.run(node, &command).stdout.trim().parse().unwrap();

        trial.connect().check(&format!("SELECT {database}; DBSIZE -> +OK; :{count}"));
        total += count;
    }
    total
}

/// Follows steps 2 and 3 of "Cutting the log", and starts the trial server.
fn start_on_cut_log(operator: &mut Operator, node: &Node, log: &str, length: u64) -> Server {
    let procedure = Passage::section("Cutting the log");

    procedure.step(2).assert_says("Remove those with higher numbers");
    remove_logs_after(&operator.make_scratch_copy(node).join(log));

    operator.set_word("LOG", log);
    operator.set_word("BYTES", &length.to_string());
    operator.run(node, &procedure.step(3).block()).success();

    operator.start_on_scratch_copy(node)
}

fn remove_logs_after(log: &Path) {
    for entry in fs::read_dir(log.parent().unwrap()).unwrap() {
        let path = entry.unwrap().path();
        if path.extension() == log.extension() && path.as_path() > log {
            fs::remove_file(path).unwrap();
        }
    }
}
