//! The name of a node's group. `peers/members/group.rs` says what a group is for.

use std::path::{self, Path, PathBuf};

use super::Configuration;
use crate::base::crc32::crc32;
use crate::base::platform::user_id;

/// The nodes on this machine that join each other without `--peer`.
#[derive(Clone, Debug)]
pub struct Group {
    /// Nodes with the same name are in the same group. It begins with the user's id and a slash.
    pub(crate) name: String,
    /// The addresses of the group's ports, except those that `--peer` names.
    pub(crate) guesses: Vec<String>,
    is_script: bool,
}

impl Group {
    /// Returns the group of the in-memory nodes of `run_server.sh`.
    pub(crate) fn of_script(configuration: &Configuration, guesses: Vec<String>) -> Self {
        let name = format!("{}/script/{}", user_id(), configuration.replication.cluster);
        Group { name, guesses, is_script: true }
    }

    /// Returns the group of the nodes of `--nodes`. `configuration` is that of the whole cluster.
    /// The name leaves out the number of nodes, because the cluster may grow.
    pub(crate) fn of_local_cluster(configuration: &Configuration, guesses: Vec<String>) -> Self {
        let mode = if configuration.raft.is_on { "raft" } else { "eventual" };

        // Any program on a guessed port gets the name, so it has only a checksum of the path.
        let directory = configuration.data_dir.as_deref().map(canonical).unwrap_or_default();
        let checksum = crc32(0, directory.as_os_str().as_encoded_bytes());

        let cluster = &configuration.replication.cluster;
        let first_port = configuration.port;
        let name = format!("{}/nodes/{cluster}/{mode}/{first_port}/{checksum:08x}", user_id());
        Group { name, guesses, is_script: false }
    }

    pub(crate) fn is_script(&self) -> bool {
        self.is_script
    }

    /// Returns whether the group with this name belongs to another user than this process.
    pub(crate) fn is_of_another_user(name: &str) -> bool {
        !name.starts_with(&format!("{}/", user_id()))
    }
}

/// Returns the same path for each spelling of `directory`, even before it has been created.
fn canonical(directory: &Path) -> PathBuf {
    let directory = path::absolute(directory).unwrap_or_else(|_| directory.into());
    if let Ok(existing) = directory.canonicalize() {
        return existing;
    }
    match (directory.parent(), directory.file_name()) {
        (Some(parent), Some(name)) => canonical(parent).join(name),
        _ => directory,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name_for(directory: PathBuf) -> String {
        let configuration = Configuration { data_dir: Some(directory), ..Configuration::default() };
        Group::of_local_cluster(&configuration, Vec::new()).name
    }

    /// The first node of `--nodes` finds no directory, and a node that rejoins later does.
    #[test]
    fn a_local_cluster_keeps_its_name_when_its_directory_is_created_or_spelled_differently() {
        let parent = tempfile::tempdir().unwrap();
        let name = name_for(parent.path().join("data"));

        std::fs::create_dir(parent.path().join("data")).unwrap();

        assert_eq!(name_for(parent.path().join("data")), name);
        assert_eq!(name_for(parent.path().join("data/../data/")), name);
        assert_ne!(name_for(parent.path().join("other")), name);
    }
}
