//! The layout of `--help`, and the examples in it.

use crate::common::{assert_like, run_kvstore};

const COLUMNS_MAX: usize = 100;

/// The empty name stands for the program itself.
const SUBCOMMANDS: [&str; 5] = ["", "server", "client", "bench", "export"];

#[test]
fn every_help_begins_with_examples_and_fits_the_width() {
    for subcommand in SUBCOMMANDS {
        let help = run_kvstore(format!("{subcommand} --help")).success();
        assert_eq!(run_kvstore(format!("{subcommand} -h")).success(), help);

        assert_eq!(help.lines().nth(2), Some("Examples:"), "{help}");
        for line in help.lines() {
            assert!(line.chars().count() <= COLUMNS_MAX, "{subcommand}: {line}");
        }
    }
}

#[test]
fn the_options_of_the_server_are_grouped_by_topic() {
    let help = run_kvstore("server --help").success();

    let expected = "…Trying it out:…--demo…Storage:…--data-dir…Raft:…--raft…Recovery:…--salvage…";
    assert_like(help, expected);
}

#[test]
fn the_examples_use_only_options_that_exist() {
    for subcommand in SUBCOMMANDS {
        let help = run_kvstore(format!("{subcommand} --help")).success();

        for example in help.lines().filter_map(|line| line.strip_prefix("  kvstore ")) {
            // Keep the words up to the explanation, a redirection, or the command for the server.
            let command_line = example.split("  ").next().unwrap();
            let args: Vec<&str> = command_line
                .split(' ')
                .take_while(|word| !["<", ">", "|", "GET", "PUT"].contains(word))
                .collect();

            // An unknown option is reported even if `--help` follows, and nothing is started.
            run_kvstore(format!("{} --help", args.join(" "))).success();
        }
    }
}
