//! The lexer, which splits a script into tokens and drops whitespace and comments.
//!
//! `return x..'!' -- done` becomes the symbols `return`, `x` and `..`, and the constant `'!'`. The
//! lexer works on bytes, because a string literal need not be valid UTF-8.
//!
//! A script should store the same bytes whichever editor has saved it. So, as in Lua, each of the
//! [`LINE_BREAKS`] ends a comment, and stands for one LF in a long string or after a backslash. The
//! source itself is never rewritten, because clients compute its SHA-1 from the original bytes.

use super::lines::{SourceOffset, add_line};
use super::values::{Value, parse_number};
use crate::base::error::{Error, Result};

/// The smallest unit of a script that the parser deals with.
pub(super) enum Token<'s> {
    /// A name, a keyword, an operator or a punctuation mark. The parser tells them apart.
    Symbol(&'s str),
    /// A number or a string literal.
    Constant(Value),
}

/// The operators that are longer than one byte. The first match wins, so `...` precedes `..`.
const LONG_OPERATORS: [&[u8]; 6] = [b"...", b"..", b"==", b"~=", b"<=", b">="];

/// The ways in which a line can end. The first match wins, so the pairs come first.
const LINE_BREAKS: [&[u8]; 4] = [b"\r\n", b"\n\r", b"\n", b"\r"];

/// The maximum number of digits in a decimal escape such as `\255`.
const ESCAPE_DIGITS_MAX: usize = 3;

/// The tokens of a script.
pub(super) struct Tokens<'s> {
    pub list: Vec<Token<'s>>,
    /// Where each token begins, in the same order.
    pub offsets: Vec<SourceOffset>,
}

/// Splits a script into tokens.
pub(super) fn tokenize(script: &[u8]) -> Result<Tokens<'_>> {
    let mut lexer = Lexer { script, rest: script };
    let mut tokens = Tokens { list: Vec::new(), offsets: Vec::new() };

    loop {
        if let Err(error) = lexer.skip_whitespace_and_comments() {
            return Err(add_line(error, script, Some(lexer.offset())));
        }
        if lexer.rest.is_empty() {
            return Ok(tokens);
        }

        let offset = lexer.offset();
        let token = lexer.lex_token().map_err(|error| add_line(error, script, Some(offset)))?;
        tokens.list.push(token);
        tokens.offsets.push(offset);
    }
}

struct Lexer<'s> {
    script: &'s [u8],
    /// The input that has not been consumed yet.
    rest: &'s [u8],
}

impl<'s> Lexer<'s> {
    /// Returns the offset of the next byte.
    fn offset(&self) -> SourceOffset {
        (self.script.len() - self.rest.len()) as SourceOffset
    }

