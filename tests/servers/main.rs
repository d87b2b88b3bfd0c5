//! Tests with real servers, clients and disks, in one folder per feature. They are one program, so
//! that the tests that wait can run beside those that compute.
//!
//! Each folder's `mod.rs` lists the guarantees that the folder tests. For the distributed store,
//! read `durability` (one node), `replication` (eventual mode) and `consensus` (Raft mode).
//!
//! A folder or a file can be run alone: `cargo test --test servers server::limits::`.
//!
//! A test whose name ends in `_in_ci` is too slow for `cargo test`, so `.ci/run release` runs it
//! with an optimized build. `.ci/run everything` runs all ignored tests.

mod client;
mod commands;
mod consensus;
mod durability;
mod embedding;
mod exercises;
mod faults;
mod interop;
mod manual;
mod releases;
mod replication;
mod server;
mod tools;
mod web;

#[path = "../common/mod.rs"]
mod common;
#[path = "../linearizability/mod.rs"]
mod linearizability;
#[path = "../linearizability/tests.rs"]
mod linearizability_tests;
#[path = "../performance/round_trips/mod.rs"]
mod round_trips;
#[path = "../serializability/mod.rs"]
mod serializability;
