//! Seeded sequences of starts, stops, kills and pauses on the ports 8080 to 8082, in which no data
//! may cross unasked.
//!
//! The other random tests name their peers, and never start an unrelated node on a port that a
//! cluster has used. A newcomer does that all the time. This test plays such a user.
//!
//! A *store* is whatever has a node id: a data directory, or one run of an in-memory node. Each
//! store writes one key, which is named after its id. The model sorts the stores into *circles*
//! that may share data. It merges two circles only while two of their nodes run together, and:
//!
//! - one of them has the other's port as its `--peer`, or
//! - both come from the same `--nodes` command, or
//! - both are in-memory nodes of the script, and neither has been seen with a member from outside.
//!
//! After each step, no node may have a key or a live peer from another circle. A store that joined
//! nothing would pass that check. So the nodes of a circle that consists of plain script nodes must
//! also have each other's keys, and no members but each other.

use std::collections::BTreeMap;
use std::{env, thread};

use kvstore::internals::base::Random;
use tempfile::TempDir;

use super::joined_by_script::ScriptMachine;
use crate::common::{Server, in_threads, pick, seed_or, signal, wait_for_text, wait_until};

const PORTS: [u16; 3] = [8080, 8081, 8082];
const STEP_COUNT: usize = 24;

type NodeId = String;

#[test]
fn no_data_crosses_unasked() {
    const SEEDS: [u64; 3] = [1, 2, 3];

    if env::var_os("SEED").is_some() {
        play(seed_or(0));
        return;
    }
    in_threads(SEEDS.len(), |index| play(SEEDS[index]));
}

#[test]
#[ignore = "takes a minute"]
fn no_data_crosses_unasked_in_many_sequences() {
    const THREAD_COUNT: usize = 8;
    const SEEDS_PER_THREAD: u64 = 3;

    let first_seed = seed_or(100);
    in_threads(THREAD_COUNT, |index| {
        for round in 0..SEEDS_PER_THREAD {
            play(first_seed + index as u64 * SEEDS_PER_THREAD + round);
        }
    });
}

