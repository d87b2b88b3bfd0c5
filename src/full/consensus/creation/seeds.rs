//! The [`Surveyor`] is both ends of `PEER SURVEY`. As the thread `raft-seeds`, it asks the `--peer`
//! addresses whether they belong to a cluster. On the thread of a connection, it answers the same
//! question. It shares no state and has no lock: it passes what it learns to [`Creation`] and to
//! the [`SecondClusterGuard`].
//!
//! The thread [surveys](super::survey) the seeds for two purposes:
//!
//! - **Before this node has a cluster**, and only with `--bootstrap-expect`, the answers decide
//!   whether to [create one](super::founding). The links meanwhile ask to join, as those of any new
//!   node do.
//! - **Once this node has a cluster**, it keeps asking the *vacant* seeds: the addresses at which
//!   it is not connected to any member. The question warns a node there that has just created a
//!   [second cluster](super::second_cluster), if it arrives in time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use log::warn;

use super::Creation;
use super::second_cluster::SecondClusterGuard;
use super::survey::{Answer, Survey};
use crate::base::addresses::dial_forbidden_error;
use crate::base::error::{Error, Result};
use crate::base::locks::lock;
use crate::base::thread_group::ThreadGroup;
use crate::config::Configuration;
use crate::consensus::links::Links;
use crate::peers::identity::Incarnation;
use crate::peers::link::failure::partition_error;
use crate::peers::members::group::OTHER_GROUP;
use crate::peers::messages::survey::{Standing, SurveyReport};

/// The pause between the surveys of a node without a cluster. Founding takes about two surveys.
const FOUNDING_INTERVAL: Duration = Duration::from_millis(150);

/// The longest that a survey waits for one address, and the longest pause between two surveys.
const SURVEY_TIMEOUT_MAX: Duration = Duration::from_secs(1);

/// Carries a survey to the given seeds: [`Survey::ask`], or a test's replacement for the network.
type AskSeeds<'a> = &'a dyn Fn(&Survey, &[&str]) -> Vec<Answer>;

/// Asks the seeds, and answers other nodes.
pub(crate) struct Surveyor {
    configuration: Configuration,
    /// The `--peer` addresses, each once. A repeated seed would answer twice, and so look like a
    /// name with several IP addresses. Such a name always counts as vacant, and is asked forever.
    seeds: Vec<String>,
    links: Arc<Links>,
    creation: Arc<Creation>,
    guard: Arc<SecondClusterGuard>,
    /// Cancelling this group ends the surveys.
    threads: ThreadGroup,
}

/// Asking the seeds.
impl Surveyor {
    pub(crate) fn new(
        configuration: &Configuration,
        links: Arc<Links>,
        creation: Arc<Creation>,
        guard: Arc<SecondClusterGuard>,
        threads: ThreadGroup,
    ) -> Self {
        let mut seeds = Vec::new();
        for seed in &configuration.replication.seeds {
            if !seeds.contains(seed) {
                seeds.push(seed.clone());
            }
        }
        Surveyor { configuration: configuration.clone(), seeds, links, creation, guard, threads }
    }

    /// The thread `raft-seeds`.
    pub(crate) fn run(&self) {
        let mut responders = BTreeMap::new();
        while let Ok(pause) = self.survey_once(&mut responders, &|survey, seeds| survey.ask(seeds))
        {
            if !self.threads.sleep(pause) {
                return;
            }
        }
    }

    /// Makes the survey that this node's standing calls for, if any, and returns the pause before
    /// the next one. `responders` is described at [`Surveyor::survey_vacant_seeds`].
    pub(crate) fn survey_once(
        &self,
        responders: &mut BTreeMap<String, Incarnation>,
        ask: AskSeeds,
    ) -> Result<Duration> {
        // A node that creates a cluster by mistake waits three election timeouts before it leads.
        // A survey that times out, plus the pause after it, takes at most half of that time, so the
        // next survey is still early enough.
        let timeout = self.configuration.raft.election_timeout.min(SURVEY_TIMEOUT_MAX);

        let own = self.own_report()?;
        let pause = match own.standing {
            Standing::Empty { expected: Some(_), .. } => {
                self.survey_for_founders(&own, ask);
                FOUNDING_INTERVAL
            }
            // A cluster that may itself be the mistake must not stop another one.
            Standing::Member(_) if !self.guard.may_be_second_cluster() => {
                self.survey_vacant_seeds(&own, timeout, responders, ask);
                timeout / 2
            }
            _ => timeout / 2,
        };
        Ok(pause)
    }

