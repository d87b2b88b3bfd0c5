//! Several nodes are started, killed, wiped, paused, joined and removed in a seeded random order.
//!
//! Node A has created a cluster with B and C. It loses its disk while they are down, starts a
//! second cluster, and is restarted. Then B returns, and D asks A to let it join. Every step has a
//! guard of its own, and examples cannot cover the orders in which the steps may come.
//!
//! The property is that two clusters never both acknowledge writes, except as "How a cluster is
//! created" in the manual allows. It states two exceptions: founders that see no survivor, and a
//! node without `--peer` that no member warns in time. So a second cluster is no failure in itself.
//! Instead, `checks` lets a cluster come about only in one of those two ways, and keeps it apart:
//!
//! - Founders create a cluster only if every listed node has answered, and none has a cluster.
//! - A node without `--peer`, the *lone creator*, leads only after three election timeouts, also
//!   after a restart. A running member of another cluster warns it within that time.
//! - A warned creator is not ready, and admits no node. If it is alone and unused, it stops. Only
//!   such a creator heeds a warning that comes in a survey and not in a handshake.
//! - A node never changes its cluster, and a removed node stops and stays removed.
//!
//! In the other direction, no other node stops serving, and every run ends with a repair after
//! which one cluster has all machines as voters, and accepts writes.
//!
//! The nodes are the [`TestNode`](super::TestNode)s of the other tests, connected to each other.
//! One thread runs them all on a virtual clock, so the load of the machine cannot change a run.
//! `SEED=7` repeats one. Sockets and host names are left to `tests/servers/consensus/`, and
//! `--force-new-cluster` has tests of its own.

mod checks;
mod coverage;
mod machine;
mod network;
mod operator;
mod site;

use std::ops::Range;
use std::{env, mem};

use self::coverage::{ALL_STATES, Coverage};
use self::operator::{Operator, Setup};

const ACTIONS_PER_RUN: usize = 14;

/// How many runs must reach each state, so that a small change does not lose it by chance.
const RUNS_PER_STATE_MIN: usize = 2;

#[test]
fn two_clusters_serve_only_in_the_cases_that_the_manual_states() {
    check_seeds(0..24);
}

#[test]
#[ignore = "takes a quarter of a minute"]
fn two_clusters_serve_only_in_the_cases_that_the_manual_states_with_more_seeds() {
    check_seeds(24..104);
}

fn check_seeds(seeds: Range<u64>) {
    if let Ok(seed) = env::var("SEED") {
        run(seed.parse().expect("SEED is a number"));
        return;
    }

    let runs: Vec<Coverage> = seeds.map(run).collect();
    for state in ALL_STATES {
        let count = runs.iter().filter(|coverage| coverage.contains(state)).count();
        println!("{count} runs have reached {state:?}");
        assert!(count >= RUNS_PER_STATE_MIN, "too few runs have reached {state:?}");
    }
}

fn run(seed: u64) -> Coverage {
    // A lone creator has more ways to go wrong, so it gets most of the seeds.
    let setup = match seed % 8 {
        0 => Setup::Founders { expected: 2 },
        4 => Setup::Founders { expected: 3 },
        _ => Setup::LoneCreator,
    };
    let mut operator = Operator::new(seed, setup);

    // Most runs begin with a working cluster, and the others with the faults of its first start.
    if !operator.site.random.one_in(4) {
        operator.repair();
    }
    for _ in 0..ACTIONS_PER_RUN {
        operator.act();
    }

    operator.repair();
    operator.check_writes();
    mem::take(&mut operator.site.checker.coverage)
}
