//! Runs a script on a [`Cluster`], and prints what happens.
//!
//! `goldenscript` parses the script, and calls [`ScriptRunner::run`] for each command. `script`
//! compares the output with the one in the file, which only shows that nothing has changed. Whether
//! the output is *right* is checked by `safety` after each command, even while recording.

mod clients;
mod command;
mod messages;
mod notation;
mod safety;
mod script;

use std::collections::BTreeMap;
use std::error::Error;
use std::mem;
use std::panic::{self, AssertUnwindSafe};

use goldenscript::Context;
use kvstore::command::operation::Operation;
use kvstore::internals::base::NodeId;
use kvstore::internals::raft::{AppendEntries, MemberChange, PersistentState, Replica};

use crate::cluster::{Cluster, all_voters};
use clients::WaitingClient;
use command::{Command, NodeName};
use notation::NodeState;
use safety::SafetyChecker;
pub use script::run_script;

/// The state of one script.
#[derive(Default)]
struct ScriptRunner {
    cluster: Cluster,
    safety: SafetyChecker,
    /// The request of the last `send` from each leader to each follower.
    delayed: BTreeMap<(NodeId, NodeId), AppendEntries>,
    clients: Vec<WaitingClient>,
    /// What goes without saying about each initial node: its members, and its empty store.
    assumed_states: BTreeMap<NodeId, NodeState>,
    /// Each node's state as of the last time that it was printed.
    printed_states: BTreeMap<NodeId, NodeState>,
    /// The lines that the current command has printed.
    output: Vec<String>,
}

impl goldenscript::Runner for ScriptRunner {
    // Not yet a `Command`, so that a failure can show the line as the script has it.
    type Command = goldenscript::Command;

    fn run(&mut self, line: &Self::Command, _: &Context) -> Result<String, Box<dyn Error>> {
        let command = Command::try_from(line)?;

        if let Err(reason) = self.execute_and_check(&command) {
            let output = self.output.join("\n");
            let nodes = self.describe_nodes();
            return Err(format!(
                "{reason}\n\nThe command:\n    {line}\n\nIts output so far:\n{output}\n\n\
                 The nodes:\n{nodes}"
            )
            .into());
        }
        Ok(mem::take(&mut self.output).join("\n"))
    }

    fn end_command(
        &mut self,
        _: &Self::Command,
        context: &Context,
    ) -> Result<String, Box<dyn Error>> {
        // With `!`, goldenscript would record a failed assertion of the core as expected output.
        if context.fail {
            return Err("these scripts may not expect a command to fail".into());
        }
        Ok(String::new())
    }
}

impl ScriptRunner {
    /// Fails if the command panics, or leaves the cluster in an unsafe state.
    fn execute_and_check(&mut self, command: &Command) -> Result<(), String> {
        // A panic may leave the cluster half changed, but then it is only printed.
        let execution = AssertUnwindSafe(|| {
            self.execute(command);
            self.print_changes();
        });
        if panic::catch_unwind(execution).is_err() {
            return Err("it has panicked, with the message above".into());
        }

        self.safety.check(&self.cluster)
    }

    fn execute(&mut self, command: &Command) {
        let cluster = &mut self.cluster;
        match command {
            Command::Cluster(node_count) => self.start(Cluster::new(*node_count)),
            Command::ClusterWithLeader(node_count) => self.start(Cluster::with_leader(*node_count)),
            Command::ClusterWithLogs(logs) => {
                let logs: Vec<&str> = logs.iter().map(String::as_str).collect();
                self.start(Cluster::with_logs(&logs));
            }
            Command::EmptyNodes(node_count) => self.start(Cluster::with_empty_nodes(*node_count)),
            Command::CreateCluster(voters) => self.create_cluster(voters),
            Command::AddNode => _ = cluster.add_node(PersistentState::default()),
            Command::Status => self.print_status(),

            Command::Wait(duration_ms) => _ = cluster.wait(*duration_ms),
            Command::RunTimers { node, duration_ms } => {
                _ = cluster.run_timers(node.0, *duration_ms)
            }
            Command::TimeOut(node) => _ = cluster.time_out(node.0),

            Command::RequestVote { candidate, voters } => self.request_votes(*candidate, voters),
            Command::Campaign { candidate, voters } => self.campaign(*candidate, voters),
            Command::Resign(leader) => cluster.node_mut(leader.0).resign(),
            Command::Notify { leader, followers } => self.notify(*leader, followers),

            Command::Append { leader, followers, max } => {
                for follower in followers {
                    self.append(*leader, *follower, *max);
                }
            }
            Command::Replicate { leader, followers } => self.replicate(*leader, followers),
            Command::Send { leader, follower } => self.send_delayed(*leader, *follower),
            Command::Deliver { leader, follower } => self.deliver_delayed(*leader, *follower),
            Command::Disconnect { leader, follower } => {
                cluster.node_mut(leader.0).handle_link_failure(follower.0);
            }
            Command::Transfer { leader, follower } => self.transfer(*leader, *follower),

            Command::Put { node, key, value, to, open } => {
                let leader = to.unwrap_or(*node);
                let operation = Operation::put(key.as_bytes(), value.as_bytes());
                self.write(*node, leader, operation, format!("put {key}={value}"));
                if !open {
                    self.cluster.seal(leader.0);
                }
            }
            Command::Delete { leader, key } => {
                let operation = Operation::delete(key.as_bytes());
                self.write(*leader, *leader, operation, format!("delete {key}"));
                self.cluster.seal(leader.0);
            }
            Command::Get { node, key, to } => self.read(*node, to.unwrap_or(*node), key),

            Command::Join { leader, node, at } => {
                let address = format!("node{}:8080", at.unwrap_or(*node).0);
                self.change_members(*leader, &MemberChange::Join { id: node.0, address });
            }
            Command::Promote { leader, node } => {
                self.change_members(*leader, &MemberChange::Promote(node.0));
            }
            Command::Remove { leader, node } => {
                self.change_members(*leader, &MemberChange::Remove(node.0));
            }

            Command::Sync(node) => _ = cluster.sync_and_apply(node.0),
            Command::Snapshot(node) => _ = cluster.compact(node.0),
            Command::Restart(node) => self.restart(*node),
            Command::FailDisk(node) => {
                cluster.node_mut(node.0).set_disk_failure(Some("no space left".into()));
            }
            Command::RepairDisk(node) => {
                // After a failed write, the old files cannot be trusted, so a node writes new ones.
                cluster.compact(node.0).node_mut(node.0).set_disk_failure(None);
            }
        }
    }

