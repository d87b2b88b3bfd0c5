//! `--force-new-cluster`: the last surviving node becomes a new cluster, with all the data that it
//! can still read.

use std::fs;

use super::*;
use crate::config::Configuration;
use crate::consensus::creation::forced;
use crate::durability::RecoveredDirectory;
use crate::node::Node;

/// Whether `--salvage` is passed too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Salvage {
    Off,
    On,
}

/// Runs `--force-new-cluster` on `disk`, and then starts the node normally.
fn force_new_cluster(disk: &ModelDisk, salvage: Salvage) -> Result<TestNode> {
    let salvage = salvage == Salvage::On;
    let configuration = Configuration { salvage, ..configuration(FsyncPolicy::Always) };
    let store = Arc::new(KeyValueStore::new());

    let recovery = Recovery::new(&store, RETAINED_LOG_BYTES, salvage);
    let replay = |batch: Option<&_>| recovery.replay_batch(batch);
    let target = RecoveryTarget::ReplicatedLog(&replay);
    let directory = RecoveredDirectory::read(
        Arc::new(disk.clone()),
        FsyncSupport::Available,
        &configuration,
        target,
    )?;

    let members = Membership::single_voter(7, OWN_ID, "localhost:1");
    let state = forced::force_new_cluster(&recovery.finish(), &store, members);
    directory.replace_with_snapshot(&store, &wal_format::encode_snapshot_header(&state))?;

    TestNode::open(disk, FsyncPolicy::Always)
}

/// Returns a log that ends at `last_index`. Entry 2 sets `key2`, entry 3 sets `key3`, and so on.
fn log_up_to(last_index: Index) -> Vec<Arc<Entry>> {
    let mut log = vec![first_entry(1)];
    for index in 2..=last_index {
        log.push(put_entry(index, 1, &format!("key{index}"), "value"));
    }
    log
}

/// Returns the files of a follower that has entries 1 to 3 in a snapshot, and each later entry in
/// a WAL frame of its own.
fn files_with_snapshot(log: &[Arc<Entry>]) -> Files {
    let disk = ModelDisk::default();
    let node = TestNode::start(&disk);

    let mut prev_log = LOG_START;
    for entry in log {
        let request = append_request(1, prev_log, entry.index, &[Arc::clone(entry)]);
        node.append(&request).expect("accepted");
        prev_log = EntryId::of(entry);

        if entry.index == 3 {
            node.compact().expect("the snapshot is written");
        }
    }

    drop(node);
    files_of(&disk)
}

/// Flips a bit in the record of entry 6, and returns the name of the file that holds it.
fn corrupt_entry_6(files: &mut Files) -> String {
    for (name, bytes) in files {
        if let Some(offset) = bytes.windows(4).position(|window| window == b"key6") {
            bytes[offset] ^= 1;
            return name.clone();
        }
    }
    panic!("no file has entry 6");
}

/// Whether every value that the node recovered is the one in `expected`. Keys may be missing.
fn has_no_wrong_value(node: &TestNode, expected: &Contents) -> bool {
    node.recovered_contents.iter().all(|(key, value)| expected[key] == *value)
}

#[test]
fn the_new_log_starts_above_the_index_and_term_of_every_stored_version() {
    let disk = ModelDisk::default();
    let node = TestNode::start(&disk);

    // A state transfer as of entry 5 also brings a change from entry 700.
    let base = EntryId { index: 5, term: 3 };
    let ahead = put_entry(700, 3, "ahead", "1");
    node.append(&append_request(3, base, 0, &[])).expect("replies with a conflict");
    node.receive_transfer(3, &[Arc::clone(&ahead)], base).expect("accepted");
    node.compact().expect("the snapshot is written");

    let uncommitted = put_entry(6, 3, "last", "2");
    node.append(&append_request(3, base, 5, &[Arc::clone(&uncommitted)])).expect("accepted");
    drop(node);

    let node = force_new_cluster(&disk, Salvage::Off).expect("a new cluster");

    assert_eq!(node.recovered_contents, expected_contents(&[ahead, uncommitted]));
    let state = &node.recovered;
    assert!(state.members.nodes.keys().eq([&OWN_ID]), "{state:?}");
    assert!(state.last().index > 700, "{state:?}");
    assert!(state.last().term > 3, "{state:?}");
    assert_eq!(state.term, state.last().term);
}

