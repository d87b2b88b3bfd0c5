//! The server's protocols and limits, how it starts and stops, and what its replies guarantee.
//!
//! Requests and replies:
//!
//! - Every line gets one reply, in order, and an incomplete line is not run: `line_protocol.rs`.
//! - `HELLO`, `AUTH`, `RESET` and `MULTI` change a connection as in Redis: `connection_state.rs`.
//! - A request means the same however its bytes are split into reads: `parsers.rs`.
//! - A reply reveals only durable data, and `WAIT` counts only real copies: `reply_guarantees.rs`.
//! - The latency metric leaves out the time that a client asks to wait: `latency.rs`.
//!
//! Limits:
//!
//! - Oversized or malformed requests are refused, and harm no other client: `limits.rs`.
//! - Slow clients, and too many clients, cannot exhaust the server: `connections.rs`.
//! - Every command and every peer request needs the password: `protected.rs`.
//! - A client without the password gets little time, memory and few guesses: `unauthenticated.rs`.
//!
//! Starting and stopping:
//!
//! - A loading server answers probes, and `--check` agrees with a real start: `starting.rs`.
//! - Expired values do not fill the memory limit after a restart: `restarted_cache.rs`.
//! - A graceful stop loses no acknowledged write: `stopping.rs`.
//! - `SIGTERM` and `SIGINT` start a graceful stop: `signals.rs`.
//! - One command runs several nodes, which can fail one by one: `local_cluster.rs`.
//! - Enter and Ctrl-C work before such a cluster is ready: `unannounced_cluster.rs`.
//! - A node that `run_server.sh` has joined leaves nothing behind: `joined_by_script.rs`.
//! - It also does so when its terminal is closed: `closed_terminal.rs`.
//! - A trial beside saved data neither reads nor changes it: `saved_data.rs`.
//! - No order of starts, stops, kills and pauses lets data cross unasked: `random_joins.rs`.
//!
//! What the program prints:
//!
//! - `--help` fits the screen, and its examples are valid: `help.rs`.
//! - The examples of the tools do what their descriptions say: `help_examples.rs`.
//! - An error message names the mistake, and the exit code reports it: `messages.rs`.
//! - A healthy cluster logs no warning, and names only real members: `healthy_cluster.rs`.
//! - The advice at a terminal works if the user follows it: `terminal_advice.rs`.
//! - Nodes of `run_server.sh` that form no cluster say what would: `script_advice.rs`.
//! - A setting that would fail only later gets one warning at the start: `warnings.rs`.
//! - `--verbose` shows how a write travels, and never its value: `verbose.rs`.
//! - A terminal gets a log for a person, and a pipe gets no keys by default: `terminal_log.rs`.
//! - A server keeps serving when its output cannot be written: `blocked_output.rs`.
//!
//! `authentication.rs` has what the tests with a password share.

mod authentication;
mod blocked_output;
mod closed_terminal;
mod connection_state;
mod connections;
mod healthy_cluster;
mod help;
mod help_examples;
mod joined_by_script;
mod latency;
mod limits;
mod line_protocol;
mod local_cluster;
mod messages;
mod parsers;
mod protected;
mod random_joins;
mod reply_guarantees;
mod restarted_cache;
mod saved_data;
mod script_advice;
mod signals;
mod starting;
mod stopping;
mod terminal_advice;
mod terminal_log;
mod unannounced_cluster;
mod unauthenticated;
mod verbose;
mod warnings;
