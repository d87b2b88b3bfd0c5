//! Eventual mode by example: runs the scripts in `../scripts/`, and prints what happens.
//!
//! Why may a node not drop a tombstone that every node has? A random run can show that something
//! goes wrong, but in thousands of messages. A script shows it in ten. It uses the same nodes as
//! the random runs, but its commands take the place of the scheduler: a link runs only when the
//! script says so, a message takes no time unless the script holds it, and time passes in whole
//! seconds. Start with `../scripts/README.md`.
//!
//! `goldenscript` compares the output with the one in the file, which only shows that nothing has
//! changed. Whether it is *right* is decided by the simulation's own checks, which run after each
//! command and whenever a tombstone is dropped, even while the output is being recorded.

mod command;
mod exchanges;
mod notation;

use std::error::Error;
use std::panic::{self, AssertUnwindSafe};
use std::path::{Path, PathBuf};
use std::{fs, io, mem};

use goldenscript::Context;

use super::Bug;
use super::clients::Request;
use super::cluster::Cluster;
use super::machine::Storage;
use super::transport::Message;
use command::{Command, KeyName, NodeName};
use notation::{Detail, NodeState, format_store, format_watermarks};

const SECOND_MS: u64 = 1_000;

/// The time at which a story begins. By then the nodes have a view, and have run a round in it.
const START_SECONDS: u64 = 10;

type ScriptResult<T = ()> = Result<T, Box<dyn Error>>;

/// The state of one script.
#[derive(Default)]
struct ScriptRunner {
    cluster: Cluster,
    /// The messages that the network holds back, oldest first.
    held: Vec<Message>,
    /// Each node's state as of the last time that it was printed.
    printed_states: Vec<NodeState>,
    /// The lines that the current command has printed.
    output: Vec<String>,
    /// The lines that all earlier commands have printed, except for the hidden commands.
    transcript: Vec<String>,
    detail: Detail,
}

impl goldenscript::Runner for ScriptRunner {
    type Command = Command;

    fn run(&mut self, command: &Command, context: &Context) -> ScriptResult<String> {
        self.execute(command)?;
        self.take_sent_message();
        self.print_changes();

        let output = mem::take(&mut self.output);
        if !context.silent {
            self.transcript.extend_from_slice(&output);
        }
        Ok(output.join("\n"))
    }

    fn end_command(&mut self, _: &Command, context: &Context) -> ScriptResult<String> {
        // With `!`, goldenscript would record a failed check as expected output.
        if context.fail {
            return Err("these scripts may not expect a command to fail".into());
        }

        self.cluster.check_invariants();
        Ok(String::new())
    }
}

impl ScriptRunner {
    fn execute(&mut self, command: &Command) -> ScriptResult {
        match *command {
            Command::Cluster { node_count, in_memory } => {
                let storage = if in_memory { Storage::InMemory } else { Storage::Durable };
                self.start(&vec![storage; node_count]);
            }
            Command::AddNode(seed) => self.cluster.add_node(Storage::Durable, &[seed.0]),
            Command::Brief => self.detail = Detail::Brief,
            Command::Status => self.print_stores(),
            Command::Watermarks => self.output.extend(format_watermarks(&self.cluster)),

            Command::Put { node, key, value } => {
                self.write(node, key, Request::PutNumber(value))?;
            }
            Command::Delete { node, key } => self.write(node, key, Request::Delete)?,

            Command::Send { node, ref peers } => {
                for &peer in peers {
                    self.run_link(node, self.find_link(node, peer)?);
                }
            }
            Command::Poll { node, ref peers } => {
                for &peer in peers {
                    self.poll(node, peer)?;
                }
            }
            Command::Hold { node, peer } => self.hold_batch(node, peer)?,
            Command::Deliver { node, peer } => self.deliver_held(node, peer)?,

            Command::Wait(seconds) => self.wait(seconds),
            Command::Run(seconds) => self.run_cluster(seconds),
            Command::SetClockBack { node, seconds } => {
                self.cluster.set_skew(node.0, -i64::from(seconds) * SECOND_MS as i64);
            }

            Command::Crash(node) => self.cluster.crash(node.0),
            Command::LosePower(node) => self.cluster.lose_power(node.0),
            Command::Restart(node) => self.cluster.restart(node.0),
            Command::Forget { node, member } => {
                self.cluster.forget(node.0, member.0);
                self.cluster.close_stale_inbound(node.0);
            }
        }
        Ok(())
    }

    fn start(&mut self, storages: &[Storage]) {
        let cluster = Cluster::new(0, self.cluster.bug);
        *self = ScriptRunner { cluster, ..ScriptRunner::default() };

        self.cluster.start_full_mesh(storages);
        self.run_all_links();
        self.run_cluster(START_SECONDS);

        // How the nodes found each other is not part of the story.
        self.output.clear();
        self.print_time();
    }

    fn write(&mut self, node: NodeName, key: KeyName, request: Request) -> ScriptResult {
        let write_count = self.cluster.history.writes.len();
        self.cluster.write(node.0, key.0, request);
        if self.cluster.history.writes.len() == write_count {
            return Err(format!("{node} accepts no writes now").into());
        }

        self.output.push(match request {
            Request::PutNumber(value) => format!("client -> {node} put {}={value}  <- OK", key.0),
            _ => format!("client -> {node} delete {}  <- OK", key.0),
        });
        Ok(())
    }
}

