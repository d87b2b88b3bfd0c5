//! Standard input, output and error that wait until they are ready.
//!
//! Whether a pipe blocks is a setting that all processes at one of its ends share. So
//! `kvstore export` may inherit a pipe that another program has made non-blocking. As soon as the
//! reader is slow, a write fails with `WouldBlock`, although nothing is wrong. Changing the setting
//! back could break that other program, so these streams pause and try again instead.
//!
//! [`print()`] and [`print_stderr`] write to these streams in place of `print!` and `eprintln!`.
//!
//! This is public only because the `kvstore` program is a separate crate. It is not for others.

use std::io::{self, BufRead, ErrorKind, Read, Stderr, StdinLock, StdoutLock, Write};
use std::thread;
use std::time::Duration;

use crate::base::error::Result;
use crate::base::invisible::escape_control_chars;
use crate::base::platform::TERMINAL_LINE_BYTES_MAX;

/// The first pause is short, so that a busy pipe stays fast. Each further one is twice as long.
const PAUSE_MIN: Duration = Duration::from_micros(100);

/// The longest pause, so that an idle pipe costs little processor time and adds little delay.
const PAUSE_MAX: Duration = Duration::from_millis(20);

/// Why a line for which [`may_be_cut_by_terminal`] holds is refused.
pub const CUT_LINE_ERROR: &str = "the terminal may have cut this long line, so it was not sent";

/// A stream whose operations never fail with [`ErrorKind::WouldBlock`].
#[derive(Debug)]
pub struct Blocking<S>(S);

/// Locks and returns standard input.
pub fn stdin() -> Blocking<StdinLock<'static>> {
    Blocking(io::stdin().lock())
}

/// Locks and returns standard output.
pub fn stdout() -> Blocking<StdoutLock<'static>> {
    Blocking(io::stdout().lock())
}

/// Returns standard error.
pub fn stderr() -> Blocking<Stderr> {
    Blocking(io::stderr())
}

/// Writes text to standard output and flushes it. If the output is closed, as after `| head`, this
/// returns an error where `print!` would panic.
pub fn print(text: &str) -> Result<()> {
    let mut output = stdout();
    output.write_all(text.as_bytes())?;
    output.flush()?;
    Ok(())
}

/// Writes a line to standard error, with its control characters escaped. If standard error is
/// closed, this does nothing where `eprintln!` would panic.
pub fn print_stderr(text: &str) {
    let _ = writeln!(stderr(), "{}", escape_control_chars(text));
}

/// Returns whether a terminal that was not in raw mode may have dropped a part of `line`.
///
/// Such a terminal drops what exceeds its limit, and leaves no sign of that. If the user then
/// presses Backspace, the line is shorter than the limit, and still lacks its end. No length tells
/// that line from an intact one, so the last eighth counts as cut: on Linux, 512 key presses.
pub fn may_be_cut_by_terminal(line: &[u8]) -> bool {
    line.len() > TERMINAL_LINE_BYTES_MAX - TERMINAL_LINE_BYTES_MAX / 8
}

impl<S: Read> Read for Blocking<S> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        retry_until_ready(|| self.0.read(buffer))
    }
}

impl<S: BufRead> BufRead for Blocking<S> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        // The closure cannot return borrowed bytes, so a second call fetches them from the buffer.
        // At the end of the input, that call would read again, and a terminal would block it.
        let is_at_end = retry_until_ready(|| Ok(self.0.fill_buf()?.is_empty()))?;
        if is_at_end { Ok(&[]) } else { self.0.fill_buf() }
    }

    fn consume(&mut self, len: usize) {
        self.0.consume(len);
    }
}

impl<S: Write> Write for Blocking<S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        retry_until_ready(|| self.0.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        retry_until_ready(|| self.0.flush())
    }
}

/// Calls `operation` until it has any result but [`ErrorKind::WouldBlock`].
fn retry_until_ready<T>(mut operation: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let mut pause = PAUSE_MIN;
    loop {
        match operation() {
            Err(error) if error.kind() == ErrorKind::WouldBlock => thread::sleep(pause),
            result => return result,
        }
        pause = PAUSE_MAX.min(2 * pause);
    }
}
