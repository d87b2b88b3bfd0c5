//! Formats replies for people and for scripts.
//!
//! One client can store a value that contains the escape sequence for "clear the screen", and
//! another can read it at the prompt. Printing it unchanged would allow *terminal injection*, so
//! the format for people escapes such bytes. A script needs the exact value, and gets raw bytes.
//! A command in the program's arguments can come from either, so its [`Destination`] decides.
//!
//! A status or an error is no safer, because a Lua script can return any text as either. Their
//! control characters are escaped in both formats.

use std::fmt;
use std::io::{self, IsTerminal};

use crate::base::invisible::{escape_control_chars, escape_for_terminal, escape_invisible};
use crate::client::Response;

/// Shows a reply as the shell prints it to a pipe. Control characters are escaped.
impl fmt::Display for Response {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        formatter.pad(&format_pretty(self, Destination::Pipe))
    }
}

/// The fields of `PEERS` that its table shows. Those whose length varies most come last.
const PEERS_COLUMNS: [&str; 9] =
    ["address", "id", "role", "matched", "queued_keys", "lag_ms", "last_sync_ms", "state", "error"];

/// Where formatted text goes.
#[derive(Clone, Copy)]
pub(super) enum Destination {
    /// A person cannot see a character without width, so such characters are escaped too.
    Terminal,
    /// A pipe or a file. A program that reads it can tell all characters apart.
    Pipe,
}

impl Destination {
    pub(super) fn of_stdout() -> Destination {
        if io::stdout().is_terminal() { Destination::Terminal } else { Destination::Pipe }
    }

    pub(super) fn escape(self, bytes: &[u8]) -> String {
        let text = escape_for_terminal(bytes);
        match self {
            Destination::Terminal => escape_invisible(&text),
            Destination::Pipe => text,
        }
    }

    /// Like [`Destination::escape`], for the whole output of one command. A pipe gets the exact
    /// bytes. A terminal gets lines, tabs and backslashes as they are, so text stays readable.
    pub(super) fn escape_lines(self, output: Vec<u8>) -> Vec<u8> {
        if matches!(self, Destination::Pipe) {
            return output;
        }

        // `INFO` ends its lines in CR LF. Any other CR could overwrite the text before it.
        let mut text = String::new();
        for chunk in output.utf8_chunks() {
            text += &escape_control_chars(&chunk.valid().replace("\r\n", "\n"));
            text += &chunk.invalid().escape_ascii().to_string();
        }
        escape_invisible(&text).into_bytes()
    }
}

/// Like [`format_raw`], but quotes a list's item that has a line break. A script would take its
/// lines for further items: for other keys to delete, or for the values of the next keys.
pub(super) fn format_lines(response: &Response) -> Vec<u8> {
    let Response::Array(items) = response else { return format_raw(response) };
    items.iter().flat_map(format_item).collect()
}

fn format_item(item: &Response) -> Vec<u8> {
    match item {
        Response::Bulk(text) if text.contains(&b'\n') || text.contains(&b'\r') => {
            format!("{}\n", quote_for_terminal(text)).into_bytes()
        }
        other => format_lines(other),
    }
}

/// Formats a reply for a script: each value unchanged, followed by a newline.
pub(super) fn format_raw(response: &Response) -> Vec<u8> {
    let mut line = match response {
        Response::Array(items) => return items.iter().flat_map(format_raw).collect(),
        Response::Bulk(value) => value.clone(),
        other => format_pretty(other, Destination::Pipe).into_bytes(),
    };
    line.push(b'\n');
    line
}

/// Formats a reply for a person. Values are escaped, and each item of a list begins a new line.
fn format_pretty(response: &Response, destination: Destination) -> String {
    format_nested(response, "", destination)
}

fn format_nested(response: &Response, outer_indent: &str, destination: Destination) -> String {
    match response {
        Response::Simple(status) => escape_control_chars(status),
        Response::Error(code, message) => escape_control_chars(&format!("{code} {message}")),
        Response::Integer(number) => number.to_string(),
        Response::Null => "NOT_FOUND".to_string(),
        Response::Bulk(value) => destination.escape(value),
        Response::Array(items) => format_list(items, outer_indent, destination),
    }
}

