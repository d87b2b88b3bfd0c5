//! Tests of the change queues, alone and with concurrent writers.

use std::thread;

use super::*;
use crate::store::version::HybridClock;

/// Publishes one change for each timestamp.
fn publish(feed: &ChangeFeed, timestamps: &[Timestamp]) {
    for timestamp in timestamps {
        feed.publish(b"key", false, || *timestamp);
    }
}

/// Takes all changes, and returns their timestamps.
fn drain(queue: &mut ChangeQueue) -> Result<Vec<Timestamp>, Gap> {
    let mut timestamps = Vec::new();
    while let Some(change) = queue.take()? {
        timestamps.push(change.timestamp);
    }
    Ok(timestamps)
}

#[test]
fn each_queue_gets_every_change_after_it_subscribed() {
    let feed = ChangeFeed::new(10);
    let mut early = feed.subscribe();
    publish(&feed, &[10, 20]);
    let mut late = feed.subscribe();
    publish(&feed, &[30]);

    assert_eq!(drain(&mut early), Ok(vec![10, 20, 30]));
    assert_eq!(drain(&mut late), Ok(vec![30]));
    assert_eq!(early.position(), feed.end());
    assert_eq!(late.position(), feed.end());
}

#[test]
fn a_full_queue_evicts_its_oldest_changes_and_reports_the_gap() {
    let feed = ChangeFeed::new(2);
    let mut slow = feed.subscribe();
    let mut fast = feed.subscribe();
    for timestamp in [10, 20, 30, 40, 50] {
        publish(&feed, &[timestamp]);
        assert_eq!(drain(&mut fast), Ok(vec![timestamp]));
    }

    let backlog = feed.backlog(&slow.counters(), slow.position().offset);
    assert_eq!(backlog, Backlog { queued: 2, evicted: 3 });

    let gap = Gap { end: Checkpoint { offset: ChangeOffset(3), timestamp: 39 } };
    assert_eq!(drain(&mut slow), Err(gap));
    assert_eq!(drain(&mut slow), Err(gap), "the gap stays until it is skipped");

    slow.skip_to(gap.end);
    assert_eq!(drain(&mut slow), Ok(vec![40, 50]));
}

#[test]
fn a_gap_after_a_peeked_change_is_reported() {
    let feed = ChangeFeed::new(1);
    let mut queue = feed.subscribe();
    publish(&feed, &[10]);
    assert_eq!(queue.peek(1).count(), 1);
    publish(&feed, &[20, 30]);

    assert!(drain(&mut queue).is_err());
    assert_eq!(queue.position(), Checkpoint { offset: ChangeOffset(1), timestamp: 10 });
}

#[test]
fn skipping_keeps_the_changes_after_the_checkpoint() {
    let feed = ChangeFeed::new(10);
    let mut queue = feed.subscribe();
    publish(&feed, &[10, 20]);
    let checkpoint = feed.end();
    publish(&feed, &[30, 40]);

    queue.skip_to(checkpoint);
    assert_eq!(drain(&mut queue), Ok(vec![30, 40]));
}

#[test]
fn long_keys_are_limited_by_their_bytes() {
    const SHORT: &[u8] = &[b'k'; 100];
    const LONG: &[u8] = &[b'k'; 64 * 1024];

    // The last long key has to evict ten short ones, and the short key after it a long one.
    let keys_that_fit = LONG_KEY_BYTES_MAX / LONG.len();
    let keys = [vec![SHORT; 10], vec![LONG; keys_that_fit], vec![SHORT]].concat();
    let feed = ChangeFeed::new(usize::MAX);
    let mut queue = feed.subscribe();

    // The second pass shows that skipped changes no longer count towards the limit.
    for _ in 0..2 {
        for key in &keys {
            let timestamp = feed.end().timestamp + 1;
            feed.publish(key, false, || timestamp);
        }
        assert_eq!(queue.len(), keys_that_fit);

        let gap = drain(&mut queue).expect_err("the evicted changes leave a gap");
        assert_eq!(gap.end.offset, ChangeOffset(feed.end().offset.0 - keys_that_fit as u64));
        queue.skip_to(feed.end());
    }
}

#[test]
fn a_checkpoint_covers_no_later_write() {
    let feed = ChangeFeed::new(10);
    let mut queue = feed.subscribe();
    publish(&feed, &[10, 20]);

    queue.take().unwrap();
    assert_eq!(feed.covered_until(queue.position(), || 99), 10);

    queue.take().unwrap();
    assert_eq!(feed.covered_until(queue.position(), || 99), 99);
}

#[test]
fn no_write_can_start_while_a_fresh_timestamp_is_taken() {
    let feed = ChangeFeed::new(10);
    let timestamp = feed.covered_until(feed.end(), || {
        assert!(feed.state.try_lock().is_err());
        99
    });
    assert_eq!(timestamp, 99);
}

#[test]
fn a_worker_wakes_for_a_change_even_if_it_has_peeked_at_it() {
    let feed = ChangeFeed::new(10);
    let mut queue = feed.subscribe();

    let mut select = Select::new();
    assert!(queue.prepare_to_sleep(&mut select));
    assert!(select.try_ready().is_err());
    publish(&feed, &[10]);
    assert!(select.try_ready().is_ok());

    assert_eq!(queue.peek(1).count(), 1);
    assert!(!queue.prepare_to_sleep(&mut Select::new()));
}

#[test]
fn dropping_a_queue_unsubscribes_only_that_queue() {
    let feed = ChangeFeed::new(10);
    let mut kept = feed.subscribe();
    drop(feed.subscribe());
    assert_eq!(lock(&feed.state).subscribers.len(), 1);

    publish(&feed, &[10]);
    assert_eq!(drain(&mut kept), Ok(vec![10]));
}

#[test]
fn concurrent_writes_arrive_in_timestamp_order_or_leave_a_gap() {
    const WRITERS: u64 = 4;
    const WRITES_EACH: u64 = 20_000;
    let feed = ChangeFeed::new(16);
    let clock = HybridClock::default();
    let mut queue = feed.subscribe();

    thread::scope(|scope| {
        for _ in 0..WRITERS {
            scope.spawn(|| {
                for _ in 0..WRITES_EACH {
                    feed.publish(b"key", false, || clock.next_timestamp(0, 0));
                }
            });
        }

        // With the wall clock at 0, the clock simply counts, so write n has timestamp n.
        while queue.position().offset < ChangeOffset(WRITERS * WRITES_EACH) {
            let previous = queue.position();
            assert_eq!(previous.timestamp, previous.offset.0);

            match queue.take() {
                Ok(Some(change)) => assert_eq!(change.timestamp, previous.timestamp + 1),
                Ok(None) => thread::yield_now(),
                Err(gap) => queue.skip_to(gap.end),
            }
        }
    });
}
