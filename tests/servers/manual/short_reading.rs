//! Checks that the requests of chapters 14 and 15 run the code that those chapters quote.
//!
//! Suppose that someone adds a shortcut for a plain `PUT`, ahead of the code that chapter 14 shows.
//! The excerpt is still in the source, so `tests/conventions/tour.rs` passes. But the chapter
//! now leads its readers through lines that its request never reaches.
//!
//! So each test here repeats the writes of a chapter, on nodes that run under valgrind's tool
//! *callgrind*, which records every line that a program runs. Each quoted line with a call, an
//! assignment or a `match` arm must be among them, except for the [`EARLY_EXITS`]. An excerpt about
//! another case must be introduced as a "side path", and must then have a line that did not run.
//!
//! Any other request could run a line that the chapter's writes do not. So the tests watch a node's
//! trace instead of asking for its state, and stop it with a signal.
//!
//! # What is left out
//!
//! Callgrind does not say on whose behalf a line ran. A line that starting or stopping a node also
//! runs, such as the one that locks a mutex, always passes.
//!
//! An optimizer merges and moves lines, so an optimized build does not have these tests. Run them
//! with `cargo test --test servers short_reading:: -- --ignored`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::process::Command;

use tempfile::TempDir;

use crate::common::excerpts::{Excerpt, OMISSION, parse_excerpts};
use crate::common::sources::{find_files_on_disk, function_body, read, significant_lines};
use crate::common::{Node, binary, have, kvstore, require, run_client, signal};

/// Quoted lines that need not run. Each leaves its function in a case that is not the chapter's,
/// and is shown because the condition before it would make no sense alone.
const EARLY_EXITS: [&str; 4] = [
    "return self.handle_eof();",
    "Step::End => return,",
    "return Err(clock_skew_error(timestamp));",
    "return WriteOutcome { won: false, position: locked.position() };",
];

/// Each chapter has more lines to check than this. Fewer mean that the search for them is broken.
const CHECKED_LINES_MIN: usize = 25;

#[test]
#[ignore = "needs valgrind"]
fn a_write_on_one_node_runs_the_excerpts_of_chapter_14() {
    require!(have("valgrind", "valgrind"));
    let profiler = Profiler::new();

    let node = profiler.start(Node::disk().with(&["--fsync", "always"]));
    send_write(&node, "PUT name Dylan");

    let coverage = profiler.stop([node]);
    assert_excerpts_ran("src/book/chapters/14_a_write_on_one_node.md", &coverage);
}

#[test]
#[ignore = "needs valgrind"]
fn writes_that_reach_a_peer_run_the_excerpts_of_chapter_15() {
    require!(have("valgrind", "valgrind"));
    let profiler = Profiler::new();

    // The first write reaches B by anti-entropy.
    let node_a = profiler.start(Node::memory().with(&["--cluster", "tour"]));
    send_write(&node_a, "PUT name Dylan");
    let node_b = profiler.start(Node::memory().with(&["--cluster", "tour"]).peer(node_a.port));
    node_a.wait_for_log(&format!("peer {} is live", node_b.address()));

    // The second one goes through the channel.
    send_write(&node_a, "DELETE name");
    node_a.wait_for_log("acknowledged 28 bytes of records");

    let coverage = profiler.stop([node_a, node_b]);
    assert_excerpts_ran("src/book/chapters/15_a_write_reaches_a_peer.md", &coverage);
}

/// Sends a write with `kvstore client`, as the chapters do.
#[track_caller]
fn send_write(node: &Node, request: &str) {
    assert_eq!(run_client(node.port, request).success(), "OK\n");
}

// ---- Which lines are quoted ----

/// A line of a source file, without its indentation.
#[derive(Clone, Copy)]
struct SourceLine<'s> {
    number: usize,
    text: &'s str,
}

impl SourceLine<'_> {
    /// Returns whether callgrind must have seen this line, if the request took the quoted path.
    ///
    /// Other lines prove nothing. `continue;` and `let is_new = true;` may have no instruction of
    /// their own, and a closing brace can run although its block did not.
    fn must_run(&self) -> bool {
        let is_comment = self.text.starts_with("//");
        let only_opens_an_arm = self.text.ends_with("=> {");
        if is_comment || only_opens_an_arm || EARLY_EXITS.contains(&self.text) {
            return false;
        }

        let has_call = self.text.contains('(');
        let has_assignment_or_arm = self.text.contains('=') && !self.text.starts_with("let ");
        has_call || has_assignment_or_arm
    }
}

#[track_caller]
fn assert_excerpts_ran(page: &str, coverage: &Coverage) {
    let mut checked_count = 0;
    let mut faults = Vec::new();

    for excerpt in parse_excerpts(page, &read(page), None) {
        let Excerpt { location, file, .. } = &excerpt;
        let source = read(file);

        let mut lines = find_quoted_lines(&excerpt, &source);
        lines.retain(SourceLine::must_run);
        checked_count += lines.len();

        let mut lines_not_run = lines;
        lines_not_run.retain(|line| !coverage.has_run(file, line.number));

        if !excerpt.is_side_path {
            for SourceLine { number, text } in lines_not_run {
                faults.push(format!("{location}: {file}:{number} never ran: {text}"));
            }
        } else if lines_not_run.is_empty() {
            faults.push(format!("{location}: this is called a side path, but all of it ran"));
        }
    }

    assert!(checked_count > CHECKED_LINES_MIN, "only {checked_count} lines were checked");
    assert!(
        faults.is_empty(),
        "quote the lines that the chapter's requests run, and call only other excerpts a \
         \"side path\", in the paragraph above their caption:\n{}",
        faults.join("\n")
    );
}

