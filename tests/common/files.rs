//! Reads files of the repository, and creates files for a test to pass to a program.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use super::{repository, run};

/// Returns the fenced code blocks of a Markdown page that are tagged with `language`. The path of
/// the page is relative to the repository, as in `code_blocks("README.md", "rust")`.
pub fn code_blocks(page: &str, language: &str) -> Vec<String> {
    let text = fs::read_to_string(repository().join(page)).expect("read the page");
    let opening_fence = format!("\n```{language}\n");

    let mut blocks = Vec::new();
    for after_fence in text.split(&opening_fence).skip(1) {
        if let Some((block, _)) = after_fence.split_once("```") {
            blocks.push(block.to_string());
        }
    }
    blocks
}

/// Returns the only code block of `page` that is in `language` and contains `part`.
pub fn find_block(page: &str, language: &str, part: &str) -> String {
    let mut blocks = code_blocks(page, language);
    blocks.retain(|block| block.contains(part));
    assert_eq!(blocks.len(), 1, "{page} must have one {language} block with {part}");
    blocks[0].trim_end().to_string()
}

/// Creates a temporary file with these contents. The file is deleted when the handle is dropped.
pub fn temp_file_with(contents: impl AsRef<[u8]>) -> tempfile::NamedTempFile {
    let file = tempfile::NamedTempFile::new().expect("create a temporary file");
    fs::write(&file, contents).expect("write the file");
    file
}

/// Writes a script that a test is going to execute.
///
/// `tee` does the writing. If this process had the script open for writing, a child that another
/// test is starting could inherit it, and running the script would fail with "Text file busy".
pub fn write_script(path: &Path, text: &str) {
    run(Command::new("tee").arg(path), text).success();
    fs::set_permissions(path, PermissionsExt::from_mode(0o755)).expect("set the permissions");
}

/// Writes a file and sets its Unix permissions, such as `0o600`.
pub fn write_with_mode(path: &Path, text: &str, mode: u32) {
    fs::write(path, text).expect("write the file");
    fs::set_permissions(path, PermissionsExt::from_mode(mode)).expect("set the permissions");
}
