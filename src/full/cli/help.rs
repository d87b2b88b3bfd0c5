//! The layout of `--help`: examples first, then the options by topic, within 100 columns.
//!
//! The description of an option is the doc comment of its field. `clap` would print it as one long
//! line, because wrapping is an optional feature that needs another crate. So this module breaks
//! each description into lines beforehand, and `clap` only indents them.
//!
//! The server has too many options for one screen, so `server -h` prints a summary instead. `clap`
//! has its own short and long help, but its long one would take extra lines for every option.

use std::env;
use std::ffi::OsString;

use clap::{Arg, ArgAction, Command};

/// The width of a description. The names of the options take up to 32 columns before it.
const DESCRIPTION_COLUMNS: usize = 68;

const TEMPLATE: &str = "{about}\n\n{before-help}{usage-heading} {usage}\n\n{all-args}{after-help}";

/// Ends each help. Messages name sections of the manual, so the operator has to be able to find it.
const MANUAL_LOCATION: &str = "\
The manual is in src/book/manual of the source, and if it was installed with the program, in
/usr/local/share/doc/kvstore. The sections that error messages name are in its file recovery.md.";

/// What `server -h` prints. With the shell's next prompt, it fits 24 lines of 80 columns.
const SERVER_SUMMARY: &str = "\
Run a node

Examples:
  kvstore server                             One node, with its data in memory
  kvstore server 9000 --data-dir data        One node, with its data on disk
  kvstore server 9001 --peer localhost:9000  A second node, which joins it

Usage: kvstore server [OPTIONS] [PORT]

Common options:
  [PORT]                  Port to listen on [default: 8080]
  -v, --verbose           Show writes, and how they reach other nodes
  --demo                  Run three Raft nodes, and a web page to break them
  --nodes <N>             Run a cluster of N nodes in this terminal
  --data-dir <DIR>        Store the data in this directory, not only in memory
  --peer <HOST:PORT>      Join the cluster of this node; may be repeated
  --raft                  Replicate with Raft, so that reads are never stale
  --bootstrap-expect <N>  With --raft, create the cluster once N nodes have met
  --bind <ADDR>           IP address to listen on [default: 127.0.0.1]
  --password-file <FILE>  File with the password that clients and peers send
  --max-memory <SIZE>     Limit the size of the data, for example to 256MiB

Use --help to see all options, with their defaults and environment variables.
";

/// A command line, and what it does.
type HelpExample = (&'static str, &'static str);

