//! The scripts run the program that the sources describe, however a file got its contents, and do
//! not compile while the sources are unchanged.
//!
//! What Cargo considers up to date is a part of this, so the tests build a package of a few lines
//! with the real Cargo.

use std::process::Command;
use std::time::Duration;
use std::{env, fs};

use tempfile::TempDir;

use super::run_scripts::{STAMP, run_with_fake_cargo};
use crate::common::{
    Output, have, in_threads, is_like, repository, require, run, shell_quote, wait_until,
};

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

/// What Cargo prints if it has not found the package up to date.
const COMPILES: &str = "…Compiling kvstore v…";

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

fn check_undo(undo: &str) {
    let checkout = Checkout::build_edited();

    checkout.run_shell(undo);

    checkout.start().expect(0, "original", COMPILES);
    checkout.start().expect(0, "original", "");
}

/// On Alpine, BusyBox provides the shell and all tools. Its `find` cannot compare change times.
#[test]
fn an_edit_can_be_undone_with_the_tools_of_busybox() {
    // BusyBox compares whole seconds, and the clock for files lags by some milliseconds.
    const VISIBLE_AGE: Duration = Duration::from_millis(1_100);
    require!(have("busybox", "busybox"));

    in_threads(3, |index| {
        let checkout = Checkout::build_edited();
        let root = checkout.root.path();
        checkout.run_shell("mkdir tools; busybox --install -s tools");
        let path = format!("{}:{}", root.join("tools").display(), env::var("PATH").unwrap());
        let start = || run(checkout.command().env("PATH", &path), "");
        start().expect(0, "edited", "");

        let built_at = fs::metadata(root.join(STAMP)).unwrap().modified().unwrap();
        wait_until("the build is past", || built_at.elapsed().is_ok_and(|age| age > VISIBLE_AGE));
        checkout.run_shell([MOVE_BACK, COPY_BACK, RESTORE_SRC][index]);

        start().expect(0, "original", COMPILES);
        start().expect(0, "original", "");
    });
}

/// Backup tools would otherwise copy gigabytes. Cargo tags only a folder that it has created.
#[test]
fn the_first_build_tags_its_folder_as_a_cache() {
    let checkout = Checkout::build_edited();

    assert!(checkout.root.path().join("target/CACHEDIR.TAG").exists());
}

#[test]
fn an_edit_that_is_undone_during_a_build_is_compiled_at_the_next_start() {
    let checkout = Checkout::build_edited();
    checkout.run_shell("touch src/full/main.rs");
    let cargo = format!("{} \"$@\" && {MOVE_BACK}", shell_quote(env!("CARGO")));
    run_with_fake_cargo(&mut checkout.command(), &cargo).expect(0, "edited", COMPILES);

    checkout.start().expect(0, "original", COMPILES);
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

        checkout.start().expect(0, "edited", COMPILES);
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

    checkout.start().expect(0, "edited", COMPILES);
    checkout.start().expect(0, "edited", "");
}

/// The backup is then newer than the script's last build, but older than the binary.
#[test]
fn a_backup_from_between_two_builds_can_be_moved_back() {
    const EXPERIMENT: &str = r#"
        cp src/words/text.rs backup/text.rs
        echo '"experiment"' >src/words/text.rs
        cargo build --release --target-dir target"#;

    let checkout = Checkout::build_edited();
    checkout.run_shell(EXPERIMENT);

    checkout.run_shell(MOVE_BACK);

    checkout.start().expect(0, "edited", COMPILES);
}

/// The library compiles, but the program does not. So the backup is newer than the binary too.
#[test]
fn a_backup_from_before_a_failed_build_can_be_moved_back() {
    let checkout = Checkout::build_edited();
    checkout.run_shell("cp src/full/lib.rs backup/lib.rs; sed -i.bak s/TEXT/X/ src/full/lib.rs");
    checkout.start().expect(101, "", "…TEXT…");

    checkout.run_shell("mv backup/lib.rs src/full/lib.rs");

    checkout.start().expect(0, "edited", COMPILES);
}

