//! A simulated disk that can lose power, run out of space, and fail any operation.
//!
//! For every file and every name, the model keeps two versions: what a running process sees, and
//! what has been fsynced. [`ModelDisk::after_power_loss`] mixes the two at random, in any way that
//! the assumptions in [`crate::durability::disk::files`] allow:
//!
//! - Each page of a file has either its current or its fsynced contents.
//! - A file's length is anywhere between its current and its fsynced length.
//! - Each name is either as it is now or as it was at the last fsync of the directory.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, Cursor, ErrorKind, Read};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;
use std::time::Duration;

use crate::base::random::Random;
use crate::durability::disk::files::{AppendFile, FileLayer, FileReader};
use crate::durability::format::segment::FRAME_HEADER_BYTES;

/// Much smaller than a real page, so that even a short frame can be torn.
const PAGE_BYTES: usize = 32;

/// The operating system's number for this error, which has no [`ErrorKind`].
const TOO_MANY_OPEN_FILES: i32 = if cfg!(windows) { 4 } else { 24 };

/// The contents of a directory, by file name.
pub type FileContents = BTreeMap<String, Vec<u8>>;

/// An index into [`DiskState::inodes`].
type InodeNumber = usize;

/// A handle to a simulated disk with one directory. Clones share the same disk.
#[derive(Clone, Debug, Default)]
pub struct ModelDisk(Arc<Mutex<DiskState>>);

/// The ways in which the disk misbehaves. The default is a healthy disk.
#[derive(Clone, Copy, Debug, Default)]
pub struct Faults {
    /// An fsync of a file succeeds without storing anything.
    pub fsync_skipped: bool,
    /// An fsync of a file fails.
    pub fsync_fails: bool,
    /// An fsync of a file returns late, which lets other threads write in the meantime.
    pub fsync_slow: bool,
    /// An fsync of a file blocks until this fault is removed.
    pub fsync_hangs: bool,
    /// A write blocks until this fault is removed.
    pub write_hangs: bool,
    /// No file can be created, as in a directory without write permission.
    pub create_denied: bool,
    /// No file can be opened for reading, because the process has no free file descriptor.
    pub out_of_descriptors: bool,
    /// How many more bytes fit on the disk. `None` means no limit.
    pub free_bytes: Option<usize>,
    /// A node can ask for `free_bytes`, as on Linux. It cannot ask for a quota.
    pub reports_free_bytes: bool,
    /// A write beyond `free_bytes` says that its file is too large, and not that the disk is full.
    pub limits_file_size: bool,
}

#[derive(Debug, Default)]
struct DiskState {
    /// All files that have ever existed. A removed file stays, since its name may come back.
    inodes: Vec<Inode>,
    /// The directory as a running process sees it.
    names: BTreeMap<String, InodeNumber>,
    /// The directory as of its last fsync.
    durable_names: BTreeMap<String, InodeNumber>,
    /// The number of operations so far, not counting reads.
    operation_count: u64,
    /// How many operations complete before the power fails.
    power_cut_after: Option<u64>,
    /// The errors of single operations, by the number of operations before each.
    failures: BTreeMap<u64, io::Error>,
    /// How many reads succeed before one fails.
    reads_before_failure: Option<u64>,
    faults: Faults,
    /// See [`ModelDisk::lose_a_page_when_full`].
    page_to_lose: Option<usize>,
    interruption: Option<Interruption>,
    after_listing: Option<Interruption>,
    before_read: Option<Interruption>,
}

/// What another thread does while the disk is busy.
struct Interruption {
    /// How many operations complete first.
    after_operations: u64,
    action: Box<dyn FnOnce() + Send>,
}

impl fmt::Debug for Interruption {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        write!(formatter, "an interruption after {} operations", self.after_operations)
    }
}

#[derive(Clone, Debug, Default)]
struct Inode {
    /// The contents that a running process sees.
    cached: Vec<u8>,
    /// The contents as of the last successful fsync.
    durable: Vec<u8>,
    /// After a failed fsync the pages count as clean, so later fsyncs no longer store them.
    has_failed_fsync: bool,
    /// How many bytes can be appended without using free space.
    reserved_bytes: usize,
}

/// The state of the power supply during one operation.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Power {
    On,
    /// The power fails during this operation. A change still reaches the page cache, but the
    /// caller gets an error. An fsync has no effect.
    Failing,
    Off,
}

impl Power {
    /// Returns what the caller of the operation is told.
    fn to_result(self) -> io::Result<()> {
        match self {
            Power::On => Ok(()),
            Power::Failing | Power::Off => Err(io::Error::other("the power has failed")),
        }
    }
}

