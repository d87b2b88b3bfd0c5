//! The tree of a script, and its evaluation without recursion.

use std::sync::Arc;

use super::library::wrong;
use super::values::Elements;
use super::values::Value::{self, Known, Nil, Number};
use crate::command::operation::Answer;
use crate::error::{Error, Result};
use Syntax::*;

/// What a script may spend: a tree costs [`STEP`] to evaluate, and a text as much as it has bytes.
const BUDGET: usize = 64 * 1024 * 1024;
/// At least the memory of a variable or a [`Visit`], in bytes.
pub const STEP: usize = 32;

/// A script or a part of it: its syntax and its children.
pub struct Tree(pub Syntax, pub Vec<Tree>);

/// What a [`Tree`] does with the values of its children.
pub enum Syntax {
    Constant(Value),
    /// A variable, known by how many of those in scope were declared after it.
    Variable(usize),
    /// An operator.
    Apply(&'static str),
    /// A function of the library that was called with `:`.
    Method(&'static str),
    /// Calls the first child with the others. Has all results (`true`), or one value.
    Call(bool),
    /// A function with so many parameters. The child is its body.
    Function(usize),
    /// Sets a key and a value in the table that its parent is making.
    Field,
    /// Statements. Their variables end with it.
    Block,
    /// Declares so many variables.
    Local(usize),
    /// Declares a variable that is in scope for its own value.
    LocalFunction,
    /// Assigns to variables and to elements (`None`). The table and the key of each element are the
    /// first children.
    Assign(Box<[Option<usize>]>),
    /// Conditions, each with its block, and perhaps one more block.
    If,
    /// A condition and a block.
    While,
    /// A loop with so many variables: the values that it starts from, and a block.
    For(usize),
    Break,
    Return,
}

impl Drop for Tree {
    /// Drops the children in a loop, because `1 + 1 + …` is as deep as it is long.
    fn drop(&mut self) {
        while let Some(mut child) = self.1.pop() {
            self.1.append(&mut child.1);
        }
    }
}

/// A tree whose evaluation has begun. A recursive evaluator would have this on the thread's stack.
#[derive(Clone, Copy)]
struct Visit<'s> {
    tree: &'s Tree,
    /// The child that is next.
    next: usize,
    /// Where the values of its children begin on the stack.
    base: usize,
    /// The scope in which it began.
    scope: usize,
}

/// Executes the words of a command.
pub type Execute<'s> = dyn FnMut(&[Arc<[u8]>]) -> Result<Answer> + 's;

/// A script that runs. What it makes is dropped at its end, and the budget limits how much that is.
pub struct Evaluator<'s> {
    /// The trees that wait for a child, the innermost last.
    visits: Vec<Visit<'s>>,
    /// The values that they have so far.
    stack: Vec<Value>,
    /// All variables that were declared, each with the scope before it.
    variables: Vec<(Value, usize)>,
    /// The newest variable in scope. From here, a chain leads to the others.
    scope: usize,
    /// The functions that were made: the body, the number of parameters, and the scope.
    functions: Vec<(&'s Tree, usize, usize)>,
    /// All tables that were made. They are dropped together, so tables may hold each other.
    pub tables: Vec<Elements>,
    spent: usize,
    /// The error with which the script has ended itself.
    pub raised: Option<Answer>,
    pub execute: &'s mut Execute<'s>,
}

/// Runs a script with the lists `KEYS` and `ARGV`, and returns its reply.
pub fn run<'s>(script: &'s Tree, lists: [&[Value]; 2], execute: &'s mut Execute) -> Result<Answer> {
    let (visits, stack, variables, scope, functions, tables, spent, raised) = Default::default();
    let mut evaluator =
        Evaluator { visits, stack, variables, scope, functions, tables, spent, raised, execute };
    let lists = lists.map(|list| evaluator.new_table(list.to_vec()));
    evaluator.enter(script);
    evaluator.declare(2, lists.into())?;
    while let Some(visit) = evaluator.visits.pop() {
        if let Err(error) = evaluator.step(visit) {
            return evaluator.raised.ok_or(error);
        }
    }
    evaluator.answer(&evaluator.stack.first().cloned().unwrap_or(Nil), 0)
}

