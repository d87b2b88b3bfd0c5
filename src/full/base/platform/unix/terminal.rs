//! Raw mode and the other terminal functions that a line editor needs.
//!
//! A terminal's settings are shared by all programs that use it. When the user presses Ctrl-Z, the
//! shell takes over the terminal, and dash would be left without echo. After `fg`, the terminal has
//! the shell's settings, in which it truncates long lines. So raw mode is *paused* before the
//! process stops, and *resumed* when it continues in the foreground.

use std::ffi::{c_int, c_long, c_ulong, c_void};
use std::io::{self, ErrorKind};
use std::ptr;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use super::signals::{
    ProcessId, SIGTSTP, allow_in_background, protect_terminal_from_signals, send_signal,
};
use super::{IS_LINUX, check_status};
use crate::base::platform::RawMode;

// C's `tcflag_t` and `suseconds_t`, whose sizes depend on the system.
#[cfg(not(target_os = "macos"))]
use std::{ffi::c_long as Microseconds, primitive::u32 as TerminalFlags};
#[cfg(target_os = "macos")]
use std::{ffi::c_ulong as TerminalFlags, primitive::i32 as Microseconds};

/// Outside raw mode, a terminal passes on this much of a line, and drops the rest.
pub const TERMINAL_LINE_BYTES_MAX: usize = if IS_LINUX { 4_095 } else { 1_023 };

const STDIN: c_int = 0;
const STDOUT: c_int = 1;
const STDERR: c_int = 2;

/// Makes `tcsetattr` apply the settings at once, without discarding input.
const TCSANOW: c_int = 0;

/// The `ioctl` request for the size of a terminal. On PowerPC, Linux uses the value of the BSDs.
const TIOCGWINSZ: c_ulong =
    if IS_LINUX && !cfg!(target_arch = "powerpc64") { 0x5413 } else { 0x4008_7468 };

/// The local flag that turns Ctrl-C and Ctrl-Z into signals.
const ISIG: TerminalFlags = if IS_LINUX && !cfg!(target_arch = "powerpc64") { 0x01 } else { 0x80 };

/// The input flag that turns Enter, which a terminal sends as `\r`, into `\n`.
const ICRNL: TerminalFlags = 0x100;

/// These escape sequences make a terminal start and stop putting markers around pasted text.
const ENABLE_BRACKETED_PASTE: &[u8] = b"\x1b[?2004h";
const DISABLE_BRACKETED_PASTE: &[u8] = b"\x1b[?2004l";

/// As the target of a signal, this stands for all processes in the sender's process group.
const OWN_PROCESS_GROUP: ProcessId = 0;

/// C's `struct termios`. Every system starts it with the same four fields. Only the C library
/// touches the remainder, so it is enough that `rest` is aligned and larger than necessary: the
/// whole struct has 60 bytes on Linux and 72 on macOS.
#[repr(C)]
#[derive(Clone, Copy, Default)]
struct TerminalSettings {
    input_flags: TerminalFlags,
    output_flags: TerminalFlags,
    control_flags: TerminalFlags,
    local_flags: TerminalFlags,
    rest: [u64; 30],
}

/// C's `struct winsize`.
#[repr(C)]
#[derive(Default)]
struct WindowSize {
    rows: u16,
    columns: u16,
    pixels: [u16; 2],
}

/// C's `struct timeval`.
#[repr(C)]
struct SelectTimeout {
    seconds: c_long,
    microseconds: Microseconds,
}

/// C's `fd_set`: one bit for each of 1,024 descriptors.
type DescriptorSet = [c_ulong; 1024 / c_ulong::BITS as usize];