fn play(seed: u64) {
    let Some(mut user) = User::new(seed) else { return };

    for _ in 0..STEP_COUNT {
        user.take_random_step();
        user.update_model();
        user.check_that_nothing_has_crossed();
        user.wait_until_plain_script_nodes_agree();
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// `./run_server.sh PORT`
    Script,
    /// The same, with `--data-dir`.
    Directory,
    /// One node of `./run_server.sh 8080 --nodes 3`.
    LocalCluster,
}

struct Store {
    kind: Kind,
    /// Stores with the same number may share data.
    circle: usize,
    /// Whether this is an in-memory node of the script without a `--peer`.
    is_plain: bool,
}

struct RunningNode {
    server: Server,
    id: NodeId,
    peer: Option<u16>,
    is_paused: bool,
    /// False once the node is known to be outside the script's group.
    may_be_in_script_group: bool,
}

/// The user's terminals, and the model of what they may show.
struct User {
    seed: u64,
    random: Random,
    /// The steps so far, which a failure prints.
    steps: Vec<String>,
    nodes: BTreeMap<u16, RunningNode>,
    stores: BTreeMap<NodeId, Store>,
    directories: TempDir,
    machine: ScriptMachine,
}

/// The steps.
impl User {
    fn new(seed: u64) -> Option<User> {
        Some(User {
            seed,
            random: Random(seed),
            steps: Vec::new(),
            nodes: BTreeMap::new(),
            stores: BTreeMap::new(),
            directories: TempDir::new().unwrap(),
            machine: ScriptMachine::create()?,
        })
    }

    fn take_random_step(&mut self) {
        let port = pick(&mut self.random, &PORTS);
        let Some(node) = self.nodes.get_mut(&port) else {
            self.start(port);
            return;
        };

        let name = pick(&mut self.random, &["KILL", "KILL", "INT", "STOP"]);
        let name = if name == "STOP" && node.is_paused { "CONT" } else { name };
        self.steps.push(format!("SIG{name} to {port}"));
        signal(node.server.pid(), name);
        node.is_paused = name == "STOP";

        if name == "INT" {
            // A paused node handles the signal once it resumes.
            signal(node.server.pid(), "CONT");
            assert_eq!(node.server.exit_code(), Some(0));
        }
        if name == "INT" || name == "KILL" {
            self.nodes.remove(&port);
        }
    }

    fn start(&mut self, port: u16) {
        use Kind::{Directory, LocalCluster, Script};
        let kind =
            pick(&mut self.random, &[Script, Script, Script, Directory, Directory, LocalCluster]);
        let peer_port = pick(&mut self.random, &PORTS);
        let has_peer = self.random.one_in(2) && peer_port != port && kind != LocalCluster;
        let peer = has_peer.then_some(peer_port);

        let mut args = match kind {
            Script => port.to_string(),
            Directory => {
                // With two for each port, a directory can take the address of another.
                let name = format!("{port}-{}", self.random.below(2));
                format!("{port} --data-dir {}", self.directories.path().join(name).display())
            }
            LocalCluster => format!("8080 --nodes 3 --only {port}"),
        };
        if let Some(peer) = peer {
            args += &format!(" --peer localhost:{peer}");
        }
        self.steps.push(format!("start {args}"));
        let server = self.machine.start(&args);

        let info = self.machine.query(port, "INFO server");
        let id = info.lines().find_map(|line| line.strip_prefix("node_id:"));
        let id = id.expect("INFO has the node id").trim().to_string();
        self.steps.push(format!("  its id is {id}"));
        wait_for_text("OK", || self.machine.query(port, &format!("PUT {} 1", key_of(&id))));

        let is_plain = kind == Script && peer.is_none();
        let circle = self.stores.len();
        self.stores.entry(id.clone()).or_insert(Store { kind, circle, is_plain });

        let may_be_in_script_group = kind == Script;
        let node = RunningNode { server, id, peer, is_paused: false, may_be_in_script_group };
        self.nodes.insert(port, node);

        // The node has made its guesses before any consequence of this start could be seen.
        if is_plain {
            self.merge_circles();
        }
    }
}

/// The model.
impl User {
    fn update_model(&mut self) {
        for port in self.responsive_ports() {
            let peers = self.live_peers(port);
            if peers.iter().any(|id| self.stores[id].kind != Kind::Script) {
                self.nodes.get_mut(&port).unwrap().may_be_in_script_group = false;
            }
        }
        self.merge_circles();
    }

    fn merge_circles(&mut self) {
        for node in self.nodes.values() {
            for (&other_port, other) in &self.nodes {
                let kinds = [self.stores[&node.id].kind, self.stores[&other.id].kind];
                let may_join = node.peer == Some(other_port)
                    || kinds == [Kind::LocalCluster; 2]
                    || (node.may_be_in_script_group && other.may_be_in_script_group);
                if !may_join {
                    continue;
                }

                let kept = self.stores[&node.id].circle;
                let merged = self.stores[&other.id].circle;
                for store in self.stores.values_mut().filter(|store| store.circle == merged) {
                    store.circle = kept;
                }
            }
        }
    }

    fn circle_at(&self, port: u16) -> usize {
        self.stores[&self.nodes[&port].id].circle
    }
}

/// The checks.
impl User {
    fn check_that_nothing_has_crossed(&self) {
        for port in self.responsive_ports() {
            let peers = self.live_peers(port);
            let data = self.machine.export_stale(port);

            for (id, store) in &self.stores {
                if store.circle != self.circle_at(port) {
                    assert!(!peers.contains(id), "{port} has joined {id}");
                    assert!(!data.contains(&key_of(id)), "{port} has the data of {id}");
                }
            }
        }
    }

    fn wait_until_plain_script_nodes_agree(&self) {
        // A paused node stays a member, and so does a guess at its port.
        if self.nodes.values().any(|node| node.is_paused) {
            return;
        }

        for &port in self.nodes.keys() {
            let circle = self.circle_at(port);
            if self.stores.values().any(|store| store.circle == circle && !store.is_plain) {
                continue;
            }

            let mut group_ports = self.responsive_ports();
            group_ports.retain(|&other| self.circle_at(other) == circle);
            for other in &group_ports {
                wait_for_text(&key_of(&self.nodes[other].id), || self.machine.export_stale(port));
            }
            wait_until(&format!("{port} lists only the running nodes of its group"), || {
                self.machine.query(port, "PEERS").matches(" id=").count() == group_ports.len() - 1
            });
        }
    }

    fn responsive_ports(&self) -> Vec<u16> {
        let responsive = self.nodes.iter().filter(|(_, node)| !node.is_paused);
        responsive.map(|(port, _)| *port).collect()
    }

    fn live_peers(&self, port: u16) -> Vec<NodeId> {
        let mut ids = Vec::new();
        for row in self.machine.query(port, "PEERS").lines() {
            if row.contains(" state=live")
                && let Some(id) = row.split(' ').find_map(|field| field.strip_prefix("id="))
                && self.stores.contains_key(id)
            {
                ids.push(id.to_string());
            }
        }
        ids
    }
}

fn key_of(id: &str) -> String {
    format!("written-by-{id}")
}

impl Drop for User {
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!("SEED={} has failed after:\n{}", self.seed, self.steps.join("\n"));
        }
    }
}
