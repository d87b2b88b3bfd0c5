//! # Durability: the write-ahead log
//!
//! A client sends `PUT name Dylan` and receives `OK`. A moment later, the process is killed or the
//! machine loses power. A node of the first store would restart empty. A node
//! with a data directory must still know `name`, no matter when it was interrupted.
//!
//! The standard solution is *write-ahead logging*: append every change to a file before
//! acknowledging it, and replay that file at startup. To keep the log from growing forever,
//! *compaction* replaces it from time to time with a *snapshot* of the store.
//!
//! ```text
//! changes ─► buffer ─► 1.log                   When 1.log has grown too long,
//! changes ─► buffer ─► 3.log                   the log continues in a new file,
//! the store, shard by shard ─► 2.snapshot      the store is copied, and 1.log is deleted.
//!
//! at startup: 2.snapshot and 3.log ─► merge ─► the store
//! ```
//!
//! Merging gives the same result in any order and however often a record is repeated
//! ([`crate::store`]). So in eventual mode, recovery can merge whatever it finds in parallel, and a
//! snapshot can be taken while clients write. Raft mode keeps its own records in the same kind of
//! files, and replays them in order.
//!
//! ## The guarantee
//!
//! No reply, to a write or to a read, is sent before the data that it reveals is *durable*. The
//! one exception is for listings and counts after the disk has failed: see
//! [`crate::node::commit_dependencies`]. What durable means depends on `--fsync`:
//!
//! | `--fsync` | durable means | survives `kill -9` | survives a power loss |
//! |---|---|---|---|
//! | `always` (the default) | on disk | yes | yes |
//! | `everysec` | written, and fsynced about a second later | yes | all but the last second, plus the time that an fsync takes |
//! | `never` | written, and on disk when the operating system chooses | yes | whatever was on disk by then |
//!
//! *Written* means handed to the operating system, which keeps the bytes in its page cache.
//!
//! ## Invariants
//!
//! - Each shard of the store remembers the *log position* of its latest change: how many bytes had
//!   been appended to the log by then. A reply depends only on the positions of the shards that its
//!   request touched.
//! - A record is merged and appended under one lock, the shard's, and compaction *rotates* the log
//!   (continues it in a new file) before it copies the store. Together, these make every record end
//!   up in the snapshot or in the new log ([`compaction::snapshot`]).
//! - No file with data is removed before its replacement is on disk under its final name.
//! - A finished snapshot is never written to. Nor do the contents of a file change that got a
//!   second hard link while the node was stopped ([`disk::files`]). A link that is made while the
//!   node runs may share a file that is already open for writing.
//! - A power loss never prevents a restart, and corrupt bytes are never served as data.
//!   [`recovery::replay`] tells the two cases apart.
//! - A failed fsync is never retried. The node stops acknowledging writes until it has written the
//!   whole store to new files ([`write_ahead_log`]). Only a write that has found no space is
//!   repeated.
//!
//! ## Threads
//!
//! In eventual mode, the threads that need the log take turns writing it for each other. In Raft
//! mode, the `raft-log` thread does most of the writing. With `everysec`, `log-sync` fsyncs once a
//! second. `compaction` takes the snapshots, and `disk-watch` notices a disk that hangs.
//! [`crate::node`] lists all threads.
//!
//! ## What is left out
//!
//! Corruption of a frame that was written just before a crash looks like a torn write. Beyond the
//! length that the [manifest](format::manifest) has saved, a log that is cut looks like a shorter
//! log. Only in Raft mode can the [recent frames](format::recent_frames) reveal that. The files are
//! not encrypted, and all data must fit in memory.
//!
//! ## Reading order
//!
//! Start with [`write_ahead_log`]. Each part imports only those above it in this table, which
//! `tests/conventions/layering.rs` reads and enforces.
//!
//! | part | job |
//! |---|---|
//! | [`disk`] | files, and what they guarantee |
//! | [`format`](mod@format) | what each file holds |
//! | [`write_ahead_log`] | appending, group commit, and a disk that fails |
//! | [`recovery`] | reading a directory back |
//! | [`compaction`] | replacing the log with a snapshot |
//!
//! On top of the parts, [`opening`] runs a start, [`repair`] saves an operator's repairs, and
//! [`Durability`] owns the open directory and its threads.
//!
//! For background, see Gray and Reuter, "Transaction Processing", 1993, and Pillai et al., "All
//! File Systems Are Not Created Equal", 2014.

pub mod compaction;
pub mod disk;
pub mod format;
pub mod opening;
pub mod recovery;
mod repair;
pub mod write_ahead_log;

use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use crossbeam_channel::bounded;
use log::{info, warn};

