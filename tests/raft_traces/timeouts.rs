//! When exactly a leader steps down, and when a follower campaigns.

use crate::cluster::Cluster;
use crate::machine::ELECTION_TIMEOUT_MS;

/// An early election starts within this time after the leader's connection has closed.
const EARLY_ELECTION_MS_MAX: u64 = 150;

/// Far longer than any timeout.
const LONG_TIME_MS: u64 = 20_000;

#[test]
fn timeouts_double_with_each_failed_election_up_to_5_seconds() {
    const BACKOFF_MS_MAX: u64 = 5_000;
    let mut cluster = Cluster::new(3);

    let mut longest_ms = 0;
    for _ in 0..30 {
        cluster.time_out(1);
        longest_ms = longest_ms.max(cluster.timeout_ms(1));
    }

    // The random part can double the timeout.
    assert!((BACKOFF_MS_MAX..=2 * BACKOFF_MS_MAX).contains(&longest_ms), "{longest_ms}");
}

#[test]
fn a_reply_from_one_of_two_followers_is_a_quorum() {
    let mut cluster = Cluster::with_leader(3);

    for _ in 0..50 {
        cluster.append(1, 2).tick(1);
        assert!(cluster.is_leader(1));
    }
}

/// Packets may be dropped without any error. A heartbeat in flight must not keep the leader in
/// office, or its clients would wait for good.
#[test]
fn a_leader_steps_down_two_timeouts_after_the_last_reply_and_campaigns_at_once() {
    let mut cluster = Cluster::with_leader(3);
    cluster.send(1, 2);

    assert!(cluster.run_timers(1, 1_700).is_leader(1));
    assert!(!cluster.run_timers(1, 200).is_leader(1));

    // The pre-vote tells a follower that it has no leader, so it need not wait for its timeout.
    cluster.request_vote(1, 2);
    assert_eq!(cluster.node(2).leader(), None);
    assert!(cluster.timeout_ms(2) < EARLY_ELECTION_MS_MAX);
}

/// The leader sends no heartbeat while it waits for a reply, so a slow fsync looks like silence.
#[test]
fn an_append_that_waits_for_the_disk_counts_as_contact_with_the_leader() {
    let mut cluster = Cluster::with_leader(3);
    let request = cluster.send(1, 2);
    cluster.node_mut(2).begin_append();
    cluster.node_mut(2).handle_append_entries(1, &request).unwrap();

    cluster.wait(LONG_TIME_MS);
    assert!(cluster.timeout_ms(2) > 0, "the timer's thread would spin");
    cluster.tick(2);
    assert!(cluster.node_mut(2).next_request_vote(3).is_none(), "node 2 campaigns");

    cluster.node_mut(2).end_append(1);
    cluster.time_out(2);
    assert!(cluster.node_mut(2).next_request_vote(3).is_some());
}

#[test]
fn a_broken_connection_to_the_leader_triggers_one_early_election() {
    let mut cluster = Cluster::with_leader(3);

    cluster.node_mut(2).handle_inbound_closed(1);
    assert!(cluster.timeout_ms(2) < EARLY_ELECTION_MS_MAX);

    cluster.wait(EARLY_ELECTION_MS_MAX).tick(2);
    assert!(!cluster.request_vote(2, 3), "node 3 still hears from the leader");

    // The next attempt comes after a normal timeout, without backoff.
    assert!((ELECTION_TIMEOUT_MS..=2 * ELECTION_TIMEOUT_MS).contains(&cluster.timeout_ms(2)));
}

#[test]
fn a_leader_that_restarts_at_once_does_not_delay_the_election() {
    let mut cluster = Cluster::with_leader(3);
    for follower in [2, 3] {
        cluster.node_mut(follower).handle_inbound_closed(1);

        // These bytes are the handshake of the new process, which is a follower.
        cluster.node_mut(follower).record_contact(1);
    }

    cluster.wait(EARLY_ELECTION_MS_MAX).tick(2);

    assert!(cluster.request_vote(2, 3));
}

#[test]
fn a_leader_that_only_lost_its_connection_resumes_with_the_next_append() {
    let mut cluster = Cluster::with_leader(3);
    cluster.node_mut(2).handle_inbound_closed(1);

    cluster.append(1, 2);

    assert!(cluster.timeout_ms(2) >= ELECTION_TIMEOUT_MS);
}

#[test]
fn a_former_leader_that_campaigns_does_not_count_as_a_live_leader() {
    let mut cluster = Cluster::with_leader(3);
    cluster.node_mut(1).set_disk_failure(Some("it was slow".into()));
    cluster.node_mut(1).set_disk_failure(None);
    cluster.time_out(1);

    // The bytes of the pre-vote count as contact with node 1, which node 2 takes for its leader.
    cluster.node_mut(2).record_contact(1);

    assert!(cluster.request_vote(1, 2));
}
