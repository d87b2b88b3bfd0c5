//! The boundary between a script and the store: `redis.call`, and the script's own result.
//!
//! Results and Lua values are converted by Redis's rules:
//!
//! | result | Lua value |
//! |---|---|
//! | integer | number; a fraction is truncated on the way back |
//! | bulk string | string |
//! | null | `false`; `nil` also becomes null, and `true` becomes 1 |
//! | status | `{ ok = 'OK' }` |
//! | error | `{ err = 'ERR …' }` |
//! | array | table with a sequence |

use super::evaluator::{Evaluator, STEP_COST};
use super::values::{Value, to_integer, total_string_len};
use crate::base::error::{Error, Result};
use crate::command::operation::OpResult;

/// The maximum nesting of a script's result. The conversion recurses on the connection's small
/// stack, and a table may contain itself.
const REPLY_DEPTH_MAX: usize = 24;

/// The number of significant digits of a number that is passed to a command. This is enough to
/// represent any `f64` exactly.
const COMMAND_ARGUMENT_DIGITS: usize = 17;

/// The number of bytes of a command's arguments that cost one unit of the budget. They are cheaper
/// than a new string, because the request is freed as soon as it has been executed.
const COMMAND_BYTES_PER_UNIT: usize = 8;

/// What happens when a command returns an error.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum OnCommandError {
    /// The script ends with the error (`redis.call`).
    Raise,
    /// The script receives the error as a table (`redis.pcall`).
    Return,
}

impl Evaluator<'_> {
    /// Executes a command for `redis.call` or `redis.pcall`.
    pub fn redis_call(&mut self, arguments: &[Value], on_error: OnCommandError) -> Result<Value> {
        self.charge(total_string_len(arguments) / COMMAND_BYTES_PER_UNIT)?;

        let args: Option<Vec<_>> = arguments
            .iter()
            .map(|argument| argument.to_bytes_with_digits(COMMAND_ARGUMENT_DIGITS))
            .collect();
        let result = match args {
            // An `Err` means that the node has failed. Not even `redis.pcall` catches that.
            Some(args) if !args.is_empty() => (self.execute_command)(&args)?,
            _ => OpResult::Error(
                "a command needs a name, and accepts only strings and numbers".into(),
            ),
        };
        self.charge(result.size_bytes())?;

        // A long argument in the place of a number or an option was not only copied, but parsed.
        if matches!(result, OpResult::Error(_)) {
            self.charge(total_string_len(arguments))?;
        }

        match result {
            OpResult::Error(message) if on_error == OnCommandError::Raise => {
                Err(Error::refused(message))
            }
            result => self.result_to_lua(result),
        }
    }

    /// `redis.status_reply(status)`.
    pub fn status_reply(&mut self, status: &[u8]) -> Result<Value> {
        self.single_field_table("ok", status)
    }

    /// `redis.error_reply(message)`. The first word of an error is its code, so a message that is
    /// a single word gets the code `ERR`.
    pub fn error_reply(&mut self, message: &[u8]) -> Result<Value> {
        let message = message.strip_prefix(b"-").unwrap_or(message);
        let code: &[u8] = if message.contains(&b' ') { b"" } else { b"ERR " };
        self.single_field_table("err", &[code, message].concat())
    }

    /// `error(reason)`, where the reason is an error table from `redis.pcall` or any other value.
    ///
    /// The returned error only stops the evaluator. The client receives `raised_error` instead,
    /// which can carry any error code.
    pub fn raise_error(&mut self, reason: &Value) -> Error {
        let message = match self.field(reason, "err") {
            Value::Str(message) => message.to_vec(),
            _ => [b"ERR ", &reason.to_lua_string()[..]].concat(),
        };
        self.raised_error = Some(OpResult::RawError(String::from_utf8_lossy(&message).into()));

        Error::refused("the script raised an error")
    }

    /// Converts the result of a command to a Lua value.
    fn result_to_lua(&mut self, result: OpResult) -> Result<Value> {
        match result {
            OpResult::Integer(number) => Ok(Value::Number(number as f64)),
            OpResult::Bytes(bytes) => Ok(Value::Str(bytes.into())),
            OpResult::Ok => self.status_reply(b"OK"),
            OpResult::Status(status) => self.status_reply(status.as_bytes()),
            OpResult::Error(message) => {
                self.single_field_table("err", format!("ERR {message}").as_bytes())
            }
            OpResult::List(results) => {
                let mut values = Vec::new();
                for result in results {
                    values.push(self.result_to_lua(result)?);
                }
                Ok(self.new_table(values))
            }
            // A null becomes `false`, because `nil` would end the sequence that contains it.
            _ => Ok(Value::Boolean(false)),
        }
    }

    /// Converts a value that the script has returned to a result for the client. `depth` is the
    /// number of tables that enclose the value.
    pub fn lua_to_result(&mut self, value: &Value, depth: usize) -> Result<OpResult> {
        // The result can be far larger than the script's memory, because it repeats a table or a
        // string for every reference to it.
        self.charge(STEP_COST + value.string_len())?;
        if depth > REPLY_DEPTH_MAX {
            return Err(self.limit_error("the script's result is nested too deeply"));
        }

        match value {
            Value::Boolean(true) => Ok(OpResult::Integer(1)),
            Value::Number(number) => Ok(OpResult::Integer(to_integer(*number))),
            Value::Str(string) => Ok(OpResult::Bytes(string.to_vec())),
            Value::Table(_) => self.table_to_result(value, depth),
            _ => Ok(OpResult::Null),
        }
    }

    fn table_to_result(&mut self, table: &Value, depth: usize) -> Result<OpResult> {
        if let Some(error) = self.copy_string_field(table, "err")? {
            return Ok(OpResult::RawError(String::from_utf8_lossy(&error).into()));
        }
        if let Some(status) = self.copy_string_field(table, "ok")? {
            return Ok(OpResult::Status(String::from_utf8_lossy(&status).into()));
        }

        let mut results = Vec::new();
        for element in self.unpack(table, &[])? {
            // As in Redis, the array ends at the first hole.
            if element == Value::Nil {
                break;
            }
            results.push(self.lua_to_result(&element, depth + 1)?);
        }
        Ok(results.into_iter().collect())
    }

    /// Creates the table `{ [name] = string }`.
    fn single_field_table(&mut self, name: &str, string: &[u8]) -> Result<Value> {
        self.charge(string.len())?;

        let table = self.new_table(Vec::new());
        self.set_element(&table, &Value::from(name), &Value::from(string))?;
        Ok(table)
    }

    /// Returns a copy of `value[name]` if that is a string, and charges for the copy.
    fn copy_string_field(&mut self, value: &Value, name: &str) -> Result<Option<Vec<u8>>> {
        let Value::Str(string) = self.field(value, name) else {
            return Ok(None);
        };

        self.charge(string.len())?;
        Ok(Some(string.to_vec()))
    }

    /// Returns `value[name]`, or `nil` if the value is not a table.
    fn field(&self, value: &Value, name: &str) -> Value {
        match value {
            Value::Table(index) => self.tables[*index].get(&Value::from(name)),
            _ => Value::Nil,
        }
    }
}
