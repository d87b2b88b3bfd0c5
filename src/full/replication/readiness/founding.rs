//! When nodes without data may conclude that their cluster is new.
//!
//! Node N starts empty, and its seed A does not answer. A may not exist yet, or it may have a
//! million keys and be rebooting. No timeout can tell which, so N waits. It *founds* a cluster only
//! when the others have said that they have nothing:
//!
//! 1. A node says [`Standing::FoundNoData`] when all its seeds and members have answered, and none
//!    of them is complete.
//! 2. A node founds the cluster when it says that, and so does each of its members.
//!
//! The second step is for chains. If C names B, and B names the silent A, then B's empty store
//! proves nothing. A reply lists the sender's members, so a node asks everybody to whom its seeds
//! lead. Several nodes may found at once, which is harmless, because none of them has a copy.
//!
//! If a seed is a name with several IP addresses, each of them must answer. A seed need not answer
//! if it is [unstarted](Presence::Unstarted), or was removed with `PEER FORGET`. A node without
//! named seeds also goes on without a member that has already said that it is not complete.
//!
//! A node also waits while a stranger (see `peers::members::strangers`) keeps asking for another
//! id. That stranger has a cluster, in which this address had the data. A node in the group of
//! `run_server.sh` has lost nothing, so it waits only a few seconds for the stranger to join it.
//!
//! # Where a timeout remains
//!
//! Nobody has named these nodes, so there is nobody to wait for:
//!
//! - A node without seeds waits [`INBOUND_WAIT_MS`], in case a former peer dials it. So does a node
//!   that was still waiting when it stopped, because it does not remember its strangers.
//! - The seeds of `run_server.sh` are guesses. A closed port counts as an answer, and an open port
//!   that stays silent is given up after [`GUESS_WAIT_MS`].
//! - A name may not list all of its nodes yet, so it is searched for at least [`GUESS_WAIT_MS`].

use super::Assessment;
use crate::base::reason::Reason;
use crate::peers::identity::format_id;
use crate::peers::members::entry::{KnownNode, ListEntry};
use crate::peers::messages::hello::Standing;
use crate::replication::presence::{Peer, Presence};

/// How long an empty node waits at an address where there need not be any node.
const GUESS_WAIT_MS: u64 = 10_000;

/// How long an empty node waits to be dialed by a node that it does not know. Members redial a lost
/// node at least once a second, so this covers more than one attempt.
const INBOUND_WAIT_MS: u64 = 2_500;

impl Assessment<'_> {
    /// Returns whether a member is complete, or may be, because it has not answered yet.
    pub(super) fn knows_source(&self) -> bool {
        self.roster.members.nodes().any(KnownNode::may_be_complete)
    }

    /// Returns whether anything suggests that other nodes have data, so that "not found" could be
    /// a wrong answer. A guess does not.
    pub(super) fn expects_data(&self) -> bool {
        // The stranger for which this node waited before its restart may not have dialed again yet.
        if self.readiness.was_unsynced {
            return true;
        }

        let expects_nodes = !self.roster.members.is_alone() || !self.awaited().is_empty();
        self.knows_of_data() || (self.readiness.has_named_seeds && expects_nodes)
    }

    fn knows_of_data(&self) -> bool {
        self.knows_source() || self.roster.members.has_active_stranger()
    }

    /// Returns what this node tells its peers.
    pub(super) fn standing_of_search(&self) -> Standing {
        // A stranger for which this node waited before its restart needs a moment to dial again.
        // An empty member answers sooner, and the two would found a cluster without the data.
        let may_await_stranger =
            self.readiness.was_unsynced && self.roster.uptime_ms < INBOUND_WAIT_MS;

        if self.knows_of_data() || !self.awaited().is_empty() || may_await_stranger {
            return Standing::Searching;
        }
        Standing::FoundNoData
    }

    /// Returns whether this node may found the cluster.
    pub(super) fn may_found(&self) -> bool {
        if self.roster.members.is_alone() && self.roster.uptime_ms < INBOUND_WAIT_MS {
            return false;
        }
        self.standing_of_search() == Standing::FoundNoData && self.searching_members().is_empty()
    }

    /// Says for whom this node waits, and how to go on without them. Returns `None` if no answer
    /// is missing.
    pub(super) fn explain_search(&self) -> Option<Reason> {
        let awaited = self.awaited();
        if !awaited.is_empty() {
            let addresses: Vec<&str> = awaited.iter().map(|(_, address)| &**address).collect();
            let symptom = format!(
                "starting: no answer yet from {}, which may have the cluster's data",
                addresses.join(", ")
            );

            let mut advice = if awaited.iter().all(|(peer, _)| peer.presence() == Presence::Stopped)
            {
                "Nothing listens there, so start that node".to_string()
            } else {
                "Start that node, or run PEERS to see why it does not answer".to_string()
            };

            let commands: Vec<String> = awaited
                .iter()
                .filter_map(|(peer, _)| peer.id_to_suggest())
                .map(|id| format!("PEER FORGET {}", format_id(id)))
                .collect();
            if !commands.is_empty() {
                advice += ". To go on without it and its data, run ";
                advice += &commands.join(" and ");
            }
            return Some(Reason::other(symptom).with_advice(advice));
        }

        if let Some(reason) = self.roster.members.identity_mismatch_reason() {
            return Some(Reason::other(reason));
        }

        let searching = self.searching_members();
        if searching.is_empty() || self.knows_source() {
            return None;
        }
        let symptom =
            format!("starting: waiting until {} has heard from its peers", searching.join(", "));
        Some(Reason::other(symptom).with_advice("Its /readyz names them"))
    }

    /// Returns the nodes from which this node still needs an answer, and where each should be.
    fn awaited(&self) -> Vec<(Peer<'_>, String)> {
        let mut awaited = Vec::new();
        for peer in self.roster.peers().filter(|peer| !self.roster.members.is_forgotten(peer.entry))
        {
            let entry = peer.entry;
            let machines =
                peer.link.map(|link| link.peer.unanswered_machines()).unwrap_or_default();

            let mut address = entry.preferred_address().to_string();
            if entry.is_probe() && !machines.is_empty() {
                let ips: Vec<String> = machines.iter().map(|at| at.ip().to_string()).collect();
                address += &format!(" at {}", ips.join(" and "));
            } else if !self.needs_answer(entry, peer.presence()) {
                continue;
            } else if entry.is_probe() {
                address = format!("any further node at {address}");
            }
            awaited.push((peer, address));
        }
        awaited
    }

    /// Returns whether this node still needs an answer from `entry`.
    fn needs_answer(&self, entry: &ListEntry, presence: Presence) -> bool {
        let is_young = self.roster.uptime_ms < GUESS_WAIT_MS;

        match entry {
            ListEntry::Seed { .. } if self.readiness.has_named_seeds => {
                presence != Presence::Unstarted
            }
            ListEntry::Seed { .. } => is_young && presence != Presence::Stopped,
            ListEntry::Probe { has_found_nodes, .. } => {
                is_young && (*has_found_nodes || self.roster.members.is_alone())
            }
            ListEntry::Node(node) => {
                presence != Presence::Connected
                    && (self.readiness.has_named_seeds || node.may_be_complete())
            }
        }
    }

    /// Returns the addresses of the members for whose own search this node waits.
    fn searching_members(&self) -> Vec<&str> {
        if !self.readiness.has_named_seeds {
            return Vec::new();
        }
        let searching =
            self.roster.members.nodes().filter(|node| node.standing == Some(Standing::Searching));
        searching.map(KnownNode::preferred_address).collect()
    }
}
