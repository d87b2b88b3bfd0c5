//! The resources that requests and connections use.
//!
//! - Overwriting a value allocates at most once: `allocations.rs`.
//! - A pipeline is answered with one `write`, an idle connection causes no reads, and a node stops
//!   yielding if that is slow: `system_calls.rs`.
//! - Idle connections need little memory and do not slow other clients down, and a burst of new
//!   connections is not turned away: `connections.rs`.
//! - The threads share one arena of the allocator: `arenas.rs`.
//! - A full node stays within the manual's rule for sizing a machine: `sizing.rs`.
//!
//! These tests are a separate binary, so that other tests do not disturb their measurements.

mod allocations;
#[cfg(all(target_os = "linux", target_env = "gnu", target_pointer_width = "64"))]
mod arenas;
#[path = "../../common/mod.rs"]
mod common;
mod connections;
mod sizing;
mod system_calls;
