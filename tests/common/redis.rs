//! A real Redis server, for differential tests that send the same commands to it and to a node.

use std::fmt::Debug;
use std::fs::{self, File};

use kvstore::client::{Client, Response};
use tempfile::TempDir;

use super::{ChildGuard, command_from, free_port, have, wait_until};

/// Returns whether `redis-server` and `redis-cli` are installed. If not, reports a [`skip`].
pub fn have_redis() -> bool {
    have("redis-server", "redis-server") && have("redis-cli", "redis-tools")
}

/// A `redis-server` process. It is killed when dropped.
#[derive(Debug)]
pub struct Redis {
    pub port: u16,
    _process: ChildGuard,
    _work_dir: TempDir,
}

impl Redis {
    /// Starts Redis without persistence, unless `options` enable it, and waits until it replies.
    pub fn start(options: &[&str]) -> Redis {
        let work_dir = tempfile::tempdir().expect("create a temporary directory");
        // Redis cannot choose its own port: `--port 0` turns TCP off.
        let port = free_port();

        let mut command = command_from("redis-server --bind 127.0.0.1 --save '' --appendonly no");
        command.args(["--port", &port.to_string()]).args(options);
        let log_path = work_dir.path().join("log");
        command.current_dir(&work_dir).stdout(File::create(&log_path).expect("create the log"));
        let mut process = ChildGuard(command.spawn().expect("run redis-server"));

        wait_until("Redis replies to PING", || {
            let read_log = || fs::read_to_string(&log_path).unwrap_or_default();
            assert!(process.is_running(), "Redis has exited:\n{}", read_log());
            ping(port).is_ok()
        });
        Redis { port, _process: process, _work_dir: work_dir }
    }

    /// Like [`Redis::start`], for a node of a Redis Cluster, which talks to the others on
    /// `bus_port`. By default that is its own port plus 10,000, which any connection may be using.
    pub fn start_in_cluster_mode(bus_port: u16, options: &[&str]) -> Redis {
        let bus_port = bus_port.to_string();
        Redis::start(
            &[&["--cluster-enabled", "yes", "--cluster-port", &bus_port], options].concat(),
        )
    }
}

fn ping(port: u16) -> kvstore::error::Result<Response> {
    Client::connect(&format!("127.0.0.1:{port}"))?.request_checked(&[b"PING"])
}