    /// Consumes and returns the next `len` bytes.
    fn consume(&mut self, len: usize) -> &'s [u8] {
        let (consumed, rest) = self.rest.split_at(len);
        self.rest = rest;
        consumed
    }

    fn skip_whitespace_and_comments(&mut self) -> Result<()> {
        loop {
            self.rest = self.rest.trim_ascii_start();
            let Some(comment) = self.rest.strip_prefix(b"--") else {
                return Ok(());
            };
            self.rest = comment;

            // `--[[ … ]]` may span several lines. Any other comment ends with its line.
            if self.lex_long_string()?.is_none() {
                self.consume(count_leading(self.rest, |byte| !matches!(byte, b'\n' | b'\r')));
            }
        }
    }

    /// Consumes one token. The input must not be empty.
    fn lex_token(&mut self) -> Result<Token<'s>> {
        if let Some(string) = self.lex_long_string()? {
            // Lua ignores a line break directly after the opening bracket.
            let string = strip_line_break(string).unwrap_or(string);
            return Ok(Token::Constant(Value::from(&normalize_line_breaks(string))));
        }

        match self.rest {
            [b'"' | b'\'', ..] => self.lex_string(),
            [b'0'..=b'9', ..] | [b'.', b'0'..=b'9', ..] => self.lex_number(),
            _ => self.lex_symbol(),
        }
    }

    /// Consumes a string in long brackets, such as `[[…]]` or `[==[…]==]`, and returns its
    /// contents. Returns `None`, and consumes nothing, if no long bracket opens here.
    fn lex_long_string(&mut self) -> Result<Option<&'s [u8]>> {
        let Some(after_bracket) = self.rest.strip_prefix(b"[") else {
            return Ok(None);
        };
        let level = count_leading(after_bracket, |&byte| byte == b'=');
        let (equals_signs, after_signs) = after_bracket.split_at(level);
        let Some(contents) = after_signs.strip_prefix(b"[") else {
            return Ok(None);
        };

        // Only a bracket with the same number of equals signs closes the string.
        let closing = [b"]", equals_signs, b"]"].concat();
        let Some(len) = contents.windows(closing.len()).position(|window| window == closing) else {
            return Err(Error::refused("unterminated long string or comment"));
        };

        self.rest = &contents[len + closing.len()..];
        Ok(Some(&contents[..len]))
    }

    /// Consumes a string in single or double quotes.
    fn lex_string(&mut self) -> Result<Token<'s>> {
        let quote = self.consume(1)[0];
        let mut string = Vec::new();

        while let Some(&byte) = self.rest.split_off_first() {
            match byte {
                // Lua rejects a raw CR too, but scripts for this server may rely on keeping it.
                b'\n' => break,
                b'\\' if !self.rest.is_empty() => string.push(self.lex_escape()?),
                _ if byte == quote => return Ok(Token::Constant(Value::from(&string))),
                _ => string.push(byte),
            }
        }
        Err(Error::refused("unterminated string"))
    }

    /// Consumes what follows a backslash, and returns the byte that it stands for.
    fn lex_escape(&mut self) -> Result<u8> {
        if let Some(next_line) = strip_line_break(self.rest) {
            self.rest = next_line;
            return Ok(b'\n');
        }

        let next_bytes = self.rest.iter().take(ESCAPE_DIGITS_MAX);
        let digit_count = next_bytes.take_while(|byte| byte.is_ascii_digit()).count();
        if digit_count > 0 {
            let digits = self.consume(digit_count);
            return String::from_utf8_lossy(digits).parse().map_err(|_| syntax_error(digits));
        }

        let byte = match self.consume(1)[0] {
            b'a' => 0x07,
            b'b' => 0x08,
            b'f' => 0x0c,
            b'n' => b'\n',
            b'r' => b'\r',
            b't' => b'\t',
            b'v' => 0x0b,
            other => other,
        };
        Ok(byte)
    }

    fn lex_number(&mut self) -> Result<Token<'s>> {
        let mut len = count_leading(self.rest, |&byte| byte.is_ascii_digit() || byte == b'.');

        let has_signed_exponent = matches!(self.rest[len..], [b'e' | b'E', b'+' | b'-', ..]);
        if has_signed_exponent {
            len += 2;
        }

        // Include the letters and digits that follow. That covers `0x1F` and `1e9`, and makes `5x`
        // an error instead of two tokens.
        len += count_leading(&self.rest[len..], is_identifier_byte);

        let literal = self.consume(len);
        let number = parse_number(literal, 10).ok_or_else(|| syntax_error(literal))?;
        Ok(Token::Constant(Value::Number(number)))
    }

    /// Consumes a name, a keyword, a long operator, or else a single byte.
    fn lex_symbol(&mut self) -> Result<Token<'s>> {
        let name_len = count_leading(self.rest, is_identifier_byte);
        let len = if name_len > 0 {
            name_len
        } else {
            let operator = LONG_OPERATORS.iter().find(|operator| self.rest.starts_with(operator));
            operator.map_or(1, |operator| operator.len())
        };

        let bytes = self.consume(len);
        let symbol = std::str::from_utf8(bytes).map_err(|_| syntax_error(bytes))?;
        Ok(Token::Symbol(symbol))
    }
}

/// If `text` begins with a line break, returns what follows that line break.
fn strip_line_break(text: &[u8]) -> Option<&[u8]> {
    LINE_BREAKS.into_iter().find_map(|line_break| text.strip_prefix(line_break))
}

/// Returns a copy of `text` in which each line break is one LF.
pub(super) fn normalize_line_breaks(mut text: &[u8]) -> Vec<u8> {
    let mut normalized = Vec::with_capacity(text.len());

    while let Some((&byte, after_byte)) = text.split_first() {
        if let Some(next_line) = strip_line_break(text) {
            normalized.push(b'\n');
            text = next_line;
        } else {
            normalized.push(byte);
            text = after_byte;
        }
    }
    normalized
}

/// Counts the bytes before the first one that does not satisfy the predicate.
fn count_leading(bytes: &[u8], predicate: impl Fn(&u8) -> bool) -> usize {
    bytes.iter().take_while(|byte| predicate(byte)).count()
}

/// Whether a byte can be part of a name or a keyword.
pub(super) fn is_identifier_byte(byte: &u8) -> bool {
    byte.is_ascii_alphanumeric() || *byte == b'_'
}

/// Returns the error for an unexpected token. The script may well be valid Lua, because the parser
/// cannot tell a mistake from a feature that it lacks.
pub(super) fn syntax_error(token: &[u8]) -> Error {
    let token = token.escape_ascii();
    Error::refused(format!(
        "syntax error at '{token}', or a name or Lua feature that this server does not support"
    ))
}
