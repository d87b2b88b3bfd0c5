//! Data directories whose files were truncated, modified or removed.
//!
//! Recovery may drop a torn tail, which looks like an interrupted write, or it may refuse to start.
//! It must never produce a state that the node did not have.

use super::*;
use crate::base::crc32::with_checksum_line;
use crate::base::error::Error;
use crate::durability::disk::files::replace_atomically;
use crate::durability::format::manifest::MANIFEST_FILE;
use crate::durability::format::recent_frames::RECENT_FRAMES_FILE;
use crate::durability::format::segment::{FRAME_HEADER_BYTES, RAFT_STATE};

const FIRST_SEGMENT: &str = "0000000001.raftlog";

/// A data directory with a single WAL segment.
struct SingleSegment {
    files: Files,
    /// One checkpoint after the segment's header, and one after each frame.
    checkpoints: Vec<Checkpoint>,
}

/// The state that recovery must find in the first `len` bytes of the segment.
struct Checkpoint {
    len: usize,
    state: String,
}

impl SingleSegment {
    /// Writes four frames: an entry, two more entries, a vote, and a replacement of the last entry.
    fn new() -> SingleSegment {
        let disk = ModelDisk::default();
        let node = TestNode::start(&disk);
        let header_len = disk.contents(FIRST_SEGMENT).len();
        let mut checkpoints = vec![Checkpoint { len: header_len, state: node.state() }];

        // Call this after each step, which writes exactly one frame.
        let mut add_checkpoint = || {
            let frame_headers = checkpoints.len() * FRAME_HEADER_BYTES;
            let len = header_len + frame_headers + node.consensus.driver.wal().end() as usize;
            assert!(len < disk.contents(FIRST_SEGMENT).len(), "the file is preallocated");
            checkpoints.push(Checkpoint { len, state: node.state() });
        };

        let log = three_entries();
        node.append(&append_request(1, LOG_START, 0, &log[..1])).expect("accepted");
        add_checkpoint();
        node.append(&append_request(1, EntryId::of(&log[0]), 0, &log[1..])).expect("accepted");
        add_checkpoint();
        node.vote(3, VoteKind::Vote).expect("the node replies");
        add_checkpoint();
        let replacement = [put_entry(3, 3, "b", "2")];
        node.append(&append_request(3, EntryId::of(&log[1]), 0, &replacement)).expect("accepted");
        add_checkpoint();

        SingleSegment { files: files_of(&disk), checkpoints }
    }

    fn segment(&self) -> &[u8] {
        &self.files[FIRST_SEGMENT]
    }

    /// Recovers from the directory with `segment` in place of the real one.
    fn recover_with(&self, segment: Vec<u8>) -> Result<String> {
        recovered_state(&disk_with_replaced(&self.files, FIRST_SEGMENT, segment))
    }

    /// Returns the state after the last frame that ends within the first `len` bytes.
    fn state_within(&self, len: usize) -> Option<&String> {
        let checkpoint = self.checkpoints.iter().rfind(|checkpoint| checkpoint.len <= len)?;
        Some(&checkpoint.state)
    }
}

fn three_entries() -> [Arc<Entry>; 3] {
    [first_entry(1), put_entry(2, 1, "a", "1"), delete_entry(3, 1, "b")]
}

/// A member of a Raft cluster cannot start with `--salvage` alone, so no error may advise that.
#[track_caller]
fn assert_no_salvage_advice(error: &Error) {
    assert!(!error.to_string().contains("--salvage"), "wrong advice: {error}");
}

#[test]
fn a_wal_truncated_at_any_byte_loses_only_its_tail_or_is_refused() {
    let directory = SingleSegment::new();
    let header_len = directory.checkpoints[0].len;

    for len in 0..=directory.segment().len() {
        match directory.recover_with(directory.segment()[..len].to_vec()) {
            Ok(state) => assert_eq!(Some(&state), directory.state_within(len), "length {len}"),
            Err(error) => {
                assert!(len < header_len, "length {len}: {error}");
                assert_no_salvage_advice(&error);
            }
        }
    }
}

#[test]
fn a_wal_corrupted_at_any_byte_loses_only_its_last_frame_or_is_refused() {
    let directory = SingleSegment::new();
    let last_frame_start = directory.checkpoints[directory.checkpoints.len() - 2].len;
    let full_state = directory.state_within(usize::MAX);

    for offset in (0..directory.segment().len()).step_by(STRIDE) {
        let original = directory.segment()[offset];

        for corrupted in [!original, original ^ (1 << (offset % 8)), 0] {
            let mut segment = directory.segment().to_vec();
            segment[offset] = corrupted;

            match directory.recover_with(segment) {
                // A zero looks like a part that a copy has missed, so the file `recent` repairs it.
                Ok(state) if corrupted == 0 && Some(&state) == full_state => {}
                // No later frame proves that the last one was fsynced, so it may be a torn write.
                Ok(state) => {
                    assert!(offset >= last_frame_start, "offset {offset}");
                    assert_eq!(Some(&state), directory.state_within(offset), "offset {offset}");
                }
                Err(error) => assert_no_salvage_advice(&error),
            }
        }
    }
}

