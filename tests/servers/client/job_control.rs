//! Signals and job control at the prompt.
//!
//! The line editor puts the terminal into raw mode, in which a shell is unusable. So the client
//! restores the terminal whenever it ends or is stopped, and returns to raw mode when it continues.

use std::fs;
use std::path::Path;

use super::prompt_fixture::{
    COLUMNS, CTRL_C, CTRL_Z, PASTE_MARKERS_OFF, PASTE_MARKERS_ON, PromptFixture,
    wait_for_first_prompt,
};
use crate::common::{
    AS_PID_1, Terminal, command_from, have, have_pid_namespace, have_proc, require, run,
    shell_quote, signal, wait_until,
};

/// A command that never returns, because the server has no peer.
const BLOCKING_COMMAND: &str = "WAIT 1 0";

const STOPS: [Stop; 4] =
    [Stop::CtrlZAtPrompt, Stop::CtrlZDuringCommand, Stop::Signal("TSTP"), Stop::Signal("STOP")];

/// Returns the output of `stty -g` without the flag `PENDIN`. The kernel of macOS sets that flag by
/// itself when a terminal leaves raw mode. Linux prints no field names, so its output is unchanged.
fn without_pending_input_flag(settings: &str) -> String {
    const PENDIN: u64 = 0x2000_0000;

    let mut fields = Vec::new();
    for field in settings.split(':') {
        if let Some(digits) = field.strip_prefix("lflag=") {
            let flags = u64::from_str_radix(digits, 16).expect("the flags are hexadecimal");
            fields.push(format!("lflag={:x}", flags & !PENDIN));
        } else {
            fields.push(field.to_string());
        }
    }
    fields.join(":")
}

#[test]
fn only_the_pending_input_flag_is_ignored_in_the_settings_of_macos() {
    let settings = without_pending_input_flag("gfmt1:cflag=4b00:lflag=200005cb:oflag=3");

    assert_eq!(settings, "gfmt1:cflag=4b00:lflag=5cb:oflag=3");
}

#[test]
fn the_terminal_is_restored_however_the_client_ends() {
    let fixture = PromptFixture::new();

    // The script survives Ctrl-C, and prints the terminal's settings before and after the client
    // runs. Its second line of output is the client's process id, because `exec` keeps the id.
    let client = shell_quote(format!("echo $$; exec {}", fixture.client_command()));
    let script = format!("trap : INT; stty -g; sh -c {client}; echo ended; stty -g");

    for ending in [Ending::Quit, Ending::CtrlCAtPrompt, Ending::CtrlCDuringCommand, Ending::Sigterm]
    {
        let mut terminal = Terminal::start_with_width(&script, COLUMNS);
        wait_for_first_prompt(&mut terminal);
        let client_pid = terminal.shown.lines().nth(1).unwrap().parse().unwrap();

        match ending {
            Ending::Quit => terminal.type_keys("QUIT\r"),
            Ending::CtrlCAtPrompt => terminal.type_keys(CTRL_C),
            Ending::CtrlCDuringCommand => {
                terminal.type_keys(&format!("{BLOCKING_COMMAND}\r"));
                wait_until_keys_send_signals(&terminal);
                terminal.type_keys(CTRL_C);
            }
            Ending::Sigterm => signal(client_pid, "TERM"),
        }
        let shown = terminal.finish();

        let settings_before = shown.lines().next().map(without_pending_input_flag);
        let settings_after = shown.lines().last().map(without_pending_input_flag);
        assert_eq!(settings_before, settings_after, "{ending:?}: {shown:?}");

        let are_markers_off = shown.rfind(PASTE_MARKERS_OFF) > shown.rfind(PASTE_MARKERS_ON);
        assert!(are_markers_off, "{ending:?}: {shown:?}");
    }
}

/// A shell abandons a loop or a script only if Ctrl-C has killed its command. To the shell, an exit
/// code of 130 means that the command has dealt with the signal.
#[test]
fn the_parent_sees_the_signal_that_ends_the_client() {
    require!(have("python3", "python3"));
    let fixture = PromptFixture::new();

    // A shell's `$?` cannot tell the two apart. Python reports signal N as -N.
    let parent = "import signal, subprocess, sys; \
                  signal.signal(signal.SIGINT, lambda *_: None); \
                  print('status', subprocess.call(sys.argv[1:]))";
    let script = format!("exec python3 -c {} {}", shell_quote(parent), fixture.client_command());
    let mut terminal = Terminal::start_with_width(&script, COLUMNS);
    wait_for_first_prompt(&mut terminal);

    terminal.type_line(BLOCKING_COMMAND);
    wait_until_keys_send_signals(&terminal);
    terminal.type_keys(CTRL_C);

    terminal.wait_for("status -2\n");
}

