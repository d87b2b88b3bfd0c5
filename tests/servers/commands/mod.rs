//! What the commands do, in both replication modes.
//!
//! - Commands get the same replies as in Redis, whatever their arguments: `compared_with_redis.rs`.
//! - A command with several keys is atomic on its node, even in a crash: `atomicity.rs`.
//! - Commands such as `INCR` are refused where they would be unsafe: `read_modify_write.rs`.
//! - The node's log warns about such refusals: `refusal_warnings.rs`.
//! - An expired key is gone from every node, and never comes back: `expiry.rs`.
//! - No command reaches the keys of another database: `databases.rs`.
//! - `RENAME` moves a value and its expiry time atomically: `rename.rs`.
//! - A transaction takes effect completely or not at all: `transactions.rs`.
//! - `EXEC` aborts if a watched key has changed, and otherwise commits: `watch.rs`.
//! - Each command and each read is counted, also in a transaction: `statistics.rs`.
//! - A script is atomic, and returns the same result as in Redis: `scripts.rs`.
//! - A script that is unsupported or never ends fails with an error: `script_limits.rs`.
//! - The error of a script names its line: `script_errors.rs`.
//!
//! `random_scripts.rs` generates Lua programs for `scripts.rs`.

mod atomicity;
mod compared_with_redis;
mod databases;
mod expiry;
mod random_scripts;
mod read_modify_write;
mod refusal_warnings;
mod rename;
mod script_errors;
mod script_limits;
mod scripts;
mod statistics;
mod transactions;
mod watch;
