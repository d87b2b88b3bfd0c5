//! The file operations that durability needs, and what they guarantee.
//!
//! A program writes a file, renames it, and the power fails. Afterwards, the new name may exist
//! while the contents are missing, or the other way round. Such bugs almost never show up on a real
//! disk during tests. So file access goes through the [`FileLayer`] trait, which the tests
//! implement with a simulated disk that loses whatever it is allowed to lose.
//!
//! # Assumptions about the disk
//!
//! - The contents of a file survive a power loss once an fsync of the file has succeeded.
//! - Creating, renaming or removing a file survives once the *directory* has been fsynced.
//! - Everything else may or may not survive, page by page and in any combination.
//! - After a failed fsync, the contents on disk are unknown. Linux marks the affected pages clean,
//!   so a second fsync can succeed without writing them (Rebello et al., "Can Applications Recover
//!   from fsync Failures?", 2020). A failed fsync must therefore never be retried.
//! - A write that finds no space may be reporting the loss of an earlier write without an fsync, as
//!   on NFS. The next fsync does not repeat that error, but a read shows the loss.
//!
//! # Copies that share files
//!
//! An operator stops a node, backs up its directory with `cp -al`, and starts the node again. Each
//! file now has two names, and a write through either would change both directories. So
//! [`DiskFiles`] never begins to change a *shared* file, one with more than one hard link. It first
//! replaces the file with an empty one, or with a copy if the contents are still needed. It does
//! not notice a link to a file that it already has open.
//!
//! Recovery does write the end of the newest log once more, even if that log is shared. Those are
//! the bytes that the file already has, so the copy gets only a new modification time.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufReader, ErrorKind, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use log::warn;

use super::directory_lock::Owner;
use crate::base::platform::{self, is_out_of_descriptors, private_file_options};
use crate::base::random::{Random, random_id};
use crate::config::FsyncPolicy;

/// The suffix of a file that is still being written. Recovery never reads such a file.
pub const TEMPORARY_SUFFIX: &str = ".tmp";
/// The file that a process locks while it uses the directory.
pub const LOCK_FILE: &str = "lock";
/// The file with the node's id. A directory that has it is in use.
pub(in crate::durability) const NODE_FILE: &str = "node";
/// The file that [`try_writing`] writes. Recovery removes it after a crash.
pub(in crate::durability) const TEST_WRITE_FILE: &str = "lock.tmp";

/// How many bytes [`FileLayer::truncate_and_sync`] rewrites at a time.
const REWRITE_BUFFER_BYTES: usize = 1024 * 1024;

/// How many bytes [`FileLayer::reserve`] writes at a time.
const FILLER_BUFFER_BYTES: usize = 64 * 1024;

/// One typical block, which shows whether a disk has any space.
pub(in crate::durability) const BLOCK_BYTES: u64 = 4096;

pub(in crate::durability) const MIB: u64 = 1024 * 1024;

/// A directory of files.
pub trait FileLayer: Send + Sync {
    /// Returns the names of all files, in no particular order.
    fn names(&self) -> io::Result<Vec<String>>;

    /// Opens a file for reading, starting at `offset`.
    fn read(&self, name: &str, offset: u64) -> io::Result<FileReader>;

    /// Creates an empty file, or truncates the file if it exists.
    fn create(&self, name: &str) -> io::Result<Arc<dyn AppendFile>>;

    /// Renames the file `reserve` to `name`, and opens it to be overwritten from the start, which
    /// reuses its disk space. Creates an empty file if `reserve` is missing or shared.
    fn create_from_reserve(&self, reserve: &str, name: &str) -> io::Result<Arc<dyn AppendFile>>;

    /// Appends `bytes` bytes of filler to a file, creating it if necessary. The filler takes up
    /// that much disk space. After an error, some of it may remain.
    fn reserve(&self, name: &str, bytes: u64) -> io::Result<()>;

    /// Truncates a file to `len` bytes if it is longer, rewrites the bytes after `synced`, and
    /// fsyncs it. Rewriting marks the pages dirty, in case a failed fsync has marked them clean.
    fn truncate_and_sync(&self, name: &str, synced: u64, len: u64) -> io::Result<()>;

