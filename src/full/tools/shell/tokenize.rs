//! Splits a line of input into arguments, with nearly the quoting rules of `redis-cli`.
//!
//! `MGET "first name" city` has three arguments. Spaces and tabs separate them, except in quotes:
//!
//! - Double quotes allow the escapes `\n`, `\r`, `\t`, `\b`, `\a` and `\xHH` (any byte). A
//!   backslash before any other character, as in `\"` or `\\`, stands for that character.
//! - Single quotes allow only the escape `\'`.
//! - A quote inside an unquoted argument is an ordinary character, as in `it's`. In `redis-cli`, it
//!   would begin a quoted part.
//!
//! An argument cannot span lines. If a quote is still open at the end of a line, its author may
//! have meant the next lines as the rest of a value, so the shell must not execute them.
//!
//! A *stray* quote is one that its author forgot to escape, as in `'It's Monday`. It seems to close
//! the argument, but text follows it directly. Such a line is always an error, and its quote counts
//! as open unless the line clearly finishes the argument.

use std::borrow::Cow;
use std::fmt;

/// What is wrong with a line.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum TokenizeError {
    /// The line ends inside a quoted argument, `bytes_after` bytes after its opening quote.
    UnclosedQuote {
        bytes_after: usize,
    },
    TextAfterQuote,
}

impl fmt::Display for TokenizeError {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        formatter.write_str(match self {
            TokenizeError::UnclosedQuote { .. } => {
                "unclosed quote; the command was not sent. Put double quotes around the whole \
                 argument, and write \\\" for a quote in it"
            }
            TokenizeError::TextAfterQuote => {
                "text follows a closing quote; the command was not sent. Put quotes around the \
                 whole argument"
            }
        })
    }
}

/// What to do instead of continuing a quoted argument on the next line.
pub(super) const MULTILINE_ADVICE: &str = "To store a value of several lines, put it in double \
                                           quotes and write \\n for each line break, or pass it \
                                           with --stdin";

const BELL: u8 = 0x07;
const BACKSPACE: u8 = 0x08;

/// Splits a line into arguments. There is always at least one, which is empty for a blank line. An
/// argument is borrowed from the line exactly if it has no quotes around it.
///
/// `PUT` is special: unless its value is quoted, the value is the whole rest of the line. So
/// `PUT greeting hello world` needs no quotes.
pub(super) fn split_args(line: &[u8]) -> Result<Vec<Cow<'_, [u8]>>, TokenizeError> {
    let mut rest = line.trim_ascii_start();
    let name = next_arg(&mut rest)?;
    let is_put = name.eq_ignore_ascii_case(b"PUT");
    let mut args = vec![name];

    loop {
        let is_put_value = is_put && args.len() == 2;
        let is_quoted = matches!(rest.trim_ascii_start(), [b'"' | b'\'', ..]);
        if is_put_value && !is_quoted {
            // Only one separator follows the key, so a value can begin with spaces or be empty.
            if let [_separator, value @ ..] = rest {
                args.push(Cow::Borrowed(value));
            }
            return Ok(args);
        }

        rest = rest.trim_ascii_start();
        if rest.is_empty() {
            return Ok(args);
        }
        args.push(next_arg(&mut rest)?);
    }
}

/// Returns the first two arguments of a line, without reading the rest. A missing one is empty.
pub(super) fn first_two_args(line: &[u8]) -> Result<[Cow<'_, [u8]>; 2], TokenizeError> {
    let mut rest = line.trim_ascii_start();
    let first = next_arg(&mut rest)?;
    let second = next_arg(&mut rest.trim_ascii_start())?;
    Ok([first, second])
}

/// Returns the column of a quote that is still open at the end of `line`, counting from 1.
pub(super) fn find_open_quote(line: &[u8]) -> Option<usize> {
    let Err(TokenizeError::UnclosedQuote { bytes_after }) = split_args(line) else { return None };

    let up_to_quote = &line[..line.len() - bytes_after];
    Some(String::from_utf8_lossy(up_to_quote).chars().count())
}

/// Returns whether an argument of the command in `line` is only `#`, without quotes. The author has
/// then meant the rest of the line as a comment. In the value of a `PUT`, a `#` is ordinary text.
pub(super) fn has_trailing_comment(line: &[u8]) -> bool {
    // Most lines of a long script need not be split again.
    if !line.contains(&b'#') {
        return false;
    }

    let Ok(mut args) = split_args(line) else { return false };
    if args[0].eq_ignore_ascii_case(b"PUT") {
        args.truncate(2);
    }
    args[1..].iter().any(|arg| matches!(arg, Cow::Borrowed(b"#")))
}

