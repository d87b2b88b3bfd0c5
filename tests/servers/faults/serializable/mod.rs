//! Transactions and scripts are strictly serializable, on a lone node and in Raft mode.
//!
//! Two kinds of clients run at every node while faults come and go. Those of `lists` record a
//! history for the checker in `tests/serializability/`, which explains the guarantee. Lists are
//! never deleted, so those of `bank` move money between keys that are deleted when they are empty.
//!
//! A store that refused everything would pass both checks. So between any two faults, a test waits
//! until every kind of transaction has committed, and fails if one does not: see `progress`.

mod bank;
mod lists;
mod progress;

use std::slice;
use std::time::{Duration, Instant};

use kvstore::internals::base::Random;

use super::injection::{Fault, Outage};
use super::outages::choose_outage;
use crate::common::{
    FAST_ELECTIONS, FAULT_INJECTION, Node, RaftCluster, poll, replication_number, seed_or,
    under_load, wait_until,
};
use crate::linearizability::{Recorder, Session};
use crate::serializability::{self, Transaction};
use progress::Progress;

const LIST_CLIENTS: usize = 6;
const BANK_CLIENTS: usize = 3;

#[test]
fn a_lone_node_is_strictly_serializable_also_when_it_is_killed() {
    const KILLS: usize = 2;
    const COMMITS_OF_EACH_KIND: u64 = 50;

    let mut node = Node::disk().start();

    check_transactions_during(&[node.client_address()], |progress| {
        for _ in 0..KILLS {
            progress.wait_for_each_kind(COMMITS_OF_EACH_KIND);
            node.restart();
        }
        progress.wait_for_each_kind(COMMITS_OF_EACH_KIND);
    });
}

#[test]
fn a_raft_cluster_is_strictly_serializable_while_its_leaders_fail() {
    const COMMITS_OF_EACH_KIND: u64 = 10;

    let mut cluster = RaftCluster::start(3, &[FAULT_INJECTION]);

    check_transactions_during(&cluster.addresses(), |progress| {
        progress.wait_for_each_kind(COMMITS_OF_EACH_KIND);

        for fault in [Fault::Kill, Fault::Pause, Fault::Partition] {
            // The fault lasts until the other two nodes have served under a new leader.
            let leader = cluster.leader();
            fault.begin(&mut cluster[leader]);
            progress.wait_for_each_kind(COMMITS_OF_EACH_KIND);

            fault.end(&mut cluster[leader]);
            progress.wait_for_each_node();
        }
    });
}

#[test]
#[ignore = "takes about a minute; SEED chooses the faults"]
fn a_raft_cluster_is_strictly_serializable_through_random_faults() {
    const COMMITS_OF_EACH_KIND: u64 = 30;
    const RANDOM_FAULTS_DURATION: Duration = Duration::from_secs(45);

    let mut cluster = RaftCluster::on_machines(3, &[FAULT_INJECTION, FAST_ELECTIONS]);
    let mut random = Random(seed_or(1));

    check_transactions_during(&cluster.addresses(), |progress| {
        progress.wait_for_each_kind(COMMITS_OF_EACH_KIND);
        cause_state_transfer(&mut cluster, progress);

        let deadline = Instant::now() + RANDOM_FAULTS_DURATION;
        while Instant::now() < deadline {
            let outage = choose_outage(&cluster, &mut random);
            println!("{outage:?}");
            outage.run(&mut cluster);

            progress.wait_for_each_node();
            progress.wait_for_each_kind(COMMITS_OF_EACH_KIND);
        }
    });
}

/// A leader keeps more of its log for a node that has replied recently, so this may take a few
/// tries.
fn cause_state_transfer(cluster: &mut RaftCluster, progress: &Progress) {
    wait_until("a node has received a state transfer", || {
        let victim = cluster.leader();
        Outage::new(Fault::LongAbsence, victim, Duration::ZERO).run(cluster);
        progress.wait_for_each_node();

        replication_number(&cluster[victim], "raft_states_installed") > 0
    });
}

/// Runs clients at each of `addresses` while `scenario` runs, and checks what they have seen.
fn check_transactions_during(addresses: &[String], scenario: impl FnOnce(&Progress)) {
    let seed = seed_or(1);
    let recorder = Recorder::new();
    let progress = Progress::new(addresses.len());
    let mut auditor = Session::new(&recorder, 0, addresses);
    bank::deposit_total(&mut auditor);

    let histories = under_load(
        LIST_CLIENTS + BANK_CLIENTS,
        |client, should_continue| {
            // A client stays with its node. Otherwise each fault would drive the clients away from
            // the node that is most likely to give a wrong reply.
            let node = client % addresses.len();
            let mut session = Session::new(&recorder, client, slice::from_ref(&addresses[node]));
            let mut random = Random(seed.wrapping_add(client as u64));

            let mut history = Vec::new();
            while should_continue() {
                let committed_kind = if client < LIST_CLIENTS {
                    lists::run_transaction(&mut session, &mut random, &mut history)
                } else {
                    bank::run_transfer(&mut session, &mut random)
                };
                if let Some(kind) = committed_kind {
                    progress.count_commit(node, kind);
                }
            }
            history
        },
        || scenario(&progress),
    );
    println!("SEED={seed}: {progress:?}");

    let history: Vec<Transaction> = histories.concat();
    let final_lists = poll("the lists are read", || lists::read_all(&mut auditor, &history).ok());
    if let Err(violation) = serializability::check(&history, &final_lists) {
        panic!("{violation}");
    }
    bank::check_total(&mut auditor);
}