/// A heading, and the names of the options under it.
type OptionGroup = (&'static str, &'static [&'static str]);

/// What the help of one command shows in addition to the doc comments. An option that is in none of
/// the groups is listed under "Options".
struct HelpPage {
    command: &'static str,
    examples: &'static [HelpExample],
    groups: &'static [OptionGroup],
}

const MAIN_PAGE: HelpPage = HelpPage {
    command: "kvstore",
    examples: &[
        ("kvstore server", "Run a node on port 8080, with its data in memory"),
        ("kvstore client", "Type commands at a prompt"),
        ("kvstore server --demo", "Try out a cluster of three nodes"),
        ("kvstore server --help", "Show the options of a command"),
    ],
    groups: &[],
};

const SERVER_PAGE: HelpPage = HelpPage {
    command: "server",
    examples: &[
        ("kvstore server", "One node on port 8080, with its data in memory"),
        ("kvstore server 9000 --data-dir data", "One node that keeps its data on disk"),
        ("kvstore server 9001 --peer localhost:9000", "A second node, which joins the first"),
        ("kvstore server --demo", "Three Raft nodes to experiment with"),
    ],
    groups: &[
        (
            "Trying it out",
            &["verbose", "demo", "eventual", "nodes", "only", "enable-fault-injection"],
        ),
        ("Storage", &["data-dir", "fsync"]),
        ("Network and security", &["bind", "password-file", "insecure"]),
        (
            "Cluster",
            &["peer", "cluster", "advertise", "redis-cluster", "max-clock-skew", "tombstone-grace"],
        ),
        ("Raft", &["raft", "bootstrap-expect", "election-timeout", "request-timeout"]),
        ("Limits", &["max-memory", "max-connections", "reply-memory", "idle-timeout"]),
        ("Recovery", &["salvage", "restamp", "force-new-cluster"]),
    ],
};

const CLIENT_PAGE: HelpPage = HelpPage {
    command: "client",
    examples: &[
        ("kvstore client", "Type commands at a prompt; HELP lists them"),
        ("kvstore client GET name", "Run one command, and print its result"),
        ("kvstore client localhost:9000 GET name", "The same on another server"),
        ("kvstore client -h localhost -p 9000 GET name", "The same, as with redis-cli"),
        ("kvstore client -x PUT photo < photo.jpg", "Store a file"),
        ("kvstore client --raw GET photo > photo.jpg", "Get it back"),
        ("kvstore client < FILE", "Run the commands in a file, or restore a backup"),
    ],
    groups: &[
        ("Connection", &["database", "password-file", "timeout", "also", "spread"]),
        ("Binary values", &["stdin", "raw"]),
        ("Other tasks", &["delete-prefix", "salvage"]),
    ],
};

const EXPORT_PAGE: HelpPage = HelpPage {
    command: "export",
    examples: &[
        ("kvstore export > new && mv new backup", "Back up the node on port 8080"),
        ("kvstore client < backup", "Restore it over current values"),
        ("kvstore export | kvstore client localhost:9000", "Copy its data to another node"),
        ("kvstore export | kvstore client 6379", "Copy its data to Redis"),
    ],
    groups: &[
        ("What to export", &["database", "stale"]),
        ("Connection", &["also", "password-file", "timeout"]),
    ],
};

const INSPECT_PAGE: HelpPage = HelpPage {
    command: "inspect",
    examples: &[
        ("kvstore inspect data", "Show each record, and where it is"),
        (
            "kvstore inspect data | grep -E ' db0 name( |$)| FLUSHALL$'",
            "Show the history of the key name",
        ),
        ("kvstore inspect backup | sort", "Show the keys and values of a backup"),
    ],
    groups: &[],
};

const BENCH_PAGE: HelpPage = HelpPage {
    command: "bench",
    examples: &[
        ("kvstore bench", "Measure the node on port 8080"),
        ("kvstore bench --reads 100 --pipeline 16", "Measure pipelined reads"),
        ("kvstore bench --rate 10000", "Measure the latency at a fixed load"),
        ("kvstore bench --compare localhost:6379", "Compare the node with Redis"),
    ],
    groups: &[
        ("Workload", &["connections", "pipeline", "rate", "reads", "keys", "value-bytes"]),
        ("Measurement", &["seconds", "rounds", "compare", "json"]),
        ("Connection", &["password-file", "timeout", "also"]),
    ],
};

/// Lays out the help of the program and of its subcommands. This does not affect parsing.
pub fn lay_out_help(parser: Command) -> Command {
    let parser = parser.mut_subcommand("server", describe_server_help);
    let mut parser = apply_page(parser, &MAIN_PAGE);
    for page in [SERVER_PAGE, CLIENT_PAGE, BENCH_PAGE, EXPORT_PAGE, INSPECT_PAGE] {
        parser = parser.mut_subcommand(page.command, |command| apply_page(command, &page));
    }
    parser
}

/// Replaces the server's help with its summary if `args` asks for help with `-h`. `clap` does not
/// report which spelling it found, so this has to be decided before parsing.
pub fn shorten_server_help(parser: Command, args: &[OsString]) -> Command {
    let help_option = args.iter().find(|&arg| arg == "-h" || arg == "--help");
    if help_option.is_some_and(|option| option == "-h") {
        parser.mut_subcommand("server", |server| server.override_help(SERVER_SUMMARY))
    } else {
        parser
    }
}

/// Replaces the built-in help option with one whose description mentions the summary.
fn describe_server_help(server: Command) -> Command {
    let option = Arg::new("help")
        .short('h')
        .long("help")
        .help("Print all options, or with -h only the common ones")
        .action(ArgAction::Help);
    server.disable_help_flag(true).arg(option)
}

fn apply_page(command: Command, page: &HelpPage) -> Command {
    let mut command = command
        .help_template(TEMPLATE)
        .before_help(format_examples(page.examples))
        .after_help(MANUAL_LOCATION)
        .mut_args(wrap_description);

    // `mut_arg` moves an option to the end, and `clap` shows the headings in the resulting order.
    for &(heading, names) in page.groups {
        for (position, &name) in names.iter().enumerate() {
            let option = command.get_arguments().find(|option| option.get_long() == Some(name));
            let Some(id) = option.map(|option| option.get_id().clone()) else { continue };
            command =
                command.mut_arg(id, |option| option.help_heading(heading).display_order(position));
        }
    }
    command
}

fn format_examples(examples: &[HelpExample]) -> String {
    let width = examples.iter().map(|(command_line, _)| command_line.len()).max().unwrap_or(0);

    let mut text = String::from("Examples:");
    for (command_line, meaning) in examples {
        text.push_str(&format!("\n  {command_line:width$}  {meaning}"));
    }
    text
}

/// Replaces the description of an argument with a wrapped one. That includes the notes on its
/// default and its variable, which `clap` would otherwise append to the last line.
fn wrap_description(argument: Arg) -> Arg {
    let description = argument.get_long_help().or(argument.get_help());
    let description = description.map(ToString::to_string).unwrap_or_default();

    let mut phrases = split_into_phrases(&description);
    phrases.extend(notes(&argument));
    let mut lines = fill_lines(&phrases);

    let takes_value = argument.get_action().takes_values();
    if takes_value {
        for value in argument.get_possible_values() {
            let meaning = value.get_help().map(ToString::to_string).unwrap_or_default();
            let item = format!("- {}: {meaning}", value.get_name());
            lines.extend(fill_lines(&split_into_phrases(&item)));
        }
    }

    argument
        .help(lines.join("\n"))
        .long_help(None)
        .hide_env(true)
        .hide_default_value(takes_value)
        .hide_possible_values(takes_value)
}

/// Returns the notes on the default and the environment variable, in the notation of `clap`.
fn notes(argument: &Arg) -> Vec<String> {
    let mut notes = Vec::new();
    if let [default] = argument.get_default_values()
        && argument.get_action().takes_values()
    {
        notes.push(format!("[default: {}]", default.display()));
    }
    if let Some(variable) = argument.get_env() {
        let mut note = variable.display().to_string();
        if !argument.is_hide_env_values_set() {
            let value = env::var_os(variable).unwrap_or_default();
            note = format!("{note}={}", value.display());
        }
        notes.push(format!("[env: {note}]"));
    }
    notes
}

/// Splits a text where a line may end. That is never before the name of an option, which would look
/// like a new entry at the start of a line, and never inside brackets.
fn split_into_phrases(text: &str) -> Vec<String> {
    let mut phrases: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match phrases.last_mut() {
            Some(last)
                if word.starts_with('-') || (last.starts_with('[') && !last.contains(']')) =>
            {
                last.push(' ');
                last.push_str(word);
            }
            _ => phrases.push(word.to_string()),
        }
    }
    phrases
}

/// Puts as many phrases on each line as fit.
fn fill_lines(phrases: &[String]) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for phrase in phrases {
        match lines.last_mut() {
            Some(line) if line.len() + 1 + phrase.len() <= DESCRIPTION_COLUMNS => {
                line.push(' ');
                line.push_str(phrase);
            }
            _ => lines.push(phrase.clone()),
        }
    }
    lines
}
