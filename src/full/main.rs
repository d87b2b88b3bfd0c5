//! The `kvstore` binary, with the subcommands `server`, `client`, `bench`, `export` and `inspect`.
//!
//! For `kvstore server 8080`, [`main`] parses the command line, sets up logging and calls
//! [`run_server`], which opens a [`Node`], puts a [`NodeServer`] in front of it, and waits for a
//! `SHUTDOWN` command or a signal.
//!
//! The store itself is in the library. This file and [`cli`] have what belongs to the whole
//! process: the logger, the panic hook, the environment and the exit code. The exit code is 0 for
//! success, 1 for a failure, and 2 for invalid options. After `SIGHUP`, a server that has stopped
//! without a failure ends by that signal.
//!
//! [`Node`]: kvstore::Node
//! [`NodeServer`]: kvstore::NodeServer

#![warn(clippy::unwrap_used, clippy::expect_used)]

mod cli;

use std::io;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kvstore::error::{Error, Result};
use kvstore::internals::base::{
    LogQueue, end_if_stopped_by_hang_up, escape_control_chars, handle_fatal_signals_if_pid_1,
    on_stop_signal,
};
use kvstore::internals::config::ServerOptions;
use kvstore::internals::tools::{bench, export, inspect, local_cluster, print_stderr};

use cli::arguments::{CliCommand, describe_set_variables, parse_arguments};
use cli::client::run_client;
use cli::host_hints::explain_export_error;
use cli::logging::{flush_log, install_panic_hook, start_logging};
use cli::memory::configure_allocator;
use cli::server::{nodes_to_supervise, run_check, run_force_new_cluster, run_server};
use cli::variables::{check_variables, warn_of_unknown_variables};

/// The exit code for invalid options. `clap` uses the same one for those that it rejects itself.
const USAGE_EXIT_CODE: u8 = 2;

fn main() -> ExitCode {
    // Logging starts a thread, so this comes first.
    configure_allocator();

    let command = parse_arguments();
    handle_fatal_signals_if_pid_1();

    let log = match start_logging(&command) {
        Ok(log) => log,
        Err(error) => {
            if matches!(command, CliCommand::Export(_)) {
                export::write_failed_backup();
            }
            print_stderr(&format!("Error: {error}"));
            return ExitCode::FAILURE;
        }
    };
    install_panic_hook(log.clone());

    let error_prefix = error_prefix(&command);
    let exit_code = match run(command, &log) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        // The reader of stdout has seen enough and closed the pipe, as `head` does.
        Err(Error::Io(error)) if error.kind() == io::ErrorKind::BrokenPipe => ExitCode::SUCCESS,
        Err(error) => {
            // The message may quote a server.
            let mut message = escape_control_chars(&error.to_string());
            if let Some(note) = describe_set_variables() {
                message = format!("{message} {note}");
            }

            // This flushes the log too, so that the error is the last line of the output.
            log.write_now(&format!("{error_prefix}: {message}\n"));
            return match error {
                Error::Usage(_) => ExitCode::from(USAGE_EXIT_CODE),
                _ => ExitCode::FAILURE,
            };
        }
    };

    flush_log(&log);
    if exit_code == ExitCode::SUCCESS {
        end_if_stopped_by_hang_up();
    }
    exit_code
}

/// Runs a subcommand to its end, and returns whether it succeeded. `Ok(false)` is a failure that
/// has already been reported to the user.
fn run(command: CliCommand, log: &LogQueue) -> Result<bool> {
    match command {
        CliCommand::Server { options, settings, .. } => {
            check_variables(&options)?;

            if options.check {
                run_check(*options, settings, log)
            } else if options.force_new_cluster {
                run_force_new_cluster(*options, &settings, log)
            } else if let Some(node_count) = nodes_to_supervise(&options) {
                run_local_cluster(&options, node_count)
            } else {
                run_server(*options, settings, log)
            }
        }
        CliCommand::Client(arguments) => run_client(&arguments),
        CliCommand::Bench(options) => bench::run(&options, set_flag_on_stop_signal).map(|()| true),
        CliCommand::Export(options) => {
            let target = &options.target;
            export::run(&options)
                .map(|()| true)
                .map_err(|error| explain_export_error(error, &target.host, target.port))
        }
        CliCommand::Inspect { path } => inspect::run(&path).map(|()| true),
    }
}

/// Makes Ctrl-C, `SIGTERM` and a closing terminal set `flag`, instead of ending the process.
fn set_flag_on_stop_signal(flag: Arc<AtomicBool>) -> io::Result<()> {
    on_stop_signal(move || flag.store(true, Ordering::Relaxed))?;
    Ok(())
}

/// Supervises a local cluster until its nodes have exited, or a signal has stopped them.
fn run_local_cluster(options: &ServerOptions, node_count: u16) -> Result<bool> {
    // Each node warns too, but the demo hides the output of its nodes.
    if options.demo {
        warn_of_unknown_variables();
    }

    let (stop_sender, stop_requests) = crossbeam_channel::bounded(1);
    on_stop_signal(move || {
        let _ = stop_sender.send(());
    })?;

    local_cluster::run_until_stopped(options, node_count, stop_requests)
}

/// Returns the text that goes in front of the error message if `command` fails.
fn error_prefix(command: &CliCommand) -> &'static str {
    let CliCommand::Server { options, .. } = command else {
        return "Error";
    };

    if options.check {
        "Check failed"
    } else if options.force_new_cluster {
        "Error creating a new cluster"
    } else if nodes_to_supervise(options).is_some() {
        "Error starting servers"
    } else {
        "Error starting server"
    }
}
