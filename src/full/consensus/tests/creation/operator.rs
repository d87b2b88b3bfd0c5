//! An operator who makes random mistakes, and in the end repairs the site as the manual says.

use std::ops::Range;

use super::machine::{CommandLine, MachineIndex, Process};
use super::site::{Action, Site};
use crate::base::types::NodeId;
use crate::node::mode::RaftQueries;

const MACHINES: Range<MachineIndex> = 0..4;

/// The machine that creates the cluster, in either setup.
const FIRST: MachineIndex = 0;

/// The machine that founders do not list with `--peer`.
const LAST: MachineIndex = MACHINES.end - 1;

/// Long enough for a lone creator to become the leader, and to accept a write.
const FIRST_ELECTION_MS: u64 = 4_000;

/// How long the operator waits after an action. The short waits interrupt a creation or a join.
const WAITS_MS: [u64; 6] = [0, 200, 500, 1_200, 2_600, FIRST_ELECTION_MS];

/// How often a repair looks at the site, and how many times before it gives up.
const REPAIR_INTERVAL_MS: u64 = 500;
const REPAIR_ROUNDS_MAX: usize = 60;

/// How many of those rounds nodes that have a majority may take to elect a leader.
const ELECTION_ROUNDS_MAX: usize = 16;

/// The two ways to start a cluster that the manual describes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Setup {
    /// The first node has no `--peer`, and is the `--peer` of the others.
    LoneCreator,
    /// All nodes have `--bootstrap-expect`, and list all machines but [`LAST`].
    Founders { expected: u16 },
}

impl Setup {
    fn command_line(self, machine: MachineIndex) -> CommandLine {
        match self {
            Setup::LoneCreator if machine == FIRST => CommandLine::default(),
            Setup::LoneCreator => with_seeds(vec![FIRST]),
            Setup::Founders { expected } => {
                CommandLine { seeds: (FIRST..LAST).collect(), bootstrap_expect: Some(expected) }
            }
        }
    }
}

fn with_seeds(seeds: Vec<MachineIndex>) -> CommandLine {
    CommandLine { seeds, bootstrap_expect: None }
}

pub(super) struct Operator {
    pub(super) site: Site,
    setup: Setup,
}

/// Making mistakes.
impl Operator {
    pub(super) fn new(seed: u64, setup: Setup) -> Operator {
        let command_lines: Vec<_> = MACHINES.map(|machine| setup.command_line(machine)).collect();
        Operator { site: Site::new(seed, &command_lines), setup }
    }

    /// Does something at random, and lets some time pass.
    pub(super) fn act(&mut self) {
        // Pure chance would seldom disturb a lone creator at the moments that matter most.
        let site = &self.site;
        let waiting = site.machines_where(|process| site.checker.may_be_mistake(process));
        let warned = site.machines_where(|process| site.checker.is_warned(process));
        let leaders = site.leaders();

        if !waiting.is_empty() && self.site.random.one_in(5) {
            self.site.run(Action::Start(waiting[0]));
        } else if !warned.is_empty() && self.site.random.one_in(3) {
            self.add_node(vec![warned[0]]);
        } else if warned.is_empty() && leaders.len() == 2 && self.site.random.one_in(2) {
            self.add_node(leaders);
        } else {
            self.act_at_random();
        }

        let ms = self.site.pick(&WAITS_MS);
        let has_clients = self.site.random.one_in(2);
        self.site.run(if has_clients { Action::Write { ms } } else { Action::Wait { ms } });
    }

    fn act_at_random(&mut self) {
        let machine = self.site.pick(&[FIRST, FIRST, 1, 2, 3]);
        let usual_options = self.setup.command_line(machine);

        match self.site.random.below(16) {
            0 => self.site.run(Action::Kill(machine)),
            1 => self.site.run(Action::Start(machine)),
            2 => self.site.run(Action::Pause(machine)),
            3 => self.replace(machine, usual_options),
            4 | 5 => self.replace_first_unnoticed(),
            6 | 7 => self.site.run(Action::Forget(self.site.machines[machine].node_id)),
            8 => self.replace_after_snapshots(),
            9..=11 if self.setup == Setup::LoneCreator => self.change_seeds(machine),
            12 | 13 if self.setup == Setup::LoneCreator => self.split_off_cluster(),
            // Founders must wait for a survivor that they list, and cannot know of an unlisted one.
            9 => self.replace_all_but(machine),
            10 => self.replace_all_but(LAST),
            _ => self.bring_all_back(),
        }
    }

