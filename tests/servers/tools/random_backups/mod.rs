//! Checks `kvstore export`, a restore and `--delete-prefix` with seeded data, servers and faults.
//!
//! The worst bug of such a tool is silent: it misses keys, and reports success. That usually takes
//! a combination that no example has, such as a small database beside a large one, or a restart of
//! a master that the user has not named. So every combination is held to the same rules:
//!
//! - Exit code 0 means that the work is complete: the backup or the target has every key that has
//!   not expired, with its value and expiry time, or no key with the prefix remains.
//! - A run without a fault exits with 0, and so does a run whose fault the tool must tolerate.
//! - No run writes a wrong value, or changes a key that it should leave alone.
//!
//! A seed chooses a data set, a source and a target (`cases`). The tool first runs without a fault,
//! which shows what requests it sends. Then it runs with each fault (`faults`), before one of those
//! requests. The `gateway` between the tool and the servers injects the fault. The servers are real
//! (`real_servers`) or a mock of Redis (`mock_redis`), and `checks` judges each run.
//! `backup_file` reads what an export has written.
//!
//! A harmful fault that happens to cost no key proves little, because either exit code is then
//! correct. So it is repeated at other points, and the test fails if it has never cost a key.
//!
//! A failure prints its seed, and `SEED=n` runs only that one.
//!
//! ## What is left out
//!
//! A run has one kind of fault, which begins before the tool's final checks. Only some kinds strike
//! again during the retry. The backup itself is not damaged: see `restores.rs` and
//! `damaged_backups.rs` for that. This store runs in memory, as a single node or as two whose link
//! has just healed. `exports.rs` and `failovers.rs` have its other clusters and its disks, and
//! `export_instants.rs` its concurrent writers.

mod backup_file;
mod cases;
mod checks;
mod faults;
mod gateway;
mod mock_redis;
mod real_servers;

use std::collections::BTreeSet;

use kvstore::internals::base::Random;

pub(super) use self::backup_file::Backup;
use self::cases::{Case, LONG_NAMES_SEED, PAGE_KEYS, SERVER_KINDS, SHAPES, ServerKind, Shape};
pub(super) use self::cases::{Contents, Stored};
use self::checks::{Harness, Job, Tool};
use self::faults::{Fault, FaultPlan, Scenario, Timing, list_scenarios};
use self::gateway::SeenRequest;
use crate::common::{have_redis, require, seed_or};

/// Each kind of server is a source and a target at least twice: see [`Case::generate`].
const QUICK_SEED_COUNT: u64 = LONG_NAMES_SEED + 1;

/// At how many points one case tries a fault that has not cost any key yet.
const ATTEMPTS_MAX: usize = 6;

#[test]
fn an_export_succeeds_only_with_every_key() {
    check_quick_seeds(Tool::Export);
}

#[test]
fn a_restore_succeeds_only_with_every_key() {
    check_quick_seeds(Tool::Restore);
}

#[test]
fn deleting_a_prefix_succeeds_only_if_no_key_remains() {
    check_quick_seeds(Tool::DeletePrefix);
}

/// These runs have no fault, because how often a tool asks during its wait is up to chance.
#[test]
fn the_tools_wait_for_the_keys_of_a_member_that_has_just_returned() {
    let harness = Harness::start();
    let kind = ServerKind::StoreAfterPartition;

    for (seed, shape) in (seed_or(0)..).zip([Shape::Uneven, Shape::OnlyDatabaseZero]) {
        let case = Case::new(seed, shape, kind, kind);
        for tool in [Tool::Export, Tool::DeletePrefix] {
            Job::prepare(&harness, tool, &case).run_and_check(None);
        }
    }
}

#[test]
#[ignore = "starts a Redis Cluster"]
fn the_tools_keep_their_promises_with_a_real_redis_cluster() {
    require!(have_redis());
    let harness = Harness::start_with_redis_cluster();
    let seed = seed_or(0);
    let shape = Shape::OnlyDatabaseZero;
    let out_of_redis = Case::new(seed, shape, ServerKind::RealCluster, ServerKind::Store);
    let into_redis = Case::new(seed, shape, ServerKind::Store, ServerKind::RealCluster);

    let mut coverage = Coverage::default();
    check_case(&harness, Tool::Export, &out_of_redis, &mut coverage);
    check_case(&harness, Tool::Restore, &out_of_redis, &mut coverage);
    check_case(&harness, Tool::Restore, &into_redis, &mut coverage);
    check_case(&harness, Tool::DeletePrefix, &into_redis, &mut coverage);

    let has_lost_keys =
        coverage.faults.iter().any(|(_, scenario)| scenario.fault == Fault::Restart);
    assert!(has_lost_keys, "no restart of a master has cost a key");
}

fn check_quick_seeds(tool: Tool) {
    let harness = Harness::start();
    let mut coverage = Coverage::default();

    if std::env::var_os("SEED").is_some() {
        check_seed(&harness, tool, seed_or(0), &mut coverage);
        return;
    }

    for seed in 0..QUICK_SEED_COUNT {
        check_seed(&harness, tool, seed, &mut coverage);
    }

    let gaps = coverage.find_gaps(tool);
    assert!(gaps.is_empty(), "the seeds of {tool:?} have never reached {gaps:#?}");
}

fn check_seed(harness: &Harness, tool: Tool, seed: u64, coverage: &mut Coverage) {
    let case = Case::generate(seed);
    check_case(harness, tool, &case, coverage);

    if tool == Tool::Export && case.source == ServerKind::Store {
        let scanned = Case { source: ServerKind::StoreWithoutExport, ..case };
        check_case(harness, tool, &scanned, coverage);
    }
}

