//! Decides what an error may claim about its request: that nothing was changed, or that the outcome
//! is unknown.
//!
//! A `FLUSHALL` has deleted half of the keys when its node is removed from the cluster. The next
//! delete is refused with `CLUSTERDOWN … (not stored)`. That error is true of the one delete, but
//! not of the request. The code that returns an error cannot know what its request did before. So
//! each request has an [`Effect`], which its reads and writes update, and the error that the client
//! gets is derived from that:
//!
//! | effect | if the request fails | if its batch fails to commit |
//! |---|---|---|
//! | `None` | its own error | its own reply |
//! | `Read` | its own error | an error that says that nothing was changed |
//! | `Pending` | outcome unknown | the commit's error, which says whether the batch's writes may last |
//! | `Lasting` | outcome unknown | outcome unknown |
//! | `Peer` | its own error | the commit's error, with an unknown outcome |
//!
//! # Invariants
//!
//! - Every error but "outcome unknown" promises that its request has changed nothing, so a client
//!   may retry after it.
//! - A command such as `SELECT` or `MULTI` changes the connection at once, whatever becomes of its
//!   batch. It never reaches the data, so its effect stays `None` and its reply is never replaced.
//!
//! # What is left out
//!
//! An error that a Lua script raises is the script's result, and promises nothing. And every reply
//! to `EXEC` means that the transaction has ended, even an error.

use crate::base::error::{Code, Outcome, Refusal};

/// What one request has done to the data so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Effect {
    /// The request has not reached the data, so its reply is true even if the commit fails.
    #[default]
    None,
    /// The request has changed nothing, but its reply may reveal data.
    Read,
    /// The request has written, and the commit of its batch decides whether that write lasts.
    Pending,
    /// The request may have changed something, whatever the commit finds. For example, it has
    /// committed a write already, or has sent one to another node.
    Lasting,
    /// The request comes over a peer's link. Its errors keep their code, to which the peer reacts.
    Peer,
}

impl Effect {
    /// Records that the request has reached the data.
    #[inline]
    pub(crate) fn record_read(&mut self) {
        if *self == Effect::None {
            *self = Effect::Read;
        }
    }

    /// Records that the request has written, although the write is not committed yet.
    #[inline]
    pub(crate) fn record_write(&mut self) {
        if *self != Effect::Lasting {
            *self = Effect::Pending;
        }
    }

    /// Records the result of a commit in the middle of the request, as in a `PUT` over HTTP.
    ///
    /// A later commit may fail with "not stored", which says nothing about the writes that this one
    /// has covered. So they must not stay `Pending`.
    pub(crate) fn record_commit(&mut self, error: Option<&Refusal>) {
        if *self != Effect::Pending {
            return;
        }

        let may_be_stored = error.is_none_or(is_outcome_unknown);
        *self = if may_be_stored { Effect::Lasting } else { Effect::Read };
    }

    /// Records that the request has failed with `error`, and returns the error for its client.
    #[cold]
    pub(crate) fn record_failure(&mut self, error: Refusal) -> Refusal {
        let may_have_changed = matches!(self, Effect::Pending | Effect::Lasting);
        if may_have_changed || is_outcome_unknown(&error) {
            *self = Effect::Lasting;
            return outcome_unknown(error);
        }

        // These errors reveal nothing about a key, so a failed commit need not replace them.
        if matches!(error.code, Code::ClusterDown | Code::OutOfMemory) {
            *self = Effect::None;
        }
        error
    }

    /// Returns the error that replaces the request's reply after its batch has failed with `error`,
    /// or `None` if the reply is still true.
    #[cold]
    pub(crate) fn error_after_failed_batch(self, error: &Refusal) -> Option<Refusal> {
        match self {
            Effect::None => None,
            Effect::Read => Some(nothing_changed(error.clone())),
            Effect::Pending => Some(error.clone()),
            Effect::Peer => Some(Refusal { outcome: Outcome::Unknown, ..error.clone() }),
            Effect::Lasting => Some(outcome_unknown(error.clone())),
        }
    }

    /// Returns the error to send in place of a reply that was committed, but cannot be delivered.
    #[cold]
    pub(crate) fn error_for_dropped_reply(self, error: Refusal) -> Refusal {
        match self {
            Effect::Read => error,
            Effect::Peer => Refusal { outcome: Outcome::Unknown, ..error },
            // Even without reaching the data, a command such as `PEER FORGET` changes something.
            Effect::None | Effect::Pending | Effect::Lasting => outcome_unknown(error),
        }
    }
}

fn is_outcome_unknown(error: &Refusal) -> bool {
    error.outcome == Outcome::Unknown
}

/// Rewords `error` for a request that may have changed something before it failed.
pub(super) fn outcome_unknown(error: Refusal) -> Refusal {
    if is_outcome_unknown(&error) {
        return error;
    }

    // The message may end with a promise that holds only for the step that has failed.
    let cause = error.cause();

    Refusal::outcome_unknown(format!(
        "the request may have taken effect, in whole or in part, so retry only if it is safe to \
         execute twice. It failed with: {cause}"
    ))
}

/// Rewords the `error` of a batch for a request in it that has changed nothing.
pub(crate) fn nothing_changed(error: Refusal) -> Refusal {
    if !is_outcome_unknown(&error) {
        return error;
    }

    let cause =
        "this node could not confirm a write in the same pipeline, on which this reply may depend";
    Refusal::with_outcome(Code::ClusterDown, cause, Outcome::NothingChanged)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn not_stored() -> Refusal {
        Refusal::with_outcome(Code::ClusterDown, "no leader", Outcome::NotStored)
    }

    #[test]
    fn a_request_that_fails_after_a_write_no_longer_promises_that_nothing_was_stored() {
        let mut effect = Effect::default();
        effect.record_write();

        let error = effect.record_failure(not_stored());

        assert_eq!(error.code, Code::OutcomeUnknown);
        assert!(error.message.ends_with("It failed with: no leader"), "{error:?}");
    }

    #[test]
    fn a_commit_can_only_vouch_for_the_writes_that_it_has_covered() {
        let mut effect = Effect::default();
        effect.record_write();
        assert_eq!(effect.error_after_failed_batch(&not_stored()), Some(not_stored()));

        effect.record_commit(None);
        effect.record_write();
        let error = effect.error_after_failed_batch(&not_stored()).expect("an error");
        assert_eq!(error.code, Code::OutcomeUnknown);
    }
}
