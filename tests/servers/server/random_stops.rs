//! Seeded sequences of starting, writing and Ctrl-C, with the nodes of `run_server.sh`.
//!
//! The other random tests name their peers, and never start an unrelated node on a port that a
//! cluster has used. A newcomer does that all the time, on the ports 8080 to 8082. This test plays
//! such a user, in a network of its own, and compares the nodes with a small model:
//!
//! - **Data.** All running nodes have the newest writes that any of them has had. A *stranger*,
//!   which starts with a new data directory while another node is stopping, gets none of them.
//! - **Waits.** A stop waits for a peer to come back only if that could save a write. The node says
//!   so in its log, so nothing has to be timed.
//! - **Warnings.** A stop reports a loss exactly if the node has members, and none of them has its
//!   writes. It advises `PEER FORGET` only if another node is running.
//!
//! Only the node on 8080 may keep a data directory. The other two always dial that port, so all
//! running nodes form one cluster. Kills, deletes and partitions are left to `faults/`.

use std::collections::{BTreeMap, BTreeSet};
use std::thread;

use kvstore::random::Random;
use tempfile::TempDir;

use super::joined_by_script::{LOSS_WARNING, SHARING_WARNING, ScriptMachine};
use crate::common::{
    Server, assert_lacks_message, in_threads, pick, seed_or, signal, wait_for_text, wait_until,
};

const PORTS: [u16; 3] = [8080, 8081, 8082];
const FIRST_PORT: u16 = PORTS[0];
const KEYS: [&str; 2] = ["a", "b"];
const STEP_COUNT: usize = 8;

const STOPPING: &str = "stopping because of a signal";
const WAITING: &str = "waiting for a peer to come back";
const STOPPED: &str = "stopped by a signal";

/// Writes are numbered from 1, and each stores its number. So the larger value is the newer one.
type WriteNumber = u32;
type Data = BTreeMap<&'static str, WriteNumber>;

#[test]
fn starting_writing_and_stopping_has_no_surprises() {
    const SEEDS: [u64; 3] = [2, 3, 100];

    if std::env::var_os("SEED").is_some() {
        play(seed_or(0));
        return;
    }

    let outcomes = in_threads(SEEDS.len(), |index| play(SEEDS[index]));
    let Some(outcomes) = outcomes.into_iter().collect::<Option<Vec<_>>>() else { return };

    // In most sequences every stop is quiet, so make sure that these seeds reach the other endings.
    let endings: BTreeSet<Ending> = outcomes.into_iter().flatten().collect();
    for ending in [Ending::LostAtOnce, Ending::SavedByRestart, Ending::LostBesideStranger] {
        assert!(endings.contains(&ending), "no seed has reached {ending:?}");
    }
}

#[test]
#[ignore = "takes half a minute"]
fn many_sequences_of_starting_writing_and_stopping_have_no_surprises_in_ci() {
    const SEED_COUNT: usize = 8;

    let first_seed = seed_or(101);
    in_threads(SEED_COUNT, |index| play(first_seed + index as u64));
}

/// Plays one sequence, and returns how its stops have ended, or `None` if the test is skipped.
fn play(seed: u64) -> Option<BTreeSet<Ending>> {
    let mut user = User::new(seed)?;

    for _ in 0..STEP_COUNT {
        user.take_random_step();
        user.wait_until_settled();
    }

    // The last node to stop is the one that can lose a write, so give it one.
    while let Some(&port) = user.nodes.keys().next() {
        user.write(port);
        user.stop(port);
        user.wait_until_settled();
    }

    println!("SEED={seed} has reached {:?}", user.endings);
    Some(user.endings.clone())
}

/// What becomes of a stopping node's writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Ending {
    /// A member has them, or the node has no writes or no members.
    Quiet,
    /// No member has them, and none can come back.
    LostAtOnce,
    /// The node waits, and the member with the data directory is restarted in time.
    SavedByRestart,
    /// The node waits in vain, and a stranger starts meanwhile.
    LostBesideStranger,
}