    /// Makes one survey, after which this node may create the cluster.
    fn survey_for_founders(&self, own: &SurveyReport, ask: AskSeeds) {
        let others: Vec<&str> =
            self.seeds.iter().map(String::as_str).filter(|seed| *seed != own.address).collect();
        let answers = self.survey(own, &others, SURVEY_TIMEOUT_MAX, ask);
        self.creation.handle_survey_answers(own, &answers);
    }

    /// Sends this member's report to the vacant seeds.
    ///
    /// A seed may be a second name for a member's address. To recognize that, `responders` holds
    /// the process that last answered at each seed. It cannot hold just the node id: a member that
    /// moves keeps its id, and its old address would never count as vacant.
    fn survey_vacant_seeds(
        &self,
        own: &SurveyReport,
        timeout: Duration,
        responders: &mut BTreeMap<String, Incarnation>,
        ask: AskSeeds,
    ) {
        let links = self.links.handles();
        let mut vacant = Vec::new();
        for seed in &self.seeds {
            let is_taken = match responders.get(seed) {
                Some(&responder) => {
                    responder == own.incarnation
                        || links.iter().any(|link| link.connected_incarnation() == Some(responder))
                }
                None => *seed == own.address,
            };
            let has_link =
                links.iter().any(|link| link.connected_id().is_some() && link.is_at(seed));
            if !is_taken && !has_link {
                vacant.push(seed.as_str());
            }
        }

        // Remember the responder only for a seed with a single IP address. A name with several
        // stays vacant, because a new node can appear behind it at any time.
        let answers = self.survey(own, &vacant, timeout, ask);
        for answers_of_seed in answers.chunk_by(|left, right| left.seed == right.seed) {
            let [Answer { seed, report: Ok(report) }] = answers_of_seed else { continue };

            let previous = responders.insert(seed.clone(), report.incarnation);
            let is_new_responder = previous != Some(report.incarnation);
            if is_new_responder && is_of_another_cluster(report, own) {
                warn!(
                    "the --peer address {seed} belongs to another cluster. Correct that option, \
                     or follow 'Two clusters' in the manual"
                );
            }
        }
    }

    /// Asks `seeds`. If this node may not talk to a responder, its answer counts as a failure.
    fn survey(
        &self,
        own: &SurveyReport,
        seeds: &[&str],
        timeout: Duration,
        ask: AskSeeds,
    ) -> Vec<Answer> {
        let password = self.configuration.passwords.first.as_deref();
        let survey = Survey { own, password, timeout, threads: &self.threads };
        let mut answers = ask(&survey, seeds);

        let member_list = lock(self.links.member_list());
        for answer in &mut answers {
            let Ok(SurveyReport { incarnation, address, group, .. }) = &answer.report else {
                continue;
            };

            if member_list.is_guess(&answer.seed) && *group != own.group {
                answer.report = Err(OTHER_GROUP.into());
            } else if member_list.is_partitioned(Some(incarnation.node_id), address) {
                answer.report = Err(partition_error().to_string());
            } else if *address != own.address && !member_list.dial_policy.allow(address) {
                answer.report = Err(dial_forbidden_error(address).to_string());
            }
        }
        answers
    }
}

/// Answering other nodes.
impl Surveyor {
    /// Handles `PEER SURVEY` from the node that `asker` describes, and returns this node's report.
    pub(crate) fn answer(&self, asker: &SurveyReport) -> Result<SurveyReport> {
        let own = self.own_report()?;
        if lock(self.links.member_list())
            .is_partitioned(Some(asker.incarnation.node_id), &asker.address)
        {
            return Err(partition_error());
        }
        if asker.cluster != own.cluster {
            return Err(Error::refused(format!(
                "{} belongs to cluster '{}'; if it should be part of '{}', start all nodes with \
                 the same --cluster",
                own.address, own.cluster, asker.cluster
            )));
        }

        // A node of `--nodes` surveys its ports, whichever node has taken one of them.
        let is_accident = asker.group.is_some() && asker.group != own.group;
        if is_of_another_cluster(asker, &own) && !is_accident {
            self.guard.handle_survey_of_other_cluster(asker);
        }
        Ok(own)
    }

    /// Returns what this node says about itself. Fails if it is not listening yet.
    fn own_report(&self) -> Result<SurveyReport> {
        let identity = lock(self.links.member_list()).identity.clone();
        let standing = self.creation.standing();

        let incarnation = identity.incarnation();
        let group = identity.group_name();
        let address = identity.address.map_err(Error::refused)?;
        Ok(SurveyReport { cluster: identity.cluster, incarnation, address, standing, group })
    }
}

fn is_of_another_cluster(other: &SurveyReport, own: &SurveyReport) -> bool {
    matches!(other.standing, Standing::Member(_)) && other.standing != own.standing
}
