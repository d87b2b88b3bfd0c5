//! The command-line options of each subcommand.
//!
//! [`ServerOptions::into_configuration`] turns the server's options into a [`Configuration`], which
//! the node checks like one that a program has built.
//!
//! The doc comment of each field is its `--help` text.

// Flattened fields have no doc comments, because `clap` would treat them as help texts.
#![allow(missing_docs)]

use std::ffi::OsString;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use clap::builder::BoolishValueParser;
use log::warn;

use crate::base::addresses::{
    default_advertised, is_same_address, parse_host, parse_host_port, parse_listed_address,
    socket_address,
};
use crate::base::error::{Error, Result};
use crate::base::passwords::{Passwords, warn_if_readable};
use crate::base::platform::open_files_max;
use crate::config::check::NEEDS_DATA_DIR;
use crate::config::{
    Configuration, DEFAULT_HOST, DEFAULT_PORT, FsyncPolicy, SILENCE_TIMEOUT, VALUE_BYTES_MAX,
};

/// The file descriptors set aside for everything except clients: listeners, standard streams, data
/// files and links to peers.
const RESERVED_FDS: usize = 32;

/// The options of `kvstore server`. Most of them can also be set by a `KVSTORE_…` variable.
#[derive(Args, Clone, Debug)]
pub struct ServerOptions {
    #[command(flatten)]
    pub configuration: Configuration,

    /// When to flush writes to the disk [default: always]
    #[arg(long, env = "KVSTORE_FSYNC", value_name = "POLICY")]
    pub fsync: Option<FsyncPolicy>,

    /// File with the password that clients and peers must send. While the password is being
    /// rotated, a second line may hold another one after "also:". Alternatively, set
    /// KVSTORE_PASSWORD
    #[arg(long, env = "KVSTORE_PASSWORD_FILE", value_name = "FILE")]
    pub password_file: Option<PathBuf>,

    /// Check the options and the data directory, and exit without starting a server
    #[arg(long, env = "KVSTORE_CHECK", value_parser = BoolishValueParser::new())]
    pub check: bool,

    // The group "several" lets `--only` require either `--nodes` or `--demo`.
    /// Run a local cluster of 2 to 9 nodes in one terminal, on consecutive ports from PORT. It
    /// cannot be combined with --demo
    #[arg(long, env = "KVSTORE_NODES", value_name = "N", default_value_if("demo", "true", "3"))]
    #[arg(value_parser = clap::value_parser!(u16).range(2..=9), group = "several")]
    #[arg(conflicts_with_all = ["check", "advertise"])]
    pub nodes: Option<u16>,

    /// Run a temporary three-node Raft cluster for trying out leader failover. Its web page kills
    /// nodes, cuts links and shows the logs. Without --data-dir, the data is deleted on exit
    #[arg(long, groups = ["several", "raft_mode"])]
    pub demo: bool,

    /// With --nodes or --demo, run only the node on this port, for example to restart it
    #[arg(long, value_name = "PORT", requires = "several")]
    pub only: Option<u16>,

    /// With --raft, recover from the permanent loss of a majority: turn this node's data directory
    /// into a new single-node cluster that keeps every entry in its log, and exit. First stop all
    /// survivors, and copy their directories. To choose among them, see 'Losing a majority' in the
    /// manual
    #[arg(long, conflicts_with = "check")]
    pub force_new_cluster: bool,
}

/// The options that tell a command-line tool which server to connect to.
#[derive(Args, Clone, Debug)]
pub struct ConnectOptions {
    /// Host to connect to; also accepted as HOST:PORT or -h HOST
    #[arg(default_value = DEFAULT_HOST, value_parser = parse_host)]
    pub host: String,

    /// Port to connect to; also accepted as -p PORT. For localhost, KVSTORE_PORT sets the default
    #[arg(default_value_t = DEFAULT_PORT, value_parser = parse_remote_port)]
    pub port: u16,

