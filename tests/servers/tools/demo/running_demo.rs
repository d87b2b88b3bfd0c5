//! Starts the demo, and talks to its supervisor as the page does.

use std::net::TcpListener;
use std::time::{Duration, Instant};

use serde_json::Value;
use tempfile::TempDir;

use crate::common::{
    ChildGuard, RawConnection, free_ports, http, kvstore, lines_of, poll, spawn, wait_until,
};

/// How far above the first node's port the demo tries to put its page.
const PAGE_PORT_OFFSET: u16 = 1000;

/// How many acknowledged increments show that the cluster works: as many as there are nodes.
pub const INCREMENTS_AWAITED: u64 = 3;

/// A running demo. Dropping it stops the supervisor and its nodes.
pub struct RunningDemo {
    pub supervisor: ChildGuard,
    pub ports: [u16; 3],
    pub page_port: u16,
    /// What the supervisor has printed, up to the page's address.
    pub greeting: Vec<String>,
    /// Where the demo creates its data directory.
    pub temp_dir: TempDir,
    /// The test keeps the page's preferred port, so that the demo cannot take it from another test.
    _preferred_port: TcpListener,
}

impl RunningDemo {
    pub fn start(options: &str) -> RunningDemo {
        RunningDemo::start_with_variables(options, &[])
    }

    pub fn start_with_variables(options: &str, variables: &[(&str, &str)]) -> RunningDemo {
        loop {
            if let Some(demo) = RunningDemo::start_at(free_ports(3), options, variables) {
                return demo;
            }
        }
    }

    /// Stops the demo, and starts another on the same ports, under which a node's data is kept.
    pub fn restart(self, options: &str) -> RunningDemo {
        let first_port = self.ports[0];
        drop(self);
        poll("the demo restarts", || RunningDemo::start_at(first_port, options, &[]))
    }

    /// Returns `None` if the page's preferred port is in use.
    fn start_at(first_port: u16, options: &str, variables: &[(&str, &str)]) -> Option<RunningDemo> {
        let preferred_port =
            TcpListener::bind(("127.0.0.1", first_port + PAGE_PORT_OFFSET)).ok()?;

        let temp_dir = TempDir::new().unwrap();
        let mut command = kvstore(format!("server {first_port} --demo {options}"));
        command.env("TMPDIR", temp_dir.path()).env("TMP", temp_dir.path()).env_remove("RUST_LOG");
        command.envs(variables.iter().copied());
        kvstore::internals::base::isolate_from_terminal_signals(&mut command);
        let mut supervisor = ChildGuard(spawn(&mut command));

        let mut greeting = Vec::new();
        let mut lines = lines_of(supervisor.0.stdout.take());
        let page_port = loop {
            let line = lines.next().expect("the demo prints the address of its page");
            greeting.push(line.clone());
            if let Some(rest) = line.strip_prefix("Open http://localhost:") {
                break rest.trim_end_matches('/').parse().unwrap();
            }
        };

        let ports = [first_port, first_port + 1, first_port + 2];
        Some(RunningDemo {
            supervisor,
            ports,
            page_port,
            greeting,
            temp_dir,
            _preferred_port: preferred_port,
        })
    }

    /// Fetches the state. This counts as an open page, so it keeps the clients running.
    pub fn state(&self) -> Value {
        http::request(&mut RawConnection::connect(self.page_port), "GET /state.json").json()
    }

    pub fn post(&self, path: &str) {
        http::check(self.page_port, &format!("POST {path} -> 204"));
    }

    pub fn counter(&self, field: &str) -> u64 {
        self.state()["counter"][field].as_u64().unwrap_or(0)
    }

    /// Starts the clients if they are paused, as they are at first in Raft mode.
    pub fn wait_for_more_increments(&self) {
        self.post("/clients/resume");
        let target = self.counter("acknowledged") + INCREMENTS_AWAITED;
        wait_until("increments are acknowledged", || self.counter("acknowledged") >= target);
    }

    /// Waits for an audit that begins after this call, and returns how many losses it found.
    pub fn audit(&self) -> u64 {
        let started_at = Instant::now();
        poll("the counter is audited", || {
            let waited = started_at.elapsed();
            let counter = self.state()["counter"].take();
            let age = Duration::from_millis(counter["audit_age_ms"].as_u64()? + 1);
            if age < waited { counter["lost"].as_u64() } else { None }
        })
    }

    /// Waits until exactly one running node says that it is the leader, and returns its port.
    pub fn leader(&self) -> u16 {
        poll("there is one leader", || {
            let mut nodes = self.state()["nodes"].as_array()?.clone();
            nodes.retain(|node| node["process"] == "running" && node["raft"]["role"] == "leader");
            let [leader] = &nodes[..] else { return None };
            Some(leader["port"].as_u64()? as u16)
        })
    }

    /// Whether the node on `port` has recorded an event that has all of these fields.
    pub fn has_event(&self, port: u16, fields: &Value) -> bool {
        let fields = fields.as_object().unwrap();
        self.state()["events"].as_array().unwrap().iter().any(|envelope| {
            let has_fields = fields.iter().all(|(name, value)| envelope["event"][name] == *value);
            envelope["port"] == port && has_fields
        })
    }

    /// Cuts or heals both links of a node.
    pub fn change_links(&self, port: u16, action: &str) {
        for other in self.ports.into_iter().filter(|other| *other != port) {
            self.post(&format!("/links/{port}/{other}/{action}"));
        }
    }
}

impl Drop for RunningDemo {
    /// Waits for the nodes, so that they no longer write to the directory when it is removed.
    fn drop(&mut self) {
        let supervisor = &mut self.supervisor.0;
        let is_running = matches!(supervisor.try_wait(), Ok(None));

        if is_running && kvstore::internals::base::terminate_process(supervisor).is_ok() {
            let _ = supervisor.wait();
        }
    }
}
