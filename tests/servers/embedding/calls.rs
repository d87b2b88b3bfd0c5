//! The parts of a random call: the method of the node, the key, and the action.

use kvstore::command::operation::{Action, Expiry, ExpiryCondition, Mutation, ResultKind};
use kvstore::config::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use kvstore::internals::base::Random;
use kvstore::node::ConnectionState;
use kvstore::node::transaction::Watched;
use kvstore::{Error, Node};

use super::cluster::{DATABASE_COUNT, stored_key};
use crate::common::pick;

/// A public method of [`Node`] that takes operations, and may write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Method {
    Execute,
    ExecuteIfVersion,
    ExecuteMany,
    ExecuteManyWithoutResults,
    ExecuteWatched,
}

impl Method {
    pub const ALL: [Method; 5] = [
        Method::Execute,
        Method::ExecuteIfVersion,
        Method::ExecuteMany,
        Method::ExecuteManyWithoutResults,
        Method::ExecuteWatched,
    ];

    pub fn takes_one_operation(self) -> bool {
        matches!(self, Method::Execute | Method::ExecuteIfVersion)
    }

    /// Calls the method. One that compares a version gets the current one, so it must execute.
    pub fn call(
        self,
        node: &Node,
        steps: &[Mutation],
        state: &mut ConnectionState,
    ) -> Result<(), Error> {
        let watched = &Watched::default();
        let wants_results = self != Method::ExecuteManyWithoutResults;

        let only_operation = || steps[0].operation().expect("an operation on a key");

        match self {
            Method::Execute => drop(node.execute(only_operation(), state)?),
            Method::ExecuteIfVersion => {
                let operation = only_operation();
                let version =
                    node.get_record(operation.key, state, |record| Some(record?.version))?;
                assert!(node.execute_if_version(version, operation, state)?);
            }
            Method::ExecuteMany | Method::ExecuteManyWithoutResults => {
                drop(node.execute_many(steps, wants_results, state)?);
            }
            Method::ExecuteWatched => drop(node.execute_watched(watched, steps, state)?),
        }
        Ok(())
    }
}

/// The length of a key, including any prefix of its database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyLength {
    Empty,
    Short,
    AtLimit,
    BeyondLimit,
}

impl KeyLength {
    pub const ALL: [KeyLength; 4] =
        [KeyLength::Empty, KeyLength::Short, KeyLength::AtLimit, KeyLength::BeyondLimit];

    /// Returns a key of this length that begins with `name`, in the first or the last database.
    pub fn make_key(self, name: &str, random: &mut Random) -> Vec<u8> {
        let database = pick(random, &[0, DATABASE_COUNT - 1]);
        let mut key = stored_key(database, name.as_bytes());

        match self {
            KeyLength::Empty => key.clear(),
            KeyLength::Short => {}
            KeyLength::AtLimit => key.resize(KEY_BYTES_MAX, b'k'),
            KeyLength::BeyondLimit => key.resize(KEY_BYTES_MAX + 1, b'k'),
        }
        key
    }
}

/// Returns one action of each variant, with random arguments. Those that take a value get `value`.
pub fn make_actions<'a>(value: &'a [u8], random: &mut Random) -> [Action<'a>; 9] {
    // Each of these offsets is either small, or beyond the longest value.
    const OFFSETS: [usize; 5] = [0, 3, VALUE_BYTES_MAX, usize::MAX / 2 + 1, usize::MAX];
    const ANSWERS: [ResultKind; 5] = [
        ResultKind::OkOrNull,
        ResultKind::Flag,
        ResultKind::OldValue,
        ResultKind::Length,
        ResultKind::Expiry,
    ];

    let expiry = pick_expiry(random);
    let answer = pick(random, &ANSWERS);
    let must_exist = pick(random, &[None, None, Some(false), Some(true)]);
    let only_value = pick(random, &[None, None, Some(value)]);
    let only = pick(random, &[ExpiryCondition::Always, ExpiryCondition::IfUnset]);

    [
        Action::Set { value, expiry, must_exist, answer },
        Action::Delete { only: only_value, answer },
        Action::SetExpiry { expiry, only, answer },
        Action::IncrBy(pick(random, &[1, i64::MIN, i64::MAX])),
        Action::IncrByFloat(value),
        Action::Append(value),
        Action::SetRange { offset: pick(random, &OFFSETS), value },
        Action::Read(answer),
        Action::SkipIfExists(pick(random, &[0, 1, 2, usize::MAX])),
    ]
}

/// Returns an expiry that is over at once, or not until long after the test.
fn pick_expiry(random: &mut Random) -> Expiry {
    const DAY_MS: i64 = 24 * 60 * 60 * 1_000;

    match random.below(4) {
        0 => pick(random, &[Expiry::Never, Expiry::Keep]),
        1 => Expiry::At(pick(random, &[i64::MIN, 0, i64::MAX])),
        _ => Expiry::After(pick(random, &[i64::MIN, 0, DAY_MS, i64::MAX, i64::MAX])),
    }
}

pub fn pick_short_value(random: &mut Random) -> &'static [u8] {
    pick(random, &["", "1", "0.5", "1e400", "NaN", "text"]).as_bytes()
}

/// Returns the value that `action` carries, which is empty if it has none.
pub fn value_of<'a>(action: &Action<'a>) -> &'a [u8] {
    // There is no catch-all arm, so that a new variant is noticed here, and in `make_actions`.
    match *action {
        Action::Set { value, .. }
        | Action::IncrByFloat(value)
        | Action::Append(value)
        | Action::SetRange { value, .. } => value,
        Action::Delete { only, .. } => only.unwrap_or_default(),
        Action::SetExpiry { .. }
        | Action::IncrBy(_)
        | Action::Read(_)
        | Action::SkipIfExists(_) => b"",
    }
}
