//! Everything that differs between operating systems, and all the unsafe code of the crate.
//!
//! `std` hides most differences between Linux, macOS and Windows, but it has no portable API for
//! signals, terminals, file permissions or some socket options. This module fills those gaps, so
//! that no other module needs `#[cfg(unix)]` or `unsafe`. Nothing here is about distributed
//! systems, so you can skip it on a first reading.
//!
//! `unix/` and `windows/` define the same functions, and the compiler picks one of the two. `std`
//! already links the system's C library, so each file declares the few C functions that it calls,
//! and no crate is needed. The Unix side documents what a function is for. The Windows side
//! documents how it differs.
//!
//! This module is public because the `kvstore` binary uses it. It is not a stable API.

#![allow(unsafe_code)]

mod allocator;
mod stop_signals;
#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

use std::io;
use std::time::Duration;

#[cfg(unix)]
use unix as native;
#[cfg(windows)]
use windows as native;

pub use allocator::use_one_arena;
pub(crate) use native::files::{
    create_private_directories, file_identity, free_bytes, hard_link_count,
    is_exposed_by_another_user, is_fsync_unsupported, is_out_of_descriptors, make_private,
    open_directory, path_identity, permission_bits, stdin_file, stdout_file, sync_all, sync_data,
};
pub use native::files::{private_file_options, write_all_at};
pub(crate) use native::process::{has_ended_by_stop_signal, user_id};
pub use native::process::{
    isolate_from_terminal_signals, parent_process_id, pause_process, resume_process,
    terminate_process,
};
pub(crate) use native::resources::{
    free_with_pages, host_name, resident_bytes, thread_processor_time,
};
pub use native::resources::{open_files, open_files_max};
pub use native::signals::on_stop_signal;
pub use native::signals::{
    end_if_stopped_by_hang_up, handle_fatal_signals_if_pid_1, is_stopped_by_hang_up,
};
pub(crate) use native::signals::{ignore_sigttin, ignore_sigxfsz, without_terminal_signals};
pub use native::sockets::lengthen_backlog;
pub(crate) use native::sockets::{enable_keepalive, read_socket, write_socket};
pub(crate) use native::terminal::{
    TERMINAL_LINE_BYTES_MAX, is_in_foreground_of_stderr, take_was_stopped, terminal_height,
    wait_for_stdin_or_stop,
};
pub use native::terminal::{suspend_self, terminal_width, wait_for_stdin};

/// How long a connection must be idle before the first keep-alive probe. This is shorter than the
/// four to six minutes after which common NAT gateways and load balancers forget a connection.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(120);

/// The time between keep-alive probes that get no reply.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(20);

/// Identifies a file independently of its path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FileIdentity {
    device: u64,
    inode: u64,
}

/// Keeps the terminal on standard input in *raw mode* until it is dropped.
///
/// In raw mode, each key press can be read at once, nothing is echoed, and Ctrl-C and Ctrl-Z are
/// ordinary bytes. Line ends are translated as usual, in both directions.
///
/// A shell is hard to use on a terminal that was left in raw mode. So the terminal is also restored
/// if a signal or an aborting panic ends the process, and while the process is suspended.
/// `SIGKILL`, `SIGSTOP` and [`std::process::exit`] are the exceptions.
#[derive(Debug)]
#[must_use = "the terminal leaves raw mode when this is dropped"]
pub struct RawTerminal(());

impl RawTerminal {
    /// Switches to raw mode. Input that was typed ahead is kept.
    ///
    /// # Errors
    ///
    /// Fails if standard input is not a terminal, or if another `RawTerminal` exists. On Windows,
    /// where the console edits lines itself, it always fails with [`io::ErrorKind::Unsupported`].
    pub fn enable() -> io::Result<RawTerminal> {
        native::terminal::enter_raw_mode()?;
        Ok(RawTerminal(()))
    }

    /// Switches to a variant of raw mode. Input that was typed ahead is kept.
    pub(crate) fn set_mode(&mut self, mode: RawMode) -> io::Result<()> {
        native::terminal::set_raw_mode(mode)
    }
}

/// The variants of raw mode between which a line editor alternates.
#[derive(Clone, Copy, Debug)]
pub(crate) enum RawMode {
    /// Ctrl-C and Ctrl-Z are keys like any other. From now on, the terminal on standard output is
    /// asked to put markers around pasted text.
    Editing,
    /// Ctrl-C and Ctrl-Z send their signals, for a time in which the program does not read keys.
    Interruptible,
}

impl Drop for RawTerminal {
    fn drop(&mut self) {
        native::terminal::leave_raw_mode();
    }
}

#[cfg(test)]
mod tests;