    /// Replaces the first node while no other node can warn it.
    fn replace_first_unnoticed(&mut self) {
        let silence = self.site.pick::<fn(usize) -> Action>(&[Action::Kill, Action::Pause]);
        for other in FIRST + 1..MACHINES.end {
            self.site.run(silence(other));
        }
        self.replace(FIRST, self.setup.command_line(FIRST));

        if self.site.random.one_in(2) {
            self.site.run(Action::Write { ms: FIRST_ELECTION_MS });
            self.bring_all_back();
        }
    }

    /// Starts a node with other `--peer` addresses, which may lead into different clusters.
    fn change_seeds(&mut self, machine: MachineIndex) {
        let others = with_seeds(MACHINES.filter(|&other| other != machine).collect());
        match self.site.random.below(3) {
            0 => self.replace(machine, CommandLine::default()),
            1 => self.replace(machine, others),
            _ => {
                self.site.run(Action::Configure(machine, others));
                self.site.run(Action::Start(machine));
            }
        }
    }

    /// Turns a member into a cluster of its own, and lets a new node ask both clusters to admit it.
    fn split_off_cluster(&mut self) {
        self.bring_all_back();

        // No link dials the address of a removed node, so nothing warns this second cluster.
        self.site.run(Action::Forget(self.site.machines[LAST].node_id));
        self.site.run(Action::Wait { ms: 1_000 });
        self.replace(LAST, CommandLine::default());
        self.site.run(Action::Write { ms: FIRST_ELECTION_MS });

        let leaders = self.site.leaders();
        if leaders.len() == 2 {
            self.add_node(leaders);
        }
    }

    /// Restarts all nodes from snapshots, so that the new node can join only by a state transfer.
    fn replace_after_snapshots(&mut self) {
        for machine in MACHINES {
            self.site.run(Action::Snapshot(machine));
            self.site.run(Action::Start(machine));
        }
        self.replace(LAST, self.setup.command_line(LAST));
        self.site.run(Action::Wait { ms: FIRST_ELECTION_MS });
    }

    fn replace_all_but(&mut self, survivor: MachineIndex) {
        for machine in MACHINES.filter(|&machine| machine != survivor) {
            self.replace(machine, self.setup.command_line(machine));
        }
    }

    fn replace(&mut self, machine: MachineIndex, command_line: CommandLine) {
        self.site.run(Action::Wipe(machine));
        self.site.run(Action::Configure(machine, command_line));
        self.site.run(Action::Start(machine));
    }

    fn bring_all_back(&mut self) {
        for machine in MACHINES {
            match self.site.process(machine) {
                None => self.site.run(Action::Start(machine)),
                Some(process) if process.is_paused => self.site.run(Action::Resume(machine)),
                Some(_) => {}
            }
        }
    }

    /// Replaces any machine but `seeds` with a new node that asks them to let it join.
    fn add_node(&mut self, seeds: Vec<MachineIndex>) {
        // Founders all have one command line, on which the promise of a single cluster depends.
        if self.setup == Setup::LoneCreator {
            let others: Vec<MachineIndex> =
                MACHINES.filter(|other| !seeds.contains(other)).collect();
            let newcomer = self.site.pick(&others);
            self.replace(newcomer, with_seeds(seeds));
        }
    }
}