/// With other features, the script would compile the whole library a second time.
#[test]
fn the_script_uses_a_build_that_was_run_by_hand() {
    let checkout = Checkout::build_edited();
    checkout.run_shell("rm -r target; cargo build --release --target-dir target");

    let output = checkout.start();

    output.expect(0, "edited", "…Finished…");
    assert!(!is_like(&output.stderr, COMPILES), "{output:?}");
}

/// The script touches a source to make Cargo build. If each program's build made the other look
/// outdated, a learner who uses both would compile at every start.
#[test]
fn the_two_programs_do_not_rebuild_each_other_for_ever() {
    let checkout = Checkout::build_edited();
    checkout.start_first().expect(0, "first", COMPILES);

    checkout.run_shell("chmod -R go-r src Cargo.toml");
    checkout.start().expect(0, "edited", "…");
    checkout.start_first().expect(0, "first", "…");
    checkout.start().expect(0, "edited", "…");

    checkout.start_first().expect(0, "first", "");
    checkout.start().expect(0, "edited", "");
}

/// A learner experiments with one program, and uses the other in between.
#[test]
fn a_typo_in_one_program_does_not_stop_the_other() {
    let checkout = Checkout::build_edited();

    checkout.run_shell("echo 'a typo' >src/first/main.rs");
    checkout.start_first().expect(101, "", "…a typo…");
    checkout.start().expect(0, "edited", "…");

    checkout.run_shell(r#"echo 'fn main() { print!("repaired"); }' >src/first/main.rs"#);
    checkout.run_shell("echo 'a typo' >src/words/text.rs");
    checkout.start().expect(101, "", "…a typo…");
    checkout.start_first().expect(0, "repaired", COMPILES);
}

/// Otherwise the first store would wait minutes for a library that it does not use.
#[test]
fn without_its_feature_the_real_library_needs_no_other_file_or_crate() {
    let folder = tempfile::tempdir().unwrap();
    let mut rustc = Command::new("rustc");
    rustc.args(["--edition=2024", "--crate-type=lib", "--emit=metadata", "--out-dir"]);

    run(rustc.arg(folder.path()).arg(repository().join("src/full/lib.rs")), "").success();
}

/// The real scripts around a small package with the real one's layout. Its full program prints the
/// text in `src/words/text.rs`, and then the description in its manifest, if there is one.
struct Checkout {
    root: TempDir,
}

const MANIFEST: &str = r#"
features = { default = ["full"], full = [] }
lib = { path = "src/full/lib.rs" }
bin = [
    { name = "kvstore", path = "src/full/main.rs", required-features = ["full"] },
    { name = "kvstore-first", path = "src/first/main.rs" },
]

[package]
name = "kvstore"
edition = "2024"
"#;

const LIBRARY: &str = r#"
    #![cfg(feature = "full")]
    pub const TEXT: &str = concat!(include!("../words/text.rs"), env!("CARGO_PKG_DESCRIPTION"));"#;

impl Checkout {
    /// Creates a checkout after [`EDIT`], and builds its full program.
    fn build_edited() -> Checkout {
        let checkout = Checkout { root: tempfile::tempdir().unwrap() };
        let root = checkout.root.path();

        checkout.run_shell("mkdir -p src/first src/full");
        for name in ["run_client.sh", "src/compile.sh"] {
            fs::copy(repository().join(name), root.join(name)).unwrap();
        }
        for (name, text) in [
            ("Cargo.toml", MANIFEST),
            ("src/full/lib.rs", LIBRARY),
            ("src/full/main.rs", r#"fn main() { print!("{}", kvstore::TEXT); }"#),
            ("src/first/main.rs", r#"fn main() { print!("first"); }"#),
        ] {
            fs::write(root.join(name), text).unwrap();
        }
        checkout.run_shell(EDIT);

        // The first build creates Cargo.lock, which counts as an edit during that build.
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

    fn start_first(&self) -> Output {
        run(self.command().arg("--first"), "")
    }

    fn run_shell(&self, script: &str) {
        run(Command::new("sh").args(["-ec", script]).current_dir(&self.root), "").success();
    }
}
