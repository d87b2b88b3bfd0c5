//! Runs a whole cluster in one terminal, for `kvstore server --nodes 3` and `--demo`.
//!
//! A user starts three nodes, kills the leader to watch the election, and presses Enter to bring
//! the node back. For this to work, each node is a child process, and this process is their
//! *supervisor*. `node_processes` starts and signals the children. With `--demo`, the supervisor
//! also serves a page that shows them at work: see `demo`.
//!
//! No child outlives the supervisor. The children are in process groups of their own, so Ctrl-C
//! reaches only the supervisor, which sends each child one `SIGTERM` and waits for it. If the
//! supervisor dies in another way, [`exit_with_parent`] ends each child.
//!
//! A service manager may signal the children too, and so does Ctrl-Break on Windows. A child takes
//! the two signals for one request only if they come within half a second. Otherwise it exits at
//! once, and drops its queued writes. So the supervisor must always be ready to forward a signal,
//! and never waits for its `output`.
//!
//! A node that has exited is never restarted automatically, so that there is time to see how the
//! cluster behaves without it.

pub(super) mod node_client;
pub(super) mod node_processes;
mod output;
mod ports;
mod temporary_data;

use std::ffi::OsString;
use std::io::{BufRead, IsTerminal};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{env, io, process, thread};

use crossbeam_channel::{Receiver, Sender, after, never, select_biased, unbounded};
use log::warn;

use self::node_client::NodeClient;
use self::node_processes::{NodeOutput, NodeProcesses, ProcessEvent, SUPERVISOR_PID_VAR};
use self::output::Output;
use self::ports::check_ports_are_free;
pub use self::ports::move_demo_to_free_ports;
use self::temporary_data::TemporaryData;
use super::demo::{Demo, PageListener};
use super::stdio;
use super::terminal_log::{PASSWORD_HINT, VERBOSE_HINT, has_rust_log, is_read_by_person};
use crate::base::error::{Error, Result};
use crate::base::locks::spawn;
use crate::base::passwords::Passwords;
use crate::base::platform::{ignore_sigttin, parent_process_id};
use crate::base::quoting::{option_for_shell, quote_for_shell};
use crate::base::random::random_id;
use crate::base::steps;
use crate::config::options::{ServerOptions, local_node_address};
use crate::config::{Configuration, Group, SeedSource, Settings};
use crate::node::Node;
use crate::startup::warn_of_unused_nodes;

/// How the line begins that a server prints once it listens. The supervisor waits for that line.
pub const SERVER_STARTED: &str = "Server started";

/// How long to wait for all nodes to become ready. This is generous, because the nodes may first
/// have to load their data and elect a leader.
const READY_TIMEOUT: Duration = Duration::from_secs(20);

/// How often the supervisor asks the nodes whether they are ready.
const READY_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How often a node checks that its supervisor is still running.
const PARENT_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How often a supervisor tries again to read a terminal that has given it no line.
const TERMINAL_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How long a node may take to stop if its data is about to be deleted. A node that is cut off
/// would otherwise keep the user waiting, to replicate writes that nobody needs.
const TEMPORARY_DATA_STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// The answer to a user who has forgotten that the cluster still runs, and types a shell command.
const TYPED_TEXT_HINT: &str = "That was not run, because this terminal runs the cluster, and Enter \
                               only restarts stopped nodes. Use another terminal, or stop the \
                               cluster with Ctrl-C";

/// Runs `count` nodes on consecutive ports, with the command line of this process, until all of
/// them have exited.
///
/// A message on `stop_requests` stops all nodes gracefully. Returns `false` if one of them then
/// reports a failure, if the first node cannot start, or if all nodes die before the cluster has
/// been announced. The reason has then been printed.
pub fn run_until_stopped(
    options: &ServerOptions,
    count: u16,
    stop_requests: Receiver<()>,
) -> Result<bool> {
    let ports = check(options, count)?;
    let mut supervisor = Supervisor::new(options, ports, stop_requests)?;
    let outcome = supervisor.run(options);

    // Stop the nodes after an error too. The data is deleted last, when `supervisor` is dropped.
    let has_stopped_cleanly = supervisor.stop_all_nodes();
    supervisor.output.flush();
    Ok(outcome? && has_stopped_cleanly)
}