unsafe extern "C" {
    safe fn tcdrain(descriptor: c_int) -> c_int;
    safe fn tcgetpgrp(descriptor: c_int) -> ProcessId;
    safe fn getpgrp() -> ProcessId;
    fn tcgetattr(descriptor: c_int, settings: *mut TerminalSettings) -> c_int;
    fn tcsetattr(descriptor: c_int, when: c_int, settings: *const TerminalSettings) -> c_int;
    fn write(descriptor: c_int, bytes: *const c_void, len: usize) -> isize;
    fn cfmakeraw(settings: *mut TerminalSettings);
    // This must be declared variadic. On Apple's ARM processors, variadic arguments are passed on
    // the stack, and fixed ones in registers.
    fn ioctl(descriptor: c_int, request: c_ulong, ...) -> c_int;
    fn select(
        descriptor_count: c_int,
        readable: *mut DescriptorSet,
        writable: *mut DescriptorSet,
        failed: *mut DescriptorSet,
        timeout: *mut SelectTimeout,
    ) -> c_int;
}

/// The settings between which the terminal is switched.
struct SavedSettings {
    /// Those from before raw mode was first entered.
    original: TerminalSettings,
    /// These are computed in advance, because a signal handler must not call `cfmakeraw`.
    raw: TerminalSettings,
}

/// Signal handlers read these, so they cannot be behind a mutex. `OnceLock::get` never blocks.
static SAVED_SETTINGS: OnceLock<SavedSettings> = OnceLock::new();

/// Whether the program wants raw mode. This stays set while raw mode is paused.
static IS_RAW: AtomicBool = AtomicBool::new(false);

/// Whether the program wants [`RawMode::Interruptible`].
static IS_INTERRUPTIBLE: AtomicBool = AtomicBool::new(false);

/// Whether the program wants markers around pasted text.
static IS_PASTE_BRACKETED: AtomicBool = AtomicBool::new(false);

/// Whether the process has been continued since the last call to [`take_was_stopped`].
static WAS_STOPPED: AtomicBool = AtomicBool::new(false);

/// Puts the terminal on standard input in raw mode.
pub fn enter_raw_mode() -> io::Result<()> {
    if IS_RAW.load(Ordering::SeqCst) {
        return Err(io::Error::new(ErrorKind::AlreadyExists, "the terminal is in raw mode"));
    }

    // A background job would read the settings of the shell's own line editor. `tcdrain` suspends
    // such a job until it is in the foreground. If it fails, `tcgetattr` reports the reason.
    tcdrain(STDIN);
    let current = read_settings()?;

    SAVED_SETTINGS.get_or_init(|| {
        protect_terminal_from_signals();
        SavedSettings { original: current, raw: raw_settings(current) }
    });

    // Set the flag first, so that a signal between the two steps still restores the terminal.
    IS_RAW.store(true, Ordering::SeqCst);
    let result = apply_raw_mode();
    if result.is_err() {
        IS_RAW.store(false, Ordering::SeqCst);
    }
    result
}

fn raw_settings(normal: TerminalSettings) -> TerminalSettings {
    let mut raw = normal;
    // SAFETY: The call changes one `struct termios`, which `tcgetattr` has initialized.
    unsafe { cfmakeraw(&mut raw) };

    // Keep translating `\n` to `\r\n`, so that log lines and panic messages stay readable.
    raw.output_flags = normal.output_flags;

    // After `SIGSTOP`, dash is left with these settings. Enter must still work, to type `fg`.
    raw.input_flags |= normal.input_flags & ICRNL;
    raw
}

/// Returns the settings for the variant of raw mode that the program wants.
fn wanted_settings(saved: &SavedSettings) -> TerminalSettings {
    let mut raw = saved.raw;
    if IS_INTERRUPTIBLE.load(Ordering::SeqCst) {
        raw.local_flags |= ISIG;
    }
    raw
}

/// Switches a terminal that is in raw mode to one of its variants.
pub fn set_raw_mode(mode: RawMode) -> io::Result<()> {
    let is_interruptible = matches!(mode, RawMode::Interruptible);
    IS_INTERRUPTIBLE.store(is_interruptible, Ordering::SeqCst);
    apply_raw_mode()?;

    // The markers stay on during a command, because the user may paste the next one meanwhile.
    if !is_interruptible {
        IS_PASTE_BRACKETED.store(true, Ordering::SeqCst);
        send_to_terminal(ENABLE_BRACKETED_PASTE);
    }
    Ok(())
}

