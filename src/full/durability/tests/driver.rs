//! A single-threaded stand-in for a node, which remembers what it has promised to its clients.

use std::io::ErrorKind;
use std::sync::atomic::Ordering;

use super::*;
use crate::command::operation::Change;
use crate::durability::recovery::inspection::total_segment_bytes;
use crate::durability::write_ahead_log::last_frame::LastFrameWitness;
use crate::store::expiry_update::VALUE_BYTES_MIN;

/// The random steps use this many keys.
const KEY_COUNT: u64 = 6;

/// About how many disk operations a compaction takes.
const COMPACTION_OPERATIONS: u64 = 24;

/// One write in the history of a [`Driver`].
#[derive(Clone)]
struct HistoryEntry {
    key: String,
    /// The new value as it appears in [`Values`], or `None` for a delete.
    value: Option<Vec<u8>>,
}

impl HistoryEntry {
    fn execute(&self, version: Version, store: &KeyValueStore, log: &WriteAheadLog) {
        let value = self.value.as_deref();
        let keep_tombstone = false;
        let append = |record: &[u8]| log.append(record);
        store.write(self.key.as_bytes(), value, keep_tombstone, |_| version, append);
    }
}

/// A store and a log on a simulated disk, with the history of all writes to them.
pub struct Driver {
    pub disk: ModelDisk,
    pub store: Arc<KeyValueStore>,
    pub log: Arc<WriteAheadLog>,
    policy: FsyncPolicy,
    /// The timestamp of the latest write.
    clock: Timestamp,
    history: Vec<HistoryEntry>,
    /// How many writes at the start of `history` must survive a power loss.
    promised: usize,
    /// How many deletes have raced with a snapshot that ended a full disk.
    pub deletes_while_resuming: usize,
    /// How often the log has resumed without a snapshot.
    pub resumptions: usize,
    /// How often it has tried that, and has found the disk still full.
    pub failed_resumptions: usize,
    /// What [`Self::random_write`] adds to the end of each value.
    pub padding: Vec<u8>,
}

impl Driver {
    /// Starts on a new, healthy disk.
    pub fn new(policy: FsyncPolicy) -> Self {
        Driver::start(ModelDisk::default(), policy).unwrap()
    }

    /// Starts on the given disk, which must be empty.
    pub fn start(disk: ModelDisk, policy: FsyncPolicy) -> Result<Self> {
        let (store, log) = open(&disk, &configuration(policy))?;
        Ok(Driver {
            disk,
            store: Arc::new(store),
            log: Arc::new(log),
            policy,
            clock: 0,
            history: Vec::new(),
            promised: 0,
            deletes_while_resuming: 0,
            resumptions: 0,
            failed_resumptions: 0,
            padding: Vec::new(),
        })
    }

    /// Sets a key, without committing.
    pub fn put(&mut self, key: &str, value: &[u8]) {
        self.write(key, Some(value));
    }

    /// Deletes a key, without committing.
    pub fn delete(&mut self, key: &str) {
        self.write(key, None);
    }

    fn write(&mut self, key: &str, value: Option<&[u8]>) {
        let version = self.next_version();
        let entry = HistoryEntry { key: key.into(), value: value.map(<[u8]>::to_vec) };
        entry.execute(version, &self.store, &self.log);
        self.history.push(entry);
    }

    /// Gives a key a new expiry time if it exists, without committing.
    pub fn update_expiry(&mut self, key: &str) {
        let version = self.next_version();

        // Any expiry time will do, as long as it differs from the previous one.
        let change = Change::Expiry(Some(version.time));
        let keep_tombstone = false;
        let append = |record: &[u8]| self.log.append(record);
        let outcome =
            self.store.change(key.as_bytes(), &change, keep_tombstone, |_| version, append);

        if outcome.won {
            let value = live_values(&self.store).remove(key);
            self.history.push(HistoryEntry { key: key.into(), value });
        }
    }

    fn next_version(&mut self) -> Version {
        self.clock += 1;
        Version { time: self.clock, origin: 1 }
    }

    /// Commits all writes. With `--fsync always`, they must survive a power loss from now on.
    pub fn persist(&mut self) -> Result<()> {
        self.log.persist(self.log.end())?;
        if self.policy == FsyncPolicy::Always {
            self.promise_all_writes();
        }
        Ok(())
    }

    /// Fsyncs all writes, which must survive a power loss from now on.
    pub fn fsync(&mut self) -> Result<()> {
        self.log.fsync()?;
        self.promise_all_writes();
        Ok(())
    }

    fn promise_all_writes(&mut self) {
        self.promised = self.history.len();
    }

    /// Replaces the log with a snapshot.
    pub fn compact(&self) -> Result<()> {
        snapshot::compact(&self.log, &self.store, None)
    }

