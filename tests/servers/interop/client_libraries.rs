//! Client libraries for many languages work with and without a password, and tell their caller when
//! a write has failed. Their test programs are in `tests/common/clients`. `.ci/run` installs the
//! libraries, and a test whose library is missing reports a skip.

use std::ffi::OsStr;
use std::io::Write;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::common::resp_mock::read_message;
use crate::common::{
    PHPREDIS_PROBE, RaftCluster, Server, WAIT_TIMEOUT, client_script, clients_folder, expect_ok,
    external_tests, have, have_client, have_library, have_module, listen, node_js, python, require,
    run, run_client_program, run_client_program_with, run_with_libraries, skip, start_in_memory,
    with_timeout,
};

// Commands that succeed only if their library is installed.
const RUBY_PROBE: [&str; 4] = ["ruby", "-rredis", "-e", "1"];
const PREDIS_PROBE: [&str; 3] = ["php", "-r", "require 'Predis/Autoloader.php';"];
const PERL_PROBE: [&str; 4] = ["perl", "-MRedis", "-e", "1"];
const HIREDIS_PROBE: [&str; 3] =
    ["sh", "-c", "echo '#include <hiredis/hiredis.h>' | cc -x c -c -o /dev/null -"];

external_tests! {
    redis_py if have_module("redis") => check_script(python(), "redis_py.py");
    valkey_glide if have_module("glide_sync") => check_script(python(), "valkey_glide.py");
    node_redis if have_client("node_modules/redis") => check_script(node_js(), "node_redis.mjs");
    ioredis if have_client("node_modules/ioredis") => check_script(node_js(), "ioredis.mjs");
    phpredis if have_library(&PHPREDIS_PROBE, "php-redis") => check_script("php", "phpredis.php");
    predis if have_library(&PREDIS_PROBE, "php-predis") => check_script("php", "predis.php");
    perl if have_library(&PERL_PROBE, "libredis-perl") => check_script("perl", "redis_pm.pl");
    ruby if have_library(&RUBY_PROBE, "ruby-redis") => check_script("ruby", "redis_rb.rb");
    // Like the original project's client, this one opens a connection for each line that it sends.
    the_original_client if have("javac", "default-jdk-headless") =>
        check_script("java", "OriginalClient.java");
}

#[test]
#[ignore = "drives a program that a base system lacks"]
fn hiredis() {
    require!(have("cc", "gcc") && have_library(&HIREDIS_PROBE, "libhiredis-dev"));

    let folder = tempfile::tempdir().expect("create a temporary directory");
    let program = folder.path().join("hiredis");
    let mut compiler = Command::new("cc");
    compiler.arg("-o").arg(&program).arg(client_script("hiredis.c")).arg("-lhiredis");
    run(&mut compiler, "").success();

    run_client_program(&[program.as_ref()]);
}

#[test]
#[ignore = "drives a program that a base system lacks"]
fn redigo() {
    require!(have("go", "golang-go"));
    let probe = run(&mut go_command(&["list", "github.com/gomodule/redigo/redis"]), "");
    if probe.code != Some(0) {
        skip("redigo is not installed (Debian: golang-github-gomodule-redigo-dev)");
        return;
    }

    let folder = tempfile::tempdir().expect("create a temporary directory");
    let program = folder.path().join("redigo");
    run(go_command(&["build", "-o"]).arg(&program).arg(client_script("redigo.go")), "").success();

    run_client_program(&[program.as_ref()]);
}

/// `.ci/run` has already built fred and its dependencies as a separate package, so this rebuilds
/// only the test program, if it has changed.
#[test]
#[ignore = "drives a program that a base system lacks"]
fn fred() {
    require!(have_client("fred"));

    let target = clients_folder().join("fred");
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["build", "--quiet", "--locked"]);
    cargo.arg("--manifest-path").arg(client_script(".fred/Cargo.toml"));
    cargo.arg("--target-dir").arg(&target);
    run(&mut cargo, "").success();

    // fred sends the password in an inline command, where the space in the usual one would end it.
    run_client_program_with("secret", &[target.join("debug/drive-fred").as_ref()]);
}

