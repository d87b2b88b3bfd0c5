//! Keeps a node's first start from overwriting files that it did not write.
//!
//! A user passes `--data-dir .` in a folder that has notes in a file named `recent`. The node would
//! take that file for its own, and empty it. So a node refuses a directory that has one of its file
//! names, unless a node has used that directory before. Files with other names are never touched.
//!
//! A first start can be interrupted, and the next one must accept what it has left behind. That is
//! easy to recognize, because a node creates its first log before all the files that matter here.
//! The file `lock` comes even earlier, but a node never writes to it.

use std::io::{self, ErrorKind, Read};

use crate::base::error::{Error, Result};
use crate::durability::disk::files::{FileLayer, NODE_FILE, TEST_WRITE_FILE, temporary_name};
use crate::durability::disk::reserve::RESERVE_FILE;
use crate::durability::format::manifest::{self, MANIFEST_FILE};
use crate::durability::format::recent_frames::RECENT_FRAMES_FILE;
use crate::durability::format::seeds_file::SEEDS_FILE;
use crate::durability::format::segment::{SegmentName, is_unfinished_segment};

/// Fails if a node would overwrite or remove another program's file in this directory, which has no
/// file `node`.
pub(in crate::durability) fn check_no_file_is_in_the_way(files: &dyn FileLayer) -> Result<()> {
    let mut names = files.names()?;
    if has_been_used(files, &names)? {
        return Ok(());
    }

    names.retain(|name| SegmentName::parse(name).is_some() || is_unfinished_segment(name));
    names.extend([MANIFEST_FILE, RECENT_FRAMES_FILE, RESERVE_FILE, SEEDS_FILE].map(String::from));
    names.extend([MANIFEST_FILE, NODE_FILE, SEEDS_FILE].map(temporary_name));
    names.push(TEST_WRITE_FILE.into());

    // Ask the file system for each name, because on macOS and Windows, `Recent` is `recent` too.
    for name in names {
        match files.read(&name, 0) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(error.into()),
            Ok(_) => {
                return Err(Error::Fatal(format!(
                    "it holds no node's data, but has a file named {name}, which the node would \
                     overwrite; move that file away, or choose another directory with --data-dir \
                     DIR"
                )));
            }
        }
    }
    Ok(())
}

/// Returns whether a node seems to have written to the directory. If that node had data, the
/// [inspection](super::inspection) reports what is missing.
fn has_been_used(files: &dyn FileLayer, names: &[String]) -> io::Result<bool> {
    for name in SegmentName::parse_and_sort(names) {
        if may_be_segment(files, name)? {
            return Ok(true);
        }
    }
    Ok(!manifest::read(files)?.segments.is_empty())
}

/// Returns whether a file is long enough to have frames, or could be a torn header.
fn may_be_segment(files: &dyn FileLayer, name: SegmentName) -> io::Result<bool> {
    let mut reader = files.read(&name.to_string(), 0)?;
    if reader.file_len > name.kind.header_bytes() {
        return Ok(true);
    }

    let mut bytes = Vec::new();
    reader.input.read_to_end(&mut bytes)?;
    Ok(bytes.iter().zip(name.kind.magic()).all(|(byte, magic)| *byte == 0 || byte == magic))
}
