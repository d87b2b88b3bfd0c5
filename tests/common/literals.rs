//! Finds the names that the server's source matches requests against.
//!
//! Subcommands and HTTP routes have no table, only arms of a `match` such as `b"/metrics" => …`. A
//! test that must cover all of them, including future ones, reads them from there.

use std::collections::BTreeSet;

use super::sources::{find_files, read, repository, strip_comments_and_tests};

/// Returns the contents of the `b"…"` literals in the Rust files at or below `paths`, which are
/// relative to the repository. Leaves out unit tests, and literals that are not a single word.
pub fn byte_string_literals(paths: &[&str]) -> BTreeSet<String> {
    let mut literals = BTreeSet::new();
    for path in paths {
        let mut files = find_files("src", &[".rs"]);
        files.retain(|file| file.starts_with(repository().join(path)));
        assert!(!files.is_empty(), "no tracked Rust file is at or below {path}");

        for file in files {
            collect_literals(&strip_comments_and_tests(&read(file)), &mut literals);
        }
    }
    literals
}

fn collect_literals(code: &str, literals: &mut BTreeSet<String>) {
    for rest in code.split("b\"").skip(1) {
        let literal = rest.split('"').next().unwrap_or_default();
        if literal.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'\\') {
            literals.insert(literal.into());
        }
    }
}
