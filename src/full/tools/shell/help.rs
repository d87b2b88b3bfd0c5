//! The `HELP` command and the usage messages of the shell.
//!
//! A user who types `GET` without a key sees `Usage: GET <key>`. The shell builds such texts from
//! the command table and the manual's page of commands, without asking the server.

use std::io::{self, IsTerminal};

use super::format::Destination;
use super::print;
use crate::base::error::Result;
use crate::command::{
    CommandSpec, argument_help, command_topics, find_command, redact_command,
    unknown_command_advice,
};

/// The width at which help texts wrap.
const HELP_COLUMNS: usize = 80;

/// The commands that `HELP` explains, because a new user needs them. It only names the others.
const BASIC_COMMANDS: [&str; 10] =
    ["PUT", "GET", "DELETE", "KEYS", "EXPIRE", "TTL", "INCR", "PEERS", "INFO", "SHUTDOWN"];

const HELP_FOOTER: &str = "\
Run HELP <command> for its usage. To leave, run QUIT or EXIT, or end the input.
Arguments may be quoted: PUT \"my key\" \"two\\nlines\". A # begins a comment line.
At the prompt, Tab completes a name, Up recalls a line, and Ctrl-R searches.
";

/// A command that the client executes itself, and that the server does not know.
pub(super) struct PromptCommand {
    pub(super) name: &'static str,
    usage: &'static str,
    summary: &'static str,
}

pub(super) const PROMPT_COMMANDS: [PromptCommand; 3] = [
    PromptCommand {
        name: "HELP",
        usage: "HELP [command]",
        summary: "list all commands, or explain one; at the prompt, ? does the same",
    },
    PromptCommand { name: "CLEAR", usage: "CLEAR", summary: "at the prompt, clear the screen" },
    PromptCommand { name: "EXIT", usage: "EXIT", summary: "leave the client, like QUIT" },
];

/// Returns the usage of a command if `args` has too few or too many arguments for it.
///
/// Returns `None` if the number is right, or if the command is unknown to this client.
pub fn usage(args: &[impl AsRef<[u8]>]) -> Option<String> {
    let spec = find_command(args.first()?.as_ref())?;

    // On the command line, all arguments after the key of a `PUT` are joined into its value.
    let is_put_with_spaces = spec.name == "PUT" && args.len() > 3;
    if is_put_with_spaces || spec.accepts_arg_count(args.len()) {
        return None;
    }
    Some(usage_line(spec))
}

/// Returns the name of a command, followed by its arguments.
pub(super) fn usage_line(spec: &CommandSpec) -> String {
    match spec.name {
        // These three are spelled as in the shell's banner.
        "PUT" => "PUT <key> <value>".to_string(),
        "GET" => "GET <key>".to_string(),
        "DELETE" => "DELETE <key>".to_string(),
        name => {
            let (arguments, _summary) = spec.usage_and_summary();
            format!("{name} {arguments}").trim_end().to_string()
        }
    }
}

/// Executes `HELP` or `HELP command`. Returns `false` if there is no such command.
pub(super) fn show_help(command: Option<&[u8]>) -> Result<bool> {
    let Some(name) = command else {
        print(&overview())?;
        return Ok(true);
    };

    match command_help(name) {
        Some(text) => {
            print(&text)?;
            Ok(true)
        }
        None => {
            print(&unknown_command_text(&name.to_ascii_uppercase()))?;
            Ok(false)
        }
    }
}

fn overview() -> String {
    format!("{}\nAll commands:\n{}\n{HELP_FOOTER}", basic_commands(), all_commands())
}

/// Returns the usage of a command, its summary, and the explanations of its arguments.
fn command_help(name: &[u8]) -> Option<String> {
    for command in PROMPT_COMMANDS {
        if name.eq_ignore_ascii_case(command.name.as_bytes()) {
            return Some(format!("Usage: {}\n{}\n", command.usage, command.summary));
        }
    }

    let spec = find_command(name)?;
    let (_arguments, summary) = spec.usage_and_summary();
    let mut text = wrap("Usage: ", &usage_line(spec)) + &wrap("", summary);

    let arguments = argument_help(spec);
    if let Some(width) = arguments.iter().map(|argument| argument.syntax.len()).max() {
        text.push('\n');
        for argument in arguments {
            text.push_str(&wrap(&format!("  {:width$}  ", argument.syntax), &argument.meaning));
        }
    }
    Some(text)
}

