//! What `kvstore client` prints, and how it exits: at a plain prompt, with piped input, and for a
//! single command. People and shell scripts rely on these exact texts and exit codes.

use std::io;
use std::process::Stdio;

use super::clients::{client_command, pipe};
use super::mocks::start_mock_that_always_replies;
use crate::common::{
    Output, Server, Terminal, assert_has, assert_like, encode_pipeline, kvstore, run, run_client,
};

/// What a terminal shows during a session. The text after each `> ` is typed by the test.
const SESSION: &str = r#"Connected to server at localhost:PORT
Commands: PUT <key> <value>, GET <key>, DELETE <key>, QUIT
> PUT name Dylan
Response: OK
> PUT age 25
Response: OK
> get name
Value: Dylan
> GET age
Value: 25
> DELETE name
Response: OK
> GET name
Value: NOT_FOUND
> PUT k
Usage: PUT <key> <value>
> PUT motto "To be" he said
Usage: PUT <key> <value>
Text follows a closing quote. Put quotes around the whole value, as in PUT motto '"To be" he said'
> PUT motto '"To be" he said'
Response: OK
> GET motto
Value: "To be" he said
> GET
Usage: GET <key>
> DELETE a b
Usage: DELETE <key>
> jump high
Unknown command: JUMP
HELP lists the commands
> 
> PUT esc a\b  c 
Response: OK
> GET esc
Value: a\\b  c 
> STRLEN esc
Response: 7
> EXIT
Goodbye!
"#;

#[test]
fn the_prompt_matches_the_original_client() {
    let server = Server::start(&[]);
    let mut terminal = Terminal::start_kvstore(&format!("client localhost {}", server.port));

    for line in SESSION.lines() {
        if let Some(typed) = line.strip_prefix("> ") {
            terminal.enter(typed);
        }
    }

    assert_eq!(terminal.finish(), SESSION.replace("PORT", &server.port.to_string()));
}

#[test]
fn a_pipe_gets_no_banner_and_no_prompt() {
    let server = Server::start(&[]);

    let output = pipe(&server, "PUT k a value\r\nGET k\nGET miss\nQUIT\nPUT after quit\n");

    output.expect(0, "Response: OK\nValue: a value\nValue: NOT_FOUND\n", "");
}

#[test]
fn a_wrong_line_in_a_pipe_is_explained_and_fails_the_script() {
    let server = Server::start(&[]);
    server.connect().set("k", "a value");

    for (script, stdout) in [
        ("GET\nGET k", "Usage: GET <key>\nValue: a value\n"),
        ("JUMP\n", "Unknown command: JUMP\nHELP lists the commands\n"),
        ("keys\n", "Usage: KEYS pattern\n"),
    ] {
        pipe(&server, script).expect(1, stdout, "line 1 …");
    }

    let error = "Error: syntax error: SET has no option 'b' here, so nothing was changed; put \
                 quotes around a value with spaces\nline 1 (SET) failed\n";
    pipe(&server, "SET k a b\n").expect(1, "", error);
}

/// A failed export may leave an empty file. Restoring it in silence would look like a success.
#[test]
fn empty_input_gets_a_warning() {
    let server = Server::start(&[]);

    pipe(&server, "").expect(0, "", "the input is empty, so nothing was done\n");
}

#[test]
fn piped_input_is_accepted_as_editors_save_it() {
    let server = Server::start(&[]);

    // This has a byte order mark, a comment, tabs, a blank line, and the line ends of Windows.
    let script = "\u{feff}# a comment\r\nPUT\ta\tb c\r\n\r\nGET a\r\n";

    pipe(&server, script).expect(0, "Response: OK\nValue: b c\n", "");
}

/// The later bytes of a binary file may happen to look like any command.
#[test]
fn binary_input_is_refused_as_a_whole() {
    let server = Server::start(&[]);
    let gzip: &[u8] = b"\x1f\x8b\x08\0";
    let zstd = b"(\xb5/\xfd";
    let xz = b"\xfd7zXZ\0";
    let utf_16: Vec<u8> = "\u{feff}GET a\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
    let zeroed_by_crash = [0; 4096];

    let error = "Error: the input is neither commands nor a backup; if it is compressed, \
                 decompress it first; if it is text, save it as UTF-8\n";
    for beginning in [gzip, zstd, xz, &utf_16, &zeroed_by_crash] {
        let input = [beginning, b"\nPUT a by accident\n"].concat();
        pipe(&server, input).expect(1, "", error);
    }
}

