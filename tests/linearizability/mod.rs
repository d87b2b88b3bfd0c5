//! Checks that what clients saw is linearizable, and drives clients that see it.
//!
//! [`checker`] explains the property and decides it. A [`Session`] is a client that puts and gets
//! over TCP, and records what it sees in a [`Recorder`]. `tests/cluster/histories.rs` uses both.
#![allow(dead_code, unused_imports)] // Each test target uses its part.

mod checker;
mod clients;
mod recorder;

pub use checker::*;
pub use clients::{Session, value_of};
pub use recorder::Recorder;
