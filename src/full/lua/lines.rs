//! Makes the error of a script name its line.
//!
//! Most scripts never fail, so the lexer does not count lines. It notes only the offset of each
//! token, the parser copies that into the nodes that can fail, and lines are counted for an error.
//!
//! The line follows the message, because libraries recognize an error by its beginning. Two kinds
//! of errors get no line:
//!
//! - Those that the script words itself, with `error` or `redis.error_reply`. The library that sent
//!   the script may compare the whole text.
//! - Those with which the server refuses or stops a run, such as at a limit. No single line causes
//!   them. Also, some end by saying that nothing was changed, and clients look for those words at
//!   the end of the message.

use super::lexer::normalize_line_breaks;
use crate::base::error::Error;

/// A position in a script, in bytes from its start. A script is far too short to overflow this.
pub(super) type SourceOffset = u32;

/// Makes `error` name the line of `script` that contains `offset`, if there is an offset.
#[cold]
pub(super) fn add_line(error: Error, script: &[u8], offset: Option<SourceOffset>) -> Error {
    let Some(offset) = offset else {
        return error;
    };

    let preceding_text = normalize_line_breaks(&script[..offset as usize]);
    let line = preceding_text.split(|&byte| byte == b'\n').count();
    Error::refused(format!("{error} (line {line} of the script)"))
}
