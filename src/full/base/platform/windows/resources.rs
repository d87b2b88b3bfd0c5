//! The memory and the processor time that this process uses.

use std::os::windows::io::RawHandle;
use std::time::Duration;

use super::process::GetCurrentProcess;
use super::{Bool, check_success};

/// Windows' `PROCESS_MEMORY_COUNTERS`.
#[repr(C)]
#[derive(Default)]
struct MemoryCounters {
    struct_len: u32,
    page_faults: u32,
    peak_working_set_bytes: usize,
    working_set_bytes: usize,
    other_fields: [usize; 6],
}

/// Windows' `FILETIME`, which counts units of 100 ns.
type FileTime = u64;

const NANOSECONDS_PER_UNIT: u64 = 100;

#[link(name = "kernel32")]
unsafe extern "system" {
    fn K32GetProcessMemoryInfo(process: RawHandle, counters: *mut MemoryCounters, len: u32)
    -> Bool;
    safe fn GetCurrentThread() -> RawHandle;
    fn GetThreadTimes(
        thread: RawHandle,
        created: *mut FileTime,
        exited: *mut FileTime,
        kernel: *mut FileTime,
        user: *mut FileTime,
    ) -> Bool;
}

/// Returns a time that advances only with the system's timer, about every 16 ms.
pub fn thread_processor_time() -> Option<Duration> {
    let [mut created, mut exited, mut kernel, mut user]: [FileTime; 4] = [0; 4];
    // SAFETY: The call writes one `FILETIME`, which has 64 bits, to each of the four variables.
    let has_succeeded = unsafe {
        GetThreadTimes(GetCurrentThread(), &mut created, &mut exited, &mut kernel, &mut user)
    };

    check_success(has_succeeded).ok()?;
    Some(Duration::from_nanos((kernel + user) * NANOSECONDS_PER_UNIT))
}

/// Only frees `buffer`. The heap decides by itself when to return pages.
pub fn free_with_pages(buffer: Vec<u8>) {
    drop(buffer);
}

/// Returns `None`. A process may have millions of handles, so it runs out of threads first.
pub fn open_files_max() -> Option<usize> {
    None
}

/// Returns `None`, because only Linux needs this machine's name.
pub fn host_name() -> Option<String> {
    None
}

/// Returns `None`, because Windows does not count files and sockets separately from other handles.
pub fn open_files() -> Option<usize> {
    None
}

/// Returns the size of the *working set*, which is Windows' term for the resident set.
pub fn resident_bytes() -> Option<u64> {
    let mut counters = MemoryCounters::default();
    let len = size_of::<MemoryCounters>() as u32;
    // SAFETY: The call writes at most `len` bytes, which is the size of `counters`.
    let has_succeeded = unsafe { K32GetProcessMemoryInfo(GetCurrentProcess(), &mut counters, len) };

    check_success(has_succeeded).ok()?;
    Some(counters.working_set_bytes as u64)
}
