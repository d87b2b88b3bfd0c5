//! The demo's clients, which increment one counter through all nodes in turn.
//!
//! An *attempt* is one increment through one node. It is never repeated, and ends in one of three
//! ways: the node acknowledges it, it certainly had no effect, or its outcome is unknown. Only an
//! acknowledgment is a promise. `receipts` and `lineage` check whether the cluster has kept it.
//!
//! In Raft mode, attempts overlap. A leader that is cut off keeps its clients waiting, and new ones
//! must still arrive for uncommitted entries to pile up. In eventual mode, the clients take turns.
//! Two that overlapped could read the same value, and lose an increment on a healthy cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use std::{slice, thread};

use super::Demo;
use super::lineage::{Lineage, Overwrite, TaggedCount};
use super::receipts::{Acknowledgments, StoredReceipts};
use crate::base::dates::unix_micros;
use crate::base::error::{Error, Result};
use crate::base::locks::{lock, poll, spawn};
use crate::base::numbers::saturating_i64;
use crate::client::Response;
use crate::config::Configuration;
use crate::protocol::json;

/// The time between two attempts. It is long enough for a viewer to follow single entries.
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(200);

/// The time between two audits through the same node.
const AUDIT_INTERVAL: Duration = Duration::from_secs(1);

/// How long a client waits for a Raft node. By default, a node without a majority gives up after
/// about three seconds.
const RAFT_TIMEOUT: Duration = Duration::from_secs(4);

/// How long a single write waits for the attempts before it to end. During a partition, they end
/// only when they time out.
const SETTLE_TIMEOUT: Duration = RAFT_TIMEOUT.saturating_mul(2);

/// How long a client waits in eventual mode, where all the others are waiting for their turn.
const EVENTUAL_TIMEOUT: Duration = Duration::from_millis(500);

/// The clients stop after this many attempts, or five and a half hours. Every attempt must be
/// remembered to detect its loss, so this bounds the memory and the size of an audit.
const ATTEMPTS_MAX: AttemptId = 100_000;

/// The receipts are spread over several keys, because a log entry holds a key's whole new value.
const RECEIPTS_PER_KEY: AttemptId = 100;

/// How many of the latest attempts the page is told about.
const RECENT_ATTEMPTS_MAX: usize = 36;

/// The number of an attempt, counted from 0.
pub(super) type AttemptId = usize;

/// Tells what this run of the demo has stored from what earlier runs have left in a `--data-dir`.
pub(super) type RunId = u32;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AttemptOutcome {
    InFlight,
    Acknowledged,
    /// The node was down, or replied that it had not stored the increment.
    Refused,
    Unknown,
}

/// The state of the clients.
pub(super) struct Workload {
    pub(super) counter_key: &'static str,
    run: RunId,
    /// Whether the load is stopped. The audits continue.
    pub(super) is_paused: AtomicBool,
    tally: Mutex<CounterTally>,
}

#[derive(Default)]
struct CounterTally {
    /// The node and the outcome of every attempt, by its id.
    attempts: Vec<(u16, AttemptOutcome)>,
    /// What the first successful read has found, before any increment was sent.
    saved_count: Option<i64>,
    /// Used in Raft mode.
    acknowledgments: Acknowledgments,
    /// Used in eventual mode.
    lineage: Lineage,
    last_audit: Option<CounterAudit>,
}

/// The result of comparing the replies with the stored data.
struct CounterAudit {
    started_at: Instant,
    /// How many increments had been acknowledged by then.
    due: usize,
    value: i64,
    lost: usize,
    /// How many of those are still on some node, and will be lost when the copies meet.
    still_to_lose: usize,
    /// How many increments with an unknown outcome `value` includes.
    stored_unknown: usize,
    /// In Raft mode, the attempts whose receipts were stored.
    receipts: BTreeSet<AttemptId>,
}

impl Workload {
    pub(super) fn new(configuration: &Configuration, demo_id: u64) -> Self {
        // A directory of the user's may have a key `counter` of its own.
        let counter_key = if configuration.data_dir.is_some() { "demo-counter" } else { "counter" };

        // Raft mode has an introduction, in which the viewer sends the first write.
        let is_paused = AtomicBool::new(configuration.raft.is_on);
        Workload { counter_key, run: demo_id as RunId, is_paused, tally: Mutex::default() }
    }

