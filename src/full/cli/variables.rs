//! Catches mistakes in the server's environment variables, which `clap` cannot see.
//!
//! A service file sets `KVSTORE_DATADIR`, or `KVSTORE_DATA_DIR=$DIR` where `DIR` is not set. Either
//! way, the node would keep its data in memory, and lose it at the first restart. So the server
//! refuses an empty or misspelled variable if running without its setting is unsafe.
//!
//! Any other unknown variable only gets a warning. Kubernetes and applications set their own with
//! the same prefix, such as `KVSTORE_SERVICE_HOST` and `KVSTORE_URL`.

use std::env;
use std::ffi::OsStr;

use kvstore::error::{Error, Result};
use kvstore::internals::command::is_within_edits;
use kvstore::internals::config::ServerOptions;

use super::arguments::{is_on_command_line, known_variables};

/// The password has no option, because other users of the machine can see a command line.
pub(super) const PASSWORD_VARIABLE: &str = "KVSTORE_PASSWORD";

/// A likely misspelling of `KVSTORE_PEER`. A service file may also use it on purpose, to fill in
/// `--peer`, so it is usually no error.
const PEERS_VARIABLE: &str = "KVSTORE_PEERS";

/// A variable whose absence is unsafe.
struct VitalVariable {
    name: &'static str,
    /// What the node would do without it.
    consequence: &'static str,
    /// The names that a user may guess for it, after the prefix and without underscores. Each also
    /// stands for the names that differ from it by one typo.
    spellings: &'static [&'static str],
}

const DATA_DIR: VitalVariable = VitalVariable {
    name: "KVSTORE_DATA_DIR",
    consequence: "lose its data when it stops",
    spellings: &["DATADIR", "DATADIRECTORY", "DATAFOLDER", "DATAPATH"],
};
const PASSWORD: VitalVariable = VitalVariable {
    name: PASSWORD_VARIABLE,
    consequence: "ask for no password",
    spellings: &["PASSWORD", "PASSWD", "PASS", "REQUIREPASS"],
};
const PASSWORD_FILE: VitalVariable = VitalVariable {
    name: "KVSTORE_PASSWORD_FILE",
    consequence: "ask for no password",
    spellings: &["PASSWORDFILE", "PASSWDFILE", "PASSFILE", "PASSWORDPATH"],
};
const RAFT: VitalVariable =
    VitalVariable { name: "KVSTORE_RAFT", consequence: "run in eventual mode", spellings: &[] };
const CLUSTER: VitalVariable = VitalVariable {
    name: "KVSTORE_CLUSTER",
    consequence: "accept the nodes of any cluster that has the default name",
    spellings: &[],
};

/// Fails if a setting whose absence is unsafe is missing from `options`, although the environment
/// shows an attempt to set it.
pub fn check_variables(options: &ServerOptions) -> Result<()> {
    let mut missing = Vec::new();
    if options.configuration.data_dir.is_none() {
        missing.push(DATA_DIR);
    }
    if options.password_file.is_none() && env::var_os(PASSWORD_VARIABLE).is_none_or(is_empty) {
        missing.extend([PASSWORD, PASSWORD_FILE]);
    }

    // The demo chooses its own mode and cluster.
    if !options.demo && !options.configuration.raft.is_on {
        missing.push(RAFT);
    }
    if !options.demo && !is_on_command_line("--cluster") {
        missing.push(CLUSTER);
    }

    // Each of three such nodes would be ready, and all would grant the same lock.
    if env::var_os(PEERS_VARIABLE).is_some_and(|peers| !is_empty(peers))
        && would_create_raft_cluster(options)
    {
        return Err(Error::Usage(format!(
            "{PEERS_VARIABLE} is not a variable of kvstore, so this node would create a Raft \
             cluster of its own; rename it to KVSTORE_PEER, or unset it for the first node"
        )));
    }

    missing.iter().try_for_each(VitalVariable::check_not_attempted)
}

/// Returns whether this is the first start of a Raft node without seeds.
fn would_create_raft_cluster(options: &ServerOptions) -> bool {
    let configuration = &options.configuration;
    let has_seeds = !configuration.replication.seeds.is_empty() || options.nodes.is_some();
    let is_new = configuration.data_dir.as_ref().is_some_and(|path| !path.join("node").exists());
    configuration.raft.is_on && !has_seeds && is_new
}

impl VitalVariable {
    fn check_not_attempted(&self) -> Result<()> {
        let VitalVariable { name, consequence, .. } = self;

        if env::var_os(name).is_some_and(is_empty) {
            return Err(Error::Usage(format!(
                "{name} is empty, so this node would {consequence}; give the variable a value, or \
                 unset it"
            )));
        }

        for (other, _) in env::vars_os() {
            let other = other.to_string_lossy();
            if self.is_misspelled_as(&other) {
                return Err(Error::Usage(format!(
                    "{other} is not a variable of kvstore, so this node would {consequence}; \
                     rename it to {name}, or unset it"
                )));
            }
        }
        Ok(())
    }

    fn is_misspelled_as(&self, other: &str) -> bool {
        let letters = other.to_ascii_uppercase().replace(['_', '-'], "");
        let Some(suffix) = letters.strip_prefix("KVSTORE") else { return false };

        let is_similar = self
            .spellings
            .iter()
            .any(|spelling| is_within_edits(suffix.as_bytes(), spelling.as_bytes(), 1));
        is_similar && other != self.name
    }
}

/// Returns whether `value` has nothing but the line end of the file from which it was read.
fn is_empty(value: impl AsRef<OsStr>) -> bool {
    value.as_ref().as_encoded_bytes().iter().all(|byte| matches!(byte, b'\r' | b'\n'))
}

/// Returns whether a variable with this value sets no option.
///
/// Ignoring empty values lets scripts and container files pass a variable on without checking that
/// it is set. Kubernetes sets `KVSTORE_PORT` to a `tcp://` URL if a service is named `kvstore`.
pub(super) fn counts_as_unset(value: &OsStr) -> bool {
    value.is_empty() || value.to_string_lossy().starts_with("tcp://")
}

/// Warns about `KVSTORE_…` variables that the program does not read.
pub fn warn_of_unknown_variables() {
    let known_names = known_variables();

    for (name, _) in env::vars_os() {
        let name = name.to_string_lossy().into_owned();
        if !name.starts_with("KVSTORE_") || known_names.contains(&name) {
            continue;
        }

        // Kubernetes sets these for a service named `kvstore`.
        if name.starts_with("KVSTORE_PORT_") || name.starts_with("KVSTORE_SERVICE_") {
            continue;
        }

        let advice = if name == PEERS_VARIABLE {
            "the variable for --peer is KVSTORE_PEER"
        } else {
            "'kvstore server --help' shows which options have a variable"
        };
        log::warn!("ignoring the unknown environment variable {name}; {advice}");
    }
}
