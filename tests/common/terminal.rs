//! Runs a program in a pseudo-terminal, as if a person were typing.
//!
//! `kvstore client` shows a prompt only if its input is a terminal, and Ctrl-C becomes a signal
//! only in a terminal, so pipes cannot test either. `std` cannot create a pseudo-terminal, so the
//! small program in `in_terminal.rs` does. It is compiled on first use, and needs a Unix system.

use std::fmt::Debug;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{BufReader, Read, Write};
use std::path::{Path, PathBuf};
use std::process::{ChildStdin, Command};
use std::sync::OnceLock;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::{Duration, Instant};
use std::{fs, thread};

use tempfile::TempDir;

use super::{ChildGuard, WAIT_TIMEOUT, binary, lines_of, repository, run, shell_quote, spawn};

/// A program that runs in a pseudo-terminal. The terminal is closed when this is dropped.
#[derive(Debug)]
pub struct Terminal {
    process: ChildGuard,
    keyboard: ChildStdin,
    /// The path of the terminal device, such as `/dev/pts/3`.
    device: String,
    /// The output that has not been appended to `shown` yet. A background thread reads it, so that
    /// waiting for it can time out.
    pending_output: Receiver<u8>,
    /// The output so far, without carriage returns. It includes the echo of what was typed.
    pub shown: String,
    /// The length of the output at the time when the last line was typed.
    len_at_last_input: usize,
}

impl Terminal {
    /// Starts a shell command in a new *dumb* terminal, which has no escape sequences and no width.
    pub fn start(shell_command: &str) -> Terminal {
        Terminal::start_as("dumb", 0, shell_command)
    }

    /// Starts a shell command in a new terminal that claims to be an xterm with this many columns.
    pub fn start_with_width(shell_command: &str, columns: u16) -> Terminal {
        Terminal::start_as("xterm", columns, shell_command)
    }

    fn start_as(terminal_type: &str, columns: u16, shell_command: &str) -> Terminal {
        let mut command = Command::new(terminal_program());
        command.arg(columns.to_string()).arg(shell_command).env("TERM", terminal_type);

        let mut child = spawn(&mut command);
        let keyboard = child.stdin.take().expect("stdin is a pipe");
        let stdout = child.stdout.take().expect("stdout is a pipe");

        let device = lines_of(child.stderr.take()).next().unwrap_or_default();
        assert!(device.starts_with("/dev/"), "cannot start a terminal: {device}");

        let (sender, pending_output) = channel();
        thread::spawn(move || {
            for byte in BufReader::new(stdout).bytes().map_while(Result::ok) {
                if sender.send(byte).is_err() {
                    break;
                }
            }
        });

        Terminal {
            process: ChildGuard(child),
            keyboard,
            device,
            pending_output,
            shown: String::new(),
            len_at_last_input: 0,
        }
    }

    /// Starts [`binary`] in a new terminal. The shell interprets `args`.
    pub fn start_kvstore(args: &str) -> Terminal {
        Terminal::start(&format!("{} {args}", shell_quote(binary().display())))
    }

    /// Waits for the next prompt of `kvstore client`, and types a line.
    #[track_caller]
    pub fn enter(&mut self, line: &str) {
        loop {
            self.wait_for("> ");
            let (_, last_line) = self.shown.rsplit_once('\n').unwrap_or_default();
            if strip_prompt(last_line) == Some("") {
                break;
            }
            self.len_at_last_input = self.shown.len();
        }
        self.type_line(line);
    }

    /// Types a line, and presses Enter.
    pub fn type_line(&mut self, line: &str) {
        self.len_at_last_input = self.shown.len();
        self.type_keys(&format!("{line}\n"));
    }

    /// Types characters without pressing Enter. For example, `"\x03"` is Ctrl-C.
    pub fn type_keys(&mut self, keys: &str) {
        self.keyboard.write_all(keys.as_bytes()).expect("write to the terminal");
    }

    /// Runs `stty` on the terminal, and returns what it prints. For example, `-a` shows all
    /// settings, and `cols 40` changes the width.
    pub fn run_stty(&self, args: &str) -> String {
        let script = format!("stty {args} <{}", self.device);
        run(Command::new("sh").args(["-c", &script]), "").success()
    }

    /// Returns whether the program is still running.
    pub fn is_running(&mut self) -> bool {
        self.process.0.try_wait().expect("poll the process").is_none()
    }

    /// Waits until the output since the last typed line ends with `suffix`.
    #[track_caller]
    pub fn wait_for(&mut self, suffix: &str) {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while !self.shown[self.len_at_last_input..].ends_with(suffix) {
            let remaining = deadline.saturating_duration_since(Instant::now());
            let result = self.receive_byte(remaining);
            assert_eq!(result, Ok(()), "never showed {suffix:?}: {:?}", self.shown);
        }
    }

    /// Waits until the program has printed another line.
    #[track_caller]
    pub fn wait_for_more(&mut self) {
        assert_eq!(self.receive_byte(WAIT_TIMEOUT), Ok(()), "fell silent: {:?}", self.shown);
        self.wait_for("\n");
    }

    /// Waits for the program to exit, and returns all of its output.
    pub fn finish(mut self) -> String {
        loop {
            // A line with several commands may print nothing until the last one has finished.
            match self.receive_byte(3 * WAIT_TIMEOUT) {
                Ok(()) => {}
                Err(RecvTimeoutError::Disconnected) => break,
                Err(RecvTimeoutError::Timeout) => panic!("did not exit: {:?}", self.shown),
            }
        }

        let _ = self.process.0.wait();
        self.shown
    }

    /// Waits for one more byte of output, and appends it unless it is a carriage return.
    fn receive_byte(&mut self, timeout: Duration) -> Result<(), RecvTimeoutError> {
        let byte = self.pending_output.recv_timeout(timeout)?;
        if byte != b'\r' {
            self.shown.push(char::from(byte));
        }
        Ok(())
    }
}

/// Returns what follows the prompt, if `line` begins with one such as `> ` or `[3](TX)> `.
pub fn strip_prompt(line: &str) -> Option<&str> {
    let (state, typed) = line.split_once("> ")?;
    let database = state.trim_end_matches("(TX)").trim_matches(['[', ']']);
    database.bytes().all(|byte| byte.is_ascii_digit()).then_some(typed)
}

/// Returns the path of the compiled `in_terminal.rs`, and compiles it if necessary.
fn terminal_program() -> &'static Path {
    static PROGRAM: OnceLock<PathBuf> = OnceLock::new();

    PROGRAM.get_or_init(|| {
        // The name includes a hash of the source, so an outdated program is never used.
        let mut hasher = DefaultHasher::new();
        include_str!("in_terminal.rs").hash(&mut hasher);
        let directory = Path::new(env!("CARGO_TARGET_TMPDIR"));
        let program = directory.join(format!("terminal-{:x}", hasher.finish()));
        if program.exists() {
            return program;
        }

        // Another test process may be compiling too, so build in a private directory. The rename
        // keeps that process from running half a file.
        fs::create_dir_all(directory).expect("create the directory for the program");
        let build_directory = TempDir::new_in(directory).expect("create a build directory");
        let unfinished = build_directory.path().join("in_terminal");

        let mut rustc = Command::new("rustc");
        rustc.args(["--edition", "2024", "-o"]).arg(&unfinished);
        run(rustc.arg(repository().join("tests/common/in_terminal.rs")), "").success();
        fs::rename(unfinished, &program).expect("rename the program");
        program
    })
}
