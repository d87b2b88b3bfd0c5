//! Searches random runs for an event that breaks a demand, and tells the story that leads to it.

use super::{Failure, Verdict, silence_panics};
use crate::simulation::{
    CLUSTER_SIZES, Cluster, ClusterSize, EVENTS_PER_RUN, Event, NODE_NAMES, Random, Setup, Stage,
    choose_event, print_event, watchdog,
};

/// A check sees a mistake in the event that makes it. So it needs fewer seeds than the simulation,
/// which may have to wait for the harm.
const SEED_COUNT: u64 = 1000;

/// Passes a possible event to `Cluster::step`, and compares the nodes before and after it.
pub type CheckedStep = fn(&mut Cluster, Event) -> Verdict;

struct FailedRun {
    events: Vec<Event>,
    failure: Failure,
}

pub fn search(stage: Stage, step: CheckedStep) -> Verdict {
    for ClusterSize { node_count, percent_of_seeds, .. } in CLUSTER_SIZES {
        let setup = Setup { stage, node_count, down_count: 0 };
        for seed in 0..SEED_COUNT * percent_of_seeds / 100 {
            watchdog::set_seed(seed);
            if let Some(run) = try_seed(setup, step, seed) {
                let event_count = run.events.len();
                let story = shrink(setup, step, run);

                println!("\nSeed {seed} fails after {event_count} events. These are enough:\n");
                print_story(setup, &story.events);
                return Err(story.failure);
            }
        }
    }
    Ok(())
}

fn try_seed(setup: Setup, step: CheckedStep, seed: u64) -> Option<FailedRun> {
    let mut random = Random { state: seed };

    // Many random events are impossible. After a lone node's election in the first stage, all are.
    let mut attempts = 0..2 * EVENTS_PER_RUN;
    run_events(setup, step, |cluster| attempts.next().map(|_| choose_event(cluster, &mut random)))
}

/// Runs a new cluster until a demand is broken, or the events end.
fn run_events(
    setup: Setup,
    step: CheckedStep,
    mut next_event: impl FnMut(&Cluster) -> Option<Event>,
) -> Option<FailedRun> {
    let mut cluster = Cluster::new(setup);
    while let Some(event) = next_event(&cluster) {
        if !cluster.is_possible(event) || setup.stage < cluster.first_stage_of(event) {
            continue;
        }

        match silence_panics(|| step(&mut cluster, event)) {
            Ok(()) => {}
            // The simulation's own test reports these, with the event that has made the promise.
            Err(Failure::Property(_)) => return None,
            Err(failure) => return Some(FailedRun { events: cluster.history, failure }),
        }
    }
    None
}

/// Removes events for as long as the rest still breaks a demand.
fn shrink(setup: Setup, step: CheckedStep, mut run: FailedRun) -> FailedRun {
    let mut position = 0;
    while position < run.events.len() {
        let mut attempt = run.events.clone();
        attempt.remove(position);

        let mut events = attempt.into_iter();
        if let Some(shorter) = run_events(setup, step, |_| events.next()) {
            run = shorter;
            position = 0;
        } else {
            position += 1;
        }
    }
    run
}

fn print_story(setup: Setup, events: &[Event]) {
    println!("     The cluster consists of {}.", NODE_NAMES[..setup.node_count].join(", "));

    let mut cluster = Cluster::new(setup);
    for &event in events {
        print_event(&mut cluster, event, None);
    }
}
