//! Operations: what a command does to one key.
//!
//! A client sends `INCR visits`. A node without peers executes that under the lock of the key's
//! shard. A Raft leader executes it against the latest value in its log, which may not have been
//! applied yet. A script executes it against a private copy of the key. All three must compute the
//! same new value and the same result.
//!
//! So an [`Operation`] is plain data, and [`Operation::evaluate`] is a pure function. It takes the
//! key's [`CurrentValue`] and the time, and returns a [`Change`] for the caller to store and an
//! [`OpResult`] for the client. An operation is evaluated on one node only. The log and the other
//! nodes get its change.
//!
//! A value may have an *expiry*, which is the time at which it expires, in milliseconds since 1970.
//! An expired value counts as missing, and setting an expiry in the past deletes the key.
//!
//! `conditions` defines the options of an operation, and `result` what it returns. [`atomic`]
//! evaluates several operations as one; read it together with [`crate::server::transaction`].

pub mod atomic;
mod conditions;
mod result;

use std::borrow::Cow;

use crate::base::error::{Error, Result};
use crate::base::numbers::{decimal_sum, not_an_integer, parse_integer};
use crate::config::VALUE_BYTES_MAX;
use atomic::RECORD_OVERHEAD_BYTES;
pub use conditions::{Expiry, ExpiryCondition};
pub use result::{OpResult, ResultKind};
pub(crate) use result::{expire_time_or_code, map};

/// A read or write of one key, as a client requests it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Operation<'a> {
    /// The key, which has 1 to 65,536 bytes.
    pub key: &'a [u8],
    /// What to do with the key.
    pub action: Action<'a>,
}

/// What an operation does with its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action<'a> {
    /// Stores a value.
    Set {
        /// The new value.
        value: &'a [u8],
        /// When the new value expires.
        expiry: Expiry,
        /// If given, the write happens only if the key has a value (`XX`) or has none (`NX`).
        must_exist: Option<bool>,
        /// What the client gets back.
        answer: ResultKind,
    },
    /// Deletes the key.
    Delete {
        /// If given, the key is deleted only if it has this value, as for `DELIFEQ`.
        only: Option<&'a [u8]>,
        /// What the client gets back.
        answer: ResultKind,
    },
    /// Changes the expiry of the value, if there is a value.
    SetExpiry {
        /// The new expiry.
        expiry: Expiry,
        /// What must be true of the old expiry.
        only: ExpiryCondition,
        /// What the client gets back.
        answer: ResultKind,
    },
    /// Adds an integer to the value, which must be an integer too. A missing value counts as 0.
    IncrBy(i64),
    /// Like `IncrBy` for decimal numbers. The increment is given as text.
    IncrByFloat(&'a [u8]),
    /// Appends bytes to the value. A missing value counts as empty.
    Append(&'a [u8]),
    /// Overwrites a part of the value, and extends the value if necessary.
    SetRange {
        /// Where to start. If this is past the end of the value, the gap is filled with zeros.
        offset: usize,
        /// The bytes to write.
        value: &'a [u8],
    },
    /// Returns something about the key without changing it.
    Read(ResultKind),
    /// If the key has a value, skips this many of the following operations, which then return null.
    /// Only `MSETNX` uses this: see [`atomic::msetnx_operations`].
    SkipIfExists(usize),
}

/// One step of a transaction or of a multi-key command. Despite the name, a step may be a read.
///
/// The steps take effect in order, so a flush removes what earlier steps wrote, and later steps
/// start from an empty store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutation<'a> {
    /// An operation on one key, which may also be a read.
    Key(Operation<'a>),
    /// `FLUSHALL`: removes every key of every database.
    FlushAll,
}

/// The value that a key has before an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CurrentValue<'a> {
    /// The value.
    pub value: &'a [u8],
    /// When the value expires, or `None` if it never does.
    pub expiry_ms: Option<u64>,
}

impl CurrentValue<'_> {
    /// Returns whether the value has expired. `now_ms` is a function so that the clock is read only
    /// for a value that has an expiry.
    pub fn has_expired(self, now_ms: impl FnOnce() -> u64) -> bool {
        self.expiry_ms.is_some_and(|expiry_ms| expiry_ms <= now_ms())
    }
}