    /// Replaces the bytes at `offset` in an existing file, without an fsync.
    fn overwrite(&self, name: &str, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Renames a file, replacing any file that has the new name.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Removes a file.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Blocks until all creations, renames and removals are on disk.
    fn fsync_directory(&self) -> io::Result<()>;

    /// Makes the modification time of `name` at least a second later than that of `older`.
    fn make_newer(&self, _name: &str, _older: &str) -> io::Result<()> {
        Ok(())
    }

    /// Returns whether a file exists and has another hard link, for example in a backup.
    fn is_shared(&self, _name: &str) -> io::Result<bool> {
        Ok(false)
    }

    /// Fails if the disk is known not to have `bytes` free. To find that out by writing would fill
    /// the disk for a moment, in which a write to the log could fail.
    fn check_space(&self, _bytes: u64) -> io::Result<()> {
        Ok(())
    }

    /// Fails if the directory is no longer the one that this process has locked.
    fn check_owner(&self) -> io::Result<()> {
        Ok(())
    }
}

/// A file that is open for reading.
pub struct FileReader {
    /// The contents, from the requested offset on.
    pub input: Box<dyn Read + Send>,
    /// The length of the whole file, regardless of the offset.
    pub file_len: u64,
}

/// A file that is written sequentially.
pub trait AppendFile: Send + Sync {
    /// Hands bytes to the operating system. After an error, any part of them may have been written.
    fn append(&self, bytes: &[u8]) -> io::Result<()>;

    /// Makes the file end with exactly `zeros` zero bytes after the `len` bytes appended so far.
    /// Later appends overwrite the zeros. If they cannot be written, the file ends at `len`.
    fn end_with_zeros(&self, len: u64, zeros: u64) -> io::Result<()>;

    /// Makes the next append go to `offset`.
    fn seek(&self, offset: u64) -> io::Result<()>;

    /// Empties the file. The next append goes to its start.
    fn clear(&self) -> io::Result<()>;

    /// Blocks until the contents and the length of the file are on disk.
    fn fsync(&self) -> io::Result<()>;
}

/// Whether a file system can fsync. Only `--fsync never` tolerates one that cannot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FsyncSupport {
    Available,
    /// The [`FileLayer`] reports each fsync as a success, although nothing may be on disk.
    Missing,
}

impl FsyncSupport {
    /// Tries to fsync `directory` and a `file` in it, because either can work without the other.
    pub(in crate::durability) fn detect(
        directory: &Path,
        file: &File,
        policy: FsyncPolicy,
    ) -> Self {
        // With any other policy, an unsupported fsync is an error, and so is never relied on.
        if policy != FsyncPolicy::Never {
            return FsyncSupport::Available;
        }

        let result = platform::sync_data(file)
            .and_then(|()| fsync_directory(directory, FsyncPolicy::Always));
        if result.is_ok() {
            return FsyncSupport::Available;
        }

        warn!(
            "cannot fsync in {}, so this run saves no lengths of its logs, and a later start may \
             not notice a shortened log. Unless its file system has no fsync, check the disk and \
             the limit on file descriptors (ulimit -n)",
            directory.display()
        );
        FsyncSupport::Missing
    }
}

/// A directory in the real file system.
pub struct DiskFiles {
    directory: PathBuf,
    /// What this process has locked, or `None` if ownership is not checked.
    owner: Option<Owner>,
    /// Decides whether a file system that cannot fsync is an error.
    fsync_policy: FsyncPolicy,
}

impl DiskFiles {
    /// Gives access to `directory`, but refuses changes once `owner` no longer owns that path. If
    /// the directory is moved away, another server may start using the old path, and this one must
    /// not touch its files.
    pub(in crate::durability) fn guarded_by(
        directory: &Path,
        owner: Owner,
        fsync_policy: FsyncPolicy,
    ) -> Self {
        DiskFiles { directory: directory.into(), owner: Some(owner), fsync_policy }
    }

    /// Gives access to `directory` without checking who owns it.
    pub fn unguarded(directory: &Path, fsync_policy: FsyncPolicy) -> Self {
        DiskFiles { directory: directory.into(), owner: None, fsync_policy }
    }

