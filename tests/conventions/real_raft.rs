//! Checks that the answers in `real_raft.md` are true.
//!
//! The lesson tells its reader to change a line of the real Raft, and shows how a script then
//! fails. Trying that takes a build, which `.ci/mutants` does for every planted bug. So each answer
//! must equal such a bug: its line, its test, and the text in its `.output` file.

use crate::function_body;
use crate::sources::read;

const PAGE: &str = "src/book/real_raft.md";

/// Returns the text between the first `start` and the next `end`.
#[track_caller]
fn between<'t>(text: &'t str, start: &str, end: &str) -> &'t str {
    let parts = text.split_once(start).and_then(|(_, rest)| rest.split_once(end));
    let (inside, _) = parts.unwrap_or_else(|| panic!("expected {start:?} and {end:?} in:\n{text}"));
    inside
}

fn read_section(title: &str) -> String {
    between(&read(PAGE), &format!("\n## {title}\n"), "\n## ").into()
}

/// Returns the questions of a section, each with its answer.
fn read_questions(title: &str) -> Vec<String> {
    read_section(title).split("\n### ").skip(1).map(String::from).collect()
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
fn each_prediction_quotes_lines_of_its_script_in_their_order() {
    let questions = read_questions("Predict the scripts");
    assert_eq!(questions.len(), 3);

    for question in &questions {
        let name = find_file(question, ".txt");
        let script = read(format!("tests/raft_traces/scripts/{name}"));
        let (situation, answer) = question.split_once("<details>").expect("a folded answer");

        let mut remaining = script.lines().map(str::trim);
        for part in [situation, answer] {
            for quoted in between(part, "```text\n", "```").lines() {
                assert!(remaining.any(|line| line == quoted), "{PAGE}: {name} lacks: {quoted}");
            }
        }
    }
}

#[test]
fn each_function_to_read_is_in_its_file() {
    let section = read_section("Read the rules");

    let mut function_count = 0;
    for row in section.lines().filter(|line| line.contains("| [`")) {
        let file = find_file(row, ".rs");
        let source = read(file);
        for function in code_spans(row).skip(1) {
            assert!(function_body(&source, function).is_some(), "{PAGE}: {file} lacks {function}");
            function_count += 1;
        }
    }

    assert!(function_count > 20, "only {function_count} functions were found");
}

#[test]
fn each_broken_rule_is_a_planted_bug() {
    let answers = read_questions("Break the rules");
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
        assert_eq!(hunk.lines().count(), 2, "{PAGE} needs {patch_path} to change one line");

        let function = between(answer, "In `", "`");
        let source = read(file);
        let has_line = function_body(&source, function).is_some_and(|body| body.contains(old_line));
        assert!(has_line, "{PAGE}: {patch_path} does not change `{function}`");

        for expected in [
            format!("[`{file}`]"),
            format!("```diff\n-{old_line}\n+{new_line}\n```"),
            format!("`cargo test --test raft_traces -- --exact {test}`"),
            format!("_{test}.txt`]"),
            format!("```text\n{output}```"),
            format!("`git restore {file}`"),
        ] {
            assert!(answer.contains(&expected), "{PAGE} must show for {patch_path}:\n{expected}");
        }
    }
}
