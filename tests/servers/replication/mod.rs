//! Eventual mode: every node accepts writes, and the nodes converge once they can communicate.
//!
//! Start with the files about the data:
//!
//! - Every write reaches every node, despite crashes and partitions: `convergence.rs`.
//! - The later write wins, and a change of expiry brings nothing back: `write_order.rs`.
//! - A deleted key stays deleted, and its memory is freed in the end: `tombstones.rs`.
//! - One wrong clock does not make values expire early or late: `clocks.rs`.
//! - Records from the future are refused, and can be repaired: `future_timestamps.rs`.
//!
//! Nodes come and go:
//!
//! - Nodes find each other through a seed, and separate clusters stay separate: `membership.rs`.
//! - One wrong `--peer` does not merge two clusters with data directories: `cluster_ids.rs`.
//! - A node that knows that it has lost its data serves no empty store: `lost_data.rs`.
//! - A node reports ready only when it has the cluster's data: `readiness.rs`.
//! - While it waits for a peer's data, a node does not report a key as missing: `catching_up.rs`.
//! - An in-memory node stays a member until there is evidence of its end: `departures.rs`.
//! - A removed node hands off its last writes, and cannot rejoin: `forgetting.rs`.
//! - A seed that was removed, or has not answered, is remembered across a restart: `seeds.rs`.
//! - A node that is out of place names a remedy, and the remedy works: `remedies.rs`.
//! - A copy of a data directory cannot pass for the original node: `copies.rs`.
//!
//! Nodes talk over a network:
//!
//! - Writes get through a slow link, and a link that is refused retries cheaply: `slow_links.rs`.
//! - A node warns of a peer that is lost, and not of a healthy one: `link_warnings.rs`.
//! - The requests between nodes are checked, and get the documented replies: `peer_protocol.rs`.
//! - A faulty peer cannot exhaust a node's memory or block its clients: `faulty_peers.rs`.
//! - Link-local addresses work, and a password in an address is never printed: `addresses.rs`.
//!
//! A node that the comments call A is the variable `a` in the code. With `fake_peer.rs` a test
//! plays a node itself, and with `wrong_clock.rs` it sets a node's clock.
//! `src/full/replication/mod.rs` explains the design.

mod addresses;
mod catching_up;
mod clocks;
pub mod cluster_ids;
mod convergence;
mod copies;
mod corruption;
mod departures;
pub mod fake_peer;
mod faulty_peers;
mod forgetting;
mod future_timestamps;
mod link_warnings;
mod lost_data;
mod membership;
mod opening;
mod peer_protocol;
mod readiness;
mod remedies;
mod seeds;
mod slow_links;
mod tombstones;
mod write_order;
pub mod wrong_clock;
