//! Redis transactions: `MULTI`, some commands, and `EXEC`.
//!
//! A program fills a pipeline with `SET a 1` and `INCR b`. By default, several libraries wrap it in
//! `MULTI` and `EXEC`, and send all four requests before they read any reply. The two commands must
//! then take effect together or not at all.
//!
//! After `MULTI`, the connection queues requests and replies `QUEUED`. `EXEC` collects the
//! mutations of all queued data commands, and submits them to the node as one *atomic request*.
//! `WATCH` adds *optimistic concurrency control*: the request fails if a watched key has changed.
//!
//! ## Invariants
//!
//! - A standalone node, or a Raft cluster, executes a transaction atomically. In eventual mode, it
//!   is only atomic on the node that receives it. A node with peers therefore refuses a transaction
//!   that watches a key or contains a read-modify-write, such as `INCR`, and changes nothing.
//! - That refusal comes from `EXEC`, not from `MULTI`. The node may gain a peer between the two.
//!   Also, phpredis and Predis do not expect `MULTI` to fail, and would match every later reply to
//!   the wrong command.
//! - After a refused `WATCH`, the next transaction changes nothing. Some clients ignore the reply
//!   to `WATCH`, and would otherwise overwrite the very change that they wanted to detect.
//! - Queued server commands run after the atomic request, while the replies are written. So none
//!   that reads the data or the clock can be queued.
//!
//! ## What is left out
//!
//! The only server commands that can be queued are `ECHO`, `PING`, `UNWATCH`, and a `SELECT` of the
//! current database. As in Redis, there is no rollback: a command that fails during `EXEC` does not
//! undo the others.

use super::execute::Dispatcher;
use super::session::{ClientSession, NextAction};
use crate::base::clock::cluster_time_ms;
use crate::base::error::{Code, Error, Result};
use crate::command::ServerCommand::{self, *};
use crate::command::args::{OwnedArgs, Span};
use crate::command::operation::OpResult;
use crate::command::operation::atomic::check_atomic_limits;
use crate::command::{
    Args, DataCommand, ParsedCommand, ResultCombiner, find_command, parse_unsigned,
};
use crate::node::effect::Effect;
use crate::node::transaction::{Watched, exec_abort_error};

/// Redis's error text for a command that cannot be queued.
const NOT_ALLOWED: &str = "Command not allowed inside a transaction";

/// The watched keys and the queued requests of a connection.
#[derive(Debug, Default)]
pub struct Transaction {
    /// True from `MULTI` until `EXEC`, `DISCARD` or `RESET`.
    pub is_open: bool,
    /// The keys that the client has named in `WATCH`.
    pub watched: Watched,

    /// Set when a `WATCH` was refused, until the keys are unwatched.
    has_refused_watch: bool,
    /// Set when a request could not be queued. `EXEC` then aborts the transaction.
    has_failed: bool,
    /// The arguments of all queued requests, in one list. A [`ParsedCommand`] would borrow from
    /// the read buffer, so the queue keeps copies of the arguments, and `EXEC` parses them again.
    queued_args: OwnedArgs,
    /// For each queued request, the index in `queued_args` just after its last argument.
    request_ends: Vec<usize>,
    /// The memory that `queued_args` uses.
    queued_bytes: usize,
}

/// How `EXEC` produces the reply to one queued request.
enum QueuedReply<'a> {
    /// A data command, whose reply combines the next `result_count` results of the atomic request.
    FromResults { result_count: usize, combiner: ResultCombiner },
    /// A server command, or a request with an invalid argument. It is not part of the atomic
    /// request, and is handled when its reply is due.
    Deferred(Result<ParsedCommand<'a>>),
}

impl Transaction {
    /// Records that a request was refused. If a transaction is open, its `EXEC` will fail.
    pub fn mark_failed(&mut self) {
        if self.is_open {
            // The queue will never be executed, so free it now.
            *self = Transaction { is_open: true, has_failed: true, ..Transaction::default() };
        }
    }

    /// Records that a `WATCH` was refused, for whatever reason, so that the next `EXEC` aborts.
    pub fn mark_watch_refused(&mut self) {
        // As in Redis, a `WATCH` inside `MULTI` is an error that leaves the transaction alone.
        if !self.is_open {
            self.has_refused_watch = true;
        }
    }