/// The effect of an operation on its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change<'a> {
    /// The key stays as it is.
    Unchanged,
    /// The key gets a new value.
    Value {
        /// The new value, borrowed from the request unless the operation had to compute it.
        value: Cow<'a, [u8]>,
        /// When the new value expires, or `None` if it never does.
        expiry_ms: Option<u64>,
    },
    /// The key keeps its value, with this new expiry. A long value thus need not be copied: see
    /// [`crate::store::expiry_update`].
    Expiry(Option<u64>),
    /// The key is deleted.
    Deleted,
}

impl Change<'_> {
    /// Returns the value and the expiry for the key's new record. Both are `None` for a delete.
    ///
    /// The caller must have handled [`Change::Unchanged`] and [`Change::Expiry`], which carry no
    /// value and would look like deletes.
    pub(crate) fn value_and_expiry(&self) -> (Option<&[u8]>, Option<u64>) {
        match self {
            Change::Value { value, expiry_ms } => (Some(value), *expiry_ms),
            Change::Unchanged | Change::Expiry(_) | Change::Deleted => (None, None),
        }
    }

    /// Turns a change of the expiry into a write of the whole value, by copying it from `current`.
    /// Other changes are returned as they are.
    pub fn into_full_write(self, current: Option<CurrentValue>) -> Self {
        match (self, current) {
            (Change::Expiry(expiry_ms), Some(current)) => {
                Change::Value { value: current.value.to_vec().into(), expiry_ms }
            }
            (change, _) => change,
        }
    }
}

impl<'a> Operation<'a> {
    /// Creates an operation that stores a value without an expiry.
    pub const fn put(key: &'a [u8], value: &'a [u8]) -> Self {
        Operation::set(key, value, Expiry::Never)
    }

    /// Creates an operation that stores a value with the given expiry.
    pub const fn set(key: &'a [u8], value: &'a [u8], expiry: Expiry) -> Self {
        let action = Action::Set { value, expiry, must_exist: None, answer: ResultKind::OkOrNull };
        Operation { key, action }
    }

    /// Creates an operation that only reads a key.
    pub const fn read(key: &'a [u8], answer: ResultKind) -> Self {
        Operation { key, action: Action::Read(answer) }
    }

    /// Creates an operation that deletes a key, and returns 1 if it had a value or 0 if not.
    pub const fn delete(key: &'a [u8]) -> Self {
        Operation { key, action: Action::Delete { only: None, answer: ResultKind::Flag } }
    }

    /// Computes the change to the key and the result for the client. `current` is what the store
    /// has for the key, whether or not it has expired.
    ///
    /// An operation that cannot be applied to the value, such as `INCR` to a word, changes nothing
    /// and returns [`OpResult::Error`].
    #[inline(always)] // A `SET` then needs only the first lines.
    pub fn evaluate(&self, current: Option<CurrentValue>, now_ms: u64) -> (Change<'a>, OpResult) {
        // Most writes are plain puts, which depend on neither the old value nor the time.
        if let Action::Set { value, .. } = self.action
            && self.is_put()
        {
            return (Change::Value { value: value.into(), expiry_ms: None }, OpResult::Ok);
        }

        let current = current.filter(|current| !current.has_expired(|| now_ms));
        let (change, result) = match self.evaluate_action(current, now_ms) {
            Ok(change_and_result) => change_and_result,
            Err(error) => return (Change::Unchanged, OpResult::Error(error.to_string())),
        };

        if let Err(error) = check_computed_value(&change) {
            return (Change::Unchanged, OpResult::Error(error.to_string()));
        }

        // Do not store a value that has expired already.
        if let Change::Value { expiry_ms: Some(expiry_ms), .. } | Change::Expiry(Some(expiry_ms)) =
            change
            && expiry_ms <= now_ms
        {
            return (Change::Deleted, result);
        }
        (change, result)
    }