struct RunningNode {
    server: Server,
    is_durable: bool,
    has_default_seeds: bool,
    last_write: Option<WriteNumber>,
}

/// The user's terminals, and the model of what they should show.
struct User {
    seed: u64,
    random: Random,
    /// The steps so far, which a failure prints.
    steps: Vec<String>,
    endings: BTreeSet<Ending>,
    nodes: BTreeMap<u16, RunningNode>,
    write_count: WriteNumber,
    /// What every running node should have.
    shared_data: Data,
    /// What the data directory had when its node last stopped.
    saved_data: Data,
    /// The node id in the data directory, once it has one.
    durable_id: Option<String>,
    directory: TempDir,
    machine: ScriptMachine,
}

impl User {
    fn new(seed: u64) -> Option<User> {
        Some(User {
            seed,
            random: Random(seed),
            steps: Vec::new(),
            endings: BTreeSet::new(),
            nodes: BTreeMap::new(),
            write_count: 0,
            shared_data: Data::new(),
            saved_data: Data::new(),
            durable_id: None,
            directory: TempDir::new().unwrap(),
            machine: ScriptMachine::create()?,
        })
    }

    fn take_random_step(&mut self) {
        // Most users begin with the first port.
        let is_usual_start = self.nodes.is_empty() && !self.random.one_in(3);
        let port = if is_usual_start { FIRST_PORT } else { pick(&mut self.random, &PORTS) };
        if !self.nodes.contains_key(&port) {
            let is_durable = port == FIRST_PORT && self.random.one_in(2);
            self.start(port, is_durable);
            return;
        }

        // A Ctrl-C follows its write at once, so that the stop may have to hand the write over.
        if !self.random.one_in(4) {
            self.write(port);
        }
        if self.random.one_in(2) {
            self.stop(port);
        }
    }

    fn start(&mut self, port: u16, is_durable: bool) {
        let mut args = port.to_string();
        if is_durable {
            args += &format!(" --data-dir {}", self.directory.path().display());
        }
        self.steps.push(format!("start {args}"));
        let server = self.machine.start(&args);

        if is_durable {
            let info = self.machine.query(port, "INFO server");
            let id = info.lines().find_map(|line| line.strip_prefix("node_id:"));
            self.durable_id = Some(id.expect("INFO has the node id").trim().to_string());

            for (&key, &saved) in &self.saved_data {
                let shared = self.shared_data.entry(key).or_default();
                *shared = saved.max(*shared);
            }
        }

        let is_first = port == FIRST_PORT && self.nodes.is_empty();
        let has_default_seeds = !is_durable && !is_first;
        let node = RunningNode { server, is_durable, has_default_seeds, last_write: None };
        self.nodes.insert(port, node);
    }

    fn write(&mut self, port: u16) {
        let key = pick(&mut self.random, &KEYS);
        self.write_count += 1;
        let request = format!("PUT {key} {}", self.write_count);
        self.steps.push(format!("{request} at {port}"));

        wait_for_text("OK", || self.machine.query(port, &request));

        self.shared_data.insert(key, self.write_count);
        self.nodes.get_mut(&port).unwrap().last_write = Some(self.write_count);
    }

    /// Presses Ctrl-C, and checks what the node does until it exits.
    fn stop(&mut self, port: u16) {
        let mut node = self.nodes.remove(&port).unwrap();
        let ending = self.choose_ending(&node);
        self.steps.push(format!("Ctrl-C at {port}: {ending:?}"));
        self.endings.insert(ending);
        if node.is_durable {
            self.saved_data = self.shared_data.clone();
        }

        signal(node.server.pid(), "INT");
        wait_until("the node waits or stops", || {
            let log = node.server.log();
            log.contains(WAITING) || log.contains(STOPPED)
        });

        let has_waited = node.server.log().contains(WAITING);
        if ending == Ending::SavedByRestart {
            self.start(FIRST_PORT, true);
        } else if has_waited {
            self.check_that_a_stranger_gets_nothing(&mut node.server);
        }

        assert_eq!(node.server.exit_code(), Some(0));
        let should_wait = matches!(ending, Ending::SavedByRestart | Ending::LostBesideStranger);
        assert_eq!(has_waited, should_wait, "whether the node has waited");
        self.check_warnings(&node.server, ending);

        if self.nodes.is_empty() {
            self.shared_data.clear();
        }
    }

