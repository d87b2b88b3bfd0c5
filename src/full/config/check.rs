//! The check that a node's options must pass before it opens a port or a data directory.
//!
//! Some mistakes show only in combination. For example, `--bind 0.0.0.0` without a password would
//! open the data to the whole network. A program that fills in a [`Configuration`] can make the
//! same mistakes as an operator, so the node runs the check, and not the command line. The errors
//! name the options, each of which is documented at its field.
//!
//! # What is left out
//!
//! The check neither reads the data directory nor contacts a peer. Options that are valid but risky
//! get a warning from [`crate::startup`].

use std::path::Path;

use super::{Configuration, ELECTION_TIMEOUT_MIN, MEMBERS_MAX, Settings};
use crate::base::addresses::{display_bind, parse_cluster, parse_host_port};
use crate::base::error::{Error, Result};
use crate::base::passwords::{Passwords, redact_address};
use crate::base::quoting::quote_for_shell;

pub(super) const NEEDS_DATA_DIR: &str =
    "--fsync, --salvage and --restamp only apply to data on disk; pass --data-dir DIR";

impl Configuration {
    /// Returns [`Error::Usage`], with the remedy, if a node could not honour this configuration, or
    /// would be unsafe with it. Opening a node and starting a server both call this.
    pub fn check(&self) -> Result<()> {
        check_values(self)?;
        check_passwords(self)?;
        check_access_is_protected(self)?;
        if let Some(data_dir) = &self.data_dir {
            check_data_dir_name(data_dir)?;
        }
        check_storage_options(self)?;
        check_can_advertise(self)
    }

    /// Returns the length of the longest password that fits into the line `AUTH password`. A node
    /// accepts only short requests from a client that has not authenticated.
    pub(crate) fn password_bytes_max(&self) -> usize {
        self.limits.unauthenticated_bytes_max.saturating_sub("AUTH ".len())
    }
}

impl Settings {
    /// Returns [`Error::Usage`] if these settings cannot work together with `configuration`.
    pub fn check(&self, configuration: &Configuration) -> Result<()> {
        let Some(expected) = self.bootstrap_expect else { return Ok(()) };

        if !(1..=MEMBERS_MAX).contains(&expected.into()) {
            return Err(usage_error(format!(
                "--bootstrap-expect {expected} is out of range; use 1 to {MEMBERS_MAX}"
            )));
        }
        if !configuration.raft.is_on {
            return Err(usage_error(
                "--bootstrap-expect needs --raft; in eventual mode, --peer is enough",
            ));
        }
        if expected > 1 && configuration.replication.seeds.is_empty() {
            return Err(usage_error(format!(
                "--bootstrap-expect {expected} needs the addresses of those nodes; pass the same \
                 --peer list to each of them"
            )));
        }
        Ok(())
    }
}

/// Checks single values. On a command line, `clap` has already refused these, but a program sets
/// the fields directly.
fn check_values(configuration: &Configuration) -> Result<()> {
    let Configuration { replication, raft, .. } = configuration;

    for seed in &replication.seeds {
        check_address("--peer", seed)?;
    }
    if let Some(address) = &replication.advertise {
        check_address("--advertise", address)?;
    }
    if let Err(reason) = parse_cluster(&replication.cluster) {
        return Err(usage_error(format!("--cluster {:?}: {reason}", replication.cluster)));
    }

    if configuration.connections_max == 0 {
        return Err(usage_error("--max-connections 0 would refuse every client; allow at least 1"));
    }
    if raft.is_on && raft.election_timeout < ELECTION_TIMEOUT_MIN {
        return Err(usage_error(format!(
            "--election-timeout is shorter than the time between two heartbeats, so no leader \
             would last; use at least {ELECTION_TIMEOUT_MIN:?}"
        )));
    }
    if raft.is_on && raft.request_timeout.is_zero() {
        return Err(usage_error("--request-timeout 0 would fail every request; allow some time"));
    }
    Ok(())
}

fn check_address(option: &str, address: &str) -> Result<()> {
    match parse_host_port(address) {
        Ok(_) => Ok(()),
        Err(reason) => {
            Err(usage_error(format!("{option} {:?}: {reason}", redact_address(address))))
        }
    }
}