impl ModelDisk {
    /// Creates a disk on which the given files are durable.
    pub fn with_files(files: &[(&str, &[u8])]) -> Self {
        let disk = ModelDisk::default();
        for (name, bytes) in files {
            let file = disk.create(name).unwrap();
            file.append(bytes).unwrap();
            file.fsync().unwrap();
        }
        disk.fsync_directory().unwrap();

        disk.state().operation_count = 0;
        disk
    }

    /// Like [`Self::with_files`], for files that came from [`Self::all_contents`].
    pub fn with_contents(contents: &FileContents) -> Self {
        let files: Vec<(&str, &[u8])> =
            contents.iter().map(|(name, bytes)| (name.as_str(), bytes.as_slice())).collect();
        ModelDisk::with_files(&files)
    }

    /// Returns the disk's faults.
    pub fn faults(&self) -> Faults {
        self.state().faults
    }

    /// Replaces the disk's faults.
    pub fn set_faults(&self, faults: Faults) {
        self.state().faults = faults;
    }

    /// Makes the disk behave like NFS: from now on, a write that finds no space also loses a page
    /// that earlier writes to its file have changed since the last fsync. `choice` selects it.
    pub fn lose_a_page_when_full(&self, choice: usize) {
        self.state().page_to_lose = Some(choice);
    }

    /// Blocks for as long as `hangs` is true of the disk's faults.
    fn wait_while(&self, hangs: impl Fn(&Faults) -> bool) {
        while hangs(&self.state().faults) {
            thread::sleep(Duration::from_millis(1));
        }
    }

    /// Returns the number of operations so far, not counting reads.
    pub fn operation_count(&self) -> u64 {
        self.state().operation_count
    }

    /// Makes the power fail during the next operation after the count has reached `operations`.
    pub fn cut_power_after(&self, operations: u64) {
        self.state().power_cut_after = Some(operations);
    }

    /// Lets `operations` more operations pass, and makes the next one fail without an effect. The
    /// disk works again afterwards.
    pub fn fail_once_after(&self, operations: u64, error: impl Into<io::Error>) {
        let mut state = self.state();
        let count = state.operation_count + operations;
        state.failures.insert(count, error.into());
    }

    /// Cancels the failures of [`Self::fail_once_after`] that are still to come.
    pub fn cancel_failures(&self) {
        self.state().failures.clear();
    }

    /// Lets `reads` more reads pass, and makes the next one fail. Opening a file counts as a read,
    /// and so do every few bytes of it. The disk works again afterwards.
    pub fn fail_read_once_after(&self, reads: u64) {
        self.state().reads_before_failure = Some(reads);
    }

    /// Returns whether an operation or a read that was chosen to fail once is still to come.
    pub fn has_pending_failure(&self) -> bool {
        let state = self.state();
        !state.failures.is_empty() || state.reads_before_failure.is_some()
    }

    /// Calls `action` at the start of the next operation after the count has reached `operations`.
    /// This puts the work of a second thread at an exact point. `action` must not use the disk.
    pub fn interrupt_after(&self, operations: u64, action: impl FnOnce() + Send + 'static) {
        let interruption = Interruption { after_operations: operations, action: Box::new(action) };
        self.state().interruption = Some(interruption);
    }

    /// Calls `action` at the end of the next listing of the directory, which is then outdated when
    /// its caller gets it. Unlike that of [`Self::interrupt_after`], this action may use the disk.
    pub fn interrupt_next_listing(&self, action: impl FnOnce() + Send + 'static) {
        let interruption = Interruption { after_operations: 0, action: Box::new(action) };
        self.state().after_listing = Some(interruption);
    }

    /// Calls `action` once `reads` files have been opened for reading, just before the next one is.
    /// This action may use the disk too.
    pub fn interrupt_after_reads(&self, reads: u64, action: impl FnOnce() + Send + 'static) {
        let interruption = Interruption { after_operations: reads, action: Box::new(action) };
        self.state().before_read = Some(interruption);
    }

    /// Cancels the action of [`Self::interrupt_after`] and returns it, unless it has already run.
    pub fn cancel_interruption(&self) -> Option<Box<dyn FnOnce() + Send>> {
        self.state().interruption.take().map(|interruption| interruption.action)
    }

    /// Returns the contents of a file as a running process sees them.
    pub fn contents(&self, name: &str) -> Vec<u8> {
        let state = self.state();
        state.inodes[state.names[name]].cached.clone()
    }

