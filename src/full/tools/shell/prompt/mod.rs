//! The interactive prompt of `kvstore client`, and its line editor.
//!
//! A user types `PUT k helo`, presses the left arrow, and types `l`. A terminal on Unix does not
//! move the cursor for that. It passes the arrow on as three bytes, which would be stored as part
//! of the value. So the prompt puts the terminal in *raw mode*, and edits the line itself:
//!
//! ```text
//! bytes ─► keys ─► KeyPress ─► editor ─► LineBuffer ─► render ─► text and escape sequences
//!                               │  │
//!                         history  completion
//! ```
//!
//! These stages do no I/O, apart from the history file, and are tested without a terminal.
//! `terminal` runs them against the real one. Where that is not possible, as on Windows or with
//! `TERM=dumb`, the prompt reads plain lines.
//!
//! ## What is left out
//!
//! The keys cannot be configured, and there is no undo. A command is always one line: a line break
//! in pasted text executes the line before it. If that line fails, the rest of the paste changes no
//! key. If it leaves a quote open, the rest is not executed at all.
//!
//! **Read first:** [`run`] in this file, which is the prompt's loop, and then `editor` and
//! `terminal`. Nothing here is about distributed systems.

mod completion;
mod editor;
mod history;
mod keys;
mod line;
mod render;
mod syntax;
mod terminal;
mod width;

use std::io::{self, BufRead, IsTerminal, Read};
use std::time::Duration;

use super::guard::{ScriptGuard, command_name};
use super::tokenize::{MULTILINE_ADVICE, find_open_quote};
use super::{LineOutcome, execute_and_report, is_blank_or_comment, print, print_stderr};
use crate::base::error::{Error, Result};
use crate::base::platform;
use crate::client::Client;
use crate::config::Limits;
use crate::tools::stdio;
use terminal::EditingTerminal;

const BANNER: &str = "Commands: PUT <key> <value>, GET <key>, DELETE <key>, QUIT";

const PROMPT: &str = "> ";

/// How long the prompt is delayed after an error. Input that arrives meanwhile is the rest
/// of a paste, because no one can read an error and react that fast.
const REACTION_TIME_MIN: Duration = Duration::from_millis(100);

/// The result of asking the user for a line.
enum PromptInput {
    Line(Vec<u8>),
    /// The line may differ from what the user meant. So it is not executed.
    Refused {
        line: Vec<u8>,
        reason: String,
    },
    /// The user wants to leave, or the terminal has been closed.
    End,
}

/// Executes the lines that the user types, until `QUIT`, `EXIT` or the end of the input.
pub(super) fn run(client: &mut Client) -> Result<()> {
    let mut terminal = EditingTerminal::open();
    print(&format!("Connected to server at {}\n{BANNER}\n", client.address()))?;

    let mut failures = UnseenFailures::default();
    loop {
        if failures.affect_next_line() {
            if has_input_ahead(terminal.as_mut())? {
                failures.explain_open_quote();
            } else {
                failures.forget(client);
            }
        }

        let prompt = format_prompt(client);
        let typed = match &mut terminal {
            Some(terminal) => terminal.read_line(prompt)?,
            None => read_plain_line(&prompt)?,
        };

        // The user may have erased the text that was pasted or typed ahead, and begun again.
        if terminal.as_ref().is_some_and(EditingTerminal::was_line_begun_at_prompt) {
            failures.forget(client);
        }

        let line = match typed {
            PromptInput::End => break,
            _ if failures.open_quote.is_some() => {
                print_stderr("Error: not sent, because this line may be part of the quoted value");
                continue;
            }
            PromptInput::Line(line) => expand_question_mark(line),
            PromptInput::Refused { line, reason } => {
                failures.execute(client, &line, |client| {
                    // The server would commit an open transaction without this line.
                    client.fail_transaction();
                    print_stderr(&format!("Error: {reason}"));
                    Ok(LineOutcome::Failed)
                })?;
                continue;
            }
        };

        if is_blank_or_comment(&line) {
            continue;
        }
        if line.trim_ascii().eq_ignore_ascii_case(b"CLEAR") {
            match &mut terminal {
                Some(terminal) => terminal.clear_screen()?,
                None => print_stderr("This terminal cannot be cleared"),
            }
            continue;
        }

        let outcome =
            failures.execute(client, &line, |client| execute_and_report(client, &line))?;
        if outcome == LineOutcome::Quit {
            break;
        }
    }

    failures.forget(client);

    // Leave raw mode first, so that the farewell is the last output.
    drop(terminal);
    print("Goodbye!\n")
}

/// The failures that the user may not have seen, because later lines were pasted or typed ahead.
#[derive(Default)]
struct UnseenFailures {
    guard: ScriptGuard,
    /// While this is present, no line is executed. Not even `QUIT` is, because the user's shell
    /// would then read the rest of the paste.
    open_quote: Option<OpenQuote>,
}

