//! Turns the tokens of a script into a tree, by recursive descent.
//!
//! Variables lose their names here. So a name that stands for nothing is found before the script
//! runs.

use super::evaluator::{Syntax, Syntax::*, Tree};
use super::library::FUNCTIONS;
use super::tokens::{Token, is_of_name, tokens, unknown};
use super::touched::is_command;
use super::values::Value;
use crate::error::{Error, Result};

/// Deepest nesting of a script. The parser recurses, and connections have small stacks. Without
/// optimization, a level takes about 5 KiB: so the functions that recurse stay short.
const DEPTH_MAX: usize = 24;

const KEYWORDS: &str = "and break do else elseif end false for function if in local nil not or \
    repeat return then true until while";

/// The operators between two values, and how strongly each binds to its left and its right.
#[rustfmt::skip]
const OPERATORS: [(&str, u8, u8); 15] = [
    ("or", 1, 1), ("and", 2, 2),
    ("==", 3, 3), ("~=", 3, 3), ("<=", 3, 3), (">=", 3, 3), ("<", 3, 3), (">", 3, 3),
    ("..", 5, 5), ("+", 6, 6), ("-", 6, 6), ("*", 7, 7), ("/", 7, 7), ("%", 7, 7), ("^", 10, 9),
];
/// How strongly `not`, `#` and `-` bind to the value behind them.
const SIGN: u8 = 8;

/// Parses a script: a block that sees the tables `KEYS` and `ARGV`.
pub fn parse(script: &[u8]) -> Result<Tree> {
    let mut parser = Parser { rest: &tokens(script)?, names: vec![], is_in_loop: false, depth: 0 };
    let block = parser.block(vec!["KEYS", "ARGV"])?;
    if parser.rest.is_empty() { Ok(block) } else { Err(parser.unexpected()) }
}

struct Parser<'t> {
    /// The tokens that were not read yet.
    rest: &'t [Token<'t>],
    /// The names of the variables in scope, the newest last.
    names: Vec<&'t str>,
    is_in_loop: bool,
    depth: usize,
}

impl<'t> Parser<'t> {
    // ---- Tokens ----

    /// The error for the next token, which cannot stand here.
    fn unexpected(&self) -> Error {
        match self.rest.first() {
            None => Error::refused("the script ends too early"),
            Some(Token::Word(word)) => unknown(word.as_bytes()),
            Some(Token::Constant(value)) => unknown(&value.text(14).unwrap_or_default()),
        }
    }

    fn is_next(&self, words: &[&str]) -> bool {
        matches!(self.rest.first(), Some(Token::Word(next)) if words.contains(next))
    }

    /// Skips the next token if it is this word.
    fn skip(&mut self, word: &str) -> bool {
        self.is_next(&[word]) && self.rest.split_off_first().is_some()
    }

