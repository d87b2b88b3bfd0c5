//! # Startup: opening a node, and connecting it to a replication mode
//!
//! An operator runs `kvstore server --data-dir data --raft`. Before the node can serve, its data
//! must be recovered from the directory, and its parts must be built and wired together. Which
//! parts those are depends on `--raft`. [`Node::open`] makes that choice, which makes this module
//! the program's *composition root*: the one place that imports both replication modes.
//!
//! This module only opens a node. Reads and writes are executed by the mode that it chose, in
//! [`crate::replication`] or [`crate::consensus`], behind the traits of
//! [`crate::node::mode`].
//!
//! `raft_log` decides whether a Raft node may start with what it has recovered. `offline` has the
//! two tasks that work on a data directory without serving it. [`listing`] describes the records of
//! either mode, for `kvstore inspect`. `warnings` names the options that a node accepts, although
//! they may cause a failure later.
//!
//! # Invariant
//!
//! Reads and writes reach the mode only through those traits, although other code may ask which
//! mode is configured. For the queries that exist only in Raft mode, [`Consensus`] implements
//! `RaftQueries`.
//!
//! # What is left out
//!
//! A data directory cannot switch modes. To move data from one to the other, export and restore it.

pub mod listing;
mod offline;
mod own_name;
mod raft_log;
mod warnings;

use std::fs;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use log::{info, warn};

use self::own_name::with_own_name_replaced;
use self::raft_log::{check_may_start, recover_raft_log};
use self::warnings::warn_of_risky_options;
use crate::base::error::{Error, Result};
use crate::base::quoting::option_for_shell;
use crate::base::random::{new_run_id, random_id};
use crate::base::thread_group::ThreadGroup;
use crate::config::{Configuration, Settings};
use crate::consensus::Consensus;
use crate::durability::disk::files::LOCK_FILE;
use crate::durability::{Durability, RecoveryTarget, data_directory_error, lock_and_read};
use crate::lua::Interpreter;
use crate::node::Node;
use crate::peers::identity::Incarnation;
use crate::replication::ReplicationManager;
use crate::replication::host::SystemHost;
use crate::replication::member_storage::membership_storage;
use crate::replication::replicator::EventualReplicator;
use crate::store::KeyValueStore;
use crate::store::version::HybridClock;

impl Node {
    /// Opens a node as configured: locks its data directory, recovers the data, and sets up the
    /// replication mode. Fails with [`Error::Usage`] unless `configuration` passes
    /// [its check](Configuration::check).
    ///
    /// On Unix, opening a data directory makes the whole process ignore `SIGXFSZ`, so that a write
    /// beyond `ulimit -f` fails instead of killing it. All nodes of one process share one clock.
    ///
    /// # Examples
    ///
    /// A Raft cluster in one process. The first node has no seeds, so it creates the cluster, and
    /// the other two join it.
    ///
    /// ```
    /// use std::path::Path;
    /// use std::thread;
    /// use std::time::Duration;
    ///
    /// use kvstore::{Client, Configuration, Error, Node, NodeServer};
    ///
    /// // Starts a Raft node, and waits until it is ready.
    /// fn start_node(data_dir: &Path, seed: Option<&NodeServer>) -> Result<NodeServer, Error> {
    ///     let mut configuration = Configuration { port: 0, ..Configuration::default() };
    ///     configuration.raft.is_on = true;
    ///     configuration.data_dir = Some(data_dir.into());
    ///     if let Some(seed) = seed {
    ///         configuration.replication.seeds.push(seed.address.to_string());
    ///     }
    ///
    ///     let server = NodeServer::start(Node::open(configuration)?)?;
    ///     while !server.node.reasons_not_ready(&server.node.peers()).is_empty() {
    ///         thread::sleep(Duration::from_millis(10));
    ///     }
    ///     Ok(server)
    /// }
    ///
    /// fn main() -> Result<(), Box<dyn std::error::Error>> {
    ///     let directory = tempfile::tempdir()?;
    ///     let a = start_node(&directory.path().join("a"), None)?;
    ///     let b = start_node(&directory.path().join("b"), Some(&a))?;
    ///     let c = start_node(&directory.path().join("c"), Some(&a))?;
    ///
    ///     let mut writer = Client::builder().address(b.address).connect()?;
    ///     writer.put("name", "Dylan")?;
    ///
    ///     let mut reader = Client::builder().address(c.address).connect()?;
    ///     assert_eq!(reader.get("name")?, Some(b"Dylan".to_vec()));
    ///
    ///     for server in [a, b, c] {
    ///         server.stop()?;
    ///     }
    ///     Ok(())
    /// }
    /// ```
    pub fn open(configuration: Configuration) -> Result<Self> {
        Node::open_with(configuration, Settings::default())
    }

