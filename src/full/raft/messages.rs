//! The arguments and results of Raft's RPCs (paper, Figure 2).
//!
//! A message does not name its sender (`leaderId`, `candidateId`). The caller knows who is at the
//! other end of a connection, and passes that to the handler as `from`. How the messages travel is
//! up to the caller too.

use std::sync::Arc;

use super::entry::Entry;
use super::log::EntryId;
use crate::base::error::{Error, Result};
use crate::base::types::{Index, Term};

/// A leader's request to append entries (paper §5.3). Without entries, it is a heartbeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppendEntries {
    /// The leader's term.
    pub term: Term,
    /// The entry that precedes `entries` in the leader's log (`prevLogIndex`, `prevLogTerm`).
    pub prev_log: EntryId,
    /// The leader's commit index (`leaderCommit`).
    pub leader_commit: Index,
    /// The leader's current read round, which the reply echoes. See [`super::read_index`].
    pub read_round: u64,
    /// The latest read round that a majority has confirmed.
    pub confirmed_read_round: u64,
    /// The entries to append, in log order.
    pub entries: Vec<Arc<Entry>>,
}

impl AppendEntries {
    /// Checks that the entries could be part of the leader's log: their indexes are consecutive,
    /// and their terms neither decrease nor exceed the leader's. Without this check, a malformed
    /// request would trip the assertions of the follower's log.
    pub fn validate(&self) -> Result<()> {
        let mut previous = self.prev_log;
        for entry in &self.entries {
            let has_next_index = previous.index.checked_add(1) == Some(entry.index);
            let has_valid_term = previous.term <= entry.term && entry.term <= self.term;
            if !has_next_index || !has_valid_term {
                return Err(Error::Corrupt("APPEND: an entry has an invalid index or term".into()));
            }

            previous = EntryId::of(entry);
        }
        Ok(())
    }

    /// Returns the index of the request's last entry, or that of `prev_log` for a heartbeat.
    pub fn last_index(&self) -> Index {
        self.prev_log.index + self.entries.len() as u64
    }
}

/// A follower's reply to [`AppendEntries`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AppendEntriesReply {
    /// The follower's current term.
    pub term: Term,
    /// The read round of the request.
    pub read_round: u64,
    /// What the follower did with the entries.
    pub outcome: AppendOutcome,
}

/// What a follower did with the entries of an AppendEntries request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppendOutcome {
    /// The follower's log matches the leader's up to this index, which is never beyond the last
    /// entry of the request. At first, the entries may be only in memory. They are on disk once
    /// [`reply_if_durable`](super::Replica::reply_if_durable) has put this outcome into a reply.
    Accepted(Index),
    /// The follower has no entry at `prev_log`, or one from another term. The two logs may match
    /// below this index.
    Conflict(Index),
    /// The term of the request is older than the follower's.
    StaleTerm,
    /// The follower is still writing a transferred state to disk, and accepts no entries until it
    /// has finished.
    Installing,
}

/// The two phases of an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VoteKind {
    /// The voter only says whether it would grant its vote. It changes neither term nor vote.
    PreVote,
    /// The real vote, which a voter grants to at most one candidate per term.
    Vote,
}

/// A candidate's request for a vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestVote {
    /// The term of the election. In a pre-vote, this is the term that the election would have.
    pub term: Term,
    /// The phase of the election.
    pub kind: VoteKind,
    /// The last entry of the candidate's log.
    pub last_log: EntryId,
}

/// A voter's reply to [`RequestVote`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestVoteReply {
    /// The voter's current term.
    pub term: Term,
    /// Whether the candidate gets the vote.
    pub vote_granted: bool,
}
