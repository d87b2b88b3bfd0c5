//! A tree-walking interpreter that does not recurse.
//!
//! To evaluate `2 + x`, the evaluator visits the two children of the `+` node, and each pushes its
//! value onto the *value stack*. The `+` node then replaces both values with their sum.
//!
//! The obvious way to write this is a recursive function. But a script runs on a connection's
//! thread, whose stack is small, and a stack overflow would abort the whole process. So unfinished
//! nodes are kept as [`EvalFrame`]s on the heap, and a loop advances the innermost one by one step
//! at a time:
//!
//! ```text
//! frames (innermost last)    value stack
//! +                                         descend into 2
//! +  2                                      finish 2
//! +                          2              descend into x
//! +  x                       2              finish x
//! +                          2 5            finish +
//!                            7
//! ```
//!
//! There is no garbage collector. Variables, closures and tables are appended to arenas (plain
//! vectors), refer to each other by index, and are all dropped when the script ends. A single
//! [`Budget`] limits both the running time and the size of the arenas.

use std::mem;
use std::sync::Arc;

use super::ast::{AssignTarget, AstKind, AstNode, CallResults};
use super::budget::Budget;
use super::lines::SourceOffset;
use super::operators::Operator;
use super::reply::ScriptReply;
use super::table::LuaTable;
use super::values::{Value, invalid_arguments_error, parsing_cost};
use crate::base::error::{Error, Result};
use crate::command::operation::OpResult;

/// The cost of evaluating a node or declaring a variable. This is at least the size of an
/// [`EvalFrame`] or a [`VariableSlot`], so that the budget also bounds their memory.
pub(super) const STEP_COST: usize = 32;

/// The cost of writing or copying one element of a table, which has a key and a value.
pub(super) const ELEMENT_COST: usize = 2 * STEP_COST;

/// The stacks start with this many places, so that they need not grow for a short script.
const TYPICAL_DEPTH: usize = 16;

/// The callback through which a script executes a command, given its name and arguments.
pub(super) type ExecuteCommand<'s> = dyn FnMut(&[Arc<[u8]>]) -> Result<OpResult> + 's;

/// A set of visible variables, identified by the index of the newest one in
/// [`Evaluator::variables`]. The others are reached through [`VariableSlot::outer_scope`].
type ScopeId = usize;

/// A node whose evaluation has started. A recursive interpreter would keep these fields in local
/// variables.
#[derive(Clone, Copy)]
struct EvalFrame<'s> {
    node: &'s AstNode,
    /// The index of the child to evaluate next.
    next_child: usize,
    /// The height of the value stack when the node was entered. Its children's values start here.
    stack_base: usize,
    /// The scope in which the node was entered.
    scope: ScopeId,
}

impl EvalFrame<'_> {
    /// Returns this frame, moved on to the following child.
    fn advance(self) -> Self {
        EvalFrame { next_child: self.next_child + 1, ..self }
    }
}

/// The storage of one variable.
struct VariableSlot {
    value: Value,
    /// The scope just before this variable was declared.
    outer_scope: ScopeId,
}

/// A function that the script has defined, with the variables that were visible at its definition.
#[derive(Clone, Copy)]
struct Closure<'s> {
    body: &'s AstNode,
    parameter_count: usize,
    scope: ScopeId,
}

/// The state of one run of a script.
pub(super) struct Evaluator<'s> {
    /// The unfinished nodes, innermost last.
    frames: Vec<EvalFrame<'s>>,
    /// The values of the children that the unfinished nodes have evaluated so far.
    stack: Vec<Value>,
    /// The variables that are visible now.
    scope: ScopeId,

    /// Every variable declared so far. One that is out of scope stays, as a closure may use it.
    variables: Vec<VariableSlot>,
    /// Every closure created so far, indexed by [`Value::Function`].
    closures: Vec<Closure<'s>>,
    /// Every table created so far, indexed by [`Value::Table`]. Tables may form cycles, which
    /// reference counting would leak.
    pub tables: Vec<LuaTable>,

    pub budget: Budget,
    /// The reply to send if the script has called `error`.
    pub raised_error: Option<ScriptReply>,
    /// The offset of the node whose step has failed.
    error_offset: Option<SourceOffset>,
    pub execute_command: &'s mut ExecuteCommand<'s>,
}

