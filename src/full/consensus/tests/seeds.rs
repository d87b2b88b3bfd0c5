//! What a node reports in a survey, and what it concludes from another node's report.

use std::cell::Cell;

use super::*;
use crate::base::locks::lock;
use crate::base::types::ClusterId;
use crate::command::operation::{Mutation, Operation};
use crate::consensus::creation::survey::Answer;
use crate::consensus::state_machine::request::AtomicRequest;
use crate::node::mode::RaftQueries;
use crate::peers::faults;
use crate::peers::handshake::accept_hello;
use crate::peers::handshake::handler::PeerHandler;
use crate::peers::handshake::verdict::Verdict;
use crate::peers::members::list::AddressSource;
use crate::peers::messages::hello::HelloRecipient;
use crate::peers::messages::survey::{Roster, Standing, SurveyReport};

const OTHER_CLUSTER: ClusterId = 77;

/// The id that the node under test had in that cluster, before it lost its data.
const LOST_ID: NodeId = 9;

fn start_listening() -> Arc<Consensus> {
    let consensus = TestNode::start(&ModelDisk::default()).consensus;
    consensus.links.set_advertised_address("h:1".into());
    consensus
}

/// Returns the report that `consensus` sends to a member of another cluster.
fn ask(consensus: &Consensus) -> SurveyReport {
    ask_as(consensus, Standing::Member(OTHER_CLUSTER))
}

fn ask_as(consensus: &Consensus, standing: Standing) -> SurveyReport {
    let asker = SurveyReport {
        cluster: consensus.configuration.replication.cluster.clone(),
        incarnation: Incarnation { node_id: 2, run_id: 2 },
        address: "h:2".into(),
        group: None,
        standing,
    };
    consensus.answer_survey(&asker).expect("the node answers")
}

#[test]
fn an_empty_node_that_created_its_own_cluster_stops_serving_when_a_member_asks() {
    let consensus = start_listening();
    consensus.creation.create_with_founders(&[(OWN_ID, "h:1".into())]);

    ask(&consensus);

    assert!(consensus.driver.has_stopped_serving());
    let reason = consensus.refusals.unavailable_reason().to_string();
    assert!(reason.contains("possible data loss: h:2 expected"), "{reason}");
}

/// Starts a cluster of one, in which a client sets a key and deletes it again.
fn start_and_empty_again(disk: &ModelDisk) -> TestNode {
    let node = TestNode::start(disk);
    let Consensus { driver, applier, creation, .. } = &*node.consensus;
    creation.create_alone("h:1").expect("the disk is healthy");

    node.let_election_timer_expire();
    driver.seal_and_persist();
    applier.apply_entries();

    for operation in [Operation::put(b"k", b"1"), Operation::delete(b"k")] {
        let mutations = vec![Mutation::Key(operation)];
        let request = AtomicRequest { mutations, ..AtomicRequest::default() };
        node.consensus.new_batch().write(&request).expect("the node is the leader");
        driver.seal_and_persist();
        applier.apply_entries();
    }

    assert_eq!(contents_of(applier.store()), Contents::new());
    node
}

fn stops_serving_when_asked(node: &TestNode) -> bool {
    node.consensus.links.set_advertised_address("h:1".into());
    ask(&node.consensus);
    node.consensus.driver.has_stopped_serving()
}

#[test]
fn a_node_whose_last_key_is_deleted_keeps_serving_when_a_member_asks() {
    let node = start_and_empty_again(&ModelDisk::default());

    assert!(!stops_serving_when_asked(&node));
}

#[test]
fn a_restart_forgets_only_the_writes_that_a_snapshot_has_replaced() {
    for has_snapshot in [false, true] {
        let disk = ModelDisk::default();
        let node = start_and_empty_again(&disk);
        if has_snapshot {
            node.compact().expect("the disk is healthy");
        }
        drop(node);

        let restarted = TestNode::start(&disk);

        assert_eq!(stops_serving_when_asked(&restarted), has_snapshot);
    }
}

