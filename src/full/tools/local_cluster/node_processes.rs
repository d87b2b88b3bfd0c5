//! The child processes of a local cluster: starting them, signalling them, and relaying their
//! output.
//!
//! Each child gets the supervisor's command line plus `--only PORT`. Callers name a node by its
//! port, never by a process id, so they cannot signal any process but these children.
//!
//! Once a child's exit has been collected, the system may give its id to another process. So the
//! exit is collected only under the child's lock, and a signal is sent only under that lock, after
//! checking that the child still runs.

use std::collections::{BTreeMap, VecDeque};
use std::ffi::OsString;
use std::io::{self, BufRead, BufReader, Read};
use std::ops::Range;
use std::path::PathBuf;
use std::process::{self, Child, Command, ExitStatus, Stdio};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use std::{env, thread};

use crossbeam_channel::Sender;

use super::SERVER_STARTED;
use super::output::Output;
use crate::base::error::{Error, Result};
use crate::base::locks::{Latch, lock, poll, spawn};
use crate::base::platform;
use crate::tools::terminal_log::{RELAYED_TO_TERMINAL_VAR, is_read_by_person};
use crate::web::page::DEMO_PORT_VAR;

/// The environment variable in which a node gets the process id of its supervisor. A node exits
/// unless that process is its parent, so the name must be one that no other program sets.
pub(in crate::tools) const SUPERVISOR_PID_VAR: &str = "STARTED_BY_KVSTORE_PID";

/// With [`NodeOutput::OnFailure`], how many of a node's last log lines are kept.
const HELD_LINES_MAX: usize = 20;

/// What happens to the lines that the nodes print.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::tools) enum NodeOutput {
    /// Every line is printed, with the node's port in front.
    Forwarded,
    /// The last lines of a node's log are printed if the node fails.
    OnFailure,
}

/// Tells the supervisor's main thread that a node has started or exited.
pub(in crate::tools) struct ProcessEvent {
    pub(super) port: u16,
    /// Why the process has exited, or `None` if the node has loaded its data and serves requests.
    pub(super) exit_reason: Option<String>,
}

/// What a node's process is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::tools) enum ProcessState {
    Running,
    Paused,
    /// It was ended by [`NodeProcesses::kill`].
    Killed,
    /// It has exited for any other reason.
    Exited,
}

/// The latest process of a node.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::tools) struct ProcessStatus {
    pub(in crate::tools) pid: u32,
    pub(in crate::tools) state: ProcessState,
}

struct NodeProcess {
    child: Child,
    /// Whether the node has announced that it serves requests.
    has_started: bool,
    is_paused: bool,
    was_killed: bool,
    /// Whether the process has exited and all of its output has been relayed.
    has_finished: bool,
}

type SharedProcess = Arc<Mutex<NodeProcess>>;

impl NodeProcess {
    fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().ok().flatten()
    }

    fn is_alive(&mut self) -> bool {
        self.exit_status().is_none()
    }

    fn kill(&mut self) -> io::Result<()> {
        self.was_killed = true;
        self.child.kill()?;

        // Wait, so that the port and the data directory are free for a restart.
        self.child.wait()?;
        Ok(())
    }
}

/// The nodes of a local cluster. Any thread may control them.
///
/// Lock order: `by_port`, then one process.
pub(in crate::tools) struct NodeProcesses {
    ports: Range<u16>,
    /// The path of this program, as it was at the start. After a rebuild has replaced the file,
    /// Linux reports a path that ends in ` (deleted)`, from which no node could be restarted.
    program: PathBuf,
    /// The command line of every node, except for `--only PORT`.
    node_args: Vec<OsString>,
    /// The port of the demo's page, to which the nodes' own pages link.
    pub(in crate::tools) demo_port: OnceLock<u16>,
    node_output: NodeOutput,
    output: Output,
    events: Sender<ProcessEvent>,
    /// The latest process of each node that has been started.
    by_port: Mutex<BTreeMap<u16, SharedProcess>>,
    /// Opens when the cluster begins to stop. No node is started after that.
    stopping: Latch,
}

impl NodeProcesses {
    pub(super) fn new(
        ports: Range<u16>,
        node_args: Vec<OsString>,
        node_output: NodeOutput,
        output: Output,
        events: Sender<ProcessEvent>,
    ) -> Self {
        let by_port = Mutex::default();
        NodeProcesses {
            ports,
            program: env::current_exe().unwrap_or_else(|_| "kvstore".into()),
            node_args,
            demo_port: OnceLock::new(),
            node_output,
            output,
            events,
            by_port,
            stopping: Latch::default(),
        }
    }

