//! The implementation for Linux and macOS.
//!
//! POSIX standardizes the names of C constants, but not their values. Where the values differ,
//! Linux has one, and macOS has the one that it shares with the BSDs.

pub(super) mod files;
pub(super) mod process;
pub(super) mod resources;
pub(super) mod signals;
pub(super) mod sockets;
pub(super) mod terminal;

use std::ffi::c_int;
use std::io;

// A wrong constant would compile, and then send the wrong signal or set the wrong option. On x32
// and 32-bit RISC-V, `time_t` is wider than `long`, so the system would write beyond a `TimeSpec`.
#[cfg(any(
    target_os = "solaris",
    target_os = "illumos",
    target_os = "aix",
    target_os = "haiku",
    target_arch = "mips",
    target_arch = "mips64",
    target_arch = "sparc64",
    target_arch = "riscv32",
    all(target_arch = "x86_64", target_pointer_width = "32"),
))]
compile_error!(
    "this system's C constants or types differ from those in src/full/base/platform/unix/"
);

/// Whether constants have Linux's values. Otherwise they have those of macOS and the BSDs.
const IS_LINUX: bool = cfg!(any(target_os = "linux", target_os = "android"));

/// Converts the result of a C function that returns -1 and sets `errno` when it fails.
fn check_status(status: c_int) -> io::Result<()> {
    if status == -1 {
        return Err(io::Error::last_os_error());
    }
    Ok(())
}