/// `--force-new-cluster` gives the cluster a random id. The lost nodes may still list its address.
#[test]
fn a_forced_cluster_keeps_serving_when_a_member_of_the_old_one_asks() {
    let consensus = start_listening();
    let members = Membership::single_voter(OTHER_CLUSTER + 1, OWN_ID, "h:1");
    consensus.driver.change_replica(|replica| replica.create_cluster(members));

    ask(&consensus);

    assert!(!consensus.driver.has_stopped_serving());
}

/// Entries may be on their way to such a node, although its log is still empty.
#[test]
fn a_node_that_a_leader_has_reached_is_no_founder() {
    let consensus = start_listening();
    consensus.expect_founders(2);
    consensus
        .driver
        .inspect_replica(|replica| {
            consensus.creation.check_same_cluster(replica, Some(OTHER_CLUSTER))
        })
        .expect("the node may join any cluster");

    assert_eq!(ask(&consensus).standing, Standing::Joining(OTHER_CLUSTER));

    consensus.creation.create_with_founders(&[(OWN_ID, "h:1".into()), (2, "h:2".into())]);
    assert_eq!(consensus.cluster_id(), None);
}

/// The creator that it voted for has lost its disk before it sent any entry.
#[test]
fn a_node_that_has_only_voted_can_create_the_cluster_but_not_lead_it_alone() {
    let node = TestNode::start(&ModelDisk::default());
    assert!(node.vote(2, VoteKind::Vote).expect("a reply"));

    node.consensus.creation.create_with_founders(&[
        (OWN_ID, "h:1".into()),
        (2, "h:2".into()),
        (3, "h:3".into()),
    ]);
    node.consensus.driver.change_replica(|replica| replica.tick());

    assert_eq!(node.consensus.driver.members().voters().count(), 3);
    assert_eq!(
        node.consensus.driver.inspect_replica(|replica| replica.role().as_str()),
        "candidate"
    );
}

#[test]
fn a_node_that_replays_the_log_from_before_it_joined_does_not_say_that_it_was_removed() {
    let consensus = start_listening();
    let members = Arc::new(Membership::single_voter(OTHER_CLUSTER, 2, "h:2"));
    let entry = Arc::new(Entry { index: 1, term: 1, payload: Payload::Membership(members) });

    let request = append_request(1, LOG_START, 1, &[entry]);
    consensus
        .driver
        .change_replica(|replica| replica.handle_append_entries(2, &request))
        .expect("accepted");

    let reason = consensus.reason_not_ready().expect("the node is not ready").to_string();
    assert!(reason.contains("is joining the cluster"), "{reason}");
}

/// On disk, a vote for node 0 means no vote, so a restarted voter could vote twice in one term.
#[test]
fn a_leader_admits_no_node_with_the_id_0_or_with_a_refused_hello() {
    for (node_id, verdict, is_admitted) in [
        (2, Verdict::Member, true),
        (0, Verdict::Member, false),
        (2, Verdict::Misdirected, false),
        (2, Verdict::PeerRemoved, false),
        (2, Verdict::ClusterIdMismatch, false),
    ] {
        let leader = start_and_empty_again(&ModelDisk::default()).consensus;
        let hello = Hello { node_id, address: "h:2".into(), is_raft: true, ..Hello::default() };

        let result = leader.peer_handler.clone().apply_verdict(&hello, verdict);

        assert_eq!(result.is_err(), node_id == 0);
        assert_eq!(
            leader.driver.members().nodes.contains_key(&node_id),
            is_admitted,
            "{verdict:?}"
        );
    }
}

/// Node 2 was empty when it answered at a seed address, and has joined the real cluster since.
#[test]
fn a_lone_creator_heeds_the_warning_of_a_node_that_it_has_met() {
    let consensus = start_listening();
    consensus.creation.create_alone("h:1").expect("the disk is healthy");
    let is_durable = true;
    lock(consensus.links.member_list())
        .upsert(2, "h:2", is_durable, AddressSource::Firsthand)
        .expect("the list has room");

    let hello = Hello {
        cluster: consensus.configuration.replication.cluster.clone(),
        cluster_id: Some(OTHER_CLUSTER),
        address: "h:2".into(),
        recipient: HelloRecipient::Node(LOST_ID),
        ..hello_from(2)
    };
    accept_hello(consensus.peer_handler.clone(), &hello, None, &mut None).expect("it replies");

    assert!(consensus.driver.has_stopped_serving());
}

