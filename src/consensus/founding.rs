//! Decides when a node with `--bootstrap-expect N` creates a cluster.
//!
//! A, B and C have the same command line, and A starts with an empty directory. If this is the
//! cluster's first day, some node has to create it. If A has only lost its disk, a new cluster
//! would acknowledge writes that the real one never gets. Raft cannot decide this, because it needs
//! a membership before it can decide anything.
//!
//! # The idea
//!
//! A node without data repeats a [survey](crate::peers::survey) of its seeds. The survey is
//! *complete* if every address has answered, no node belongs to a cluster, and there are at least N
//! nodes. These are the *founders*, and their incarnations are the node's *roster*, which it
//! reports to others until its next survey ends. The node creates the cluster after a complete
//! survey if:
//!
//! 1. it is the founder with the lowest address, and
//! 2. every other founder has reported the same roster.
//!
//! All founders are voters in the cluster's first log entry. So the first leader needs a majority
//! of them, and so does the first write. The other nodes simply receive that entry from the leader.
//!
//! # Why there is at most one cluster
//!
//! A survey takes time, and an answer can be outdated before the next one arrives. Suppose that X
//! and Y both create a cluster, and that all nodes have the same seeds. Then each has asked at the
//! other's address in its last survey.
//!
//! - *Each found the other there.* Then only one of them had the lowest address (condition 1).
//! - *One of them, say X, found a process that ran before the other.* Then X's last survey began
//!   before Y started. From then on, X reported a roster that lacks Y, or its cluster. So X never
//!   agreed with Y (condition 2), and Y must have found a later process there, as in the next case.
//! - *One of them, say Y, found a process that ran after the other.* By condition 2, every founder
//!   already knew that process when it told Y that it had no cluster. So X had ended by then, and
//!   no disk had its cluster. Nor can a late message bring it back: a node that has received any
//!   AppendEntries counts as joining, and a leader sends entries only after a first reply. X's
//!   cluster was lost before Y's began.
//!
//! No step relies on a clock or on anything that a founder has saved. A crash only ends a survey,
//! and the next process is a new incarnation, on which all have to agree again.
//!
//! Once all founders stay connected, they have the same roster after one survey each, and the next
//! survey of the one with the lowest address creates the cluster.
//!
//! # What is left out
//!
//! N empty nodes that see no survivor cannot know that there was a cluster, and create a new one.
//! That happens if every listed node has lost its data, and the remaining members are not in the
//! list. Nodes whose lists differ usually wait, by condition 2, but the argument does not cover
//! them.

use std::collections::BTreeMap;

use crate::config::MEMBERS_MAX;
use crate::peers::survey::{Answer, Roster, Standing, SurveyReport};
use crate::types::NodeId;

/// The state of a node that may create a cluster. It does no I/O.
#[derive(Debug)]
pub(super) struct Founding {
    /// The value of `--bootstrap-expect`.
    expected: u16,
    roster: Roster,
}

/// What a node does after a survey.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// Create a cluster of these voters, given by id and address, unless a leader has reached this
    /// node during the survey.
    Create(Vec<(NodeId, String)>),
    /// Make another survey. The text tells the operator what the node is waiting for.
    Wait(String),
}

impl Founding {
    pub(super) fn new(expected: u16) -> Self {
        Founding { expected, roster: Roster::new() }
    }

    /// Returns what this node reports for as long as it has no cluster.
    pub(super) fn standing(&self) -> Standing {
        Standing::Empty { expected: Some(self.expected), roster: self.roster.clone() }
    }

    /// Ends a survey, which must have begun after the previous call. `own` is this node's report.
    pub(super) fn decide(&mut self, own: &SurveyReport, answers: &[Answer]) -> Decision {
        self.roster.clear();
        let founders = match self.find_founders(own, answers) {
            Ok(founders) => founders,
            Err(reason) => return Decision::Wait(reason),
        };
        self.roster = founders.iter().map(|founder| founder.incarnation).collect();

        let standing = self.standing();
        let all_agree = founders
            .iter()
            .all(|founder| founder.incarnation == own.incarnation || founder.standing == standing);
        let is_creator = founders[0].incarnation == own.incarnation;

        if is_creator && all_agree {
            let voters =
                founders.iter().map(|node| (node.incarnation.node_id, node.address.clone()));
            return Decision::Create(voters.collect());
        }
        Decision::Wait(format!(
            "all nodes have answered, and {} creates the cluster once each of them has reached the \
             others. If this persists, check that all have the same --peer list, and see what \
             their /readyz says",
            founders[0].address
        ))
    }

