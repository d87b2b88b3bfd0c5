//! File permissions, file identity, fsyncs and positioned writes.

use std::ffi::c_int;
use std::fs::{self, DirBuilder, File, Metadata, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

use super::{IS_LINUX, check_status};
use crate::base::platform::FileIdentity;

/// "Operation not supported". On macOS, `std` has no [`ErrorKind`] for it.
const ENOTSUP: i32 = if IS_LINUX { 95 } else { 45 };

/// "Too many open files", in the whole system and in this process.
const ENFILE: i32 = 23;
const EMFILE: i32 = 24;

/// "Inappropriate ioctl for device", with which macOS has refused `F_FULLFSYNC` on exFAT drives.
const ENOTTY: i32 = 25;

unsafe extern "C" {
    safe fn fsync(descriptor: c_int) -> c_int;
}

/// Returns options for creating a file that only its owner can read and write. A file that already
/// exists keeps its permissions.
pub fn private_file_options() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.mode(0o600);
    options
}

/// Takes all permissions on a regular file from its group and from other users. Leaves a device
/// such as `/dev/null` as it is.
pub fn make_private(file: &File) -> io::Result<()> {
    let metadata = file.metadata()?;
    if !metadata.is_file() || metadata.mode() & 0o077 == 0 {
        return Ok(());
    }
    file.set_permissions(PermissionsExt::from_mode(metadata.mode() & 0o700))
}

/// Returns whether another user owns `file`, and lets everyone read it.
///
/// A file system without modes, such as FAT or a shared folder, reports the same owner and mode for
/// all files, usually 755 or 777. A shell never creates an executable file, so those do not count.
pub fn is_exposed_by_another_user(file: &File) -> io::Result<bool> {
    let metadata = file.metadata()?;
    let is_readable_by_all = metadata.mode() & 0o004 != 0;
    let is_executable = metadata.mode() & 0o111 != 0;

    Ok(metadata.uid() != super::process::user_id() && is_readable_by_all && !is_executable)
}

/// Creates a directory and any missing ancestors, accessible only to their owner.
pub fn create_private_directories(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Returns the permissions of a file as `chmod` writes them, if the system has such permissions.
pub fn permission_bits(metadata: &Metadata) -> Option<u32> {
    Some(metadata.mode() & 0o777)
}

/// Returns a second handle for standard input if that is a regular file, which can be read twice.
/// The two handles share their position.
pub fn stdin_file() -> Option<File> {
    clone_if_regular_file(&io::stdin()).ok()?
}

/// Returns a second handle for standard output if that is a regular file, which can be fsynced.
pub fn stdout_file() -> io::Result<Option<File>> {
    clone_if_regular_file(&io::stdout())
}

fn clone_if_regular_file(stream: &impl AsFd) -> io::Result<Option<File>> {
    let file = File::from(stream.as_fd().try_clone_to_owned()?);
    let is_regular = file.metadata()?.is_file();
    Ok(is_regular.then_some(file))
}

/// Opens a directory so that it can be fsynced.
pub fn open_directory(path: &Path) -> io::Result<File> {
    File::open(path)
}

/// Like [`File::sync_all`], but also works where macOS can only do a plain `fsync`.
pub fn sync_all(file: &File) -> io::Result<()> {
    file.sync_all().or_else(|error| fall_back_to_plain_fsync(file, error))
}

/// Like [`File::sync_data`], but also works where macOS can only do a plain `fsync`.
pub fn sync_data(file: &File) -> io::Result<()> {
    file.sync_data().or_else(|error| fall_back_to_plain_fsync(file, error))
}

/// On macOS, `std` uses `F_FULLFSYNC`, which also flushes the drive's cache, and which network file
/// systems such as SMB do not support. Any other error is final: a failed fsync must not be
/// retried.
fn fall_back_to_plain_fsync(file: &File, error: io::Error) -> io::Result<()> {
    if !is_fsync_unsupported(&error) {
        return Err(error);
    }
    check_status(fsync(file.as_raw_fd()))
}

/// Returns whether a call has failed because of a limit on open files.
pub fn is_out_of_descriptors(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(ENFILE | EMFILE))
}

/// Returns whether an fsync has failed because the file system has no such operation.
pub fn is_fsync_unsupported(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::Unsupported)
        || matches!(error.raw_os_error(), Some(ENOTSUP | ENOTTY))
}

/// Writes all of `bytes` at `offset`, and leaves the file's cursor where it was. No other thread
/// may write to the file at the same time.
pub fn write_all_at(file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
    file.write_all_at(bytes, offset)
}

/// Returns how many more bytes this user can store on the file system of `path`, apart from any
/// quota. Only 64-bit Linux is asked, because the layout of the answer differs between systems.
pub fn free_bytes(path: &Path) -> Option<u64> {
    unsafe extern "C" {
        // The buffer is larger than `struct statvfs`, and the call writes nowhere else.
        safe fn fstatvfs(descriptor: c_int, fields: &mut [u64; 32]) -> c_int;
    }
    if !IS_LINUX || usize::BITS != 64 {
        return None;
    }

    let mut fields = [0; 32];
    check_status(fstatvfs(File::open(path).ok()?.as_raw_fd(), &mut fields)).ok()?;
    let [_, block_bytes, total, free_for_root, free, ..] = fields;
    let blocks = if super::process::user_id() == 0 { free_for_root } else { free };

    // A file system without a fixed size may report zeros.
    (total > 0).then(|| blocks.saturating_mul(block_bytes))
}

/// Returns the identity of an open file.
pub fn file_identity(file: &File) -> io::Result<FileIdentity> {
    Ok(identity_from(&file.metadata()?))
}

/// Returns the identity of the file to which `path` currently leads.
pub fn path_identity(path: &Path) -> io::Result<FileIdentity> {
    Ok(identity_from(&fs::metadata(path)?))
}

/// Returns how many names the file at `path` has.
pub fn hard_link_count(path: &Path) -> io::Result<u64> {
    Ok(fs::metadata(path)?.nlink())
}

fn identity_from(metadata: &Metadata) -> FileIdentity {
    FileIdentity { device: metadata.dev(), inode: metadata.ino() }
}
