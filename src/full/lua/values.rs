//! Lua's values, and the conversions between numbers and strings.
//!
//! Lua converts implicitly in both directions: `'7' + 1` is 8, and `7 .. ''` is `'7'`. Scripts rely
//! on that, because `ARGV` and the values of keys are always strings.

use std::cmp::Ordering;
use std::sync::Arc;

use crate::base::error::Error;
use crate::base::numbers::format_significant;

/// The number of significant digits with which Lua 5.1 converts a number to a string (`%.14g`).
pub(super) const LUA_DIGITS: usize = 14;

/// The length of the longest string that is parsed as a number.
const NUMBER_BYTES_MAX: usize = 1_000;

/// The cost of a step covers parsing a number of this length, which is enough for any `f64`.
const FREE_NUMBER_BYTES: usize = 32;

/// The number of argument types that [`invalid_arguments_error`] lists.
const LISTED_TYPES_MAX: usize = 4;

/// A Lua value. The order of the variants determines the order of the keys in a table.
#[derive(Clone, Debug, PartialEq, PartialOrd)]
pub(super) enum Value {
    Number(f64),
    /// A string, which may contain any bytes.
    Str(Arc<[u8]>),
    Boolean(bool),
    /// A reference to a table: its index among the evaluator's tables.
    Table(usize),
    /// A function that the script has defined: its index among the evaluator's closures.
    Function(usize),
    /// A built-in function, by its full name, such as `string.sub`.
    Builtin(&'static str),
    Nil,
}

// The keys of a `BTreeMap` need a total order. NaN is the only value that breaks it, and NaN is
// never stored as a key. Looking it up finds nothing, because it is not equal to any key.
impl Eq for Value {}

#[allow(clippy::derive_ord_xor_partial_ord)]
impl Ord for Value {
    fn cmp(&self, other: &Value) -> Ordering {
        self.partial_cmp(other).unwrap_or(Ordering::Less)
    }
}

impl<T: AsRef<[u8]> + ?Sized> From<&T> for Value {
    fn from(bytes: &T) -> Value {
        Value::Str(bytes.as_ref().into())
    }
}

impl Value {
    /// Whether this counts as true in a condition. Only `nil` and `false` do not.
    pub fn is_truthy(&self) -> bool {
        !matches!(self, Value::Nil | Value::Boolean(false))
    }

    /// Converts a number or a numeric string to a number.
    pub fn to_number(&self) -> Option<f64> {
        match self {
            Value::Number(number) => Some(*number),
            Value::Str(string) => parse_number(string, 10),
            _ => None,
        }
    }

    /// Converts a string or a number to a string, as `..` does.
    pub fn to_bytes(&self) -> Option<Arc<[u8]>> {
        self.to_bytes_with_digits(LUA_DIGITS)
    }

    /// Like [`Value::to_bytes`], but rounds a number to this many significant digits.
    pub fn to_bytes_with_digits(&self, digits: usize) -> Option<Arc<[u8]>> {
        match self {
            Value::Number(number) => Some(format_significant(*number, digits).into_bytes().into()),
            Value::Str(string) => Some(Arc::clone(string)),
            _ => None,
        }
    }

    /// Converts any value to a string, as `tostring` does. A table or a function becomes the name
    /// of its type, without the address that Lua would add.
    pub fn to_lua_string(&self) -> Arc<[u8]> {
        if let Some(bytes) = self.to_bytes() {
            return bytes;
        }

        let text = match self {
            Value::Boolean(true) => "true",
            Value::Boolean(false) => "false",
            other => other.type_name(),
        };
        text.as_bytes().into()
    }

    /// Returns the length of a string, and 0 for any other value. Costs are computed from this.
    pub fn string_len(&self) -> usize {
        match self {
            Value::Str(string) => string.len(),
            _ => 0,
        }
    }

    /// Returns the name of the value's type, as `type` does.
    pub fn type_name(&self) -> &'static str {
        match self {
            Value::Nil => "nil",
            Value::Boolean(_) => "boolean",
            Value::Number(_) => "number",
            Value::Str(_) => "string",
            Value::Table(_) => "table",
            Value::Function(_) | Value::Builtin(_) => "function",
        }
    }

    /// Returns the error for using this value where another type is expected.
    pub fn expected_type_error(&self, expected: &str) -> Error {
        Error::refused(format!("expected a {expected}, got {}", self.type_name()))
    }
}

/// Returns the error for an operator or a function that does not accept these arguments.
pub(super) fn invalid_arguments_error(name: &str, arguments: &[Value]) -> Error {
    let types: Vec<&str> = arguments.iter().take(LISTED_TYPES_MAX).map(Value::type_name).collect();
    Error::refused(format!("'{name}' cannot be applied to: {}", types.join(", ")))
}

/// Returns the combined length of the strings among `values`.
pub(super) fn total_string_len(values: &[Value]) -> usize {
    values.iter().map(Value::string_len).sum()
}

/// Returns what it costs to convert `values` to numbers, beyond the steps that produced them.
pub(super) fn parsing_cost(values: &[Value]) -> usize {
    let mut cost = 0;
    for value in values {
        if value.string_len() <= NUMBER_BYTES_MAX {
            cost += value.string_len().saturating_sub(FREE_NUMBER_BYTES);
        }
    }
    cost
}

/// Parses a number in a base from 2 to 36, ignoring whitespace around it.
///
/// In bases 10 and 16, the prefix `0x` marks a hexadecimal number, as in C. Only a decimal number
/// may have a fraction or an exponent.
pub(super) fn parse_number(bytes: &[u8], base: u32) -> Option<f64> {
    if bytes.len() > NUMBER_BYTES_MAX {
        return None;
    }

    let text = std::str::from_utf8(bytes.trim_ascii()).ok()?;
    let unsigned = text.trim_prefix(['-', '+']);
    let hex_digits = unsigned.strip_prefix("0x").or_else(|| unsigned.strip_prefix("0X"));

    let magnitude = match hex_digits {
        Some(digits) if base == 10 || base == 16 => parse_digits(digits, 16)?,
        _ if base == 10 => return text.parse().ok(),
        _ => parse_digits(unsigned, base)?,
    };
    Some(if text.starts_with('-') { -magnitude } else { magnitude })
}

/// Parses one or more digits. The result is a float, so that a long number loses precision instead
/// of overflowing.
fn parse_digits(digits: &str, base: u32) -> Option<f64> {
    if digits.is_empty() {
        return None;
    }

    let mut number = 0.0;
    for digit in digits.chars() {
        number = number * f64::from(base) + f64::from(digit.to_digit(base)?);
    }
    Some(number)
}

/// Truncates a number to an integer.
///
/// NaN and numbers that are out of range become `i64::MIN`. That is what the cast in Redis's C code
/// yields on x86-64, whereas Rust's `as` would saturate.
pub(super) fn to_integer(number: f64) -> i64 {
    let limit = 2f64.powi(63);
    if (-limit..limit).contains(&number) { number as i64 } else { i64::MIN }
}
