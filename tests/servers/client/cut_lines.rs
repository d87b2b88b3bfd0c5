//! Outside raw mode, a terminal silently drops the end of a long line. The client must not store
//! what is left, however it reads that line.

use std::fs;

use super::prompt_fixture::{BACKSPACE, COLUMNS, CTRL_D, PromptFixture};
use crate::common::{Terminal, assert_has, shell_quote, skip};

const REFUSAL: &str = "the terminal may have cut this long line";

/// Returns two ways to type a value that is too long: at once, and with its last bytes erased.
fn long_values() -> Vec<String> {
    if !cfg!(target_os = "linux") {
        skip("only Linux's terminal passes on the start of a line that is too long");
        return Vec::new();
    }

    let value = "x".repeat(5_000);
    vec![value.clone(), value + &BACKSPACE.repeat(500)]
}

#[test]
fn a_plain_prompt_stores_no_cut_line() {
    let fixture = PromptFixture::new();

    for value in long_values() {
        let mut terminal = Terminal::start(&fixture.client_command());
        terminal.enter(&format!("PUT token {value}"));
        terminal.wait_for(REFUSAL);

        terminal.enter("GET token");
        terminal.wait_for("Value: NOT_FOUND");
    }
}

#[test]
fn stdin_at_a_terminal_stores_no_cut_value() {
    let fixture = PromptFixture::new();
    let command = format!("{} --stdin SET token", fixture.client_command());

    for value in long_values() {
        let mut terminal = Terminal::start(&command);
        terminal.type_keys(&format!("first line\n{value}\n{CTRL_D}"));

        assert_has(terminal.finish(), REFUSAL);
        fixture.server.connect().check("DBSIZE -> :0");
    }

    // The limit is on each line, and not on the value. A long token fits within it.
    let token = "x".repeat(if cfg!(target_os = "linux") { 3_584 } else { 896 });
    let lines = "a line of a certificate\n".repeat(300) + &token + "\n";
    let mut terminal = Terminal::start(&command);
    terminal.type_keys(&format!("{lines}{CTRL_D}"));
    terminal.finish();
    fixture.server.connect().expect_value("token", lines);
}

/// A user pastes while `run_client.sh` is still compiling.
#[test]
fn the_editor_stores_no_line_that_was_cut_before_the_prompt() {
    for value in long_values() {
        let fixture = PromptFixture::new();
        let go = fixture.home.path().join("go");
        let wait = format!("until [ -e {} ]; do sleep 0.02; done", shell_quote(go.display()));
        let script = format!("{wait}; {}", fixture.client_command());
        let mut terminal = Terminal::start_with_width(&script, COLUMNS);

        // The echo of the line end shows that the terminal has handled the whole line.
        terminal.type_line(&format!("PUT token {value}"));
        terminal.wait_for("\n");
        fs::write(go, "").unwrap();
        terminal.wait_for(REFUSAL);
        fixture.server.connect().check("DBSIZE -> :0");

        // At the prompt, the same line arrives whole.
        terminal.wait_for("> ");
        terminal.type_keys(&format!("PUT token {value}\r"));
        terminal.wait_for("Response: OK");
        assert!(fixture.read_value("token").len() >= 4_500);
    }
}