/// Otherwise a stored value could control the terminal of the person who reads it.
#[test]
fn control_characters_in_a_value_are_escaped() {
    let server = Server::start(&[]);

    server.connect().set("k", b"\x1b[2J\n\xff");
    pipe(&server, "GET k\n").expect(0, "Value: \\x1b[2J\\n\\xff\n", "");

    // This value looks like the reply to `INFO`, whose line ends are not escaped.
    server.connect().set("k", b"# \x1b[2J\r\n");
    pipe(&server, "GET k\n").expect(0, "Value: # \\x1b[2J\\r\\n\n", "");
}

/// Any command can return what another client has stored, and a script still needs the exact bytes.
#[test]
fn one_command_escapes_stored_text_only_for_a_terminal() {
    // This clears the screen, rings the bell, begins another sequence, and reverses what follows.
    const TEXT: &str = "\x1b[2J\x07\u{9b}\u{202e}";
    const ESCAPED: &str = r"\x1b[2J\x07\xc2\x9b\xe2\x80\xae";

    let server = Server::start(&[]);
    server.connect().set("k", TEXT);
    server.connect().set(TEXT, "1");

    for command in [
        "GET k",
        "MGET k",
        "GETRANGE k 0 -1",
        "SET k new NX GET",
        "KEYS '*J*'",
        "SCAN 0 COUNT 100000",
        "EVAL 'return{{redis.call(ARGV[1],KEYS[1])}}' 1 k GET",
    ] {
        let shown = show_on_terminal(&server, command);
        assert!(shown.contains(ESCAPED) && !shown.contains('\x1b'), "{command}: {shown:?}");

        assert_has(run_client(server.port, &command.replace('\'', "")).stdout, TEXT);
        assert_has(show_on_terminal(&server, &format!("--raw {command}")), "\x1b[2J\x07");
    }
}

#[test]
fn one_command_shows_a_document_on_a_terminal_as_it_is_written() {
    let server = Server::start(&[]);
    server.connect().set("k", b"a\tb\\c\r\nsecond\nhidden\rby this \xff");

    assert_eq!(show_on_terminal(&server, "GET k"), "a\tb\\c\nsecond\nhidden\\rby this \\xff\n");
}

