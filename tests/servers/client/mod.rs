//! The client: the library for Rust programs, and `kvstore client`, which is built on it.
//!
//! The library:
//!
//! - The builder and the typed methods do what they say, and errors have a type: `library.rs`.
//! - A request moves on to the next server, but a write is never executed twice: `failover.rs`.
//! - A refused request or batch tries every address, and a batch keeps its order: `refusals.rs`.
//! - Clients that spread their load share the running servers evenly: `spreading.rs`.
//! - A silent server counts as lost, and a slow one does not: `timeouts.rs`.
//! - The client stays authenticated, and never shows its password: `passwords.rs`.
//! - Whenever a connection breaks, its settings survive and its transaction has no effect:
//!   `random_sessions.rs`.
//!
//! The command line:
//!
//! - The output and the exit codes are those that people and scripts rely on: `shell.rs`.
//! - Options and environment variables choose the server, the database and more: `options.rs`.
//! - A piped script reports every failure, and changes no key after one. A bulk load takes few
//!   round trips: `piped_input.rs`.
//! - Piped writes share their commits, with the same results as one by one: `write_runs.rs`.
//! - A variable or a misplaced option sends no command to the wrong place: `wrong_targets.rs`.
//! - A slow pipe is waited for, even if it is non-blocking: `non_blocking_pipes.rs`.
//! - The prompt sends exactly the line that was edited or pasted: `prompt.rs`.
//! - A line that the terminal has cut is never stored: `cut_lines.rs`.
//! - At the prompt, `PEERS` says who leads: `leader.rs`.
//! - A client that ends or is stopped leaves the terminal as it found it: `job_control.rs`.
//! - `run_server.sh` and `run_client.sh` build the binary if necessary, and work from anywhere:
//!   `run_scripts.rs`.
//! - They notice an edit that was undone, and build no unchanged source: `rebuilds.rs`.
//!
//! `clients.rs`, `mocks.rs` and `prompt_fixture.rs` have the helpers that these files share.

mod clients;
mod cut_lines;
mod failover;
mod job_control;
mod leader;
mod library;
pub mod mocks;
mod non_blocking_pipes;
mod options;
mod passwords;
mod piped_input;
mod prompt;
mod prompt_fixture;
mod random_sessions;
mod rebuilds;
mod refusals;
mod run_scripts;
mod shell;
mod spreading;
mod timeouts;
mod write_runs;
mod wrong_targets;
