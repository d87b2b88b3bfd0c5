//! Entity tags (ETags) and conditional requests, as defined in RFC 9110.
//!
//! Clients A and B both read a key, and both get its version in the header `ETag`. A writes a new
//! value with that tag in `If-Match`, which gives the key a new version. When B then writes with
//! the same tag, it gets status 412 instead of overwriting A's update. This is compare-and-swap.
//!
//! A read with the tag in `If-None-Match` gets status 304 while the key is unchanged, which is what
//! long polls build on. Values have no `Last-Modified`, so conditions on dates are ignored.
//!
//! | tag | meaning |
//! |---|---|
//! | `"0"` | the key has no value |
//! | `"<time><origin>"` | the version of the value, as two groups of 16 hexadecimal digits |
//! | `"<time><origin>.<cluster id>-<checksum>"` | the same in Raft mode, with a hash of the value |
//!
//! In Raft mode, a version is a position in the log, which is not unique by itself. A new cluster
//! reuses the positions of an old one, which the cluster id tells apart. But a node that starts
//! from an old copy of its directory reuses positions too, under the same id. Only the checksum
//! then keeps the tag of an undone write from matching another value, except once in 2^32 cases.

use super::{http_error, is_read};
use crate::base::error::Result;
use crate::base::hasher::value_hash;
use crate::base::types::ClusterId;
use crate::node::Version;
use crate::protocol::http::HttpRequest;

/// What an entity tag says about a key. The default is the tag of a key without a value.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct EntityTag {
    /// The version of the key's value, or `None` if it has no value.
    pub(super) version: Option<Version>,
    /// Only a value in Raft mode has this part.
    raft: Option<RaftPart>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
struct RaftPart {
    cluster_id: ClusterId,
    checksum: u32,
}

impl EntityTag {
    /// Returns the tag of a value. With a `cluster_id`, as in Raft mode, this reads all of `value`,
    /// which takes about as long as a copy.
    pub(super) fn new(version: Version, value: &[u8], cluster_id: Option<ClusterId>) -> Self {
        let raft = cluster_id
            .map(|cluster_id| RaftPart { cluster_id, checksum: value_hash(value) as u32 });
        EntityTag { version: Some(version), raft }
    }

    /// Returns the `ETag` header line.
    pub(super) fn header(self) -> String {
        let Some(Version { time, origin }) = self.version else {
            return "ETag: \"0\"\r\n".into();
        };

        match self.raft {
            Some(RaftPart { cluster_id, checksum }) => {
                format!("ETag: \"{time:016x}{origin:016x}.{cluster_id:016x}-{checksum:08x}\"\r\n")
            }
            None => format!("ETag: \"{time:016x}{origin:016x}\"\r\n"),
        }
    }

    /// Parses a tag, or returns `None` if it is malformed.
    ///
    /// A proxy that compresses a response changes its tag to `W/"TAG"` or `"TAG-gzip"`. The client
    /// still has the same version, so both forms are accepted.
    fn parse(tag: &[u8]) -> Option<Self> {
        let tag = std::str::from_utf8(tag).ok()?.trim();
        let unquoted = tag.trim_prefix("W/").strip_circumfix('"', '"')?;
        let mut pieces = unquoted.split('-');

        let mut digits = pieces.next()?;
        let mut raft = None;
        if let Some((version_digits, id_digits)) = digits.split_once('.') {
            let cluster_id = ClusterId::from_str_radix(id_digits, 16).ok()?;
            let checksum = u32::from_str_radix(pieces.next()?, 16).ok()?;
            raft = Some(RaftPart { cluster_id, checksum });
            digits = version_digits;
        }

        let number = u128::from_str_radix(digits, 16).ok()?;
        if number == 0 {
            return Some(EntityTag::default());
        }
        let version = Version { time: (number >> 64) as u64, origin: number as u64 };
        Some(EntityTag { version: Some(version), raft })
    }

    /// Returns whether both tags belong to values of one cluster, and this one is newer. A key
    /// without a value has no version to compare, and may have just been deleted.
    fn is_newer_than(self, other: EntityTag) -> bool {
        let is_same_cluster =
            self.raft.map(|raft| raft.cluster_id) == other.raft.map(|raft| raft.cluster_id);
        is_same_cluster && other.version.is_some() && self.version > other.version
    }
}

/// How to treat a tag whose version is newer than the one on this node.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum NewerTag {
    /// The client is up to date. It has the tag from another node, and this node is lagging.
    Matches,
    /// The tag is treated like any other that is not the current one.
    Differs,
}

