//! Lua scripts (`EVAL`), run with optimistic concurrency control.
//!
//! Client A holds a lock that is stored in a key, and wants to release it. If A sends `GET` and
//! then `DEL`, the lock may expire and pass to client B in between, and A would delete B's lock.
//! Libraries for locks and rate limits therefore send a script, which Redis runs atomically:
//!
//! ```lua
//! if redis.call('GET', KEYS[1]) == ARGV[1] then
//!     return redis.call('DEL', KEYS[1])
//! end
//! ```
//!
//! Redis achieves that by running nothing else in the meantime. This store uses *optimistic
//! concurrency control* (Kung and Robinson, 1981) instead. The script runs on the node that
//! received it, like a client that watches each key before reading it and sends all of its writes
//! in one transaction at the end. If a watched key has changed by then, the script runs again.
//! Scripts therefore work wherever `WATCH` does, and replication only ever sees a transaction.
//!
//! ```text
//! EVAL ─► lexer ─► parser ─► syntax tree, cached by the script's SHA-1
//!                                │
//!                                ▼
//!                            evaluator ─► ScriptTransaction: watch keys, buffer writes
//!                                ▲                        │
//!                                └── a key has changed ── commit ─► reply
//! ```
//!
//! A Raft follower sees each change late, so on a busy key it would lose every time. After a
//! conflict, it has the leader run the script instead: see
//! [`crate::consensus::clients::forward_script`].
//!
//! # Invariants
//!
//! - A script with unsupported syntax or an unknown name is rejected before it runs.
//! - A script sees its own writes. Other clients see all of them or none.
//! - As in Redis, an error in a script does not undo its earlier writes. They are discarded only
//!   if the node itself cannot execute one of the commands, or ends the script at a limit.
//! - Each run has a budget of steps, memory and processor time, so every script ends soon.
//!
//! # What is left out
//!
//! - Of Lua: `repeat`, global variables, variadic functions, calls without parentheses (`f{}`),
//!   methods of tables, metatables, patterns, hexadecimal fractions, and most of the library.
//! - Of Redis: `cjson` and the other bundled libraries, `EVAL` inside `MULTI`, `redis.setresp`, and
//!   commands that name no keys, except `TIME` and `SELECT`.
//!
//! # Files
//!
//! Only `transaction` is about concurrency. The other files are a small interpreter, which the
//! rest of the store does not depend on.
//!
//! | file | contents |
//! |---|---|
//! | `transaction` | executes a script's commands, and collects its writes |
//! | `cache` | the parsed scripts, for `EVALSHA` |
//! | `lexer`, `parser`, `ast` | from source text to a syntax tree |
//! | `evaluator` | walks the tree |
//! | `lines` | makes an error name its line |
//! | `budget` | limits the memory and the time of a run |
//! | `values`, `table` | Lua's data types |
//! | `operators`, `library`, `format` | Lua's operators and built-in functions |
//! | `redis_api` | `redis.call`, and the conversions between Lua values and results |
//! | `reply` | encodes what a script returns |

mod ast;
mod budget;
mod cache;
mod evaluator;
mod format;
mod lexer;
mod library;
mod lines;
mod operators;
mod parser;
mod redis_api;
mod reply;
mod table;
mod transaction;
mod values;

use std::time::{Duration, Instant};

use crate::base::clock;
use crate::base::error::{Code, Error, Outcome, Result};
use crate::base::numbers::not_an_integer;
use crate::command::operation::{Mutation, OpResult};
use crate::command::{Args, no_such_subcommand, parse_unsigned};
use crate::node::scripts::ScriptInterpreter;
use crate::node::transaction::{ClientRequest, Watched};
use crate::node::{ConnectionState, Node};
use crate::protocol::ReplyEncoder;
use crate::protocol::script::{ScriptCall, ScriptOutcome, ScriptResult, ScriptWrite, WatchAndGet};
use budget::Budget;
use cache::{ParsedScript, Retention, ScriptCache};
use reply::ScriptReply;
use transaction::ScriptTransaction;
use values::Value;

