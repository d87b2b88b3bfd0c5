//! Passes every action to every method that writes, with arguments at and beyond each limit.
//!
//! A call may fail, and must then change nothing. Otherwise its whole effect must be there. Either
//! way, the write before it in the batch survives.
//!
//! A record that cannot be decoded does its harm only later: a link stalls, an export fails, or a
//! directory does not open. So each call has keys of its own, which no later call overwrites. After
//! the last call, the peer, an export and a restart must each show all of the data.
//!
//! `SEED` chooses other arguments.

use kvstore::Node;
use kvstore::command::operation::{Action, Change, Mutation, OpResult, Operation};
use kvstore::config::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use kvstore::internals::base::{Random, cluster_time_ms};
use kvstore::node::ConnectionState;

use super::calls::{KeyLength, Method, make_actions, pick_short_value, value_of};
use super::cluster::{Cluster, DATABASE_COUNT, Data, Setup, Stored, read, read_all, stored_key};
use crate::common::{pick, seed_or, wait_until};

#[test]
fn a_call_fails_or_lasts_on_a_lone_node() {
    check_small_calls(Setup::LoneOnDisk);
}

#[test]
fn a_call_fails_or_lasts_in_eventual_mode() {
    check_small_calls(Setup::EventualPair);
}

#[test]
fn a_call_fails_or_lasts_at_a_raft_leader() {
    check_small_calls(Setup::RaftLeader);
}

#[test]
fn a_call_fails_or_lasts_at_a_raft_follower() {
    check_small_calls(Setup::RaftFollower);
}

#[test]
#[ignore = "stores values of 64 MiB"]
fn a_call_with_a_large_value_fails_or_lasts() {
    for setup in [Setup::LoneOnDisk, Setup::EventualPair, Setup::RaftLeader, Setup::RaftFollower] {
        let mut trial = Trial::start(setup);
        trial.call_with_values_beyond_the_limit();
        trial.call_with_values_at_the_limit();
        trial.call_with_too_much_in_total();
        trial.finish();
    }
}

fn check_small_calls(setup: Setup) {
    let mut trial = Trial::start(setup);

    // The flushes come first, because they would remove what the other calls have stored.
    trial.call_with_flushes();
    trial.flush_databases();

    for method in Method::ALL {
        for key_length in KeyLength::ALL {
            let value = pick_short_value(&mut trial.random);
            for action in make_actions(value, &mut trial.random) {
                // The longest keys are stored, which is slow, so try only a sample of them.
                let is_left_out = key_length == KeyLength::AtLimit && !trial.random.one_in(3);
                if !is_left_out {
                    trial.call_among_other_steps(method, key_length, action);
                }
            }
        }
    }
    trial.finish();
}

/// A cluster, and the data that it must hold after the calls so far.
struct Trial {
    setup: Setup,
    cluster: Cluster,
    random: Random,
    expected: Data,
    /// The number of keys that have been made, from which each gets a new name.
    key_count: usize,
}

/// Choosing the calls.
impl Trial {
    fn start(setup: Setup) -> Trial {
        let random = Random(seed_or(1));
        Trial { setup, cluster: Cluster::start(setup), random, expected: Data::new(), key_count: 0 }
    }

    fn make_key(&mut self, length: KeyLength) -> Vec<u8> {
        self.key_count += 1;
        length.make_key(&format!("key {}:", self.key_count), &mut self.random)
    }

    /// Calls `method` with `action`. If the method takes several steps, adds some on short keys.
    fn call_among_other_steps(&mut self, method: Method, key_length: KeyLength, action: Action) {
        const OTHER_STEPS_MAX: u64 = 3;

        let key = self.make_key(key_length);
        let existing_key = self.make_key(KeyLength::Short);
        let missing_key = self.make_key(KeyLength::Short);

        let operation = Operation { key: &key, action };
        if is_valid_key(&key) && self.random.one_in(2) {
            self.call(Method::Execute, &[Mutation::Key(Operation::put(&key, b"1"))], &missing_key);
        }

        let random = &mut self.random;
        let other_count =
            if method.takes_one_operation() { 0 } else { random.below(OTHER_STEPS_MAX + 1) };
        let mut steps = vec![Mutation::Key(operation)];
        for _ in 0..other_count {
            let key = pick(random, &[&existing_key, &missing_key]);
            let actions = make_actions(pick_short_value(random), random);
            let action = pick(random, &actions);
            let index = random.below(steps.len() as u64 + 1) as usize;
            steps.insert(index, Mutation::Key(Operation { key, action }));
        }

        self.call(method, &steps, &existing_key);
    }

