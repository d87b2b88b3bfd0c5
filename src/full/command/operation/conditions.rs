//! The expiry that an operation requests, and the condition under which it applies.
//!
//! `EXPIRE session 60 GT` asks for an [`Expiry`] of 60 seconds from now, with the
//! [`ExpiryCondition`] that this is later than the old one. The request stays relative until it is
//! evaluated, so in Raft mode it is the leader's clock that counts.

use crate::base::numbers::saturating_i64;

/// The latest expiry time. Replies and backups have the time as an `i64`, so a later one counts as
/// this one.
const EXPIRY_MS_MAX: u64 = i64::MAX as u64;

/// When a new value expires, as the client requested it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiry {
    /// The value does not expire.
    Never,
    /// The value inherits the expiry of the old one, as for `KEEPTTL`.
    Keep,
    /// The value expires this many milliseconds after the operation is evaluated.
    After(i64),
    /// The value expires at this time, in milliseconds since 1970.
    At(i64),
}

impl Expiry {
    /// Returns the expiry that gives a value the time of a stored record, which may be above
    /// [`EXPIRY_MS_MAX`].
    pub(crate) fn from_stored(expiry_ms: Option<u64>) -> Expiry {
        match expiry_ms {
            Some(expiry_ms) => Expiry::At(saturating_i64(expiry_ms)),
            None => Expiry::Never,
        }
    }

    /// Returns the time at which the new value expires, or `None` if it never does.
    pub(super) fn resolve(self, old_expiry_ms: Option<u64>, now_ms: u64) -> Option<u64> {
        match self {
            Expiry::Never => None,
            Expiry::Keep => old_expiry_ms,
            Expiry::After(ttl_ms) => Some(now_ms.saturating_add_signed(ttl_ms).min(EXPIRY_MS_MAX)),
            Expiry::At(expiry_ms) => Some(expiry_ms.max(0) as u64),
        }
    }
}

/// What must be true of a value's old expiry for the value to get a new one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpiryCondition {
    /// No condition.
    Always,
    /// `NX`: the value has no expiry.
    IfUnset,
    /// `XX`: the value has an expiry.
    IfSet,
    /// `GT`: the new expiry is later than the old one.
    Later,
    /// `LT`: the new expiry is sooner than the old one, or the value has none.
    Sooner,
    /// `XX LT`: the value has an expiry, and the new one is sooner.
    IfSetAndSooner,
}

impl ExpiryCondition {
    /// Returns whether the expiry may change from `old` to `new`.
    pub(super) fn allows(self, old: Option<u64>, new: Option<u64>) -> bool {
        // For comparisons, a value without an expiry expires at the end of time.
        let old_ms = old.map_or(u64::MAX, |old_ms| old_ms.min(EXPIRY_MS_MAX));
        let new_ms = new.unwrap_or(u64::MAX);

        match self {
            ExpiryCondition::Always => true,
            ExpiryCondition::IfUnset => old.is_none(),
            ExpiryCondition::IfSet => old.is_some(),
            ExpiryCondition::Later => new_ms > old_ms,
            ExpiryCondition::Sooner => new_ms < old_ms,
            ExpiryCondition::IfSetAndSooner => old.is_some() && new_ms < old_ms,
        }
    }
}
