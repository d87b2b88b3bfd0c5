//! What the tests share. `use crate::common::*` brings all that most of them need.
//!
//! [`Node`] starts servers, a [`Wire`] talks to them, and [`wait_until`] waits for a state.
#![allow(dead_code, unused_imports, unused_macros)] // Each test file uses its part.

pub mod browser;
mod clients;
mod cluster;
pub mod disk;
pub mod http;
mod measure;
pub mod network;
mod raft;
mod redis;
pub mod released;
mod server;
mod slow;
mod terminal;
mod transcript;
mod wire;

pub use std::fmt::Debug;
pub use std::io::{BufRead, BufReader, Read, Write};
pub use std::net::{Shutdown, TcpListener, TcpStream};
pub use std::os::unix::fs::{PermissionsExt, symlink};
pub use std::path::{Path, PathBuf};
pub use std::process::{Child, Command, Stdio};
pub use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
pub use std::sync::{Arc, Mutex, OnceLock};
pub use std::time::{Duration, Instant};
pub use std::{fs, thread};

pub use kvstore::client::{Client, Response, SILENCE_TIMEOUT, encode as resp};
pub use kvstore::config::{Configuration, Limits};
pub use kvstore::{random::Random, server::NodeServer};
pub use tempfile::TempDir;

pub use self::{clients::*, cluster::*, disk::Tmpfs, measure::*, raft::*, redis::*};
pub use self::{server::*, slow::*, terminal::*, transcript::*, wire::*};

pub const MIB: usize = 1 << 20;

/// Longest wait for anything that should happen soon; generous, as machines may be loaded, and some
/// clients look for new nodes only every 30 s.
pub const SOON: Duration = Duration::from_secs(60);

/// The program that cargo has built with these tests. The figures of `tests/speed.rs` are those of
/// a release, which is built if it is not up to date.
pub fn binary() -> &'static Path {
    static RELEASE: OnceLock<PathBuf> = OnceLock::new();
    if env!("CARGO_CRATE_NAME") == "speed" {
        return RELEASE.get_or_init(|| build(repository(), target_folder(), "release", &[]));
    }
    Path::new(env!("CARGO_BIN_EXE_kvstore"))
}

/// [`binary`] with these [`words`] as arguments, and without the user's own `KVSTORE_` variables.
pub fn kvstore(arguments: impl AsRef<str>) -> Command {
    let mut command = Command::new(binary());
    for (name, _) in std::env::vars_os() {
        if name.as_encoded_bytes().starts_with(b"KVSTORE_") {
            command.env_remove(name);
        }
    }
    command.args(words(arguments.as_ref()));
    command
}

/// Runs [`kvstore`] to its end, without input.
pub fn run_kvstore(arguments: impl AsRef<str>) -> Output {
    run(&mut kvstore(arguments), "")
}

/// Runs one command with `kvstore client`.
pub fn run_client(port: u16, command: &str) -> Output {
    run_kvstore(format!("client localhost {port} {command}"))
}

/// The target directory of this run.
fn target_folder() -> &'static Path {
    // `target/debug/kvstore` shows it.
    let debug = Path::new(env!("CARGO_BIN_EXE_kvstore"));
    debug.parent().and_then(Path::parent).expect("a target directory")
}

/// The program of these sources, built with a profile if it is not up to date.
fn build(sources: &Path, target: &Path, profile: &str, variables: &[(&str, &str)]) -> PathBuf {
    let mut build = Command::new(env!("CARGO"));
    build.args(["build", "--bin=kvstore", "--quiet", "--profile", profile, "--manifest-path"]);
    build.arg(sources.join("Cargo.toml")).arg("--target-dir").arg(target);
    let status = build.envs(variables.iter().copied()).status().expect("cargo runs");
    assert!(status.success(), "the build failed");
    target.join(profile).join("kvstore")
}

