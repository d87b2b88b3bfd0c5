//! Handles Ctrl-C and Ctrl-Break, the console's counterparts of `SIGINT` and `SIGTERM`.
//!
//! Windows starts a new thread for each such event, so unlike a Unix signal handler, the handler
//! may lock and allocate.

use std::io::{self, ErrorKind};
use std::process;
use std::sync::OnceLock;
use std::time::Instant;

use super::{Bool, FALSE, TRUE, check_success};
use crate::base::platform::stop_signals::{ReceivedSignals, StopKind};

const CTRL_C_EVENT: u32 = 0;
pub(super) const CTRL_BREAK_EVENT: u32 = 1;

/// The exit code after a second event. It is the same as after a second `SIGINT` on Unix.
const INTERRUPTED_EXIT_CODE: i32 = 130;

/// Set by [`on_stop_signal`].
static STOP_SIGNALS: OnceLock<ReceivedSignals> = OnceLock::new();

#[link(name = "kernel32")]
unsafe extern "system" {
    safe fn SetConsoleCtrlHandler(handler: extern "system" fn(u32) -> Bool, add: Bool) -> Bool;
}

/// Runs `callback` on a new thread at the first Ctrl-C or Ctrl-Break. One that comes more than half
/// a second later exits the process at once, and so does closing the console window.
///
/// # Errors
///
/// Fails if it has been called before, or if no thread can be created.
pub fn on_stop_signal(callback: impl FnOnce() + Send + 'static) -> io::Result<()> {
    if STOP_SIGNALS.set(ReceivedSignals::new(callback)?).is_err() {
        return Err(io::Error::new(ErrorKind::AlreadyExists, "stop signals are already handled"));
    }
    check_success(SetConsoleCtrlHandler(handle_console_event, TRUE))
}

/// Returns whether the event was handled. If it was not, Windows ends the process.
extern "system" fn handle_console_event(event: u32) -> Bool {
    if event != CTRL_C_EVENT && event != CTRL_BREAK_EVENT {
        return FALSE;
    }

    if let Some(signals) = STOP_SIGNALS.get()
        && signals.record(Instant::now()) == StopKind::Immediate
    {
        process::exit(INTERRUPTED_EXIT_CODE);
    }
    TRUE
}

/// Returns `false`, because Windows has no `SIGHUP`.
pub fn is_stopped_by_hang_up() -> bool {
    false
}

/// Does nothing, because Windows has no `SIGHUP`.
pub fn end_if_stopped_by_hang_up() {}

/// Does nothing, because Windows has no file size limit that would kill the process.
pub fn ignore_sigxfsz() {}

/// Does nothing, because Windows never stops a process for reading the console.
pub fn ignore_sigttin() {}

/// Does nothing, because Windows shields no process from Ctrl-C.
pub fn handle_fatal_signals_if_pid_1() {}

/// Just calls `spawn`, because Windows has no signals that interrupt a thread.
pub fn without_terminal_signals<T>(spawn: impl FnOnce() -> T) -> T {
    spawn()
}
