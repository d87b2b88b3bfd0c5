//! Parses the command line, and the `KVSTORE_…` variables that stand for its options.

use std::error::Error as _;
use std::ffi::{OsStr, OsString};
use std::num::{IntErrorKind, ParseIntError};
use std::path::PathBuf;
use std::{env, process};

use clap::builder::{BoolishValueParser, TypedValueParser};
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, CommandFactory, FromArgMatches, Parser, Subcommand};

use kvstore::config::Settings;
use kvstore::internals::command::{is_secret_command, redact_command};
use kvstore::internals::config::{BenchOptions, ExportOptions, ServerOptions};
use kvstore::internals::tools::{
    is_verbose_by_default, move_demo_to_free_ports, print_stderr, write_failed_backup,
};
use kvstore::passwords::{REDACTED, may_contain_password, redact_address};

use super::client::ClientArguments;
use super::help::{lay_out_help, shorten_server_help};
use super::is_started_by_script;
use super::server_name::{NormalizedArguments, normalize_arguments};
use super::variables::{PASSWORD_VARIABLE, counts_as_unset};

/// A distributed key-value store
#[derive(Parser)]
#[command(version)]
struct Cli {
    #[command(subcommand)]
    command: CliCommand,
}

#[derive(Subcommand)]
pub enum CliCommand {
    /// Run a node
    Server {
        #[command(flatten)]
        options: Box<ServerOptions>,
        #[command(flatten)]
        settings: Settings,
        /// Log each write and how it reaches other nodes, with its key but never its value. Under
        /// load, most of these lines are skipped
        #[arg(short, long, env = "KVSTORE_VERBOSE", value_parser = BoolishValueParser::new())]
        verbose: bool,
    },
    /// Send commands to a node: interactively, from a pipe, or from the command line
    Client(ClientArguments),
    /// Measure a server's throughput and latency, with keys of its own that it then deletes
    Bench(BenchOptions),
    /// Back up a node's data to stdout as SET commands, which kvstore client restores
    Export(ExportOptions),
    /// Print a data directory or a backup as text, for reading; to make a backup, use export
    Inspect {
        /// A data directory, whose node may be running, or a file that kvstore export has written
        path: PathBuf,
    },
}

/// Parses the command line and the `KVSTORE_…` variables. Exits if they are invalid, and after
/// printing `--help` or `--version`.
pub fn parse_arguments() -> CliCommand {
    let mut parser = build_parser();

    let normalized = check_flags_have_no_value(&parser)
        .and_then(|()| normalize_arguments(env::args_os().collect(), &parser));
    let NormalizedArguments { args, names_server } = match normalized {
        Ok(normalized) => normalized,
        Err(message) => exit_with(&usage_error(&mut parser, ErrorKind::ArgumentConflict, message)),
    };

    let mut parser = shorten_server_help(parser, &args);
    let matches = parser.try_get_matches_from_mut(args);
    match matches.and_then(|matches| command_from_matches(&matches, names_server)) {
        Ok(command) => command,
        Err(error) => exit_with(&improve_clap_error(hide_passwords(error), &mut parser)),
    }
}

/// Describes all subcommands and their options to `clap`.
pub(super) fn build_parser() -> clap::Command {
    let parser = Cli::command()
        .mut_subcommand("server", |server| server.arg(eventual_option()))
        .mut_subcommands(|command| command.mut_args(adjust_argument))
        .mut_subcommands(add_version_option);
    lay_out_help(parser)
}

/// Prints an error of `clap`, followed by the variables that are set, and exits.
fn exit_with(error: &clap::Error) -> ! {
    // Without this, `kvstore export --typo > backup` would leave an empty file, which restores.
    if error.use_stderr() && env::args_os().nth(1).is_some_and(|name| name == "export") {
        write_failed_backup();
    }
    let _ = error.print();

    // `clap` returns the text of `--help` as an error too, but prints that to stdout.
    if error.use_stderr()
        && let Some(note) = describe_set_variables()
    {
        print_stderr(&note);
    }
    process::exit(error.exit_code())
}