/// How long a script is retried while other clients keep changing its keys.
const RETRY_TIMEOUT: Duration = Duration::from_secs(5);

/// One node's interpreter. Only its cache lasts from one script to the next.
#[derive(Default)]
pub(crate) struct Interpreter {
    cache: ScriptCache,
}

impl ScriptInterpreter for Interpreter {
    fn execute_eval(
        &self,
        args: Args,
        node: &Node,
        state: &mut ConnectionState,
        reply: &mut ReplyEncoder,
    ) -> Result<()> {
        let script = if args.get(0).eq_ignore_ascii_case(b"EVAL") {
            self.cache.load(args.get(1), Retention::Transient)?
        } else {
            self.cache.find(args.get(1)).ok_or_else(no_script_error)?
        };

        // A conflict suspends the client's `READONLY` for the rest of this request.
        let allowed_stale_reads = state.dependencies().allows_stale_reads();
        let result = run_until_committed(&script, args.skip(2), node, state, reply);
        state.set_allows_stale_reads(allowed_stale_reads);

        result.map_err(add_promise)
    }

    fn execute_script_subcommand(&self, args: Args) -> Result<OpResult> {
        let subcommand = args.get(1).to_ascii_uppercase();

        match subcommand.as_slice() {
            b"LOAD" if args.len() == 3 => {
                let script = self.cache.load(args.get(2), Retention::Pinned)?;
                Ok(OpResult::Bytes(script.sha1.clone()))
            }
            b"EXISTS" if args.len() >= 3 => {
                let hashes = args.skip(2).iter();
                Ok(hashes.map(|sha1| OpResult::flag(self.cache.contains(sha1))).collect())
            }
            b"FLUSH" => {
                self.cache.clear();
                Ok(OpResult::Ok)
            }
            _ => Err(no_such_subcommand(args)),
        }
    }

    fn run_for_follower(
        &self,
        node: &Node,
        call: &ScriptCall,
        watch_and_get: &mut WatchAndGet,
    ) -> Option<ScriptResult> {
        let script = self.cache.load(call.source, Retention::Transient).ok()?;
        node.parse_database(call.database.to_string().as_bytes()).ok()?;

        let run = run_once(&script, call, node, watch_and_get).ok()?;

        let charged: Vec<Mutation> =
            run.writes.iter().map(ScriptWrite::to_charged_mutation).collect();
        node.admission().admit_forwarded_script(&charged).ok()?;

        let mut reply = Vec::new();
        let mut encoder = ReplyEncoder { out: &mut reply, format: call.format };
        match run.result {
            Ok(result) => result.encode(&mut encoder),
            Err(limit_error) => encoder.error(&limit_error.refusal()),
        }
        Some(ScriptResult { writes: run.writes, reply })
    }
}

/// Makes the node's own `CLUSTERDOWN` say that the script has changed nothing, so that a client can
/// send the script to another node. The error of a refused write says so already.
fn add_promise(error: Error) -> Error {
    match error {
        Error::Refused(refusal) if refusal.code == Code::ClusterDown => {
            Error::Refused(refusal.or_promise(Outcome::NothingChanged))
        }
        other => other,
    }
}

fn no_script_error() -> Error {
    Error::refused_as(Code::NoScript, "No matching script. Please use EVAL.")
}

