//! The demo's data directory, which is deleted however the demo ends.
//!
//! After Ctrl-C, the supervisor deletes the directory itself. After `kill -9`, or when its terminal
//! is closed, it runs no more code. For that case it starts a shell that waits for the end of a
//! pipe: the operating system closes the pipe however the supervisor ends. On a system without
//! `sh`, the directory then stays behind.

use std::fs;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use log::warn;

use crate::base::platform::isolate_from_terminal_signals;

/// Waits for the end of stdin, gives the nodes a second to exit as well, and deletes `$0`.
const CLEANUP_SCRIPT: &str = "trap '' INT HUP TERM; read -r _; sleep 1; rm -rf \"$0\"";

/// Deletes a directory when it is dropped. The nodes that use it must have exited by then.
pub(super) struct TemporaryData {
    directory: PathBuf,
    cleanup_shell: Option<Child>,
}

impl TemporaryData {
    /// Takes charge of `directory`, which need not exist yet.
    pub(super) fn new(directory: PathBuf) -> Self {
        let mut shell = Command::new("sh");
        shell.args(["-c", CLEANUP_SCRIPT]).arg(&directory);
        shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        isolate_from_terminal_signals(&mut shell);

        TemporaryData { directory, cleanup_shell: shell.spawn().ok() }
    }
}

impl Drop for TemporaryData {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.directory)
            && error.kind() != ErrorKind::NotFound
        {
            warn!("cannot delete {}: {error}", self.directory.display());
        }

        if let Some(shell) = &mut self.cleanup_shell {
            let _ = shell.kill();
            let _ = shell.wait();
        }
    }
}
