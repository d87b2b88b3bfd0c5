//! Checks for the third-party programs, libraries and privileges that some tests need.
//!
//! A developer without Ruby should still be able to run the tests, so a test that needs Ruby begins
//! with `require!(have("ruby", "ruby"))`. If the program is missing, the test prints `SKIPPED` and
//! passes. In CI it fails instead, so that a broken installation cannot silently disable tests.

use std::path::{Path, PathBuf};
use std::process::Command;

use super::{ChildGuard, clients_folder, command_from, python, run, skip};

/// Returns whether `program` is on the `PATH`. If not, reports a [`skip`] that names the Debian
/// package to install.
pub fn have(program: &str, package: &str) -> bool {
    let is_installed = is_on_path(program);
    if !is_installed {
        skip(&format!("{program} is not installed (Debian: {package})"));
    }
    is_installed
}

/// Returns whether `program` is on the `PATH`, without reporting anything.
pub(super) fn is_on_path(program: &str) -> bool {
    find_on_path(program).is_some()
}

/// Returns the file that a shell would run for `program`.
pub(super) fn find_on_path(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).map(|dir| dir.join(program)).find(|file| file.is_file())
}

/// Runs `probe`, which needs the privilege to do `action`, and returns whether it has succeeded. If
/// not, reports a [`skip`].
///
/// Only trying can tell. Root in a container lacks many privileges, an ordinary user has some, and
/// each system words its refusal differently.
pub fn have_privilege(action: &str, probe: &mut Command) -> bool {
    let output = run(probe, "");
    let has_succeeded = output.code == Some(0);
    if !has_succeeded {
        let refusal = output.stderr.lines().next().unwrap_or_default();
        skip(&format!("this user may not {action}: {refusal}"));
    }
    has_succeeded
}

/// Returns whether `unshare -rn` gives a command a working network of its own. If not, reports a
/// [`skip`].
pub fn have_network_namespace() -> bool {
    let mut probe = command_from("unshare -rn ip link set lo up");
    have("unshare", "util-linux")
        && have("ip", "iproute2")
        && have_privilege("create a network namespace", &mut probe)
}

/// Runs the command that follows it as PID 1, like the first process of a container.
pub const AS_PID_1: &str = "unshare --map-root-user --pid --fork --kill-child";

/// Returns whether [`AS_PID_1`] works. If not, reports a [`skip`].
pub fn have_pid_namespace() -> bool {
    have("unshare", "util-linux")
        && have_privilege("create a PID namespace", command_from(AS_PID_1).arg("true"))
}

/// Returns whether `strace` can trace a program that it starts. If not, reports a [`skip`].
pub fn have_strace() -> bool {
    let mut probe = command_from("strace -o /dev/null true");
    have("strace", "strace") && have_privilege("trace a process", &mut probe)
}

/// Returns whether `strace -p` can attach to a running process, which Ubuntu allows only to root.
/// If not, reports a [`skip`].
pub fn have_strace_for_running_processes() -> bool {
    if !have("strace", "strace") {
        return false;
    }

    // `strace` runs for as long as its target does, so it kills the target at its next system call.
    let target = ChildGuard(command_from("sleep 60").spawn().expect("start a process"));
    let mut probe = command_from("strace -o /dev/null -e inject=all:signal=KILL -p");
    have_privilege("trace a running process", probe.arg(target.0.id().to_string()))
}

/// Returns whether Linux's `/proc` exists. If not, reports a [`skip`] that names the `measurement`
/// for which it is needed.
pub fn have_proc(measurement: &str) -> bool {
    let is_mounted = is_proc_mounted();
    if !is_mounted {
        skip(&format!("measuring {measurement} needs Linux's /proc"));
    }
    is_mounted
}

/// Returns whether Linux's `/proc` exists, without reporting anything.
pub(super) fn is_proc_mounted() -> bool {
    Path::new("/proc/self/stat").exists()
}

/// Raises this process's limit on open files to `count`, and returns whether the hard limit allows
/// that. If not, reports a [`skip`].
pub fn have_open_files(count: usize) -> bool {
    let limit = rlimit::increase_nofile_limit(count as u64).unwrap_or(0);
    let is_enough = limit >= count as u64;
    if !is_enough {
        skip(&format!("this machine does not allow {count} open files"));
    }
    is_enough
}

/// Returns whether `path` exists in [`clients_folder`]. If not, reports a [`skip`].
pub fn have_client(path: &str) -> bool {
    let is_installed = clients_folder().join(path).exists();
    if !is_installed {
        skip(&format!("target/clients/{path} is missing; .ci/run installs it"));
    }
    is_installed
}

/// Returns whether the library in `package` is installed. If not, reports a [`skip`]. `probe` is a
/// program and its arguments, and must exit with code 0 only if it can load the library.
pub fn have_library(probe: &[&str], package: &str) -> bool {
    let program = probe[0];
    if !have(program, package) {
        return false;
    }

    let output = run(Command::new(program).args(&probe[1..]), "");
    let can_load = output.code == Some(0);
    if !can_load {
        skip(&format!("{program} cannot load {package}"));
    }
    can_load
}

/// Returns whether [`python`] can run `import {modules}`. If not, reports a [`skip`].
pub fn have_module(modules: &str) -> bool {
    if !have_client("python/bin/python") {
        return false;
    }

    let import = format!("import {modules}");
    have_library(&[&python().to_string_lossy(), "-c", &import], modules)
}
