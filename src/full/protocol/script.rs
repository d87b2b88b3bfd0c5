//! What goes into a run of a script, and what comes out. Read this with [`crate::lua`].
//!
//! The interpreter, the node and Raft mode pass these types to each other. A Raft leader may run a
//! follower's script, so a call says in which format its client expects the reply.
//! [`crate::consensus::clients::forward_script`] describes that exchange.

use super::ReplyFormat;
use crate::base::error::Result;
use crate::command::operation::{Action, Expiry, ExpiryCondition, Mutation, Operation, ResultKind};

/// A script, with its arguments and the settings of its client's connection.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ScriptCall<'a> {
    pub(crate) source: &'a [u8],
    pub(crate) keys: Vec<&'a [u8]>,
    pub(crate) arguments: Vec<&'a [u8]>,
    pub(crate) database: u8,
    pub(crate) format: ReplyFormat,
}

/// A script's complete reply, in the format of its client. A follower never looks inside.
pub(crate) type EncodedReply = Vec<u8>;

/// A copy of a value, and its expiry time in milliseconds since 1970 if it has one.
pub type FoundValue = (Vec<u8>, Option<u64>);

/// Watches a key, so that the commit validates it, and returns its value.
pub(crate) type WatchAndGet<'w> = dyn FnMut(&[u8]) -> Result<Option<FoundValue>> + 'w;

/// What one run of a script wants to store, and its reply for the case that this succeeds.
pub(crate) struct ScriptResult {
    pub(crate) writes: Vec<ScriptWrite>,
    pub(crate) reply: EncodedReply,
}

/// The state in which a script leaves a key that it has written.
pub(crate) struct ScriptWrite {
    pub(crate) key: Vec<u8>,
    /// `None` if the script has deleted the key.
    pub(crate) value: Option<Vec<u8>>,
    pub(crate) expiry_ms: Option<u64>,
    /// Whether the script has changed nothing but the expiry.
    pub(crate) keeps_value: bool,
}

impl ScriptWrite {
    pub(crate) fn to_mutation(&self) -> Mutation<'_> {
        let operation = match &self.value {
            Some(value) => Operation::set(&self.key, value, Expiry::from_stored(self.expiry_ms)),
            None => Operation::delete(&self.key),
        };
        Mutation::Key(operation)
    }

    /// Returns the mutation by which `--max-memory` judges this write.
    ///
    /// A script that extends a lock stores the lock's value again, but adds no data. It is charged
    /// like a plain `PEXPIRE`, or a full node would make the lock's owner lose it.
    pub(crate) fn to_charged_mutation(&self) -> Mutation<'_> {
        if !self.keeps_value {
            return self.to_mutation();
        }

        let expiry = Expiry::from_stored(self.expiry_ms);
        let action =
            Action::SetExpiry { expiry, only: ExpiryCondition::Always, answer: ResultKind::Flag };
        Mutation::Key(Operation { key: &self.key, action })
    }
}

/// What the leader has done with a script. Unless it is `Appended`, nothing was changed.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ScriptOutcome {
    /// The script's writes are in the log. Its reply, which may be an error, waits for the commit.
    Appended(EncodedReply),
    /// Other scripts have used up the time of the message. Forward this one again.
    Deferred,
    /// The script has run, but its keys kept changing even on the leader. Forward it again.
    Conflicted,
    /// The leader will not run the script. Run it on the client's own node again.
    Declined,
}
