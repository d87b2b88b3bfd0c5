//! The messages between replicas: `PEER APPEND`, `PEER VOTE` and `PEER FORWARD`.
//!
//! | request | reply |
//! |---|---|
//! | `PEER APPEND term previous_index previous_term commit round confirmed entries` | `[term, round, outcome, index]` |
//! | `PEER VOTE term is_trial last_index last_term` | `[term, is_granted]` |
//! | `PEER FORWARD wants_read proposals` | `[term, first, last, round, commit, n, n × matched, [answers]]` |
//! | `PEER REMOVE id` | as for a FORWARD with one proposal |
//! | `PEER INSTALL index term members` | `[]` |
//!
//! Entries follow each other in the format of [`super::entry`], and proposals in that of
//! [`super::proposal`]. Numbers are decimal.

use std::sync::Arc;

use super::entry::Entry;
use super::log::EntryId;
use crate::command::operation::Answer;
use crate::error::{Error, Result};
use crate::peers::requests::{PeerReply, PeerRequest, unexpected};

/// APPEND (section 3.5 of the dissertation): entries of the leader, or a heartbeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppendRequest {
    /// The term of the leader.
    pub term: u64,
    /// The entry before the first of `entries`.
    pub previous: EntryId,
    /// The leader's commit index.
    pub commit: u64,
    /// The newest read round of the leader. The answer confirms this round, but no later one.
    pub round: u64,
    /// The newest read round that a majority has confirmed.
    pub confirmed: u64,
    /// The entries to append, in the order of the log.
    pub entries: Vec<Arc<Entry>>,
}

/// The answer to APPEND.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AppendReply {
    /// The current term of the node that answers.
    pub term: u64,
    /// The read round of the request.
    pub round: u64,
    /// The result for the entries.
    pub outcome: Appended,
}

/// The result of an APPEND for its entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Appended {
    /// The follower's log matches the leader's up to this index, and is on disk up to it. The index
    /// is at most that of the last entry that the request names.
    Matches(u64),
    /// The follower's log has no entry at `previous`, or one of another term. The logs may match
    /// below this index.
    Differs(u64),
    /// The term of the request is older than the follower's.
    OldTerm,
    /// The follower is still writing the state of a leader to disk. Until then, it accepts no
    /// entries.
    Installing,
}

/// VOTE (sections 3.4 and 9.6): a candidate asks for a vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VoteRequest {
    /// The term of the election. A trial vote names the term that the election would have.
    pub term: u64,
    /// Whether this is a trial vote: the node only answers whether it would vote.
    pub is_trial: bool,
    /// The last entry of the candidate's log.
    pub last: EntryId,
}

/// The answer to VOTE.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VoteReply {
    /// The current term of the node that answers.
    pub term: u64,
    /// Whether the candidate gets the vote.
    pub is_granted: bool,
}

/// The answer to FORWARD, which the leader gives at once. What is missing in the answer was not
/// done, and may be requested again.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ForwardReply {
    /// The current term of the node that answers.
    pub term: u64,
    /// The indexes of the first and the last entry that hold the proposals, if any was appended.
    pub entries: Option<(u64, u64)>,
    /// For a read: the read round that must be confirmed, and the read index.
    pub read: Option<(u64, u64)>,
    /// With `read`: the index up to which each other member has the log on disk, in no order.
    pub matched: Vec<u64>,
    /// For each proposal that was appended, the answer to its last request.
    pub answers: Vec<Answer>,
}

impl AppendRequest {
    /// Returns an error if the entries do not follow each other, or if one has a later term than
    /// the leader.
    pub fn check(&self) -> Result<()> {
        let mut last = self.previous;
        for entry in &self.entries {
            let is_next = last.index.checked_add(1) == Some(entry.index);
            if !is_next || entry.term < last.term || entry.term > self.term {
                return Err(Error::Corrupt("APPEND: entries that do not follow each other".into()));
            }
            last = EntryId::of(entry);
        }
        Ok(())
    }

    /// The index of the last entry that the request names.
    pub fn last_named(&self) -> u64 {
        self.previous.index + self.entries.len() as u64
    }