    /// Like [`Node::open`], but also takes the options that are in [`Settings`].
    pub fn open_with(configuration: Configuration, settings: Settings) -> Result<Self> {
        let configuration = with_own_name_replaced(configuration.with_clamped_durations());
        configuration.check()?;
        settings.check(&configuration)?;
        warn_of_risky_options(&configuration);

        let Some(directory) = configuration.data_dir.clone() else {
            info!(
                "data is kept in memory only, and is lost on exit; pass --data-dir DIR to save it"
            );
            return Ok(Node::assemble_eventual(configuration, settings, Arc::default(), None));
        };

        check_not_local_cluster(&directory, configuration.port)?;

        // After a mistyped path, the data would otherwise seem to be lost.
        let is_new = matches!(directory.try_exists(), Ok(false));
        let note = if is_new { ", which is new and empty" } else { "" };
        info!("using the data directory {}{note}", configuration.data_dir_display());

        if configuration.raft.is_on {
            Node::open_raft(configuration, settings, &directory)
        } else {
            Node::open_eventual(configuration, settings, &directory)
        }
    }

    /// Creates an empty in-memory node in eventual mode. This cannot fail, so the configuration is
    /// checked only when the node starts. One with a data directory is refused then, because it
    /// needs [`Node::open`].
    pub fn new(configuration: Configuration) -> Self {
        let configuration = configuration.with_clamped_durations();
        Node::assemble_eventual(configuration, Settings::default(), Arc::default(), None)
    }

    /// Creates an empty stand-in, which replies to health probes while the real node is recovering
    /// its data. See [`crate::server::NodeServer::open`].
    pub fn placeholder(configuration: Configuration) -> Self {
        let mut node = Node::new(configuration);
        node.is_placeholder = true;
        node.serving.open();
        node
    }

    fn open_eventual(
        configuration: Configuration,
        settings: Settings,
        directory: &Path,
    ) -> Result<Self> {
        let store = Arc::new(KeyValueStore::new());
        let target = RecoveryTarget::Store(&store);
        let durability = Durability::open(directory, &configuration, target)?;
        durability.start_compaction(&store, None)?;

        Ok(Node::assemble_eventual(configuration, settings, store, Some(Arc::new(durability))))
    }

    /// Builds a node in eventual mode around a store that already has its data.
    fn assemble_eventual(
        configuration: Configuration,
        settings: Settings,
        store: Arc<KeyValueStore>,
        durability: Option<Arc<Durability>>,
    ) -> Self {
        let node_id = match &durability {
            Some(durability) => durability.node_file.node_id,
            None => random_id(),
        };
        let incarnation = Incarnation { node_id, run_id: new_run_id() };

        let threads = ThreadGroup::default();
        let log = durability.as_ref().map(|durability| Arc::clone(&durability.log));
        let manager = ReplicationManager::new(
            &configuration,
            settings.seed_source,
            incarnation,
            Arc::clone(&store),
            Arc::new(HybridClock::default()),
            durability.as_ref().map(membership_storage),
            Box::new(SystemHost::new(&configuration, threads.clone(), log)),
        );

        let replicator = Arc::new(EventualReplicator::new(manager, threads));
        Node::from_parts(
            configuration,
            settings,
            incarnation,
            store,
            durability,
            replicator,
            Box::new(Interpreter::default()),
        )
    }