    /// Returns the path of a file that is about to be changed, after checking ownership.
    fn checked_path(&self, name: &str) -> io::Result<PathBuf> {
        self.check_owner()?;
        Ok(self.directory.join(name))
    }

    /// Prepares a file whose contents are no longer needed for being written to.
    fn remove_if_shared(&self, name: &str) -> io::Result<()> {
        if self.is_shared(name)? {
            self.remove(name)?;
        }
        Ok(())
    }

    /// Prepares a file for being changed in place.
    fn replace_with_copy_if_shared(&self, name: &str) -> io::Result<()> {
        if !self.is_shared(name)? {
            return Ok(());
        }

        let copy_name = temporary_name(name);
        if let Err(error) = self.copy_and_sync(name, &copy_name) {
            // The unfinished copy may have filled the disk.
            let _ = self.remove(&copy_name);
            return Err(error);
        }
        publish(self, name)
    }

    fn copy_and_sync(&self, from: &str, to: &str) -> io::Result<()> {
        let mut original = File::open(self.directory.join(from))?;
        let mut copy = self.create_file(to)?;
        io::copy(&mut original, &mut copy)?;
        check_fsync(platform::sync_all(&copy), "a file", self.fsync_policy)
    }

    fn open_at(&self, name: &str, offset: u64) -> io::Result<FileReader> {
        let mut file = File::open(self.directory.join(name))?;
        file.seek(SeekFrom::Start(offset))?;

        let file_len = file.metadata()?.len();
        Ok(FileReader { input: Box::new(NamedFile { name: name.into(), file }), file_len })
    }

    fn create_file(&self, name: &str) -> io::Result<File> {
        self.remove_if_shared(name)?;
        let path = self.checked_path(name)?;
        private_file_options().write(true).create(true).truncate(true).open(path)
    }
}