/// Builds an error that ends with the usage of the subcommand that was run.
fn usage_error(parser: &mut clap::Command, kind: ErrorKind, message: String) -> clap::Error {
    // This gives each subcommand its full name, such as `kvstore client`.
    parser.build();

    let name = env::args_os().nth(1).unwrap_or_default();
    match parser.find_subcommand_mut(name) {
        Some(subcommand) => subcommand.error(kind, message),
        None => parser.error(kind, message),
    }
}

/// Lets a subcommand answer `--version`, because the scripts always name one.
///
/// `clap`'s own option would add `-V`. A mistyped `-v` would then start no server, and yet succeed.
fn add_version_option(command: clap::Command) -> clap::Command {
    let option =
        Arg::new("version").long("version").action(ArgAction::Version).help("Print version");

    // Without the display name, `client --version` would call the program `kvstore-client`.
    let command = command.display_name("kvstore").version(env!("CARGO_PKG_VERSION"));
    command.disable_version_flag(true).arg(option)
}

/// Describes `--eventual`. It only keeps `--demo` from implying `--raft`, so it needs no field in
/// the library's options.
fn eventual_option() -> Arg {
    Arg::new("eventual")
        .long("eventual")
        .help("With --demo, use eventual replication instead of Raft, to see it lose writes")
        .action(ArgAction::SetTrue)
        .requires("demo")
        .conflicts_with_all(["is_on", "nodes", "election_timeout", "request_timeout"])
}

fn command_from_matches(
    matches: &ArgMatches,
    names_server: bool,
) -> Result<CliCommand, clap::Error> {
    let mut command = Cli::from_arg_matches(matches)?.command;

    if let CliCommand::Server { options, verbose, .. } = &mut command
        && let Some(server) = matches.subcommand_matches("server")
    {
        if server.get_flag("eventual") {
            options.configuration.raft.is_on = false;
        }
        if server.value_source("port") == Some(ValueSource::DefaultValue) {
            move_demo_to_free_ports(options);
        }
        if server.value_source("verbose") == Some(ValueSource::DefaultValue) {
            *verbose = is_started_by_script() && is_verbose_by_default(options);
        }
    }

    if let CliCommand::Client(arguments) = &mut command
        && let Some(client) = matches.subcommand_matches("client")
        && client.value_source("also") == Some(ValueSource::EnvVariable)
    {
        arguments.options.apply_cluster_variable(names_server);
    }
    Ok(command)
}

/// Refuses `server --insecure 0`, which is written like `KVSTORE_INSECURE=0`. `clap` would turn the
/// option on, and take the 0 for the port.
fn check_flags_have_no_value(parser: &clap::Command) -> Result<(), String> {
    let args: Vec<OsString> = env::args_os().skip(1).collect();
    let subcommand = args.first().and_then(|name| parser.find_subcommand(name));
    let Some(server) = subcommand.filter(|command| command.get_name() == "server") else {
        return Ok(());
    };

    for option in server.get_arguments() {
        let Some(name) = option.get_long() else { continue };
        let flag = format!("--{name}");

        let is_followed_by_value =
            args.array_windows().any(|[word, next]| *word == *flag && (next == "0" || next == "1"));
        if is_followed_by_value && !option.get_action().takes_values() {
            return Err(format!(
                "{flag} takes no value: pass it to turn it on, or leave it out. If the number is \
                 the port, put it before the options"
            ));
        }
    }
    Ok(())
}

/// Applies the settings that all arguments have in common.
fn adjust_argument(mut argument: Arg) -> Arg {
    if let Some(variable) = argument.get_env()
        && let Some(value) = env::var_os(variable)
    {
        if is_ignored(variable, &value) {
            argument = argument.env(None::<&str>);
        } else if may_contain_password(&value.to_string_lossy()) {
            // `--help` shows the current value of each variable.
            argument = argument.hide_env_values(true);
        }
    }

    // Report `--timeout -5` as an invalid value, instead of `-5` as an unknown option.
    let takes_value = matches!(argument.get_action(), ArgAction::Set | ArgAction::Append);
    argument.allow_negative_numbers(takes_value)
}