/// The sender was restarted with `--force-new-cluster`, and looks for one of its new members.
#[test]
fn a_creator_ignores_the_warning_of_a_present_or_removed_member() {
    let present = 2;
    let removed = 3;
    let stranger = 4;

    for (sender, is_heeded) in [(present, false), (removed, false), (stranger, true)] {
        let consensus = start_listening();
        let mut members = Membership::with_voters(OWN_ID, &[(OWN_ID, "h:1"), (present, "h:2")]);
        members.removed.insert(removed);
        consensus.driver.change_replica(|replica| replica.create_cluster(members));

        let hello = Hello {
            cluster: consensus.configuration.replication.cluster.clone(),
            cluster_id: Some(OTHER_CLUSTER),
            address: format!("h:{sender}"),
            recipient: HelloRecipient::Node(LOST_ID),
            ..hello_from(sender)
        };
        accept_hello(consensus.peer_handler.clone(), &hello, None, &mut None).expect("it replies");

        let warning = consensus.guard.identity_mismatch_reason();
        assert_eq!(warning.is_some(), is_heeded, "node {sender}: {warning:?}");
    }
}

#[test]
fn a_warning_ends_when_a_member_calls_from_the_address_that_gave_it() {
    let leader = start_and_empty_again(&ModelDisk::default()).consensus;
    let greet = |node_id, address: &str, verdict| {
        let recipient = HelloRecipient::Node(LOST_ID);
        let hello = Hello { address: address.into(), recipient, ..hello_from(node_id) };
        leader.peer_handler.clone().apply_verdict(&hello, verdict).expect("the node replies");
    };
    greet(2, "h:2", Verdict::Member);
    greet(3, "h:3", Verdict::ClusterIdMismatch);

    greet(2, "h:2", Verdict::Member);
    assert!(leader.guard.identity_mismatch_reason().is_some());

    greet(2, "h:3", Verdict::Member);
    assert_eq!(leader.guard.identity_mismatch_reason(), None);
}

#[test]
fn a_lone_creator_refuses_the_survey_of_a_cluster_with_another_name() {
    let consensus = start_listening();
    consensus.creation.create_alone("h:1").expect("the disk is healthy");
    let asker = SurveyReport {
        cluster: "another".into(),
        incarnation: Incarnation { node_id: 2, run_id: 2 },
        address: "h:2".into(),
        group: None,
        standing: Standing::Member(OTHER_CLUSTER),
    };

    assert!(consensus.answer_survey(&asker).is_err());
    assert!(!consensus.driver.has_stopped_serving());
}

#[test]
fn a_lone_creator_keeps_serving_unless_the_asker_has_the_log_of_another_cluster() {
    let consensus = start_listening();
    consensus.creation.create_alone("h:1").expect("the disk is healthy");
    let own_cluster = consensus.cluster_id().expect("the node has a cluster");

    for standing in [
        Standing::Empty { expected: Some(3), roster: Roster::new() },
        Standing::Joining(OTHER_CLUSTER),
        Standing::Member(own_cluster),
    ] {
        ask_as(&consensus, standing.clone());

        assert!(!consensus.driver.has_stopped_serving(), "{standing:?}");
    }
}

/// Otherwise two unused creators that list each other would both stop.
#[test]
fn a_cluster_that_may_be_a_mistake_warns_no_seed() {
    for may_be_mistake in [false, true] {
        let mut configuration = configuration(FsyncPolicy::Always);
        configuration.replication.seeds = vec!["h:2".into()];
        let node = TestNode::recover(&ModelDisk::default(), &configuration, INCARNATION).unwrap();
        node.consensus.prepare_start("h:1").expect("the disk is healthy");

        // A lone creator gives the cluster its own id.
        let cluster_id = if may_be_mistake { OWN_ID } else { OTHER_CLUSTER };
        let members = Membership::single_voter(cluster_id, OWN_ID, "h:1");
        node.consensus.driver.change_replica(|replica| replica.create_cluster(members));

        let has_asked = Cell::new(false);
        let result = node.consensus.surveyor.survey_once(&mut BTreeMap::new(), &|_, seeds| {
            has_asked.set(!seeds.is_empty());
            Vec::new()
        });

        result.expect("the node has an address");
        assert_eq!(has_asked.get(), !may_be_mistake);
    }
}