/// The libraries wrap `MULTI` and `EXEC` in their own functions. A node with a peer executes such a
/// transaction of plain writes, and a node at its memory limit refuses it.
#[test]
#[ignore = "drives a program that a base system lacks"]
fn a_refused_transaction_is_an_error_and_stores_nothing() {
    let [with_peer, _peer] = start_in_memory(&[]);
    let full = Server::start(&["--max-memory", "1MiB"]);
    full.fill_memory();

    for library in find_installed_libraries() {
        let name = library.name;

        let printed = library.write_once(with_peer.port, WriteMode::Transaction);
        assert_eq!(printed, "OK\n", "{name}");
        assert_eq!(with_peer.connect().query("DEL key"), ":1", "{name}");

        let printed = library.write_once(full.port, WriteMode::Transaction);
        assert!(printed.contains("error: "), "{name}: {printed}");
        // phpredis does not read the reply to `EXEC` if it is an error.
        assert!(printed.contains("memory") || name == "phpredis", "{name}: {printed}");
        assert_eq!(full.connect().query("GET key"), "nil", "{name}");
    }
}

/// redis-py extends and releases a lock with scripts.
#[test]
#[ignore = "drives a program that a base system lacks"]
fn redis_py_extends_a_lock_on_a_full_node() {
    const LIMIT: &str = "--max-memory=8KiB";

    require!(have_module("redis"));
    let single = Server::start(&[LIMIT]);
    let timeout = format!("--election-timeout={}", WAIT_TIMEOUT.as_millis());
    let cluster = RaftCluster::start_together(2, &[LIMIT, &timeout, "--request-timeout=60"]);

    for port in [single.port, cluster[cluster.leader()].port, cluster[cluster.follower()].port] {
        let script = client_script("full_node_lock.py");
        expect_ok(with_timeout(python()).arg(script).arg(port.to_string()));
    }
}

/// Some libraries resend a write when its reply is lost. It may then be applied twice, with another
/// client's write in between. `src/book/manual/retries.md` explains how to turn that off.
#[test]
#[ignore = "drives a program that a base system lacks"]
fn a_write_without_a_reply_is_not_retried_with_the_documented_settings() {
    const RESEND_BY_DEFAULT: [&str; 3] = ["redis_py", "ioredis", "redis_rb"];

    for library in find_installed_libraries() {
        let name = library.name;

        let proxy = LossyProxy::start();
        let printed = library.write_once(proxy.port, WriteMode::NoRetries);
        assert!(printed.contains("error:"), "{name}: {printed}");
        assert_eq!(proxy.write_count(), 1, "{name}");

        // The settings are needed: without them, the write is applied twice.
        if RESEND_BY_DEFAULT.contains(&name) {
            let proxy = LossyProxy::start();
            let printed = library.write_once(proxy.port, WriteMode::Default);
            assert_eq!(printed, "OK\n", "{name}");
            assert_eq!(proxy.write_count(), 2, "{name}");
        }
    }

    // The `redis` crate needs no settings.
    let proxy = LossyProxy::start();
    let client = redis::Client::open(("127.0.0.1", proxy.port)).expect("create a client");
    let mut connection = client.get_connection().expect("connect to the proxy");
    let result = redis::cmd("SET").arg("key").arg("v").exec(&mut connection);
    assert!(result.is_err(), "{result:?}");
    assert_eq!(proxy.write_count(), 1);
}

/// Runs a script of `tests/common/clients`, which checks the replies that its library returns.
fn check_script(interpreter: impl AsRef<OsStr>, script: &str) {
    run_client_program(&[interpreter.as_ref(), client_script(script).as_ref()]);
}

/// Returns a `go` command that finds libraries among Debian's sources, and so needs no network.
fn go_command(args: &[&str]) -> Command {
    let mut command = Command::new("go");
    command.args(args).env("GO111MODULE", "off").env("GOFLAGS", "");
    command.env("GOPATH", "/usr/share/gocode");
    command.env("GOCACHE", Path::new(env!("CARGO_TARGET_TMPDIR")).join("go-cache"));
    command
}