    /// Evaluates the action against a value that has not expired.
    fn evaluate_action(
        &self,
        current: Option<CurrentValue>,
        now_ms: u64,
    ) -> Result<(Change<'a>, OpResult)> {
        let exists = current.is_some();
        let old_value = current.map(|current| current.value);
        let old_expiry_ms = current.and_then(|current| current.expiry_ms);

        match self.action {
            Action::Set { value, expiry, must_exist, answer } => {
                let applies = must_exist.is_none_or(|must_exist| must_exist == exists);
                let change = if applies {
                    let expiry_ms = expiry.resolve(old_expiry_ms, now_ms);
                    Change::Value { value: value.into(), expiry_ms }
                } else {
                    Change::Unchanged
                };
                Ok((change, answer.to_result(applies, current)))
            }
            Action::Delete { only: if_equals, answer } => {
                let applies = exists && (if_equals.is_none() || if_equals == old_value);
                let change = if applies { Change::Deleted } else { Change::Unchanged };

                // `DELETE` replies `OK` even if there was nothing to delete.
                let succeeded = applies || answer == ResultKind::OkOrNull;
                Ok((change, answer.to_result(succeeded, current)))
            }
            Action::SetExpiry { expiry, only: condition, answer } => {
                let expiry_ms = expiry.resolve(old_expiry_ms, now_ms);
                let applies = exists && condition.allows(old_expiry_ms, expiry_ms);
                let change = if applies { Change::Expiry(expiry_ms) } else { Change::Unchanged };
                Ok((change, answer.to_result(applies, current)))
            }
            Action::Read(answer) => Ok((Change::Unchanged, answer.to_result(exists, current))),
            Action::SkipIfExists(_) => Ok((Change::Unchanged, OpResult::flag(exists))),

            // The remaining actions modify the value, and keep its expiry.
            Action::IncrBy(increment) => {
                let sum = add_integer(old_value, increment)?;
                let value = sum.to_string().into_bytes().into();
                Ok((Change::Value { value, expiry_ms: old_expiry_ms }, OpResult::Integer(sum)))
            }
            Action::IncrByFloat(increment) => {
                let sum = decimal_sum(old_value.unwrap_or(b"0"), increment)?.into_bytes();
                let value = sum.clone().into();
                Ok((Change::Value { value, expiry_ms: old_expiry_ms }, OpResult::Bytes(sum)))
            }
            Action::Append(suffix) => {
                let value = append(old_value.unwrap_or_default(), suffix)?;
                let length = OpResult::length(&value);
                Ok((Change::Value { value: value.into(), expiry_ms: old_expiry_ms }, length))
            }
            // As in Redis, writing no bytes neither creates the key nor pads its value.
            Action::SetRange { value: [], .. } => {
                Ok((Change::Unchanged, OpResult::length(old_value.unwrap_or_default())))
            }
            Action::SetRange { offset, value: part } => {
                let value = overwrite_range(old_value.unwrap_or_default(), offset, part)?;
                let length = OpResult::length(&value);
                Ok((Change::Value { value: value.into(), expiry_ms: old_expiry_ms }, length))
            }
        }
    }

    /// Returns whether the new value or the result depends on the old value, so that only a node
    /// without peers or a Raft leader may evaluate the operation.
    ///
    /// If two nodes incremented a counter concurrently, one increment would be lost. If both took a
    /// lock with `SET NX`, both clients would believe that they hold it.
    ///
    /// Three kinds of writes look at the old state but do not count here. Caches need them, so
    /// every node of a cluster without Raft accepts them:
    /// - `DEL` returns whether this node had a value.
    /// - `SET KEEPTTL` keeps the expiry that this node has.
    /// - A change of the expiry applies to this node's value, and is lost if another node has a
    ///   newer one: see [`crate::store::touch`].
    pub fn is_read_modify_write(&self) -> bool {
        match self.action {
            Action::Set { must_exist, answer, .. } => {
                must_exist.is_some() || answer != ResultKind::OkOrNull
            }
            Action::Delete { only: if_equals, answer } => {
                if_equals.is_some() || answer == ResultKind::OldValue
            }
            Action::SetExpiry { .. } | Action::Read(_) => false,
            Action::IncrBy(_)
            | Action::IncrByFloat(_)
            | Action::Append(_)
            | Action::SetRange { .. }
            | Action::SkipIfExists(_) => true,
        }
    }

    /// Returns whether this is a plain [`Operation::put`], which does not even depend on the time.
    #[inline]
    pub fn is_put(&self) -> bool {
        self.is_unconditional_set()
            && matches!(self.action, Action::Set { expiry: Expiry::Never, .. })
    }

    /// Returns whether the operation stores a value, and neither its change nor its result depends
    /// on what the key holds.
    pub(crate) fn is_unconditional_set(&self) -> bool {
        match self.action {
            Action::Set { expiry, must_exist: None, answer: ResultKind::OkOrNull, .. } => {
                expiry != Expiry::Keep
            }
            _ => false,
        }
    }

