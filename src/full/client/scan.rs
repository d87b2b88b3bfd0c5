//! Iterates over a server's keys with `SCAN`, one page at a time.
//!
//! `KEYS` would return all keys in one reply, which both sides must hold in memory. With `SCAN`,
//! each reply has a page of keys and a *cursor*, which the next request sends back. The server
//! keeps no state between pages, so an iterator can be dropped at any point.

use std::vec;

use super::commands::unexpected_reply_error;
use super::{Client, Response};
use crate::base::error::Result;

/// The cursor that begins a scan. The server also returns it with the last page.
const START_CURSOR: &[u8] = b"0";

/// How many keys the server is asked to examine for each page.
const PAGE_SIZE: &[u8] = b"1000";

/// An iterator over the keys that match a pattern. [`Client::scan`] creates one.
///
/// It ends after the first error.
#[derive(Debug)]
#[must_use = "an iterator sends no request until it is used"]
pub struct KeyScan<'a> {
    client: &'a mut Client,
    pattern: Vec<u8>,
    /// The cursor for the next request, or `None` if there are no more pages.
    cursor: Option<Vec<u8>>,
    /// The keys of the current page that have not been returned yet.
    page: vec::IntoIter<Vec<u8>>,
}

impl Client {
    /// Returns an iterator over the keys that match a glob pattern, in no particular order. The
    /// pattern `*` matches every key.
    ///
    /// A key that exists during the whole scan is returned exactly once, or by Redis at least once.
    /// A key that is added or removed in the meantime may or may not be returned.
    ///
    /// The iterator borrows the client. To read or delete the keys, collect them first, or use a
    /// second client.
    ///
    /// ```
    /// # use kvstore::{Client, Configuration, Node, NodeServer};
    /// # let node = Node::open(Configuration { port: 0, ..Configuration::default() })?;
    /// # let server = NodeServer::start(node)?;
    /// # let mut client = Client::builder().address(server.address).connect()?;
    /// client.put("user:1", "Dylan")?;
    /// client.put("visits", "7")?;
    ///
    /// let keys = client.scan("user:*").collect::<Result<Vec<_>, _>>()?;
    /// assert_eq!(keys, [b"user:1"]);
    /// # Ok::<(), kvstore::Error>(())
    /// ```
    pub fn scan(&mut self, pattern: impl AsRef<[u8]>) -> KeyScan<'_> {
        KeyScan {
            client: self,
            pattern: pattern.as_ref().to_vec(),
            cursor: Some(START_CURSOR.to_vec()),
            page: vec::IntoIter::default(),
        }
    }
}

impl KeyScan<'_> {
    /// Requests the page at `cursor`, and makes it the current one.
    fn fetch_page(&mut self, cursor: &[u8]) -> Result<()> {
        let request = [b"SCAN", cursor, b"MATCH", &self.pattern, b"COUNT", PAGE_SIZE];
        let reply = self.client.request_result(&request)?;

        let Some((next_cursor, keys)) = parse_page(&reply) else {
            return Err(unexpected_reply_error(b"SCAN", &reply));
        };

        self.page = keys.into_iter();
        if next_cursor != START_CURSOR {
            self.cursor = Some(next_cursor);
        }
        Ok(())
    }
}

impl Iterator for KeyScan<'_> {
    type Item = Result<Vec<u8>>;

    fn next(&mut self) -> Option<Result<Vec<u8>>> {
        // A page is empty if none of its keys match the pattern, so several may be needed.
        loop {
            if let Some(key) = self.page.next() {
                return Some(Ok(key));
            }

            let cursor = self.cursor.take()?;
            if let Err(error) = self.fetch_page(&cursor) {
                return Some(Err(error));
            }
        }
    }
}

/// Returns the cursor and the keys in a reply to `SCAN`, or `None` if it has another shape. Any
/// further item could be a list of keys, so it must not be ignored.
pub(crate) fn parse_page(reply: &Response) -> Option<(Vec<u8>, Vec<Vec<u8>>)> {
    let Response::Array(parts) = reply else { return None };
    let [Response::Bulk(cursor), Response::Array(items)] = parts.as_slice() else { return None };

    let mut keys = Vec::new();
    for item in items {
        keys.push(item.clone().value()?);
    }
    Some((cursor.clone(), keys))
}
