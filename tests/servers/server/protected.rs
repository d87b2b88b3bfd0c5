//! Without the password, a client can run no command and a node no peer request.
//!
//! A list of commands in a test would miss the next one that is added. So these tests take the
//! names from the server's own table, and those of subcommands from its source.

use std::collections::BTreeSet;

use kvstore::internals::command::{CommandSpec, TABLE};

use super::authentication::NOAUTH;
use crate::common::{Server, byte_string_literals};

/// A client needs these to authenticate, or to give up.
const OPEN_COMMANDS: [&str; 4] = ["AUTH", "HELLO", "QUIT", "RESET"];

/// The most arguments, including the command's name, that a client without the password may send.
const ARG_COUNT_MAX: usize = 10;

fn protected_commands() -> impl Iterator<Item = &'static CommandSpec> {
    TABLE.iter().filter(|spec| !OPEN_COMMANDS.contains(&spec.name))
}

/// Returns the upper-case words that the code in `paths` compares arguments with.
fn subcommands_in(paths: &[&str]) -> BTreeSet<String> {
    let mut words = byte_string_literals(paths);
    words.retain(|word| word.len() > 1 && word.bytes().all(|byte| byte.is_ascii_uppercase()));
    words
}

/// Appends arguments to `start` until it has `arg_count`. A 1 is a valid key, value and number.
fn pad_request(start: &str, arg_count: usize) -> String {
    let missing = arg_count.saturating_sub(start.split(' ').count());
    format!("{start}{}", " 1".repeat(missing))
}

fn shortest_request(spec: &CommandSpec) -> String {
    pad_request(spec.name, spec.arity.unsigned_abs() as usize)
}

#[test]
fn every_command_needs_the_password() {
    let server = Server::with_password("secret", &[]);

    for spec in protected_commands() {
        let request = shortest_request(spec);
        assert_eq!(server.connect().query(&request), NOAUTH, "{request}");

        if spec.on_lines {
            let mut connection = server.connect();
            connection.send(format!("{request}\n"));
            assert_eq!(connection.read_line(), "ERROR Authentication required.", "{request}");
        }
    }
}

#[test]
fn every_subcommand_needs_the_password() {
    let server = Server::with_password("secret", &[]);
    let subcommands = subcommands_in(&["src/full/server"]);
    assert!(subcommands.contains("SETNAME"), "the subcommands have moved: {subcommands:?}");

    for spec in protected_commands() {
        let has_subcommands = spec.keys.step == 0 && spec.arity == -2;
        if !has_subcommands {
            continue;
        }

        let mut connection = server.connect();
        for subcommand in &subcommands {
            let request = format!("{} {subcommand}", spec.name);
            assert_eq!(connection.query(&request), NOAUTH, "{request}");
        }
    }
}

#[test]
fn every_peer_request_needs_the_password() {
    let server = Server::with_password("secret", &[]);
    let subcommands =
        subcommands_in(&["src/full/peers/messages/requests.rs", "src/full/server/commands.rs"]);
    for known in ["MERGE", "VOTE", "FORGET"] {
        assert!(subcommands.contains(known), "the peer requests have moved: {subcommands:?}");
    }

    for subcommand in subcommands {
        let mut connection = server.connect();
        for arg_count in 2..=ARG_COUNT_MAX {
            let request = pad_request(&format!("PEER {subcommand}"), arg_count);
            assert_eq!(connection.query(&request), NOAUTH, "{request}");
        }
    }
}
