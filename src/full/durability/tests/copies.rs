//! `rsync` copies a file again only if its length, or its modification time in whole seconds, has
//! changed. If it skipped an update of a small file, the copy would combine old and new state.

use std::collections::HashSet;
use std::fs;
use std::time::UNIX_EPOCH;

use super::*;
use crate::durability::disk::files::DiskFiles;
use crate::durability::format::manifest::{self, ManifestWriter};

#[test]
fn consecutive_manifests_differ_in_length() {
    let disk = ModelDisk::default();
    let log = SegmentName { number: 1, kind: SegmentKind::Log };
    let mut writer = ManifestWriter::new([], 0, FsyncSupport::Available, 8080);
    let mut lengths = HashSet::new();

    for watermark in 1..=200 {
        // The number of digits goes up and down, so that it could cancel out the padding.
        let log_len = 10_u64.pow(watermark as u32 % 3);
        writer.write(&disk, log, log_len, watermark).unwrap();

        assert!(lengths.insert(disk.contents(MANIFEST_FILE).len()), "watermark {watermark}");
        let saved = manifest::read(&disk).unwrap().stable_watermark.unwrap();
        assert_eq!(saved.timestamp, watermark);
    }
}

#[test]
fn consecutive_node_files_differ_in_their_modification_time() {
    let directory = tempfile::tempdir().unwrap();
    let files = DiskFiles::unguarded(directory.path(), FsyncPolicy::Always);
    let mut seconds = HashSet::new();

    for member_id in 1..=5 {
        let members = vec![(member_id, "localhost:8081".to_string())];
        NodeFile { members, ..NodeFile::default() }.save(&files).unwrap();

        let modified = fs::metadata(directory.path().join("node")).unwrap().modified().unwrap();
        let second = modified.duration_since(UNIX_EPOCH).unwrap().as_secs();
        assert!(seconds.insert(second), "member {member_id}");
    }
}
