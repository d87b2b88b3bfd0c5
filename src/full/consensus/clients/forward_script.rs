//! How a follower forwards a script that has met a conflict. [`super::run_scripts`] is the leader's
//! side.
//!
//! A rate limiter's clients all run a script on the key `hits`. Follower B reads 5 from its store,
//! and asks leader A to store 6 unless the key has changed. But B's store trails A's log, where the
//! key is at 9 by now. As long as the key stays busy, every further attempt of B would lose too.
//!
//! So B forwards the script itself. A runs it on the latest values, appends its writes, and returns
//! the encoded reply. B's client gets that reply once the entry is committed.
//!
//! The script travels in a proposal, so all rules of [`super::forward`] apply: it takes effect at
//! most once, and in the order of its connection.
//!
//! # What is left out
//!
//! `RENAME` is not forwarded in this way. A transaction after `WATCH` cannot be, because its client
//! does the reading.

use std::thread;
use std::time::Duration;

use super::batch::ClientBatch;
use super::forward::RETRY_DELAY;
use crate::base::error::{Error, Result};
use crate::command::operation::OpResult;
use crate::config::VALUE_BYTES_MAX;
use crate::consensus::state_machine::request::Proposal;
use crate::protocol::script::{ScriptCall, ScriptOutcome};

/// How much longer than `--request-timeout` a follower waits for the leader's reply. That timeout
/// is meant for a write, and does not cover a slow run or a reply of many megabytes. The link
/// still breaks if the leader is silent for its own timeout.
const EXTRA_TIME: Duration = Duration::from_secs(5);

// The results that stand for the outcomes without a reply.
const DEFERRED: OpResult = OpResult::Integer(0);
const CONFLICTED: OpResult = OpResult::Integer(1);
const DECLINED: OpResult = OpResult::Integer(2);

/// Sends a script to the leader as the next write of `batch`.
pub(crate) fn forward(call: &ScriptCall, batch: &mut ClientBatch) -> Result<ScriptOutcome> {
    let proposal = Proposal::of_script(call);
    if proposal.bytes().len() > VALUE_BYTES_MAX {
        return Ok(ScriptOutcome::Declined);
    }

    let outcome = batch.write_script(proposal, EXTRA_TIME)?;

    // A slow script that keeps losing could use up the time of one message after the other. So it
    // waits, and the scripts that were deferred behind it get ahead in the queue.
    if outcome == ScriptOutcome::Conflicted {
        thread::sleep(RETRY_DELAY);
    }
    Ok(outcome)
}

impl ScriptOutcome {
    /// Whether the script stays ahead of newer writes on its next attempt. One that conflicts even
    /// on the leader does not, for the reason in [`forward`].
    pub(super) fn keeps_its_age(&self) -> bool {
        matches!(self, ScriptOutcome::Deferred | ScriptOutcome::Declined)
    }

    /// Returns the result that stands for this outcome in the leader's reply.
    pub(crate) fn into_result(self) -> OpResult {
        match self {
            ScriptOutcome::Appended(reply) => OpResult::Bytes(reply),
            ScriptOutcome::Deferred => DEFERRED,
            ScriptOutcome::Conflicted => CONFLICTED,
            ScriptOutcome::Declined => DECLINED,
        }
    }

    pub(super) fn from_result(result: OpResult) -> Result<Self> {
        match result {
            OpResult::Bytes(reply) => Ok(ScriptOutcome::Appended(reply)),
            DEFERRED => Ok(ScriptOutcome::Deferred),
            CONFLICTED => Ok(ScriptOutcome::Conflicted),
            DECLINED => Ok(ScriptOutcome::Declined),
            _ => Err(Error::outcome_unknown("the leader's reply is malformed")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outcomes_encode_to_their_golden_results() {
        for (outcome, golden) in [
            (ScriptOutcome::Appended(b":1\r\n".to_vec()), OpResult::Bytes(b":1\r\n".to_vec())),
            (ScriptOutcome::Deferred, OpResult::Integer(0)),
            (ScriptOutcome::Conflicted, OpResult::Integer(1)),
            (ScriptOutcome::Declined, OpResult::Integer(2)),
        ] {
            assert_eq!(ScriptOutcome::from_result(golden.clone()).unwrap(), outcome);
            assert_eq!(outcome.into_result(), golden);
        }
    }
}
