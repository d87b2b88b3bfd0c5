//! The rules that must hold after every step, and the records from which they are judged.
//!
//! The records come from what the operator and the clients have done, from the messages that were
//! delivered, and from the nodes' logs. The checks never ask the `SecondClusterGuard` whether a
//! node was warned, because a bug in the guard would then excuse itself.

use std::collections::{BTreeMap, BTreeSet};

use super::coverage::{Coverage, State};
use super::machine::{ELECTION_TIMEOUT_MS, Machine, Process, address_of};
use super::network::{Delivery, Message};
use crate::base::locks::lock;
use crate::base::types::{ClusterId, NodeId};
use crate::consensus::tests::contents_of;
use crate::node::mode::RaftQueries;
use crate::peers::identity::Incarnation;
use crate::peers::messages::hello::Hello;
use crate::peers::messages::survey::Standing;
use crate::raft::Replica;

/// How long the manual gives an existing cluster to warn a lone creator.
const WARNING_PERIOD_MS: u64 = 3 * ELECTION_TIMEOUT_MS;

/// How long a running node may take to reach another. A link waits for up to 800 ms between two
/// attempts, and may try one other address first. This is less than [`WARNING_PERIOD_MS`].
const CONTACT_MS_MAX: u64 = 2_500;

#[derive(Default)]
pub(super) struct Checker {
    clusters: BTreeMap<ClusterId, ClusterRecord>,
    processes: BTreeMap<Incarnation, ProcessRecord>,
    /// For each process and witness, since when the witness has owed it a warning or a ban.
    in_contact_since_ms: BTreeMap<(Incarnation, Incarnation), u64>,
    /// The ids for which the operator has sent `PEER FORGET`.
    pub(super) forgotten: BTreeSet<NodeId>,
    pub(super) coverage: Coverage,
}

#[derive(Default)]
struct ClusterRecord {
    /// How many clusters were created before this one. Keys contain this number and not the
    /// cluster's id, because founders draw an id that does not depend on the run's seed.
    number: usize,
    /// The node that has created this cluster without asking any other.
    lone_creator: Option<NodeId>,
    /// The founders, and the nodes that have had this cluster's log.
    eligible_voters: BTreeSet<NodeId>,
    /// The nodes whose removal is committed.
    removed: BTreeSet<NodeId>,
    /// Whether a leader has accepted a write.
    is_used: bool,
    acknowledged_keys: Vec<String>,
}

#[derive(Default)]
struct ProcessRecord {
    /// The cluster whose log the process has, or whose leader has reached it first.
    cluster: Option<ClusterId>,
    /// Whether the process has started as a lone creator that may be a mistake.
    must_wait: bool,
    /// Whether it was warned while it was alone and unused.
    must_stop: bool,
    warning: Option<Warning>,
}

/// What a lone creator was told by another cluster.
struct Warning {
    /// The address of the last node that has warned the creator.
    from: String,
    /// The members that the creator had by then, and those that another leader has added since.
    members: BTreeSet<NodeId>,
}

/// Recording what happens.
impl Checker {
    pub(super) fn record_start(&mut self, process: &Process, machines: &[Machine]) {
        self.processes.insert(process.incarnation, ProcessRecord::default());
        self.record_log(process, machines);

        let must_wait = self.may_be_mistake(process);
        self.record_mut(process).must_wait = must_wait;
    }

    pub(super) fn record_turn(
        &mut self,
        process: &Process,
        deliveries: &[Delivery],
        machines: &[Machine],
    ) {
        self.record_log(process, machines);

        for delivery in deliveries {
            let receiver = machines[delivery.to].process.as_ref().expect("the receiver runs");
            self.record_delivery(process, receiver, &delivery.message);
            self.record_log(receiver, machines);
        }
    }

    /// Records the cluster of a process, which must never change, and its committed removals.
    fn record_log(&mut self, process: &Process, machines: &[Machine]) {
        let driver = &process.consensus().driver;
        let Some(cluster_id) = driver.cluster_id() else { return };

        if !self.clusters.contains_key(&cluster_id) {
            let cluster = self.check_creation(process, machines);
            self.clusters.insert(cluster_id, cluster);
        }
        let first_cluster = *self.record_mut(process).cluster.get_or_insert(cluster_id);
        assert_eq!(cluster_id, first_cluster, "{} has changed its cluster", name(process));

        // Only the creator knows of a warning, so any other leader may admit nodes.
        if let Some(warning) = &mut self.record_mut(process).warning
            && !driver.inspect_replica(Replica::is_leader)
        {
            warning.members = member_ids(process);
        }

        let cluster = self.clusters.get_mut(&cluster_id).expect("the cluster is recorded");
        cluster.eligible_voters.insert(driver.id());
        driver.inspect_replica(|replica| {
            cluster.removed.extend(&replica.committed_members().removed)
        });
    }

