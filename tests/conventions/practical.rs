//! Checks that chapters 10 to 13 show the code as their patches leave it.
//!
//! These chapters quote a store that is in no file: `third.rs` with the patches so far. So the
//! tests apply those patches to a copy. `tests/servers/exercises/practical/` runs the results.

use std::path::{Path, PathBuf};
use std::process::{self, Command};
use std::sync::LazyLock;
use std::{env, fs};

use crate::skip::skip;
use crate::sources::{find_blocks, find_files, read, relative_path, repository};
use crate::tour::find_mismatch;

/// The number and the page of each chapter.
const PAGES: [(usize, &str); 4] = [
    (10, "src/book/chapters/10_group_commit.md"),
    (11, "src/book/chapters/11_reading_without_the_log.md"),
    (12, "src/book/chapters/12_keeping_a_good_leader.md"),
    (13, "src/book/chapters/13_snapshots.md"),
];

struct Chapter {
    page: &'static str,
    /// The folded solution of the task.
    solution: String,
    /// The rest of the page.
    lesson: String,
    /// `third.rs` after the chapter's patch.
    store: String,
    /// `store` with the bug or the gaps of the task.
    starting_point: String,
}

/// Copies of `third.rs` and `simulation.rs` in a temporary folder.
struct Copies {
    folder: PathBuf,
}

impl Copies {
    fn new() -> Copies {
        let folder = env::temp_dir().join(format!("kvstore-practical-{}", process::id()));
        fs::create_dir(&folder).unwrap();

        let copies = Copies { folder };
        for name in ["third.rs", "simulation.rs"] {
            fs::write(copies.folder.join(name), read(format!("src/book/{name}"))).unwrap();
        }
        copies
    }

    /// Applies a patch, and returns the new text of the store.
    fn apply(&self, patch: &Path) -> String {
        let mut command = Command::new("patch");
        command.args(["--force", "--fuzz=0", "-p0", "--input"]).arg(patch);
        let output = command.current_dir(&self.folder).output().unwrap();

        let report = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success(), "{} does not apply:\n{report}", relative_path(patch));
        read(self.folder.join("third.rs"))
    }
}

impl Drop for Copies {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.folder);
    }
}

/// Returns the four chapters, or none if the current test has to be skipped.
fn chapters() -> &'static [Chapter] {
    static CHAPTERS: LazyLock<Vec<Chapter>> = LazyLock::new(read_chapters);

    if Command::new("patch").arg("--version").output().is_err() {
        skip("patch is not installed");
        return &[];
    }
    &CHAPTERS
}

fn read_chapters() -> Vec<Chapter> {
    let mut patches = find_files("src/book/patches/practical", &[".patch"]);
    patches.sort();
    assert_eq!(patches.len(), PAGES.len(), "each chapter has one patch");

    let mut chapters = Vec::new();
    for (index, (number, page)) in PAGES.into_iter().enumerate() {
        let copies = Copies::new();
        for earlier_patch in &patches[..index] {
            copies.apply(earlier_patch);
        }
        let store = copies.apply(&patches[index]);
        let task = repository().join(format!("src/book/patches/tasks/{number}.patch"));
        let starting_point = copies.apply(&task);

        let text = read(page);
        let (before, rest) = text.split_once("<summary>Solution</summary>").expect("a solution");
        let (solution, after) = rest.split_once("</details>").expect("the end of the solution");
        let lesson = format!("{before}{after}");

        chapters.push(Chapter { page, solution: solution.into(), lesson, store, starting_point });
    }
    chapters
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

#[test]
fn each_chapter_quotes_the_store_as_its_patch_leaves_it() {
    for Chapter { page, lesson, store, .. } in chapters() {
        let excerpts = find_blocks(lesson, "rust");

        assert!(!excerpts.is_empty(), "{page} quotes no code");
        for excerpt in excerpts {
            assert_eq!(find_mismatch(excerpt, store), None, "outdated in {page}");
        }
    }
}

#[test]
fn no_excerpt_shows_a_line_that_the_task_asks_for() {
    for Chapter { page, lesson, starting_point, .. } in chapters() {
        let excerpts = find_blocks(lesson, "rust");

        assert!(!excerpts.is_empty(), "{page} quotes no code");
        for excerpt in excerpts {
            let mismatch = find_mismatch(excerpt, starting_point);
            assert_eq!(mismatch, None, "{page} shows a line that the starting point lacks");
        }
    }
}

#[test]
fn each_solution_leads_from_the_starting_point_to_the_store() {
    for Chapter { page, solution, store, starting_point, .. } in chapters() {
        let excerpts = find_blocks(solution, "rust");
        let diffs = find_blocks(solution, "diff");
        assert!(excerpts.len() + diffs.len() > 0, "the solution in {page} has no code");

        for excerpt in excerpts {
            assert_eq!(find_mismatch(excerpt, store), None, "outdated in {page}");
        }
        for diff in diffs {
            let before = side_of_diff(diff, '-');
            let after = side_of_diff(diff, '+');
            assert_eq!(find_mismatch(&before, starting_point), None, "outdated in {page}");
            assert_eq!(find_mismatch(&after, store), None, "outdated in {page}");
        }
    }
}
