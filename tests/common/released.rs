//! Builds earlier releases from Git history, for tests of upgrades.
//!
//! During an upgrade, old and new nodes dial each other, and open each other's data directories.
//! Testing that needs the real old binary. It is built once, and cached in the target directory.
//! To use a binary that is already there, put its path into `PREVIOUS_RELEASE`.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::{env, fs};

use super::{build_release, command_from, repository, run, skip, target_dir, with_timeout};

/// Has a line `NAME HASH` for each release.
const COMMITS: &str = include_str!("../compatibility/commits.txt");

/// Turns off optimization. The server is slower, but builds in about a fifth of the time.
const FAST_BUILD_ENV: [(&str, &str); 3] = [
    ("CARGO_PROFILE_RELEASE_OPT_LEVEL", "0"),
    ("CARGO_PROFILE_RELEASE_LTO", "off"),
    ("CARGO_PROFILE_RELEASE_CODEGEN_UNITS", "16"),
];

/// Returns the binary of the previous release, building it if necessary. If its sources are not
/// available, reports a [`skip`] and returns `None`.
///
/// This moves with every release, so a test must not expect it to lack a feature or to have a bug.
pub fn previous_release() -> Option<&'static Path> {
    static BINARY: OnceLock<Result<PathBuf, String>> = OnceLock::new();

    binary_or_skip(BINARY.get_or_init(|| match env::var_os("PREVIOUS_RELEASE") {
        Some(path) => Ok(path.into()),
        None => build_commit(find_commit("previous_release")),
    }))
}

fn find_commit(name: &str) -> &'static str {
    let hash = COMMITS.lines().find_map(|line| line.strip_prefix(name));
    hash.expect("commits.txt names this release").trim()
}

fn binary_or_skip(build: &Result<PathBuf, String>) -> Option<&Path> {
    match build {
        Ok(binary) => Some(binary),
        Err(reason) => {
            skip(reason);
            None
        }
    }
}

fn build_commit(commit: &str) -> Result<PathBuf, String> {
    let build_dir = target_dir().join("released").join(commit);
    let sources = build_dir.join("sources");
    if !sources.exists() {
        extract_sources(commit, &build_dir, &sources)?;
    }
    Ok(build_release(&sources, &build_dir, &FAST_BUILD_ENV))
}

/// Extracts the sources of `commit` into `sources`, which is a subdirectory of `build_dir`.
fn extract_sources(commit: &str, build_dir: &Path, sources: &Path) -> Result<(), String> {
    let archive_args = ["archive", commit, "Cargo.toml", "Cargo.lock", "src"];
    let mut archive = run_git(&archive_args);
    if !archive.status.success() {
        // A shallow clone does not contain the commit.
        run_git(&["fetch", "--quiet", "--depth=1", "origin", commit]);
        archive = run_git(&archive_args);
    }
    if !archive.status.success() {
        let reason = String::from_utf8_lossy(&archive.stderr);
        return Err(format!(
            "the released version is missing in this clone; run `git fetch origin {commit}` ({})",
            reason.trim()
        ));
    }

    // Extract into a temporary directory and rename it, so that `sources` is never incomplete.
    // `-m` gives the files the current time, so Cargo does not mistake an old build for fresh.
    fs::create_dir_all(build_dir).expect("create the build directory");
    let staging_dir = tempfile::tempdir_in(build_dir).expect("create a temporary directory");
    run(command_from("tar -x -m -C").arg(staging_dir.path()), archive.stdout).success();

    // The rename fails if another test process got there first, with the same sources.
    let _ = fs::rename(staging_dir.path(), sources);
    Ok(())
}

/// Runs Git in the repository. Git fails instead of prompting for credentials.
fn run_git(args: &[&str]) -> std::process::Output {
    let mut git = with_timeout("git");
    git.arg("-C").arg(repository()).args(args).env("GIT_TERMINAL_PROMPT", "0");
    git.output().expect("run git")
}
