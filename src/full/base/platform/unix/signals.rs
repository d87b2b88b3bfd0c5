//! Sends and handles signals.
//!
//! A signal handler interrupts a thread at any instruction, perhaps while that thread holds the
//! allocator's lock. A handler that allocated, locked or logged could therefore deadlock. The
//! handlers here only use atomics and the C functions that POSIX lists as *async-signal-safe* (see
//! `signal-safety(7)`), and they leave `errno` as they found it. To run ordinary code, a handler
//! writes a byte to a pipe on which an ordinary thread is waiting. This is known as the *self-pipe
//! trick*.

use std::ffi::{c_int, c_void};
use std::io::{self, ErrorKind, Read};
use std::mem::DropGuard;
use std::os::fd::IntoRawFd;
use std::ptr;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicI32, Ordering};
use std::time::Instant;

use super::terminal::{leave_raw_mode, pause_raw_mode, resume_raw_mode};
use super::{IS_LINUX, check_status};
use crate::base::locks;
use crate::base::platform::stop_signals::{ReceivedSignals, StopKind};

/// C's `pid_t`.
pub(super) type ProcessId = i32;

/// The number of a signal.
type SignalNumber = c_int;

/// What a signal does: [`SIG_DFL`], [`SIG_IGN`], or the address of a handler.
type Disposition = usize;

pub(super) const SIGHUP: SignalNumber = 1;
pub(super) const SIGINT: SignalNumber = 2;
const SIGQUIT: SignalNumber = 3;
const SIGABRT: SignalNumber = 6;
const SIGALRM: SignalNumber = 14;
pub(super) const SIGTERM: SignalNumber = 15;
pub(super) const SIGCONT: SignalNumber = if IS_LINUX { 18 } else { 19 };
pub(super) const SIGSTOP: SignalNumber = if IS_LINUX { 19 } else { 17 };
pub(super) const SIGTSTP: SignalNumber = if IS_LINUX { 20 } else { 18 };
const SIGTTIN: SignalNumber = 21;
const SIGTTOU: SignalNumber = 22;
const SIGXCPU: SignalNumber = 24;
const SIGXFSZ: SignalNumber = 25;
const SIGUSR1: SignalNumber = if IS_LINUX { 10 } else { 30 };
const SIGUSR2: SignalNumber = if IS_LINUX { 12 } else { 31 };

/// The signal has its default effect.
const SIG_DFL: Disposition = 0;
/// The signal is ignored.
const SIG_IGN: Disposition = 1;

// These make `pthread_sigmask` block a set of signals, unblock it, or block exactly that set.
const SIG_BLOCK: c_int = if IS_LINUX { 0 } else { 1 };
const SIG_UNBLOCK: c_int = if IS_LINUX { 1 } else { 2 };
const SIG_SETMASK: c_int = if IS_LINUX { 2 } else { 3 };

/// The signals that end a process by default. A panic that aborts raises `SIGABRT`.
const FATAL_SIGNALS: [SignalNumber; 9] =
    [SIGHUP, SIGINT, SIGQUIT, SIGABRT, SIGALRM, SIGTERM, SIGXCPU, SIGUSR1, SIGUSR2];

/// C's `sigset_t`, which only the C library reads. It has 128 bytes on Linux, and fewer elsewhere.
type SignalSet = [u64; 16];

/// Shells report a process that was ended by signal N with the exit code 128 + N.
const SIGNAL_EXIT_CODE_BASE: c_int = 128;

/// The value of [`STOP_PIPE`] until [`on_stop_signal`] is called.
const NO_DESCRIPTOR: c_int = -1;

/// The writing end of the pipe that wakes the thread of [`on_stop_signal`].
static STOP_PIPE: AtomicI32 = AtomicI32::new(NO_DESCRIPTOR);

/// The signal that has requested the graceful stop.
static FIRST_STOP_SIGNAL: OnceLock<SignalNumber> = OnceLock::new();

unsafe extern "C" {
    // Unlike `sigaction`, this takes no struct whose layout depends on the system. On Linux and
    // macOS, the handler stays installed, and most interrupted system calls are restarted.
    fn signal(number: SignalNumber, disposition: Disposition) -> Disposition;
    fn write(descriptor: c_int, bytes: *const c_void, len: usize) -> isize;
    fn sigaddset(set: *mut SignalSet, number: SignalNumber) -> c_int;
    fn pthread_sigmask(change: c_int, set: *const SignalSet, previous: *mut SignalSet) -> c_int;
    safe fn kill(process: ProcessId, number: SignalNumber) -> c_int;
    safe fn raise(number: SignalNumber) -> c_int;
    safe fn _exit(code: c_int) -> !;
    // C's macro `errno` expands to a call of this function, whose name depends on the system.
    #[cfg_attr(any(target_os = "linux", target_os = "dragonfly"), link_name = "__errno_location")]
    #[cfg_attr(any(target_vendor = "apple", target_os = "freebsd"), link_name = "__error")]
    #[cfg_attr(
        any(target_os = "android", target_os = "netbsd", target_os = "openbsd"),
        link_name = "__errno"
    )]
    safe fn errno_location() -> *mut c_int;
}

