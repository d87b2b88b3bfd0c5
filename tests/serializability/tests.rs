//! Tests of the checker itself: one written history for each anomaly, and a comparison with the
//! definition on random ones.
//!
//! A written history has a line for each transaction, starting with T1. `0..5 a=2,3 +b` began at
//! time 0, was acknowledged at 5, has read the list `[2, 3]` from `a`, and has appended to `b`.
//! Instead of an end time, `refused` or `unknown` gives another outcome.

use kvstore::internals::base::Random;

use super::{Lists, Token, Transaction, Violation, check};
use crate::linearizability::Outcome;

#[test]
fn overlapping_transactions_may_take_effect_in_any_order() {
    let history = ["0..9 a=2 +a +b", "1..8 b= +a", "10..11 a=2,1 b=1"];
    assert_eq!(check_written(&history, "a=2,1 b=1"), Ok(()));
}

#[test]
fn a_transaction_without_a_reply_may_commit_late_or_never() {
    let history = ["0..unknown +a", "5..6 a="];
    assert_eq!(check_written(&history, "a=1"), Ok(()));
    assert_eq!(check_written(&history, "a="), Ok(()));
}

#[test]
fn the_reads_of_a_refused_transaction_do_not_count() {
    assert_eq!(check_written(&["0..9 +a +b", "0..refused a= b=1"], "a=1 b=1"), Ok(()));
}

#[test]
fn write_skew_is_a_cycle() {
    let cycle = [
        "T1 comes before T2, because T1 read bob without the token of T2",
        "T2 comes before T1, because T2 read ann without the token of T1",
    ];
    assert_cycle(&["0..9 bob= +ann", "0..9 ann= +bob"], "ann=1 bob=2", &cycle);
}

/// Both transactions have read the empty list, so the write of T2 ignores that of T1.
#[test]
fn a_lost_update_is_a_cycle() {
    let cycle = [
        "T1 comes before T2, because T2 appended to a after T1",
        "T2 comes before T1, because T2 read a without the token of T1",
    ];
    assert_cycle(&["0..9 a= +a", "0..9 a= +a"], "a=1,2", &cycle);
}

#[test]
fn reading_half_of_a_transaction_is_a_cycle() {
    let cycle = [
        "T1 comes before T2, because T2 read a with the token of T1",
        "T2 comes before T1, because T2 read b without the token of T1",
    ];
    assert_cycle(&["0..unknown +a +b", "0..9 a=1 b="], "a=1 b=1", &cycle);
}

#[test]
fn interleaved_writes_are_a_cycle() {
    let cycle = [
        "T1 comes before T2, because T2 appended to a after T1",
        "T2 comes before T1, because T1 appended to b after T2",
    ];
    assert_cycle(&["0..9 +a +b", "0..9 +a +b"], "a=1,2 b=2,1", &cycle);
}

/// This history is serializable, but not strictly. T1 only follows the cycle, and is not reported.
#[test]
fn a_stale_read_is_a_cycle() {
    let cycle = [
        "T2 comes before T3, because T2 ended before T3 began",
        "T3 comes before T4, because T3 ended before T4 began",
        "T4 comes before T2, because T4 read a without the token of T2",
    ];
    assert_cycle(&["8..9 a=2", "0..1 +a", "2..3 +b", "4..5 a="], "a=2 b=3", &cycle);
}

#[test]
fn the_final_lists_must_agree_with_the_replies() {
    let cases = [
        ("0..1 +a +b", "a=1 b=", "T1 was acknowledged, but b lacks its token"),
        ("0..refused +a", "a=1", "T1 was refused, but a has its token"),
        ("0..unknown +a +b", "a=1 b=", "T1 is not atomic: a has its token, but b lacks it"),
        ("0..1 +a", "a=1,1", "a has the token of T1 twice"),
        ("0..1 +a", "a=1 b=1", "b has the token 1, which was never sent there"),
        ("0..1 a=7", "a=", "T1 read a as [7], but it ended as []"),
    ];

    for (transaction, final_lists, violation) in cases {
        assert_eq!(check_written(&[transaction], final_lists), Err(violation.into()));
    }
}