/// `alias` is another name of this node. Once it has answered, there is no reason to ask it again.
#[test]
fn a_seed_that_is_listed_twice_is_asked_once() {
    let mut configuration = configuration(FsyncPolicy::Always);
    configuration.replication.seeds = ["alias:1", "h:1", "alias:1"].map(String::from).to_vec();
    let node = TestNode::recover(&ModelDisk::default(), &configuration, INCARNATION).unwrap();
    node.consensus.prepare_start("h:1").expect("the disk is healthy");
    let members = Membership::single_voter(OTHER_CLUSTER, OWN_ID, "h:1");
    node.consensus.driver.change_replica(|replica| replica.create_cluster(members));

    let dial_count = Cell::new(0);
    let mut responders = BTreeMap::new();
    for _ in 0..3 {
        let result = node.consensus.surveyor.survey_once(&mut responders, &|survey, seeds| {
            dial_count.set(dial_count.get() + seeds.len());
            let answer =
                |seed: &&str| Answer { seed: seed.to_string(), report: Ok(survey.own.clone()) };
            seeds.iter().map(answer).collect()
        });
        result.expect("the node has an address");
    }

    assert_eq!(dial_count.get(), 1);
}

/// The only other founder agrees, but this node could not dial it, and so could elect no leader.
#[test]
fn a_founder_that_this_node_may_not_talk_to_counts_as_silent() {
    for (address, is_partitioned, is_created) in
        [("localhost:2", false, true), ("localhost:2", true, false), ("192.0.2.1:22", false, false)]
    {
        let mut configuration = configuration(FsyncPolicy::Always);
        configuration.replication.seeds = vec!["localhost:2".into()];
        let node = TestNode::recover(&ModelDisk::default(), &configuration, INCARNATION).unwrap();
        node.consensus.expect_founders(2);
        node.consensus.prepare_start("localhost:1").expect("the disk is healthy");
        if is_partitioned {
            faults::partition(node.consensus.links.table(), "*").expect("any node can be cut off");
        }

        let incarnation = Incarnation { node_id: 2, run_id: 2 };
        let roster = Roster::from([INCARNATION, incarnation]);
        let report = SurveyReport {
            cluster: configuration.replication.cluster.clone(),
            incarnation,
            address: address.into(),
            group: None,
            standing: Standing::Empty { expected: Some(2), roster },
        };
        let answer = Answer { seed: "localhost:2".into(), report: Ok(report.clone()) };
        let surveyor = &node.consensus.surveyor;
        surveyor.survey_once(&mut BTreeMap::new(), &|_, _| vec![answer.clone()]).expect("listens");

        assert_eq!(node.consensus.cluster_id().is_some(), is_created, "{address}");
        assert_eq!(surveyor.answer(&report).is_err(), is_partitioned);
    }
}

/// The rest of the other cluster may be running out of this node's reach.
#[test]
fn a_warning_outlives_the_data_of_the_node_that_gave_it_but_changes_its_advice() {
    let used = start_and_empty_again(&ModelDisk::default()).consensus;
    let unused = start_listening();
    unused.creation.create_alone("h:1").expect("the disk is healthy");

    for creator in [used, unused] {
        let handler = &creator.peer_handler;
        let recipient = HelloRecipient::Node(LOST_ID);
        let warning = Hello { address: "h:2".into(), recipient, ..hello_from(2) };
        handler.clone().apply_verdict(&warning, Verdict::ClusterIdMismatch).expect("it replies");

        for (address, advice) in
            [("h:3", "'Rejoining a cluster'"), ("h:2", "restart h:1 and keep its data directory")]
        {
            let join = Hello { address: address.into(), cluster_id: None, ..hello_from(4) };
            handler.clone().apply_verdict(&join, Verdict::Member).expect_err("no node is admitted");

            let reason = creator.reason_not_ready().expect("the warning stays").to_string();
            assert!(reason.contains(advice), "{reason}");
        }
    }
}
