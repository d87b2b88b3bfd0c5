//! `run_server.sh` and `run_client.sh`. They work from any folder and however the sources were
//! unpacked, and they build the binary if it is out of date.
//!
//! The store is never compiled here: a test that needs a build has a fake `cargo`. `rebuilds.rs`
//! has the tests with the real one.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};
use std::{env, fs, thread};

use crate::common::{
    Node, Output, Server, Terminal, assert_like, folder_with_scripts, free_port, have_open_files,
    kvstore, repository, require, run, run_client, shell_quote, spawn, write_script,
    write_with_mode,
};

const SCRIPT_NAMES: [&str; 2] = ["run_server.sh", "run_client.sh"];

/// The file whose time tells the scripts when they last built the full server.
pub(super) const STAMP: &str = "target/kvstore.built";

#[test]
fn the_scripts_work_from_any_folder_and_through_links() {
    let scripts = folder_with_scripts();
    let elsewhere = tempfile::tempdir().unwrap();

    let mut server = Command::new(link_twice(scripts.path(), "run_server.sh"));
    server.arg("0").current_dir(&elsewhere);
    let server = Server::spawn(server).expect("the server starts");

    let mut client = Command::new(link_twice(scripts.path(), "run_client.sh"));
    client.args(["localhost", &server.port.to_string(), "PUT", "k", "two words"]);
    run(client.current_dir(&elsewhere), "").expect(0, "OK\n", "");

    let leftover_count = fs::read_dir(&elsewhere).unwrap().count();
    assert_eq!(leftover_count, 0, "the scripts have left files in the working directory");
}

/// `tests/first_store.rs` has the whole example of the Java project, but no terminal.
#[test]
fn the_first_stores_prompt_goes_on_after_a_mistake_at_a_terminal() {
    const SESSION: &str = "\
Connected to server at localhost:…
Commands: PUT <key> <value>, GET <key>, DELETE <key>, QUIT
> PUT name Dylan
Response: OK
> PUT name
Error: \"PUT name\" is not a command. Commands: PUT <key> <value>, GET <key>, DELETE <key>, QUIT
> COPY DELETE name
Error: \"COPY DELETE name\" is not a command. …
> GET name
Value: Dylan
> QUIT
Goodbye!
";
    let scripts = folder_with_scripts();
    let folder = shell_quote(scripts.path().display());
    let port = free_port();
    let mut server = Terminal::start(&format!("exec {folder}/run_server.sh --first {port}"));
    server.wait_for("Server started");
    assert_like(&server.shown, "… keeps nothing on disk, and can lose writes.\n…Server started…");

    let mut client = Terminal::start(&format!("exec {folder}/run_client.sh --first {port}"));
    for line in SESSION.lines() {
        if let Some(typed) = line.strip_prefix("> ") {
            client.enter(typed);
        }
    }

    assert_like(client.finish(), SESSION);
}

#[test]
fn the_scripts_tell_their_version() {
    const VERSION: &str = concat!("kvstore ", env!("CARGO_PKG_VERSION"), "\n");
    let scripts = folder_with_scripts();

    for (name, args) in [
        ("run_server.sh", "--version"),
        ("run_server.sh", "0 --raft --version"),
        ("run_client.sh", "--version"),
        ("run_client.sh", "localhost 1 --version"),
    ] {
        let mut script = Command::new(scripts.path().join(name));
        run(script.args(args.split(' ')), "").expect(0, VERSION, "");
    }
}

#[test]
fn a_mistyped_verbose_option_is_not_taken_for_the_version_option() {
    run(&mut kvstore("server 0 -V"), "").expect(2, "", "…'-V'…");
}

#[test]
fn after_a_command_the_version_option_is_refused_or_is_a_key_or_a_value() {
    let server = Server::start(&[]);
    run_client(server.port, "PUT k --version").expect(2, "", "…put -- before the command…");

    for word in ["--version", "-V"] {
        run_client(server.port, &format!("-- PUT {word} {word}")).expect(0, "OK\n", "");
        run_client(server.port, &format!("-- GET {word}")).expect(0, &format!("{word}\n"), "");
    }
}

/// A reader can check at a glance what a script does before running it.
#[test]
fn the_scripts_are_short() {
    for (name, lines_max) in [("run_server.sh", 9), ("run_client.sh", 9), ("src/compile.sh", 34)] {
        let line_count = fs::read_to_string(repository().join(name)).unwrap().lines().count();
        assert!(line_count <= lines_max, "{name} has {line_count} lines");
    }
}

#[test]
fn the_scripts_announce_a_build_and_its_requirements() {
    let scripts = folder_with_scripts();
    fs::remove_file(scripts.path().join(STAMP)).unwrap();

    let output =
        run_with_fake_cargo(&mut help_command(scripts.path()), "echo it fails >&2; exit 1");

    let requirement = concat!("It needs Rust ", env!("CARGO_PKG_RUST_VERSION"), " or later");
    output.expect(1, "", &format!("Compiling kvstore…{requirement}…it fails\n"));
}

