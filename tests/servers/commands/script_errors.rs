//! The error of a script names its line. An error that a library may compare as a whole keeps its
//! text.

use super::random_scripts::LINE_BREAKS;
use super::scripts::eval;
use crate::common::start_and_connect;

/// Five lines, in which a comment, a long string and a quoted string each contain a line break.
const PREAMBLE: &str = "--[[ one\ntwo ]] local long = [[\nthree]] local quoted = '\\\nfour'\n\n";

/// Faulty scripts, each with a mark at the end of the line that its error must name.
const FAULTY_SCRIPTS: &[&str] = &[
    // The lexer fails.
    "local a = 1\nlocal b = 'no end --HERE\nreturn a",
    "local a = 1\nlocal b = [[ --HERE\nno end",
    "local a = 1\n--[[ --HERE\nno end",
    "return\n5x --HERE",
    // The parser fails.
    "local a =\n= 1 --HERE\nreturn a",
    "if true then\nlocal a = 1 --HERE\n\n",
    "return 1\nend --HERE",
    "break --HERE\nreturn 1",
    "local a = unknown --HERE\nreturn a",
    "local a = cjson.encode --HERE\nreturn a",
    "return long\n:rep( --HERE\n2)",
    "redis.call(\n'FLUSHALL', --HERE\n'SYNC')",
    "return\n(((((((((((((((((((((((((((((( --HERE\n1",
    // The evaluator fails.
    "return 1 +\n2 +\n3 * {} --HERE\n+ 4",
    "if true and\n1 < KEYS then --HERE\nreturn 1\nend",
    "return 1,\n-KEYS --HERE",
    "return {\n1,\nKEYS.a.b, --HERE\n}",
    "return {\n[KEYS.a] = 1, --HERE\n}",
    "local a\na.b = --HERE\n1",
    "for i = 1, KEYS do --HERE\nlocal a\nend",
    "return 1,\nKEYS.a() --HERE",
    "return 1,\nlong:sub({}) --HERE",
    "local function add(a)\nreturn a + 1 --HERE\nend\nreturn add(1) + add()",
    "local function one()\nreturn 1\nend\nreturn one() + {} --HERE",
    // A command fails.
    "local a =\nredis.call( --HERE\n'DEL'\n)",
];

#[test]
fn an_error_names_the_line_of_its_cause() {
    let (_server, mut connection) = start_and_connect(&[]);

    for body in FAULTY_SCRIPTS {
        let script = format!("{PREAMBLE}{body}");
        let line = 1 + script.lines().position(|line| line.ends_with("--HERE")).unwrap();

        for line_break in LINE_BREAKS {
            let reply = eval(&mut connection, &script.replace('\n', line_break), &[]);

            let names_line = reply.ends_with(&format!(" (line {line} of the script)"));
            assert!(names_line, "{body:?} with {line_break:?} fails in line {line}: {reply}");
        }
    }
}

#[test]
fn the_error_of_a_command_keeps_its_text_in_front_of_the_line() {
    let (_server, mut connection) = start_and_connect(&[]);
    connection.set("key", "text");
    let plain_error = connection.query("INCR key");

    let reply = eval(&mut connection, "redis.call('INCR', KEYS[1])", &[]);

    assert_eq!(reply, format!("{plain_error} (line 1 of the script)"));
}

#[test]
fn an_error_that_a_script_words_or_catches_gets_no_line() {
    let (_server, mut connection) = start_and_connect(&[]);

    for (script, expected) in [
        ("return redis.error_reply('LOCKED by A')", "-LOCKED by A"),
        ("error({err = 'LOCKED by A'})", "-LOCKED by A"),
        ("error('no such lock')", "-ERR no such lock"),
        ("return redis.pcall('RENAME', 'a', 'b')", "-ERR no such key"),
        ("return redis.pcall('RENAME', 'a', 'b').err", "'ERR no such key'"),
    ] {
        assert_eq!(eval(&mut connection, script, &[]), expected);
    }
}

#[test]
fn the_error_for_a_limit_gets_no_line() {
    let (_server, mut connection) = start_and_connect(&[]);

    let reply = eval(&mut connection, "return unpack({}, 1, 1e15)", &[]);

    assert_eq!(reply, "-ERR the script takes too long or uses too much memory");
}
