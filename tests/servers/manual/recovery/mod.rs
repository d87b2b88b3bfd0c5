//! Follows each numbered procedure of `src/book/manual/recovery.md` while one more thing fails.
//!
//! A procedure that is tested only when all goes well can still destroy the last copy of the data.
//! So each test here breaks a store, follows the steps, and adds a second fault. At the end, the
//! nodes must have exactly the writes and deletes that were acknowledged, up to the failure or to
//! the restored backup. A [`Ledger`] keeps those.
//!
//! The tests take their commands and options from the page. They also name the words of each step
//! that they carry out in Rust, so they fail if a step is removed or moved.
//!
//! Most tests with clusters are ignored by default, and run weekly: `.ci/run recovery`. The quick
//! tests in `consensus/remedies.rs` and `replication/remedies.rs` follow the page too, with the
//! items that this module exports.
//!
//! [`Ledger`]: ledger::Ledger

mod backups;
mod clocks;
mod cutting;
mod damage;
mod ledger;
mod operator;
mod page;
mod raft;
mod rejoining;
mod rescue;
mod saving;

pub use self::operator::{Operator, corrupt};
pub use self::page::Passage;
pub use self::raft::{force_best_survivor, move_to_kept_cluster};
pub use self::rejoining::{start_afresh, start_copy_afresh};
