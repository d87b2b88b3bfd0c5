//! What happens to a log record at one node: it is written, synced, and applied to the store.
//!
//! A record is written at once, but it is safe from a power loss only after a sync, which takes
//! time. The simulation keeps these two moments apart, because a node that acknowledges a record
//! between them has a bug that no orderly shutdown would reveal.

use kvstore::internals::base::LogPosition;
use kvstore::internals::raft::{PersistentState, WalRecord};

use super::Bug;
use super::cluster::Cluster;
use super::node::id_of;
use crate::coverage::Event;
use crate::network::NodeIndex;

/// An fsync in progress. It covers all records that were written when it began (*group commit*).
#[derive(Clone, Copy)]
pub struct PendingSync {
    position: LogPosition,
    done_at_ms: u64,
}

impl Cluster {
    /// Writes the records that the core has produced, and shows new entries to the oracle.
    pub fn write_log_records(&mut self, node: NodeIndex) {
        if !self.nodes[node].disk_works() {
            return;
        }
        let machine = &mut self.machines[node];
        let records = machine.write();

        let oracle = self.oracles.for_replica(machine.replica());
        for record in &records {
            if let WalRecord::Entry(entry) = record {
                oracle.observe_entry(machine.replica(), entry);
            }
        }

        if self.bug == Bug::AcknowledgedBeforeSync && !records.is_empty() {
            machine.store_replica.raft.mark_durable(machine.disk.end());
        }
    }

    /// Lets a node's disk start a sync, finish one, fail, or recover.
    pub fn drive_disk(&mut self, node: NodeIndex) {
        let now_ms = self.net.now_ms;
        if let Some(recovers_at_ms) = self.nodes[node].disk_recovers_at_ms {
            if now_ms >= recovers_at_ms {
                self.recover_disk(node);
            }
            return;
        }

        let Some(sync) = self.nodes[node].pending_sync else {
            self.start_sync_if_needed(node);
            return;
        };
        if now_ms < sync.done_at_ms {
            return;
        }

        self.nodes[node].pending_sync = None;
        if self.nodes[node].next_sync_fails {
            self.fail_disk(node);
        } else {
            self.machines[node].sync(sync.position);
        }
        self.after_core_call(node);
    }

    fn start_sync_if_needed(&mut self, node: NodeIndex) {
        let disk = &self.machines[node].disk;
        if disk.synced < disk.end() {
            let state = &mut self.nodes[node];
            let done_at_ms = self.net.time_within(state.sync_ms_max);
            state.pending_sync = Some(PendingSync { position: disk.end(), done_at_ms });
        }
    }

    fn fail_disk(&mut self, node: NodeIndex) {
        let state = &mut self.nodes[node];
        let replica = &mut self.machines[node].store_replica.raft;
        state.next_sync_fails = false;
        state.disk_recovers_at_ms = Some(100 + self.net.time_within(3_000));
        replica.set_disk_failure(Some("the disk is gone".into()));
        self.net.count(Event::DiskFailed);

        // The replies that were waiting for the disk are never sent.
        for pending in state.pending_append_replies.drain(..) {
            replica.end_append(id_of(pending.exchange.requester));
        }
        state.pending_vote_replies.clear();
    }

    /// Ends a disk failure. After a failed fsync the old files cannot be trusted, so the node
    /// writes all of its state to new ones.
    fn recover_disk(&mut self, node: NodeIndex) {
        self.nodes[node].disk_recovers_at_ms = None;
        let machine = &mut self.machines[node];
        machine.compact();
        machine.store_replica.raft.set_disk_failure(None);

        self.net.count(Event::DiskRecovered);
        self.after_core_call(node);
    }

    /// Applies a node's committed entries to its store, and checks the result.
    pub fn apply_committed(&mut self, node: NodeIndex) {
        if self.bug == Bug::WriteEvaluatedOnStaleStore {
            self.pretend_to_apply(node);
            return;
        }

        let machine = &mut self.machines[node];
        let applied = machine.apply();

        // A store that is ahead of its applied index cannot be compared with the others.
        let may_be_ahead = machine.replica().applied_index() < self.nodes[node].transferred_up_to;
        if !applied.is_empty() && !may_be_ahead {
            self.oracles.for_replica(machine.replica()).observe_store(machine);
        }
    }

    /// Plants [`Bug::WriteEvaluatedOnStaleStore`]: tells the core that entries are applied, but
    /// changes the store only some time later.
    fn pretend_to_apply(&mut self, node: NodeIndex) {
        let machine = &mut self.machines[node];
        let withheld = &mut self.nodes[node].withheld_entries;
        for entry in machine.replica().next_committed_entries(usize::MAX) {
            machine.store_replica.mark_applied(entry.index);
            withheld.push(entry);
        }

        if self.net.one_in(4) {
            for entry in withheld.drain(..) {
                machine.store.apply(&entry);
            }
        }
    }

    /// Completes a state transfer at the follower, by writing the received state as a snapshot.
    pub fn install_snapshot(&mut self, node: NodeIndex) {
        let machine = &mut self.machines[node];
        let mut old_entries = machine.replica().log().entries_from(1, usize::MAX);
        machine.compact();
        self.net.count(Event::SnapshotInstalled);

        if self.bug == Bug::InstallKeepsConflictingEntries {
            // The core has discarded these entries. Put them back by way of the disk.
            let snapshot = machine.store_replica.raft.begin_snapshot();
            old_entries.retain(|entry| entry.index > snapshot.base.index);
            let snapshot = PersistentState { entries: old_entries, commit_index: 0, ..snapshot };
            machine.disk.replace_with_snapshot(snapshot, machine.store.clone());
            self.restart_from_disk(node);
        }
        self.after_core_call(node);
    }
}
