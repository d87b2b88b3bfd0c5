//! Every reply is true, even if the disk or the leader fails while it is being prepared.
//!
//! In each round, clients send random pipelines until a fault strikes, and a few more after it.
//! Then all nodes crash and restart, and the data is compared with what the clients were told:
//!
//! - A request whose error does not say `outcome unknown` has changed nothing.
//! - What a reply has acknowledged or revealed is still there.
//!
//! `SEED` repeats the requests of a round and its fault, but not the timing of its threads.

mod clients;
mod commands;
mod failed_commits;
mod ledger;

use kvstore::internals::base::Random;

use self::clients::Workload;
use self::commands::FLUSH_DATABASE;
use self::ledger::{Ledger, Outcome};
use crate::common::{FAST_ELECTIONS, FAULT_INJECTION, Node, RaftCluster, Server, Tmpfs, seed_or};

/// On a disk this small, the log reserves no room for a snapshot. So a node cannot recover before
/// the test has crashed it, which would hide a reply that came too early.
const DISK_MIB: u32 = 1;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    /// The disk of a single node in eventual mode fills up.
    FullDisk,
    /// The disk of a Raft leader fills up.
    LeaderWithFullDisk,
    PartitionedLeader,
    KilledLeader,
}

impl Fault {
    fn fills_disk(self) -> bool {
        matches!(self, Fault::FullDisk | Fault::LeaderWithFullDisk)
    }
}

/// Client A's `DEL` is in the store when the log fails. If client B were told that the key is
/// missing, the restart would bring back a key that B has seen deleted.
#[test]
fn replies_are_true_when_the_disk_fills_up() {
    run_round(Fault::FullDisk, seed_or(1));
}

/// The leader has sent an `INCR` to a follower when it is cut off. The next leader may commit that
/// entry, so an error that said `not stored` would make a client that retries count twice.
#[test]
fn replies_are_true_when_the_leader_is_cut_off() {
    run_round(Fault::PartitionedLeader, seed_or(1));
}

#[test]
#[ignore = "runs many rounds"]
fn replies_are_true_under_every_fault() {
    const SEEDS: u64 = 3;
    const FAULTS: [Fault; 4] =
        [Fault::FullDisk, Fault::LeaderWithFullDisk, Fault::PartitionedLeader, Fault::KilledLeader];

    let first_seed = seed_or(u64::from(std::process::id()));
    for seed in first_seed..first_seed + SEEDS {
        for fault in FAULTS {
            run_round(fault, seed);
        }
    }
}

fn run_round(fault: Fault, seed: u64) {
    println!("{fault:?} with SEED={seed}");
    let Some(mut cluster) = start_nodes(fault) else { return };
    let victim = find_leader(&cluster, fault);
    let ports: Vec<u16> = cluster.nodes.iter().map(|node| node.port).collect();

    // Large values do not fit on the small disk, and take too long in a debug build.
    let has_large_values = !fault.fills_disk() && !cfg!(debug_assertions);

    let mut random = Random(seed);
    let ledger = Ledger::prepare(&mut cluster[victim].connect(), &mut random);
    Workload::run(&ledger, &ports, has_large_values, &mut random, || {
        inject(fault, &mut cluster[victim])
    });

    if fault.fills_disk() {
        // A `FLUSHALL` that may have happened excuses every missing key, so most rounds have none.
        let flushes_all = seed.is_multiple_of(3);
        try_to_free_space(&ledger, &cluster[victim], flushes_all);
    }

    crash_and_restart(&mut cluster, fault, victim);
    let leader = find_leader(&cluster, fault);
    let lies = ledger.find_lies(&cluster[leader]);
    assert!(lies.is_empty(), "{fault:?} with SEED={seed}:\n{}", lies.join("\n"));
}

/// Returns `None` if the fault needs a small disk, and none can be mounted.
fn start_nodes(fault: Fault) -> Option<RaftCluster> {
    if fault == Fault::FullDisk {
        let node = Node::disk().with(&["--fsync=always"]).on_tmpfs(Some(Tmpfs::mount(DISK_MIB)?));
        return Some(RaftCluster { nodes: vec![node.start()] });
    }

    let mut nodes = Vec::new();
    for _ in 0..3 {
        let mut node = Node::raft().with(&[FAST_ELECTIONS, FAULT_INJECTION, "--request-timeout=1"]);
        if fault == Fault::LeaderWithFullDisk {
            node = node.on_tmpfs(Some(Tmpfs::mount(DISK_MIB)?));
        }
        nodes.push(node);
    }
    Some(RaftCluster::from_nodes(nodes))
}

/// Returns the index of the leader, or that of the only node in eventual mode.
fn find_leader(cluster: &RaftCluster, fault: Fault) -> usize {
    if fault == Fault::FullDisk { 0 } else { cluster.leader() }
}

fn inject(fault: Fault, victim: &mut Node) {
    match fault {
        Fault::FullDisk | Fault::LeaderWithFullDisk => {
            victim.tmpfs.as_ref().expect("a small disk").set_full(true);
        }
        Fault::PartitionedLeader => victim.set_partitioned(true),
        Fault::KilledLeader => victim.kill(),
    }
}

/// Does what an operator does about a full disk: deletes data, and repeats what has failed.
fn try_to_free_space(ledger: &Ledger, server: &Server, flushes_all: bool) {
    let mut connection = server.connect();

    for _attempt in 0..2 {
        for key in ledger.keys.iter().filter(|key| key.write == FLUSH_DATABASE) {
            let reply = connection.pipeline(&key.requests(key.write)).pop().expect("a reply");
            key.record(Outcome::of_reply(&reply), key.write, &reply);
        }
        if flushes_all {
            ledger.record_flush_all(Outcome::of_reply(&connection.query("FLUSHALL")));
        }
    }
}

fn crash_and_restart(cluster: &mut RaftCluster, fault: Fault, victim: usize) {
    for node in &mut cluster.nodes {
        if node.is_started() {
            node.kill();
        }
    }

    if fault.fills_disk() {
        cluster[victim].tmpfs.as_ref().expect("a small disk").set_full(false);
    }

    for node in &mut cluster.nodes {
        node.restart();
    }
}
