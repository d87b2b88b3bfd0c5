//! Small building blocks that any other module may import. None of them depends on the store or on
//! a node, so each can be read on its own when you first meet it.
//!
//! | topic | modules |
//! |---|---|
//! | parts of the settings | [`addresses`], [`passwords`] |
//! | rate limits and quotas for clients | [`limits`] |
//! | shared vocabulary | [`error`], `invisible`, [`quoting`], [`reason`], [`types`] |
//! | time | [`clock`], [`dates`] |
//! | threads and the operating system | [`locks`], [`thread_group`], [`platform`], [`sockets`], `yielding` |
//! | logging and monitoring | [`events`], [`log_limiter`], [`log_queue`], [`metrics`], [`startup_status`], [`steps`] |
//! | compatibility with Redis | [`glob`], [`key_prefix`], [`key_slot`], [`numbers`], [`sha1`] |
//! | hashing and randomness | [`crc32`], [`hasher`], [`random`] |
//!
//! Only [`clock`] is about distributed systems: it lets the nodes outvote a clock that is wrong.

pub mod addresses;
pub mod clock;
pub mod crc32;
pub mod dates;
pub mod error;
pub mod events;
pub mod glob;
pub mod hasher;
pub(crate) mod invisible;
pub mod key_prefix;
pub mod key_slot;
pub mod limits;
pub mod locks;
pub mod log_limiter;
pub mod log_queue;
pub mod metrics;
pub mod numbers;
pub mod passwords;
pub mod platform;
pub mod quoting;
pub mod random;
pub mod reason;
pub mod sha1;
pub mod sockets;
pub mod startup_status;
pub mod steps;
pub mod thread_group;
pub mod types;
pub(crate) mod yielding;

#[cfg(test)]
#[path = "../../../tests/common/processor_time.rs"]
pub(crate) mod processor_time;
#[cfg(test)]
pub(crate) mod test_logger;
#[cfg(test)]
#[path = "../../../tests/common/uneven.rs"]
pub(crate) mod uneven;
