//! Lua's operators.
//!
//! Indexing, parentheses and table constructors are treated as operators too, because they also
//! compute one value from the values of their children.

use super::evaluator::{ELEMENT_COST, Evaluator, STEP_COST};
use super::values::{LUA_DIGITS, Value, invalid_arguments_error, parsing_cost, total_string_len};
use crate::base::error::Result;

/// The cost of an empty table, which allocates room for several elements at once.
const NEW_TABLE_COST: usize = 16 * STEP_COST;

/// An operation that computes one value from its operands.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Operator {
    And,
    Or,
    Not,

    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,

    Negate,
    Add,
    Subtract,
    Multiply,
    Divide,
    Modulo,
    Power,

    /// `a .. b .. c`, with any number of operands.
    Concat,
    /// `#value`.
    Length,
    /// `table[key]` or `table.name`.
    Index,
    /// `(value)`. It stays in the tree because it limits a call to its first result, and because it
    /// cannot be assigned to.
    Parentheses,
    /// Creates an empty table. This is the first step of a table constructor.
    NewTable,
    /// The last step of a table constructor. The operands are the table and its sequence.
    FillTable,
}

impl Operator {
    /// Returns how the operator is written in a script or an error message.
    pub fn symbol(self) -> &'static str {
        match self {
            Operator::And => "and",
            Operator::Or => "or",
            Operator::Not => "not",
            Operator::Equal => "==",
            Operator::NotEqual => "~=",
            Operator::Less => "<",
            Operator::LessOrEqual => "<=",
            Operator::Greater => ">",
            Operator::GreaterOrEqual => ">=",
            Operator::Negate | Operator::Subtract => "-",
            Operator::Add => "+",
            Operator::Multiply => "*",
            Operator::Divide => "/",
            Operator::Modulo => "%",
            Operator::Power => "^",
            Operator::Concat => "..",
            Operator::Length => "#",
            Operator::Index => "[]",
            Operator::Parentheses => "()",
            Operator::NewTable | Operator::FillTable => "{}",
        }
    }

    /// Returns what the operator costs in addition to the evaluation of its node.
    fn cost(self, operands: &[Value]) -> usize {
        match self {
            // A comparison reads no further than the end of the shorter string.
            Operator::Equal
            | Operator::NotEqual
            | Operator::Less
            | Operator::LessOrEqual
            | Operator::Greater
            | Operator::GreaterOrEqual => {
                let shortest = operands.iter().map(Value::string_len).min().unwrap_or(0);
                shortest / STEP_COST
            }
            Operator::Negate
            | Operator::Add
            | Operator::Subtract
            | Operator::Multiply
            | Operator::Divide
            | Operator::Modulo
            | Operator::Power => parsing_cost(operands),
            Operator::NewTable => NEW_TABLE_COST,
            Operator::FillTable => (operands.len() - 1) * ELEMENT_COST,
            _ => 0,
        }
    }
}

impl Evaluator<'_> {
    /// Applies an operator to operands that have already been evaluated.
    pub fn apply_operator(&mut self, operator: Operator, operands: &[Value]) -> Result<Value> {
        self.charge(operator.cost(operands))?;

        match (operator, operands) {
            // `and` and `or` only get here if the left operand has not decided the result.
            (Operator::And | Operator::Or | Operator::Parentheses, [.., last]) => Ok(last.clone()),
            (Operator::Concat, _) => self.concat(operands, &Value::from("")),

            // Lua allows indexing a string. Here, that never finds anything.
            (Operator::Index, [Value::Str(_), _]) => Ok(Value::Nil),
            (Operator::Index, [table, key]) => self.get_element(table, key),
            (Operator::Length, [table @ Value::Table(_)]) => {
                let len = self.table_mut(table)?.sequence_len();
                Ok(Value::Number(len as f64))
            }
            (Operator::NewTable, _) => Ok(self.new_table(Vec::new())),
            (Operator::FillTable, [table, sequence @ ..]) => {
                self.table_mut(table)?.set_sequence(1, sequence.to_vec());
                Ok(table.clone())
            }

            _ => apply_pure(operator, operands)
                .ok_or_else(|| invalid_arguments_error(operator.symbol(), operands)),
        }
    }

    /// Joins strings and numbers into one string, with a separator between them.
    pub fn concat(&mut self, values: &[Value], separator: &Value) -> Result<Value> {
        // Charge before allocating, so that a string that exceeds the budget is never built.
        self.charge(total_string_len(values) + values.len() * separator.string_len())?;

        let parts = self.convert_to_strings(values, LUA_DIGITS)?;
        let (Some(parts), Some(separator)) = (parts, separator.to_bytes()) else {
            return Err(invalid_arguments_error(Operator::Concat.symbol(), values));
        };
        Ok(Value::Str(parts.join(&separator[..]).into()))
    }
}

/// Applies an operator that needs nothing but its operands. Returns `None` if it does not accept
/// their types.
fn apply_pure(operator: Operator, operands: &[Value]) -> Option<Value> {
    // Unlike arithmetic, ordering never converts between strings and numbers.
    let can_be_ordered =
        matches!(operands, [Value::Number(_), Value::Number(_)] | [Value::Str(_), Value::Str(_)]);

    let result = match (operator, operands) {
        (Operator::Not, [operand]) => Value::Boolean(!operand.is_truthy()),
        (Operator::Negate, [operand]) => Value::Number(-operand.to_number()?),
        (Operator::Length, [Value::Str(string)]) => Value::Number(string.len() as f64),

        (Operator::Equal, [left, right]) => Value::Boolean(left == right),
        (Operator::NotEqual, [left, right]) => Value::Boolean(left != right),
        (Operator::Less, [left, right]) if can_be_ordered => Value::Boolean(left < right),
        (Operator::LessOrEqual, [left, right]) if can_be_ordered => Value::Boolean(left <= right),
        (Operator::Greater, [left, right]) if can_be_ordered => Value::Boolean(left > right),
        (Operator::GreaterOrEqual, [left, right]) if can_be_ordered => {
            Value::Boolean(left >= right)
        }

        (_, [left, right]) => {
            Value::Number(apply_arithmetic(operator, left.to_number()?, right.to_number()?)?)
        }
        _ => return None,
    };
    Some(result)
}

/// Applies a binary arithmetic operator. Returns `None` for any other operator.
fn apply_arithmetic(operator: Operator, left: f64, right: f64) -> Option<f64> {
    match operator {
        Operator::Add => Some(left + right),
        Operator::Subtract => Some(left - right),
        Operator::Multiply => Some(left * right),
        Operator::Divide => Some(left / right),
        // In Lua, the remainder has the sign of the divisor. Rust's `%` uses that of the dividend.
        Operator::Modulo => Some(left - (left / right).floor() * right),
        Operator::Power => Some(left.powf(right)),
        _ => None,
    }
}
