//! Lists the keys of a database with `SCAN`, and decides how many to ask for at once.
//!
//! Each *page* of keys costs a round trip, so pages should be long. But nothing tells the size of
//! the keys in advance, and a Redis may close a connection whose reply exceeds a limit that `INFO`
//! does not show. So the length of a page is a guess from the previous one, and a page that costs
//! the connection is asked for again at half its length. The cursor stays valid, because a server
//! keeps no state for it.
//!
//! ## What is left out
//!
//! The new connection may lead to another process. `src/full/tools/common/restarts.rs` notices
//! that.

use super::unexpected_reply_error;
use crate::base::error::Result;
use crate::client::scan::parse_page;
use crate::client::{Client, check_reply};

/// How many keys to ask for in the first `SCAN`, and in later ones if the keys are long.
pub(super) const SHORT_PAGE_KEYS: usize = 100;

/// How many keys to ask for in a `SCAN` if they are short.
pub(in crate::tools) const PAGE_KEYS_MAX: usize = 1_000;

/// Between those lengths, the keys of a page should add up to this size. A page is in memory
/// several times over.
const PAGE_BYTES: usize = 48 * 1024;

/// The cursor with which a `SCAN` begins, and which the server returns when the scan is complete.
const INITIAL_CURSOR: &[u8] = b"0";

/// A scan of the selected database.
pub(in crate::tools) struct KeyPages {
    /// The glob pattern that the keys must match, if any.
    pattern: Option<Vec<u8>>,
    cursor: Vec<u8>,
    is_complete: bool,
    /// How many keys would fill a page, judging by the previous one.
    fitting_count: usize,
    /// The most keys to ask for. Each closed connection lowers this for the rest of the scan.
    tolerated_count: usize,
}

impl KeyPages {
    pub(in crate::tools) fn new(pattern: Option<Vec<u8>>) -> KeyPages {
        KeyPages {
            pattern,
            cursor: INITIAL_CURSOR.to_vec(),
            is_complete: false,
            fitting_count: SHORT_PAGE_KEYS,
            tolerated_count: PAGE_KEYS_MAX,
        }
    }

    /// Returns whether the last page has been fetched. An earlier page may be empty too.
    pub(in crate::tools) fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// Fetches the next page. It asks for at most `count_max` keys, which is a hint to the server.
    pub(in crate::tools) fn fetch_next(
        &mut self,
        client: &mut Client,
        count_max: usize,
    ) -> Result<Vec<Vec<u8>>> {
        loop {
            let count = self.fitting_count.min(self.tolerated_count).min(count_max);
            let digits = count.to_string();
            let mut request: Vec<&[u8]> = vec![b"SCAN", &self.cursor, b"COUNT", digits.as_bytes()];
            if let Some(pattern) = &self.pattern {
                request.extend([&b"MATCH"[..], pattern]);
            }

            let reply = if count == 1 {
                // No page is shorter, so a closed connection is now a failure like any other.
                Some(client.request(&request)?)
            } else {
                client.request_unless_closed(&request)?
            };
            let Some(reply) = reply else {
                self.tolerated_count = count / 2;
                continue;
            };

            let page = parse_page(&check_reply(reply)?);
            let (cursor, keys) = page.ok_or_else(|| unexpected_reply_error("SCAN"))?;
            self.is_complete = cursor == INITIAL_CURSOR;
            self.cursor = cursor;
            self.fitting_count = estimate_fitting_count(count, &keys);
            return Ok(keys);
        }
    }
}

/// Returns how many keys to ask for next, given that asking for `count` has brought `keys`.
fn estimate_fitting_count(count: usize, keys: &[Vec<u8>]) -> usize {
    let bytes: usize = keys.iter().map(Vec::len).sum();
    let fitting_count = count * PAGE_BYTES / bytes.max(1);
    fitting_count.clamp(SHORT_PAGE_KEYS, PAGE_KEYS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_grows_only_as_far_as_its_keys_are_short_or_few() {
        for (key_count, key_bytes, next_count) in
            [(100, 20, 1_000), (100, 128, 384), (100, 30_000, 100), (5, 128, 1_000), (0, 0, 1_000)]
        {
            let keys = vec![vec![b'k'; key_bytes]; key_count];

            let estimate = estimate_fitting_count(100, &keys);

            assert_eq!(estimate, next_count, "{key_count} × {key_bytes} bytes");
        }
    }
}
