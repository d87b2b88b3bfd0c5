//! A recursive-descent parser, which turns the tokens of a script into a syntax tree.
//!
//! Each rule of the grammar is a method, named after the rule, that consumes the rule's tokens and
//! returns its node. Binary operators are parsed by *precedence climbing*: see
//! [`Parser::expression_above`].
//!
//! The parser also resolves names. In `local a, b = 1, 2 return a`, it replaces the last `a` with
//! "the second newest variable in scope". A name that is neither a variable nor a built-in function
//! is therefore reported before the script has changed anything.

use super::ast::{AssignTarget, AstKind, AstNode, CallResults};
use super::lexer::{Token, is_identifier_byte, syntax_error, tokenize};
use super::library::BUILTINS;
use super::lines::{SourceOffset, add_line};
use super::operators::Operator;
use super::transaction::is_allowed_command;
use super::values::Value;
use crate::base::error::{Error, Result};

/// The maximum nesting of blocks and expressions.
///
/// The parser recurses on a connection's small stack, and one level takes several KiB of it in an
/// unoptimized build. Keep the recursive methods short: each local variable adds to that.
const DEPTH_MAX: usize = 24;

#[rustfmt::skip]
const KEYWORDS: &[&str] = &[
    "and", "break", "do", "else", "elseif", "end", "false", "for", "function", "if", "in", "local",
    "nil", "not", "or", "repeat", "return", "then", "true", "until", "while",
];

/// How tightly an operator binds its operands. A higher number binds more tightly.
type Precedence = u8;

/// A precedence below that of every operator.
const LOWEST_PRECEDENCE: Precedence = 0;

/// The precedence of the unary operators. Only `^` binds more tightly: `-2 ^ 2` is -4.
const UNARY_PRECEDENCE: Precedence = 8;

const UNARY_OPERATORS: [Operator; 3] = [Operator::Not, Operator::Length, Operator::Negate];

/// A binary operator, and how tightly it binds the operand on each side.
struct BinaryOperator {
    operator: Operator,
    left: Precedence,
    right: Precedence,
}

const BINARY_OPERATORS: &[BinaryOperator] = &[
    BinaryOperator { operator: Operator::Or, left: 1, right: 1 },
    BinaryOperator { operator: Operator::And, left: 2, right: 2 },
    BinaryOperator { operator: Operator::Equal, left: 3, right: 3 },
    BinaryOperator { operator: Operator::NotEqual, left: 3, right: 3 },
    BinaryOperator { operator: Operator::LessOrEqual, left: 3, right: 3 },
    BinaryOperator { operator: Operator::GreaterOrEqual, left: 3, right: 3 },
    BinaryOperator { operator: Operator::Less, left: 3, right: 3 },
    BinaryOperator { operator: Operator::Greater, left: 3, right: 3 },
    BinaryOperator { operator: Operator::Concat, left: 5, right: 5 },
    BinaryOperator { operator: Operator::Add, left: 6, right: 6 },
    BinaryOperator { operator: Operator::Subtract, left: 6, right: 6 },
    BinaryOperator { operator: Operator::Multiply, left: 7, right: 7 },
    BinaryOperator { operator: Operator::Divide, left: 7, right: 7 },
    BinaryOperator { operator: Operator::Modulo, left: 7, right: 7 },
    // The lower precedence on the right makes it right-associative: `a ^ b ^ c` is `a ^ (b ^ c)`.
    BinaryOperator { operator: Operator::Power, left: 10, right: 9 },
];

/// Parses a script, which is a block in which `KEYS` and `ARGV` are already declared.
pub(super) fn parse(script: &[u8]) -> Result<AstNode> {
    let tokens = tokenize(script)?;
    let mut parser = Parser {
        script,
        offsets: &tokens.offsets,
        rest: &tokens.list,
        variables: Vec::new(),
        is_in_loop: false,
        depth: 0,
    };

    let block = parser.block(&["KEYS", "ARGV"])?;
    if !parser.rest.is_empty() {
        return Err(parser.unexpected_token_error());
    }
    Ok(block)
}

