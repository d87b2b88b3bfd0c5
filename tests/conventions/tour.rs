//! Checks that the tour and the chapters about the small stores show the code as it is.
//!
//! Suppose that someone reorders two steps of a write. The tour would go on explaining the old
//! order, and its readers would believe it. So each `rust` block of a page must follow a caption
//! that names a file and a function, and its lines must occur in that function, one after the
//! other. A line `// …` stands for any number of lines. Indentation and blank lines are ignored.
//!
//! In a chapter's task, a block needs no caption. It must then be part of the task's solution.
//!
//! `tests/servers/manual/short_reading.rs` checks that the excerpts of chapters 14 and 15 also run.

use std::collections::BTreeSet;
use std::path::PathBuf;

use crate::excerpts::{Excerpt, OMISSION, parse_excerpts};
use crate::function_body;
use crate::sources::{
    find_files, is_identifier_char, is_test_file, read, relative_path, repository,
    significant_lines,
};

/// The chapters of the route that belong to the tour.
const TOUR_CHAPTERS: [&str; 3] = [
    "src/book/chapters/14_a_write_on_one_node.md",
    "src/book/chapters/15_a_write_reaches_a_peer.md",
    "src/book/chapters/18_a_write_a_read_and_a_failover.md",
];

/// The lessons that quote their stores, each with the file that solves its task.
const LESSONS: [(&str, &str); 7] = [
    ("src/book/chapters/03_first_store.md", "src/book/patches/tasks/3-solution.patch"),
    ("src/book/chapters/04_making_copies_agree.md", "src/book/patches/4-tombstones.patch"),
    ("src/book/chapters/05_what_merging_cannot_do.md", "src/book/patches/tasks/5-solution.patch"),
    ("src/book/chapters/06_electing_a_leader.md", "src/book/third.rs"),
    ("src/book/chapters/07_copying_the_log.md", "src/book/third.rs"),
    ("src/book/chapters/08_surviving_a_crash.md", "src/book/third.rs"),
    ("src/book/chapters/09_what_a_client_sees.md", "src/book/patches/sessions.patch"),
];

impl Excerpt {
    /// Compares the excerpt with `source`, the text of its file. The error says what differs.
    fn check(&self, source: &str) -> Result<(), String> {
        let Excerpt { location, file, function, code, .. } = self;

        let (origin, original) = match function {
            Some(function) => {
                let Some(body) = function_body(source, function) else {
                    return Err(format!("{location}: {file} has no function `{function}`"));
                };
                (format!("`{function}` in {file}"), body.to_string())
            }
            None if file.ends_with(".patch") => (file.clone(), code_after_patch(source)),
            None => (file.clone(), source.to_string()),
        };

        match find_mismatch(code, &original) {
            Some(line) => Err(format!("{location}: the excerpt differs from {origin} at: {line}")),
            None => Ok(()),
        }
    }
}

/// Returns the lines that a patch adds or keeps. The header of each hunk stays between them, so
/// that an excerpt cannot join two hunks without marking the omission.
fn code_after_patch(patch: &str) -> String {
    let mut lines = Vec::new();
    for line in patch.lines() {
        if !line.starts_with('-') {
            lines.push(line.strip_prefix('+').unwrap_or(line));
        }
    }
    lines.join("\n")
}

/// Returns the first line at which `excerpt` differs from `source`, if there is one.
pub fn find_mismatch<'e>(excerpt: &'e str, source: &str) -> Option<&'e str> {
    let source_lines = significant_lines(source);

    let mut remaining = source_lines.as_slice();
    for passage in significant_lines(excerpt).split(|line| *line == OMISSION) {
        match skip_past(remaining, passage) {
            Ok(after_passage) => remaining = after_passage,
            Err(line) => return Some(line),
        }
    }
    None
}

