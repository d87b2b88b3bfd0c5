//! Keeps one wrong clock from dragging the cluster into the future.
//!
//! [`SkewGuard`] applies `--max-clock-skew` to the timestamps that nodes exchange. The handshake,
//! the links, received batches and the bootstrap ask it. It has no lock, and no state but the
//! node's hybrid clock, which is an atomic.
//!
//! Node C's clock is a year ahead, and a client writes there. If node A accepted that timestamp,
//! A's hybrid clock would jump a year ahead too, and a hybrid clock never goes back. So A refuses
//! C's records, unless most of the cluster is as far ahead as C.
//!
//! A node that starts and reaches only C cannot tell whose clock is wrong. It accepts C's records,
//! and can pass them on.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use super::host::Host;
use crate::base::dates::http_time;
use crate::base::error::{Error, Result};
use crate::base::reason::Cause;
use crate::base::types::{Timestamp, timestamp_to_millis};
use crate::peers::members::list::MemberList;
use crate::store::version::{HybridClock, max_timestamp_within};

/// Decides which timestamps of other nodes may move this node's hybrid clock. Clones share the
/// clock.
#[derive(Clone)]
pub(crate) struct SkewGuard {
    clock: Arc<HybridClock>,
    skew_max: Duration,
    host: Arc<dyn Host>,
}

impl SkewGuard {
    pub(super) fn new(clock: Arc<HybridClock>, skew_max: Duration, host: Arc<dyn Host>) -> Self {
        SkewGuard { clock, skew_max, host }
    }

    /// Returns the hybrid clock.
    pub(super) fn clock(&self) -> &HybridClock {
        &self.clock
    }

    /// Returns the newest timestamp that this node accepts from a peer. That is `--max-clock-skew`
    /// after the latest plausible cluster time, or after its own hybrid clock if that is later.
    pub(super) fn max_accepted_timestamp(&self) -> Timestamp {
        let upper_bound_ms = self.host.clock().upper_bound_ms();
        self.clock.max_accepted_timestamp(upper_bound_ms, self.skew_max)
    }

    /// Fails if this node's hybrid clock is so far ahead that a peer would refuse its writes.
    /// `peer_timestamp` is the one from the peer's HELLO.
    pub(super) fn check_own_clock(&self, peer_timestamp: Timestamp) -> Result<()> {
        let own_timestamp = self.clock.latest();

        // Estimate what `max_accepted_timestamp` returns on the peer.
        let peer_ms = self.host.clock().upper_bound_ms().max(timestamp_to_millis(peer_timestamp));
        if own_timestamp > max_timestamp_within(peer_ms, self.skew_max) {
            return Err(clock_skew_error(own_timestamp));
        }
        Ok(())
    }

    /// Advances the hybrid clock after a member's HELLO, in which it sent `peer_timestamp`.
    pub(super) fn observe_hello(&self, peer_timestamp: Timestamp, members: &MemberList) {
        // One node with a wrong clock must not drag the others into the future.
        if peer_timestamp <= self.max_accepted_timestamp() {
            self.clock.observe(peer_timestamp);
        }

        // But if most of the cluster is already there, this node has to follow. Otherwise it would
        // refuse all their writes.
        if let Some(timestamp) = majority_timestamp(members) {
            self.clock.observe(timestamp);
        }
    }
}

/// Returns the highest timestamp that a majority of the cluster has reached, according to their
/// last HELLOs. This node counts towards the size of the cluster, but not towards the majority, so
/// there is no result with fewer than two other members.
fn majority_timestamp(members: &MemberList) -> Option<Timestamp> {
    let mut timestamps = Vec::new();
    for member in members.nodes() {
        // An in-memory member that has not reported a timestamp may be gone for good.
        if member.last_timestamp > 0 || member.is_durable {
            timestamps.push(member.last_timestamp);
        }
    }

    let cluster_size = timestamps.len() + 1;
    let majority = cluster_size / 2 + 1;
    timestamps.sort_unstable();
    timestamps.into_iter().rev().nth(majority - 1)
}

/// Returns the error for a timestamp that is too far in the future. Both the sender and the
/// receiver show it, so it does not say "this node".
pub(super) fn clock_skew_error(timestamp: Timestamp) -> Error {
    let until = http_time(UNIX_EPOCH + Duration::from_millis(timestamp_to_millis(timestamp)));
    let reason = format!(
        "replication rejected: some writes have timestamps as late as {until}, more than \
         --max-clock-skew in the future. Find the machine whose clock was ahead and correct it \
         (NTP). Keep its node running, because that may have the only copy of these writes, and \
         follow 'Timestamps in the future' in the manual"
    );
    Error::for_peer(Cause::ClockSkew, reason)
}