/// Runs `callback` on a new thread when the first `SIGTERM`, `SIGINT` or `SIGHUP` arrives. A
/// `SIGTERM` or `SIGINT` more than half a second later exits the process at once, with the code 128
/// plus the signal's number. Earlier ones count as copies of the first.
///
/// A closing terminal sends `SIGHUP`. If that is ignored, as under `nohup`, it stays ignored.
///
/// Signal handlers belong to the whole process, so only a binary should call this, never a library.
///
/// # Errors
///
/// Fails if it has been called before, or if no pipe or thread can be created.
pub fn on_stop_signal(callback: impl FnOnce() + Send + 'static) -> io::Result<()> {
    if STOP_PIPE.load(Ordering::SeqCst) != NO_DESCRIPTOR {
        return Err(io::Error::new(ErrorKind::AlreadyExists, "stop signals are already handled"));
    }

    let signals = ReceivedSignals::new(callback)?;
    let (reader, writer) = io::pipe()?;
    locks::spawn("signal-pipe", move || receive_stop_signals(reader, &signals))?;

    // The writing end is never closed, so the handler cannot write to a reused descriptor.
    STOP_PIPE.store(writer.into_raw_fd(), Ordering::SeqCst);
    for number in [SIGINT, SIGTERM, SIGHUP] {
        // SAFETY: The handler is async-signal-safe.
        let previous = unsafe { signal(number, handle_stop_signal as *const () as Disposition) };

        if number == SIGHUP && previous == SIG_IGN {
            // SAFETY: The call installs no handler.
            unsafe { signal(number, SIG_IGN) };
        }
    }
    Ok(())
}

/// Returns whether `SIGHUP` was the first signal that [`on_stop_signal`] has received.
pub fn is_stopped_by_hang_up() -> bool {
    FIRST_STOP_SIGNAL.get() == Some(&SIGHUP)
}

/// Ends the process by `SIGHUP` if that signal has requested its stop. Call this in place of an
/// exit with code 0.
///
/// Many servers reload their settings at `SIGHUP`, so its sender may not have wanted a stop. A
/// service manager that sees the signal as the cause can start the node again.
pub fn end_if_stopped_by_hang_up() {
    if is_stopped_by_hang_up() {
        handle_fatal_signal(SIGHUP);
    }
}

extern "C" fn handle_stop_signal(number: SignalNumber) {
    // A thread keeps reading the pipe. So the call cannot fail, and it leaves the interrupted
    // thread's `errno` alone.
    let byte = number as u8;
    // SAFETY: The call reads one byte from `byte`.
    unsafe { write(STOP_PIPE.load(Ordering::SeqCst), ptr::from_ref(&byte).cast(), 1) };
}

/// Reads the numbers of the stop signals from the pipe, until one of them ends the process.
fn receive_stop_signals(mut pipe: impl Read, signals: &ReceivedSignals) {
    let mut byte = [0];
    while pipe.read_exact(&mut byte).is_ok() {
        let number = SignalNumber::from(byte[0]);
        FIRST_STOP_SIGNAL.get_or_init(|| number);
        let stop_kind = signals.record(Instant::now());

        // When a terminal closes, both the shell and the system may send `SIGHUP`. So that signal
        // never means that the user is tired of waiting.
        if stop_kind == StopKind::Immediate && number != SIGHUP {
            // Raising the signal with its default effect would not do, because PID 1 is immune.
            leave_raw_mode();
            _exit(SIGNAL_EXIT_CODE_BASE + number);
        }
    }
}

/// Makes the signals that would end or stop the process take the terminal out of raw mode first.
pub(super) fn protect_terminal_from_signals() {
    for number in FATAL_SIGNALS {
        replace_default_effect(number, handle_fatal_signal);
    }
    replace_default_effect(SIGTSTP, handle_suspend_signal);
    replace_default_effect(SIGCONT, handle_continue_signal);
}

/// Lets signals such as Ctrl-C end this process even if it has PID 1, as the first process of a
/// container does. The kernel discards such a signal unless that process has a handler for it.
///
/// This lasts until [`on_stop_signal`] is called. From then on, a process with PID 1 ignores all
/// but the stop signals again, so that a stray `SIGUSR1` cannot end a server abruptly.
pub fn handle_fatal_signals_if_pid_1() {
    if std::process::id() != 1 {
        return;
    }

    for number in FATAL_SIGNALS {
        replace_default_effect(number, handle_signal_as_pid_1);
    }
}

