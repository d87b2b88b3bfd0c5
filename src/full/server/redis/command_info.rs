//! The `COMMAND` command, with which the server describes its own commands.
//!
//! A Redis Cluster client that is about to send `MSET a 1 b 2` must know which arguments are keys,
//! and learns that from `COMMAND INFO`. `redis-cli` uses `COMMAND DOCS` to show hints while the
//! user types. All replies are built from [`TABLE`], in the format of Redis 7.

use crate::base::error::{Error, Result};
use crate::command::operation::{OpResult, map};
use crate::command::{
    Args, CommandSpec, KeyPositions, TABLE, find_command, no_such_subcommand, parse_unsigned,
};
use crate::server::commands::uppercase_subcommand;

/// Executes `COMMAND` or one of its subcommands.
pub fn handle_command(args: Args) -> Result<OpResult> {
    let result = match (uppercase_subcommand(args).as_slice(), args.len()) {
        (_, 1) | (b"INFO", 2) => TABLE.iter().map(describe_command).collect(),
        (b"INFO", _) => args.skip(2).iter().map(describe_command_by_name).collect(),
        (b"DOCS", 2) => OpResult::Map(TABLE.iter().map(document_command).collect()),
        (b"DOCS", _) => {
            let known_commands = args.skip(2).iter().filter_map(find_command);
            OpResult::Map(known_commands.map(document_command).collect())
        }
        (b"GETKEYS", 3..) => extract_keys(args.skip(2))?,
        (b"COUNT", 2) => OpResult::Integer(TABLE.len() as i64),
        (b"LIST", 2) => TABLE.iter().map(|spec| spec.name.to_lowercase()).collect(),
        _ => return Err(no_such_subcommand(args)),
    };
    Ok(result)
}

fn describe_command_by_name(name: &[u8]) -> OpResult {
    match find_command(name) {
        Some(spec) => describe_command(spec),
        None => OpResult::Null,
    }
}

/// Builds a command's entry in `COMMAND INFO`. Clients access its ten elements by position.
fn describe_command(spec: &CommandSpec) -> OpResult {
    let (flags, category): (&[&str], &str) = if spec.has_numkeys() {
        (&["noscript", "movablekeys"], "@scripting")
    } else if spec.writes {
        (&["write"], "@write")
    } else if spec.is_read_only() {
        (&["readonly"], "@read")
    } else {
        (&[], "@connection")
    };

    let mut key_specifications = Vec::new();
    if spec.has_fixed_keys() {
        key_specifications.push(key_specification(spec));
    }

    // *Tips* tell a cluster client how to route a command. Those of Redis would make it send
    // `DBSIZE` to every node and add up the replies, but here every node has all keys.
    let tips = Vec::new();
    let subcommands = Vec::new();

    OpResult::List(vec![
        spec.name.to_lowercase().into(),
        OpResult::Integer(spec.arity),
        simple_string_list(flags),
        OpResult::Integer(spec.keys.first),
        OpResult::Integer(spec.keys.last),
        OpResult::Integer(spec.keys.step),
        simple_string_list(&[category]),
        OpResult::List(tips),
        OpResult::List(key_specifications),
        OpResult::List(subcommands),
    ])
}

/// Describes the positions of a command's keys as a Redis 7 *key specification*.
fn key_specification(spec: &CommandSpec) -> OpResult {
    let KeyPositions { first, last, step } = spec.keys;
    let access = if spec.writes { "RW" } else { "RO" };

    // `lastkey` counts from the first key, unless it is negative and counts from the end.
    let last_key = if last < 0 { last } else { last - first };

    let start = map([("index", OpResult::Integer(first))]);
    let range = map([
        ("lastkey", OpResult::Integer(last_key)),
        ("keystep", OpResult::Integer(step)),
        ("limit", OpResult::Integer(0)),
    ]);
    map([
        ("flags", simple_string_list(&[access])),
        ("begin_search", map([("type", "index".into()), ("spec", start)])),
        ("find_keys", map([("type", "range".into()), ("spec", range)])),
    ])
}

fn simple_string_list(strings: &[&str]) -> OpResult {
    strings.iter().map(|string| OpResult::Status(string.to_string())).collect()
}

/// Builds a command's entry in the map of `COMMAND DOCS`.
fn document_command(spec: &CommandSpec) -> (String, OpResult) {
    let group = if spec.has_fixed_keys() { "string" } else { "server" };
    let (usage, summary) = spec.usage_and_summary();

    let mut fields = vec![("summary".into(), summary.into()), ("group".into(), group.into())];
    if !usage.is_empty() {
        // Present the whole usage text as a single argument, which `redis-cli` shows as the hint.
        let argument = map([("name", usage.into()), ("type", "string".into())]);
        fields.push(("arguments".into(), OpResult::List(vec![argument])));
    }

    (spec.name.to_lowercase(), OpResult::Map(fields))
}

/// Executes `COMMAND GETKEYS`, which lists the keys of `request` without executing it.
fn extract_keys(request: Args) -> Result<OpResult> {
    let Some(spec) = find_command(request.get(0)) else {
        return Err(Error::refused("Invalid command specified"));
    };
    let has_valid_arity = spec.accepts_arg_count(request.len());

    if spec.has_numkeys() && has_valid_arity {
        // EVAL script numkeys [key ...] [arg ...]
        let keys_and_args = request.skip(3);
        let key_count = match parse_unsigned::<usize>(request.get(2)) {
            Some(count) if count <= keys_and_args.len() => count,
            _ => 0,
        };
        let keys = keys_and_args.iter().take(key_count);
        return Ok(keys.map(|key| OpResult::Bytes(key.into())).collect());
    }

    if !spec.has_fixed_keys() {
        return Err(Error::refused("The command has no key arguments"));
    }
    if !has_valid_arity {
        return Err(Error::refused("Invalid number of arguments specified for command"));
    }

    let indexes = spec.key_indexes(request.len());
    Ok(indexes.map(|index| OpResult::Bytes(request.get(index).into())).collect())
}
