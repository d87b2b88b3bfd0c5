//! Each patch of Practical Raft gives a correct store, whose simulation finds mistakes.
//!
//! There are four *steps*. Step N is the Nth of the `CHAPTERS`, and the patch `N-….patch`. The
//! patches are cumulative. A patch in this folder adds a mistake to the step of the same number.
//!
//! `commands.rs` runs the commands of the chapters, and `tests/conventions/practical.rs` checks
//! their excerpts.

mod commands;

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use super::patches::patch_folder;
use super::{Compiler, Expected, Judge, RAFT_STEP_GROUPS, read_book_file};
use crate::common::sources::{find_files, read, relative_path};
use crate::common::{
    ChildGuard, Output, RawConnection, assert_has, free_port, have, in_threads, require, run,
    shell_quote, spawn, wait_for_text,
};

/// The page of each step, in `src/book/`.
pub const CHAPTERS: [&str; 4] = [
    "chapters/10_group_commit.md",
    "chapters/11_reading_without_the_log.md",
    "chapters/12_keeping_a_good_leader.md",
    "chapters/13_snapshots.md",
];

const STEPS: [usize; CHAPTERS.len()] = [1, 2, 3, 4];
const LAST_STEP: usize = STEPS.len();
const PATCHES_DIR: &str = "src/book/patches/practical";
const MISTAKES_DIR: &str = "tests/servers/exercises/practical";

/// A reader's copies of `third.rs` and `simulation.rs`, in the compiler's directory.
struct Copies {
    compiler: Compiler,
}

impl Copies {
    fn new(compiler: Compiler) -> Copies {
        for name in ["third", "simulation"] {
            compiler.write_source(name, &read_book_file(&format!("{name}.rs")));
        }
        Copies { compiler }
    }

    /// Copies both files, and applies the patches up to and including that of `step`. The test must
    /// have checked [`can_reach_step`].
    fn after_step(step: usize, compiler: Compiler) -> Copies {
        let copies = Copies::new(compiler);
        for number in 1..=step {
            assert!(copies.apply(PATCHES_DIR, number));
        }
        copies
    }

    /// Returns whether the patch was applied. If not, it reports the current test as skipped.
    #[must_use]
    fn apply(&self, directory: &str, step: usize) -> bool {
        patch_folder(self.compiler.out_dir.path(), &find_patch(directory, step))
    }

    fn store_path(&self) -> String {
        self.compiler.out_dir.path().join("third.rs").display().to_string()
    }

    fn edit_store(&self, old: &str, new: &str) {
        let source = read(self.store_path());
        assert_has(&source, old);
        self.compiler.write_source("third", &source.replace(old, new));
    }

    /// Compiles the simulation, and returns a command that runs it with its default seeds.
    fn compile_simulation(&self) -> Command {
        let program = self.compiler.compile_with(&self.store_path(), &["--test"]);
        let mut simulation = Command::new(program);
        simulation.env_remove("SEED").env_remove("SEEDS").env_remove("STAGE");
        simulation
    }
}

/// Returns whether the patches up to that of `step` apply, which a reader's note can prevent. If
/// not, it reports the current test as skipped.
fn can_reach_step(step: usize) -> bool {
    let copies = Copies::new(Compiler::with_opt_level(0));
    have("patch", "patch") && (1..=step).all(|number| copies.apply(PATCHES_DIR, number))
}

/// Returns the one patch in `directory` whose name begins with the number of `step`.
fn find_patch(directory: &str, step: usize) -> PathBuf {
    let prefix = format!("{directory}/{step}-");
    let mut patches = find_files(directory, &[".patch"]);
    patches.retain(|path| relative_path(path).starts_with(&prefix));

    assert_eq!(patches.len(), 1, "patches for step {step} in {directory}: {patches:?}");
    patches.remove(0)
}

fn chapter_name(step: usize) -> &'static str {
    CHAPTERS[step - 1]
}

#[track_caller]
fn assert_simulation_passes(step: usize, output: &Output) {
    let has_passed = output.code == Some(0) && output.stdout.contains(" 1 passed;");
    assert!(has_passed, "the simulation fails after step {step}:\n{}", output.stdout);
}

#[test]
fn the_store_compiles_without_warnings_after_each_step() {
    require!(can_reach_step(LAST_STEP));

    for step in STEPS {
        let copies = Copies::after_step(step, Compiler::with_opt_level(0));
        copies.compiler.compile_with(&copies.store_path(), &["--emit=metadata"]);
    }
}

/// Building a simulation takes over a second, so the other steps are left to `commands.rs`.
#[test]
fn the_store_with_all_patches_passes_a_few_seeds() {
    require!(can_reach_step(LAST_STEP));
    let copies = Copies::after_step(LAST_STEP, Compiler::with_opt_level(0));

    let output = run(copies.compile_simulation().env("SEEDS", "10"), "");

    assert_simulation_passes(LAST_STEP, &output);
}

fn assert_simulation_reports(copies: &Copies, property: &str) {
    let output = run(copies.compile_simulation().env("SEEDS", "10000"), "");

    assert_has(&output.stdout, &format!("{property} is violated: "));
    assert_has(&output.stdout, "test result: FAILED");
}