/// Repairing.
impl Operator {
    /// Turns the machines into one cluster of ready voters, and panics if that fails. If a cluster
    /// can still elect a leader, that cluster is kept.
    pub(super) fn repair(&mut self) {
        self.site.id_to_forget = None;
        self.bring_all_back();

        let mut leaderless_rounds = 0;
        for _ in 0..REPAIR_ROUNDS_MAX {
            self.site.run(Action::Wait { ms: REPAIR_INTERVAL_MS });

            if let Some(&leader) = self.site.leaders().first() {
                if self.is_healthy(leader) {
                    return;
                }
                self.gather_around(leader);
                leaderless_rounds = 0;
            } else if leaderless_rounds < ELECTION_ROUNDS_MAX {
                leaderless_rounds += 1;
            } else {
                self.start_afresh();
                leaderless_rounds = 0;
            }
        }

        let reasons: Vec<_> =
            self.processes().map(|process| process.consensus().reason_not_ready()).collect();
        panic!("the nodes do not become one cluster: {reasons:#?}");
    }

    /// Checks that a repaired cluster accepts writes, and has lost none that it has acknowledged.
    pub(super) fn check_writes(&mut self) {
        self.site.run(Action::Write { ms: 500 });
        self.site.run(Action::Wait { ms: 500 });

        for process in self.processes() {
            self.site.checker.check_store(process);
            assert!(self.site.checker.has_all_writes(process), "a write is refused or lost");
        }
    }

    fn is_healthy(&self, leader: MachineIndex) -> bool {
        let members = self.process(leader).consensus().driver.members();
        let is_ready_member = |process: &Process| {
            members.is_voter(process.incarnation.node_id)
                && process.consensus().driver.members() == members
                && process.consensus().reason_not_ready().is_none()
        };
        members.nodes.len() == MACHINES.len() && self.processes().all(is_ready_member)
    }

    /// Replaces the nodes that cannot join the cluster of `leader`, and removes one lost member.
    fn gather_around(&mut self, leader: MachineIndex) {
        let cluster_id = self.process(leader).consensus().cluster_id();
        let members = self.process(leader).consensus().driver.members();

        for machine in MACHINES {
            let process = self.process(machine);
            let is_astray = match self.site.checker.cluster_of(process) {
                Some(own_cluster) => Some(own_cluster) != cluster_id,
                None => !process.command_line.seeds.contains(&leader),
            };
            let is_removed = members.removed.contains(&process.incarnation.node_id);

            if is_astray || is_removed || process.consensus().driver.has_stopped_serving() {
                self.replace(machine, with_seeds(vec![leader]));
            } else if self.site.checker.is_warned(process) {
                self.site.run(Action::Start(machine));
            }
        }

        let is_lost = |id: &NodeId| self.site.machines.iter().all(|machine| machine.node_id != *id);
        if let Some(lost_id) = members.nodes.keys().copied().find(is_lost) {
            self.site.run(Action::Forget(lost_id));
        }
    }

    /// Wipes all machines, after checking that there was a reason for having no leader.
    fn start_afresh(&mut self) {
        let checker = &self.site.checker;
        let is_all_empty = self.processes().all(|process| checker.cluster_of(process).is_none());
        let has_founders = self.setup != Setup::LoneCreator
            && self.processes().all(|process| process.command_line.bootstrap_expect.is_some());
        assert!(!(is_all_empty && has_founders), "the founders create no cluster");

        for process in self.processes() {
            assert!(!self.could_lead(process), "a majority runs, but elects no leader");
        }

        for machine in MACHINES {
            self.replace(machine, self.setup.command_line(machine));
        }
    }

    /// Whether a majority of the voters that `candidate` knows runs, and has the same membership.
    fn could_lead(&self, candidate: &Process) -> bool {
        let members = candidate.consensus().driver.members();
        members.has_majority(|id| {
            self.processes().any(|voter| {
                let driver = &voter.consensus().driver;
                driver.id() == id && driver.members() == members && !driver.has_stopped_serving()
            })
        })
    }

    fn process(&self, machine: MachineIndex) -> &Process {
        self.site.process(machine).expect("all nodes run during a repair")
    }

    fn processes(&self) -> impl Iterator<Item = &Process> {
        MACHINES.map(|machine| self.process(machine))
    }
}
