//! Decides when a node with `--bootstrap-expect N` creates a cluster.
//!
//! A, B and C have the same command line, and A starts with an empty directory. If this is the
//! cluster's first day, some node has to create it. If A has only lost its disk, a new cluster
//! would acknowledge writes that the real one never gets. Raft cannot decide this, because it needs
//! a membership before it can decide anything.
//!
//! # The idea
//!
//! A node without data asks all its seeds what they are, again and again. Each round is a
//! [survey](crate::consensus::creation::survey). A survey is *complete* if every address has
//! answered, no node belongs to a cluster, and there are at least N nodes. These nodes are the
//! *founders*.
//!
//! The node's *roster* lists the founders of its latest survey, and is empty if that survey was not
//! complete. A roster names processes (*incarnations*) and not just node ids, so it is outdated as
//! soon as a founder restarts. A node that answers a survey includes its own roster in the answer.
//!
//! A node creates the cluster after a complete survey if:
//!
//! 1. it is the founder with the lowest address, and
//! 2. every other founder has reported the same roster.
//!
//! All founders are voters in the cluster's first log entry. So the first leader needs a majority
//! of them, and so does the first write. The other nodes simply receive that entry from the leader.
//!
//! # Why there is at most one cluster
//!
//! A survey takes time, and an answer can be outdated before the next one arrives. Suppose that all
//! nodes have the same seeds, and that the processes X and Y both create a cluster. In its last
//! survey, X has then asked at Y's address, and Y at X's. Each found either the other process, or a
//! *predecessor* that ran at that address earlier, or a *successor* that ran there later. There are
//! three cases, and three more with X and Y swapped:
//!
//! - *X found Y, and Y found X.* This is impossible: only one has the lowest address (condition 1).
//! - *X found a predecessor of Y.* So X began its last survey before Y started, and never had Y in
//!   its roster. Then Y cannot have found X, because their rosters would have differed (condition
//!   2). Nor can Y have found a predecessor of X, because X was running before Y started. So Y
//!   found a successor of X, which is the next case.
//! - *Y found a successor of X.* Every founder reported a roster with that successor (condition 2),
//!   so every founder answered Y after X had ended. They all answered that they had no cluster. So
//!   no disk had X's cluster any more: it was lost before Y created the new one.
//!
//! A delayed message from X cannot bring the lost cluster back. An empty node can accept entries
//! only if they start at the beginning of the log, and a leader sends those only after the node has
//! replied to an AppendEntries. From that reply on, the node reports that it is joining, so no
//! survey that reaches it is complete.
//!
//! The argument does not rely on a clock, or on anything that a founder has saved. If a founder
//! crashes, it returns as a new incarnation, and the founders have to agree on a new roster.
//!
//! Once all founders stay connected, they have the same roster after one survey each. The founder
//! with the lowest address then creates the cluster after its next survey.
//!
//! # What is left out
//!
//! N empty nodes that see no survivor cannot know that there was a cluster, and create a new one.
//! That happens if every listed node has lost its data, and the remaining members are not in the
//! list.
//!
//! The argument assumes that the seeds lead every node to the same addresses. They may not, if the
//! `--peer` lists differ, or if a host name resolves differently on each node. The rosters then
//! usually differ too, and the nodes wait (condition 2), but that is not guaranteed.
//!
//! The creator may lose its disk after its first AppendEntries, but before it has sent any entry.
//! The nodes that it has reached then go on reporting that they are joining, and no cluster is
//! created until they are restarted. The other nodes tell the operator to do that.

use std::collections::BTreeMap;

use crate::base::reason::Reason;
use crate::base::types::NodeId;
use crate::config::MEMBERS_MAX;
use crate::consensus::creation::survey::Answer;
use crate::peers::messages::survey::{Roster, Standing, SurveyReport};

/// The state of a node that may create a cluster. It does no I/O.
#[derive(Debug)]
pub(crate) struct Founding {
    /// The value of `--bootstrap-expect`.
    expected: u16,
    /// The founders of the latest survey, or none if it was not complete.
    roster: Roster,
}

/// What a node does after a survey.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    /// Create a cluster of these voters, given by id and address, unless a leader has reached this
    /// node during the survey.
    Create(Vec<(NodeId, String)>),
    /// Make another survey. The reason tells the operator what the node is waiting for.
    Wait(Reason),
}

impl Founding {
    pub(crate) fn new(expected: u16) -> Self {
        Founding { expected, roster: Roster::new() }
    }

    /// Returns what this node reports for as long as it has no cluster.
    pub(crate) fn standing(&self) -> Standing {
        Standing::Empty { expected: Some(self.expected), roster: self.roster.clone() }
    }

    /// Updates the roster from the `answers` to one survey, and decides what to do next. `own` is
    /// this node's report. Surveys must not overlap: each begins after the previous call.
    pub(crate) fn decide(&mut self, own: &SurveyReport, answers: &[Answer]) -> Decision {
        self.roster.clear();
        let founders = match self.find_founders(own, answers) {
            Ok(founders) => founders,
            Err(reason) => return Decision::Wait(reason),
        };
        self.roster = founders.iter().map(|founder| founder.incarnation).collect();

        let creator = founders[0];
        let is_creator = creator.incarnation == own.incarnation;

        // `own` was made before this survey, so it still has the previous roster.
        let mut others = founders.iter().filter(|founder| founder.incarnation != own.incarnation);
        let all_agree = others.all(|founder| self.has_same_roster(founder));

        if is_creator && all_agree {
            let mut voters = Vec::new();
            for founder in founders {
                voters.push((founder.incarnation.node_id, founder.address.clone()));
            }
            return Decision::Create(voters);
        }

        let symptom = format!(
            "all nodes have answered, and {} creates the cluster once each of them has reached the \
             others",
            creator.address
        );
        let advice = "If this persists, check that all have the same --peer list, and see what \
                      their /readyz says";
        Decision::Wait(Reason::other(symptom).with_advice(advice))
    }

