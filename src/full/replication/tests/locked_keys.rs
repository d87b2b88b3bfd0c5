//! A request that waits for a lock acts on what is true once it has the lock.

use std::thread;
use std::time::Duration;

use crate::base::clock::cluster_time_ms;
use crate::command::operation::{
    Action, Expiry, ExpiryCondition, Mutation, OpResult, Operation, ResultKind,
};
use crate::config::Configuration;
use crate::node::transaction::Watched;
use crate::node::{ConnectionState, Node};

const LEASE: &[u8] = b"lease";

/// `PERSIST lease`, which returns whether it found a value.
const PERSIST: Operation = Operation {
    key: LEASE,
    action: Action::SetExpiry {
        expiry: Expiry::Never,
        only: ExpiryCondition::IfSet,
        answer: ResultKind::Flag,
    },
};

const NOT_FOUND: OpResult = OpResult::Integer(0);

/// Starts `request` while [`LEASE`] is locked, and unlocks the key once its value has expired. A
/// reader with that lock would have found no value, so the request must not find one either.
fn run_while_the_lease_expires<T: Send>(
    request: impl FnOnce(&Node, &mut ConnectionState) -> T + Send,
) -> T {
    // Long enough for the request's thread to reach the lock.
    const LEASE_MS: u64 = 100;

    // Otherwise a transaction would first wait for former members to turn up.
    let mut configuration = Configuration::default();
    configuration.limits.seeds_timeout = Duration::ZERO;
    let node = Node::new(configuration);
    node.serving.open();

    let expiry_ms = cluster_time_ms() + LEASE_MS;
    let set = Operation::set(LEASE, b"v", Expiry::At(expiry_ms as i64));
    node.execute(&set, &mut ConnectionState::default()).unwrap();

    let locked = node.store.lock_for_read(LEASE);
    thread::scope(|scope| {
        let client = scope.spawn(|| request(&node, &mut ConnectionState::default()));
        while cluster_time_ms() <= expiry_ms {
            thread::sleep(Duration::from_millis(5));
        }

        drop(locked);
        client.join().unwrap()
    })
}

#[test]
fn a_write_does_not_revive_a_value_that_expired_while_it_waited() {
    let result = run_while_the_lease_expires(|node, state| node.execute(&PERSIST, state));
    assert_eq!(result.unwrap(), NOT_FOUND);
}

#[test]
fn a_transaction_does_not_revive_a_value_that_expired_while_it_waited() {
    let results = run_while_the_lease_expires(|node, state| {
        node.execute_watched(&Watched::default(), &[Mutation::Key(PERSIST)], state)
    });
    assert_eq!(results.unwrap(), Some(vec![NOT_FOUND]));
}

#[test]
fn a_command_with_several_keys_does_not_see_a_value_that_expired_while_it_waited() {
    let exists = Operation::read(LEASE, ResultKind::Flag);
    let delete = Operation::delete(LEASE);

    for operation in [exists, delete] {
        let mutations = [Mutation::Key(operation); 2];
        let wants_results = true;
        let results = run_while_the_lease_expires(|node, state| {
            node.execute_many(&mutations, wants_results, state)
        });
        assert_eq!(results.unwrap(), [NOT_FOUND; 2], "{operation:?}");
    }
}
