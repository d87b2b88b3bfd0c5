//! The built-in functions: a subset of Lua 5.1's standard library, and those that Redis adds.
//!
//! `string` and `math` are not tables here, as they are in Lua. The parser reads `string.sub` as a
//! single name, so that it can reject a script that uses a missing function before the script runs.

use std::sync::Arc;

use super::budget::Budget;
use super::evaluator::{ELEMENT_COST, Evaluator};
use super::format::format;
use super::redis_api::OnCommandError;
use super::values::{
    Value, invalid_arguments_error, parse_number, parsing_cost, to_integer, total_string_len,
};
use crate::base::error::{Error, Result};

/// The names of all built-in functions.
#[rustfmt::skip]
pub(super) const BUILTINS: &[&str] = &[
    "error", "ipairs", "pairs", "tonumber", "tostring", "type", "unpack",
    "math.abs", "math.ceil", "math.floor", "math.max", "math.min",
    "redis.call", "redis.error_reply", "redis.pcall", "redis.replicate_commands",
    "redis.status_reply",
    "string.format", "string.len", "string.lower", "string.sub", "string.upper",
    "table.concat", "table.insert", "table.remove",
];

impl Evaluator<'_> {
    /// Calls any built-in function, including those that have several results.
    pub fn call_builtin_for_all_results(
        &mut self,
        name: &'static str,
        arguments: &[Value],
    ) -> Result<Vec<Value>> {
        match (name, arguments) {
            ("unpack", [table, bounds @ ..]) => self.unpack(table, bounds),
            // These only set up the state of a `for` loop. The loop does the iterating itself.
            ("pairs" | "ipairs", [table, ..]) => Ok(vec![Value::Builtin(name), table.clone()]),
            _ => Ok(vec![self.call_builtin(name, arguments)?]),
        }
    }

    /// Calls a built-in function that has one result.
    pub fn call_builtin(&mut self, name: &str, arguments: &[Value]) -> Result<Value> {
        self.charge(parsing_cost(numeric_arguments(name, arguments)))?;

        match (name, arguments) {
            ("redis.call", _) => self.redis_call(arguments, OnCommandError::Raise),
            ("redis.pcall", _) => self.redis_call(arguments, OnCommandError::Return),
            ("redis.status_reply", [Value::Str(status)]) => self.status_reply(status),
            ("redis.error_reply", [Value::Str(message)]) => self.error_reply(message),
            // This asks for the script's writes to be replicated instead of the script itself. That
            // is always the case here, as in Redis since version 7.
            ("redis.replicate_commands", _) => Ok(Value::Boolean(true)),
            ("error", _) => Err(self.raise_error(arguments.first().unwrap_or(&Value::Nil))),

            ("table.concat", [table, options @ ..]) => self.table_concat(table, options),
            ("table.insert", [table, value]) => {
                let len = self.table_mut(table)?.sequence_len();
                self.table_insert(table, len + 1, value)
            }
            ("table.insert", [table, index, value]) => {
                // If both the table and the index are invalid, report the table.
                self.table_mut(table)?;
                self.table_insert(table, integer_arg(Some(index))?, value)
            }
            ("table.remove", [table, options @ ..]) => self.table_remove(table, options.first()),

            _ => {
                if name == "string.format" {
                    // Charge for the arguments too, which may be long even if the result is short.
                    self.charge(total_string_len(arguments))?;
                }
                let result = PureCall { name, arguments }.evaluate(&mut self.budget)?;
                self.charge(result.string_len())?;
                Ok(result)
            }
        }
    }

    /// `unpack(table [, first [, last]])`. By default, returns the whole sequence.
    pub fn unpack(&mut self, table: &Value, bounds: &[Value]) -> Result<Vec<Value>> {
        self.charge(parsing_cost(bounds))?;

        let len = self.table_mut(table)?.sequence_len();
        let first = optional_integer_arg(bounds.first(), 1)?;
        let last = optional_integer_arg(bounds.get(1), len)?;
        self.copy_elements(table, first, last)
    }

    /// Returns the elements from index `first` to `last` inclusive, with `nil` for missing ones.
    fn copy_elements(&mut self, table: &Value, first: i64, last: i64) -> Result<Vec<Value>> {
        let mut elements = Vec::new();
        for index in first..=last {
            // The script chooses the bounds, so only the budget limits this loop.
            self.charge(ELEMENT_COST)?;
            elements.push(self.table_mut(table)?.get(&Value::Number(index as f64)));
        }
        Ok(elements)
    }

    /// `table.concat(table [, separator [, first [, last]]])`.
    fn table_concat(&mut self, table: &Value, options: &[Value]) -> Result<Value> {
        let bounds = options.get(1..).unwrap_or_default();
        let elements = self.unpack(table, bounds)?;

        match options.first() {
            None | Some(Value::Nil) => self.concat(&elements, &Value::from("")),
            Some(separator) => self.concat(&elements, separator),
        }
    }

    /// `table.insert`: stores a value at an index, and shifts the following elements up by one.
    fn table_insert(&mut self, table: &Value, index: i64, value: &Value) -> Result<Value> {
        let len = self.table_mut(table)?.sequence_len();

        let mut elements = vec![value.clone()];
        elements.extend(self.copy_elements(table, index, len)?);
        self.table_mut(table)?.set_sequence(index, elements);
        Ok(Value::Nil)
    }

    /// `table.remove`: returns the element at an index, by default the last one, and shifts the
    /// following elements down by one.
    fn table_remove(&mut self, table: &Value, index: Option<&Value>) -> Result<Value> {
        let len = self.table_mut(table)?.sequence_len();
        let index = optional_integer_arg(index, len)?;
        if !(1..=len).contains(&index) {
            return Ok(Value::Nil);
        }

        // Include the `nil` after the last element. Shifting it down shortens the sequence.
        let mut elements = self.copy_elements(table, index, len + 1)?;
        let removed = elements.remove(0);
        self.table_mut(table)?.set_sequence(index, elements);
        Ok(removed)
    }
}

