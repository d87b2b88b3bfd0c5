//! Reads facts about a server from its replies to `INFO` and `TIME`.
//!
//! If Redis evicts keys during an export or a restore, the copy may be incomplete. Both tools
//! detect such conditions with these functions, which work with this store and with Redis.
//!
//! A server may lack a field of `INFO`, because it lacks the feature: this store never evicts, for
//! example. But a reply that cannot be understood is an error. A default in its place would end up
//! in a backup, or hide a loss.

use crate::base::error::{Error, Result};
use crate::client::commands::unexpected_reply_error;
use crate::client::{Client, Response};
use crate::command::parse_unsigned;

/// The fields of `INFO` by which the tools detect that keys may be missing.
const LOSS_FIELDS: [&str; 12] = [
    "run_id",
    "evicted_keys",
    "master_link_status",
    "not_ready",
    "silent_members",
    "stopped_members",
    "sending_member",
    "awaits_returning_member",
    "awaits_former_peers",
    "raft_joining",
    "peers",
    "read_only",
];

/// Fetches one section of `INFO`, which is a text of `name:value` lines.
pub(crate) fn info(client: &mut Client, section: &str) -> Result<String> {
    let response = client.request_checked(&[b"INFO", section.as_bytes()])?;
    parse_info(&response)
}

/// Fetches the default sections of `INFO`, which include `server`, `stats` and `replication`. One
/// request ensures that all of them describe the same process.
pub(crate) fn default_info(client: &mut Client) -> Result<String> {
    parse_info(&client.request_checked(&[b"INFO"])?)
}

/// Returns the text in a reply to `INFO`.
pub(super) fn parse_info(reply: &Response) -> Result<String> {
    let text = reply_text(b"INFO", reply)?;

    // A proxy may join the texts of several servers. The first value could hide another's loss.
    for name in LOSS_FIELDS {
        let first_value = info_field(&text, name);
        if info_values(&text, name).any(|value| Some(value) != first_value) {
            let message = format!("unexpected reply to INFO: {name} has several values");
            return Err(Error::Corrupt(message));
        }
    }
    Ok(text)
}

/// Returns the text in the reply to the command `name`, and fails if it is any other reply.
pub(in crate::tools) fn reply_text(name: &[u8], reply: &Response) -> Result<String> {
    match reply {
        Response::Bulk(text) => Ok(String::from_utf8_lossy(text).into_owned()),
        _ => Err(unexpected_reply_error(name, reply)),
    }
}

/// Sends `SELECT`, and fails unless the reply is `OK`.
pub(crate) fn select(client: &mut Client, database: u32) -> Result<()> {
    let reply = client.request_checked(&[b"SELECT", database.to_string().as_bytes()])?;
    if is_ok(&reply) { Ok(()) } else { Err(unexpected_reply_error(b"SELECT", &reply)) }
}

pub(in crate::tools) fn is_ok(reply: &Response) -> bool {
    matches!(reply, Response::Simple(status) if status == "OK")
}

/// Returns the value of the field `name` in the text of an `INFO` reply.
pub(crate) fn info_field<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    info_values(text, name).next()
}

fn info_values<'a>(text: &'a str, name: &str) -> impl Iterator<Item = &'a str> {
    text.lines().filter_map(move |line| line.strip_prefix(name)?.strip_prefix(':'))
}

/// Returns whether the text of an `INFO` reply with the section `server` comes from this store.
pub(in crate::tools) fn is_kvstore(text: &str) -> bool {
    info_field(text, "kvstore_version").is_some()
}

/// Like [`info_field`], and fails if the field is present but is not a number.
pub(crate) fn info_number(text: &str, name: &str) -> Result<Option<u64>> {
    let Some(value) = info_field(text, name) else { return Ok(None) };

    match value.parse() {
        Ok(number) => Ok(Some(number)),
        Err(_) => Err(Error::Corrupt(format!("unexpected reply to INFO: {name} is {value:?}"))),
    }
}

