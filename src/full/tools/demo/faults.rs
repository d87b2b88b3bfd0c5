//! The faults of the demo's cluster, and their history.
//!
//! An election takes eight seconds. Was that a timeout, or was there no majority? To tell, the page
//! must know what was broken at every moment. So each change becomes an event, which also lists all
//! faults that exist after it. That includes the changes that the page has not asked for: a restart
//! from the terminal, or a cut from a node's own page. The event has the number of lost writes so
//! far too, from which the page works out what a fault has cost.
//!
//! # Invariants
//!
//! - A cut belongs to the network, so it outlasts the nodes at its ends. A node forgets its cuts
//!   when it dies, and is told them again when it has restarted.
//! - A change for a node that is down or paused stays pending until the node responds again.

use std::collections::{BTreeMap, BTreeSet};

use super::Demo;
use crate::base::dates::{UnixMicros, unix_micros};
use crate::base::error::{Error, Result};
use crate::base::locks::lock;
use crate::protocol::json;
use crate::tools::local_cluster::node_processes::{NodeProcesses, ProcessState};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LinkChange {
    Cut,
    Heal,
}

/// One node's end of its link to a peer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct LinkEnd {
    port: u16,
    peer: u16,
}

/// What is broken now. This lock is taken before all others of the demo.
#[derive(Default)]
pub(super) struct Faults {
    /// The nodes that are not running.
    stopped: BTreeMap<u16, ProcessState>,
    /// Both ends of each link that is cut.
    cut_ends: BTreeSet<LinkEnd>,
    /// The changes that the nodes have not been told yet.
    pending: BTreeMap<LinkEnd, LinkChange>,
}

impl Faults {
    /// Has a new process on `port` told of the cuts that the old one knew.
    pub(super) fn restore_cuts(&mut self, port: u16) {
        for end in &self.cut_ends {
            if end.port == port {
                self.pending.insert(*end, LinkChange::Cut);
            }
        }
    }

    /// Lists the links that are cut, each as a pair of ports.
    pub(super) fn cuts_json(&self) -> String {
        let lower_ends = self.cut_ends.iter().filter(|end| end.port < end.peer);
        json::array(lower_ends.map(|end| format!("[{},{}]", end.port, end.peer)))
    }
}

/// Processes.
impl Demo {
    /// Applies `action` to the process on `port`, and records its effect.
    pub(super) fn change_process(
        &self,
        port: u16,
        action: fn(&NodeProcesses, u16) -> Result<()>,
    ) -> Result<()> {
        let mut faults = lock(&self.faults);

        // The action's effects on the other nodes must come after it in the order of events.
        let started_at = unix_micros();
        action(&self.processes, port)?;

        self.record_process_changes(&mut faults, started_at);
        self.watcher.wake(port);
        Ok(())
    }

    /// Records an event for each process whose state has changed since the last call.
    pub(super) fn record_process_changes(&self, faults: &mut Faults, at: UnixMicros) {
        for port in self.processes.ports() {
            let state = self.processes.status(port).map_or(ProcessState::Exited, |now| now.state);
            let previous = match state {
                ProcessState::Running => faults.stopped.remove(&port),
                _ => faults.stopped.insert(port, state),
            };
            let previous = previous.unwrap_or(ProcessState::Running);

            let kind = match state {
                _ if state == previous => continue,
                ProcessState::Running if previous == ProcessState::Paused => "resume",
                ProcessState::Running => "restart",
                ProcessState::Paused => "pause",
                ProcessState::Killed => "kill",
                ProcessState::Exited => "exit",
            };
            self.record_fault(faults, at, port, kind, None);
        }
    }

    fn record_fault(
        &self,
        faults: &Faults,
        at: UnixMicros,
        port: u16,
        kind: &str,
        peer: Option<u16>,
    ) {
        let fields = [
            ("peer_port", json::or_null(peer.map(|peer| peer.to_string()))),
            ("stopped", json::array(faults.stopped.keys().map(u16::to_string))),
            ("cuts", faults.cuts_json()),
            ("lost", self.workload.count_lost().to_string()),
        ];
        self.watcher.record(at, port, kind, &fields);
    }
}

/// Links.
impl Demo {
    /// Cuts or heals the link between two nodes, and has both told as soon as possible.
    pub(super) fn change_link(
        &self,
        faults: &mut Faults,
        port: u16,
        peer: u16,
        change: LinkChange,
    ) {
        let mut has_changed = false;
        for end in [LinkEnd { port, peer }, LinkEnd { port: peer, peer: port }] {
            has_changed = match change {
                LinkChange::Cut => faults.cut_ends.insert(end),
                LinkChange::Heal => faults.cut_ends.remove(&end),
            };
            faults.pending.insert(end, change);
            self.watcher.wake(end.port);
        }

        if has_changed {
            let kind = if change == LinkChange::Cut { "cut" } else { "heal" };
            self.record_fault(faults, unix_micros(), port, kind, Some(peer));
        }
    }

    /// Tells the node on `port` of the pending changes to its links.
    pub(super) fn send_link_changes(&self, port: u16) {
        let mut changes = lock(&self.faults).pending.clone();
        changes.retain(|end, _| end.port == port);

        for (end, change) in changes {
            let action = if change == LinkChange::Cut { "silence" } else { "heal" };
            let path = format!("/links/{}/{action}", self.client.node_address(end.peer));
            let result = self.client.fetch(port, "POST", &path);

            // A node that is still starting refuses a cut, so that must be sent again. A node
            // refuses a heal after `PARTITION *`. Giving up lets the next poll report the link as
            // cut, which it still is.
            let is_settled = match result {
                Ok(_) => true,
                Err(Error::Refused(_)) => change == LinkChange::Heal,
                Err(_) => return,
            };

            // Meanwhile the user may have asked for the opposite, which must stay pending.
            let pending = &mut lock(&self.faults).pending;
            if is_settled && pending.get(&end) == Some(&change) {
                pending.remove(&end);
            }
        }
    }

    /// Takes over the changes that were made on a node directly, on its page or with `PARTITION`
    /// and `HEAL`. `cut_peers` is the line of addresses that the process `pid` has reported.
    pub(super) fn adopt_link_changes(&self, port: u16, pid: u32, cut_peers: &str) {
        let mut faults = lock(&self.faults);

        // If the node was restarted during the poll, the reply may be from a process that has not
        // been told of its cuts yet.
        if self.processes.status(port).is_none_or(|status| status.pid != pid) {
            return;
        }

        for peer in self.processes.ports() {
            let end = LinkEnd { port, peer };
            let is_cut = cut_peers.contains(&format!(":{peer}\""));
            if is_cut != faults.cut_ends.contains(&end) && !faults.pending.contains_key(&end) {
                let change = if is_cut { LinkChange::Cut } else { LinkChange::Heal };
                self.change_link(&mut faults, port, peer, change);
            }
        }
    }
}