    fn record_delivery(&mut self, sender: &Process, receiver: &Process, message: &Message) {
        let own_cluster = self.record(receiver).cluster;
        let is_other = |cluster| own_cluster.is_some_and(|own| own != cluster);

        match message {
            Message::AppendEntries => {
                let leaders_cluster = sender.consensus().cluster_id();
                self.record_mut(receiver).cluster = own_cluster.or(leaders_cluster);
                let is_contested = leaders_cluster.is_some_and(is_other);
                self.coverage.record_if(State::ReachedByTwoClusters, is_contested);
            }
            Message::Hello(hello) if self.is_lone_creator(receiver) => {
                self.record_hello_to_creator(receiver, hello);
            }
            Message::Survey(report) if self.may_be_mistake(receiver) => {
                // A cluster that may itself be the mistake must not stop another one.
                let is_from_other = matches!(report.standing, Standing::Member(id) if is_other(id));
                if is_from_other && !self.may_be_mistake(sender) {
                    let is_first = !self.record(receiver).must_stop;
                    self.coverage.record_if(State::StoppedBySurvey, is_first);
                    self.record_warning(receiver, &report.address);
                }
            }
            Message::Hello(_) | Message::Survey(_) => {}
        }
    }

    fn record_hello_to_creator(&mut self, creator: &Process, hello: &Hello) {
        let is_of_other_cluster =
            hello.cluster_id.is_some() && hello.cluster_id != self.cluster_of(creator);
        let is_for_predecessor = !hello.is_for(creator.incarnation.node_id);
        let members = creator.consensus().driver.members();
        let is_member = members.nodes.contains_key(&hello.node_id);
        let is_stranger = !is_member && !members.removed.contains(&hello.node_id);

        if is_of_other_cluster && is_for_predecessor && is_stranger {
            let may_be_mistake = self.may_be_mistake(creator);
            self.coverage.record_if(State::StoppedByHandshake, may_be_mistake);
            self.record_warning(creator, &hello.address);
        } else if !is_of_other_cluster && is_member {
            // A warning ends when the machine that gave it has joined the creator's cluster.
            self.record_mut(creator).warning.take_if(|warning| warning.from == hello.address);
        } else if hello.cluster_id.is_none() && !is_for_predecessor && self.is_warned(creator) {
            let is_leader = creator.consensus().driver.inspect_replica(Replica::is_ready_leader);
            let is_stopped = self.record(creator).must_stop;
            self.coverage.record_if(State::WarnedLeaderAskedToAdmit, is_leader && !is_stopped);
            self.coverage.record_if(State::StoppedLeaderAskedToAdmit, is_leader && is_stopped);
        }
    }

    fn record_warning(&mut self, creator: &Process, from: &str) {
        let may_be_mistake = self.may_be_mistake(creator);
        let record = self.record_mut(creator);
        record.must_stop |= may_be_mistake;
        let members = match record.warning.take() {
            Some(earlier) => earlier.members,
            None => member_ids(creator),
        };
        record.warning = Some(Warning { from: from.into(), members });
    }

    /// Returns the key for a write that `leader` is about to accept. The key names the cluster.
    pub(super) fn record_write(&mut self, leader: &Process, now_ms: u64) -> String {
        let cluster = self.cluster_mut(leader);
        cluster.is_used = true;
        format!("{}/{now_ms}/{}", cluster.number, name(leader))
    }

    pub(super) fn record_acknowledgment(&mut self, leader: &Process, key: String) {
        self.cluster_mut(leader).acknowledged_keys.push(key);
    }
}

/// The rules.
impl Checker {
    /// Checks that `creator` was allowed to create the cluster that it has just got.
    fn check_creation(&mut self, creator: &Process, machines: &[Machine]) -> ClusterRecord {
        let mut founders = BTreeSet::from([creator.incarnation.node_id]);
        let mut cluster = ClusterRecord { number: self.clusters.len(), ..ClusterRecord::default() };

        let command_line = &creator.command_line;
        if command_line.seeds.is_empty() {
            cluster.lone_creator = Some(creator.incarnation.node_id);
        } else {
            assert!(command_line.bootstrap_expect.is_some(), "{} may only join", name(creator));
            self.coverage.record_if(State::FoundedAgain, !self.clusters.is_empty());
        }

        for &seed in &command_line.seeds {
            let founder = machines[seed].process.as_ref().filter(|process| !process.is_paused);
            let founder = founder.expect("a cluster is created only if every seed has answered");
            let has_cluster = self.record(founder).cluster.is_some();
            assert!(!has_cluster, "a cluster was created although {} has one", name(founder));
            founders.insert(founder.incarnation.node_id);
        }

        let voters: BTreeSet<NodeId> = creator.consensus().driver.members().voters().collect();
        assert_eq!(voters, founders, "the first voters are not the founders");
        cluster.eligible_voters = founders;
        cluster
    }

