//! The command-line client: a read-eval-print loop (REPL) on top of [`Client`].
//!
//! `kvstore client` can be used in three ways:
//!
//! | input | what happens | function |
//! |---|---|---|
//! | a terminal | shows a `> ` prompt, and executes each line | [`run`] |
//! | a pipe or file | executes its commands and restores its backups (see `piped`) | [`run`] |
//! | a command in the program's arguments | prints only the result | [`run_once`] |
//!
//! Results go to standard output. Error replies and notices about reconnecting go to standard
//! error, so that a script does not mistake them for data.

mod format;
mod guard;
mod help;
mod leader;
mod piped;
mod prompt;
mod tokenize;

pub(super) use self::format::quote_for_terminal;
pub(super) use self::piped::backup_keys::read_backup_keys;

use std::io::{self, IsTerminal, Write};

use self::format::{
    Destination, describe_null, format_lines, format_raw, format_reply, has_set_option,
};
use self::help::{show_help, unknown_command_text, usage_line};
use self::leader::describe_leader;
use self::piped::DamagePolicy;
use self::tokenize::{has_trailing_comment, split_args};
use crate::base::error::{Error, Result};
pub use crate::base::quoting::quote_for_shell;
use crate::client::{Client, ClientBuilder, Response, SetupTime, tolerate_refusal, with_hint};
use crate::command::{CommandSpec, find_command, reason_for_missing, suggest_command};
use crate::tools::stdio::{self, print, print_stderr};

pub use self::help::usage;

/// The result of executing one line of input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LineOutcome {
    Succeeded,
    /// The line failed, and the user has been told why.
    Failed,
    /// The line was not sent, because an earlier one has failed.
    Skipped,
    /// The user asked to leave the shell.
    Quit,
}

/// Like [`ClientBuilder::connect`], but also succeeds if the server refuses all requests for now,
/// for example because it is starting or needs a password. Each command then gets that refusal as
/// its reply, with or without `--database`, and the user can still type `AUTH`.
///
/// This is public only because the `kvstore` program is a separate crate. It is not for others.
pub fn connect(builder: &ClientBuilder) -> Result<Client> {
    let mut client = builder.build()?;
    tolerate_refusal(client.reconnect(SetupTime::BeforeRequest))?;
    Ok(client)
}

/// Executes the commands on standard input, until `QUIT`, `EXIT` or the end of the input.
///
/// Returns whether every command succeeded, for use as the exit status. At a terminal, the user has
/// already seen the errors, and the result is always `true`.
pub fn run(client: &mut Client) -> Result<bool> {
    if io::stdin().is_terminal() {
        prompt::run(client)?;
        Ok(true)
    } else {
        piped::run(client, DamagePolicy::Refuse)
    }
}

/// Like [`run`] with a pipe or file, but restores a truncated or damaged backup up to its fault.
/// The fault is still returned as an error.
pub fn run_salvaging(client: &mut Client) -> Result<bool> {
    piped::run(client, DamagePolicy::Salvage)
}

/// Returns whether `name` is a command of the server or of the shell, in any case. So is a command
/// of Redis that this store leaves out, such as `LPUSH`, because the user must be told why.
pub fn is_command_name(name: &[u8]) -> bool {
    let is_local = name.eq_ignore_ascii_case(b"HELP") || name.eq_ignore_ascii_case(b"EXIT");
    is_local || find_command(name).is_some() || reason_for_missing(name).is_some()
}

/// Returns the command for which `name` is most likely a typo, if there is one.
pub fn suggest_command_name(name: &[u8]) -> Option<&'static str> {
    if is_command_name(name) { None } else { suggest_command(name, &[]) }
}

/// Executes one command that was given as program arguments, and prints only its result. Returns
/// whether it succeeded; looking up a key that does not exist counts as a failure.
///
/// # Panics
///
/// If `args` is empty.
pub fn run_once(client: &mut Client, args: &[Vec<u8>]) -> Result<bool> {
    run_command(client, args, |response| {
        let output = format_lines(response);
        Destination::of_stdout().escape_lines(output)
    })
}

/// Like [`run_once`], but changes no key or value, even for a terminal, and adds no newline if the
/// result is a single value.
///
/// # Panics
///
/// If `args` is empty.
pub fn run_once_exact(client: &mut Client, args: &[Vec<u8>]) -> Result<bool> {
    run_command(client, args, |response| match response {
        Response::Bulk(value) => value.clone(),
        other => format_raw(other),
    })
}

