//! Runs, signals and inspects child processes.
//!
//! Inspection reads Linux's `/proc`. On other systems, each measurement reports a [`skip`] and
//! returns zero. A test then passes its upper bound on that measurement, and still checks the rest.

use std::ffi::OsStr;
use std::fmt::{Debug, Display};
use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;
use std::time::Duration;
use std::{fs, thread};

use super::{
    have_proc, is_like, is_on_path, is_proc_mounted, split_args, temp_file_with, wait_until,
};

/// The unit of the CPU times in `/proc/PID/stat`.
const CLOCK_TICK_MS: u64 = 10;

/// A background process that is killed when this guard is dropped.
#[derive(Debug)]
pub struct ChildGuard(pub Child);

impl ChildGuard {
    /// Returns whether the process has not exited yet. A test that waits for it to become ready
    /// checks this, so that it fails at once and names the cause.
    pub fn is_running(&mut self) -> bool {
        self.0.try_wait().expect("check the process").is_none()
    }
}

impl Drop for ChildGuard {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// What a finished process printed, and how it exited.
#[derive(Debug, PartialEq, Eq)]
pub struct Output {
    pub stdout: String,
    pub stderr: String,
    /// The exit code, or `None` if a signal killed the process.
    pub code: Option<i32>,
}

impl Output {
    /// Waits for a process that was started with [`spawn`] to exit, and collects its output.
    pub fn wait_for(child: Child) -> Output {
        let output = child.wait_with_output().expect("wait for the process");
        Output {
            stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
            code: output.status.code(),
        }
    }

    /// Asserts that the process exited with `code`, and that its output matches the two patterns.
    /// See [`is_like`] for their syntax.
    #[track_caller]
    pub fn expect(&self, code: i32, stdout: &str, stderr: &str) {
        let output_matches = is_like(&self.stdout, stdout) && is_like(&self.stderr, stderr);
        assert!(
            self.code == Some(code) && output_matches,
            "expected ({code}, {stdout:?}, {stderr:?}), got {self:?}"
        );
    }