    /// Returns how many acknowledged increments the last audit has found to be lost.
    pub(super) fn count_lost(&self) -> usize {
        lock(&self.tally).last_audit.as_ref().map_or(0, |audit| audit.lost)
    }

    /// Returns the key that holds the receipt of `attempt`.
    fn receipts_key(&self, attempt: AttemptId) -> String {
        format!("{}:receipts:{:08x}:{}", self.counter_key, self.run, attempt / RECEIPTS_PER_KEY)
    }

    /// Registers an attempt through the node on `port`, unless the clients have finished.
    fn begin_attempt(&self, port: u16) -> Option<AttemptId> {
        let attempts = &mut lock(&self.tally).attempts;
        if attempts.len() == ATTEMPTS_MAX {
            return None;
        }
        attempts.push((port, AttemptOutcome::InFlight));
        Some(attempts.len() - 1)
    }

    /// Describes the counter for the page. `lab` has the outcomes of the attempts from `lab_start`
    /// on, and all other numbers are of the whole run.
    pub(super) fn to_json(&self, lab_start: AttemptId) -> String {
        let tally = lock(&self.tally);

        let first_recent = tally.attempts.len().saturating_sub(RECENT_ATTEMPTS_MAX);
        let mut recent = Vec::new();
        for (id, (port, outcome)) in tally.attempts.iter().enumerate().skip(first_recent) {
            recent.push(json::object([
                ("id", id.to_string()),
                ("port", port.to_string()),
                ("outcome", json::string(outcome.name())),
            ]));
        }

        let mut copies = Vec::new();
        for (port, copy) in &tally.lineage.copies {
            copies.push(json::object([
                ("port", port.to_string()),
                ("count", copy.count.to_string()),
                ("included", tally.lineage.included_in(*copy).to_string()),
            ]));
        }

        let mut fields = tally.outcome_fields(0);
        fields.extend([
            ("key", json::string(self.counter_key)),
            ("saved_count", tally.saved_count.unwrap_or(0).to_string()),
            ("lab", tally.lab_json(lab_start)),
            ("is_finished", (tally.attempts.len() == ATTEMPTS_MAX).to_string()),
            ("is_paused", self.is_paused.load(Ordering::Relaxed).to_string()),
            ("recent", json::array(recent)),
            ("copies", json::array(copies)),
        ]);
        if let Some(audit) = &tally.last_audit {
            let value = tally.acknowledgments.latest_value(audit.due, audit.value);
            fields.push(("value", value.to_string()));
            fields.push(("lost", audit.lost.to_string()));
            fields.push(("still_to_lose", audit.still_to_lose.to_string()));
            fields.push(("stored_unknown", audit.stored_unknown.to_string()));
            fields.push(("audit_age_ms", audit.started_at.elapsed().as_millis().to_string()));
        }
        json::object(fields)
    }
}

impl CounterTally {
    /// Counts the attempts from `first` on that have the outcome `wanted`.
    fn count(&self, wanted: AttemptOutcome, first: AttemptId) -> usize {
        self.attempts.iter().skip(first).filter(|(_, outcome)| *outcome == wanted).count()
    }

    /// Counts the attempts from `first` on that have left a receipt, although their outcome is
    /// unknown.
    fn count_stored_unknown(&self, receipts: &BTreeSet<AttemptId>, first: AttemptId) -> usize {
        let attempts = receipts.range(first..).filter_map(|attempt| self.attempts.get(*attempt));
        attempts.filter(|(_, outcome)| *outcome == AttemptOutcome::Unknown).count()
    }

    /// Returns a JSON field for each outcome, with its count among the attempts from `first` on.
    fn outcome_fields(&self, first: AttemptId) -> Vec<(&'static str, String)> {
        let outcomes = [
            AttemptOutcome::Acknowledged,
            AttemptOutcome::Unknown,
            AttemptOutcome::Refused,
            AttemptOutcome::InFlight,
        ];
        outcomes.map(|outcome| (outcome.name(), self.count(outcome, first).to_string())).into()
    }