/// Applies the mistake of `step`, and expects the simulation to report `property`.
fn assert_simulation_finds_mistake(step: usize, property: &str) {
    require!(can_reach_step(step));
    let copies = Copies::after_step(step, Compiler::with_opt_level(0));
    require!(copies.apply(MISTAKES_DIR, step));

    assert_simulation_reports(&copies, property);
}

/// Replaces a piece of the store after `step`, and expects the simulation to report `property`.
fn assert_simulation_finds(step: usize, correct: &str, wrong: &str, property: &str) {
    require!(can_reach_step(step));
    let copies = Copies::after_step(step, Compiler::with_opt_level(0));
    copies.edit_store(correct, wrong);

    assert_simulation_reports(&copies, property);
}

#[test]
#[ignore = "compiles a simulation"]
fn the_simulation_finds_a_leader_that_counts_entries_written_during_its_fsync() {
    assert_simulation_finds_mistake(1, "Leader Completeness");
}

#[test]
#[ignore = "compiles a simulation"]
fn the_simulation_finds_a_read_that_is_confirmed_by_an_earlier_heartbeat() {
    assert_simulation_finds_mistake(2, "Read Confirmation");
}

#[test]
#[ignore = "compiles a simulation"]
fn the_simulation_finds_a_read_that_waits_for_every_node() {
    require!(can_reach_step(2));
    let copies = Copies::after_step(2, Compiler::with_opt_level(0));
    copies.edit_store("own_confirmation >= self.majority()", "own_confirmation > self.peers.len()");

    let output = run(copies.compile_simulation().env("SEED", "0"), "");

    assert_has(&output.stdout, "leads, but does not answer GET x.\nEven without C, ");
}

#[test]
#[ignore = "compiles a simulation"]
fn the_simulation_finds_a_snapshot_that_is_renamed_before_it_is_synced() {
    assert_simulation_finds_mistake(4, "Latest Term");
}

#[test]
#[ignore = "compiles a simulation"]
fn the_simulation_finds_a_leader_that_leaves_itself_out_of_its_quorum() {
    let correct = "active_peers + this_node < self.majority()";
    let wrong = "active_peers + this_node <= self.majority()";
    assert_simulation_finds(3, correct, wrong, "Stable Leader");
}

#[test]
#[ignore = "compiles a simulation"]
fn the_simulation_finds_a_snapshot_that_is_merged_into_the_map() {
    let correct = "self.store = request.store;";
    let wrong = "self.store.extend(request.store);";
    assert_simulation_finds(4, correct, wrong, "Store Contents");
}

#[test]
#[ignore = "compiles a store, and waits for an election"]
fn a_node_without_descriptors_serves_its_clients_and_postpones_snapshots() {
    const DESCRIPTORS_MAX: usize = 30;
    const WRITES_PER_COMPACTION: usize = 100;
    const SNAPSHOT: &str = "SNAPSHOT 9 leader 500 9 500\nx 2\n\n";

    require!(can_reach_step(LAST_STEP));
    let copies = Copies::after_step(LAST_STEP, Compiler::with_opt_level(0));
    let program = shell_quote(copies.compiler.compile(&copies.store_path()));
    let data_dir = copies.compiler.out_dir.path();
    let port = free_port();
    let script = format!("ulimit -n {DESCRIPTORS_MAX}; exec {program} {port} >out 2>&1");
    let mut command = Command::new("sh");
    command.args(["-c", &script]).current_dir(data_dir).env("DATA_DIR", data_dir);
    let _node = ChildGuard(spawn(&mut command));
    let printed = || fs::read_to_string(data_dir.join("out")).unwrap_or_default();

    wait_for_text("Server started", printed);
    let mut client = RawConnection::connect(port);
    let idle_clients: Vec<_> = (0..DESCRIPTORS_MAX).map(|_| RawConnection::connect(port)).collect();
    wait_for_text("elected leader", printed);

    for _ in 0..WRITES_PER_COMPACTION {
        client.assert_reply("PUT x 1\n", "OK\r\n");
    }
    wait_for_text("Too many open files", printed);
    client.assert_reply(SNAPSHOT, "9 NO\r\n");

    drop(idle_clients);
    wait_for_text("KEY x 1", || read(data_dir.join(format!("third-{port}.log"))));
}

/// A reader may skip the last step, and so may end with either store.
#[test]
#[ignore = "takes two minutes"]
fn the_last_two_steps_pass_the_main_and_the_consensus_track() {
    require!(can_reach_step(LAST_STEP));
    let judge_compiler = Compiler::with_opt_level(1);
    let judge = Judge::compile(&judge_compiler);

    let final_steps = [3, 4];
    in_threads(final_steps.len(), |index| {
        let copies = Copies::after_step(final_steps[index], Compiler::with_opt_level(1));
        let store = [copies.compiler.compile(&copies.store_path())];

        in_threads(RAFT_STEP_GROUPS.len(), |group| {
            for &judge_step in RAFT_STEP_GROUPS[group] {
                judge.assert_verdict(&store, judge_step, Expected::Pass);
            }
        });
    });
}