    /// Returns the contents of all files as a running process sees them.
    pub fn all_contents(&self) -> FileContents {
        let mut files = FileContents::new();
        for name in self.names().unwrap() {
            let bytes = self.contents(&name);
            files.insert(name, bytes);
        }
        files
    }

    /// Returns a new, healthy disk with one possible outcome of losing power now.
    pub fn after_power_loss(&self, random: &mut Random) -> ModelDisk {
        let state = self.state();
        let survivors: Vec<Vec<u8>> =
            state.inodes.iter().map(|inode| inode.after_power_loss(random)).collect();

        let mut files = FileContents::new();
        for name in state.names.keys().chain(state.durable_names.keys()) {
            let directory = if random.one_in(2) { &state.names } else { &state.durable_names };
            if let Some(&inode) = directory.get(name) {
                files.insert(name.clone(), survivors[inode].clone());
            }
        }
        ModelDisk::with_contents(&files)
    }

    /// Returns the disk that a restart would find if the cut had only killed the process. All
    /// changes up to the cut are visible, but a power loss can still undo those without an fsync.
    pub fn after_kill(&self) -> ModelDisk {
        let state = self.state();
        let copy = DiskState {
            inodes: state.inodes.clone(),
            names: state.names.clone(),
            durable_names: state.durable_names.clone(),
            ..DiskState::default()
        };
        ModelDisk(Arc::new(Mutex::new(copy)))
    }

    /// Returns `count` outcomes of [`Self::after_power_loss`], and that of [`Self::after_kill`].
    pub fn after_crashes(&self, count: usize, random: &mut Random) -> Vec<ModelDisk> {
        let mut disks: Vec<ModelDisk> = (0..count).map(|_| self.after_power_loss(random)).collect();
        disks.push(self.after_kill());
        disks
    }

    fn state(&self) -> MutexGuard<'_, DiskState> {
        self.0.lock().unwrap()
    }

    fn open_at(&self, inode: InodeNumber, offset: usize) -> ModelFile {
        ModelFile { disk: self.clone(), inode, offset: Mutex::new(offset) }
    }
}

impl Inode {
    /// Gives one of the changed pages among the first `len` bytes its fsynced contents back.
    fn lose_dirty_page(&mut self, choice: usize, len: usize) {
        let mut on_disk = self.durable.clone();
        on_disk.resize(len, 0);

        let pages = self.cached[..len].chunks_mut(PAGE_BYTES).zip(on_disk.chunks(PAGE_BYTES));
        let mut dirty_pages: Vec<_> = pages.filter(|(cached, durable)| cached != durable).collect();
        if let Some(index) = choice.checked_rem(dirty_pages.len()) {
            let (cached, durable) = &mut dirty_pages[index];
            cached.copy_from_slice(durable);
        }
    }

    /// Returns one possible version of the contents after a power loss.
    fn after_power_loss(&self, random: &mut Random) -> Vec<u8> {
        let min_len = self.durable.len().min(self.cached.len());
        let max_len = self.durable.len().max(self.cached.len());

        let truncated = &self.durable[min_len..];
        assert!(truncated.iter().all(|byte| *byte == 0), "only zeros are truncated without fsync");
        let mut cached = self.cached.clone();
        cached.resize(max_len, 0);

        // Favor the extremes, which a uniform choice would rarely hit.
        let len = match random.below(4) {
            0 => min_len,
            1 => max_len,
            _ => min_len + random.below((max_len - min_len + 1) as u64) as usize,
        };
        let all_pages_survive = random.below(4) == 0;

        let mut bytes = self.durable.clone();
        bytes.resize(len, 0);
        for start in (0..len).step_by(PAGE_BYTES) {
            if all_pages_survive || random.one_in(2) {
                let end = len.min(start + PAGE_BYTES);
                bytes[start..end].copy_from_slice(&cached[start..end]);
            }
        }
        bytes
    }
}

impl DiskState {
    /// Counts an operation, and returns whether there is power for it, unless it is to fail.
    fn begin_operation(&mut self) -> io::Result<Power> {
        let count = self.operation_count;
        if let Some(due) = self.interruption.take_if(|next| next.after_operations <= count) {
            (due.action)();
        }

        let had_power = self.has_power();
        self.operation_count += 1;

        if let Some(error) = self.failures.remove(&count) {
            Err(error)
        } else if self.has_power() {
            Ok(Power::On)
        } else if had_power {
            Ok(Power::Failing)
        } else {
            Ok(Power::Off)
        }
    }

