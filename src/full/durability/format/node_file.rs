//! The file `node`, which stores a node's id and, in eventual mode, the members of its cluster.
//!
//! Node A restarts while its peer B is down. A must remember that B exists, or it would drop
//! tombstones that B has never seen. It must also keep its own id, so that B recognizes it later.
//!
//! The file is text, so that an operator can read it, and it is replaced atomically.
//!
//! ```text
//! kvstore node 1                            format version
//! id 00c0ffee00c0ffee                       this node's id, as 16 hex digits
//! member 0123456789abcdef 192.0.2.7:8080    one line for each other member: id and address
//! banned fedcba9876543210                   one line for each id removed with PEER FORGET
//! crc32 159ae83f                            checksum of all lines above
//! ```
//!
//! Flags may follow a member's address. This module stores them as plain text; eventual mode
//! interprets them, and ignores those that it does not know.
//!
//! | flag | meaning |
//! |---|---|
//! | `memory` | The member has no data directory. |
//! | `stopped` | The member has a data directory, and has said goodbye in a graceful stop. |
//! | `introduced` | The member is not a seed: this node learned of it from the cluster. |
//! | `typed=ADDRESS` | The member is a seed, which the operator gave under this other address. |
//! | `wanted` | This node has not finished bootstrapping. |

use std::io;

use crate::base::addresses::parse_id;
use crate::base::crc32::{CHECKSUM_LINE_PREFIX, with_checksum_line};
use crate::base::error::{Error, Result};
use crate::base::types::NodeId;
use crate::durability::disk::files::{
    FileLayer, NODE_FILE, prepare_replacement, publish, read_text, temporary_name,
};

const VERSION_LINE: &str = "kvstore node 1";
const VERSION_LINE_PREFIX: &str = "kvstore node ";

/// The contents of the file `node`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeFile {
    /// This node's id, which stays the same for as long as the data directory exists.
    pub node_id: NodeId,
    /// The id of each other member, with the rest of its line: the address and any flags.
    pub members: Vec<(NodeId, String)>,
    /// The ids of the nodes that have been permanently removed from the cluster.
    pub bans: Vec<NodeId>,
}

impl NodeFile {
    /// Reads the file. Returns `None` if it does not exist.
    pub fn load(files: &dyn FileLayer) -> Result<Option<NodeFile>> {
        match read_text(files, NODE_FILE)? {
            Some(text) => Ok(Some(NodeFile::decode(&text)?)),
            None => Ok(None),
        }
    }

    /// Replaces the file. The new contents are on disk when this returns.
    pub fn save(&self, files: &dyn FileLayer) -> io::Result<()> {
        prepare_replacement(files, NODE_FILE, &self.encode())?;

        // Set the new file's modification time past the old file's. Otherwise `rsync` would skip a
        // new file that has the same length and was written in the same second. The call fails
        // harmlessly if there is no old file.
        let _ = files.make_newer(&temporary_name(NODE_FILE), NODE_FILE);
        publish(files, NODE_FILE)
    }

    fn encode(&self) -> String {
        let mut text = format!("{VERSION_LINE}\nid {:016x}\n", self.node_id);
        for (id, address_and_flags) in &self.members {
            text += &format!("member {id:016x} {address_and_flags}\n");
        }
        for id in &self.bans {
            text += &format!("banned {id:016x}\n");
        }
        with_checksum_line(text)
    }

    fn decode(text: &str) -> Result<NodeFile> {
        let mut lines = text.lines();
        check_version(lines.next().unwrap_or_default())?;

        let mut file = NodeFile::default();
        for line in lines {
            if line.starts_with(CHECKSUM_LINE_PREFIX) {
                continue;
            }

            let mut fields = line.splitn(3, ' ');
            let keyword = fields.next().unwrap_or_default();
            let id = fields.next().and_then(parse_id);
            let rest = fields.next();
            match (keyword, id, rest) {
                ("id", Some(id), None) => file.node_id = id,
                ("member", Some(id), Some(rest)) => file.members.push((id, rest.into())),
                ("banned", Some(id), None) => file.bans.push(id),
                _ => return Err(bad_node_file_error(&format!("the line '{line}' is invalid"))),
            }
        }

        // Encoding the result again verifies the checksum, and also the order of the lines.
        if file.encode() != text {
            return Err(bad_node_file_error("its checksum does not match"));
        }
        Ok(file)
    }
}

/// Checks the first line of the file, and distinguishes another format version from corruption.
fn check_version(line: &str) -> Result<()> {
    if line == VERSION_LINE {
        return Ok(());
    }

    let version = line.strip_prefix(VERSION_LINE_PREFIX).map(str::parse::<u32>);
    match version {
        Some(Ok(version)) => Err(Error::Fatal(format!(
            "the file {NODE_FILE} has format version {version}, but this program supports only \
             version 1; use the kvstore version that wrote it, or a newer one"
        ))),
        _ => Err(bad_node_file_error("its first line is invalid")),
    }
}

/// The advice for a damaged directory. The right repair depends on the state of the other nodes,
/// which this node does not know, so the message leaves that choice to the manual.
pub(in crate::durability) const REPAIR_ADVICE: &str = "Keep this directory, which may have the \
    only copy of some writes, and follow 'Torn and damaged files' in the manual";

/// Describes a missing or corrupt file `node`, without any advice.
pub(in crate::durability) fn describe_bad_node_file(reason: &str) -> String {
    format!("the file {NODE_FILE} cannot be used: {reason}")
}

/// Returns the error for a missing or corrupt file `node`.
pub fn bad_node_file_error(reason: &str) -> Error {
    Error::Corrupt(format!("{}. {REPAIR_ADVICE}", describe_bad_node_file(reason)))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    /// Returns the file from the module documentation.
    fn example() -> NodeFile {
        NodeFile {
            node_id: 0x00C0_FFEE_00C0_FFEE,
            members: vec![(0x0123_4567_89AB_CDEF, "192.0.2.7:8080".into())],
            bans: vec![0xFEDC_BA98_7654_3210],
        }
    }

    #[test]
    fn the_file_is_encoded_as_documented() {
        let text = "kvstore node 1\n\
                    id 00c0ffee00c0ffee\n\
                    member 0123456789abcdef 192.0.2.7:8080\n\
                    banned fedcba9876543210\n\
                    crc32 159ae83f\n";

        assert_eq!(example().encode(), text);
        assert_eq!(NodeFile::decode(text).unwrap(), example());
    }

    #[test]
    fn every_flipped_bit_is_detected() {
        let text = example().encode();
        for offset in 0..text.len() {
            // Leave the highest bit alone, so that the text stays ASCII.
            for bit in 0..7 {
                let mut bytes = text.clone().into_bytes();
                bytes[offset] ^= 1 << bit;

                let corrupt = String::from_utf8(bytes).unwrap();
                assert!(NodeFile::decode(&corrupt).is_err(), "{corrupt}");
            }
        }
    }

    #[test]
    fn every_truncation_is_detected() {
        let text = example().encode();
        for len in 0..text.len() {
            assert!(NodeFile::decode(&text[..len]).is_err(), "{len} bytes");
        }
    }

    #[test]
    fn a_newer_format_is_not_reported_as_corruption() {
        let error = NodeFile::decode("kvstore node 2\n").unwrap_err();
        assert_matches!(error, Error::Fatal(_));
    }
}