/// A folder with `run_server.sh` and `run_client.sh`, where [`binary`] is the release that they
/// have compiled.
pub fn folder_with_scripts() -> tempfile::TempDir {
    let folder = tempfile::Builder::new().prefix("a folder ").tempdir().expect("a folder");
    let at = |name: &str| folder.path().join(name);
    for script in ["run_server.sh", "run_client.sh"] {
        std::fs::copy(repository().join(script), at(script)).expect("copied");
    }
    for name in ["src", "Cargo.toml"] {
        symlink(repository().join(name), at(name)).expect("linked");
    }
    std::fs::create_dir_all(at("target/release")).expect("made");
    symlink(binary(), at("target/release/kvstore")).expect("linked");
    std::fs::write(at("target/last_compiled"), "").expect("written");
    folder
}

/// The top of the source tree.
pub fn repository() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// The blocks of a kind, such as `rust`, on a page such as `README.md`.
pub fn blocks(page: &str, kind: &str) -> Vec<String> {
    let text = std::fs::read_to_string(repository().join(page)).expect("a page");
    let start = format!("\n```{kind}\n");
    let blocks = text.split(&start).skip(1);
    blocks.filter_map(|rest| Some(rest.split_once("```")?.0.to_string())).collect()
}

/// Sends a signal to a process. By the shell: the program `kill` is in a package that a base system
/// lacks.
pub fn signal(pid: u32, name: &str) {
    let status = Command::new("sh").args(["-c", &format!("kill -{name} {pid}")]).status();
    assert!(status.expect("a shell").success(), "kill -{name} {pid}");
    if name == "STOP" {
        // On a busy machine, its threads may go on until one of them has run with the signal.
        wait_until("all threads have stopped", || has_stopped(pid));
    }
}

fn has_stopped(pid: u32) -> bool {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).expect("Linux");
    threads.flatten().all(|thread| {
        let stat = std::fs::read_to_string(thread.path().join("stat")).unwrap_or_default();
        stat.rsplit(')').next().is_some_and(|rest| rest.starts_with(" T"))
    })
}

/// Quotes a word for the shell.
pub fn quoted(word: impl std::fmt::Display) -> String {
    format!("'{}'", word.to_string().replace('\'', "'\\''"))
}

/// A program in the background; killed when dropped.
#[derive(Debug)]
pub struct Program(pub Child);

impl Drop for Program {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Asks again and again until there is an answer, less often the longer it takes; fails after
/// [`SOON`].
#[track_caller]
pub fn poll<T>(what: &str, mut ask: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(answer) = ask() {
            return answer;
        }
        let waited = start.elapsed();
        assert!(waited < SOON, "did not happen in {SOON:?}: {what}");
        thread::sleep((waited / 20).clamp(Duration::from_millis(5), Duration::from_millis(100)));
    }
}

/// [`poll`]s until a condition holds.
#[track_caller]
pub fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    poll(what, || holds().then_some(()));
}

/// The seed of a random test: `SEED`, or this one.
pub fn seed_or(default: u64) -> u64 {
    std::env::var("SEED").map_or(default, |seed| seed.parse().expect("SEED is a number"))
}

/// One of these, at random.
pub fn pick<T: Copy>(random: &mut Random, from: &[T]) -> T {
    from[random.below(from.len() as u64) as usize]
}

/// Ends a test if the machine lacks something. The condition, such as [`have`], reports the skip.
macro_rules! require {
    ($condition:expr) => {
        if !$condition {
            return;
        }
    };
}
pub(crate) use require;

/// A test for each program of others: its name, whether the program is there, and what drives it.
macro_rules! programs {
    ($($name:ident if $is_there:expr => $drive:expr;)*) => {$(
        #[test]
        #[ignore = "drives a program that a base system lacks"]
        fn $name() {
            require!($is_there);
            $drive;
        }
    )*};
}
pub(crate) use programs;

/// Whether a test can use a program. If not, says so where the test runner does not hide it; in CI
/// a check that cannot run is a failure.
pub fn have(program: &str, package: &str) -> bool {
    let found = std::env::var_os("PATH").is_some_and(|path| {
        std::env::split_paths(&path).any(|folder| folder.join(program).is_file())
    });
    if !found {
        skip(&format!("{program} is not installed (Debian: {package})"));
    }
    found
}

