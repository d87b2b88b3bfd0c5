//! The chapters of Practical Raft show their patches as they are, and each patch gives a correct
//! store.
//!
//! There are four *steps*. Step N is the Nth of the `CHAPTERS`, the patch `N-….patch`, and a wrong
//! version of the same number in `mistakes/`. The patches are cumulative. `commands.rs` runs the
//! commands of the chapters.

mod commands;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::{Compiler, Expected, Judge, RAFT_STEP_GROUPS, read_book_file};
use crate::common::sources::{find_files, read, relative_path};
use crate::common::{
    ChildGuard, Output, RawConnection, assert_has, free_port, have, in_threads, is_like, require,
    run, shell_quote, spawn, wait_for_text,
};

/// The page of each step, in `src/book/`.
pub const CHAPTERS: [&str; 4] =
    ["practical_raft.md", "read_index.md", "pre_vote.md", "snapshots.md"];

const STEPS: [usize; CHAPTERS.len()] = [1, 2, 3, 4];
const PATCHES_DIR: &str = "src/book/patches/practical";
const MISTAKES_DIR: &str = "src/book/patches/practical/mistakes";

/// A reader's copies of `third.rs` and `simulation.rs`, in the compiler's directory.
struct Copies {
    compiler: Compiler,
}

impl Copies {
    /// Copies both files, and applies the patches up to and including that of `step`.
    fn after_step(step: usize, compiler: Compiler) -> Copies {
        for name in ["third", "simulation"] {
            compiler.write_source(name, &read_book_file(&format!("{name}.rs")));
        }

        let copies = Copies { compiler };
        for number in 1..=step {
            copies.apply(&find_patch(PATCHES_DIR, number));
        }
        copies
    }

    fn apply(&self, patch: &Path) {
        let mut command = Command::new("patch");
        command.args(["--silent", "--fuzz=0", "-p0", "-d"]).arg(self.compiler.out_dir.path());
        run(&mut command, read(patch)).success();
    }

    fn store_path(&self) -> String {
        self.compiler.out_dir.path().join("third.rs").display().to_string()
    }

    /// Compiles the simulation, and returns a command that runs it with its default seeds.
    fn compile_simulation(&self) -> Command {
        let program = self.compiler.compile_with(&self.store_path(), &["--test"]);
        let mut simulation = Command::new(program);
        simulation.env_remove("SEED").env_remove("SEEDS").env_remove("STAGE");
        simulation
    }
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

/// Returns the contents of the code blocks of one language.
fn find_blocks<'t>(text: &'t str, language: &str) -> Vec<&'t str> {
    let mut blocks = Vec::new();
    for rest in text.split(&format!("\n```{language}\n")).skip(1) {
        let (block, _) = rest.split_once("```").expect("the end of the block");
        blocks.push(block);
    }
    blocks
}

/// Returns whether the lines of `excerpt` occur in `text`, one after the other. A line `…` or
/// `// …` stands for any number of lines. Indentation and blank lines are ignored.
fn is_excerpt_of(excerpt: &str, text: &str) -> bool {
    is_like(&delimit_lines(text), &format!("…{}…", delimit_lines(excerpt)))
}

/// Gives each line a line break of its own at both ends, so that only whole lines can match.
fn delimit_lines(text: &str) -> String {
    let mut delimited = String::new();
    for line in text.lines().map(str::trim) {
        match line {
            "" => {}
            "…" | "// …" => delimited.push('…'),
            _ => delimited += &format!("\n{line}\n"),
        }
    }
    delimited
}

#[track_caller]
fn assert_simulation_passes(step: usize, output: &Output) {
    let has_passed = output.code == Some(0) && output.stdout.contains(" 1 passed;");
    assert!(has_passed, "the simulation fails after step {step}:\n{}", output.stdout);
}

