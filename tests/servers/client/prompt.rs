//! The line editor of `kvstore client`, in a real pseudo-terminal.
//!
//! The unit tests in `src/full/tools/shell/prompt/` cover what each key does. These tests cover
//! what only a terminal can show: edited and pasted lines reach the server exactly as the user
//! meant them, and the history file keeps commands but no passwords.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use super::prompt_fixture::{
    BACKSPACE, CTRL_C, CTRL_R, CTRL_U, ESCAPE, LEFT, PASTE_END, PASTE_MARKERS_OFF,
    PASTE_MARKERS_ON, PASTE_START, PromptFixture, UP,
};
use crate::common::awkward_keys::{DECEPTIVE_KEYS, READABLE_KEYS};
use crate::common::{Node, Terminal, assert_has, assert_like, kvstore, run};

#[test]
fn editing_keys_never_become_part_of_a_value() {
    let fixture = PromptFixture::new();

    let keys = [
        format!("PUT word helo{LEFT}l\r"),
        format!("PUT count 1\r{UP}{BACKSPACE}2\r"),
        format!("PUT wide 漢字{LEFT}é\r"),
        format!("FLUSHALL{CTRL_C}"),
    ];
    let shown = fixture.run_session(&keys.concat());

    assert_eq!(fixture.read_value("word"), "hello");
    assert_eq!(fixture.read_value("count"), "2");
    assert_eq!(fixture.read_value("wide"), "漢é字");
    assert_like(shown, "…FLUSHALL^C\n…Goodbye!\n");
}

#[test]
fn keys_are_listed_with_escapes_only_if_they_hide_a_character() {
    let fixture = PromptFixture::new();
    let mut connection = fixture.server.connect();
    for key in READABLE_KEYS.into_iter().chain(DECEPTIVE_KEYS) {
        connection.set(key, "value");
    }

    let shown = fixture.run_session("KEYS *\r");

    let escaped_count = shown.lines().filter(|line| line.contains(r"\x")).count();
    assert_eq!(escaped_count, DECEPTIVE_KEYS.len(), "{shown}");
    assert_has(&shown, r#") "user\xe2\x80\x8b""#);
    for key in READABLE_KEYS {
        // `Terminal` records each byte as one character.
        let recorded: String = key.bytes().map(char::from).collect();
        assert_has(&shown, &format!(") {recorded}\n"));
    }
}

#[test]
fn invisible_characters_are_escaped_on_a_terminal_but_not_in_a_pipe() {
    let fixture = PromptFixture::new();
    fixture.server.connect().set("k", "a\u{200b} ");
    let mut client = kvstore(format!("client localhost {}", fixture.server.port));

    let shown = fixture.run_session("GET k\r");
    let piped = run(&mut client, "GET k\nMGET k\n").success();

    assert_has(shown, r"Value: a\xe2\x80\x8b ");
    assert_has(piped, "Value: a\u{200b} \nResponse: \n  1) \"a\u{200b} \"\n");
}

#[test]
fn the_prompt_completes_hints_and_helps() {
    let fixture = PromptFixture::new();
    let mut terminal = fixture.open();

    // Tab completes a unique name, and a dimmed hint shows the arguments.
    terminal.type_keys("strl\t");
    terminal.wait_for("strlen \x1b[2mkey\x1b[0m");

    // If several names fit, Tab lists them.
    terminal.type_keys(&format!("{CTRL_C}flush\t"));
    terminal.wait_for("FLUSHALL  FLUSHDB\n");

    terminal.type_keys(&format!("{CTRL_C}? set\r"));
    terminal.wait_for("keep the key's expiry");

    // A typo and an unsupported command of Redis each get their own advice.
    terminal.type_keys("GTE k\r");
    terminal.wait_for("Unknown command: GTE\nDid you mean GET?");
    terminal.wait_for("> ");
    terminal.type_keys("LPUSH jobs 1\r");
    terminal.wait_for("There are no lists.");

    // This escape sequence clears the screen.
    terminal.type_keys("clear\r");
    terminal.wait_for("\x1b[2J");
}

#[test]
fn the_history_outlives_the_session_and_has_no_passwords() {
    let fixture = PromptFixture::new();

    // The last line is a password that was pasted into the wrong window.
    fixture.run_session("INCR visits\rAUTH secret\rHELLO 2 AUTH default secret\rsecret\r");
    assert_eq!(fs::read_to_string(fixture.history_file()).unwrap(), "INCR visits\n");

    let mode = fs::metadata(fixture.history_file()).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600, "only the owner may have access to the history");

    fixture.run_session(&format!("{UP}\r"));
    assert_eq!(fixture.read_value("visits"), "2");
}

/// `touch`, or a copy that drops permissions, leaves a file that others can read.
#[test]
fn an_existing_history_file_becomes_private() {
    let fixture = PromptFixture::new();
    fs::write(fixture.history_file(), "SET session secret\n").unwrap();
    fs::set_permissions(fixture.history_file(), fs::Permissions::from_mode(0o664)).unwrap();

    fixture.run_session("");

    let mode = fs::metadata(fixture.history_file()).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
}

