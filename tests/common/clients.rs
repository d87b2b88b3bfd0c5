//! Runs third-party clients, such as `redis-cli` or a script that uses a Python library.
//!
//! Each program in `tests/common/clients` takes a port and an optional password, checks the
//! server's replies itself, and prints `ok` if they were all correct.

use std::ffi::OsStr;
use std::path::PathBuf;
use std::process::Command;

use super::{Output, Server, repository, run, split_args, with_timeout};

/// The password of test servers that require one.
pub const PASSWORD: &str = "correct horse";

/// A probe for [`have_library`] that succeeds if PHP has the extension from `php-redis`.
pub const PHPREDIS_PROBE: [&str; 3] = ["php", "-r", "exit(extension_loaded('redis') ? 0 : 1);"];

/// Returns the directory in which `.ci/run` installs client libraries.
pub fn clients_folder() -> PathBuf {
    match std::env::var_os("TEST_CLIENTS") {
        Some(folder) => PathBuf::from(folder),
        None => repository().join("target").join("clients"),
    }
}

/// Returns the path of a file in `tests/common/clients`.
pub fn client_script(name: &str) -> PathBuf {
    repository().join("tests/common/clients").join(name)
}

/// Returns the Node.js interpreter.
pub fn node_js() -> PathBuf {
    "node".into()
}

/// Returns the Python interpreter of the virtual environment that `.ci/run` creates.
pub fn python() -> PathBuf {
    clients_folder().join("python/bin/python")
}

/// Runs a client program twice: against a new server without a password, and against one that
/// requires [`PASSWORD`]. `argv` is the program and its first arguments.
pub fn run_client_program(argv: &[&OsStr]) {
    run_client_program_with(PASSWORD, argv);
}

/// Like [`run_client_program`], but the second server requires `password`.
pub fn run_client_program_with(password: &str, argv: &[&OsStr]) {
    let protected_server = Server::with_password(password, &[]);
    let open_server = Server::start(&[]);

    for (server, password) in [(open_server, None), (protected_server, Some(password))] {
        let mut command = with_timeout(argv[0]);
        command.args(&argv[1..]).arg(server.port.to_string());
        if let Some(password) = password {
            command.arg(password);
        }
        expect_ok(&mut command);
    }
}

/// Runs a client program, and asserts that it succeeds and prints only `ok` to standard output.
#[track_caller]
pub fn expect_ok(command: &mut Command) {
    assert_eq!(run_with_libraries(command).success(), "ok\n", "{command:?}");
}

/// Runs a program in [`clients_folder`], if that exists, so that Node.js finds its packages.
pub fn run_with_libraries(command: &mut Command) -> Output {
    let folder = clients_folder();
    if folder.is_dir() {
        command.current_dir(folder);
    }
    run(command, "")
}

/// Runs `redis-cli` against the server at `port`. `args` is split by [`split_args`].
pub fn redis_cli(port: u16, args: &str, input: impl AsRef<[u8]>) -> Output {
    let mut command = with_timeout("redis-cli");
    command.args(["-p", &port.to_string()]).args(split_args(args));
    run(&mut command, input)
}
