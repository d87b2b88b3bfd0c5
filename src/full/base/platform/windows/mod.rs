//! The implementation for Windows. The functions of the same name in `unix/` say what each is for.

pub(super) mod files;
pub(super) mod process;
pub(super) mod resources;
pub(super) mod signals;
pub(super) mod sockets;
pub(super) mod terminal;

use std::io;

/// Windows' `BOOL`, for which any value other than [`FALSE`] is true.
type Bool = i32;

const FALSE: Bool = 0;
const TRUE: Bool = 1;

/// Converts the result of a function that returns `FALSE` and sets the last error when it fails.
fn check_success(has_succeeded: Bool) -> io::Result<()> {
    if has_succeeded == FALSE {
        return Err(io::Error::last_os_error());
    }
    Ok(())
}
