//! A node whose files are fine, but which cannot get another thread or file descriptor.

use std::fs;

use super::sample_data::{create_sample_directory, find_file};
use crate::common::unused_user::UnusedUser;
use crate::common::{
    Server, assert_lacks_message, assert_like, binary, command_from, have, require,
};

/// Every node starts with this many threads or descriptors.
const AMPLE_LIMIT: usize = 40;

/// Raises a limit step by step until the node starts, so that each part of the start fails in turn.
/// The last line of each failure must contain `cause`.
fn check_failed_starts(
    lowest_limit: usize,
    cause: &str,
    start: impl Fn(usize) -> Result<(), String>,
) {
    for limit in lowest_limit..AMPLE_LIMIT {
        let Err(failure) = start(limit) else {
            assert!(limit > lowest_limit, "the limit has no effect");
            return;
        };

        assert_like(failure.lines().last().unwrap(), format!("…{cause}…"));
        for unsafe_advice in ["damaged files", "choose another directory"] {
            assert_lacks_message(&failure, "src/full/durability", unsafe_advice);
        }
    }
    panic!("the node never starts");
}

#[test]
fn a_start_that_lacks_threads_says_so() {
    let Some(user) = UnusedUser::create() else { return };

    for options in ["--data-dir eventual", "--data-dir raft --raft"] {
        check_failed_starts(1, "cannot start a thread", |limit| {
            let line = format!("prlimit --nproc={limit} ./kvstore server 0 {options}");
            Server::spawn(user.command(&line)).map(drop)
        });
    }
}

/// `--check` reads the files as a start does, but has no threads that compete for the descriptors.
#[test]
fn a_start_that_lacks_descriptors_says_so() {
    // The standard streams, and one for loading the program.
    const DESCRIPTORS_MIN: usize = 4;
    require!(have("prlimit", "util-linux"));
    let directory = create_sample_directory();

    check_failed_starts(DESCRIPTORS_MIN, "Too many open files", |limit| {
        let mut command = command_from(format!("prlimit --nofile={limit}"));
        command.arg(binary()).args(["server", "0", "--check", "--data-dir"]).arg(directory.path());
        let output = command.output().expect("prlimit runs");
        if output.status.success() {
            Ok(())
        } else {
            Err(String::from_utf8_lossy(&output.stderr).into())
        }
    });
}

#[test]
fn a_stop_that_cannot_start_a_thread_still_fsyncs() {
    let Some(user) = UnusedUser::create() else { return };
    let command = user.command("./kvstore server 0 --data-dir data --fsync never");
    let mut server = Server::spawn(command).expect("the server starts");
    let mut connection = server.connect();
    connection.set("k", "v");

    user.limit_threads(&server, 1);
    connection.send("*1\r\n$8\r\nSHUTDOWN\r\n");
    assert_eq!(server.exit_code(), Some(0), "{}", server.log());

    // The saved length counts only the bytes that were fsynced.
    let directory = user.home().join("data");
    let log_len = fs::metadata(find_file(&directory, "log")).unwrap().len();
    let manifest = fs::read_to_string(directory.join("segments")).unwrap();
    assert_like(manifest, format!("…length 0000000001.log {log_len}\n…"));
}
