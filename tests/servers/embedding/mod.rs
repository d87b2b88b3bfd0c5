//! A node inside another program, which builds its operations itself. No parser has checked those.
//!
//! - Whatever its arguments, a call fails and changes nothing, or its effect reaches the peer, can
//!   be exported, and survives a restart: `random_calls.rs`.
//! - A request beyond a limit is accepted if it does no harm, and none panics: `limits.rs`.
//! - Results and errors are true of calls that the server would never make: `results.rs`.
//! - A Raft node with `salvage` starts with what is readable, or says how to get there:
//!   `salvage.rs`.
//!
//! `cluster.rs` starts the nodes, and `calls.rs` builds the random calls.

mod calls;
mod cluster;
mod limits;
mod random_calls;
mod results;
mod salvage;
