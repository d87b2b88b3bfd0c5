//! The Raft messages, as they travel between nodes.
//!
//! When leader A replicates a write to follower B, it sends `PEER APPEND` with a few numbers and a
//! body of encoded log entries. [`crate::raft::messages`] defines what the numbers mean, and this
//! file how they are sent. Log entries, proposals and member lists stay bytes here.
//!
//! | request | reply |
//! |---|---|
//! | `PEER APPEND term prev_index prev_term commit round confirmed entries` | see below |
//! | `PEER VOTE term is_pre_vote last_index last_term` | `[term, vote_granted]` |
//! | `PEER RESIGN term` | `[]` |
//! | `PEER INSTALL index term members` | `[]` |
//! | `PEER FORWARD wants_read proposals` | see below |
//! | `PEER REMOVE node_id` | like a FORWARD with one proposal |
//!
//! The reply to APPEND is `[term, round, outcome, index]`. The reply to FORWARD is
//! `[term, first, last, round, read_index, n, n × match_index, [results]]`. Numbers in requests are
//! decimal, and a flag is 0 or 1.
//!
//! APPEND and VOTE are Raft's `AppendEntries` and `RequestVote` RPCs. They carry no sender id,
//! because the handshake has already identified the node at the other end of the connection.

use super::requests::{expect_fields, unexpected_reply_error};
use crate::base::error::Result;
use crate::base::types::{Index, Term};
use crate::command::operation::OpResult;
pub use crate::raft::{
    AppendEntriesReply, AppendOutcome, EntryId, RequestVote, RequestVoteReply, VoteKind,
};

// The codes for an `AppendOutcome` on the wire.
const STALE_TERM: u64 = 0;
const ACCEPTED: u64 = 1;
const CONFLICT: u64 = 2;
const INSTALLING: u64 = 3;

/// An `AppendEntries` request whose entries are still bytes. Without entries, it is a heartbeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EncodedAppendEntries {
    /// The leader's term.
    pub term: Term,
    /// The entry that precedes the first of `entries` in the leader's log.
    pub prev_log: EntryId,
    /// The leader's commit index.
    pub leader_commit: Index,
    /// The leader's newest read round. The reply confirms this round, but no later one.
    pub read_round: u64,
    /// The newest read round that a majority has confirmed.
    pub confirmed_read_round: u64,
    /// The entries to append, in the format of [`crate::consensus::state_machine::entry_format`].
    pub entries: Vec<u8>,
}

/// The leader's reply to forwarded requests, which it sends without waiting for a commit. The
/// leader has not executed a request that the reply leaves out, so the follower may send it again.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ForwardReply {
    /// The current term of the node that replies.
    pub term: Term,
    /// The entries that hold the proposals, if any proposal was appended.
    pub appended: Option<AppendedRange>,
    /// For a read: what the read must wait for.
    pub read_index: Option<ReadIndex>,
    /// For a read: the match index of each member other than the leader, in no particular order.
    pub match_indexes: Vec<Index>,
    /// The result of the last request of each proposal that was appended.
    pub results: Vec<OpResult>,
}

/// The log entries to which the leader has appended forwarded proposals.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AppendedRange {
    /// The entry that holds the first request.
    pub first_index: Index,
    /// The entry that holds the last request.
    pub last_index: Index,
}

/// The two conditions that a linearizable read waits for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadIndex {
    /// The read round that a majority must confirm.
    pub round: u64,
    /// The index that the reading node must apply: the leader's commit index when it was asked.
    pub index: Index,
}

impl AppendEntriesReply {
    pub(in crate::peers) fn encode(&self) -> OpResult {
        let [outcome, index] = match self.outcome {
            AppendOutcome::StaleTerm => [STALE_TERM, 0],
            AppendOutcome::Accepted(index) => [ACCEPTED, index],
            AppendOutcome::Conflict(index) => [CONFLICT, index],
            AppendOutcome::Installing => [INSTALLING, 0],
        };

        OpResult::from_iter([self.term, self.read_round, outcome, index])
    }

    pub(in crate::peers) fn decode(numbers: &[u64]) -> Result<Self> {
        let [term, read_round, outcome, index] = expect_fields(numbers)?;
        let outcome = match outcome {
            STALE_TERM => AppendOutcome::StaleTerm,
            ACCEPTED => AppendOutcome::Accepted(index),
            CONFLICT => AppendOutcome::Conflict(index),
            INSTALLING => AppendOutcome::Installing,
            _ => return Err(unexpected_reply_error()),
        };

        Ok(AppendEntriesReply { term, read_round, outcome })
    }
}

impl RequestVoteReply {
    pub(in crate::peers) fn encode(&self) -> OpResult {
        OpResult::from_iter([self.term, u64::from(self.vote_granted)])
    }

    pub(in crate::peers) fn decode(numbers: &[u64]) -> Result<Self> {
        let [term, vote_granted] = expect_fields(numbers)?;
        Ok(RequestVoteReply { term, vote_granted: vote_granted == 1 })
    }
}

impl ForwardReply {
    pub(in crate::peers) fn encode(self) -> OpResult {
        // Entries and read rounds are counted from 1, so 0 can stand for "none".
        let AppendedRange { first_index, last_index } = self.appended.unwrap_or_default();
        let ReadIndex { round, index: read_index } = self.read_index.unwrap_or_default();
        let count = self.match_indexes.len() as u64;

        let header = [self.term, first_index, last_index, round, read_index, count];
        let numbers = header.into_iter().chain(self.match_indexes);
        numbers.map(OpResult::from).chain([OpResult::List(self.results)]).collect()
    }

    pub(in crate::peers) fn decode(numbers: &[u64], results: Vec<OpResult>) -> Result<Self> {
        let (header, match_indexes) =
            numbers.split_first_chunk().ok_or_else(unexpected_reply_error)?;
        let [term, first_index, last_index, round, read_index, count] = *header;
        if match_indexes.len() as u64 != count {
            return Err(unexpected_reply_error());
        }

        // There are results if and only if the leader appended something.
        let has_appended = first_index > 0;
        let has_results = !results.is_empty();
        if has_appended != has_results {
            return Err(unexpected_reply_error());
        }

        Ok(ForwardReply {
            term,
            appended: has_appended.then_some(AppendedRange { first_index, last_index }),
            read_index: (round > 0).then_some(ReadIndex { round, index: read_index }),
            match_indexes: match_indexes.to_vec(),
            results,
        })
    }
}