/// A client library, and the script in `tests/common/clients` that makes one write through it.
struct Library {
    name: &'static str,
    interpreter: PathBuf,
    script: &'static str,
}

/// How a [`Library`] makes its write.
enum WriteMode {
    /// A `SET`, with the documented settings that turn retries off.
    NoRetries,
    /// A `SET`, with the library's default settings.
    Default,
    /// A `SET` inside a transaction.
    Transaction,
}

impl Library {
    fn new(name: &'static str, interpreter: impl Into<PathBuf>, script: &'static str) -> Library {
        Library { name, interpreter: interpreter.into(), script }
    }

    /// Sets the key `key` on the server at `port`. Returns what the script has printed, which is
    /// `OK` or the library's error.
    fn write_once(&self, port: u16, mode: WriteMode) -> String {
        let mut command = with_timeout(&self.interpreter);
        command.arg(client_script(self.script));
        // Ruby's script knows only one library, so it takes no name.
        if self.name != "redis_rb" {
            command.arg(self.name);
        }
        command.arg(port.to_string());

        let mode_args: &[&str] = match mode {
            WriteMode::NoRetries => &[],
            WriteMode::Default => &["default"],
            WriteMode::Transaction => &["transaction"],
        };
        run_with_libraries(command.args(mode_args)).success()
    }
}

/// Returns each [`Library`] that is installed, and reports a skip for each of the others.
fn find_installed_libraries() -> Vec<Library> {
    let mut libraries = Vec::new();
    if have_module("redis") {
        libraries.push(Library::new("redis_py", python(), "one_write.py"));
    }
    if have_module("glide_sync") {
        libraries.push(Library::new("valkey_glide", python(), "one_write.py"));
    }
    if have_client("node_modules/ioredis") {
        libraries.push(Library::new("ioredis", node_js(), "one_write.mjs"));
    }
    if have_client("node_modules/redis") {
        libraries.push(Library::new("node_redis", node_js(), "one_write.mjs"));
    }
    if have_library(&RUBY_PROBE, "ruby-redis") {
        libraries.push(Library::new("redis_rb", "ruby", "one_write.rb"));
    }
    if have_library(&PREDIS_PROBE, "php-predis") {
        libraries.push(Library::new("predis", "php", "one_write.php"));
    }
    if have_library(&PHPREDIS_PROBE, "php-redis") {
        libraries.push(Library::new("phpredis", "php", "one_write.php"));
    }
    libraries
}

/// A new server behind a proxy. The proxy forwards the first `SET`, but then closes the connection
/// instead of forwarding the reply.
struct LossyProxy {
    port: u16,
    writes: Arc<AtomicUsize>,
    _server: Server,
}

impl LossyProxy {
    fn start() -> LossyProxy {
        let server = Server::start(&[]);
        let server_port = server.port;
        let writes = Arc::new(AtomicUsize::new(0));

        let counter = Arc::clone(&writes);
        let port = listen(move |client| forward_requests(client, server_port, &counter));
        LossyProxy { port, writes, _server: server }
    }

    /// Returns how many `SET`s have reached the server.
    fn write_count(&self) -> usize {
        self.writes.load(Ordering::SeqCst)
    }
}

/// Serves one connection of a [`LossyProxy`], and counts its `SET`s in `writes`.
fn forward_requests(mut client: TcpStream, server_port: u16, writes: &AtomicUsize) {
    const SET: &[u8] = b"\nSET\r";

    let mut server = TcpStream::connect(("127.0.0.1", server_port)).unwrap();

    while let Some(request) = read_message(&client) {
        let is_write = request.windows(SET.len()).any(|bytes| bytes.eq_ignore_ascii_case(SET));
        server.write_all(&request).unwrap();
        let reply = read_message(&server).expect("the server replies");

        if is_write {
            let earlier_writes = writes.fetch_add(1, Ordering::SeqCst);
            if earlier_writes == 0 {
                return;
            }
        }
        if client.write_all(&reply).is_err() {
            return;
        }
    }
}
