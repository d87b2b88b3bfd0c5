//! Explains why a script that exists cannot be started.
//!
//! A shell may say "not found" about such a script, as it does about a misspelt name. The missing
//! file is not the script, but the interpreter that its first line names.

use std::path::{Path, PathBuf};
use std::{env, fs};

/// Returns what is wrong with the program that a shell has failed to start, and what to do. Returns
/// `None` if there is nothing to add to the shell's own message.
pub fn explain_failed_start(program: &str) -> Option<String> {
    let Some(path) = find_program(program) else {
        if !Path::new(program).is_file() {
            return None;
        }
        let command = shell_quote(&format!("./{program}"));
        return Some(format!("A shell does not search the current directory. Write {command}"));
    };

    let name = shell_quote(&path.to_string_lossy());
    #[cfg(unix)]
    if !is_executable(&path) {
        return Some(format!("The file is not executable. Run: chmod +x {name}"));
    }

    // This fails for a compiled program, which is not text.
    let script = fs::read_to_string(&path).ok()?;
    let first_line = script.split('\n').next()?;
    let Some(command) = first_line.strip_prefix("#!") else {
        return Some(format!(
            "{name} does not begin with #!, so it was taken for a shell script. If it is not one, \
             put its interpreter, such as python3, before its name."
        ));
    };

    if command.ends_with('\r') {
        return Some(format!(
            "{name} has the line endings of Windows (CRLF), which spoil its #! line. Save it with \
             LF line endings."
        ));
    }

    let interpreter = command.split_whitespace().next()?;
    if !Path::new(interpreter).is_file() {
        return Some(format!(
            "The first line of {name} names the interpreter {interpreter}, which does not exist. \
             Install it, or correct that line."
        ));
    }
    None
}

/// Looks for a program as a shell does: in `PATH`, unless its name contains a slash.
fn find_program(program: &str) -> Option<PathBuf> {
    if program.contains('/') {
        return Path::new(program).is_file().then(|| program.into());
    }

    let directories = env::var_os("PATH")?;
    env::split_paths(&directories).map(|dir| dir.join(program)).find(|path| path.is_file())
}

#[cfg(unix)]
fn is_executable(path: &Path) -> bool {
    use std::os::unix::fs::PermissionsExt;

    const EXECUTE_BITS: u32 = 0o111;
    path.metadata().is_ok_and(|metadata| metadata.permissions().mode() & EXECUTE_BITS != 0)
}

/// Quotes a text, if that is needed to paste it into a shell as one argument.
fn shell_quote(text: &str) -> String {
    if text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"./_-".contains(&byte)) {
        return text.into();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}
