//! `kvstore client --delete-prefix`: deletes every key that begins with some bytes.
//!
//! The usual shell recipe, `KEYS 'session:*' | xargs DEL`, needs one reply with all the keys, and
//! goes wrong when a key contains a space or the prefix contains a `*`. This tool lists the keys a
//! page at a time with `SCAN`, and treats both the prefix and the keys as plain bytes.
//!
//! The deletion is not atomic. A key that is created while it runs may survive.

use super::backup::export::completeness::find_sync_gap;
use super::backup::export::pages::{KeyPages, PAGE_KEYS_MAX};
use super::common::sources::{KeySource, KeySources};
use crate::base::error::{Error, Result};
use crate::base::glob::{PATTERN_BYTES_MAX, prefix_pattern};
use crate::base::numbers::format_count;
use crate::client::session::is_outcome_unknown;
use crate::client::{Client, Response, should_try_next_server, with_hint};
use crate::tools::common::missing_keys::MissingKeys;

/// The most bytes of a prefix that fit into a pattern, if each is escaped and a `*` follows.
const PATTERN_PREFIX_BYTES_MAX: usize = (PATTERN_BYTES_MAX - 1) / 2;

/// The most bytes of keys in one `DEL`. A page of the longest keys would exceed a server's limit
/// for an atomic request.
const REQUEST_BYTES_MAX: usize = 1024 * 1024;

/// Deletes the keys of the selected database that begin with `prefix`, and returns their number.
///
/// An error means that some of those keys may remain. Its message says how many were deleted.
pub fn run(client: Client, prefix: &[u8]) -> Result<u64> {
    let mut deletion = PrefixDeletion { prefix, ..PrefixDeletion::default() };

    let mut problems = Vec::new();
    match deletion.delete_everywhere(client) {
        Ok(mut gaps) => {
            gaps.extend(deletion.refused.texts());
            if !gaps.is_empty() {
                problems.push(format!("missed {}", gaps.join("; and ")));
            }
        }
        Err(error) => problems.push(format!("could not finish: {error}")),
    }

    let certainty = if deletion.in_doubt.is_empty() { "" } else { " for certain" };
    for keys in deletion.in_doubt.texts() {
        problems.push(format!("may have deleted another {keys}"));
    }
    if problems.is_empty() {
        return Ok(deletion.deleted);
    }

    let deleted = format_count(deletion.deleted, "key");
    Err(Error::Fatal(format!("deleted {deleted}{certainty}, but {}", problems.join("; and "))))
}

/// A deletion in progress.
#[derive(Default)]
struct PrefixDeletion<'a> {
    prefix: &'a [u8],
    deleted: u64,
    refused: MissingKeys,
    /// The keys whose `DEL` has an unknown outcome. On a full disk, for example, they are gone from
    /// memory, and for good as soon as there is space.
    in_doubt: MissingKeys,
}

impl PrefixDeletion<'_> {
    /// Returns a description of each group of keys that the scan may have missed.
    fn delete_everywhere(&mut self, mut client: Client) -> Result<Vec<String>> {
        // A scan cannot move to another server, so let a read fail over before the scan begins. If
        // every server refuses the read, the scan reports why.
        client.request(&[b"DBSIZE"])?;

        let mut sources = KeySources::find(client)?;

        let mut gaps = Vec::new();
        for server in &mut sources.servers {
            // Delete what the server has even if it may lack keys, because that can free a full
            // disk. Check first, because the server may then no longer be read-only.
            gaps.extend(find_sync_gap(&mut server.client)?);
            self.delete_on_server(server)?;
            server.client.check_no_abandoned_writes()?;
        }

        gaps.extend(sources.find_gaps()?);
        Ok(gaps)
    }

    fn delete_on_server(&mut self, server: &mut KeySource) -> Result<()> {
        let prefix_start = &self.prefix[..self.prefix.len().min(PATTERN_PREFIX_BYTES_MAX)];
        let mut pages = KeyPages::new(Some(prefix_pattern(prefix_start)));

        loop {
            let mut keys = pages.fetch_next(&mut server.client, PAGE_KEYS_MAX)?;

            // The pattern may have only the start of a long prefix.
            keys.retain(|key| key.starts_with(self.prefix));
            let keys_per_request = choose_keys_per_request(server, &keys);
            self.delete_keys(&mut server.client, &keys, keys_per_request)?;

            if pages.is_complete() {
                return Ok(());
            }
            if server.client.is_failover_exhausted() {
                let message = "no server accepts writes; try again when the cluster is available";
                return Err(Error::Fatal(message.into()));
            }
        }
    }

    fn delete_keys(
        &mut self,
        client: &mut Client,
        keys: &[Vec<u8>],
        keys_per_request: usize,
    ) -> Result<()> {
        let requests: Vec<Vec<&[u8]>> = keys.chunks(keys_per_request).map(del_request).collect();
        let replies = client.pipeline(&requests)?;

        for (keys, reply) in keys.chunks(keys_per_request).zip(replies) {
            if keys.len() > 1 && may_be_about_one_key(&reply) {
                self.delete_keys(client, keys, 1)?;
            } else {
                self.count_result(keys, reply);
            }
        }
        Ok(())
    }

    /// Counts what has happened to the `keys` of one `DEL`.
    fn count_result(&mut self, keys: &[Vec<u8>], reply: Response) {
        let (group, reason) = match reply {
            Response::Integer(count @ 0..) if count <= keys.len() as i64 => {
                self.deleted += count.unsigned_abs();
                return;
            }
            Response::Error(code, message) if is_outcome_unknown(&message) => {
                (&mut self.in_doubt, with_hint(&code, &message))
            }
            Response::Error(code, message) => (&mut self.refused, with_hint(&code, &message)),
            _ => (&mut self.refused, "unexpected reply to DEL".to_string()),
        };

        for key in keys {
            group.add_refused(key, reason.clone());
        }
    }
}

/// Returns how many of `keys` one `DEL` may have. The more the better, because a Raft follower
/// waits for its leader once for each `DEL`, even in a pipeline.
fn choose_keys_per_request(server: &KeySource, keys: &[Vec<u8>]) -> usize {
    // A Redis Cluster refuses a request whose keys are in different slots.
    if server.is_sharded() {
        return 1;
    }

    let longest_key_bytes = keys.iter().map(Vec::len).max().unwrap_or(0);
    REQUEST_BYTES_MAX / longest_key_bytes.clamp(1, REQUEST_BYTES_MAX)
}

fn del_request(keys: &[Vec<u8>]) -> Vec<&[u8]> {
    let mut request: Vec<&[u8]> = vec![b"DEL"];
    request.extend(keys.iter().map(Vec::as_slice));
    request
}

/// Returns whether `reply` refuses a `DEL` whose other keys the server might delete. An ACL can
/// protect a single key, for example.
fn may_be_about_one_key(reply: &Response) -> bool {
    let Response::Error(_, message) = reply else { return false };
    !should_try_next_server(reply) && !is_outcome_unknown(message)
}
