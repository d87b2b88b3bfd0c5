//! Reads passwords from a file or from `KVSTORE_PASSWORD`. There is no option that takes the
//! password itself, because every user of a machine can see a process's command line.
//!
//! # Rotating the password
//!
//! Suppose that a running cluster must change its password from `old` to `new`. If each node knew
//! only one password, the first node to be restarted could no longer talk to the others. So a file
//! may hold a second password, on a line that begins with `also:`. A node accepts both, and dials
//! its peers with the first. That allows a rotation in three rolling restarts:
//!
//! 1. List `old`, then `also: new`. Every node now accepts both, and still dials with `old`.
//! 2. List `new`, then `also: old`. Every node now dials with `new`.
//! 3. Switch the clients to `new`, and then list only `new`.
//!
//! Without that mark, a heading such as `#prod-db` above the password would be a valid password
//! too, and one that is easy to guess. No rule can tell a heading from a password by its looks.
//!
//! # Trailing whitespace
//!
//! Suppose that the password ends in a space. A node that reads it from a file trims the space,
//! while a node that reads it from `KVSTORE_PASSWORD` keeps it. So that these two can still
//! connect, a node with a single password accepts it both with and without the whitespace.

use std::fmt;
use std::path::Path;

use log::warn;

use crate::base::error::{Error, Result};
use crate::base::limits::constant_time_eq;
use crate::base::platform::permission_bits;
use crate::base::quoting::quote_for_shell;

/// What a message shows in place of text that may contain a password.
pub const REDACTED: &str = "***";

/// What stands before the second password of a file.
const SECOND_MARK: &[u8] = b"also:";

// Byte order marks, which some editors put at the start of a text file.
const UTF8_BOM: &[u8] = b"\xef\xbb\xbf";
const UTF16_LITTLE_ENDIAN_BOM: &[u8] = b"\xff\xfe";
const UTF16_BIG_ENDIAN_BOM: &[u8] = b"\xfe\xff";

/// Returns whether `text`, which was given as an address, looks like a URL, has a user part, or
/// sets a password's variable. Other Redis tools accept a password in an address:
/// `redis://user:password@host`, or `?password=…`.
pub fn may_contain_password(text: &str) -> bool {
    // A user may have put `KVSTORE_PASSWORD=…` after the program's name, where an address belongs.
    let upper_case = text.to_ascii_uppercase();
    let is_setting = ["PASSWORD=", "PASS=", "AUTH="].iter().any(|name| upper_case.contains(name));

    is_setting || text.contains("://") || text.contains(['@', '?'])
}

/// Like [`may_contain_password`], for a word that may also be a command, a key or a value. So an
/// e-mail address or a question does not count.
#[doc(hidden)] // Public only for the binary.
pub fn is_secret_address(word: &str) -> bool {
    may_contain_password(word) && word.contains([':', '='])
}

/// Returns an address in a form that is safe to repeat in a message or a log.
///
/// If it [may contain a password](may_contain_password), nothing but the scheme is kept. Passwords
/// are often pasted without escaping, so there is no telling where one ends.
pub fn redact_address(text: &str) -> String {
    if !may_contain_password(text) {
        return text.into();
    }

    match text.split_once("://") {
        Some((scheme, _)) if scheme.bytes().all(|byte| byte.is_ascii_alphabetic()) => {
            format!("{scheme}://{REDACTED}")
        }
        _ => REDACTED.into(),
    }
}

/// The passwords that a node accepts. If there are none, clients need not authenticate.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Passwords {
    /// The main password, which is also the one that this process uses when it connects.
    pub first: Option<Vec<u8>>,
    /// Another password that is accepted, but never used to connect.
    pub second: Option<Vec<u8>>,
}

/// Hides the passwords, because a program may log its whole configuration.
impl fmt::Debug for Passwords {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.debug_struct("Passwords").field("is_set", &self.is_set()).finish()
    }
}

impl Passwords {
    /// Whether clients must authenticate.
    pub fn is_set(&self) -> bool {
        self.first.is_some()
    }

    /// Returns whether `guess` is one of the passwords. If none is set, no guess is accepted.
    pub(crate) fn accepts(&self, guess: &[u8]) -> bool {
        // Always compare with both, so that the time taken does not reveal which one matched.
        let mut is_valid = false;
        for expected in [&self.first, &self.second].into_iter().flatten() {
            is_valid |= constant_time_eq(expected, guess);
        }
        is_valid
    }