#[test]
fn a_failed_rebuild_does_not_blame_the_installation() {
    let scripts = folder_with_scripts();
    make_binary_stale(scripts.path());

    let output = run_with_fake_cargo(&mut help_command(scripts.path()), "echo a typo >&2; exit 1");

    output.expect(1, "", "a typo\n");
}

/// Other terminals, and a demo that restarts a node, start the program while it is being rebuilt.
#[test]
fn the_old_program_stays_during_a_build_and_after_a_failed_one() {
    let scripts = folder_with_scripts();
    make_binary_stale(scripts.path());

    let cargo = "target/release/kvstore --version; exit 1";
    for _ in 0..2 {
        run_with_fake_cargo(&mut help_command(scripts.path()), cargo).expect(1, "kvstore …", "");
    }
}

/// A user starts the client in a second terminal while the server's script is still compiling.
#[test]
fn two_scripts_can_build_at_the_same_time() {
    let scripts = folder_with_scripts();
    fs::remove_file(scripts.path().join(STAMP)).unwrap();

    // The second build begins and ends during the first one.
    let cargo = "[ \"$SECOND\" ] || SECOND=yes src/compile.sh kvstore";

    run_with_fake_cargo(&mut help_command(scripts.path()), cargo).success();
}

#[test]
fn the_scripts_rebuild_a_binary_that_was_removed() {
    let scripts = folder_with_scripts();
    let root = scripts.path();
    fs::rename(root.join("target/release/kvstore"), root.join("built")).unwrap();

    let output = run_with_fake_cargo(&mut help_command(root), "mv built target/release/kvstore");

    output.expect(0, "…Usage:…", "Compiling kvstore…");
}

/// Some programs drop the permissions when they unpack a ZIP file.
#[test]
fn the_scripts_work_without_permission_to_execute() {
    let scripts = folder_with_scripts();
    let root = scripts.path();

    // `src` is a link to the real sources, whose permissions must not change.
    fs::remove_file(root.join("src")).unwrap();
    fs::create_dir(root.join("src")).unwrap();
    for name in ["run_server.sh", "run_client.sh", "src/compile.sh"] {
        let text = fs::read_to_string(repository().join(name)).unwrap();
        write_with_mode(&root.join(name), &text, 0o644);
    }

    for name in SCRIPT_NAMES {
        let mut shell = Command::new("sh");
        shell.args([name, "--help"]).current_dir(root);
        run_with_fake_cargo(&mut shell, "true").expect(0, "…Usage:…", "…");
    }
}

/// Each connection needs a file descriptor, and the usual soft limit allows few of them.
#[test]
fn the_server_script_raises_the_descriptor_limit() {
    require!(have_open_files(1_000));
    let scripts = folder_with_scripts();
    let script = "ulimit -n 1000 && ulimit -S -n 256 && exec ./run_server.sh 0";
    let mut shell = Command::new("sh");
    shell.args(["-c", script]).current_dir(&scripts);

    // The server keeps 32 descriptors for its own files.
    let server = Server::spawn(shell).expect("the server starts");
    server.connect().check("CONFIG GET maxclients -> ['maxclients', '968']");
}

#[test]
fn the_client_script_waits_for_a_server_that_is_starting() {
    // Long enough for the client's first attempts to fail.
    const SERVER_DELAY: Duration = Duration::from_millis(700);
    let scripts = folder_with_scripts();
    let port = free_port();

    let mut client = Command::new(scripts.path().join("run_client.sh"));
    let client = spawn(client.args(["localhost", &port.to_string(), "PING"]));
    thread::sleep(SERVER_DELAY);
    let _server = Node::memory().on_port(port).start();

    Output::wait_for(client).expect(0, "PONG\n", "");
}

/// Creates a relative link to an absolute link to the script `name`, and returns the relative one.
fn link_twice(scripts: &Path, name: &str) -> PathBuf {
    let absolute_name = format!("absolute_{name}");
    symlink(scripts.join(name), scripts.join(&absolute_name)).unwrap();

    let relative_link = scripts.join(format!("relative_{name}"));
    symlink(absolute_name, &relative_link).unwrap();
    relative_link
}

/// Dates the last build back, as if the sources had been edited since.
fn make_binary_stale(scripts: &Path) {
    let stamp = fs::File::options().write(true).open(scripts.join(STAMP));
    stamp.unwrap().set_modified(UNIX_EPOCH).unwrap();
}

/// Returns a command that runs `run_client.sh --help`, which needs the binary but no server.
fn help_command(scripts: &Path) -> Command {
    let mut command = Command::new(scripts.join("run_client.sh"));
    command.arg("--help");
    command
}

/// Runs `command` with a `PATH` on which `cargo` is a shell script with this body.
pub(super) fn run_with_fake_cargo(command: &mut Command, body: &str) -> Output {
    let folder = tempfile::tempdir().unwrap();
    write_script(&folder.path().join("cargo"), &format!("#!/bin/sh\n{body}\n"));

    let path = format!("{}:{}", folder.path().display(), env::var("PATH").unwrap());
    run(command.env("PATH", path), "")
}