/// How one run of a script has ended.
pub(super) struct ScriptRun {
    pub result: Result<ScriptReply>,
    /// Whether the error in `result` comes from one of the server's limits, not from the script.
    pub has_hit_limit: bool,
    /// Where in the script the error in `result` has occurred, if that is known.
    pub error_offset: Option<SourceOffset>,
}

/// Runs a script once, with the given contents of `KEYS` and `ARGV`.
pub(super) fn run<'s>(
    script: &'s AstNode,
    keys: Vec<Value>,
    argv: Vec<Value>,
    budget: Budget,
    execute_command: &'s mut ExecuteCommand,
) -> ScriptRun {
    let mut evaluator = Evaluator::new(budget, execute_command);
    let result = evaluator.run_to_end(script, keys, argv);
    let has_hit_limit = evaluator.budget.has_hit_limit();
    ScriptRun { result, has_hit_limit, error_offset: evaluator.error_offset }
}

impl<'s> Evaluator<'s> {
    fn new(budget: Budget, execute_command: &'s mut ExecuteCommand<'s>) -> Self {
        Evaluator {
            frames: Vec::with_capacity(TYPICAL_DEPTH),
            stack: Vec::with_capacity(TYPICAL_DEPTH),
            scope: 0,
            variables: Vec::new(),
            closures: Vec::new(),
            tables: Vec::new(),
            budget,
            raised_error: None,
            error_offset: None,
            execute_command,
        }
    }

    fn run_to_end(
        &mut self,
        script: &'s AstNode,
        keys: Vec<Value>,
        argv: Vec<Value>,
    ) -> Result<ScriptReply> {
        // The parser has resolved names on the assumption that these are declared in this order.
        let keys_table = self.new_table(keys);
        let argv_table = self.new_table(argv);
        self.enter(script);
        self.declare(2, vec![keys_table, argv_table])?;

        while let Some(frame) = self.frames.pop() {
            if let Err(error) = self.step(frame) {
                self.error_offset = frame.node.offset;
                return self.raised_error.take().ok_or(error);
            }
        }

        // Only a `return` leaves values on the stack. As in Redis, all but the first are ignored.
        let returned = self.stack.first().cloned().unwrap_or(Value::Nil);
        self.lua_to_reply(&returned, 0)
    }

    /// Charges a cost to the budget. Fails, which ends the script, once the budget is exceeded.
    pub fn charge(&mut self, cost: usize) -> Result<()> {
        self.budget.charge(cost)
    }

    /// Converts strings and numbers to strings, with this many significant digits for a number.
    /// Returns `None` if a value has another type.
    pub fn convert_to_strings(
        &mut self,
        values: &[Value],
        digits: usize,
    ) -> Result<Option<Vec<Arc<[u8]>>>> {
        let mut strings = Vec::with_capacity(values.len());
        for value in values {
            self.budget.count_conversion()?;
            let Some(string) = value.to_bytes_with_digits(digits) else {
                return Ok(None);
            };
            strings.push(string);
        }
        Ok(Some(strings))
    }

    // ---- Walking the tree ----

    /// Advances the innermost node by one step. The caller has popped its frame, so the node ends
    /// here unless the frame is pushed again.
    fn step(&mut self, frame: EvalFrame<'s>) -> Result<()> {
        let node = frame.node;

        let Some(child) = node.children.get(frame.next_child) else {
            // A call gets here twice. The first time, its arguments are ready, and `next_child`
            // equals the number of children. The second time, the function has returned, and
            // `next_child` is larger.
            let is_ready_to_call =
                matches!(node.kind, AstKind::Call(_)) && frame.next_child == node.children.len();
            if is_ready_to_call {
                return self.call(frame);
            }
            return self.finish(frame);
        };

        // Most nodes evaluate all of their children in order, which is the last arm.
        let is_at_block = matches!(child.kind, AstKind::Block);
        match node.kind {
            // Short-circuit evaluation: the left operand stays on the stack as the result.
            AstKind::Apply(Operator::And) if self.condition(frame) == Some(false) => {}
            AstKind::Apply(Operator::Or) if self.condition(frame) == Some(true) => {}

            AstKind::If if is_at_block => self.step_if(frame, child),
            AstKind::While if is_at_block => self.step_while(frame, child),
            AstKind::For { variable_count } if is_at_block => {
                self.step_for(frame, child, variable_count)?;
            }
            AstKind::Function { parameter_count } => {
                self.stack.push(Value::Function(self.closures.len()));
                self.closures.push(Closure { body: child, parameter_count, scope: self.scope });
            }
            AstKind::LocalFunction => {
                // Declare the variable first, so that the closure captures it.
                self.declare(1, Vec::new())?;
                self.descend(frame.advance(), child)?;
            }
            _ => self.descend(frame.advance(), child)?,
        }
        Ok(())
    }