    /// Checks everything that must hold between two steps.
    pub(super) fn check_all(&mut self, machines: &[Machine], now_ms: u64) {
        let running: Vec<&Process> = machines.iter().flat_map(|machine| &machine.process).collect();
        for process in &running {
            self.check_lone_creator(process);
            self.check_membership(process);
        }
        self.check_contacts(&running, now_ms);
        self.record_coverage(&running);
    }

    fn record_coverage(&mut self, running: &[&Process]) {
        let mut serving = BTreeSet::new();
        for process in running {
            let consensus = process.consensus();
            let is_leader = consensus.driver.is_ready_leader();
            if is_leader && !self.cluster(process).acknowledged_keys.is_empty() {
                serving.insert(consensus.cluster_id());
            }

            let transfers =
                consensus.driver.inspect_replica(|replica| replica.counts().states_installed);
            self.coverage.record_if(State::TransferCompleted, transfers > 0);
        }
        self.coverage.record_if(State::TwoClustersServe, serving.len() > 1);
    }

    /// A lone creator waits for a warning before it leads, and obeys one whenever it arrives.
    fn check_lone_creator(&mut self, process: &Process) {
        let consensus = process.consensus();
        let name = name(process);
        let record = &self.processes[&process.incarnation];

        if record.must_wait && process.uptime_ms() < WARNING_PERIOD_MS {
            let is_leader = consensus.driver.inspect_replica(Replica::is_leader);
            assert!(!is_leader, "{name} leads before an existing cluster can warn it");

            // Any other node would have started an election by now.
            let is_overdue = process.uptime_ms() > 2 * ELECTION_TIMEOUT_MS && !process.is_paused;
            let is_restarted = process.node.recovered.term > 0;
            self.coverage.record_if(State::RestartedCreatorWaits, is_overdue && is_restarted);
        }

        if record.must_stop {
            let is_serving = consensus.driver.is_ready_leader();
            assert!(
                consensus.driver.has_stopped_serving() && !is_serving,
                "{name} ignores a warning"
            );
        }

        if let Some(warning) = &record.warning {
            let has_grown = !member_ids(process).is_subset(&warning.members);
            assert!(!has_grown, "{name} has admitted a node after it was warned");
            assert!(consensus.reason_not_ready().is_some(), "{name} is ready after it was warned");
        }
    }

    /// Nodes become voters, are removed and stop serving only for the right reasons.
    fn check_membership(&mut self, process: &Process) {
        let consensus = process.consensus();
        let name = name(process);
        let id = process.incarnation.node_id;
        let members = consensus.driver.members();

        if consensus.driver.has_stopped_serving() && !self.record(process).must_stop {
            let is_removed = self.is_removed(id);
            assert!(is_removed, "{name} has stopped serving, but is neither warned nor removed");
            assert!(consensus.reason_not_ready().is_some(), "{name} is ready after its removal");
            self.coverage.record(State::RemovedNodeStopped);
        }
        for banned in lock(consensus.links.member_list()).bans() {
            assert!(self.is_removed(banned), "{name} bans a node whose removal is not committed");
        }
        if !members.is_voter(id) {
            assert!(consensus.reason_not_ready().is_some(), "{name} is ready, but does not vote");
        }

        let Some(cluster) = self.clusters.get(&members.cluster_id) else { return };
        for voter in members.voters() {
            let is_eligible = cluster.eligible_voters.contains(&voter);
            assert!(is_eligible, "{name} counts a voter that has never had the log");
        }
        for removed in &members.removed {
            assert!(self.forgotten.contains(removed), "{name} has removed the wrong node");
            assert!(!members.nodes.contains_key(removed), "{name} has admitted a removed id");
        }
    }

    /// Warnings and bans do arrive, unless a process is down or a paused one holds up the links.
    fn check_contacts(&mut self, running: &[&Process], now_ms: u64) {
        let previous = std::mem::take(&mut self.in_contact_since_ms);
        if running.iter().any(|process| process.is_paused) {
            return;
        }

        for process in running {
            for witness in running {
                if self.owes_warning(witness, process) || self.owes_ban_notice(witness, process) {
                    let pair = (process.incarnation, witness.incarnation);
                    let since_ms = previous.get(&pair).copied().unwrap_or(now_ms);
                    self.in_contact_since_ms.insert(pair, since_ms);

                    let is_overdue = now_ms > since_ms + CONTACT_MS_MAX;
                    assert!(!is_overdue, "{} has not stopped {}", name(witness), name(process));
                }
            }
        }
    }