    /// Returns whether the operation sets an expiry that counts from the current time.
    #[inline]
    pub(crate) fn has_relative_expiry(&self) -> bool {
        matches!(
            self.action,
            Action::Set { expiry: Expiry::After(_), .. }
                | Action::SetExpiry { expiry: Expiry::After(_), .. }
        )
    }

    /// Returns whether the operation deletes the key, whatever its value is.
    pub(crate) fn is_unconditional_delete(&self) -> bool {
        matches!(self.action, Action::Delete { only: None, .. })
    }

    /// Returns whether the operation is a *blind write*: its change and its result are the same
    /// whatever the key holds. `DEL` is not one, because it returns whether there was a value.
    pub(crate) fn is_blind_write(&self) -> bool {
        self.is_unconditional_set()
            || self.action == Action::Delete { only: None, answer: ResultKind::OkOrNull }
    }

    /// Estimates how many bytes the operation adds to the store, for `--max-memory`.
    ///
    /// Returns 0 for reads, deletes and changes of the expiry, which a full store still accepts.
    pub(crate) fn estimated_record_bytes(&self) -> usize {
        let value_len = match self.action {
            Action::Delete { .. }
            | Action::SetExpiry { .. }
            | Action::Read(_)
            | Action::SkipIfExists(_) => return 0,
            Action::Set { value, .. } | Action::Append(value) => value.len(),
            Action::IncrByFloat(increment) => increment.len(),
            Action::IncrBy(_) => 0,
            Action::SetRange { offset, value } => offset.saturating_add(value.len()),
        };
        RECORD_OVERHEAD_BYTES.saturating_add(self.key.len()).saturating_add(value_len)
    }
}

impl<'a> Mutation<'a> {
    /// Returns the operation, or `None` for a flush.
    #[inline]
    pub fn operation(&self) -> Option<&Operation<'a>> {
        match self {
            Mutation::Key(operation) => Some(operation),
            Mutation::FlushAll => None,
        }
    }

    /// Returns whether the outcome depends on an old value: see
    /// [`Operation::is_read_modify_write`].
    pub fn is_read_modify_write(&self) -> bool {
        self.operation().is_some_and(Operation::is_read_modify_write)
    }

    /// Returns whether this step stores a value, whatever the key holds.
    pub(crate) fn is_unconditional_set(&self) -> bool {
        self.operation().is_some_and(Operation::is_unconditional_set)
    }

    /// Returns whether this step deletes one key or all keys, whatever they hold.
    pub(crate) fn is_unconditional_delete(&self) -> bool {
        match self {
            Mutation::Key(operation) => operation.is_unconditional_delete(),
            Mutation::FlushAll => true,
        }
    }

    /// Returns whether this step may delete or shorten a value that has not expired by `now_ms`.
    /// `now_ms` is a function so that the clock is read only for an absolute expiry.
    pub(crate) fn may_free_memory(&self, now_ms: impl FnOnce() -> u64) -> bool {
        let Mutation::Key(operation) = self else { return true };

        match operation.action {
            Action::Read(_) | Action::SkipIfExists(_) => false,
            // An expiry in the past deletes the value.
            Action::SetExpiry { expiry, .. } => match expiry {
                Expiry::Never | Expiry::Keep => false,
                Expiry::After(ttl_ms) => ttl_ms <= 0,
                Expiry::At(expiry_ms) => expiry_ms <= now_ms() as i64,
            },
            _ => true,
        }
    }

    /// Returns whether this step only reads a key.
    pub(crate) fn is_read(&self) -> bool {
        matches!(self, Mutation::Key(Operation { action: Action::Read(_), .. }))
    }
}

fn add_integer(old_value: Option<&[u8]>, increment: i64) -> Result<i64> {
    let old = match old_value {
        Some(text) => parse_integer(text).ok_or_else(not_an_integer)?,
        None => 0,
    };
    old.checked_add(increment)
        .ok_or_else(|| Error::refused("increment or decrement would overflow"))
}

fn append(old_value: &[u8], suffix: &[u8]) -> Result<Vec<u8>> {
    check_value_length(old_value.len() + suffix.len())?;
    Ok([old_value, suffix].concat())
}

fn overwrite_range(old_value: &[u8], offset: usize, part: &[u8]) -> Result<Vec<u8>> {
    // Check before allocating, since the client chooses the offset freely.
    let end = offset.saturating_add(part.len());
    check_value_length(end)?;

    let mut value = old_value.to_vec();
    if value.len() < end {
        value.resize(end, 0);
    }
    value[offset..end].copy_from_slice(part);
    Ok(value)
}