/// A loop that deletes the listed keys would otherwise delete `users`, and a script that reads the
/// output of `MGET` would take it for the value of the next key.
#[test]
fn an_item_of_any_list_takes_one_line() {
    const NESTED: &str = "EVAL return{1,{{redis.call(ARGV[1],KEYS[1])},2}} 1 k GET";

    for (text, line) in [
        ("tmp\nusers", r#""tmp\nusers""#),
        ("tmp\rusers", r#""tmp\rusers""#),
        ("tmp \"a\"\\n\r\n", r#""tmp \"a\"\\n\r\n""#),
        ("tmp \"a\"\t\\n", "tmp \"a\"\t\\n"),
    ] {
        let server = Server::start(&[]);
        server.connect().set(text, "1");
        server.connect().set("k", text);

        for (command, output) in [
            ("keys tmp*", "ITEM\n"),
            ("SCAN 0 MATCH tmp* COUNT 100000", "0\nITEM\n"),
            ("MGET k missing k", "ITEM\nNOT_FOUND\nITEM\n"),
            (NESTED, "1\nITEM\n2\n"),
        ] {
            let raw_command = format!("--raw {command}");
            run_client(server.port, command).expect(0, &output.replace("ITEM", line), "");
            run_client(server.port, &raw_command).expect(0, &output.replace("ITEM", text), "");
        }

        // A single value is no list, and stays exact.
        for command in ["GET k", "EVAL return(redis.call(ARGV[1],KEYS[1])) 1 k GET"] {
            run_client(server.port, command).expect(0, &format!("{text}\n"), "");
        }
    }
}

/// A transaction needs several commands, so its results appear only in the numbered format.
#[test]
fn a_result_of_a_piped_transaction_takes_one_line() {
    let server = Server::start(&[]);
    server.connect().set("k", "a\nb");

    let output = pipe(&server, "MULTI\nGET k\nMGET k\nEXEC\n");

    output.expect(0, "…\n  1) \"a\\nb\"\n  2) \n    1) \"a\\nb\"\n", "");
}

/// These items are not quoted, so they must have lost their line breaks at the server.
#[test]
fn a_status_or_an_error_in_a_list_takes_one_line() {
    let server = Server::start(&[]);
    let mut client = client_command(&server, "EVAL return{{ok=ARGV[1]},{err=ARGV[1]}} 0");

    run(client.arg("ERR a\nb\rc"), "").expect(0, "ERR a b c\nERR a b c\n", "");
}

/// Runs one command in a terminal, and returns what that shows. The shell interprets `command`.
fn show_on_terminal(server: &Server, command: &str) -> String {
    Terminal::start_kvstore(&format!("client localhost {} {command}", server.port)).finish()
}

/// A Lua script can return any text as a status or as an error.
#[test]
fn control_characters_in_a_status_or_an_error_are_escaped() {
    let server = Server::start(&[]);

    for (result, code) in [("{ok=ARGV[1]}", 0), ("{err=ARGV[1]}", 1), ("{{err=ARGV[1]}}", 0)] {
        let script = format!("return{result}");
        let piped = pipe(&server, format!("EVAL {script} 0 \"ERR \\x1b[2J\"\n"));
        let single = run(client_command(&server, "EVAL").args([&script, "0", "ERR \x1b[2J"]), "");

        for output in [piped, single] {
            output.expect(code, "…", "…");
            assert_like(output.stdout + &output.stderr, "…\\x1b[2J\n…");
        }
    }
}

#[test]
fn no_tool_passes_on_the_control_characters_of_a_server() {
    let failing = start_mock_that_always_replies("-ERR \x1b[2J");
    let reporting = start_mock_that_always_replies("$6\r\n\x1b[2J\r\n");

    for (args, input) in [
        (format!("client {failing} -n 3 PING"), Vec::new()),
        (format!("client {failing} --delete-prefix a"), Vec::new()),
        (format!("client {failing}"), encode_pipeline("SET a b")),
        (format!("client {reporting}"), b"CLIENT LIST\n".to_vec()),
        (format!("export {failing}"), Vec::new()),
        (format!("bench {failing}"), Vec::new()),
    ] {
        let output = run(&mut kvstore(&args), input);

        let shown = output.stdout + &output.stderr;
        assert!(shown.contains("\\x1b[2J") && !shown.contains('\x1b'), "{args}: {shown:?}");
    }
}

#[test]
fn a_report_of_several_lines_is_printed_as_lines() {
    let server = Server::start(&[]);

    let stdout = pipe(&server, "INFO server\nCLIENT LIST\nCLIENT GETNAME\n").stdout;

    assert_like(&stdout, "Response: \n# Server\n…\nResponse: \nid=…\nResponse: NOT_FOUND\n");
    assert!(!stdout.contains("\n\nResponse: NOT_FOUND"), "a blank line follows the list: {stdout}");
}

#[test]
fn one_command_prints_the_bare_result() {
    let server = Server::start(&[]);

    for (command, code, stdout, stderr) in [
        ("-- PUT k --also two words", 0, "OK\n", ""),
        ("GET k", 0, "--also two words\n", ""),
        ("get miss", 1, "", "NOT_FOUND\n"),
        ("DELETE miss", 0, "OK\n", ""),
        ("PUT dash -5", 0, "OK\n", ""),
        ("MGET k miss dash", 0, "--also two words\nNOT_FOUND\n-5\n", ""),
        ("DBSIZE", 0, "2\n", ""),
        ("SET lock first NX GET", 0, "", "NOT_FOUND\n"),
        ("SET lock second nx GET", 1, "first\n", "NOT_STORED\n"),
        ("SET lock NX GET", 0, "first\n", ""),
        ("help get", 0, "Usage: GET <key>\nread a value\n", ""),
        ("help jump", 1, "Unknown command: JUMP\nHELP lists the commands\n", ""),
        ("JUMP high", 1, "", "Error: unknown command 'JUMP'; HELP lists the commands\n"),
    ] {
        run_client(server.port, command).expect(code, stdout, stderr);
    }
}

/// A program such as `head` closes its input when it has read enough.
#[test]
fn a_closed_output_is_no_error_for_one_command() {
    let server = Server::start(&[]);
    let (reader, closed) = io::pipe().unwrap();
    drop(reader);

    let mut client = client_command(&server, "HELLO 3");
    client.stdout(closed).stderr(Stdio::piped());

    Output::wait_for(client.spawn().unwrap()).expect(0, "", "");
}