extern "C" fn handle_signal_as_pid_1(number: SignalNumber) {
    let can_stop_gracefully = STOP_PIPE.load(Ordering::SeqCst) != NO_DESCRIPTOR;
    if !can_stop_gracefully {
        handle_fatal_signal(number);
    }
}

/// Calls `spawn`. The threads that it starts never run the handlers that protect the terminal.
///
/// Those handlers must interrupt the thread that uses the terminal. If one ran beside that thread,
/// the thread could return to raw mode just after the handler has left it for good.
pub fn without_terminal_signals<T>(spawn: impl FnOnce() -> T) -> T {
    let mut blocked = SignalSet::default();
    let mut previous = SignalSet::default();
    // SAFETY: Both sets are at least as large as a `sigset_t`.
    unsafe {
        for number in FATAL_SIGNALS.into_iter().chain([SIGTSTP, SIGCONT]) {
            sigaddset(&mut blocked, number);
        }
        pthread_sigmask(SIG_BLOCK, &blocked, &mut previous);
    }

    // A new thread inherits the blocked signals of the thread that starts it.
    let result = spawn();

    // SAFETY: The first call has initialized `previous`.
    unsafe { pthread_sigmask(SIG_SETMASK, &previous, ptr::null_mut()) };
    result
}

/// Installs a handler, unless the signal is already handled or is ignored, as under `nohup`.
fn replace_default_effect(number: SignalNumber, handler: extern "C" fn(SignalNumber)) {
    // SAFETY: All handlers in this file are async-signal-safe.
    let previous = unsafe { signal(number, handler as Disposition) };

    if previous != SIG_DFL {
        // SAFETY: This disposition was installed a moment ago.
        unsafe { signal(number, previous) };
    }
}

/// Returns a guard that restores `errno` when it is dropped. The interrupted thread may be just
/// about to read it, and would otherwise report the error of a call in the handler.
fn save_errno() -> impl Drop {
    // SAFETY: The pointer leads to this thread's own `errno`.
    unsafe { DropGuard::new(*errno_location(), |saved| *errno_location() = saved) }
}

/// Gives the terminal back to the shell, and then stops the process as `SIGTSTP` normally does.
extern "C" fn handle_suspend_signal(number: SignalNumber) {
    let _errno = save_errno();
    pause_raw_mode();

    raise_with_default_effect(number);
    replace_default_effect(number, handle_suspend_signal);

    // If no shell could continue the process, the system ignores the stop and sends no `SIGCONT`.
    // So resume here too.
    resume_raw_mode();
}

/// `SIGSTOP` cannot be handled, so this is the first chance to undo the shell's terminal settings.
pub(super) extern "C" fn handle_continue_signal(_number: SignalNumber) {
    let _errno = save_errno();
    resume_raw_mode();
}

/// Calls `change`, which may then change the terminal even from a background job. The system would
/// otherwise stop such a job, and `kill %1` could never end it.
pub(super) fn allow_in_background(change: impl FnOnce()) {
    // SAFETY: The call installs no handler.
    let previous = unsafe { signal(SIGTTOU, SIG_IGN) };
    change();
    // SAFETY: This disposition was installed a moment ago.
    unsafe { signal(SIGTTOU, previous) };
}

/// Restores the terminal, and ends the process.
extern "C" fn handle_fatal_signal(number: SignalNumber) {
    leave_raw_mode();

    // Let the signal end the process after all, so that the parent sees the real cause.
    raise_with_default_effect(number);

    // PID 1 survives the signal, so it exits with the code that a shell would have reported.
    _exit(SIGNAL_EXIT_CODE_BASE + number);
}

/// Removes the handler of a signal, and lets the signal take effect before this function returns.
fn raise_with_default_effect(number: SignalNumber) {
    // A signal is blocked while its handler runs, so `raise` alone would leave it pending.
    let mut set = SignalSet::default();
    // SAFETY: `set` is at least as large as a `sigset_t`, and no handler is installed.
    unsafe {
        signal(number, SIG_DFL);
        sigaddset(&mut set, number);
        pthread_sigmask(SIG_UNBLOCK, &set, ptr::null_mut());
    }
    raise(number);
}

/// Makes a write that exceeds the file size limit (`ulimit -f`) return an error, which the node can
/// handle. By default, such a write kills the process.
pub fn ignore_sigxfsz() {
    // SAFETY: The call installs no handler.
    unsafe { signal(SIGXFSZ, SIG_IGN) };
}

/// Makes a read of the terminal fail in a background job. By default, such a read stops the job.
pub fn ignore_sigttin() {
    // SAFETY: The call installs no handler.
    unsafe { signal(SIGTTIN, SIG_IGN) };
}

/// Sends a signal to a process.
pub(super) fn send_signal(process: ProcessId, number: SignalNumber) -> io::Result<()> {
    check_status(kill(process, number))
}
