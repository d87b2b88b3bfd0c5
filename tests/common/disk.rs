//! Support for tests of data directories: servers that must refuse one, and disks that fill up.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use super::{Node, Output, Server, assert_like, command_from, have, have_privilege, kvstore, run};

/// Starts a server on the data directory `directory`.
pub fn start(directory: &Path, options: &[&str]) -> Server {
    Server::start(&with_data_dir(directory, options))
}

/// Asserts that a server refuses to start on `directory`: it exits with code 1, logs a message that
/// contains `pattern`, and changes no file. Returns its exit status and its log.
#[track_caller]
pub fn expect_refusal(directory: &Path, options: &[&str], pattern: &str) -> String {
    let contents_before = directory_contents(directory);
    let failure = startup_failure(&with_data_dir(directory, options));

    assert_like(&failure, format!("exit status: 1…{pattern}…"));
    let is_unchanged = directory_contents(directory) == contents_before;
    assert!(is_unchanged, "the directory has changed: {failure}");
    failure
}

/// Asserts that a server with these options fails to start. Returns its exit status and its log.
pub fn startup_failure(options: &[&str]) -> String {
    let command = Node::memory().on_port(0).command_with(options);
    Server::spawn(command).expect_err("the server must not start")
}

/// Runs `kvstore server --check`, and asserts that it neither creates nor changes `directory`.
#[track_caller]
pub fn run_check(directory: &Path, options: &str) -> Output {
    let contents_before = directory.exists().then(|| directory_contents(directory));

    let output = run(kvstore(format!("server 0 --check {options} --data-dir")).arg(directory), "");

    let contents_after = directory.exists().then(|| directory_contents(directory));
    assert!(contents_after == contents_before, "the check has changed the directory");
    output
}

/// Returns the total size of the files in `directory` whose names end with `suffix`. An empty
/// suffix selects all files.
pub fn sum_file_sizes(directory: &Path, suffix: &str) -> u64 {
    let mut bytes = 0;
    for entry in fs::read_dir(directory).expect("list the directory") {
        let entry = entry.expect("read the directory entry");
        let is_selected = entry.file_name().to_string_lossy().ends_with(suffix);

        // A compaction may have removed the file since the listing.
        if is_selected && let Ok(metadata) = entry.metadata() {
            bytes += metadata.len();
        }
    }
    bytes
}

/// Returns the path and the contents of each entry of `directory`, sorted by path. An entry that
/// cannot be read, such as a subdirectory, counts as empty.
pub fn directory_contents(directory: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory).expect("list the directory") {
        let path = entry.expect("read the directory entry").path();
        let contents = fs::read(&path).unwrap_or_default();
        files.push((path, contents));
    }
    files.sort();
    files
}

/// Returns `options` with `--data-dir directory` in front.
fn with_data_dir<'a>(directory: &'a Path, options: &[&'a str]) -> Vec<&'a str> {
    let mut all_options = vec!["--data-dir", directory.to_str().expect("the path is UTF-8")];
    all_options.extend(options);
    all_options
}

/// A small in-memory file system, on which writes fail with a real "no space left on device". It is
/// unmounted when dropped.
pub struct Tmpfs {
    mount_point: TempDir,
}

impl Tmpfs {
    /// Mounts a file system of `mib` MiB. If that fails, usually because the test does not run as
    /// root, reports a skip and returns `None`.
    pub fn mount(mib: u32) -> Option<Tmpfs> {
        if !have("mount", "mount") {
            return None;
        }

        let mount_point = TempDir::new().expect("create the mount point");
        let mut command = command_from(format!("mount -t tmpfs -o size={mib}m none"));
        if !have_privilege("mount a tmpfs", command.arg(mount_point.path())) {
            return None;
        }

        Some(Tmpfs { mount_point })
    }

    /// Returns the mount point.
    pub fn path(&self) -> &Path {
        self.mount_point.path()
    }

    /// Uses up all free space with a filler file, or deletes that file again.
    pub fn set_full(&self, is_full: bool) {
        let path = self.path().join("filler");
        if is_full {
            let mut filler = fs::File::create(path).expect("create the filler file");
            while filler.write_all(&[1; 4096]).is_ok() {}
        } else {
            fs::remove_file(path).expect("delete the filler file");
        }
    }
}

impl Drop for Tmpfs {
    fn drop(&mut self) {
        // A lazy unmount succeeds even if a server still has files open.
        let _ = Command::new("umount").arg("-l").arg(self.path()).status();
    }
}