/// Makes the checks that concern the whole cluster, and returns the ports of its `count` nodes.
pub fn check(options: &ServerOptions, count: u16) -> Result<Range<u16>> {
    let configuration = &options.configuration;
    let first_port = configuration.port;
    let ports = first_port..first_port.saturating_add(count);
    if first_port == 0 || ports.len() < usize::from(count) {
        return Err(Error::Usage(format!(
            "--nodes {count} needs {count} consecutive ports between 1 and 65535, so the first one \
             cannot be {first_port}"
        )));
    }
    check_ports_are_free(options, ports.clone())?;
    check_no_standalone_data(configuration)?;
    Ok(ports)
}

/// Tells the node that `--only` selects that it is part of a local cluster. Call this before
/// [`ServerOptions::into_configuration`].
///
/// In Raft mode, the node becomes one of the cluster's founders, as with `--bootstrap-expect`.
/// Otherwise the first node has no seeds, and creates a cluster whenever its directory is empty.
/// That is left as it is if the user starts the first node by hand, and no other node has ever
/// heard from a leader. There is then no cluster to rejoin, and the others may never be started.
pub fn expect_all_nodes(options: &mut ServerOptions, settings: &mut Settings) {
    let (Some(count), Some(port)) = (options.nodes, options.only) else { return };
    let configuration = &mut options.configuration;
    if configuration.replication.seeds.is_empty() {
        settings.seed_source = SeedSource::LocalCluster;
    }

    let ports = configuration.port..configuration.port.saturating_add(count);
    let addresses = ports.map(|port| local_node_address(configuration.bind, port));
    let guesses = addresses.filter(|address| !configuration.replication.seeds.contains(address));
    settings.group = Some(Group::of_local_cluster(configuration, guesses.collect()));

    if !configuration.raft.is_on {
        return;
    }

    // `into_configuration` gives all other nodes their seeds.
    if port == configuration.port {
        let other_ports = (port..port.saturating_add(count)).skip(1);
        let is_started_by_hand = supervisor_pid().is_none();
        let has_cluster = other_ports.clone().any(|other| has_raft_state(configuration, other));
        if is_started_by_hand && !has_cluster && settings.bootstrap_expect.is_none() {
            return;
        }

        for other in other_ports {
            let seed = local_node_address(configuration.bind, other);
            configuration.replication.seeds.push(seed);
        }
    }
    settings.bootstrap_expect.get_or_insert(count);
}

/// Returns whether the node on `port` has written anything to its Raft log, which it first does
/// when it hears from a leader. If its directory cannot be read, the safe answer is that it has.
fn has_raft_state(configuration: &Configuration, port: u16) -> bool {
    let Some(parent) = &configuration.data_dir else { return false };

    let directory = parent.join(port.to_string());
    directory.exists() && Node::has_stored_records(&directory).unwrap_or(true)
}

/// Fails if the data directory belongs to a single node. Each node of a local cluster uses a
/// subdirectory, so the cluster would start empty and the existing data would seem to be lost.
///
/// A cluster that has run there before only warns, so that one start without `--nodes` cannot lock
/// it out.
fn check_no_standalone_data(configuration: &Configuration) -> Result<()> {
    // Every node creates a file named `lock` in its own directory.
    let has_node = |directory: &Path| directory.join("lock").exists();
    let Some(directory) = configuration.data_dir.as_deref().filter(|path| has_node(path)) else {
        return Ok(());
    };

    let path = directory.display();
    if !has_node(&directory.join(configuration.port.to_string())) {
        return Err(Error::Fatal(format!(
            "{path} has the data of a single node; run that node without --nodes, or pass a \
             different --data-dir"
        )));
    }
    warn!("{path} also has the data of a single node, which this cluster does not use");
    Ok(())
}

