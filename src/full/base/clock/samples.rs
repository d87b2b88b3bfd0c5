//! The vote that turns samples of several wall clocks into one cluster time.
//!
//! Suppose that the local clock reads 13:00, and two peers report 12:00. Two of three clocks agree,
//! so cluster time is 12:00. In general, the first of these rules that applies decides:
//!
//! 1. *Majority.* If a majority of the clocks that answer agree, use their time. Unless the node
//!    has no peers, that takes at least two clocks. Absent members do not count against the
//!    majority, or a cluster with half of its nodes down could not correct a clock.
//! 2. *Established time.* If the current cluster time is *established*, keep it. It came out of an
//!    earlier vote, so it also speaks for the members that are absent now. But a suspend makes that
//!    time too early. So a node that may have been suspended keeps it only while it waits for its
//!    peers' clocks.
//! 3. *Median.* Otherwise use the median. Of two middle clocks, take the earlier one, because it is
//!    safer to expire a value late than early.
//!
//! Nothing here reads a clock: the caller passes the time in.

use std::collections::{BTreeMap, BTreeSet};

use super::{CONFIRMATION_TIMEOUT_MS, ClockOffset, within_tolerance};

/// What a node knows about its peers' clocks, and what it remembers from earlier votes.
#[derive(Debug)]
pub(super) struct ClockSamples {
    /// The clock of each other member, by address. `None` while that member has not answered.
    peers: BTreeMap<String, Option<ClockOffset>>,

    /// Whether the node is still waiting for enough samples after startup or a jump.
    is_waiting: bool,
    /// The monotonic time at which that wait ends at the latest.
    wait_deadline_ms: i64,

    /// Whether only a majority can change the cluster time. This is set when a peer's clock took
    /// part in choosing the time, or when the node has been running alone for a while.
    is_established: bool,
    /// Set when the local clock jumps. If the cause was a suspend, the monotonic clock has stopped
    /// for a while, and the cluster time derived from it is now too early.
    may_have_slept: bool,

    /// How often the local clock has jumped.
    pub(super) jumps: u64,
    /// Whether the last log line about the local clock said that it is wrong.
    pub(super) is_skew_logged: bool,
}

/// The outcome of a vote.
pub(super) struct ClockChoice {
    /// The time to use.
    pub(super) cluster_offset: ClockOffset,
    /// The latest time that may be correct.
    pub(super) upper_offset: ClockOffset,
}

impl ClockSamples {
    /// Creates the state of a node that starts at `monotonic_ms`.
    pub(super) fn new(monotonic_ms: i64) -> Self {
        ClockSamples {
            peers: BTreeMap::new(),
            is_waiting: true,
            wait_deadline_ms: monotonic_ms + CONFIRMATION_TIMEOUT_MS,
            is_established: false,
            may_have_slept: false,
            jumps: 0,
            is_skew_logged: false,
        }
    }

    pub(super) fn peer_offset(&self, address: &str) -> Option<ClockOffset> {
        self.peers.get(address).copied().flatten()
    }

    /// Stores a peer's sample. An unknown address becomes a member.
    pub(super) fn record(&mut self, address: &str, offset: ClockOffset) {
        self.peers.insert(address.to_string(), Some(offset));
    }

    pub(super) fn clear(&mut self, address: &str) {
        if let Some(sample) = self.peers.get_mut(address) {
            *sample = None;
        }
    }

    /// Replaces the set of other members, keeping the samples of those that remain.
    pub(super) fn set_members(&mut self, members: &BTreeSet<&str>) {
        let mut peers = BTreeMap::new();
        for address in members {
            peers.insert(address.to_string(), self.peer_offset(address));
        }
        self.peers = peers;
    }

    /// Starts a new wait for samples, because the local wall clock has jumped.
    pub(super) fn on_local_jump(&mut self, monotonic_ms: i64) {
        self.jumps += 1;
        self.is_waiting = true;
        self.wait_deadline_ms = monotonic_ms + CONFIRMATION_TIMEOUT_MS;

        // Offsets are relative to the monotonic clock, so a suspend makes all of them wrong.
        self.may_have_slept = true;
        for sample in self.peers.values_mut() {
            *sample = None;
        }
    }

