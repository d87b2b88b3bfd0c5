//! The demands of "Your turn" in `chapters/10_group_commit.md`. Reading on gives the solution away.
//!
//! The simulated disk takes no time. But it knows how much of each file is synced, and every method
//! of `Replica` runs with the mutex held. So if a method raises that length, `propose` has to wait.

use std::panic::{self, AssertUnwindSafe};
use std::sync::Mutex;
use std::sync::mpsc::{Receiver, sync_channel};

use super::scenario::{A, Scenario};
use super::search::search;
use super::{Verdict, fail, silence_panics};
use crate::simulation::{Cluster, DISK, Event, NODE_NAMES, Stage, watchdog};
use crate::{Replica, Role, run_syncer};

const NO_LOSS: &str = "no acknowledged write is lost";
const NO_WAIT: &str = "`propose` must not wait for the disk";
const NO_MUTEX: &str = "a leader must not hold the mutex during an fsync";
const ONE_FSYNC: &str = "one fsync is enough for all entries that were proposed before it began";
const SUCCESS: &str = "writes must succeed while a majority of the nodes runs";

/// A small group, and one that is far larger than in any random run.
const GROUP_SIZES: [usize; 2] = [2, 150];

pub fn check() -> Verdict {
    search(Stage::PowerLoss, check_fsyncs_of_leaders)?;

    for node_count in 1..=NODE_NAMES.len() {
        let mut scenario = Scenario::start("a bare majority commits a group of writes", node_count);
        scenario.elect(A, &scenario.fewest_peers())?;
        for group_size in GROUP_SIZES {
            commit_group(&mut scenario, group_size)?;
        }
    }
    interrupt_syncer()
}

fn check_fsyncs_of_leaders(cluster: &mut Cluster, event: Event) -> Verdict {
    let were_leaders: Vec<bool> = cluster.nodes.iter().map(is_leader).collect();
    let mut allowed_lens: Vec<usize> = cluster.nodes.iter().map(synced_len).collect();
    if let Event::EndSync(node) = event {
        allowed_lens[node] = allowed_lens[node].max(cluster.syncs[&node].file_len);
    }

    cluster.step(event)?;

    for (node, replica) in cluster.nodes.iter().enumerate() {
        // A node that gains or loses the lead may have a new term to persist.
        let keeps_leading = were_leaders[node] && is_leader(replica);
        if keeps_leading && synced_len(replica) > allowed_lens[node] {
            let demand = if matches!(event, Event::Propose { .. }) { NO_WAIT } else { NO_MUTEX };
            let name = NODE_NAMES[node];
            return fail(demand, format!("a method of {name} has called fsync in the last event."));
        }
    }
    Ok(())
}

/// In a bare majority, a write needs the leader's disk, and so must wait for exactly one fsync.
fn commit_group(scenario: &mut Scenario, group_size: usize) -> Verdict {
    let peers = scenario.fewest_peers();
    let synced_before = synced_len(&scenario.cluster.nodes[A]);

    let clients = scenario.propose_many(A, "INCR visits", group_size)?;
    if synced_len(&scenario.cluster.nodes[A]) > synced_before {
        return fail(NO_WAIT, "A has called fsync in the last step.".into());
    }

    scenario.replicate(A, &peers)?;
    if synced_len(&scenario.cluster.nodes[A]) > synced_before {
        return fail(NO_MUTEX, "A has called fsync while it talked to its peers.".into());
    }
    expect_no_reply(&clients)?;

    // A write that arrives during the fsync must neither count as synced, nor hold the group up.
    scenario.play(Event::BeginSync(A))?;
    let late_client = scenario.propose(A, "PUT late 1")?;
    scenario.play(Event::EndSync(A))?;
    scenario.replicate(A, &peers)?;
    expect_no_reply(&[late_client])?;

    let reply_count = count_replies(&clients);
    if reply_count == group_size {
        return Ok(());
    }

    // Which demand is broken depends on whether a second fsync helps.
    scenario.play(Event::BeginSync(A))?;
    scenario.play(Event::EndSync(A))?;
    scenario.replicate(A, &peers)?;
    let demand = if count_replies(&clients) > 0 { ONE_FSYNC } else { SUCCESS };
    fail(demand, format!("after one fsync, A had answered {reply_count} of {group_size} clients."))
}

fn expect_no_reply(clients: &[Receiver<String>]) -> Verdict {
    if count_replies(clients) > 0 {
        return fail(NO_LOSS, "A has acknowledged a write that no majority has on disk.".into());
    }
    Ok(())
}

/// The simulation only imitates `run_syncer`. This runs the real function, as far as its fsync.
fn interrupt_syncer() -> Verdict {
    let mut scenario = Scenario::start("the syncer waits for the disk", 1);
    scenario.elect(A, &[])?;

    let (waker, wakeups) = sync_channel(1);
    scenario.cluster.nodes[A].syncer_waker = Some(waker);
    // If `propose` waits for room in the channel, the second call does not return.
    let clients = scenario.propose_many(A, "INCR visits", 2)?;
    // Without a sender, a syncer that has not been woken returns.
    scenario.cluster.nodes[A].syncer_waker = None;

    scenario.step("A runs `run_syncer`, until that calls fsync", |cluster| {
        let _guard = watchdog::watch(A, "runs its syncer");
        let replica = Mutex::new(cluster.nodes.remove(A));

        // Stop the syncer at its fsync. `DISK` is a `RefCell`, which an fsync borrows mutably. That
        // panics, because the disk is already borrowed here. If the syncer holds the mutex when it
        // panics, Rust marks the mutex as *poisoned*, which `is_poisoned` shows afterwards.
        let syncer = AssertUnwindSafe(|| run_syncer(&replica, &wakeups));
        let result = DISK.with_borrow(|_| silence_panics(|| panic::catch_unwind(syncer)));

        expect_no_reply(&clients)?;
        if result.is_ok() {
            return fail(SUCCESS, "A's syncer is not woken, or does not call fsync.".into());
        }
        if replica.is_poisoned() {
            return fail(NO_MUTEX, "A's syncer still holds the mutex.".into());
        }
        Ok(())
    })
}

fn is_leader(replica: &Replica) -> bool {
    replica.role == Role::Leader
}

fn synced_len(replica: &Replica) -> usize {
    replica.wal.with_contents(|contents| contents.synced_len)
}

fn count_replies(clients: &[Receiver<String>]) -> usize {
    clients.iter().filter(|client| client.try_recv().is_ok()).count()
}