    /// Simulates `kill -9` and a restart, and asserts that nothing is lost. All writes must have
    /// been committed.
    pub fn restart(&mut self) -> Result<()> {
        let (store, log) = open(&self.disk, &configuration(self.policy))?;
        assert_eq!(live_values(&store), live_values(&self.store), "kill -9 must lose nothing");
        self.store = Arc::new(store);
        self.log = Arc::new(log);

        // Recovery fsyncs what it has read, unless the disk fails.
        if !self.log.is_read_only() {
            self.promise_all_writes();
        }
        Ok(())
    }

    fn stop_and_restart(&mut self) -> Result<()> {
        self.log.finish()?;
        self.promise_all_writes();
        self.restart()
    }

    /// Takes one random action: an fsync, a compaction, a restart, or a few writes and a commit.
    pub fn random_step(&mut self, random: &mut Random) -> Result<()> {
        // If this failed, the compactor would wrongly report that a segment has been removed.
        let actual = total_segment_bytes(&self.disk, self.log.directory_id)?;
        let expected = self.log.stats.bytes.load(Ordering::Relaxed);
        assert!(actual >= expected, "the segments have {actual} bytes instead of {expected}");

        match random.below(20) {
            0 | 1 => self.fsync(),
            2 => self.compact(),
            3 => self.restart(),
            4 => self.stop_and_restart(),
            _ => {
                for _ in 0..=random.below(3) {
                    self.random_write(random);
                }
                self.persist()
            }
        }
    }

    /// Like [`Self::random_step`], but the disk may fail, and a write may race with a snapshot.
    pub fn random_step_with_races(&mut self, random: &mut Random) -> Result<()> {
        match random.below(10) {
            0 => {
                self.fail_disk(random);
                self.compact_during_write(random)?;
            }
            1 => self.compact_during_write(random)?,
            2 => self.fill_disk_and_resume(random)?,
            _ => self.random_step(random)?,
        }

        // The witness must never turn a torn write into a refusal.
        Ok(LastFrameWitness::default().update(&self.log)?)
    }

    /// Lets a full disk come and go a few times. Meanwhile the node keeps writing, and tries both
    /// ways to end the failure. It takes a snapshot in the end only if it cannot resume.
    pub fn fill_disk_and_resume(&mut self, random: &mut Random) -> Result<()> {
        if random.one_in(4) {
            self.disk.set_faults(Faults { free_bytes: Some(0), ..Faults::default() });
            self.restart()?;
        }

        for _ in 0..=random.below(3) {
            let free_bytes = Some(random.below(200) as usize);
            self.disk.set_faults(Faults { free_bytes, ..Faults::default() });
            self.random_write(random);
            let _ = self.persist();

            if random.one_in(3) {
                self.compact_with_one_failure(random);
            } else if self.log.backlog_bytes().is_some() && self.log.resume_if_intact().is_err() {
                self.failed_resumptions += 1;
            }
        }

        self.disk.set_faults(Faults::default());
        if self.log.backlog_bytes().is_some() {
            self.log.resume_if_intact()?;
            if !self.log.is_read_only() {
                self.resumptions += 1;

                // Clients may read the keys that were in doubt from now on.
                self.promise_all_writes();
            }
        }
        if self.log.is_read_only() {
            self.compact()?;
        }

        self.random_write(random);
        self.fsync()
    }

    /// Takes a snapshot on a disk that is full during only one of its operations.
    fn compact_with_one_failure(&self, random: &mut Random) {
        self.disk.set_faults(Faults::default());
        self.disk.fail_once_after(random.below(COMPACTION_OPERATIONS), ErrorKind::StorageFull);
        let _ = self.compact();
        self.disk.cancel_failures();
    }

    /// Keeps writing while the disk is full or cannot fsync, and then repairs the disk.
    fn fail_disk(&mut self, random: &mut Random) {
        let faults = if random.one_in(3) {
            Faults { fsync_fails: true, ..Faults::default() }
        } else {
            Faults { free_bytes: Some(random.below(50) as usize), ..Faults::default() }
        };
        self.disk.set_faults(faults);

        // Whatever succeeds in spite of the fault still counts as a promise.
        for _ in 0..=random.below(3) {
            self.random_write(random);
            let _ = self.persist();
        }
        let _ = self.fsync();
        if random.one_in(3) {
            let _ = self.compact();
        }

        self.disk.set_faults(Faults::default());
    }

    /// Replaces the log with a snapshot, while a client writes at a random point of that work.
    /// The client commits its write afterwards.
    fn compact_during_write(&mut self, random: &mut Random) -> Result<()> {
        let version = self.next_version();
        let key = format!("key{}", random.below(KEY_COUNT));
        let value = format!("value {}", self.clock).into_bytes();
        let is_delete = !random.one_in(3);
        let deletes_value = is_delete && self.store.version(key.as_bytes()).is_some();
        let entry = HistoryEntry { key, value: if is_delete { None } else { Some(value) } };
        self.history.push(entry.clone());

        let store = Arc::clone(&self.store);
        let log = Arc::clone(&self.log);
        let operations = self.disk.operation_count() + random.below(COMPACTION_OPERATIONS);
        self.disk.interrupt_after(operations, move || entry.execute(version, &store, &log));

        let was_disk_full = self.log.is_disk_full();
        let result = self.compact();
        if let Some(write) = self.disk.cancel_interruption() {
            // The compaction ended before the chosen point, but the history already has the write.
            write();
        } else if was_disk_full && deletes_value {
            self.deletes_while_resuming += 1;
        }

        result?;
        self.persist()
    }

