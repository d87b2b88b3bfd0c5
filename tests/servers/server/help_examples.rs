//! The examples in the help of `client`, `export` and `inspect` do what their descriptions say.
//!
//! Each test finds an example by its description, and runs that text in a shell. Only the addresses
//! are replaced, so that nothing reaches the ports 8080 and 9000. A test fails if the help has an
//! example that it has neither run, nor left out for a reason.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::Command;

use tempfile::TempDir;

use crate::common::{
    FAST_ELECTIONS, Node, Output, Server, assert_ok, binary, export, get, have, kvstore, require,
    run, run_kvstore, wait_until_ready,
};

#[test]
fn the_examples_of_client_read_and_write_the_server_that_they_name() {
    const PHOTO: &[u8] = b"\xff\xd8 \0 \"binary\"\r\n";

    let mut examples = Examples::of("client", Node::memory().start());
    assert_ok(&examples.default_node, "SET name Dylan");
    assert_ok(&examples.other_server, "SET name Ann");

    examples.leave_out("Type commands at a prompt"); // It needs a terminal.
    assert_eq!(examples.run("Run one command, and print its result"), "Dylan\n");
    assert_eq!(examples.run("The same on another server"), "Ann\n");
    assert_eq!(examples.run("The same, as with redis-cli"), "Ann\n");

    examples.write_file("photo.jpg", PHOTO);
    examples.run("Store a file");
    examples.default_node.connect().expect_value("photo", PHOTO);

    examples.write_file("photo.jpg", "");
    examples.run("Get it back");
    assert_eq!(examples.read_file("photo.jpg"), PHOTO);

    let backup = export(&examples.other_server, "").success();
    for (file, name) in [("SET name Bob\n", "Bob"), (&backup, "Ann")] {
        examples.write_file("FILE", file);
        examples.run("Run the commands in a file, or restore a backup");
        assert_eq!(get(&examples.default_node, "name").as_deref(), Some(name));
    }

    examples.assert_all_covered();
}

#[test]
fn the_examples_of_export_back_up_restore_and_copy() {
    let mut examples = Examples::of("export", Node::memory().start());
    assert_ok(&examples.default_node, "SET name Dylan");

    examples.run("Back up the node");
    assert_ok(&examples.default_node, "MSET name Ann later 1");
    examples.run("Restore it over current values");
    examples.default_node.connect().check("MGET name later -> ['Dylan', '1']");

    examples.run("Copy its data to another node");
    examples.other_server.connect().check("MGET name later -> ['Dylan', '1']");

    // A failed export must not replace the last good backup.
    let backup = examples.read_file("backup");
    examples.default_node.kill();
    examples.try_run("Back up the node").expect(1, "", "…");
    assert_eq!(examples.read_file("backup"), backup);

    examples.leave_out("Copy its data to Redis"); // It needs a Redis.
    examples.assert_all_covered();
}

#[test]
fn the_examples_of_inspect_show_records_a_history_and_a_backup_in_eventual_mode() {
    // In this mode, a flush is a delete of each key.
    check_inspect(Node::disk(), "DEL db0 name");
}

#[test]
fn the_examples_of_inspect_show_records_a_history_and_a_backup_in_raft_mode() {
    check_inspect(Node::raft().with(&[FAST_ELECTIONS]), "FLUSHALL");
}

fn check_inspect(node: Node, record_of_flush: &str) {
    require!(have("grep", "grep"));

    let mut examples = Examples::of("inspect", node.start());
    let node = &examples.default_node;
    wait_until_ready(node);
    node.connect().check(
        "SET name Dylan; DEL name -> +OK; :1
         SET name Ann; FLUSHALL   -> +OK; +OK
         MSET names 2 a 1         -> +OK
         SELECT 1; SET name Bob   -> +OK; +OK",
    );
    examples.write_file("backup", export(node, "").success());
    symlink(node.directory(), examples.folder.path().join("data")).unwrap();

    let listing = examples.run("Show each record, and where it is");
    assert!(listing.lines().all(|line| line.starts_with("0000000001.")), "{listing}");
    assert!(list_records(&listing).contains(&"SET db1 name Bob"), "{listing}");

    let history = examples.run("Show the history of the key name");
    let expected = ["SET db0 name Dylan", "DEL db0 name", "SET db0 name Ann", record_of_flush];
    assert_eq!(list_records(&history), expected);

    let backup = examples.run("Show the keys and values of a backup");
    assert_eq!(backup, "db0 a 1\ndb0 names 2\ndb1 name Bob\n");

    examples.assert_all_covered();
}