#[test]
fn the_prompt_works_if_the_history_cannot_be_saved() {
    let fixture = PromptFixture::new();
    // Unlike a read-only directory, this also stops the user root.
    fs::create_dir(fixture.history_file()).unwrap();

    let shown = fixture.run_session(&format!("INCR visits\r{UP}\r"));
    assert!(shown.contains("Response: 2\n") && !shown.contains("Error"), "{shown:?}");
}

#[test]
fn a_long_paste_arrives_unchanged_while_a_command_runs() {
    let fixture = PromptFixture::new();
    // This is far more than the kernel buffers for a terminal.
    let value = "one\ttwo é and a few more words ".repeat(5_000) + "end";

    // The long lines arrive during `WAIT`, first without paste markers and then with them.
    let mut paste = format!("WAIT 1 50\rPUT plain {value}\r");
    paste.push_str(&format!("{PASTE_START}PUT marked {value}\r"));
    paste.push_str(&"INCR lines\r\n".repeat(100));
    paste.push_str(PASTE_END);
    fixture.run_session(&paste);

    // `assert_eq!` would print these long values.
    assert!(fixture.read_value("plain") == value, "the paste without markers has changed");
    assert!(fixture.read_value("marked") == value, "the paste with markers has changed");
    assert_eq!(fixture.read_value("lines"), "100");
}

/// Without the line editor, the escape sequence of an arrow key would become part of the value.
#[test]
fn a_dumb_terminal_gets_plain_lines_and_refuses_arrow_keys() {
    let fixture = PromptFixture::new();
    let mut terminal = Terminal::start(&fixture.client_command());

    terminal.enter("MULTI");
    terminal.enter("PUT word other");
    terminal.enter(&format!("PUT word helo{LEFT}l"));
    terminal.wait_for("such as an arrow, and was not sent");

    // The transaction has lost a line, so its other line must not take effect either.
    terminal.enter("EXEC");
    terminal.wait_for("the transaction was discarded");
    terminal.enter("GET word");
    terminal.wait_for("Value: NOT_FOUND");

    assert!(!terminal.shown.contains(PASTE_MARKERS_ON));
}

/// A user who pastes several lines has no chance to react to an error in the first one.
#[test]
fn pasted_lines_are_guarded_like_a_script_and_typed_ones_are_not() {
    let fixture = PromptFixture::new();
    let mut connection = fixture.server.connect();

    // The lines are pasted with markers, without markers, and into a dumb terminal.
    let lines = "INCR order\rFLUSHDB\r";
    for (mut terminal, paste) in [
        (fixture.open(), format!("{PASTE_START}{lines}{PASTE_END}")),
        (fixture.open(), lines.to_string()),
        (Terminal::start(&fixture.client_command()), lines.to_string()),
    ] {
        connection.set("order", "paid");
        terminal.type_keys(&paste);
        terminal.wait_for("not sent, because a line that was entered with it has failed\n");
        terminal.wait_for("Skipped 1 write. Resume at the first line that failed");
        connection.expect_value("order", "paid");

        // The user has now seen the error, so the next command is sent.
        terminal.wait_for("> ");
        terminal.type_keys("GETDEL order\r");
        terminal.wait_for("Response: paid");
    }
}

#[test]
fn a_comment_after_a_typed_command_deletes_no_key() {
    let fixture = PromptFixture::new();
    let mut connection = fixture.server.connect();
    connection.check("MSET draft 1 config 2 -> +OK");

    let shown = fixture.run_session("DEL draft # config stays\r");

    assert_has(&shown, "a comment follows the command");
    connection.check("MGET draft config -> ['1', '2']");
}

#[test]
fn the_rest_of_a_paste_is_not_sent_after_an_unclosed_quote() {
    let fixture = PromptFixture::new();
    let mut connection = fixture.server.connect();

    // The lines are pasted with markers, without markers, and into a dumb terminal.
    let lines = "SET todo \"Monday:\rquit\rdelete drafts\rrest\"\r";
    for (mut terminal, paste) in [
        (fixture.open(), format!("{PASTE_START}{lines}{PASTE_END}")),
        (fixture.open(), lines.to_string()),
        (Terminal::start(&fixture.client_command()), lines.to_string()),
    ] {
        connection.set("drafts", "three chapters");
        terminal.type_keys(&paste);
        terminal.wait_for("The quote in column 10 of that line is still open");
        for _ in lines.split_terminator('\r').skip(1) {
            terminal.wait_for("may be part of the quoted value\n");
            terminal.wait_for("> ");
        }

        // The user has now seen the error, so the next command is sent.
        terminal.type_keys("GETDEL drafts\r");
        terminal.wait_for("Response: three chapters");
    }
}

#[test]
fn a_line_that_replaces_the_rest_of_a_paste_is_not_held_back() {
    let fixture = PromptFixture::new();

    // Only what is typed at an empty prompt counts as a new line. Ctrl-C first redraws the
    // cancelled line, which also begins with `> `, so the empty prompt is the one after `^C`.
    for (erase, empty_prompt) in [(CTRL_C, "^C\n> "), (CTRL_U, "> ")] {
        let mut terminal = fixture.open();
        terminal.type_keys(&format!("{PASTE_START}GET\rFLUSHDB{PASTE_END}"));
        terminal.wait_for("FLUSHDB");

        terminal.type_keys(erase);
        terminal.wait_for(empty_prompt);
        terminal.type_keys("DEL k\r");
        terminal.wait_for("Response: 0");
    }
}