/// Removes the argument at the start of `rest`, and returns it. Leaves the separator after it.
fn next_arg<'a>(rest: &mut &'a [u8]) -> Result<Cow<'a, [u8]>, TokenizeError> {
    let text = *rest;
    if let [quote @ (b'"' | b'\''), after_quote @ ..] = text {
        *rest = after_quote;
        return next_quoted_arg(rest, *quote).map(Cow::Owned);
    }

    let end = text.iter().position(is_separator).unwrap_or(text.len());
    *rest = &text[end..];
    Ok(Cow::Borrowed(&text[..end]))
}

/// Like [`next_arg`], for an argument whose opening `quote` has already been removed.
fn next_quoted_arg(rest: &mut &[u8], quote: u8) -> Result<Vec<u8>, TokenizeError> {
    let after_opening_quote = *rest;
    let unclosed = TokenizeError::UnclosedQuote { bytes_after: after_opening_quote.len() };

    let mut arg = Vec::new();
    loop {
        let Some(&byte) = rest.split_off_first() else { return Err(unclosed) };
        if byte == quote {
            break;
        }

        if byte == b'\\' {
            arg.push(next_escape(rest, quote));
        } else {
            arg.push(byte);
        }
    }

    let is_stray_quote = rest.first().is_some_and(|next| !is_separator(next));
    if !is_stray_quote {
        return Ok(arg);
    }

    let is_finished = match quote {
        b'"' => are_quotes_paired(rest),
        _ => ends_after_apostrophes(after_opening_quote),
    };
    Err(if is_finished { TokenizeError::TextAfterQuote } else { unclosed })
}

/// Returns whether the `rest` of a line after a stray double quote has its double quotes in pairs,
/// and no single quote outside them. That holds in `"She said "hello""`, but not in
/// `"She said "hello" and`.
fn are_quotes_paired(mut rest: &[u8]) -> bool {
    let mut is_open = false;
    while let Some(&byte) = rest.split_off_first() {
        match byte {
            b'\\' => _ = next_escape(&mut rest, b'"'),
            b'"' => is_open = !is_open,
            // This may open another argument.
            b'\'' if !is_open => return false,
            _ => {}
        }
    }
    !is_open
}

/// Returns whether the `text` after an opening single quote ends with the closing one, and has only
/// apostrophes before that, as in `'O'Brien'`. Counting would not do, because an apostrophe has no
/// partner: `'It's Monday` has two quotes and is unfinished.
fn ends_after_apostrophes(text: &[u8]) -> bool {
    let Some(value) = text.trim_ascii_end().strip_suffix(b"'") else { return false };
    let is_last_quote_escaped = value.ends_with(b"\\");

    // An apostrophe follows a letter. Any other quote may open a quotation, as in `'She said 'hi'`.
    let mut pieces_before_quotes = value.split(|&byte| byte == b'\'').rev().skip(1);
    let has_only_apostrophes =
        pieces_before_quotes.all(|piece| piece.last().is_some_and(u8::is_ascii_alphanumeric));

    has_only_apostrophes && !is_last_quote_escaped
}

/// Removes the escape that follows a backslash, and returns the byte that it stands for. If no
/// escape follows, the backslash stands for itself.
fn next_escape(rest: &mut &[u8], quote: u8) -> u8 {
    let Some((&letter, after_letter)) = rest.split_first() else { return b'\\' };
    if quote == b'\'' && letter != b'\'' {
        return b'\\';
    }

    if let [b'x', high, low, after_digits @ ..] = *rest
        && let Some(byte) = decode_hex_byte(*high, *low)
    {
        *rest = after_digits;
        return byte;
    }

    *rest = after_letter;
    match letter {
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'b' => BACKSPACE,
        b'a' => BELL,
        other => other,
    }
}

fn decode_hex_byte(high: u8, low: u8) -> Option<u8> {
    let high = char::from(high).to_digit(16)?;
    let low = char::from(low).to_digit(16)?;
    Some((high * 16 + low) as u8)
}

