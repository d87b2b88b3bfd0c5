//! The console edits lines and keeps a history by itself, so raw mode is not offered on Windows.

use std::io::{self, ErrorKind, IsTerminal};
use std::os::windows::io::{AsRawHandle, RawHandle};
use std::thread;
use std::time::{Duration, Instant};

use super::{Bool, FALSE, check_success};
use crate::base::platform::RawMode;

/// `std` offers the console room for 4,096 characters, and the console reserves two for CR LF.
pub const TERMINAL_LINE_BYTES_MAX: usize = 4_094;

/// The type of an [`InputEvent`] that is about a key.
const KEY_EVENT: u16 = 1;

/// How many waiting events are examined. Pasted text has a key press among its first few.
const PEEKED_EVENTS_MAX: usize = 16;

/// How often [`wait_for_stdin`] looks at the console.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Windows' `INPUT_RECORD`, with the fields that it has for a [`KEY_EVENT`].
#[repr(C)]
#[derive(Clone, Copy, Default)]
struct InputEvent {
    event_type: u16,
    is_key_down: Bool,
    other_fields: [u32; 3],
}

#[link(name = "kernel32")]
unsafe extern "system" {
    fn PeekConsoleInputW(
        console: RawHandle,
        events: *mut InputEvent,
        len: u32,
        count: *mut u32,
    ) -> Bool;
}

/// Always fails with `Unsupported`.
pub fn enter_raw_mode() -> io::Result<()> {
    Err(ErrorKind::Unsupported.into())
}

/// Always fails with `Unsupported`.
pub fn set_raw_mode(_mode: RawMode) -> io::Result<()> {
    Err(ErrorKind::Unsupported.into())
}

/// A console has no background jobs.
pub fn is_in_foreground_of_stderr() -> bool {
    io::stderr().is_terminal()
}

/// Does nothing, because the console is never in raw mode.
pub fn leave_raw_mode() {}

/// Always fails with `Unsupported`, because Windows has no job control.
pub fn suspend_self() -> io::Result<()> {
    Err(ErrorKind::Unsupported.into())
}

/// Always returns `None`, because only the line editor needs the width, and Windows has none.
pub fn terminal_width() -> Option<usize> {
    None
}

/// Always returns `None`, because only the line editor needs the height.
pub fn terminal_height() -> Option<usize> {
    None
}

/// Always returns `false`, because Windows has no job control.
pub fn take_was_stopped() -> bool {
    false
}

/// Waits until a key press is waiting in the console. Fails if standard input is not a console.
pub fn wait_for_stdin(timeout: Duration) -> io::Result<bool> {
    // Waiting on the console's handle would also return when the user merely releases Enter.
    let start = Instant::now();
    while !has_key_press()? {
        if start.elapsed() >= timeout {
            return Ok(false);
        }
        thread::sleep(POLL_INTERVAL);
    }
    Ok(true)
}

fn has_key_press() -> io::Result<bool> {
    let console = io::stdin().as_raw_handle();
    let mut events = [InputEvent::default(); PEEKED_EVENTS_MAX];
    let mut count = 0;

    // SAFETY: The events have Windows' layout, and the call writes at most as many as there are.
    check_success(unsafe {
        PeekConsoleInputW(console, events.as_mut_ptr(), PEEKED_EVENTS_MAX as u32, &mut count)
    })?;

    let waiting = &events[..count as usize];
    Ok(waiting.iter().any(|event| event.event_type == KEY_EVENT && event.is_key_down != FALSE))
}

/// Always fails with `Unsupported`, because it is only useful in raw mode.
pub fn wait_for_stdin_or_stop() -> io::Result<bool> {
    Err(ErrorKind::Unsupported.into())
}
