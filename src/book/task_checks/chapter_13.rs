//! The demands of "Your turn" in `chapters/13_snapshots.md`.
//!
//! The simulation calls `compact` itself, and does not mind if nothing happens. Here, the logs grow
//! until the store's own ticker must compact them. The requests include `INCR`, which shows an
//! entry that is applied twice.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use std::{panic, thread};

use super::scenario::{A, B, C, Scenario};
use super::{Verdict, fail, silence_panics};
use crate::simulation::{Cluster, DISK, Event, NODE_NAMES, NodeId, watchdog};
use crate::{ELECTION_TICKS_MIN, Replica, run_ticker};

const COMPACTION: &str = "nodes must still compact their logs, even while a peer is down";
const CATCH_UP: &str = "a follower that was away must catch up";
const RIGHT_MAP: &str = "no node gets the wrong map";

/// The statement's limits: no node keeps this many applied entries for longer than this time.
const ENTRY_LIMIT: usize = 100;
const TIME_LIMIT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

const INCREMENT: &str = "INCR visits";

pub fn check() -> Verdict {
    compact_alone()?;

    let mut scenario = leave_follower_behind("C catches up with its leader")?;
    catch_up(&mut scenario, A)?;

    for leader in [A, B] {
        let mut scenario = leave_follower_behind("C catches up after a restart of its leader")?;
        scenario.play(Event::Crash { node: A, surviving_bytes: 0 })?;
        scenario.play(Event::Silence(B))?;

        let voter = if leader == A { B } else { A };
        scenario.elect(leader, &[voter])?;
        commit(&mut scenario, leader, &[voter])?;
        catch_up(&mut scenario, leader)?;
    }
    Ok(())
}

fn compact_alone() -> Verdict {
    let mut scenario = Scenario::start("a log grows again and again", 1);
    scenario.elect(A, &[])?;

    for _ in 0..3 {
        scenario.propose_many(A, INCREMENT, ENTRY_LIMIT)?;
        commit(&mut scenario, A, &[])?;
        expect_compaction(&mut scenario, A)?;
    }
    Ok(())
}

/// C misses writes from before a compaction, and from after it.
fn leave_follower_behind(title: &str) -> Verdict<Scenario> {
    let mut scenario = Scenario::start(title, 3);
    scenario.elect(A, &[B])?;
    scenario.propose(A, "PUT fruit apple")?;
    commit(&mut scenario, A, &[B, C])?;

    println!("     C is away.");
    scenario.propose(A, "DELETE fruit")?;
    scenario.propose(A, "PUT city Rio de Janeiro")?;
    scenario.propose_many(A, INCREMENT, ENTRY_LIMIT)?;
    commit(&mut scenario, A, &[B])?;

    // A busy node always has an entry that is not committed yet, and must compact all the same.
    scenario.propose(A, INCREMENT)?;
    scenario.replicate(A, &[B])?;
    expect_compaction(&mut scenario, A)?;
    expect_compaction(&mut scenario, B)?;

    scenario.propose(A, INCREMENT)?;
    commit(&mut scenario, A, &[B])?;
    Ok(scenario)
}

fn commit(scenario: &mut Scenario, leader: NodeId, peers: &[NodeId]) -> Verdict {
    scenario.play(Event::BeginSync(leader))?;
    scenario.play(Event::EndSync(leader))?;
    scenario.replicate(leader, peers)
}

fn catch_up(scenario: &mut Scenario, leader: NodeId) -> Verdict {
    println!("     C is back.");
    scenario.replicate(leader, &[C])?;
    check_maps(&scenario.cluster, leader)?;

    scenario.play(Event::Crash { node: C, surviving_bytes: 0 })?;
    scenario.replicate(leader, &[C])?;
    check_maps(&scenario.cluster, leader)
}

