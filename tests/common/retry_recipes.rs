//! Builds the requests of "Retrying after an error" from the text of that page.
//!
//! Each request is a line as in a transcript, which [`split_args`](super::split_args) can split.

use super::find_block;

pub const RETRIES_PAGE: &str = "src/book/manual/retries.md";

/// Returns the request that adds 1 to the key `visits`.
pub fn increment_request(id: &str) -> String {
    build_request("visits", "INCR").replace("ID", id)
}

/// Returns the request that sets the key `colour` to `red`.
pub fn write_request(id: &str) -> String {
    build_request("colour", "'done'").replace("ID", id)
}

/// Returns the request that takes the key `lock`.
pub fn lock_request(value: &str) -> String {
    build_request("SCRIPT 1 lock", "'PX'").replace("VALUE", value)
}

/// Returns the request that releases the key `lock`.
pub fn release_request(value: &str) -> String {
    // The page has this script within the command, in double quotes.
    let command = find_block(RETRIES_PAGE, "text", "DEL");
    let parts: Vec<&str> = command.split('"').collect();
    let [before, script, after] = parts[..] else { panic!("no script in {command}") };

    format!("{before}{}{after}", quote_script(script)).replace("VALUE", value)
}

/// Returns the page's command that contains `command_part`, with the script that contains
/// `script_part` in place of `SCRIPT`.
fn build_request(command_part: &str, script_part: &str) -> String {
    let command = find_block(RETRIES_PAGE, "text", command_part);
    let script = find_block(RETRIES_PAGE, "lua", script_part);
    command.replace("SCRIPT", &quote_script(&script))
}

/// In a transcript, single quotes enclose an argument. To Lua, both kinds of quote are the same.
fn quote_script(script: &str) -> String {
    format!("'{}'", script.replace('\'', "\""))
}