    /// Sets or deletes one of a few keys, or updates its expiry, without committing.
    pub fn random_write(&mut self, random: &mut Random) {
        let key = format!("key{}", random.below(KEY_COUNT));
        if random.one_in(3) {
            self.update_expiry(&key);
            return;
        }

        // Make half of the values long enough that a new expiry is logged without the value.
        let mut value = format!("value {} ", self.clock).into_bytes();
        let min_len = if random.one_in(2) { VALUE_BYTES_MIN } else { value.len() };
        value.resize(min_len + random.below(100) as usize, b'.');
        value.extend_from_slice(&self.padding);

        if random.below(4) == 0 {
            self.delete(&key);
        } else {
            self.put(&key, &value);
        }
    }

    /// Returns the values that the store had after the first `count` writes.
    fn values_after(&self, count: usize) -> Values {
        let mut values = Values::new();
        for HistoryEntry { key, value } in &self.history[..count] {
            match value {
                Some(value) => values.insert(key.clone(), value.clone()),
                None => values.remove(key),
            };
        }
        values
    }

    /// Checks the outcome of a recovery. It must have succeeded, and must reflect a prefix of the
    /// history that includes all promised writes.
    pub fn verify_recovery(&self, recovered: &Result<Values>) -> Result<(), String> {
        let values = recovered.as_ref().map_err(|error| format!("recovery failed: {error}"))?;

        let allowed_counts = self.promised..=self.history.len();
        if allowed_counts.clone().any(|count| self.values_after(count) == *values) {
            return Ok(());
        }
        Err(format!("{values:?} is not the state after any of {allowed_counts:?} writes"))
    }
}

/// The state of a log after a commit.
pub struct Checkpoint {
    /// The length of [`FIRST_LOG`], which is where the commit's frame ends.
    pub log_len: usize,
    /// The values in the store.
    pub values: Values,
}

impl Checkpoint {
    /// Commits the driver's writes as one frame, and captures the resulting state.
    pub fn persist(driver: &mut Driver) -> Self {
        driver.persist().unwrap();
        Checkpoint {
            log_len: driver.disk.contents(FIRST_LOG).len(),
            values: live_values(&driver.store),
        }
    }
}

/// A log segment with several frames and every kind of record.
pub struct ExampleLog {
    /// The driver that wrote [`FIRST_LOG`].
    pub driver: Driver,
    /// The state of the empty log, followed by the state after each frame.
    pub checkpoints: Vec<Checkpoint>,
}

impl ExampleLog {
    pub fn new(policy: FsyncPolicy) -> Self {
        let mut driver = Driver::new(policy);
        let mut checkpoints = vec![Checkpoint::persist(&mut driver)];

        for i in 0..3u8 {
            driver.put("key", &[i; 5]);
            driver.put(&format!("other{i}"), b"");
            checkpoints.push(Checkpoint::persist(&mut driver));
        }
        driver.delete("key");
        checkpoints.push(Checkpoint::persist(&mut driver));

        // A value that contains real frames with the right salt: a copy of the log so far.
        let log_copy = driver.disk.contents(FIRST_LOG);
        driver.put("frames", &log_copy);
        checkpoints.push(Checkpoint::persist(&mut driver));

        driver.put("long", &[b'.'; VALUE_BYTES_MIN]);
        checkpoints.push(Checkpoint::persist(&mut driver));
        for _ in 0..2 {
            driver.update_expiry("long");
            checkpoints.push(Checkpoint::persist(&mut driver));
        }

        driver.put("last", b"value");
        checkpoints.push(Checkpoint::persist(&mut driver));
        ExampleLog { driver, checkpoints }
    }

    /// Returns the contents of the log segment.
    pub fn bytes(&self) -> Vec<u8> {
        self.driver.disk.contents(FIRST_LOG)
    }

    /// Returns the values after the last frame.
    pub fn final_values(&self) -> Values {
        self.checkpoints.last().unwrap().values.clone()
    }

    /// Returns the offset of the second frame, which is the only one that writes the key `other1`.
    pub fn second_frame_offset(&self) -> usize {
        self.checkpoints[1].log_len
    }

    pub fn last_frame_offset(&self) -> usize {
        self.checkpoints[self.checkpoints.len() - 2].log_len
    }

    /// Returns the contents of the log segment with one bit flipped in the second frame's records.
    pub fn bytes_with_corrupt_second_frame(&self) -> Vec<u8> {
        let mut bytes = self.bytes();
        bytes[self.second_frame_offset() + 20] ^= 1;
        bytes
    }
}
