//! Checks every command of the table for the mistakes that the compiler cannot see.
//!
//! Suppose that a new command `TRANSFER from to amount` has `ONE_KEY` in its row. It works at the
//! prompt. But only the keys that the row names get the prefix of their database, so in database 1
//! it credits a key of database 0.
//!
//! The test parses made-up requests for each command, and compares the result with the command's
//! row. It is in this module because one of its checks calls the private `queue_command`.
//!
//! # What is left out
//!
//! A server command runs arbitrary code, so the test cannot tell which keys it uses, or whether it
//! writes. Nor does the test reach an option such as `NX`, because all its arguments are numbers.

use std::collections::BTreeSet;

use super::Transaction;
use crate::command::args::OwnedArgs;
use crate::command::operation::{Action, Mutation, OpResult};
use crate::command::{Args, CommandSpec, ParsedCommand, ResultCombiner, TABLE};

const UNNAMED_KEY: &str = "uses a key that its row does not name. That key gets no prefix, so it \
                           is in database 0, whichever database the client has selected";

const READ_ON_A_WRITE: &str = "writes, but its row says READ. The client would send it again after \
                               a lost reply, so it could take effect twice";

const HIDDEN_FAILURE: &str = "has a step that can fail, and a ResultCombiner that drops the error. \
                              The client would not learn that only the other steps took effect";

const QUEUED_ON_KEYS: &str = "is a server command on keys, but queue_command accepts it. It would \
                              run after its transaction, out of order and not atomically";

const NOT_CHECKED: &str = "rejects all made-up requests, so this test cannot check it. Let \
                           make_up_requests return a request that it accepts";

#[test]
fn no_command_has_a_mistake_that_the_compiler_cannot_see() {
    // A set, because several requests of one command can show the same mistake.
    let mut reports = BTreeSet::new();

    for spec in TABLE {
        let mut is_checked = false;
        for request in make_up_requests(spec) {
            let args = request.as_args();
            let Ok(command) = ParsedCommand::parse(args) else { continue };

            is_checked = true;
            for mistake in find_mistakes(spec, args, command) {
                reports.insert(format!("{} {mistake}.", spec.name));
            }
        }

        if !is_checked {
            reports.insert(format!("{} {NOT_CHECKED}.", spec.name));
        }
    }

    assert!(reports.is_empty(), "\n{}", Vec::from_iter(reports).join("\n"));
}

/// Returns requests such as `MSET 1 2`. Each argument is its own index, so no two are equal, and
/// each is valid as a key, a value and a number. Some of the requests have too many arguments.
fn make_up_requests(spec: &CommandSpec) -> Vec<OwnedArgs> {
    // The shortest request may have only one key. Two more arguments give even `MSET` a second.
    const EXTRA_ARGS_MAX: usize = 2;

    let arg_count_min = spec.arity.unsigned_abs() as usize;
    let mut requests = Vec::new();
    for arg_count in arg_count_min..=arg_count_min + EXTRA_ARGS_MAX {
        let mut request = OwnedArgs::default();
        request.push(spec.name.as_bytes());
        for index in 1..arg_count {
            request.push(index.to_string().as_bytes());
        }
        requests.push(request);
    }
    requests
}

/// Returns the mistakes that one request reveals. `command` is the result of parsing `args`.
fn find_mistakes(spec: &CommandSpec, args: Args, command: ParsedCommand) -> Vec<&'static str> {
    let named_keys: Vec<&[u8]> =
        spec.key_indexes(args.len()).map(|index| args.get(index)).collect();
    let mut mistakes = Vec::new();

    match command {
        ParsedCommand::Data(command) => {
            let (steps, combiner) = command.into_mutations();
            for (index, step) in steps.iter().enumerate() {
                if step.operation().is_some_and(|operation| !named_keys.contains(&operation.key)) {
                    mistakes.push(UNNAMED_KEY);
                }
                if !spec.writes && !step.is_read() {
                    mistakes.push(READ_ON_A_WRITE);
                }
                if can_fail(step) && !reports_failure(combiner, index, steps.len()) {
                    mistakes.push(HIDDEN_FAILURE);
                }
            }
        }
        ParsedCommand::Server(..) => {
            // The row of `EVAL` says that it writes, and that of `DBSIZE` that it reads, but
            // neither names a key.
            let uses_keys = spec.writes || spec.is_read_only() || !named_keys.is_empty();
            if uses_keys && is_queued(args) {
                mistakes.push(QUEUED_ON_KEYS);
            }
        }
    }
    mistakes
}

/// Returns whether a step can fail on the value of its key, as `INCR` does on a word. This lists
/// the actions that cannot, so that a new action counts as one that can.
fn can_fail(step: &Mutation) -> bool {
    let Some(operation) = step.operation() else { return false };

    !matches!(
        operation.action,
        Action::Set { .. }
            | Action::Delete { .. }
            | Action::SetExpiry { .. }
            | Action::Read(_)
            | Action::SkipIfExists(_)
    )
}

/// Returns whether the client gets the error if only the step at `failed_index` fails.
fn reports_failure(combiner: ResultCombiner, failed_index: usize, step_count: usize) -> bool {
    let error = OpResult::Error("this step has failed".into());
    let mut results = vec![OpResult::Ok; step_count];
    results[failed_index] = error.clone();

    let now_ms = 0;
    match combiner.combine(results, || now_ms) {
        OpResult::List(items) => items.contains(&error),
        reply => reply == error,
    }
}

/// Returns whether a transaction replies `QUEUED` to the request.
fn is_queued(args: Args) -> bool {
    let mut transaction = Transaction { is_open: true, ..Transaction::default() };
    let database = 0;
    matches!(transaction.queue_command(args, database), Ok(None))
}