    fn start(&mut self, cluster: Cluster) {
        *self = ScriptRunner { cluster, ..ScriptRunner::default() };

        for id in self.cluster.ids() {
            let state = NodeState { raft: String::new(), ..NodeState::of(&self.cluster, id) };
            self.assumed_states.insert(id, state);
        }
        self.printed_states = self.assumed_states.clone();
    }

    fn create_cluster(&mut self, voters: &[NodeName]) {
        let creator = voters[0].0;
        let members = all_voters(voters.iter().map(|voter| voter.0));
        self.cluster.node_mut(creator).create_cluster(members);
        self.cluster.sync_and_apply(creator);
    }

    fn restart(&mut self, node: NodeName) {
        self.cluster.restart(node.0);
        self.disconnect_clients(node);
    }

    fn change_members(&mut self, leader: NodeName, change: &MemberChange) {
        let line = match self.cluster.change_members(leader.0, change) {
            Ok(index) => format!("{leader} accepts: final once index {index} is committed"),
            Err(reason) => format!("{leader} refuses: {reason}"),
        };
        self.cluster.machine_mut(leader.0).write();
        self.print_event(line);
    }
}

/// Printing.
impl ScriptRunner {
    /// Prints a line about something that has just happened, followed by its effects.
    fn print_event(&mut self, line: String) {
        self.output.push(line);
        self.print_changes();
    }

    /// Prints what has changed since the last call: the state of nodes, and replies to clients.
    fn print_changes(&mut self) {
        for id in self.cluster.ids() {
            let state = NodeState::of(&self.cluster, id);
            let printed = self.printed_states.entry(id).or_default();
            for line in state.changes_since(printed) {
                self.output.push(format!("    n{id} {line}"));
            }
            *printed = state;
        }
        self.reply_to_clients();
    }

    /// Returns the whole state of all nodes, for the explanation of a failure.
    fn describe_nodes(&self) -> String {
        let mut description = String::new();
        for id in self.cluster.ids() {
            let state = NodeState::of(&self.cluster, id);
            description += &format!("    n{id} {}\n", state.raft);
            description += &format!("       {} {}\n", state.members, state.store);
        }
        description
    }

    fn print_status(&mut self) {
        self.printed_states = self.assumed_states.clone();
        self.print_changes();
        self.print_waiting_clients();
    }
}

/// The damage of Figure 8 must fail a script, even when its output is being recorded.
#[test]
fn recording_cannot_bless_a_commit_by_counting() {
    let script = include_str!("../scripts/08_figure_8.txt");
    let (up_to_c, from_d) = script.split_once("# (d)").expect("the script has a step (d)");
    let mut runner = ScriptRunner::default();
    goldenscript::generate(&mut runner, up_to_c).expect("the first steps are safe");

    // The planted bug: n1 commits entry 2 of the earlier term, because a majority has it. A
    // replica would refuse to, so replace it with one that has recovered that commit index.
    let replica = runner.cluster.node_mut(1);
    let state = PersistentState { commit_index: 2, ..replica.begin_snapshot() };
    let election_timeout_ms = 1_000;
    let seed = 1;
    *replica = Replica::new(1, state, election_timeout_ms, seed, replica.now_ms());

    let recording = goldenscript::generate(&mut runner, &format!("status\n---\n\n# (d){from_d}"));

    let error = recording.expect_err("the run is unsafe").to_string();
    assert!(error.contains("Leader Completeness"), "{error}");
}
