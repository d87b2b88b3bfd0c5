//! Keeps a copy of what each node has reported, so that the page never has to wait for a node.
//!
//! One thread per node polls its `/trace`. If the node is paused, only that thread waits. If it is
//! killed, its last state and its events remain here. Events that a node records in the instant
//! between the last poll and its death are lost with it.
//!
//! The same thread keeps the node's ends of its links as `faults` wants them.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use super::Demo;
use crate::base::dates::{UnixMicros, unix_micros};
use crate::base::locks::{Waker, lock};
use crate::protocol::json;
use crate::tools::local_cluster::node_processes::ProcessState;

/// The time between two polls of a node while a page is open.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The time between two polls otherwise. A page that opens later can still replay an election.
const IDLE_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How many events are kept, of all nodes together.
const EVENTS_MAX: usize = 2_000;

/// How long a single write is followed. Its client gives up sooner.
const FOLLOW_WRITE_TIME: Duration = Duration::from_secs(5);

/// Marks an event of ordinary replication.
const ROUTINE_MARK: &str = "\"is_routine\":true";

/// Numbers the events in the order of their arrival here, which is not the order of their times.
pub(super) type EventNumber = u64;

/// The reports and events of all nodes.
pub(super) struct Watcher {
    nodes: BTreeMap<u16, WatchedNode>,
    /// The events as JSON, oldest first.
    events: Mutex<VecDeque<(EventNumber, String)>>,
    write_followed_at: Mutex<Option<Instant>>,
}

#[derive(Default)]
struct WatchedNode {
    last_report: Mutex<Option<NodeReport>>,
    waker: Waker,
}

/// The state lines of a response to `/trace`, and the node's record of the counter, as JSON.
struct NodeReport {
    /// The process that was polled.
    pid: u32,
    received_at: Instant,
    node: String,
    raft: Option<String>,
    record: Option<String>,
}

impl Watcher {
    pub(super) fn new(ports: Range<u16>) -> Self {
        let nodes = ports.map(|port| (port, WatchedNode::default())).collect();
        Watcher { nodes, events: Mutex::default(), write_followed_at: Mutex::default() }
    }

    /// Has the node on `port` polled now, instead of after the interval.
    pub(super) fn wake(&self, port: u16) {
        self.nodes[&port].waker.wake();
    }

    /// Keeps the events of ordinary replication for a while, to show the path of one write. At
    /// other times they are discarded, because they would soon push the last election out.
    pub(super) fn follow_write(&self) {
        *lock(&self.write_followed_at) = Some(Instant::now());
    }

    fn is_following_write(&self) -> bool {
        lock(&self.write_followed_at).is_some_and(|at| at.elapsed() < FOLLOW_WRITE_TIME)
    }

    /// Adds an event of the supervisor's own, about the node on `port`.
    pub(super) fn record(&self, at: UnixMicros, port: u16, kind: &str, fields: &[(&str, String)]) {
        let mut members = vec![("at_us", at.to_string()), ("kind", json::string(kind))];
        members.extend_from_slice(fields);
        self.push_event(port, json::object(members));
    }

    fn push_event(&self, port: u16, event: String) {
        let mut events = lock(&self.events);
        let number = events.back().map_or(1, |(last_number, _)| last_number + 1);
        let envelope =
            [("number", number.to_string()), ("port", port.to_string()), ("event", event)];

        if events.len() == EVENTS_MAX {
            events.pop_front();
        }
        events.push_back((number, json::object(envelope)));
    }

    /// Returns the events with numbers above `after`, as a JSON array.
    pub(super) fn events_json(&self, after: EventNumber) -> String {
        let events = lock(&self.events);
        let later = events.iter().filter(|(number, _)| *number > after);
        json::array(later.map(|(_, event)| event.clone()))
    }
}

impl Demo {
    /// The thread that polls the node on `port`.
    pub(super) fn watch_node(&self, port: u16) {
        let node = &self.watcher.nodes[&port];
        let mut polled_pid = None;
        let mut last_event_at: UnixMicros = 0;

        loop {
            self.record_process_changes(&mut lock(&self.faults), unix_micros());

            if let Some(status) = self.processes.status(port)
                && status.state == ProcessState::Running
            {
                // All events of a new process are new, even if the clock was set back meanwhile.
                if polled_pid.replace(status.pid) != Some(status.pid) {
                    last_event_at = 0;
                    lock(&self.faults).restore_cuts(port);
                }

                self.send_link_changes(port);
                self.poll_node(port, status.pid, &mut last_event_at);
            }

            let interval = if self.is_page_open() { POLL_INTERVAL } else { IDLE_POLL_INTERVAL };
            node.waker.sleep_at_most(interval);
        }
    }

    fn poll_node(&self, port: u16, pid: u32, last_event_at: &mut UnixMicros) {
        // This read comes first, so that the page never shows a counter that is ahead of the log.
        let record = self.fetch_counter_record(port);

        let Ok(body) = self.client.fetch(port, "GET", &format!("/trace?after={last_event_at}"))
        else {
            return;
        };

        let mut lines = body.lines().map(String::from);
        let (Some(node), Some(cut_peers)) = (lines.next(), lines.next()) else {
            return;
        };
        self.adopt_link_changes(port, pid, &cut_peers);
        let raft = lines.next();
        let report = NodeReport { pid, received_at: Instant::now(), node, raft, record };

        for event in lines {
            if let Some(at) = parse_event_time(&event) {
                *last_event_at = at;
                if !event.contains(ROUTINE_MARK) || self.watcher.is_following_write() {
                    self.watcher.push_event(port, event);
                }
            }
        }
        *lock(&self.watcher.nodes[&port].last_report) = Some(report);
    }

    /// Reads a Raft node's own copy of the counter, which needs no majority. The latest entries of
    /// its log do not tell the value, because they may all be about other keys.
    fn fetch_counter_record(&self, port: u16) -> Option<String> {
        if !self.configuration.raft.is_on {
            return None;
        }
        self.client.fetch(port, "GET", &format!("/records/{}", self.workload.counter_key)).ok()
    }

    /// Describes a node's process, and adds its last report.
    pub(super) fn node_json(&self, port: u16) -> String {
        let mut fields = vec![("port", port.to_string())];
        fields.push(("address", json::string(self.client.node_address(port))));
        let last_report = lock(&self.watcher.nodes[&port].last_report);

        if let Some(status) = self.processes.status(port) {
            let has_reported = last_report.as_ref().is_some_and(|report| report.pid == status.pid);
            let state = match status.state {
                ProcessState::Running if has_reported => "running",
                ProcessState::Running => "starting",
                ProcessState::Paused => "paused",
                ProcessState::Killed => "killed",
                ProcessState::Exited => "stopped",
            };
            fields.push(("process", json::string(state)));
            fields.push(("pid", status.pid.to_string()));
        }

        if let Some(report) = &*last_report {
            fields.push(("report_age_ms", report.received_at.elapsed().as_millis().to_string()));
            fields.push(("report", report.node.clone()));
            fields.push(("raft", json::or_null(report.raft.clone())));
            if let Some(record) = &report.record {
                fields.push(("record", record.clone()));
            }
        }
        json::object(fields)
    }
}

/// Extracts the time from an event, which begins like `{"at_us":1700000000000000,`.
fn parse_event_time(event: &str) -> Option<UnixMicros> {
    let (digits, _) = event.strip_prefix("{\"at_us\":")?.split_once(',')?;
    digits.parse().ok()
}
