//! The settings of glibc's `malloc`. They affect the whole process, so the `kvstore` binary makes
//! them, and the library does not.

/// Makes all threads allocate from one *arena*, which is glibc's term for a heap with its own lock.
/// Call this before a second thread starts, because an arena that exists stays in use.
#[cfg(all(target_os = "linux", target_env = "gnu"))]
pub fn use_one_arena() {
    use std::ffi::c_int;

    const M_ARENA_MAX: c_int = -8;

    unsafe extern "C" {
        fn mallopt(parameter: c_int, value: c_int) -> c_int;
    }

    // SAFETY: The call takes no pointer. If it fails, the default number of arenas stays in force.
    unsafe { mallopt(M_ARENA_MAX, 1) };
}

/// Does nothing, because only glibc has this setting.
#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
pub fn use_one_arena() {}