/// Refuses passwords that would protect nothing, or that no client could send.
fn check_passwords(configuration: &Configuration) -> Result<()> {
    let Passwords { first, second } = &configuration.passwords;
    if first.is_none() && second.is_some() {
        return Err(usage_error("a second password has no effect without a first; set that one"));
    }

    // Either password lets a client in, so the shorter one decides.
    let Some(shortest) = first.iter().chain(second).map(Vec::len).min() else { return Ok(()) };
    if shortest == 0 {
        return Err(usage_error("a password is empty, so anyone could log in; choose a real one"));
    }
    if shortest > configuration.password_bytes_max() {
        return Err(usage_error("the password is too long for AUTH; use a shorter one"));
    }
    Ok(())
}

/// Refuses to expose a node to the network without a password, unless `--insecure` allows it.
fn check_access_is_protected(configuration: &Configuration) -> Result<()> {
    let bind = configuration.bind;
    if bind.is_loopback() || configuration.passwords.is_set() || configuration.insecure {
        return Ok(());
    }

    let bind = display_bind(bind);
    Err(usage_error(format!(
        "{bind} is reachable from other machines, but no password is set. Set one with \
         --password-file FILE or KVSTORE_PASSWORD, listen on 127.0.0.1 instead, or pass \
         --insecure to let anyone connect"
    )))
}

/// Catches mistakes that would silently create an empty data directory in the wrong place.
fn check_data_dir_name(path: &Path) -> Result<()> {
    if path.is_empty() {
        return Err(usage_error("--data-dir is empty; name a directory, or leave the option out"));
    }

    // A shell expands the tilde in `--data-dir ~/data`, but not in `--data-dir=~/data`.
    if path.starts_with("~") && !path.exists() {
        return Err(usage_error(format!(
            "--data-dir {} would create a directory named ~ in the current directory, because \
             the shell did not expand the ~. For your home directory, use a space instead of the \
             =. For a directory named ~, pass {}",
            path.display(),
            quote_for_shell(Path::new(".").join(path).display())
        )));
    }

    // An environment file with Windows line endings leaves a CR at the end of each value.
    if path.to_string_lossy().ends_with(char::is_control) {
        return Err(usage_error(format!(
            "--data-dir {path:?} ends with an invisible control character; if the value comes \
             from a file, save that file with Unix line endings"
        )));
    }
    Ok(())
}

/// Checks that the options about stored data fit the data directory and the replication mode.
fn check_storage_options(configuration: &Configuration) -> Result<()> {
    let is_in_memory = configuration.data_dir.is_none();
    let is_raft = configuration.raft.is_on;

    if is_in_memory && (configuration.salvage || configuration.restamp) {
        return Err(usage_error(NEEDS_DATA_DIR));
    }

    if is_raft && is_in_memory {
        return Err(usage_error(
            "--raft needs --data-dir DIR: a node must remember its vote and its log across \
             restarts, or committed writes could be lost",
        ));
    }

    if is_raft && configuration.restamp {
        return Err(usage_error(
            "--restamp cannot be used with --raft, which orders writes by their log index instead \
             of by timestamps; remove --restamp",
        ));
    }

    // Salvaging may drop log entries that this node has acknowledged. It must then not rejoin the
    // old cluster, which counts on it having them.
    if is_raft && configuration.salvage {
        return Err(usage_error(
            "with --raft, --salvage requires --force-new-cluster, which takes this node out of its \
             cluster. Remove --salvage, and if a file is damaged, follow 'Torn and damaged files' \
             in the manual",
        ));
    }
    Ok(())
}

/// Checks that a node which expects peers can tell them its address. Without `--advertise`, it
/// tells them the address that it listens on.
fn check_can_advertise(configuration: &Configuration) -> Result<()> {
    let bind = configuration.bind;
    let seeds = &configuration.replication.seeds;

    let has_address = configuration.replication.advertise.is_some() || !bind.is_unspecified();
    let expects_peers = !seeds.is_empty() || configuration.raft.is_on;
    if has_address || !expects_peers {
        return Ok(());
    }

    // List the seeds, because they may come from a variable that the user has forgotten.
    let peers = if seeds.is_empty() {
        "other nodes".to_string()
    } else {
        format!("the peers {}", seeds.join(", "))
    };
    Err(usage_error(format!(
        "{bind} stands for every interface, so {peers} cannot be told where this node is; pass \
         --advertise HOST:PORT"
    )))
}

fn usage_error(message: impl Into<String>) -> Error {
    Error::Usage(message.into())
}
