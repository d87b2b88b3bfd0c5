//! Checks that the glossary has every term that a chapter of the route defines.
//!
//! A reader who has forgotten a term looks it up in the glossary, and a chapter can gain a term
//! without anybody thinking of that page. Chapters use italics for definitions and nothing else, so
//! the terms can be listed.

use crate::sources::read;

const GLOSSARY: &str = "src/book/glossary.md";

/// A chapter may define a term in any form. The glossary has these in another.
const OTHER_FORMS: [(&str, &str); 5] = [
    ("applying", "apply"),
    ("crashes", "crash"),
    ("diverged", "diverge"),
    ("evaluating", "evaluate"),
    ("steps down", "step down"),
];

/// Returns the paths of the route's chapters, which are the numbered pages of the sidebar.
fn chapters() -> Vec<String> {
    let mut paths = Vec::new();
    for line in read("src/book/SUMMARY.md").lines() {
        let Some(link) = line.strip_prefix("- [") else { continue };
        let (title, target) = link.split_once("](").expect("a link");

        if title.starts_with(|character: char| character.is_ascii_digit()) {
            paths.push(format!("src/book/{}", target.trim_end_matches(')')));
        }
    }
    paths
}

/// Returns the phrases in italics, outside code.
fn phrases_in_italics(page: &str) -> Vec<String> {
    // Every second part lies between backticks. That holds across code blocks too, because each
    // fence has an odd number of them.
    let prose: String = page.split('`').step_by(2).collect();
    let without_bold = prose.replace("**", "");

    let mut phrases = Vec::new();
    for phrase in without_bold.split('*').skip(1).step_by(2) {
        phrases.push(phrase.replace('\n', " "));
    }
    phrases
}

/// Returns how the glossary must spell a term, or at least its beginning.
fn basic_form(term: &str) -> String {
    let term = term.to_lowercase();
    for (form, basic) in OTHER_FORMS {
        if term == form {
            return basic.to_string();
        }
    }
    term.trim_end_matches('s').to_string()
}

#[test]
fn the_glossary_has_every_term_of_the_route() {
    let glossary = read(GLOSSARY).to_lowercase();

    let mut term_count = 0;
    let mut missing = Vec::new();
    for chapter in chapters() {
        for term in phrases_in_italics(&read(&chapter)) {
            term_count += 1;

            // The glossary defines a term in a bold link, or in italics within another's meaning.
            let form = basic_form(&term);
            let is_defined =
                glossary.contains(&format!("**[{form}")) || glossary.contains(&format!("*{form}"));
            if !is_defined {
                missing.push(format!("{chapter}: {term}"));
            }
        }
    }

    assert!(term_count > 100, "only {term_count} terms were found");
    assert!(missing.is_empty(), "add these to {GLOSSARY}, or drop their italics: {missing:#?}");
}

#[test]
fn only_italics_outside_code_count_as_definitions() {
    let page = "**Bold**, *a\nterm*, `*code*`\n```\n*[1] *[2]\n```\nand *another*.";

    assert_eq!(phrases_in_italics(page), ["a term", "another"]);
}