/// Returns each line of a listing without its location and version, which take four columns.
fn list_records(listing: &str) -> Vec<&str> {
    listing.lines().map(|line| line.splitn(5, ' ').last().unwrap()).collect()
}

/// The examples of one help, and the servers and the folder that they use.
struct Examples {
    examples: Vec<Example>,
    /// Stands for the node on port 8080, which a command without an address would reach.
    default_node: Node,
    /// Stands for the node on port 9000.
    other_server: Server,
    folder: TempDir,
}

struct Example {
    command_line: String,
    description: String,
    is_covered: bool,
}

impl Examples {
    fn of(subcommand: &str, default_node: Node) -> Examples {
        let help = run_kvstore(format!("{subcommand} --help")).success();

        let mut examples = Vec::new();
        for line in help.lines().filter(|line| line.starts_with("  kvstore ")) {
            let (command_line, description) = line.trim().split_once("  ").unwrap();
            examples.push(Example {
                command_line: command_line.into(),
                description: description.trim().into(),
                is_covered: false,
            });
        }

        let other_server = Server::start(&[]);
        Examples { examples, default_node, other_server, folder: TempDir::new().unwrap() }
    }

    fn write_file(&self, name: &str, contents: impl AsRef<[u8]>) {
        fs::write(self.folder.path().join(name), contents).unwrap();
    }

    fn read_file(&self, name: &str) -> Vec<u8> {
        fs::read(self.folder.path().join(name)).unwrap()
    }

    /// Runs the example whose description begins with these words, and returns its output.
    #[track_caller]
    fn run(&mut self, description: &str) -> String {
        self.try_run(description).success()
    }

    /// Like [`Self::run`], for an example that may fail.
    #[track_caller]
    fn try_run(&mut self, description: &str) -> Output {
        let command_line = self.cover(description);
        let commands: Vec<String> =
            command_line.split(" | ").map(|command| self.replace_address(command)).collect();
        let script = format!("kvstore() {{ \"$0\" \"$@\"; }}; {}", commands.join(" | "));

        let mut shell = Command::new("sh");
        shell.arg("-c").arg(script).arg(binary()).current_dir(self.folder.path());
        for (variable, _removed) in kvstore("").get_envs() {
            shell.env_remove(variable);
        }
        run(&mut shell, "")
    }

    #[track_caller]
    fn leave_out(&mut self, description: &str) {
        self.cover(description);
    }

    /// Marks an example as covered, and returns its command line.
    #[track_caller]
    fn cover(&mut self, description: &str) -> String {
        let mut examples = self.examples.iter_mut();
        let Some(example) = examples.find(|example| example.description.starts_with(description))
        else {
            panic!("the help has no example that is described as {description:?}");
        };

        example.is_covered = true;
        example.command_line.clone()
    }

    /// Gives one command of a pipeline the address of a test's server, even if it names none.
    fn replace_address(&self, command: &str) -> String {
        let default_port = self.default_node.port.to_string();
        if command.contains("9000") {
            return command.replace("9000", &self.other_server.port.to_string());
        }
        if command.contains("8080") {
            return command.replace("8080", &default_port);
        }

        let mut command = command.to_string();
        for program in ["kvstore client", "kvstore export"] {
            command = command.replace(program, &format!("{program} localhost:{default_port}"));
        }
        command
    }

    #[track_caller]
    fn assert_all_covered(&self) {
        for example in &self.examples {
            assert!(example.is_covered, "no test runs this example: {}", example.command_line);
        }
    }
}