#[test]
fn the_report_warns_of_a_value_whose_entry_the_log_lacks() {
    let has_warning = |index, term| report_after_transfer_of(index, term).contains("Warning: ");

    assert!(!has_warning(2, 1), "entry 2 is applied");
    assert!(!has_warning(3, 1), "entry 3 is in the log, and the conversion applies all of it");
    assert!(has_warning(3, 2), "the log has another leader's entry 3");
    assert!(has_warning(4, 1), "the log ends before entry 4");
}

/// Converts a follower that has entries 1 to 3 of term 1, and has applied the first two. A state
/// transfer has brought it one value of the given entry, and was then cut off.
fn report_after_transfer_of(index: Index, term: Term) -> String {
    let disk = ModelDisk::default();
    let node = TestNode::start(&disk);
    node.append(&append_request(term, LOG_START, 2, &log_up_to(3))).expect("accepted");
    node.append(&append_request(term, EntryId { index: 9, term }, 2, &[])).expect("a conflict");
    node.receive_records(term, &[put_entry(index, term, "k", "v")]).expect("accepted");
    node.compact().expect("the snapshot is written");

    let directory = tempfile::tempdir().unwrap();
    for (name, bytes) in files_of(&disk) {
        fs::write(directory.path().join(name), bytes).unwrap();
    }

    let mut configuration = configuration(FsyncPolicy::Always);
    configuration.data_dir = Some(directory.path().into());
    configuration.raft.is_on = true;
    Node::force_new_cluster(&configuration).expect("a new cluster")
}

/// Returns how many keys of `log_up_to(7)` may be lost when one byte of a file is corrupt.
fn keys_lost_max(file_name: &str, offset: usize) -> usize {
    let Some(segment) = SegmentName::parse(file_name) else {
        return 0;
    };

    if !segment.kind.is_log() {
        // The snapshot is a single frame with two keys.
        2
    } else if (offset as u64) < segment.kind.header_bytes() {
        // None of the WAL segment's four entries can be read without its header.
        4
    } else {
        1
    }
}

#[test]
fn salvage_loses_only_the_frame_with_a_corrupt_byte() {
    let log = log_up_to(7);
    let files = files_with_snapshot(&log);
    let expected = expected_contents(&log);

    for (name, bytes) in &files {
        for offset in (0..bytes.len()).step_by(STRIDE) {
            let mut corrupted = bytes.clone();
            corrupted[offset] ^= 0xFF;

            let disk = disk_with_replaced(&files, name, corrupted);
            let result = force_new_cluster(&disk, Salvage::On);

            if name == "node" {
                let error = result.map(drop).expect_err("the node's identity is corrupt");
                assert!(error.to_string().contains("the file node cannot be used"), "{error}");
                continue;
            }
            let node = result.unwrap_or_else(|error| panic!("{name} at {offset}: {error}"));
            assert!(has_no_wrong_value(&node, &expected), "{name} at {offset}");
            let lost = expected.len() - node.recovered_contents.len();
            assert!(lost <= keys_lost_max(name, offset), "{name} at {offset}: {lost} keys lost");
        }
    }
}

#[test]
fn salvage_recovers_no_wrong_value_from_zeroed_truncated_or_missing_files() {
    let log = log_up_to(7);
    let files = files_with_snapshot(&log);
    let expected = expected_contents(&log);

    for (name, bytes) in &files {
        if let Err(error) = force_new_cluster(&disk_without(&files, name), Salvage::On) {
            panic!("without {name}: {error}");
        }
        if name == "node" {
            continue;
        }

        for start in (0..bytes.len()).step_by(7 * STRIDE) {
            let mut zeroed = bytes.clone();
            let end = bytes.len().min(start + 64);
            zeroed[start..end].fill(0);
            let truncated = bytes[..start].to_vec();

            for corrupt in [zeroed, truncated] {
                let disk = disk_with_replaced(&files, name, corrupt);
                let node = force_new_cluster(&disk, Salvage::On)
                    .unwrap_or_else(|error| panic!("{name} from {start}: {error}"));
                assert!(has_no_wrong_value(&node, &expected), "{name} from {start}");
            }
        }
    }
}

#[test]
fn a_corrupt_entry_in_the_middle_needs_salvage_and_is_the_only_loss() {
    let mut log = log_up_to(8);
    let mut files = files_with_snapshot(&log);
    let corrupt_file = corrupt_entry_6(&mut files);
    let disk = disk_with(&files);

    let error = force_new_cluster(&disk, Salvage::Off).map(drop).expect_err("a file is corrupt");
    assert!(error.to_string().contains("'Torn and damaged files'"), "{error}");

    let node = force_new_cluster(&disk, Salvage::On).expect("a new cluster");
    log.retain(|entry| entry.index != 6);
    assert_eq!(node.recovered_contents, expected_contents(&log));
    assert!(file_names(&disk).contains(&format!("{corrupt_file}.damaged")), "the file is kept");
}

