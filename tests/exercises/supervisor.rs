//! Starts, kills and pauses the process of one node.
//!
//! No node may outlive the judge, even if the judge is ended with Ctrl-C and cannot clean up. On
//! Unix, each node therefore runs under a *supervisor*: a shell that kills the node as soon as its
//! own stdin, a pipe from the judge, is closed. On Windows, the nodes share the judge's console, so
//! Ctrl-C reaches them directly.

use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use crate::machine::{cannot_run, or_exit};

/// When the program exits or stdin is closed, `kill -9 0` kills the whole process group, which
/// includes any processes that the program has started.
const SUPERVISOR_SCRIPT: &str =
    r#"("$@" </dev/null; echo "The program has ended: $?"; kill -9 0) & read _; kill -9 0"#;

/// Whether a node's output ends with a shell's exit code for a program that is not executable (126)
/// or missing (127).
pub fn could_not_execute(output: &str) -> bool {
    [126, 127].iter().any(|code| output.ends_with(&format!("The program has ended: {code}\n")))
}

/// Ends the judge if this system cannot pause a process. Windows has no `SIGSTOP`.
pub fn exit_unless_pausing_works() {
    if !cfg!(unix) {
        cannot_run(
            "this step pauses a node, which is not possible on Windows. Run it under WSL, or \
             choose a later step by its number.",
        );
    }
}

/// A running node, which is killed when this is dropped.
pub struct Supervisor(Child);

impl Supervisor {
    /// Runs `program` with its arguments and its additional environment variables. Whatever it
    /// prints is appended to the file `output`.
    pub fn start(mut program: Command, output: &Path) -> Supervisor {
        if cfg!(unix) {
            let mut shell = shell_in_own_group(SUPERVISOR_SCRIPT);
            shell.arg(program.get_program()).args(program.get_args());
            shell.envs(program.get_envs().filter_map(|(name, value)| Some((name, value?))));
            program = shell;
        }

        let opening = format!("open {}", output.display());
        let stdout = or_exit(File::options().append(true).create(true).open(output), &opening);
        let stderr = or_exit(stdout.try_clone(), &opening);
        program.stdin(Stdio::piped()).stdout(stdout).stderr(stderr);

        Supervisor(or_exit(program.spawn(), &format!("start {}", program.get_program().display())))
    }

    pub fn is_running(&mut self) -> bool {
        matches!(self.0.try_wait(), Ok(None))
    }

    /// Stops all threads of the node with `SIGSTOP`, until the result is dropped.
    pub fn pause(&self) -> Pause {
        // The signal stops the supervisor too, which then cannot kill the node if the judge exits.
        // So leave the resuming to another shell.
        let group = self.0.id();
        let script = format!("kill -s STOP -- -{group}; echo; read _; kill -s CONT -- -{group}");
        let mut command = shell_in_own_group(&script);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut shell = or_exit(command.spawn(), "start sh");

        // Wait for the `echo`. On a busy machine, the node could otherwise run on for a while.
        let output = shell.stdout.as_mut().expect("stdout is a pipe");
        or_exit(output.read_exact(&mut [0]), "pause a node");
        Pause(shell)
    }
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        if cfg!(windows) && self.is_running() {
            // `/T` includes the processes that the program has started.
            let id = self.0.id().to_string();
            let _ = Command::new("taskkill").args(["/F", "/T", "/PID", &id]).output();
            let _ = self.0.kill();
        }
        close_stdin_and_wait(&mut self.0);
    }
}

/// The shell that resumes a paused node when this is dropped.
pub struct Pause(Child);

impl Drop for Pause {
    fn drop(&mut self) {
        close_stdin_and_wait(&mut self.0);
    }
}

/// Returns a shell that runs `script` in a new process group. It therefore survives a Ctrl-C, and
/// its `kill -9 0` does not hit the judge.
fn shell_in_own_group(script: &str) -> Command {
    let mut shell = Command::new("sh");
    shell.args(["-c", script, "sh"]);
    #[cfg(unix)]
    std::os::unix::process::CommandExt::process_group(&mut shell, 0);
    shell
}

fn close_stdin_and_wait(child: &mut Child) {
    drop(child.stdin.take());
    let _ = child.wait();
}
