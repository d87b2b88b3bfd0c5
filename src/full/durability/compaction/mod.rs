//! Compaction: the thread that decides when to replace the log with a [snapshot].
//!
//! A store holds 100 MiB, and its clients keep overwriting the same keys. A snapshot after every
//! few writes would copy those 100 MiB again and again, while no snapshot at all would let the log
//! fill the disk. The compactor waits until the files are twice the size of the live data. Each
//! snapshot then discards at least as many bytes as it writes, which bounds *write amplification*.
//!
//! It takes a snapshot sooner in three cases:
//!
//! - The log is read-only, and [`outage`] decides that a snapshot would help.
//! - Raft needs one to finish a state transfer.
//! - The disk is too full to reserve space for a later snapshot.
//!
//! A snapshot that can wait is *put off* while the disk has no room for it. The attempt would only
//! take the log's space, and fail.
//!
//! The same thread also watches for segments that another program removes. A graceful stop cannot
//! wait for the next such check, so it makes [one of its own](Compactor::needs_rewrite). In
//! eventual mode, the thread also keeps a
//! [witness for the last frame](crate::durability::write_ahead_log::last_frame).
//!
//! Read [`snapshot`] first, and then [`Compactor::run`].

pub mod outage;
pub mod snapshot;

use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use log::warn;

use self::outage::Outage;
use self::snapshot::SnapshotHooks;
use crate::base::error::{Error, Result};
use crate::base::locks::lock;
use crate::base::thread_group::ThreadGroup;
use crate::durability::disk::files::{MIB, describe_with_advice, is_out_of_space};
use crate::durability::disk::reserve::{self, estimate_snapshot_bytes};
use crate::durability::format::segment::RAFT_HEADER_BYTES;
use crate::durability::recovery::inspection::total_segment_bytes;
use crate::durability::write_ahead_log::WriteAheadLog;
use crate::durability::write_ahead_log::last_frame::LastFrameWitness;
use crate::store::KeyValueStore;

/// Files up to this total size are not worth compacting while the disk has space, because recovery
/// reads them in less than a second.
const COMPACTION_THRESHOLD_BYTES: u64 = 64 * MIB;
/// No space is reserved while the files are at most this large.
const RESERVATION_THRESHOLD_BYTES: u64 = MIB;

/// How often the compactor checks whether a snapshot is due.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How often the compactor checks that the segments still exist. If one is removed and the process
/// crashes before the next check, its records are lost.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a failed snapshot if the node is waiting for one, because each attempt may write
/// the whole store. It is also the pause while a snapshot is put off: if the disk gets room for it,
/// the snapshot must take that room before the growing log does.
const SHORT_RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The pause after any other failed snapshot. It is longer because each attempt rotates the log,
/// and so leaves another small segment behind.
const LONG_RETRY_PAUSE: Duration = Duration::from_secs(60);

/// What the `compaction` thread remembers from one turn to the next.
#[derive(Default)]
pub(in crate::durability) struct History {
    /// `None` if the latest attempt has succeeded.
    last_failure: Option<FailedAttempt>,
    /// The total size of the segments at the latest reservation.
    file_bytes_at_reservation: u64,
    outage: Option<Outage>,
}

struct FailedAttempt {
    ended_at: Instant,
    /// Whether the disk then said that it had no room for a snapshot.
    is_put_off: bool,
}

/// What the `compaction` thread works on.
pub struct Compactor {
    /// The log to compact.
    pub log: Arc<WriteAheadLog>,
    /// The store whose changes the log records.
    pub store: Arc<KeyValueStore>,
    /// Raft's part in a snapshot, or `None` in eventual mode.
    hooks: Option<Box<dyn SnapshotHooks>>,
    /// Held while a thread changes the snapshot or the reserve, or acts on a check of the files.
    turn: Mutex<()>,
}

impl Compactor {
    /// Creates a compactor, without starting its thread.
    pub fn new(
        log: Arc<WriteAheadLog>,
        store: Arc<KeyValueStore>,
        hooks: Option<Box<dyn SnapshotHooks>>,
    ) -> Self {
        Compactor { log, store, hooks, turn: Mutex::default() }
    }

    /// Runs the thread until `threads` is cancelled.
    pub fn run(&self, threads: &ThreadGroup) {
        let mut checked_at = Instant::now();
        let mut history = History::default();
        let mut witness = LastFrameWitness::default();

        // The directory may have been copied while the node was stopped. If there is no space for a
        // second reserve, the reservations below try again.
        let _ = reserve::replace_if_shared(self.log.files.as_ref());

        while threads.sleep(POLL_INTERVAL) {
            // Durability does not depend on the witness, and the next turn tries again.
            let _ = witness.update(&self.log);

            let _turn = lock(&self.turn);
            if checked_at.elapsed() >= CHECK_INTERVAL {
                checked_at = Instant::now();
                self.check_files();
            }
            self.compact_if_due(&mut history, Instant::now());
        }
    }