/// Runs a script, and runs it again whenever its transaction conflicts with another write.
///
/// `args` holds the number of keys, then the keys (`KEYS`), and then the other arguments (`ARGV`).
fn run_until_committed(
    script: &ParsedScript,
    args: Args,
    node: &Node,
    state: &mut ConnectionState,
    reply: &mut ReplyEncoder,
) -> Result<()> {
    let key_count: usize = parse_unsigned(args.get(0)).ok_or_else(not_an_integer)?;
    let mut keys: Vec<&[u8]> = args.skip(1).iter().collect();
    if key_count > keys.len() {
        return Err(Error::refused("Number of keys can't be greater than number of args"));
    }
    let arguments = keys.split_off(key_count);
    let database = state.database;
    let call =
        ScriptCall { source: &script.source, keys, arguments, database, format: reply.format };

    let deadline = Instant::now() + RETRY_TIMEOUT;
    loop {
        if let Some(result) = try_run(script, &call, node, state)? {
            result.encode(reply);
            return Ok(());
        }

        // Only a Raft follower has a leader to ask. Any other node declines at once.
        loop {
            check_retry_deadline(deadline)?;
            match node.forward_script(&call, state)? {
                ScriptOutcome::Appended(leaders_reply) => {
                    reply.out.extend_from_slice(&leaders_reply);
                    return Ok(());
                }
                ScriptOutcome::Deferred | ScriptOutcome::Conflicted => {}
                ScriptOutcome::Declined => break,
            }
        }

        // A stale read may return the same outdated value again, and conflict every time.
        state.set_allows_stale_reads(false);
    }
}

fn check_retry_deadline(deadline: Instant) -> Result<()> {
    if Instant::now() >= deadline {
        return Err(Error::nothing_changed(
            Code::General,
            format!(
                "the script could not commit within {RETRY_TIMEOUT:?}, because other clients kept \
             changing its keys; retry later"
            ),
        ));
    }
    Ok(())
}

/// Runs a script once on this node, and commits it. Returns `None`, and changes nothing, if another
/// client has changed a key that the script has used.
fn try_run(
    script: &ParsedScript,
    call: &ScriptCall,
    node: &Node,
    state: &mut ConnectionState,
) -> Result<Option<ScriptReply>> {
    let mut watched = Watched::new(ClientRequest::Script);
    let mut watch_and_get = |key: &[u8]| {
        // A stopping node would refuse the commit anyway. On a leader that has resigned, the read
        // would first wait for the successor.
        node.stop.check(Code::ClusterDown, Outcome::NotStored)?;
        node.watch_and_get(key, &mut watched, state)
    };
    let run = run_once(script, call, node, &mut watch_and_get)?;

    // Commit even if the script has failed or has only read. Its earlier writes must stay, and its
    // result may be due to an inconsistent read, in which case the commit fails.
    if node.execute_script_writes(&watched, &run.writes, state)?.is_none() {
        return Ok(None);
    }
    run.result.map(Some)
}

/// A run of a script that has ended, and is yet to be committed.
struct FinishedRun {
    writes: Vec<ScriptWrite>,
    /// An `Err` means that the script has exceeded a limit, and then there are no writes.
    result: Result<ScriptReply>,
}

/// Runs a script without storing anything. Fails if the node cannot execute one of its commands.
fn run_once(
    script: &ParsedScript,
    call: &ScriptCall,
    node: &Node,
    watch_and_get: &mut WatchAndGet,
) -> Result<FinishedRun> {
    // A script may compute an expiry from the current time, by itself or with a command.
    clock::global().wait_while_lagging()?;

    let keys: Vec<Value> = call.keys.iter().map(Value::from).collect();
    let argv: Vec<Value> = call.arguments.iter().map(Value::from).collect();
    let budget = Budget::new(budget::TIME_MAX);

    let mut transaction = ScriptTransaction::new(node, call, watch_and_get);
    let run =
        evaluator::run(&script.tree, keys, argv, budget, &mut |args| transaction.execute(args));

    let reply = match run.result {
        Ok(reply) => reply,
        Err(error) if transaction.is_aborted() => return Err(error),
        // The error for a limit comes from the server, and so promises that nothing was changed.
        Err(error) if run.has_hit_limit => {
            return Ok(FinishedRun { writes: Vec::new(), result: Err(error) });
        }
        // The script's own error is a result like any other, and promises nothing.
        Err(error) => {
            let error = lines::add_line(error, &script.source, run.error_offset);
            ScriptReply::Plain(OpResult::Error(error.to_string()))
        }
    };
    Ok(FinishedRun { writes: transaction.into_writes(), result: Ok(reply) })
}

#[cfg(test)]
mod tests;
