//! Finds the names that the server's source matches requests against.
//!
//! Subcommands and HTTP routes have no table, only arms of a `match` such as `b"/metrics" => …`. A
//! test that must cover all of them, including future ones, reads them from there.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use super::repository;

/// Returns the contents of the `b"…"` literals in the Rust files at or below `paths`, which are
/// relative to the repository. Leaves out unit tests, and literals that are not a single word.
pub fn byte_string_literals(paths: &[&str]) -> BTreeSet<String> {
    let mut literals = BTreeSet::new();
    for path in paths {
        collect_literals(&repository().join(path), &mut literals);
    }
    literals
}

fn collect_literals(path: &Path, literals: &mut BTreeSet<String>) {
    if path.is_dir() {
        for entry in fs::read_dir(path).expect("a readable directory") {
            collect_literals(&entry.expect("a readable entry").path(), literals);
        }
        return;
    }
    if path.extension().is_none_or(|extension| extension != "rs") {
        return;
    }

    let source = fs::read_to_string(path).expect("a readable file");
    let code = source.split("#[cfg(test)]\nmod tests").next().unwrap_or_default();
    for rest in code.split("b\"").skip(1) {
        let literal = rest.split('"').next().unwrap_or_default();
        if literal.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'\\') {
            literals.insert(literal.into());
        }
    }
}
