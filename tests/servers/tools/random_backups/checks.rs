//! Runs the shipped binary once, and compares what it has done with what it should have done.

use std::collections::BTreeSet;
use std::process::Command;
use std::sync::{Arc, Mutex};

use super::RareState;
use super::backup_file::{Backup, add_outdated_writes, check_blocks};
use super::cases::{Case, Contents, DAY_MS, Key, PREFIX, ServerKind, Stored};
use super::faults::{Fault, FaultPlan};
use super::gateway::{Gateway, Observations, REFUSED_RETRIES, SeenRequest, Servers};
use super::mock_redis::{MockRedis, find_initial_node};
use super::real_servers::{PartitionedStore, RealCluster, RealStore};
use crate::common::{Server, is_like, kvstore, replication_field, run, wait_until};
use crate::tools::redis_cluster::{RedisMaster, form_cluster};

/// A restore skips a key that has less time left than this.
const REMAINING_TTL_MS_MIN: i64 = 1_000;

/// A real server reads its clock again between `TIME` and `PTTL`, so the sum is not exact.
const SCANNED_EXPIRY_ERROR_MS_MAX: u64 = 60_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tool {
    Export,
    Restore,
    DeletePrefix,
}

/// The listeners and processes that all runs of a test share.
pub struct Harness {
    gateway: Gateway,
    nodes: [Server; 2],
    redis_cluster: Option<Arc<Mutex<[RedisMaster; 3]>>>,
}

impl Harness {
    pub fn start() -> Harness {
        let nodes = [Server::start(&[]), Server::start(&[])];

        // While a node waits for former peers, a tool repeats `INFO`. A fault is planned by the
        // index of a request, so it would come too late in a later run without those repetitions.
        wait_until("the nodes no longer wait for former peers", || {
            nodes.iter().all(|node| replication_field(node, "awaits_former_peers") == "0")
        });

        Harness { gateway: Gateway::start(), nodes, redis_cluster: None }
    }

    pub fn start_with_redis_cluster() -> Harness {
        let harness = Harness::start();
        let masters = [0, 1, 2].map(|node| RedisMaster::start_behind(harness.gateway.ports[node]));
        form_cluster(&masters);
        Harness { redis_cluster: Some(Arc::new(Mutex::new(masters))), ..harness }
    }

    fn fill(&self, kind: ServerKind, contents: &Contents, time_ms: i64) -> Box<dyn Servers> {
        match kind {
            ServerKind::Store | ServerKind::StoreWithoutExport => {
                Box::new(RealStore::new([self.nodes[0].port, self.nodes[1].port], contents))
            }
            ServerKind::StoreAfterPartition => Box::new(PartitionedStore::new(contents)),
            ServerKind::RealCluster => {
                Box::new(RealCluster::new(self.redis_cluster.as_ref().unwrap(), contents))
            }
            _ => Box::new(MockRedis::new(kind, contents, time_ms, &self.gateway.ports)),
        }
    }
}

/// The result of a run that has passed its checks.
pub struct Outcome {
    /// Whether the tool has done all of its work, whatever its exit code.
    pub is_complete: bool,
    pub has_fault_begun: bool,
    pub requests: Vec<SeenRequest>,
    pub rare_states: BTreeSet<RareState>,
}

/// What a tool has done in one run.
struct Report {
    /// Which run this is, and what it has printed, for the message of a failure.
    context: String,
    plan: Option<FaultPlan>,
    code: Option<i32>,
    stdout: Vec<u8>,
    stderr: String,
    seen: Observations,
    final_contents: Contents,
}

/// One tool with one case.
pub struct Job<'a> {
    harness: &'a Harness,
    tool: Tool,
    case: &'a Case,
    /// What the tool's server has before each run.
    initial_contents: Contents,
    /// The input of a restore.
    backup: Vec<u8>,
}

impl<'a> Job<'a> {
    pub fn prepare(harness: &'a Harness, tool: Tool, case: &'a Case) -> Job<'a> {
        let initial_contents = case.contents.clone();
        let mut job =
            Job { harness, tool: Tool::Export, case, initial_contents, backup: Vec::new() };

