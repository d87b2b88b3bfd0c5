//! A node that a test can start, crash, partition and restart.
//!
//! A [`Node`] is configured like a builder, and keeps its configuration after it has started:
//!
//! ```text
//! let mut node = Node::disk().with(&["--fsync=always"]).peer(seed.port).start();
//! assert_ok(&node, "SET name Dylan");
//! node.restart(); // SIGKILL, then a new process on the same port and data directory
//! ```

use std::ffi::OsStr;
use std::fs;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use tempfile::TempDir;

use crate::common::network::{Network, host};
use crate::common::{
    Server, Tmpfs, assert_ok, binary, free_port, kvstore, put_all, signal, start_slow_proxy,
    ulimit_block_bytes, wait_for_peer_state, wait_for_reply,
};

/// The option that enables `PARTITION` and `HEAL`.
pub const FAULT_INJECTION: &str = "--enable-fault-injection";

/// A server that keeps its port, options and data directory across restarts. While it runs, it
/// dereferences to its [`Server`].
pub struct Node {
    /// The running process. Fields are dropped in order, so it is killed before its data directory
    /// and its network are removed.
    server: Option<Server>,
    pub port: u16,
    /// The command to which `server PORT OPTION…` is appended. It may be a wrapper around the
    /// binary. Only its program, arguments and environment variables are used.
    pub program: Command,
    pub options: Vec<String>,
    /// The addresses to pass with `--peer`.
    pub seeds: Vec<String>,
    /// See [`Node::move_to`].
    has_moved: bool,
    /// The parent of the data directory, or `None` for an in-memory node.
    temp_dir: Option<TempDir>,
    /// A small file system that holds the data directory instead of `temp_dir`.
    pub tmpfs: Option<Tmpfs>,
    /// The virtual network in which the node runs, and the index of its machine there.
    pub machine: Option<(Arc<Network>, usize)>,
}

impl Node {
    /// Configures a node without a data directory. Nothing runs until [`Node::start`].
    pub fn memory() -> Node {
        Node {
            server: None,
            port: free_port(),
            program: kvstore(""),
            options: Vec::new(),
            seeds: Vec::new(),
            has_moved: false,
            temp_dir: None,
            tmpfs: None,
            machine: None,
        }
    }

    /// Configures a node with a temporary data directory.
    pub fn disk() -> Node {
        let temp_dir = TempDir::new().expect("create a temporary directory");
        Node { temp_dir: Some(temp_dir), ..Node::memory() }
    }

    /// Configures a node whose files cannot grow beyond 32 KiB, so that log writes soon fail.
    pub fn small_disk() -> Node {
        Node::disk().with_file_limit(32)
    }

    /// Configures a node with `--raft` and a temporary data directory.
    pub fn raft() -> Node {
        Node::disk().with(&["--raft"])
    }

    /// Configures a node whose data directory is a copy of `source`.
    pub fn copy_of(source: &Path) -> Node {
        let node = Node::disk();
        let destination = node.directory();
        fs::create_dir(&destination).expect("create the data directory");

        for file in fs::read_dir(source).expect("list the data directory").flatten() {
            // A node creates no folders, but an editor may have left one among the stored samples.
            if file.path().is_dir() {
                continue;
            }

            let result = fs::copy(file.path(), destination.join(file.file_name()));
            // A running node may have renamed a temporary file since the listing.
            assert!(result.is_ok() || !file.path().exists(), "{result:?}");
        }
        node
    }

    /// Configures a node with this node's options and a copy of its data directory. The new node
    /// has no seeds, and [has moved](Node::move_to) to another port.
    pub fn copy(&self) -> Node {
        Node { options: self.options.clone(), has_moved: true, ..Node::copy_of(&self.directory()) }
    }

    /// Gives the node another port for its next start. A member starts there only with a `--peer`,
    /// so while it has no seeds, it names its own address, which leads to no other node.
    pub fn move_to(&mut self, port: u16) {
        self.port = port;
        self.has_moved = true;
    }

    /// Adds command-line options.
    pub fn with(mut self, options: &[&str]) -> Node {
        self.options.extend(options.iter().map(|option| option.to_string()));
        self
    }

    /// Adds `localhost:port` as a seed.
    pub fn peer(mut self, port: u16) -> Node {
        self.seeds.push(format!("localhost:{port}"));
        self
    }

    /// Sets an environment variable for the server.
    pub fn env(mut self, name: &str, value: impl AsRef<OsStr>) -> Node {
        self.program.env(name, value);
        self
    }