use crate::base::error::{Error, Result};
use crate::base::locks::lock;
use crate::base::platform::ignore_sigxfsz;
use crate::base::thread_group::ThreadGroup;
use crate::config::{Configuration, FsyncPolicy};
use crate::store::KeyValueStore;
use compaction::Compactor;
use compaction::snapshot::SnapshotHooks;
use disk::directory_lock::{self, DirectoryLock};
use disk::files::{DiskFiles, FsyncSupport};
use format::node_file::NodeFile;
use format::seeds_file::SeedsFile;
pub(crate) use opening::RecoveredDirectory;
pub use opening::{OpenedLog, check, data_directory_error};
pub use recovery::RecoveryTarget;
use recovery::inspection::Recovered;
use write_ahead_log::WriteAheadLog;

/// The pause between two fsyncs with `--fsync everysec`.
const FSYNC_INTERVAL: Duration = Duration::from_secs(1);

/// How long dropping a [`Durability`] waits for a snapshot or an fsync to finish.
const DROP_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a graceful stop waits for a snapshot that it needs. Memory may have the only copy of
/// the data, so this is meant to be reached only by a disk that hangs.
const REWRITE_TIMEOUT: Duration = Duration::from_secs(600);

/// An open data directory. Dropping it ends its threads and unlocks the directory.
pub struct Durability {
    /// The write-ahead log.
    pub log: Arc<WriteAheadLog>,
    /// What recovery found at startup.
    pub recovered: Recovered,
    /// The file `node` as it was at startup. In a new directory, it holds a newly generated id.
    pub node_file: NodeFile,
    /// The threads `log-sync`, `compaction`, `disk-watch` and `shutdown`.
    threads: ThreadGroup,
    /// Keeps other processes out of the directory until [`Durability::close`].
    directory_lock: Mutex<Option<DirectoryLock>>,
    /// Set by [`Durability::start_compaction`].
    compactor: OnceLock<Arc<Compactor>>,
}

impl Durability {
    /// Creates the data directory if necessary, locks it, passes its records to `target`, and
    /// starts a new log segment.
    pub fn open(
        path: &Path,
        configuration: &Configuration,
        target: RecoveryTarget,
    ) -> Result<Self> {
        let in_directory = |error| data_directory_error(path, error);
        let (directory_lock, directory) =
            lock_and_read(path, configuration, target).map_err(in_directory)?;
        let opened = directory.repair_or_continue(target).map_err(in_directory)?;
        Durability::start(directory_lock, opened, configuration)
    }

    /// Takes over a directory that has been locked and opened, and starts its threads.
    pub(crate) fn start(
        directory_lock: DirectoryLock,
        opened: OpenedLog,
        configuration: &Configuration,
    ) -> Result<Self> {
        let OpenedLog { log, recovered, node_file } = opened;
        let durability = Durability {
            log: Arc::new(log),
            recovered,
            node_file,
            threads: ThreadGroup::default(),
            directory_lock: Mutex::new(Some(directory_lock)),
            compactor: OnceLock::new(),
        };

        let log = Arc::clone(&durability.log);
        let threads = durability.threads.clone();
        durability.threads.spawn("disk-watch", move || log.stalls.run(&threads))?;

        if configuration.fsync == FsyncPolicy::Everysec {
            let log = Arc::clone(&durability.log);
            let threads = durability.threads.clone();
            durability.threads.spawn("log-sync", move || fsync_periodically(&log, &threads))?;
        }
        Ok(durability)
    }

    /// Starts the `compaction` thread, which takes snapshots of `store`. In Raft mode, `hooks` adds
    /// the replica's state to each snapshot.
    pub fn start_compaction(
        &self,
        store: &Arc<KeyValueStore>,
        hooks: Option<Box<dyn SnapshotHooks>>,
    ) -> Result<()> {
        let compactor = Compactor::new(Arc::clone(&self.log), Arc::clone(store), hooks);
        let compactor = Arc::clone(self.compactor.get_or_init(|| Arc::new(compactor)));

        let threads = self.threads.clone();
        self.threads.spawn("compaction", move || compactor.run(&threads))?;
        Ok(())
    }

    /// Replaces the file `node`. The new contents are on disk when this returns.
    pub fn save_node_file(&self, node_file: &NodeFile) -> io::Result<()> {
        self.log.stalls.file_updates.watch(|| node_file.save(self.log.files.as_ref()))
    }

    /// Reads the file `seeds`.
    pub(crate) fn load_seeds_file(&self) -> SeedsFile {
        SeedsFile::load(self.log.files.as_ref(), self.node_file.node_id)
    }

    /// Replaces the file `seeds`. The new contents are on disk when this returns.
    pub(crate) fn save_seeds_file(&self, file: &SeedsFile) -> io::Result<()> {
        let own_id = self.node_file.node_id;
        self.log.stalls.file_updates.watch(|| file.save(self.log.files.as_ref(), own_id))
    }