#[test]
fn a_directory_with_a_snapshot_never_recovers_wrong_data_after_any_damage() {
    let disk = ModelDisk::default();
    let node = TestNode::start(&disk);
    let log = three_entries();
    node.append(&append_request(1, LOG_START, 2, &log)).expect("accepted");
    node.compact().expect("the snapshot is written");
    let snapshot_state = node.state();

    let request = append_request(1, last_id(&log), 2, &[put_entry(4, 1, "c", "3")]);
    node.append(&request).expect("accepted");
    let files = files_of(&disk);
    let full_state = recovered_state(&disk_with(&files)).expect("starts");
    assert_eq!(full_state, node.state());

    for (name, bytes) in &files {
        for offset in (0..bytes.len()).step_by(STRIDE) {
            let mut flipped = bytes.clone();
            flipped[offset] ^= 1 << (offset % 8);
            let truncated = bytes[..offset].to_vec();

            for damaged in [flipped, truncated] {
                match recovered_state(&disk_with_replaced(&files, name, damaged)) {
                    // The tail of the WAL may be lost, but nothing that is in the snapshot.
                    Ok(state) => {
                        let is_tolerated = name.ends_with("raftlog") || name == RECENT_FRAMES_FILE;
                        assert!(is_tolerated, "{name} at {offset}");
                        let is_real = state == snapshot_state || state == full_state;
                        assert!(is_real, "{name} at {offset}: {state}");
                    }
                    Err(_) if name == "node" => {}
                    Err(error) => assert_no_salvage_advice(&error),
                }
            }
        }

        if name == "node" || name.ends_with("raftsnapshot") {
            let error =
                recovered_state(&disk_without(&files, name)).expect_err("a file is missing");
            assert!(error.to_string().contains("Keep this directory"), "{name}: {error}");
        }
    }
}

#[test]
fn a_missing_wal_segment_is_refused_without_changing_any_file() {
    // Each start of the node begins a new segment.
    let disk = ModelDisk::default();
    let mut prev_log = LOG_START;
    for index in 1..=3 {
        let entries = [put_entry(index, 1, "k", "v")];
        TestNode::start(&disk).append(&append_request(1, prev_log, 0, &entries)).expect("accepted");
        prev_log = last_id(&entries);
    }
    disk.remove("0000000002.raftlog").expect("the segment exists");
    let files_before = files_of(&disk);

    let error = recovered_state(&disk).expect_err("a segment is missing").to_string();

    assert!(error.contains("0000000002.raftlog is missing"), "{error}");
    assert!(error.contains("'Torn and damaged files'"), "{error}");
    assert_eq!(files_of(&disk), files_before);
}

#[test]
fn a_gap_in_deferred_records_is_refused_without_changing_any_file() {
    let disk = ModelDisk::default();
    let node = TestNode::start(&disk);
    let log = [first_entry(1), put_entry(2, 1, "a", "1")];
    node.append(&append_request(1, LOG_START, 2, &log)).expect("accepted");
    node.compact().expect("the snapshot is written");
    drop(node);

    // Keep only the snapshot. The next segment then follows it directly, but has no marker.
    for name in file_names(&disk) {
        if name.ends_with("raftlog") {
            disk.remove(&name).expect("the file exists");
        }
    }
    let outdated_manifest = with_checksum_line("0000000001.raftlog\n".into());
    replace_atomically(&disk, MANIFEST_FILE, &outdated_manifest).expect("the disk is healthy");

    // Write entry 9 to that segment, although the snapshot ends with entry 2.
    let node = TestNode::start(&disk);
    let mut record = Vec::new();
    encode_entry(&put_entry(9, 1, "z", "gap"), &mut record);
    node.consensus.driver.wal().append(&record);
    node.consensus.driver.wal().fsync().expect("the disk is healthy");

    // Add a torn tail, which a successful recovery would truncate.
    let mut files = files_of(&disk);
    for (name, bytes) in &mut files {
        if name.ends_with("raftlog") {
            bytes.extend([1; 5]);
        }
    }
    let disk = disk_with(&files);

    recovered_state(&disk).expect_err("entries are missing");
    assert_eq!(files_of(&disk), files);
}

#[test]
fn a_raft_directory_is_refused_in_eventual_mode() {
    let disk = disk_with(&SingleSegment::new().files);
    let store = KeyValueStore::new();
    let configuration = configuration(FsyncPolicy::Always);

    let result = open_files(
        Arc::new(disk),
        FsyncSupport::Available,
        &configuration,
        RecoveryTarget::Store(&store),
    );

    let error = result.map(drop).expect_err("the mode differs").to_string();
    assert!(error.contains("was started with --raft"), "{error}");
    assert!(error.contains("kvstore export"), "{error}");
}

/// These records have valid checksums, so only their replay can notice them. Skipping one could
/// lose an entry or a vote.
#[test]
fn a_record_that_cannot_be_replayed_stops_the_start_and_names_its_file() {
    const UNKNOWN_KIND: u8 = 99;

    let mut from_future_term = Vec::new();
    encode_entry(&put_entry(2, 7, "k", "1"), &mut from_future_term);

    // The length of a record follows its kind.
    let mut with_extra_byte = Vec::new();
    encode_entry(&put_entry(2, 1, "k", "1"), &mut with_extra_byte);
    with_extra_byte[1] += 1;
    with_extra_byte.push(0);

    for (record, reason) in [
        (from_future_term, "term is out of order"),
        (with_extra_byte, "trailing bytes"),
        (vec![wal_format::ENTRY, 0, 0, 0, 0], "truncated record"),
        (vec![UNKNOWN_KIND, 1, 0, 0, 0, 0], "use the kvstore version that wrote it"),
        // This kind belongs in a snapshot.
        (vec![RAFT_STATE, 1, 0, 0, 0, 0], "unknown kind"),
    ] {
        let disk = ModelDisk::default();
        let node = TestNode::start(&disk);
        node.append(&append_request(1, LOG_START, 0, &[first_entry(1)])).expect("accepted");
        node.consensus.driver.wal().append(&record);
        node.consensus.driver.wal().fsync().expect("the disk works");

        let error = recovered_state(&disk).expect_err(reason).to_string();
        assert!(error.contains(FIRST_SEGMENT) && error.contains(reason), "{error}");
    }
}
