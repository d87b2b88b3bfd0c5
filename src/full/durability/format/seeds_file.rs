//! The file `seeds`, in which a node in eventual mode notes what became of its `--peer` addresses.
//!
//! Node A runs with `--peer B`, and the operator removes B. After a restart with the same options,
//! A must not wait for B again. That fact is not in the file `node`, because earlier releases
//! refuse a line there that they do not know. At worst, they ignore this file.
//!
//! ```text
//! forgotten 192.0.2.7:8080    PEER FORGET has removed the node at this seed address
//! unsynced 00c0ffee00c0ffee   if this is the node's own id: its bootstrap has not ended
//! cluster 00000000deadbeef    the id of the node's cluster, once it has one
//! crc32 e5e42aa9              checksum of all lines above
//! ```
//!
//! Releases up to 0.27 also wrote the lines `unanswered` and `source ID`, and `unsynced` for other
//! nodes. They have no effect.
//!
//! A damaged file is ignored, which loses no data. The members still know the cluster id.

use std::collections::BTreeSet;
use std::io;

use log::warn;

use crate::base::addresses::parse_id;
use crate::base::crc32::{strip_checksum_line, with_checksum_line};
use crate::base::types::{ClusterId, NodeId};
use crate::durability::disk::files::{
    FileLayer, describe_with_advice, read_text, replace_atomically,
};

pub(in crate::durability) const SEEDS_FILE: &str = "seeds";

/// The contents of the file `seeds`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SeedsFile {
    /// The seeds at which no node is expected any more.
    pub(crate) forgotten: BTreeSet<String>,
    /// Whether this node is still waiting for its cluster's data.
    pub(crate) is_unsynced: bool,
    /// The id of this node's cluster, if it has one.
    pub(crate) cluster_id: Option<ClusterId>,
}

impl SeedsFile {
    /// Reads the file of the node `own_id`. If it is missing or damaged, the result is empty.
    pub(in crate::durability) fn load(files: &dyn FileLayer, own_id: NodeId) -> SeedsFile {
        let problem = match read_text(files, SEEDS_FILE) {
            Ok(None) => return SeedsFile::default(),
            Ok(Some(text)) => match SeedsFile::decode(&text, own_id) {
                Some(file) => return file,
                None => "its checksum does not match. Delete it, and if PEERS lists an address \
                         that you have removed, run PEER FORGET for it again"
                    .into(),
            },
            Err(error) => describe_with_advice(&error),
        };

        warn!("ignoring the file {SEEDS_FILE} in the data directory: {problem}");
        SeedsFile::default()
    }

    /// Replaces the file. The new contents are on disk when this returns.
    pub(in crate::durability) fn save(
        &self,
        files: &dyn FileLayer,
        own_id: NodeId,
    ) -> io::Result<()> {
        replace_atomically(files, SEEDS_FILE, &self.encode(own_id))
    }

    fn encode(&self, own_id: NodeId) -> String {
        let mut text = String::new();
        for address in &self.forgotten {
            text += &format!("forgotten {address}\n");
        }
        if self.is_unsynced {
            text += &format!("unsynced {own_id:016x}\n");
        }
        if let Some(id) = self.cluster_id {
            text += &format!("cluster {id:016x}\n");
        }
        with_checksum_line(text)
    }

    fn decode(text: &str, own_id: NodeId) -> Option<SeedsFile> {
        let mut file = SeedsFile::default();
        for line in strip_checksum_line(text)?.lines() {
            if let Some(address) = line.strip_prefix("forgotten ") {
                file.forgotten.insert(address.into());
            } else if let Some(id) = line.strip_prefix("unsynced ") {
                file.is_unsynced |= parse_id(id)? == own_id;
            } else if let Some(id) = line.strip_prefix("cluster ") {
                file.cluster_id = Some(parse_id(id)?);
            }
        }
        Some(file)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::durability::tests::disk_model::ModelDisk;

    const OWN_ID: NodeId = 0x00C0_FFEE_00C0_FFEE;

    #[test]
    fn no_line_of_a_damaged_file_is_used() {
        let disk = ModelDisk::default();

        replace_atomically(&disk, SEEDS_FILE, "forgotten 192.0.2.7:8080\ncrc32 0\n").unwrap();

        assert_eq!(SeedsFile::load(&disk, OWN_ID), SeedsFile::default());
    }

    #[test]
    fn the_file_has_the_documented_lines_and_detects_any_truncation() {
        let file = SeedsFile {
            forgotten: BTreeSet::from(["192.0.2.7:8080".into()]),
            is_unsynced: true,
            cluster_id: Some(0xDEAD_BEEF),
        };

        let text = file.encode(OWN_ID);
        let lines = "forgotten 192.0.2.7:8080\nunsynced 00c0ffee00c0ffee\n\
                     cluster 00000000deadbeef\ncrc32 e5e42aa9\n";
        assert_eq!(text, lines);
        assert_eq!(SeedsFile::decode(&text, OWN_ID), Some(file));

        for len in 0..text.len() {
            assert_eq!(SeedsFile::decode(&text[..len], OWN_ID), None, "{len} bytes");
        }
    }

    #[test]
    fn the_lines_that_only_earlier_releases_wrote_are_skipped() {
        let text =
            "forgotten 192.0.2.7:8080\nunanswered\nsource 0123456789abcdef\ncrc32 20f26600\n";

        let expected = SeedsFile {
            forgotten: BTreeSet::from(["192.0.2.7:8080".into()]),
            ..SeedsFile::default()
        };
        assert_eq!(SeedsFile::decode(text, OWN_ID), Some(expected));
    }

    #[test]
    fn only_the_own_id_marks_this_node_as_unsynced() {
        let own = format!("unsynced {OWN_ID:016x}\n");
        let other = "unsynced 0123456789abcdef\n";

        for (lines, is_unsynced) in [(other.to_string(), false), (own + other, true)] {
            let file = SeedsFile::decode(&with_checksum_line(lines), OWN_ID).unwrap();

            assert_eq!(file.is_unsynced, is_unsynced);
        }
    }
}