/// Returns the arguments that a built-in function converts to numbers, unless it charges for them
/// itself.
fn numeric_arguments<'a>(name: &str, arguments: &'a [Value]) -> &'a [Value] {
    match (name, arguments) {
        ("string.sub" | "table.remove", [_, positions @ ..]) => positions,
        ("table.insert", [_, position @ .., _]) => position,
        _ if name == "tonumber" || name.starts_with("math.") => arguments,
        _ => &[],
    }
}

/// A call of a built-in function whose result depends only on its arguments.
struct PureCall<'a> {
    name: &'a str,
    arguments: &'a [Value],
}

impl PureCall<'_> {
    fn evaluate(&self, budget: &mut Budget) -> Result<Value> {
        let Some((first, rest)) = self.arguments.split_first() else {
            return Err(self.error());
        };

        let result = match self.name {
            "type" => Value::from(first.type_name()),
            "tostring" => Value::Str(first.to_lua_string()),
            "tonumber" => self.tonumber(first, rest.first())?,

            "math.abs" => Value::Number(self.number(first)?.abs()),
            "math.ceil" => Value::Number(self.number(first)?.ceil()),
            "math.floor" => Value::Number(self.number(first)?.floor()),
            "math.max" => self.extremum(first, rest, f64::gt, budget)?,
            "math.min" => self.extremum(first, rest, f64::lt, budget)?,

            "string.len" => Value::Number(self.string(first)?.len() as f64),
            "string.lower" => Value::Str(self.string(first)?.to_ascii_lowercase().into()),
            "string.upper" => Value::Str(self.string(first)?.to_ascii_uppercase().into()),
            "string.format" => Value::Str(format(&self.string(first)?, rest, budget)?.into()),
            "string.sub" => substring(&self.string(first)?, rest)?,

            // Any other function only gets here if its arguments have matched none of its forms.
            _ => return Err(self.error()),
        };
        Ok(result)
    }

    /// `tonumber(value [, base])`. Returns `nil` if the value is not numeric.
    fn tonumber(&self, value: &Value, base: Option<&Value>) -> Result<Value> {
        let number = match optional_integer_arg(base, 10)? {
            10 => value.to_number(),
            base @ 2..=36 => {
                // Lua uses C's `strtoul` here, so a negative number wraps around modulo 2⁶⁴.
                let number = parse_number(&self.string(value)?, base as u32);
                number.map(|number| number as i128 as u64 as f64)
            }
            _ => return Err(self.error()),
        };
        Ok(number.map_or(Value::Nil, Value::Number))
    }

    /// `math.max` or `math.min`. This avoids `f64::max`, which skips a NaN in the first argument,
    /// whereas Lua returns it.
    fn extremum(
        &self,
        first: &Value,
        rest: &[Value],
        is_better: fn(&f64, &f64) -> bool,
        budget: &mut Budget,
    ) -> Result<Value> {
        let mut best = self.number(first)?;
        for argument in rest {
            budget.count_conversion()?;
            let candidate = self.number(argument)?;
            if is_better(&candidate, &best) {
                best = candidate;
            }
        }
        Ok(Value::Number(best))
    }

    fn number(&self, argument: &Value) -> Result<f64> {
        argument.to_number().ok_or_else(|| self.error())
    }

    fn string(&self, argument: &Value) -> Result<Arc<[u8]>> {
        argument.to_bytes().ok_or_else(|| self.error())
    }

    fn error(&self) -> Error {
        invalid_arguments_error(self.name, self.arguments)
    }
}

/// `string.sub(string, first [, last])`. Positions start at 1, and `last` is inclusive.
fn substring(string: &[u8], bounds: &[Value]) -> Result<Value> {
    let len = string.len() as i64;
    let first = absolute_position(integer_arg(bounds.first())?, len);
    let last = absolute_position(optional_integer_arg(bounds.get(1), -1)?, len);

    let start = (first.clamp(1, len + 1) - 1) as usize;
    let end = last.clamp(0, len) as usize;
    Ok(Value::from(string.get(start..end).unwrap_or_default()))
}

/// Resolves a negative position, which counts from the end of a string: -1 is the last byte.
fn absolute_position(position: i64, len: i64) -> i64 {
    if position < 0 { position + len + 1 } else { position }
}

/// Converts a required argument to an integer.
fn integer_arg(argument: Option<&Value>) -> Result<i64> {
    let argument = argument.unwrap_or(&Value::Nil);
    match argument.to_number() {
        Some(number) => Ok(to_integer(number)),
        None => Err(argument.expected_type_error("number")),
    }
}

/// Converts an argument to an integer, or returns `default` if it is missing or `nil`.
fn optional_integer_arg(argument: Option<&Value>, default: i64) -> Result<i64> {
    match argument {
        None | Some(Value::Nil) => Ok(default),
        Some(_) => integer_arg(argument),
    }
}
