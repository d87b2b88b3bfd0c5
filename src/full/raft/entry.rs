//! Log entries.
//!
//! A client asks for something, and every node must do it at the same point of its history. So the
//! leader wraps the request in an entry, whose index is that point. To Raft, the request is only a
//! string of bytes: what they mean is up to the state machine that applies them.

use std::sync::Arc;

use super::membership::Membership;
use crate::base::types::{Index, Term};

/// What an entry takes besides its payload: its index, its term, and its payload's kind and size.
pub const ENTRY_HEADER_BYTES: usize = 21;

/// What an entry takes in memory beyond its encoded size: its `Arc`, its slot in the log, and the
/// allocator's headers and padding. For an `INCR`, that is more than the encoded size itself.
const MEMORY_OVERHEAD_BYTES: usize = 80;

/// An entry of the Raft log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The position in the log, counted from 1.
    pub index: Index,
    /// The term of the leader that created the entry.
    pub term: Term,
    /// The contents.
    pub payload: Payload,
}

/// The contents of an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Payload {
    /// The empty entry with which a leader begins its term (paper §8).
    Noop,
    /// A command for the state machine. Raft never looks inside it.
    Command(Vec<u8>),
    /// A new membership. It takes effect when the entry is appended, not when it is applied.
    Membership(Arc<Membership>),
}

impl Entry {
    /// Returns the size of the entry on disk and on the wire, in bytes. The limit for a batch
    /// refers to this size.
    pub fn encoded_len(&self) -> usize {
        let payload_len = match &self.payload {
            Payload::Noop => 0,
            Payload::Command(command) => command.len(),
            Payload::Membership(members) => members.encode().len(),
        };
        ENTRY_HEADER_BYTES + payload_len
    }

    /// Returns about how many bytes the entry takes in memory. The log's budget counts these.
    pub(super) fn memory_bytes(&self) -> usize {
        self.encoded_len() + MEMORY_OVERHEAD_BYTES
    }
}