    /// A step that is refused must keep the `FLUSHALL` before it from taking effect too.
    fn call_with_flushes(&mut self) {
        for method in Method::ALL.into_iter().filter(|method| !method.takes_one_operation()) {
            for key_length in KeyLength::ALL {
                let key = self.make_key(key_length);
                let earlier_key = self.make_key(KeyLength::Short);
                let put = Mutation::Key(Operation::put(&key, b"1"));
                self.call(method, &[Mutation::FlushAll, put], &earlier_key);
            }
        }
    }

    fn flush_databases(&mut self) {
        for database in [DATABASE_COUNT, u8::MAX, DATABASE_COUNT - 1, 0] {
            let mut long_key = stored_key(DATABASE_COUNT - 1, b"long");
            long_key.resize(KEY_BYTES_MAX, b'k');
            self.call(Method::Execute, &[Mutation::Key(Operation::put(&long_key, b"1"))], b"short");

            let node = self.cluster.node();
            let state = &mut ConnectionState::default();
            state.database = database;
            node.flush_database(state).unwrap();
            node.commit(state).unwrap();

            // All keys of the test begin with a letter, unless they have a prefix.
            self.expected.retain(|key, _| {
                let is_prefixed = !key[0].is_ascii_alphabetic();
                let key_database = if is_prefixed { DATABASE_COUNT - 1 } else { 0 };
                key_database != database
            });
            assert!(
                read_all(node).unwrap() == self.expected,
                "after a flush of database {database}"
            );
        }
    }

    fn call_with_values_beyond_the_limit(&mut self) {
        let value = vec![b'v'; VALUE_BYTES_MAX + 1];

        for method in Method::ALL {
            for action in make_actions(&value, &mut self.random) {
                self.call_among_other_steps(method, KeyLength::Short, action);
            }
        }
    }

    /// These values are stored, so each action gets only one method.
    fn call_with_values_at_the_limit(&mut self) {
        let value = vec![b'v'; VALUE_BYTES_MAX];
        let actions = [
            Operation::put(b"", &value).action,
            Action::Append(&value),
            Action::SetRange { offset: VALUE_BYTES_MAX - 1, value: b"v" },
        ];

        for action in actions {
            let method = pick(&mut self.random, &[Method::Execute, Method::ExecuteWatched]);
            let key = self.make_key(KeyLength::AtLimit);
            let earlier_key = self.make_key(KeyLength::Short);
            self.call(method, &[Mutation::Key(Operation { key: &key, action })], &earlier_key);
        }
    }

    /// The request is short, so only evaluating it shows that its records would be too large.
    fn call_with_too_much_in_total(&mut self) {
        let action = Action::SetRange { offset: VALUE_BYTES_MAX - 1, value: b"v" };

        for method in Method::ALL.into_iter().filter(|method| !method.takes_one_operation()) {
            let keys = [self.make_key(KeyLength::Short), self.make_key(KeyLength::Short)];
            let steps = keys.each_ref().map(|key| Mutation::Key(Operation { key, action }));

            let node = self.cluster.node();
            let state = &mut ConnectionState::default();
            let result = method.call(node, &steps, state);
            node.commit(state).unwrap();

            assert!(result.is_err(), "{:?}: {method:?} has accepted too much", self.setup);
        }
    }
}

