//! Writes the keys of a backup to a server, in batches.
//!
//! This file decides where each `SET` goes, and accounts for every key: it is written, has expired,
//! or is reported as missing. It checks no checksum. The caller passes it the verified blocks of a
//! backup, the unverified end of a truncated one with `--salvage`, and the plain `SET` requests of
//! a *bulk load*, which are outside any backup.
//!
//! ## Rules
//!
//! - A value of a backup that has expired since the export is skipped. Sending it would delete a
//!   key of the same name that a client has created in the meantime. A `SET` outside a backup is
//!   always sent, because it may be meant to replace an earlier one.
//! - A backup of only database 0 has no `SELECT`, so it goes into the selected database.
//! - After `--database`, or after a `SELECT` of a database other than 0, a backup changes only the
//!   selected database.
//! - After a backup, the database that was selected before it is selected again.
//! - In a Redis Cluster, each key goes to the master that owns it (see `slot_router`).
//! - The restore stops once a batch has used up its failover, because the cluster is then down.
//!
//! ## What is left out
//!
//! A restore is not atomic: keys that were written before an error stay.

use super::slot_router::SlotRouter;
use crate::base::clock::cluster_time_ms;
use crate::base::error::{Error, Result};
use crate::base::numbers::parse_lenient_integer;
use crate::client::commands::unexpected_reply_error;
use crate::client::session::OwnedRequest;
use crate::client::{Client, Response};
use crate::command::parse_unsigned;
use crate::tools::common::missing_keys::MissingKeys;
use crate::tools::common::redis_cluster::is_sharded;
use crate::tools::common::restarts::confirm_writes;
use crate::tools::common::server_info::{default_info, is_ok, select, time_ms};
use crate::tools::stdio::print_stderr;

/// A batch of `SET` requests is sent as one pipeline when it reaches either of these sizes.
const BATCH_KEYS: usize = 1_000;
const BATCH_BYTES: usize = 1024 * 1024;

/// A value with less time to live counts as expired, because it could expire on its way to the
/// server.
const REMAINING_TTL_MS_MIN: i64 = 1_000;

/// Returns whether `request` is a `SET` without a condition, which can safely be sent twice.
pub(in crate::tools) fn is_plain_set(request: &OwnedRequest) -> bool {
    match request.as_slice() {
        [name, _key, _value] => name.eq_ignore_ascii_case(b"SET"),
        [name, _key, _value, option, _time] => {
            let is_expiry =
                matches!(option.to_ascii_uppercase().as_slice(), b"EX" | b"PX" | b"EXAT" | b"PXAT");
            name.eq_ignore_ascii_case(b"SET") && is_expiry
        }
        _ => false,
    }
}

/// What a restore has learned about its server.
struct RestoreTarget {
    /// How far the server's clock is ahead of this machine's. The server's clock decides whether a
    /// value has expired.
    clock_ahead_ms: i64,
    is_sharded: bool,
    router: SlotRouter,
}

impl RestoreTarget {
    fn inspect(client: &mut Client) -> Result<RestoreTarget> {
        let server_time_ms = time_ms(&client.request_checked(&[b"TIME"])?)?;
        let clock_ahead_ms = server_time_ms - cluster_time_ms() as i64;

        let server_info = default_info(client)?;
        client.record_connections(&server_info);

        Ok(RestoreTarget {
            clock_ahead_ms,
            is_sharded: is_sharded(&server_info),
            router: SlotRouter::default(),
        })
    }

    fn has_expired(&self, request: &OwnedRequest) -> bool {
        let [_set, _key, _value, option, expiry] = request.as_slice() else { return false };
        let Some(expiry_ms) = parse_lenient_integer(expiry) else { return false };

        let server_time_ms = cluster_time_ms() as i64 + self.clock_ahead_ms;
        option == b"PXAT" && expiry_ms < server_time_ms + REMAINING_TTL_MS_MIN
    }
}

/// The keys that one script restores, from any number of backups.
#[derive(Default)]
pub(in crate::tools) struct Restore {
    /// Present from the first key until [`Restore::confirm`].
    target: Option<RestoreTarget>,
    /// Whether the script has had a backup or a key, and so needs a summary.
    has_begun: bool,

    /// The `SET` requests that have not been sent yet.
    batch: Vec<OwnedRequest>,
    batch_bytes: usize,

    /// Whether the batch belongs to a backup, and not to a bulk load.
    is_in_backup: bool,
    /// The database that was selected when the current backup began.
    original_database: u32,
    /// Why the backup's latest `SELECT` was not executed. The keys that follow are not sent,
    /// because they would end up in the wrong database.
    select_error: Option<String>,