    pub(in crate::tools) fn ports(&self) -> Range<u16> {
        self.ports.clone()
    }

    /// Starts the node on `port`, unless it is running or paused.
    pub(in crate::tools) fn start(&self, port: u16) -> Result<()> {
        let mut by_port = lock(&self.by_port);
        if self.stopping.is_open() {
            return Err(Error::refused("the cluster is stopping"));
        }
        if by_port.get(&port).is_some_and(|process| lock(process).is_alive()) {
            return Ok(());
        }

        let mut command = Command::new(&self.program);
        command.args(&self.node_args).args(["--only", &port.to_string()]);
        command.env(SUPERVISOR_PID_VAR, process::id().to_string());
        if is_read_by_person() {
            command.env(RELAYED_TO_TERMINAL_VAR, "yes");
        }
        if let Some(demo_port) = self.demo_port.get() {
            // The demo may have moved away from the default port, which its arguments do not say.
            command.env("KVSTORE_PORT", self.ports.start.to_string());
            command.env(DEMO_PORT_VAR, demo_port.to_string());
        }
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        platform::isolate_from_terminal_signals(&mut command);

        let child = command.spawn().map_err(|error| {
            Error::Fatal(format!("cannot run {}: {error}", self.program.display()))
        })?;
        let process = NodeProcess {
            child,
            has_started: false,
            is_paused: false,
            was_killed: false,
            has_finished: false,
        };
        let process = Arc::new(Mutex::new(process));
        by_port.insert(port, Arc::clone(&process));

        let relay = OutputRelay {
            port,
            node_output: self.node_output,
            output: self.output.clone(),
            events: self.events.clone(),
        };
        spawn(&format!("output-{port}"), move || relay.run(&process))?;
        Ok(())
    }

    /// Ends a node as `kill -9` does, and waits until its process is gone.
    pub(in crate::tools) fn kill(&self, port: u16) -> Result<()> {
        self.with_live_process(port, NodeProcess::kill)
    }

    /// Freezes a node. Its connections stay open, so to its peers it is merely silent.
    pub(in crate::tools) fn pause(&self, port: u16) -> Result<()> {
        self.with_live_process(port, |process| {
            if !process.is_paused {
                platform::pause_process(&process.child)?;
                process.is_paused = true;
            }
            Ok(())
        })
    }

    /// Lets a paused node continue.
    pub(in crate::tools) fn resume(&self, port: u16) -> Result<()> {
        self.with_live_process(port, |process| {
            platform::resume_process(&process.child)?;
            process.is_paused = false;
            Ok(())
        })
    }

    fn with_live_process(
        &self,
        port: u16,
        act: impl FnOnce(&mut NodeProcess) -> io::Result<()>,
    ) -> Result<()> {
        if let Some(process) = self.process(port) {
            let mut process = lock(&process);
            if process.is_alive() {
                return Ok(act(&mut process)?);
            }
        }
        Err(Error::refused(format!("node {port} is not running; restart it first")))
    }

    fn process(&self, port: u16) -> Option<SharedProcess> {
        lock(&self.by_port).get(&port).cloned()
    }

    /// Returns the status of a node, or `None` if it has never been started.
    pub(in crate::tools) fn status(&self, port: u16) -> Option<ProcessStatus> {
        let process = self.process(port)?;
        let mut process = lock(&process);

        let state = if process.was_killed {
            ProcessState::Killed
        } else if !process.is_alive() {
            ProcessState::Exited
        } else if process.is_paused {
            ProcessState::Paused
        } else {
            ProcessState::Running
        };
        Some(ProcessStatus { pid: process.child.id(), state })
    }

    /// Whether a node's process exists, even if it is paused.
    pub(in crate::tools) fn is_alive(&self, port: u16) -> bool {
        self.process(port).is_some_and(|process| lock(&process).is_alive())
    }

    /// Whether a node has bound its port, and its process still exists.
    pub(super) fn is_listening(&self, port: u16) -> bool {
        let Some(process) = self.process(port) else { return false };
        let mut process = lock(&process);
        process.has_started && process.is_alive()
    }

    /// Whether a node's process exists and is not paused.
    pub(in crate::tools) fn is_running(&self, port: u16) -> bool {
        self.status(port).is_some_and(|status| status.state == ProcessState::Running)
    }