/// Returns the lines of `source` that `excerpt` shows. Panics if the excerpt is out of date.
fn find_quoted_lines<'s>(excerpt: &Excerpt, source: &'s str) -> Vec<SourceLine<'s>> {
    let outdated = format!("{}: outdated; run `cargo test --test conventions`", excerpt.location);
    let function = excerpt.function.as_deref().expect("the excerpt has a caption");
    let function_lines = find_function_lines(source, function).expect(&outdated);

    // A passage is what lies between two omissions. Each is searched for after the previous one.
    let mut quoted = Vec::new();
    let mut remaining = function_lines.as_slice();
    for passage in significant_lines(&excerpt.code).split(|line| *line == OMISSION) {
        let start = find_passage(remaining, passage).expect(&outdated);
        let end = start + passage.len();
        quoted.extend_from_slice(&remaining[start..end]);
        remaining = &remaining[end..];
    }
    quoted
}

/// Returns the lines of a function that are not blank.
fn find_function_lines<'s>(source: &'s str, function: &str) -> Option<Vec<SourceLine<'s>>> {
    let body = function_body(source, function)?;
    let (before, _) = source.split_once(body)?;
    let first_number = before.matches('\n').count() + 1;

    let mut lines = Vec::new();
    for (number, text) in (first_number..).zip(body.lines().map(str::trim)) {
        if !text.is_empty() {
            lines.push(SourceLine { number, text });
        }
    }
    Some(lines)
}

/// Returns the index in `lines` at which `passage` first occurs.
fn find_passage(lines: &[SourceLine], passage: &[&str]) -> Option<usize> {
    let texts: Vec<&str> = lines.iter().map(|line| line.text).collect();
    (0..=texts.len()).find(|&start| texts[start..].starts_with(passage))
}

// ---- Which lines ran ----

/// Runs nodes under callgrind. Each process writes a *profile* into the directory when it exits.
struct Profiler {
    directory: TempDir,
}

impl Profiler {
    fn new() -> Profiler {
        Profiler { directory: TempDir::new().expect("create a temporary directory") }
    }

    /// Starts `node` under callgrind, with its trace turned on as in the chapters.
    fn start(&self, node: Node) -> Node {
        let mut valgrind = Command::new("valgrind");
        valgrind.args(["--tool=callgrind", "--compress-strings=no", "--compress-pos=no"]);
        // A process that is killed would leave the debugger's pipes behind.
        valgrind.arg("--vgdb=no");
        // Valgrind replaces `%p` with the process id.
        valgrind.arg(format!("--callgrind-out-file={}/%p.out", self.directory.path().display()));
        valgrind.arg(binary());

        // Keep the developer's own settings away from the node, as `kvstore` does.
        for (name, _) in kvstore("").get_envs() {
            valgrind.env_remove(name);
        }

        node.with_program(valgrind).env("RUST_LOG", "trace").start()
    }

    /// Stops the nodes, and returns the lines that any of them ran.
    fn stop<const N: usize>(self, nodes: [Node; N]) -> Coverage {
        for mut node in nodes {
            signal(node.pid(), "TERM");
            assert_eq!(node.take().exit_code(), Some(0));
        }

        let profiles = find_files_on_disk(self.directory.path(), &[".out"]);
        assert_eq!(profiles.len(), N, "each node writes one profile");

        let mut coverage = Coverage::default();
        for profile in profiles {
            coverage.add_profile(&read(profile));
        }
        coverage
    }
}

/// The numbers of the lines that ran, by the absolute path of their file.
#[derive(Default)]
struct Coverage {
    lines_by_file: BTreeMap<PathBuf, BTreeSet<usize>>,
}

impl Coverage {
    /// Adds the lines of a profile. In this one, the lines 30 and 31 of `locks.rs` ran, and took 4
    /// and 2 instructions:
    ///
    /// ```text
    /// fl=/kvstore/src/full/base/locks.rs
    /// fn=kvstore::base::locks::lock
    /// 30 4
    /// 31 2
    /// ```
    ///
    /// Around inlined code, `fi=` and `fe=` change the file as `fl=` does.
    fn add_profile(&mut self, profile: &str) {
        let mut file = "";
        for row in profile.lines() {
            if let Some(("fl" | "fi" | "fe", path)) = row.split_once('=') {
                file = path;
            } else if let Some((first_word, _cost)) = row.split_once(' ')
                && let Ok(number) = first_word.parse()
            {
                self.lines_by_file.entry(file.into()).or_default().insert(number);
            }
        }
    }

    /// Returns whether a line ran. `file` is relative to the root of the repository.
    fn has_run(&self, file: &str, number: usize) -> bool {
        let mut files = self.lines_by_file.iter();
        files.any(|(path, numbers)| path.ends_with(file) && numbers.contains(&number))
    }
}
