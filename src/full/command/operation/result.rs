//! The results of operations and commands, independent of any protocol.
//!
//! `SET NX` and `SETNX` make the same change, but one returns `OK` and the other 1. An operation
//! therefore carries a [`ResultKind`], which selects the [`OpResult`] that evaluating it produces.
//! Each protocol then encodes that result as a reply in its own way.

use super::CurrentValue;
use crate::base::numbers::saturating_i64;

/// The size that [`OpResult::size_bytes`] assumes for a result, besides its contents.
const RESULT_OVERHEAD_BYTES: usize = 96;

/// What Redis's `PEXPIRETIME` and `TTL` return for a value that never expires.
const NO_EXPIRY_CODE: i64 = -1;
/// What they return for a key without a value.
const NO_VALUE_CODE: i64 = -2;

/// The result of an operation or of a whole command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OpResult {
    /// `OK`.
    Ok,
    /// There is no value, or a condition did not hold.
    Null,
    /// An integer.
    Integer(i64),
    /// A value, or any other binary string.
    Bytes(Vec<u8>),
    /// The operation failed and changed nothing. The reply gets the error code `ERR`.
    Error(String),
    /// A list, such as the results of the operations of one request.
    List(Vec<OpResult>),
    /// A short status, such as `PONG`.
    Status(String),
    /// Text for people, which may have several lines.
    Text(String),
    /// Named fields, in order.
    Map(Vec<(String, OpResult)>),
    /// RESP's null array: `EXEC` did nothing, because a watched key had changed.
    NullList,
    /// An error from a script, whose text begins with its own error code.
    RawError(String),
}

impl OpResult {
    /// Returns 1 for true and 0 for false, which is how Redis replies with a boolean.
    pub(crate) fn flag(is_true: bool) -> OpResult {
        OpResult::Integer(if is_true { 1 } else { 0 })
    }

    /// Returns the length of a value.
    pub(super) fn length(value: &[u8]) -> OpResult {
        OpResult::Integer(value.len() as i64)
    }

    /// Returns an upper bound on the bytes that the result of an operation, or a list of such
    /// results, takes in memory and between nodes.
    ///
    /// The contents of the variants that no operation produces, such as `Text`, are not counted.
    pub(crate) fn size_bytes(&self) -> usize {
        let content_bytes = match self {
            OpResult::Bytes(value) => value.len(),
            OpResult::Error(message) => message.len(),
            OpResult::List(results) => results.iter().map(OpResult::size_bytes).sum(),
            _ => 0,
        };
        RESULT_OVERHEAD_BYTES + content_bytes
    }
}

impl From<()> for OpResult {
    fn from((): ()) -> OpResult {
        OpResult::Ok
    }
}

impl From<u64> for OpResult {
    fn from(number: u64) -> OpResult {
        OpResult::Integer(number as i64)
    }
}

impl From<&str> for OpResult {
    fn from(text: &str) -> OpResult {
        OpResult::Bytes(text.into())
    }
}

impl From<String> for OpResult {
    fn from(text: String) -> OpResult {
        OpResult::Bytes(text.into())
    }
}

impl<T: Into<OpResult>> FromIterator<T> for OpResult {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> OpResult {
        OpResult::List(items.into_iter().map(Into::into).collect())
    }
}

/// Builds an [`OpResult::Map`] from names and values.
pub(crate) fn map<const N: usize>(fields: [(&str, OpResult); N]) -> OpResult {
    OpResult::Map(fields.into_iter().map(|(name, value)| (name.into(), value)).collect())
}

/// What an operation returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResultKind {
    /// `OK` if the operation succeeded, and null otherwise.
    OkOrNull,
    /// 1 if the operation succeeded, and 0 otherwise.
    Flag,
    /// The value before the operation, or null if there was none.
    OldValue,
    /// The length of the value before the operation, or 0 if there was none.
    Length,
    /// The expiry before the operation: see [`expire_time_or_code`].
    Expiry,
}

impl ResultKind {
    /// Builds the result of an operation on a key that held `current` before it.
    ///
    /// A write has `succeeded` if its condition held, and a read if the key has a value.
    pub(crate) fn to_result(self, succeeded: bool, current: Option<CurrentValue>) -> OpResult {
        let old_value = current.map(|current| current.value);

        match self {
            ResultKind::OkOrNull if succeeded => OpResult::Ok,
            ResultKind::OkOrNull => OpResult::Null,
            ResultKind::Flag => OpResult::flag(succeeded),
            ResultKind::OldValue => match old_value {
                Some(value) => OpResult::Bytes(value.to_vec()),
                None => OpResult::Null,
            },
            ResultKind::Length => OpResult::length(old_value.unwrap_or_default()),
            ResultKind::Expiry => OpResult::Integer(expire_time_or_code(current)),
        }
    }
}

/// Returns what Redis's `PEXPIRETIME` does: the expiry in milliseconds since 1970, -1 if the value
/// never expires, or -2 if the key has no value.
pub(crate) fn expire_time_or_code(current: Option<CurrentValue>) -> i64 {
    match current {
        Some(CurrentValue { expiry_ms: Some(expiry_ms), .. }) => saturating_i64(expiry_ms),
        Some(CurrentValue { expiry_ms: None, .. }) => NO_EXPIRY_CODE,
        None => NO_VALUE_CODE,
    }
}
