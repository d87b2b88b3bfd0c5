//! The line protocol, for a person who connects with `nc` and types `PUT name Bob Dylan`.
//!
//! It has the requests of the Java original:
//!
//! ```text
//! request                                       reply
//! PUT <key> <value to the end of the line>      OK
//! GET <key>                                     the value, or NOT_FOUND
//! DELETE <key>                                  OK
//! an invalid request                            ERROR <reason>
//! ```
//!
//! A request is one line that ends in `\n` or `\r\n`, and the lines of a reply end in `\n`. Command
//! names ignore case. Arguments are separated by exactly one space, so a value keeps all of its
//! spaces. Two spaces after `PUT` enclose an empty key, which is refused. Many other commands work
//! too, such as `INFO`.
//!
//! A line that starts with `*` switches the connection to RESP for good. A program can therefore
//! send `AUTH secret` as a line, and then values that contain line breaks.
//!
//! ## What lines cannot express
//!
//! A value that contains CR or LF does not fit into a line, so `GET` replies with an error. A
//! stored value such as `NOT_FOUND` or `ERROR x` looks exactly like the reply of that name. A
//! program that must tell the two apart has to use RESP.

use super::RETAINED_SPAN_CAPACITY;
use crate::base::error::{Code, Error, Refusal, Result};
use crate::base::key_prefix::needs_prefix_in_database_0;
use crate::command::args::{Args, Span};
use crate::command::{self, ParsedCommand};
use crate::config::Limits;

/// The commands in which quotes are ordinary characters: those of the Java original, and `AUTH`,
/// because a password may contain anything.
const LITERAL_QUOTE_COMMANDS: [&str; 4] = ["PUT", "GET", "DELETE", "AUTH"];

/// Finds lines in the read buffer, and parses them into commands.
#[derive(Debug, Default)]
pub struct Parser {
    /// How many bytes of the current line have already been searched for a newline.
    scanned_len: usize,
    /// The positions of the arguments in the last line. Reusing this list saves an allocation for
    /// each request.
    spans: Vec<Span>,
}

impl Parser {
    /// Returns the length of the first line, including its line ending, or `None` if the line is
    /// incomplete. After `None`, the next call must pass the same bytes, followed by any new ones.
    pub fn find_line(&mut self, bytes: &[u8], limits: &Limits) -> Result<Option<usize>> {
        let unscanned = &bytes[self.scanned_len..];

        match unscanned.iter().position(|&byte| byte == b'\n') {
            Some(offset) => {
                let newline_index = self.scanned_len + offset;
                check_line_len(newline_index, limits)?;
                self.scanned_len = 0;
                Ok(Some(newline_index + 1))
            }
            None => {
                // Do not wait for the end of a line that is already too long.
                check_line_len(bytes.len(), limits)?;
                self.scanned_len = bytes.len();
                Ok(None)
            }
        }
    }

    /// Parses a line from which the line ending has been stripped.
    pub fn parse<'a>(&'a mut self, line: &'a [u8], limits: &Limits) -> Result<ParsedCommand<'a>> {
        if line.is_empty() {
            return Err(Error::refused("empty request"));
        }
        let first_arg = line.split(is_space).next().unwrap_or_default();
        if first_arg.is_empty() {
            return Err(Error::refused("a request starts with a command, not with a space"));
        }

        let name = match command::find_command(first_arg) {
            Some(spec) if spec.on_lines => spec.name,
            Some(_) => return Err(Error::refused("use RESP")),
            // `ParsedCommand::parse` reports the unknown command below.
            None => "",
        };

        // The value of a `PUT` extends to the end of the line.
        let arg_count_max = if name == "PUT" { 3 } else { usize::MAX };

        self.spans.clear();
        self.spans.shrink_to(RETAINED_SPAN_CAPACITY);
        let mut start = 0;
        for arg in line.splitn(arg_count_max, is_space) {
            check_word_count(self.spans.len() + 1, limits)?;

            let end = start + arg.len();
            self.spans.push(Span::new(start, end));
            start = end + 1;
        }

        let args = Args::new(line, &self.spans);
        check_common_mistakes(name, args)?;
        let command = ParsedCommand::parse(args)?;
        check_keys_need_no_prefix(args)?;
        Ok(command)
    }
}