fn format_list(items: &[Response], outer_indent: &str, destination: Destination) -> String {
    if items.is_empty() {
        return "(empty)".to_string();
    }

    let indent = format!("{outer_indent}  ");
    let mut text = String::new();
    for (index, item) in items.iter().enumerate() {
        let item_text = match item {
            Response::Bulk(value) => quote_if_needed(value, destination),
            other => format_nested(other, &indent, destination),
        };
        text.push_str(&format!("\n{indent}{}) {item_text}", index + 1));
    }
    text
}

/// Formats a value so that the user can copy it into a command, for example a key from `KEYS`.
fn quote_if_needed(value: &[u8], destination: Destination) -> String {
    let text = destination.escape(value);

    let has_escapes = text.as_bytes() != value;
    let has_space_or_quote = text.contains([' ', '"', '\'']);
    if has_escapes || has_space_or_quote || value.is_empty() {
        return format!("\"{}\"", text.replace('"', "\\\""));
    }
    text
}

/// Like [`quote_if_needed`], for text that may reach a terminal, or become a line of a script.
pub(in crate::tools) fn quote_for_terminal(value: &[u8]) -> String {
    // Without quotes, a script's line would be refused for having a comment.
    if value == b"#" {
        return "\"#\"".to_string();
    }
    quote_if_needed(value, Destination::Terminal)
}

/// Formats the reply to `PEERS` as a table. Each of the `rows` is a string of `name=value` fields.
/// A column that is empty for all peers is omitted.
fn format_peers_table(rows: &[Response]) -> String {
    let peers: Vec<String> = rows.iter().map(Response::to_string).collect();

    // Build the table column by column. The first line is the header.
    let mut lines = vec![String::new(); peers.len() + 1];
    for name in PEERS_COLUMNS {
        let mut cells: Vec<&str> = peers.iter().map(|peer| peer_field(peer, name)).collect();
        if cells.iter().all(|cell| cell.is_empty()) {
            continue;
        }

        cells.insert(0, name);
        let width = cells.iter().map(|cell| cell.len()).max().unwrap_or(0);
        for (line, cell) in lines.iter_mut().zip(cells) {
            line.push_str(&format!("  {cell:width$}"));
        }
    }

    // This field is the same for every peer, so it becomes a footnote instead of a column.
    for peer in &peers {
        let features = peer_field(peer, "needs_raft").replace(',', ", ");
        if !features.is_empty() {
            lines.push(format!("  in a cluster, these features need --raft: {features}"));
            break;
        }
    }

    lines.iter().map(|line| format!("{}\n", line.trim_end())).collect()
}

/// Returns the value of one field in a row of `PEERS`, or an empty string if there is none.
fn peer_field<'a>(row: &'a str, name: &str) -> &'a str {
    let rest = if let Some(rest) = row.strip_prefix(&format!("{name}=")) {
        rest
    } else if let Some((_, rest)) = row.split_once(&format!(" {name}=")) {
        rest
    } else {
        return "";
    };

    // `error` is always the last field, and may contain any text.
    if name == "error" {
        return rest;
    }

    // Other values may contain spaces but no `=`, so they end before the name of the next field.
    let Some((value_and_next_name, _)) = rest.split_once('=') else { return rest };
    value_and_next_name.rsplit_once(' ').map_or("", |(value, _next_name)| value)
}

/// Formats the reply to a line of input. A few commands have a more readable form of their own.
pub(super) fn format_reply(name: &str, args: &[&[u8]], response: &Response) -> String {
    let returns_report = matches!(name, "INFO" | "CLIENT" | "CLUSTER");
    match response {
        // Escaping the line ends of a report would squeeze it into one line.
        Response::Bulk(report) if returns_report && report.ends_with(b"\n") => {
            let report = String::from_utf8_lossy(report).replace('\r', "");
            format!("\n{}", escape_control_chars(report.trim_end()))
        }
        Response::Array(rows) if name == "PEERS" && !rows.is_empty() => {
            format!("\n{}", format_peers_table(rows).trim_end())
        }
        Response::Null => describe_null(args).label.to_string(),
        _ => format_pretty(response, Destination::of_stdout()),
    }
}

