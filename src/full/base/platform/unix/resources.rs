//! The memory, the file descriptors and the processor time that this process uses.

use std::ffi::{c_int, c_long, c_void};
use std::fs;
use std::time::Duration;

use super::{IS_LINUX, check_status};

/// C's `rlim_t`, which has 32 bits on 32-bit Linux, except with musl.
type LimitValue = cfg_select! {
    target_env = "musl" => u64,
    any(target_os = "linux", target_os = "android") => std::ffi::c_ulong,
    _ => u64,
};

/// C's `struct rlimit`.
#[repr(C)]
struct ResourceLimit {
    /// The limit that is enforced.
    soft: LimitValue,
    /// The value up to which a process may raise its soft limit.
    hard: LimitValue,
}

/// C's `struct timespec`.
#[repr(C)]
struct TimeSpec {
    seconds: c_long,
    nanoseconds: c_long,
}

const RLIMIT_NOFILE: c_int = if IS_LINUX { 7 } else { 8 };
const MADV_DONTNEED: c_int = 4;

/// The second value is that of macOS. The BSDs each have another one.
const CLOCK_THREAD_CPUTIME_ID: c_int = if IS_LINUX { 3 } else { 16 };

unsafe extern "C" {
    fn getrlimit(resource: c_int, limit: *mut ResourceLimit) -> c_int;
    fn clock_gettime(clock: c_int, time: *mut TimeSpec) -> c_int;
    safe fn getpagesize() -> c_int;
    fn madvise(start: *mut c_void, len: usize, advice: c_int) -> c_int;
}

/// Returns for how long the calling thread has run on a processor, or `None` if that is unknown.
pub fn thread_processor_time() -> Option<Duration> {
    if !IS_LINUX && !cfg!(target_os = "macos") {
        return None;
    }

    let mut time = TimeSpec { seconds: 0, nanoseconds: 0 };
    // SAFETY: The call writes one `struct timespec`, and `time` has that layout.
    check_status(unsafe { clock_gettime(CLOCK_THREAD_CPUTIME_ID, &mut time) }).ok()?;

    Some(Duration::new(time.seconds.try_into().ok()?, time.nanoseconds.try_into().ok()?))
}

/// Frees `buffer`, and offers its pages to the operating system. After a plain `drop`, the
/// allocator may keep them resident for later allocations. Linux takes the pages at once. For macOS
/// and the BSDs, this is only a hint, so the pages may stay resident there.
pub fn free_with_pages(mut buffer: Vec<u8>) {
    // The partial pages at both ends are shared with other allocations, so leave them out.
    let page_bytes = getpagesize() as usize;
    let start = buffer.as_mut_ptr();
    let offset = start.addr().next_multiple_of(page_bytes) - start.addr();
    let pages = buffer.capacity().saturating_sub(offset) / page_bytes;
    if pages == 0 {
        return;
    }

    // SAFETY: The pages lie within the buffer. They lose their contents, but nothing reads those
    // again. If the call fails, they only stay resident.
    unsafe { madvise(start.add(offset).cast(), pages * page_bytes, MADV_DONTNEED) };
}

/// Returns the limit on open file descriptors (`ulimit -n`), or `None` if there is none.
pub fn open_files_max() -> Option<usize> {
    let mut limit = ResourceLimit { soft: 0, hard: 0 };
    // SAFETY: The call writes one `struct rlimit`, and `limit` has that layout.
    check_status(unsafe { getrlimit(RLIMIT_NOFILE, &mut limit) }).ok()?;

    // A descriptor is a C `int`. Each system's value for "unlimited" is larger than any `int`.
    let soft_limit = c_int::try_from(limit.soft).ok()?;
    usize::try_from(soft_limit).ok()
}

/// Returns this machine's name on Linux, and `None` elsewhere.
pub fn host_name() -> Option<String> {
    Some(fs::read_to_string("/proc/sys/kernel/hostname").ok()?.trim().into())
}

/// Returns the number of open file descriptors, including sockets, or `None` if it is unknown.
pub fn open_files() -> Option<usize> {
    let directory = if IS_LINUX { "/proc/self/fd" } else { "/dev/fd" };
    Some(fs::read_dir(directory).ok()?.count())
}

/// Returns the physical memory that this process uses (its resident set size) in bytes, or `None`
/// if that is unknown.
#[cfg(not(target_os = "macos"))]
pub fn resident_bytes() -> Option<u64> {
    // The line looks like `VmRSS:     5120 kB`.
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let value = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    let kibibytes: u64 = value.trim().strip_suffix(" kB")?.parse().ok()?;
    Some(kibibytes * 1_024)
}

/// Returns the physical memory that this process uses (its resident set size) in bytes, or `None`
/// if that is unknown.
#[cfg(target_os = "macos")]
pub fn resident_bytes() -> Option<u64> {
    /// C's `struct proc_taskinfo`.
    #[repr(C)]
    #[derive(Default)]
    struct TaskInfo {
        virtual_bytes: u64,
        resident_bytes: u64,
        times: [u64; 4],
        counters: [i32; 12],
    }

    const PROC_PIDTASKINFO: c_int = 4;

    unsafe extern "C" {
        fn proc_pidinfo(
            pid: c_int,
            kind: c_int,
            arg: u64,
            info: *mut TaskInfo,
            len: c_int,
        ) -> c_int;
    }

    let pid = std::process::id() as c_int;
    let mut info = TaskInfo::default();
    let len = size_of::<TaskInfo>() as c_int;
    // SAFETY: The call writes at most `len` bytes, which is the size of `info`.
    let written = unsafe { proc_pidinfo(pid, PROC_PIDTASKINFO, 0, &mut info, len) };

    (written == len).then_some(info.resident_bytes)
}