    /// File with the server's password. Alternatively, set KVSTORE_PASSWORD
    #[arg(long, env = "KVSTORE_PASSWORD_FILE", value_name = "FILE")]
    pub password_file: Option<PathBuf>,

    /// Give up if the server sends nothing for this long while a reply is expected
    #[arg(long, env = "KVSTORE_TIMEOUT", value_name = "SECS")]
    #[arg(default_value_t = SILENCE_TIMEOUT.as_secs() as u32)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=86_400))]
    pub timeout: u32,
}

/// The options of `kvstore client`.
#[derive(Args, Clone, Debug)]
pub struct ClientOptions {
    #[command(flatten)]
    pub target: ConnectOptions,

    /// Another server to try if the first is unavailable; may be repeated
    #[arg(long, env = "KVSTORE_ALSO", value_name = "HOST:PORT", value_delimiter = ',')]
    #[arg(value_parser = parse_listed_address)]
    pub also: Vec<String>,

    /// Run this command instead of showing a prompt. Options go before it. If an argument looks
    /// like an option, put -- before the command
    #[arg(value_name = "COMMAND ARG", trailing_var_arg = true, allow_hyphen_values = true)]
    pub command: Vec<OsString>,
}

/// The options of `kvstore export`.
#[derive(Args, Clone, Debug)]
pub struct ExportOptions {
    #[command(flatten)]
    pub target: ConnectOptions,

    /// Another node of the same cluster, to export if the first is unavailable; may be repeated
    // `KVSTORE_ALSO` does not set this, because a recovery saves the data of one particular node.
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    #[arg(value_parser = parse_listed_address)]
    pub also: Vec<String>,

    /// Export the node's local copy of the data (READONLY), which may be stale. This needs no
    /// other node, but fails while the node's Raft log has entries that no leader has confirmed
    #[arg(long)]
    pub stale: bool,

    /// Export only this database
    #[arg(long, short = 'n', value_name = "N")]
    pub database: Option<u8>,
}

/// The options of `kvstore bench`.
#[derive(Args, Clone, Debug)]
pub struct BenchOptions {
    #[command(flatten)]
    pub target: ConnectOptions,

    /// Number of concurrent connections
    #[arg(long, value_name = "N", default_value_t = 50)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub connections: u32,

    /// Number of requests that each connection sends before it waits for their replies
    #[arg(long, value_name = "N", default_value_t = 1)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub pipeline: u32,

    /// Size of each value
    #[arg(long, value_name = "BYTES", default_value_t = 64)]
    #[arg(value_parser = clap::value_parser!(u32).range(0..=VALUE_BYTES_MAX as i64))]
    pub value_bytes: u32,

    /// Number of keys. They get new names, are written first, and are deleted at the end. Each
    /// request picks one at random
    #[arg(long, value_name = "N", default_value_t = 100_000)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    pub keys: u64,

    /// Percentage of requests that are reads; the rest are writes
    #[arg(long, value_name = "PERCENT", default_value_t = 50)]
    #[arg(value_parser = clap::value_parser!(u32).range(0..=100))]
    pub reads: u32,

    /// Requests per second, over all connections; 0 means as fast as the server replies
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub rate: u64,

    /// Duration of each round
    #[arg(long, value_name = "SECS", default_value_t = 5)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    pub seconds: u64,

    /// Number of rounds. The report shows their median, minimum and maximum [default: 1, with
    /// --compare 5]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub rounds: Option<u32>,

    /// Another node of the same cluster to spread the connections over; may be repeated
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    #[arg(value_parser = parse_listed_address)]
    pub also: Vec<String>,

    /// A second RESP server to compare with, such as Redis. Rounds alternate between the two
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_host_port)]
    pub compare: Option<String>,

    /// Print the results of every round as JSON
    #[arg(long)]
    pub json: bool,
}

