//! Directories in which a file is missing, emptied, outdated, or comes from another node. Recovery
//! must notice before it changes anything.

use std::assert_matches;

use super::log_user::{LogUser, ROLES, newest_log};
use super::*;
use crate::durability::format::frame::Frame;
use crate::durability::recovery::inspection::inspect;
use crate::store::record::Record;

/// The segments of [`compacted_directory`].
const SNAPSHOT: &str = "0000000002.snapshot";
const LAST_LOG: &str = "0000000003.log";

/// Returns a node whose directory has a snapshot, followed by a log that holds the key `after`.
fn compacted_directory() -> Driver {
    let mut driver = ExampleLog::new(FsyncPolicy::Always).driver;
    driver.compact().unwrap();
    driver.put("after", &[1]);
    driver.persist().unwrap();
    driver
}

/// Returns a copy of `disk` without the file `name`.
fn without_file(disk: &ModelDisk, name: &str) -> ModelDisk {
    let mut files = disk.all_contents();
    files.remove(name).expect("the file exists");
    ModelDisk::with_contents(&files)
}

/// Returns a copy of `disk` in which the file `name` has different contents.
fn with_replaced_file(disk: &ModelDisk, name: &str, bytes: &[u8]) -> ModelDisk {
    let mut files = disk.all_contents();
    files.insert(name.into(), bytes.to_vec()).expect("the file exists");
    ModelDisk::with_contents(&files)
}

/// Asserts that a node refuses to start and changes no file. Returns the error message.
fn expect_refusal(disk: &ModelDisk) -> String {
    expect_refusal_with(disk, &configuration(FsyncPolicy::Always))
}

fn expect_refusal_with(disk: &ModelDisk, configuration: &Configuration) -> String {
    let error = open(disk, configuration).err().expect("the node must not start");
    assert_eq!(disk.operation_count(), 0, "no file may be changed");
    error.to_string()
}

fn salvage(disk: &ModelDisk) -> Result<Values> {
    let (store, _) = open(disk, &salvage_configuration())?;
    Ok(live_values(&store))
}

/// Asserts that `--salvage` succeeds and leaves a valid directory. Returns the salvaged values.
fn expect_salvage(disk: &ModelDisk) -> Values {
    let values = salvage(disk).unwrap();
    assert_eq!(recover_values(disk).unwrap(), values);
    values
}

#[test]
fn a_missing_snapshot_is_detected() {
    let driver = compacted_directory();
    let complete = ModelDisk::with_contents(&driver.disk.all_contents());
    assert_eq!(recover_values(&complete).unwrap(), live_values(&driver.store));

    let disk = without_file(&driver.disk, SNAPSHOT);
    let message = expect_refusal(&disk);
    assert!(message.contains("is missing, and no later snapshot replaces it"), "{message}");
    assert_eq!(expect_salvage(&disk), Values::from([("after".into(), vec![1])]));
}

/// The node has been idle since its restart, so an interrupted copy may have only an empty log.
#[test]
fn the_loss_of_the_manifest_and_of_the_only_log_with_frames_is_detected() {
    for role in ROLES {
        let disk = ModelDisk::default();
        LogUser::start(&disk, role).unwrap().write_frames(1).unwrap();
        let log_with_frames = newest_log(&disk);
        LogUser::start(&disk, role).unwrap();

        disk.remove(MANIFEST_FILE).unwrap();
        disk.remove(&log_with_frames).unwrap();

        assert_matches!(LogUser::start(&disk, role).err(), Some(Error::Corrupt(_)), "{role:?}");
    }
}

