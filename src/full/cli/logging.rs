//! The process's logger and its panic hook.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, Write};
use std::time::SystemTime;
use std::{env, panic, process, thread};

use env_logger::Target;
use env_logger::fmt::Formatter;
use log::{Level, LevelFilter, Record};

use kvstore::internals::base::{LogQueue, events, log_time, steps};
use kvstore::internals::tools::{stdio, terminal_log};

use super::arguments::CliCommand;

const DEFAULT_FILTERS: &str = "info";

/// Starts logging to stderr, at the levels that [`choose_filters`] gives for `command`.
///
/// The most recent lines are also kept in memory for the web page.
pub fn start_logging(command: &CliCommand) -> io::Result<LogQueue> {
    let log = LogQueue::start(stdio::stderr())?;

    let mut builder = env_logger::Builder::new();
    builder.parse_filters(&choose_filters(command));
    builder.target(Target::Pipe(Box::new(log.clone())));
    builder.format(if terminal_log::has_short_prefix() { format_short } else { format_full });

    // The steps name keys, so `RUST_LOG` has no say in whether they are logged.
    if matches!(command, CliCommand::Server { verbose: true, .. }) {
        builder.filter_module(steps::TARGET, LevelFilter::Info);
        steps::turn_on(log.clone())?;
    }

    let logger = builder.build();
    let max_level = logger.filter();
    events::install(logger, max_level);
    Ok(log)
}

/// Writes a line that names its thread and module. [`kvstore::node`] has a table of the threads.
fn format_full(out: &mut Formatter, record: &Record) -> io::Result<()> {
    let time = log_time(SystemTime::now());
    let thread = thread::current();
    let thread_name = thread.name().unwrap_or("unnamed");
    let level = record.level();
    writeln!(out, "[{time} {thread_name} {level:<5} {}] {}", record.target(), record.args())
}

/// Writes a line for a person. The time keeps its suffix `Z`, which shows that it is in UTC.
fn format_short(out: &mut Formatter, record: &Record) -> io::Result<()> {
    let date_and_time = log_time(SystemTime::now());
    let (_date, time) = date_and_time.split_once('T').unwrap_or_default();

    match record.level() {
        Level::Info => writeln!(out, "{time} {}", record.args()),
        level => writeln!(out, "{time} {level} {}", record.args()),
    }
}

/// Returns the filters in `RUST_LOG`, except for `inspect`. Its warnings say what the listing
/// lacks, so a variable that was meant for the server must not hide them.
fn choose_filters(command: &CliCommand) -> String {
    let is_inspect = matches!(command, CliCommand::Inspect { .. });

    match env::var("RUST_LOG") {
        Ok(filters) if !filters.is_empty() && !is_inspect => keep_errors_visible(filters),
        _ => DEFAULT_FILTERS.to_string(),
    }
}

/// Adds `error` as the default level, unless `filters` select modules of this program.
///
/// `env_logger` hides whatever no filter matches. So another program's filter would hide even
/// errors, and so would `warning`, which is no level and passes for the name of a program. A real
/// level in `filters`, including `off`, overrides the one that is added.
fn keep_errors_visible(filters: String) -> String {
    let selects_modules = filters.split(',').any(|filter| filter.trim().starts_with("kvstore::"));
    if selects_modules { filters } else { format!("error,{filters}") }
}

/// Makes a panic in any thread abort the process.
///
/// A node that has lost one of its threads might keep accepting writes without replicating them.
/// Peers and clients know how to handle a node that has crashed, but not one that half works.
pub fn install_panic_hook(log: LogQueue) {
    panic::set_hook(Box::new(move |panic_info| {
        let thread = thread::current();
        let thread_name = thread.name().unwrap_or("unnamed");

        let backtrace = Backtrace::capture();
        let backtrace = match backtrace.status() {
            BacktraceStatus::Captured => backtrace.to_string(),
            _ => "set RUST_BACKTRACE=1 to see a backtrace".into(),
        };

        // The default hook writes straight to stderr, and would block forever if the reader of
        // stderr were stuck. The log queue gives up after a timeout.
        log.write_now(&format!("thread '{thread_name}' {panic_info}\n{backtrace}\n"));
        process::abort();
    }));
}

/// Waits briefly until the logging thread has written all queued lines.
pub fn flush_log(log: &LogQueue) {
    log.write_now("");
}

#[cfg(test)]
mod tests {
    use log::{Log, Metadata};

    use super::*;

    /// Returns the most detailed level at which the storage code logs with this `RUST_LOG`.
    fn most_detailed_level(filters: &str) -> Option<Level> {
        let filters = keep_errors_visible(filters.into());
        let logger = env_logger::Builder::new().parse_filters(&filters).build();

        let enabled_levels = Level::iter().filter(|&level| {
            logger.enabled(&Metadata::builder().target("kvstore::durability").level(level).build())
        });
        enabled_levels.max()
    }

    #[test]
    fn a_filter_that_is_not_about_this_program_hides_no_errors() {
        for filters in ["warning", "webshop=debug", "kvstore_admin=debug", "hyper=off,tokio"] {
            assert_eq!(most_detailed_level(filters), Some(Level::Error), "{filters}");
        }
    }

    #[test]
    fn a_level_or_a_filter_for_this_program_is_obeyed() {
        for (filters, level) in [
            ("off", None),
            ("kvstore=off", None),
            ("kvstore::raft=debug", None),
            ("webshop=debug,warn", Some(Level::Warn)),
            ("trace", Some(Level::Trace)),
            ("kvstore=trace", Some(Level::Trace)),
        ] {
            assert_eq!(most_detailed_level(filters), level, "{filters}");
        }
    }
}
