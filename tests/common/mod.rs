//! What the tests share: real servers in their own processes, raw sockets, waiting with a deadline.
#![allow(dead_code, unused_imports, unused_macros)] // Each test file uses its part.

pub mod browser;
pub mod clients;
pub mod cluster;
pub mod disk;
pub mod http;
pub mod measure;
pub mod network;
pub mod raft;
pub mod redis;
pub mod released;
pub mod slow;
mod transcript;

use std::fmt::Debug;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::sync::{Arc, Mutex, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use kvstore::config::Configuration;
use kvstore::node::Node;
use kvstore::random::Random;
use kvstore::server::NodeServer;
pub use transcript::{assert_like, is_like, steps, words};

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

/// A server process on a free port; killed when dropped.
#[derive(Debug)]
pub struct Server {
    /// Where tests reach it; one on a machine of its own is not at `127.0.0.1`.
    pub host: String,
    pub port: u16,
    /// What it printed until it served.
    pub printed: String,
    child: Child,
    log: Arc<Mutex<String>>,
}

impl Server {
    /// Starts a server with these options.
    pub fn start(options: &[&str]) -> Server {
        Server::start_on(0, options, &[])
    }

    /// Starts a server that requires a password.
    pub fn with_password(password: &str, options: &[&str]) -> Server {
        Server::start_on(0, options, &[("KVSTORE_PASSWORD", password)])
    }

    /// Starts a server with options and environment variables on a port (0: any).
    pub fn start_on(port: u16, options: &[&str], variables: &[(&str, &str)]) -> Server {
        let mut command = Command::new(binary());
        command.envs(variables.iter().copied());
        Server::serve(command, port, options)
    }

    /// Starts a server of any version on a port (0: any).
    pub fn of(program: &Path, port: u16, options: &[&str]) -> Server {
        Server::serve(Command::new(program), port, options)
    }

    fn serve(mut command: Command, port: u16, options: &[&str]) -> Server {
        command.arg("server").arg(port.to_string()).args(options);
        Server::spawn(command).unwrap_or_else(|log| panic!("the server did not start: {log}"))
    }

    /// Starts a server by any command that ends in one; its log if it ends before it serves.
    pub fn spawn(mut command: Command) -> Result<Server, String> {
        raise_descriptor_limit();
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().expect("the server can be run");
        let log = Arc::new(Mutex::new(String::new()));
        let (stderr, copy) = (child.stderr.take().expect("piped"), Arc::clone(&log));
        let reader = thread::spawn(move || {
            for line in BufReader::new(stderr).lines().map_while(Result::ok) {
                let mut log = copy.lock().unwrap();
                log.push_str(&line);
                log.push('\n');
            }
        });
        let mut stdout = BufReader::new(child.stdout.take().expect("piped"));
        let (mut line, mut printed) = (String::new(), String::new());
        while stdout.read_line(&mut line).expect("the server prints text") > 0 {
            printed.push_str(&line);
            if let Some(port) = line.trim().strip_prefix("Server started on port ") {
                let port = port.parse().expect("a port number");
                // Keep reading, so that the server never writes to a closed or full pipe.
                thread::spawn(move || stdout.read_to_string(&mut String::new()));
                let host = "127.0.0.1".into();
                return Ok(Server { host, port, printed, child, log });
            }
            line.clear();
        }
        let status = child.wait().expect("it ended");
        // The reader of stderr ends with the pipe: then all last words are there.
        reader.join().expect("read");
        let said = log.lock().unwrap().clone();
        Err(format!("{status}: {said}"))
    }

    /// `host:port`.
    pub fn address(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }

    /// A raw connection.
    pub fn connect(&self) -> Wire {
        Wire::connect_to(&self.address())
    }

    /// Writes until a `--max-memory` of about 1 MiB leaves no room for the smallest value.
    pub fn fill_memory(&self) {
        let mut wire = self.connect();
        for len in [100_000, 1_000, 1] {
            let value = "x".repeat(len);
            let is_refused = |key| wire.query(&format!("SET {len}-{key} {value}")) != "+OK";
            assert!((0..200).any(is_refused), "the server has no memory limit");
        }
    }

    /// Waits until the server has logged this: it may have done something before its words arrive
    /// here.
    #[track_caller]
    pub fn wait_for_log(&self, words: &str) {
        poll(&format!("the log says '{words}'"), || self.log().contains(words).then_some(()));
    }

    /// What the server logged so far.
    pub fn log(&self) -> String {
        self.log.lock().unwrap().clone()
    }

    /// The process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// `kill -9`, and waits for the end.
    pub fn kill(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// The exit code, once the process has ended.
    pub fn exit_code(&mut self) -> Option<i32> {
        poll("the server ends", || self.child.try_wait().expect("its state")).code()
    }

    /// Whether the process still runs.
    pub fn is_running(&mut self) -> bool {
        self.child.try_wait().expect("its state").is_none()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
        if thread::panicking() {
            eprintln!("--- log of the server on port {} ---\n{}", self.port, self.log());
        }
    }
}

/// Starts a server in this process, for limits that no option sets. Returns its port.
pub fn serve(configuration: Configuration) -> u16 {
    let node = Node::new(Configuration { port: 0, ..configuration });
    NodeServer::start(node).expect("it starts").address.port()
}

/// Handles each connection to a new port in a thread, until this process ends. Returns the port.
pub fn listen(handle: impl Fn(TcpStream) + Clone + Send + 'static) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = listener.local_addr().expect("an address").port();
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let handle = handle.clone();
            thread::spawn(move || handle(stream));
        }
    });
    port
}