    /// Makes `node` the innermost node.
    fn enter(&mut self, node: &'s AstNode) {
        let stack_base = self.stack.len();
        self.frames.push(EvalFrame { node, next_child: 0, stack_base, scope: self.scope });
    }

    /// Arranges for `child` to be evaluated next, and for `parent` to be resumed afterwards.
    #[inline(always)]
    fn descend(&mut self, parent: EvalFrame<'s>, child: &'s AstNode) -> Result<()> {
        self.frames.push(parent);
        self.enter(child);
        self.charge(STEP_COST)
    }

    /// Completes a node: pops the values of its children, and pushes its own, if it has any.
    fn finish(&mut self, frame: EvalFrame) -> Result<()> {
        let base = frame.stack_base;

        match &frame.node.kind {
            AstKind::Constant(value) => self.stack.push(value.clone()),
            AstKind::Variable { depth } => {
                let value = self.variable_mut(*depth)?.clone();
                self.stack.push(value);
            }
            AstKind::Apply(operator) => {
                let value =
                    self.pop_with(base, |this, values| this.apply_operator(*operator, values))?;
                self.stack.push(value);
            }
            AstKind::Method(name) => {
                let value = self.pop_with(base, |this, values| this.call_builtin(name, values))?;
                self.stack.push(value);
            }
            // The results of a call are on the stack already.
            AstKind::Call(CallResults::All) => {}
            AstKind::Call(CallResults::First) => self.stack.resize(base + 1, Value::Nil),
            AstKind::Field => {
                // The parent is a table constructor, whose first value is the new table.
                let table = match self.frames.last() {
                    Some(constructor) => self.stack[constructor.stack_base].clone(),
                    None => Value::Nil,
                };
                self.pop_with(base, |this, pair| this.set_element(&table, &pair[0], &pair[1]))?;
            }

            AstKind::Block => {
                self.stack.truncate(base);
                self.scope = frame.scope;
            }
            AstKind::Local { variable_count } => {
                let values = self.stack.split_off(base);
                self.declare(*variable_count, values)?;
            }
            AstKind::LocalFunction => self.assign(&[AssignTarget::Variable { depth: 0 }], base)?,
            AstKind::Assign(targets) => self.assign(targets, base)?,
            AstKind::Break => {
                self.unwind_to(|kind| matches!(kind, AstKind::While | AstKind::For { .. }));
            }
            AstKind::Return => {
                // A long list of results may be copied again by each function that returns it.
                let values = self.stack.split_off(base);
                self.charge(values.len())?;
                self.unwind_to(|kind| matches!(kind, AstKind::Call(_)));
                self.stack.extend(values);
            }
            AstKind::Function { .. } | AstKind::If | AstKind::While | AstKind::For { .. } => {
                self.stack.truncate(base);
            }
        }
        Ok(())
    }

    /// Calls `consume` with the values at `base` and above, and then pops them.
    ///
    /// To spare a new vector, this takes the whole stack out of `self` meanwhile. So `consume` must
    /// not use the stack: it would find it empty, and lose whatever it pushes.
    fn pop_with<R>(&mut self, base: usize, consume: impl FnOnce(&mut Self, &[Value]) -> R) -> R {
        let mut stack = mem::take(&mut self.stack);
        let result = consume(self, &stack[base..]);

        stack.truncate(base);
        self.stack = stack;
        result
    }

    // ---- Control flow ----

    /// Returns whether the first value of a node counts as true, or `None` if it has no value yet.
    fn condition(&self, frame: EvalFrame) -> Option<bool> {
        self.stack.get(frame.stack_base).map(Value::is_truthy)
    }