fn is_separator(byte: &u8) -> bool {
    matches!(byte, b' ' | b'\t')
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[track_caller]
    fn assert_splits(line: &str, expected: &[&str]) {
        let args = split_args(line.as_bytes()).unwrap();
        let args: Vec<_> = args.iter().map(|arg| String::from_utf8_lossy(arg)).collect();
        assert_eq!(args, expected, "{line}");
    }

    #[test]
    fn spaces_separate_arguments() {
        assert_splits("", &[""]);
        assert_splits("  GET   k ", &["GET", "k"]);
        assert_splits("SET k a b", &["SET", "k", "a", "b"]);
    }

    #[test]
    fn the_unquoted_value_of_a_put_is_the_rest_of_the_line() {
        assert_splits("put k a  value ", &["put", "k", "a  value "]);
        assert_splits("PUT k  x", &["PUT", "k", " x"]);
        assert_splits("PUT k ", &["PUT", "k", ""]);
        assert_splits("PUT k", &["PUT", "k"]);
        assert_splits("PUT  k", &["PUT", "k"]);
        assert_splits("PUT\tk\ta\tb", &["PUT", "k", "a\tb"]);
    }

    #[test]
    fn quotes_and_escapes_work_as_in_redis_cli() {
        assert_splits(r#"PUT "my key" "a\n b""#, &["PUT", "my key", "a\n b"]);
        assert_splits(
            r#"PUT 'my key' rest of "the" line"#,
            &["PUT", "my key", "rest of \"the\" line"],
        );
        assert_splits(r#"PUT "my key" "#, &["PUT", "my key", ""]);
        assert_splits(r#"PUT k   "v"  "#, &["PUT", "k", "v"]);
        assert_splits(r#"PUT k """#, &["PUT", "k", ""]);
        assert_splits(r#"GET "\x41\r\t\"\\\q\xz""#, &["GET", "A\r\t\"\\qxz"]);
        assert_splits(r"GET 'it\'s \n'", &["GET", "it's \\n"]);
        assert_splits("GET it's", &["GET", "it's"]);
        assert_splits(r#"MGET "a b" c 'd e'"#, &["MGET", "a b", "c", "d e"]);
    }

    #[test]
    fn an_unclosed_quote_is_an_error() {
        for line in [r#"PUT k "a"#, "GET 'x", r#"PUT "k v"#, r#"GET "a\"#, r#"GET "a\""#] {
            let result = split_args(line.as_bytes());
            assert!(matches!(result, Err(TokenizeError::UnclosedQuote { .. })), "{line}");
        }
    }

    #[test]
    fn a_quote_that_may_go_on_in_the_next_line_is_found() {
        for (line, column) in [
            (r#"  SET "é" "Monday:"#, Some(11)),
            ("SET k 'It's Monday:", Some(7)),
            (r#"SET k "She said "hello" and \""#, Some(7)),
            ("SET k 'It's the boys' plan:", Some(7)),
            ("SET k 'She said 'hello' and", Some(7)),
            ("SET k 'She said 'hello'", Some(7)),
            ("SET k '['a','b'", Some(7)),
            (r"SET k 'It's the boys\'", Some(7)),
            (r#"SET "a"b 'Monday:"#, Some(5)),
            ("SET k 'It's O'Brien' ", None),
            (r#"SET k "a"b"#, None),
            (r#"SET k "She said "hello"""#, None),
            (r#"PUT k She said "hello"#, None),
            ("GET it's", None),
        ] {
            assert_eq!(find_open_quote(line.as_bytes()), column, "{line}");
        }
    }

    #[test]
    fn only_a_bare_number_sign_begins_a_comment() {
        for line in ["DEL a # b", "DEL a\t#", "DEL # a", "SET k #", "PUT # v", "DEL 'a' # it's b"] {
            assert!(has_trailing_comment(line.as_bytes()), "{line}");
        }
        for line in ["DEL #1 a# ##", "DEL '#' \"#\"", "SET k 'a # b'", "PUT k #", "put k a # b"] {
            assert!(!has_trailing_comment(line.as_bytes()), "{line}");
        }
    }

    #[test]
    fn a_closing_quote_must_end_its_argument() {
        for line in [r#"PUT k "a"b"#, "GET 'O'Brien'"] {
            assert_eq!(split_args(line.as_bytes()), Err(TokenizeError::TextAfterQuote), "{line}");
        }

        // This is one argument too many for `PUT`, but checking that is the shell's job.
        assert_splits(r#"PUT k "a" b"#, &["PUT", "k", "a", "b"]);
    }

    proptest! {
        #[test]
        fn any_bytes_can_be_quoted(arg in prop::collection::vec(any::<u8>(), 0..20)) {
            let escaped: String = arg.iter().map(|byte| format!("\\x{byte:02x}")).collect();
            let line = format!("PUT \"{escaped}\" \"{escaped}\"");

            let expected: Vec<Cow<[u8]>> =
                vec![Cow::Borrowed(b"PUT"), Cow::Borrowed(&arg), Cow::Borrowed(&arg)];
            prop_assert_eq!(split_args(line.as_bytes()), Ok(expected));
        }

        #[test]
        fn arbitrary_bytes_never_panic(line in prop::collection::vec(any::<u8>(), 0..60)) {
            let _ = split_args(&line);
        }
    }
}
