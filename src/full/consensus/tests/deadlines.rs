//! A write that gets its turn just before its deadline, as the writes of an overloaded cluster do.
//!
//! The driver reads the real clock, so these tests let real time pass. But the machine's speed does
//! not decide the verdict: a test that has missed its moment starts again.

use std::assert_matches;

use super::clients::{TestClient, assert_fails_with, plain_set, write};
use super::links::{TestLink, elect, follow_node_2, follower_of_node_2};
use super::*;
use crate::consensus::clients::forward::REPLY_GRACE;
use crate::consensus::clients::forward_queue::{LeaderOutcome, LeaderRequest};
use crate::consensus::state_machine::request::Proposal;

/// Calls `attempt` with ever longer timeouts, until it returns something.
fn retry_until_in_time<T>(attempt: impl Fn(Duration) -> Option<T>) -> T {
    let mut timeout = Duration::from_millis(400);
    wait_for("an attempt that is in time", || {
        let result = attempt(timeout);
        timeout *= 2;
        result
    })
}

/// Forwards a write, and calls `reply` on its link soon after the write's deadline.
fn forward_with_late_reply(reply: fn(&mut TestLink)) -> LeaderOutcome {
    retry_until_in_time(|timeout| {
        let (follower, mut link) = follower_of_node_2(&ModelDisk::default());
        let mut proposal = Proposal::default();
        proposal.push(&plain_set(b"k", b"1"));
        let request = LeaderRequest::Propose(Arc::new(proposal));

        let deadline = Instant::now() + timeout;
        let client = TestClient::spawn(&follower, move |consensus| {
            Ok(consensus.forwarder.send_to_leader(&request, deadline))
        });
        let is_in_flight = wait_for("the write to be sent or to time out", || {
            if client.is_finished() { Some(false) } else { link.try_receive().map(|_| true) }
        });
        if !is_in_flight {
            return None;
        }

        let reply_at = deadline + REPLY_GRACE / 3;
        thread::sleep(reply_at.saturating_duration_since(Instant::now()));
        reply(&mut link);
        let is_within_grace = Instant::now() < deadline + REPLY_GRACE;

        let outcome = client.wait_for_result().expect("the closure cannot fail");
        assert!(deadline.elapsed() < TEST_TIMEOUT / 2, "the grace is as long as a request timeout");
        is_within_grace.then_some(outcome)
    })
}

#[test]
fn a_write_that_has_waited_for_room_gets_a_whole_timeout_for_its_commit() {
    retry_until_in_time(|timeout| {
        let leader = TestNode::with_request_timeout(timeout);
        follow_node_2(&leader);
        elect(&leader, &mut TestLink::connect(&leader, 3));
        let driver = &leader.consensus.driver;

        // One unapplied entry fills a log whose budget is one byte.
        write(&leader, b"filler", &mut leader.consensus.new_batch());
        driver.change_replica(|replica| replica.set_retained_log_bytes(1));
        let client = TestClient::spawn(&leader, |consensus| {
            let mut batch = consensus.new_batch();
            batch.write(&plain_set(b"k", b"1"))?;
            batch.finish()
        });

        thread::sleep(timeout / 2);
        let has_lacked_room = leader.consensus.forwarder.waiting_line().has_blocked_write();
        let room_made_at = Instant::now();
        driver.change_replica(|replica| replica.set_retained_log_bytes(RETAINED_LOG_BYTES));

        // No follower replies, so the client waits for the commit as long as it may.
        let result = client.wait_for_result();
        let commit_wait = room_made_at.elapsed();
        let is_in_log = driver.with_store_replica(|replica| replica.find_unapplied(b"k").is_some());
        if !has_lacked_room || !is_in_log {
            return None;
        }

        assert_fails_with(result, "outcome unknown");
        assert!(commit_wait >= timeout, "the commit had only {commit_wait:?} of {timeout:?}");
        Some(())
    });
}

#[test]
fn a_write_in_flight_at_its_deadline_learns_that_it_was_appended() {
    let outcome = forward_with_late_reply(|link| link.report_appended(2));

    assert_matches!(outcome, LeaderOutcome::Appended { .. });
}

#[test]
fn a_write_in_flight_at_its_deadline_learns_that_it_was_declined() {
    let outcome = forward_with_late_reply(TestLink::decline);

    assert_matches!(outcome, LeaderOutcome::NotAccepted);
}

#[test]
fn a_write_in_flight_stays_in_doubt_if_no_reply_comes() {
    let outcome = forward_with_late_reply(|_| ());

    assert_matches!(outcome, LeaderOutcome::Unknown);
}