/// Refuses a change whose action has computed too long a value. Admission sees only the request, so
/// without this check the record would reach the log, and the data directory would no longer open.
///
/// An action that can build a long value must still check its length before it allocates.
#[inline]
fn check_computed_value(change: &Change) -> Result<()> {
    match change {
        Change::Value { value, .. } => check_value_length(value.len()),
        Change::Unchanged | Change::Expiry(_) | Change::Deleted => Ok(()),
    }
}

fn check_value_length(len: usize) -> Result<()> {
    if len > VALUE_BYTES_MAX {
        return Err(Error::refused("string exceeds maximum allowed size (proto-max-bulk-len)"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 1_000;
    const OLD: Option<CurrentValue> = Some(CurrentValue { value: b"old", expiry_ms: Some(5_000) });

    /// Evaluates an action at [`NOW_MS`], and checks its change and its result.
    #[track_caller]
    fn check(action: Action, current: Option<CurrentValue>, change: Change, result: OpResult) {
        let operation = Operation { key: b"k", action };
        assert_eq!(operation.evaluate(current, NOW_MS), (change, result));
    }

    fn set(expiry: Expiry, must_exist: Option<bool>, answer: ResultKind) -> Action<'static> {
        Action::Set { value: b"new", expiry, must_exist, answer }
    }

    fn stored(value: &[u8], expiry_ms: Option<u64>) -> Change<'_> {
        Change::Value { value: value.into(), expiry_ms }
    }

    #[test]
    fn set_replaces_or_keeps_the_expiry() {
        let cases = [
            (Expiry::Never, stored(b"new", None)),
            (Expiry::Keep, stored(b"new", Some(5_000))),
            (Expiry::After(500), stored(b"new", Some(1_500))),
            (Expiry::At(1_000), Change::Deleted),
        ];
        for (expiry, change) in cases {
            check(set(expiry, None, ResultKind::OkOrNull), OLD, change, OpResult::Ok);
        }
    }

    #[test]
    fn a_conditional_set_writes_only_if_its_condition_holds() {
        let if_missing = set(Expiry::Never, Some(false), ResultKind::OkOrNull);
        check(if_missing, OLD, Change::Unchanged, OpResult::Null);
        check(if_missing, None, stored(b"new", None), OpResult::Ok);

        let if_present = set(Expiry::Never, Some(true), ResultKind::Flag);
        check(if_present, None, Change::Unchanged, OpResult::Integer(0));
    }

    #[test]
    fn set_can_return_the_old_value() {
        let get_and_set = set(Expiry::Never, None, ResultKind::OldValue);
        check(get_and_set, OLD, stored(b"new", None), OpResult::Bytes(b"old".into()));
        check(get_and_set, None, stored(b"new", None), OpResult::Null);
    }

    #[test]
    fn a_lock_is_released_only_by_its_owner() {
        let release = Action::Delete { only: Some(b"me"), answer: ResultKind::Flag };
        let mine = CurrentValue { value: b"me", expiry_ms: None };
        let yours = CurrentValue { value: b"you", expiry_ms: None };

        check(release, Some(mine), Change::Deleted, OpResult::Integer(1));
        check(release, Some(yours), Change::Unchanged, OpResult::Integer(0));
        check(release, None, Change::Unchanged, OpResult::Integer(0));
    }

    #[test]
    fn an_increment_keeps_the_expiry() {
        let current = CurrentValue { value: b"0.1", expiry_ms: Some(9_000) };
        let change = stored(b"0.3", Some(9_000));
        check(Action::IncrByFloat(b"0.2"), Some(current), change, OpResult::Bytes(b"0.3".into()));
    }

    /// `APPEND` and `SETRANGE` check before they allocate, so this builds the change of an action
    /// that does not.
    #[test]
    fn a_computed_value_may_grow_only_up_to_the_limit() {
        let longest = Change::Value { value: vec![0; VALUE_BYTES_MAX].into(), expiry_ms: None };
        let too_long =
            Change::Value { value: vec![0; VALUE_BYTES_MAX + 1].into(), expiry_ms: None };

        assert!(check_computed_value(&longest).is_ok());
        assert!(check_computed_value(&too_long).is_err());
    }
}
