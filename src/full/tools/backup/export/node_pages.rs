//! Exports a node with `EXPORT`, which returns the records of one instant in pages.
//!
//! The tool asks for a page when its output has taken the previous one. The node sends the values
//! that clients have replaced first, so a backup may return to a database several times.

use super::output::ExportOutput;
use super::unexpected_reply_error;
use crate::base::error::Result;
use crate::base::key_prefix::split_stored_key;
use crate::base::numbers::saturating_i64;
use crate::client::{Client, Response, check_reply};
use crate::command::UNKNOWN_COMMAND;
use crate::node::Record;

/// Sends `EXPORT BEGIN`. Returns whether the export covers a database other than 0, or `None` if
/// the server does not know the command.
pub(super) fn begin_export(client: &mut Client, only_database: Option<u8>) -> Result<Option<bool>> {
    let number = only_database.map(|database| database.to_string());
    let mut request: Vec<&[u8]> = vec![b"EXPORT", b"BEGIN"];
    request.extend(number.as_ref().map(String::as_bytes));

    let reply = client.request(&request)?;
    if matches!(&reply, Response::Error(_, reason) if reason.starts_with(UNKNOWN_COMMAND)) {
        return Ok(None);
    }
    let Response::Integer(flag @ (0 | 1)) = check_reply(reply)? else {
        return Err(unexpected_reply_error("EXPORT"));
    };
    Ok(Some(flag == 1))
}

/// Writes all pages of the export that `client` has begun.
pub(super) fn write_pages(
    client: &mut Client,
    needs_select: bool,
    output: &mut ExportOutput,
) -> Result<()> {
    // Every connection starts in database 0, so a backup of only that one needs no `SELECT`.
    let mut selected = if needs_select { None } else { Some(0) };

    while let Some(page) = fetch_page(client, output)? {
        let mut rest = &page[..];
        while !rest.is_empty() {
            let Ok((Record { key, value: Some(value), expiry_ms, .. }, len)) = Record::decode(rest)
            else {
                return Err(unexpected_reply_error("EXPORT"));
            };
            rest = &rest[len..];

            let (database, key) = split_stored_key(key);
            if selected != Some(database) {
                output.write_select(database.into())?;
                selected = Some(database);
            }
            output.write_key(key, value, expiry_ms.map(saturating_i64))?;
        }
        output.report_progress()?;
    }
    Ok(())
}

/// Returns the encoded records of the next page, or `None` after the last. Tells `output` which
/// keys the node has left out.
fn fetch_page(client: &mut Client, output: &mut ExportOutput) -> Result<Option<Vec<u8>>> {
    let Response::Array(mut parts) = client.request_checked(&[b"EXPORT", b"NEXT"])? else {
        return Err(unexpected_reply_error("EXPORT"));
    };

    for refusal in parts.get(1..).unwrap_or_default().chunks(2) {
        let [Response::Bulk(key), Response::Error(_, reason)] = refusal else {
            return Err(unexpected_reply_error("EXPORT"));
        };
        output.unreadable_keys.add_refused(key, reason.clone());
    }

    parts.truncate(1);
    match parts.pop() {
        Some(Response::Bulk(records)) => Ok(Some(records)),
        Some(Response::Null) => Ok(None),
        _ => Err(unexpected_reply_error("EXPORT")),
    }
}