    /// One turn of the thread: takes a snapshot, or tries to end an [`Outage`], if it is time to.
    pub(in crate::durability) fn compact_if_due(&self, history: &mut History, now: Instant) {
        let is_urgent = self.is_snapshot_urgent();
        if let Some(FailedAttempt { ended_at, is_put_off }) = history.last_failure {
            let pause = if is_urgent || is_put_off { SHORT_RETRY_PAUSE } else { LONG_RETRY_PAUSE };
            if now < ended_at + pause {
                return;
            }
        }
        if !is_urgent && !self.reserve_and_check_if_due(&mut history.file_bytes_at_reservation) {
            return;
        }

        let result = if self.log.is_read_only() {
            history.outage.get_or_insert_with(|| Outage::begin(&self.log)).try_to_end(self)
        } else {
            self.compact().inspect_err(|error| {
                // Log only the first of a series of failures.
                if history.last_failure.is_none() {
                    let mib = estimate_snapshot_bytes(self.live_bytes()).div_ceil(MIB);
                    warn_of_failure("write a snapshot", error, &format!("it needs {mib} MiB"));
                }
            })
        };
        if result.is_ok() {
            *history = History::default();
            return;
        }

        // A log can resume although its snapshot has failed.
        if !self.log.is_read_only() {
            history.outage = None;
        }
        let is_put_off = self.check_snapshot_fits().is_err();
        history.last_failure = Some(FailedAttempt { ended_at: Instant::now(), is_put_off });
    }

    /// Returns the size of the *live data*: the records that a snapshot would have now.
    pub(in crate::durability) fn live_bytes(&self) -> u64 {
        let size = self.store.size();

        // Raft wraps each record of the store. With short keys and values, that adds over a tenth.
        let record_count = size.keys + size.tombstones;
        let header_bytes = if self.log.kind.is_raft() { RAFT_HEADER_BYTES } else { 0 };

        let prefix_bytes = self.hooks.as_ref().map_or(0, |hooks| hooks.prefix_bytes());
        prefix_bytes + size.bytes + (record_count * header_bytes) as u64
    }

    /// Returns whether a snapshot cannot wait: the log is read-only, or Raft needs one to continue.
    fn is_snapshot_urgent(&self) -> bool {
        self.log.is_read_only() || self.hooks.as_ref().is_some_and(|hooks| hooks.needs_snapshot())
    }

    /// Takes a snapshot, and reports its progress and outcome in the log's statistics.
    pub(super) fn compact(&self) -> Result<()> {
        let stats = &self.log.stats;
        stats.is_compacting.store(true, Ordering::Relaxed);

        let result = self
            .check_snapshot_fits()
            .and_then(|()| snapshot::compact(&self.log, &self.store, self.hooks.as_deref()));

        stats.is_compacting.store(false, Ordering::Relaxed);
        stats.last_compaction_failed.store(result.is_err(), Ordering::Relaxed);
        result
    }

    /// Fails if a snapshot that can wait would only take the log's space. An urgent one is always
    /// tried, because a file system that compresses may have more room than it says.
    fn check_snapshot_fits(&self) -> Result<()> {
        if self.is_snapshot_urgent() {
            return Ok(());
        }

        let files = self.log.files.as_ref();
        let missing_bytes = self.live_bytes().saturating_sub(reserve::file_bytes(files)?);
        Ok(files.check_space(missing_bytes)?)
    }

    /// Reserves space for the next snapshot if necessary, and returns whether to take it now.
    ///
    /// `file_bytes_at_reservation` is the total size of the segments at the latest reservation.
    fn reserve_and_check_if_due(&self, file_bytes_at_reservation: &mut u64) -> bool {
        let file_bytes = self.log.stats.bytes.load(Ordering::Relaxed);
        if file_bytes <= RESERVATION_THRESHOLD_BYTES {
            return false;
        }

        // A snapshot is due at twice the live data. Prepare for it from one and a half times on.
        let live_bytes = self.live_bytes();
        let is_snapshot_near = file_bytes > live_bytes + live_bytes / 2;

        if !is_snapshot_near {
            // A snapshot would free little, but the disk may fill up with live data. The operator
            // then has to delete keys, and the snapshot of the rest needs space. So reserve enough
            // for half of the data, and do it again whenever the files have grown by half.
            if file_bytes > *file_bytes_at_reservation + *file_bytes_at_reservation / 2 {
                *file_bytes_at_reservation = file_bytes;
                let _ = self.reserve_space_for(live_bytes / 2);
            }
            return false;
        }

        // If the space cannot be reserved, take the snapshot now, before the log uses up the rest.
        *file_bytes_at_reservation = file_bytes;
        let is_short_of_space = self.reserve_space_for(live_bytes).is_err();
        is_short_of_space || file_bytes > COMPACTION_THRESHOLD_BYTES.max(2 * live_bytes)
    }