/// The main thread of the supervisor, which reacts to the nodes and to the user.
struct Supervisor {
    processes: Arc<NodeProcesses>,
    output: Output,
    process_events: Receiver<ProcessEvent>,
    stop_requests: Receiver<()>,
    enter_presses: Receiver<()>,
    /// Keeps `enter_presses` open after the end of stdin. A closed channel would count as Enter.
    enter_sender: Sender<()>,
    /// Whether the demo's page is being served.
    is_demo_open: bool,
    /// What the user must add to the command line, besides `--only PORT`, to restart a node in
    /// another terminal. `None` if that is not safe.
    restart_options: Option<String>,
    /// With `--demo`, the directory that is deleted at the end.
    temporary_data: Option<TemporaryData>,
}

/// When [`Supervisor::supervise`] returns, unless the cluster ends first.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Until {
    /// The node on this port has started, or has failed to.
    StartedOrExited(u16),
    Elapsed(Duration),
    ClusterEnds,
}

/// Whether the supervisor still has nodes to look after.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ClusterState {
    Running,
    /// The user has asked the supervisor, or each of the nodes, to stop.
    Stopped,
    /// No node is left, although the user has not stopped all of them.
    Dead,
}

impl Supervisor {
    fn new(
        options: &ServerOptions,
        ports: Range<u16>,
        stop_requests: Receiver<()>,
    ) -> Result<Self> {
        let configuration = &options.configuration;
        let output = Output::start()?;
        let mut node_args: Vec<OsString> = env::args_os().skip(1).collect();
        let mut restart_options = Some(String::new());
        let mut temporary_data = None;

        // Raft mode cannot run without a data directory, and the demo's nodes must survive a kill.
        if configuration.data_dir.is_none() && (configuration.raft.is_on || options.demo) {
            let directory = env::temp_dir().join(format!("kvstore-{:08x}", random_id() as u32));
            if options.demo {
                temporary_data = Some(TemporaryData::new(directory.clone()));

                // A node in another terminal would still be running when its data is deleted.
                restart_options = None;
            } else {
                let path = directory.display();
                output.print(format!("The data is in {path}; remove it when you are done"));
                restart_options = Some(option_for_shell("--data-dir", path) + " ");
            }
            node_args.extend(["--data-dir".into(), directory.into()]);
        }

        let wants_log = steps::are_on() || has_rust_log();
        let node_output =
            if options.demo && !wants_log { NodeOutput::OnFailure } else { NodeOutput::Forwarded };

        let (enter_sender, enter_presses) = unbounded();
        let (event_sender, process_events) = unbounded();
        let processes =
            NodeProcesses::new(ports, node_args, node_output, output.clone(), event_sender);
        Ok(Supervisor {
            processes: Arc::new(processes),
            output,
            process_events,
            stop_requests,
            enter_presses,
            enter_sender,
            is_demo_open: false,
            restart_options,
            temporary_data,
        })
    }