impl<'s> Evaluator<'s> {
    pub fn spend(&mut self, amount: usize) -> Result<()> {
        self.spent = self.spent.saturating_add(amount);
        if self.spent <= BUDGET { Ok(()) } else { Err(Error::refused("the script takes too long")) }
    }

    fn enter(&mut self, tree: &'s Tree) {
        self.visits.push(Visit { tree, next: 0, base: self.stack.len(), scope: self.scope });
    }

    /// Goes on with the innermost tree. If it is not done after that, it is pushed again. Most
    /// trees evaluate all their children in order (the last two arms); the others choose.
    fn step(&mut self, visit: Visit<'s>) -> Result<()> {
        let (Tree(syntax, children), base) = (visit.tree, visit.base);
        let again = Visit { next: visit.next.saturating_add(1), ..visit };
        let holds = self.stack.get(base).map(Value::holds);
        match (syntax, children.get(visit.next), holds) {
            // The left operand decides, and stays as the result.
            (Apply("and"), Some(_), Some(false)) | (Apply("or"), Some(_), Some(true)) => {}
            (If | While, Some(block @ Tree(Block, _)), _) => {
                self.stack.truncate(base);
                // The block behind `else` has no condition.
                let holds = holds.unwrap_or(true);
                match (syntax, holds) {
                    (If, false) => self.visits.push(again),
                    (While, true) => self.visits.push(Visit { next: 0, ..visit }),
                    _ => {}
                }
                if holds {
                    self.enter(block);
                }
            }
            (For(count), Some(block @ Tree(Block, _)), _) => match self.next_round(base)? {
                round if round.is_empty() => self.stack.truncate(base),
                round => self.descend(visit, block).and_then(|()| self.declare(*count, round))?,
            },
            (Function(parameters), Some(body), _) => {
                self.stack.push(Value::Function(self.functions.len()));
                self.functions.push((body, *parameters, self.scope));
            }
            (LocalFunction, Some(function), _) => {
                self.declare(1, Vec::new())?;
                self.descend(again, function)?;
            }
            (Call(_), None, _) if visit.next == children.len() => self.call(again)?,
            (_, Some(child), _) => self.descend(again, child)?,
            (_, None, _) => self.finish(visit)?,
        }
        Ok(())
    }

    /// Evaluates a child, and then goes on with its parent.
    fn descend(&mut self, parent: Visit<'s>, child: &'s Tree) -> Result<()> {
        self.visits.push(parent);
        self.enter(child);
        self.spend(STEP)
    }

    /// Replaces the values of a tree's children with its own.
    fn finish(&mut self, visit: Visit) -> Result<()> {
        let values = self.stack.split_off(visit.base);
        match &visit.tree.0 {
            Constant(value) => self.stack.push(value.clone()),
            Variable(newer) => {
                let value = self.variable(*newer)?.clone();
                self.stack.push(value);
            }
            Apply(name) | Method(name) => {
                let value = self.apply(name, &values)?;
                self.stack.push(value);
            }
            Call(true) => self.stack.extend(values),
            Call(false) => self.stack.push(values.into_iter().next().unwrap_or(Nil)),
            Field => {
                let table = self.visits.last().map_or(Nil, |it| self.stack[it.base].clone());
                self.set(&table, &values[0], &values[1])?;
            }
            Block => self.scope = visit.scope,
            Local(count) => self.declare(*count, values)?,
            LocalFunction => self.assign(&[Some(0)], values)?,
            Assign(targets) => self.assign(targets, values)?,
            Break => self.leave_up_to(|syntax| matches!(syntax, While | For(_))),
            Return => {
                self.spend(values.len())?;
                self.leave_up_to(|syntax| matches!(syntax, Call(_)));
                self.stack.extend(values);
            }
            Function(_) | If | While | For(_) => {}
        }
        Ok(())
    }