/// Returns what follows the first occurrence of `passage` in `lines`. If there is none, the error
/// is the line of `passage` at which the longest partial match ends.
fn skip_past<'l, 'p>(lines: &'l [&'l str], passage: &[&'p str]) -> Result<&'l [&'l str], &'p str> {
    let mut longest_match = 0;

    for start in 0..=lines.len() {
        let pairs = lines[start..].iter().zip(passage);
        let match_len = pairs.take_while(|(actual, shown)| actual == shown).count();
        if match_len == passage.len() {
            return Ok(&lines[start + match_len..]);
        }
        longest_match = longest_match.max(match_len);
    }
    Err(passage[longest_match])
}

fn tour_pages() -> Vec<PathBuf> {
    let mut pages = find_files("src/book/branches/tour", &[".md"]);
    pages.extend(TOUR_CHAPTERS.map(|page| repository().join(page)));
    pages.sort();
    pages
}

/// Returns the excerpts of the tour and of the lessons.
fn all_excerpts() -> Vec<Excerpt> {
    let mut excerpts = Vec::new();
    for page in tour_pages() {
        excerpts.extend(parse_excerpts(&relative_path(&page), &read(&page), None));
    }
    for (lesson, solution) in LESSONS {
        excerpts.extend(parse_excerpts(lesson, &read(lesson), Some(solution)));
    }
    excerpts
}

#[test]
fn every_excerpt_matches_its_function() {
    let excerpts = all_excerpts();
    assert!(excerpts.len() > 20, "only {} excerpts were found", excerpts.len());

    let mut mismatches = Vec::new();
    for excerpt in excerpts {
        if let Err(mismatch) = excerpt.check(&read(&excerpt.file)) {
            mismatches.push(mismatch);
        }
    }

    assert!(mismatches.is_empty(), "update these excerpts:\n{}", mismatches.join("\n"));
}

/// Checks an excerpt of an imaginary function, which calls `lock`, `append` and `store`.
fn check_example(function: &str, code: &str) -> Result<(), String> {
    let source = "fn write() {\n    lock();\n\n    append();\n    store();\n}\n\
                  fn read() {\n    get();\n}\n";
    let page = format!("[`a.rs`], in `Node::{function}`:\n\n```rust\n{code}\n```\n");

    parse_excerpts("page.md", &page, None)[0].check(source)
}

#[test]
fn an_excerpt_may_omit_lines_where_it_says_so() {
    assert_eq!(check_example("write", "lock();\nappend();"), Ok(()));
    assert_eq!(check_example("write", "lock();\n// …\nstore();"), Ok(()));
}

#[test]
fn an_outdated_excerpt_is_reported_with_the_line_that_differs() {
    let cases = [
        ("a changed line", "lock();\nappend(record);", "append(record);"),
        ("an unmarked omission", "lock();\nstore();", "store();"),
        ("another order", "store();\n// …\nappend();", "append();"),
        ("a line of another function", "store();\n// …\nget();", "get();"),
    ];

    for (mistake, code, line) in cases {
        let expected = format!("page.md:3: the excerpt differs from `write` in a.rs at: {line}");
        assert_eq!(check_example("write", code), Err(expected), "{mistake}");
    }
}

#[test]
fn an_excerpt_of_a_renamed_function_is_reported() {
    let expected = "page.md:3: a.rs has no function `put`";
    assert_eq!(check_example("put", "lock();"), Err(expected.into()));
}

#[test]
fn a_solution_must_show_the_code_that_its_patch_leaves() {
    let patch = "@@ -1,2 +1,2 @@\n lock();\n-forget();\n+append();\n@@ -8,0 +9 @@\n+store();\n";
    let cases = [
        ("lock();\nappend();\n// …\nstore();", true),
        ("lock();\nforget();", false),
        ("append();\nstore();", false),
    ];

    for (code, is_true) in cases {
        let page = format!("## Your turn: save\n\n```rust\n{code}\n```\n");
        let excerpts = parse_excerpts("page.md", &page, Some("a.patch"));
        assert_eq!(excerpts[0].check(patch).is_ok(), is_true, "{code}");
    }
}

/// The text also names functions that no excerpt shows, as in the table of where to make a change.
#[test]
fn every_name_in_the_text_occurs_in_the_source() {
    let mut source = String::new();
    for path in find_files("src", &[".rs"]) {
        let code = read(&path);
        if !is_test_file(&path) {
            source += &code;
            continue;
        }

        // Of a file of tests, only the names of the tests count.
        for test in code.split("#[test]\n").skip(1) {
            source += test.lines().next().unwrap_or_default();
        }
    }
    let known_names: BTreeSet<&str> =
        source.split(|character| !is_identifier_char(character)).collect();

    let mut name_count = 0;
    for page in tour_pages() {
        // Every second part lies between backticks. That holds across code blocks too, because
        // each fence has an odd number of them.
        for code in read(&page).split('`').skip(1).step_by(2) {
            let is_path = code.split("::").all(|name| name.chars().all(is_identifier_char));
            if code.is_empty() || !is_path {
                continue;
            }

            for name in code.split("::") {
                assert!(known_names.contains(name), "{}: no `{name}`", relative_path(&page));
                name_count += 1;
            }
        }
    }

    assert!(name_count > 100, "only {name_count} names were found");
}
