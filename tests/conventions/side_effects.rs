//! Checks that Raft and its state machine do no I/O, read no clock, and share nothing with threads.
//!
//! The simulation can replay a run from its seed only if this code is deterministic. A list of
//! forbidden paths would stop matching when a module moves, and nobody would notice. So the lists
//! here say what the code *may* import, and a move makes the test fail.
//!
//! The test does not follow an import. Before you add one, check that it has no side effects.

use std::path::PathBuf;

use crate::sources::{
    find_files, is_identifier_char, is_test_file, read, relative_path, repository,
    strip_comments_and_tests,
};

/// The items and modules that `src/full/raft/` and the state machine may import.
const RAFT_IMPORTS: &[&str] = &[
    "crate::base::addresses::parse_advertised",
    "crate::base::error",
    "crate::base::numbers",
    // This generator takes a seed. The rest of its module asks the operating system.
    "crate::base::random::Random",
    "crate::base::types",
    "crate::config",
    "crate::raft",
    "std::borrow",
    "std::collections",
    "std::error",
    "std::fmt",
    "std::mem",
    "std::str",
    "std::sync::Arc",
];

/// What the state machine may import in addition.
const STATE_MACHINE_IMPORTS: &[&str] = &[
    "crate::base::hasher::KeyHashBuilder",
    "crate::base::key_prefix::split_stored_key",
    "crate::command::operation",
    "crate::command::validate_operation",
    "crate::protocol::ReplyFormat",
    "crate::protocol::script",
    "crate::consensus::state_machine",
    "crate::peers::anti_entropy",
    "crate::peers::link::batch_size",
    "crate::peers::messages",
    "crate::store",
    "std::hash::BuildHasher",
];

/// The names with which a path can begin if it leads out of the current folder.
const CRATES: [&str; 7] =
    ["crate", "std", "core", "clap", "crossbeam_channel", "env_logger", "log"];

/// Macros that have side effects, and need no import.
const PRELUDE_MACROS: [&str; 4] = ["print!", "println!", "dbg!", "thread_local!"];

#[test]
fn raft_has_no_side_effects() {
    assert_no_side_effects(&find_files("src/full/raft", &[".rs"]), RAFT_IMPORTS);
}

#[test]
fn the_state_machine_has_no_side_effects() {
    let mut files = find_files("src/full/consensus/state_machine", &[".rs"]);
    files.push(repository().join("src/full/consensus/creation/forced.rs"));

    assert_no_side_effects(&files, &[RAFT_IMPORTS, STATE_MACHINE_IMPORTS].concat());
}

#[test]
fn side_effects_are_recognized() {
    let examples = [
        "crate::base::locks::spawn(name, work);",
        "let now_ms = crate::base::clock::cluster_time_ms();",
        "let now_ms = super::super::base::clock::cluster_time_ms();",
        "use crate::base::random::{Random, random_id};",
        "use std::sync::{Arc, Mutex};",
        "let now = ::std::time::Instant::now();",
        "log::warn!(\"late\");",
        "eprintln!(\"late\");",
    ];

    for code in examples {
        assert_eq!(find_side_effects(code, RAFT_IMPORTS).len(), 1, "{code}");
    }
}

fn assert_no_side_effects(files: &[PathBuf], permitted_imports: &[&str]) {
    assert!(files.len() > 5, "too few files were found: {files:?}");

    let mut import_count = 0;
    for path in files.iter().filter(|path| !is_test_file(path)) {
        let name = relative_path(path);
        let code = strip_comments_and_tests(&read(path));

        // This limits who can see an item, and imports nothing.
        let code = code.replace("pub(in crate::consensus)", "");

        // If nothing is permitted, the search reports every import that it sees.
        import_count += find_side_effects(&code, &[]).len();

        let found = find_side_effects(&code, permitted_imports);
        assert!(found.is_empty(), "{name} uses {found:?}, which {} does not permit", file!());

        let leaves_the_folder = path.ends_with("mod.rs") && code.contains("super::");
        assert!(!leaves_the_folder, "{name} must write `crate::` in place of `super::`");
    }

    assert!(import_count > 0, "no import was found in {files:?}");
}

/// Returns the paths in `code` that are not permitted, and the [`PRELUDE_MACROS`] that it calls.
fn find_side_effects<'a>(code: &'a str, permitted_imports: &[&str]) -> Vec<&'a str> {
    let mut found = Vec::new();

    for word in code.split(|character| !is_identifier_char(character) && character != ':') {
        let path = word.trim_start_matches("::");
        let Some((first_name, _)) = path.split_once("::") else { continue };

        let is_permitted = permitted_imports.iter().any(|import| is_within(path, import));
        let leaves_the_folder = CRATES.contains(&first_name) || path.contains("super::super");
        if leaves_the_folder && !is_permitted {
            found.push(path);
        }
    }

    found.extend(PRELUDE_MACROS.iter().filter(|name| code.contains(*name)));
    found
}

/// Returns whether `path` names `parent`, or something inside it.
fn is_within(path: &str, parent: &str) -> bool {
    path == parent || path.starts_with(&format!("{parent}::"))
}