#[test]
fn a_directory_of_a_release_without_a_manifest_survives_a_crash_during_its_upgrade() {
    let example = ExampleLog::new(FsyncPolicy::Always);
    let name = SegmentName::parse(FIRST_LOG).unwrap();
    let header = Header { has_manifest: false, ..read_header(&example.driver.disk, name).unwrap() };
    let unmarked_log = [&header.encode(name.kind), &example.bytes()[LOG_HEADER_BYTES..]].concat();
    let old = without_file(&example.driver.disk, MANIFEST_FILE);

    for cut in 0.. {
        let disk = with_replaced_file(&old, FIRST_LOG, &unmarked_log);
        disk.cut_power_after(cut);
        let _ = open(&disk, &configuration(FsyncPolicy::Always));

        for after in disk.after_crashes(2, &mut Random(cut)) {
            assert_eq!(recover_values(&after).unwrap(), example.final_values(), "operation {cut}");
        }
        if disk.operation_count() <= cut {
            break;
        }
    }
}

#[test]
fn a_segment_from_another_directory_is_detected() {
    let own = compacted_directory();
    let other = compacted_directory();

    for name in [SNAPSHOT, LAST_LOG] {
        let foreign = other.disk.contents(name);
        let disk = with_replaced_file(&own.disk, name, &foreign);

        let message = expect_refusal(&disk);
        assert!(message.contains(name), "{message}");
        assert!(message.contains("belongs to another data directory"), "{message}");

        // Salvage ignores the foreign segment, so `after` survives only if the log is our own.
        let values = expect_salvage(&disk);
        assert_eq!(values.contains_key("after"), name == SNAPSHOT, "{name}: {values:?}");
        assert_eq!(disk.contents(&format!("{name}.damaged")), foreign);
    }
}

#[test]
fn a_truncated_header_is_detected_if_a_later_log_has_frames() {
    let mut driver = ExampleLog::new(FsyncPolicy::Always).driver;
    driver.log.rotate(driver.log.reserve_numbers()).unwrap();
    driver.put("after", &[1]);
    driver.persist().unwrap();

    let truncated = &driver.disk.contents(FIRST_LOG)[..20];
    let disk = without_file(&driver.disk, MANIFEST_FILE);
    let message = expect_refusal(&with_replaced_file(&disk, FIRST_LOG, truncated));
    assert!(message.contains(FIRST_LOG), "{message}");
    assert!(message.contains("its header"), "{message}");
}

#[test]
fn a_zeroed_log_is_not_mistaken_for_an_empty_one() {
    let example = ExampleLog::new(FsyncPolicy::Always);
    let log_len = example.bytes().len();

    for len in [log_len, log_len - 1, LOG_HEADER_BYTES + 1, LOG_HEADER_BYTES, 20, 0] {
        let disk = with_replaced_file(&example.driver.disk, FIRST_LOG, &vec![0; len]);
        let message = expect_refusal(&disk);
        assert!(message.contains("--salvage"), "{len} zeros: {message}");
    }
}

#[test]
fn a_missing_node_file_is_detected_and_salvage_restores_the_id() {
    let driver = compacted_directory();
    let disk = without_file(&driver.disk, "node");

    let message = expect_refusal(&disk);
    for fragment in ["file node", "'Torn and damaged files'"] {
        assert!(message.contains(fragment), "{message}");
    }

    assert_eq!(expect_salvage(&disk), live_values(&driver.store));
    assert_eq!(directory_id(&disk), directory_id(&driver.disk));
}

#[test]
fn a_cluster_member_refuses_to_salvage() {
    let example = ExampleLog::new(FsyncPolicy::Always);
    let mut node_file = NodeFile::load(&example.driver.disk).unwrap().unwrap();
    node_file.members.push((7, "192.0.2.7:8080".into()));
    node_file.save(&example.driver.disk).unwrap();

    let corrupt_log = example.bytes_with_corrupt_second_frame();
    let disk = with_replaced_file(&example.driver.disk, FIRST_LOG, &corrupt_log);
    for configuration in [configuration(FsyncPolicy::Always), salvage_configuration()] {
        let message = expect_refusal_with(&disk, &configuration);
        assert!(message.contains("'Torn and damaged files'"), "{message}");
        assert!(!message.contains("before you use --salvage"), "{message}");
    }

    // Without the file `node`, a `--peer` option is reason enough to assume a cluster.
    let mut with_seed = salvage_configuration();
    with_seed.replication.seeds = vec!["localhost:1".into()];
    expect_refusal_with(&without_file(&disk, "node"), &with_seed);
}

