//! Evaluates several operations as one atomic request: a transaction, or a command like `MSETNX`.
//!
//! A client sends `MULTI`, `SET a 1`, `INCR a`, `EXEC`. The `INCR` must see the 1, but no other
//! client may. So [`evaluate_all`] does not touch the store. It collects the changes in a private
//! [`WriteSet`], and each operation looks there first. The caller then stores the write set in one
//! step, or drops it. Databases call this technique *deferred update*.
//!
//! The write set keeps only the last change of each key, so the example logs a single record,
//! `a = 2`.
//!
//! Isolation is the caller's job: it must keep the keys from changing until the write set is
//! stored, or detect that they did. As in Redis, there is no rollback. An operation that fails
//! returns an error as its result, and the others still take effect.

use std::collections::{HashMap, hash_map};

use super::{Action, Change, CurrentValue, Mutation, OpResult, Operation};
use crate::base::error::{Code, Error, Result};
use crate::base::hasher::KeyHashBuilder;

/// The most bytes that the records of an atomic request may take, and likewise its results.
///
/// This leaves room for one value of the largest size with a key of the largest size. It is also
/// the longest payload of an entry in the Raft log.
pub(crate) const ATOMIC_BYTES_MAX: usize = 64 * 1024 * 1024 + 64 * 1024 + 1024;

/// The most operations and `WATCH`ed keys in an atomic request. In Raft mode, the request becomes
/// one log entry, whose records are numbered with [`crate::store::version::RECORD_BITS`] bits.
pub(crate) const ATOMIC_OPS_MAX: usize = (1 << 20) - 2;

/// The most bytes that a record takes besides its key and value: the header and an expiry.
pub(crate) const RECORD_OVERHEAD_BYTES: usize = 32;

/// The bytes that an operation or a watched key takes in an encoded request, besides its key and
/// value.
pub(crate) const REQUEST_OVERHEAD_BYTES: usize = 20;

/// A function `read_key(key, visit)` that looks up a key outside the write set, and calls `visit`
/// with its value, whether or not that has expired. The callback lets it lend the value while it
/// holds a lock, without making a copy.
pub type ReadKeyFn<'l> = dyn FnMut(&[u8], &mut dyn FnMut(Option<CurrentValue>)) + 'l;

/// The combined effect of the mutations of an atomic request.
#[derive(Debug, Default)]
pub struct WriteSet<'a> {
    /// Whether every key must be removed before `changes` are stored.
    pub has_flush_all: bool,
    /// The changes since the last flush. Each is a [`Change::Value`] or a [`Change::Deleted`].
    pub changes: Changes<'a>,
    /// An upper bound on the size of the records. Reads and overwritten changes count too, so this
    /// also bounds the time that the evaluation takes.
    pub bytes: usize,
    /// The indexes of the steps that an [`Action::SkipIfExists`] has skipped, in ascending order.
    skipped_steps: Vec<usize>,
}

/// The last change of each key, in the order in which the keys were first changed.
///
/// A `BTreeMap` would be simpler, but sorting the keys would take half the time of a long `MSET`.
#[derive(Debug, Default)]
pub struct Changes<'a> {
    /// Each key with its change.
    pub list: Vec<(&'a [u8], Change<'a>)>,
    /// The index of each key in `list`.
    indexes: HashMap<&'a [u8], usize, KeyHashBuilder>,
}

impl<'a> Changes<'a> {
    /// Returns the last change of a key, or `None` if it has not changed.
    pub fn get(&self, key: &[u8]) -> Option<&Change<'a>> {
        let (_key, change) = &self.list[*self.indexes.get(key)?];
        Some(change)
    }

    fn insert(&mut self, key: &'a [u8], change: Change<'a>) {
        match self.indexes.entry(key) {
            hash_map::Entry::Occupied(index) => self.list[*index.get()] = (key, change),
            hash_map::Entry::Vacant(index) => {
                index.insert(self.list.len());
                self.list.push((key, change));
            }
        }
    }
}

/// Evaluates mutations in order. Returns their write set, and one result for each of them if
/// `wants_results` is set.
///
/// Fails if the records or the results exceed [`ATOMIC_BYTES_MAX`]. A short request can do that,
/// for example with `SETRANGE` at a large offset.
pub(crate) fn evaluate_all<'a>(
    mutations: &[Mutation<'a>],
    wants_results: bool,
    now_ms: u64,
    read_key: &mut ReadKeyFn,
) -> Result<(WriteSet<'a>, Vec<OpResult>)> {
    let mut write_set = WriteSet::default();
    let mut results = Vec::new();
    let mut result_bytes = 0;
    let mut steps_to_skip = 0;

    for (index, mutation) in mutations.iter().enumerate() {
        let result = match mutation {
            _ if steps_to_skip > 0 => {
                steps_to_skip -= 1;
                write_set.skipped_steps.push(index);
                OpResult::Null
            }
            Mutation::FlushAll => write_set.flush_all(),
            Mutation::Key(operation) => {
                let result = write_set.evaluate_operation(operation, now_ms, read_key);
                if let Action::SkipIfExists(count) = operation.action
                    && result == OpResult::Integer(1)
                {
                    steps_to_skip = count;
                }
                result
            }
        };

        if wants_results {
            result_bytes += result.size_bytes();
            results.push(result);
        }

        // Check after every step, so that a huge request fails before it has used the memory.
        if write_set.bytes > ATOMIC_BYTES_MAX || result_bytes > ATOMIC_BYTES_MAX {
            return Err(too_large_error());
        }
    }

    Ok((write_set, results))
}

