//! The scripts run the program that the sources describe, however a file got its contents, and do
//! not compile while the sources are unchanged.
//!
//! What Cargo considers up to date is a part of this, so the tests build a program of one line with
//! the real Cargo.

use std::fs;
use std::process::Command;

use tempfile::TempDir;

use super::run_scripts::run_with_fake_cargo;
use crate::common::{Output, in_threads, repository, run, shell_quote, wait_until};

/// Keeps the original in `backup` and in `src.bak`, with an old modification time, and then edits
/// the program.
const EDIT: &str = r#"
    mkdir backup
    echo '"original"' >backup/text.rs
    touch -t 200001010000 backup/text.rs
    cp -Rp src src.bak
    cp -Rp backup src.bak/words
    mkdir src/words
    echo '"edited"' >src/words/text.rs"#;

const MOVE_BACK: &str = "mv backup/text.rs src/words/text.rs";
const COPY_BACK: &str = "cp -p backup/text.rs src/words/text.rs";
const RESTORE_SRC: &str = "rm -r src && mv src.bak src";

#[test]
fn an_edit_that_is_undone_by_moving_a_file_is_compiled() {
    check_undo(MOVE_BACK);
}

/// This changes the modification time of no directory either.
#[test]
fn an_edit_that_is_undone_by_copying_a_file_with_its_time_is_compiled() {
    check_undo(COPY_BACK);
}

/// This does not even give the file a new change time.
#[test]
fn an_edit_that_is_undone_by_moving_a_directory_is_compiled() {
    check_undo("rm -r src/words && mv backup src/words");
}

/// This gives a new change time to `src` alone, and a new modification time to nothing in it.
#[test]
fn an_edit_that_is_undone_by_moving_all_of_src_is_compiled() {
    check_undo(RESTORE_SRC);
}

/// On some systems, a rename changes no time of what it moves. Moving `target` to the older sources
/// has the same effect on any system.
#[test]
fn an_older_src_is_compiled_even_if_none_of_its_times_is_new() {
    let checkout = Checkout::build_edited();
    checkout.run_shell("mkdir older; cp -Rp run_client.sh Cargo.* older; mv src.bak older/src");

    // Make the last build newer than all of those times.
    checkout.run_shell("touch src/full/main.rs");
    wait_until("the binary is up to date", || checkout.start().stderr.is_empty());
    checkout.run_shell("mv target older");

    let mut start = checkout.command();
    start.current_dir(checkout.root.path().join("older"));
    run(&mut start, "").expect(0, "original", "Compiling kvstore again…");
}

fn check_undo(undo: &str) {
    let checkout = Checkout::build_edited();

    checkout.run_shell(undo);

    checkout.start().expect(0, "original", "Compiling kvstore again…");
    checkout.start().expect(0, "original", "");
}

#[test]
fn an_edit_that_is_undone_during_a_build_is_compiled_at_the_next_start() {
    let checkout = Checkout::build_edited();
    checkout.run_shell("touch src/full/main.rs");
    let cargo = format!("{} \"$@\" && {MOVE_BACK}", shell_quote(env!("CARGO")));
    run_with_fake_cargo(&mut checkout.command(), &cargo).expect(0, "edited", "Compiling…");

    checkout.start().expect(0, "original", "Compiling kvstore again…");
}

/// The sources are the same as at the script's last build, but the binary is not.
#[test]
fn an_edit_that_only_cargo_has_seen_can_be_undone() {
    const EXPERIMENT: &str = r#"
        rm -rf src.bak
        cp -Rp src src.bak
        cp -p src/words/text.rs backup/text.rs
        echo '"experiment"' >src/words/text.rs
        cargo build --release --target-dir target"#;

    in_threads(3, |index| {
        let undo = [MOVE_BACK, COPY_BACK, RESTORE_SRC][index];
        let checkout = Checkout::build_edited();
        checkout.run_shell(EXPERIMENT);

        checkout.run_shell(undo);

        checkout.start().expect(0, "edited", "Compiling kvstore again…");
    });
}

