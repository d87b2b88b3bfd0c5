//! Compares both algorithms of the checker with the definition of linearizability.
//!
//! A pruning rule that is slightly wrong would only show on rare histories. So these tests generate
//! thousands of them, each small enough to try every order of its operations. The brute-force check
//! has its own model of the operations, so that it cannot share a mistake with the search.

use kvstore::internals::base::Random;

use super::generated::{OperationMix, Workload, generate};
use crate::linearizability::{Event, Operation, Outcome, State, check_by_search, check_by_zones};

const HISTORY_COUNT: u64 = if cfg!(debug_assertions) { 3_000 } else { 10_000 };

/// The numbers of operations and clients are chosen at random for each history.
const SMALL: Workload = Workload {
    operations: 0,
    clients: 0,
    keys: 1,
    max_duration: 6,
    unknown_one_in: 4,
    mix: OperationMix::GetsAndPuts,
    distinct_values: u64::MAX,
};

#[test]
fn zones_agree_with_brute_force() {
    assert_agrees_with_brute_force(SMALL, check_by_zones);
}

#[test]
fn the_search_agrees_with_brute_force() {
    let with_deletes = Workload { mix: OperationMix::WithDeletes, ..SMALL };
    let with_conditions = Workload { mix: OperationMix::WithConditionalWrites, ..SMALL };

    for workload in [
        SMALL,
        with_deletes,
        with_conditions,
        // In these two, the same value is written more than once.
        Workload { distinct_values: 2, ..with_deletes },
        Workload { distinct_values: 2, unknown_one_in: 2, ..with_conditions },
    ] {
        assert_agrees_with_brute_force(workload, check_by_search);
    }
}

fn assert_agrees_with_brute_force(workload: Workload, check: fn(&[Event]) -> Result<(), String>) {
    let mut random = Random(1);
    let mut valid_count = 0;
    let mut invalid_count = 0;

    for _ in 0..HISTORY_COUNT {
        let operations = 1 + random.below(7) as usize;
        let clients = 1 + random.below(4) as usize;
        let history = generate(&Workload { operations, clients, ..workload }, &mut random);
        let mut events = history.keys.into_values().next().unwrap();
        assert_eq!(check(&events), Ok(()), "linearizable by construction: {events:#?}");

        for _ in 0..random.below(3) {
            mutate_one_event(&mut events, &mut random);
        }

        let expected = is_linearizable(&events);
        let verdict = check(&events);
        assert_eq!(verdict.is_ok(), expected, "{verdict:?}\n{events:#?}");

        if expected {
            valid_count += 1;
        } else {
            invalid_count += 1;
        }
    }

    // Agreement would mean little if nearly all histories had the same verdict.
    println!("{valid_count} histories are linearizable, {invalid_count} are not");
    assert!(valid_count > HISTORY_COUNT / 5);
    assert!(invalid_count > HISTORY_COUNT / 5);
}

/// Changes the result, the time or the outcome of a random event. The history may or may not be
/// linearizable afterwards.
fn mutate_one_event(events: &mut [Event], random: &mut Random) {
    let event_count = events.len() as u64;
    let event = &mut events[random.below(event_count) as usize];

    match &mut event.operation {
        Operation::Get(seen) => {
            *seen = match random.below(event_count) {
                0 => None,
                value => Some(value),
            };
        }
        Operation::Delete(Some(result))
        | Operation::ConditionalWrite { succeeded: Some(result), .. } => *result = !*result,

        // The remaining operations have no result. Move them in time, or else drop them.
        _ => {
            if let Outcome::Ok(end) = event.outcome {
                let duration = end - event.start;
                event.start = random.below(20);
                event.outcome = Outcome::Ok(event.start + duration);
            } else {
                event.outcome = Outcome::Dropped;
            }
        }
    }
}

/// Decides linearizability by trying every order of the operations that may have taken effect.
fn is_linearizable(events: &[Event]) -> bool {
    let mut candidates = events.to_vec();
    candidates.retain(|event| event.outcome != Outcome::Dropped);

    let initial_state = None;
    can_linearize(&candidates, initial_state)
}

/// Returns whether the `remaining` events have a valid order that begins in `state`.
fn can_linearize(remaining: &[Event], state: State) -> bool {
    // Operations with an unknown outcome do not have to take effect.
    if remaining.iter().all(|event| event.outcome == Outcome::Unknown) {
        return true;
    }

    for (index, event) in remaining.iter().enumerate() {
        let must_wait = remaining.iter().filter_map(Event::end).any(|end| end < event.start);
        if must_wait {
            continue;
        }

        let has_result = event.outcome != Outcome::Unknown;
        if has_result && !is_result_possible(event.operation, state) {
            continue;
        }

        let mut rest = remaining.to_vec();
        rest.remove(index);
        if can_linearize(&rest, state_after(event.operation, state)) {
            return true;
        }
    }
    false
}

fn is_result_possible(operation: Operation, state: State) -> bool {
    match operation {
        Operation::Put(_) | Operation::Delete(None) => true,
        Operation::Get(seen) => seen == state,
        Operation::Delete(Some(existed)) => existed == state.is_some(),
        Operation::ConditionalWrite { condition, succeeded, .. } => {
            succeeded == Some(condition.holds_for(state))
        }
    }
}

fn state_after(operation: Operation, state: State) -> State {
    match operation {
        Operation::Put(value) => Some(value),
        Operation::Get(_) => state,
        Operation::Delete(_) => None,
        Operation::ConditionalWrite { condition, new_state, .. } => {
            if condition.holds_for(state) {
                new_state
            } else {
                state
            }
        }
    }
}
