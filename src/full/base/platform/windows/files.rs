//! File permissions, file identity, fsyncs and positioned writes.
//!
//! Windows has access control lists in place of permission bits. New files and directories inherit
//! the list of their parent directory, and this module does not change it.

use std::fs::{self, File, Metadata, OpenOptions};
use std::io::{self, ErrorKind, Seek, SeekFrom, Write};
use std::os::windows::fs::OpenOptionsExt;
use std::os::windows::io::{AsHandle, AsRawHandle, RawHandle};
use std::path::Path;

use super::{Bool, check_success};
use crate::base::platform::FileIdentity;

/// Without this flag, a directory cannot be opened.
const FILE_FLAG_BACKUP_SEMANTICS: u32 = 0x0200_0000;

const ERROR_INVALID_FUNCTION: i32 = 1;
const ERROR_TOO_MANY_OPEN_FILES: i32 = 4;
const ERROR_NOT_SUPPORTED: i32 = 50;

/// The access mode of a handle that can only query metadata.
const METADATA_ONLY: u32 = 0;

/// Windows' `BY_HANDLE_FILE_INFORMATION`.
#[repr(C)]
#[derive(Default)]
struct FileInformation {
    attributes: u32,
    times: [u32; 6],
    volume_serial_number: u32,
    size: [u32; 2],
    link_count: u32,
    index_high: u32,
    index_low: u32,
}

#[link(name = "kernel32")]
unsafe extern "system" {
    fn GetFileInformationByHandle(file: RawHandle, information: *mut FileInformation) -> Bool;
}

/// Returns the default options. The file is as private as its directory.
pub fn private_file_options() -> OpenOptions {
    OpenOptions::new()
}

/// Does nothing. The file is as private as its directory.
pub fn make_private(_file: &File) -> io::Result<()> {
    Ok(())
}

/// Returns false. The file is as private as its directory.
pub fn is_exposed_by_another_user(_file: &File) -> io::Result<bool> {
    Ok(false)
}

/// Creates a directory and any missing ancestors. They are as private as their parent.
pub fn create_private_directories(path: &Path) -> io::Result<()> {
    fs::create_dir_all(path)
}

/// Returns `None`, because files have no permission bits.
pub fn permission_bits(_metadata: &Metadata) -> Option<u32> {
    None
}

/// Opens a directory for writing, because only such a handle can be flushed.
pub fn open_directory(path: &Path) -> io::Result<File> {
    OpenOptions::new().write(true).custom_flags(FILE_FLAG_BACKUP_SEMANTICS).open(path)
}

/// Needs no fallback, because Windows has only one kind of fsync.
pub fn sync_all(file: &File) -> io::Result<()> {
    file.sync_all()
}

/// Needs no fallback, because Windows has only one kind of fsync.
pub fn sync_data(file: &File) -> io::Result<()> {
    file.sync_data()
}

/// Also recognizes the errors of an SMB share, for which `std` has no [`ErrorKind`].
pub fn is_fsync_unsupported(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::Unsupported)
        || matches!(error.raw_os_error(), Some(ERROR_INVALID_FUNCTION | ERROR_NOT_SUPPORTED))
}

/// Writes at `offset`. Every write moves the cursor on Windows, so this moves it back afterwards.
pub fn write_all_at(mut file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
    let cursor = file.stream_position()?;
    file.seek(SeekFrom::Start(offset))?;
    let result = file.write_all(bytes);

    file.seek(SeekFrom::Start(cursor))?;
    result
}

fn query_information(file: &File) -> io::Result<FileInformation> {
    let mut information = FileInformation::default();
    // SAFETY: The handle is open while `file` is borrowed, and `information` has Windows' layout.
    check_success(unsafe { GetFileInformationByHandle(file.as_raw_handle(), &mut information) })?;
    Ok(information)
}

/// Returns the file's volume and its index there, which correspond to a device and an inode.
pub fn file_identity(file: &File) -> io::Result<FileIdentity> {
    let information = query_information(file)?;
    let index = (u64::from(information.index_high) << 32) | u64::from(information.index_low);
    Ok(FileIdentity { device: information.volume_serial_number.into(), inode: index })
}

/// Opens the file briefly, because only a handle reveals its index.
pub fn path_identity(path: &Path) -> io::Result<FileIdentity> {
    file_identity(&OpenOptions::new().access_mode(METADATA_ONLY).open(path)?)
}

/// Opens the file briefly, because only a handle reveals the count.
pub fn hard_link_count(path: &Path) -> io::Result<u64> {
    let file = OpenOptions::new().access_mode(METADATA_ONLY).open(path)?;
    Ok(query_information(&file)?.link_count.into())
}

/// Returns a second handle for standard input if that is a regular file.
pub fn stdin_file() -> Option<File> {
    clone_if_regular_file(&io::stdin()).ok()?
}

/// Returns a second handle for standard output if that is a regular file.
pub fn stdout_file() -> io::Result<Option<File>> {
    clone_if_regular_file(&io::stdout())
}

/// The metadata of a pipe can look like that of a file here, so this asks for the handle's type.
fn clone_if_regular_file(stream: &impl AsHandle) -> io::Result<Option<File>> {
    const FILE_TYPE_DISK: u32 = 1;

    #[link(name = "kernel32")]
    unsafe extern "system" {
        fn GetFileType(file: RawHandle) -> u32;
    }

    let file = File::from(stream.as_handle().try_clone_to_owned()?);

    // SAFETY: `file` keeps the handle open during the call.
    let file_type = unsafe { GetFileType(file.as_raw_handle()) };
    Ok((file_type == FILE_TYPE_DISK).then_some(file))
}

/// Returns whether a call has failed because of a limit on open files.
pub fn is_out_of_descriptors(error: &io::Error) -> bool {
    error.raw_os_error() == Some(ERROR_TOO_MANY_OPEN_FILES)
}

/// Windows is not asked.
pub fn free_bytes(_path: &Path) -> Option<u64> {
    None
}
