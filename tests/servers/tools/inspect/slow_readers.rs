//! The node may keep writing during a listing, and the reader may leave early.
//!
//! A listing that is longer than a pipe can hold waits for its reader. That lets most of these
//! tests change the files at a known moment: after the first line, and before the first log's end.

use std::fs::{self, OpenOptions};
use std::io::{Read, Write};
use std::process::Child;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::listing::inspect;
use crate::common::{
    FAST_ELECTIONS, Node, Output, assert_ok, kvstore, put_keys, spawn, under_load, wait_until,
    wait_until_ready, while_writing_to,
};

/// The listing of these keys takes 2 MB, and a pipe holds at most 1 MiB.
const KEYS: usize = 500;
const VALUE_BYTES: usize = 4_000;

#[test]
fn a_closed_pipe_ends_the_listing_quietly() {
    let node = start_with_keys(Node::disk());
    let mut listing = begin_listing(&node);

    drop(listing.stdout.take());

    Output::wait_for(listing).expect(0, "", "");
}

#[test]
fn a_log_that_disappears_fails_the_listing_with_the_advice_to_repeat_it() {
    let mut node = start_with_keys(Node::disk());
    node.restart();
    assert_ok(&node, "PUT late 1");
    node.kill();
    let listing = begin_listing(&node);

    // A compaction does this after it has published its snapshot.
    fs::remove_file(node.directory().join("0000000002.log")).unwrap();

    Output::wait_for(listing).expect(1, "…", "…; run the command again\n");
}

#[test]
fn a_frame_that_the_node_finishes_late_is_not_called_torn() {
    let mut node = start_with_keys(Node::disk());
    assert_ok(&node, "PUT late 1");
    node.kill();
    let log = node.directory().join("0000000001.log");
    let mut bytes = fs::read(&log).unwrap();
    let last_byte = bytes.pop().unwrap();
    fs::write(&log, bytes).unwrap();
    let listing = begin_listing(&node);

    OpenOptions::new().append(true).open(&log).unwrap().write_all(&[last_byte]).unwrap();

    Output::wait_for(listing).expect(0, "…vvv\n", "");
}

/// A new entry overwrites preallocated zeros, so it lies within the length that the file had at the
/// start. The first pass has not seen that entry, so the second would call it replaced.
#[test]
fn an_entry_that_arrives_between_the_two_passes_is_left_out() {
    let node = start_with_keys(Node::raft());
    let listing = begin_listing(&node);

    assert_ok(&node, "PUT late 1");

    let lines = Output::wait_for(listing).success();
    assert_eq!(lines.matches(" SET ").count(), KEYS);
}

/// The node overwrites zeros and adds to the file `recent`. Each restart cuts off those zeros, and
/// begins a new log. A listing that such a change disturbs may fail, but must not blame the disk.
#[test]
fn the_log_of_a_running_raft_node_is_never_called_corrupt() {
    const LISTINGS_PER_RUN: usize = 5;
    let mut node = Node::raft().with(&[FAST_ELECTIONS]).start();
    let directory = node.directory();
    let listings = AtomicUsize::new(0);

    let list_repeatedly = |_client, should_continue: &dyn Fn() -> bool| {
        let mut errors = Vec::new();
        while should_continue() {
            let output = inspect(&directory);
            let is_disturbed = output.stderr.ends_with("run the command again\n");
            if output.code != Some(0) && !is_disturbed {
                errors.push(output.stderr);
            }
            listings.fetch_add(1, Ordering::Relaxed);
        }
        errors
    };
    let write_and_restart = || {
        for end_run in [Node::kill, Node::stop, Node::kill] {
            wait_until_ready(&node);
            let target = listings.load(Ordering::Relaxed) + LISTINGS_PER_RUN;
            while_writing_to(&[node.port], || {
                wait_until("the log was listed", || listings.load(Ordering::Relaxed) >= target);
                end_run(&mut node);
            });
            node.restart();
        }
    };

    let errors = under_load(1, list_repeatedly, write_and_restart).concat();

    assert!(errors.is_empty(), "{errors:#?}");
}

fn start_with_keys(node: Node) -> Node {
    let node = node.start();
    wait_until_ready(&node);
    put_keys(&node, KEYS, VALUE_BYTES);
    node
}

/// Starts a listing, and reads only its first byte.
fn begin_listing(node: &Node) -> Child {
    let mut listing = spawn(kvstore("inspect").arg(node.directory()));
    listing.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    listing
}
