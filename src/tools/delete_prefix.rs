//! `kvstore client --delete-prefix`: deletes every key that begins with some bytes.
//!
//! The usual shell recipe, `KEYS 'session:*' | xargs DEL`, needs one reply with all the keys, and
//! goes wrong when a key contains a space or the prefix contains a `*`. This tool lists the keys a
//! page at a time with `SCAN`, and treats both the prefix and the keys as plain bytes.
//!
//! The deletion is not atomic. A key that is created while it runs may survive.

use super::backup::export::completeness::check_fully_synced;
use super::backup::export::reader::{INITIAL_CURSOR, scan_keys};
use super::common::sources::KeySources;
use crate::base::error::{Error, Result};
use crate::base::glob::PATTERN_BYTES_MAX;
use crate::base::numbers::format_count;
use crate::client::{Client, Response, with_hint};
use crate::tools::common::missing_keys::MissingKeys;

/// The most bytes of a prefix that fit into a pattern, if each is escaped and a `*` follows.
const PATTERN_PREFIX_BYTES_MAX: usize = (PATTERN_BYTES_MAX - 1) / 2;

/// Deletes the keys of the selected database that begin with `prefix`, and returns their number.
///
/// An error means that some of those keys may remain. Its message says how many were deleted.
pub fn run(client: Client, prefix: &[u8]) -> Result<u64> {
    let mut deletion = PrefixDeletion { prefix, deleted: 0, refused: MissingKeys::default() };

    let problem = match deletion.delete_everywhere(client) {
        Ok(mut gaps) => {
            gaps.extend(deletion.refused.texts());
            if gaps.is_empty() {
                return Ok(deletion.deleted);
            }
            format!("missed {}", gaps.join("; and "))
        }
        Err(error) => format!("could not finish: {error}"),
    };
    Err(Error::Fatal(format!("deleted {}, but {problem}", format_count(deletion.deleted, "key"))))
}

/// A deletion in progress.
struct PrefixDeletion<'a> {
    prefix: &'a [u8],
    deleted: u64,
    refused: MissingKeys,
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
            gaps.extend(check_fully_synced(&mut server.client)?);
            self.delete_on_server(&mut server.client)?;
        }

        gaps.extend(sources.find_gaps()?);
        Ok(gaps)
    }

    fn delete_on_server(&mut self, client: &mut Client) -> Result<()> {
        let pattern = prefix_pattern(self.prefix);
        let mut cursor = INITIAL_CURSOR.to_vec();

        loop {
            let mut page = scan_keys(client, &cursor, Some(&pattern))?;

            // The pattern may have only the start of a long prefix.
            page.keys.retain(|key| key.starts_with(self.prefix));
            self.delete_keys(client, &page.keys)?;

            if page.next_cursor == INITIAL_CURSOR {
                return Ok(());
            }
            cursor = page.next_cursor;
        }
    }

    fn delete_keys(&mut self, client: &mut Client, keys: &[Vec<u8>]) -> Result<()> {
        // One request for each key, because a Redis Cluster refuses keys of different slots.
        let requests: Vec<Vec<&[u8]>> = keys.iter().map(|key| vec![b"DEL", &key[..]]).collect();

        for (key, reply) in keys.iter().zip(client.pipeline(&requests)?) {
            match reply {
                Response::Integer(count @ 0..=1) => self.deleted += count.unsigned_abs(),
                Response::Error(code, message) => {
                    self.refused.add_refused(key, with_hint(&code, &message))
                }
                _ => self.refused.add(key, "unexpected reply to DEL".into()),
            }
        }
        Ok(())
    }
}

/// Returns a glob pattern that matches at least the keys that begin with `prefix`.
fn prefix_pattern(prefix: &[u8]) -> Vec<u8> {
    let mut pattern = Vec::new();
    for &byte in prefix.iter().take(PATTERN_PREFIX_BYTES_MAX) {
        if matches!(byte, b'*' | b'?' | b'[' | b']' | b'\\') {
            pattern.push(b'\\');
        }
        pattern.push(byte);
    }

    pattern.push(b'*');
    pattern
}