    /// Whether `member` expects a node of its own cluster where `creator` has begun another.
    fn owes_warning(&self, member: &Process, creator: &Process) -> bool {
        if !self.is_lone_creator(creator) || self.is_warned(creator) {
            return false;
        }

        let members = member.consensus().driver.members();
        let is_member_of_other = members.nodes.contains_key(&member.incarnation.node_id)
            && members.joined_cluster_id() != creator.consensus().cluster_id();

        let address = name(creator);
        let has_link = members.nodes.values().any(|node| node.address == address);
        let has_seed = member.command_line.seeds.iter().any(|&seed| address_of(seed) == address);
        let survey_counts = self.may_be_mistake(creator) && !self.may_be_mistake(member);
        is_member_of_other && (has_link || (has_seed && survey_counts))
    }

    /// Whether `removed` still serves, and has a link to `member`, which knows of its removal.
    fn owes_ban_notice(&self, member: &Process, removed: &Process) -> bool {
        let driver = &removed.consensus().driver;
        let has_link = driver.members().nodes.contains_key(&member.incarnation.node_id);
        let is_same_cluster = driver.cluster_id() == member.consensus().cluster_id();
        let is_known = member
            .consensus()
            .driver
            .inspect_replica(|replica| replica.committed_members().removed.contains(&driver.id()));
        is_known && has_link && is_same_cluster && !driver.has_stopped_serving()
    }

    /// Checks the reply `OK` to a `PEER FORGET` of `id`.
    pub(super) fn check_removal_is_committed(&self, leader: &Process, id: NodeId) {
        let is_committed = self.cluster(leader).removed.contains(&id);
        assert!(is_committed, "{} has confirmed a removal that is not committed", name(leader));
    }

    /// Checks that a node has no key of another cluster.
    pub(super) fn check_store(&self, process: &Process) {
        if process.consensus().cluster_id().is_some() {
            let prefix = format!("{}/", self.cluster(process).number);
            for key in contents_of(process.consensus().applier.store()).keys() {
                assert!(key.starts_with(&prefix), "{} has the foreign key {key}", name(process));
            }
        }
    }

    /// Whether a node has every key that its cluster has acknowledged, and there is such a key.
    pub(super) fn has_all_writes(&self, process: &Process) -> bool {
        let contents = contents_of(process.consensus().applier.store());
        let keys = &self.cluster(process).acknowledged_keys;
        !keys.is_empty() && keys.iter().all(|key| contents.contains_key(key))
    }
}

/// Queries.
impl Checker {
    /// Whether the process is a lone creator that has no other member, and has accepted no write.
    pub(super) fn may_be_mistake(&self, process: &Process) -> bool {
        let is_alone = || member_ids(process) == BTreeSet::from([process.incarnation.node_id]);
        self.is_lone_creator(process) && !self.cluster(process).is_used && is_alone()
    }

    pub(super) fn is_warned(&self, process: &Process) -> bool {
        self.record(process).warning.is_some()
    }

    /// Returns the cluster that the process belongs to, or has begun to join.
    pub(super) fn cluster_of(&self, process: &Process) -> Option<ClusterId> {
        self.record(process).cluster
    }

    fn is_removed(&self, id: NodeId) -> bool {
        self.clusters.values().any(|cluster| cluster.removed.contains(&id))
    }

    fn is_lone_creator(&self, process: &Process) -> bool {
        self.cluster_of(process).is_some()
            && self.cluster(process).lone_creator == Some(process.incarnation.node_id)
    }

    fn record(&self, process: &Process) -> &ProcessRecord {
        &self.processes[&process.incarnation]
    }

    fn record_mut(&mut self, process: &Process) -> &mut ProcessRecord {
        self.processes.get_mut(&process.incarnation).expect("the start is recorded")
    }

    fn cluster(&self, process: &Process) -> &ClusterRecord {
        &self.clusters[&self.cluster_of(process).expect("the node has a cluster")]
    }

    fn cluster_mut(&mut self, process: &Process) -> &mut ClusterRecord {
        let cluster_id = self.cluster_of(process).expect("the node has a cluster");
        self.clusters.get_mut(&cluster_id).expect("the cluster is recorded")
    }
}

fn member_ids(process: &Process) -> BTreeSet<NodeId> {
    process.consensus().driver.members().nodes.keys().copied().collect()
}

/// Returns the address of a process, by which failures name it.
fn name(process: &Process) -> String {
    process.consensus().links.advertised_address()
}
