//! Checks that the answers in `chapters/16_raft_by_example.md` and
//! `chapters/17_find_and_break_the_rules.md` are true.
//!
//! The first page quotes scripts. The second tells its reader to change a line of the real Raft,
//! and shows how a script then fails. Trying that takes a build, which `.ci/mutants` does for every
//! planted bug. So each answer must equal such a bug: its line, its test, and the text in its
//! `.output` file.

use crate::function_body;
use crate::sources::read;

const SCRIPTS_PAGE: &str = "src/book/chapters/16_raft_by_example.md";
const RULES_PAGE: &str = "src/book/chapters/17_find_and_break_the_rules.md";

/// Returns the text between the first `start` and the next `end`.
#[track_caller]
fn between<'t>(text: &'t str, start: &str, end: &str) -> &'t str {
    let parts = text.split_once(start).and_then(|(_, rest)| rest.split_once(end));
    let (inside, _) = parts.unwrap_or_else(|| panic!("expected {start:?} and {end:?} in:\n{text}"));
    inside
}

fn read_section(page: &str, title: &str) -> String {
    between(&read(page), &format!("\n## {title}\n"), "\n## ").into()
}

/// Returns the questions of a section, each with its answer.
fn read_questions(page: &str, title: &str) -> Vec<String> {
    read_section(page, title).split("\n### ").skip(1).map(String::from).collect()
}

/// Returns the parts of `text` that are between backticks.
fn code_spans(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}

/// Returns the first file that `text` names with this extension.
fn find_file<'t>(text: &'t str, extension: &str) -> &'t str {
    let file = code_spans(text).find(|code| code.ends_with(extension));
    file.unwrap_or_else(|| panic!("expected the name of a {extension} file in:\n{text}"))
}

#[test]
fn the_notation_is_explained_with_blocks_of_a_script() {
    let section = read_section(SCRIPTS_PAGE, "The notation");
    let name = find_file(&section, ".txt");
    let script = read(format!("tests/raft_traces/scripts/{name}"));

    let blocks: Vec<&str> = section.split("```text\n").skip(1).collect();
    assert_eq!(blocks.len(), 4);

    for block in blocks {
        let (quoted, _) = block.split_once("```").expect("the end of the block");
        assert!(script.contains(quoted), "{SCRIPTS_PAGE}: {name} lacks:\n{quoted}");
    }
}

#[test]
fn each_prediction_quotes_lines_of_its_script_in_their_order() {
    let questions = read_questions(SCRIPTS_PAGE, "Predict the scripts");
    assert_eq!(questions.len(), 3);

    for question in &questions {
        let name = find_file(question, ".txt");
        let script = read(format!("tests/raft_traces/scripts/{name}"));
        let (situation, answer) = question.split_once("<details>").expect("a folded answer");

        let mut remaining = script.lines().map(str::trim);
        for part in [situation, answer] {
            for quoted in between(part, "```text\n", "```").lines() {
                let is_found = remaining.any(|line| line == quoted);
                assert!(is_found, "{SCRIPTS_PAGE}: {name} lacks: {quoted}");
            }
        }
    }
}

#[test]
fn each_broken_rule_is_a_planted_bug() {
    let answers = read_questions(RULES_PAGE, "Break the rules");
    assert_eq!(answers.len(), 4);

    for answer in &answers {
        let patch_path = format!("tests/mutants/raft/{}", find_file(answer, ".patch"));
        let patch = read(&patch_path);
        let output = read(patch_path.replace(".patch", ".output"));

        let file = between(&patch, "--- a/", "\n");
        let test = between(&patch, "Test: raft_traces ", "\n");
        let (_, hunk) = patch.split_once("@@\n").expect("a hunk");
        let old_line = between(hunk, "-", "\n").trim();
        let new_line = between(hunk, "\n+", "\n").trim();
        assert_eq!(hunk.lines().count(), 2, "{RULES_PAGE} needs {patch_path} to change one line");

        let function = between(answer, "In `", "`");
        let source = read(file);
        let has_line = function_body(&source, function).is_some_and(|body| body.contains(old_line));
        assert!(has_line, "{RULES_PAGE}: {patch_path} does not change `{function}`");

        for expected in [
            format!("[`{file}`]"),
            format!("```diff\n-{old_line}\n+{new_line}\n```"),
            format!("`cargo test --test raft_traces -- --exact {test}`"),
            format!("_{test}.txt`]"),
            format!("```text\n{output}```"),
        ] {
            let is_shown = answer.contains(&expected);
            assert!(is_shown, "{RULES_PAGE} must show for {patch_path}:\n{expected}");
        }
    }
}