/// Returns whether `variable` is hidden from `clap`, which otherwise treats a variable like an
/// option that was typed. It would refuse `--eventual` even with `KVSTORE_RAFT=0`.
fn is_ignored(variable: &OsStr, value: &OsStr) -> bool {
    if counts_as_unset(value) {
        return true;
    }

    match variable.to_str() {
        // Each of these options decides the same setting as the variable, and takes precedence.
        Some("KVSTORE_RAFT") => is_on_command_line("--eventual"),
        Some("KVSTORE_NODES") => is_on_command_line("--demo"),
        Some("KVSTORE_ADVERTISE") => is_on_command_line("--nodes"),
        // As voters of a real cluster, the demo's nodes could take its majority with them on exit.
        Some("KVSTORE_PEER" | "KVSTORE_CLUSTER") => is_on_command_line("--demo"),
        // No option overrides a request for a check: `--force-new-cluster` would change the data.
        Some("KVSTORE_CHECK") => means_false(value),
        _ => false,
    }
}

/// Returns whether `value` turns an option off, as `0`, `false` and `no` do.
fn means_false(value: &OsStr) -> bool {
    matches!(BoolishValueParser::new().parse_ref(&Cli::command(), None, value), Ok(false))
}

/// Removes anything that may be a password from the input that an error repeats. A server's errors
/// often end up in a log that more people can read than its options.
fn hide_passwords(mut error: clap::Error) -> clap::Error {
    for kind in [ContextKind::InvalidValue, ContextKind::InvalidArg, ContextKind::InvalidSubcommand]
    {
        let Some(ContextValue::String(text)) = error.get(kind) else {
            continue;
        };

        let is_secret_part = match kind {
            ContextKind::InvalidValue => is_part_of_sensitive_list(text),
            _ => is_argument_of_secret_command(text),
        };
        let redacted = if may_contain_password(text) {
            redact_address(text)
        } else if is_secret_part {
            REDACTED.into()
        } else {
            String::from_utf8_lossy_owned(redact_command(text.as_bytes()))
        };
        error.insert(kind, ContextValue::String(redacted));
    }
    error
}

/// Returns whether `value` comes from a comma-separated list that may contain a password. `clap`
/// splits `user:pass,word@host` before it reports the first part, which looks harmless by itself.
fn is_part_of_sensitive_list(value: &str) -> bool {
    let mut inputs: Vec<OsString> = env::args_os().collect();
    for name in known_variables() {
        inputs.extend(env::var_os(name));
    }

    let value_and_comma = format!("{value},");
    inputs.iter().any(|input| {
        let input = input.to_string_lossy();
        input.contains(&value_and_comma) && may_contain_password(&input)
    })
}

/// Returns whether `word` follows a command that can carry a password, as in `export -p 1 AUTH
/// word`. An option does not count, because `server --cluster auth --typo` has no command.
fn is_argument_of_secret_command(word: &str) -> bool {
    let args: Vec<OsString> = env::args_os().skip(1).collect();
    let words: Vec<&[u8]> = args.iter().map(|arg| arg.as_encoded_bytes()).collect();

    // The command may stand anywhere, because a line with an error has no reliable structure.
    let Some(start) = (0..words.len()).find(|&start| is_secret_command(&words[start..])) else {
        return false;
    };
    let arguments = &args[start + 1..];
    !word.starts_with('-') && arguments.iter().any(|argument| argument.to_string_lossy() == word)
}

/// Makes an error from `clap` more helpful. The result names the environment variable if the
/// invalid value came from one, and explains in plain words why a number is invalid.
fn improve_clap_error(mut error: clap::Error, parser: &mut clap::Command) -> clap::Error {
    // The argument as `clap` displays it, for example `--fsync <POLICY>`.
    let Some(ContextValue::String(argument)) = error.get(ContextKind::InvalidArg).cloned() else {
        return error;
    };
    let flag = argument.split([' ', '=']).next().unwrap_or_default();

    // For an unknown option, `clap` suggests passing it as a positional argument after `--`. That
    // would only turn it into an invalid host or port.
    error.remove(ContextKind::Suggested);

    if flag == "--port" {
        let message = "there is no --port option; pass the port by itself, as in 'server 9000' or \
                       'client localhost 9000'";
        return usage_error(parser, error.kind(), message.into());
    }

    // The command line takes precedence over the environment.
    let variable = if is_on_command_line(flag) { None } else { env_var_for_flag(parser, flag) };
    let origin = match variable {
        Some(name) => format!("{name} (from the environment)"),
        None => argument,
    };

    if let Some(reason) = invalid_number_reason(&error)
        && let Some(value) = error.get(ContextKind::InvalidValue)
    {
        let message = format!("invalid value '{value}' for '{origin}': {reason}");
        return usage_error(parser, error.kind(), message);
    }

    error.insert(ContextKind::InvalidArg, ContextValue::String(origin));
    error
}