#[test]
fn the_checker_agrees_with_trying_every_order() {
    const HISTORIES: u64 = 3_000;

    let mut valid_count = 0;
    for seed in 0..HISTORIES {
        let (history, final_lists) = generate_history(&mut Random(seed));
        let empty_lists = parse_lists("a= b=");

        let is_valid = has_serial_order(&history, &empty_lists, &final_lists);
        assert_eq!(check(&history, &final_lists).is_ok(), is_valid, "{history:?} {final_lists:?}");
        if is_valid {
            valid_count += 1;
        }
    }

    let has_both_kinds = (HISTORIES / 10..HISTORIES * 9 / 10).contains(&valid_count);
    assert!(has_both_kinds, "{valid_count} of {HISTORIES} histories are valid");
}

/// Runs five transactions one after the other, but with rough times, and with some stale reads.
fn generate_history(random: &mut Random) -> (Vec<Transaction>, Lists) {
    let mut history = Vec::new();
    let mut lists = parse_lists("a= b=");

    for token in 1..=5 {
        let mut reads = Lists::new();
        let mut appends = Vec::new();
        for (key, list) in &mut lists {
            if random.one_in(2) {
                let missed = if random.one_in(4) { 1 } else { 0 };
                reads.insert(key.clone(), list[..list.len().saturating_sub(missed)].to_vec());
            }
            if random.one_in(2) {
                appends.push(key.clone());
                list.push(token);
            }
        }

        let start = token + random.below(5);
        let is_reply_lost = !appends.is_empty() && random.one_in(4);
        let outcome =
            if is_reply_lost { Outcome::Unknown } else { Outcome::Ok(start + random.below(3)) };
        history.push(Transaction { token, start, outcome, reads, appends });
    }
    (history, lists)
}

/// The definition: can the `remaining` transactions, one at a time, turn `lists` into
/// `final_lists`?
fn has_serial_order(remaining: &[Transaction], lists: &Lists, final_lists: &Lists) -> bool {
    for (index, next) in remaining.iter().enumerate() {
        let is_too_early = remaining
            .iter()
            .any(|other| matches!(other.outcome, Outcome::Ok(end) if end < next.start));
        let has_wrong_read = next.reads.iter().any(|(key, seen)| lists[key] != *seen);
        if is_too_early || has_wrong_read {
            continue;
        }

        let mut new_lists = lists.clone();
        for key in &next.appends {
            new_lists.get_mut(key).unwrap().push(next.token);
        }
        let mut others = remaining.to_vec();
        others.remove(index);

        if has_serial_order(&others, &new_lists, final_lists) {
            return true;
        }
    }
    remaining.is_empty() && lists == final_lists
}

#[track_caller]
fn assert_cycle(history: &[&str], final_lists: &str, expected_edges: &[&str]) {
    let violation = check_written(history, final_lists).expect_err("the history has a cycle");
    let edges: Vec<&str> = violation.lines().skip(1).map(str::trim).collect();
    assert_eq!(edges, expected_edges, "{violation}");
}

fn check_written(lines: &[&str], final_lists: &str) -> Result<(), Violation> {
    let history: Vec<Transaction> =
        (1..).zip(lines).map(|(token, line)| parse_transaction(token, line)).collect();
    check(&history, &parse_lists(final_lists))
}

fn parse_transaction(token: Token, line: &str) -> Transaction {
    let (times, steps) = line.split_once(' ').unwrap();
    let (start, end) = times.split_once("..").unwrap();
    let outcome = match end {
        "refused" => Outcome::Dropped,
        "unknown" => Outcome::Unknown,
        time => Outcome::Ok(time.parse().unwrap()),
    };

    let reads = parse_lists(steps);
    let appends = steps.split(' ').filter_map(|step| step.strip_prefix('+')).map(String::from);
    Transaction { token, start: start.parse().unwrap(), outcome, reads, appends: appends.collect() }
}

/// Parses the words of `text` that have the form `key=1,2`.
fn parse_lists(text: &str) -> Lists {
    let mut lists = Lists::new();
    for (key, tokens) in text.split(' ').filter_map(|word| word.split_once('=')) {
        let list = tokens.split_terminator(',').map(|token| token.parse().unwrap()).collect();
        lists.insert(key.into(), list);
    }
    lists
}