fn run_command(
    client: &mut Client,
    args: &[Vec<u8>],
    format: impl Fn(&Response) -> Vec<u8>,
) -> Result<bool> {
    let mut args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
    if args[0].eq_ignore_ascii_case(b"HELP") {
        return show_help(args.get(1).copied());
    }

    // As at the prompt, the value of a `PUT` may contain spaces without being quoted.
    let joined_value;
    if args[0].eq_ignore_ascii_case(b"PUT") && args.len() > 3 {
        joined_value = args[2..].join(&b' ');
        args = vec![args[0], args[1], &joined_value];
    }

    match request_and_show_notice(client, &args)? {
        Response::Null => {
            let meaning = describe_null(&args);
            print_stderr(meaning.label);
            Ok(meaning.is_success)
        }
        Response::Error(code, message) => {
            show_error_reply(&code, &message);
            Ok(false)
        }
        response => {
            let mut output = stdio::stdout();
            output.write_all(&format(&response))?;
            output.flush()?;

            // `SET … NX GET` returns a value only if the key exists, and then it stores nothing.
            let is_not_stored = args[0].eq_ignore_ascii_case(b"SET")
                && has_set_option(&args, b"NX")
                && matches!(response, Response::Bulk(_));
            if is_not_stored {
                print_stderr("NOT_STORED");
            }
            Ok(!is_not_stored)
        }
    }
}

/// Executes one line, and prints the error if it fails. Only two errors are returned instead:
///
/// - [`Error::Io`]: the command has succeeded, but its reply could not be printed.
/// - [`Error::Usage`]: the server has rejected the password or database of the command line.
fn execute_and_report(client: &mut Client, line: &[u8]) -> Result<LineOutcome> {
    let result = execute_line(client, line);
    report_error(client, result)
}

/// Like [`execute_and_report`], for a request that is already split into at least one argument. It
/// is sent even if this client does not know the command.
fn execute_request_and_report(client: &mut Client, args: &[&[u8]]) -> Result<LineOutcome> {
    if args[0].eq_ignore_ascii_case(b"QUIT") {
        return Ok(LineOutcome::Quit);
    }

    let result = execute_request(client, args);
    report_error(client, result)
}

fn report_error(client: &Client, result: Result<LineOutcome>) -> Result<LineOutcome> {
    match result {
        Ok(outcome) => Ok(outcome),
        Err(Error::Io(error)) => Err(error.into()),
        // `connect` could not check the options, because the server was starting or needed `AUTH`.
        Err(error @ Error::Usage(_)) if !client.was_ever_set_up() => Err(error),
        Err(error) => {
            print_stderr(&format!("Error: {error}"));
            Ok(LineOutcome::Failed)
        }
    }
}

fn execute_line(client: &mut Client, line: &[u8]) -> Result<LineOutcome> {
    // A comment is not split into arguments, so it may contain any quotes.
    if is_blank_or_comment(line) {
        return Ok(LineOutcome::Succeeded);
    }

    let args = match split_args(line) {
        Ok(args) => args,
        Err(error) => {
            client.fail_transaction();
            return Err(Error::Fatal(error.to_string()));
        }
    };
    let args: Vec<&[u8]> = args.iter().map(|arg| arg.as_ref()).collect();
    let name = args[0].to_ascii_uppercase();

    // The shell handles these commands itself.
    if name == b"QUIT" || name == b"EXIT" {
        return Ok(LineOutcome::Quit);
    }
    if name == b"HELP" {
        let is_known = show_help(args.get(1).copied())?;
        return Ok(if is_known { LineOutcome::Succeeded } else { LineOutcome::Failed });
    }

    // The server would take the words of `DEL draft # config stays` for keys, and ignoring them
    // could drop a real argument.
    if has_trailing_comment(line) {
        client.fail_transaction();
        let message = "a comment follows the command, which was not sent. Put the comment on a \
                       line of its own. If # is a key or a value, put it in quotes";
        return Err(Error::Fatal(message.into()));
    }

    let Some(spec) = find_command(&name) else {
        return Ok(refuse_line(client, &unknown_command_text(&name)));
    };
    if !has_valid_args(spec, &args) {
        return Ok(refuse_line(client, &explain_usage(spec, &args)));
    }
    execute_request(client, &args)
}

/// Returns whether `line` asks for nothing.
fn is_blank_or_comment(line: &[u8]) -> bool {
    matches!(line.trim_ascii_start(), [] | [b'#', ..])
}

/// Explains why a line is not sent. The server never learns of the line, so it would commit a
/// transaction without it.
fn refuse_line(client: &mut Client, explanation: &str) -> LineOutcome {
    client.fail_transaction();

    // The line has failed whether or not the output is still open.
    let _ = print(explanation);
    LineOutcome::Failed
}