struct Parser<'t> {
    script: &'t [u8],
    /// The offset of every token, consumed or not.
    offsets: &'t [SourceOffset],
    /// The tokens that have not been consumed yet.
    rest: &'t [Token<'t>],
    /// The names of the variables in scope, newest last.
    variables: Vec<&'t str>,
    /// Whether there is an enclosing loop within the current function, so that `break` is allowed.
    is_in_loop: bool,
    /// The current nesting of blocks and expressions.
    depth: usize,
}

impl<'t> Parser<'t> {
    // ---- Tokens ----

    fn consumed_count(&self) -> usize {
        self.offsets.len() - self.rest.len()
    }

    /// Returns the offset of the next token, if there is one.
    fn next_offset(&self) -> Option<SourceOffset> {
        self.offsets.get(self.consumed_count()).copied()
    }

    /// Returns the offset of the token that was consumed last, if there is one.
    fn previous_offset(&self) -> Option<SourceOffset> {
        self.offsets[..self.consumed_count()].last().copied()
    }

    /// Makes `error` name the line of the token that was consumed last.
    fn blame_previous_token(&self, error: Error) -> Error {
        add_line(error, self.script, self.previous_offset())
    }

    fn unexpected_token_error(&self) -> Error {
        let error = match self.rest.first() {
            None => Error::refused("syntax error: unexpected end of the script"),
            Some(Token::Symbol(symbol)) => syntax_error(symbol.as_bytes()),
            Some(Token::Constant(value)) => syntax_error(&value.to_lua_string()),
        };
        add_line(error, self.script, self.next_offset().or(self.previous_offset()))
    }

