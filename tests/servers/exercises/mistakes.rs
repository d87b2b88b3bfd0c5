//! Keeps the table in `branches/simulation.md` true: which of the judge and the simulation finds
//! each mistake in `src/book/patches/mistakes/`. This also shows that both tools are able to fail a
//! store.
//!
//! Where the table says that the judge passes a mistake, nothing is asserted. With unlucky timing,
//! the judge could find any of them.

use std::process::Command;
use std::thread;

use super::{Compiler, Expected, Judge, can_patch, patch_third_store, read_book_file};
use crate::common::sources::find_files;
use crate::common::{require, run};

/// A row of the table.
struct Mistake {
    name: String,
    /// The step of the judge that finds the mistake.
    step: Option<usize>,
    /// The last words of the simulation, such as `seed 1 violates Election Safety`.
    violation: Option<String>,
}

impl Mistake {
    fn patch(&self) -> String {
        format!("src/book/patches/mistakes/{}.patch", self.name)
    }

    fn can_be_planted(&self) -> bool {
        can_patch("third.rs", &[self.patch()])
    }

    /// Returns the text of `third.rs` with this mistake.
    fn source(&self) -> String {
        patch_third_store(&self.patch())
    }
}

fn read_table() -> Vec<Mistake> {
    let page = read_book_file("branches/simulation.md");
    let (_, table) = page.split_once("| the judge | the simulation |").expect("the table");

    let mut mistakes = Vec::new();
    for row in table.lines().skip(2).take_while(|line| line.starts_with('|')) {
        let cells: Vec<&str> = row.trim_matches(['|', ' ']).split(" | ").collect();
        let [name, _description, judge, simulation] = cells[..] else {
            panic!("expected four cells: {row}");
        };
        mistakes.push(Mistake {
            name: name.trim_matches('`').into(),
            step: judge.strip_prefix("step ").map(|step| step.parse().expect(row)),
            violation: (simulation != "passes").then(|| simulation.replace(", ", " violates ")),
        });
    }
    mistakes
}

#[test]
fn the_table_names_a_tool_that_finds_each_mistake() {
    require!(read_table().iter().all(Mistake::can_be_planted));
    let mistakes = read_table();

    let patches = find_files("src/book/patches/mistakes", &[".patch"]);
    assert_eq!(mistakes.len(), patches.len());

    for mistake in mistakes {
        assert_ne!(mistake.source(), read_book_file("third.rs"), "{}", mistake.name);
        assert!(mistake.step.is_some() || mistake.violation.is_some(), "{}", mistake.name);
    }
}

#[test]
#[ignore = "compiles twelve simulations"]
fn the_simulation_finds_mistakes_with_the_seeds_in_the_table() {
    require!(read_table().iter().all(Mistake::can_be_planted));
    // Only an optimized simulation tries all 10,000 seeds.
    let compiler = Compiler::with_opt_level(1);

    for mistake in read_table() {
        let simulation = compiler.compile_simulation(&mistake.source());
        let output = run(Command::new(simulation).env_remove("SEED"), "");

        match &mistake.violation {
            Some(violation) => {
                assert!(output.stdout.contains(violation), "{violation}: {output:?}")
            }
            None => assert_eq!(output.code, Some(0), "{}: {output:?}", mistake.name),
        }
    }
}

/// No mistake in the table depends on the simulated disk losing what was not synced.
#[test]
#[ignore = "compiles a simulation"]
fn the_simulation_finds_a_missing_fsync() {
    let source = read_book_file("third.rs").replace(".and_then(|()| self.wal.sync_data())", "");
    let compiler = Compiler::with_opt_level(0);

    let output = run(Command::new(compiler.compile_simulation(&source)).env_remove("SEED"), "");

    assert!(output.stdout.contains("loses power"), "{output:?}");
    assert!(output.stdout.contains(" is violated: "), "{output:?}");
}

#[test]
#[ignore = "compiles a simulation"]
fn a_story_that_ends_in_a_panic_is_told_to_its_end() {
    let off_by_one = "unwrap_or(self.last_index() + 1)";
    let source = read_book_file("third.rs").replace("unwrap_or(self.last_index())", off_by_one);
    let compiler = Compiler::with_opt_level(0);

    let output = run(Command::new(compiler.compile_simulation(&source)).env_remove("SEED"), "");

    // The message appears for the run that fails and in its story, but not for each replay between.
    let (search, story) = output.stdout.split_once("These are enough:").expect("a story");
    assert!(story.contains("No Panics is violated: "), "{output:?}");
    assert_eq!(search.matches("panicked at").count(), 1, "{output:?}");
    assert_eq!(story.matches("panicked at").count(), 1, "{output:?}");
}

#[test]
#[ignore = "takes a minute"]
fn the_judge_finds_mistakes_in_the_steps_in_the_table() {
    require!(read_table().iter().all(Mistake::can_be_planted));
    let compiler = Compiler::with_opt_level(0);
    let judge = &Judge::compile(&compiler);

    thread::scope(|scope| {
        for mistake in read_table() {
            let Some(step) = mistake.step else { continue };
            let store = compiler.compile_text(&mistake.name, &mistake.source());

            // Which promise breaks first depends on timing: a node whose committed entries are
            // overwritten may also stop working.
            scope.spawn(move || judge.assert_verdict(&[store], step, Expected::Fail(": not yet")));
        }
    });
}