/// Returns a line for each basic command, with its required arguments and its summary.
fn basic_commands() -> String {
    let mut text = String::new();
    for name in BASIC_COMMANDS {
        let Some(spec) = find_command(name.as_bytes()) else { continue };
        let (_arguments, summary) = spec.usage_and_summary();

        // The optional arguments come last, in brackets.
        let usage = usage_line(spec);
        let required = usage.split(" [").next().unwrap_or_default();
        text.push_str(&wrap(&format!("  {required:<20}"), summary));
    }
    text
}

/// Returns the names of all commands, grouped by topic.
fn all_commands() -> String {
    let mut text = String::new();
    let mut add_group = |title: &str, names: &[&str]| {
        text.push_str(&wrap(&format!("  {title:<20}"), &names.join(" ")));
    };

    for topic in command_topics() {
        let names: Vec<&str> = topic.commands.iter().map(|spec| spec.name).collect();
        add_group(topic.title, &names);
    }
    add_group("This client", &PROMPT_COMMANDS.map(|command| command.name));
    text
}

/// Returns `label` followed by `text`, whose further lines are indented by the width of the label.
fn wrap(label: &str, text: &str) -> String {
    let mut wrapped = String::new();
    let mut line = label.to_string();

    for word in text.split(' ') {
        let has_words = line.len() > label.len();
        if has_words && line.len() + 1 + word.len() > HELP_COLUMNS {
            wrapped.push_str(&format!("{line}\n"));
            line = " ".repeat(label.len());
        } else if has_words {
            line.push(' ');
        }
        line.push_str(word);
    }
    format!("{wrapped}{line}\n")
}

/// Returns the message for an unknown command. `name` is in upper case.
pub(super) fn unknown_command_text(name: &[u8]) -> String {
    // `CLEAR` gets here from a pipe, and should not be suggested as a correction of itself.
    let mut own_names = PROMPT_COMMANDS.map(|command| command.name).to_vec();
    own_names.retain(|own_name| own_name.as_bytes() != name);

    // A beginner may take the prompt for the shell, and type `./run_server.sh`.
    let is_program_at_prompt = name.starts_with(b"./") && io::stdin().is_terminal();

    // An example may have been copied with its prompt: `> `, `[3]> `, or that of `redis-cli`.
    let is_prompt = name.ends_with(b">") && !name.starts_with(b"<");

    let advice = match unknown_command_advice(name, &own_names) {
        _ if is_prompt => "That is a prompt: enter only the text after it. ".into(),
        Some(advice) => format!("{advice} "),
        None if is_program_at_prompt => "To run a program, QUIT or use another terminal. ".into(),
        None => String::new(),
    };
    let name = Destination::of_stdout().escape(&redact_command(name));
    format!("Unknown command: {name}\n{advice}HELP lists the commands\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::TABLE;

    #[test]
    fn help_names_every_command() {
        let text = all_commands();
        for spec in TABLE {
            assert!(text.split_whitespace().any(|word| word == spec.name), "{}", spec.name);
        }
    }

    #[test]
    fn help_for_a_command_shows_its_usage_and_summary() {
        assert_eq!(command_help(b"put").unwrap(), "Usage: PUT <key> <value>\nstore a value\n");
        assert!(command_help(b"help").unwrap().starts_with("Usage: HELP [command]\n"));
    }

    #[test]
    fn help_for_a_command_explains_its_options() {
        let text = command_help(b"set").unwrap();
        assert!(text.contains("\n  EX seconds       expire after this many seconds\n"), "{text}");

        let text = command_help(b"PEXPIREAT").unwrap();
        assert!(text.contains("\n  NX  only if the key has no expiry\n"), "{text}");
    }

    #[test]
    fn every_help_text_fits_its_width() {
        let texts = TABLE.iter().map(|spec| command_help(spec.name.as_bytes()).unwrap());
        for text in texts.chain([overview()]) {
            assert!(text.lines().all(|line| line.len() <= HELP_COLUMNS), "{text}");
        }
    }

    #[test]
    fn a_prompt_that_was_copied_with_its_command_is_explained() {
        for prompt in [">", "[3]>", "(TX)>", "[3](TX)>", "127.0.0.1:6379>"] {
            let text = unknown_command_text(prompt.as_bytes());
            assert!(text.contains("enter only the text after it"), "{text}");
        }

        let placeholder = "Unknown command: <VALUE>\nHELP lists the commands\n";
        assert_eq!(unknown_command_text(b"<VALUE>"), placeholder);
    }

    #[test]
    fn an_unknown_command_is_escaped() {
        let expected = "Unknown command: JUMP\\x07\nHELP lists the commands\n";
        assert_eq!(unknown_command_text(b"JUMP\x07"), expected);
    }
}
