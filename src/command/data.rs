//! Commands that read or write keys: words become operations.

use super::operation::together::put_new;
use super::operation::{Action, Answer, Expiry, ExpiryCondition, Operation, Shape};
use super::table::DataName;
use super::{Words, no_such_command, shortened, unsupported_option};
use crate::config::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use crate::error::{Error, Result};
use crate::numbers::{decimal_sum, integer, not_an_integer};

/// A command about keys. The lengths of its keys and values have been checked.
#[derive(Clone, Debug)]
pub enum DataCommand<'a> {
    /// Reads a value.
    Get {
        /// The key.
        key: &'a [u8],
    },
    /// Changes one key.
    Change(Operation<'a>),
    /// Reads several values, each with its expiry or without.
    MGet {
        /// The keys.
        keys: Words<'a>,
        /// Whether it is `MGETPXAT`.
        shows_expiry: bool,
    },
    /// Deletes the keys of one database.
    FlushDb,
    /// Any other: its operations, and how their answers are shown.
    Several(Vec<Operation<'a>>, AnswerAs),
}

/// How a command shows the answers to its operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AnswerAs {
    /// As `OK`, whatever they are.
    Done,
    /// The first one, as it is.
    First,
    /// As a list.
    List,
    /// As their sum.
    Sum,
    /// As 1 if the last one is `OK`, and otherwise as 0.
    IsDone,
    /// As `string` if the key exists, and otherwise as `none`.
    Type,
    /// As a part of the value: its first and its last byte.
    Range(i64, i64),
    /// As the expiry of the value.
    Expiry {
        /// Whether it is in milliseconds; otherwise in seconds.
        in_ms: bool,
        /// Whether it is a time since 1970; otherwise the time that is left.
        is_time: bool,
    },
}

impl<'a> DataCommand<'a> {
    /// The operations of the command, and how their answers are shown.
    pub fn operations(self) -> (Vec<Operation<'a>>, AnswerAs) {
        match self {
            DataCommand::Get { key } => (vec![Operation::read(key, Shape::Old)], AnswerAs::First),
            DataCommand::Change(operation) => (vec![operation], AnswerAs::First),
            DataCommand::FlushDb => (vec![Operation::FLUSH], AnswerAs::First),
            DataCommand::Several(operations, answer_as) => (operations, answer_as),
            DataCommand::MGet { keys, shows_expiry } => {
                let shapes =
                    if shows_expiry { &[Shape::Old, Shape::Expiry][..] } else { &[Shape::Old] };
                let read = |key| shapes.iter().map(move |shape| Operation::read(key, *shape));
                (keys.iter().flat_map(read).collect(), AnswerAs::List)
            }
        }
    }
}

impl AnswerAs {
    /// The answer to a command, from those to its operations.
    pub fn of(self, mut answers: Vec<Answer>, now_ms: u64) -> Answer {
        let number =
            |answer: &Answer| if let Answer::Integer(number) = answer { *number } else { 0 };
        let sum: i64 = answers.iter().map(number).sum();
        match self {
            AnswerAs::Done => Answer::Done,
            AnswerAs::List => Answer::List(answers),
            AnswerAs::Sum => Answer::Integer(sum),
            AnswerAs::IsDone => Answer::Integer((answers.last() == Some(&Answer::Done)).into()),
            AnswerAs::Type => Answer::Word(if sum > 0 { "string" } else { "none" }.into()),
            AnswerAs::Range(start, end) => match answers.pop() {
                Some(Answer::Value(value)) => Answer::Value(range_of(&value, start, end).into()),
                _ => "".into(),
            },
            // There is an expiry: a negative number says that there is none.
            AnswerAs::Expiry { in_ms, is_time } if sum >= 0 => {
                let began_ms = if is_time { 0 } else { now_ms as i64 };
                let ms = sum.saturating_sub(began_ms).max(0);
                // Rounded to the nearest second, as in Redis.
                Answer::Integer(if in_ms { ms } else { ms.saturating_add(500) / 1_000 })
            }
            AnswerAs::Expiry { .. } | AnswerAs::First => answers.pop().unwrap_or(Answer::Done),
        }
    }
}