    /// Predicts how the stop of `node` ends. If the node waits, this chooses what starts meanwhile.
    fn choose_ending(&mut self, node: &RunningNode) -> Ending {
        let peers = self.machine.query(node.server.port, "PEERS");
        let has_members = peers.matches(" id=").count() > peers.matches(" id=unknown").count();
        let has_durable_member = self.durable_id.as_ref().is_some_and(|id| peers.contains(id));

        let newest_saved = self.saved_data.values().max().copied();
        let has_unsaved_write = node.last_write > newest_saved;
        if !self.nodes.is_empty() || !has_members || !has_unsaved_write {
            return Ending::Quiet;
        }

        let can_restart_member = has_durable_member && node.server.port != FIRST_PORT;
        if can_restart_member && self.random.one_in(2) {
            Ending::SavedByRestart
        } else if has_durable_member || !node.has_default_seeds {
            Ending::LostBesideStranger
        } else {
            Ending::LostAtOnce
        }
    }

    fn check_that_a_stranger_gets_nothing(&mut self, stopping: &mut Server) {
        let mut free_ports = PORTS.to_vec();
        free_ports.retain(|port| *port != stopping.port && !self.nodes.contains_key(port));

        let mut strangers = Vec::new();
        for port in free_ports {
            let directory = TempDir::new().unwrap();
            let args = format!("{port} --data-dir {}", directory.path().display());
            strangers.push((self.machine.start(&args), directory));
        }
        stopping.exit_code();

        for (stranger, _directory) in &strangers {
            let key_count = self.machine.query(stranger.port, "DBSIZE");
            assert_eq!(key_count, "0\n", "the keys of the stranger on {}", stranger.port);
        }
    }

    fn check_warnings(&self, stopped: &Server, ending: Ending) {
        stopped.wait_for_log(STOPPED);
        let whole_log = stopped.log();
        let (_, log) = whole_log.split_once(STOPPING).expect("the node logs the signal");

        let is_loss = matches!(ending, Ending::LostAtOnce | Ending::LostBesideStranger);
        assert_eq!(log.contains(LOSS_WARNING), is_loss, "whether the node has reported a loss");
        assert_lacks_message(log, "src/replication", "have not acknowledged");
        assert_lacks_message(log, "src/tools", "that this node is leaving");

        // A stranger may take a member's port, and the stopping node then advises `PEER FORGET`.
        if self.nodes.is_empty() && ending != Ending::LostBesideStranger {
            assert_lacks_message(log, "src/tools", "PEER FORGET");
        }
    }

    /// Waits until each node is connected to exactly the running nodes, and has the model's data.
    fn wait_until_settled(&self) {
        let request = format!("MGET {}", KEYS.join(" "));
        let mut expected = String::new();
        for key in KEYS {
            match self.shared_data.get(key) {
                Some(number) => expected += &format!("{number}\n"),
                None => expected += "NOT_FOUND\n",
            }
        }

        let is_directory_in_use = self.nodes.values().any(|node| node.is_durable);
        for (&port, node) in &self.nodes {
            wait_until(&format!("{port} is connected to the running nodes"), || {
                let peers = self.machine.query(port, "PEERS");
                peers.matches("state=live").count() == self.nodes.len() - 1
            });
            wait_until(&format!("{port} has {:?}", self.shared_data), || {
                self.machine.query(port, &request) == expected
            });

            if is_directory_in_use && node.has_default_seeds {
                node.server.wait_for_log(SHARING_WARNING);
            }
        }
    }
}

impl Drop for User {
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!("SEED={} has failed after:\n{}", self.seed, self.steps.join("\n"));
        }
    }
}