impl FileLayer for DiskFiles {
    fn names(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.directory)? {
            // A name that is not UTF-8 cannot be one of ours.
            if let Ok(name) = entry?.file_name().into_string() {
                names.push(name);
            }
        }
        Ok(names)
    }

    fn read(&self, name: &str, offset: u64) -> io::Result<FileReader> {
        self.open_at(name, offset).map_err(|error| with_file_name(name, error))
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn AppendFile>> {
        let file = self.create_file(name)?;
        Ok(Arc::new(DiskFile { file, fsync_policy: self.fsync_policy }))
    }

    fn create_from_reserve(&self, reserve: &str, name: &str) -> io::Result<Arc<dyn AppendFile>> {
        self.remove_if_shared(reserve)?;

        match self.rename(reserve, name) {
            Ok(()) => {
                let file = OpenOptions::new().write(true).open(self.directory.join(name))?;
                Ok(Arc::new(DiskFile { file, fsync_policy: self.fsync_policy }))
            }
            Err(error) if error.kind() == ErrorKind::NotFound => self.create(name),
            Err(error) => Err(error),
        }
    }

    fn reserve(&self, name: &str, bytes: u64) -> io::Result<()> {
        self.remove_if_shared(name)?;
        let path = self.checked_path(name)?;
        let mut file = private_file_options().append(true).create(true).open(path)?;

        // Zeros or a repeated block would take almost no space on a file system that compresses or
        // deduplicates, such as Btrfs or ZFS.
        let mut random = Random(random_id());
        let mut buffer = vec![0; FILLER_BUFFER_BYTES];
        let mut remaining = bytes;
        while remaining > 0 {
            let (words, _) = buffer.as_chunks_mut();
            for word in words {
                *word = random.next_u64().to_le_bytes();
            }

            let len = remaining.min(FILLER_BUFFER_BYTES as u64);
            file.write_all(&buffer[..len as usize])?;
            remaining -= len;
        }
        Ok(())
    }

    fn truncate_and_sync(&self, name: &str, synced: u64, len: u64) -> io::Result<()> {
        // Only cutting the file short changes its contents. The rewrite below stores the bytes that
        // are already there, so it is not worth copying a long log for that.
        let file_len = self.read(name, 0)?.file_len;
        if file_len > len {
            self.replace_with_copy_if_shared(name)?;
        }

        let input = self.read(name, synced)?.input;
        let mut file = OpenOptions::new().write(true).open(self.checked_path(name)?)?;
        if file_len > len {
            file.set_len(len)?;
        }

        // Copy the unsynced bytes onto themselves.
        file.seek(SeekFrom::Start(synced))?;
        io::copy(&mut BufReader::with_capacity(REWRITE_BUFFER_BYTES, input), &mut file)?;
        check_fsync(platform::sync_all(&file), "a file", self.fsync_policy)
    }

    fn overwrite(&self, name: &str, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.replace_with_copy_if_shared(name)?;

        let mut file = OpenOptions::new().write(true).open(self.checked_path(name)?)?;
        file.seek(SeekFrom::Start(offset))?;
        file.write_all(bytes)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.checked_path(from)?, self.checked_path(to)?)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.checked_path(name)?)
    }

    fn fsync_directory(&self) -> io::Result<()> {
        fsync_directory(&self.directory, self.fsync_policy)
    }

    fn make_newer(&self, name: &str, older: &str) -> io::Result<()> {
        let earliest =
            fs::metadata(self.directory.join(older))?.modified()? + Duration::from_secs(1);

        let file = OpenOptions::new().write(true).open(self.checked_path(name)?)?;
        if file.metadata()?.modified()? < earliest {
            file.set_modified(earliest)?;
        }
        Ok(())
    }

    fn is_shared(&self, name: &str) -> io::Result<bool> {
        match platform::hard_link_count(&self.directory.join(name)) {
            Ok(count) => Ok(count > 1),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
            Err(error) => Err(with_file_name(name, error)),
        }
    }

    fn check_space(&self, bytes: u64) -> io::Result<()> {
        match platform::free_bytes(&self.directory) {
            Some(free_bytes) if free_bytes < bytes => Err(ErrorKind::StorageFull.into()),
            _ => Ok(()),
        }
    }

    fn check_owner(&self) -> io::Result<()> {
        if let Some(owner) = self.owner
            && !owner.owns(&self.directory)?
        {
            return Err(io::Error::other(format!(
                "{} was moved, removed or replaced while this server was using it; move the \
                 directory back. If that does not help, the server's memory may have the only copy \
                 of some writes, so run `kvstore export HOST:PORT --stale > FILE` before you stop \
                 it: see 'Saving nodes' in the manual",
                self.directory.display()
            )));
        }
        Ok(())
    }
}

/// A file whose read errors include its name.
struct NamedFile {
    name: String,
    file: File,
}

impl Read for NamedFile {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.file.read(buffer).map_err(|error| with_file_name(&self.name, error))
    }

    // The default method does not know the length of the file, and needs up to twice the memory.
    fn read_to_end(&mut self, buffer: &mut Vec<u8>) -> io::Result<usize> {
        self.file.read_to_end(buffer).map_err(|error| with_file_name(&self.name, error))
    }
}

/// A file in the real file system.
struct DiskFile {
    file: File,
    fsync_policy: FsyncPolicy,
}

impl AppendFile for DiskFile {
    fn append(&self, bytes: &[u8]) -> io::Result<()> {
        // `&File` implements `Write`, so a shared reference is enough.
        (&self.file).write_all(bytes)
    }

    fn end_with_zeros(&self, len: u64, zeros: u64) -> io::Result<()> {
        // A positioned write does not move the cursor, so the next append still goes to `len`.
        let written = platform::write_all_at(&self.file, &vec![0; zeros as usize], len);

        let new_len = if written.is_ok() { len + zeros } else { len };
        self.file.set_len(new_len)?;
        written
    }

    fn seek(&self, offset: u64) -> io::Result<()> {
        (&self.file).seek(SeekFrom::Start(offset)).map(drop)
    }

    fn clear(&self) -> io::Result<()> {
        (&self.file).rewind()?;
        self.file.set_len(0)
    }

    fn fsync(&self) -> io::Result<()> {
        // This is `fdatasync`. It covers the length, but skips metadata such as modification times.
        check_fsync(platform::sync_data(&self.file), "a file", self.fsync_policy)
    }
}

