//! What happens to the machines of two clusters in months, in a few minutes.
//!
//! They share a network, and an address may pass from one to the other. Machines lose power, and
//! start again at different speeds. Directories are emptied, moved, copied while their node runs,
//! and restored from old copies. Sites are cut off for longer than `--tombstone-grace`. Operators
//! forget nodes that are gone, and sometimes one that runs. At the end, they do what the nodes ask
//! for. Then:
//!
//! - each acknowledged write is at all nodes of its cluster, unless all that had it were lost;
//! - no cluster has a key of the other one;
//! - no delete is undone, but by a node that may do so as the manual says (`losses`);
//! - every node takes writes;
//! - nobody was asked to throw away a write that no other node has.

mod losses;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use kvstore::command::operation::{Change, Current};
use kvstore::peers::member::Remembered;
use kvstore::store::KeyValueStore;
use kvstore::store::version::Version;

use crate::checks::{is_deleted, trace};
use crate::nodes::{Cluster, Fault, GRACE, Home, SimNode, address, loaded};
use crate::reached::{Event, Reached};
use crate::seeds::{is_caught, passes};

/// Addresses for all nodes, some of them free.
const PLACES: usize = 9;
const NAMES: [&str; 2] = ["production", "staging"];
const SEEDS: u64 = if cfg!(debug_assertions) { 6 } else { 300 };

#[test]
fn machines_live_and_clusters_lose_nothing() {
    let seeds = std::env::var("SEED").map(|seed| seed.parse().expect("SEED is a number"));
    let reached = passes(seeds.map_or(0..SEEDS, |seed: u64| seed..seed + 1), live);
    println!("{reached}");
}

#[test]
#[cfg_attr(debug_assertions, ignore = "takes long: add --profile checks")]
fn a_merge_that_keeps_the_older_is_caught_in_such_lives() {
    is_caught(live, Fault::MergeKeepsTheOlder, 0..20);
}

/// A copy of a directory.
struct Backup {
    records: Vec<u8>,
    dropped: Vec<u8>,
    stored: Remembered,
}

struct World {
    cluster: Cluster,
    /// The acknowledged keys that must be there: the name of their cluster, and whether they were
    /// deleted.
    written: BTreeMap<&'static str, (&'static str, bool)>,
    /// Nodes whose machines are gone for good.
    gone: BTreeSet<usize>,
    backups: BTreeMap<usize, Backup>,
    /// Since when each node in memory runs and does not reach all others.
    apart: BTreeMap<usize, u64>,
    /// Clusters that may not remember which nodes they have forgotten.
    without_bans: BTreeSet<&'static str>,
}

/// Whether a key is there, and is no tombstone.
fn has_value(store: &KeyValueStore, key: &str) -> bool {
    store.version(key.as_bytes()).is_some() && !is_deleted(store, key)
}

fn live(seed: u64, fault: Fault) -> Reached {
    let mut cluster = Cluster::empty(seed, fault);
    let memory = cluster.network.random.below(3);
    for index in 0..6 {
        let (name, first) = (NAMES[index / 3], index / 3 * 3);
        cluster.homes.insert(index, Home { place: index, name });
        let others = (first..first + 3).filter(|other| *other != index);
        let is_durable = memory == 0 || memory == 1 && cluster.network.random.one_in(2);
        cluster.add(is_durable, others.map(address).collect(), 0);
    }
    let mut world = World {
        cluster,
        written: BTreeMap::new(),
        gone: BTreeSet::new(),
        backups: BTreeMap::new(),
        apart: BTreeMap::new(),
        without_bans: BTreeSet::new(),
    };
    world.run(5_000);
    for _ in 0..20 + world.below(60) {
        world.event();
        for _ in 0..world.below(4) {
            world.write();
        }
        let longest_ms = if world.below(4) == 0 { 60_000 } else { 600 };
        let ms = world.below(longest_ms);
        world.run(ms as u64);
    }
    world.end();
    world.check();
    world.cluster.network.reached
}

impl World {
    fn below(&mut self, bound: usize) -> usize {
        self.cluster.network.random.below(bound as u64) as usize
    }

    fn node(&self, index: usize) -> &SimNode {
        &self.cluster.nodes[index]
    }

    /// The nodes of a cluster that are not gone.
    fn of(&self, name: &str) -> Vec<usize> {
        let all = (0..self.cluster.nodes.len()).filter(|index| !self.gone.contains(index));
        all.filter(|index| self.node(*index).home.name == name).collect()
    }