    /// Ends all trees inside the innermost target, which then has no child left to evaluate.
    fn leave_up_to(&mut self, is_target: fn(&Syntax) -> bool) {
        while let Some(visit) = self.visits.pop_if(|visit| !is_target(&visit.tree.0)) {
            self.stack.truncate(visit.base);
            self.scope = visit.scope;
        }
        self.visits.last_mut().into_iter().for_each(|target| target.next = usize::MAX);
    }

    fn declare(&mut self, count: usize, mut values: Vec<Value>) -> Result<()> {
        values.resize(count, Nil);
        for value in values {
            self.variables.push((value, self.scope));
            self.scope = self.variables.len() - 1;
        }
        self.spend(count * STEP)
    }

    /// The variable before so many newer ones. A distant one takes long to reach.
    fn variable(&mut self, newer: usize) -> Result<&mut Value> {
        self.spend(newer)?;
        let place = (0..newer).fold(self.scope, |place, _| self.variables[place].1);
        Ok(&mut self.variables[place].0)
    }

    /// Begins a call. When the call is the innermost tree again, its results are on the stack.
    fn call(&mut self, call: Visit<'s>) -> Result<()> {
        self.visits.push(call);
        let arguments = self.stack.split_off(call.base + 1);
        let results = match (self.stack.remove(call.base), &arguments[..]) {
            (Value::Function(place), _) => {
                let (body, parameters, scope) = self.functions[place];
                self.enter(body);
                self.scope = scope;
                return self.declare(parameters, arguments);
            }
            (Known("unpack"), [table, bounds @ ..]) => self.elements(table, bounds)?,
            // `next_round` does their work.
            (known @ Known("pairs" | "ipairs"), [table, ..]) => vec![known, table.clone()],
            (Known(name), _) => vec![self.apply(name, &arguments)?],
            (other, _) => return Err(other.is_no("function")),
        };
        self.stack.extend(results);
        Ok(())
    }

    /// Assigns from the last target to the first, as Redis does. That matters if both are the same.
    fn assign(&mut self, targets: &[Option<usize>], mut values: Vec<Value>) -> Result<()> {
        let mut key = 2 * targets.iter().filter(|target| target.is_none()).count();
        values.resize(key + targets.len(), Nil);
        for (target, value) in targets.iter().zip(&values[key..]).rev() {
            if let Some(newer) = target {
                *self.variable(*newer)? = value.clone();
            } else {
                key -= 2;
                self.set(&values[key], &values[key + 1], value)?;
            }
        }
        Ok(())
    }

    /// The next values for the variables of a `for`, or none. Its state is three values on the
    /// stack: the next number, the last one and the step; or `pairs` or `ipairs`, the table and the
    /// last key.
    fn next_round(&mut self, base: usize) -> Result<Vec<Value>> {
        self.stack.resize(base + 3, Nil);
        let [first, second, third] = [0, 1, 2].map(|place| self.stack[base + place].clone());
        let Known(name @ ("pairs" | "ipairs")) = first else {
            let state = [first, second, if third == Nil { Number(1.0) } else { third }];
            let [Some(number), Some(last), Some(step)] = state.each_ref().map(Value::number) else {
                return Err(wrong("for", &state));
            };
            self.stack[base] = Number(number + step);
            let goes_on = if step > 0.0 { number <= last } else { number >= last };
            return Ok(if goes_on { vec![Number(number)] } else { Vec::new() });
        };
        let table = self.table(&second)?;
        let key = match name {
            "pairs" => table.key_after(&third),
            _ => Number(third.number().unwrap_or(0.0) + 1.0),
        };
        let element = table.get(&key);
        self.stack[base + 2] = key.clone();
        Ok(if element == Nil { Vec::new() } else { vec![key, element] })
    }
}
