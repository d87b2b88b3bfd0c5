//! Keeps two processes from using the same data directory.
//!
//! If an operator starts a second server on a directory by mistake, each server's compaction would
//! delete the other's log. So a server holds an advisory lock (`flock`) on the directory. The
//! operating system releases it when the process ends, even after `kill -9`, so a crash never
//! leaves a stale lock behind.
//!
//! Windows cannot lock a directory. On NFS, Linux grants that lock without telling the file server,
//! so it holds for one machine only. A server therefore locks the file `lock` as well. That file
//! alone is a weaker guard: if a start script removes it as stale, the next server locks a new one.
//!
//! A lock belongs to the file, not to its name. After `cp -al`, a server on the original directory
//! would therefore lock the copy too. So a server replaces a lock file that has another hard link.

use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind};
use std::path::{self, Path};
use std::time::Duration;

use super::files::{LOCK_FILE, NODE_FILE, fsync_directory, temporary_name};
use crate::base::error::{Error, Result};
use crate::base::locks::poll;
use crate::base::platform::{self, FileIdentity, create_private_directories, private_file_options};
use crate::config::FsyncPolicy;

/// How long to wait for the lock. After `kill -9` and an immediate restart, the old process may
/// need a moment to exit.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);

/// Keeps other processes out of a data directory until it is dropped.
pub struct DirectoryLock {
    /// The file `lock`.
    pub(in crate::durability) file: File,
    /// `None` if the system cannot lock a directory.
    directory: Option<File>,
}

impl DirectoryLock {
    /// Returns what this lock is held on.
    pub(in crate::durability) fn owner(&self) -> io::Result<Owner> {
        let lock_file = platform::file_identity(&self.file)?;
        let directory = self.directory.as_ref().map(platform::file_identity).transpose()?;
        Ok(Owner { lock_file, directory })
    }
}

/// Identifies what a [`DirectoryLock`] is held on. A path can lead somewhere else at any time.
#[derive(Clone, Copy)]
pub(in crate::durability) struct Owner {
    lock_file: FileIdentity,
    directory: Option<FileIdentity>,
}

impl Owner {
    /// Returns whether `path` still leads to the directory that was locked, with its own files.
    pub(in crate::durability) fn owns(&self, path: &Path) -> io::Result<bool> {
        if let Some(lock_file) = find_identity(&path.join(LOCK_FILE))? {
            return Ok(lock_file == self.lock_file);
        }

        // The lock on the directory is enough. But if the file `node` is gone too, an operator is
        // emptying the directory, perhaps to copy other files into it.
        let is_locked = self.directory.is_some() && find_identity(path)? == self.directory;
        Ok(is_locked && path.join(NODE_FILE).try_exists()?)
    }
}