/// A quote that a line has left open.
struct OpenQuote {
    column: usize,
    is_explained: bool,
}

impl UnseenFailures {
    /// Passes `line` through the guard, and records how it affects the lines after it.
    fn execute(
        &mut self,
        client: &mut Client,
        line: &[u8],
        execute: impl FnOnce(&mut Client) -> Result<LineOutcome>,
    ) -> Result<LineOutcome> {
        self.open_quote =
            find_open_quote(line).map(|column| OpenQuote { column, is_explained: false });

        let outcome = self.guard.execute(client, &command_name(line), execute)?;
        if outcome == LineOutcome::Skipped {
            print_stderr("Error: not sent, because a line that was entered with it has failed");
        }
        Ok(outcome)
    }

    fn affect_next_line(&self) -> bool {
        self.open_quote.is_some() || self.guard.has_failed()
    }

    /// If the last line has left a quote open, says what that means for the following ones.
    fn explain_open_quote(&mut self) {
        if let Some(quote) = &mut self.open_quote
            && !quote.is_explained
        {
            quote.is_explained = true;
            print_stderr(&format!(
                "The quote in column {} of that line is still open, so the rest of the pasted text \
                 is not sent. {MULTILINE_ADVICE}",
                quote.column
            ));
        }
    }

    /// Lets all commands pass again, because the user has seen the errors. A transaction that has
    /// lost a queued command is still discarded.
    fn forget(&mut self, client: &mut Client) {
        if let Some(skipped) = self.guard.describe_skipped() {
            print_stderr(&format!(
                "Skipped {skipped}. Resume at the first line that failed, or at the beginning of \
                 its transaction"
            ));
        }

        *self = UnseenFailures::default();
        client.forget_failed_beginning();
    }
}

/// Returns whether the next line was begun before the user could see the last error.
fn has_input_ahead(terminal: Option<&mut EditingTerminal>) -> Result<bool> {
    match terminal {
        Some(terminal) => terminal.wait_for_keys(REACTION_TIME_MIN),
        // If the system cannot tell, it is safer to keep guarding.
        None => Ok(platform::wait_for_stdin(REACTION_TIME_MIN).unwrap_or(true)),
    }
}

/// Returns the prompt. As in `redis-cli`, `[3](TX)> ` stands for database 3 and an open `MULTI`.
fn format_prompt(client: &Client) -> String {
    // A program that reads the output may expect the prompt never to change.
    if !io::stdout().is_terminal() {
        return PROMPT.to_string();
    }

    let database = match client.session().database() {
        0 => String::new(),
        number => format!("[{number}]"),
    };
    let transaction = if client.session().is_queuing() { "(TX)" } else { "" };
    format!("{database}{transaction}{PROMPT}")
}

/// Turns `?` into `HELP`, and `? SET` into `HELP SET`.
fn expand_question_mark(line: Vec<u8>) -> Vec<u8> {
    match line.trim_ascii_start().strip_prefix(b"?") {
        Some(topic) => [b"HELP ", topic].concat(),
        None => line,
    }
}

/// Reads a line that the terminal has edited. Refuses one that the terminal may have changed,
/// because executing such a `PUT` would store the wrong value.
fn read_plain_line(prompt: &str) -> Result<PromptInput> {
    print(prompt)?;
    let Some(line) = read_line()? else { return Ok(PromptInput::End) };

    if stdio::may_be_cut_by_terminal(&line) {
        let reason = format!(
            "{}. Save the command in a file, and run `kvstore client HOST PORT < FILE`",
            stdio::CUT_LINE_ERROR
        );
        return Ok(PromptInput::Refused { line, reason });
    }
    if line.contains(&keys::ESCAPE) {
        let reason = "the line contains a key such as an arrow, and was not sent. Those keys do \
                      not work with TERM=dumb, or while the output is redirected";
        return Ok(PromptInput::Refused { line, reason: reason.into() });
    }
    Ok(PromptInput::Line(line))
}

/// Reads a line of standard input, without its line end. Returns `None` at the end of the input.
fn read_line() -> Result<Option<Vec<u8>>> {
    let bytes_max = Limits::default().line_bytes_max;
    let mut line = Vec::new();
    stdio::stdin().take(bytes_max as u64).read_until(b'\n', &mut line)?;

    if line.is_empty() {
        return Ok(None);
    }
    if line.len() == bytes_max {
        return Err(Error::Fatal(format!("a line of input is longer than {bytes_max} bytes")));
    }

    while matches!(line.last(), Some(b'\n' | b'\r')) {
        line.pop();
    }
    Ok(Some(line))
}
