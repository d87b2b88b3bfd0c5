//! A node inside another program, which builds its operations itself. No parser has checked those.
//!
//! - Whatever its arguments, a call fails and changes nothing, or its effect reaches the peer, can
//!   be exported, and survives a restart: `random_calls.rs`.
//! - A request beyond a limit is refused, and none panics: `limits.rs`.
//! - No server starts on a configuration that it cannot honour: `configuration.rs`.
//! - Results and errors are true of calls that the server would never make: `results.rs`.
//! - A damaged Raft node gets its readable keys back through a new cluster: `salvage.rs`.
//!
//! `cluster.rs` starts the nodes, and `calls.rs` builds the random calls.

mod calls;
mod cluster;
mod configuration;
mod limits;
mod random_calls;
mod results;
mod salvage;
