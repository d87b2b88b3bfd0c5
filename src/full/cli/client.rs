//! `kvstore client`: connects to a server, and sends it one command or those on stdin.

use std::ffi::OsString;
use std::io::{self, IsTerminal, Read};
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;

use kvstore::client::{Client, Response};
use kvstore::config::VALUE_BYTES_MAX;
use kvstore::error::{Error, Result};
use kvstore::internals::command::redact_command;
use kvstore::internals::config::ClientOptions;
use kvstore::internals::tools::{delete_prefix, shell, stdio};

use super::host_hints::explain_client_error;
use super::is_started_by_script;

/// How long `run_client.sh` waits for a server that is still starting.
const SERVER_START_TIMEOUT: Duration = Duration::from_secs(3);

/// How often the client checks whether that server has started.
const SERVER_START_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The command line of `kvstore client`.
#[derive(Args)]
pub struct ClientArguments {
    #[command(flatten)]
    pub(super) options: ClientOptions,

    /// Use this database, and restore keys only into it [default: 0, and restore all]
    #[arg(long, short = 'n', value_name = "N")]
    database: Option<u32>,

    /// Balance the load: use the first server and those of --also in a random order
    #[arg(long, requires = "also")]
    spread: bool,

    /// Read the command's last argument from standard input, byte for byte
    #[arg(long, short = 'x', requires = "command")]
    stdin: bool,

    /// Print the exact bytes of the command's value, without a newline after them
    #[arg(long, requires = "command")]
    raw: bool,

    /// Delete all keys that begin with PREFIX, and print how many there were
    #[arg(long, value_name = "PREFIX", conflicts_with_all = ["command", "salvage", "stdin", "raw"])]
    delete_prefix: Option<OsString>,

    /// Restore a truncated or damaged backup up to its fault; the exit code is still 1
    #[arg(long, conflicts_with_all = ["command", "stdin", "raw"])]
    salvage: bool,
}

/// Does what the command line asks for, or else executes the commands on stdin.
pub fn run_client(arguments: &ClientArguments) -> Result<bool> {
    if let Some(prefix) = &arguments.delete_prefix {
        return run_delete_prefix(arguments, prefix.as_encoded_bytes());
    }

    if arguments.salvage {
        if io::stdin().is_terminal() {
            return Err(Error::Usage("--salvage needs a backup on stdin; add < FILE".into()));
        }
        return shell::run_salvaging(&mut connect(arguments)?);
    }

    if arguments.options.command.is_empty() {
        return shell::run(&mut connect(arguments)?);
    }

    // Standard input may be slow, so read it before there is a connection that could time out.
    let command = read_command(arguments)?;
    let mut client = connect(arguments)?;
    if arguments.raw {
        shell::run_once_exact(&mut client, &command)
    } else {
        shell::run_once(&mut client, &command)
    }
}

fn run_delete_prefix(arguments: &ClientArguments, prefix: &[u8]) -> Result<bool> {
    // This is more likely an unset variable than a wish to delete everything.
    if prefix.is_empty() {
        let message = "the prefix of --delete-prefix is empty; to delete all keys, run FLUSHDB";
        return Err(Error::Usage(message.into()));
    }

    let deleted = delete_prefix::run(connect(arguments)?, prefix)?;
    stdio::print(&format!("{deleted}\n"))?;
    Ok(true)
}

/// Returns the command and its arguments, including the one that `--stdin` provides.
fn read_command(arguments: &ClientArguments) -> Result<Vec<Vec<u8>>> {
    let words = arguments.options.command.iter();
    let mut command: Vec<Vec<u8>> = words.map(|word| word.as_encoded_bytes().to_vec()).collect();

    // With quotes around it, all of `AUTH secret` is the name, which the server's error repeats.
    command[0] = redact_command(&command[0]);

    if arguments.stdin {
        // `PUT` would join the further arguments with the value.
        if command[0].eq_ignore_ascii_case(b"PUT") && command.len() > 2 {
            return Err(Error::Usage("with --stdin, PUT takes only a key".into()));
        }
        command.push(read_value_from_stdin()?);
    }

    if let Some(usage) = shell::usage(&command) {
        return Err(Error::Usage(format!("wrong number of arguments. Usage: {usage}")));
    }
    Ok(command)
}

fn read_value_from_stdin() -> Result<Vec<u8>> {
    let mut value = Vec::new();
    let result = stdio::stdin().take(VALUE_BYTES_MAX as u64 + 1).read_to_end(&mut value);
    result.map_err(|error| Error::Fatal(format!("cannot read standard input: {error}")))?;

    if value.len() > VALUE_BYTES_MAX {
        return Err(Error::Fatal(format!(
            "standard input is longer than the limit of {VALUE_BYTES_MAX} bytes for a value, so \
             the command was not sent"
        )));
    }

    let mut lines = value.split(|&byte| byte == b'\n');
    if io::stdin().is_terminal() && lines.any(stdio::may_be_cut_by_terminal) {
        let message =
            format!("{}. Pass the value through a pipe, or with < FILE", stdio::CUT_LINE_ERROR);
        return Err(Error::Fatal(message));
    }
    Ok(value)
}

fn connect(arguments: &ClientArguments) -> Result<Client> {
    let ClientOptions { target, also, .. } = &arguments.options;

    // With `--also`, the client has other servers to fall back on, and need not wait for this one.
    if is_started_by_script() && also.is_empty() {
        wait_for_server(&target.address());
    }

    let mut builder = Client::builder()
        .address(target.address())
        .addresses(also)
        .spread(arguments.spread)
        .timeout(target.silence_timeout());
    if let Some(database) = arguments.database {
        builder = builder.database(database);
    }
    if let Some(password) = target.password()? {
        builder = builder.password(password);
    }

    shell::connect(&builder).map_err(|error| {
        // With `--also`, the error has a reason for each server, and a hint would replace them all.
        if also.is_empty() { explain_client_error(error, &target.host, target.port) } else { error }
    })
}

/// Waits briefly for a server that may have been started a moment ago in another terminal.
fn wait_for_server(address: &str) {
    let started_at = Instant::now();
    while started_at.elapsed() < SERVER_START_TIMEOUT && !has_server_started(address) {
        thread::sleep(SERVER_START_POLL_INTERVAL);
    }
}

/// Returns whether the server accepts connections and has finished loading its data.
fn has_server_started(address: &str) -> bool {
    let Ok(mut client) = Client::connect(address) else {
        return false;
    };

    match client.request(&[b"PING"]) {
        Ok(Response::Error(code, _)) => code != "LOADING",
        Ok(_) => true,
        Err(_) => false,
    }
}