impl<'a> WriteSet<'a> {
    /// Returns whether the request's step with this index was skipped.
    pub(crate) fn has_skipped(&self, index: usize) -> bool {
        self.skipped_steps.binary_search(&index).is_ok()
    }

    fn flush_all(&mut self) -> OpResult {
        self.bytes += RECORD_OVERHEAD_BYTES;
        self.has_flush_all = true;
        self.changes = Changes::default();
        OpResult::Ok
    }

    /// Evaluates an operation against the latest state of its key, and adds its change.
    fn evaluate_operation(
        &mut self,
        operation: &Operation<'a>,
        now_ms: u64,
        read_key: &mut ReadKeyFn,
    ) -> OpResult {
        let (change, result) = match self.changes.get(operation.key) {
            Some(Change::Value { value, expiry_ms }) => {
                let current = CurrentValue { value, expiry_ms: *expiry_ms };
                evaluate_to_full_write(operation, Some(current), now_ms)
            }
            // An earlier step has deleted the key.
            Some(_) => evaluate_to_full_write(operation, None, now_ms),
            // The stored value is flushed, or does not matter.
            None if self.has_flush_all || operation.is_unconditional_set() => {
                evaluate_to_full_write(operation, None, now_ms)
            }
            None => evaluate_against_store(operation, now_ms, read_key),
        };

        self.bytes += RECORD_OVERHEAD_BYTES + operation.key.len();
        if let Change::Value { value, .. } = &change {
            self.bytes += value.len();
        }

        if !matches!(change, Change::Unchanged) {
            self.changes.insert(operation.key, change);
        }
        result
    }
}

/// Evaluates an operation on a key that the request has not changed yet.
fn evaluate_against_store<'a>(
    operation: &Operation<'a>,
    now_ms: u64,
    read_key: &mut ReadKeyFn,
) -> (Change<'a>, OpResult) {
    let mut change = Change::Unchanged;
    let mut result = OpResult::Null;

    read_key(operation.key, &mut |current| {
        (change, result) = evaluate_to_full_write(operation, current, now_ms);

        // The client is told that an expired value is gone, so delete it, even for a read. In Raft
        // mode, a later leader with a slower clock could otherwise serve the value again.
        let has_expired = current.is_some_and(|current| current.has_expired(|| now_ms));
        if has_expired && change == Change::Unchanged {
            change = Change::Deleted;
        }
    });

    (change, result)
}

/// Like [`Operation::evaluate`], but never returns a [`Change::Expiry`]. A later step may need the
/// value, and the records of an atomic request always contain it.
#[inline]
fn evaluate_to_full_write<'a>(
    operation: &Operation<'a>,
    current: Option<CurrentValue>,
    now_ms: u64,
) -> (Change<'a>, OpResult) {
    let (change, result) = operation.evaluate(current, now_ms);
    (change.into_full_write(current), result)
}

/// Returns the operations of `MSETNX`, which sets all of its keys if none of them has a value.
///
/// There is a check for each key, and then a put for each key. A check that finds a value skips all
/// the rest, so the last result is `OK` exactly if the values were stored. For `MSETNX a 1 b 2`:
///
/// ```text
/// skip 3 if a exists, skip 2 if b exists, put a 1, put b 2
/// ```
pub(crate) fn msetnx_operations<'a>(
    pairs: impl Iterator<Item = (&'a [u8], &'a [u8])> + Clone,
) -> impl Iterator<Item = Operation<'a>> {
    let operation_count = 2 * pairs.clone().count();

    let checks = pairs.clone().enumerate().map(move |(index, (key, _value))| {
        let following = operation_count - index - 1;
        Operation { key, action: Action::SkipIfExists(following) }
    });
    let puts = pairs.map(|(key, value)| Operation::put(key, value));
    checks.chain(puts)
}

/// Checks the size of an atomic request before it is evaluated. `count` is the number of its
/// operations and watched keys, and `request_bytes` their encoded length.
pub(crate) fn check_atomic_limits(request_bytes: usize, count: usize) -> Result<()> {
    // The limit applies to the records, which have longer headers than the operations.
    let record_bytes = request_bytes + count * (RECORD_OVERHEAD_BYTES - REQUEST_OVERHEAD_BYTES);

    if record_bytes > ATOMIC_BYTES_MAX || count > ATOMIC_OPS_MAX {
        return Err(too_large_error());
    }
    Ok(())
}

/// Returns the error for a request that exceeds [`ATOMIC_BYTES_MAX`] or [`ATOMIC_OPS_MAX`].
pub(crate) fn too_large_error() -> Error {
    Error::not_stored(
        Code::General,
        "request too large to execute atomically: it may read or write at most 64 MiB, or a \
         million keys",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flush_hides_the_store_and_earlier_steps_but_not_later_ones() {
        let increment = Mutation::Key(Operation { key: b"n", action: Action::IncrBy(1) });
        let put = Mutation::Key(Operation::put(b"a", b"1"));
        let mutations = [put, increment, Mutation::FlushAll, increment];
        let stored = CurrentValue { value: b"41", expiry_ms: None };

        let wants_results = true;
        let (write_set, results) =
            evaluate_all(&mutations, wants_results, 0, &mut |_, visit| visit(Some(stored)))
                .expect("the request is small");

        assert_eq!(
            results,
            [OpResult::Ok, OpResult::Integer(42), OpResult::Ok, OpResult::Integer(1)]
        );
        assert!(write_set.has_flush_all);
        let one = Change::Value { value: b"1".into(), expiry_ms: None };
        assert_eq!(write_set.changes.list, [(&b"n"[..], one)]);
    }
}
