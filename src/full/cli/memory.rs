//! Keeps the memory of the process close to the size of its data.
//!
//! By default, glibc gives each thread an *arena*, a heap of its own, and frees a value into the
//! arena that it came from. Connection A writes 200 MiB, and connection B overwrites them. B cannot
//! use the space that A's values leave, so the process now takes 400 MiB, and more with each
//! further connection. So the program makes all threads share one arena.
//!
//! # The price
//!
//! The arena has one lock, which most allocations above 1 KiB need. On two processors, that lock
//! does not limit the rate of writes. It has not been measured on more.
//!
//! Freeing many values at once is slower. With glibc 2.36, a `FLUSHALL` of 1 GiB in values of 0.2
//! to 4 kB can take five times as much processor time as with `MALLOC_ARENA_MAX=16`.
//!
//! Even with one arena, glibc caches a few freed blocks of each size up to 1 KiB for each thread,
//! and `mallopt` cannot turn that off. An idle connection can thus keep up to about 235 KiB.
//!
//! # What is left out
//!
//! The program does not call `malloc_trim` to return free memory after deletes. That call holds the
//! arena's lock while it visits every gap in the heap. With 2 GB of data, it can stop a Raft leader
//! for long enough to cause an election.

use std::env;

use kvstore::internals::base::platform;

/// Lets each thread reuse the memory that the others free, unless the operator has chosen a number
/// of arenas. Call this before a second thread starts.
pub fn configure_allocator() {
    // glibc ignores an empty value, so treat it as unset.
    if env::var_os("MALLOC_ARENA_MAX").is_none_or(|value| value.is_empty()) {
        platform::use_one_arena();
    }
}