fn check_case(harness: &Harness, tool: Tool, case: &Case, coverage: &mut Coverage) {
    // Long names take time. They matter only to a tool that lists keys, and need no fault.
    let has_long_names = case.shape == Shape::LongNames;
    if has_long_names && tool == Tool::Restore {
        return;
    }

    let job = Job::prepare(harness, tool, case);
    let server = job.server_kind();
    let mut random = Random(case.seed);

    let undisturbed = job.run_and_check(None);
    job.check_with_explicit_databases();
    coverage.shapes.insert(case.shape);
    coverage.servers.insert(server);
    coverage.rare_states.extend(undisturbed.rare_states);
    let aims_at_limits = matches!(case.shape, Shape::OnlyDatabaseZero | Shape::LongNames);
    if matches!(server, ServerKind::Store | ServerKind::StoreWithoutExport) && aims_at_limits {
        coverage.note_crossed_limits(&undisturbed.requests);
    }

    // If the target lacks a database of the backup, a fault could not make the run any worse.
    if !undisturbed.is_complete || has_long_names {
        return;
    }

    for scenario in list_scenarios(tool, server) {
        let Scenario { fault, timing, .. } = scenario;

        // The other shapes are there for their data, so a sample of the faults will do.
        let gets_all_faults = case.shape == Shape::Uneven || server == ServerKind::RealCluster;
        if !gets_all_faults && !random.one_in(5) {
            continue;
        }

        // By its final checks, an export has read every key.
        let is_too_late = tool == Tool::Export && timing == Timing::BeforeFinalChecks;
        let can_cost_keys = fault.can_cost_keys(tool, server) && !is_too_late;

        let attempts = if gets_all_faults && timing.is_random() { ATTEMPTS_MAX } else { 1 };
        for _ in 0..attempts {
            let plan = FaultPlan::choose(scenario, &undisturbed.requests, &mut random);
            let Some(plan) = plan else { continue };

            let outcome = job.run_and_check(Some(plan));
            let is_effective = !outcome.is_complete || !can_cost_keys;
            if outcome.has_fault_begun && is_effective {
                coverage.faults.insert((server, scenario));
                break;
            }
        }
    }
}

/// What the cases have reached.
#[derive(Default)]
struct Coverage {
    shapes: BTreeSet<Shape>,
    servers: BTreeSet<ServerKind>,
    /// The faults that have cost keys, or that have struck and must be tolerated.
    faults: BTreeSet<(ServerKind, Scenario)>,
    rare_states: BTreeSet<RareState>,
}

/// A state that a run without a fault reaches only with the right data and server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum RareState {
    EmptyPageBeforeTheEnd,
    RepeatedKey,
    DatabaseThatTheFirstMasterLacks,
    ExpiredKeyThatTheTargetHas,
    DatabaseThatTheTargetLacks,
    FullPage,
    PageLimitedByBytes,
    PageDeletedInParts,
    FullPageOfRecords,
    FullBatch,
}

impl Coverage {
    /// With one server and one database, only a limit makes a tool repeat these `requests`.
    fn note_crossed_limits(&mut self, requests: &[SeenRequest]) {
        let count = |command| requests.iter().filter(|request| request.command == command).count();

        // The first page is always short, and the last one ends for lack of keys.
        let page_lens: Vec<usize> =
            requests.iter().filter_map(|request| request.page_len).collect();
        if let [_first, middle @ .., _last] = page_lens.as_slice() {
            if middle.contains(&PAGE_KEYS) {
                self.rare_states.insert(RareState::FullPage);
            }
            if middle.iter().any(|&len| len < PAGE_KEYS) {
                self.rare_states.insert(RareState::PageLimitedByBytes);
            }
        }

        if count("DEL") > count("SCAN") {
            self.rare_states.insert(RareState::PageDeletedInParts);
        }
        // One request begins an export, and another finds its end.
        if count("EXPORT") > 3 {
            self.rare_states.insert(RareState::FullPageOfRecords);
        }
        if count("EXISTS") > 1 {
            self.rare_states.insert(RareState::FullBatch);
        }
    }

    fn find_gaps(&self, tool: Tool) -> Vec<String> {
        let mut gaps = Vec::new();
        for shape in SHAPES {
            if !self.shapes.contains(&shape) {
                gaps.push(format!("{shape:?}"));
            }
        }

        for server in SERVER_KINDS {
            if !self.servers.contains(&server) {
                gaps.push(format!("{server:?}"));
            }
            for scenario in list_scenarios(tool, server) {
                if !self.faults.contains(&(server, scenario)) {
                    gaps.push(format!("an effective {scenario:?} on {server:?}"));
                }
            }
        }

        let rare_states: &[RareState] = match tool {
            Tool::Export => &[
                RareState::EmptyPageBeforeTheEnd,
                RareState::RepeatedKey,
                RareState::FullPage,
                RareState::PageLimitedByBytes,
                RareState::FullPageOfRecords,
                RareState::DatabaseThatTheFirstMasterLacks,
            ],
            Tool::Restore => &[
                RareState::ExpiredKeyThatTheTargetHas,
                RareState::DatabaseThatTheTargetLacks,
                RareState::FullBatch,
            ],
            Tool::DeletePrefix => &[
                RareState::EmptyPageBeforeTheEnd,
                RareState::FullPage,
                RareState::PageLimitedByBytes,
                RareState::PageDeletedInParts,
            ],
        };
        for state in rare_states {
            if !self.rare_states.contains(state) {
                gaps.push(format!("{state:?}"));
            }
        }
        gaps
    }
}
