//! Exports servers that lack the command `EXPORT`, such as Redis, by listing their keys.
//!
//! A scan does not show one instant. A key that exists throughout appears with a value that it had
//! at some time during the export. Redis may list a key twice, which changes only the counts.
//!
//! `pages` lists the keys, `redis_reader` fetches their values, and `groups` decides how many at
//! once.

use std::collections::BTreeSet;

use super::groups::ReadLimits;
use super::output::ExportOutput;
use super::pages::{KeyPages, SHORT_PAGE_KEYS};
use super::redis_reader::{FetchedValue, read_values};
use super::unexpected_reply_error;
use crate::base::error::{Error, Result};
use crate::client::Client;
use crate::tools::common::server_info::{info, room_before_eviction, select};
use crate::tools::common::sources::KeySource;

/// Writes the keys of all `servers`, one database after the other.
pub(super) fn scan_servers(
    servers: &mut [KeySource],
    only_database: Option<u8>,
    output: &mut ExportOutput,
) -> Result<()> {
    let databases = match only_database {
        Some(database) => vec![database.into()],
        None => databases_to_export(servers)?,
    };

    // Every connection starts in database 0, so a backup of only that one needs no `SELECT`.
    let needs_select = databases != [0];

    for database in databases {
        if needs_select {
            output.write_select(database)?;
        }

        for server in servers.iter_mut() {
            select(&mut server.client, database)?;
            scan_selected_database(server, output)?;
        }
    }
    Ok(())
}

fn scan_selected_database(server: &mut KeySource, output: &mut ExportOutput) -> Result<()> {
    let client = &mut server.client;

    let mut pages = KeyPages::new(None);
    let mut room = if server.may_evict { room_before_eviction(client)? } else { None };
    loop {
        let limits = ReadLimits::new(room);
        let mut page = pages.fetch_next(client, limits.page_keys_max)?;

        // Sizes and values cost a round trip each, so short pages share them. A cache may have no
        // room for that.
        while room.is_none() && page.len() <= SHORT_PAGE_KEYS && !pages.is_complete() {
            page.extend(pages.fetch_next(client, limits.page_keys_max)?);
        }

        for keys in limits.split_page(client, &page)? {
            copy_values(client, keys, output)?;
        }

        if pages.is_complete() {
            return Ok(());
        }

        // Other clients may be filling a cache.
        if room.is_some() {
            room = room_before_eviction(client)?;
        }
    }
}

fn copy_values(client: &mut Client, keys: &[Vec<u8>], output: &mut ExportOutput) -> Result<()> {
    for (key, fetched) in keys.iter().zip(read_values(client, keys)?) {
        match fetched {
            FetchedValue::Found { value, expires_at_ms } => {
                output.write_key(key, &value, expires_at_ms)?;
            }
            FetchedValue::Absent => {}
            FetchedValue::Refused { reason } => output.unreadable_keys.add_refused(key, reason),
        }
    }
    output.report_progress()
}

/// Returns the databases that have keys on any server, or just database 0 if there are no keys.
///
/// Database 0 comes last. If `redis-cli --pipe` restores the backup to a server that has no other
/// databases, `SELECT` fails and all keys end up in database 0. Where two databases have the same
/// key, the one that really belongs there then wins.
fn databases_to_export(servers: &mut [KeySource]) -> Result<Vec<u32>> {
    let mut databases = BTreeSet::new();
    for server in servers {
        databases.extend(list_databases(&mut server.client)?);
    }

    if databases.is_empty() {
        databases.insert(0);
    }
    Ok(databases.into_iter().rev().collect())
}

/// Returns the databases that have keys.
fn list_databases(client: &mut Client) -> Result<Vec<u32>> {
    let keyspace = info(client, "keyspace")?;

    let mut databases = Vec::new();
    for line in keyspace.lines().filter(|line| line.starts_with("db")) {
        databases.push(database_number(line).ok_or_else(|| unexpected_reply_error("INFO"))?);
    }

    // Only a section that is there can show that the server is empty.
    let has_section = keyspace.lines().any(|line| line.eq_ignore_ascii_case("# Keyspace"));
    if databases.is_empty() && !has_section {
        let message = "unexpected reply to INFO: the section Keyspace is missing, so the \
                       databases are unknown; try again, or export each with --database";
        return Err(Error::Corrupt(message.into()));
    }
    Ok(databases)
}

/// Parses the number from a line of `INFO keyspace`, such as `db3:keys=10,expires=0`.
fn database_number(line: &str) -> Option<u32> {
    let (name, _statistics) = line.split_once(':')?;
    name.strip_prefix("db")?.parse().ok()
}
