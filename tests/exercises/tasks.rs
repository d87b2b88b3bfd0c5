//! The verdicts of `src/book/task.sh` can be trusted, and the script keeps a learner's work.
//!
//! Each test plays a learner in a checkout of its own, which has no Git repository.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::Command;

use tempfile::TempDir;

use super::patches::{apply_patch, can_patch, can_patch_lessons, patch_third_store};
use crate::common::{Output, have, in_threads, repository, require, run};

type Chapter = u32;

/// Each task's chapter, its store, and the failure that its starting point must show.
const TASKS: [(Chapter, &str, &str); 11] = [
    (3, "first.rs", "The promise: An acknowledged write survives `kill -9`."),
    (4, "first.rs", "The promise: A deleted key stays deleted"),
    (5, "second.rs", "The promise: Clients of different nodes never get the same number."),
    (6, "third.rs", "Election Safety is violated"),
    (7, "third.rs", "has reached the todo!() at my_tasks/7/third.rs:"),
    (8, "third.rs", "Latest Term is violated"),
    (9, "third.rs", "The promise: A repeated request"),
    (10, "third.rs", "Leader Completeness is violated"),
    (11, "third.rs", "has reached the todo!() at my_tasks/11/third.rs:"),
    (12, "third.rs", "Election Safety is violated"),
    (13, "third.rs", "Store Contents is violated"),
];

const PATCH_OF_TASK_6: &str = "src/book/patches/tasks/6.patch";

/// A checkout with a copy of the book. Its name contains a space, to test the script's quoting.
struct Learner {
    checkout: TempDir,
}

impl Learner {
    fn new() -> Learner {
        let checkout = tempfile::Builder::new().prefix("a learner ").tempdir().unwrap();
        let learner = Learner { checkout };

        fs::create_dir(learner.path("src")).unwrap();
        let book = repository().join("src/book");
        run(Command::new("cp").arg("-R").arg(book).arg(learner.path("src")), "").success();
        symlink(repository().join("tests"), learner.path("tests")).unwrap();
        learner
    }

    fn path(&self, file: &str) -> PathBuf {
        self.checkout.path().join(file)
    }

    fn read(&self, file: &str) -> String {
        fs::read_to_string(self.path(file)).expect(file)
    }

    fn write(&self, file: &str, text: &str) {
        let path = self.path(file);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    fn count_files(&self, folder: &str) -> usize {
        fs::read_dir(self.path(folder)).expect(folder).count()
    }

    /// Runs the script from a directory other than the checkout.
    fn check(&self, chapter: Chapter) -> Output {
        run(Command::new("sh").arg(self.path("src/book/task.sh")).arg(chapter.to_string()), "")
    }

    /// Turns the starting point in the file `copy` into the chapter's solution.
    fn solve(&self, chapter: Chapter, copy: &str) {
        let start = self.read(copy);
        let solution = match chapter {
            3 => apply_patch(&start, "src/book/patches/tasks/3-solution.patch"),
            4 => apply_patch(&start, "src/book/patches/4-tombstones.patch"),
            5 => apply_patch(&start, "src/book/patches/tasks/5-solution.patch"),
            9 => patch_third_store("src/book/patches/sessions.patch"),
            _ => return self.undo_starting_patch(chapter, copy),
        };
        self.write(copy, &solution);
    }

    fn undo_starting_patch(&self, chapter: Chapter, copy: &str) {
        let patch = self.path(&format!("src/book/patches/tasks/{chapter}.patch"));
        let mut command = Command::new("patch");
        command.args(["--force", "--fuzz=0", "--reverse"]).arg(self.path(copy)).arg(patch);
        run(&mut command, "").success();
    }
}

#[test]
#[ignore = "compiles and checks 22 stores"]
fn each_starting_point_fails_for_its_reason_and_each_solution_passes() {
    const THREAD_COUNT: usize = 3;
    require!(can_patch_lessons());
    let learner = Learner::new();

    in_threads(THREAD_COUNT, |thread| {
        for (chapter, store, failure) in TASKS.into_iter().skip(thread).step_by(THREAD_COUNT) {
            let copy = format!("my_tasks/{chapter}/{store}");

            let start = learner.check(chapter);
            start.expect(1, &format!("Created {copy} …{failure}…Chapter {chapter}: not yet\n"), "");
            let has_spoiler = start.stdout.contains("Hint") || start.stdout.contains(".patch");
            assert!(!has_spoiler, "{}", start.stdout);

            learner.solve(chapter, &copy);
            learner.check(chapter).expect(0, &format!("Checking …Chapter {chapter}: passed\n"), "");
        }
    });
}

#[test]
fn a_copy_that_does_not_compile_fails_and_is_kept() {
    let learner = Learner::new();
    learner.write("my_tasks/3/first.rs", "half an idea");

    learner.check(3).expect(1, "Checking …Chapter 3: not yet\n", "error…my_tasks/3/first.rs:1…");

    assert_eq!(learner.read("my_tasks/3/first.rs"), "half an idea");
    assert_eq!(learner.count_files("target"), 0);
}

#[test]
fn a_copy_without_its_simulation_does_not_pass() {
    let learner = Learner::new();
    learner.write("my_tasks/6/third.rs", "#[test] fn another_test() {}");
    learner.write("my_tasks/6/simulation.rs", "");

    learner.check(6).expect(1, "…The simulation has not run…Chapter 6: not yet\n", "");
}

#[test]
fn a_new_copy_has_the_notes_of_the_original_and_replaces_no_other_file() {
    require!(can_patch("third.rs", &[PATCH_OF_TASK_6]));
    let learner = Learner::new();
    let annotated = format!("// My note.\n{}", learner.read("src/book/third.rs"));
    learner.write("src/book/third.rs", &annotated.replace('\n', "\r\n"));
    learner.write("my_tasks/6/simulation.rs", "half an idea");

    learner.check(6).expect(1, "Created my_tasks/6/third.rs …", "…");

    assert_eq!(learner.read("my_tasks/6/third.rs"), apply_patch(&annotated, PATCH_OF_TASK_6));
    assert_eq!(learner.read("my_tasks/6/simulation.rs"), "half an idea");
    assert_eq!(learner.count_files("my_tasks/6"), 2);
}

#[test]
fn a_note_that_blocks_a_patch_is_explained_and_leaves_no_copy() {
    require!(have("patch", "patch"));
    let learner = Learner::new();
    let annotated = learner.read("src/book/third.rs").replace('\n', " // My note.\n");
    learner.write("src/book/third.rs", &annotated);

    learner.check(6).expect(2, "", "…does not fit src/book/third.rs…\"If a patch is rejected\"…");

    assert_eq!(learner.read("src/book/third.rs"), annotated);
    assert!(!learner.path("my_tasks").exists());
}

#[test]
fn a_check_that_cannot_run_gives_no_verdict() {
    let learner = Learner::new();
    learner.write("target", "a file in the way");

    learner.check(14).expect(2, "", "usage: …");
    learner.check(3).expect(2, "", "…Cannot write to target/.\n");
}