    fn lab_json(&self, first: AttemptId) -> String {
        let mut fields = self.outcome_fields(first);
        if let Some(audit) = &self.last_audit {
            let stored_unknown = self.count_stored_unknown(&audit.receipts, first);
            fields.push(("stored_unknown", stored_unknown.to_string()));
        }
        json::object(fields)
    }

    fn finish_attempt(&mut self, attempt: AttemptId, outcome: AttemptOutcome) {
        self.attempts[attempt].1 = outcome;
    }
}

impl AttemptOutcome {
    /// Classifies the result of a write that was not acknowledged.
    fn of_failure(result: &Result<Response>) -> Self {
        match result {
            Err(Error::Unreachable(_)) => AttemptOutcome::Refused,
            Ok(Response::Error(code, _)) => match code.as_str() {
                "CLUSTERDOWN" | "LOADING" | "EXECABORT" | "OOM" => AttemptOutcome::Refused,
                _ => AttemptOutcome::Unknown,
            },
            // The transaction has run, but its `INCR` has failed, as on a value that is no number.
            Ok(Response::Array(replies)) if matches!(replies[..], [Response::Error(..), ..]) => {
                AttemptOutcome::Refused
            }
            _ => AttemptOutcome::Unknown,
        }
    }

    fn name(self) -> &'static str {
        match self {
            AttemptOutcome::InFlight => "waiting",
            AttemptOutcome::Acknowledged => "acknowledged",
            AttemptOutcome::Refused => "refused",
            AttemptOutcome::Unknown => "unknown",
        }
    }
}

impl Demo {
    /// Starts the threads of the clients.
    pub(super) fn start_workload(self: &Arc<Self>) -> Result<()> {
        // Any node can serve an audit. With a thread for each, one that hangs delays no other.
        if self.configuration.raft.is_on {
            for port in self.processes.ports() {
                let demo = Arc::clone(self);
                spawn(&format!("audit-{port}"), move || demo.run_audits(port))?;
            }
        }

        let demo = Arc::clone(self);
        spawn("workload", move || demo.run_attempts())?;
        Ok(())
    }

    fn run_attempts(self: Arc<Self>) {
        for port in self.processes.ports().cycle() {
            thread::sleep(ATTEMPT_INTERVAL);
            if !self.is_page_open() {
                continue;
            }

            // After a replay, the viewer should return to the cluster as it was.
            let is_paused = self.workload.is_paused.load(Ordering::Relaxed);
            let is_resting = is_paused || self.is_replay_open();
            let attempt = if is_resting { None } else { self.workload.begin_attempt(port) };

            if !self.configuration.raft.is_on {
                if let Some(attempt) = attempt {
                    self.increment_with_get_and_set(attempt, port);
                }
                self.audit_copies();
            } else if let Some(attempt) = attempt {
                // The timeout bounds the number of these threads.
                let demo = Arc::clone(&self);
                if spawn("attempt", move || demo.increment_with_receipt(attempt, port)).is_err() {
                    lock(&self.workload.tally).finish_attempt(attempt, AttemptOutcome::Refused);
                }
            }
        }
    }
}

/// Raft mode.
impl Demo {
    /// Makes one attempt through the node on `port`, and records when it began and how it ended.
    pub(super) fn send_one_write(&self, port: u16) -> Result<()> {
        if !self.configuration.raft.is_on {
            return Err(Error::refused("only Raft mode records the path of a write"));
        }

        // The page takes the next entry in the log for this write's, so no other may be under way.
        // The wait can take seconds, in which the viewer may resume the clients.
        let is_paused = || self.workload.is_paused.load(Ordering::Relaxed);
        let count_in_flight = || lock(&self.workload.tally).count(AttemptOutcome::InFlight, 0);
        let in_flight = poll(SETTLE_TIMEOUT, count_in_flight, |count| *count == 0 || !is_paused());
        if !is_paused() {
            return Err(Error::refused("pause the clients first, so that the write is alone"));
        }
        if in_flight > 0 {
            return Err(Error::refused("earlier writes are still waiting; try again in a moment"));
        }

        let Some(attempt) = self.workload.begin_attempt(port) else {
            return Err(Error::refused("the clients have finished; restart the demo for more"));
        };

        let id = ("attempt", attempt.to_string());
        self.watcher.follow_write();
        self.watcher.record(unix_micros(), port, "request", slice::from_ref(&id));

        self.increment_with_receipt(attempt, port);

        let (_, outcome) = lock(&self.workload.tally).attempts[attempt];
        let fields = [id, ("outcome", json::string(outcome.name()))];
        self.watcher.record(unix_micros(), port, "response", &fields);
        Ok(())
    }

