//! Checks the changes that the pages ask a reader to make to the single-file stores: each planted
//! mistake must fail its step, and each patch must turn its step from failing to passing.

use super::{Compiler, Expected, Judge, apply_patch, can_patch, patch_third_store, read_book_file};
use crate::common::{in_threads, require};

/// A row of a page's table under "Make a mistake".
struct Mistake {
    correct: String,
    wrong: String,
}

/// Returns the mistakes on a page, and checks that each one names exactly one place in the store.
fn read_mistakes(page: &str, store: &str) -> Vec<Mistake> {
    let page = read_book_file(page);
    let source = read_book_file(&format!("{store}.rs"));
    let (_, table) = page.split_once("| in | instead of | write |").expect("a table of mistakes");

    let mut mistakes = Vec::new();
    for row in table.lines().skip(2).take_while(|line| line.starts_with('|')) {
        let cells: Vec<&str> = row.trim_matches(['|', ' ', '`']).split("` | `").collect();
        let [_place, correct, wrong] = cells[..] else {
            panic!("expected three cells of code: {row}");
        };
        assert_eq!(source.matches(correct).count(), 1, "occurrences in {store}.rs: {correct}");
        mistakes.push(Mistake { correct: correct.into(), wrong: wrong.into() });
    }
    mistakes
}

#[test]
fn the_mistakes_on_the_pages_match_the_source() {
    assert_eq!(read_mistakes("raft_clients.md", "third").len(), 2);
    assert_eq!(read_mistakes("fourth.md", "fourth").len(), FOURTH_MISTAKES.len());
}

/// For each row of the table in `fourth.md`, the step that finds it and the promise that breaks.
const FOURTH_MISTAKES: [(usize, &str); 5] = [
    (12, "No node stores more"),
    (12, "Every key can be read"),
    (13, "A write is acknowledged only"),
    (13, "A read never returns"),
    (13, "A read never returns"),
];

#[test]
#[ignore = "takes half a minute"]
fn the_judge_finds_each_mistake_in_the_fourth_store() {
    let compiler = Compiler::with_opt_level(0);
    let judge = Judge::compile(&compiler);
    let source = read_book_file("fourth.rs");
    let mistakes = read_mistakes("fourth.md", "fourth");

    in_threads(mistakes.len(), |index| {
        let Mistake { correct, wrong } = &mistakes[index];
        let name = format!("mistake{index}");
        let store = compiler.compile_text(&name, &source.replace(correct, wrong));

        let (step, promise) = FOURTH_MISTAKES[index];
        judge.assert_verdict(&[store], step, Expected::Fail(promise));
    });
}

/// `mistakes.rs` has the consensus track find both mistakes in `raft_clients.md`. The main track
/// finds the first too, and its report must show the fault that led to the wrong replies.
#[test]
#[ignore = "takes half a minute"]
fn the_judge_finds_a_third_store_that_commits_without_a_majority() {
    let compiler = Compiler::with_opt_level(0);
    let Mistake { correct, wrong } = &read_mistakes("raft_clients.md", "third")[0];
    let store =
        compiler.compile_text("mistake", &read_book_file("third.rs").replace(correct, wrong));
    let judge = Judge::compile(&compiler);

    // The resumed leader must reply to a client before it hears from its successor. It nearly
    // always does, but that is a race, so allow a few runs.
    let mut runs = (0..3).map(|_| judge.run(&["11", &store]));
    let output = runs.find(|output| output.code != Some(0)).expect("some run finds the mistake");

    // Which promise breaks first depends on timing: the diverged logs can also stop the cluster.
    assert!(output.stdout.contains("is paused"), "{output:?}");
}

const SESSIONS_PATCH: &str = "src/book/patches/sessions.patch";

#[test]
#[ignore = "takes a minute"]
fn the_last_step_passes_only_if_sessions_are_replicated() {
    require!(can_patch("third.rs", &[SESSIONS_PATCH]));
    let compiler = Compiler::with_opt_level(0);
    let judge = Judge::compile(&compiler);

    // In the second store, only the node that has created an entry remembers its session.
    let replicated = patch_third_store(SESSIONS_PATCH);
    let call = "&mut self.sessions);";
    let forget = "if entry.reply_to.is_none() { self.sessions.clear(); }";
    let leader_only = replicated.replace(call, &format!("{call} {forget}"));

    let cases = [(replicated, Expected::Pass), (leader_only, Expected::Fail("A repeated request"))];
    in_threads(cases.len(), |index| {
        let (source, expected) = &cases[index];
        let name = format!("sessions{index}");
        let store = compiler.compile_text(&name, source);
        judge.assert_verdict(&[store], 18, *expected);
    });
}

/// A patch for `first.rs`, and what the judge says without it.
struct Fix {
    patch: &'static str,
    step: usize,
    broken_promise: &'static str,
}

/// The judge has no step for the last patch, `6-limits`. An experiment in `second.md` tests it.
const FIXES: [Fix; 5] = [
    Fix { patch: "1-versions", step: 5, broken_promise: "All nodes converge" },
    Fix { patch: "2-log", step: 4, broken_promise: "survives `kill -9`" },
    Fix { patch: "3-anti-entropy", step: 7, broken_promise: "has missed" },
    Fix { patch: "4-tombstones", step: 6, broken_promise: "A deleted key" },
    Fix { patch: "5-lengths", step: 3, broken_promise: "A value has" },
];

fn patches_of_fixes() -> Vec<String> {
    FIXES.iter().map(|fix| format!("src/book/patches/{}.patch", fix.patch)).collect()
}

/// Returns `first.rs`, followed by its text after each of the [`FIXES`].
fn sources_after_each_fix() -> Vec<String> {
    let mut sources = vec![read_book_file("first.rs")];
    for (index, patch) in patches_of_fixes().iter().enumerate() {
        sources.push(apply_patch(&sources[index], patch));
    }
    sources
}

#[test]
fn the_patches_apply_to_the_stores() {
    let mut patches_of_first = patches_of_fixes();
    patches_of_first.push("src/book/patches/6-limits.patch".into());

    require!(can_patch("first.rs", &patches_of_first));
    require!(can_patch("second.rs", &["src/book/patches/counter.patch"]));
    require!(can_patch("third.rs", &[SESSIONS_PATCH]));
}

#[test]
#[ignore = "takes a minute"]
fn each_patch_makes_the_first_store_pass_one_more_step() {
    require!(can_patch("first.rs", &patches_of_fixes()));
    let compiler = Compiler::with_opt_level(0);
    let judge = Judge::compile(&compiler);

    let mut stores = Vec::new();
    for (index, source) in sources_after_each_fix().iter().enumerate() {
        stores.push([compiler.compile_text(&format!("fixed{index}"), source)]);
    }

    in_threads(FIXES.len(), |index| {
        let fix = &FIXES[index];
        judge.assert_verdict(&stores[index], fix.step, Expected::Fail(fix.broken_promise));
        judge.assert_verdict(&stores[index + 1], fix.step, Expected::Pass);

        // The later patches do not undo this one.
        judge.assert_verdict(&stores[FIXES.len()], fix.step, Expected::Pass);
    });
}