/// The first process of a container has PID 1, which the kernel shields from the default effect of
/// a signal. So the client has to exit by itself.
#[test]
fn ctrl_c_ends_a_client_that_is_pid_1_and_restores_the_terminal() {
    require!(have_pid_namespace());
    let fixture = PromptFixture::new();
    let mut terminal = start_as_pid_1(&fixture.client_command());
    wait_for_first_prompt(&mut terminal);

    terminal.type_line(BLOCKING_COMMAND);
    wait_until_keys_send_signals(&terminal);
    terminal.type_keys(CTRL_C);

    terminal.wait_for("exit code 130\n");
    let shown = terminal.finish();
    let settings_before = shown.lines().next();
    let settings_after = shown.lines().last();
    assert_eq!(settings_before, settings_after, "{shown:?}");
}

/// Without a prompt, the client never enters raw mode, and has no terminal to protect.
#[test]
fn ctrl_c_ends_a_single_command_of_a_client_that_is_pid_1() {
    require!(have_pid_namespace());
    let fixture = PromptFixture::new();
    let mut observer = fixture.server.connect();
    let mut terminal = start_as_pid_1(&format!("{} {BLOCKING_COMMAND}", fixture.client_command()));

    wait_until("the client has connected", || observer.info("connected_clients") == "2");
    terminal.type_keys(CTRL_C);

    terminal.wait_for("exit code 130\n");
}

#[test]
fn a_stopped_client_gives_back_the_terminal_and_can_be_killed() {
    require!(have("bash", "bash") && have("dash", "dash") && have("ps", "procps"));
    let fixture = PromptFixture::new();

    // Unlike bash, dash neither repairs the terminal, nor continues a job that it signals.
    for (shell, kill) in [("bash --norc -i", "kill %1"), ("dash -i", "kill %1; bg")] {
        for stop in STOPS {
            let mut job = ShellWithClient::start(shell, &fixture);

            // No process can handle `SIGSTOP`, so the client has no chance to clean up.
            job.stop_client(stop);
            if stop != Stop::Signal("STOP") {
                assert!(job.is_terminal_normal(), "{shell}, {stop:?}");
            }

            job.terminal.type_keys(&format!("{kill}\r"));
            wait_until("the client has ended", || job.has_client_ended());
            wait_until("the terminal is normal", || job.is_terminal_normal());
        }
    }
}

/// A handler on another thread would race with the prompt. The test above rarely hits that race.
#[test]
fn only_the_thread_of_the_prompt_handles_signals() {
    require!(have("dash", "dash") && have_proc("blocked signals"));
    let fixture = PromptFixture::new();
    let job = ShellWithClient::start("dash -i", &fixture);

    let mut handling_threads = Vec::new();
    for thread in fs::read_dir(format!("/proc/{}/task", job.client_pid)).unwrap().flatten() {
        if !blocks_sigterm(&thread.path()) {
            handling_threads.push(thread.file_name());
        }
    }

    // The prompt runs on the main thread, whose id is that of the process.
    assert_eq!(handling_threads, [job.client_pid.to_string().as_str()]);
}

/// Outside raw mode, the terminal would truncate the long line.
#[test]
fn a_continued_client_returns_to_raw_mode() {
    require!(have("bash", "bash") && have("dash", "dash"));
    const REDRAWN_PROMPT: &str = "> \x1b[J";
    let fixture = PromptFixture::new();
    let value = "x".repeat(6_000);

    for shell in ["bash --norc -i", "dash -i"] {
        for stop in STOPS {
            let mut job = ShellWithClient::start(shell, &fixture);
            job.stop_client(stop);

            job.terminal.type_keys("fg\r");

            if stop == Stop::CtrlZDuringCommand {
                // The command still blocks, so there is no prompt at which to type.
                wait_until("the terminal is raw", || {
                    job.terminal.run_stty("-a").contains("-iexten")
                });
            } else {
                job.terminal.wait_for(REDRAWN_PROMPT);
                job.terminal.type_keys(&format!("SET long {value}\rSTRLEN long\r"));
                job.terminal.wait_for("Response: 6000");
            }
        }
    }
}