    fn increment_with_receipt(&self, attempt: AttemptId, port: u16) {
        if !self.read_saved_count(port) {
            lock(&self.workload.tally).finish_attempt(attempt, AttemptOutcome::Refused);
            return;
        }

        let receipts_key = self.workload.receipts_key(attempt);
        let receipt = format!("{attempt} ");
        let transaction: [&[&[u8]]; 4] = [
            &[b"MULTI"],
            &[b"INCR", self.workload.counter_key.as_bytes()],
            &[b"APPEND", receipts_key.as_bytes(), receipt.as_bytes()],
            &[b"EXEC"],
        ];
        let result = self.execute_on_raft_node(port, &transaction);

        let mut tally = lock(&self.workload.tally);
        if let Ok(Response::Array(replies)) = &result
            && let [Response::Integer(value), Response::Integer(_)] = replies[..]
        {
            tally.acknowledgments.push(attempt, value);
            tally.finish_attempt(attempt, AttemptOutcome::Acknowledged);
        } else {
            tally.finish_attempt(attempt, AttemptOutcome::of_failure(&result));
        }
    }

    /// Returns whether the saved count is known, and tries to read it if not. After an increment
    /// with an unknown outcome, no read could tell it any more.
    fn read_saved_count(&self, port: u16) -> bool {
        if lock(&self.workload.tally).saved_count.is_none() {
            self.audit_receipts(port);
        }
        lock(&self.workload.tally).saved_count.is_some()
    }

    fn execute_on_raft_node(&self, port: u16, commands: &[&[&[u8]]]) -> Result<Response> {
        // Another server may have taken the port of a dead node, and must not be written to.
        if !self.processes.is_alive(port) {
            return Err(Error::Unreachable(format!("node {port} is not running")));
        }
        self.client.execute(port, commands, RAFT_TIMEOUT)
    }

    fn run_audits(&self, port: u16) {
        loop {
            if self.is_page_open() {
                self.audit_receipts(port);
                thread::sleep(AUDIT_INTERVAL);
            } else {
                thread::sleep(ATTEMPT_INTERVAL);
            }
        }
    }

    fn audit_receipts(&self, port: u16) {
        // Fix what is due before the read. A later increment may rightly be missing from it.
        let tally = lock(&self.workload.tally);
        let started_at = Instant::now();
        let due = tally.acknowledgments.len();
        let attempt_count = tally.attempts.len();
        drop(tally);

        let Some(stored) = self.read_receipts(port, attempt_count) else {
            return;
        };

        let mut tally = lock(&self.workload.tally);
        let saved_count = *tally.saved_count.get_or_insert(stored.counter);
        let is_newest = tally.last_audit.as_ref().is_none_or(|last| last.started_at < started_at);
        if is_newest {
            let lost = tally.acknowledgments.count_lost(due, saved_count, &stored);
            let stored_unknown = tally.count_stored_unknown(&stored.receipts, 0);
            let StoredReceipts { counter: value, receipts } = stored;
            tally.last_audit = Some(CounterAudit {
                started_at,
                due,
                value,
                lost,
                still_to_lose: 0,
                stored_unknown,
                receipts,
            });
        }
    }

