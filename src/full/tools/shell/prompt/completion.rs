//! Tab completion, and the hint that shows a command's remaining arguments.
//!
//! Both use only the command table, and never ask the server. Keys are therefore not completed:
//! that would scan the whole database on every press of Tab.

use super::line::LineBuffer;
use super::syntax::RemainingSyntax;
use crate::command::{TABLE, find_command};
use crate::tools::shell::help::PROMPT_COMMANDS;
use crate::tools::shell::tokenize::split_args;

/// Longer lines get no assistance, so that a key press takes the same time however long the line.
const ASSISTED_BYTES_MAX: usize = 1_024;

/// The result of pressing Tab.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Completion {
    Nothing,
    /// The text to insert at the cursor.
    Insert(String),
    /// The words that are possible here. They differ in their next letter.
    Ambiguous(Vec<&'static str>),
}

/// Completes the name of the command or option that ends at the cursor.
pub(super) fn complete(line: &LineBuffer) -> Completion {
    let before = line.before_cursor();
    let is_inside_word =
        line.after_cursor().first().is_some_and(|byte| !byte.is_ascii_whitespace());
    if is_inside_word || before.len() > ASSISTED_BYTES_MAX {
        return Completion::Nothing;
    }

    let word_start = before.iter().rposition(u8::is_ascii_whitespace).map_or(0, |space| space + 1);
    let (earlier_words, prefix) = before.split_at(word_start);

    let uppercase_prefix = prefix.to_ascii_uppercase();
    let mut candidates = keywords_after(earlier_words);
    candidates.retain(|candidate| candidate.as_bytes().starts_with(&uppercase_prefix));
    candidates.sort_unstable();
    let [first, .., last] = candidates[..] else {
        let Some(only) = candidates.first() else { return Completion::Nothing };
        let separator = if line.after_cursor().is_empty() { " " } else { "" };
        return insert_in_case_of(prefix, &format!("{}{separator}", &only[prefix.len()..]));
    };

    // The list is sorted, so what the first and the last have in common is common to all.
    let common_len = first.bytes().zip(last.bytes()).take_while(|(a, b)| a == b).count();
    if common_len > prefix.len() {
        return insert_in_case_of(prefix, &first[prefix.len()..common_len]);
    }
    Completion::Ambiguous(candidates)
}

/// Continues a word in lower case if the user began it so.
fn insert_in_case_of(prefix: &[u8], uppercase_text: &str) -> Completion {
    if prefix.last().is_some_and(u8::is_ascii_lowercase) {
        Completion::Insert(uppercase_text.to_lowercase())
    } else {
        Completion::Insert(uppercase_text.to_string())
    }
}

/// Returns the names of the commands or options that can follow `earlier_words`.
fn keywords_after(earlier_words: &[u8]) -> Vec<&'static str> {
    let words = earlier_words.trim_ascii();
    if words.is_empty() || words.eq_ignore_ascii_case(b"HELP") || words == b"?" {
        let server_commands = TABLE.iter().map(|spec| spec.name);
        return server_commands.chain(PROMPT_COMMANDS.map(|command| command.name)).collect();
    }

    remaining_syntax(words).map(|syntax| syntax.next_keywords()).unwrap_or_default()
}

/// Returns the arguments that have not been typed yet, as text to show after the line. It is empty
/// unless the cursor is at the end of the line.
pub(super) fn hint(line: &LineBuffer) -> String {
    let text = line.text();
    if !line.after_cursor().is_empty() || text.len() > ASSISTED_BYTES_MAX {
        return String::new();
    }

    let remaining = remaining_syntax(text).map(|syntax| syntax.to_text()).unwrap_or_default();
    if remaining.is_empty() || text.ends_with(b" ") { remaining } else { format!(" {remaining}") }
}

/// Returns `None` if the command is unknown, or if the text ends inside quotes.
fn remaining_syntax(text: &[u8]) -> Option<RemainingSyntax> {
    // Without trimming, the space in `PUT key ` would count as an empty value.
    let args = split_args(text.trim_ascii_end()).ok()?;
    let spec = find_command(&args[0])?;

    let mut syntax = RemainingSyntax::parse(spec.syntax_markdown());
    for arg in &args[1..] {
        syntax.advance(arg);
    }
    Some(syntax)
}

#[cfg(test)]
mod tests {
    use super::super::keys::Motion;
    use super::*;

    fn line(text: &str) -> LineBuffer {
        LineBuffer::new(text.into())
    }

    #[test]
    fn tab_completes_commands_and_options_in_the_case_typed() {
        for (typed, inserted) in [
            ("dbs", "ize "),
            ("  DBS", "IZE "),
            ("flu", "sh"),
            ("help strl", "en "),
            ("cle", "ar "),
            ("SET k v KE", "EPTTL "),
            ("scan 0 count 5 m", "atch "),
            ("config r", "esetstat "),
        ] {
            assert_eq!(complete(&line(typed)), Completion::Insert(inserted.into()), "{typed}");
        }
    }

    #[test]
    fn tab_lists_the_candidates_when_they_differ() {
        assert_eq!(complete(&line("flush")), Completion::Ambiguous(vec!["FLUSHALL", "FLUSHDB"]));
        assert_eq!(complete(&line("SET k v ex")), Completion::Ambiguous(vec!["EX", "EXAT"]));
    }

    #[test]
    fn tab_leaves_keys_and_values_alone() {
        for typed in ["GET db", "SET k KE", "PUT k db", "SET k \"a KE", "SET k v EX N", "é"] {
            assert_eq!(complete(&line(typed)), Completion::Nothing, "{typed}");
        }

        let mut inside_word = line("dbsx");
        inside_word.move_cursor(Motion::Left);
        assert_eq!(complete(&inside_word), Completion::Nothing);
    }

    #[test]
    fn the_hint_shows_the_arguments_that_remain() {
        for (typed, expected) in [
            ("put", " key value"),
            ("PUT k ", "value"),
            ("PUT k some words", ""),
            ("SET \"a b\" 1 px", " milliseconds [NX | XX] [GET]"),
            ("SET nx nx get EX 5 ", "[NX | XX]"),
            ("MSET a 1 b", " value [key value ...]"),
            ("DEL a b c ", "[key ...]"),
            ("CLIENT setname ", "name"),
            ("HELLO 3 SETNAME me", " [AUTH user password]"),
            ("SET k two words", ""),
            ("SET k \"open", ""),
            ("JUMP ", ""),
        ] {
            assert_eq!(hint(&line(typed)), expected, "{typed}");
        }
    }
}