    /// Pops the condition that guards a block, and returns whether to run the block. An `else`
    /// block has no condition, and always runs.
    fn pop_condition(&mut self, frame: EvalFrame) -> bool {
        let condition = self.condition(frame);
        self.stack.truncate(frame.stack_base);
        condition.unwrap_or(true)
    }

    fn step_if(&mut self, frame: EvalFrame<'s>, block: &'s AstNode) {
        if self.pop_condition(frame) {
            // The `if` is not resumed, which skips its remaining branches.
            self.enter(block);
        } else {
            self.frames.push(frame.advance());
        }
    }

    fn step_while(&mut self, frame: EvalFrame<'s>, body: &'s AstNode) {
        if self.pop_condition(frame) {
            // After the body, start over with the condition.
            self.frames.push(EvalFrame { next_child: 0, ..frame });
            self.enter(body);
        }
    }

    fn step_for(
        &mut self,
        frame: EvalFrame<'s>,
        body: &'s AstNode,
        variable_count: usize,
    ) -> Result<()> {
        let Some(values) = self.next_iteration(frame.stack_base)? else {
            self.stack.truncate(frame.stack_base);
            return Ok(());
        };

        // The frame does not advance, so the loop comes back here after the body. The variables
        // are declared after entering the body, so that they go out of scope with it.
        self.descend(frame, body)?;
        self.declare(variable_count, values)
    }

    /// Advances a `for` loop. Returns the next values of its variables, or `None` at its end.
    ///
    /// The state of the loop is the three values that start at `base` on the stack. The first of
    /// them tells the two forms apart:
    ///
    /// | loop | first | second | third |
    /// |---|---|---|---|
    /// | `for i = 1, 9, 2` | the next number | the limit | the step, or `nil` for 1 |
    /// | `for k, v in pairs(t)` | `pairs` or `ipairs` | the table | the previous key, at first `nil` |
    fn next_iteration(&mut self, base: usize) -> Result<Option<Vec<Value>>> {
        self.stack.resize(base + 3, Value::Nil);

        match self.stack[base] {
            Value::Builtin(iterator @ ("pairs" | "ipairs")) => self.next_element(base, iterator),
            _ => self.next_number(base),
        }
    }

    fn next_number(&mut self, base: usize) -> Result<Option<Vec<Value>>> {
        let step = match &self.stack[base + 2] {
            Value::Nil => Value::Number(1.0),
            step => step.clone(),
        };
        let state = [self.stack[base].clone(), self.stack[base + 1].clone(), step];
        self.charge(parsing_cost(&state))?;
        let [Some(number), Some(limit), Some(step)] = state.each_ref().map(Value::to_number) else {
            return Err(invalid_arguments_error("for", &state));
        };

        self.stack[base] = Value::Number(number + step);

        let is_in_range = if step > 0.0 { number <= limit } else { number >= limit };
        if !is_in_range {
            return Ok(None);
        }
        Ok(Some(vec![Value::Number(number)]))
    }

    fn next_element(&mut self, base: usize, iterator: &str) -> Result<Option<Vec<Value>>> {
        let table = self.stack[base + 1].clone();
        let previous_key = self.stack[base + 2].clone();
        let table = self.table_mut(&table)?;

        // `pairs` visits every key. `ipairs` visits 1, 2, 3 and so on, until one is missing.
        let key = if iterator == "pairs" {
            table.key_after(&previous_key)
        } else {
            Value::Number(previous_key.to_number().unwrap_or(0.0) + 1.0)
        };
        let element = table.get(&key);
        let cost = table.lookup_cost(&previous_key) + table.lookup_cost(&key);
        self.charge(cost)?;
        self.stack[base + 2] = key.clone();

        if element == Value::Nil {
            return Ok(None);
        }
        Ok(Some(vec![key, element]))
    }

    /// Calls a function. The stack holds the function and its arguments, and will hold the results
    /// instead when `frame` is resumed.
    fn call(&mut self, frame: EvalFrame<'s>) -> Result<()> {
        self.frames.push(frame.advance());
        let base = frame.stack_base;

        match self.stack.remove(base) {
            Value::Function(index) => {
                let closure = self.closures[index];
                let arguments = self.stack.split_off(base);

                // Enter the body before switching scopes. Its frame then remembers the caller's
                // scope, and restores it when the body ends.
                self.enter(closure.body);
                self.scope = closure.scope;
                self.declare(closure.parameter_count, arguments)
            }
            Value::Builtin(name) => {
                let results = self.pop_with(base, |this, arguments| {
                    this.call_builtin_for_all_results(name, arguments)
                })?;
                self.stack.extend(results);
                Ok(())
            }
            other => Err(other.expected_type_error("function")),
        }
    }

