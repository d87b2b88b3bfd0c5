//! Reports a check that this machine cannot run.

use std::io::Write;
use std::thread;

/// Reports that the current test skips a check. Panics in CI, where every check must run.
///
/// `.ci/bare` reads these reports from its run on a bare machine, and CI runs those tests again.
pub fn skip(reason: &str) {
    assert_ne!(std::env::var("CI").as_deref(), Ok("true"), "in CI every check must run: {reason}");

    // The test runner names each thread after its test.
    let test_name = thread::current().name().unwrap_or("an_unnamed_thread").to_string();

    // The runner hides what a passing test prints with `eprintln!`, but not a direct write. The
    // line takes a single write, so that the output of other tests cannot split it.
    let line = format!("SKIPPED {test_name}: {reason}\n");
    let _ = std::io::stderr().write_all(line.as_bytes());
}
