//! `kvstore server`: runs one node, or a task on its data directory.

use std::io::Write;
use std::process;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kvstore::config::{Configuration, Settings};
use kvstore::error::Result;
use kvstore::internals::base::{LogQueue, platform, spawn};
use kvstore::internals::config::ServerOptions;
use kvstore::internals::tools::{
    SERVER_STARTED, default_seeds, local_cluster, print, terminal_log,
};
use kvstore::node::Node;
use kvstore::node::shutdown::GracefulStop;
use kvstore::server::NodeServer;

use super::is_started_by_script;
use super::logging::flush_log;
use super::variables::warn_of_unknown_variables;

/// How long the server waits for stdout to accept a line.
const PRINT_TIMEOUT: Duration = Duration::from_millis(500);

/// Runs one node until it receives `SHUTDOWN` or a stop signal, such as `SIGTERM` or `SIGINT`.
/// Returns whether it shut down cleanly.
pub fn run_server(
    mut options: ServerOptions,
    mut settings: Settings,
    log: &LogQueue,
) -> Result<bool> {
    // 1. Configure. With `--only`, another process supervises this node of a local cluster.
    if options.only.is_some() {
        spawn("parent", local_cluster::exit_with_parent)?;
        local_cluster::expect_all_nodes(&mut options, &mut settings);
    }
    let has_neighbours = has_neighbours(&options, &settings);
    let finds_neighbours = has_neighbours && options.configuration.replication.seeds.is_empty();

    let port = options.only.unwrap_or(options.configuration.port);
    print_startup_line(format!("Starting node on port {port}\n"), log)?;
    warn_of_unknown_variables();

    let mut configuration = options.into_configuration()?;
    settings.check(&configuration)?;
    if has_neighbours {
        default_seeds::add_default_seeds(&mut configuration, &mut settings);
    }
    let signals = StopSignals::install()?;

    // 2. Open. From here on, other threads serve the clients.
    let server = open_server(configuration, settings, &signals, log)?;
    give_advice(&server, finds_neighbours, log)?;
    print_startup_line(format!("{SERVER_STARTED} on port {}\n", server.address.port()), log)?;

    // 3. Wait for a request to stop.
    server.node.wait_for_shutdown();
    let cause = signals.cause();

    // 4. Drain: get the last writes to the peers and the disk. Exiting then ends all connections
    // and threads. We do not call `NodeServer::stop`, which would wait for a snapshot.
    if let Err(error) = server.drain() {
        log::error!("stopped by {cause}, but the last writes may be lost: {error}");
        return Ok(false);
    }

    log::info!("stopped by {cause}");
    Ok(true)
}

/// Opens the port and the node, and starts serving clients.
fn open_server(
    configuration: Configuration,
    settings: Settings,
    signals: &StopSignals,
    log: &LogQueue,
) -> Result<NodeServer> {
    // Loading a large data directory takes a while and cannot be interrupted, so a stop during that
    // time ends the process from another thread.
    let on_early_stop = {
        let signals = signals.clone();
        let log = log.clone();
        move || {
            log::info!("stopped by {} while still loading the data directory", signals.cause());
            flush_log(&log);
            platform::end_if_stopped_by_hang_up();
            process::exit(0);
        }
    };

    let open = |configuration| Node::open_with(configuration, settings);
    NodeServer::open_with_stop(configuration, signals.stop.clone(), open, on_early_stop)
}

/// Returns whether `run_server.sh` has started this node on one of its
/// [three ports](default_seeds), and not as a part of a cluster of known size.
fn has_neighbours(options: &ServerOptions, settings: &Settings) -> bool {
    let configuration = &options.configuration;
    is_started_by_script()
        && default_seeds::is_script_port(configuration.port)
        && options.only.is_none()
        && settings.bootstrap_expect.is_none()
}