/// Lists the variables that are set, for the end of an error. Otherwise, the user would search
/// the command line for an option that is not there.
///
/// An error does not know which option has caused it, so the list has all the variables. It has
/// no values, because those may contain a password.
pub fn describe_set_variables() -> Option<String> {
    let parser = Cli::command();
    let subcommand = parser.find_subcommand(env::args_os().nth(1)?)?;

    // A node of the demo gets the variable of its port from its supervisor, and not from the user.
    let is_demo_node = is_on_command_line("--demo") && is_on_command_line("--only");

    let mut names = Vec::new();
    for argument in subcommand.get_arguments() {
        if let Some(variable) = argument.get_env()
            && let Some(value) = env::var_os(variable)
            && !is_ignored(variable, &value)
            && !(is_demo_node && argument.is_positional())
        {
            names.push(variable.to_string_lossy());
        }
    }

    if env::var_os(PASSWORD_VARIABLE).is_some_and(|value| !value.is_empty()) {
        names.push(PASSWORD_VARIABLE.into());
    }

    if names.is_empty() {
        return None;
    }
    names.sort();
    Some(format!("(the environment sets {})", names.join(", ")))
}

/// Returns why a value is not a valid integer, or `None` if `error` is about something else.
fn invalid_number_reason(error: &clap::Error) -> Option<String> {
    let source = error.source()?;
    let Some(parse_error) = source.downcast_ref::<ParseIntError>() else {
        return describe_violated_range(&source.to_string());
    };

    match parse_error.kind() {
        IntErrorKind::PosOverflow | IntErrorKind::NegOverflow => Some("out of range".into()),
        _ => Some("not a whole number".into()),
    }
}

/// Translates a message of `clap` such as "1 is not in 2..=9", which only a Rust programmer can
/// read. Returns `None` for any other message.
fn describe_violated_range(message: &str) -> Option<String> {
    let (value, range) = message.split_once(" is not in ")?;
    let (min, max) = range.split_once("..")?;
    let value: i128 = value.parse().ok()?;
    let min: i128 = min.parse().ok()?;

    // A maximum in the billions is just that of the type, and only matters if it was exceeded.
    match max.strip_prefix('=').and_then(|max| max.parse::<i128>().ok()) {
        Some(max) if value > max || max < u32::MAX.into() => {
            Some(format!("must be between {min} and {max}"))
        }
        _ => Some(format!("must be at least {min}")),
    }
}

/// Returns whether the command line has `flag`, either by itself or as `flag=value`.
pub(super) fn is_on_command_line(flag: &str) -> bool {
    env::args_os().any(|argument| argument.to_string_lossy().split('=').next() == Some(flag))
}

/// Returns the name of the environment variable for an option such as `--fsync`, if it is set.
fn env_var_for_flag(parser: &clap::Command, flag: &str) -> Option<String> {
    let long_name = flag.strip_prefix("--")?;
    let argument = all_arguments(parser).find(|argument| argument.get_long() == Some(long_name))?;

    let variable = argument.get_env()?;
    let is_set = env::var_os(variable).is_some();
    is_set.then(|| variable.display().to_string())
}

/// Returns the arguments of all subcommands.
fn all_arguments(parser: &clap::Command) -> impl Iterator<Item = &Arg> {
    parser.get_subcommands().flat_map(clap::Command::get_arguments)
}

/// Returns the names of all `KVSTORE_…` variables that the program reads.
pub(super) fn known_variables() -> Vec<String> {
    let parser = Cli::command();

    let mut names = Vec::new();
    for argument in all_arguments(&parser) {
        if let Some(name) = argument.get_env() {
            names.push(name.to_string_lossy().into_owned());
        }
    }

    names.push(PASSWORD_VARIABLE.into());
    // Only the client's prompt reads this one.
    names.push("KVSTORE_HISTORY_FILE".into());
    names
}
