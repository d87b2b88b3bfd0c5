//! Shared support for the tests that run real servers.
//!
//! A typical test starts some nodes, sends commands, and waits for the result to appear:
//!
//! ```text
//! let [first, second] = start_in_memory(&[]);
//! assert_ok(&first, "SET name Dylan");
//! wait_for_value(&second, "name", Some("Dylan"));
//! ```
//!
//! The helpers are re-exported here, so a test imports them from `crate::common`. The main types:
//!
//! - [`Server`]: one running server process.
//! - [`Node`]: a server that can be restarted with the same port, options and data directory.
//! - [`RaftCluster`]: several nodes that run with `--raft`.
//! - [`RawConnection`]: a TCP connection on which a test controls every byte.
//!
//! Tests run in parallel, so each has its own ports and directories, and its processes are killed
//! when their handles are dropped. Helpers panic on failure instead of returning errors.
//!
//! Tests that need no server include a single file, such as `machine.rs` or `skip.rs`, by its path.

// Each test target compiles this module separately, and uses only a part of it.
#![allow(dead_code, unused_imports, unused_macros)]

mod asserts;
pub mod awkward_keys;
mod binary;
pub mod browser;
mod clients;
mod cluster;
mod concurrency;
mod connection;
mod data;
pub mod delayed_link;
pub mod delayed_nodes;
pub mod disk;
pub mod excerpts;
mod files;
pub mod http;
pub mod key_positions;
mod literals;
mod macros;
mod measure;
pub mod network;
mod ports;
pub mod prefix_proxy;
mod process;
mod processor_time;
mod proxy;
mod raft;
mod redis;
pub mod relay;
pub mod released;
mod requirements;
pub mod resp_mock;
pub mod retry_recipes;
mod seeds;
mod server;
mod skip;
pub mod sources;
mod status;
mod terminal;
mod traffic;
mod transcript;
pub mod uneven;
pub mod unused_user;
mod wait;
mod writers;

pub use self::asserts::*;
pub use self::binary::*;
pub use self::clients::*;
pub use self::cluster::*;
pub use self::concurrency::*;
pub use self::connection::*;
pub use self::data::*;
pub use self::disk::Tmpfs;
pub use self::files::*;
pub use self::literals::*;
pub(crate) use self::macros::*;
pub use self::measure::*;
pub use self::ports::*;
pub use self::process::*;
pub use self::processor_time::*;
pub use self::proxy::*;
pub use self::raft::*;
pub use self::redis::*;
pub use self::requirements::*;
pub use self::seeds::*;
pub use self::server::*;
pub use self::skip::*;
pub use self::sources::repository;
pub use self::status::*;
pub use self::terminal::*;
pub use self::transcript::*;
pub use self::wait::*;
pub use self::writers::*;

/// The number of bytes in a mebibyte.
pub const MIB: usize = 1 << 20;
