//! The file `room`, which holds disk space in reserve for the next snapshot.
//!
//! If the log fills the disk, only a [snapshot](crate::durability::compaction::snapshot) can free
//! space, but a snapshot needs space first. So the node claims that space early, by filling a file
//! with random bytes, and the next snapshot overwrites this file. The
//! [compactor](crate::durability::compaction) extends the reserve as the data grows. The disk
//! should hold three and a half times the live data, plus 128 MiB.
//!
//! Renaming a replaced snapshot to `room` would save writing the filler. But a backup may have a
//! hard link to that snapshot, or may still be reading it. So a finished snapshot is only ever
//! deleted, and its space is then reserved anew.

use std::io::{self, ErrorKind};

use super::files::{BLOCK_BYTES, FileLayer, MIB, is_out_of_space, try_writing};

/// The name of the file in the data directory. Its contents are meaningless.
pub const RESERVE_FILE: &str = "room";

/// Estimates the size of a snapshot of `store_bytes` of records, with a margin for headers and
/// growth.
pub fn estimate_snapshot_bytes(store_bytes: u64) -> u64 {
    store_bytes + store_bytes / 16 + MIB
}

/// Extends the reserve to at least `wanted_bytes`. It does so in one step, because the log is
/// competing for the same space.
///
/// Fails if that would leave no space for a small file. A node that cannot save its membership
/// takes a snapshot to free space. If the next reserve took all of that space, the save would fail
/// again, and the node would take snapshots forever.
pub fn extend(files: &dyn FileLayer, wanted_bytes: u64) -> io::Result<()> {
    // A snapshot must not overwrite a file that a copy of the directory shares, so such a file is
    // useless as a reserve.
    if files.is_shared(RESERVE_FILE)? {
        files.remove(RESERVE_FILE)?;
    }

    let reserved_bytes = file_bytes(files)?;
    if reserved_bytes >= wanted_bytes {
        return Ok(());
    }
    files.check_space(wanted_bytes - reserved_bytes)?;

    let extended = files.reserve(RESERVE_FILE, wanted_bytes - reserved_bytes);
    let result = extended.and_then(|()| try_writing(files, BLOCK_BYTES));
    let Err(error) = result else { return Ok(()) };

    // The attempt may have filled the disk, so give back what it took. Even an empty file takes an
    // inode, of which a file system may have only a fixed number.
    if reserved_bytes == 0 && is_out_of_space(&error) {
        let _ = files.remove(RESERVE_FILE);
    } else {
        let _ = files.truncate_and_sync(RESERVE_FILE, reserved_bytes, reserved_bytes);
    }
    Err(error)
}

/// Replaces a reserve that a copy of the directory shares with a new one of the same size.
pub fn replace_if_shared(files: &dyn FileLayer) -> io::Result<()> {
    extend(files, file_bytes(files)?)
}

/// Returns the size of the reserve. A file that cannot be opened, for example for lack of file
/// descriptors, must not count as empty, because a failed [`extend`] would then discard it.
pub(in crate::durability) fn file_bytes(files: &dyn FileLayer) -> io::Result<u64> {
    match files.read(RESERVE_FILE, 0) {
        Ok(reader) => Ok(reader.file_len),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(0),
        Err(error) => Err(error),
    }
}