/// Adds a file name to the message of an error, and keeps its kind.
fn with_file_name(name: &str, error: io::Error) -> io::Error {
    // The file is not to blame for this error, which callers can recognize only by its number.
    if platform::is_out_of_descriptors(&error) {
        return error;
    }
    io::Error::new(error.kind(), format!("{name}: {error}"))
}

/// Returns whether a call has failed because the disk is full, or the user's quota is used up.
pub(in crate::durability) fn is_out_of_space(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

/// Blocks until the entries of `directory` are on disk.
pub fn fsync_directory(directory: &Path, policy: FsyncPolicy) -> io::Result<()> {
    let directory = platform::open_directory(directory)?;
    check_fsync(platform::sync_all(&directory), "a directory", policy)
}

/// Interprets the result of an fsync of `what`.
///
/// Some file systems have no fsync, such as the shared folders of a virtual machine. This is an
/// error unless the policy is `never`, which makes no promise about a power loss.
fn check_fsync(result: io::Result<()>, what: &str, policy: FsyncPolicy) -> io::Result<()> {
    let is_unsupported = result.as_ref().is_err_and(platform::is_fsync_unsupported);
    if !is_unsupported {
        return result;
    }
    if policy == FsyncPolicy::Never {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "this file system cannot fsync {what}, so a power loss could lose whole files; choose a \
         directory on a local disk with --data-dir DIR, or accept that risk with --fsync never"
    )))
}

/// Reads a small file. Returns `None` if it does not exist.
pub fn read_bytes(files: &dyn FileLayer, name: &str) -> io::Result<Option<Vec<u8>>> {
    let mut reader = match files.read(name, 0) {
        Ok(reader) => reader,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };

    let mut bytes = Vec::new();
    reader.input.read_to_end(&mut bytes)?;
    Ok(Some(bytes))
}

/// Like [`read_bytes`], for text. Invalid UTF-8 is corruption, which the caller detects with the
/// file's checksum.
pub fn read_text(files: &dyn FileLayer, name: &str) -> io::Result<Option<String>> {
    Ok(read_bytes(files, name)?.map(String::from_utf8_lossy_owned))
}

/// Replaces the contents of a file, so that a crash leaves either the old or the new contents. The
/// new contents are on disk when this returns.
pub fn replace_atomically(files: &dyn FileLayer, name: &str, text: &str) -> io::Result<()> {
    prepare_replacement(files, name, text)?;
    publish(files, name)
}

/// Writes and fsyncs the next contents of the file `name` under its temporary name.
pub fn prepare_replacement(files: &dyn FileLayer, name: &str, text: &str) -> io::Result<()> {
    let file = files.create(&temporary_name(name))?;
    file.append(text.as_bytes())?;
    file.fsync()
}

/// Writes a temporary file of `bytes`, and removes it again even if the write failed.
pub(in crate::durability) fn try_writing(files: &dyn FileLayer, bytes: u64) -> io::Result<()> {
    let written = files.reserve(TEST_WRITE_FILE, bytes);
    let removed = files.remove(TEST_WRITE_FILE);
    written.and(removed)
}

/// Returns the name that the file `name` has while it is being written.
pub fn temporary_name(name: &str) -> String {
    format!("{name}{TEMPORARY_SUFFIX}")
}

/// Durably renames a file from its temporary name to `name`. The caller must have fsynced it.
pub fn publish(files: &dyn FileLayer, name: &str) -> io::Result<()> {
    files.rename(&temporary_name(name), name)?;
    files.fsync_directory()
}