#[test]
fn an_unknown_record_is_blamed_on_a_newer_program_and_not_truncated() {
    let example = ExampleLog::new(FsyncPolicy::Never);
    let header = read_header(&example.driver.disk, SegmentName::parse(FIRST_LOG).unwrap()).unwrap();

    // Set a flag in the value length that is not valid for this record.
    let version = Version { time: 99, origin: 1 };
    let mut record = Vec::new();
    Record { version, key: b"k", value: Some(b"v"), expiry_ms: None }.encode(&mut record);
    record[23] |= 0x20;

    let mut frame = Frame::default();
    frame.push(&record);
    let mut bytes = example.bytes();
    bytes.extend_from_slice(frame.seal(header.salt, LOG_HEADER_BYTES as u64));

    let message = expect_refusal(&with_replaced_file(&example.driver.disk, FIRST_LOG, &bytes));
    assert!(message.contains("value length out of range"), "{message}");
    assert!(message.contains("or a newer one"), "{message}");
    assert!(!message.contains("corrupt"), "{message}");
}

#[test]
fn an_interrupted_salvage_loses_no_more_than_a_complete_one() {
    let intact = compacted_directory().disk.all_contents();

    for name in [SNAPSHOT, LAST_LOG] {
        // Corrupt the segment's header, or its first frame.
        for offset in [0, 60] {
            let mut files = intact.clone();
            files.get_mut(name).unwrap()[offset] ^= 0xFF;
            interrupt_salvage_at_each_operation(&files, &format!("{name} at {offset}"));
        }
    }
}

fn interrupt_salvage_at_each_operation(files: &FileContents, case: &str) {
    let expected = salvage(&ModelDisk::with_contents(files)).unwrap();

    for cut in (0..).step_by(STRIDE) {
        let disk = ModelDisk::with_contents(files);
        disk.cut_power_after(cut);
        if salvage(&disk).is_ok() {
            break;
        }

        let after_kill = ModelDisk::with_contents(&disk.all_contents());
        let after_power_loss = disk.after_power_loss(&mut Random(cut));
        for disk in [after_kill, after_power_loss] {
            let values = salvage(&disk).map_err(|error| error.to_string());
            assert_eq!(values.as_ref(), Ok(&expected), "{case}, interrupted in operation {cut}");
        }
    }
}

#[test]
fn the_stable_watermark_counts_only_if_the_log_is_complete() {
    let example = ExampleLog::new(FsyncPolicy::Always);
    let disk = &example.driver.disk;
    let context = member_context(disk);
    example.driver.log.save_stable_watermark(Timestamp::MAX).unwrap();

    let complete = ModelDisk::with_contents(&disk.all_contents());
    assert_eq!(inspect(&complete, &context).unwrap().stable_watermark, Some(Timestamp::MAX));

    // A `length` line would make the node refuse the shorter log, so leave that line out.
    let mut shorter_log = example.bytes();
    shorter_log.pop();
    let outdated = with_replaced_file(disk, FIRST_LOG, &shorter_log);
    remove_length_lines(&outdated);
    assert_eq!(inspect(&outdated, &context).unwrap().stable_watermark, Some(0));

    // A manifest without a `settled` line is valid, and leaves the watermark unknown.
    replace_atomically(disk, MANIFEST_FILE, &with_checksum_line(format!("{FIRST_LOG}\n"))).unwrap();
    let without_line = ModelDisk::with_contents(&disk.all_contents());
    assert_eq!(inspect(&without_line, &context).unwrap().stable_watermark, None);
}