/// Checking the calls.
impl Trial {
    /// Writes `earlier_key`, calls `method` in the same batch, and checks the keys of both.
    fn call(&mut self, method: Method, steps: &[Mutation], earlier_key: &[u8]) {
        let node = self.cluster.node();
        let state = &mut ConnectionState::default();
        let description = format!("{:?}: {method:?} of {}", self.setup, describe(steps));

        let earlier_write = Operation::put(earlier_key, b"1");
        node.execute(&earlier_write, state).unwrap();
        apply(&[Mutation::Key(earlier_write)], &mut self.expected);

        let result = method.call(node, steps, state);
        node.commit(state).unwrap_or_else(|error| panic!("{description}: {error}"));

        match result {
            Ok(()) => apply(steps, &mut self.expected),
            Err(error) => assert!(self.may_refuse(method, steps), "{description}: {error}"),
        }

        let keys = steps.iter().filter_map(Mutation::operation).map(|operation| operation.key);
        for key in keys.chain([earlier_key]) {
            let found = read(node, key).unwrap();

            // The node has read the clock at another time, so take over the expiry that it chose.
            if let Some(Stored { expiry_ms: Some(expected_ms), .. }) = self.expected.get_mut(key)
                && let Some(Stored { expiry_ms: Some(found_ms), .. }) = found
            {
                *expected_ms = found_ms;
            }
            assert!(found.as_ref() == self.expected.get(key), "{description}: wrong effect");
        }
    }

    fn may_refuse(&self, method: Method, steps: &[Mutation]) -> bool {
        let exceeds_a_limit = steps.iter().filter_map(Mutation::operation).any(|operation| {
            !is_valid_key(operation.key) || value_of(&operation.action).len() > VALUE_BYTES_MAX
        });
        let needs_raft =
            method == Method::ExecuteIfVersion || steps.iter().any(Mutation::is_read_modify_write);

        // A compare-and-set returns no result, so it has to fail in place of its operation.
        let reports_its_result =
            method == Method::ExecuteIfVersion && self.is_inapplicable(&steps[0]);

        exceeds_a_limit || reports_its_result || (needs_raft && self.setup == Setup::EventualPair)
    }

    fn is_inapplicable(&self, step: &Mutation) -> bool {
        let Mutation::Key(operation) = step else { return false };
        let current = self.expected.get(operation.key).map(Stored::as_current);

        let (_change, result) = operation.evaluate(current, cluster_time_ms());
        matches!(result, OpResult::Error(_))
    }

    fn finish(mut self) {
        for server in &self.cluster.servers {
            wait_until("each node has the data", || has_data(&server.node, &self.expected));
        }

        let restored = self.cluster.export_and_restore();
        assert!(restored == self.expected, "{:?}: the export has other data", self.setup);

        self.cluster.restart();
        for server in &self.cluster.servers {
            wait_until("a restart keeps the data", || has_data(&server.node, &self.expected));
        }
    }
}

fn is_valid_key(key: &[u8]) -> bool {
    (1..=KEY_BYTES_MAX).contains(&key.len())
}

/// A node refuses reads until it is ready, which counts as not having the data yet.
fn has_data(node: &Node, expected: &Data) -> bool {
    read_all(node).is_ok_and(|data| data == *expected)
}

/// Changes `data` as the steps of one request would.
fn apply(steps: &[Mutation], data: &mut Data) {
    let mut steps_to_skip = 0;

    for step in steps {
        if steps_to_skip > 0 {
            steps_to_skip -= 1;
            continue;
        }
        let Mutation::Key(operation) = step else {
            data.clear();
            continue;
        };

        let current = data.get(operation.key).map(Stored::as_current);
        if let Action::SkipIfExists(count) = operation.action
            && current.is_some()
        {
            steps_to_skip = count;
        }

        let (change, _result) = operation.evaluate(current, cluster_time_ms());
        match change.into_full_write(current) {
            Change::Value { value, expiry_ms } => {
                data.insert(operation.key.to_vec(), Stored { value: value.into(), expiry_ms });
            }
            Change::Deleted => drop(data.remove(operation.key)),
            Change::Unchanged | Change::Expiry(_) => {}
        }
    }
}

/// Describes the steps without printing a long key or value.
fn describe(steps: &[Mutation]) -> String {
    const SHORT_VALUE_BYTES_MAX: usize = 10;

    let mut descriptions = Vec::new();
    for step in steps {
        let Mutation::Key(Operation { key, action }) = step else {
            descriptions.push("FLUSHALL".to_string());
            continue;
        };

        let action = match value_of(action).len() {
            0..=SHORT_VALUE_BYTES_MAX => format!("{action:?}"),
            bytes => format!("{:?} with {bytes} bytes", std::mem::discriminant(action)),
        };
        descriptions.push(format!("{action} on a key of {} bytes", key.len()));
    }
    descriptions.join(", ")
}