/// What a null reply means for a particular command.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct NullMeaning {
    /// The word that the shell prints.
    pub(super) label: &'static str,
    /// Whether the command did what it was asked to do.
    pub(super) is_success: bool,
}

/// Returns what a null reply to the request `args` means.
pub(super) fn describe_null(args: &[&[u8]]) -> NullMeaning {
    match args[0].to_ascii_uppercase().as_slice() {
        // These return the previous value. There was none, but they stored the new one, unless `XX`
        // required the key to exist.
        b"GETSET" => NullMeaning { label: "NOT_FOUND", is_success: true },
        b"SET" if has_set_option(args, b"GET") => {
            NullMeaning { label: "NOT_FOUND", is_success: !has_set_option(args, b"XX") }
        }
        // The condition of the `SET` was not met, or a watched key has changed.
        b"SET" | b"EXEC" => NullMeaning { label: "NOT_STORED", is_success: false },
        _ => NullMeaning { label: "NOT_FOUND", is_success: false },
    }
}

/// Returns whether `option` is among the options in `SET key value [option ...]`.
pub(super) fn has_set_option(args: &[&[u8]], option: &[u8]) -> bool {
    args.iter().skip(3).any(|arg| arg.eq_ignore_ascii_case(option))
}

#[cfg(test)]
mod tests {
    use std::borrow::Cow;

    use proptest::prelude::*;

    use super::*;
    use crate::tools::shell::tokenize::split_args;

    proptest! {
        #[test]
        fn a_listed_value_can_be_typed_back(value in prop::collection::vec(any::<u8>(), 0..9)) {
            let quoted = quote_if_needed(&value, Destination::Terminal);
            let line = format!("DEL {quoted} {quoted}");

            let args = split_args(line.as_bytes()).unwrap();
            prop_assert_eq!(args, [&b"DEL"[..], &value, &value].map(Cow::Borrowed));
        }
    }

    #[test]
    fn peers_are_shown_in_aligned_columns() {
        let rows = [
            "address=node1:8080 id=0123456789abcdef state=live queued_keys=0 lag_ms=0 \
             last_sync_ms=1234 sent_bytes=1 received_bytes=2 clock_ahead_ms=0",
            "address=n:1 id=unknown state=refused: clock skew queued_keys=17 lag_ms=5 \
             last_sync_ms=never sent_bytes=1 received_bytes=2 clock_ahead_ms=0 \
             needs_raft=counters,locks error=a=b c",
        ];
        let rows = rows.map(|row| Response::Bulk(row.into()));

        let expected = "  \
  address     id                queued_keys  lag_ms  last_sync_ms  state                error
  node1:8080  0123456789abcdef  0            0       1234          live
  n:1         unknown           17           5       never         refused: clock skew  a=b c
  in a cluster, these features need --raft: counters, locks
";
        assert_eq!(format_peers_table(&rows), expected);
    }

    fn describe(line: &str) -> NullMeaning {
        let args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        describe_null(&args)
    }

    #[test]
    fn the_meaning_of_a_null_reply_depends_on_the_command() {
        let missing = NullMeaning { label: "NOT_FOUND", is_success: false };
        assert_eq!(describe("GET k"), missing);
        assert_eq!(describe("SET k v XX GET"), missing);

        let created = NullMeaning { label: "NOT_FOUND", is_success: true };
        assert_eq!(describe("set k v get"), created);
        assert_eq!(describe("GETSET k v"), created);

        let not_stored = NullMeaning { label: "NOT_STORED", is_success: false };
        assert_eq!(describe("SET lock me NX"), not_stored);
        assert_eq!(describe("EXEC"), not_stored);
    }
}
