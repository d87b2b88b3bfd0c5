//! The abstract syntax tree (AST), which the parser builds and the evaluator walks.
//!
//! `local y = 2 + x` becomes:
//!
//! ```text
//! Local
//! └─ Apply(Add)
//!    ├─ Constant(2)
//!    └─ Variable
//! ```
//!
//! Every kind of node keeps its children in the same list. The evaluator can therefore record its
//! progress within any node as a single index.

use super::lines::SourceOffset;
use super::operators::Operator;
use super::values::Value;

/// A script, a statement or an expression.
pub(super) struct AstNode {
    pub kind: AstKind,
    pub children: Vec<AstNode>,
    /// The place that an error of this node names: the start of a statement, or the symbol of an
    /// operator, a call or a field. Other nodes, such as constants, cannot fail and have `None`.
    pub offset: Option<SourceOffset>,
}

/// What an [`AstNode`] does, and what its children mean.
pub(super) enum AstKind {
    /// A literal, or the name of a built-in function.
    Constant(Value),
    /// Reads a variable. `depth` counts the variables in scope that were declared after it, not the
    /// enclosing blocks. This is known as a de Bruijn index.
    Variable { depth: usize },
    /// Applies an operator to the children.
    Apply(Operator),
    /// Calls the built-in function of this name with the children, as in `text:sub(1, 2)`.
    Method(&'static str),
    /// Calls the first child, with the other children as arguments.
    Call(CallResults),
    /// Creates a closure. The only child is the body.
    Function { parameter_count: usize },
    /// `[key] = value` in a table constructor. The children are the key and the value.
    Field,

    /// A sequence of statements. The variables that they declare go out of scope at its end.
    Block,
    /// Declares variables. The children are their initial values.
    Local { variable_count: usize },
    /// `local function f`: declares a variable that is already in scope in the only child, so that
    /// the function can call itself.
    LocalFunction,
    /// An assignment. The children are the table and the key of each [`AssignTarget::Element`],
    /// followed by the values to assign.
    Assign(Box<[AssignTarget]>),
    /// The children alternate between conditions and blocks. An `else` adds one more block.
    If,
    /// The children are the condition and the body.
    While,
    /// Either form of `for`. The children are the expressions in its header, and then the body.
    For { variable_count: usize },
    /// Leaves the innermost loop.
    Break,
    /// Leaves the innermost function, or the script. The children are the results.
    Return,
}

/// How many of a function's results a call evaluates to.
#[derive(Clone, Copy)]
pub(super) enum CallResults {
    /// The first result, or `nil` if there is none.
    First,
    /// All results. Lua does this for a call at the end of a list, as in `{ 1, unpack(rest) }`.
    All,
}

/// One of the places on the left side of an assignment.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum AssignTarget {
    /// A variable, identified as in [`AstKind::Variable`].
    Variable { depth: usize },
    /// An element of a table.
    Element,
}

impl AstNode {
    pub fn new(kind: AstKind, children: Vec<AstNode>) -> Self {
        AstNode { kind, children, offset: None }
    }

    /// Creates a node without children.
    pub fn leaf(kind: AstKind) -> Self {
        AstNode::new(kind, Vec::new())
    }

    /// Estimates the memory that this tree takes, without the allocator's overhead.
    pub fn size_bytes(&self) -> usize {
        let mut bytes = 0;
        let mut unvisited = vec![self];
        while let Some(node) = unvisited.pop() {
            bytes += node.children.capacity() * size_of::<AstNode>();
            bytes += match &node.kind {
                AstKind::Constant(Value::Str(string)) => string.len(),
                AstKind::Assign(targets) => targets.len() * size_of::<AssignTarget>(),
                _ => 0,
            };
            unvisited.extend(&node.children);
        }
        bytes
    }
}

impl Drop for AstNode {
    /// Drops the descendants in a loop. The tree of `1 + 1 + …` is as deep as the sum is long, so
    /// the default, recursive drop could overflow the stack.
    fn drop(&mut self) {
        while let Some(mut child) = self.children.pop() {
            self.children.append(&mut child.children);
        }
    }
}