/// `GETRANGE`: the range includes both ends, and negative ones count from the end of the value.
fn range_of(value: &[u8], start: i64, end: i64) -> &[u8] {
    let len = value.len() as i64;
    let place = |place: i64| if place < 0 { (len + place).max(0) } else { place };
    let (from, to) = (place(start), place(end).min(len - 1));
    // As in Redis, an end before the value counts as the first byte, except in a reversed range.
    let is_empty = from > to || (end < 0 && start < 0 && start > end);
    if is_empty { &[] } else { &value[from as usize..=to as usize] }
}

/// Parses a command about keys. Its row allows this number of words, and its keys were checked.
pub(super) fn parse(name: DataName, words: Words<'_>) -> Result<DataCommand<'_>> {
    use DataCommand::Several;
    use DataName::*;
    let (word, rest) = (|index| words.get(index), words.from(1));
    let int = |index| integer(word(index)).ok_or_else(not_an_integer);
    let read_each = |shape| rest.iter().map(|key| Operation::read(key, shape)).collect();
    let read = |shape, answer_as| Several(vec![Operation::read(word(1), shape)], answer_as);
    let change = |action| DataCommand::Change(Operation { key: word(1), action });
    let set = |word, expiry, must_exist, answer| {
        value(word).map(|value| change(Action::Set { value, expiry, must_exist, answer }))
    };
    let expire = |expiry, only| change(Action::SetExpiry { expiry, only, answer: Shape::Count });
    Ok(match name {
        GET | GETEX if words.len() == 2 => DataCommand::Get { key: word(1) },
        GET | GETEX => change(get_and_expire(words.from(2))?),
        MGET | MGETPXAT => DataCommand::MGet { keys: rest, shows_expiry: name == MGETPXAT },
        GETRANGE => read(Shape::Old, AnswerAs::Range(int(2)?, int(3)?)),
        STRLEN => read(Shape::Length, AnswerAs::First),
        TYPE => read(Shape::Count, AnswerAs::Type),
        EXISTS => Several(read_each(Shape::Count), AnswerAs::Sum),
        TTL | PTTL | EXPIRETIME | PEXPIRETIME => {
            let in_ms = matches!(name, PTTL | PEXPIRETIME);
            read(Shape::Expiry, AnswerAs::Expiry { in_ms, is_time: !matches!(name, TTL | PTTL) })
        }
        PUT | SET => change(set_with_options(words)?),
        SETNX => set(word(2), Expiry::Never, Some(false), Shape::Count)?,
        GETSET => set(word(2), Expiry::Never, None, Shape::Old)?,
        SETEX | PSETEX => set(word(3), new_expiry(word(0), word(2), word(0))?, None, Shape::Done)?,
        MSET | MSETNX if !rest.len().is_multiple_of(2) => return Err(no_such_command(words)),
        MSET | MSETNX => {
            rest.pairs().try_for_each(|(_, word)| value(word).map(drop))?;
            let puts = rest.pairs().map(|(key, value)| Operation::put(key, value));
            match name {
                MSET => Several(puts.collect(), AnswerAs::Done),
                _ => Several(put_new(rest.pairs()).collect(), AnswerAs::IsDone),
            }
        }
        DELETE => change(Action::Delete { only: None, answer: Shape::Done }),
        GETDEL => change(Action::Delete { only: None, answer: Shape::Old }),
        DELIFEQ => change(Action::Delete { only: Some(value(word(2))?), answer: Shape::Count }),
        DEL | UNLINK => Several(rest.iter().map(Operation::delete).collect(), AnswerAs::Sum),
        FLUSHDB => check_flush(words).map(|()| DataCommand::FlushDb)?,
        FLUSHALL => check_flush(words).map(|()| Several(vec![Operation::FLUSH], AnswerAs::Done))?,
        EXPIRE | PEXPIRE | EXPIREAT | PEXPIREAT => {
            let only = expiry_condition(words.from(3))?;
            expire(any_expiry(word(0), word(2), word(0))?, only)
        }
        PERSIST => expire(Expiry::Never, ExpiryCondition::Some),
        INCR => change(Action::Add(1)),
        DECR => change(Action::Add(-1)),
        INCRBY => change(Action::Add(int(2)?)),
        DECRBY if int(2)? == i64::MIN => return Err(Error::refused("decrement would overflow")),
        DECRBY => change(Action::Add(-int(2)?)),
        INCRBYFLOAT => decimal_sum(b"0", word(2)).map(|_| change(Action::AddDecimal(word(2))))?,
        APPEND => change(Action::Append(value(word(2))?)),
        SETRANGE if int(2)? < 0 => return Err(Error::refused("offset is out of range")),
        SETRANGE => change(Action::SetRange { offset: int(2)? as usize, value: value(word(3))? }),
    })
}

/// `FLUSHALL [ASYNC|SYNC]`: both are the same here.
fn check_flush(words: Words<'_>) -> Result<()> {
    match words.len() {
        1 => Ok(()),
        2 if matches!(&*words.get(1).to_ascii_uppercase(), b"ASYNC" | b"SYNC") => Ok(()),
        2 => Err(unsupported_option(words.get(0), words.get(1))),
        _ => Err(no_such_command(words)),
    }
}

/// `SET key value [NX|XX] [GET] [EX s|PX ms|EXAT s|PXAT ms|KEEPTTL]`
fn set_with_options(words: Words<'_>) -> Result<Action<'_>> {
    let value = value(words.get(2))?;
    let (mut must_exist, mut answer, mut options) = (None, Shape::Done, words.from(3).iter());
    let (mut unit, mut time): (&[u8], &[u8]) = (b"", b"");
    while let Some(option) = options.next() {
        // As in Redis, an expiry may be repeated in the same unit, and the last one counts.
        let may_end = unit.is_empty() || unit.eq_ignore_ascii_case(option);
        match option.to_ascii_uppercase().as_slice() {
            b"NX" if must_exist != Some(true) => must_exist = Some(false),
            b"XX" if must_exist != Some(false) => must_exist = Some(true),
            b"GET" => answer = Shape::Old,
            b"KEEPTTL" if may_end => unit = option,
            b"EX" | b"PX" | b"EXAT" | b"PXAT" if may_end => {
                let no_time = "syntax error: a time is missing, as in EX 60";
                (unit, time) = (option, options.next().ok_or_else(|| Error::refused(no_time))?);
            }
            b"NX" | b"XX" | b"KEEPTTL" | b"EX" | b"PX" | b"EXAT" | b"PXAT" => {
                return Err(Error::refused("syntax error"));
            }
            _ => return Err(unsupported_option(b"SET", option)),
        }
    }
    // Checked last: Redis reports a wrong option before a wrong time.
    let expiry = match unit.to_ascii_uppercase().as_slice() {
        b"" => Expiry::Never,
        b"KEEPTTL" => Expiry::Keep,
        _ => new_expiry(unit, time, b"set")?,
    };
    Ok(Action::Set { value, expiry, must_exist, answer })
}

/// `GETEX key EX s|PX ms|EXAT s|PXAT ms|PERSIST`
fn get_and_expire(options: Words<'_>) -> Result<Action<'_>> {
    let (unit, time) = (options.get(0), options.get(options.len() - 1));
    // As for `SET`, the last one counts.
    let is_repeated = |words: usize| {
        let mut units = options.iter().step_by(words);
        options.len().is_multiple_of(words) && units.all(|it| it.eq_ignore_ascii_case(unit))
    };
    let (expiry, only) = match unit.to_ascii_uppercase().as_slice() {
        b"PERSIST" if is_repeated(1) => (Expiry::Never, ExpiryCondition::Some),
        b"EX" | b"PX" | b"EXAT" | b"PXAT" if is_repeated(2) => {
            (new_expiry(unit, time, b"getex")?, ExpiryCondition::Any)
        }
        _ => return Err(Error::refused("syntax error")),
    };
    Ok(Action::SetExpiry { expiry, only, answer: Shape::Old })
}

/// The condition of `EXPIRE` and similar commands on the old expiry: `[NX|XX|GT|LT]`, of which `XX`
/// may be combined with `GT` or `LT`.
fn expiry_condition(options: Words<'_>) -> Result<ExpiryCondition> {
    let words: Vec<Vec<u8>> = options.iter().map(<[u8]>::to_ascii_uppercase).collect();
    let known = [b"NX", b"XX", b"GT", b"LT"];
    if let Some(at) = words.iter().position(|word| !known.iter().any(|it| word == it)) {
        return Err(Error::refused(format!("Unsupported option {}", shortened(options.get(at)))));
    }
    let clash =
        |these| Error::refused(format!("{these} options at the same time are not compatible"));
    match known.map(|name| words.iter().any(|word| word == name)) {
        [false, false, false, false] => Ok(ExpiryCondition::Any),
        [true, false, false, false] => Ok(ExpiryCondition::None),
        [true, ..] => Err(clash("NX and XX, GT or LT")),
        [.., true, true] => Err(clash("GT and LT")),
        // A value without an expiry never gets a later one, so `XX` adds nothing.
        [.., true, false] => Ok(ExpiryCondition::Later),
        [_, true, _, true] => Ok(ExpiryCondition::SomeSooner),
        [.., true] => Ok(ExpiryCondition::Sooner),
        _ => Ok(ExpiryCondition::Some),
    }
}

/// Longest relative time, in milliseconds. A longer one could overflow when the current time is
/// added.
const AFTER_MS_MAX: i64 = i64::MAX - (1 << 48);

/// Parses the time of an option such as `EX`, which must be positive.
fn new_expiry(unit: &[u8], time: &[u8], command: &[u8]) -> Result<Expiry> {
    match any_expiry(unit, time, command)? {
        Expiry::At(..=0) | Expiry::After(..=0) => Err(invalid_time(command)),
        expiry => Ok(expiry),
    }
}

/// Parses the time of `EX`, `EXPIRE` and similar words. Words that start with `P` are in
/// milliseconds, the others in seconds. Words that end in `AT` count from 1970, the others from
/// now.
fn any_expiry(unit: &[u8], time: &[u8], command: &[u8]) -> Result<Expiry> {
    let unit = unit.to_ascii_uppercase();
    let factor = if unit.starts_with(b"P") { 1 } else { 1_000 };
    let ms = integer(time).ok_or_else(not_an_integer)?.checked_mul(factor);
    match ms {
        Some(ms) if unit.ends_with(b"AT") => Ok(Expiry::At(ms)),
        Some(ms @ ..=AFTER_MS_MAX) => Ok(Expiry::After(ms)),
        _ => Err(invalid_time(command)),
    }
}

fn invalid_time(command: &[u8]) -> Error {
    let command = String::from_utf8_lossy(command).to_lowercase();
    Error::refused(format!("invalid expire time in '{command}' command"))
}

#[inline(always)]
pub(super) fn key(word: &[u8]) -> Result<&[u8]> {
    match word.len() {
        0 => Err(Error::refused("key is empty")),
        1..=KEY_BYTES_MAX => Ok(word),
        len => Err(Error::refused(format!("key too long: {len} bytes, at most {KEY_BYTES_MAX}"))),
    }
}

#[inline]
pub(super) fn value(word: &[u8]) -> Result<&[u8]> {
    match word.len() {
        ..=VALUE_BYTES_MAX => Ok(word),
        len => {
            Err(Error::refused(format!("value too long: {len} bytes, at most {VALUE_BYTES_MAX}")))
        }
    }
}