    fn has_same_roster(&self, report: &SurveyReport) -> bool {
        matches!(&report.standing, Standing::Empty { roster, .. } if *roster == self.roster)
    }

    /// Returns the founders in the order of their addresses, or why the survey is not complete.
    fn find_founders<'a>(
        &self,
        own: &'a SurveyReport,
        answers: &'a [Answer],
    ) -> Result<Vec<&'a SurveyReport>, Reason> {
        let reports: Vec<&SurveyReport> =
            answers.iter().filter_map(|answer| answer.report.as_ref().ok()).collect();

        // An existing cluster is the most useful thing to report, so look for one first.
        for report in &reports {
            check_has_no_cluster(report, own)?;
        }
        check_all_answered(answers)?;
        for report in &reports {
            self.check_same_expectation(report)?;
        }

        // Comparing the lengths first puts port 9999 before port 10000.
        let mut founders = distinct_nodes(own, &reports)?;
        founders.sort_by_key(|&founder| (founder.address.len(), &founder.address));

        check_distinct_addresses(&founders)?;
        self.check_count(founders.len())?;
        Ok(founders)
    }

    /// Fails if the sender of `report` has a different `--bootstrap-expect`, or none. A node
    /// without the option never reports a roster.
    fn check_same_expectation(&self, report: &SurveyReport) -> Result<(), Reason> {
        match report.standing {
            Standing::Empty { expected, .. } if expected != Some(self.expected) => {
                let symptom = format!(
                    "{} was not started with --bootstrap-expect {}",
                    report.address, self.expected
                );
                Err(Reason::other(symptom).with_advice("restart the nodes with the same value"))
            }
            _ => Ok(()),
        }
    }

    fn check_count(&self, count: usize) -> Result<(), Reason> {
        let expected = usize::from(self.expected);
        if count < expected {
            let symptom = format!(
                "--bootstrap-expect is {expected}, but the --peer addresses lead to only {count} \
                 of them, including this node"
            );
            let advice = "Start the others, and list them all with --peer";
            return Err(Reason::other(symptom).with_advice(advice));
        }
        if count > MEMBERS_MAX {
            let symptom = format!(
                "the --peer addresses lead to {count} nodes, but a cluster can have only \
                 {MEMBERS_MAX}"
            );
            return Err(Reason::other(symptom).with_advice("list fewer"));
        }
        Ok(())
    }
}

/// Returns one report for each node, including this node. `reports` may have duplicates, because
/// several addresses can lead to the same node.
fn distinct_nodes<'a>(
    own: &'a SurveyReport,
    reports: &[&'a SurveyReport],
) -> Result<Vec<&'a SurveyReport>, Reason> {
    let mut by_id = BTreeMap::from([(own.incarnation.node_id, own)]);

    for &report in reports {
        let id = report.incarnation.node_id;
        let first_report = by_id.entry(id).or_insert(report);
        if first_report.incarnation != report.incarnation {
            let symptom = format!("two processes have the node id {id:016x}");
            let advice = format!(
                "If this persists, {} runs on a copied data directory: stop it, save and empty \
                 that directory, and start it again. See 'Emptying a directory' in the manual",
                report.address
            );
            return Err(Reason::other(symptom).with_advice(advice));
        }
    }
    Ok(by_id.into_values().collect())
}

fn check_has_no_cluster(report: &SurveyReport, own: &SurveyReport) -> Result<(), Reason> {
    let address = &report.address;
    match report.standing {
        Standing::Empty { .. } => Ok(()),
        Standing::Member(_) => {
            let symptom =
                format!("{address} belongs to a cluster, whose leader has yet to add this node");
            let advice = format!(
                "If this persists, see what /readyz says there, and check that the leader can \
                 connect to this node at {} (--advertise)",
                own.address
            );
            Err(Reason::other(symptom).with_advice(advice))
        }
        Standing::Joining(_) => {
            let symptom = format!("{address} has begun to join a cluster");
            let advice = format!("If that cluster no longer exists, restart {address}");
            Err(Reason::other(symptom).with_advice(advice))
        }
    }
}

fn check_all_answered(answers: &[Answer]) -> Result<(), Reason> {
    let mut silent = Vec::new();
    for answer in answers {
        if let Err(reason) = &answer.report {
            silent.push(format!("{} ({reason})", answer.seed));
        }
    }

    if silent.is_empty() {
        return Ok(());
    }

    let symptom = format!("waiting for an answer from {}", silent.join(", "));
    let advice = "Any --peer address may have the cluster's data, so start a node at each one";
    Err(Reason::other(symptom).with_advice(advice))
}

/// Fails if two founders advertise the same address, because the others could then dial only one of
/// them. `founders` must be sorted by address.
fn check_distinct_addresses(founders: &[&SurveyReport]) -> Result<(), Reason> {
    for [founder, next] in founders.array_windows() {
        if founder.address == next.address {
            let symptom = format!("two nodes advertise {}", founder.address);
            let advice = "restart each with its own --advertise HOST:PORT";
            return Err(Reason::other(symptom).with_advice(advice));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
