//! Data commands: how each one maps to operations, and their results to its reply.
//!
//! `DEL a b c` becomes three deletes. Each returns 1 or 0, and the client gets their sum. `TTL a`
//! becomes a read of the key's expiry, from which the reply subtracts the current time. So about
//! forty commands need only the nine [`Action`]s, and a [`ResultCombiner`] does the rest.
//!
//! The combiner runs on the node that the client is connected to. Only the operations travel to a
//! Raft leader, so a command that adds no new action needs no change to the peer protocol.

use super::operation::atomic::msetnx_operations;
use super::operation::{
    Action, Expiry, ExpiryCondition, Mutation, OpResult, Operation, ResultKind,
};
use super::options::{TimeFormat, check_flush, parse_expire, parse_getex, parse_set, parse_setex};
use super::table::DataCommandName;
use super::{Args, unknown_command_or_arity_error, validate_value};
use crate::base::error::{Error, Result};
use crate::base::numbers::{decimal_sum, not_an_integer, parse_integer, saturating_usize};

/// A command that reads or writes keys. Its keys and values have valid lengths.
///
/// [`DataCommand::into_mutations`] can express every variant as `Multi`. The others exist so that
/// the server can execute them in a cheaper or more specific way outside a transaction.
#[derive(Clone, Debug)]
pub enum DataCommand<'a> {
    /// Reads one value.
    Get {
        /// The key to read.
        key: &'a [u8],
    },
    /// Reads a part of one value: see [`slice_range`].
    GetRange {
        /// The key to read.
        key: &'a [u8],
        /// The index of the first byte.
        start: i64,
        /// The index of the last byte.
        end: i64,
    },
    /// Executes one operation, whose result is the reply.
    Single(Operation<'a>),
    /// Reads several values.
    MGet {
        /// The keys to read.
        keys: Args<'a>,
        /// Whether each value is followed by its expiry, as for `MGETPXAT`.
        shows_expiry: bool,
    },
    /// Deletes all keys of the client's database.
    FlushDb,
    /// Executes a list of mutations, and combines their results into the reply.
    Multi(Vec<Mutation<'a>>, ResultCombiner),
}

impl<'a> DataCommand<'a> {
    /// Returns the command's mutations, and the way to combine their results.
    ///
    /// `FLUSHDB` becomes a `FLUSHALL`. The caller must keep it from the other databases.
    pub fn into_mutations(self) -> (Vec<Mutation<'a>>, ResultCombiner) {
        match self {
            DataCommand::Get { key } => {
                let read = Operation::read(key, ResultKind::OldValue);
                (vec![Mutation::Key(read)], ResultCombiner::First)
            }
            DataCommand::GetRange { key, start, end } => {
                let read = Operation::read(key, ResultKind::OldValue);
                (vec![Mutation::Key(read)], ResultCombiner::Range(start, end))
            }
            DataCommand::Single(operation) => {
                (vec![Mutation::Key(operation)], ResultCombiner::First)
            }
            DataCommand::MGet { keys, shows_expiry } => {
                let mut reads = Vec::with_capacity(keys.len());
                for key in keys.iter() {
                    reads.push(Mutation::Key(Operation::read(key, ResultKind::OldValue)));
                    if shows_expiry {
                        reads.push(Mutation::Key(Operation::read(key, ResultKind::Expiry)));
                    }
                }
                (reads, ResultCombiner::List)
            }
            DataCommand::FlushDb => (vec![Mutation::FlushAll], ResultCombiner::First),
            DataCommand::Multi(mutations, combiner) => (mutations, combiner),
        }
    }
}

/// Parses a data command. The caller has checked its arity and validated its keys.
pub(super) fn parse(name: DataCommandName, args: Args<'_>) -> Result<DataCommand<'_>> {
    use DataCommandName::*;
    use TimeFormat::*;

    Ok(match name {
        // Reads.
        GET => DataCommand::Get { key: args.get(1) },
        MGET => DataCommand::MGet { keys: args.skip(1), shows_expiry: false },
        MGETPXAT => DataCommand::MGet { keys: args.skip(1), shows_expiry: true },
        GETRANGE => {
            let (start, end) = (integer_arg(args, 2)?, integer_arg(args, 3)?);
            DataCommand::GetRange { key: args.get(1), start, end }
        }
        STRLEN => read(args, ResultKind::Length, ResultCombiner::First),
        TYPE => read(args, ResultKind::Flag, ResultCombiner::Type),
        EXISTS => {
            let reads = args.skip(1).iter().map(|key| Operation::read(key, ResultKind::Flag));
            multi(reads, ResultCombiner::Sum)
        }

        // Writes of a whole value. Only a `SET` with options, such as `SET name Dylan EX 60`,
        // reaches the first arm. `ParsedCommand::parse` handles a plain `SET` and every `PUT`.
        PUT | SET => write(args, parse_set(args)?),
        SETEX => write(args, parse_setex(args, Seconds)?),
        PSETEX => write(args, parse_setex(args, Millis)?),
        SETNX => write(args, parse_setnx(args)?),
        GETSET => write(args, parse_getset(args)?),
        MSET => {
            let puts = parse_pairs(args)?.map(|(key, value)| Operation::put(key, value));
            multi(puts, ResultCombiner::Ok)
        }
        MSETNX => multi(msetnx_operations(parse_pairs(args)?), ResultCombiner::LastSucceeded),

        // Writes that modify the old value.
        INCR => write(args, Action::IncrBy(1)),
        DECR => write(args, Action::IncrBy(-1)),
        INCRBY => write(args, Action::IncrBy(integer_arg(args, 2)?)),
        DECRBY => write(args, parse_decrby(args)?),
        INCRBYFLOAT => write(args, parse_incrbyfloat(args)?),
        APPEND => write(args, Action::Append(validate_value(args.get(2))?)),
        SETRANGE => write(args, parse_setrange(args)?),

        // Deletes.
        DELETE => write(args, Action::Delete { only: None, answer: ResultKind::OkOrNull }),
        GETDEL => write(args, Action::Delete { only: None, answer: ResultKind::OldValue }),
        DELIFEQ => {
            let if_equals = Some(validate_value(args.get(2))?);
            write(args, Action::Delete { only: if_equals, answer: ResultKind::Flag })
        }
        DEL | UNLINK => multi(args.skip(1).iter().map(Operation::delete), ResultCombiner::Sum),
        FLUSHDB => {
            check_flush(args)?;
            DataCommand::FlushDb
        }
        FLUSHALL => {
            check_flush(args)?;
            DataCommand::Multi(vec![Mutation::FlushAll], ResultCombiner::Ok)
        }

        // Expiries.
        TTL => read_expiry(args, Seconds),
        PTTL => read_expiry(args, Millis),
        EXPIRETIME => read_expiry(args, UnixSeconds),
        PEXPIRETIME => read_expiry(args, UnixMillis),
        EXPIRE => write(args, parse_expire(args, Seconds)?),
        PEXPIRE => write(args, parse_expire(args, Millis)?),
        EXPIREAT => write(args, parse_expire(args, UnixSeconds)?),
        PEXPIREAT => write(args, parse_expire(args, UnixMillis)?),
        PERSIST => write(args, PERSIST_ACTION),
        GETEX if args.len() == 2 => DataCommand::Get { key: args.get(1) },
        GETEX => write(args, parse_getex(args)?),
    })
}

/// `PERSIST key` removes an expiry, and returns whether there was one.
const PERSIST_ACTION: Action = Action::SetExpiry {
    expiry: Expiry::Never,
    only: ExpiryCondition::IfSet,
    answer: ResultKind::Flag,
};

/// Builds a command that reads the key in argument 1.
fn read(args: Args<'_>, kind: ResultKind, combiner: ResultCombiner) -> DataCommand<'_> {
    multi([Operation::read(args.get(1), kind)], combiner)
}

/// Builds a command that reads the expiry of the key in argument 1.
fn read_expiry(args: Args<'_>, format: TimeFormat) -> DataCommand<'_> {
    read(args, ResultKind::Expiry, ResultCombiner::Expiry(format))
}

/// Builds a command that changes the key in argument 1.
fn write<'a>(args: Args<'a>, action: Action<'a>) -> DataCommand<'a> {
    DataCommand::Single(Operation { key: args.get(1), action })
}

fn multi<'a>(
    operations: impl IntoIterator<Item = Operation<'a>>,
    combiner: ResultCombiner,
) -> DataCommand<'a> {
    DataCommand::Multi(operations.into_iter().map(Mutation::Key).collect(), combiner)
}

fn integer_arg(args: Args<'_>, index: usize) -> Result<i64> {
    parse_integer(args.get(index)).ok_or_else(not_an_integer)
}

/// Parses `SETNX key value`.
fn parse_setnx(args: Args<'_>) -> Result<Action<'_>> {
    Ok(Action::Set {
        value: validate_value(args.get(2))?,
        expiry: Expiry::Never,
        must_exist: Some(false),
        answer: ResultKind::Flag,
    })
}

/// Parses `GETSET key value`.
fn parse_getset(args: Args<'_>) -> Result<Action<'_>> {
    Ok(Action::Set {
        value: validate_value(args.get(2))?,
        expiry: Expiry::Never,
        must_exist: None,
        answer: ResultKind::OldValue,
    })
}

/// Parses `MSET key value [key value ...]` or `MSETNX`, and returns the keys with their values.
fn parse_pairs(args: Args<'_>) -> Result<impl Iterator<Item = (&[u8], &[u8])> + Clone> {
    let keys_and_values = args.skip(1);

    // The table's arity ensures at least one pair, but cannot require an even count.
    if !keys_and_values.len().is_multiple_of(2) {
        return Err(unknown_command_or_arity_error(args));
    }

    for (_key, value) in keys_and_values.pairs() {
        validate_value(value)?;
    }
    Ok(keys_and_values.pairs())
}

/// Parses `DECRBY key decrement`.
fn parse_decrby(args: Args<'_>) -> Result<Action<'_>> {
    match integer_arg(args, 2)?.checked_neg() {
        Some(increment) => Ok(Action::IncrBy(increment)),
        None => Err(Error::refused("decrement would overflow")),
    }
}

/// Parses `INCRBYFLOAT key increment`.
fn parse_incrbyfloat(args: Args<'_>) -> Result<Action<'_>> {
    let increment = args.get(2);

    // The action keeps the number as text. Adding it to zero checks that the text is valid.
    decimal_sum(b"0", increment)?;
    Ok(Action::IncrByFloat(increment))
}

/// Parses `SETRANGE key offset value`.
fn parse_setrange(args: Args<'_>) -> Result<Action<'_>> {
    let Ok(offset) = u64::try_from(integer_arg(args, 2)?) else {
        return Err(Error::refused("offset is out of range"));
    };

    let value = validate_value(args.get(3))?;
    Ok(Action::SetRange { offset: saturating_usize(offset), value })
}

/// How the results of a command's operations become the result of the command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResultCombiner {
    /// `OK`, whatever the results are. The caller need not collect them.
    Ok,
    /// The result of the command's only operation.
    First,
    /// A list of all results.
    List,
    /// The sum of the results, which are integers.
    Sum,
    /// 1 if the last result is `OK`, and 0 otherwise.
    LastSucceeded,
    /// For `TYPE`: `string` if the key exists, and `none` otherwise.
    Type,
    /// For `GETRANGE`: the part of the value from the first index to the second, inclusive.
    Range(i64, i64),
    /// For `TTL` and its relatives: the expiry of the value, in the format that the client wants.
    Expiry(TimeFormat),
}

impl ResultCombiner {
    /// Computes the result of a command from the results of its operations. `now_ms` is a function
    /// so that the clock is read only for a time to live.
    pub fn combine(self, mut results: Vec<OpResult>, now_ms: impl FnOnce() -> u64) -> OpResult {
        match self {
            ResultCombiner::Ok => OpResult::Ok,
            ResultCombiner::First => results.pop().unwrap_or(OpResult::Ok),
            ResultCombiner::List => OpResult::List(results),
            ResultCombiner::Sum => OpResult::Integer(sum_integers(&results)),
            ResultCombiner::LastSucceeded => OpResult::flag(results.last() == Some(&OpResult::Ok)),
            ResultCombiner::Type => {
                let exists = sum_integers(&results) > 0;
                let type_name = if exists { "string" } else { "none" };
                OpResult::Status(type_name.into())
            }
            ResultCombiner::Range(start, end) => match results.pop() {
                Some(OpResult::Bytes(value)) => {
                    OpResult::Bytes(slice_range(&value, start, end).to_vec())
                }
                // Redis treats a missing key like an empty value here.
                _ => OpResult::Bytes(Vec::new()),
            },
            ResultCombiner::Expiry(format) => match results.pop() {
                Some(OpResult::Integer(expiry_ms)) if expiry_ms >= 0 => {
                    let start_ms = if format.is_absolute() { 0 } else { now_ms() as i64 };
                    let millis = expiry_ms.saturating_sub(start_ms).max(0);
                    let time = if format.is_millis() { millis } else { round_to_seconds(millis) };
                    OpResult::Integer(time)
                }
                // The codes for "no expiry" and "no value" are the same in every format.
                code => code.unwrap_or(OpResult::Ok),
            },
        }
    }
}

fn sum_integers(results: &[OpResult]) -> i64 {
    let mut sum = 0;
    for result in results {
        if let OpResult::Integer(number) = result {
            sum += number;
        }
    }
    sum
}

/// Rounds to the nearest second, as Redis does.
fn round_to_seconds(millis: i64) -> i64 {
    millis.saturating_add(500) / 1_000
}

/// Returns the bytes from `start` to `end` inclusive, by the rules of Redis's `GETRANGE`. A
/// negative index counts from the end of the value, and the range is clamped to the value.
pub(crate) fn slice_range(value: &[u8], start: i64, end: i64) -> &[u8] {
    // Check this before clamping, which could move both ends to the first byte.
    let is_reversed = start < 0 && end < 0 && start > end;
    if is_reversed {
        return &[];
    }

    let len = value.len() as i64;
    let first = if start < 0 { (len + start).max(0) } else { start };
    let last = if end < 0 { (len + end).max(0) } else { end };
    let last = last.min(len - 1);

    if first > last { &[] } else { &value[first as usize..=last as usize] }
}