    /// Handles a request inside `MULTI`. Returns `None` if its reply is `QUEUED`, or the command if
    /// it must be executed at once. After an error, the caller must mark the transaction as failed.
    fn queue_command<'a>(
        &mut self,
        args: Args<'a>,
        database: u8,
    ) -> Result<Option<ParsedCommand<'a>>> {
        match ParsedCommand::parse(args) {
            Ok(
                command @ ParsedCommand::Server(MULTI | EXEC | DISCARD | WATCH | QUIT | RESET, _),
            ) => {
                return Ok(Some(command));
            }
            // Refuse this even in a failed transaction. A client that got `QUEUED` would expect the
            // server to stop.
            Ok(ParsedCommand::Server(SHUTDOWN, _)) => return Err(Error::refused(NOT_ALLOWED)),

            // Clients take any reply to `EXEC` for the end of the transaction, so end it.
            Err(error) if args.get(0).eq_ignore_ascii_case(b"EXEC") => {
                *self = Transaction::default();
                return Err(exec_abort_error(&format!(" because of: {error}")));
            }

            // As in Redis, an unknown command or a wrong number of arguments aborts the
            // transaction. Any other invalid request is queued, and only fails itself.
            Err(error) if !has_known_name_and_arity(args) => return Err(error),

            // `EXEC` is going to fail anyway, so there is no need to keep the request.
            _ if self.has_failed => return Ok(None),

            // The keys of all queued requests belong to the current database.
            Ok(ParsedCommand::Server(SELECT, _)) => {
                if parse_unsigned(args.get(1)) != Some(database) {
                    return Err(Error::refused("SELECT another database before MULTI"));
                }
            }

            // These are queued below.
            Ok(ParsedCommand::Data(_) | ParsedCommand::Server(ECHO | PING | UNWATCH, _))
            | Err(_) => {}
            Ok(ParsedCommand::Server(name, _)) => return Err(cannot_queue_error(name)),
        }

        self.push_request(args)?;
        Ok(None)
    }

    /// Copies a request into the queue, unless the transaction would become too large.
    fn push_request(&mut self, args: Args) -> Result<()> {
        let request_bytes: usize = args.iter().map(|arg| arg.len() + size_of::<Span>()).sum();
        check_atomic_limits(self.queued_bytes + request_bytes, self.request_ends.len() + 1)?;

        for arg in args.iter() {
            self.queued_args.push(arg);
        }
        self.request_ends.push(self.queued_args.len());
        self.queued_bytes += request_bytes;
        Ok(())
    }
}

fn has_known_name_and_arity(args: Args) -> bool {
    find_command(args.get(0)).is_some_and(|spec| spec.accepts_arg_count(args.len()))
}

/// Returns the error for a server command that could not be part of the atomic request.
///
/// For example, `RENAME` must read its value before it can submit its writes, so it would miss an
/// earlier write of the same transaction. `DBSIZE` would run after the atomic request, and so could
/// count later writes of other clients.
fn cannot_queue_error(name: ServerCommand) -> Error {
    Error::refused(format!(
        "{NOT_ALLOWED}: {name:?} cannot be atomic together with queued commands; send it before \
         MULTI or after EXEC"
    ))
}

/// A pool may have given the connection to another user since the `WATCH`. That user has done
/// nothing wrong, and must learn that a retry is safe.
fn refused_watch_error() -> Error {
    Error::nothing_changed(
        Code::TransactionAborted,
        "Transaction discarded because an earlier WATCH on this connection was refused. It is \
         safe to retry",
    )
}

