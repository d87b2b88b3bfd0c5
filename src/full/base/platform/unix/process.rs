//! Controls child processes.
//!
//! The functions that send a signal must not be called after `wait` or `try_wait` has reported the
//! child's exit. From then on, the system may give its process id to another process.

use std::io;
use std::os::unix::process::{CommandExt, ExitStatusExt, parent_id};
use std::process::{Child, Command, ExitStatus};

use super::signals::{ProcessId, SIGCONT, SIGHUP, SIGINT, SIGSTOP, SIGTERM, send_signal};

/// Makes the child start in its own process group. A terminal sends Ctrl-C to a whole group, so
/// the child would otherwise get that signal in addition to the one that its parent forwards.
pub fn isolate_from_terminal_signals(command: &mut Command) {
    command.process_group(0);
}

/// Freezes all threads of a child (`SIGSTOP`). Its connections stay open.
pub fn pause_process(child: &Child) -> io::Result<()> {
    send_signal(child.id() as ProcessId, SIGSTOP)
}

/// Lets a paused child continue (`SIGCONT`). This has no effect on a child that is running.
pub fn resume_process(child: &Child) -> io::Result<()> {
    send_signal(child.id() as ProcessId, SIGCONT)
}

/// Asks a child to stop (`SIGTERM`), without waiting for it. A paused child only handles the
/// request once it is resumed.
pub fn terminate_process(child: &Child) -> io::Result<()> {
    send_signal(child.id() as ProcessId, SIGTERM)
}

/// Returns whether a process was ended by a stop signal. Either it had no handler yet, or it has
/// stopped gracefully after `SIGHUP`.
pub fn has_ended_by_stop_signal(status: ExitStatus) -> bool {
    matches!(status.signal(), Some(SIGTERM | SIGINT | SIGHUP))
}

/// Returns the id of the parent process. The result changes when the parent exits, because the
/// system then gives its children a new parent.
pub fn parent_process_id() -> u32 {
    parent_id()
}

/// Returns the id of the user who runs this process.
pub fn user_id() -> u32 {
    unsafe extern "C" {
        safe fn geteuid() -> u32;
    }
    geteuid()
}