/// Returns the identity of the file at `path`, or `None` if there is no such file.
fn find_identity(path: &Path) -> io::Result<Option<FileIdentity>> {
    match platform::path_identity(path) {
        Ok(identity) => Ok(Some(identity)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Creates the directory and its lock file if necessary, and locks both.
pub fn create_and_lock(path: &Path, fsync_policy: FsyncPolicy) -> Result<DirectoryLock> {
    create_durably(path, fsync_policy)?;
    check_no_special_files(path)?;

    // The directory comes first. A running server would take a new lock file for a sign that its
    // directory was replaced.
    let directory = lock_directory(path)?;
    let lock_path = path.join(LOCK_FILE);
    let mut file = acquire(open_or_create(&lock_path)?)?;

    // While this process was waiting, another server may have replaced the file and unlocked it.
    if platform::file_identity(&file)? != platform::path_identity(&lock_path)? {
        return Err(directory_in_use_error());
    }

    // A server's lock file is empty, so any other is the user's. If the replacement fails, the
    // shared file still protects this directory.
    if platform::hard_link_count(&lock_path)? > 1
        && file.metadata()?.len() == 0
        && let Ok(own_file) = replace_lock_file(path)
    {
        file = own_file;
    }
    Ok(DirectoryLock { file, directory })
}

/// Locks the directory itself. Returns `None` if the system cannot do that.
fn lock_directory(path: &Path) -> Result<Option<File>> {
    // Windows fails already here. Any real fault shows up again when the files are opened.
    let Ok(directory) = File::open(path) else { return Ok(None) };

    match try_lock_with_timeout(&directory) {
        Ok(()) => Ok(Some(directory)),
        Err(TryLockError::WouldBlock) => Err(directory_in_use_error()),
        Err(TryLockError::Error(_)) => Ok(None),
    }
}

fn open_or_create(path: &Path) -> io::Result<File> {
    private_file_options().read(true).write(true).create(true).truncate(false).open(path)
}

/// Puts a new, locked file in place of the lock file, which the caller must have locked.
fn replace_lock_file(directory: &Path) -> Result<File> {
    let new_path = directory.join(temporary_name(LOCK_FILE));
    let lock_file = acquire(open_or_create(&new_path)?)?;
    fs::rename(new_path, directory.join(LOCK_FILE))?;
    Ok(lock_file)
}

/// Like [`create_and_lock`], but creates nothing. The locks last until the result is dropped.
pub fn lock_existing(path: &Path) -> Result<Vec<File>> {
    check_no_special_files(path)?;
    let mut locked = Vec::from_iter(lock_directory(path)?);

    match private_file_options().read(true).write(true).open(path.join(LOCK_FILE)) {
        Ok(file) => locked.push(acquire(file)?),
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        Err(error) => return Err(error.into()),
    }
    Ok(locked)
}

/// Creates `directory` and any missing ancestors, accessible only to their owner.
fn create_durably(directory: &Path, fsync_policy: FsyncPolicy) -> Result<()> {
    let absolute = path::absolute(directory)?;
    let missing: Vec<&Path> = absolute.ancestors().take_while(|path| !path.exists()).collect();
    if missing.is_empty() {
        return Ok(());
    }
    create_private_directories(directory)?;

    // A new directory is an entry in its parent, so it survives a power loss only once the parent
    // has been fsynced.
    for created in missing {
        let Some(parent) = created.parent() else { continue };

        match fsync_directory(parent, fsync_policy) {
            // A user may be allowed to create a directory in a parent that they cannot open, such
            // as `C:\`. On a journaling file system, an fsync of the new directory also stores its
            // name.
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                fsync_directory(created, fsync_policy)?;
            }
            result => result?,
        }
    }
    Ok(())
}

/// Refuses a directory that contains a symbolic link, a pipe or a device. Writing to a link would
/// overwrite a file somewhere else.
fn check_no_special_files(directory: &Path) -> Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let file_type = entry.file_type()?;
        if !file_type.is_file() && !file_type.is_dir() {
            return Err(Error::Fatal(format!(
                "{} is not a regular file, so writing to it could change something outside the \
                 data directory; remove it, or choose another directory with --data-dir DIR",
                entry.path().display()
            )));
        }
    }
    Ok(())
}

/// Locks `file`, waiting up to [`LOCK_TIMEOUT`] for another process to release it.
fn try_lock_with_timeout(file: &File) -> Result<(), TryLockError> {
    poll(
        LOCK_TIMEOUT,
        || file.try_lock(),
        |attempt| !matches!(attempt, Err(TryLockError::WouldBlock)),
    )
}

/// Locks `lock_file`, and returns it.
fn acquire(lock_file: File) -> Result<File> {
    match try_lock_with_timeout(&lock_file) {
        Ok(()) => Ok(lock_file),
        Err(TryLockError::WouldBlock) => Err(directory_in_use_error()),
        Err(TryLockError::Error(error)) => Err(Error::Fatal(format!(
            "its file system cannot lock a file: {error}; choose a directory on a local disk with \
             --data-dir DIR"
        ))),
    }
}

fn directory_in_use_error() -> Error {
    Error::Fatal(
        "it is used by another server; stop that server, or choose another directory with \
         --data-dir DIR"
            .into(),
    )
}
