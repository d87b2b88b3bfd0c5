//! Runs [`Founding`] on several machines through random starts, crashes, lost disks and lost
//! messages. A seed decides everything.
//!
//! Each question of a survey is a step of its own, so anything can happen between two answers, and
//! between the last answer and the decision. Raft is reduced to its effect on a survey: a cluster
//! can spread from a running member to any other node.

use std::mem;

use super::*;
use crate::base::random::Random;
use crate::base::types::ClusterId;
use crate::peers::identity::Incarnation;

const SEEDS: u64 = 600;
const STEPS: usize = 150;

/// One address of the `--peer` list.
struct Machine {
    address: String,
    node_id: NodeId,
    /// The cluster whose log is on the disk.
    cluster: Option<ClusterId>,
    process: Option<Process>,
}

struct Process {
    run_id: u64,
    founding: Founding,
    /// The machines that the current survey has yet to ask.
    unasked: Vec<usize>,
    answers: Vec<Answer>,
}

struct World {
    seed: u64,
    random: Random,
    expected: u16,
    machines: Vec<Machine>,
    clusters_created: u64,
}

impl World {
    /// Creates two to four running machines. Sometimes one more is listed than expected.
    fn new(seed: u64) -> World {
        let mut random = Random(seed);
        let count = 2 + random.below(3);
        let expected = (count - random.below(2)) as u16;

        let mut world = World { seed, random, expected, machines: Vec::new(), clusters_created: 0 };
        for _ in 0..count {
            let machine =
                Machine { address: String::new(), node_id: 0, cluster: None, process: None };
            world.machines.push(machine);
        }
        for index in 0..world.machines.len() {
            world.replace(index);
        }
        world
    }

    /// Starts a new node on a machine. It may advertise another address than the previous one, as
    /// a container does, which can make it the creator.
    fn replace(&mut self, index: usize) {
        let machine = &mut self.machines[index];
        machine.address = format!("host{}:{}", self.random.below(10), index + 1);
        machine.node_id = self.random.below(u64::MAX);
        machine.cluster = None;
        self.restart(index);
    }

    fn restart(&mut self, index: usize) {
        self.machines[index].process = Some(Process {
            run_id: self.random.below(u64::MAX),
            founding: Founding::new(self.expected),
            unasked: (0..self.machines.len()).collect(),
            answers: Vec::new(),
        });
    }

    fn report(&self, index: usize) -> Result<SurveyReport, String> {
        let machine = &self.machines[index];
        let process = machine.process.as_ref().ok_or("connection refused")?;

        Ok(SurveyReport {
            cluster: "test".into(),
            incarnation: Incarnation { node_id: machine.node_id, run_id: process.run_id },
            address: machine.address.clone(),
            group: None,
            standing: machine.cluster.map_or(process.founding.standing(), Standing::Member),
        })
    }

    /// Lets a node ask one more machine, or decide if it has asked all.
    fn advance_survey(&mut self, index: usize, is_connected: bool) {
        let Ok(own) = self.report(index) else { return };
        if self.machines[index].cluster.is_some() {
            return;
        }

        let mut process = self.machines[index].process.take().expect("the node is running");
        if process.unasked.is_empty() {
            let decision = process.founding.decide(&own, &mem::take(&mut process.answers));
            process.unasked = (0..self.machines.len()).collect();
            if let Decision::Create(voters) = decision {
                self.create_cluster(index, voters.len());
            }
        } else {
            let position = self.random.below(process.unasked.len() as u64) as usize;
            let asked = process.unasked.swap_remove(position);
            let report = if asked == index { Ok(own) } else { self.report(asked) };
            let report = if is_connected { report } else { Err("timed out".into()) };
            process.answers.push(Answer { seed: format!("seed:{asked}"), report });
        }
        self.machines[index].process = Some(process);
    }

    fn create_cluster(&mut self, creator: usize, voter_count: usize) {
        let seed = self.seed;
        assert!(!self.has_cluster(), "seed {seed}: a second cluster was created");
        assert_eq!(voter_count, self.machines.len(), "seed {seed}: every founder is a voter");

        self.clusters_created += 1;
        self.machines[creator].cluster = Some(self.clusters_created);
    }

