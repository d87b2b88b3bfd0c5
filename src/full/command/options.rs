//! Parsers for the data commands that take options or times.
//!
//! `SET name Al NX EX 30` has two options, which may come in any order and case. The parsers follow
//! Redis in which combinations they accept, and in which error they report first if a request has
//! several mistakes.

use super::errors::sanitize_for_error;
use super::operation::{Action, Expiry, ExpiryCondition, ResultKind};
use super::{Args, unknown_command_or_arity_error, unsupported_option, validate_value};
use crate::base::error::{Error, Result};
use crate::base::numbers::{not_an_integer, parse_integer};

/// The longest time to live, in milliseconds. The current time has at most 48 bits, so adding it to
/// this cannot overflow.
const TTL_MS_MAX: i64 = i64::MAX - (1 << 48);

/// The four ways in which a client can write an expiry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeFormat {
    /// Seconds from now, as in `EX`.
    Seconds,
    /// Milliseconds from now, as in `PX`.
    Millis,
    /// Seconds since 1970, as in `EXAT`.
    UnixSeconds,
    /// Milliseconds since 1970, as in `PXAT`.
    UnixMillis,
}

impl TimeFormat {
    /// Returns the format that an option of `SET` or `GETEX` selects, given in upper case.
    fn from_option(option: &[u8]) -> Option<TimeFormat> {
        match option {
            b"EX" => Some(TimeFormat::Seconds),
            b"PX" => Some(TimeFormat::Millis),
            b"EXAT" => Some(TimeFormat::UnixSeconds),
            b"PXAT" => Some(TimeFormat::UnixMillis),
            _ => None,
        }
    }

    pub(super) fn is_millis(self) -> bool {
        matches!(self, TimeFormat::Millis | TimeFormat::UnixMillis)
    }

    pub(super) fn is_absolute(self) -> bool {
        matches!(self, TimeFormat::UnixSeconds | TimeFormat::UnixMillis)
    }
}