    /// The number of keys that the server has stored.
    written: u64,
    /// How many of those keys already existed when their batch was sent.
    replaced: u64,
    /// Whether `replaced` may be too low, because the server has refused an `EXISTS`, or only some
    /// of the keys that it has counted.
    is_replaced_unknown: bool,
    /// The number of keys that were skipped because they had expired.
    expired: u64,
    /// The number of keys that the servers have evicted meanwhile. Redis does not say which ones,
    /// but even an older key that had to make room for a restored one is a loss to report.
    evicted: u64,
    missing: MissingKeys,
}

impl Restore {
    /// Prepares for the requests of a backup.
    pub(in crate::tools) fn begin_backup(&mut self, client: &mut Client) -> Result<()> {
        self.flush(client)?;

        // Even an empty backup must fail if the server refuses requests, as for a missing password.
        self.target(client)?;

        self.has_begun = true;
        self.is_in_backup = true;
        self.original_database = client.session().database();
        Ok(())
    }

    /// Executes or queues `SELECT` and `SET` requests of the current backup.
    pub(in crate::tools) fn add_backup_data(
        &mut self,
        client: &mut Client,
        requests: Vec<OwnedRequest>,
    ) -> Result<()> {
        for request in requests {
            if request[0] == b"SELECT" {
                self.select_database(client, &request[1])?;
            } else if let Some(reason) = &self.select_error {
                self.missing.add(key_of(&request), reason.clone());
            } else {
                self.add_key(client, request)?;
            }
        }
        Ok(())
    }

    /// Sends the last keys of a backup, and returns to the database that was selected before it.
    pub(in crate::tools) fn end_backup(&mut self, client: &mut Client) -> Result<()> {
        self.confirm(client)?;

        self.is_in_backup = false;
        self.select_error = None;
        if client.session().database() != self.original_database {
            select(client, self.original_database)?;
        }
        Ok(())
    }

    /// Adds a `SET` to the batch, and sends the batch when it is full.
    pub(in crate::tools) fn add_key(
        &mut self,
        client: &mut Client,
        request: OwnedRequest,
    ) -> Result<()> {
        self.has_begun = true;
        self.batch_bytes += request.iter().map(Vec::len).sum::<usize>();
        self.batch.push(request);
        if self.batch.len() >= BATCH_KEYS || self.batch_bytes >= BATCH_BYTES {
            self.flush(client)?;
        }
        Ok(())
    }

    /// Returns whether any keys are waiting to be sent.
    pub(in crate::tools) fn has_batch(&self) -> bool {
        !self.batch.is_empty()
    }

    /// Sends the batch, and counts the results.
    pub(in crate::tools) fn flush(&mut self, client: &mut Client) -> Result<()> {
        let batch = self.take_batch();
        if batch.is_empty() {
            return Ok(());
        }

        // An error ends the restore. Without a target, `confirm` skips its checks, which would only
        // wait for the same servers again.
        let result = self.send_batch(client, &batch);
        if result.is_err() {
            self.target = None;
        }
        result
    }

    fn send_batch(&mut self, client: &mut Client, batch: &[OwnedRequest]) -> Result<()> {
        let target = self.target(client)?;

        // `EXISTS` in front of the writes counts the keys that they are about to replace. A Redis
        // Cluster refuses a request whose keys are in different slots.
        let keys: Vec<&[u8]> = batch.iter().map(key_of).collect();
        let keys_per_request = if target.is_sharded { 1 } else { keys.len() };
        let mut requests: Vec<Vec<&[u8]>> =
            keys.chunks(keys_per_request).map(exists_request).collect();

        let exists_count = requests.len();
        for request in batch {
            requests.push(request.iter().map(Vec::as_slice).collect());
        }

        let mut exists_replies = target.router.send(client, &requests)?;
        let set_replies = exists_replies.split_off(exists_count);

        let groups = keys.chunks(keys_per_request).zip(set_replies.chunks(keys_per_request));
        for ((keys, set_replies), exists_reply) in groups.zip(exists_replies) {
            self.count_results(keys, set_replies, &exists_reply);
        }

        if client.is_failover_exhausted() {
            let message = "no server accepts writes, so any further input was not executed; run \
                           the restore again when the cluster is available";
            return Err(Error::Fatal(message.into()));
        }
        Ok(())
    }

    /// Empties the batch, and returns the requests to send. Expired values are left out only now,
    /// because a slow pipe can take long to fill a batch.
    fn take_batch(&mut self) -> Vec<OwnedRequest> {
        let mut batch = std::mem::take(&mut self.batch);
        self.batch_bytes = 0;

        if self.is_in_backup
            && let Some(target) = &self.target
        {
            let queued_count = batch.len();
            batch.retain(|request| !target.has_expired(request));
            self.expired += (queued_count - batch.len()) as u64;
        }
        batch
    }