/// The ways in which a client can end.
#[derive(Clone, Copy, Debug)]
enum Ending {
    Quit,
    CtrlCAtPrompt,
    CtrlCDuringCommand,
    Sigterm,
}

/// The ways in which a client can be stopped.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Stop {
    CtrlZAtPrompt,
    CtrlZDuringCommand,
    Signal(&'static str),
}

/// An interactive shell in which the client is a job.
struct ShellWithClient {
    terminal: Terminal,
    client_pid: u32,
    /// The terminal's settings before the client started, as `stty -g` prints them.
    normal_settings: String,
}

impl ShellWithClient {
    /// Starts `shell` in a new terminal, starts the client in it, and waits for its prompt.
    fn start(shell: &str, fixture: &PromptFixture) -> ShellWithClient {
        let shell = format!("exec env PS1=shell: HISTFILE=/dev/null {shell}");
        let mut terminal = Terminal::start_with_width(&shell, 200);
        terminal.wait_for("shell:");
        let normal_settings = without_pending_input_flag(&terminal.run_stty("-g"));

        let pid_file = fixture.home.path().join("pid");
        let client = format!(
            "echo $$ >{}; exec {}",
            shell_quote(pid_file.display()),
            fixture.client_command()
        );
        terminal.type_line(&format!("sh -c {}", shell_quote(client)));
        wait_for_first_prompt(&mut terminal);

        let client_pid = fs::read_to_string(pid_file).unwrap().trim().parse().unwrap();
        ShellWithClient { terminal, client_pid, normal_settings }
    }

    /// Returns whether the terminal has the settings that it had before the client started.
    fn is_terminal_normal(&self) -> bool {
        without_pending_input_flag(&self.terminal.run_stty("-g")) == self.normal_settings
    }

    /// Stops the client, and waits for the shell's prompt.
    fn stop_client(&mut self, stop: Stop) {
        match stop {
            Stop::CtrlZAtPrompt => self.terminal.type_keys(CTRL_Z),
            Stop::CtrlZDuringCommand => {
                self.terminal.type_line(BLOCKING_COMMAND);
                wait_until_keys_send_signals(&self.terminal);
                self.terminal.type_keys(CTRL_Z);
            }
            Stop::Signal(name) => signal(self.client_pid, name),
        }

        // The shell reports the job by its number. The word after it is "Stopped" on Linux, but can
        // be "Suspended" on macOS.
        self.terminal.wait_for("[1]");
        self.terminal.wait_for("shell:");
    }

    /// Returns whether the client is gone, or is a zombie that the shell has not reaped yet.
    fn has_client_ended(&self) -> bool {
        let mut ps = command_from(format!("ps -o stat= -p {}", self.client_pid));
        let state = run(&mut ps, "").stdout;
        state.trim().is_empty() || state.contains('Z')
    }
}

/// Runs `command` as PID 1 in a new terminal, and then prints its exit code. The first and the last
/// line of the output are the terminal's settings.
fn start_as_pid_1(command: &str) -> Terminal {
    let script = format!("trap : INT; stty -g; {AS_PID_1} {command}; echo exit code $?; stty -g");
    Terminal::start_with_width(&script, COLUMNS)
}

/// Waits until Ctrl-C and Ctrl-Z send signals, as they do while a command runs. At the prompt, the
/// line editor reads them as ordinary bytes.
#[track_caller]
fn wait_until_keys_send_signals(terminal: &Terminal) {
    wait_until("the keys send signals", || !terminal.run_stty("-a").contains("-isig"));
}

/// Returns whether the thread with this directory in `/proc` blocks `SIGTERM`.
fn blocks_sigterm(thread_dir: &Path) -> bool {
    // `SIGTERM` is signal 15, and the mask begins with signal 1.
    const SIGTERM_BIT: u64 = 1 << 14;

    let status = fs::read_to_string(thread_dir.join("status")).unwrap();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigBlk:")).unwrap();
    u64::from_str_radix(mask.trim(), 16).unwrap() & SIGTERM_BIT != 0
}
