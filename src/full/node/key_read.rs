//! How a session hands out the values that it reads.
//!
//! A client asks for a value of 10 MB. Returning a copy of it would copy it twice, since the reply
//! needs one too. So the session returns the key still locked, and the caller copies the value
//! straight from the store into its reply.

use crate::base::clock;
use crate::base::error::Result;
use crate::command::operation::CurrentValue;
use crate::store::locked_key::ReadGuard;
use crate::store::record::{Entry, Record};

/// Receives the index and the value of each key of a multi-key read; `None` if the key has no
/// value. The callback runs while the key's shard is locked, so it should only copy the value.
///
/// In Raft mode, a read of values that may have expired starts over from index 0. The callback must
/// then discard what it has received.
pub type MultiReadCallback<'l> = dyn FnMut(usize, Option<CurrentValue>) -> Result<()> + 'l;

/// A key that may be read now. Drop this soon, because it can hold the lock of a shard.
pub(crate) enum KeyRead<'a> {
    /// The key in the store, where a value counts until it expires by this node's clock.
    UnlessExpired(ReadGuard<'a>),
    /// The key in the store, where a value counts until a Raft leader deletes it.
    Stored(ReadGuard<'a>),
    /// A copy of a write that is in a Raft leader's log but not in its store; `None` for a delete.
    Unapplied(Option<Entry>),
    /// A value that has expired, but that a Raft leader has yet to delete.
    Expired,
}

/// Whether a value has expired depends on whether this machine was suspended. The caller must
/// unlock the key, call [`clock::ClusterClock::wait_to_check_expiry`], and read again.
pub(crate) struct ExpiryInDoubt;

impl KeyRead<'_> {
    /// Returns the key's value, or `None` if it has none.
    #[inline(always)]
    pub(crate) fn current(&self) -> Result<Option<CurrentValue<'_>>, ExpiryInDoubt> {
        let Some(current) = self.entry().and_then(Entry::current) else { return Ok(None) };
        if self.is_hidden(current)? { Ok(None) } else { Ok(Some(current)) }
    }

    /// Like [`Self::current`], but returns the whole record, which includes the version.
    pub(crate) fn record(&self) -> Result<Option<Record<'_>>, ExpiryInDoubt> {
        let Some(record) = self.entry().map(Entry::record) else { return Ok(None) };
        let Some(current) = record.current() else { return Ok(None) };
        if self.is_hidden(current)? { Ok(None) } else { Ok(Some(record)) }
    }

    /// Returns the key's entry, which may be a tombstone or an expired value.
    #[inline(always)]
    pub(crate) fn entry(&self) -> Option<&Entry> {
        match self {
            KeyRead::UnlessExpired(locked) | KeyRead::Stored(locked) => locked.entry(),
            KeyRead::Unapplied(entry) => entry.as_ref(),
            KeyRead::Expired => None,
        }
    }

    #[inline(always)]
    fn is_hidden(&self, current: CurrentValue) -> Result<bool, ExpiryInDoubt> {
        if current.expiry_ms.is_none() || !matches!(self, KeyRead::UnlessExpired(_)) {
            return Ok(false);
        }

        let now = clock::global().now_bounds();
        if now.is_in_doubt(current.expiry_ms) {
            return Err(ExpiryInDoubt);
        }
        Ok(current.has_expired(|| now.cluster_ms))
    }
}