/// Where `.ci/run` installs the clients that tests drive.
pub fn clients_folder() -> PathBuf {
    std::env::var_os("TEST_CLIENTS")
        .map_or_else(|| repository().join("target").join("clients"), PathBuf::from)
}

/// Says that a check is left out.
pub fn skip(reason: &str) {
    assert!(!is_ci(), "in CI every check must run: {reason}");
    let name = thread::current().name().unwrap_or("test").to_string();
    // Not eprintln!: the test runner would hide it.
    let _ = writeln!(std::io::stderr(), "SKIPPED {name}: {reason}");
}

/// Whether this is CI, where nothing may be skipped.
pub fn is_ci() -> bool {
    std::env::var("CI").is_ok_and(|value| value == "true")
}

/// What a command printed, and its exit code.
#[derive(Debug, PartialEq, Eq)]
pub struct Output {
    pub stdout: String,
    pub stderr: String,
    pub code: Option<i32>,
}

impl Output {
    /// Waits for the end of a program that [`spawn`] started.
    pub fn of(child: Child) -> Output {
        let output = child.wait_with_output().expect("it ends");
        Output {
            stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
            code: output.status.code(),
        }
    }

    /// Fails unless the program exited with this code, and its output [`is_like`] these patterns.
    #[track_caller]
    pub fn expect(&self, code: i32, stdout: &str, stderr: &str) {
        let matches = is_like(&self.stdout, stdout) && is_like(&self.stderr, stderr);
        let expected = (code, stdout, stderr);
        assert!(self.code == Some(code) && matches, "expected {expected:?}, got {self:?}");
    }

    /// The standard output of a program that must have succeeded.
    #[track_caller]
    pub fn success(self) -> String {
        self.expect(0, "…", "…");
        self.stdout
    }
}

/// Starts a command with pipes for its input and output.
pub fn spawn(command: &mut Command) -> Child {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command.spawn().unwrap_or_else(|error| panic!("cannot run {command:?}: {error}"))
}

/// The lines that a program writes into a pipe.
pub fn lines_of(pipe: Option<impl Read>) -> impl Iterator<Item = String> {
    BufReader::new(pipe.expect("piped")).lines().map_while(Result::ok)
}

/// Runs a command to its end with this input.
pub fn run(command: &mut Command, input: impl AsRef<[u8]>) -> Output {
    let mut child = spawn(command);
    let mut stdin = child.stdin.take().expect("piped");
    let input = input.as_ref().to_vec();
    // In a thread, as the program may print before it has read everything; it may also not read at
    // all.
    let writer = thread::spawn(move || drop(stdin.write_all(&input)));
    let output = Output::of(child);
    writer.join().expect("written");
    output
}

/// Writes a file with these permissions.
pub fn write_with_mode(path: &Path, text: &str, mode: u32) {
    std::fs::write(path, text).expect("written");
    std::fs::set_permissions(path, PermissionsExt::from_mode(mode)).expect("permitted");
}

/// User and system time a process has used.
pub fn cpu_time(pid: u32) -> Duration {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).expect("Linux");
    let fields: Vec<&str> = stat.rsplit(") ").next().expect("fields").split(' ').collect();
    let ticks: u64 =
        fields[11..13].iter().map(|ticks| ticks.parse::<u64>().expect("a number")).sum();
    Duration::from_millis(ticks * 10)
}

/// How many descriptors a process has open.
pub fn descriptors(pid: u32) -> usize {
    std::fs::read_dir(format!("/proc/{pid}/fd")).expect("Linux").count()
}

/// Resident memory of a process, in bytes.
pub fn resident_bytes(pid: u32) -> u64 {
    let statm = std::fs::read_to_string(format!("/proc/{pid}/statm")).expect("Linux");
    statm.split(' ').nth(1).and_then(|pages| pages.parse::<u64>().ok()).expect("a number") * 4096
}

/// Shows a value in a failure without flooding the screen.
pub fn short(value: &impl Debug) -> String {
    let mut text = format!("{value:?}");
    text.truncate(300);
    text
}
