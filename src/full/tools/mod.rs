//! The programs that are built on the client library. A server needs none of them to serve, so a
//! student of distributed systems can skip this folder.
//!
//! | module | command | what it does |
//! |---|---|---|
//! | [`shell`] | `kvstore client` | the interactive prompt, and commands from a pipe |
//! | [`backup`] | `kvstore export` | writes a backup, which the shell restores |
//! | [`delete_prefix`] | `kvstore client --delete-prefix` | deletes a group of keys |
//! | [`mod@bench`] | `kvstore bench` | measures a server's throughput and latency |
//! | `inspect` | `kvstore inspect` | prints a data directory or a backup as text |
//! | [`local_cluster`] | `kvstore server --nodes 3` | runs a cluster in one terminal |
//! | [`demo`] | `kvstore server --demo` | shows a local cluster in a browser, and breaks it |
//! | [`default_seeds`] | `run_server.sh` | lets the nodes on the ports 8080 to 8082 find each other |
//! | `terminal_log` | `kvstore server` | decides what the log shows to a person at a terminal |
//!
//! The first four are ordinary RESP clients, so they also work with Redis. [`common`] has the code
//! that they share, and `stdio` their standard streams.
//!
//! No other module of the library imports the tools. The `kvstore` program does: even
//! `kvstore server` calls [`default_seeds`] and [`local_cluster`].

mod backup;
pub mod bench;
mod common;
pub mod default_seeds;
pub mod delete_prefix;
mod demo;
pub mod inspect;
pub mod local_cluster;
pub mod shell;
pub mod stdio;
pub mod terminal_log;

pub use backup::export;

#[cfg(test)]
mod tests {
    use super::backup::{PROGRESS_SUFFIX, SUMMARY_PREFIX, SUMMARY_SUFFIX};
    use super::local_cluster::SERVER_STARTED;
    use crate::base::error::{LOG_DIVERGED, OUTCOME_UNKNOWN, promises_no_change};
    use crate::command::{BEFORE_QUOTED_ARGS, UNKNOWN_COMMAND};
    use crate::protocol::TOO_MANY_CLIENTS_ERROR;

    /// The writer and the reader of each phrase share a constant, so they would still agree after
    /// a rewording. But one of them may belong to an earlier release.
    #[test]
    fn the_phrases_that_the_client_and_the_tools_look_for_keep_their_released_bytes() {
        assert_eq!(LOG_DIVERGED, "Raft log has diverged");
        assert_eq!(OUTCOME_UNKNOWN, "outcome unknown");
        assert_eq!(UNKNOWN_COMMAND, "unknown command");
        assert_eq!(BEFORE_QUOTED_ARGS, ", with args beginning with: ");
        assert_eq!(TOO_MANY_CLIENTS_ERROR, "max number of clients reached");
        assert_eq!(SERVER_STARTED, "Server started");
        assert_eq!(PROGRESS_SUFFIX, " keys so far");
        assert_eq!([SUMMARY_PREFIX, SUMMARY_SUFFIX], ["exported ", " s"]);

        assert!(promises_no_change("no leader (not stored)"));
        assert!(promises_no_change("no leader (nothing was changed)"));
    }
}