    /// Abandons nodes, from the innermost outwards, until it reaches a target. The target skips its
    /// remaining children, and finishes in the next step.
    ///
    /// A `return` outside any function finds no target, and so ends the script.
    fn unwind_to(&mut self, is_target: fn(&AstKind) -> bool) {
        while let Some(frame) = self.frames.pop_if(|frame| !is_target(&frame.node.kind)) {
            self.stack.truncate(frame.stack_base);
            self.scope = frame.scope;
        }

        if let Some(target) = self.frames.last_mut() {
            // An index beyond all children. For a call, it also means that the function has run.
            target.next_child = usize::MAX;
        }
    }

    // ---- Variables ----

    /// Declares `count` variables. Missing values are `nil`, and surplus values are dropped.
    fn declare(&mut self, count: usize, mut values: Vec<Value>) -> Result<()> {
        values.resize(count, Value::Nil);
        for value in values {
            self.variables.push(VariableSlot { value, outer_scope: self.scope });
            self.scope = self.variables.len() - 1;
        }
        self.charge(count * STEP_COST)
    }

    /// Finds a variable by following `depth` links of the scope chain, and charges for each link.
    fn variable_mut(&mut self, depth: usize) -> Result<&mut Value> {
        self.charge(depth)?;

        let mut index = self.scope;
        for _ in 0..depth {
            index = self.variables[index].outer_scope;
        }
        Ok(&mut self.variables[index].value)
    }

    /// Performs an assignment. For `t[k], x = 1, 2`, the stack has `t`, `k`, `1` and `2` from
    /// `base` on.
    fn assign(&mut self, targets: &[AssignTarget], base: usize) -> Result<()> {
        let mut operands = self.stack.split_off(base);
        let element_count =
            targets.iter().filter(|target| **target == AssignTarget::Element).count();
        let values_start = 2 * element_count;
        operands.resize(values_start + targets.len(), Value::Nil);
        let (tables_and_keys, values) = operands.split_at(values_start);

        // Assign from right to left, as Redis does. The order shows if a target occurs twice.
        let mut pair_start = tables_and_keys.len();
        for (target, value) in targets.iter().zip(values).rev() {
            match target {
                AssignTarget::Variable { depth } => *self.variable_mut(*depth)? = value.clone(),
                AssignTarget::Element => {
                    pair_start -= 2;
                    let table = &tables_and_keys[pair_start];
                    let key = &tables_and_keys[pair_start + 1];
                    self.set_element(table, key, value)?;
                }
            }
        }
        Ok(())
    }

    // ---- Tables ----

    /// Creates a table that has these values under the keys 1, 2, 3 and so on.
    pub fn new_table(&mut self, sequence: Vec<Value>) -> Value {
        let mut table = LuaTable::default();
        table.set_sequence(1, sequence);

        self.tables.push(table);
        Value::Table(self.tables.len() - 1)
    }

    /// Returns the table that a value refers to. Fails if the value has another type.
    pub fn table_mut(&mut self, value: &Value) -> Result<&mut LuaTable> {
        match value {
            Value::Table(index) => Ok(&mut self.tables[*index]),
            other => Err(other.expected_type_error("table")),
        }
    }

    /// Returns `table[key]`.
    pub fn get_element(&mut self, table: &Value, key: &Value) -> Result<Value> {
        let table = self.table_mut(table)?;
        let element = table.get(key);

        let cost = table.lookup_cost(key);
        self.charge(cost)?;
        Ok(element)
    }

    /// Performs `table[key] = value`.
    pub fn set_element(&mut self, table: &Value, key: &Value, value: &Value) -> Result<()> {
        let table = self.table_mut(table)?;

        let is_nan = matches!(key, Value::Number(number) if number.is_nan());
        if *key == Value::Nil || is_nan {
            return Err(Error::refused("a table key cannot be nil or NaN"));
        }
        table.set(key.clone(), value.clone());

        let cost = ELEMENT_COST + table.lookup_cost(key);
        self.charge(cost)
    }
}