    /// Makes every write fail that would grow a file beyond `kib` KiB. Unlike a [`Tmpfs`], this
    /// needs no privileges.
    pub fn with_file_limit(self, kib: u32) -> Node {
        let blocks = u64::from(kib) * 1_024 / ulimit_block_bytes();
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("ulimit -f {blocks}; exec \"$0\" \"$@\"")]).arg(binary());
        self.with_program(shell).env("RUST_LOG", "info")
    }

    /// Sets the port. With port 0, the kernel chooses one, which only the [`Server`] knows.
    pub fn on_port(self, port: u16) -> Node {
        Node { port, ..self }
    }

    /// Replaces [`Node::program`], and with it any variables that were set with [`Node::env`].
    pub fn with_program(self, program: Command) -> Node {
        Node { program, ..self }
    }

    /// Puts the data directory on `tmpfs`, if there is one.
    pub fn on_tmpfs(self, tmpfs: Option<Tmpfs>) -> Node {
        Node { tmpfs, ..self }
    }

    /// Runs the node on machine `index` of `network`. Does nothing if there is no network.
    pub fn on_machine(mut self, network: &Option<Arc<Network>>, index: usize) -> Node {
        let Some(network) = network else { return self };

        self.program = network.run_on(index, Path::new(self.program.get_program()));
        self.machine = Some((Arc::clone(network), index));

        let advertise = format!("--advertise={}:{}", host(index), self.port);
        self.with(&["--bind=0.0.0.0", "--insecure", &advertise])
    }

    /// Makes the node advertise a proxy that limits how fast peers can send to it. Returns the node
    /// and the proxy's port.
    pub fn behind_slow_proxy(self, bytes_per_second: u64) -> (Node, u16) {
        let proxy_port = start_slow_proxy(self.port, bytes_per_second);
        let node = self.with(&[&format!("--advertise=localhost:{proxy_port}")]);
        (node, proxy_port)
    }

    /// Starts the node, and waits until it announces its port.
    pub fn start(mut self) -> Node {
        self.restart();
        self
    }

    /// Starts the node again. If it is still running, kills it first.
    pub fn restart(&mut self) {
        if self.is_started() {
            self.kill();
        }

        let command = self.command_with(&[]);
        let server = match &self.machine {
            Some((network, index)) => network.serve(*index, command),
            None => Server::spawn(command).unwrap_or_else(|log| panic!("{log}")),
        };
        self.server = Some(server);
    }

    /// Returns the command that would start the node, with `extra_options` added.
    pub fn command_with(&self, extra_options: &[&str]) -> Command {
        // `Command` does not implement `Clone`, so copy it piece by piece.
        let mut command = Command::new(self.program.get_program());
        command.args(self.program.get_args());
        for (name, value) in self.program.get_envs() {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }

        command.args(["server", &self.port.to_string()]);
        command.args(&self.options).args(extra_options);
        for seed in &self.seeds {
            command.arg(format!("--peer={seed}"));
        }
        if self.has_moved && self.seeds.is_empty() {
            command.arg(format!("--peer=localhost:{}", self.port));
        }
        if self.temp_dir.is_some() {
            command.arg("--data-dir").arg(self.directory());
        }
        command
    }

    /// Crashes the node with `SIGKILL`. Panics if the process has already exited, so that a test
    /// does not overlook a real crash.
    pub fn kill(&mut self) {
        let mut server = self.take();
        assert!(server.is_running(), "the node on port {} exited by itself", self.port);
        server.kill();
    }

    /// Stops the node gracefully with `SHUTDOWN`, and asserts that it exits with code 0.
    pub fn stop(&mut self) {
        self.connect().send("SHUTDOWN\n");
        assert_eq!(self.take().exit_code(), Some(0));
    }

    /// Pauses the process with `SIGSTOP`, or resumes it with `SIGCONT`.
    pub fn set_paused(&self, is_paused: bool) {
        let name = if is_paused { "STOP" } else { "CONT" };
        signal(self.pid(), name);
    }

    /// Partitions the node from all its peers, or heals the partition. Clients can still reach it.
    ///
    /// In a virtual network, the kernel drops the packets. Otherwise the node simulates the
    /// partition itself, which needs [`FAULT_INJECTION`].
    pub fn set_partitioned(&self, is_partitioned: bool) {
        if let Some((network, index)) = &self.machine {
            network.set_partitioned(*index, is_partitioned);
        } else if is_partitioned {
            assert_ok(self, "PARTITION *");
        } else {
            assert_ok(self, "HEAL");
        }
    }

    /// Kills the node if it is running, and deletes its data directory.
    pub fn wipe(&mut self) {
        // Dropping the server kills it.
        self.server = None;
        fs::remove_dir_all(self.directory()).expect("delete the data directory");
    }

    /// Restarts the node with an empty data directory, which gives it a new node id.
    pub fn restart_empty(&mut self) {
        self.wipe();
        self.restart();
    }

    /// Returns the path of the data directory. Panics for an in-memory node.
    pub fn directory(&self) -> PathBuf {
        let temp_dir = self.temp_dir.as_ref().expect("the node has no data directory");
        match &self.tmpfs {
            Some(tmpfs) => tmpfs.path().join("data"),
            None => temp_dir.path().join("data"),
        }
    }

    /// Returns the path of the newest Raft log.
    pub fn newest_raft_log(&self) -> PathBuf {
        let paths = fs::read_dir(self.directory()).unwrap().map(|file| file.unwrap().path());
        let logs = paths.filter(|path| path.extension().is_some_and(|kind| kind == "raftlog"));
        logs.max().expect("the node has a Raft log")
    }

    /// Cuts a stopped node's newest Raft log in the middle of the last frame that has `text`.
    pub fn cut_log_within(&self, text: &str) {
        let path = self.newest_raft_log();
        let log = fs::read(&path).unwrap();
        let offset = log.windows(text.len()).rposition(|bytes| bytes == text.as_bytes());
        fs::write(path, &log[..offset.expect("the log has the text")]).unwrap();
    }

    /// Returns the address at which other nodes reach this one.
    pub fn address(&self) -> String {
        match &self.machine {
            Some((_, index)) => format!("{}:{}", host(*index), self.port),
            None => format!("localhost:{}", self.port),
        }
    }

    /// Returns the address at which clients reach this node. It differs from [`Node::address`] only
    /// in a virtual network.
    pub fn client_address(&self) -> String {
        match &self.machine {
            Some((network, index)) => format!("{}:{}", network.client_host(*index), self.port),
            None => format!("localhost:{}", self.port),
        }
    }

    /// Returns whether the test has started the node, and has not killed or stopped it since.
    pub fn is_started(&self) -> bool {
        self.server.is_some()
    }

    /// Moves the running process out of the node, which then counts as not started.
    pub fn take(&mut self) -> Server {
        self.server.take().expect("the node is not started")
    }
}

