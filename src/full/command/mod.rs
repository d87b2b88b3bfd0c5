//! Commands: from the arguments of a request to operations on keys.
//!
//! A client sends `SET name Dylan EX 60`. That request must mean the same over every protocol,
//! inside a transaction or a script, and whether this node executes it or forwards it to a Raft
//! leader. So this module defines each command once, without reference to a store, a node or a
//! socket.
//!
//! [`ParsedCommand::parse`] validates the arguments. It translates a *data command*, which reads or
//! writes keys, into [`Operation`]s. Each operation is a pure function from the old value of one
//! key to its new value and a result:
//!
//! ```text
//! SET name Dylan EX 60 ─► ParsedCommand ─► Operation: set "name" to "Dylan", expiring in 60 s
//!                                              │ evaluate
//!                            old value, time ──┴─► new value, result
//! ```
//!
//! Any other command, such as `PING` or `INFO`, is a *server command*. This module checks only its
//! number of arguments and its keys, and [`crate::server`] executes it by name.
//!
//! Where Redis has an error for the same mistake, the text is that of Redis, because client
//! libraries match on it. A few errors add a hint. Of Redis's data types, only strings exist here.
//!
//! # Reading order
//!
//! Start with [`args`], the arguments of a request, and [`operation`], which says what happens to a
//! key. The rest is for reference: `table` lists all commands, `data` and `options` parse the data
//! commands, and `errors` builds the replies to malformed requests. `manual` and `suggestions`
//! supply the texts for `HELP` and for unknown commands, and `secrets` knows which commands can
//! carry a password.

pub mod args;
pub(crate) mod data;
mod errors;
mod manual;
pub mod operation;
mod options;
pub(crate) mod secrets;
mod suggestions;
pub(crate) mod table;

pub use args::Args;
pub(crate) use data::{DataCommand, ResultCombiner};
pub(crate) use errors::{BEFORE_QUOTED_ARGS, UNKNOWN_COMMAND};
pub(crate) use errors::{no_such_subcommand, unknown_command_or_arity_error, unsupported_option};
pub(crate) use manual::{argument_help, command_topics, reason_for_missing};
pub(crate) use secrets::{is_secret_command, redact_command};
#[doc(hidden)] // Public only for the binary.
pub use suggestions::is_within_edits;
pub(crate) use suggestions::{suggest_command, unknown_command_advice};
pub(crate) use table::{CommandSpec, KeyPositions, ServerCommand, TABLE, find_command};

use crate::base::error::Result;
use crate::config::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use errors::{empty_key_error, key_too_long_error, too_long_error};
use operation::{Action, Operation};
use table::CommandKind;

/// A parsed request. It borrows its keys and values from the connection's read buffer.
#[derive(Clone, Debug)]
#[doc(hidden)]
pub enum ParsedCommand<'a> {
    /// A command that reads or writes keys.
    Data(DataCommand<'a>),
    /// Any other command, with all arguments of the request, including the name. Their number
    /// matches the command's arity.
    Server(ServerCommand, Args<'a>),
}

impl<'a> ParsedCommand<'a> {
    /// Parses a request, whose first argument is the command's name in upper or lower case.
    ///
    /// # Panics
    ///
    /// Panics if `args` is empty.
    pub fn parse(args: Args<'a>) -> Result<ParsedCommand<'a>> {
        let name = args.get(0);

        // Most requests are a plain `GET` or `SET`, so these skip the search of the table.
        if args.len() == 2 && name.eq_ignore_ascii_case(b"GET") {
            let key = validate_key(args.get(1))?;
            return Ok(ParsedCommand::Data(DataCommand::Get { key }));
        }
        if args.len() == 3
            && (name.eq_ignore_ascii_case(b"SET") || name.eq_ignore_ascii_case(b"PUT"))
        {
            let key = validate_key(args.get(1))?;
            let value = validate_value(args.get(2))?;
            return Ok(ParsedCommand::Data(DataCommand::Single(Operation::put(key, value))));
        }

        // `PUT greeting hello world` most likely lacks quotes. This error says so, which an arity
        // error would not.
        if args.len() > 3 && name.eq_ignore_ascii_case(b"PUT") {
            return Err(unsupported_option(name, args.get(3)));
        }

        let spec = match find_command(name) {
            Some(spec) if spec.accepts_arg_count(args.len()) => spec,
            _ => return Err(unknown_command_or_arity_error(args)),
        };
        for index in spec.key_indexes(args.len()) {
            validate_key(args.get(index))?;
        }

        match spec.kind {
            CommandKind::Data(name) => data::parse(name, args).map(ParsedCommand::Data),
            CommandKind::Server(name) => Ok(ParsedCommand::Server(name, args)),
        }
    }
}

/// Parses an argument as a number without a sign. Returns `None` if it is anything else, or does
/// not fit into `T`.
pub(crate) fn parse_unsigned<T: std::str::FromStr>(arg: &[u8]) -> Option<T> {
    // `str::parse` would accept a leading plus sign.
    if !arg.first()?.is_ascii_digit() {
        return None;
    }
    std::str::from_utf8(arg).ok()?.parse().ok()
}

/// Applies the parser's limits on keys and values to an operation that may not come from it.
#[inline]
pub(crate) fn validate_operation(operation: &Operation) -> Result<()> {
    validate_key(operation.key)?;

    match operation.action {
        Action::Set { value, .. }
        | Action::Delete { only: Some(value), .. }
        | Action::IncrByFloat(value)
        | Action::Append(value)
        | Action::SetRange { value, .. } => validate_value(value).map(drop),
        Action::Delete { only: None, .. }
        | Action::SetExpiry { .. }
        | Action::IncrBy(_)
        | Action::Read(_)
        | Action::SkipIfExists(_) => Ok(()),
    }
}

/// Returns the argument if its length is valid for a key.
#[inline(always)]
fn validate_key(arg: &[u8]) -> Result<&[u8]> {
    match arg.len() {
        0 => Err(empty_key_error()),
        1..=KEY_BYTES_MAX => Ok(arg),
        _ => Err(key_too_long_error(arg)),
    }
}

/// Returns the argument if its length is valid for a value.
#[inline]
fn validate_value(arg: &[u8]) -> Result<&[u8]> {
    if arg.len() > VALUE_BYTES_MAX {
        return Err(too_long_error("value", arg.len(), VALUE_BYTES_MAX));
    }
    Ok(arg)
}

#[cfg(test)]
mod tests;