    /// Counts what has happened to the `keys` of one `EXISTS`.
    fn count_results(&mut self, keys: &[&[u8]], set_replies: &[Response], exists_reply: &Response) {
        let mut refused_count = 0;
        for (key, reply) in keys.iter().zip(set_replies) {
            match reason_for_refusal(reply) {
                Some(reason) => {
                    self.missing.add_refused(key, reason);
                    refused_count += 1;
                }
                None => self.written += 1,
            }
        }
        if refused_count == keys.len() {
            return;
        }

        // `EXISTS` has also counted any refused keys, which were not replaced.
        match *exists_reply {
            Response::Integer(0) => {}
            Response::Integer(existing @ 1..) if refused_count == 0 => {
                self.replaced += existing.unsigned_abs();
            }
            _ => self.is_replaced_unknown = true,
        }
    }

    /// Sends the batch, and fails if a server may have lost the keys that were written so far.
    /// Inside a transaction, the server would only queue the check, so it is left to a later call.
    pub(in crate::tools) fn confirm(&mut self, client: &mut Client) -> Result<()> {
        self.flush(client)?;

        if client.session().is_queuing() {
            return Ok(());
        }

        let Some(mut target) = self.target.take() else { return Ok(()) };
        self.evicted += confirm_writes(client)?;
        self.evicted += target.router.confirm_writes()?;
        Ok(())
    }

    /// Returns whether no key has been refused, held back or evicted so far.
    pub(in crate::tools) fn has_kept_every_key(&self) -> bool {
        self.missing.is_empty() && self.evicted == 0
    }

    /// Sends the last keys, and prints a summary. Returns whether every key was kept.
    pub(in crate::tools) fn finish(mut self, client: &mut Client) -> Result<bool> {
        if !self.has_begun {
            return Ok(true);
        }

        // A transaction that the script has left open would prevent the last check. If `DISCARD`
        // gets no reply, the transaction ends with its connection.
        if self.target.is_some() && client.session().is_queuing() {
            let _ = client.request(&[b"DISCARD"]);
        }

        // Another error may have ended the script, and must not hide the abandoned writes.
        let sent = self.flush(client);
        let abandoned = client.check_no_abandoned_writes();
        let result = sent.and_then(|()| self.confirm(client));

        let replaced = if self.is_replaced_unknown {
            "unknown".to_string()
        } else {
            self.replaced.to_string()
        };
        print_stderr(&format!(
            "keys written: {} (replaced: {replaced}), skipped because they had expired: {}",
            self.written, self.expired
        ));
        for text in self.missing.texts() {
            print_stderr(&format!("Error: not written: {text}"));
        }

        if self.evicted > 0 {
            print_stderr(&format!(
                "Error: the server evicted {} keys meanwhile, so restored keys may be missing; \
                 raise its maxmemory, and run the restore again",
                self.evicted
            ));
        }

        if let Err(error) = &abandoned {
            print_stderr(&format!("Error: {error}"));
        }

        result?;
        Ok(self.has_kept_every_key() && abandoned.is_ok())
    }

    fn target(&mut self, client: &mut Client) -> Result<&mut RestoreTarget> {
        let target = match self.target.take() {
            Some(target) => target,
            None => RestoreTarget::inspect(client)?,
        };
        Ok(self.target.insert(target))
    }

    fn select_database(&mut self, client: &mut Client, database: &[u8]) -> Result<()> {
        // The queued keys belong to the previous database.
        self.flush(client)?;

        let chosen = self.original_database;
        let is_limited = chosen != 0 || client.has_explicit_database();
        if is_limited && parse_unsigned(database) != Some(chosen) {
            self.select_error = Some(format!(
                "the backup has them in database {}, but database {chosen} is selected; restore \
                 it without --database or SELECT",
                database.escape_ascii()
            ));
            return Ok(());
        }

        self.select_error = match client.request(&[b"SELECT", database])? {
            Response::Error(_, message) => Some(message),
            reply if is_ok(&reply) => None,
            reply => return Err(unexpected_reply_error(b"SELECT", &reply)),
        };
        Ok(())
    }
}

/// Returns why a `SET` that got `reply` does not count as written, or `None` if it does.
fn reason_for_refusal(reply: &Response) -> Option<String> {
    match reply {
        Response::Error(_, message) => Some(message.clone()),
        _ if is_ok(reply) => None,
        _ => Some(unexpected_reply_error(b"SET", reply).to_string()),
    }
}

fn exists_request<'a>(keys: &[&'a [u8]]) -> Vec<&'a [u8]> {
    [&[&b"EXISTS"[..]], keys].concat()
}

/// Returns the key of a `SET` request.
fn key_of(request: &OwnedRequest) -> &[u8] {
    &request[1]
}
