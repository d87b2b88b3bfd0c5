//! On a file system that lacks `fsync` or `flock`, a node uses a safe substitute, or refuses to
//! start and names the cause. It never claims more durability than it can provide.
//!
//! The tests imitate such file systems with `strace`, which can make a system call fail. Its option
//! `-P` limits the fault to one path.

use std::fs;
use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

use super::sample_data::create_sample_directory;
use crate::common::{
    Server, assert_has, assert_lacks_message, binary, command_from, have_strace, require, run,
    shell_quote,
};

/// On macOS, an SMB share or an exFAT drive refuses the call that `std` uses, but accepts a plain
/// `fsync`.
#[test]
fn a_plain_fsync_replaces_an_unsupported_one() {
    require!(have_strace());

    for error in ["EOPNOTSUPP", "ENOTTY"] {
        let directory = TempDir::new().unwrap();
        let fault = format!("-e inject=fdatasync:error={error}");

        let server = Server::spawn(with_faults(&fault, directory.path(), "always"));

        server.expect("the server starts").connect().check("SET k v -> +OK");
    }
}

/// A node that ignored the error would promise to survive a power loss, and could not.
#[test]
fn only_fsync_never_works_where_a_file_cannot_be_fsynced() {
    require!(have_strace());
    let directory = TempDir::new().unwrap();
    let fault = "-e inject=fsync,fdatasync:error=EOPNOTSUPP";

    let refusal = Server::spawn(with_faults(fault, directory.path(), "everysec"));
    assert_has(refusal.expect_err("the server does not start"), "--fsync never");

    for script in ["SET k v -> +OK", "GET k -> 'v'"] {
        let server = Server::spawn(with_faults(fault, directory.path(), "never"));
        server.expect("the server starts").connect().check(script);
    }
}

/// The shared folders of VirtualBox, for example, fail the fsync of a directory with `EINVAL`.
#[test]
fn fsync_never_works_where_a_directory_cannot_be_fsynced() {
    require!(have_strace());
    let parent = TempDir::new().unwrap();
    let directory = parent.path().join("data");
    let fault = format!(
        "-e inject=fsync:error=EINVAL {} {}",
        limit_to(parent.path()),
        limit_to(&directory)
    );

    for script in ["SET k v -> +OK", "GET k -> 'v'"] {
        let server = Server::spawn(with_faults(&fault, &directory, "never"));
        server.expect("the server starts").connect().check(script);
    }
}

/// Without either kind of fsync, a power loss could keep a saved length, and lose the bytes.
#[test]
fn lengths_are_saved_only_where_both_files_and_directories_can_be_fsynced() {
    require!(have_strace());

    for (failing_path, has_lengths) in [("data", false), ("data/lock", false), ("other", true)] {
        let parent = TempDir::new().unwrap();
        let directory = parent.path().join("data");
        let limit = limit_to(&parent.path().join(failing_path));
        let fault = format!("-e inject=fsync,fdatasync:error=EINVAL {limit}");

        let _server = Server::spawn(with_faults(&fault, &directory, "never")).unwrap();

        let manifest = fs::read_to_string(directory.join("segments")).unwrap();
        assert_eq!(manifest.contains("length "), has_lengths, "{failing_path}: {manifest}");
    }
}

/// On Windows, an ordinary user may create `C:\data`, but may not open `C:\` to fsync it.
#[test]
fn a_directory_can_be_created_in_a_parent_that_cannot_be_opened() {
    require!(have_strace());
    let parent = TempDir::new().unwrap();
    let fault = format!("-e inject=openat:error=EACCES {}", limit_to(parent.path()));

    let command = with_faults(&fault, &parent.path().join("data"), "always");

    Server::spawn(command).expect("the server starts").connect().check("SET k v -> +OK");
}

/// The usual advice for an unusable directory is to make it writable, which would not help here.
#[test]
fn missing_fsync_or_flock_support_is_reported() {
    require!(have_strace());

    for (call, error, reason) in
        [("fsync", "EINVAL", "cannot fsync a directory"), ("flock", "ENOLCK", "cannot lock a file")]
    {
        let directory = TempDir::new().unwrap();
        let fault = format!("-o /dev/null -e trace={call} -e inject={call}:error={error}");

        let result = Server::spawn(trace_directory_and_lock(&fault, directory.path()));

        let failure = result.expect_err("the server does not start");
        assert_has(&failure, reason);
        assert_lacks_message(failure, "src/full/durability", "see chown");
    }
}

/// NFS refuses an exclusive lock on a file that is open only for reading. So `--check` has to open
/// the lock file for writing, although it writes nothing.
#[test]
fn check_works_on_nfs() {
    require!(have_strace());
    let directory = create_sample_directory();

    let mut command = trace_directory_and_lock("-e trace=openat", directory.path());
    let output = run(command.arg("--check"), "");

    output.expect(0, "…", "…");
    let open_call = output.stderr.lines().find(|line| line.contains("lock\""));
    assert_has(open_call.expect("the lock file is opened"), "O_RDWR");
}

/// Returns a command that runs a server on `directory`, with the faults that `strace` injects.
fn with_faults(strace_options: &str, directory: &Path, fsync_policy: &str) -> Command {
    // `-D` makes the server the child of this test.
    let mut strace = command_from(format!("strace -D -f -o /dev/null {strace_options}"));
    strace.arg(binary()).args(["server", "0", "--fsync", fsync_policy, "--data-dir"]);
    strace.arg(directory);
    strace
}

/// Returns a command that runs a server under `strace`, whose options apply only to the calls on
/// `directory` itself and on its lock file.
fn trace_directory_and_lock(strace_options: &str, directory: &Path) -> Command {
    let mut strace = command_from(format!("strace -f {strace_options}"));
    strace.arg("-P").arg(directory).arg("-P").arg(directory.join("lock"));
    strace.arg(binary()).args(["server", "0", "--data-dir"]).arg(directory);
    strace
}

/// Returns the option that limits `strace` to the calls on `path`.
fn limit_to(path: &Path) -> String {
    format!("-P {}", shell_quote(path.display()))
}