    /// Starts the cluster, and returns when it is time to stop. Returns `false` if it cannot start.
    fn run(&mut self, options: &ServerOptions) -> Result<bool> {
        let first_port = self.processes.ports().start;
        let last_port = self.processes.ports().end - 1;
        let mut page = None;
        if options.demo {
            let count = self.processes.ports().len();
            let mode = if options.configuration.raft.is_on { "Raft" } else { "eventual" };
            self.output.print(format!("Starting {count} nodes in {mode} mode"));

            // The nodes link to the page, so its port must be known before they start.
            let listener = PageListener::bind(first_port)?;
            self.processes.demo_port.get_or_init(|| listener.port);
            page = Some(listener);
        }

        let mut configuration = options.configuration.clone();
        let mut state = self.start_all_nodes()?;
        if state == ClusterState::Running {
            // Any earlier, the first lines of the nodes would push this warning off the screen.
            if let Some(directory) = &configuration.data_dir {
                warn_of_unused_nodes(directory, self.processes.ports());
            }

            // The demo shows the writes on its page.
            if is_read_by_person() && !steps::are_on() && !options.demo {
                self.output.print_stderr(VERBOSE_HINT);
            }

            // Announce the cluster only when it is ready, so that the user's first write finds a
            // leader.
            configuration.passwords = Passwords::read(options.password_file.as_deref())?;
            state = self.wait_until_ready(&NodeClient::new(&configuration, &self.processes));
        }
        if state != ClusterState::Running {
            return Ok(state == ClusterState::Stopped);
        }

        if is_read_by_person() {
            self.print_advice(&configuration, options);
        }

        let started = format!(
            "Server started on ports {first_port} to {last_port}; Enter restarts stopped nodes, \
             Ctrl-C stops all"
        );
        if let Some(page) = page {
            let page_port = page.port;
            Demo::start(configuration, Arc::clone(&self.processes), page)?;
            self.is_demo_open = true;
            self.output.print(format!("{started}\n\nOpen http://localhost:{page_port}/"));
        } else {
            let first_address = local_node_address(configuration.bind, first_port);
            self.output.print(format!("{started}; open http://{first_address}/"));
        }

        self.supervise(Until::ClusterEnds);
        Ok(true)
    }

    /// Tells a person at a terminal how to use the cluster that has just started.
    fn print_advice(&self, configuration: &Configuration, options: &ServerOptions) {
        if configuration.passwords.is_set() {
            self.output.print_stderr(PASSWORD_HINT);
        }

        // The demo's page has a button for this.
        if !options.demo {
            let address = local_node_address(configuration.bind, self.processes.ports().start);
            self.output.print_stderr(format!(
                "To stop one node, send it SHUTDOWN from another terminal: ./run_client.sh {} \
                 SHUTDOWN",
                quote_for_shell(&address)
            ));
        }
    }

    /// Starts the nodes one after the other. If the first one fails, no node is left, and the
    /// cluster ends: the options are probably wrong for all of them.
    fn start_all_nodes(&self) -> Result<ClusterState> {
        for port in self.processes.ports() {
            self.processes.start(port)?;
            let state = self.supervise(Until::StartedOrExited(port));
            if state != ClusterState::Running {
                return Ok(state);
            }

            // Read stdin only now: if the first node fails, what was typed is for the shell.
            if port == self.processes.ports().start {
                let sender = self.enter_sender.clone();
                let output = self.output.clone();
                spawn("stdin", move || report_enter_presses(&sender, &output))?;
            }
        }
        Ok(ClusterState::Running)
    }

    /// Supervises until every node passes its readiness probe, or [`READY_TIMEOUT`] has passed. It
    /// waits for a stopped node too, because a new Raft cluster needs all of its founders.
    fn wait_until_ready(&self, client: &NodeClient) -> ClusterState {
        let started_at = Instant::now();
        let is_ready = |port| client.is_ready(port);
        while !self.processes.ports().all(is_ready) && started_at.elapsed() < READY_TIMEOUT {
            let state = self.supervise(Until::Elapsed(READY_POLL_INTERVAL));
            if state != ClusterState::Running {
                return state;
            }
        }
        ClusterState::Running
    }

