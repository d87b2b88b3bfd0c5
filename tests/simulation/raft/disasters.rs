//! Disasters: faults that hit all nodes at once.
//!
//! If the whole site loses power, Raft must recover by itself and keep every acknowledged write.
//! If a majority is lost for good, it cannot. An operator then picks a survivor and restarts it
//! with `--force-new-cluster`. The simulation plays that operator, and checks the weaker promise
//! that applies here: the new cluster has every committed write that any survivor had.

use kvstore::internals::base::Index;
use kvstore::internals::consensus::force_new_cluster;
use kvstore::internals::raft::{Membership, PersistentState};

use super::Bug;
use super::cluster::Cluster;
use super::faults::Disconnect;
use super::machine::{Disk, Store};
use super::membership::address_of;
use super::node::id_of;
use super::workload::KEYS;
use crate::coverage::Event;
use crate::network::NodeIndex;

/// After a disaster, machines take up to this long to come back.
const BOOT_MS_MAX: u64 = 20_000;

/// A node whose disk the operator can still read.
struct Survivor {
    node: NodeIndex,
    disk: PersistentState,
}

impl Cluster {
    /// Resumes the faults and adds each disaster with a chance of one in two. Then heals again.
    pub fn run_disasters(&mut self) {
        self.degrade_network();
        self.clients.are_stopped = false;

        let steps_per_fault = 10 + self.net.below(60);
        for disaster in [Cluster::lose_power_everywhere, Cluster::lose_majority] {
            let steps_before = 50 + self.net.below(200);
            self.run_with_faults(steps_before, steps_per_fault);
            if self.net.one_in(2) {
                continue;
            }

            disaster(self);
            let steps_after = 50 + self.net.below(400);
            self.run_with_faults(steps_after, steps_per_fault);
        }

        // Give the nodes of an old cluster a chance to disturb the new one over a healthy network.
        self.heal();
        self.run_steps(100);

        // They can never join it with their old data, so the operator wipes them.
        for node in self.node_indexes() {
            let is_in_old_cluster = self.cluster_id_of(node) != self.current_cluster_id;
            if is_in_old_cluster && !self.nodes[node].is_retired {
                self.net.count(Event::OldNodeWiped);
                self.replace_node(node);
            }
        }
    }

    fn lose_power_everywhere(&mut self) {
        self.net.count(Event::SiteLostPower);
        for node in self.node_indexes() {
            self.lose_power(node, Disconnect::Silent);
            self.nodes[node].start_at_ms = Some(self.net.time_within(BOOT_MS_MAX));
        }
    }

    /// Stops all nodes, and recovers from a random subset of them as the manual describes.
    fn lose_majority(&mut self) {
        self.abandon_calls();

        let mut old_nodes: Vec<NodeIndex> = self.node_indexes().collect();
        old_nodes.retain(|&node| !self.nodes[node].is_retired);

        let mut survivors = Vec::new();
        for &node in &old_nodes {
            self.lose_power(node, Disconnect::Silent);
            if self.net.one_in(3) {
                let (disk, _store) = self.machines[node].disk.recover();
                survivors.push(Survivor { node, disk });
            }
        }

        // With nothing to recover from, this was just a power loss. The nodes start again later.
        let Some(chosen) = self.choose_survivor(&survivors) else {
            return;
        };
        self.recover_from(chosen, &survivors);

        for node in old_nodes {
            if node == chosen.node {
                continue;
            }
            match self.net.below(3) {
                0 => self.replace_node(node),
                1 => self.nodes[node].is_retired = true,
                // The node comes back with its old data, and may even revive the old cluster.
                _ => {
                    self.net.count(Event::OldNodeCameBack);
                    self.nodes[node].start_at_ms = Some(self.net.time_within(BOOT_MS_MAX));
                }
            }
        }
    }

    /// Returns the survivor whose log is the most up to date, or `None` if none has a log.
    fn choose_survivor<'a>(&self, survivors: &'a [Survivor]) -> Option<&'a Survivor> {
        let chosen = survivors.iter().max_by_key(|survivor| {
            let last = survivor.disk.last();
            if self.bug == Bug::RecoveredFromLongestLog {
                (last.index, last.term)
            } else {
                (last.term, last.index)
            }
        });
        chosen.filter(|survivor| survivor.disk.last().index > 0)
    }

    /// Forms a new cluster from `chosen`, and checks that it has lost no more than it had to.
    fn recover_from(&mut self, chosen: &Survivor, survivors: &[Survivor]) {
        let oracle = self.oracle(chosen.node);
        let last_committed = oracle.last_committed_index();
        let last_kept = oracle.last_committed_index_on(&chosen.disk);
        for survivor in survivors {
            assert!(
                oracle.last_committed_index_on(&survivor.disk) <= last_kept,
                "another survivor has more acknowledged writes"
            );
        }

        let expected_store = self.predict_recovered_store(chosen, last_kept);
        let recovered_store = self.force_new_cluster(chosen.node);
        if let Some(expected_store) = expected_store {
            assert_eq!(recovered_store, expected_store, "the new cluster has the survivor's data");
        }

        self.net.count_if(Event::SurvivorHadAll, last_kept == last_committed);
        if last_kept < last_committed {
            self.net.count(Event::SurvivorLackedWrites);
            self.clients.restart_history(&recovered_store);
        }
    }

    /// Returns the store that results from the survivor's whole log, which is committed up to
    /// `last_kept`. Returns `None` if the oracle cannot tell.
    fn predict_recovered_store(&mut self, survivor: &Survivor, last_kept: Index) -> Option<Store> {
        // A state transfer may have brought changes of later entries too.
        if self.nodes[survivor.node].transferred_up_to > last_kept {
            return None;
        }

        let mut store = self.oracle(survivor.node).store_at(last_kept)?.clone();
        for entry in &survivor.disk.entries {
            if entry.index > last_kept {
                store.apply(entry);
            }
        }
        Some(store)
    }

    /// Does what `--force-new-cluster` does, and starts the node. Returns the new cluster's data.
    fn force_new_cluster(&mut self, node: NodeIndex) -> Store {
        self.current_cluster_id += 1;
        let cluster_id = self.current_cluster_id;
        let id = id_of(node);
        self.net.trace(format_args!("node {id} forms cluster {cluster_id}"));
        self.net.count(Event::NewClusterForced);

        // The node is down for so long that none of its connections survives.
        self.net
            .in_flight
            .retain(|_, message| message.sender() != node && message.receiver() != node);

        let (old_state, old_store) = self.machines[node].disk.recover();
        let real_store = old_store.to_real_store();
        let members = Membership::single_voter(cluster_id, id, &address_of(id));
        let new_state = force_new_cluster(&old_state, &real_store, members);
        let new_store = Store::from_real_store(&real_store, &KEYS);

        self.machines[node].disk = Disk::new(new_state, new_store.clone());
        self.restart_from_disk(node);
        new_store
    }
}
