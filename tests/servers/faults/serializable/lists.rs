//! Clients that read some lists and append to others, and record that for the checker.
//!
//! A list is stored as a string such as `4,9,7,`, so that `APPEND` can extend it. Only a few keys
//! are in use at a time, which makes transactions conflict. Every so often, a new key replaces the
//! oldest. That keeps the lists short, and lets transactions read keys that are still missing.

use std::collections::BTreeSet;

use kvstore::client::Response;
use kvstore::internals::base::Random;

use super::progress::{Form, Kind, WRITING_FORMS};
use crate::common::pick;
use crate::linearizability::{Outcome, Session};
use crate::serializability::{Lists, Token, Transaction};

const KEYS_IN_USE: u64 = 8;
const TRANSACTIONS_PER_NEW_KEY: u64 = 8;

const READS_MAX: u64 = 3;
const APPENDS_MAX: u64 = 2;

/// What a transaction is going to do.
struct Plan {
    token: Token,
    reads: Vec<String>,
    appends: Vec<String>,
}

/// Runs a random transaction, and adds it to `history`. Returns its kind if it was acknowledged.
pub fn run_transaction(
    session: &mut Session,
    random: &mut Random,
    history: &mut Vec<Transaction>,
) -> Option<Kind> {
    let form = if random.one_in(8) { Form::Mget } else { pick(random, &WRITING_FORMS) };
    let is_read_only = form == Form::Mget || random.one_in(2);
    let kind = if is_read_only { Kind::ReadOnly(form) } else { Kind::ReadWrite(form) };

    let token = session.recorder.unique_value();
    let reads = choose_keys(token, READS_MAX, random);
    let appends = if is_read_only { Vec::new() } else { choose_keys(token, APPENDS_MAX, random) };
    let plan = Plan { token, reads, appends };

    let start = session.recorder.now();
    let result = match form {
        Form::Multi => send_multi(session, &plan),
        Form::Watch => send_with_watch(session, &plan),
        Form::Script => send_script(session, &plan),
        Form::Mget => send_mget(session, &plan.reads),
    };
    let outcome = match result {
        Ok(_) => Outcome::Ok(session.recorder.now()),
        Err(outcome) => outcome,
    };

    let reads = result.unwrap_or_default();
    history.push(Transaction { token, start, outcome, reads, appends: plan.appends });
    matches!(outcome, Outcome::Ok(_)).then_some(kind)
}

/// Reads every key of `history` in one request.
pub fn read_all(session: &mut Session, history: &[Transaction]) -> Result<Lists, Outcome> {
    let mut keys = BTreeSet::new();
    for transaction in history {
        keys.extend(transaction.reads.keys().cloned());
        keys.extend(transaction.appends.iter().cloned());
    }
    send_mget(session, &Vec::from_iter(keys))
}

/// Chooses up to `count_max` different keys among those in use at the time of `token`.
fn choose_keys(token: Token, count_max: u64, random: &mut Random) -> Vec<String> {
    let oldest = token / TRANSACTIONS_PER_NEW_KEY;

    let mut keys = Vec::new();
    for _ in 0..count_max {
        let key = format!("list{}", oldest + random.below(KEYS_IN_USE));
        if !keys.contains(&key) {
            keys.push(key);
        }
    }
    keys
}

fn send_mget(session: &mut Session, keys: &[String]) -> Result<Lists, Outcome> {
    let reply = session.send(&format!("MGET {}", keys.join(" ")))?;
    Ok(parse_lists(keys, &reply))
}

fn send_multi(session: &mut Session, plan: &Plan) -> Result<Lists, Outcome> {
    let gets: String = plan.reads.iter().map(|key| format!("GET {key}; ")).collect();
    let reply = session.send(&format!("MULTI; {gets}{}EXEC", format_appends(plan)))?;
    Ok(parse_lists(&plan.reads, &reply))
}

fn send_with_watch(session: &mut Session, plan: &Plan) -> Result<Lists, Outcome> {
    // After a failure before the `EXEC`, the transaction is never sent.
    session.send(&format!("WATCH {}", plan.reads.join(" "))).or(Err(Outcome::Dropped))?;

    let mut lists = Lists::new();
    for key in &plan.reads {
        let value = session.send(&format!("GET {key}")).or(Err(Outcome::Dropped))?;
        lists.insert(key.clone(), parse_list(&value));
    }

    match session.send(&format!("MULTI; {}EXEC", format_appends(plan)))? {
        // A watched key has changed.
        Response::Null => Err(Outcome::Dropped),
        _ => Ok(lists),
    }
}

fn send_script(session: &mut Session, plan: &Plan) -> Result<Lists, Outcome> {
    // The empty loop gives other clients time to write between two reads.
    const SCRIPT: &str = r#"
        local lists = {}
        for i = 1, #KEYS do
            lists[i] = redis.call("GET", KEYS[i])
            for delay = 1, 300 do end
        end
        for i = 2, #ARGV do
            redis.call("APPEND", ARGV[i], ARGV[1] .. ",")
        end
        return lists"#;

    let keys = format!("{} {}", plan.reads.len(), plan.reads.join(" "));
    let arguments = format!("{} {}", plan.token, plan.appends.join(" "));
    let reply = session.send(&format!("EVAL '{SCRIPT}' {keys} {arguments}"))?;
    Ok(parse_lists(&plan.reads, &reply))
}

fn format_appends(plan: &Plan) -> String {
    plan.appends.iter().map(|key| format!("APPEND {key} {},; ", plan.token)).collect()
}

/// Parses a reply that begins with the values of `keys`.
fn parse_lists(keys: &[String], reply: &Response) -> Lists {
    let Response::Array(values) = reply else { panic!("expected an array, got {reply:?}") };

    let lists = values[..keys.len()].iter().map(parse_list);
    keys.iter().cloned().zip(lists).collect()
}

fn parse_list(value: &Response) -> Vec<Token> {
    let text = match value {
        Response::Null => return Vec::new(),
        Response::Bulk(bytes) => String::from_utf8_lossy(bytes),
        other => panic!("expected a value or null, got {other:?}"),
    };
    text.split_terminator(',').map(|token| token.parse().expect("a token")).collect()
}