impl Dispatcher<'_> {
    /// Executes a request, or queues it if a transaction is open. Writes the reply in either case.
    pub(super) fn execute_or_queue(&mut self, args: Args) -> NextAction {
        let database_check = self.session.check_database(args.get(0));
        if args.get(0).eq_ignore_ascii_case(b"SELECT") {
            self.session.note_select(args.skip(1).iter(), self.node);
        }

        let ClientSession { transaction, state, .. } = &mut *self.session;
        let command = if transaction.is_open {
            match database_check.and_then(|()| transaction.queue_command(args, state.database)) {
                Ok(None) => {
                    state.commands += 1;
                    *state.effect_mut() = Effect::None;
                    self.reply.result(&OpResult::Status("QUEUED".into()));
                    return NextAction::Continue;
                }
                Ok(Some(command)) => Ok(command),
                Err(error) => {
                    // An invalid `EXEC` has closed the transaction.
                    self.session.update_fast_path(self.node);
                    Err(error)
                }
            }
        } else {
            let command = database_check.and_then(|()| ParsedCommand::parse(args));
            if command.is_err() && args.get(0).eq_ignore_ascii_case(b"WATCH") {
                transaction.mark_watch_refused();
            }
            command
        };

        // Given an error, this also marks an open transaction as failed.
        self.execute_and_reply(command)
    }

    /// Executes `MULTI`, `DISCARD`, `WATCH` or `UNWATCH`.
    pub(super) fn execute_transaction_control(
        &mut self,
        name: ServerCommand,
        args: Args,
    ) -> Result<()> {
        let ClientSession { transaction, state, .. } = &mut *self.session;

        match name {
            MULTI => {
                if transaction.is_open {
                    return Err(Error::refused("MULTI calls can not be nested"));
                }
                transaction.is_open = true;
            }
            DISCARD => {
                if !transaction.is_open {
                    return Err(Error::refused("DISCARD without MULTI"));
                }
                *transaction = Transaction::default();
            }
            WATCH => {
                if transaction.is_open {
                    return Err(Error::refused("WATCH inside MULTI is not allowed"));
                }
                // The client relies on `EXEC` to detect a change. A node that cannot promise that
                // refuses here, before the client has done its work.
                self.node.watch(args.skip(1).iter(), &mut transaction.watched, state)?;

                // The keys are watched even if the batch fails, and `OK` reveals nothing of them.
                // If a version turns out to be stale, `EXEC` aborts.
                *state.effect_mut() = Effect::None;
            }
            // `UNWATCH`
            _ => *transaction = Transaction::default(),
        }
        Ok(())
    }

    /// Executes `EXEC`, and writes its reply: a list with the reply to each queued request.
    pub(super) fn execute_transaction(&mut self) -> Result<()> {
        if !self.session.transaction.is_open {
            return Err(Error::refused("EXEC without MULTI"));
        }

        // Whatever its outcome, `EXEC` ends the transaction and unwatches all keys.
        let transaction = std::mem::take(&mut self.session.transaction);
        if transaction.has_failed {
            return Err(exec_abort_error(" because of previous errors."));
        }

        // Null makes a client start over. If no `WATCH` has succeeded, the next one may well be
        // refused too, so only an error keeps the client from retrying for ever.
        if transaction.has_refused_watch {
            if transaction.watched.is_empty() {
                return Err(refused_watch_error());
            }
            self.reply.result(&OpResult::NullList);
            return Ok(());
        }
        self.execute_queued_requests(&transaction)
    }

    /// Executes the requests of a transaction that has ended, and writes the reply to its `EXEC`.
    fn execute_queued_requests(&mut self, transaction: &Transaction) -> Result<()> {
        // Collect the mutations of all data commands into one atomic request.
        let mut mutations = Vec::new();
        let mut replies = Vec::new();
        let mut has_flushdb = false;
        let mut start = 0;
        for &end in &transaction.request_ends {
            let args = transaction.queued_args.range(start..end);
            start = end;

            match ParsedCommand::parse(args) {
                Ok(ParsedCommand::Data(command)) => {
                    if matches!(command, DataCommand::FlushDb) {
                        has_flushdb = true;
                    }
                    let (command_mutations, combiner) = command.into_mutations();
                    let result_count = command_mutations.len();
                    mutations.extend(command_mutations);
                    replies.push(QueuedReply::FromResults { result_count, combiner });
                }
                other => replies.push(QueuedReply::Deferred(other)),
            }
        }

        let state = &mut self.session.state;
        let results = if has_flushdb {
            self.node.execute_watched_with_flushdb(&transaction.watched, &mutations, state)?
        } else {
            self.node.execute_watched(&transaction.watched, &mutations, state)?
        };

        let Some(results) = results else {
            // A watched key has changed, so nothing was executed.
            self.reply.result(&OpResult::NullList);
            return Ok(());
        };

        for (mutation, result) in mutations.iter().zip(&results) {
            if let Some(operation) = mutation.operation() {
                state.count_if_read(operation, result);
            }
        }
        self.write_transaction_replies(replies, results);
        Ok(())
    }

    /// Distributes the results of the atomic request, one for each mutation, over the replies.
    fn write_transaction_replies(&mut self, replies: Vec<QueuedReply>, results: Vec<OpResult>) {
        self.reply.list(replies.len());

        // Read the clock once, so that all `TTL`s count from the same instant.
        let now_ms = cluster_time_ms();

        let mut results = results.into_iter();
        for reply in replies {
            match reply {
                QueuedReply::FromResults { result_count, combiner } => {
                    let command_results = results.by_ref().take(result_count).collect();
                    self.reply.result(&combiner.combine(command_results, || now_ms));
                }
                QueuedReply::Deferred(command) => {
                    // No command that can be queued blocks, closes the connection, or fails in the
                    // middle of its reply. So only an error matters here. It becomes an element of
                    // the reply, and does not make the `EXEC` fail.
                    if let Err(error) = command.and_then(|command| self.execute(command)) {
                        self.reply.error(&error.refusal());
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