/// Parses `SET key value [NX|XX] [GET] [EX s|PX ms|EXAT s|PXAT ms|KEEPTTL]`.
pub(super) fn parse_set(args: Args<'_>) -> Result<Action<'_>> {
    let value = validate_value(args.get(2))?;

    let mut must_exist = None;
    let mut answer = ResultKind::OkOrNull;
    let mut keeps_ttl = false;
    let mut format_and_time = None;

    let mut options = args.skip(3).iter();
    while let Some(option) = options.next() {
        let name = option.to_ascii_uppercase();

        if let Some(format) = TimeFormat::from_option(&name) {
            // `EX 10 EX 20` is valid and means `EX 20`, but `EX 10 PX 20` is a conflict.
            let has_other_format = format_and_time.is_some_and(|(other, _)| other != format);
            if keeps_ttl || has_other_format {
                return Err(syntax_error());
            }

            let Some(time) = options.next() else {
                return Err(Error::refused(
                    "syntax error: the expiry option needs a time, as in EX 60",
                ));
            };
            format_and_time = Some((format, time));
            continue;
        }

        match name.as_slice() {
            b"NX" if must_exist != Some(true) => must_exist = Some(false),
            b"XX" if must_exist != Some(false) => must_exist = Some(true),
            b"KEEPTTL" if format_and_time.is_none() => keeps_ttl = true,
            b"GET" => answer = ResultKind::OldValue,
            // A valid option that conflicts with an earlier one.
            b"NX" | b"XX" | b"KEEPTTL" => return Err(syntax_error()),
            _ => return Err(unsupported_option(b"SET", option)),
        }
    }

    // Parse the time last, because Redis reports an invalid option before an invalid time.
    let expiry = match format_and_time {
        Some((format, time)) => parse_positive_expiry(time, format, args.get(0))?,
        None if keeps_ttl => Expiry::Keep,
        None => Expiry::Never,
    };
    Ok(Action::Set { value, expiry, must_exist, answer })
}

/// Parses `SETEX key time value` or `PSETEX`.
pub(super) fn parse_setex(args: Args<'_>, format: TimeFormat) -> Result<Action<'_>> {
    let expiry = parse_positive_expiry(args.get(2), format, args.get(0))?;
    let value = validate_value(args.get(3))?;
    Ok(Action::Set { value, expiry, must_exist: None, answer: ResultKind::OkOrNull })
}

/// Parses `GETEX key EX s|PX ms|EXAT s|PXAT ms|PERSIST`, which must have at least one option.
///
/// As for `SET`, different options conflict. If one option is repeated, its last occurrence wins.
pub(super) fn parse_getex(args: Args<'_>) -> Result<Action<'_>> {
    let options = args.skip(2);
    let answer = ResultKind::OldValue;

    if options.iter().all(|option| option.eq_ignore_ascii_case(b"PERSIST")) {
        let condition = ExpiryCondition::IfSet;
        return Ok(Action::SetExpiry { expiry: Expiry::Never, only: condition, answer });
    }

    let name = options.get(0).to_ascii_uppercase();
    let format = TimeFormat::from_option(&name).ok_or_else(syntax_error)?;
    let each_has_a_time = options.len().is_multiple_of(2);
    let all_are_the_same = options.pairs().all(|(option, _)| option.eq_ignore_ascii_case(&name));
    if !each_has_a_time || !all_are_the_same {
        return Err(syntax_error());
    }

    let last_time = options.get(options.len() - 1);
    let expiry = parse_positive_expiry(last_time, format, args.get(0))?;
    Ok(Action::SetExpiry { expiry, only: ExpiryCondition::Always, answer })
}

/// Parses `EXPIRE key time [NX|XX|GT|LT]`, `PEXPIRE`, `EXPIREAT` or `PEXPIREAT`. The time may be in
/// the past, which deletes the key.
pub(super) fn parse_expire(args: Args<'_>, format: TimeFormat) -> Result<Action<'_>> {
    let condition = parse_expiry_condition(args.skip(3))?;
    let expiry = parse_expiry(args.get(2), format, args.get(0))?;
    Ok(Action::SetExpiry { expiry, only: condition, answer: ResultKind::Flag })
}

/// Parses the options of `EXPIRE`. Only `XX` can be combined with another, namely `GT` or `LT`.
fn parse_expiry_condition(options: Args<'_>) -> Result<ExpiryCondition> {
    let mut if_unset = false;
    let mut if_set = false;
    let mut if_later = false;
    let mut if_sooner = false;

    for option in options.iter() {
        match option.to_ascii_uppercase().as_slice() {
            b"NX" => if_unset = true,
            b"XX" => if_set = true,
            b"GT" => if_later = true,
            b"LT" => if_sooner = true,
            _ => {
                let option = sanitize_for_error(option);
                return Err(Error::refused(format!("Unsupported option {option}")));
            }
        }
    }

    if if_unset && (if_set || if_later || if_sooner) {
        return Err(incompatible_options_error("NX and XX, GT or LT"));
    }
    if if_later && if_sooner {
        return Err(incompatible_options_error("GT and LT"));
    }

    Ok(if if_unset {
        ExpiryCondition::IfUnset
    } else if if_later {
        // `GT` never holds for a value without an expiry, so it already implies `XX`.
        ExpiryCondition::Later
    } else if if_set && if_sooner {
        ExpiryCondition::IfSetAndSooner
    } else if if_sooner {
        ExpiryCondition::Sooner
    } else if if_set {
        ExpiryCondition::IfSet
    } else {
        ExpiryCondition::Always
    })
}

/// Checks `FLUSHALL [ASYNC|SYNC]` or `FLUSHDB [ASYNC|SYNC]`. The option has no effect here.
pub(super) fn check_flush(args: Args<'_>) -> Result<()> {
    match args.len() {
        1 => Ok(()),
        2 => match args.get(1).to_ascii_uppercase().as_slice() {
            b"ASYNC" | b"SYNC" => Ok(()),
            _ => Err(unsupported_option(args.get(0), args.get(1))),
        },
        _ => Err(unknown_command_or_arity_error(args)),
    }
}

/// Like [`parse_expiry`], but refuses zero and negative times.
fn parse_positive_expiry(time: &[u8], format: TimeFormat, command: &[u8]) -> Result<Expiry> {
    match parse_expiry(time, format, command)? {
        Expiry::At(..=0) | Expiry::After(..=0) => Err(invalid_time_error(command)),
        expiry => Ok(expiry),
    }
}

/// Parses a time in the given format. `command` is the name that an error mentions.
fn parse_expiry(time: &[u8], format: TimeFormat, command: &[u8]) -> Result<Expiry> {
    let number = parse_integer(time).ok_or_else(not_an_integer)?;
    let millis_per_unit = if format.is_millis() { 1 } else { 1_000 };

    match number.checked_mul(millis_per_unit) {
        Some(millis) if format.is_absolute() => Ok(Expiry::At(millis)),
        Some(millis) if millis <= TTL_MS_MAX => Ok(Expiry::After(millis)),
        _ => Err(invalid_time_error(command)),
    }
}

fn syntax_error() -> Error {
    Error::refused("syntax error")
}

fn incompatible_options_error(options: &str) -> Error {
    Error::refused(format!("{options} options at the same time are not compatible"))
}

fn invalid_time_error(command: &[u8]) -> Error {
    let command = String::from_utf8_lossy(command).to_lowercase();
    Error::refused(format!("invalid expire time in '{command}' command"))
}
