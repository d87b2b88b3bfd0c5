//! `kvstore inspect` shows what the files have. The manual's recovery steps rely on that.
//!
//! - Replaying a listing gives the server's data, and each kind of line has its format:
//!   `contents.rs`.
//! - A listing fails for the same damage as a starting node, and changes no file: `damage.rs`.
//! - The node may keep writing, and the reader may leave early: `slow_readers.rs`.
//! - A backup is listed only if it is complete: `backups.rs`.
//!
//! `listing.rs` runs the command, and reads its output as a user's program would.

mod backups;
mod contents;
mod damage;
pub mod listing;
mod slow_readers;

use std::fs;

use crate::common::{Node, Server, run};

/// Replaces the logs of a standalone node with a snapshot. A compaction would need 64 MiB of writes
/// first, so this salvages the directory instead, after removing a file that holds no keys.
fn restart_from_snapshot(node: &mut Node) {
    node.stop();
    fs::remove_file(node.directory().join("node")).unwrap();

    let is_raft = node.directory().join("0000000001.raftlog").exists();
    if is_raft {
        run(&mut node.command_with(&["--force-new-cluster", "--salvage"]), "").success();
    } else {
        Server::spawn(node.command_with(&["--salvage"])).unwrap().kill();
    }
    node.restart();
}