/// Refuses a key that would address another database. The command borrows its keys from the line,
/// so they cannot get a prefix here. `args` must be a valid request.
#[inline]
fn check_keys_need_no_prefix(args: Args) -> Result<()> {
    if args.iter().any(needs_prefix_in_database_0)
        && let Some(spec) = command::find_command(args.get(0))
        && spec.key_indexes(args.len()).any(|index| needs_prefix_in_database_0(args.get(index)))
    {
        return Err(Error::refused(
            "this key begins with the bytes that mark a database; use RESP or HTTP for it",
        ));
    }
    Ok(())
}

#[inline]
fn check_line_len(len: usize, limits: &Limits) -> Result<()> {
    if len > limits.line_bytes_max {
        let message = format!("line too long: at most {} bytes", limits.line_bytes_max);
        return Err(Error::Protocol(Refusal::new(Code::General, message)));
    }
    Ok(())
}

/// Applies RESP's limit on arguments to the words of a line. The position of a one-letter word
/// takes several times the memory of the word, so the limit on the line's length is not enough.
#[inline]
pub(crate) fn check_word_count(count: usize, limits: &Limits) -> Result<()> {
    let count_max = limits.request_elements_max;
    if count > count_max {
        return Err(Error::refused(format!("too many words in a line: at most {count_max}")));
    }
    Ok(())
}

/// Refuses requests that a person is likely to type by mistake, and explains what to type instead.
/// `name` is the command's name in upper case.
#[inline]
fn check_common_mistakes(name: &str, args: Args) -> Result<()> {
    if name == "PUT" && args.len() < 3 {
        return Err(Error::refused("PUT needs a key and a value: PUT <key> <value>"));
    }
    if name == "SET" && args.len() > 3 {
        return Err(Error::refused(
            "SET takes one word as its value in the line protocol; use PUT for a value with \
             spaces, or RESP for options",
        ));
    }

    // Redis would strip these quotes. Storing them silently would surprise its users.
    if !LITERAL_QUOTE_COMMANDS.contains(&name) && args.iter().any(is_quoted) {
        return Err(Error::refused(
            "the line protocol does not strip quotes; leave them out, or use PUT, whose value is \
             the rest of the line",
        ));
    }

    if matches!(name, "GET" | "DELETE") && args.len() != 2 {
        let message = format!("{name} takes one key and nothing after it: {name} <key>");
        return Err(Error::refused(message));
    }
    Ok(())
}

#[inline]
fn is_space(byte: &u8) -> bool {
    *byte == b' '
}

fn is_quoted(arg: &[u8]) -> bool {
    matches!(arg, [b'"', .., b'"'] | [b'\'', .., b'\''])
}

/// Removes `\n` or `\r\n` from the end of a line.
pub fn strip_line_ending(line: &[u8]) -> &[u8] {
    line.trim_suffix(b"\n").trim_suffix(b"\r")
}

/// Whether the first line of a connection looks like an HTTP request line: `GET /keys HTTP/1.1`.
///
/// This is more lenient than the HTTP parser, so that a malformed HTTP request gets an HTTP error.
/// It still requires a path as the second field, so `PUT protocol HTTP/1.1` stores a value.
pub fn is_http(line: &[u8]) -> bool {
    let second_field = line.split(is_space).skip(1).find(|field| !field.is_empty());
    let has_target = second_field.is_some_and(|field| field.contains(&b'/') || field == b"*");

    let last_field = line.rsplit(is_space).next().unwrap_or_default();
    has_target && is_http_version(last_field)
}

fn is_http_version(field: &[u8]) -> bool {
    let Some(number) = field.strip_prefix(b"HTTP/") else {
        return false;
    };
    !number.is_empty() && number.iter().all(|byte| byte.is_ascii_digit() || *byte == b'.')
}

/// Whether a line shows that a browser is being used for a *cross-protocol attack*.
///
/// A hostile web page can make a browser send an HTTP request to this port, with commands in its
/// body. If the server read that request as lines, it would refuse the head and then execute the
/// commands. Such a head always has one of these lines, at which the connection must be closed.
pub fn is_cross_protocol_attack(line: &[u8]) -> bool {
    starts_with_ignore_case(line, b"POST ") || starts_with_ignore_case(line, b"Host:")
}

#[inline]
fn starts_with_ignore_case(line: &[u8], prefix: &[u8]) -> bool {
    line.get(..prefix.len()).is_some_and(|start| start.eq_ignore_ascii_case(prefix))
}

