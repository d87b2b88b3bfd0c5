//! Clients that read and write a few keys at random, and record a history for the linearizability
//! checker.

use kvstore::internals::base::Random;

use crate::common::{Node, pick, under_load, wait_until};
use crate::linearizability::{Recorder, Session};

/// Keys that get only reads and plain puts.
pub const PLAIN_KEYS: &[&str] = &["a", "b", "c", "d", "e"];

/// The plain keys, and two that get scripts and conditional writes such as `SET … NX` instead of
/// puts. There are few keys, so that operations on the same key often overlap.
pub const ALL_KEYS: &[&str] = &["a", "b", "c", "d", "e", "lock", "other-lock"];

const CLIENTS: usize = 9;

/// Runs clients against `addresses` while `scenario` runs, and returns what they have observed.
/// Half of their operations are reads.
pub fn record_history(
    addresses: &[String],
    keys: &[&str],
    seed: u64,
    scenario: impl FnOnce(&Recorder),
) -> Recorder {
    let recorder = Recorder::new();
    under_load(
        CLIENTS,
        |client, should_continue| {
            let mut random = Random(seed.wrapping_add(client as u64));
            let mut session = Session::new(&recorder, client, addresses);
            while should_continue() {
                run_random_operation(&mut session, keys, &mut random);
            }
        },
        || scenario(&recorder),
    );
    recorder
}

fn run_random_operation(session: &mut Session, keys: &[&str], random: &mut Random) {
    let key = pick(random, keys);
    if random.one_in(2) {
        session.get(key);
    } else if PLAIN_KEYS.contains(&key) {
        session.put(key);
    } else {
        session.change(key, random);
    }
}

/// Waits until `count` more puts have been acknowledged. On a busy machine, that may take any time,
/// as long as the clients make progress.
#[track_caller]
pub fn wait_for_puts(recorder: &Recorder, count: u64) {
    let start = recorder.acknowledged();
    for target in start + 1..=start + count {
        wait_until("another put is acknowledged", || recorder.acknowledged() >= target);
    }
}

/// Reads every key once more from `node`, and asserts that the history is linearizable. Without
/// those reads, the loss of a key's last write would go unnoticed.
#[track_caller]
pub fn assert_linearizable(recorder: &Recorder, node: &Node) {
    // A number that none of the other clients has.
    const FINAL_READER: usize = 99;

    let addresses = [node.client_address()];
    let mut session = Session::new(recorder, FINAL_READER, &addresses);
    for key in ALL_KEYS {
        let has_completed = session.get(key);
        assert!(has_completed, "the final read of {key} failed");
    }

    if let Err(violation) = recorder.check() {
        panic!("{violation}");
    }
}
