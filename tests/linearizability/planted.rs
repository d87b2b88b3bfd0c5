//! Tests that the checker finds anomalies that are planted in large histories, that it explains
//! them, and that it is fast enough.

use std::time::Duration;

use crate::common::measure_processor_time;
use kvstore::internals::base::Random;

use super::generated::{OperationMix, Workload, generate};
use crate::linearizability::{Event, History, Operation, Outcome, Time, Value};

const LARGE: Workload = Workload {
    operations: 100_000,
    clients: 20,
    keys: 10,
    max_duration: 1_000,
    unknown_one_in: 50,
    mix: OperationMix::GetsAndPuts,
    distinct_values: u64::MAX,
};

/// A history to plant anomalies in. It has only gets and unique puts, so it is checked by zones.
const CHECKED_BY_ZONES: Workload = Workload { operations: 1_000, ..LARGE };

/// The same with deletes, so that it is checked by the search. All outcomes are known, because a
/// delete with an unknown outcome could explain any later read that finds the key absent.
const CHECKED_BY_SEARCH: Workload =
    Workload { mix: OperationMix::WithDeletes, unknown_one_in: u64::MAX, ..CHECKED_BY_ZONES };

/// Far more processor time than a check takes, and far less than an exponential search would.
const CHECK_DURATION_MAX: Duration = Duration::from_secs(20);

// Two values that do not occur in generated histories.
const ONE: Value = 1_000_001;
const TWO: Value = 1_000_002;

const PUT_ONE: Operation = Operation::Put(ONE);
const PUT_TWO: Operation = Operation::Put(TWO);
const GET_ONE: Operation = Operation::Get(Some(ONE));
const GET_TWO: Operation = Operation::Get(Some(TWO));
const GET_ABSENT: Operation = Operation::Get(None);
const DELETE_EXISTING: Operation = Operation::Delete(Some(true));

/// Returns an operation of client 1 that ran from `start` to `end`.
fn event(start: Time, end: Time, operation: Operation) -> Event {
    Event { client: 1, start, operation, outcome: Outcome::Ok(end) }
}

/// Appends `anomaly` to one key of a linearizable history, and asserts that the checker rejects
/// that key. Returns the checker's explanation.
#[track_caller]
fn assert_detected(workload: &Workload, anomaly: &[Event]) -> String {
    const KEY: &str = "key3";

    let mut history = generate(workload, &mut Random(2));
    history.check().unwrap();

    // Shift the anomaly to a time when all generated operations on the key are over.
    let times = history.keys[KEY].iter().map(|event| event.end().unwrap_or(event.start));
    let offset = times.max().unwrap() + 10;
    for planted in anomaly {
        let start = offset + planted.start;
        let outcome = Outcome::Ok(offset + planted.end().unwrap());
        history.add(KEY, Event { client: 99, start, operation: planted.operation, outcome });
    }

    let violation = history.check().unwrap_err();
    println!("{violation}");
    assert_eq!(violation.key, KEY);
    violation.explanation
}

#[track_caller]
fn assert_detected_by_both_algorithms(anomaly: &[Event]) {
    assert_detected(&CHECKED_BY_ZONES, anomaly);
    assert_detected(&CHECKED_BY_SEARCH, anomaly);
}

#[test]
#[ignore = "measures the speed of the checker"]
fn large_histories_are_checked_in_seconds() {
    let with_deletes = Workload { mix: OperationMix::WithDeletes, ..LARGE };
    let with_conditions = Workload { mix: OperationMix::WithConditionalWrites, ..LARGE };

    for workload in [
        LARGE,
        Workload { operations: 30_000, ..with_deletes },
        Workload { operations: 5_000, keys: 1, clients: 6, ..with_deletes },
        Workload { operations: 20_000, unknown_one_in: 300, ..with_conditions },
    ] {
        let history = generate(&workload, &mut Random(1));

        let elapsed = measure_processor_time(|| history.check().unwrap());

        println!("{} operations in {elapsed:?}", history.len());
        assert!(elapsed < CHECK_DURATION_MAX, "{elapsed:?}");
    }
}

#[test]
fn a_stale_read_is_detected() {
    let anomaly = [event(0, 1, PUT_ONE), event(2, 3, PUT_TWO), event(4, 5, GET_ONE)];

    for workload in [CHECKED_BY_ZONES, CHECKED_BY_SEARCH] {
        let explanation = assert_detected(&workload, &anomaly);
        assert!(explanation.contains(" get = 1000001"), "{explanation}");
        assert!(explanation.contains(" put 1000002"), "{explanation}");
    }
}

#[test]
fn the_loss_of_an_acknowledged_put_is_detected() {
    assert_detected_by_both_algorithms(&[event(0, 1, PUT_ONE), event(2, 3, GET_ABSENT)]);
    assert_detected_by_both_algorithms(&[
        event(0, 1, PUT_ONE),
        event(2, 3, PUT_TWO),
        event(4, 5, GET_TWO),
        event(6, 7, GET_ONE),
    ]);
}

/// Either of two concurrent puts may win, but once both have ended, the winner cannot change.
#[test]
fn reads_that_disagree_on_the_order_of_concurrent_puts_are_detected() {
    assert_detected_by_both_algorithms(&[
        event(0, 9, PUT_ONE),
        event(0, 9, PUT_TWO),
        event(10, 11, GET_ONE),
        event(12, 13, GET_TWO),
    ]);
}

#[test]
fn a_read_of_a_value_that_has_not_been_put_is_detected() {
    assert_detected_by_both_algorithms(&[event(0, 1, GET_ONE)]);
    assert_detected_by_both_algorithms(&[event(0, 1, GET_ONE), event(2, 3, PUT_ONE)]);
}

#[test]
fn a_deleted_key_that_reappears_is_detected() {
    for observer in [GET_ONE, DELETE_EXISTING] {
        let anomaly = [event(0, 1, PUT_ONE), event(2, 3, DELETE_EXISTING), event(4, 5, observer)];
        assert_detected(&CHECKED_BY_SEARCH, &anomaly);
    }
}

#[test]
fn a_read_of_a_dropped_put_is_detected() {
    let mut history = History::default();
    let put = Event { client: 1, start: 0, operation: PUT_ONE, outcome: Outcome::Dropped };
    history.add("key", put);
    history.check().unwrap();

    history.add("key", Event { client: 2, ..event(5, 9, GET_ONE) });

    assert_eq!(
        history.check().unwrap_err().to_string(),
        "key \"key\" is not linearizable: a read saw a put that did not happen:\n  \
         client 1            0 to (dropped)  put 1000001\n  \
         client 2            5 to 9          get = 1000001"
    );
}

#[test]
fn a_violation_lists_the_conflicting_operations_and_their_times() {
    let mut history = History::default();
    history.add("key", event(10, 20, PUT_ONE));
    history.add("key", event(30, 40, PUT_TWO));
    history.add("key", Event { client: 2, ..event(50, 60, GET_ONE) });

    assert_eq!(
        history.check().unwrap_err().to_string(),
        "key \"key\" is not linearizable: two values must each come before the other:\n  \
         1000001 comes before 1000002, as the first of these ended before the second started:\n    \
         client 1           10 to 20         put 1000001\n    \
         client 1           30 to 40         put 1000002\n  \
         1000002 comes before 1000001, as the first of these ended before the second started:\n    \
         client 1           30 to 40         put 1000002\n    \
         client 2           50 to 60         get = 1000001\n"
    );
}