/// Evaluates `If-Match` and `If-None-Match` against the current tag of a key, in the order of
/// RFC 9110, section 13.2.2. `newer_tag` applies only to `If-None-Match`.
///
/// Returns the status to respond with if a condition fails, or `None` if the request may proceed.
pub(super) fn check_preconditions(
    request: &HttpRequest,
    current: EntityTag,
    newer_tag: NewerTag,
) -> Option<&'static str> {
    if request.header("if-match").is_some() {
        // `If-Match` requires identical bytes, which a weak tag (`W/`) does not promise.
        let has_match = request
            .header_values("if-match")
            .any(|tag| !tag.starts_with(b"W/") && tag_matches(tag, current, NewerTag::Differs));
        if !has_match {
            return Some("412");
        }
    }

    let has_match =
        request.header_values("if-none-match").any(|tag| tag_matches(tag, current, newer_tag));
    if has_match {
        return Some(if is_read(request) { "304" } else { "412" });
    }
    None
}

/// Fails if the `If-None-Match` of a write is neither `*` nor a list of this store's tags. Such a
/// header would match nothing, so a write that was meant only for a missing key would replace a
/// value. A malformed `If-Match` needs no such check, because matching nothing makes it fail.
pub(super) fn reject_malformed_if_none_match(request: &HttpRequest) -> Result<()> {
    let mut tags = request.header_values("if-none-match");
    if tags.all(|tag| tag == b"*" || EntityTag::parse(tag).is_some()) {
        return Ok(());
    }

    let message = "If-None-Match has no valid ETag, so nothing was changed. Send * without quotes, \
                   or an ETag exactly as you received it, with its quotes";
    Err(http_error("400", message))
}

/// Returns why the conditions of a write have failed.
///
/// A client that is told of another write reads the key again, and retries. If its `If-Match` has a
/// form that never matches, it would retry forever, so it is told about the form instead.
pub(super) fn explain_failed_write(request: &HttpRequest) -> &'static str {
    const CONFLICT: &str = "another write may have come first, even your own earlier attempt";
    const WEAK_TAG: &str = "the ETag in If-Match begins with W/, so it never matches; if a proxy \
                            has added that, turn off its compression";
    const MALFORMED_TAG: &str =
        "If-Match has no valid ETag; send the ETag exactly as you received it, with its quotes";

    if request.header("if-match").is_none() {
        return CONFLICT;
    }

    let mut reason = MALFORMED_TAG;
    for tag in request.header_values("if-match") {
        if tag.starts_with(b"W/") {
            reason = WEAK_TAG;
        } else if tag == b"*" || EntityTag::parse(tag).is_some() {
            return CONFLICT;
        }
    }
    reason
}

fn tag_matches(tag: &[u8], current: EntityTag, newer_tag: NewerTag) -> bool {
    if tag == b"*" {
        return current.version.is_some();
    }
    let Some(tag) = EntityTag::parse(tag) else {
        return false;
    };

    tag == current || (newer_tag == NewerTag::Matches && tag.is_newer_than(current))
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: Version = Version { time: 0x1234, origin: 0x5678 };
    const NEW: Version = Version { time: 0x1235, origin: 0 };

    /// Returns a tag as a client receives it.
    fn text_of(tag: EntityTag) -> String {
        tag.header()["ETag: ".len()..].trim_end().into()
    }

    #[test]
    fn a_tag_parses_even_after_a_proxy_has_marked_it() {
        let eventual = EntityTag::new(OLD, b"v", None);
        let raft = EntityTag::new(OLD, b"v", Some(7));

        for tag in [EntityTag::default(), eventual, raft] {
            let plain = text_of(tag);
            let weak = format!("W/{plain}");
            let compressed = format!(" {}-gzip\"", &plain[..plain.len() - 1]);

            for text in [plain, weak, compressed] {
                assert_eq!(EntityTag::parse(text.as_bytes()), Some(tag), "{text}");
            }
        }
    }

    #[test]
    fn a_long_poll_waits_only_with_the_current_tag_or_a_newer_one_of_its_cluster() {
        let current = EntityTag::new(OLD, b"v", Some(7));

        for (tag, waits) in [
            (current, true),
            (EntityTag::new(NEW, b"other", Some(7)), true),
            (EntityTag::new(OLD, b"other", Some(7)), false),
            (EntityTag::new(OLD, b"v", Some(8)), false),
            (EntityTag::new(NEW, b"v", Some(8)), false),
            (EntityTag::new(NEW, b"v", None), false),
            (EntityTag::default(), false),
        ] {
            let text = text_of(tag);
            assert_eq!(tag_matches(text.as_bytes(), current, NewerTag::Matches), waits, "{text}");
        }
    }

    #[test]
    fn malformed_tags_are_rejected() {
        for tag in ["", "\"", "\"\"", "0", "\"x\"", "\"1.7\"", "*", "\"\u{e9}\""] {
            assert_eq!(EntityTag::parse(tag.as_bytes()), None, "{tag}");
        }
    }
}
