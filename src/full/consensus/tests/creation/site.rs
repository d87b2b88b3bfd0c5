//! A [`Site`] is all the machines of one run. It carries out actions, and lets time pass.

use std::thread;

use super::checks::Checker;
use super::machine::{CommandLine, Machine, MachineIndex, Process};
use crate::base::random::Random;
use crate::base::types::NodeId;
use crate::command::operation::{Mutation, Operation};
use crate::consensus::Consensus;
use crate::consensus::clients::batch::ClientBatch;
use crate::consensus::member_changes::remove_member;
use crate::consensus::state_machine::request::AtomicRequest;
use crate::peers::identity::format_id;

/// In a *step*, the clock advances by one of these amounts, and every process takes a turn.
const STEP_MS: [u64; 3] = [50, 150, 250];

/// What an operator or a failure does. A failing run prints these.
#[derive(Debug)]
pub(super) enum Action {
    /// Starts the node, after killing it if it runs.
    Start(MachineIndex),
    Kill(MachineIndex),
    /// Kills the node, and replaces its disk with an empty one.
    Wipe(MachineIndex),
    Pause(MachineIndex),
    Resume(MachineIndex),
    /// Changes the options for the next start.
    Configure(MachineIndex, CommandLine),
    Snapshot(MachineIndex),
    /// Keeps sending `PEER FORGET` for this id to every leader, until another id takes its place.
    Forget(NodeId),
    /// Lets time pass while no client writes.
    Wait {
        ms: u64,
    },
    /// Lets time pass while clients write to every leader.
    Write {
        ms: u64,
    },
}

pub(super) struct Site {
    seed: u64,
    pub(super) random: Random,
    pub(super) machines: Vec<Machine>,
    pub(super) checker: Checker,
    now_ms: u64,
    pub(super) id_to_forget: Option<NodeId>,
    /// The actions so far, each with its time.
    history: Vec<String>,
}

/// A write that a leader has accepted, and has not answered yet.
struct PendingWrite {
    leader: MachineIndex,
    key: String,
    batch: ClientBatch,
}

impl Site {
    /// Sets up one machine for each command line. None is started.
    pub(super) fn new(seed: u64, command_lines: &[CommandLine]) -> Site {
        let mut random = Random(seed);
        let mut machines = Vec::new();
        for (index, command_line) in command_lines.iter().enumerate() {
            machines.push(Machine::new(index, command_line.clone(), &mut random));
        }

        Site {
            seed,
            random,
            machines,
            checker: Checker::default(),
            now_ms: 0,
            id_to_forget: None,
            history: vec![format!("{command_lines:?}")],
        }
    }

    pub(super) fn process(&self, index: MachineIndex) -> Option<&Process> {
        self.machines[index].process.as_ref()
    }

    pub(super) fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.random.below(choices.len() as u64) as usize]
    }

    /// Returns the machines whose process runs, and serves clients as a leader.
    pub(super) fn leaders(&self) -> Vec<MachineIndex> {
        self.machines_where(|process| {
            !process.is_paused && process.consensus().driver.is_ready_leader()
        })
    }

    pub(super) fn machines_where(&self, predicate: impl Fn(&Process) -> bool) -> Vec<MachineIndex> {
        (0..self.machines.len())
            .filter(|&index| self.process(index).is_some_and(&predicate))
            .collect()
    }

    pub(super) fn run(&mut self, action: Action) {
        self.history.push(format!("{:>6} ms: {action:?}", self.now_ms));

        match action {
            Action::Start(index) => self.start(index),
            Action::Kill(index) => self.machines[index].kill(&mut self.random),
            Action::Wipe(index) => {
                if let Some(process) = self.process(index) {
                    self.checker.check_store(process);
                }
                self.machines[index].wipe(&mut self.random);
            }
            Action::Pause(index) => self.set_paused(index, true),
            Action::Resume(index) => self.set_paused(index, false),
            Action::Configure(index, options) => self.machines[index].command_line = options,
            Action::Snapshot(index) => {
                if let Some(process) = self.process(index).filter(|process| !process.is_paused) {
                    process.node.compact().expect("the disk is healthy");
                }
            }
            Action::Forget(id) => {
                self.checker.forgotten.insert(id);
                self.id_to_forget = Some(id);
            }
            Action::Wait { ms } => self.repeat_for(ms, Site::step),
            Action::Write { ms } => self.repeat_for(ms, Site::write),
        }
    }

    fn start(&mut self, index: MachineIndex) {
        self.machines[index].kill(&mut self.random);
        self.machines[index].start(self.now_ms, &mut self.random);

        let process = self.machines[index].process.as_ref().expect("the node has started");
        self.checker.record_start(process, &self.machines);
    }

    fn set_paused(&mut self, index: MachineIndex, is_paused: bool) {
        if let Some(process) = &mut self.machines[index].process {
            process.is_paused = is_paused;
        }
    }

    fn repeat_for(&mut self, duration_ms: u64, advance: fn(&mut Site)) {
        let end_ms = self.now_ms + duration_ms;
        while self.now_ms < end_ms {
            advance(self);
        }
    }

    /// Sends a write to every leader, and takes the steps in which it can be committed.
    fn write(&mut self) {
        let mut writes = Vec::new();
        for leader in self.leaders() {
            let process = self.machines[leader].process.as_ref().expect("a leader runs");
            if process.consensus().driver.is_removed() {
                continue;
            }

            let key = self.checker.record_write(process, self.now_ms);
            let mutations = vec![Mutation::Key(Operation::put(key.as_bytes(), b"v"))];
            let mut batch = process.consensus().new_batch();
            batch
                .write(&AtomicRequest { mutations, ..AtomicRequest::default() })
                .expect("accepted");
            process.consensus().driver.seal_and_persist();
            writes.push(PendingWrite { leader, key, batch });
        }

        self.step();
        self.step();

        for mut write in writes {
            if write.batch.finish().is_ok() {
                let process = self.machines[write.leader].process.as_ref().expect("it still runs");
                self.checker.record_acknowledgment(process, write.key);
            }
        }
    }

    fn step(&mut self) {
        self.now_ms += self.pick(&STEP_MS);
        for process in self.machines.iter().flat_map(|machine| &machine.process) {
            process.set_time(self.now_ms);
        }

        let count = self.machines.len();
        let first = self.random.below(count as u64) as usize;
        for index in (first..count).chain(0..first) {
            if let Some(process) = &self.machines[index].process
                && !process.is_paused
            {
                let deliveries = process.take_turn(&self.machines, &mut self.random);
                self.checker.record_turn(process, &deliveries, &self.machines);
            }
        }

        self.send_forget();
        self.checker.check_all(&self.machines, self.now_ms);
    }

    /// A removal takes several attempts here, because none waits for the other nodes.
    fn send_forget(&self) {
        let Some(id) = self.id_to_forget else { return };

        for leader in self.leaders() {
            let process = self.process(leader).expect("a leader runs");
            let Consensus { driver, links, forwarder, refusals, .. } = &**process.consensus();
            if remove_member(driver, links, forwarder, refusals, &format_id(id)).is_ok() {
                self.checker.check_removal_is_committed(process, id);
            }
        }
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        if !thread::panicking() {
            return;
        }

        eprintln!("{}", self.history.join("\n"));
        for (index, machine) in self.machines.iter().enumerate() {
            eprintln!("machine {index} is {}, with the id {}", machine.address, machine.node_id);
        }
        eprintln!("failed at {} ms; repeat this run with SEED={}", self.now_ms, self.seed);
    }
}