/// Raises this process's soft limit of open files, which servers inherit, as `run_server.sh` does:
/// with the usual 1,024 a server says at its start that it takes fewer connections.
pub fn raise_descriptor_limit() {
    static RAISED: OnceLock<()> = OnceLock::new();
    RAISED.get_or_init(|| drop(rlimit::increase_nofile_limit(65_536)));
}

/// Sends a signal to a process. By the shell: the program `kill` is in a package that a base system
/// lacks.
pub fn signal(pid: u32, name: &str) {
    let status = Command::new("sh").args(["-c", &format!("kill -{name} {pid}")]).status();
    assert!(status.expect("a shell").success(), "kill -{name} {pid}");
    if name == "STOP" {
        // On a busy machine, its threads may go on until one of them has run with the signal.
        poll("all threads have stopped", || has_stopped(pid).then_some(()));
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

/// A raw TCP connection with time limits.
#[derive(Debug)]
pub struct Wire {
    pub stream: TcpStream,
}

impl Wire {
    pub fn connect(port: u16) -> Wire {
        Wire::connect_to(&format!("127.0.0.1:{port}"))
    }

    fn connect_to(address: &str) -> Wire {
        let stream = TcpStream::connect(address).expect("the server accepts");
        stream.set_read_timeout(Some(SOON)).unwrap();
        stream.set_write_timeout(Some(SOON)).unwrap();
        stream.set_nodelay(true).unwrap();
        Wire { stream }
    }

    pub fn send(&mut self, bytes: impl AsRef<[u8]>) {
        self.stream.write_all(bytes.as_ref()).expect("the server reads");
    }

    /// Reads exactly as many bytes as `expected` has and compares.
    #[track_caller]
    pub fn expect(&mut self, expected: impl AsRef<[u8]>) {
        let expected = expected.as_ref();
        let mut bytes = vec![0; expected.len()];
        let mut len = 0;
        while len < bytes.len() {
            match self.read(&mut bytes[len..]) {
                Ok(0) => break,
                Ok(more) => len += more,
                Err(error) => panic!("after '{}': {error}", bytes[..len].escape_ascii()),
            }
        }
        if bytes[..len] != *expected {
            let [got, expected] = [&bytes[..len], expected].map(|it| it.escape_ascii().to_string());
            assert_eq!(got, expected);
        }
    }

    /// Sends a request and compares the reply.
    #[track_caller]
    pub fn ask(&mut self, request: impl AsRef<[u8]>, expected: impl AsRef<[u8]>) {
        self.send(request);
        self.expect(expected);
    }

    /// Reads what is there, or waits for it, also after a signal.
    fn read(&mut self, bytes: &mut [u8]) -> std::io::Result<usize> {
        loop {
            match self.stream.read(bytes) {
                Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
                result => return result,
            }
        }
    }

    /// Reads a line, without its end, and nothing behind it.
    pub fn line(&mut self) -> String {
        let line = self.raw_line();
        let line = line.strip_suffix(b"\n").unwrap_or(&line);
        String::from_utf8_lossy(line.strip_suffix(b"\r").unwrap_or(line)).into_owned()
    }

    fn raw_line(&mut self) -> Vec<u8> {
        let (mut line, mut piece) = (Vec::new(), [0; 4 * 1024]);
        while !line.ends_with(b"\n") {
            let there = match self.stream.peek(&mut piece) {
                Err(error) if error.kind() == std::io::ErrorKind::Interrupted => continue,
                there => there.expect("a line comes"),
            };
            let end = piece[..there].iter().position(|byte| *byte == b'\n');
            let len =
                self.read(&mut piece[..end.map_or(there, |end| end + 1)]).expect("it is there");
            if len == 0 {
                break;
            }
            line.extend_from_slice(&piece[..len]);
        }
        line
    }

    /// Reads until the last bytes are these.
    pub fn read_until(&mut self, end: &[u8]) {
        let (mut bytes, mut piece) = (Vec::new(), [0; 64 * 1024]);
        while !bytes.ends_with(end) {
            let len = self.read(&mut piece).expect("a reply");
            assert!(len > 0, "closed");
            bytes.extend_from_slice(&piece[..len]);
        }
    }

    /// Reads until the server closes the connection.
    pub fn rest(&mut self) -> Vec<u8> {
        let mut bytes = Vec::new();
        match self.stream.read_to_end(&mut bytes) {
            Ok(_) => bytes,
            Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => bytes,
            Err(error) => panic!("not closed after '{}': {error}", bytes.escape_ascii()),
        }
    }

    /// Sends as much as the server takes, and returns all that it sends before it closes.
    pub fn last_words(mut self, request: impl AsRef<[u8]>) -> String {
        let _ = self.stream.write_all(request.as_ref());
        String::from_utf8_lossy(&self.rest()).into_owned()
    }

    /// Says that nothing more will be sent.
    pub fn finish(&mut self) {
        self.stream.shutdown(std::net::Shutdown::Write).unwrap();
    }
}

/// A request in RESP.
pub use kvstore::client::encode as resp;

/// Requests of words without spaces, with `; ` between them.
pub fn request(line: &str) -> Vec<u8> {
    let one = |line: &str| resp(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>());
    line.split("; ").flat_map(one).collect()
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

/// The seed of a random test: `SEED`, or 1.
pub fn seed() -> u64 {
    std::env::var("SEED").map_or(1, |seed| seed.parse().expect("a number"))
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

/// A program at a terminal: what a person would see and type. Uses `script` (util-linux).
#[derive(Debug)]
pub struct Terminal {
    program: Program,
    keyboard: std::process::ChildStdin,
    screen: Receiver<u8>,
    /// Everything shown so far, with plain line ends.
    pub shown: String,
    /// How much was shown when the last line was typed.
    typed_at: usize,
}

impl Terminal {
    /// Starts a shell command at a terminal.
    pub fn start(command: &str) -> Terminal {
        // A shell without job control starts what is in the background with Ctrl-C ignored, `nohup`
        // also with the end of the terminal, and a program inherits that.
        let mut script = Command::new("env");
        script.args(["--default-signal=HUP,INT,QUIT", "script", "-qfec", command, "/dev/null"]);
        // `script` takes the shell of whoever runs the tests, which may be any or none.
        script.env("SHELL", "/bin/sh").env("TERM", "dumb");
        let mut child = script
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .expect("script runs");
        let keyboard = child.stdin.take().expect("piped");
        let stdout = child.stdout.take().expect("piped");
        let (sender, screen) = channel();
        thread::spawn(move || {
            BufReader::new(stdout)
                .bytes()
                .map_while(Result::ok)
                .try_for_each(|byte| sender.send(byte))
        });
        Terminal { program: Program(child), keyboard, screen, shown: String::new(), typed_at: 0 }
    }

    /// Starts [`binary`] with these arguments at a terminal.
    pub fn of_kvstore(arguments: &str) -> Terminal {
        Terminal::start(&format!("{} {arguments}", quoted(binary().display())))
    }

    /// Types a line at the next prompt of `kvstore client`.
    #[track_caller]
    pub fn enter(&mut self, line: &str) {
        self.wait_for("\n> ");
        self.type_line(line);
    }

    /// Types a line.
    pub fn type_line(&mut self, line: &str) {
        self.typed_at = self.shown.len();
        self.keyboard.write_all(format!("{line}\n").as_bytes()).expect("somebody reads");
    }

    /// Presses keys.
    pub fn type_keys(&mut self, keys: &str) {
        self.keyboard.write_all(keys.as_bytes()).expect("somebody reads");
    }

    /// Whether the program still runs.
    pub fn is_running(&mut self) -> bool {
        self.program.0.try_wait().expect("its state").is_none()
    }

    /// Waits until something was shown since the last line was typed, and it ends with `end`.
    #[track_caller]
    pub fn wait_for(&mut self, end: &str) {
        let deadline = Instant::now() + SOON;
        while !self.shown[self.typed_at..].ends_with(end) {
            match self.screen.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
                Ok(b'\r') => {}
                Ok(byte) => self.shown.push(char::from(byte)),
                Err(error) => panic!("never showed {end:?} ({error}): {:?}", self.shown),
            }
        }
    }

    /// The rest of what is shown, to the end of the program.
    pub fn finish(mut self) -> String {
        loop {
            // A line of several commands may show nothing until the last one ends.
            match self.screen.recv_timeout(3 * SOON) {
                Ok(b'\r') => {}
                Ok(byte) => self.shown.push(char::from(byte)),
                Err(RecvTimeoutError::Disconnected) => break,
                Err(RecvTimeoutError::Timeout) => panic!("it does not end: {:?}", self.shown),
            }
        }
        let _ = self.program.0.wait();
        std::mem::take(&mut self.shown)
    }
}