/// Gives the terminal the settings that the program wants. In a background job, this stops the
/// process until it is in the foreground.
fn apply_raw_mode() -> io::Result<()> {
    let Some(saved) = SAVED_SETTINGS.get() else {
        return Err(ErrorKind::NotConnected.into());
    };
    apply_settings(&wanted_settings(saved))
}

/// Writes to standard output without its lock, which a signal handler must not take. A failure
/// means that the terminal has been closed, which the next read reports.
fn send_to_terminal(sequence: &[u8]) {
    // SAFETY: The call reads `sequence.len()` bytes from `sequence`.
    unsafe { write(STDOUT, sequence.as_ptr().cast(), sequence.len()) };
}

/// Restores the terminal if it is in raw mode. This function is async-signal-safe.
pub fn leave_raw_mode() {
    pause_raw_mode();

    IS_RAW.store(false, Ordering::SeqCst);
    IS_INTERRUPTIBLE.store(false, Ordering::SeqCst);
    IS_PASTE_BRACKETED.store(false, Ordering::SeqCst);
}

/// Restores the terminal until [`resume_raw_mode`]. This function is async-signal-safe.
pub(super) fn pause_raw_mode() {
    let Some(saved) = SAVED_SETTINGS.get() else { return };
    if !IS_RAW.load(Ordering::SeqCst) {
        return;
    }

    // The shell may have taken over already. If it has applied its own settings, they must stay.
    let raw_flags = wanted_settings(saved).local_flags;
    let is_still_raw = read_settings().is_ok_and(|current| current.local_flags == raw_flags);
    if is_in_background() && !is_still_raw {
        return;
    }

    allow_in_background(|| {
        // This fails if the terminal has been closed, and then there is nothing to restore.
        let _ = apply_settings(&saved.original);
        if IS_PASTE_BRACKETED.load(Ordering::SeqCst) {
            send_to_terminal(DISABLE_BRACKETED_PASTE);
        }
    });
}

/// Returns to raw mode after a stop, unless the shell keeps the terminal, as it does after `bg` and
/// `kill`. This function is async-signal-safe.
pub(super) fn resume_raw_mode() {
    WAS_STOPPED.store(true, Ordering::SeqCst);

    if IS_RAW.load(Ordering::SeqCst) && !is_in_background() {
        let _ = apply_raw_mode();
        if IS_PASTE_BRACKETED.load(Ordering::SeqCst) {
            send_to_terminal(ENABLE_BRACKETED_PASTE);
        }
    }
}

/// Returns whether the process has been stopped and continued since the last call.
pub fn take_was_stopped() -> bool {
    WAS_STOPPED.swap(false, Ordering::SeqCst)
}

/// Returns whether standard error is this process's terminal, and the process is in its foreground.
pub fn is_in_foreground_of_stderr() -> bool {
    tcgetpgrp(STDERR) == getpgrp()
}

/// Returns whether another job, such as the shell, is in the foreground of the terminal.
fn is_in_background() -> bool {
    let foreground_group = tcgetpgrp(STDIN);
    foreground_group > 0 && foreground_group != getpgrp()
}

fn read_settings() -> io::Result<TerminalSettings> {
    let mut settings = TerminalSettings::default();
    // SAFETY: The call writes one `struct termios`, and `settings` is larger than that.
    check_status(unsafe { tcgetattr(STDIN, &mut settings) })?;
    Ok(settings)
}

fn apply_settings(settings: &TerminalSettings) -> io::Result<()> {
    // SAFETY: The call reads one `struct termios`, which `tcgetattr` has initialized.
    check_status(unsafe { tcsetattr(STDIN, TCSANOW, settings) })
}