    /// Counts a read, and returns an error if it is the one to fail.
    fn begin_read(&mut self) -> io::Result<()> {
        match self.reads_before_failure {
            None => Ok(()),
            Some(0) => {
                self.reads_before_failure = None;
                Err(io::Error::other("simulated read failure"))
            }
            Some(reads) => {
                self.reads_before_failure = Some(reads - 1);
                Ok(())
            }
        }
    }

    fn has_power(&self) -> bool {
        self.power_cut_after.is_none_or(|limit| self.operation_count <= limit)
    }

    fn look_up(&self, name: &str) -> io::Result<InodeNumber> {
        self.names.get(name).copied().ok_or(ErrorKind::NotFound.into())
    }
}

fn fsync_error() -> io::Error {
    io::Error::other("simulated fsync failure")
}

impl FileLayer for ModelDisk {
    fn names(&self) -> io::Result<Vec<String>> {
        let names = self.state().names.keys().cloned().collect();

        let interruption = self.state().after_listing.take();
        if let Some(interruption) = interruption {
            (interruption.action)();
        }
        Ok(names)
    }

    fn read(&self, name: &str, offset: u64) -> io::Result<FileReader> {
        let interruption = self.state().before_read.take();
        if let Some(mut interruption) = interruption {
            if interruption.after_operations == 0 {
                (interruption.action)();
            } else {
                interruption.after_operations -= 1;
                self.state().before_read = Some(interruption);
            }
        }

        let mut state = self.state();
        if state.faults.out_of_descriptors {
            return Err(io::Error::from_raw_os_error(TOO_MANY_OPEN_FILES));
        }
        state.begin_read()?;
        let bytes = state.inodes[state.look_up(name)?].cached.clone();
        let file_len = bytes.len() as u64;

        let mut input = Cursor::new(bytes);
        input.set_position(offset);
        if state.reads_before_failure.is_some() {
            let input = ShortReader { disk: self.clone(), input };
            return Ok(FileReader { input: Box::new(input), file_len });
        }
        Ok(FileReader { input: Box::new(input), file_len })
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn AppendFile>> {
        let mut state = self.state();
        if state.faults.create_denied {
            return Err(ErrorKind::PermissionDenied.into());
        }
        let inode = state.inodes.len();

        let power = state.begin_operation()?;
        if power != Power::Off {
            state.inodes.push(Inode::default());
            state.names.insert(name.into(), inode);
        }
        power.to_result()?;
        Ok(Arc::new(self.open_at(inode, 0)))
    }

    fn create_from_reserve(&self, reserve: &str, name: &str) -> io::Result<Arc<dyn AppendFile>> {
        let reserved_bytes = self.read(reserve, 0).map_or(0, |reader| reader.file_len as usize);
        if reserved_bytes > 0 {
            self.rename(reserve, name)?;
        }

        // The new file inherits the space of the reserve file, but not its contents.
        let file = self.create(name)?;
        let mut state = self.state();
        let inode = state.look_up(name)?;
        state.inodes[inode].reserved_bytes = reserved_bytes;
        Ok(file)
    }

    fn reserve(&self, name: &str, bytes: u64) -> io::Result<()> {
        if self.state().look_up(name).is_err() {
            self.create(name)?;
        }

        let inode = self.state().look_up(name)?;
        let len = self.contents(name).len();
        self.open_at(inode, len).append(&vec![0; bytes as usize])
    }

    fn truncate_and_sync(&self, name: &str, synced: u64, len: u64) -> io::Result<()> {
        let mut state = self.state();
        state.begin_operation()?.to_result()?;
        let faults = state.faults;
        if faults.fsync_fails {
            return Err(fsync_error());
        }

        let number = state.look_up(name)?;
        let inode = &mut state.inodes[number];
        let len = len as usize;
        inode.cached.truncate(len);
        inode.durable.resize(len, 0);

        // After a failed fsync, only pages that are written again reach the disk.
        let dirty_from = if inode.has_failed_fsync { synced as usize } else { 0 };
        inode.durable[dirty_from..].copy_from_slice(&inode.cached[dirty_from..]);
        Ok(())
    }

    fn overwrite(&self, name: &str, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let inode = self.state().look_up(name)?;
        self.open_at(inode, offset as usize).append(bytes)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut state = self.state();
        let power = state.begin_operation()?;
        if power != Power::Off {
            let inode = state.look_up(from)?;
            state.names.remove(from);
            state.names.insert(to.into(), inode);
        }
        power.to_result()
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let mut state = self.state();
        let power = state.begin_operation()?;
        if power != Power::Off {
            let inode = state.look_up(name)?;
            state.names.remove(name);

            let freed_bytes = state.inodes[inode].cached.len();
            if let Some(free_bytes) = &mut state.faults.free_bytes {
                *free_bytes += freed_bytes;
            }
        }
        power.to_result()
    }

    fn fsync_directory(&self) -> io::Result<()> {
        let mut state = self.state();
        state.begin_operation()?.to_result()?;
        state.durable_names = state.names.clone();
        Ok(())
    }

    fn check_space(&self, bytes: u64) -> io::Result<()> {
        let faults = self.state().faults;
        let is_too_full = faults.free_bytes.is_some_and(|free_bytes| (free_bytes as u64) < bytes);
        if faults.reports_free_bytes && is_too_full {
            return Err(ErrorKind::StorageFull.into());
        }
        Ok(())
    }
}

/// Reads so few bytes at a time that a read can fail in the header of any frame, or in its records.
struct ShortReader {
    disk: ModelDisk,
    input: Cursor<Vec<u8>>,
}

impl Read for ShortReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.disk.state().begin_read()?;
        let len = buffer.len().min(FRAME_HEADER_BYTES);
        self.input.read(&mut buffer[..len])
    }
}