/// Whether a line is an inline `HELLO`, which some RESP3 libraries send as their first request.
pub fn is_hello(line: &[u8]) -> bool {
    let name = line.split(u8::is_ascii_whitespace).next().unwrap_or_default();
    name.eq_ignore_ascii_case(b"HELLO")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::DataCommand;
    use crate::command::operation::{Action, Operation};

    /// Parses a line, and describes the command or the error.
    fn parse(line: &str) -> String {
        match Parser::default().parse(line.as_bytes(), &Limits::default()) {
            Ok(ParsedCommand::Data(DataCommand::Single(Operation {
                key,
                action: Action::Set { value, .. },
            }))) => {
                format!("put {} {}", key.escape_ascii(), value.escape_ascii())
            }
            Ok(command) => format!("{command:?}"),
            Err(error) => format!("ERROR {error}"),
        }
    }

    #[test]
    fn a_value_keeps_its_spaces() {
        assert_eq!(parse("PUT k a b  c "), "put k a b  c ");
        assert_eq!(parse("put k "), "put k ");
        assert_eq!(parse("PUT k  two"), "put k  two");
    }

    #[test]
    fn malformed_requests_are_refused_with_a_reason() {
        for (line, expected) in [
            ("PUT k", "ERROR PUT needs"),
            ("PUT", "ERROR PUT needs"),
            ("PUT  k v", "ERROR key is empty"),
            ("GET  k", "ERROR GET takes one key"),
            ("GET k ", "ERROR GET takes one key"),
            ("GET", "ERROR GET takes one key"),
            ("GET ", "ERROR key is empty"),
            ("DELETE a b", "ERROR DELETE takes one key"),
            ("DEL a  b", "ERROR key is empty"),
            ("", "ERROR empty request"),
            (" GET k", "ERROR a request starts with a command"),
            ("SET k a b", "ERROR SET takes one word as its value in the line protocol; use PUT"),
            ("MGET a b", "ERROR use RESP"),
            ("FOO", "ERROR unknown command 'FOO'"),
        ] {
            let result = parse(line);
            assert!(result.starts_with(expected), "{line:?}: {result}");
        }
    }

    #[test]
    fn http_request_lines_are_detected() {
        assert!(is_http(b"GET / HTTP/1.1"));
        assert!(is_http(b"PUT /keys/a HTTP/1.0"));
        assert!(is_http(b"GET / HTTP/2.0"));
        assert!(is_http(b"GET /a key HTTP/1.1"), "the HTTP parser should report this mistake");
    }

    #[test]
    fn lines_that_only_mention_http_are_not_http() {
        for line in [
            "PUT k v HTTP/1.1",
            "PUT protocol HTTP/1.1",
            "PUT last GET /a HTTP/1.1",
            "HTTP/1.1",
            "PUT k HTTP/x",
        ] {
            assert!(!is_http(line.as_bytes()), "{line}");
        }
    }

    #[test]
    fn cross_protocol_attacks_are_detected() {
        assert!(is_cross_protocol_attack(b"POST /x"));
        assert!(is_cross_protocol_attack(b"host: localhost"));
        assert!(!is_cross_protocol_attack(b"GET Host:"));
    }

    #[test]
    fn splitting_stops_at_the_limit_on_words() {
        let limits = Limits { request_elements_max: 3, ..Limits::default() };
        let mut parser = Parser::default();

        assert!(parser.parse(b"DEL a b", &limits).is_ok());
        assert!(parser.parse(b"PUT k a value is one word", &limits).is_ok());

        for line in ["DEL a b c", "JUMP a b c d e f", "DEL        "] {
            let error = parser.parse(line.as_bytes(), &limits).unwrap_err();
            assert_eq!(error.to_string(), "too many words in a line: at most 3");
            assert_eq!(parser.spans.len(), 3);
        }
    }

    #[test]
    fn a_long_line_is_refused_even_before_it_is_complete() {
        let limits = Limits { line_bytes_max: 8, ..Limits::default() };

        assert_eq!(Parser::default().find_line(b"GET 1234\n", &limits).unwrap(), Some(9));
        assert_eq!(Parser::default().find_line(b"GET 1234", &limits).unwrap(), None);
        assert!(Parser::default().find_line(b"GET 12345", &limits).is_err());
        assert!(Parser::default().find_line(b"GET 12345\n", &limits).is_err());
    }
}
