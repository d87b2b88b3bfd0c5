//! A node's first start, in a directory that has a user's file or on a disk that fails.

use std::collections::BTreeSet;
use std::io::ErrorKind;

use super::log_user::{LogUser, ROLES, Role};
use super::*;
use crate::durability::disk::reserve::{self, RESERVE_FILE};

const NOTES: &[u8] = b"my notes\n";

/// Does everything that creates a file.
fn run_node(disk: &ModelDisk, role: Role) -> Result<()> {
    let node = LogUser::start(disk, role)?;
    node.write_frames(2)?;
    reserve::extend(disk, 10)?;
    node.compact()?;
    node.log.finish()
}

/// Returns every name that a file has at some time during [`run_node`].
fn collect_file_names(role: Role) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for cut in 0.. {
        let disk = ModelDisk::default();
        disk.cut_power_after(cut);
        let has_finished = run_node(&disk, role).is_ok();

        names.extend(disk.all_contents().into_keys());
        if has_finished {
            break;
        }
    }
    names
}

/// The names come from a real run, so a new kind of file cannot be forgotten.
#[test]
fn a_first_start_refuses_every_file_that_it_would_overwrite() {
    for role in ROLES {
        let names = collect_file_names(role);
        assert!(names.contains(RESERVE_FILE) && names.contains("node.tmp"), "{names:?}");

        for name in names {
            let disk = ModelDisk::with_contents(&[(name.clone(), NOTES.to_vec())].into());

            let error = run_node(&disk, role).expect_err(&name).to_string();

            assert!(error.contains(&name), "{role:?}, {name}: {error}");
            assert_eq!(disk.operation_count(), 0, "{role:?}, {name}: a file has changed");
        }
    }
}

#[test]
fn a_first_start_leaves_files_with_other_names_alone() {
    for name in ["notes", "notes.tmp", "1.log"] {
        let disk = ModelDisk::with_contents(&[(name.into(), NOTES.to_vec())].into());

        run_node(&disk, Role::Standalone).expect(name);

        assert_eq!(disk.contents(name), NOTES);
    }
}

/// If the node served without its manifest, the start after a crash would take that for a loss.
#[test]
fn a_first_start_leaves_a_valid_directory_whichever_operation_fails() {
    for operation in 0.. {
        let disk = ModelDisk::default();
        disk.fail_once_after(operation, ErrorKind::StorageFull);
        let started = LogUser::start(&disk, Role::Standalone);
        if disk.has_pending_failure() {
            assert!(operation > 0, "the start does not use the disk");
            break;
        }

        if let Ok(node) = started {
            node.write_frames(1).unwrap();
        }
        LogUser::start(&disk, Role::Standalone).expect("nothing is damaged");
    }
}