    /// Whether the last vote has kept a time that a suspend may have made too early.
    pub(super) fn may_have_slept(&self) -> bool {
        self.may_have_slept
    }

    /// Returns the monotonic time of the last jump, or of the start if there was none.
    pub(super) fn wait_started_ms(&self) -> i64 {
        self.wait_deadline_ms - CONFIRMATION_TIMEOUT_MS
    }

    /// Marks the time as established if the node has no peers and its wait has timed out.
    /// Otherwise, the first node to join could drag a long-running node back to an earlier time.
    pub(super) fn establish_if_long_alone(&mut self, monotonic_ms: i64) {
        if self.peers.is_empty() && monotonic_ms >= self.wait_deadline_ms {
            self.is_established = true;
        }
    }

    /// Returns when the wait for samples times out, or `None` if the time counts as confirmed.
    pub(super) fn confirmation_deadline_ms(&self) -> Option<i64> {
        let is_unconfirmed = self.is_waiting && !self.peers.is_empty();
        is_unconfirmed.then_some(self.wait_deadline_ms)
    }

    /// Holds the vote. `local` is this machine's wall clock, and `current` the cluster time so far.
    pub(super) fn choose(
        &mut self,
        local: ClockOffset,
        current: ClockOffset,
        monotonic_ms: i64,
    ) -> ClockChoice {
        let mut clocks: Vec<ClockOffset> = self.peers.values().flatten().copied().collect();

        // After a suspend, `current` would lag behind every peer. So one peer that still agrees
        // with it shows that the local clock was merely set.
        if clocks.iter().any(|&peer| within_tolerance(peer, current)) {
            self.may_have_slept = false;
        }

        clocks.push(local);
        clocks.sort_unstable();
        let clock_count = clocks.len();
        let member_count = self.peers.len() + 1;

        if monotonic_ms >= self.wait_deadline_ms || has_enough_samples(&clocks, member_count) {
            self.is_waiting = false;
        }

        // The local clock is not a majority on its own, unless this is the only member.
        let majority = (clock_count / 2 + 1).max(member_count.min(2));
        let majority_agrees = any_group_agrees(&clocks, majority);

        // Without a majority, the node cannot tell which clock is right. The upper bound then
        // allows for the local clock and for the median (of two middle clocks, the later one).
        let latest_plausible = clocks[clock_count / 2].max(local);

        // Without a majority, keep the established time.
        let trusts_current = self.is_established && (self.is_waiting || !self.may_have_slept);
        if !majority_agrees && trusts_current {
            // Absent members may still agree with `current`. So after the wait, the upper bound
            // follows the clocks that answer only if no member is absent.
            let may_raise_bound = self.is_waiting || clock_count == member_count;
            let upper_offset = if may_raise_bound { latest_plausible } else { current };
            return ClockChoice { cluster_offset: current, upper_offset };
        }

        // The median serves the majority rule too, because a majority that agrees includes it.
        self.is_established = clock_count > 1;
        self.may_have_slept = false;
        let median = clocks[(clock_count - 1) / 2];
        let upper_offset = if majority_agrees { median } else { latest_plausible };
        ClockChoice { cluster_offset: median, upper_offset }
    }
}

/// Whether a node can stop waiting for samples: all members have answered, or half of them (and at
/// least two) agree. `sorted_clocks` includes the local clock.
fn has_enough_samples(sorted_clocks: &[ClockOffset], member_count: usize) -> bool {
    // A node that knows no peers may learn of some in a moment, so its wait stays open.
    if member_count == 1 {
        return false;
    }

    let half = member_count.div_ceil(2).max(2);
    sorted_clocks.len() == member_count || any_group_agrees(sorted_clocks, half)
}

/// Whether some `size` clocks all agree with each other. The clocks are sorted, so it is enough to
/// compare the first and the last of each run of neighbours.
fn any_group_agrees(sorted_clocks: &[ClockOffset], size: usize) -> bool {
    sorted_clocks.windows(size).any(|group| within_tolerance(group[0], group[size - 1]))
}
