//! Tests with real servers, clients and disks, in one folder per feature. They are one program, so
//! that the tests that wait can run beside those that compute.
//!
//! Each folder's `mod.rs` lists the guarantees that the folder tests. For the distributed store,
//! read `durability` (one node), `replication` (eventual mode) and `consensus` (Raft mode).
//!
//! A folder or a file can be run alone: `cargo test --test servers server::limits::`.
//!
//! An ignored test is too slow for `cargo test`, or needs another program. `.ci/run release` runs
//! it with an optimized build, unless its name ends in `_full_size` or a slow step has its module.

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