    fn open_raft(
        configuration: Configuration,
        settings: Settings,
        directory: &Path,
    ) -> Result<Self> {
        let store = Arc::new(KeyValueStore::new());
        let (state, (lock, files)) = recover_raft_log(&store, &configuration, |target| {
            lock_and_read(directory, &configuration, target)
        })
        .map_err(|error| data_directory_error(directory, error))?;
        check_may_start(&state, directory, &files.recovered, &configuration)?;

        // Only from here on are files changed.
        let opened =
            files.continue_log().map_err(|error| data_directory_error(directory, error.into()))?;
        let durability = Durability::start(lock, opened, &configuration)?;

        let incarnation =
            Incarnation { node_id: durability.node_file.node_id, run_id: new_run_id() };
        let log = Arc::clone(&durability.log);
        let consensus = Consensus::new(&configuration, incarnation, Arc::clone(&store), log, state);
        if let Some(count) = settings.bootstrap_expect {
            consensus.expect_founders(count);
        }

        // A snapshot must include Raft's own state as well as the store.
        let snapshot_hooks = Box::new(consensus.snapshot_hooks());
        durability.start_compaction(&store, Some(snapshot_hooks))?;

        let durability = Some(Arc::new(durability));
        Ok(Node::from_parts(
            configuration,
            settings,
            incarnation,
            store,
            durability,
            consensus,
            Box::new(Interpreter::default()),
        ))
    }
}

/// Returns whether `directory` belongs to a cluster that was started with `--nodes`, which keeps
/// each node's data in a subdirectory named after its port.
fn is_local_cluster(directory: &Path, port: u16) -> bool {
    let subdirectory = directory.join(port.to_string());
    subdirectory.join(LOCK_FILE).exists() && !directory.join(LOCK_FILE).exists()
}

/// Fails if `directory` is that of a whole local cluster with a node on `port`. A node that opened
/// it would start empty, and the data would seem to be lost. Other ports only get a warning.
fn check_not_local_cluster(directory: &Path, port: u16) -> Result<()> {
    if is_local_cluster(directory, port) {
        let subdirectory = directory.join(port.to_string());
        return Err(Error::Fatal(format!(
            "{} contains the data directories of a cluster that was started with --nodes; add \
             that option, or to restart only this node, pass {}",
            directory.display(),
            option_for_shell("--data-dir", subdirectory.display())
        )));
    }

    // A single node uses none of the subdirectories.
    warn_of_unused_nodes(directory, 0..0);
    Ok(())
}

/// Warns if `directory` has the subdirectories of nodes that are not on `used_ports`.
///
/// The user may have forgotten the port, or passed too few `--nodes`, and would miss keys or a
/// majority. But several stores may also share a directory on purpose, so this is no error.
pub(crate) fn warn_of_unused_nodes(directory: &Path, used_ports: Range<u16>) {
    // If the directory cannot be read, opening it will say so.
    let Ok(entries) = fs::read_dir(directory) else { return };

    let mut ports = Vec::new();
    for entry in entries.flatten() {
        if let Ok(port) = entry.file_name().to_string_lossy().parse()
            && !used_ports.contains(&port)
            && entry.path().join(LOCK_FILE).exists()
        {
            ports.push(port);
        }
    }
    if ports.is_empty() {
        return;
    }

    ports.sort_unstable();
    let names: Vec<String> = ports.iter().map(u16::to_string).collect();
    warn!(
        "{} also has the data of nodes that this command does not start ({}). If keys or members \
         are missing, pass the port and the --nodes with which those nodes last ran",
        directory.display(),
        names.join(", ")
    );
}

#[cfg(test)]
mod tests;