/// Logs what the user should know about a server that has just started. Advice about the seeds
/// depends on other nodes, so it comes from a thread of its own.
fn give_advice(server: &NodeServer, finds_neighbours: bool, log: &LogQueue) -> Result<()> {
    if finds_neighbours {
        let node = Arc::clone(&server.node);
        spawn("seeds", move || default_seeds::explain_separate_neighbours(&node))?;
    }

    if let Some(advice) = terminal_log::advice_at_start(server.address, &server.node) {
        log.clone().write_all(advice.as_bytes())?;
    }
    Ok(())
}

/// Turns the first stop signal into a request for a graceful stop. A `SIGTERM` or `SIGINT` more
/// than half a second later ends the process at once.
#[derive(Clone, Default)]
struct StopSignals {
    stop: GracefulStop,
    has_received_signal: Arc<AtomicBool>,
}

impl StopSignals {
    fn install() -> Result<StopSignals> {
        let signals = StopSignals::default();
        let handler = signals.clone();

        platform::on_stop_signal(move || {
            handler.has_received_signal.store(true, Ordering::SeqCst);
            if platform::is_stopped_by_hang_up() {
                log::info!("stopping because of SIGHUP. To outlive a terminal, run under nohup");
            } else {
                log::info!("stopping because of a signal. To exit at once, send it again");
            }
            handler.stop.request();
        })?;
        Ok(signals)
    }

    /// Names what has requested the stop, for the log.
    fn cause(&self) -> &'static str {
        if self.has_received_signal.load(Ordering::SeqCst) { "a signal" } else { "SHUTDOWN" }
    }
}

/// Prints a line to stdout, after everything that has been logged so far.
///
/// The calling thread carries out the graceful stop, so it must not get stuck on a blocked stdout.
/// A failure is only logged, because the server is useful even if its stdout is closed.
fn print_startup_line(line: String, log: &LogQueue) -> Result<()> {
    flush_log(log);

    let (sender, printed) = crossbeam_channel::bounded(1);
    spawn("stdout", move || {
        if let Err(error) = print(&line) {
            log::warn!("cannot write to stdout: {error}");
        }
        let _ = sender.send(());
    })?;

    // After a timeout, the line still appears if stdout accepts output again.
    let _ = printed.recv_timeout(PRINT_TIMEOUT);
    Ok(())
}

/// Executes `--check`. With `--demo`, it checks each node, or only that of `--only`.
pub fn run_check(options: ServerOptions, settings: Settings, log: &LogQueue) -> Result<bool> {
    warn_of_unknown_variables();

    let Some(node_count) = nodes_to_supervise(&options) else {
        return check_node(options, settings, log);
    };

    for port in local_cluster::check(&options, node_count)? {
        let node_options = ServerOptions { only: Some(port), ..options.clone() };
        check_node(node_options, settings.clone(), log)?;
    }
    Ok(true)
}

fn check_node(mut options: ServerOptions, mut settings: Settings, log: &LogQueue) -> Result<bool> {
    // Whether a Raft node may start can depend on its seeds, so it gets those of a real start.
    local_cluster::expect_all_nodes(&mut options, &mut settings);
    run_offline_task(options, &settings, Node::check, log)
}

/// Executes `--force-new-cluster`.
pub fn run_force_new_cluster(
    options: ServerOptions,
    settings: &Settings,
    log: &LogQueue,
) -> Result<bool> {
    warn_of_unknown_variables();
    run_offline_task(options, settings, Node::force_new_cluster, log)
}

/// Runs a task on the data directory without starting a server, and prints the task's summary.
fn run_offline_task(
    options: ServerOptions,
    settings: &Settings,
    task: fn(&Configuration) -> Result<String>,
    log: &LogQueue,
) -> Result<bool> {
    let configuration = options.into_configuration()?;
    settings.check(&configuration)?;
    let summary = task(&configuration)?;

    flush_log(log);
    print(&format!("{summary}\n"))?;
    Ok(true)
}

/// Returns the size of the local cluster if this process is to supervise one. The nodes of that
/// cluster get `--nodes` too, and are told apart from their supervisor by `--only`.
pub fn nodes_to_supervise(options: &ServerOptions) -> Option<u16> {
    if options.only.is_some() { None } else { options.nodes }
}
