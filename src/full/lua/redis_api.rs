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
//!
//! A script can also return the types of RESP3: `{ double = 1.5 }`, `{ big_number = '12' }`,
//! `{ map = … }`, `{ set = … }` and `{ verbatim_string = { format = 'txt', string = … } }`.

use super::evaluator::{ELEMENT_COST, Evaluator, STEP_COST};
use super::reply::ScriptReply;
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

        let args = self.convert_to_strings(arguments, COMMAND_ARGUMENT_DIGITS)?;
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
        let message = message.trim_prefix(b"-");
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
        self.raised_error = Some(ScriptReply::error(&message));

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

    /// Converts a value that the script has returned to a reply for the client. `depth` is the
    /// number of tables that enclose the value.
    pub fn lua_to_reply(&mut self, value: &Value, depth: usize) -> Result<ScriptReply> {
        // The result can be far larger than the script's memory, because it repeats a table or a
        // string for every reference to it.
        self.charge(STEP_COST + value.string_len())?;
        if depth > REPLY_DEPTH_MAX {
            return Err(self.budget.limit_error("the script's result is nested too deeply"));
        }

        let result = match value {
            Value::Table(_) => return self.table_to_reply(value, depth),
            Value::Boolean(true) => OpResult::Integer(1),
            Value::Number(number) => OpResult::Integer(to_integer(*number)),
            Value::Str(string) => OpResult::Bytes(string.to_vec()),
            _ => OpResult::Null,
        };
        Ok(ScriptReply::Plain(result))
    }

    /// A table may have several of the fields that select a type. They are tried in Redis's order.
    fn table_to_reply(&mut self, table: &Value, depth: usize) -> Result<ScriptReply> {
        if let Some(reply) = self.table_to_single_value(table)? {
            return Ok(reply);
        }

        let mut elements = Vec::new();
        if let Some(pairs) = self.copy_table_field(table, "map")? {
            for (key, value) in pairs {
                elements.push(self.lua_to_reply(&key, depth + 1)?);
                elements.push(self.lua_to_reply(&value, depth + 1)?);
            }
            return Ok(ScriptReply::Map(elements));
        }
        if let Some(pairs) = self.copy_table_field(table, "set")? {
            for (member, _) in pairs {
                elements.push(self.lua_to_reply(&member, depth + 1)?);
            }
            return Ok(ScriptReply::Set(elements));
        }

        for element in self.unpack(table, &[])? {
            // As in Redis, the array ends at the first hole.
            if element == Value::Nil {
                break;
            }
            elements.push(self.lua_to_reply(&element, depth + 1)?);
        }
        Ok(ScriptReply::Array(elements))
    }

    /// Returns `None` if the table stands for a map, a set or an array.
    fn table_to_single_value(&mut self, table: &Value) -> Result<Option<ScriptReply>> {
        if let Some(error) = self.copy_string_field(table, "err")? {
            return Ok(Some(ScriptReply::error(&error)));
        }
        if let Some(status) = self.copy_string_field(table, "ok")? {
            return Ok(Some(ScriptReply::status(&status)));
        }
        if let Value::Number(number) = self.field(table, "double") {
            self.budget.count_conversion()?;
            return Ok(Some(ScriptReply::double(number)));
        }
        if let Some(digits) = self.copy_string_field(table, "big_number")? {
            return Ok(Some(ScriptReply::big_number(&digits)));
        }

        let verbatim = self.field(table, "verbatim_string");
        if let Value::Str(format) = self.field(&verbatim, "format")
            && let Some(text) = self.copy_string_field(&verbatim, "string")?
        {
            return Ok(Some(ScriptReply::verbatim(&format, text)));
        }
        Ok(None)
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

    /// Returns the keys and elements of `value[name]` if that is a table, and charges for them.
    fn copy_table_field(
        &mut self,
        value: &Value,
        name: &str,
    ) -> Result<Option<Vec<(Value, Value)>>> {
        let Value::Table(index) = self.field(value, name) else {
            return Ok(None);
        };

        let pairs = self.tables[index].to_pairs();
        self.charge(pairs.len() * ELEMENT_COST)?;
        Ok(Some(pairs))
    }

    /// Returns `value[name]`, or `nil` if the value is not a table.
    fn field(&self, value: &Value, name: &str) -> Value {
        match value {
            Value::Table(index) => self.tables[*index].field(name),
            _ => Value::Nil,
        }
    }
}
