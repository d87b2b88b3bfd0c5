//! Readiness: whether clients should be sent to this node.
//!
//! A node whose disk is full still accepts connections, so a load balancer that only checks the
//! port would keep sending it writes. The *readiness probe* `/readyz` fails instead, and lists the
//! reasons. A node that is not ready still serves requests, except for long polls.

use super::{Node, PeerStatus};
use crate::base::clock::{self, TOLERANCE_MS};
use crate::base::error::{Code, Error, Result};
use crate::base::metrics;
use crate::base::startup_status;
use crate::peers::link::status::RaftPeer;

/// Long polls are accepted only while less than this share of `--max-connections` is in use. If
/// they could take every slot, no client could connect to make the change that they wait for.
const LONG_POLL_CONNECTIONS_PERCENT: u64 = 90;

impl Node {
    /// Returns the reasons why clients should use another node, or nothing if this node is ready.
    /// `peers` is the result of [`Node::peers`], which most callers need anyway.
    pub fn reasons_not_ready(&self, peers: &[PeerStatus]) -> Vec<String> {
        let mut reasons = self.own_problems();

        if !self.serving.is_open() {
            reasons.push("starting: waiting for the first response from each peer".into());
        }
        reasons.extend(self.replication_problems(peers));

        // During a rolling restart to a release that is too far ahead, this node would otherwise
        // look ready without the cluster's data, and the operator would restart the next one.
        if let Some(reason) = self.replicator.peer_handler().table().inbound.refused.other_version()
            && peers.iter().all(|peer| peer.id.is_none())
            && self.store.size().keys == 0
        {
            reasons.push(reason);
        }

        // A Raft node whose handshakes are refused reports only that it has no leader. Add the
        // refusal, which tells the operator what to fix.
        if self.configuration.raft.is_on
            && !reasons.is_empty()
            && let Some(peer) = find_relevant_refusal(peers)
        {
            reasons.push(format!("{}: {}", peer.address, peer.state));
        }
        reasons
    }

    /// Returns the reasons not to be ready that the replication mode gives.
    pub(super) fn replication_problems(&self, peers: &[PeerStatus]) -> Vec<String> {
        self.replicator.reasons_not_ready(peers).iter().map(ToString::to_string).collect()
    }

    /// Returns the reasons not to be ready that have nothing to do with other nodes.
    fn own_problems(&self) -> Vec<String> {
        let mut reasons = Vec::new();

        if let Some(reason) = self.read_only_reason() {
            reasons.push(reason);
        }
        if let Some(log) = self.log()
            && let Some(stall) = log.stalls.stall_duration()
        {
            reasons.push(format!("the disk has not responded for {} s", stall.as_secs()));
        }
        if self.is_placeholder {
            reasons.push(format!("starting: {}", startup_status::current_step()));
        }
        if self.stop.is_requested() {
            reasons.push("stopping: this node is shutting down".into());
        }

        let connections_max = self.configuration.connections_max as u64;
        if metrics::read(&self.metrics.connections_open) >= connections_max {
            reasons.push(format!("all {connections_max} connections are in use"));
        }
        reasons
    }

    /// Returns why the node refuses writes, if a disk error has made its log read-only.
    pub fn read_only_reason(&self) -> Option<String> {
        let reason = self.log()?.read_only_reason()?;
        Some(format!("read-only: {reason}"))
    }

    /// Returns one peer for each address, sorted by address. A node and its replacement can share
    /// an address, and then the live one is chosen.
    pub fn peers_by_address(&self) -> Vec<PeerStatus> {
        let mut peers = self.peers();

        // `false` sorts first, and `dedup_by` keeps the first of equal neighbours.
        peers.sort_by_key(|peer| (peer.address.clone(), !peer.is_live()));
        peers.dedup_by(|later, earlier| later.address == earlier.address);
        peers
    }

    /// Returns a line for each clock that is off, or an empty string. A wrong clock does not affect
    /// readiness, because the node uses the cluster time, on which most members agree.
    pub fn clock_warnings(&self) -> String {
        // If the local clock is off, it differs from every peer's, so report only that. But wait
        // until the cluster time is confirmed: after a suspend, the local clock is the right one.
        let clock = clock::global();
        let local_skew_ms = clock.local_skew_ms();
        if local_skew_ms.abs() > TOLERANCE_MS && clock.is_confirmed() {
            return skew_warning("this machine's clock", local_skew_ms, "the cluster's time");
        }

        let mut warnings = String::new();
        for peer in self.peers_by_address() {
            if peer.clock_ahead_ms.abs() > TOLERANCE_MS {
                let peer_clock = format!("the clock of {}", peer.address);
                warnings += &skew_warning(&peer_clock, peer.clock_ahead_ms, "this machine's");
            }
        }
        warnings
    }

    /// Returns whether a long poll may block on this node.
    ///
    /// `false` means that the client should get its reply at once, because the node is stopping or
    /// short of connection slots. If the node is not ready for another reason, it might never see
    /// the change, so that reason is returned as an error.
    pub fn allows_blocking(&self) -> Result<bool> {
        let open = metrics::read(&self.metrics.connections_open);
        let max = self.configuration.connections_max as u64;
        let is_short_of_slots = open * 100 >= max.saturating_mul(LONG_POLL_CONNECTIONS_PERCENT);
        if self.stop.is_requested() || is_short_of_slots {
            return Ok(false);
        }

        // Pass no peers, which leaves out the reasons that depend on the status of a peer.
        match self.reasons_not_ready(&[]).into_iter().next() {
            Some(reason) => Err(Error::refused_as(Code::ClusterDown, reason)),
            None => Ok(true),
        }
    }
}

/// Returns a peer whose refusal may be why this Raft node is not ready.
fn find_relevant_refusal(peers: &[PeerStatus]) -> Option<&PeerStatus> {
    let reaches_leader = peers.iter().any(|peer| {
        let is_leader = peer.raft.as_ref().is_some_and(RaftPeer::is_leader);
        is_leader && peer.is_live()
    });

    // A seed only leads this node to its cluster, so a wrong one is harmless after that.
    peers.iter().find(|peer| {
        let is_seed = peer.id.is_none();
        peer.is_refused() && (!is_seed || !reaches_leader)
    })
}

/// Returns a line that says how far `clock` is ahead of `reference`, or behind it.
fn skew_warning(clock: &str, ahead_ms: i64, reference: &str) -> String {
    let rounded_secs = (ahead_ms.abs() + 500) / 1_000;
    let direction = if ahead_ms > 0 { "ahead of" } else { "behind" };
    format!("{clock} is {rounded_secs} s {direction} {reference}; correct the wrong clock (NTP)\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peers::link::status::PeerState;

    fn peer(id: Option<u64>, role: &'static str, state: PeerState) -> PeerStatus {
        let raft = Some(RaftPeer { role, matched: None, is_behind: false });
        PeerStatus {
            id,
            raft,
            state: state.to_string(),
            link_state: state,
            ..PeerStatus::default()
        }
    }

    #[test]
    fn a_refusing_seed_is_blamed_only_until_the_leader_is_reached() {
        let seed = peer(None, "unknown", PeerState::refused("check --peer"));
        let voter = peer(Some(3), "voter", PeerState::refused("wrong password"));
        let leader = peer(Some(2), "leader", PeerState::Live);

        let only_seed = [seed.clone()];
        assert!(find_relevant_refusal(&only_seed).is_some());
        assert!(find_relevant_refusal(&[seed, leader.clone()]).is_none());
        assert!(find_relevant_refusal(&[voter, leader]).is_some());
    }
}