#[test]
fn salvage_drops_an_entry_that_a_lost_record_must_have_replaced() {
    // Entry 3 of term 2 cannot follow entry 2 of term 3, so entry 2 must have been replaced. The
    // record of its replacement is lost, and so are entries 4 to 6.
    let kept = put_entry(3, 2, "kept", "2");
    let mut records = Vec::new();
    encode_entry(&first_entry(1), &mut records);
    encode_entry(&put_entry(2, 3, "replaced", "1"), &mut records);
    encode_entry(&kept, &mut records);
    encode_entry(&put_entry(7, 4, "last", "3"), &mut records);

    let store = KeyValueStore::new();
    let salvage = true;
    let recovery = Recovery::new(&store, RETAINED_LOG_BYTES, salvage);
    recovery.replay_batch(Some(&wal_batch(records))).expect("the gaps are tolerated");
    recovery.replay_batch(None).expect("the gaps are tolerated");

    assert_eq!(recovery.finish().last(), EntryId { index: 7, term: 4 });
    assert_eq!(contents_of(&store), expected_contents(&[kept]));
}

#[test]
fn an_interrupted_run_can_be_repeated_with_the_same_result() {
    let mut files = files_with_snapshot(&log_up_to(8));
    check_every_interruption(&files, Salvage::Off);

    let mut without_node_file = files.clone();
    without_node_file.remove("node");
    check_every_interruption(&without_node_file, Salvage::On);

    let log_name = corrupt_entry_6(&mut files);
    check_every_interruption(&files, Salvage::On);

    // Only the manifest reveals this loss.
    files.remove(&log_name);
    check_every_interruption(&files, Salvage::On);
}

/// Interrupts `--force-new-cluster` at each disk operation in turn, and checks what is left.
fn check_every_interruption(files: &Files, salvage: Salvage) {
    let uninterrupted = force_new_cluster(&disk_with(files), salvage).expect("a new cluster");
    let expected = uninterrupted.recovered_contents;

    for operation in (0..).step_by(STRIDE) {
        let disk = disk_with(files);
        disk.cut_power_after(operation);
        if force_new_cluster(&disk, salvage).is_ok() {
            return;
        }

        // A killed process leaves everything that it wrote. A power loss leaves a random part.
        let mut outcomes = vec![disk_with(&files_of(&disk))];
        let mut random = Random(operation);
        for _ in 0..4 {
            outcomes.push(disk.after_power_loss(&mut random));
        }

        for (number, after) in outcomes.iter().enumerate() {
            let context = format!("operation {operation}, outcome {number}, salvage {salvage:?}");

            // A normal start finds either the complete new cluster, or the old directory. That
            // starts if it was intact, and is still refused if it was corrupt.
            match TestNode::open(&disk_with(&files_of(after)), FsyncPolicy::Always) {
                Ok(node) if node.recovered.members.nodes.len() == 1 => {
                    assert_eq!(node.recovered_contents, expected, "{context}");
                }
                Ok(_) => assert_eq!(salvage, Salvage::Off, "{context}"),
                Err(error) => assert_eq!(salvage, Salvage::On, "{context}: {error}"),
            }

            let repeated = force_new_cluster(after, salvage)
                .unwrap_or_else(|error| panic!("{context}: {error}"));
            assert_eq!(repeated.recovered_contents, expected, "{context}");
        }
    }
}

#[test]
fn an_interrupted_run_commits_nothing_in_the_old_log() {
    // Entry 3 is not committed.
    let disk = ModelDisk::default();
    let request = append_request(1, LOG_START, 2, &log_up_to(3));
    TestNode::start(&disk).append(&request).expect("accepted");
    let files = files_of(&disk);

    for operation in 0.. {
        let disk = disk_with(&files);
        disk.cut_power_after(operation);
        let has_finished = force_new_cluster(&disk, Salvage::Off).is_ok();

        for seed in 0..10 {
            let node = TestNode::start(&disk.after_power_loss(&mut Random(seed)));
            let is_old_cluster = node.recovered.members.nodes.len() != 1;
            if is_old_cluster {
                let commit_index =
                    node.consensus.driver.inspect_replica(|replica| replica.commit_index());
                assert!(commit_index <= 2, "entry 3 is committed after operation {operation}");
            }
        }

        if has_finished {
            return;
        }
    }
}