// Letting time pass.
impl ScriptRunner {
    fn wait(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.advance_one_second();
        }
        self.print_time();
    }

    /// Prints the time only for the seconds in which something happens. If nothing does, prints the
    /// time at the end.
    fn run_cluster(&mut self, seconds: u64) {
        let line_count_at_start = self.output.len();

        for _ in 0..seconds {
            self.advance_one_second();
            self.print_time();
            let line_count = self.output.len();

            self.print_changes();
            self.run_all_links();

            if self.output.len() == line_count {
                self.output.pop();
            }
        }

        if self.output.len() == line_count_at_start {
            self.print_time();
        }
    }

    fn advance_one_second(&mut self) {
        self.cluster.net.now_ms += SECOND_MS;
        self.cluster.update_clocks();
        self.cluster.fsync_due_disks();

        for node in self.running_nodes() {
            self.cluster.run_maintenance(node.0);
        }
    }

    fn running_nodes(&self) -> Vec<NodeName> {
        let indexes = self.cluster.indexes();
        indexes.filter(|index| self.cluster.nodes[*index].is_up).map(NodeName).collect()
    }
}

// Printing.
impl ScriptRunner {
    fn print_time(&mut self) {
        self.output.push(format!("time {}", self.cluster.net.now_ms / SECOND_MS));
    }

    fn print_changes(&mut self) {
        let changes = self.take_changes();
        self.output.extend(changes);
    }

    /// Returns a line for each part of a node's state that has changed since the last call.
    fn take_changes(&mut self) -> Vec<String> {
        self.printed_states.resize_with(self.cluster.nodes.len(), NodeState::default);

        let mut lines = Vec::new();
        for (index, printed) in self.printed_states.iter_mut().enumerate() {
            let state = NodeState::of(&self.cluster, index, self.detail);
            for change in state.changes_since(printed) {
                lines.push(format!("    {} {change}", NodeName(index)));
            }
            *printed = state;
        }
        lines
    }

    fn print_stores(&mut self) {
        // Without a heading, these lines would look like changes.
        self.output.push("all stores now:".into());
        for node in self.running_nodes() {
            self.output.push(format!("    {node} {}", format_store(&self.cluster, node.0)));
        }
    }
}

fn scripts_directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/simulation/eventual/scripts")
}

/// Runs a script. If a check fails, prints the output up to there, which `goldenscript` discards.
fn run_script(file: &str) -> io::Result<()> {
    let mut runner = ScriptRunner::default();
    let path = scripts_directory().join(file);

    match panic::catch_unwind(AssertUnwindSafe(|| goldenscript::run(&mut runner, path))) {
        Ok(result) => result,
        Err(failure) => {
            println!("\nThe output of {file}, up to the failure:");
            for line in runner.transcript.iter().chain(&runner.output) {
                println!("{line}");
            }
            panic::resume_unwind(failure)
        }
    }
}

/// Defines a test for each script, and `SCRIPTS`, the list of their files.
macro_rules! scripts {
    ($($test:ident: $file:literal,)*) => {
        const SCRIPTS: &[&str] = &[$($file),*];

        $(
            #[test]
            fn $test() -> io::Result<()> {
                run_script($file)
            }
        )*
    };
}

scripts! {
    first_write: "01_first_write.txt",
    concurrent_writes: "02_concurrent_writes.txt",
    queue_overflow: "03_queue_overflow.txt",
    bootstrap: "04_bootstrap.txt",
    delayed_write: "05_delayed_write.txt",
    tombstone_collection: "06_tombstone_collection.txt",
    old_value_in_flight: "07_old_value_in_flight.txt",
    old_connection: "08_old_connection.txt",
    member_away: "09_member_away.txt",
    removed_member: "10_removed_member.txt",
    late_delete: "11_late_delete.txt",
    round_across_views: "12_round_across_views.txt",
}

#[test]
fn every_script_is_run_and_is_in_the_index() {
    let index = fs::read_to_string(scripts_directory().join("README.md")).unwrap();

    for path in crate::sources::find_files(scripts_directory(), &[".txt"]) {
        let file = path.file_name().unwrap().display().to_string();
        assert!(SCRIPTS.contains(&file.as_str()), "add {file} to `scripts!`");
        assert!(index.contains(&format!("({file})")), "add {file} to scripts/README.md");
    }
}

/// `.ci/mutants` checks the other half: that the script prints this recording with the planted bug.
#[test]
fn the_tour_shows_the_recorded_run_in_which_a_deleted_key_comes_back() {
    let tour = include_str!("../../../../src/book/branches/tour/repair.md");
    let recording = include_str!("../../../mutants/eventual/gc-skips-stable-watermark.output");

    assert!(tour.contains(&format!("```text\n{recording}```")), "the tour must show:\n{recording}");
}

#[test]
#[should_panic(expected = "WAIT counted a peer")]
fn recording_cannot_bless_a_merge_that_keeps_the_older_version() {
    let mut runner = ScriptRunner::default();
    runner.cluster.bug = Bug::MergeKeepsOlderVersion;

    let _ =
        goldenscript::generate(&mut runner, include_str!("../scripts/02_concurrent_writes.txt"));
}