    /// Reads the passwords from `file`, or from `KVSTORE_PASSWORD` if no file is given.
    ///
    /// Returns [`Error::Usage`] if the file is unreadable, is UTF-16, has a comment, or holds
    /// anything but a password and at most a second one after `also:`, or if the variable holds
    /// only whitespace.
    pub fn read(file: Option<&Path>) -> Result<Passwords> {
        match file {
            Some(file) => Passwords::from_file(file),
            None => Passwords::from_environment(),
        }
    }

    /// Logs a warning if `file`, from which these passwords were read, has two different ones.
    /// The second may be left over from a rotation.
    pub(crate) fn warn_if_two(&self, file: &Path) {
        let Some(second) = &self.second else { return };

        // A single line with trailing whitespace also fills `second`, with its untrimmed form.
        let is_same_password = self.first.as_deref() == Some(second.trim_ascii_end());
        if !is_same_password {
            warn!(
                "the password file {} has a second password after 'also:', and both are valid. To \
                 get to one without splitting a cluster, follow 'Changing the password' in \
                 src/book/manual/security.md",
                quote_for_shell(file.display())
            );
        }
    }

    fn from_environment() -> Result<Passwords> {
        let variable = std::env::var_os("KVSTORE_PASSWORD").unwrap_or_default();
        let mut password = variable.into_encoded_bytes();

        // A variable that was filled from a file often ends in a line break.
        while matches!(password.last(), Some(b'\r' | b'\n')) {
            password.pop();
        }
        if password.is_empty() {
            return Ok(Passwords::default());
        }

        // The trimmed form is accepted too, so this password would let in every client.
        let trimmed = password.trim_ascii_end();
        if trimmed.is_empty() {
            return Err(Error::Usage(
                "KVSTORE_PASSWORD holds only whitespace; set it to a password, or unset it".into(),
            ));
        }

        let second = (trimmed != password).then(|| trimmed.to_vec());
        Ok(Passwords { first: Some(password), second })
    }

    fn from_file(file: &Path) -> Result<Passwords> {
        let name = file.display();
        let bytes = std::fs::read(file).map_err(|error| {
            Error::Usage(format!("cannot read the password file {name}: {error}"))
        })?;

        if bytes.starts_with(UTF16_LITTLE_ENDIAN_BOM) || bytes.starts_with(UTF16_BIG_ENDIAN_BOM) {
            return Err(Error::Usage(format!(
                "the password file {name} is UTF-16; save it as UTF-8"
            )));
        }
        let text = bytes.trim_prefix(UTF8_BOM);

        let mut lines: Vec<&[u8]> = text.split(|&byte| byte == b'\n').collect();
        lines.retain(|line| !line.trim_ascii().is_empty());

        // As a password, a comment is easy to guess. But skipping it could drop a real password.
        if lines.iter().any(|line| is_comment(line)) {
            return Err(Error::Usage(format!(
                "the password file {name} has a line that begins with '# ', but that file holds \
                 only passwords; remove the comment"
            )));
        }

        match lines[..] {
            [] if !file.is_file() => Err(Error::Usage(format!(
                "nothing is left to read in the password file {name}. A pipe can be read only \
                 once, so with --nodes or --demo, use a regular file or KVSTORE_PASSWORD"
            ))),
            [] => Err(Error::Usage(format!("the password file {name} is empty"))),
            [line] if !has_mark(line) => {
                let untrimmed = line.trim_suffix(b"\r");
                let trimmed = line.trim_ascii_end();
                let second = (untrimmed != trimmed).then(|| untrimmed.to_vec());
                Ok(Passwords { first: Some(trimmed.to_vec()), second })
            }
            [first, second]
                if !has_mark(first)
                    && let Some(second) = parse_second_password(second) =>
            {
                let first = first.trim_ascii_end();
                Ok(Passwords { first: Some(first.to_vec()), second: Some(second.to_vec()) })
            }
            _ => Err(Error::Usage(format!(
                "the password file {name} must have only the password, without a heading or a \
                 mark. A second line may hold another one after the mark 'also:', which needs a \
                 line break before it. See 'Changing the password' in src/book/manual/security.md"
            ))),
        }
    }
}

