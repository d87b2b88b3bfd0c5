//! Checks that an operator who does exactly what a message says loses no data.
//!
//! A removed node on port 8081 advises `kvstore export --stale`, and then a restart. Run as
//! printed, that command saves the node on port 8080 and succeeds, and the restart destroys the
//! only copy of some writes. No test of the node notices, because a test adds the address itself.
//! So the tests here read every message as text.
//!
//! They go by wording, and see one string literal at a time. So a message must keep its advice and
//! the title of its section in one literal.

use crate::sources::{program_string_literals, read};

/// The page that has the procedures. `--help` tells the operator to look there.
const RECOVERY_PAGE: &str = "src/book/manual/recovery.md";

/// Follows the title of a section, which is in single quotes.
const AFTER_TITLE: &str = "' in the manual";

/// The options with which `kvstore server` rewrites a data directory.
const REWRITING_OPTIONS: [&str; 3] = ["--force-new-cluster", "--salvage", "--restamp"];

/// Ways to say that a node is to give up its directory.
const EMPTYING_PHRASES: [&str; 9] = [
    " aside",
    "empty --data-dir",
    "empty director",
    "empty data director",
    "empty the director",
    "empty this director",
    "empty that director",
    "empty its director",
    "delete the director",
];

/// Ways to say that a running node is to be restarted.
const RESTARTING_PHRASES: [&str; 7] = [
    "restart it with",
    "restart this node",
    "restart with",
    "start both with",
    "start the server with",
    "start all nodes with",
    "run all nodes with",
];

/// The modules whose messages can come from, or be about, a node without a data directory. A Raft
/// node always has one.
const MODULES_OF_IN_MEMORY_NODES: [&str; 5] =
    ["src/full/node", "src/full/peers", "src/full/replication", "src/full/server", "src/full/web"];

#[test]
fn every_section_that_a_message_names_is_on_the_recovery_page() {
    let page = read(RECOVERY_PAGE);

    let mut title_count = 0;
    for message in all_messages() {
        for title in named_sections(&message) {
            assert!(page.contains(&format!("## {title}\n")), "no section '{title}': {message}");
            title_count += 1;
        }
    }
    assert!(title_count > 0, "no message names a section");
}

#[test]
fn every_printed_command_says_which_node_it_is_for() {
    let mut command_count = 0;
    for message in all_messages() {
        for command in quoted_commands(&message) {
            assert!(names_its_node(command), "`{command}` needs an address or a directory");
            command_count += 1;
        }
    }
    assert!(command_count > 0, "no message has a command");
}

#[test]
fn advice_to_empty_a_directory_says_to_save_it_or_names_a_section() {
    let messages = all_messages();
    let is_found = messages.iter().any(|message| has_any(message, &EMPTYING_PHRASES));
    assert!(is_found, "no message has any of {EMPTYING_PHRASES:?}");

    for message in messages {
        assert!(!empties_without_saving(&message), "this advice can lose data: {message}");
    }
}

#[test]
fn advice_to_restart_a_node_that_may_be_in_memory_says_to_export_it() {
    for module in MODULES_OF_IN_MEMORY_NODES {
        let messages = program_string_literals(module);
        let is_found = messages.iter().any(|message| has_any(message, &RESTARTING_PHRASES));
        assert!(is_found, "no message in {module} has any of {RESTARTING_PHRASES:?}");

        for message in messages {
            assert!(!restarts_without_export(&message), "this advice can lose data: {message}");
        }
    }
}

#[test]
fn unsafe_advice_is_recognized() {
    let message = "see 'One' in the manual, or else 'Two' in the manual";
    assert_eq!(named_sections(message), ["One", "Two"]);

    let message = "run `kvstore export A | kvstore client`, or 'kvstore server --demo'";
    let commands = ["kvstore export A", "kvstore client", "kvstore server --demo"];
    assert_eq!(quoted_commands(message), commands);

    assert!(!names_its_node("kvstore export"));
    assert!(!names_its_node("kvstore export --stale"));
    assert!(!names_its_node("kvstore client < FILE"));
    assert!(!names_its_node("kvstore server --raft --force-new-cluster"));
    assert!(names_its_node("kvstore export HOST:PORT --stale"));

    assert!(empties_without_saving("Move its directory aside"));
    assert!(empties_without_saving("restart it with an empty --data-dir"));
    assert!(empties_without_saving("stop it, and empty that directory"));
    assert!(!empties_without_saving("save it, and restart it with an empty --data-dir"));

    assert!(restarts_without_export("Restart it with --peer {address}"));
    assert!(!restarts_without_export("export it, and then restart it with --peer {address}"));
}

/// Returns the program's string literals, and the doc comments from which `--help` is made.
fn all_messages() -> Vec<String> {
    let mut messages = program_string_literals("src/full");

    for path in ["src/full/config/mod.rs", "src/full/config/options.rs"] {
        let earlier_count = messages.len();
        let mut comment = String::new();
        for line in read(path).lines() {
            if let Some(text) = line.strip_prefix("    ///") {
                comment.push_str(text);
            } else if !comment.is_empty() {
                messages.push(std::mem::take(&mut comment));
            }
        }
        assert!(messages.len() > earlier_count, "no option is documented in {path}");
    }
    messages
}

fn named_sections(message: &str) -> Vec<&str> {
    let mut titles = Vec::new();
    for (end, _) in message.match_indices(AFTER_TITLE) {
        let (_, title) = message[..end].rsplit_once('\'').expect("the title has two quotes");
        titles.push(title);
    }
    titles
}

/// Returns the `kvstore` commands in backticks or single quotes, with each pipeline split up.
fn quoted_commands(message: &str) -> Vec<&str> {
    let mut commands = Vec::new();
    for quote in ['`', '\''] {
        for (start, _) in message.match_indices(&format!("{quote}kvstore ")) {
            let (pipeline, _) = message[start + 1..].split_once(quote).expect("the quote ends");
            commands.extend(pipeline.split(" | "));
        }
    }
    commands
}

/// Returns whether a command that reads or changes data names the node or the directory. A tool
/// would otherwise use port 8080, where another node may be running.
fn names_its_node(command: &str) -> bool {
    let words: Vec<&str> = command.split_whitespace().collect();
    match words[..] {
        ["kvstore", "server", ..] => {
            let rewrites_data = words.iter().any(|word| REWRITING_OPTIONS.contains(word));
            !rewrites_data || words.contains(&"--data-dir")
        }
        ["kvstore", _, "-h" | "-p", ..] => true,
        ["kvstore", _, first_argument, ..] => {
            let is_placeholder = first_argument.starts_with(char::is_uppercase);
            is_placeholder || first_argument.contains(':')
        }
        ["kvstore", _] => false,
        // The rest of a pipeline may run other programs.
        _ => true,
    }
}

fn empties_without_saving(message: &str) -> bool {
    let says_to_save = has_any(message, &["save ", AFTER_TITLE]);
    has_any(message, &EMPTYING_PHRASES) && !says_to_save
}

fn restarts_without_export(message: &str) -> bool {
    has_any(message, &RESTARTING_PHRASES) && !has_any(message, &["export"])
}

fn has_any(message: &str, phrases: &[&str]) -> bool {
    let message = message.to_lowercase();
    phrases.iter().any(|phrase| message.contains(phrase))
}
