//! Disks of a test's own.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use super::cluster::peers;
use super::{Server, assert_like, binary, have, run};

/// A server on this data directory.
pub fn start(directory: &Path, options: &[&str]) -> Server {
    let directory = directory.to_str().expect("a path in UTF-8");
    Server::start(&[&["--data-dir", directory], options].concat())
}

/// A server whose files can have 32 KiB.
pub fn with_little_disk(directory: &Path, seeds: &[&Server], options: &[&str]) -> Server {
    let peers = peers(seeds);
    let peers = peers.iter().map(String::as_str);
    with_file_limit(directory, 32, &options.iter().copied().chain(peers).collect::<Vec<_>>())
}

/// A server whose writes fail beyond so many KiB of a file.
pub fn with_file_limit(directory: &Path, kib: u32, options: &[&str]) -> Server {
    let mut command = Command::new("sh");
    // The limit is in blocks of 512 bytes.
    command.args(["-c", &format!("ulimit -f {}; exec \"$0\" \"$@\"", 2 * kib)]).arg(binary());
    command.args(["server", "0", "--data-dir"]).arg(directory).args(options);
    command.env("RUST_LOG", "info");
    Server::spawn(command).expect("it starts")
}

/// Fails unless a server exits with code 1 and a message like this pattern, and leaves its data
/// directory unchanged. Returns the message.
#[track_caller]
pub fn expect_refusal(directory: &Path, options: &[&str], pattern: &str) -> String {
    let before = contents(directory);
    let said = refused(&[&["--data-dir", directory.to_str().expect("UTF-8")], options].concat());
    assert_like(&said, format!("exit status: 1…{pattern}…"));
    assert!(contents(directory) == before, "the directory has changed: {said}");
    said
}

/// A server that is expected not to start: its exit status and log.
pub fn refused(options: &[&str]) -> String {
    let mut command = Command::new(binary());
    command.args(["server", "0"]).args(options);
    Server::spawn(command).expect_err("it must not start")
}

/// Names and contents of all files in a directory.
pub fn contents(directory: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let entries = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let mut all: Vec<_> =
        entries.map(|path| (path.clone(), fs::read(path).unwrap_or_default())).collect();
    all.sort();
    all
}

/// A small file system of its own, while this exists.
pub struct Tmpfs(TempDir);

impl Tmpfs {
    /// Mounts one of so many MiB; without the right to mount, says so, and the test is skipped.
    pub fn mount(mib: u32) -> Option<Tmpfs> {
        if !have("mount", "mount") {
            return None;
        }
        let directory = TempDir::new().unwrap();
        let mut mount = Command::new("mount");
        let size = format!("size={mib}m");
        mount.args(["-t", "tmpfs", "-o", &size, "none"]).arg(directory.path());
        let output = run(&mut mount, "");
        if output.code == Some(0) {
            return Some(Tmpfs(directory));
        }
        // Not a failure in CI: `a_log_that_cannot_grow_…` shows the same of the log wherever it
        // runs.
        let _ = writeln!(std::io::stderr(), "SKIPPED, no tmpfs can be mounted: {}", output.stderr);
        None
    }

    /// Where it is mounted.
    pub fn path(&self) -> &Path {
        self.0.path()
    }

    /// Takes all the room that is left, or gives it back.
    pub fn fill(&self, is_full: bool) {
        let path = self.path().join("filler");
        if !is_full {
            fs::remove_file(path).expect("removed");
            return;
        }
        let mut filler = fs::File::create(path).expect("an inode is left");
        while filler.write_all(&[1; 4096]).is_ok() {}
    }
}

impl Drop for Tmpfs {
    fn drop(&mut self) {
        let _ = Command::new("umount").args(["-l"]).arg(self.0.path()).status();
    }
}
