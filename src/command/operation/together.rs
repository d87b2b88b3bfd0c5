//! Several operations as one: a transaction, or a command that changes several keys.
//!
//! Each operation sees the results of those before it, and nobody else sees them until all are
//! computed. If a key changes several times, only its last change is kept.

use std::collections::HashMap;
use std::collections::hash_map::Entry as Place;

use super::{Action, Answer, Change, Current, Operation};
use crate::error::{Error, Result};
use crate::hasher::Secrets;

/// Most bytes of the records that operations change together, and of their answers: one value of
/// the largest size with its key. It is also the longest payload of an entry of Raft's log.
pub const TOGETHER_BYTES_MAX: usize = 64 * 1024 * 1024 + 64 * 1024 + 1024;
/// Most operations and watched keys that are carried out together.
pub const TOGETHER_MAX: usize = (1 << 20) - 2;
/// Most bytes of a record besides its key and value.
pub const RECORD_OVERHEAD_BYTES: usize = 32;

/// What several operations change.
#[derive(Debug, Default)]
pub struct Evaluated<'a> {
    /// Whether every key is removed before `changes` are made.
    pub flushes: bool,
    /// The last change of each key.
    pub changes: Changes<'a>,
    /// An upper bound for the bytes of their records. Records that a later operation replaced count
    /// too, because they took time to compute.
    pub bytes: usize,
}

/// The last change of each key, in the order in which the keys were first changed. A map sorted by
/// key would take half of the time of a long `MSET`.
#[derive(Debug, Default)]
pub struct Changes<'a> {
    /// The keys and their changes.
    pub list: Vec<(&'a [u8], Change<'a>)>,
    places: HashMap<&'a [u8], usize, Secrets>,
}

impl<'a> Changes<'a> {
    /// The last change of a key.
    pub fn get(&self, key: &[u8]) -> Option<&Change<'a>> {
        self.places.get(key).map(|place| &self.list[*place].1)
    }

    fn insert(&mut self, key: &'a [u8], change: Change<'a>) {
        match self.places.entry(key) {
            Place::Occupied(place) => self.list[*place.get()].1 = change,
            Place::Vacant(place) => {
                place.insert(self.list.len());
                self.list.push((key, change));
            }
        }
    }
}

/// Passes what a key holds, expired or not, to the function.
pub type LookUp<'l> = dyn FnMut(&[u8], &mut dyn FnMut(Option<Current>)) + 'l;

/// Computes what operations change together, and their answers, if they are wanted. Fails if that
/// is too much; then nothing may be changed.
pub fn evaluate_all<'a>(
    operations: &[Operation<'a>],
    wants_answers: bool,
    now_ms: u64,
    look_up: &mut LookUp,
) -> Result<(Evaluated<'a>, Vec<Answer>)> {
    let (mut evaluated, mut answers) = (Evaluated::default(), Vec::new());
    let (mut answer_bytes, mut left_out) = (0, 0);
    for operation in operations {
        let answer = match left_out {
            0 => evaluated.carry_out(*operation, now_ms, look_up),
            _ => Answer::Null,
        };
        left_out = match (operation.action, &answer) {
            (Action::Unless(count), Answer::Integer(1)) => count,
            _ => left_out.saturating_sub(1),
        };
        if wants_answers {
            answer_bytes += answer.cost();
            answers.push(answer);
        }
        if evaluated.bytes.max(answer_bytes) > TOGETHER_BYTES_MAX {
            return Err(too_long());
        }
    }
    Ok((evaluated, answers))
}

/// Gives several keys their values if none of them has one (`MSETNX`). The last answer is `Done` if
/// they were stored.
pub fn put_new<'a>(
    pairs: impl Iterator<Item = (&'a [u8], &'a [u8])> + Clone,
) -> impl Iterator<Item = Operation<'a>> {
    let count = 2 * pairs.clone().count();
    let check = move |((key, _), place)| Operation { key, action: Action::Unless(count - place) };
    pairs.clone().zip(1..).map(check).chain(pairs.map(|(key, value)| Operation::put(key, value)))
}

impl<'a> Evaluated<'a> {
    fn carry_out(&mut self, operation: Operation<'a>, now_ms: u64, look_up: &mut LookUp) -> Answer {
        self.bytes += RECORD_OVERHEAD_BYTES + operation.key.len();
        if operation.key.is_empty() {
            (self.flushes, self.changes) = (true, Changes::default());
            return Answer::Done;
        }
        // A later operation may need the value, and the record of a transaction has it.
        let evaluate = |current: Option<Current>| {
            let (change, answer) = operation.evaluate(current, now_ms);
            (change.with_value_of(current), answer)
        };
        let (change, answer) = match self.changes.get(operation.key) {
            Some(Change::Value { value, expiry_ms }) => {
                evaluate(Some(Current { value, expiry_ms: *expiry_ms }))
            }
            None if !self.flushes && !operation.is_plain_set() => {
                let mut result = (Change::Nothing, Answer::Null);
                look_up(operation.key, &mut |current| {
                    result = evaluate(current);
                    let has_expired = current.is_some_and(|current| current.has_expired(|| now_ms));
                    // The one who evaluates decides that a value has expired, and deletes it.
                    if has_expired && result.0 == Change::Nothing {
                        result.0 = Change::Gone;
                    }
                });
                result
            }
            _ => evaluate(None),
        };
        if let Change::Value { value, .. } = &change {
            self.bytes += value.len();
        }
        if !matches!(change, Change::Nothing) {
            self.changes.insert(operation.key, change);
        }
        answer
    }
}

/// The error for operations that are too many or too long to be carried out together.
pub fn too_long() -> Error {
    Error::refused(
        "the request changes or reads more than one entry of the log may hold: 64 MiB, or a \
         million keys (not stored)",
    )
}

/// Returns an error if `count` operations and watched keys of `bytes` bytes are too much to be
/// carried out together.
pub fn check_together(bytes: usize, count: usize) -> Result<()> {
    // A request has 20 bytes for each of them besides key and value.
    let bytes = bytes + count * (RECORD_OVERHEAD_BYTES - 20);
    let fits = bytes <= TOGETHER_BYTES_MAX && count <= TOGETHER_MAX;
    if fits { Ok(()) } else { Err(too_long()) }
}
