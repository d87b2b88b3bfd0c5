//! Truncates or modifies a segment at each byte. Recovery must either refuse to start or, if a
//! crash could explain the change, recover the frames before it.

use std::assert_matches;
use std::sync::atomic::Ordering;

use super::driver::Checkpoint;
use super::*;
use crate::base::crc32::crc32;
use crate::durability::format::frame::{CHECKSUMMED_FROM, Frame};
use crate::store::record::{Entry, Record};

/// Returns the values after the last frame that lies within the first `len` bytes of the log.
fn values_within(checkpoints: &[Checkpoint], len: usize) -> Values {
    match checkpoints.iter().rfind(|checkpoint| checkpoint.log_len <= len) {
        Some(checkpoint) => checkpoint.values.clone(),
        None => Values::new(),
    }
}

/// Returns a disk with these files, and a manifest that is too old to say anything about them.
fn disk_with(files: &[(&str, &[u8])]) -> ModelDisk {
    let manifest = with_checksum_line(format!("{}\n", log_name(0)));
    ModelDisk::with_files(&[files, &[(MANIFEST_FILE, manifest.as_bytes())]].concat())
}

/// Recovers from a directory whose only segment is a log with these bytes.
fn recover_log(bytes: &[u8]) -> Result<Values> {
    recover_values(&disk_with(&[(FIRST_LOG, bytes)]))
}

#[test]
fn a_log_truncated_anywhere_recovers_a_prefix() {
    for policy in [FsyncPolicy::Always, FsyncPolicy::Never] {
        let example = ExampleLog::new(policy);
        let bytes = example.bytes();

        for len in (0..=bytes.len()).step_by(STRIDE) {
            // A file's length can reach the disk before its contents, which leaves zeros.
            for zeros in [0, 1, 100] {
                let restores_next_byte = zeros > 0 && bytes[len..].starts_with(&[0]);
                if restores_next_byte {
                    continue;
                }
                let case = format!("{len} bytes and {zeros} zeros");
                let torn = [&bytes[..len], &vec![0; zeros]].concat();
                let disk = disk_with(&[(FIRST_LOG, &torn)]);

                let recovered = recover_values(&disk);
                if len >= LOG_HEADER_BYTES {
                    let expected = values_within(&example.checkpoints, len);
                    assert_eq!(recovered.unwrap(), expected, "{case}");
                    continue;
                }

                // The header is fsynced before the file `node` or any frame is written. So a torn
                // header is acceptable only if neither of them exists.
                assert!(recovered.is_err(), "{case}");
                let store = KeyValueStore::new();
                let without_node_file =
                    recover(&disk, RecoveryTarget::Store(&store), &RecoveryContext::default());
                assert_eq!(without_node_file.is_ok(), torn.len() <= LOG_HEADER_BYTES, "{case}");
            }
        }
    }
}

#[test]
fn a_corrupt_byte_is_reported_or_treated_as_a_torn_write() {
    for policy in [FsyncPolicy::Always, FsyncPolicy::Never] {
        let example = ExampleLog::new(policy);
        let bytes = example.bytes();

        for offset in (0..bytes.len()).step_by(STRIDE) {
            // No later frame vouches for the last one. With `never`, no frame was fsynced at all.
            let is_in_frame = offset >= LOG_HEADER_BYTES;
            let is_unsynced = offset >= example.last_frame_offset() || policy == FsyncPolicy::Never;

            for mask in [0xFF, 1 << (offset % 8)] {
                let mut corrupt = bytes.clone();
                corrupt[offset] ^= mask;

                match recover_log(&corrupt) {
                    Ok(values) => {
                        let case = format!("byte {offset} ^ {mask}");
                        assert!(is_in_frame && is_unsynced, "{case} was not reported");
                        assert_eq!(values, values_within(&example.checkpoints, offset), "{case}");
                    }
                    Err(Error::Corrupt(message)) => {
                        assert!(message.contains(FIRST_LOG), "{message}");
                        assert!(message.contains("--salvage"), "{message}");
                    }
                    Err(error) => panic!("{error}"),
                }
            }
        }
    }
}

#[test]
fn values_that_look_like_frames_do_not_turn_a_torn_write_into_corruption() {
    let mut driver = Driver::new(FsyncPolicy::Never);
    let mut random = Random(1);
    let mut checkpoints = Vec::new();
    for number in 0..40 {
        // Fill the value with plausible `len` and `synced` fields.
        let mut value = Vec::new();
        for _ in 0..20 {
            value.extend_from_slice(&(random.below(3_000) as u32).to_le_bytes());
            value.extend_from_slice(&random.below(3_000).to_le_bytes());
        }
        driver.put(&format!("key{}", number % 7), &value);
        checkpoints.push(Checkpoint::persist(&mut driver));
    }

    // No frame was fsynced, so a power loss may truncate the log or zero a part of it anywhere.
    let bytes = driver.disk.contents(FIRST_LOG);
    let frame_bytes = bytes.len() - LOG_HEADER_BYTES;
    for _ in 0..600 / STRIDE {
        let mut torn = bytes.clone();
        let start = LOG_HEADER_BYTES + random.below(frame_bytes as u64) as usize;
        if random.one_in(2) {
            torn.truncate(start);
        } else {
            let end = torn.len().min(start + 1 + random.below(400) as usize);
            torn[start..end].fill(0);
        }

        let intact = bytes.iter().zip(&torn).take_while(|(before, after)| before == after).count();
        let expected = values_within(&checkpoints, intact);
        assert_eq!(recover_log(&torn).unwrap(), expected, "{intact} of {} bytes", bytes.len());
    }
}