/// Returns a short form of the explanation that [`refuse_line`] prints for `line`, if any.
fn reason_for_refusal(line: &[u8]) -> Option<String> {
    // `execute_line` refuses a comment first, and says so on standard error.
    if has_trailing_comment(line) {
        return None;
    }

    let args = split_args(line).ok()?;
    let args: Vec<&[u8]> = args.iter().map(|arg| arg.as_ref()).collect();

    let reason = match find_command(args[0]) {
        None => "unknown command",
        Some(spec) if !has_valid_args(spec, &args) => "wrong number of arguments",
        Some(_) => return None,
    };

    if String::from_utf8_lossy(line).contains(is_unusual_space) {
        return Some(format!(
            "{reason}; the line has a no-break space or a similar one, which separates no words"
        ));
    }
    Some(reason.to_string())
}

/// Returns whether `character` only looks like a separator. Text from a web page can have these.
fn is_unusual_space(character: char) -> bool {
    character.is_whitespace() && !character.is_ascii()
}

/// Sends a request, and prints its reply.
fn execute_request(client: &mut Client, args: &[&[u8]]) -> Result<LineOutcome> {
    let name = String::from_utf8_lossy(args[0]).to_ascii_uppercase();

    if name == "EXEC" && client.session().has_transaction_failed() {
        request_and_show_notice(client, &[b"DISCARD"])?;
        let message =
            "the transaction was discarded because of previous errors; nothing was changed";
        return Err(Error::Fatal(message.into()));
    }

    let response = request_and_show_notice(client, args)?;
    if let Response::Error(code, message) = &response {
        show_error_reply(code, message);

        // The error's own advice is to start the client again, which a person need not do.
        if code == "NOAUTH" && io::stdin().is_terminal() {
            print_stderr("Or, at this prompt, type AUTH <password>");
        }
        return Ok(LineOutcome::Failed);
    }

    // On a screen, `Value: QUEUED` would mislead. In a pipe it stays, because programs rely on it.
    let is_queued_on_screen = client.session().is_queuing() && io::stdout().is_terminal();
    let label = if name == "GET" && !is_queued_on_screen { "Value" } else { "Response" };
    let mut text = format_reply(&name, args, &response);

    // Name the leader only on a screen. A program would mistake the extra line for a peer.
    if name == "PEERS"
        && io::stdout().is_terminal()
        && let Response::Array(rows) = &response
        && let Some(leader) = describe_leader(client)
    {
        text = if rows.is_empty() {
            format!("no peers; {leader}")
        } else {
            format!("{text}\n  {leader}")
        };
    }
    let printed = print(&format!("{label}: {text}\n"));

    if name == "EXEC" {
        check_transaction_result(&response)?;
    }
    printed?;
    Ok(LineOutcome::Succeeded)
}

/// Fails unless the reply to `EXEC` says that every command of the transaction was executed.
fn check_transaction_result(response: &Response) -> Result<()> {
    let Response::Array(replies) = response else {
        let message = "the transaction was not executed, because a watched key has changed";
        return Err(Error::Fatal(message.into()));
    };

    match replies.iter().position(|reply| matches!(reply, Response::Error(..))) {
        Some(index) => Err(Error::Fatal(format!(
            "command {} of the transaction failed; the others are not undone",
            index + 1
        ))),
        None => Ok(()),
    }
}

fn has_valid_args(spec: &CommandSpec, args: &[&[u8]]) -> bool {
    if spec.name == "PUT" {
        // The tokenizer has already made the value a single argument.
        return matches!(args, [_name, key, _value] if !key.is_empty());
    }
    spec.accepts_arg_count(args.len())
}

/// Returns the explanation for `args` that [`has_valid_args`] has rejected.
fn explain_usage(spec: &CommandSpec, args: &[&[u8]]) -> String {
    let mut text = format!("Usage: {}\n", usage_line(spec));

    // Only a closing quote ends the value of a `PUT` before the end of the line.
    if spec.name == "PUT" && args.len() > 3 {
        text += "Text follows a closing quote. Put quotes around the whole value, as in \
                 PUT motto '\"To be\" he said'\n";
    }
    text
}

/// Sends a request. Whether it succeeds or not, tells the user if a connection was lost.
fn request_and_show_notice(client: &mut Client, args: &[&[u8]]) -> Result<Response> {
    let result = client.request(args);
    if let Some(notice) = client.take_notice() {
        print_stderr(&notice);
    }
    result
}

fn show_error_reply(code: &str, message: &str) {
    print_stderr(&format!("Error: {}", with_hint(code, message)));
}