    /// Encodes the request.
    pub fn encode(&self) -> PeerRequest {
        let mut entries = Vec::new();
        self.entries.iter().for_each(|entry| entry.encode(&mut entries));
        let EntryId { index, term } = self.previous;
        let numbers = vec![self.term, index, term, self.commit, self.round, self.confirmed];
        PeerRequest::Agree { name: "APPEND", numbers, body: Some(entries) }
    }

    /// Decodes the request from its numbers and its encoded entries.
    pub fn decode(numbers: [u64; 6], entries: &[u8]) -> Result<Self> {
        let [term, index, previous_term, commit, round, confirmed] = numbers;
        let previous = EntryId { index, term: previous_term };
        let entries = Entry::decode_all(entries)?;
        Ok(AppendRequest { term, previous, commit, round, confirmed, entries })
    }
}

impl AppendReply {
    /// Encodes the reply: the term, the round, 0 to 3 for the outcome, and the index of the
    /// outcome.
    pub fn numbers(&self) -> [u64; 4] {
        let (outcome, index) = match self.outcome {
            Appended::OldTerm => (0, 0),
            Appended::Matches(index) => (1, index),
            Appended::Differs(index) => (2, index),
            Appended::Installing => (3, 0),
        };
        [self.term, self.round, outcome, index]
    }

    /// Decodes the reply.
    pub fn decode(reply: PeerReply) -> Result<Self> {
        let [term, round, outcome, index] = all(parts_of(reply)?.0)?;
        let outcome = match outcome {
            0 => Appended::OldTerm,
            1 => Appended::Matches(index),
            2 => Appended::Differs(index),
            3 => Appended::Installing,
            _ => return Err(unexpected()),
        };
        Ok(AppendReply { term, round, outcome })
    }
}

impl VoteRequest {
    /// Encodes the request.
    pub fn encode(&self) -> PeerRequest {
        let EntryId { index, term } = self.last;
        let numbers = vec![self.term, u64::from(self.is_trial), index, term];
        PeerRequest::Agree { name: "VOTE", numbers, body: None }
    }

    /// Decodes the request.
    pub fn decode([term, is_trial, index, last_term]: [u64; 4]) -> Self {
        let last = EntryId { index, term: last_term };
        VoteRequest { term, is_trial: is_trial != 0, last }
    }
}

impl VoteReply {
    /// Encodes the reply.
    pub fn numbers(&self) -> [u64; 2] {
        [self.term, u64::from(self.is_granted)]
    }

    /// Decodes the reply.
    pub fn decode(reply: PeerReply) -> Result<Self> {
        let [term, is_granted] = all(parts_of(reply)?.0)?;
        Ok(VoteReply { term, is_granted: is_granted == 1 })
    }
}

impl ForwardReply {
    /// Encodes the reply. A missing entry or round is 0, because both are counted from 1.
    pub fn encode(self) -> (Vec<u64>, Vec<Answer>) {
        let (first, last) = self.entries.unwrap_or_default();
        let (round, commit) = self.read.unwrap_or_default();
        let mut numbers = vec![self.term, first, last, round, commit, self.matched.len() as u64];
        numbers.extend(&self.matched);
        (numbers, self.answers)
    }

    /// Decodes the reply.
    pub fn decode(reply: PeerReply) -> Result<Self> {
        let (numbers, answers) = parts_of(reply)?;
        let (fixed, rest) = numbers.split_first_chunk::<6>().ok_or_else(unexpected)?;
        let [term, first, last, round, commit, count] = *fixed;
        if rest.len() as u64 != count || (first > 0) == answers.is_empty() {
            return Err(unexpected());
        }
        let entries = (first > 0).then_some((first, last));
        let read = (round > 0).then_some((round, commit));
        Ok(ForwardReply { term, entries, read, matched: rest.to_vec(), answers })
    }
}

/// The numbers of a message, which must be so many.
pub fn all<const N: usize>(numbers: Vec<u64>) -> Result<[u64; N]> {
    numbers.try_into().map_err(|_| Error::Corrupt("a message with another count of numbers".into()))
}

/// The numbers and answers of a reply. Returns an error if the peer refused the request.
fn parts_of(reply: PeerReply) -> Result<(Vec<u64>, Vec<Answer>)> {
    match reply {
        PeerReply::Error(reason) => Err(Error::refused(reason)),
        PeerReply::Numbers(numbers, answers) => Ok((numbers, answers)),
        _ => Err(unexpected()),
    }
}
