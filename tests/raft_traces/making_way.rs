//! A leader that is of no use makes way: it abstains, and tells its followers that it has gone.
//!
//! In these traces, node 1 begins as the leader. `lost_requests.rs` has the cases in which only one
//! follower loses requests.

use kvstore::internals::base::NodeId;
use kvstore::internals::consensus::StateTransfer;
use kvstore::internals::peers::PeerRequest;

use crate::cluster::{Cluster, HEARTBEAT_INTERVAL_MS};
use crate::lost_requests::transfer_until_merge_is_sent;
use crate::machine::ELECTION_TIMEOUT_MS;

/// The link's timeout is 5 s, so this stands for an election timeout of 10 s.
const LINK_TIMEOUT_MS: u64 = ELECTION_TIMEOUT_MS / 2;

/// Node 1 has the longest log, so it would win any election that it started first.
#[test]
fn a_leader_whose_entries_reach_no_majority_lets_a_follower_win() {
    let mut cluster = Cluster::with_leader(3);
    step_down_after_lost_entries(&mut cluster, &[2, 3]);

    // The link's own heartbeats keep the followers from timing out, until the notices arrive.
    cluster.run_timers(1, ELECTION_TIMEOUT_MS);
    for follower in [2, 3] {
        cluster.node_mut(follower).record_contact(1);
        deliver_late_notice(&mut cluster, follower);
    }
    cluster.run_timers(2, 2 * HEARTBEAT_INTERVAL_MS).tick(1);

    assert!(!is_campaigning(&cluster, 1));
    assert!(cluster.request_vote(2, 3), "node 3 grants the pre-vote");
    assert!(cluster.request_vote(2, 3), "node 3 grants the vote");
    cluster.replicate(2, &[3]).put(2, "small").replicate(2, &[3]);
    assert_eq!(cluster.commit_index(3), cluster.node(2).log().last().index);
}

/// The others may be unable to elect one of themselves.
#[test]
fn an_abstention_ends_after_five_election_timeouts() {
    let mut cluster = Cluster::with_leader(3);
    step_down_after_lost_entries(&mut cluster, &[2, 3]);

    cluster.run_timers(1, 5 * ELECTION_TIMEOUT_MS - HEARTBEAT_INTERVAL_MS);
    assert!(!is_campaigning(&cluster, 1));

    cluster.run_timers(1, HEARTBEAT_INTERVAL_MS);
    assert!(is_campaigning(&cluster, 1));
}

/// Node 2 is down, so there can be no leader without node 1.
#[test]
fn a_leader_does_not_abstain_because_of_a_single_follower() {
    let mut cluster = Cluster::with_leader(3);
    step_down_after_lost_entries(&mut cluster, &[3]);

    cluster.tick(1);

    assert!(is_campaigning(&cluster, 1));
}

/// Node 3 answers the first steps of each new transfer, and so is never silent for long.
#[test]
fn the_replies_of_a_stuck_transfer_do_not_keep_a_leader_if_a_majority_loses_requests() {
    let mut cluster = with_two_losses_to_each_follower();

    for _ in 0..3 {
        if cluster.is_leader(1) {
            lose_entries_and_merge(&mut cluster);
        }
    }

    assert!(!cluster.is_leader(1));
    assert!(!is_campaigning(cluster.tick(1), 1));
}

/// A transfer can take far longer than an election timeout, and accepts no entries until it ends.
#[test]
fn transferred_data_makes_up_for_lost_requests() {
    let mut cluster = with_two_losses_to_each_follower();
    let mut transfer = StateTransfer::default();

    loop {
        let requests = cluster.append(1, 3).send_transfer_step(1, 3, &mut transfer);
        cluster.deliver_transfer_step(1, 3, &mut transfer, &requests);
        if matches!(requests[..], [PeerRequest::Merge(_)]) {
            break;
        }
    }
    cluster.append(1, 3).send_transfer_step(1, 3, &mut transfer);

    assert!(cluster.run_timers(1, 10 * ELECTION_TIMEOUT_MS).is_leader(1));
}