    /// Reserves enough space for a snapshot of `store_bytes` of records.
    fn reserve_space_for(&self, store_bytes: u64) -> io::Result<()> {
        reserve::extend(self.log.files.as_ref(), estimate_snapshot_bytes(store_bytes))
    }

    /// Returns whether the store may have data that the files lack, although the log has been told
    /// to fsync. This does not wait for a snapshot in progress, which can cause a false alarm.
    pub(super) fn needs_rewrite(&self) -> bool {
        self.log.is_read_only() || self.check_files_are_intact().is_err()
    }

    /// Ends a graceful stop that [needs a rewrite](Self::needs_rewrite): puts the whole store on
    /// disk, unless the alarm was false or a snapshot in progress does so. If that snapshot fails,
    /// an intact log writes its backlog instead.
    pub(super) fn rewrite_and_finish(&self) -> Result<()> {
        let _turn = lock(&self.turn);
        self.check_files();

        // Try the snapshot first, because a backlog that does not fit would take its space.
        if let Some(reason) = self.log.read_only_reason()
            && let Err(error) = self.compact()
        {
            // A node that is stopping needs no space for a reserve, so the backlog may take any
            // room. Ask the log for the outcome: `Ok` can also mean that it was not intact.
            let _ = self.resume_log();
            if self.log.is_read_only() {
                let message = format!("{reason}. A last snapshot has failed too: {error}");
                return Err(Error::Fatal(message));
            }
        }
        self.log.finish()
    }

    /// Lets an intact log continue without a snapshot. Any other log stays read-only.
    fn resume_log(&self) -> Result<()> {
        // An operator may have made the room by removing a segment.
        self.check_files();
        self.log.resume_if_intact()
    }

    /// Makes the log read-only if its files are not intact. The store still has all records, and
    /// the next snapshot puts them back on disk.
    pub(super) fn check_files(&self) {
        if let Err(error) = self.check_files_are_intact() {
            self.log.fail_files_lost(&error);
        }
    }

    /// Fails if another program has moved the directory, or has removed, emptied or replaced a
    /// segment. Writes to a removed file still succeed, so the log itself would never notice.
    fn check_files_are_intact(&self) -> io::Result<()> {
        let log = &self.log;

        // The log may grow or lose its preallocated zeros while the files are being measured.
        // Expect the smaller of its sizes before and after, or the files could seem too short.
        let bytes_before = log.stats.bytes.load(Ordering::SeqCst);
        let actual_bytes = total_segment_bytes(log.files.as_ref(), log.directory_id);
        let expected_bytes = bytes_before.min(log.stats.bytes.load(Ordering::SeqCst));

        // An error is no proof of a loss: the process may just be out of file descriptors.
        let are_bytes_missing = actual_bytes.is_ok_and(|actual| actual < expected_bytes);
        let is_segment_lost = are_bytes_missing || log.is_current_segment_lost();

        // Ask this last, so that a directory which has just been moved gets the right message.
        log.files.check_owner()?;

        // A log that waits for a snapshot no longer relies on its files, but an intact one does.
        let relies_on_files = !log.is_read_only() || log.backlog_bytes().is_some();
        if is_segment_lost && relies_on_files {
            return Err(io::Error::other(
                "a log or a snapshot was removed, emptied or replaced while this server was using \
                 it; look for a program that changes the data directory, such as a job that cleans \
                 up *.log",
            ));
        }
        Ok(())
    }
}

/// Returns whether free space could cure `error`.
fn is_lack_of_space(error: &Error) -> bool {
    matches!(error, Error::Io(cause) if is_out_of_space(cause))
}

/// Logs that `action` has failed, and what to do. `demand` says how much space is needed, and is
/// left out unless space is the problem: no free space brings a removed directory back.
fn warn_of_failure(action: &str, error: &Error, demand: &str) {
    let description = match error {
        _ if is_lack_of_space(error) => format!(
            "{error}; {demand} of free space in the data directory, and free inodes (check df -i)"
        ),
        Error::Io(cause) => describe_with_advice(cause),
        _ => error.to_string(),
    };
    warn!("cannot {action}: {description}; retrying automatically");
}