    /// Reads the counter and the receipts of the first `attempt_count` attempts, atomically.
    fn read_receipts(&self, port: u16, attempt_count: usize) -> Option<StoredReceipts> {
        let mut args = vec!["MGET".to_string(), self.workload.counter_key.to_string()];
        for attempt in (0..attempt_count).step_by(RECEIPTS_PER_KEY) {
            args.push(self.workload.receipts_key(attempt));
        }
        let args: Vec<&[u8]> = args.iter().map(String::as_bytes).collect();

        let Ok(Response::Array(values)) = self.execute_on_raft_node(port, &[&args]) else {
            return None;
        };
        let mut texts = values
            .into_iter()
            .map(|value| String::from_utf8_lossy(&value.value().unwrap_or_default()).into_owned());

        let counter = texts.next()?.parse().unwrap_or(0);
        let mut receipts = BTreeSet::new();
        for text in texts {
            receipts.extend(text.split(' ').filter_map(|word| word.parse::<AttemptId>().ok()));
        }
        Some(StoredReceipts { counter, receipts })
    }
}

/// Eventual mode.
impl Demo {
    fn increment_with_get_and_set(&self, attempt: AttemptId, port: u16) {
        let Some(read) = self.read_copy(port) else {
            lock(&self.workload.tally).finish_attempt(attempt, AttemptOutcome::Refused);
            return;
        };

        self.record_copy(port, read);

        let value = read.incremented_by(attempt).encode(self.workload.run);
        let set: &[&[u8]] = &[b"SET", self.workload.counter_key.as_bytes(), value.as_bytes()];
        let result = self.client.execute(port, &[set], EVENTUAL_TIMEOUT);

        let mut tally = lock(&self.workload.tally);
        if matches!(result, Ok(Response::Simple(_))) {
            tally.lineage.record_acknowledged(attempt, read, port);
            tally.finish_attempt(attempt, AttemptOutcome::Acknowledged);
        } else {
            tally.lineage.record_unknown(attempt, read);
            tally.finish_attempt(attempt, AttemptOutcome::of_failure(&result));
        }
    }

    /// Reads the counter from every node. This runs between two turns, so no write is in flight.
    fn audit_copies(&self) {
        let started_at = Instant::now();
        let mut copies = BTreeMap::new();
        for port in self.processes.ports() {
            if let Some(copy) = self.read_copy(port) {
                copies.insert(port, copy);
            }
        }
        let Some(highest) = copies.values().copied().max_by_key(|copy| copy.count) else {
            return;
        };

        for (port, copy) in copies {
            self.record_copy(port, copy);
        }

        let mut tally = lock(&self.workload.tally);
        let lost = tally.lineage.count_lost();
        let still_to_lose = lost - tally.lineage.count_gone();
        let stored_unknown = tally.lineage.unknown_included_in(highest);
        let value = saturating_i64(highest.count);
        tally.last_audit = Some(CounterAudit {
            started_at,
            due: 0,
            value,
            lost,
            still_to_lose,
            stored_unknown,
            receipts: BTreeSet::new(),
        });
    }

    /// Notes the value that a node has now. If that has replaced a different branch of the
    /// counter's history, records an event from which the page explains the loss.
    fn record_copy(&self, port: u16, copy: TaggedCount) {
        let mut tally = lock(&self.workload.tally);

        // The last run may have ended during a partition. But this run began only once its nodes
        // had caught up with each other, so the first copy that it reads is the surviving one.
        tally.saved_count.get_or_insert(saturating_i64(copy.count));

        let overwrite = tally.lineage.replace_copy(port, copy);
        drop(tally);

        match overwrite {
            Some(Overwrite::OtherBranch { fork_count, dropped }) => {
                let fields =
                    [("fork_count", fork_count.to_string()), ("dropped", dropped.to_string())];
                self.watcher.record(unix_micros(), port, "overwritten", &fields);
            }
            Some(Overwrite::OtherClient) => {
                self.watcher.record(unix_micros(), port, "foreign_write", &[]);
            }
            None => {}
        }
    }

    fn read_copy(&self, port: u16) -> Option<TaggedCount> {
        // Waiting for a paused node would hold up every other client's turn.
        if !self.processes.is_running(port) {
            return None;
        }

        let get: &[&[u8]] = &[b"GET", self.workload.counter_key.as_bytes()];
        match self.client.execute(port, &[get], EVENTUAL_TIMEOUT) {
            Ok(Response::Bulk(value)) => Some(TaggedCount::parse(&value, self.workload.run)),
            Ok(Response::Null) => Some(TaggedCount::default()),
            _ => None,
        }
    }
}
