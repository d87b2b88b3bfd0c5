//! With `--raft`, a cluster behaves like a single store as long as a majority of its voters works.
//!
//! - Every node accepts every command, and a read sees all acknowledged writes: `requests.rs`.
//! - A majority replaces a lost leader, and a minority refuses requests: `failover.rs`.
//! - A leader that is stopped leaves no client of another node in doubt: `handover.rs`.
//! - Acknowledged writes survive even if all nodes crash at once: `persistence.rs`.
//! - A cut log or a copied directory does not split the replicas: `copies.rs`.
//! - A node that is too far behind for the log still catches up: `state_transfer.rs`.
//! - With `--bootstrap-expect`, one command line creates one cluster: `founding.rs`.
//! - That holds whatever an operator wipes, removes and restarts: `operator.rs`.
//! - A node that is out of place names a remedy, and the remedy works: `remedies.rs`.
//! - That holds under load, during a bootstrap and without a majority: `busy_remedies.rs`.
//! - New nodes join the right cluster, and two clusters never merge: `joining.rs`.
//! - Any member but the last voter can be removed, and its id never returns: `removal.rs`.
//! - Members stay connected, and find each other at new addresses: `links.rs`.
//! - A leader whose port is blocked does not stop its followers: `call_back.rs`.
//! - After the loss of a majority, a survivor can become a new cluster: `survivors.rs`.
//!
//! These tests stage one scenario each. [`crate::faults`] checks what concurrent clients observe
//! during faults, and `tests/raft_traces/` shows the algorithm message by message.

mod busy_remedies;
mod call_back;
mod copies;
mod failover;
mod founding;
mod handover;
mod joining;
mod links;
mod operator;
mod persistence;
mod remedies;
mod removal;
mod requests;
mod state_transfer;
mod survivors;
