//! Runs a schedule with many seeds, and reports a seed with which it fails.
//!
//! One seed tries one order of events, so a rare bug may need thousands. Runs share no state, so
//! each processor takes the next seed until all have passed or one has panicked. The failure then
//! says `SEED=n fails`, and setting that environment variable replays just this run.
//!
//! The two macros declare tests. They expect a type `Cluster` where they are used, with a function
//! `simulate(schedule, seed, bug)`.

use std::ops::Range;
use std::panic::{RefUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant, UNIX_EPOCH};

use crate::coverage::Coverage;

/// The number from which all random choices of a run follow.
pub type Seed = u64;

/// Runs a schedule with one seed, and panics if a check fails.
type Simulate<'a> = &'a (dyn Fn(Seed) -> Coverage + Sync + RefUnwindSafe);

/// How long [`run_new_seeds`] keeps starting batches.
const NEW_SEEDS_DURATION: Duration = Duration::from_secs(60);

/// How many seeds [`run_new_seeds`] runs between two readings of the clock.
const SEEDS_PER_BATCH: u64 = 100;

/// Declares a test for each line `module::schedule: few, many;`. The test has the name of the
/// schedule, and the numbers are the arguments of [`first_seeds`].
macro_rules! schedules {
    ($($module:ident::$name:ident: $few:literal, $many:literal;)*) => {$(
        #[test]
        fn $name() {
            let seeds = $crate::seeds::first_seeds($few, $many);
            let simulate = |seed| Cluster::simulate($module::$name, seed, Bug::None);
            $crate::seeds::assert_seeds_pass(seeds, &simulate);
        }
    )*};
}

/// Declares the enum `Bug`, with a variant and a test for each line `Name: schedule, seeds;`.
///
/// The test passes if one of the seeds fails with the bug and passes without it. A line may list
/// several schedules, each of which must catch the bug.
///
/// The search stops at the first failure, so a long range costs time only if the bug is rare. Any
/// change to the simulation or the nodes can change which seeds catch a bug, so do not expect the
/// first seed of a range to be one. The test prints the seed that it has found.
macro_rules! bugs {
    ($($(#[$doc:meta])* $bug:ident: $($schedule:path, $seeds:expr),+;)*) => {
        /// A mistake that is planted in the nodes, to show that the checks can fail.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub enum Bug {
            #[default]
            None,
            $($(#[$doc])* $bug),*
        }

        $(
            #[test]
            #[allow(non_snake_case)]
            #[cfg_attr(debug_assertions, ignore = "takes long: add --profile checks")]
            fn $bug() {$(
                let simulate = |seed| Cluster::simulate($schedule, seed, Bug::$bug);
                let Err(seed) = $crate::seeds::run_seeds($seeds, &simulate) else {
                    panic!("no seed catches the planted bug");
                };

                println!("caught by seed {seed}, which must pass without the bug");
                Cluster::simulate($schedule, seed, Bug::None);
            )+}
        )*
    };
}

/// Returns `0..many`, or `0..few` in a debug build, where a run takes about ten times as long.
pub fn first_seeds(few: u64, many: u64) -> Range<Seed> {
    if cfg!(debug_assertions) { 0..few } else { 0..many }
}

/// Asserts that all `seeds` pass, and returns their coverage. If `SEED` is set, runs only that one.
pub fn assert_seeds_pass(seeds: Range<Seed>, simulate: Simulate) -> Coverage {
    let seeds = match seed_from_environment() {
        Some(seed) => seed..seed + 1,
        None => seeds,
    };

    let coverage = run_seeds_or_panic(seeds, simulate);
    println!("{coverage:#?}");
    coverage
}

/// Runs consecutive seeds for about a minute. Starts at `SEED` if that is set, and otherwise at the
/// Unix time in seconds, so that the search moves on from day to day.
pub fn run_new_seeds(simulate: Simulate) {
    let unix_time = UNIX_EPOCH.elapsed().expect("the clock is after 1970").as_secs();
    let first_seed = seed_from_environment().unwrap_or(unix_time);

    let started_at = Instant::now();
    let mut next_seed = first_seed;
    while started_at.elapsed() < NEW_SEEDS_DURATION {
        run_seeds_or_panic(next_seed..next_seed + SEEDS_PER_BATCH, simulate);
        next_seed += SEEDS_PER_BATCH;

        // `.ci/run` reads the count from this line.
        println!("{} seeds have passed, from {first_seed} on", next_seed - first_seed);
    }
}

/// Runs `seeds` on all processors. Returns their coverage, or a seed that failed, which need not be
/// the lowest one.
pub fn run_seeds(seeds: Range<Seed>, simulate: Simulate) -> Result<Coverage, Seed> {
    let search = Mutex::new(Search { remaining: seeds, outcome: Ok(Coverage::default()) });

    let thread_count = thread::available_parallelism().map_or(1, usize::from);
    thread::scope(|scope| {
        for _ in 0..thread_count {
            scope.spawn(|| run_worker(&search, simulate));
        }
    });

    search.into_inner().expect("no run holds the lock").outcome
}

/// The state that the threads of [`run_seeds`] share.
struct Search {
    remaining: Range<Seed>,
    outcome: Result<Coverage, Seed>,
}

/// Runs one seed after another, until none is left or some thread has seen a failure.
fn run_worker(search: &Mutex<Search>, simulate: Simulate) {
    loop {
        let Some(seed) = search.lock().expect("no run holds the lock").remaining.next() else {
            return;
        };

        let result = catch_unwind(|| simulate(seed));

        let mut search = search.lock().expect("no run holds the lock");
        match result {
            Ok(coverage) => {
                if let Ok(total) = &mut search.outcome {
                    total.add_run(&coverage);
                }
            }
            Err(_) => {
                search.remaining = 0..0;
                search.outcome = Err(seed);
            }
        }
    }
}

fn run_seeds_or_panic(seeds: Range<Seed>, simulate: Simulate) -> Coverage {
    match run_seeds(seeds, simulate) {
        Ok(coverage) => coverage,
        Err(seed) => panic!("SEED={seed} fails"),
    }
}

fn seed_from_environment() -> Option<Seed> {
    let text = std::env::var("SEED").ok()?;
    Some(text.parse().expect("SEED is a number"))
}