#[test]
fn an_excerpt_may_omit_only_whole_lines_and_only_where_it_says_so() {
    let source = "fn write() {\n    lock();\n\n    append();\n    store();\n}\n";

    assert!(is_excerpt_of("lock();\nappend();", source));
    assert!(is_excerpt_of("lock();\n// …\nstore();", source));
    for outdated in ["lock();\nstore();", "store();\n// …\nlock();", "fn write()"] {
        assert!(!is_excerpt_of(outdated, source), "{outdated}");
    }
}

#[test]
fn the_store_compiles_without_warnings_after_each_step() {
    require!(have("patch", "patch"));

    for step in STEPS {
        let copies = Copies::after_step(step, Compiler::with_opt_level(0));
        copies.compiler.compile_with(&copies.store_path(), &["--emit=metadata"]);
    }
}

/// Building a simulation takes over a second, so the other steps are left to `commands.rs`.
#[test]
fn the_store_with_all_patches_passes_a_few_seeds() {
    require!(have("patch", "patch"));
    let last_step = STEPS.len();
    let copies = Copies::after_step(last_step, Compiler::with_opt_level(0));

    let output = run(copies.compile_simulation().env("SEEDS", "10"), "");

    assert_simulation_passes(last_step, &output);
}

#[test]
fn each_chapter_quotes_the_store_as_its_step_leaves_it() {
    require!(have("patch", "patch"));

    for step in STEPS {
        let source = read(Copies::after_step(step, Compiler::with_opt_level(0)).store_path());
        let name = chapter_name(step);
        let chapter = read_book_file(name);
        let excerpts = find_blocks(&chapter, "rust");

        assert!(!excerpts.is_empty(), "{name} quotes no code");
        for excerpt in excerpts {
            assert!(is_excerpt_of(excerpt, &source), "outdated in {name}:\n{excerpt}");
        }
    }
}

#[test]
fn each_chapter_shows_a_wrong_version_that_applies_after_its_step() {
    require!(have("patch", "patch"));
    let patch_count = find_files(PATCHES_DIR, &[".patch"]).len();
    assert_eq!(patch_count, 2 * STEPS.len(), "each step has one patch and one wrong version");

    for step in STEPS {
        let copies = Copies::after_step(step, Compiler::with_opt_level(0));
        let correct = read(copies.store_path());
        copies.apply(&find_patch(MISTAKES_DIR, step));
        let wrong = read(copies.store_path());

        let name = chapter_name(step);
        let chapter = read_book_file(name);
        let diffs = find_blocks(&chapter, "diff");
        let [diff] = diffs.as_slice() else { panic!("{name} must have one diff") };

        let before = side_of_diff(diff, '-');
        let after = side_of_diff(diff, '+');
        assert!(is_excerpt_of(&before, &correct), "outdated in {name}:\n{before}");
        assert!(is_excerpt_of(&after, &wrong), "outdated in {name}:\n{after}");
    }
}

/// Returns the unchanged lines of a diff, together with those that have this sign.
fn side_of_diff(diff: &str, sign: char) -> String {
    let mut lines = Vec::new();
    for line in diff.lines() {
        if let Some(code) = line.strip_prefix([' ', sign]) {
            lines.push(code);
        }
    }
    lines.join("\n")
}

/// Replaces a piece of the store after `step`, and expects the simulation to report `property`.
fn assert_simulation_finds(step: usize, correct: &str, wrong: &str, property: &str) {
    require!(have("patch", "patch"));
    let copies = Copies::after_step(step, Compiler::with_opt_level(0));
    let source = read(copies.store_path());
    assert_has(&source, correct);
    copies.compiler.write_source("third", &source.replace(correct, wrong));

    let output = run(copies.compile_simulation().env("SEEDS", "10000"), "");

    assert_has(output.stdout, &format!("{property} is violated: "));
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

    require!(have("patch", "patch"));
    let copies = Copies::after_step(STEPS.len(), Compiler::with_opt_level(0));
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
    require!(have("patch", "patch"));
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
