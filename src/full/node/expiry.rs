//! Active expiry: the thread that frees the memory of expired values.
//!
//! [`Node::start`](super::Node::start) runs [`run`] on the thread `expiry`. The function decides
//! only when to take the next step and at what [`Pace`], and has no state and no lock. The
//! replication mode decides how many shards a step covers and what has expired in them, and removes
//! it.
//!
//! A web application stores a million sessions that expire after an hour, and never reads most of
//! them again. A read checks the expiry of its own key, so it does not need this thread to be
//! correct. But without the thread, the unread sessions would stay in memory forever.

use std::ops::Range;
use std::time::{Duration, Instant};

use super::Node;
use super::memory_limit::MemoryLimit;
use crate::base::metrics::{self, Metrics};
use crate::base::thread_group::ThreadGroup;
use crate::store::digest::SHARDS;
use crate::store::expiry::Pace;

/// The pause between two passes over the shards.
const PASS_INTERVAL: Duration = Duration::from_millis(500);

/// A step is followed by a pause only if it took longer than this. Checking a shard in which
/// nothing has expired takes less.
const THROTTLE_THRESHOLD: Duration = Duration::from_micros(20);

/// Makes room on a node with `--max-memory`, before it serves clients.
///
/// Recovery loads expired values too, and they may fill the limit. The node would refuse writes
/// until [`run`] gets to them, and meanwhile its links would fill its peers with those values.
///
/// The links are already running, because only peers can confirm a member's clock. If the node may
/// not remove values yet, for lack of that or of a Raft election, this leaves them to [`run`].
pub(super) fn run_first_pass(node: &Node) {
    if node.memory_limit.is_none() {
        return;
    }

    let mut shards = 0..SHARDS;
    while !shards.is_empty() {
        let count = node.replicator.expire(node, &mut shards, Pace::Urgent);
        metrics::add(&node.metrics.expired, count as u64);
    }
}

