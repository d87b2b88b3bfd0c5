//! Why a node is not ready, or why a link is down.
//!
//! A link finds a new node at a member's address, and advises `PEER FORGET`. But a Raft node that
//! has lost its majority cannot remove a member, so it has to leave that advice out. If it searched
//! the message for those words, rewording the message would silently bring the advice back.
//!
//! So a [`Reason`] keeps three things apart. Code decides on the *cause*. The *symptom* is what was
//! observed, and stays true wherever it is shown. The *advice* may be replaced by a part of the
//! node that knows more. They are joined into one text only for a reply or a log line.
//!
//! The cause also travels in a node's error reply to a peer ([`crate::protocol::peer`]).

use std::fmt;

/// The causes that some part of the node has to tell apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// No server accepts connections at an address.
    NotListening,
    /// An address has not responded in time.
    Timeout,
    /// The peer has ended an open connection. That alone does not show whether it is healthy.
    HungUp,
    /// The peer is running, but has cut this node off with `PARTITION`.
    PartitionedByPeer,
    /// The peer has answered that it accepts no writes, for example because its disk has failed.
    PeerFailure,
    /// The peer's disk is full, so it accepts only deletes.
    FullDisk,
    /// Another node responds at a member's address.
    MemberReplaced,
    /// What responds is no node, or is of another group.
    OtherOccupant,
    /// The two sides have no version of the protocol in common.
    OtherVersion,
    /// The dialed node has a password, and the dialer has none.
    NeedsPassword,
    /// One side's proof of the password is wrong.
    WrongPassword,
    /// The node that responds belongs to another cluster.
    ForeignCluster,
    /// Another running process has this node's id.
    DuplicateId,
    /// A peer is checking whether this node's previous process has exited. That is routine after a
    /// quick restart.
    DuplicateCheck,
    /// Some writes have timestamps that are too far in the future.
    ClockSkew,
    /// Any cause on which no decision depends.
    Other,
}

/// What is wrong, and what an operator can do about it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reason {
    cause: Cause,
    symptom: String,
    advice: Option<String>,
}

impl Reason {
    /// Creates a reason without advice.
    pub(crate) fn new(cause: Cause, symptom: impl Into<String>) -> Self {
        Reason { cause, symptom: symptom.into(), advice: None }
    }

    /// Creates a reason with [`Cause::Other`].
    pub(crate) fn other(symptom: impl Into<String>) -> Self {
        Reason::new(Cause::Other, symptom)
    }

    pub(crate) fn cause(&self) -> Cause {
        self.cause
    }

    pub(crate) fn symptom(&self) -> &str {
        &self.symptom
    }

    /// Replaces the advice, which is either a clause or begins a new sentence.
    pub(crate) fn with_advice(self, advice: impl Into<String>) -> Self {
        Reason { advice: Some(advice.into()), ..self }
    }

    pub(crate) fn with_symptom(self, symptom: String) -> Self {
        Reason { symptom, ..self }
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(advice) = &self.advice else { return f.write_str(&self.symptom) };

        let is_sentence = advice.starts_with(char::is_uppercase);
        let punctuation = if is_sentence { '.' } else { ';' };
        write!(f, "{}{punctuation} {advice}", self.symptom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_advice_follows_the_symptom_as_a_clause_or_a_sentence() {
        let reason = Reason::other("no leader");
        assert_eq!(reason.to_string(), "no leader");

        let reason = reason.with_advice("retry shortly");
        assert_eq!(reason.to_string(), "no leader; retry shortly");

        let reason = reason.with_advice("Run HEAL");
        assert_eq!(reason.to_string(), "no leader. Run HEAL");
    }
}
