//! Starts a real Redis Cluster of three masters.

use kvstore::client::{Client, Response};
use tempfile::TempDir;

use crate::common::{Redis, free_port, split_byte_args, wait_for_text};

/// The first and the last slot of each master.
const SLOT_RANGES: [&str; 3] = ["0 5000", "5001 11000", "11001 16383"];

/// Starts a Redis Cluster whose masters own [`SLOT_RANGES`], and waits until it has formed.
pub fn start_redis_cluster() -> [RedisMaster; 3] {
    let masters = SLOT_RANGES.map(|_| RedisMaster::start(Vec::new()));
    form_cluster(&masters);
    masters
}

/// Turns new masters into a cluster, and waits until it has formed.
pub fn form_cluster(masters: &[RedisMaster; 3]) {
    for (index, master) in masters.iter().enumerate() {
        master.request(&format!("CLUSTER SET-CONFIG-EPOCH {}", index + 1));
        master.request(&format!("CLUSTER ADDSLOTSRANGE {}", SLOT_RANGES[index]));
    }
    for (index, master) in masters.iter().enumerate() {
        for other in &masters[..index] {
            master.request(&format!("CLUSTER MEET 127.0.0.1 {} {}", other.port(), other.bus_port));
        }
    }

    wait_until_formed(masters);
}

pub fn wait_until_formed(masters: &[RedisMaster]) {
    for master in masters {
        wait_for_text("cluster_state:ok", || master.query("CLUSTER INFO"));
    }
}

/// A node of a Redis Cluster.
pub struct RedisMaster {
    /// `None` only during a restart.
    redis: Option<Redis>,
    /// The port on which the nodes talk to each other.
    bus_port: u16,
    options: Vec<String>,
    /// The node keeps its id and its slots here.
    _directory: TempDir,
}

impl RedisMaster {
    /// Starts a master that tells clients to reach it through a proxy on `proxy_port`.
    pub fn start_behind(proxy_port: u16) -> RedisMaster {
        RedisMaster::start(vec!["--cluster-announce-port".into(), proxy_port.to_string()])
    }

    fn start(mut options: Vec<String>) -> RedisMaster {
        let bus_port = free_port();
        let directory = tempfile::tempdir().unwrap();
        options.extend(["--dir".into(), directory.path().display().to_string()]);

        let mut master = RedisMaster { redis: None, bus_port, options, _directory: directory };
        master.restart();
        master
    }

    /// Replaces the process with one that has the same slots, no keys, and another port.
    pub fn restart(&mut self) {
        // The old process must release the bus port first.
        self.redis = None;

        let options: Vec<&str> = self.options.iter().map(String::as_str).collect();
        self.redis = Some(Redis::start_in_cluster_mode(self.bus_port, &options));
    }

    pub fn port(&self) -> u16 {
        self.redis.as_ref().unwrap().port
    }

    /// Sends a command, which must not fail.
    pub fn request(&self, command: &str) -> Response {
        let mut client = Client::connect(&format!("127.0.0.1:{}", self.port())).unwrap();
        client.request_checked(&split_byte_args(command)).unwrap()
    }

    /// Like [`Self::request`], for a command that returns text.
    pub fn query(&self, command: &str) -> String {
        String::from_utf8(self.request(command).value().unwrap()).unwrap()
    }

    pub fn count_keys(&self) -> usize {
        let Response::Integer(count) = self.request("DBSIZE") else { panic!("not a number") };
        count as usize
    }
}
