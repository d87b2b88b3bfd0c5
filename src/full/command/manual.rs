//! Reads the manual's page of commands, so that `HELP` and error messages cannot disagree with it.
//!
//! The page is compiled into the program. Three of its conventions carry data:
//!
//! - A table row that starts with a command belongs to the *topic* in the heading above it.
//! - A paragraph such as "Options of `SET`:" introduces a list that explains arguments.
//! - Each item in the list of missing commands is a reason, a colon, and the commands.

use std::sync::LazyLock;

use super::table::{COMMAND_DOCS, CommandSpec, find_command};

const MISSING_COMMANDS_HEADING: &str = "Missing Redis commands";

/// The paragraphs that introduce a list of arguments begin with one of these.
const ARGUMENT_LIST_STARTS: [&str; 3] = ["Options of ", "Arguments of ", "Subcommands of "];

/// The commands that the manual lists under one heading.
pub(crate) struct CommandTopic {
    pub(crate) title: &'static str,
    pub(crate) commands: Vec<&'static CommandSpec>,
}

/// The explanation of an option, argument or subcommand.
pub(crate) struct ArgumentHelp {
    /// For example, `EX seconds`.
    pub(crate) syntax: String,
    pub(crate) meaning: String,
}

/// Commands of Redis that are left out for the same reason.
struct MissingCommands {
    reason: String,
    names: Vec<String>,
}

/// This is parsed only once, because the server consults it for every unknown command.
static MISSING_COMMANDS: LazyLock<Vec<MissingCommands>> = LazyLock::new(parse_missing_commands);

/// Returns all commands, grouped and ordered as in the manual.
pub(crate) fn command_topics() -> Vec<CommandTopic> {
    let mut topics = Vec::new();
    for (title, text) in sections() {
        let mut commands = Vec::new();
        for row in text.lines().filter_map(|line| line.strip_prefix("| `")) {
            let name = row.split([' ', '`']).next().unwrap_or_default();
            commands.extend(find_command(name.as_bytes()));
        }

        if !commands.is_empty() {
            topics.push(CommandTopic { title, commands });
        }
    }
    topics
}

/// Returns what the manual says about the arguments of a command, which may be nothing.
pub(crate) fn argument_help(spec: &CommandSpec) -> Vec<ArgumentHelp> {
    let mut paragraphs = COMMAND_DOCS.split("\n\n");
    let introduction = paragraphs.find(|paragraph| {
        let is_introduction = ARGUMENT_LIST_STARTS.iter().any(|start| paragraph.starts_with(start));
        is_introduction && code_spans(paragraph).any(|name| name == spec.name)
    });
    let Some(list) = introduction.and(paragraphs.next()) else { return Vec::new() };

    let mut arguments = Vec::new();
    for item in list_items(list) {
        if let Some((syntax, meaning)) = item.replace('`', "").split_once(": ") {
            arguments.push(ArgumentHelp { syntax: syntax.into(), meaning: meaning.into() });
        }
    }
    arguments
}

/// If `name` is a command of Redis that is left out on purpose, returns a sentence that says why.
pub(crate) fn reason_for_missing(name: &[u8]) -> Option<&'static str> {
    let group = MISSING_COMMANDS.iter().find(|group| {
        group.names.iter().any(|missing| missing.as_bytes().eq_ignore_ascii_case(name))
    })?;
    Some(&group.reason)
}

fn parse_missing_commands() -> Vec<MissingCommands> {
    let section = sections().find(|(title, _)| *title == MISSING_COMMANDS_HEADING);
    let (_title, text) = section.unwrap_or_default();

    let mut groups = Vec::new();
    for item in list_items(text) {
        if let Some((reason, names)) = item.split_once(": ") {
            let names = code_spans(names).map(String::from).collect();
            groups.push(MissingCommands { reason: format!("{reason}."), names });
        }
    }
    groups
}

/// Returns the heading and the text of each section of the page.
fn sections() -> impl Iterator<Item = (&'static str, &'static str)> {
    COMMAND_DOCS.split("\n## ").filter_map(|section| section.split_once('\n'))
}

/// Returns the items of the Markdown list in `text`, each joined into one line.
fn list_items(text: &str) -> Vec<String> {
    let unwrapped = text.replace("\n  ", " ");
    unwrapped.lines().filter_map(|line| line.strip_prefix("- ")).map(String::from).collect()
}

/// Returns the parts of `text` that stand between backticks.
fn code_spans(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::TABLE;

    #[test]
    fn every_option_and_subcommand_is_explained() {
        for spec in TABLE {
            // The summary is enough for a command that has only one subcommand.
            let (usage, _summary) = spec.usage_and_summary();
            if !usage.contains(['[', '|']) {
                continue;
            }

            let help = argument_help(spec);
            let explained: Vec<&str> =
                help.iter().flat_map(|argument| argument.syntax.split([' ', ','])).collect();
            for word in usage.split([' ', '[', ']']) {
                let is_keyword = word.starts_with(|letter: char| letter.is_ascii_uppercase());
                assert!(!is_keyword || explained.contains(&word), "{} {word}", spec.name);
            }
        }
    }

    #[test]
    fn no_command_that_exists_is_listed_as_missing() {
        assert_eq!(reason_for_missing(b"rpoplpush"), Some("There are no lists."));

        for spec in TABLE {
            assert_eq!(reason_for_missing(spec.name.as_bytes()), None, "{}", spec.name);
        }
    }
}