    /// Returns the founders in the order of their addresses, or why the survey is not complete.
    fn find_founders<'a>(
        &self,
        own: &'a SurveyReport,
        answers: &'a [Answer],
    ) -> Result<Vec<&'a SurveyReport>, String> {
        // An existing cluster is the most useful thing to report, so look for one first.
        let reports = answers.iter().filter_map(|answer| answer.report.as_ref().ok());
        for report in reports.clone() {
            check_has_no_cluster(report, own)?;
        }
        check_all_answered(answers)?;

        // Several addresses may lead to one node, and some may lead to this one.
        let mut by_id = BTreeMap::from([(own.incarnation.node_id, own)]);
        for report in reports {
            self.check_same_expectation(report)?;

            let known = *by_id.entry(report.incarnation.node_id).or_insert(report);
            if known.incarnation != report.incarnation {
                return Err(format!(
                    "two processes have the node id {:016x}. If this persists, {} runs on a copied \
                     data directory: restart it with an empty --data-dir",
                    report.incarnation.node_id, report.address
                ));
            }
        }

        // Comparing the lengths first puts port 9999 before port 10000.
        let mut founders: Vec<&SurveyReport> = by_id.into_values().collect();
        founders.sort_by_key(|&founder| (founder.address.len(), &founder.address));

        check_distinct_addresses(&founders)?;
        self.check_count(founders.len())?;
        Ok(founders)
    }

    /// A node without the option has no roster, so it could never agree.
    fn check_same_expectation(&self, report: &SurveyReport) -> Result<(), String> {
        match report.standing {
            Standing::Empty { expected, .. } if expected != Some(self.expected) => Err(format!(
                "{} was not started with --bootstrap-expect {}; restart the nodes with the same \
                 value",
                report.address, self.expected
            )),
            _ => Ok(()),
        }
    }

    fn check_count(&self, count: usize) -> Result<(), String> {
        let expected = usize::from(self.expected);
        if count < expected {
            return Err(format!(
                "--bootstrap-expect is {expected}, but the --peer addresses lead to only {count} \
                 of them, including this node. Start the others, and list them all with --peer"
            ));
        }
        if count > MEMBERS_MAX {
            return Err(format!(
                "the --peer addresses lead to {count} nodes, but a cluster can have only \
                 {MEMBERS_MAX}; list fewer"
            ));
        }
        Ok(())
    }
}

fn check_has_no_cluster(report: &SurveyReport, own: &SurveyReport) -> Result<(), String> {
    let address = &report.address;
    match report.standing {
        Standing::Empty { .. } => Ok(()),
        Standing::Member(_) => Err(format!(
            "{address} belongs to a cluster, whose leader has yet to add this node. If this \
             persists, see what /readyz says there, and check that the leader can connect to this \
             node at {} (--advertise)",
            own.address
        )),
        Standing::Joining(_) => Err(format!(
            "{address} has begun to join a cluster. If that cluster no longer exists, restart \
             {address}"
        )),
    }
}

fn check_all_answered(answers: &[Answer]) -> Result<(), String> {
    let mut silent = Vec::new();
    for answer in answers {
        if let Err(reason) = &answer.report {
            silent.push(format!("{} ({reason})", answer.seed));
        }
    }

    if silent.is_empty() {
        return Ok(());
    }
    Err(format!(
        "waiting for an answer from {}. Any --peer address may have the cluster's data, so start \
         a node at each one",
        silent.join(", ")
    ))
}

/// The voters of the new cluster dial each other at these addresses. `founders` must be sorted.
fn check_distinct_addresses(founders: &[&SurveyReport]) -> Result<(), String> {
    for pair in founders.windows(2) {
        if pair[0].address == pair[1].address {
            return Err(format!(
                "two nodes advertise {}; restart each with its own --advertise HOST:PORT",
                pair[0].address
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