/// As in Redis, these two errors leave the transaction intact. But the author of pasted lines has
/// had no chance to see them before the `EXEC`.
#[test]
fn a_misplaced_multi_or_watch_discards_a_transaction_only_if_exec_was_pasted_with_it() {
    let fixture = PromptFixture::new();
    let mut connection = fixture.server.connect();

    for misplaced in ["MULTI", "WATCH colour"] {
        let lines = ["MULTI", misplaced, "SET colour red", "EXEC", "QUIT"];

        fixture.run_session(&format!("{}\r", lines.join("\r")));
        connection.check("GET colour -> nil");

        let mut terminal = Terminal::start(&fixture.client_command());
        for line in lines {
            terminal.enter(line);
        }
        terminal.finish();
        connection.check("GETDEL colour -> 'red'");
    }
}

#[test]
fn a_typed_line_is_sent_after_the_user_has_seen_that_a_transaction_did_not_begin() {
    let mut node = Node::memory().start();
    let mut terminal = Terminal::start_kvstore(&format!("client localhost {}", node.port));

    for (before_outage, during_outage) in
        [("PING", "WATCH k"), ("PING", "MULTI"), ("WATCH k", "GET k")]
    {
        terminal.enter(before_outage);
        terminal.wait_for("Response: ");
        node.kill();
        terminal.enter(during_outage);
        terminal.wait_for("Error: cannot connect");
        node.restart();

        for line in ["MULTI", "INCR k", "EXEC"] {
            terminal.enter(line);
        }
        terminal.wait_for("1) 1\n");
    }
}

/// The error for a lost transaction asks for a `DISCARD`, so that must not fail in its turn.
#[test]
fn discard_succeeds_after_a_watch_was_lost() {
    let mut node = Node::memory().start();
    let mut terminal = Terminal::start_kvstore(&format!("client localhost {}", node.port));
    terminal.enter("WATCH k");
    terminal.wait_for("Response: OK");
    node.kill();
    node.restart();

    for line in ["GET k", "DISCARD", "QUIT"] {
        terminal.enter(line);
    }

    assert_like(terminal.finish(), "…run DISCARD…\n> DISCARD\nResponse: OK\n> QUIT…");
}

#[test]
fn pasted_escape_sequences_are_stored_even_during_a_command() {
    let fixture = PromptFixture::new();
    let value = format!("\x1b[31mfailed\x1b[0m{LEFT}{UP}\x1b");

    let shown =
        fixture.run_session(&format!("WAIT 1 50\r{PASTE_START}PUT line {value}{PASTE_END}\r"));

    assert_eq!(fixture.read_value("line"), value);
    let switched_off_count = shown.matches(PASTE_MARKERS_OFF).count();
    assert_eq!(switched_off_count, 1, "paste markers must stay on until the client exits");
}

#[test]
fn a_pasted_crlf_is_one_line_end() {
    let fixture = PromptFixture::new();

    let shown = fixture.run_session(&format!("{PASTE_START}INCR n\r\nINCR n\r\n{PASTE_END}"));

    // A second line end would show an empty prompt between the replies.
    let (_, after_first) = shown.split_once("Response: 1\n").unwrap();
    let (between_replies, _) = after_first.split_once("Response: 2\n").unwrap();
    assert_eq!(between_replies.lines().count(), 1, "{shown:?}");
}

/// Escape is also the first byte of other keys, so only a pause shows that it stands alone.
#[test]
fn escape_cancels_a_search_without_waiting_for_the_next_key() {
    let fixture = PromptFixture::new();
    let mut terminal = fixture.open();
    terminal.type_keys(&format!("INCR visits\r{CTRL_R}vis"));
    terminal.wait_for("vis) INCR visits");

    terminal.type_keys(ESCAPE);
    terminal.wait_for("> ");

    // Directly after Escape, the first letter would be Alt-D.
    terminal.type_keys("dbsize\r");
    terminal.wait_for("Response: 1\n");
    assert_eq!(fixture.read_value("visits"), "1");
}

#[test]
fn the_prompt_shows_the_database_and_a_transaction_only_on_a_screen() {
    let fixture = PromptFixture::new();
    let lines = ["SELECT 3", "MULTI", "GET k", "DISCARD", "SELECT 0", "QUIT"];

    for (redirect, expected) in [
        ("", "…\n[3]> MULTI\n…\n[3](TX)> GET k\nResponse: QUEUED\n…\n[3]> SELECT 0\n…\n> QUIT…"),
        ("| cat", "…\n> MULTI\n…\n> GET k\nValue: QUEUED\n…"),
    ] {
        let mut terminal = Terminal::start(&format!("{} {redirect}", fixture.client_command()));
        for line in lines {
            terminal.enter(line);
        }
        assert_like(terminal.finish(), expected);
    }
}