impl Deref for Node {
    type Target = Server;

    fn deref(&self) -> &Server {
        self.server.as_ref().expect("the node is not started")
    }
}

/// Starts a cluster in which the first node is the seed of the others, and waits until all its
/// links are live.
#[track_caller]
pub fn start_linked<const N: usize>(nodes: [Node; N]) -> [Node; N] {
    let seed_port = nodes[0].port;
    let nodes = nodes.map(|mut node| {
        if node.port != seed_port {
            node = node.peer(seed_port);
        }
        node.start()
    });

    wait_until_linked(&nodes);
    nodes
}

/// Starts a cluster of `N` in-memory nodes with these options. See [`start_linked`].
#[track_caller]
pub fn start_in_memory<const N: usize>(options: &[&str]) -> [Node; N] {
    start_linked(std::array::from_fn(|_| Node::memory().with(options)))
}

/// Waits until each of these nodes has a live link to each of the others.
#[track_caller]
pub fn wait_until_linked<'a>(nodes: impl IntoIterator<Item = &'a Node> + Copy) {
    for node in nodes {
        wait_until_linked_to(node, nodes);
    }
}

/// Waits until `node` shows every other one of `nodes` as `live`.
#[track_caller]
pub fn wait_until_linked_to<'a>(node: &Node, nodes: impl IntoIterator<Item = &'a Node>) {
    for peer in nodes {
        if peer.port != node.port {
            wait_for_peer_state(node, peer.port, "live");
        }
    }
}

/// Starts two in-memory nodes with [`FAULT_INJECTION`], and waits until both have `count` keys,
/// named `key0`, `key1` and so on.
pub fn start_pair_with_keys(count: usize) -> [Node; 2] {
    let [first, second] = start_in_memory(&[FAULT_INJECTION]);
    put_all(&first, (0..count).map(|i| format!("key{i} value of key {i}")));
    wait_for_reply(&second, "DBSIZE", count);
    [first, second]
}