/// Shows that the tests above would fail if recovery ignored checksums.
#[test]
fn corruption_with_a_forged_checksum_yields_values_that_never_existed() {
    let example = ExampleLog::new(FsyncPolicy::Always);
    let header = read_header(&example.driver.disk, SegmentName::parse(FIRST_LOG).unwrap()).unwrap();

    let mut bytes = example.bytes();
    let last_frame = &mut bytes[example.last_frame_offset()..];
    *last_frame.last_mut().unwrap() ^= 1;
    let checksum = crc32(header.salt, &last_frame[CHECKSUMMED_FROM..]);
    last_frame[..CHECKSUMMED_FROM].copy_from_slice(&checksum.to_le_bytes());

    let values = recover_log(&bytes).unwrap();
    for checkpoint in &example.checkpoints {
        assert_ne!(checkpoint.values, values);
    }
}

#[test]
fn only_the_last_log_with_frames_may_be_torn() {
    let example = ExampleLog::new(FsyncPolicy::Never);
    let mut torn = example.bytes();
    torn.pop();

    // Rotation creates the next segment before its final fsync of the old one.
    let header = Header::new(7, directory_id(&example.driver.disk).unwrap());
    let mut next_log = header.encode(SegmentKind::Log);
    let disk = disk_with(&[(FIRST_LOG, &torn), (&log_name(3), &next_log)]);
    assert!(recover_values(&disk).is_ok());

    // But it writes the first frame only after that fsync.
    let version = Version { time: 99, origin: 1 };
    let mut frame = Frame::default();
    frame.push(Entry::new(&Record { version, key: b"k", value: None, expiry_ms: None }).bytes());
    next_log.extend_from_slice(frame.seal(header.salt, LOG_HEADER_BYTES as u64));

    let disk = disk_with(&[(FIRST_LOG, &torn), (&log_name(3), &next_log)]);
    let recovered = recover_values(&disk);
    assert_matches!(recovered, Err(Error::Corrupt(_)));
}

#[test]
fn a_truncated_or_corrupt_snapshot_is_refused() {
    let example = ExampleLog::new(FsyncPolicy::Always);
    example.driver.compact().unwrap();
    let name = "0000000002.snapshot";
    let bytes = example.driver.disk.contents(name);

    let intact = disk_with(&[(name, &bytes)]);
    assert_eq!(recover_values(&intact).unwrap(), example.final_values());

    for offset in (0..bytes.len()).step_by(STRIDE) {
        let truncated = disk_with(&[(name, &bytes[..offset])]);
        assert!(recover_values(&truncated).is_err(), "truncated at {offset}");

        let mut changed = bytes.clone();
        changed[offset] ^= 0x10;
        let corrupt = disk_with(&[(name, &changed)]);
        assert!(recover_values(&corrupt).is_err(), "corrupt at {offset}");
    }

    let extended = disk_with(&[(name, &[&bytes[..], b"more"].concat())]);
    assert!(recover_values(&extended).is_err(), "the snapshot goes on after its last frame");
}

#[test]
fn refusing_a_corrupt_log_names_the_offset_and_changes_no_file() {
    let example = ExampleLog::new(FsyncPolicy::Always);
    let bytes = example.bytes_with_corrupt_second_frame();
    let disk = disk_with(&[(FIRST_LOG, &bytes), ("x.tmp", b"")]);

    let message = recover_values(&disk).unwrap_err().to_string();
    assert!(message.contains(&format!("offset {}", example.second_frame_offset())), "{message}");
    assert_eq!(disk.operation_count(), 0);
}

#[test]
fn salvage_loses_only_the_corrupt_frame_and_keeps_the_original_file() {
    let example = ExampleLog::new(FsyncPolicy::Always);
    let bytes = example.bytes_with_corrupt_second_frame();
    let disk = disk_with(&[(FIRST_LOG, &bytes)]);
    let mut expected = example.final_values();
    expected.remove("other1");

    let (store, _) = open(&disk, &salvage_configuration()).unwrap();
    assert_eq!(live_values(&store), expected);

    // The next startup no longer needs `--salvage`.
    assert_eq!(recover_values(&disk).unwrap(), expected);
    assert_eq!(disk.contents(&format!("{FIRST_LOG}.damaged")), bytes);
}

#[test]
fn a_newer_format_is_refused_even_with_salvage() {
    // Set the version to 3, and change another byte so that it does not look like a flipped bit.
    let example = ExampleLog::new(FsyncPolicy::Always);
    let mut newer = example.bytes();
    newer[7..9].copy_from_slice(&[3, 0]);
    newer[30] ^= 1;
    let disk = disk_with(&[(FIRST_LOG, &newer), ("0000000002.snapshot.tmp", b"")]);

    for salvage in [false, true] {
        let context = RecoveryContext { salvage, ..recovery_context(&example.driver.disk) };
        let store = KeyValueStore::new();

        let error = recover(&disk, RecoveryTarget::Store(&store), &context).unwrap_err();
        assert!(error.to_string().contains("format version 3"), "{error}");
        assert_eq!(disk.operation_count(), 0);
    }
}

#[test]
#[ignore = "needs 300 MB of memory"]
fn a_commit_larger_than_the_frame_limit_is_split() {
    let mut driver = Driver::new(FsyncPolicy::Everysec);
    for key in ["a", "b", "c"] {
        driver.put(key, &vec![7; 50 << 20]);
    }
    driver.persist().unwrap();

    assert_eq!(driver.log.stats.frames.load(Ordering::Relaxed), 2);
    assert_eq!(recover_values(&driver.disk).unwrap(), live_values(&driver.store));
}
