//! Copies of a Raft data directory, and logs that end in zeros.

use super::*;
use crate::durability::format::recent_frames::RECENT_FRAMES_FILE;

/// Enough writes to use up the preallocated zeros several times.
const WRITES: Index = 14;

const FIRST_SEGMENT: &str = "0000000001.raftlog";

/// The files of a node at one moment, and the state that they hold.
struct Moment {
    files: Files,
    state: String,
}

/// Appends one entry after another, and returns the moment after each.
fn write_entries(disk: &ModelDisk, node: &TestNode) -> Vec<Moment> {
    let mut moments = Vec::new();
    let mut previous = LOG_START;

    for index in 1..=WRITES {
        let entry = if index == 1 { first_entry(1) } else { put_entry(index, 1, "key", "value") };
        let request = append_request(1, previous, 0, std::slice::from_ref(&entry));
        node.append(&request).expect("accepted");

        previous = EntryId::of(&entry);
        moments.push(Moment { files: files_of(disk), state: node.state() });
    }
    moments
}

/// Brings `copy` up to date as `rsync -a` does within one second: a file that still has the same
/// length is skipped, and no file is deleted.
fn second_pass(copy: &Files, source: &Files) -> Files {
    let mut copy = copy.clone();
    for (name, bytes) in source {
        if copy.get(name).map(Vec::len) != Some(bytes.len()) {
            copy.insert(name.clone(), bytes.clone());
        }
    }
    copy
}

#[test]
fn a_second_pass_after_a_crash_completes_any_earlier_copy() {
    let disk = ModelDisk::default();
    let moments = write_entries(&disk, &TestNode::start(&disk));

    for (first_pass, earlier) in moments.iter().enumerate() {
        for crashed in &moments[first_pass..] {
            let copy = disk_with(&second_pass(&earlier.files, &crashed.files));
            assert_eq!(recovered_state(&copy).expect("the copy opens"), crashed.state);

            // Recovery has completed the log itself.
            let repaired = disk_without(&files_of(&copy), RECENT_FRAMES_FILE);
            assert_eq!(recovered_state(&repaired).expect("the copy opens again"), crashed.state);
        }
    }
}

#[test]
fn a_second_pass_after_a_graceful_stop_needs_only_the_log() {
    let disk = ModelDisk::default();
    let node = TestNode::start(&disk);
    let moments = write_entries(&disk, &node);
    node.consensus.driver.wal().finish().expect("the disk is healthy");

    for earlier in &moments {
        let copy = second_pass(&earlier.files, &files_of(&disk));
        assert_eq!(copy[FIRST_SEGMENT], disk.contents(FIRST_SEGMENT));
        assert_eq!(recovered_state(&disk_with(&copy)).expect("the copy opens"), node.state());
    }
}

#[test]
fn a_corrupt_file_of_recent_frames_never_adds_a_wrong_entry() {
    let disk = ModelDisk::default();
    let moments = write_entries(&disk, &TestNode::start(&disk));

    // The last of these two writes has gone into the zeros, so the copy of the log lacks it.
    let log_len = |moment: &Moment| moment.files[FIRST_SEGMENT].len();
    let pair = moments.array_windows().rfind(|[first, second]| log_len(first) == log_len(second));
    let [earlier, later] = pair.expect("the log is preallocated");
    let copy = second_pass(&earlier.files, &later.files);

    for offset in 0..copy[RECENT_FRAMES_FILE].len() {
        let mut recent = copy[RECENT_FRAMES_FILE].clone();
        recent[offset] ^= 0x40;

        let state = recovered_state(&disk_with_replaced(&copy, RECENT_FRAMES_FILE, recent));
        assert_eq!(state.expect("the copy opens"), earlier.state, "offset {offset}");
    }
}

#[test]
fn a_log_that_loses_its_end_after_a_graceful_stop_is_refused() {
    let disk = ModelDisk::default();
    let node = TestNode::start(&disk);
    write_entries(&disk, &node);
    node.consensus.driver.wal().finish().expect("the disk is healthy");
    let files = files_of(&disk);
    let log = &files[FIRST_SEGMENT];

    for kept in (0..log.len()).step_by(7) {
        let truncated = log[..kept].to_vec();
        let mut zeroed = truncated.clone();
        zeroed.resize(log.len(), 0);

        for damaged in [truncated, zeroed] {
            let is_unchanged = damaged == *log;
            let result = recovered_state(&disk_with_replaced(&files, FIRST_SEGMENT, damaged));
            assert_eq!(result.is_ok(), is_unchanged, "{kept} bytes kept");
        }
    }
}

/// Each recent frame records how much of the log before it was on disk. No frame records that for
/// the last one, so only the loss of the last frame can be mistaken for a torn write.
#[test]
fn a_log_that_loses_more_than_its_last_frame_after_a_crash_is_short() {
    let disk = ModelDisk::default();
    let node = TestNode::start(&disk);
    let header_len = disk.contents(FIRST_SEGMENT).len();
    let moments = write_entries(&disk, &node);

    // The last of these two writes has gone into the zeros, and so into the recent frames.
    let log_len = |moment: &Moment| moment.files[FIRST_SEGMENT].len();
    let pair = moments.array_windows().rfind(|[first, second]| log_len(first) == log_len(second));
    let [earlier, crashed] = pair.expect("the log is preallocated");
    let log = &crashed.files[FIRST_SEGMENT];
    let earlier_log = &earlier.files[FIRST_SEGMENT];
    let last_synced_byte = earlier_log.iter().rposition(|byte| *byte != 0).expect("it has frames");

    let is_short = |damaged_log: Vec<u8>| {
        let disk = disk_with_replaced(&crashed.files, FIRST_SEGMENT, damaged_log);
        TestNode::start(&disk).short_log.is_some()
    };

    for kept in (header_len..last_synced_byte).step_by(7) {
        let truncated = log[..kept].to_vec();
        let mut overwritten = truncated.clone();
        overwritten.extend(log[kept..].iter().map(|byte| !byte));

        assert!(is_short(truncated), "cut after {kept} bytes");
        assert!(is_short(overwritten), "overwritten after {kept} bytes");
    }

    let last_byte = log.iter().rposition(|byte| *byte != 0).expect("it has frames");
    assert!(!is_short(log[..last_byte].to_vec()), "a torn last frame is normal");
}