    fn has_cluster(&self) -> bool {
        self.machines.iter().any(|machine| machine.cluster.is_some())
    }

    fn replicate(&mut self, from: usize, to: usize) {
        let are_running = [from, to].iter().all(|index| self.machines[*index].process.is_some());
        if are_running && self.machines[to].cluster.is_none() {
            self.machines[to].cluster = self.machines[from].cluster;
        }
    }

    fn random_machine(&mut self) -> usize {
        self.random.below(self.machines.len() as u64) as usize
    }

    fn take_random_step(&mut self) {
        let index = self.random_machine();
        match self.random.below(20) {
            0 => self.machines[index].process = None,
            1 => self.restart(index),
            2..=4 => self.replace(index),
            5 => self.advance_survey(index, false),
            6..=7 => {
                let from = self.random_machine();
                self.replicate(from, index);
            }
            // One node runs for a while, and the others stand still in the middle of a survey.
            _ => {
                for _ in 0..=self.random.below(12) {
                    self.advance_survey(index, true);
                }
            }
        }
    }

    /// Starts every machine, and lets each finish its survey and make three more.
    fn run_without_faults(&mut self) {
        let count = self.machines.len();
        for index in 0..count {
            if self.machines[index].process.is_none() {
                self.restart(index);
            }
        }

        for _ in 0..4 * (count + 1) {
            for index in 0..count {
                self.advance_survey(index, true);
            }
        }
    }
}

#[test]
fn one_cluster_is_created_whatever_the_order_of_starts_crashes_and_lost_disks() {
    let mut created_during_faults = 0;
    for seed in 0..SEEDS {
        let mut world = World::new(seed);
        for _ in 0..STEPS {
            world.take_random_step();
        }
        created_during_faults += world.clusters_created;

        world.run_without_faults();
        assert!(world.has_cluster(), "seed {seed}: connected nodes have created no cluster");
    }

    assert!(created_during_faults > SEEDS, "the faults are too frequent to test anything");
}

/// Returns the report of a founder that expects three nodes, and has made no survey yet.
fn founder(node_id: NodeId) -> SurveyReport {
    SurveyReport {
        cluster: "test".into(),
        incarnation: Incarnation { node_id, run_id: 1 },
        address: format!("host:{node_id}"),
        group: None,
        standing: Founding::new(3).standing(),
    }
}

/// Returns why node 1 waits after a survey with these reports, and asserts that it has no roster.
fn reason_to_wait(reports: [Result<SurveyReport, String>; 2]) -> String {
    let mut founding = Founding::new(3);
    let answers = reports.map(|report| Answer { seed: "seed:1".into(), report });

    let Decision::Wait(reason) = founding.decide(&founder(1), &answers) else {
        panic!("a cluster was created");
    };
    assert!(founding.roster.is_empty(), "the survey counts as complete: {reason}");
    reason.to_string()
}

#[test]
fn a_node_counts_once_however_many_addresses_lead_to_it() {
    for twice in [1, 2] {
        let reason = reason_to_wait([Ok(founder(2)), Ok(founder(twice))]);
        assert!(reason.contains("lead to only 2 of them"), "{reason}");
    }
}

#[test]
fn a_node_that_cannot_be_a_founder_is_named_with_a_remedy() {
    let without_option = Standing::Empty { expected: None, roster: Roster::new() };
    let copy = Incarnation { node_id: 2, run_id: 9 };

    for (third, expected) in [
        (Err("refused".into()), "waiting for an answer from seed:1 (refused)"),
        (Ok(SurveyReport { standing: Standing::Member(7), ..founder(3) }), "host:3 belongs to a"),
        (Ok(SurveyReport { standing: Standing::Joining(7), ..founder(3) }), "restart host:3"),
        (
            Ok(SurveyReport { standing: without_option, ..founder(3) }),
            "host:3 was not started with",
        ),
        (Ok(SurveyReport { incarnation: copy, ..founder(3) }), "host:3 runs on a copied data"),
        (Ok(SurveyReport { address: "host:2".into(), ..founder(3) }), "two nodes advertise host:2"),
    ] {
        let reason = reason_to_wait([Ok(founder(2)), third]);
        assert!(reason.contains(expected), "{reason}");
    }
}