/// An open file on a [`ModelDisk`].
#[derive(Debug)]
struct ModelFile {
    disk: ModelDisk,
    inode: InodeNumber,
    /// Where the next append goes. Any bytes after this are overwritten.
    offset: Mutex<usize>,
}

impl AppendFile for ModelFile {
    fn append(&self, bytes: &[u8]) -> io::Result<()> {
        self.disk.wait_while(|faults| faults.write_hangs);
        let mut state = self.disk.state();
        let power = state.begin_operation()?;
        if power == Power::Off {
            return power.to_result();
        }

        // The bytes first overwrite preallocated zeros, then use reserved space, then free space.
        let mut offset = self.offset.lock().unwrap();
        let free_bytes = state.faults.free_bytes.unwrap_or(usize::MAX);
        let inode = &mut state.inodes[self.inode];
        let over_zeros = bytes.len().min(inode.cached.len() - *offset);
        let in_reserve = (bytes.len() - over_zeros).min(inode.reserved_bytes);
        let in_free_space = (bytes.len() - over_zeros - in_reserve).min(free_bytes);
        let written = over_zeros + in_reserve + in_free_space;

        inode.cached.splice(*offset..*offset + over_zeros, bytes[..written].iter().copied());
        inode.reserved_bytes -= in_reserve;
        if let Some(free_bytes) = &mut state.faults.free_bytes {
            *free_bytes -= in_free_space;
        }
        *offset += written;

        power.to_result()?;
        if written < bytes.len() {
            if let Some(choice) = state.page_to_lose {
                state.inodes[self.inode].lose_dirty_page(choice, *offset - written);
            }
            if state.faults.limits_file_size {
                return Err(ErrorKind::FileTooLarge.into());
            }
            return Err(ErrorKind::StorageFull.into());
        }
        Ok(())
    }

    fn end_with_zeros(&self, len: u64, zeros: u64) -> io::Result<()> {
        let written = self.append(&vec![0; zeros as usize]);
        *self.offset.lock().unwrap() = len as usize;

        let mut state = self.disk.state();
        if state.has_power() {
            let new_len = if written.is_ok() { len + zeros } else { len };
            state.inodes[self.inode].cached.truncate(new_len as usize);
        }
        written
    }

    fn seek(&self, offset: u64) -> io::Result<()> {
        *self.offset.lock().unwrap() = offset as usize;
        Ok(())
    }

    fn clear(&self) -> io::Result<()> {
        let mut state = self.disk.state();
        let power = state.begin_operation()?;
        if power != Power::Off {
            state.inodes[self.inode].cached.clear();
            *self.offset.lock().unwrap() = 0;
        }
        power.to_result()
    }

    fn fsync(&self) -> io::Result<()> {
        self.disk.wait_while(|faults| faults.fsync_hangs);
        let mut state = self.disk.state();
        let power = state.begin_operation();
        if power.is_err() {
            state.inodes[self.inode].has_failed_fsync = true;
        }
        power?.to_result()?;

        let faults = state.faults;
        let inode = &mut state.inodes[self.inode];
        if faults.fsync_fails {
            inode.has_failed_fsync = true;
            return Err(fsync_error());
        }
        if !faults.fsync_skipped && !inode.has_failed_fsync {
            inode.durable = inode.cached.clone();
        }
        drop(state);

        if faults.fsync_slow {
            thread::sleep(Duration::from_millis(10));
        }
        Ok(())
    }
}