/// Returns the message of a failed operation on the data directory, followed by what to do.
pub(crate) fn describe_with_advice(error: &io::Error) -> String {
    let advice = if error.kind() == ErrorKind::PermissionDenied {
        "the directory and its files must belong to the user who runs the server (see chown -R)"
    } else if is_out_of_space(error) {
        "free some disk space"
    } else if is_out_of_descriptors(error) {
        "raise the limit on file descriptors (ulimit -n)"
    } else if error.kind() == ErrorKind::Other {
        // This program has raised the error, with advice of its own.
        return error.to_string();
    } else {
        "check that the disk is mounted, writable and healthy"
    };
    format!("{error}; {advice}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::durability::disk::reserve::RESERVE_FILE;
    use std::collections::HashSet;

    #[test]
    fn no_operation_changes_a_shared_file() {
        type Operation = fn(&DiskFiles) -> io::Result<()>;
        let operations: [(Operation, &str); 4] = [
            (|files| files.create("file")?.append(b"new"), "new"),
            (|files| files.overwrite("file", 1, b"AV"), "sAVed"),
            (|files| files.truncate_and_sync("file", 0, 4), "save"),
            (
                |files| {
                    files.create_from_reserve("file", "snapshot")?.append(b"new")?;
                    files.rename("snapshot", "file")
                },
                "new",
            ),
        ];

        for (operation, expected) in operations {
            let directory = tempfile::tempdir().unwrap();
            let original = directory.path().join("file");
            let backup = directory.path().join("backup");
            fs::write(&original, "saved").unwrap();
            fs::hard_link(&original, &backup).unwrap();

            operation(&DiskFiles::unguarded(directory.path(), FsyncPolicy::Always)).unwrap();

            assert_eq!(fs::read_to_string(&original).unwrap(), expected);
            assert_eq!(fs::read_to_string(&backup).unwrap(), "saved");
        }
    }

    /// Only a power loss would show that an fsync has been skipped. But Linux refuses to fsync
    /// `/proc` and `/dev/null`, so there the error shows that the call has been made.
    #[test]
    #[cfg(target_os = "linux")]
    fn every_fsync_reaches_the_operating_system() {
        let is_refused = |path: &str| File::open(path).and_then(|file| file.sync_all()).is_err();

        let proc = DiskFiles::unguarded(Path::new("/proc"), FsyncPolicy::Always);
        assert_eq!(proc.fsync_directory().is_err(), is_refused("/proc"), "a directory");

        let directory = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink("/dev/null", directory.path().join("file")).unwrap();
        let files = DiskFiles::unguarded(directory.path(), FsyncPolicy::Always);
        let appended = files.create("file").unwrap().fsync();
        assert_eq!(appended.is_err(), is_refused("/dev/null"), "a file that is appended to");
        let recovered = files.truncate_and_sync("file", 0, 0);
        assert_eq!(recovered.is_err(), is_refused("/dev/null"), "a file that is recovered");
    }

    #[test]
    fn reserved_space_cannot_be_compressed_or_deduplicated() {
        let directory = tempfile::tempdir().unwrap();
        let files = DiskFiles::unguarded(directory.path(), FsyncPolicy::Always);
        for bytes in [2 * FILLER_BUFFER_BYTES as u64, 1_000] {
            files.reserve(RESERVE_FILE, bytes).unwrap();
        }

        let filler = fs::read(directory.path().join(RESERVE_FILE)).unwrap();
        assert_eq!(filler.len(), 2 * FILLER_BUFFER_BYTES + 1_000);
        let distinct_words: HashSet<&[u8]> = filler.chunks(8).collect();
        assert_eq!(distinct_words.len(), filler.len() / 8);
    }

    /// Recovery reads the whole tail after a bad frame, which can be most of a long log.
    #[test]
    fn reading_a_whole_file_allocates_about_its_length() {
        const LEN: usize = (1 << 16) + 100;
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("file"), vec![1; LEN]).unwrap();
        let files = DiskFiles::unguarded(directory.path(), FsyncPolicy::Always);

        let mut bytes = Vec::new();
        files.read("file", 0).unwrap().input.read_to_end(&mut bytes).unwrap();

        assert!(bytes.capacity() < LEN + LEN / 2, "{} bytes", bytes.capacity());
    }

    #[test]
    fn an_error_names_the_file_and_keeps_its_kind() {
        let files = DiskFiles::unguarded(Path::new("/nowhere"), FsyncPolicy::Always);
        let read_error = files.read("1.log", 0).map(drop).unwrap_err();
        let truncate_error = files.truncate_and_sync("1.log", 0, 0).unwrap_err();

        for error in [read_error, truncate_error] {
            assert_eq!(error.kind(), ErrorKind::NotFound);
            assert!(error.to_string().starts_with("1.log: "), "{error}");
        }
    }
}