/// Visits the shards again and again, until `threads` is cancelled. `expire_next` takes one step,
/// as [`Replicator::expire`](super::mode::Replicator::expire) describes.
///
/// Each pass also polls the peers for the memory limit, which saves a thread for that purpose.
pub(super) fn run(
    threads: &ThreadGroup,
    memory_limit: Option<&MemoryLimit>,
    metrics: &Metrics,
    expire_next: impl Fn(&mut Range<usize>, Pace) -> usize,
) {
    while threads.sleep(PASS_INTERVAL) {
        let mut pace = Pace::Economical;
        if let Some(limit) = memory_limit {
            limit.poll_peers();
            pace = limit.choose_expiry_pace();
        }

        let mut shards = 0..SHARDS;
        while !shards.is_empty() {
            let started_at = Instant::now();
            let count = expire_next(&mut shards, pace);
            let elapsed = started_at.elapsed();
            metrics::add(&metrics.expired, count as u64);

            // Work at most half of the time, so that clients hardly notice when a million values
            // expire at once. Longer pauses would let a busy cache fill up with expired values.
            if elapsed > THROTTLE_THRESHOLD {
                threads.sleep(elapsed);
            }
            if threads.is_cancelled() {
                return;
            }
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::base::clock::cluster_time_ms;
    use crate::command::operation::Operation;
    use crate::config::Configuration;
    use crate::node::{ConnectionState, Record, Version};
    use crate::store::digest::{key_hash, shard_of};
    use crate::store::tests::fill_and_search_first_shard;

    /// Returns a node in eventual mode that has no `expiry` thread.
    fn node_without_thread() -> Node {
        let node = Node::new(Configuration::default());
        node.serving.open();
        node
    }

    /// Runs the loop of the `expiry` thread for one pass that removes nothing. Returns its pace.
    pub(crate) fn run_empty_pass(node: &Node) -> Pace {
        let threads = ThreadGroup::default();
        let chosen_pace = Cell::new(None);

        run(&threads, node.memory_limit.as_ref(), &node.metrics, |shards, pace| {
            shards.start = shards.end;
            chosen_pace.set(Some(pace));
            threads.cancel();
            0
        });
        chosen_pace.get().expect("the pass has taken a step")
    }

    /// Makes the first shard so large that its next search is up to ten seconds away.
    pub(crate) fn postpone_removal(node: &Node) {
        fill_and_search_first_shard(&node.store);
    }

    /// Returns a key in the shard that [`postpone_removal`] fills.
    pub(crate) fn key_with_late_removal() -> String {
        let mut keys = (0..u32::MAX).map(|number| format!("lock{number}"));
        keys.find(|key| shard_of(key_hash(key.as_bytes())) == 0).unwrap()
    }

    /// Reads the keys `expired` and `live` singly, together and in a listing.
    pub(crate) fn assert_only_live_is_readable(node: &Node, state: &mut ConnectionState) {
        let keys: [&[u8]; 2] = [b"expired", b"live"];

        let singly = keys.map(|key| node.get(key, state, |value| value.is_some()).unwrap());
        assert_eq!(singly, [false, true]);

        let mut together = [false; 2];
        node.get_many(&keys, state, &mut |index, value| {
            together[index] = value.is_some();
            Ok(())
        })
        .unwrap();
        assert_eq!(together, [false, true]);

        assert_eq!(node.keys(b"*", state).unwrap(), [Box::from(keys[1])]);
    }

    #[test]
    fn no_read_returns_an_expired_value_that_is_still_stored() {
        let node = node_without_thread();
        let version = Version { time: 1, origin: 1 };
        for (key, expiry_ms) in [("expired", Some(1)), ("live", None)] {
            let record = Record { version, key: key.as_bytes(), value: Some(b"v"), expiry_ms };
            node.store.apply_record(&record);
        }

        assert_only_live_is_readable(&node, &mut ConnectionState::default());
    }

    /// Without a limit, expired values refuse no write, so they must not delay the start.
    #[test]
    fn only_a_node_with_a_memory_limit_removes_values_before_it_serves() {
        let version = Version { time: 1, origin: 1 };

        // Enough for every shard to have some.
        let key_count = 20 * SHARDS as u64;

        for (memory_bytes_max, removed_count) in [(0, 0), (100_000, key_count)] {
            let node = Node::new(Configuration { memory_bytes_max, ..Configuration::default() });
            for number in 0..key_count {
                let key = &number.to_be_bytes();
                let expired = Record { version, key, value: Some(b"v"), expiry_ms: Some(1) };
                node.store.apply_record(&expired);
            }

            run_first_pass(&node);

            assert_eq!(metrics::read(&node.metrics.expired), removed_count);
        }
    }

    #[test]
    fn a_pass_is_urgent_only_if_the_node_needs_room() {
        let value = [b'v'; 900];

        for (memory_bytes_max, pace) in
            [(0, Pace::Economical), (100_000, Pace::Economical), (1_000, Pace::Urgent)]
        {
            let node = Node::new(Configuration { memory_bytes_max, ..Configuration::default() });
            node.serving.open();
            node.execute(&Operation::put(b"k", &value), &mut ConnectionState::default()).unwrap();

            assert_eq!(run_empty_pass(&node), pace, "--max-memory {memory_bytes_max}");
        }
    }

    #[test]
    fn a_pass_searches_a_large_shard_for_one_key_only_if_that_is_urgent() {
        let node = node_without_thread();
        let searched_at_ms = fill_and_search_first_shard(&node.store);

        let count = node.replicator.expire(&node, &mut (0..1), Pace::Economical);

        // On a very busy machine, the search may have become overdue.
        let is_in_time = cluster_time_ms() < searched_at_ms + 5_000;
        if is_in_time {
            assert_eq!(count, 0);
            assert_eq!(node.replicator.expire(&node, &mut (0..1), Pace::Urgent), 1);
        }
    }
}
