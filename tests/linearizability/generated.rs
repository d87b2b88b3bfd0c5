//! Generates random histories that are linearizable by construction.
//!
//! The generator does the reverse of the checker. It first picks a linearization point for each
//! operation, and then computes the results by executing the operations in that order.

use kvstore::internals::base::Random;

use crate::linearizability::{Condition, Event, History, Operation, Outcome, State, Time, Value};

/// The operations that a history consists of.
#[derive(Clone, Copy)]
pub enum OperationMix {
    GetsAndPuts,
    /// Gets, puts and deletes.
    WithDeletes,
    /// Gets, puts, deletes and conditional writes.
    WithConditionalWrites,
}

/// The parameters of a generated history.
#[derive(Clone, Copy)]
pub struct Workload {
    pub operations: usize,
    pub clients: usize,
    pub keys: usize,
    /// The bound on the duration of an operation, and on a client's pause before its next one.
    pub max_duration: Time,
    /// One in this many writes has an unknown outcome.
    pub unknown_one_in: u64,
    pub mix: OperationMix,
    /// Written values cycle from 1 to this number, so `u64::MAX` makes them unique.
    pub distinct_values: u64,
}

/// An operation that has its times, but no result yet.
struct PlannedEvent {
    /// `None` for a write with an unknown outcome that never takes effect.
    linearized_at: Option<Time>,
    key: usize,
    event: Event,
}

pub fn generate(workload: &Workload, random: &mut Random) -> History {
    let mut plan = plan_events(workload, random);
    plan.sort_by_key(|planned| planned.linearized_at);

    let mut states: Vec<State> = vec![None; workload.keys];
    let mut history = History::default();
    for PlannedEvent { linearized_at, key, mut event } in plan {
        if linearized_at.is_some() {
            execute(&mut event.operation, &mut states[key]);
        }
        history.add(&format!("key{key}"), event);
    }
    history
}

fn plan_events(workload: &Workload, random: &mut Random) -> Vec<PlannedEvent> {
    let mut client_free_at: Vec<Time> = vec![0; workload.clients];

    let mut plan = Vec::new();
    for number in 0..workload.operations {
        // A client's next operation may start at the very time at which its previous one ends.
        let client = number % workload.clients;
        let start = client_free_at[client] + random.below(workload.max_duration);
        let end = start + random.below(workload.max_duration);
        client_free_at[client] = end + random.below(2);

        let operation = random_operation(workload, number as u64, random);
        let mut outcome = Outcome::Ok(end);
        let mut linearized_at = Some(start + random.below(end - start + 1));

        // Half of the writes with an unknown outcome take effect, often after the client gave up.
        let is_write = !matches!(operation, Operation::Get(_));
        if is_write && random.one_in(workload.unknown_one_in) {
            outcome = Outcome::Unknown;
            let delay = random.below(3 * workload.max_duration);
            linearized_at = if random.one_in(2) { Some(start + delay) } else { None };
        }

        let key = random.below(workload.keys as u64) as usize;
        let event = Event { client, start, operation, outcome };
        plan.push(PlannedEvent { linearized_at, key, event });
    }
    plan
}

/// Chooses the operation with the given sequence number. Its result is filled in later.
fn random_operation(workload: &Workload, number: u64, random: &mut Random) -> Operation {
    let value: Value = 1 + number % workload.distinct_values;

    // Compare with a value that may have been written by now, so that some comparisons succeed.
    let values_so_far = workload.distinct_values.min(1 + number);
    let equals_earlier = Condition::Equals(1 + random.below(values_so_far));

    // Each mix uses a prefix of the cases below.
    let case_count = match workload.mix {
        OperationMix::GetsAndPuts => 4,
        OperationMix::WithDeletes => 5,
        OperationMix::WithConditionalWrites => 9,
    };
    match random.below(case_count) {
        0 | 1 => Operation::Get(None),
        2 | 3 => Operation::Put(value),
        4 => Operation::Delete(None),
        5 => Operation::conditional_write(Condition::Absent, Some(value)),
        6 => Operation::conditional_write(Condition::Present, Some(value)),
        7 => Operation::conditional_write(equals_earlier, Some(value)),
        _ => Operation::conditional_write(equals_earlier, None),
    }
}

/// Applies an operation to the state of its key, and stores the result in the operation.
fn execute(operation: &mut Operation, state: &mut State) {
    match operation {
        Operation::Get(seen) => *seen = *state,
        Operation::Put(value) => *state = Some(*value),
        Operation::Delete(existed) => {
            *existed = Some(state.is_some());
            *state = None;
        }
        Operation::ConditionalWrite { condition, new_state, succeeded } => {
            let holds = condition.holds_for(*state);
            *succeeded = Some(holds);
            if holds {
                *state = *new_state;
            }
        }
    }
}