    /// Asserts that the process exited with code 0, and returns its standard output.
    #[track_caller]
    pub fn success(self) -> String {
        self.expect(0, "…", "…");
        self.stdout
    }
}

/// Builds a command from a program name and its arguments, which are split by [`split_args`]. No
/// shell is involved.
pub fn command_from(line: impl AsRef<str>) -> Command {
    let args = split_args(line.as_ref());
    let mut command = Command::new(args[0]);
    command.args(&args[1..]);
    command
}

/// Returns a command that runs `program`, and terminates it if it still runs after a minute. On a
/// system without the program `timeout`, such as macOS, there is no time limit.
pub fn with_timeout(program: impl AsRef<OsStr>) -> Command {
    if !is_on_path("timeout") {
        return Command::new(program);
    }

    let mut command = Command::new("timeout");
    command.arg("60").arg(program);
    command
}

/// Quotes `arg` so that a POSIX shell reads it as one literal argument.
pub fn shell_quote(arg: impl Display) -> String {
    format!("'{}'", arg.to_string().replace('\'', "'\\''"))
}

/// Starts a command with pipes for its standard input, output and error.
pub fn spawn(command: &mut Command) -> Child {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command.spawn().unwrap_or_else(|error| panic!("cannot run {command:?}: {error}"))
}

/// Runs a command with `input` on its standard input, and waits for it to exit.
pub fn run(command: &mut Command, input: impl AsRef<[u8]>) -> Output {
    let mut child = spawn(command);
    let mut stdin = child.stdin.take().expect("stdin is a pipe");
    let input = input.as_ref().to_vec();

    // Write from another thread. Otherwise a process that prints before it has read all its input
    // could deadlock with this one, each waiting for the other to drain a full pipe.
    let writer = thread::spawn(move || {
        // The write fails if the process exits without reading, which is allowed.
        let _ = stdin.write_all(&input);
    });

    let output = Output::wait_for(child);
    writer.join().expect("the writer panicked");
    output
}

/// Returns the lines that a child writes to a pipe, as in `lines_of(child.stdout.take())`.
pub fn lines_of(pipe: Option<impl Read>) -> impl Iterator<Item = String> {
    let pipe = pipe.expect("the stream is a pipe");
    BufReader::new(pipe).lines().map_while(Result::ok)
}

/// Sends a signal such as `TERM` to a process. For `STOP`, also waits until it has stopped, if
/// `/proc` is there to show that.
pub fn signal(pid: u32, name: &str) {
    // Use the shell's built-in `kill`, because a minimal system has no program of that name.
    run(&mut command_from(format!("sh -c 'kill -{name} {pid}'")), "").success();

    // On a busy machine, threads keep running until one of them is scheduled to handle the signal.
    if name == "STOP" && is_proc_mounted() {
        wait_until("all threads have stopped", || has_stopped(pid));
    }
}

/// Returns whether every thread of a process is in state `T`, which means stopped by a signal.
fn has_stopped(pid: u32) -> bool {
    let tasks = fs::read_dir(format!("/proc/{pid}/task")).expect("list the threads");
    for task in tasks.flatten() {
        // The state follows the thread's name, which is in parentheses.
        let stat = fs::read_to_string(task.path().join("stat")).unwrap_or_default();
        let after_name = stat.rsplit(')').next().unwrap_or_default();
        if !after_name.starts_with(" T") {
            return false;
        }
    }
    true
}

/// Returns the CPU time that a process has used, in user mode and in the kernel.
pub fn cpu_time(pid: u32) -> Duration {
    if !have_proc("CPU time") {
        return Duration::ZERO;
    }

    // The process name may contain spaces, so count the fields that follow it.
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).expect("read the process status");
    let after_name = stat.rsplit(") ").next().unwrap_or_default();
    let fields: Vec<&str> = after_name.split(' ').collect();

    let user_ticks: u64 = fields[11].parse().expect("utime is a number");
    let system_ticks: u64 = fields[12].parse().expect("stime is a number");
    Duration::from_millis((user_ticks + system_ticks) * CLOCK_TICK_MS)
}

/// Returns the number of file descriptors that a process has open.
pub fn count_descriptors(pid: u32) -> usize {
    if !have_proc("open file descriptors") {
        return 0;
    }

    fs::read_dir(format!("/proc/{pid}/fd")).expect("list the file descriptors").count()
}

/// Returns the resident set size of a process.
pub fn resident_bytes(pid: u32) -> u64 {
    read_memory_field(pid, "VmRSS:")
}

/// Returns the largest resident set size that a process has had.
pub fn peak_resident_bytes(pid: u32) -> u64 {
    read_memory_field(pid, "VmHWM:")
}

fn read_memory_field(pid: u32, label: &str) -> u64 {
    if !have_proc("memory use") {
        return 0;
    }

    // The line looks like `VmRSS:     5120 kB`.
    let status = fs::read_to_string(format!("/proc/{pid}/status")).expect("read the status");
    let value = status.lines().find_map(|line| line.strip_prefix(label)).expect("find the field");
    let kibibytes: u64 = value.trim().trim_end_matches(" kB").parse().expect("it is a number");
    kibibytes * 1_024
}

/// Returns the unit of `ulimit -f` in `sh`. POSIX says 512 bytes, but old versions of Bash use
/// 1,024, so this measures how much fits in a file of one block.
pub fn ulimit_block_bytes() -> u64 {
    static BLOCK_BYTES: OnceLock<u64> = OnceLock::new();

    *BLOCK_BYTES.get_or_init(|| {
        let file = temp_file_with("");
        let script = "trap '' XFSZ; ulimit -f 1; printf %2048s '' >\"$0\"";
        run(Command::new("sh").args(["-c", script]).arg(file.path()), "");
        fs::metadata(&file).expect("read the file's size").len()
    })
}