/// Returns whether the mark is anywhere in `text`. If a file lacks its last line ending,
/// `echo "also: NEW" >> FILE` makes the line `OLDalso: NEW`, which no peer has as its password.
fn has_mark(text: &[u8]) -> bool {
    text.windows(SECOND_MARK.len()).any(|part| part == SECOND_MARK)
}

/// Returns whether the first word of `line` is `#`. A password such as `#x7Qp` is no comment.
fn is_comment(line: &[u8]) -> bool {
    line.trim_ascii_start().split(u8::is_ascii_whitespace).next() == Some(b"#")
}

/// Returns the password in a line such as `also: secret`, or `None` if it is any other line.
fn parse_second_password(line: &[u8]) -> Option<&[u8]> {
    let password = line.strip_prefix(SECOND_MARK)?.trim_ascii();
    (!password.is_empty() && !is_comment(password) && !has_mark(password)).then_some(password)
}

/// Logs a warning if users other than its owner and group have access to a password file.
pub(crate) fn warn_if_readable(file: &Path) {
    let Ok(metadata) = std::fs::metadata(file) else {
        return;
    };
    let Some(mode) = permission_bits(&metadata) else {
        return;
    };

    // The group bits are not checked. The group may be the server's own, and these bits are also
    // set when a file has an access control list, as systemd's credentials do.
    if mode & 0o007 != 0 {
        let name = quote_for_shell(file.display());
        warn!("others can read the password file {name} (mode {mode:04o}); run: chmod 600 {name}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads a password file with the given content.
    fn read_file(content: &str) -> Result<Passwords, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), content).unwrap();
        Passwords::read(Some(file.path())).map_err(|error| error.to_string())
    }

    #[test]
    fn a_file_holds_one_or_two_passwords() {
        for (content, first, second) in [
            ("secret\n", "secret", None),
            ("#secret # too\n", "#secret # too", None),
            ("#secret\n\n", "#secret", None),
            ("#x7Qp\nalso:#a-b", "#x7Qp", Some("#a-b")),
            ("old\r\n\r\nalso: new \r\n", "old", Some("new")),
            ("\u{feff}secret", "secret", None),
            (" a b\n \n", " a b", None),
            ("a \r\n", "a", Some("a ")),
        ] {
            let expected = Passwords { first: Some(first.into()), second: second.map(Vec::from) };
            assert_eq!(read_file(content), Ok(expected), "{content:?}");
        }
    }

    #[test]
    fn a_file_with_a_comment_is_rejected() {
        for content in ["# kvstore", "# kvstore\nsecret", "secret\n #\told", "#\r\na\r\nb\r\n"] {
            let reason = read_file(content).unwrap_err();
            assert!(reason.ends_with("remove the comment"), "{content:?}: {reason}");
        }
    }

    /// Whatever the other line looks like, it must not become a password.
    #[test]
    fn a_second_line_without_the_mark_is_rejected_and_no_line_is_repeated() {
        let headings = ["#prod-db", "#live", "password:", "[kvstore]", "-- db", "; livé", "x7Qp"];
        for heading in headings {
            for content in [format!("{heading}\nhunter2"), format!("hunter2\r\n\r\n{heading}\r\n")]
            {
                let reason = read_file(&content).unwrap_err();

                let (_path, problem) = reason.split_once(" must ").expect(&content);
                assert!(problem.contains("'also:'"), "{reason}");
                assert!(!problem.contains(heading) && !problem.contains("hunter2"), "{reason}");
            }
        }
    }

    #[test]
    fn the_mark_is_rejected_anywhere_but_before_the_second_of_two_passwords() {
        for content in [
            "also: a",
            "also: a\nb",
            "also: a\nalso: b",
            "a\nalso:",
            "a\nalso: # the next one",
            "a\nAlso: b",
            "a\nalso: b\nalso: c",
            "#live\na\nalso: b",
            // The mark is indented, or was appended to a line that had no ending.
            " also: a",
            "aalso: b\n",
            "a also:b",
            "a\ralso: b\n",
            "aalso: b\nalso: b\n",
            "a\nalso: balso: c\n",
        ] {
            assert!(
                read_file(content).is_err_and(|reason| reason.contains("'also:'")),
                "{content:?}"
            );
        }
    }

    #[test]
    fn an_empty_or_missing_file_is_rejected() {
        assert!(read_file("\n").is_err_and(|reason| reason.ends_with("is empty")));
        assert!(Passwords::read(Some(Path::new("/nonexistent"))).is_err());
    }
}