    fn run(&mut self, ms: u64) {
        let until_ms = self.cluster.network.now_ms + ms;
        while self.cluster.network.now_ms < until_ms {
            self.cluster.tick(100);
            self.note_tombstones();
            self.excuse_deletes();
        }
    }

    /// A log has the tombstones that its node drops, until it is compacted.
    fn note_tombstones(&mut self) {
        for node in &mut self.cluster.nodes {
            let Some(disk) = &mut node.disk else {
                continue;
            };
            let deleted = self.written.iter().filter(|(_, (_, is_deleted))| *is_deleted);
            for key in deleted.map(|(key, _)| key.as_bytes()) {
                if !disk.dropped.windows(key.len()).any(|part| part == key) {
                    node.store.copy_record(key, &mut disk.dropped, |entry| entry.is_tombstone());
                }
            }
        }
    }

    /// A client writes a new key, or deletes one that it sees.
    fn write(&mut self) {
        let index = self.below(self.cluster.nodes.len());
        let name = self.node(index).home.name;
        let is_here = |key: &str| self.node(index).store.version(key.as_bytes()).is_some();
        let old = self.written.iter().filter(|(key, it)| **it == (name, false) && is_here(key));
        let old: Vec<&'static str> = old.map(|(key, _)| *key).collect();
        let deletes = !old.is_empty() && self.below(3) == 0;
        let key: &'static str = match deletes {
            true => old[self.below(old.len())],
            false => Box::leak(format!("w{}", self.cluster.network.id()).into_boxed_str()),
        };
        if self.gone.contains(&index) || !self.put(index, key, deletes) {
            return;
        }
        self.cluster.keys.lock().expect("no panic").push(key);
        self.written.insert(key, (name, deletes));
        // A node that was forgotten may not know it yet. Its values can be saved, its deletes not.
        if deletes && self.node(index).is_forgotten {
            self.written.remove(key);
        }
    }

    /// Whether a node has taken a write.
    fn put(&mut self, index: usize, key: &'static str, deletes: bool) -> bool {
        let wall_ms = self.cluster.wall_ms(index);
        if !self.cluster.serves(index) {
            return false;
        }
        let node = &mut self.cluster.nodes[index];
        if node.manager.admit(|| false).is_err() {
            return false;
        }
        let change = |_: Option<Current>| match deletes {
            true => Change::Gone,
            false => Change::Value { value: b"v".into(), expiry_ms: None },
        };
        let stamp = |floor| {
            let time = node.manager.stamp(key.as_bytes(), false, wall_ms, floor);
            Version { time, origin: node.run_id }
        };
        let keeps = || node.manager.keeps_tombstones();
        node.store.update(key.as_bytes(), change, keeps, |floor, _| stamp(floor), |_| 0);
        trace(|| format!("{} {index} takes {key}, {deletes}", self.cluster.network.now_ms));
        true
    }

    fn stop(&mut self, index: usize, has_power: bool) {
        if !self.node(index).is_up {
            return;
        }
        let synced = self.node(index).disk.as_ref().map(|disk| loaded(&disk.synced));
        match (synced, has_power) {
            (None, _) => {
                self.lose(index, &KeyValueStore::new());
                self.lose_bans(self.node(index).home.name);
            }
            (Some(left), false) => self.lose(index, &left),
            _ => {}
        }
        if has_power { self.cluster.crash(index) } else { self.cluster.lose_power(index) }
    }

    fn free_place(&mut self) -> usize {
        let taken = (0..self.cluster.nodes.len()).filter(|index| !self.gone.contains(index));
        let taken: Vec<usize> = taken.map(|index| self.node(index).home.place).collect();
        let free: Vec<usize> = (0..PLACES).filter(|place| !taken.contains(place)).collect();
        free[self.below(free.len())]
    }

    /// The first node of each cluster keeps its address, so that the others find each other there.
    fn is_fixed(index: usize) -> bool {
        index == 0 || index == 3
    }

    fn event(&mut self) {
        let index = self.below(self.cluster.nodes.len());
        if self.gone.contains(&index) {
            return;
        }
        let Home { name, .. } = self.node(index).home;
        let (is_up, is_durable) = (self.node(index).is_up, self.node(index).is_durable());
        match self.below(14) {
            0 | 1 => self.stop(index, true),
            2 => self.stop(index, false),
            3..6 => self.cluster.restart(index),
            // The whole site loses power.
            6 => self.of(name).into_iter().for_each(|index| self.stop(index, false)),
            7 => self.cut_off(name),
            8 => self.cluster.network.cuts.clear(),
            9 if !is_up && !World::is_fixed(index) => {
                let home = Home { place: self.free_place(), name };
                trace(|| format!("{} {index} moves to {home:?}", self.cluster.network.now_ms));
                self.cluster.homes.insert(index, home);
                self.cluster.restart(index);
            }
            10 if !is_up && is_durable && !self.node(index).is_forgotten => {
                self.lose(index, &KeyValueStore::new());
                self.lose_bans(name);
                self.cluster.replace(index);
            }
            11 if is_durable => self.back_up_or_restore(index),
            12 if is_up && is_durable && !World::is_fixed(index) && self.of(name).len() < 4 => {
                self.copy_and_leave(index)
            }
            13 => self.forget(index),
            _ => {}
        }
    }

    /// A part of a cluster is cut off, for longer than the grace or until shortly before.
    fn cut_off(&mut self, name: &str) {
        let all = self.of(name);
        let away = all[self.below(all.len())];
        all.iter().filter(|one| **one != away).for_each(|one| self.cluster.network.cut(*one, away));
        if self.below(2) == 0 {
            self.run(GRACE.as_millis() as u64 + 5_000);
            return;
        }
        (0..4).for_each(|_| self.write());
        let ms = self.below(GRACE.as_millis() as usize - 5_000);
        self.run(ms as u64);
        self.cluster.network.cuts.clear();
    }

    fn back_up_or_restore(&mut self, index: usize) {
        let Some(Backup { records, dropped, stored }) = self.backups.remove(&index) else {
            let node = self.node(index);
            let stored = node.stored.lock().expect("no panic").clone();
            let dropped = node.disk.as_ref().map(|disk| disk.dropped.clone()).unwrap_or_default();
            let backup = Backup { records: node.records(), dropped, stored };
            self.backups.insert(index, backup);
            return;
        };
        if self.node(index).is_forgotten {
            return;
        }
        trace(|| format!("{} {index} is restored", self.cluster.network.now_ms));
        self.stop(index, true);
        let left = loaded(&records);
        self.lose(index, &left);
        self.lose_bans(self.node(index).home.name);
        self.lose_deletes(index, &left, stored.settled);
        let node = &mut self.cluster.nodes[index];
        (node.store, node.stored) = (Arc::new(left), Arc::new(Mutex::new(stored)));
        node.disk.iter_mut().for_each(|disk| disk.dropped.clone_from(&dropped));
        self.cluster.network.reached.add(Event::OldCopyBrought);
        self.cluster.restart(index);
    }

    /// A node moves with an overlap: its directory is copied, the copy starts, the original stops.
    fn copy_and_leave(&mut self, index: usize) {
        let (home, copy) = (self.node(index).home, self.cluster.nodes.len());
        let disk = self.cluster.new_disk();
        let node = self.node(index);
        let (id, seeds, records) = (node.node_id, node.seeds.clone(), node.records());
        disk.stored.lock().expect("no panic").clone_from(&node.stored.lock().expect("no panic"));
        let wait_ms = self.below(20_000) as u64;
        self.run(wait_ms);
        trace(|| format!("{} {copy} is a copy of {index}", self.cluster.network.now_ms));
        let place = self.free_place();
        self.cluster.homes.insert(copy, Home { place, ..home });
        let started = self.cluster.start(copy, id, loaded(&records), Some(disk), seeds, 0);
        let is_forgotten = self.node(index).is_forgotten;
        self.cluster.nodes.push(started);
        self.cluster.nodes[copy].is_forgotten = is_forgotten;
        self.cluster.receive_callers(copy);
        self.cluster.network.reached.add(Event::DirectoryCopied);
        for _ in 0..self.below(4) {
            self.run(500);
            self.write();
        }
        self.stop(index, true);
        self.lose(index, &KeyValueStore::new());
        self.gone.insert(index);
    }

    /// Somebody forgets a node: one that is down, or by mistake one that runs. Always at the fixed
    /// node: two that forget each other are two clusters from then on.
    fn forget(&mut self, gone: usize) {
        let others = self.of(self.node(gone).home.name);
        let may_forget = |by: &&usize| World::is_fixed(**by) && self.cluster.serves(**by);
        let Some(by) = others.iter().find(may_forget).filter(|by| **by != gone).copied() else {
            return;
        };
        let id = self.node(gone).node_id;
        if self.node(by).manager.removal().is_some() || self.node(gone).is_forgotten {
            return;
        }
        let is_known = |node: &SimNode| node.manager.peers().iter().any(|peer| peer.id == Some(id));
        if !is_known(self.node(by)) {
            return;
        }
        trace(|| format!("{} {by} forgets {gone}", self.cluster.network.now_ms));
        // One that runs hands over what it has.
        if !self.node(gone).is_up {
            self.lose(gone, &KeyValueStore::new());
        }
        let node = &mut self.cluster.nodes[gone];
        node.is_forgotten = node.is_up || node.is_durable();
        self.node(by).manager.forget(&format!("{id:016x}")).expect("another node");
        self.cluster.network.reached.add(Event::NodeForgotten);
        let known = self.node(gone).manager.peers();
        // One that was forgotten before may have brought old values a moment ago.
        let is_first = !others.iter().any(|it| *it != gone && self.node(*it).is_forgotten);
        let is_reached = |other: &usize| {
            known.iter().any(|peer| peer.id == Some(self.node(*other).node_id))
                && self.cluster.serves(*other)
                && self.cluster.network.can_connect(gone, *other)
        };
        if is_first && self.node(gone).is_up && others.iter().any(is_reached) {
            // The network may lose much.
            for _ in 0..120 {
                if !self.only_at(gone).is_empty() {
                    self.run(1_000);
                }
            }
            assert_eq!(self.only_at(gone), Vec::<&str>::new(), "{gone} has not handed them over");
        }
    }

    /// All is well again, and the operators do what the nodes ask for.
    fn end(&mut self) {
        self.cluster.network.heal();
        for _ in 0..3 {
            for index in NAMES.map(|name| self.of(name)).concat() {
                self.cluster.restart(index);
            }
            self.run(30_000);
            for index in NAMES.map(|name| self.of(name)).concat() {
                if let Some(why) = self.what_to_do(index) {
                    self.obey(index, &why);
                }
            }
            self.run(10_000);
            for id in std::mem::take(&mut self.cluster.replaced) {
                let id = format!("{id:016x}");
                let nodes = self.cluster.nodes.iter().filter(|node| node.is_up);
                let knows = |node: &&SimNode| {
                    node.manager
                        .peers()
                        .iter()
                        .any(|peer| peer.id.is_some_and(|other| format!("{other:016x}") == id))
                };
                nodes.filter(knows).for_each(|node| drop(node.manager.forget(&id)));
            }
        }
        self.run(130_000);
    }

    /// Why a node cannot go on as it is. One that was forgotten may have forgotten the others, too.
    fn what_to_do(&self, index: usize) -> Option<String> {
        let node = self.node(index);
        let known = node.is_forgotten.then(|| "it was forgotten: kvstore export".into());
        node.manager.removal().or(known)
    }

    /// The values that no other node has.
    fn only_at(&self, index: usize) -> Vec<&'static str> {
        let node = self.node(index);
        let own = self.written.iter().filter(|(_, it)| **it == (node.home.name, false));
        let own = own.map(|(key, _)| *key).filter(|key| has_value(&node.store, key));
        own.filter(|key| !self.is_elsewhere(index, key, |store| has_value(store, key))).collect()
    }

    /// The node asks for an empty directory. What only it has is saved first, as it says.
    fn obey(&mut self, index: usize, why: &str) {
        let node = self.node(index);
        let only = self.only_at(index);
        assert!(only.is_empty() || why.contains("kvstore export"), "{index} has {only:?}: {why}");
        trace(|| format!("{} {index} is emptied: {why}, {only:?}", self.cluster.network.now_ms));
        let name = node.home.name;
        // Its deletes go with it.
        self.lose(index, &KeyValueStore::new());
        self.cluster.crash(index);
        self.cluster.nodes[index].is_forgotten = false;
        if self.node(index).is_durable() {
            self.cluster.replace(index);
        } else {
            self.cluster.restart(index);
        }
        self.run(2_000);
        for key in only {
            assert!(self.put(index, key, false), "it has an empty directory");
            self.written.insert(key, (name, false));
        }
    }

    fn check(&mut self) {
        for name in NAMES {
            for index in self.of(name) {
                let key: &'static str = Box::leak(format!("last{index}").into_boxed_str());
                assert!(
                    self.put(index, key, false),
                    "{index}: {:?}",
                    self.node(index).manager.removal()
                );
                self.written.insert(key, (name, false));
            }
        }
        self.run(70_000);
        for name in NAMES {
            for index in self.of(name) {
                let node = self.node(index);
                assert_eq!(node.manager.why_without_data(), None, "{index} of {name}");
                for (key, (of, deleted)) in &self.written {
                    assert_eq!(
                        has_value(&node.store, key),
                        *of == name && !deleted,
                        "{index} of {name}: {key} of {of}, deleted: {deleted}; {:?}",
                        node.manager.peers()
                    );
                }
            }
        }
    }
}