/// Counts the keys that a Redis server deletes to stay below its `maxmemory`. This store refuses
/// writes instead, so its count is always 0.
pub(crate) struct EvictionCounter {
    /// `None` if the server has no such count.
    initial_count: Option<u64>,
}

impl EvictionCounter {
    /// Starts to count.
    pub(crate) fn new(client: &mut Client) -> Result<EvictionCounter> {
        EvictionCounter::since(&info(client, "stats")?)
    }

    /// Counts from the moment at which the server has sent `earlier_info`.
    pub(super) fn since(earlier_info: &str) -> Result<EvictionCounter> {
        Ok(EvictionCounter { initial_count: info_number(earlier_info, "evicted_keys")? })
    }

    /// Returns how many keys the server has evicted since the start, in any database.
    pub(crate) fn count(&self, client: &mut Client) -> Result<u64> {
        let Some(initial_count) = self.initial_count else { return Ok(0) };
        let Some(total) = info_number(&info(client, "stats")?, "evicted_keys")? else {
            return Err(Error::Corrupt("unexpected reply to INFO: evicted_keys is missing".into()));
        };

        // The total starts again at 0 after a restart or `CONFIG RESETSTAT`.
        Ok(total.checked_sub(initial_count).unwrap_or(total))
    }
}

/// Returns whether the text of an `INFO` reply shows that the server is set up not to evict keys.
pub(super) fn rules_out_eviction(text: &str) -> bool {
    info_field(text, "maxmemory") == Some("0")
        || info_field(text, "maxmemory_policy") == Some("noeviction")
}

/// Returns how many more bytes the server can use before it evicts keys, or `None` if it never
/// does.
pub(crate) fn room_before_eviction(client: &mut Client) -> Result<Option<u64>> {
    let memory = info(client, "memory")?;

    let Some(limit @ 1..) = info_number(&memory, "maxmemory")? else { return Ok(None) };
    if rules_out_eviction(&memory) {
        return Ok(None);
    }

    // A server that does not say how much it uses may be full.
    let used = info_number(&memory, "used_memory")?.unwrap_or(limit);
    Ok(Some(limit.saturating_sub(used)))
}

/// Converts a reply to `TIME` into milliseconds since the Unix epoch.
pub(crate) fn time_ms(reply: &Response) -> Result<i64> {
    parse_time_ms(reply).ok_or_else(|| unexpected_reply_error(b"TIME", reply))
}

fn parse_time_ms(reply: &Response) -> Option<i64> {
    let Response::Array(parts) = reply else { return None };
    let [seconds, micros] = parts.as_slice() else { return None };

    let seconds = parse_time_part(seconds)?;
    let micros = parse_time_part(micros)?;
    seconds.checked_mul(1_000)?.checked_add(micros / 1_000)
}

/// Redis sends the two numbers of `TIME` as strings, and some compatible servers as integers.
fn parse_time_part(part: &Response) -> Option<i64> {
    match part {
        Response::Bulk(digits) => parse_unsigned(digits),
        Response::Simple(digits) => parse_unsigned(digits.as_bytes()),
        Response::Integer(number @ 0..) => Some(*number),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_joined_texts_of_two_servers_must_agree_on_each_sign_of_a_loss() {
        for name in [
            "run_id",
            "evicted_keys",
            "master_link_status",
            "not_ready",
            "silent_members",
            "stopped_members",
            "sending_member",
            "awaits_returning_member",
            "awaits_former_peers",
            "raft_joining",
            "peers",
            "read_only",
        ] {
            let same = Response::Bulk(format!("{name}:0\r\n{name}:0\r\n").into());
            let different = Response::Bulk(format!("{name}:0\r\n{name}:1\r\n").into());

            assert!(parse_info(&same).is_ok(), "{name}");
            assert!(parse_info(&different).is_err(), "{name}");
        }
    }
}
