//! A copy of a stopped data directory stays intact, even if it consists of hard links.
//!
//! `cp -al` makes a backup in an instant, because the copy shares its files with the original. But
//! a node overwrites its reserve and its recent frames, and cuts off the end of a log after a
//! crash. If it did so through a hard link, the backup would silently get today's data.

use std::fs;
use std::path::Path;

use crate::common::disk::{self, directory_contents};
use crate::common::{
    Node, Server, Tmpfs, assert_like, assert_ok, query, wait_for_reply, wait_until,
    wait_until_ready,
};

#[test]
fn a_hard_linked_copy_stays_intact_in_eventual_mode() {
    check_hard_linked_copy(Node::disk(), Node::disk());
}

#[test]
fn a_hard_linked_copy_stays_intact_in_raft_mode() {
    let options = ["--election-timeout=100"];
    check_hard_linked_copy(Node::raft().with(&options), Node::raft().with(&options));
}

/// The node must not overwrite the reserve that it shares with the copy, so it needs a new one.
#[test]
fn a_full_disk_recovers_from_its_reserve_after_a_hard_linked_copy() {
    const DISK_MIB: u32 = 2;
    const RESERVE_BYTES: usize = 200_000;

    let Some(disk) = Tmpfs::mount(DISK_MIB) else { return };
    let data = disk.path().join("data");
    let backup = disk.path().join("backup");
    disk::start(&data, &[]).connect().set("key", "saved");
    fs::write(data.join("room"), vec![1; RESERVE_BYTES]).unwrap();
    link_directory(&data, &backup);
    let saved_contents = directory_contents(&backup);

    let server = disk::start(&data, &[]);
    wait_until_reserve_is_replaced(&server, &data);
    let reserve = fs::read(data.join("room")).unwrap();
    assert_eq!(reserve.len(), RESERVE_BYTES);
    assert!(reserve.iter().any(|byte| *byte != 1), "the node has no reserve of its own");

    disk.set_full(true);
    assert_like(query(&server, &format!("SET key {}", "v".repeat(20_000))), "…outcome unknown…");

    wait_for_reply(&server, "SET key new", "OK");
    assert!(directory_contents(&backup) == saved_contents, "the backup has changed");
}

/// Waits until the compaction thread has finished its first job, which is to replace the reserve.
///
/// The file `room` does not show that. After writing it, the thread checks that the disk still has
/// some space, and gives the reserve up if it has none. But the same thread later notes each fsync
/// in the file `recent`.
fn wait_until_reserve_is_replaced(server: &Server, data: &Path) {
    let read_note = || fs::read(data.join("recent")).unwrap_or_default();

    let earlier_note = read_note();
    assert_ok(server, "SET other value");
    wait_until("the compaction thread notes the fsync", || read_note() != earlier_note);
}

/// Checks that a running `original` changes no file of a hard-linked `backup`, and that the backup
/// can be started.
fn check_hard_linked_copy(mut original: Node, mut backup: Node) {
    start_ready(&mut original);
    assert_ok(&original, "SET in-snapshot saved");
    force_snapshot(&original);
    assert_ok(&original, "SET in-log saved");
    original.kill();

    // The backup also includes a reserve and a temporary file, both of which a node overwrites.
    fs::write(original.directory().join("room"), [1; 4096]).unwrap();
    fs::write(original.directory().join("segments.tmp"), "left by the crash").unwrap();
    link_directory(&original.directory(), &backup.directory());
    let saved_contents = directory_contents(&backup.directory());

    // The first snapshot replaces the saved one, and the second could reuse its file.
    start_ready(&mut original);
    assert_ok(&original, "FLUSHALL");
    force_snapshot(&original);
    force_snapshot(&original);

    let is_intact = directory_contents(&backup.directory()) == saved_contents;
    assert!(is_intact, "the backup has changed");

    // The original is still running, and must not hold the backup's lock.
    start_ready(&mut backup);
    assert_eq!(query(&backup, "EXISTS in-snapshot in-log"), "2");
}

/// Copies a stopped node's directory as `cp -al` does.
fn link_directory(source: &Path, destination: &Path) {
    fs::create_dir(destination).unwrap();
    for file in fs::read_dir(source).unwrap().flatten() {
        fs::hard_link(file.path(), destination.join(file.file_name())).unwrap();
    }
}

/// Starts or restarts a node, and waits until it serves.
fn start_ready(node: &mut Node) {
    node.restart();
    wait_until_ready(node);
}

/// Makes a running node write a snapshot. It does so at once if it finds that its log is gone.
fn force_snapshot(node: &Node) {
    let snapshots_before = node.connect().info_number("aof_rewrites");

    let paths = fs::read_dir(node.directory()).unwrap().flatten().map(|file| file.path());
    let newest_log = paths.filter(|path| path.to_string_lossy().ends_with("log")).max();
    fs::remove_file(newest_log.expect("the node has a log")).unwrap();

    wait_until("the snapshot is finished", || {
        let mut connection = node.connect();
        connection.info_number("aof_rewrites") > snapshots_before
            && connection.info_number("aof_rewrite_in_progress") == 0
    });
    wait_until_ready(node);
}
