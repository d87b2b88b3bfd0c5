//! Runs servers as a user who has no other processes.
//!
//! The limit on threads counts all processes of a user, and does not apply to root. So a test of
//! that limit needs a user of its own.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::Path;
use std::process::{self, Command};
use std::sync::atomic::{AtomicU32, Ordering};

use tempfile::TempDir;

use super::{Server, binary, command_from, have, have_privilege, run};

const FIRST_USER_ID: u32 = 50_000;
const USERS_PER_PROCESS: u32 = 10;

static USER_COUNT: AtomicU32 = AtomicU32::new(0);

/// A user id, with a directory in which that user can run a copy of the program.
pub struct UnusedUser {
    id: u32,
    home: TempDir,
}

impl UnusedUser {
    /// Reports a skip and returns `None` if the test may not become another user.
    pub fn create() -> Option<UnusedUser> {
        let number = USER_COUNT.fetch_add(1, Ordering::Relaxed);
        let id = FIRST_USER_ID + process::id() % 1_000 * USERS_PER_PROCESS + number;
        let user = UnusedUser { id, home: TempDir::new().expect("create the directory") };

        let has_programs = have("setpriv", "util-linux") && have("prlimit", "util-linux");
        if !has_programs || !have_privilege("become another user", &mut user.command("true")) {
            return None;
        }

        // With `fs::copy`, a child that another test is starting could inherit the open file, and
        // running the copy would fail with "Text file busy".
        let program = user.home.path().join("kvstore");
        run(Command::new("cp").arg(binary()).arg(&program), "").success();
        fs::set_permissions(program, Permissions::from_mode(0o755)).expect("share the program");
        chown(&user.home, Some(id), None).expect("hand over the directory");
        Some(user)
    }

    /// Returns the directory in which this user's commands run.
    pub fn home(&self) -> &Path {
        self.home.path()
    }

    /// Returns a command that runs as this user, for whom the program is `./kvstore`.
    pub fn command(&self, line: &str) -> Command {
        let mut command =
            command_from(format!("setpriv --reuid {} --clear-groups {line}", self.id));
        command.current_dir(&self.home);
        command
    }

    /// Keeps a running server from starting a thread while it has `threads_max` or more.
    pub fn limit_threads(&self, server: &Server, threads_max: usize) {
        let line = format!("prlimit --pid {} --nproc={threads_max}", server.pid());
        run(&mut self.command(&line), "").success();
    }
}
