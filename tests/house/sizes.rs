//! Checks the numbers of lines that the README and the crate's page state.
//!
//! The numbers are rounded, so that an ordinary change need not update them. These tests fail once
//! a number is far enough off to mislead.

use std::collections::BTreeSet;

use crate::sources::{find_files, read};
use crate::tour::{tour_excerpts, tour_pages};

/// How far a stated number may be from the real one.
const ERROR_PERCENT_MAX: usize = 20;

/// Counts the lines of the Rust files in a directory, as `wc -l` does.
fn count_lines(directory: &str) -> usize {
    find_files(directory, &[".rs"]).iter().map(|path| read(path).lines().count()).sum()
}

fn count_excerpt_lines() -> usize {
    tour_excerpts().iter().map(|excerpt| excerpt.code.lines().count()).sum()
}

/// Asserts that `stated`, a number such as "7,500", is close to `actual`.
fn assert_close(subject: &str, stated: &str, actual: usize) {
    let number: usize = stated.replace(',', "").parse().expect("a number of lines");

    let is_close = 100 * number.abs_diff(actual) <= ERROR_PERCENT_MAX * actual;
    assert!(is_close, "{subject} is said to have {stated} lines, but has {actual}");
}

/// Returns the last word in front of `phrase`.
fn word_before<'t>(text: &'t str, phrase: &str) -> &'t str {
    let (before, _) = text.split_once(phrase).expect(phrase);
    before.split_whitespace().next_back().expect("a word")
}

#[test]
fn the_readme_states_the_size_of_the_source_and_of_the_tour() {
    let readme = read("README.md").replace('\n', " ");

    assert_close("src/", word_before(&readme, "lines of Rust"), count_lines("src"));
    assert_close("the tour", word_before(&readme, "lines of excerpts"), count_excerpt_lines());
}

/// Returns the files that the chapters of the tour list under "Files to read whole".
fn recommended_files() -> BTreeSet<String> {
    let mut files = BTreeSet::new();
    for page in tour_pages() {
        let text = read(page);
        let Some((_, rest)) = text.split_once("## Files to read whole") else { continue };
        let (section, _) = rest.split_once("\n---").expect("the end of the page");

        for code in section.split('`') {
            if code.starts_with("src/") && code.ends_with(".rs") {
                files.insert(code.to_string());
            }
        }
    }
    files
}

#[test]
fn the_readme_states_the_whole_reading_budget_of_the_tour() {
    let readme = read("README.md").replace('\n', " ");
    let files = recommended_files();
    let line_count = files.iter().map(|file| read(file).lines().count()).sum();
    let word_count = tour_pages().iter().map(|page| read(page).split_whitespace().count()).sum();

    assert_close("the tour's text", word_before(&readme, "words and"), word_count);
    assert_eq!(word_before(&readme, "files of the source"), files.len().to_string());
    assert_close("the tour's files", word_before(&readme, "lines to read whole"), line_count);
}

#[test]
fn the_readme_states_the_size_of_each_lesson() {
    let readme = read("README.md");

    for lesson in ["first", "second", "third", "tour", "fourth", "simulation"] {
        let link = format!("(src/book/{lesson}.md)");
        let row = readme.lines().find(|line| line.starts_with('|') && line.contains(&link));
        let cells: Vec<&str> = row.expect(&link).split(" | ").collect();

        let actual = if lesson == "tour" {
            count_excerpt_lines()
        } else {
            read(format!("src/book/{lesson}.rs")).lines().count()
        };
        assert_close(&format!("in README.md, the lesson `{lesson}`"), cells[2], actual);
    }
}

#[test]
fn the_size_of_the_raft_exercise_is_that_of_the_code_in_its_gaps() {
    let third = read("src/book/third.rs");
    let mut actual = 0;
    for line in read("src/book/write_raft_gaps.txt").lines() {
        let Some(section) = line.strip_prefix('[') else { continue };
        if let Some(method) = crate::function_body(&third, section.trim_end_matches(']')) {
            let body = method.lines().skip(1).map(str::trim);
            actual += body.filter(|line| !line.is_empty() && !line.starts_with("//")).count();
        }
    }

    let readme = read("README.md");
    let row = readme.lines().find(|line| line.starts_with("| [Write Raft yourself]"));
    let cells: Vec<&str> = row.expect("the row of the exercise").split(" | ").collect();
    assert_close("in README.md, the exercise", cells[2], actual);

    let page = read("src/book/write_raft.md");
    assert_close("in write_raft.md, the exercise", word_before(&page, "lines. "), actual);
}

#[test]
fn the_crate_page_states_the_size_of_each_module() {
    let mut module_count = 0;
    for line in read("src/lib.rs").lines() {
        let cells: Vec<&str> = line.split(" | ").collect();
        if let ["//!", number, link, stated, _description] = cells[..]
            && number.parse::<u32>().is_ok()
        {
            let directory = format!("src/{}", link.trim_matches(['[', '`', ']']));
            assert_close(&format!("in src/lib.rs, {directory}"), stated, count_lines(&directory));
            module_count += 1;
        }
    }

    assert!(module_count > 10, "only {module_count} modules were found");
}