impl ClientOptions {
    /// Treats `also` as the nodes of one cluster, which is what `KVSTORE_ALSO` lists.
    ///
    /// The variable outlives a command. If the user names a server that it does not list, such as a
    /// trial server, a `FLUSHALL` must not fail over to the cluster.
    #[doc(hidden)] // Public only for the binary.
    pub fn apply_cluster_variable(&mut self, names_server: bool) {
        let first = self.target.address();
        let is_listed = self.also.iter().any(|address| is_same_address(address, &first));
        if names_server && !is_listed {
            self.also.clear();
        }

        // A server that appeared twice would get a double share from `--spread`.
        self.also.retain(|address| !is_same_address(address, &first));
    }
}

impl ConnectOptions {
    /// Returns the server's address as `host:port`, with brackets around an IPv6 address.
    pub fn address(&self) -> String {
        let ConnectOptions { host, port, .. } = self;
        let is_ipv6 = host.contains(':');
        if is_ipv6 { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
    }

    /// Returns how long the server may stay silent while a reply is expected.
    pub fn silence_timeout(&self) -> Duration {
        Duration::from_secs(self.timeout.into())
    }

    /// Reads the password to send, if there is one, from the password file or the environment.
    pub fn password(&self) -> Result<Option<Vec<u8>>> {
        let passwords = Passwords::read(self.password_file.as_deref())?;
        Ok(passwords.first)
    }
}

impl ServerOptions {
    /// Completes the configuration with the passwords, the fsync policy and a connection limit that
    /// this machine can support.
    pub fn into_configuration(mut self) -> Result<Configuration> {
        if let (Some(node_count), Some(port)) = (self.nodes, self.only) {
            configure_local_node(&mut self.configuration, node_count, port);
        }

        self.configuration.passwords = Passwords::read(self.password_file.as_deref())?;
        if let Some(file) = &self.password_file {
            warn_if_readable(file);
            self.configuration.passwords.warn_if_two(file);
        }

        // A configuration always has a policy, so only here is it known that the user chose one.
        if self.fsync.is_some() && self.configuration.data_dir.is_none() {
            return Err(Error::Usage(NEEDS_DATA_DIR.into()));
        }
        self.configuration.fsync = self.fsync.unwrap_or_default();

        let files_max = open_files_max().unwrap_or(usize::MAX);
        self.configuration.connections_max =
            cap_connections(self.configuration.connections_max, files_max);

        Ok(self.configuration)
    }
}

/// Returns the address at which the node on `port` of a local cluster (`--nodes`) is reached.
pub(crate) fn local_node_address(bind: IpAddr, port: u16) -> String {
    if bind.is_unspecified() {
        return format!("localhost:{port}");
    }
    default_advertised(socket_address(bind, port))
}

/// Narrows the configuration of a local cluster (`--nodes`) down to the node on `port`. That node
/// gets the other nodes as its seeds, and its own subdirectory of the data directory.
fn configure_local_node(configuration: &mut Configuration, node_count: u16, port: u16) {
    let first_port = configuration.port;
    configuration.port = port;

    // `--advertise` cannot name several nodes, so `--nodes` does not accept that option. With
    // `--demo`, the option names the host of the demo's page, and is not for the nodes.
    configuration.replication.advertise = None;
    if configuration.bind.is_unspecified() {
        configuration.replication.advertise = Some(local_node_address(configuration.bind, port));
    }

    let cluster_ports = first_port..first_port.saturating_add(node_count);
    let mut other_nodes = Vec::new();
    for peer_port in cluster_ports.clone() {
        if peer_port != port {
            other_nodes.push(local_node_address(configuration.bind, peer_port));
        }
    }

    // This is a way to add a node, so it is no error. But the user may only have wanted a port.
    if !cluster_ports.contains(&port) {
        warn!(
            "--only {port} is not a port of this cluster, so this adds a node to it. For a \
             separate store, run 'kvstore server {port}'"
        );
    }

    // In Raft mode, a node without seeds creates a new cluster, and the others then join it.
    let creates_cluster = configuration.raft.is_on && port == first_port;
    if !creates_cluster {
        configuration.replication.seeds.extend(other_nodes);
    }

    if let Some(data_dir) = &mut configuration.data_dir {
        data_dir.push(port.to_string());
    }
}

/// Lowers the connection limit to fit the limit on open files. Otherwise, clients could use up all
/// file descriptors, and the node could no longer open a data file or dial a peer.
fn cap_connections(requested: usize, files_max: usize) -> usize {
    let allowed = files_max.saturating_sub(RESERVED_FDS).clamp(1, requested);
    if allowed < requested {
        warn!(
            "allowing at most {allowed} connections instead of {requested}, because of the limit \
             on open files; raise that limit with ulimit -n"
        );
    }
    allowed
}

/// Parses a port to connect to. Unlike a port to listen on, it cannot be 0.
fn parse_remote_port(text: &str) -> Result<u16, String> {
    match text.parse() {
        Ok(port) if port > 0 => Ok(port),
        _ => Err("not a port (1 to 65535); HOST and PORT come first, as in localhost 8080".into()),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct ServerCommand {
        #[command(flatten)]
        options: ServerOptions,
    }

    /// Parses and validates the arguments of `kvstore server`.
    fn configure(args: &[&str]) -> Result<Configuration> {
        let command = ServerCommand::try_parse_from(["server"].iter().chain(args))
            .map_err(|error| Error::Usage(error.to_string()))?;
        let configuration = command.options.into_configuration()?;
        configuration.check()?;
        Ok(configuration)
    }

    #[test]
    fn an_empty_command_line_gives_the_default_configuration() {
        let mut parsed = configure(&[]).unwrap();
        let default = Configuration::default();

        // This machine's limit on open files may have lowered the connection limit.
        assert!(parsed.connections_max <= default.connections_max);
        parsed.connections_max = default.connections_max;

        assert_eq!(format!("{parsed:?}"), format!("{default:?}"));
    }

    #[test]
    fn binding_a_public_address_requires_a_password_or_insecure() {
        let error = configure(&["--bind", "0.0.0.0"]).unwrap_err();
        assert_matches!(error, Error::Usage(_));
        assert!(error.to_string().contains("--password-file"), "{error}");

        assert!(configure(&["--bind", "0.0.0.0", "--insecure"]).is_ok());
        assert!(configure(&["--bind", "::1"]).is_ok());
        assert!(configure(&["--bind", "localhost"]).is_ok());
        assert!(configure(&["--bind", "nonsense"]).is_err());
    }

    #[test]
    fn the_connection_limit_is_capped_by_the_open_file_limit() {
        for (files_max, expected) in [(usize::MAX, 10_000), (1_024, 992), (3, 1)] {
            assert_eq!(cap_connections(10_000, files_max), expected);
        }
    }

    #[test]
    fn storage_options_require_a_data_directory() {
        for args in [&["--fsync", "always"][..], &["--salvage"], &["--restamp"]] {
            assert_matches!(configure(args), Err(Error::Usage(_)));

            let with_data_dir = [args, &["--data-dir", "data"]].concat();
            assert!(configure(&with_data_dir).is_ok());
        }
        assert!(configure(&["--data-dir", "data", "--fsync", "sometimes"]).is_err());
    }

    #[test]
    fn seeds_may_be_repeated_or_separated_by_commas() {
        let configuration = configure(&["--peer", "a:1,b:2", "--peer", "c:3, d:4"]).unwrap();
        assert_eq!(configuration.replication.seeds, ["a:1", "b:2", "c:3", "d:4"]);
    }

    #[test]
    fn a_wildcard_address_with_peers_requires_advertise() {
        let error = configure(&["--bind", "0.0.0.0", "--insecure", "--peer", "a:1"]).unwrap_err();
        assert!(error.to_string().contains("--advertise"));
    }
}