    /// The directory's part in a graceful stop: calls [`WriteAheadLog::finish`], and waits up to
    /// `timeout` for it. If the log is read-only, or another program has removed a segment, this
    /// then writes the whole store to new files, which may take longer. If they do not fit, a log
    /// that has only lacked space resumes instead.
    ///
    /// Does nothing once [`Durability::close`] has been called.
    pub fn fsync_with_timeout(&self, timeout: Duration) -> Result<()> {
        if self.threads.is_cancelled() {
            return Ok(());
        }

        let end = self.log.end();
        let log = Arc::clone(&self.log);
        let compactor = self.compactor.get().cloned();
        let outcome = self.run_with_timeout(timeout, move || {
            let finished = log.finish();

            // An fsync of a removed file succeeds, so look at the files whatever the result is.
            let compactor_if_needed = compactor.filter(|compactor| compactor.needs_rewrite());
            (finished, compactor_if_needed)
        });

        match outcome {
            Some((finished, None)) => finished,
            Some((_, Some(compactor))) => self.rewrite(compactor),
            None if self.log.is_synced(end) => {
                warn!(
                    "the disk took longer than {timeout:?} to save the length of the log; no data \
                     is lost, but the next startup may be unable to verify that length"
                );
                Ok(())
            }
            None => Err(Error::Fatal(format!(
                "the disk took longer than {timeout:?} for the last fsync"
            ))),
        }
    }

    /// Runs [`Compactor::rewrite_and_finish`], with a timeout.
    fn rewrite(&self, compactor: Arc<Compactor>) -> Result<()> {
        info!("the files may lack data, so the stop waits for a snapshot; do not kill the process");

        let outcome =
            self.run_with_timeout(REWRITE_TIMEOUT, move || compactor.rewrite_and_finish());
        outcome.unwrap_or_else(|| {
            Err(Error::Fatal(format!("the last snapshot took longer than {REWRITE_TIMEOUT:?}")))
        })
    }

    /// Runs `job` in another thread, because a call to a failing disk may never return. Returns
    /// `None` after `timeout`. If no thread can be started, this thread runs it, without a timeout.
    fn run_with_timeout<T: Send + 'static>(
        &self,
        timeout: Duration,
        job: impl FnOnce() -> T + Clone + Send + 'static,
    ) -> Option<T> {
        let (sender, receiver) = bounded(1);
        let job_for_thread = job.clone();
        let spawned = self.threads.spawn("shutdown", move || {
            // After a timeout, the receiver is gone.
            let _ = sender.send(job_for_thread());
        });

        match spawned {
            Ok(_) => receiver.recv_timeout(timeout).ok(),
            Err(_) => Some(job()),
        }
    }

    /// Ends the directory's threads, and then unlocks it. Nothing may write to the log afterwards.
    ///
    /// If a thread is still running at `deadline`, this fails and the directory stays locked.
    pub fn close(&self, deadline: Instant) -> Result<()> {
        self.threads.join(deadline)?;
        *lock(&self.directory_lock) = None;
        Ok(())
    }
}

impl Drop for Durability {
    fn drop(&mut self) {
        if let Err(error) = self.close(Instant::now() + DROP_TIMEOUT) {
            warn!("unlocking the data directory, although {error}");
        }
    }
}

/// Creates a data directory if necessary, passes its records to `target`, and changes none of its
/// data. The directory is locked until the returned lock is dropped.
pub(crate) fn lock_and_read(
    path: &Path,
    configuration: &Configuration,
    target: RecoveryTarget,
) -> Result<(DirectoryLock, RecoveredDirectory)> {
    // Exceeding the file size limit should fail the write, not kill the process.
    ignore_sigxfsz();

    let policy = configuration.fsync;
    let directory_lock = directory_lock::create_and_lock(path, policy)?;
    let files = Arc::new(DiskFiles::guarded_by(path, directory_lock.owner()?, policy));
    let fsync_support = FsyncSupport::detect(path, &directory_lock.file, policy);

    let directory = RecoveredDirectory::read(files, fsync_support, configuration, target)?;
    Ok((directory_lock, directory))
}

/// Runs the `log-sync` thread until `threads` is cancelled.
fn fsync_periodically(log: &WriteAheadLog, threads: &ThreadGroup) {
    while threads.sleep(FSYNC_INTERVAL) {
        // A failing `fsync` logs the error and makes the log read-only. There is nothing to add.
        let _ = log.fsync();
    }
}

#[cfg(test)]
pub mod tests;
#[cfg(test)]
pub(crate) use tests::open_files;