        // The input of a restore is a real export of the source.
        if tool == Tool::Restore {
            let report = job.run(None, None);
            job.backup = report.stdout.clone();
            job.check_export(report, None);
            job.initial_contents = case.generate_earlier_contents();
        }

        // A deletion runs on the target, where some of the source's keys would have expired.
        if tool == Tool::DeletePrefix {
            for stored in job.initial_contents.values_mut() {
                stored.expires_at_ms = stored.expires_at_ms.map(|_| case.target_time_ms + DAY_MS);
            }
        }

        job.tool = tool;
        if job.server_kind().has_one_database() {
            job.initial_contents.retain(|(database, _name), _| *database == 0);
        }
        job
    }

    pub fn server_kind(&self) -> ServerKind {
        if self.tool == Tool::Export { self.case.source } else { self.case.target }
    }

    pub fn run_and_check(&self, plan: Option<FaultPlan>) -> Outcome {
        match self.tool {
            Tool::Export => self.check_export(self.run(plan, None), None),
            Tool::Restore => self.check_restore(self.run(plan, None), None),
            Tool::DeletePrefix => {
                let database = self.find_largest_database();
                self.check_deletion(self.run(plan, Some(database)), database)
            }
        }
    }

    /// Runs an export or a restore with `--database`, for database 0 and for another one.
    pub fn check_with_explicit_databases(&self) {
        // Every deletion has the option already.
        if self.tool == Tool::DeletePrefix || self.server_kind().has_one_database() {
            return;
        }

        for database in [Some(0), Some(1)] {
            let report = self.run(None, database);
            if self.tool == Tool::Export {
                self.check_export(report, database);
            } else {
                self.check_restore(report, database);
            }
        }
    }

    fn find_largest_database(&self) -> u8 {
        let databases: Vec<u8> = self.initial_contents.keys().map(|key| key.0).collect();
        let largest = databases.chunk_by(u8::eq).max_by_key(|chunk| chunk.len());
        largest.map_or(0, |chunk| chunk[0])
    }

    fn run(&self, plan: Option<FaultPlan>, database: Option<u8>) -> Report {
        let Job { harness, tool, case, .. } = self;
        let kind = self.server_kind();
        let time_ms = if *tool == Tool::Export { case.source_time_ms } else { case.target_time_ms };
        let servers = harness.fill(kind, &self.initial_contents, time_ms);

        let subcommand = if *tool == Tool::Export { "export" } else { "client" };
        let mut command = kvstore(format!("{subcommand} {}", harness.gateway.address_of(kind)));
        if let Some(database) = database {
            command.args(["--database", &database.to_string()]);
        }
        if *tool == Tool::DeletePrefix {
            command.args(["--delete-prefix", PREFIX]);
        }

        let mut input = self.backup.clone();
        if plan.is_some_and(|plan| plan.fault == Fault::RepeatedRefusals) {
            // With an untried address for each retry, no time limit can end the failover.
            for _ in 0..=REFUSED_RETRIES {
                command.args(["--also", &harness.gateway.address_of(kind)]);
            }
            input = add_outdated_writes(&self.backup);
        }

        let ((code, stdout, stderr), seen, final_contents) =
            harness.gateway.serve_during(kind, servers, plan, || self.run_command(command, &input));

        let context = format!(
            "\n{case}\n{tool:?} with the database {database:?} and the fault {plan:?}\n\
             exit code {code:?}: {stderr}"
        );
        Report { context, plan, code, stdout, stderr, seen, final_contents }
    }

    /// Returns the exit code, the exact bytes of standard output, and standard error.
    fn run_command(&self, mut command: Command, input: &[u8]) -> (Option<i32>, Vec<u8>, String) {
        if self.tool == Tool::Restore {
            let output = run(&mut command, input);
            return (output.code, output.stdout.into_bytes(), output.stderr);
        }

        let output = command.output().unwrap();
        (output.status.code(), output.stdout, String::from_utf8_lossy(&output.stderr).into_owned())
    }

    /// `database` is the argument of `--database`, here and in the other checks.
    fn check_export(&self, mut report: Report, database: Option<u8>) -> Outcome {
        let context = &report.context;
        let backup = Backup::parse(&report.stdout);
        let writes = &report.seen.concurrent_writes;
        let mut wanted = self.initial_contents.clone();
        wanted.retain(|key, _| database.is_none_or(|database| key.0 == database));

        for (key, stored) in &backup.keys {
            let is_original = wanted.get(key).is_some_and(|old| self.is_export_of(stored, old));
            let is_later = writes.contains(&(key.clone(), Some(stored.clone())));
            assert!(is_original || is_later, "{} is wrong{context}", describe(key, stored));
        }

        if report.plan.is_none() {
            assert_eq!(check_blocks(&report.stdout), Ok(()), "{context}");
        }

        let exported: BTreeSet<&Key> = backup.keys.iter().map(|(key, _)| key).collect();
        if self.case.source == ServerKind::Store && report.code == Some(0) {
            assert_eq!(exported.len(), backup.keys.len(), "a key appears twice{context}");
        }

        let was_deleted = |key: &Key| writes.contains(&(key.clone(), None));
        let lacking = wanted.keys().filter(|key| !exported.contains(key) && !was_deleted(key));
        let lacking_count = lacking.count();

        // An evicted key fails the export, but the backup must still be usable.
        if report.plan.is_some_and(|plan| plan.fault.is_eviction()) {
            assert!(backup.has_end_marker && lacking_count <= 1, "the backup is unusable{context}");
        } else {
            assert_eq!(backup.has_end_marker, report.code == Some(0), "the end marker{context}");
        }

        let first_master_keys =
            wanted.keys().filter(|key| find_initial_node(self.case.source, &key.1) == 0);
        let first_master_databases: BTreeSet<u8> = first_master_keys.map(|key| key.0).collect();
        if wanted.keys().any(|key| !first_master_databases.contains(&key.0)) {
            report.seen.rare_states.insert(RareState::DatabaseThatTheFirstMasterLacks);
        }
        self.check_exit_code(report, lacking_count)
    }

    fn is_export_of(&self, exported: &Stored, original: &Stored) -> bool {
        let has_same_expiry = match (exported.expires_at_ms, original.expires_at_ms) {
            (Some(exported_ms), Some(original_ms))
                if matches!(
                    self.case.source,
                    ServerKind::RealCluster | ServerKind::StoreWithoutExport
                ) =>
            {
                exported_ms.abs_diff(original_ms) <= SCANNED_EXPIRY_ERROR_MS_MAX
            }
            (exported_ms, original_ms) => exported_ms == original_ms,
        };
        has_same_expiry && exported.value == original.value
    }

    fn check_restore(&self, mut report: Report, database: Option<u8>) -> Outcome {
        let backup = Backup::parse(&self.backup);
        let only_database = if self.case.target.has_one_database() { Some(0) } else { database };
        let expiry_ms_min = self.case.target_time_ms + REMAINING_TTL_MS_MIN;

        let mut wanted = Contents::new();
        let mut left_out_count = 0;
        let mut expired_count = 0;
        for (mut key, stored) in backup.keys.clone() {
            if !backup.has_select {
                key.0 = database.unwrap_or(0);
            }

            if only_database.is_some_and(|database| key.0 != database) {
                left_out_count += 1;
                report.seen.rare_states.insert(RareState::DatabaseThatTheTargetLacks);
            } else if stored.expires_at_ms.is_some_and(|expiry_ms| expiry_ms < expiry_ms_min) {
                expired_count += 1;
                if self.initial_contents.contains_key(&key) {
                    report.seen.rare_states.insert(RareState::ExpiredKeyThatTheTargetHas);
                }
            } else {
                wanted.insert(key, stored);
            }
        }

        self.check_only_changes(&report, &wanted, &BTreeSet::new());
        let is_lacking =
            |(key, stored): &(&Key, &Stored)| report.final_contents.get(key) != Some(stored);
        let lacking_count = wanted.iter().filter(is_lacking).count();

        if report.plan.is_none() {
            let context = &report.context;
            let written_count = backup.keys.len() - left_out_count - expired_count;

            // Whether a repeated key counts as replaced depends on the batch that it falls into.
            let mut replaced = "…".to_string();
            if written_count == wanted.len() {
                let existing = wanted.keys().filter(|key| self.initial_contents.contains_key(key));
                replaced = existing.count().to_string();
            }

            let summary = format!(
                "…keys written: {written_count} (replaced: {replaced})…expired: {expired_count}\n…"
            );
            assert_eq!(lacking_count, 0, "keys are missing{context}");
            assert!(is_like(&report.stderr, &summary), "expected {summary:?}{context}");
        }

        if left_out_count > 0 {
            assert_eq!(report.code, Some(1), "keys were left out{}", report.context);
            return report.into_outcome(left_out_count);
        }
        self.check_exit_code(report, lacking_count)
    }

    fn check_deletion(&self, report: Report, database: u8) -> Outcome {
        let mut unwanted = BTreeSet::new();
        for key in self.initial_contents.keys() {
            if key.0 == database && key.1.starts_with(PREFIX.as_bytes()) {
                unwanted.insert(key);
            }
        }

        self.check_only_changes(&report, &Contents::new(), &unwanted);
        if report.plan.is_none() {
            let printed = String::from_utf8_lossy(&report.stdout);
            assert_eq!(printed, format!("{}\n", unwanted.len()), "{}", report.context);
        }

        let remaining = unwanted.iter().filter(|key| report.final_contents.contains_key(key));
        let remaining_count = remaining.count();
        self.check_exit_code(report, remaining_count)
    }

    /// Asserts that the tool has at most written the `wanted` keys and deleted the `unwanted` ones.
    fn check_only_changes(&self, report: &Report, wanted: &Contents, unwanted: &BTreeSet<&Key>) {
        let context = &report.context;
        for (key, stored) in &report.final_contents {
            let is_unchanged = self.initial_contents.get(key) == Some(stored);
            let is_wanted = wanted.get(key) == Some(stored);
            assert!(is_unchanged || is_wanted, "{} is wrong{context}", describe(key, stored));
        }

        if report.plan.is_some_and(|plan| plan.fault.drops_keys()) {
            return;
        }
        for (key, stored) in &self.initial_contents {
            let is_kept = report.final_contents.contains_key(key);
            assert!(
                is_kept || unwanted.contains(key),
                "{} is gone{context}",
                describe(key, stored)
            );
        }
    }

    /// Checks both directions of the property, for a run that has missed `missed_count` keys.
    fn check_exit_code(&self, report: Report, missed_count: usize) -> Outcome {
        let context = &report.context;
        let must_succeed =
            report.plan.is_none_or(|plan| plan.fault.is_tolerated(self.tool, self.server_kind()));

        match report.code {
            Some(0) => assert_eq!(missed_count, 0, "the tool has silently missed keys{context}"),
            Some(1) => assert!(!must_succeed, "the tool has failed for no reason{context}"),
            _ => panic!("the exit code is neither 0 nor 1{context}"),
        }

        // A real cluster takes seconds to restart a master, so the tool may time out first.
        if let Some(plan) = report.plan
            && report.code == Some(1)
            && self.server_kind() != ServerKind::RealCluster
        {
            let message = plan.fault.expected_message(self.tool, self.server_kind());
            let is_batch_in_doubt = matches!(plan.fault, Fault::Restart | Fault::Detour)
                && report.stderr.contains("during a batch of writes, and then led to another node");
            let is_explained = report.stderr.contains(message) || is_batch_in_doubt;
            assert!(is_explained, "expected {message:?}{context}");
        }
        report.into_outcome(missed_count)
    }
}

impl Report {
    fn into_outcome(self, missed_count: usize) -> Outcome {
        let Observations { requests, has_fault_begun, rare_states, .. } = self.seen;
        Outcome { is_complete: missed_count == 0, has_fault_begun, requests, rare_states }
    }
}

fn describe((database, name): &Key, stored: &Stored) -> String {
    const SHOWN_BYTES_MAX: usize = 40;

    let value = stored.value[..stored.value.len().min(SHOWN_BYTES_MAX)].escape_ascii();
    let expiry = stored.expires_at_ms;
    format!("'{}' in database {database} ('{value}', expiry {expiry:?})", name.escape_ascii())
}
