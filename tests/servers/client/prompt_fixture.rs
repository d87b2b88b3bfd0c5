//! Runs the line editor of `kvstore client` in a pseudo-terminal, with a server and a home
//! directory of its own.

use std::path::PathBuf;

use tempfile::TempDir;

use crate::common::{Server, Terminal, binary, run_client, shell_quote};

/// The width of the terminal.
pub const COLUMNS: u16 = 80;

// What a terminal sends for these keys.
pub const LEFT: &str = "\x1b[D";
pub const UP: &str = "\x1b[A";
pub const BACKSPACE: &str = "\x7f";
pub const CTRL_C: &str = "\x03";
pub const CTRL_D: &str = "\x04";
pub const CTRL_R: &str = "\x12";
pub const CTRL_U: &str = "\x15";
pub const CTRL_Z: &str = "\x1a";
pub const ESCAPE: &str = "\x1b";

// What a terminal sends around pasted text, while paste markers are on.
pub const PASTE_START: &str = "\x1b[200~";
pub const PASTE_END: &str = "\x1b[201~";

// What the client sends before it edits a line, and when it gives up the terminal.
pub const PASTE_MARKERS_ON: &str = "\x1b[?2004h";
pub const PASTE_MARKERS_OFF: &str = "\x1b[?2004l";

/// A server, and the home directory of its user.
pub struct PromptFixture {
    pub server: Server,
    pub home: TempDir,
}

impl PromptFixture {
    /// Starts the server, and creates an empty home directory.
    pub fn new() -> PromptFixture {
        PromptFixture { server: Server::start(&[]), home: tempfile::tempdir().unwrap() }
    }

    /// Returns the shell command that starts the client.
    pub fn client_command(&self) -> String {
        let home = shell_quote(self.home.path().display());
        let program = shell_quote(binary().display());
        let port = self.server.port;
        format!("env HOME={home} KVSTORE_HISTORY_FILE= {program} client localhost {port}")
    }

    /// Starts the client, and waits for its prompt.
    pub fn open(&self) -> Terminal {
        let mut terminal = Terminal::start_with_width(&self.client_command(), COLUMNS);
        wait_for_first_prompt(&mut terminal);
        terminal
    }

    /// Types `keys` at a new prompt, leaves it, and returns everything that was shown.
    pub fn run_session(&self, keys: &str) -> String {
        let mut terminal = self.open();
        terminal.type_keys(&format!("{keys}{CTRL_D}"));
        terminal.finish()
    }

    /// Returns the value of `key`, which must exist.
    pub fn read_value(&self, key: &str) -> String {
        let output = run_client(self.server.port, &format!("GET {key}")).success();
        output.trim_end_matches('\n').to_string()
    }

    /// Returns the path at which the client saves its history.
    pub fn history_file(&self) -> PathBuf {
        self.home.path().join(".kvstore_history")
    }
}

/// Waits until a client that is starting has taken over the terminal, and shows its prompt.
#[track_caller]
pub fn wait_for_first_prompt(terminal: &mut Terminal) {
    terminal.wait_for(&format!("{PASTE_MARKERS_ON}> "));
}