    /// Whether every node that was started has exited, and its output has been relayed.
    pub(in crate::tools) fn have_all_exited(&self) -> bool {
        lock(&self.by_port).values().all(|process| lock(process).has_finished)
    }

    /// Whether every node has exited successfully, as it does after `SHUTDOWN`.
    pub(in crate::tools) fn have_all_shut_down(&self) -> bool {
        self.ports().all(|port| self.process(port).as_ref().is_some_and(has_succeeded))
    }

    /// Asks every node to stop, and waits for all of them. A node that still runs after `timeout`
    /// is killed. Returns whether all nodes that were asked have stopped cleanly.
    pub(in crate::tools) fn stop_all(&self, timeout: Duration) -> bool {
        self.stopping.open();

        let mut asked = Vec::new();
        for port in self.ports() {
            // A paused node could not handle the signal.
            let _ = self.resume(port);

            let result = self.with_live_process(port, |process| {
                platform::terminate_process(&process.child).or_else(|_| process.kill())
            });
            if result.is_ok() {
                asked.extend(self.process(port));
            }
        }

        poll(timeout, || self.have_all_exited(), |have_exited| *have_exited);
        for port in self.ports() {
            let _ = self.kill(port);
        }
        asked.iter().all(has_stopped_cleanly)
    }
}

fn has_succeeded(process: &SharedProcess) -> bool {
    lock(process).exit_status().is_some_and(|status| status.success())
}

/// Returns whether a node that was asked to stop has lost nothing. A node that has only just been
/// spawned has no signal handler yet, so the signal kills it, but it has not accepted any write.
fn has_stopped_cleanly(process: &SharedProcess) -> bool {
    let Some(status) = lock(process).exit_status() else { return false };
    status.success() || platform::has_ended_by_stop_signal(status)
}

/// The thread that reads the output of one process, and reports its start and its exit.
struct OutputRelay {
    port: u16,
    node_output: NodeOutput,
    output: Output,
    events: Sender<ProcessEvent>,
}

impl OutputRelay {
    fn run(&self, process: &SharedProcess) {
        let stdout = lock(process).child.stdout.take();
        let stderr = lock(process).child.stderr.take();

        // Both pipes must be read at the same time, or the child could block on the one that is
        // full.
        let mut held_lines = VecDeque::new();
        thread::scope(|scope| {
            scope.spawn(|| self.relay_stdout(stdout, process));
            held_lines = self.relay_stderr(stderr);
        });

        // The pipes close when the child exits, so this does not hold the lock for long.
        let status = lock(process).child.wait();

        let was_killed = lock(process).was_killed;
        if !was_killed && !status.as_ref().is_ok_and(ExitStatus::success) {
            for line in held_lines {
                self.output.print_stderr(self.prefix_with_port(&line));
            }
        }

        let reason = match status {
            Ok(status) => status.to_string(),
            Err(error) => error.to_string(),
        };
        lock(process).has_finished = true;
        let _ = self.events.send(ProcessEvent { port: self.port, exit_reason: Some(reason) });
    }

    fn relay_stdout(&self, pipe: Option<impl Read>, process: &SharedProcess) {
        for line in read_lines(pipe) {
            if self.node_output == NodeOutput::Forwarded {
                self.output.print(self.prefix_with_port(&line));
            }
            if line.starts_with(SERVER_STARTED.as_bytes()) {
                lock(process).has_started = true;
                let _ = self.events.send(ProcessEvent { port: self.port, exit_reason: None });
            }
        }
    }

    /// Returns the last lines that were not printed.
    fn relay_stderr(&self, pipe: Option<impl Read>) -> VecDeque<Vec<u8>> {
        let mut held_lines = VecDeque::new();
        for line in read_lines(pipe) {
            if self.node_output == NodeOutput::Forwarded {
                self.output.print_stderr(self.prefix_with_port(&line));
                continue;
            }

            if held_lines.len() == HELD_LINES_MAX {
                held_lines.pop_front();
            }
            held_lines.push_back(line);
        }
        held_lines
    }

    fn prefix_with_port(&self, line: &[u8]) -> Vec<u8> {
        [format!("{} | ", self.port).as_bytes(), line].concat()
    }
}

/// Returns the lines from a pipe, without their line endings. They need not be valid UTF-8.
fn read_lines(pipe: Option<impl Read>) -> impl Iterator<Item = Vec<u8>> {
    pipe.into_iter().flat_map(|pipe| BufReader::new(pipe).split(b'\n').map_while(io::Result::ok))
}
