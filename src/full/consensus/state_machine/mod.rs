//! The state machine: what a log entry means to this store.
//!
//! To [`crate::raft`], a command is a string of bytes. It puts commands in one order on all nodes,
//! and never looks inside them. This module encodes and decodes them, and says what they do to the
//! store. Like Raft itself, this module does no I/O, so the simulation runs it unchanged.
//!
//! ```text
//! client's request        INCR visits
//!       │ request         encoded, if a follower forwards it
//!       ▼
//! leader evaluates it     visits = 42           evaluate, unapplied
//!       │ records         added to the open entry, which is sealed
//!       ▼
//! Replica::propose        bytes                 ◄── the boundary of Raft
//!       ⋮
//! Replica::next_committed_entries
//!       │ records
//!       ▼
//! every node applies it   visits = 42
//! ```
//!
//! | file | job |
//! |---|---|
//! | [`store_replica`] | [`StoreReplica`], which owns the replica and batches writes into entries |
//! | [`evaluate`], [`unapplied`] | how the leader evaluates a request |
//! | [`records`] | what an entry contains, and how it is applied |
//! | [`request`], [`entry_format`] | requests and entries as bytes |
//! | [`transfer`] | how the store reaches a follower that the log cannot catch up |

pub mod entry_format;
pub mod evaluate;
pub mod records;
pub mod request;
pub mod store_replica;
pub mod transfer;
pub mod unapplied;

pub use store_replica::StoreReplica;