    /// Skips the next token if it is one of these words, and returns it.
    fn skip_any(&mut self, words: &[&'static str]) -> Option<&'static str> {
        words.iter().copied().find(|word| self.skip(word))
    }

    /// Skips a word that must come next. Returns the parser, for what follows the word.
    fn expect(&mut self, word: &str) -> Result<&mut Self> {
        if self.skip(word) { Ok(self) } else { Err(self.unexpected()) }
    }

    /// Returns what was just parsed, after skipping the word that must close it.
    fn closed<T>(&mut self, parsed: T, word: &str) -> Result<T> {
        self.expect(word).and(Ok(parsed))
    }

    fn name(&mut self) -> Result<&'t str> {
        let is_keyword = |word| KEYWORDS.split(' ').any(|keyword| keyword == word);
        match self.rest {
            [Token::Word(word), ..] if is_of_name(&word.as_bytes()[0]) && !is_keyword(*word) => {
                self.closed(*word, word)
            }
            _ => Err(self.unexpected()),
        }
    }

    /// One item or more, with commas between them.
    fn list<T>(&mut self, item: fn(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        let mut items = vec![item(self)?];
        while self.skip(",") {
            items.push(item(self)?);
        }
        Ok(items)
    }

    fn deeper(&mut self) -> Result<()> {
        self.depth += 1;
        if self.depth <= DEPTH_MAX { Ok(()) } else { Err(Error::refused("so deep a nesting")) }
    }

    // ---- Statements ----

    /// Statements that see these variables, too.
    fn block(&mut self, variables: Vec<&'t str>) -> Result<Tree> {
        self.deeper()?;
        let (outer, mut statements) = (self.names.len(), Vec::new());
        self.names.extend(variables);
        while !self.is_at_end() && !matches!(statements.last(), Some(Tree(Return, _))) {
            statements.push(self.statement()?);
            self.skip(";");
        }
        self.names.truncate(outer);
        self.depth -= 1;
        Ok(Tree(Block, statements))
    }

    fn is_at_end(&self) -> bool {
        self.rest.is_empty() || self.is_next(&["end", "else", "elseif"])
    }

    /// A block with its `end`. It may have a `break` if it `is_in_loop`.
    fn body(&mut self, variables: Vec<&'t str>, is_in_loop: bool) -> Result<Tree> {
        let outer = std::mem::replace(&mut self.is_in_loop, is_in_loop);
        let block = self.block(variables)?;
        self.is_in_loop = outer;
        self.closed(block, "end")
    }

    fn statement(&mut self) -> Result<Tree> {
        match self.skip_any(&["local", "if", "for", "while", "do", "return", "break"]) {
            Some("local") => self.local(),
            Some("if") => self.branches(),
            Some("for") => self.for_loop(),
            Some("while") => {
                let condition = self.expression(0)?;
                Ok(Tree(While, vec![condition, self.expect("do")?.body(Vec::new(), true)?]))
            }
            Some("do") => self.body(Vec::new(), self.is_in_loop),
            Some("return") if self.is_at_end() || self.is_next(&[";"]) => Ok(Tree(Return, vec![])),
            Some("return") => Ok(Tree(Return, self.expressions()?)),
            Some("break") if self.is_in_loop => Ok(Tree(Break, Vec::new())),
            Some(word) => Err(unknown(word.as_bytes())),
            None => self.call_or_assignment(),
        }
    }

    fn local(&mut self) -> Result<Tree> {
        if self.skip("function") {
            // The variable comes first, so that the function can call itself.
            let name = self.name()?;
            self.names.push(name);
            return Ok(Tree(LocalFunction, vec![self.function()?]));
        }
        let names = self.list(Self::name)?;
        let values = if self.skip("=") { self.expressions()? } else { Vec::new() };
        self.names.extend(&names);
        Ok(Tree(Local(names.len()), values))
    }

    fn branches(&mut self) -> Result<Tree> {
        let mut children = Vec::new();
        while children.is_empty() || self.skip("elseif") {
            children.extend([self.expression(0)?, self.expect("then")?.block(Vec::new())?]);
        }
        if self.skip("else") {
            children.push(self.block(Vec::new())?);
        }
        self.closed(Tree(If, children), "end")
    }

    fn for_loop(&mut self) -> Result<Tree> {
        let names = self.list(Self::name)?;
        let word = if names.len() == 1 && self.is_next(&["="]) { "=" } else { "in" };
        let (syntax, mut children) = (For(names.len()), self.expect(word)?.expressions()?);
        children.push(self.expect("do")?.body(names, true)?);
        Ok(Tree(syntax, children))
    }

    fn call_or_assignment(&mut self) -> Result<Tree> {
        let (mut targets, mut children) = (Vec::new(), Vec::new());
        while targets.is_empty() || self.skip(",") {
            let mut target = self.operand()?;
            match target.0 {
                Variable(newer) => targets.push(Some(newer)),
                Apply("[]") => targets.push(None),
                Call(_) | Method(_) if targets.is_empty() => return Ok(target),
                _ => return Err(self.unexpected()),
            }
            // An element is written and not read: only its table and its key are evaluated.
            children.append(&mut target.1);
        }
        children.extend(self.expect("=")?.expressions()?);
        Ok(Tree(Assign(targets.into()), children))
    }

    // ---- Expressions ----

    fn expressions(&mut self) -> Result<Vec<Tree>> {
        self.list(|parser| parser.expression(0)).map(with_all_results)
    }

    /// The value up to the first operator that binds no more strongly than `strength`.
    fn expression(&mut self, strength: u8) -> Result<Tree> {
        self.deeper()?;
        let mut left = match self.skip_any(&["not", "#", "-"]) {
            Some(sign) => Tree(Apply(sign), vec![self.expression(SIGN)?]),
            None => self.operand()?,
        };
        while let Some(row) = OPERATORS.iter().find(|row| row.1 > strength && self.skip(row.0)) {
            left = self.operation(left, row.0, row.2)?;
        }
        self.depth -= 1;
        Ok(left)
    }

    /// What follows an operator. Texts are joined at once, after all of them were evaluated.
    fn operation(&mut self, left: Tree, operator: &'static str, strength: u8) -> Result<Tree> {
        let mut operands = vec![left];
        while operands.len() == 1 || operator == ".." && self.skip("..") {
            operands.push(self.expression(strength)?);
        }
        Ok(Tree(Apply(operator), operands))
    }

    /// A value with what stands behind it: elements and calls.
    fn operand(&mut self) -> Result<Tree> {
        let mut tree = self.value()?;
        while let Some(symbol) = self.skip_any(&[".", "[", "(", ":"]) {
            tree = match symbol {
                "(" => self.arguments(Call(false), tree),
                ":" => self.method().and_then(|method| self.arguments(method, tree)),
                _ => self.key(symbol == ".").map(|key| Tree(Apply("[]"), vec![tree, key])),
            }?;
        }
        Ok(tree)
    }

    /// Only texts have methods: `text:sub(1, 2)` is `string.sub(text, 1, 2)`.
    fn method(&mut self) -> Result<Syntax> {
        let method = known(&format!("string.{}", self.name()?))?;
        self.closed(Method(method), "(")
    }

    /// The rest of a call. A command that scripts do not have is refused here, if it is a constant.
    fn arguments(&mut self, syntax: Syntax, first: Tree) -> Result<Tree> {
        let mut children = if self.is_next(&[")"]) { Vec::new() } else { self.expressions()? };
        if let Constant(Value::Known("redis.call" | "redis.pcall")) = first.0
            && let Some(Tree(Constant(Value::Text(name)), _)) = children.first()
            && !is_command(name)
        {
            let name = name.escape_ascii();
            return Err(Error::refused(format!("scripts cannot call '{name}' here")));
        }
        children.insert(0, first);
        self.closed(Tree(syntax, children), ")")
    }

    /// The key of an element: a name, or an expression with its `]`.
    fn key(&mut self, is_name: bool) -> Result<Tree> {
        if is_name {
            return Ok(Tree(Constant(self.name()?.into()), Vec::new()));
        }
        self.expression(0).and_then(|key| self.closed(key, "]"))
    }

    fn value(&mut self) -> Result<Tree> {
        let syntax = match self.skip_any(&["function", "{", "(", "nil", "true", "false"]) {
            Some("function") => return self.function(),
            Some("{") => return self.table(),
            Some("(") => {
                let inner = self.expression(0)?;
                return self.closed(Tree(Apply("()"), vec![inner]), ")");
            }
            Some("nil") => Constant(Value::Nil),
            Some(word) => Constant(Value::Is(word == "true")),
            None => self.leaf()?,
        };
        Ok(Tree(syntax, Vec::new()))
    }

    /// A number, a text, a variable, or a function of the library.
    fn leaf(&mut self) -> Result<Syntax> {
        if let [Token::Constant(value), rest @ ..] = self.rest {
            self.rest = rest;
            return Ok(Constant(value.clone()));
        }
        let name = self.name()?;
        if let Some(newer) = self.names.iter().rev().position(|it| *it == name) {
            return Ok(Variable(newer));
        }
        let name = if self.skip(".") { &format!("{name}.{}", self.name()?) } else { name };
        Ok(Constant(Value::Known(known(name)?)))
    }

    /// The parameters and the body of a function.
    fn function(&mut self) -> Result<Tree> {
        let has_none = self.expect("(")?.is_next(&[")"]);
        let names = if has_none { Vec::new() } else { self.list(Self::name)? };
        Ok(Tree(Function(names.len()), vec![self.expect(")")?.body(names, false)?]))
    }

    /// The rest of a table: elements, and keys with their values.
    fn table(&mut self) -> Result<Tree> {
        let mut children = vec![Tree(Apply("{}"), Vec::new())];
        while !self.is_next(&["}"]) {
            let is_name = matches!(self.rest, [_, Token::Word("="), ..]);
            children.push(match is_name || self.skip("[") {
                true => Tree(Field, vec![self.key(is_name)?, self.expect("=")?.expression(0)?]),
                false => self.expression(0)?,
            });
            if self.skip_any(&[",", ";"]).is_none() {
                break;
            }
        }
        self.closed(Tree(Apply("{…}"), with_all_results(children)), "}")
    }
}

/// Lets a call at the end of a list add all its results. Any other call has one value.
fn with_all_results(mut list: Vec<Tree>) -> Vec<Tree> {
    if let Some(Tree(Call(wants_all), _)) = list.last_mut() {
        *wants_all = true;
    }
    list
}

fn known(name: &str) -> Result<&'static str> {
    FUNCTIONS.split(' ').find(|known| *known == name).ok_or_else(|| unknown(name.as_bytes()))
}