/// Each node must have the result of the writes in `leave_follower_behind`.
fn check_maps(cluster: &Cluster, leader: NodeId) -> Verdict {
    let visits = (ENTRY_LIMIT + 2).to_string();
    let expected = BTreeMap::from([("city", "Rio de Janeiro"), ("visits", &visits)]);
    let last_committed = cluster.nodes[leader].commit_index;

    for (name, replica) in NODE_NAMES.iter().zip(&cluster.nodes) {
        if replica.commit_index < last_committed {
            return fail(CATCH_UP, format!("{name} has not applied entry {last_committed}."));
        }

        let actual: BTreeMap<&str, &str> =
            replica.store.iter().map(|(key, value)| (key.as_str(), value.as_str())).collect();
        if actual != expected {
            return fail(RIGHT_MAP, format!("{name} has {actual:?},\nand not {expected:?}."));
        }
    }
    Ok(())
}

fn expect_compaction(scenario: &mut Scenario, node: NodeId) -> Verdict {
    let name = NODE_NAMES[node];
    scenario.step(&format!("{name} runs its ticker"), |cluster| {
        tick_until_compacted(cluster, node);

        if let Some(excess) = find_excess(&cluster.nodes[node]) {
            let seconds = TIME_LIMIT.as_secs();
            return fail(COMPACTION, format!("after {seconds} seconds, {name} keeps {excess}."));
        }
        Ok(())
    })
}

/// Lends a node to a thread that runs the real `run_ticker`, for at most [`TIME_LIMIT`].
fn tick_until_compacted(cluster: &mut Cluster, node: NodeId) {
    let replica = Arc::new(Mutex::new(cluster.nodes.remove(node)));

    // Each thread has its own table of files, so the table goes to the ticker and comes back.
    let files = DISK.take();
    let ticker_replica = Arc::clone(&replica);
    let ticker = thread::spawn(move || {
        DISK.set(files);
        let _ = panic::catch_unwind(|| run_ticker(&ticker_replica));
        DISK.take()
    });

    // Count polls instead of reading a clock, so that a busy machine gives the node more time.
    for _ in 0..=TIME_LIMIT.as_millis() / POLL_INTERVAL.as_millis() {
        thread::sleep(POLL_INTERVAL);
        let _guard = watchdog::watch(node, "runs its ticker");
        let mut locked = replica.lock().expect("the ticker does not panic");

        // No messages arrive meanwhile, which must not change the node's role.
        locked.ticks_until_election = ELECTION_TICKS_MIN;
        if find_excess(&locked).is_none() {
            break;
        }
    }

    // The ticker never returns, so make its next `lock().unwrap()` panic.
    let _guard = watchdog::watch(node, "runs its ticker");
    let files = silence_panics(|| {
        poison(&replica);
        ticker.join().expect("the thread catches the ticker's panic")
    });
    DISK.set(files);

    let replica = Arc::into_inner(replica).expect("the ticker has ended");
    let replica = replica.into_inner().unwrap_or_else(PoisonError::into_inner);

    // If the ticker has left the compaction to yet another thread, its table lacks the new log.
    let file = Arc::clone(&replica.wal.contents);
    DISK.with_borrow_mut(|disk| disk.insert(replica.wal_path.clone(), file));
    cluster.nodes.insert(node, replica);
}

/// Panics while it holds the mutex. From then on, `lock` returns an error in every thread.
fn poison(replica: &Mutex<Replica>) {
    let _ = panic::catch_unwind(|| {
        let _locked = replica.lock();
        panic!("this poisons the mutex");
    });
}

/// Says where a node keeps too many applied entries, if anywhere.
fn find_excess(replica: &Replica) -> Option<String> {
    let unapplied = replica.last_index() - replica.commit_index;
    let in_memory = replica.log.len() - unapplied;
    if in_memory >= ENTRY_LIMIT {
        return Some(format!("{in_memory} applied entries in memory"));
    }

    let file = replica.wal.with_contents(|contents| contents.bytes.clone());
    let in_file = String::from_utf8_lossy(&file).matches(INCREMENT).count();
    if in_file >= ENTRY_LIMIT + unapplied {
        return Some(format!("at least {ENTRY_LIMIT} applied entries in its file"));
    }
    None
}