/// Does what Ctrl-Z does outside raw mode: suspends this job, and returns when the shell continues
/// it. A terminal that is in raw mode is restored for that time.
pub fn suspend_self() -> io::Result<()> {
    // Do not leave this to the signal's handler. A wrapper script may stop before that has run.
    pause_raw_mode();

    // The shell only takes over once the whole job has stopped, including any wrapper script.
    let result = send_signal(OWN_PROCESS_GROUP, SIGTSTP);

    resume_raw_mode();
    result
}

/// Returns the number of columns of the terminal on standard output or, failing that, on standard
/// input. Returns `None` if neither is a terminal that knows its size.
pub fn terminal_width() -> Option<usize> {
    window_size().map(|size| size.columns.into())
}

/// Like [`terminal_width`], for the number of rows.
pub fn terminal_height() -> Option<usize> {
    window_size().map(|size| size.rows.into()).filter(|&rows| rows > 0)
}

fn window_size() -> Option<WindowSize> {
    for descriptor in [STDOUT, STDIN] {
        let mut size = WindowSize::default();
        // SAFETY: This request writes one `struct winsize`, and `size` has that layout.
        let status = unsafe { ioctl(descriptor, TIOCGWINSZ, &raw mut size) };

        if status == 0 && size.columns > 0 {
            return Some(size);
        }
    }
    None
}

/// Waits up to `timeout` until a read of standard input would not block. Returns `false` if the
/// time ran out. Bytes that [`io::Stdin`] has already read into its buffer do not count.
///
/// The `timeout` must be under three years, which is the limit on macOS.
pub fn wait_for_stdin(timeout: Duration) -> io::Result<bool> {
    let start = Instant::now();
    loop {
        match select_stdin(timeout.saturating_sub(start.elapsed())) {
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            result => return result,
        }
    }
}

/// Waits until a read of standard input would not block. Returns `false` instead if the process has
/// been stopped and continued, which [`take_was_stopped`] then reports.
pub fn wait_for_stdin_or_stop() -> io::Result<bool> {
    /// A signal ends the wait at once, unless it arrives just before the wait begins.
    const RECHECK_INTERVAL: Duration = Duration::from_millis(500);

    while !WAS_STOPPED.load(Ordering::SeqCst) {
        match select_stdin(RECHECK_INTERVAL) {
            Ok(false) => {}
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            result => return result,
        }
    }
    Ok(false)
}

/// Waits once for standard input. This uses `select`, because macOS's `poll` rejects `/dev/tty`.
fn select_stdin(timeout: Duration) -> io::Result<bool> {
    let mut readable = DescriptorSet::default();
    readable[0] = 1 << STDIN;
    let mut timeout = SelectTimeout {
        seconds: timeout.as_secs() as c_long,
        microseconds: timeout.subsec_micros() as Microseconds,
    };

    // SAFETY: The set and the timeout have C's layout, and the other two sets may be null.
    let ready_count =
        unsafe { select(STDIN + 1, &mut readable, ptr::null_mut(), ptr::null_mut(), &mut timeout) };

    check_status(ready_count)?;
    Ok(ready_count > 0)
}

#[cfg(test)]
mod tests {
    use std::fs::File;

    use super::super::signals::{SIGCONT, handle_continue_signal};
    use super::*;

    /// In raw mode, the handler asks which job is in the foreground. That call sets `errno` if
    /// standard input is no terminal, as in continuous integration.
    #[test]
    fn a_signal_handler_leaves_errno_alone() {
        IS_RAW.store(true, Ordering::SeqCst);
        File::open("").expect_err("no file has an empty name");

        handle_continue_signal(SIGCONT);

        let error = io::Error::last_os_error();
        IS_RAW.store(false, Ordering::SeqCst);
        assert_eq!(error.kind(), ErrorKind::NotFound, "{error}");
    }
}
