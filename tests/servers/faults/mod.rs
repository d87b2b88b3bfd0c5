//! What clients observe while nodes are killed, paused and partitioned, in both modes.
//!
//! - A single node and a Raft cluster are linearizable, and eventual mode is not: `histories.rs`.
//! - Raft stays linearizable through faults of every kind, and recovers soon: `outages.rs`.
//! - A Raft node that is cut off serves no stale read, on any connection: `stale_reads.rs`.
//! - A Raft node that is stopped or removed leaves no write in doubt: `departures.rs`.
//! - The writes of a pipeline keep their order when the leader changes: `pipelines.rs`.
//! - Transactions and increments are atomic, and never applied twice: `transactions.rs`.
//! - Transactions over several keys are strictly serializable: `serializable/`.
//! - A forwarded script has the guarantees of a forwarded write: `scripts.rs`.
//! - In eventual mode, all nodes have the same data once the faults end: `convergence.rs`.
//! - An error never denies a change, and no restart undoes a reply: `true_replies/`.
//! - The demo's way of cutting a link stops traffic in both directions: `silent_cuts.rs`.
//! - No cut to an in-memory node outlives the node's id: `restarts_during_cuts.rs`.
//!
//! Most of these tests stage no exact scenario. They run concurrent clients, record the replies,
//! and check afterwards that the replies are consistent with the guarantee. `injection.rs` has the
//! faults, and `workload.rs` has the clients whose histories are checked for linearizability.
//! `idle_connections.rs` adds clients that wait for the worst moment to read.

mod convergence;
mod departures;
mod histories;
mod idle_connections;
mod injection;
mod outages;
mod pipelines;
mod restarts_during_cuts;
mod scripts;
mod serializable;
mod silent_cuts;
mod stale_reads;
mod transactions;
mod true_replies;
mod workload;