/// Node 2 reaches only node 1, whose idle link keeps restarting its election timer.
#[test]
fn a_follower_that_cannot_reach_the_successor_gives_up_its_deposed_leader() {
    let mut cluster = with_deposed_leader();
    cluster.wait(ELECTION_TIMEOUT_MS).node_mut(2).record_contact(1);
    assert_eq!(cluster.node(2).leader(), Some(1));

    deliver_late_notice(&mut cluster, 2);

    assert_eq!(cluster.node(2).leader(), None);
    assert_eq!(cluster.node(1).due_notice(2), None, "one reply is enough");
}

/// Otherwise the demo would show a campaign of node 2 in an ordinary change of leader.
#[test]
fn a_follower_that_hears_the_successor_within_an_election_timeout_does_not_campaign() {
    let mut cluster = with_deposed_leader();
    cluster.wait(ELECTION_TIMEOUT_MS - 2 * HEARTBEAT_INTERVAL_MS).append(3, 2);
    assert_eq!(cluster.node(1).due_notice(2), None);

    deliver_late_notice(cluster.wait(HEARTBEAT_INTERVAL_MS), 2);

    cluster.run_timers(2, ELECTION_TIMEOUT_MS / 2);
    assert_eq!(cluster.node(2).leader(), Some(3));
}

/// A follower that has not heard of the new term yet would give up a leader that works.
#[test]
fn a_leader_that_is_elected_again_sends_no_notice() {
    let mut cluster = with_deposed_leader();

    cluster.replicate(3, &[1]).elect(1, &[4, 5]);

    assert_eq!(cluster.node(1).due_notice(2), None);
}

/// Starts five nodes. Node 3 has just deposed node 1, but node 2 has heard nothing of that.
fn with_deposed_leader() -> Cluster {
    let mut cluster = Cluster::with_leader(5);
    cluster.elect(3, &[4, 5]).append(3, 1);
    assert_eq!(cluster.node(1).leader(), Some(3));
    cluster
}

/// Starts three nodes. Node 2 has lost an entry twice, and node 3 the data of its transfer.
fn with_two_losses_to_each_follower() -> Cluster {
    let mut cluster = Cluster::with_lagging_follower();
    for _ in 0..2 {
        lose_entries_and_merge(&mut cluster);
    }
    cluster
}

fn lose_entries_and_merge(cluster: &mut Cluster) {
    cluster.send(1, 2);
    transfer_until_merge_is_sent(cluster);
    time_out_links(cluster, &[2, 3]);
}

/// Loses each AppendEntries to `followers`, until the moment at which node 1 steps down.
fn step_down_after_lost_entries(cluster: &mut Cluster, followers: &[NodeId]) {
    cluster.put(1, "large");
    for _ in 0..2 {
        for &follower in followers {
            cluster.send(1, follower);
        }
        time_out_links(cluster, followers);
    }

    for _ in 0..ELECTION_TIMEOUT_MS / HEARTBEAT_INTERVAL_MS {
        assert!(cluster.is_leader(1));
        cluster.run_timers(1, HEARTBEAT_INTERVAL_MS);
    }
    assert!(!cluster.is_leader(1));
}

fn time_out_links(cluster: &mut Cluster, followers: &[NodeId]) {
    cluster.run_timers(1, LINK_TIMEOUT_MS);
    for &follower in followers {
        cluster.node_mut(1).handle_link_failure(follower);
    }
}

fn deliver_late_notice(cluster: &mut Cluster, follower: NodeId) {
    let term = cluster.node(1).due_notice(follower).expect("a notice is due");
    cluster.node_mut(follower).handle_notice(1, term);
    cluster.node_mut(1).handle_notice_reply(follower, term);
}

fn is_campaigning(cluster: &Cluster, id: NodeId) -> bool {
    cluster.node(id).role().as_str() == "candidate"
}
