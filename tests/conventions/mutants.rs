//! Checks that each planted bug in `tests/mutants/` names a test and still applies.

use crate::sources::{find_files, is_test_file, read, relative_path, repository};

/// The lines that one part of a patch expects to find.
struct Hunk<'a> {
    path: &'a str,
    old_lines: Vec<&'a str>,
}

fn parse_hunks(patch: &str) -> Vec<Hunk<'_>> {
    let mut hunks: Vec<Hunk> = Vec::new();
    let mut path = "";

    for line in patch.lines() {
        if let Some(next_path) = line.strip_prefix("--- a/") {
            path = next_path;
        } else if line.starts_with("@@") {
            hunks.push(Hunk { path, old_lines: Vec::new() });
        } else if let Some(old_line) = line.strip_prefix('-')
            && let Some(hunk) = hunks.last_mut()
        {
            hunk.old_lines.push(old_line);
        }
    }
    hunks
}

fn count_occurrences(lines: &[&str], text: &str) -> usize {
    let all_lines: Vec<&str> = text.lines().collect();
    all_lines.windows(lines.len()).filter(|window| *window == lines).count()
}

#[test]
fn every_patch_names_a_test_and_applies_in_exactly_one_place() {
    let files = find_files("tests/mutants", &[".patch"]);
    assert!(!files.is_empty(), "the patches have moved");

    for file in files {
        let name = relative_path(&file);
        let patch = read(&file);

        let test = patch.lines().find_map(|line| line.strip_prefix("Test: "));
        let has_target_and_name = test.is_some_and(|test| test.split(' ').count() == 2);
        assert!(has_target_and_name, "{name} needs a line `Test: TARGET NAME`");

        // `patch` takes uneven context to mean that a hunk is at the start or the end of its file.
        let has_context = patch.lines().any(|line| line.starts_with(' '));
        assert!(!has_context, "{name} has context: make it with `git diff --unified=0`");

        let hunks = parse_hunks(&patch);
        assert!(!hunks.is_empty(), "{name} changes nothing");
        for Hunk { path, old_lines } in hunks {
            assert!(!is_test_file(&repository().join(path)), "{name} changes a test: {path}");
            assert!(!old_lines.is_empty(), "{name} has a hunk that replaces no line");

            let count = count_occurrences(&old_lines, &read(path));
            assert_eq!(count, 1, "update {name}: {path} must have {old_lines:#?} once");
        }
    }
}