    /// Reports the nodes that exit, and restarts them on Enter, up to `until` or the cluster's end.
    fn supervise(&self, until: Until) -> ClusterState {
        let timer = if let Until::Elapsed(duration) = until { after(duration) } else { never() };
        loop {
            select_biased! {
                recv(self.stop_requests) -> _ => return ClusterState::Stopped,
                recv(self.process_events) -> event => {
                    let Ok(ProcessEvent { port, exit_reason }) = event else { continue };

                    if let Some(reason) = exit_reason {
                        // If no node is left, the supervisor exits too, so do not advise Enter.
                        let state = self.cluster_state();
                        if state != ClusterState::Running {
                            self.output.print_stderr(format!("{port} | stopped ({reason})"));
                            return state;
                        }
                        self.report_exit(port, &reason);
                    }
                    if until == Until::StartedOrExited(port) {
                        return ClusterState::Running;
                    }
                }
                recv(timer) -> _ => return ClusterState::Running,
                recv(self.enter_presses) -> _ => self.restart_stopped_nodes(),
            }
        }
    }

    fn cluster_state(&self) -> ClusterState {
        if !self.processes.have_all_exited() {
            return ClusterState::Running;
        }
        if self.processes.have_all_shut_down() {
            return ClusterState::Stopped;
        }

        // Killing every node is one of the demo's experiments, so only `SHUTDOWN` ends it.
        if self.is_demo_open { ClusterState::Running } else { ClusterState::Dead }
    }

    fn restart_stopped_nodes(&self) {
        for port in self.processes.ports() {
            // A node that has never been started waits for its turn in `start_all_nodes`.
            let was_started = self.processes.status(port).is_some();
            if was_started && let Err(error) = self.processes.start(port) {
                self.output.print_stderr(format!("{port} | {error}"));
            }
        }
    }

    /// Tells the user that a node has exited, and how to restart it.
    fn report_exit(&self, port: u16, reason: &str) {
        let mut message = format!("{port} | stopped ({reason}). To restart it, press Enter");
        if let Some(options) = &self.restart_options {
            message += &format!(", or run the same command with {options}--only {port}");
        }
        self.output.print_stderr(message);
    }

    /// Stops the nodes that still run, and waits for them. Returns whether all stopped cleanly.
    fn stop_all_nodes(&self) -> bool {
        if self.temporary_data.is_some() {
            self.processes.stop_all(TEMPORARY_DATA_STOP_TIMEOUT);
            return true;
        }

        // A user who does not want to wait can press Ctrl-C again.
        self.processes.stop_all(Duration::MAX)
    }
}

/// Sends a message for every line on stdin, until stdin is closed or the supervisor has finished.
fn report_enter_presses(sender: &Sender<()>, output: &Output) {
    // Otherwise, the first read would stop a supervisor that runs as a background job.
    ignore_sigttin();

    let mut lines = stdio::stdin().split(b'\n');
    loop {
        let line = lines.next();

        // Check after every read, because this becomes false when the terminal is closed.
        let is_terminal = io::stdin().is_terminal();
        let Some(Ok(line)) = line else {
            if !is_terminal {
                return;
            }

            // A terminal gives no line at Ctrl-D, and none to a background job until the user types
            // `fg`. In both cases, a later read can succeed.
            thread::sleep(TERMINAL_POLL_INTERVAL);
            continue;
        };

        // The hint is for a person. A script may send any text to restart the nodes.
        if is_terminal && !line.trim_ascii().is_empty() {
            output.print_stderr(TYPED_TEXT_HINT);
        }
        if sender.send(()).is_err() {
            return;
        }
    }
}

/// Blocks until the supervisor that started this node is gone, and then exits the process.
///
/// Returns at once if the node has no supervisor, because the user has restarted it by hand.
pub fn exit_with_parent() {
    let Some(supervisor_pid) = supervisor_pid() else { return };

    // When a process dies, the operating system gives its children a new parent.
    while parent_process_id() == supervisor_pid {
        thread::sleep(PARENT_POLL_INTERVAL);
    }
    process::exit(1);
}

/// Returns the process id of this node's supervisor, or `None` if it has none.
fn supervisor_pid() -> Option<u32> {
    env::var(SUPERVISOR_PID_VAR).ok()?.parse().ok()
}