    /// Returns the next token if it is a symbol, without consuming it.
    fn peek(&self) -> Option<&'t str> {
        match self.rest.first() {
            Some(Token::Symbol(symbol)) => Some(symbol),
            _ => None,
        }
    }

    fn is_next(&self, symbol: &str) -> bool {
        self.peek() == Some(symbol)
    }

    /// Consumes the next token, which must exist.
    fn advance(&mut self) {
        self.rest = &self.rest[1..];
    }

    /// Consumes the next token if it is this symbol, and returns whether it was.
    fn eat(&mut self, symbol: &str) -> bool {
        if !self.is_next(symbol) {
            return false;
        }
        self.advance();
        true
    }

    /// Consumes the next token if it is one of these symbols, and returns it.
    fn eat_any(&mut self, symbols: &[&str]) -> Option<&'t str> {
        let symbol = self.peek()?;
        if !symbols.contains(&symbol) {
            return None;
        }
        self.advance();
        Some(symbol)
    }

    /// Consumes a symbol that the grammar requires here.
    fn expect(&mut self, symbol: &str) -> Result<()> {
        if !self.eat(symbol) {
            return Err(self.unexpected_token_error());
        }
        Ok(())
    }

    /// Consumes an identifier that is not a keyword.
    fn name(&mut self) -> Result<&'t str> {
        match self.peek() {
            Some(symbol) if is_name(symbol) => {
                self.advance();
                Ok(symbol)
            }
            _ => Err(self.unexpected_token_error()),
        }
    }

    /// `name {, name}`
    fn name_list(&mut self) -> Result<Vec<&'t str>> {
        let mut names = vec![self.name()?];
        while self.eat(",") {
            names.push(self.name()?);
        }
        Ok(names)
    }

    /// Counts one more level of nesting. An error ends the parse, so a method that fails need not
    /// call [`Parser::leave_nested`].
    fn enter_nested(&mut self) -> Result<()> {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            let error = Error::refused("blocks or expressions in the script are nested too deeply");
            return Err(self.blame_previous_token(error));
        }
        Ok(())
    }

    fn leave_nested(&mut self) {
        self.depth -= 1;
    }

    // ---- Statements ----

    /// Parses statements up to, but not including, the keyword that ends the block.
    /// `new_variables`, such as a function's parameters, are in scope only within the block.
    fn block(&mut self, new_variables: &[&'t str]) -> Result<AstNode> {
        self.enter_nested()?;
        let outer_variable_count = self.variables.len();
        self.variables.extend(new_variables);

        let mut statements = Vec::new();
        while !self.is_at_block_end() {
            let offset = self.next_offset();
            let mut statement = self.statement()?;
            statement.offset = offset;

            let is_return = matches!(statement.kind, AstKind::Return);
            statements.push(statement);
            self.eat(";");

            // Lua only allows `return` as the last statement of a block.
            if is_return {
                break;
            }
        }

        self.variables.truncate(outer_variable_count);
        self.leave_nested();
        Ok(AstNode::new(AstKind::Block, statements))
    }

    fn is_at_block_end(&self) -> bool {
        self.rest.is_empty() || matches!(self.peek(), Some("end" | "else" | "elseif"))
    }

    /// `block end`
    fn block_with_end(&mut self, new_variables: &[&'t str]) -> Result<AstNode> {
        let block = self.block(new_variables)?;
        self.expect("end")?;
        Ok(block)
    }

    /// `do block end`, where the block may contain `break`.
    fn loop_body(&mut self, loop_variables: &[&'t str]) -> Result<AstNode> {
        self.expect("do")?;

        let was_in_loop = std::mem::replace(&mut self.is_in_loop, true);
        let body = self.block_with_end(loop_variables);
        self.is_in_loop = was_in_loop;
        body
    }

    /// Parses one statement. The methods that it calls start after the statement's first keyword.
    fn statement(&mut self) -> Result<AstNode> {
        match self.eat_any(&["local", "if", "for", "while", "do", "return", "break"]) {
            Some("local") if self.is_next("function") => self.local_function(),
            Some("local") => self.local_statement(),
            Some("if") => self.if_statement(),
            Some("for") => self.for_loop(),
            Some("while") => self.while_loop(),
            Some("do") => self.block_with_end(&[]),
            Some("return") => self.return_statement(),
            Some("break") if self.is_in_loop => Ok(AstNode::leaf(AstKind::Break)),
            Some(keyword) => Err(self.blame_previous_token(syntax_error(keyword.as_bytes()))),
            None => self.call_or_assignment(),
        }
    }

    /// `local function name (parameters) block end`
    fn local_function(&mut self) -> Result<AstNode> {
        self.expect("function")?;

        // The name is in scope in the body, so that the function can call itself.
        let name = self.name()?;
        self.variables.push(name);

        let function = self.function()?;
        Ok(AstNode::new(AstKind::LocalFunction, vec![function]))
    }

    /// `local names [= expressions]`
    fn local_statement(&mut self) -> Result<AstNode> {
        let names = self.name_list()?;
        let values = if self.eat("=") { self.expression_list()? } else { Vec::new() };

        // The names only come into scope now, so `local x = x` reads an outer `x`.
        self.variables.extend(&names);
        Ok(AstNode::new(AstKind::Local { variable_count: names.len() }, values))
    }

    /// `if expression then block {elseif expression then block} [else block] end`
    fn if_statement(&mut self) -> Result<AstNode> {
        let mut children = Vec::new();
        loop {
            children.push(self.expression()?);
            self.expect("then")?;
            children.push(self.block(&[])?);

            if !self.eat("elseif") {
                break;
            }
        }

        if self.eat("else") {
            children.push(self.block(&[])?);
        }
        self.expect("end")?;
        Ok(AstNode::new(AstKind::If, children))
    }

    /// `for name = expressions do block end` or `for names in expressions do block end`
    ///
    /// Both forms produce the same node. The evaluator tells them apart by their values.
    fn for_loop(&mut self) -> Result<AstNode> {
        let names = self.name_list()?;
        let is_numeric = names.len() == 1 && self.is_next("=");
        self.expect(if is_numeric { "=" } else { "in" })?;

        let mut children = self.expression_list()?;
        children.push(self.loop_body(&names)?);
        Ok(AstNode::new(AstKind::For { variable_count: names.len() }, children))
    }

    /// `while expression do block end`
    fn while_loop(&mut self) -> Result<AstNode> {
        let condition = self.expression()?;
        let body = self.loop_body(&[])?;
        Ok(AstNode::new(AstKind::While, vec![condition, body]))
    }

    /// `return [expressions]`
    fn return_statement(&mut self) -> Result<AstNode> {
        if self.is_at_block_end() || self.is_next(";") {
            return Ok(AstNode::leaf(AstKind::Return));
        }
        let results = self.expression_list()?;
        Ok(AstNode::new(AstKind::Return, results))
    }

    /// Parses a statement that starts with an expression. Only after that expression is it clear
    /// whether the statement is a call, such as `t.f(1)`, or an assignment, such as `t.f, x = 1`.
    fn call_or_assignment(&mut self) -> Result<AstNode> {
        let mut targets = Vec::new();
        let mut children = Vec::new();

        loop {
            let mut expression = self.suffixed_expression()?;
            match expression.kind {
                AstKind::Call(_) | AstKind::Method(_) if targets.is_empty() => {
                    return Ok(expression);
                }
                AstKind::Variable { depth } => targets.push(AssignTarget::Variable { depth }),
                AstKind::Apply(Operator::Index) => {
                    // The element is written instead of read, so keep only its table and its key.
                    targets.push(AssignTarget::Element);
                    children.append(&mut expression.children);
                }
                _ => return Err(self.unexpected_token_error()),
            }

            if !self.eat(",") {
                break;
            }
        }

        self.expect("=")?;
        children.extend(self.expression_list()?);
        Ok(AstNode::new(AstKind::Assign(targets.into()), children))
    }

    // ---- Expressions ----

    /// `expression {, expression}`
    fn expression_list(&mut self) -> Result<Vec<AstNode>> {
        let mut expressions = Vec::new();
        loop {
            expressions.push(self.expression()?);
            if !self.eat(",") {
                break;
            }
        }

        expand_last_call(&mut expressions);
        Ok(expressions)
    }

    fn expression(&mut self) -> Result<AstNode> {
        self.expression_above(LOWEST_PRECEDENCE)
    }

    /// Parses an expression, and stops at the first operator whose precedence is not above `limit`.
    ///
    /// In `1 + 2 * 3 - 4`, the right operand of `+` is parsed with the precedence of `+` as the
    /// limit. That call consumes `2 * 3`, because `*` binds more tightly, and leaves `- 4` to its
    /// caller. The result is `(1 + (2 * 3)) - 4`.
    fn expression_above(&mut self, limit: Precedence) -> Result<AstNode> {
        self.enter_nested()?;

        let mut left = self.unary_expression()?;
        while let Some(binary) = self.eat_binary_operator(limit) {
            let offset = self.previous_offset();
            left = self.binary_expression(left, binary)?;
            left.offset = offset;
        }

        self.leave_nested();
        Ok(left)
    }

    /// Parses an operand, with or without a unary operator in front of it.
    fn unary_expression(&mut self) -> Result<AstNode> {
        let Some(operator) = self.eat_unary_operator() else {
            return self.suffixed_expression();
        };
        let offset = self.previous_offset();
        let operand = self.expression_above(UNARY_PRECEDENCE)?;
        Ok(AstNode { kind: AstKind::Apply(operator), children: vec![operand], offset })
    }

    fn eat_unary_operator(&mut self) -> Option<Operator> {
        let symbol = self.peek()?;
        let operator = UNARY_OPERATORS.into_iter().find(|operator| operator.symbol() == symbol)?;
        self.advance();
        Some(operator)
    }

    /// Consumes the next token if it is a binary operator with a precedence above `limit`.
    fn eat_binary_operator(&mut self, limit: Precedence) -> Option<&'static BinaryOperator> {
        let symbol = self.peek()?;
        let binary = BINARY_OPERATORS.iter().find(|binary| binary.operator.symbol() == symbol)?;
        if binary.left <= limit {
            return None;
        }
        self.advance();
        Some(binary)
    }

    /// Parses what follows a binary operator, and combines it with the left operand.
    fn binary_expression(&mut self, left: AstNode, binary: &BinaryOperator) -> Result<AstNode> {
        let mut operands = vec![left];
        loop {
            operands.push(self.expression_above(binary.right)?);

            // `a .. b .. c` becomes a single node, so that no intermediate string is built.
            let continues_chain = binary.operator == Operator::Concat && self.eat("..");
            if !continues_chain {
                return Ok(AstNode::new(AstKind::Apply(binary.operator), operands));
            }
        }
    }

    /// Parses a primary expression followed by any number of indexes and calls: `t.x[1](2):len()`.
    fn suffixed_expression(&mut self) -> Result<AstNode> {
        let mut expression = self.primary_expression()?;

        while let Some(symbol) = self.eat_any(&[".", "[", "(", ":"]) {
            let offset = self.previous_offset();
            let extended = match symbol {
                "(" => self.call(AstKind::Call(CallResults::First), expression),
                ":" => self.method_call(expression),
                _ => self.index(symbol, expression),
            };
            expression = extended?;
            expression.offset = offset;
        }
        Ok(expression)
    }

    /// Parses the rest of `table.name` or `table[key]`, after the `opening` dot or bracket.
    fn index(&mut self, opening: &str, table: AstNode) -> Result<AstNode> {
        let key = if opening == "." { self.name_key() } else { self.bracketed_key() };
        Ok(AstNode::new(AstKind::Apply(Operator::Index), vec![table, key?]))
    }

    /// Parses a name that serves as a string key.
    fn name_key(&mut self) -> Result<AstNode> {
        let name = self.name()?;
        Ok(AstNode::leaf(AstKind::Constant(Value::from(name))))
    }

    /// Parses the rest of `[expression]`, after the opening bracket.
    fn bracketed_key(&mut self) -> Result<AstNode> {
        let key = self.expression()?;
        self.expect("]")?;
        Ok(key)
    }

    /// Parses the rest of `text:sub(1, 2)`, after the colon. Only strings have methods, so this is
    /// short for `string.sub(text, 1, 2)`.
    fn method_call(&mut self, receiver: AstNode) -> Result<AstNode> {
        let name = self.name()?;
        let builtin = self.find_builtin(&format!("string.{name}"))?;
        self.expect("(")?;
        self.call(AstKind::Method(builtin), receiver)
    }

    /// Parses the rest of a call, after the opening parenthesis. `first_child` is the function, or
    /// the receiver of a method.
    fn call(&mut self, kind: AstKind, first_child: AstNode) -> Result<AstNode> {
        let arguments_offset = self.next_offset();
        let mut children = if self.is_next(")") { Vec::new() } else { self.expression_list()? };
        check_command_name(&first_child, &children)
            .map_err(|error| add_line(error, self.script, arguments_offset))?;
        self.expect(")")?;

        children.insert(0, first_child);
        Ok(AstNode::new(kind, children))
    }

    fn primary_expression(&mut self) -> Result<AstNode> {
        match self.eat_any(&["function", "{", "("]) {
            Some("function") => self.function(),
            Some("{") => self.table_constructor(),
            Some(_) => self.parenthesized_expression(),
            None => self.literal_or_name().map(AstNode::leaf),
        }
    }

    /// Parses the rest of `(expression)`, after the opening parenthesis.
    fn parenthesized_expression(&mut self) -> Result<AstNode> {
        let inner = self.expression()?;
        self.expect(")")?;
        Ok(AstNode::new(AstKind::Apply(Operator::Parentheses), vec![inner]))
    }

    fn literal_or_name(&mut self) -> Result<AstKind> {
        let value = match self.rest.first() {
            Some(Token::Constant(value)) => value.clone(),
            Some(Token::Symbol("nil")) => Value::Nil,
            Some(Token::Symbol("true")) => Value::Boolean(true),
            Some(Token::Symbol("false")) => Value::Boolean(false),
            _ => return self.variable_or_builtin(),
        };
        self.advance();
        Ok(AstKind::Constant(value))
    }

    fn variable_or_builtin(&mut self) -> Result<AstKind> {
        let name = self.name()?;

        // Search from the newest variable, because it shadows older ones of the same name.
        if let Some(depth) = self.variables.iter().rev().position(|variable| *variable == name) {
            return Ok(AstKind::Variable { depth });
        }

        let builtin = if self.eat(".") {
            let member = self.name()?;
            self.find_builtin(&format!("{name}.{member}"))?
        } else {
            self.find_builtin(name)?
        };
        Ok(AstKind::Constant(Value::Builtin(builtin)))
    }

    /// Returns the entry of [`BUILTINS`] with this name, which has just been consumed.
    fn find_builtin(&self, name: &str) -> Result<&'static str> {
        let builtin = BUILTINS.iter().copied().find(|builtin| *builtin == name);
        builtin.ok_or_else(|| self.blame_previous_token(syntax_error(name.as_bytes())))
    }

    /// `(parameters) block end`
    fn function(&mut self) -> Result<AstNode> {
        let parameters = self.parameter_list()?;

        // A `break` cannot leave a loop that is outside its function.
        let was_in_loop = std::mem::replace(&mut self.is_in_loop, false);
        let body = self.block_with_end(&parameters)?;
        self.is_in_loop = was_in_loop;

        Ok(AstNode::new(AstKind::Function { parameter_count: parameters.len() }, vec![body]))
    }

    /// `([names])`
    fn parameter_list(&mut self) -> Result<Vec<&'t str>> {
        self.expect("(")?;
        let names = if self.is_next(")") { Vec::new() } else { self.name_list()? };
        self.expect(")")?;
        Ok(names)
    }

    /// Parses the rest of `{ 'a', x = 1, [key] = 2 }`, after the opening brace.
    ///
    /// At run time, the first child creates the table. An item with a key is stored in that table
    /// at once. The other items become operands of `FillTable`, which stores them as the sequence.
    fn table_constructor(&mut self) -> Result<AstNode> {
        let mut children = vec![AstNode::leaf(AstKind::Apply(Operator::NewTable))];
        while !self.is_next("}") {
            children.push(self.table_item()?);
            if self.eat_any(&[",", ";"]).is_none() {
                break;
            }
        }
        self.expect("}")?;

        expand_last_call(&mut children);
        Ok(AstNode::new(AstKind::Apply(Operator::FillTable), children))
    }

    /// `name = expression`, `[expression] = expression` or `expression`
    fn table_item(&mut self) -> Result<AstNode> {
        let has_name_key = matches!(self.rest, [_, Token::Symbol("="), ..]);
        let key = if has_name_key {
            self.name_key()
        } else if self.eat("[") {
            self.bracketed_key()
        } else {
            return self.expression();
        };
        self.field(key?)
    }

    /// Parses the `= expression` that follows a key in a table constructor.
    fn field(&mut self, key: AstNode) -> Result<AstNode> {
        self.expect("=")?;
        let offset = self.previous_offset();
        let value = self.expression()?;
        Ok(AstNode { kind: AstKind::Field, children: vec![key, value], offset })
    }
}

fn is_name(symbol: &str) -> bool {
    symbol.as_bytes().first().is_some_and(is_identifier_byte) && !KEYWORDS.contains(&symbol)
}

/// If a list of expressions ends with a call, lets that call contribute all of its results.
fn expand_last_call(expressions: &mut [AstNode]) {
    if let Some(AstNode { kind: AstKind::Call(results), .. }) = expressions.last_mut() {
        *results = CallResults::All;
    }
}

/// Rejects a call such as `redis.call('FLUSHALL')`, which names a command that scripts may not use.
/// A name that is not a literal can only be checked when the call is executed.
fn check_command_name(function: &AstNode, arguments: &[AstNode]) -> Result<()> {
    let executes_command =
        matches!(function.kind, AstKind::Constant(Value::Builtin("redis.call" | "redis.pcall")));

    if executes_command
        && let Some(first_argument) = arguments.first()
        && let AstKind::Constant(Value::Str(name)) = &first_argument.kind
        && !is_allowed_command(name)
    {
        let name = name.escape_ascii();
        return Err(Error::refused(format!("the command '{name}' is not available in scripts")));
    }
    Ok(())
}