#[test]
fn an_edit_of_the_manifest_that_only_cargo_has_seen_can_be_undone() {
    const EXPERIMENT: &str = r#"
        cp -p Cargo.toml backup
        echo 'description = " with an experiment"' >>Cargo.toml
        cargo build --release --target-dir target
        test "$(target/release/kvstore)" = 'edited with an experiment'"#;

    let checkout = Checkout::build_edited();
    checkout.run_shell(EXPERIMENT);

    checkout.run_shell("mv backup/Cargo.toml .");

    checkout.start().expect(0, "edited", "Compiling kvstore again…");
    checkout.start().expect(0, "edited", "");
}

#[test]
fn a_new_change_time_alone_causes_no_build() {
    let checkout = Checkout::build_edited();

    checkout.run_shell("chmod -R go-r src Cargo.toml && ln src/full/main.rs backup/main.rs");

    checkout.start().expect(0, "edited", "");
}

/// A learner experiments with the first store, and uses the full server in between.
#[test]
fn an_edit_of_the_first_store_is_compiled_only_for_it_and_without_the_library() {
    const ADD_FIRST_STORE: &str = r#"
        printf '[[bin]]\nname = "kvstore-first"\npath = "src/first/main.rs"\n' >>Cargo.toml
        mkdir src/first
        echo 'fn main() { print!("first"); }' >src/first/main.rs
        touch src/full/lib.rs"#;

    let checkout = Checkout::build_edited();
    let start_first = || run(checkout.command().arg("--first"), "");
    checkout.run_shell(ADD_FIRST_STORE);
    wait_until("the binary is up to date", || checkout.start().stderr.is_empty());
    start_first().expect(0, "first", "Compiling kvstore-first. …");

    checkout.run_shell("echo 'a typo' >src/first/main.rs");
    start_first().expect(1, "", "Compiling kvstore-first again…Correct the errors above…");
    checkout.start().expect(0, "edited", "");
    checkout.run_shell("touch src/full/main.rs");
    checkout.start().expect(0, "edited", "Compiling kvstore again…");

    let library = checkout.root.path().join("target/release/libkvstore.rlib");
    checkout.run_shell("cargo build --release --lib --target-dir target");
    let built_at = fs::metadata(&library).unwrap().modified().unwrap();
    checkout.run_shell(r#"echo 'fn main() { print!("repaired"); }' >src/first/main.rs"#);
    start_first().expect(0, "repaired", "Compiling kvstore-first again…");
    checkout.run_shell("cargo build --release --lib --target-dir target");
    assert_eq!(fs::metadata(&library).unwrap().modified().unwrap(), built_at);
}

/// The real scripts around a program that prints the text in `src/words/text.rs`, and then the
/// description in its manifest, if there is one.
struct Checkout {
    root: TempDir,
}

impl Checkout {
    /// Creates a checkout after [`EDIT`], and builds it.
    fn build_edited() -> Checkout {
        let checkout = Checkout { root: tempfile::tempdir().unwrap() };
        let root = checkout.root.path();

        fs::create_dir_all(root.join("src/full/cli")).unwrap();
        for name in ["run_client.sh", "src/full/cli/compile.sh"] {
            fs::copy(repository().join(name), root.join(name)).unwrap();
        }
        let manifest = "[package]\nname = 'kvstore'\nedition = '2024'\n";
        let program = r#"fn main() {
            print!("{}{}", include!("words/text.rs"), env!("CARGO_PKG_DESCRIPTION"));
        }"#;
        fs::write(root.join("Cargo.toml"), manifest).unwrap();
        fs::write(root.join("src/full/main.rs"), program).unwrap();
        checkout.run_shell(EDIT);

        // A file from the second in which a build began counts as edited during that build.
        wait_until("the binary is up to date", || checkout.start().stderr.is_empty());
        checkout
    }

    fn command(&self) -> Command {
        let mut command = Command::new("sh");
        command.arg("run_client.sh").current_dir(&self.root);
        command
    }

    fn start(&self) -> Output {
        run(&mut self.command(), "")
    }

    fn run_shell(&self, script: &str) {
        run(Command::new("sh").args(["-ec", script]).current_dir(&self.root), "").success();
    }
}
