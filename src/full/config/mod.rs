//! The settings of a node, which are fixed once it has started.
//!
//! When an operator runs `kvstore server 9000 --data-dir data`, `clap` fills a [`Configuration`]
//! from the arguments and the environment. The flag, variable and default of each option are
//! declared at its field, and the field's doc comment is its `--help` text.
//! [`Configuration::check`] then tests whether the options fit together.
//!
//! A number lives in one of three places, depending on who may change it:
//!
//! | changed by | defined in |
//! |---|---|
//! | an operator | [`Configuration`], or [`Settings`] if it concerns how a cluster forms |
//! | a test, to reach a limit quickly | [`Limits`] |
//! | no one | a constant next to the code that uses it, or here if several modules do |

// Flattened fields have no doc comments, because `clap` would treat them as help texts.
#![allow(missing_docs)]

mod check;
mod group;
pub(crate) mod options;

use std::net::IpAddr;
use std::num::ParseIntError;
use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{BoolishValueParser, TypedValueParser};
use clap::{Args, Command, FromArgMatches, ValueEnum};

pub(crate) use self::group::Group;
use crate::base::addresses::{
    is_of_this_machine, parse_bind, parse_cluster, parse_host_port, parse_listed_address,
};
use crate::base::passwords::Passwords;

const KIB: usize = 1024;
const MIB: usize = 1024 * KIB;
const GIB: usize = 1024 * MIB;

/// The port that servers listen on and clients connect to by default, as in the Java original.
pub const DEFAULT_PORT: u16 = 8080;

/// The ports on which the nodes of `run_server.sh` look for each other.
pub(crate) const SCRIPT_PORTS: Range<u16> = DEFAULT_PORT..DEFAULT_PORT + 3;

/// The host that clients connect to by default.
pub const DEFAULT_HOST: &str = "localhost";

/// By default, a client that is waiting for a reply gives up on the server after receiving nothing
/// for this long.
pub const SILENCE_TIMEOUT: Duration = Duration::from_secs(5);

/// An inbound connection from a peer is closed after being idle for this long. A live peer sends
/// heartbeats far more often. Closing the connection ensures that delayed bytes from a peer that
/// has died can no longer take effect.
pub const PEER_IDLE_TIMEOUT: Duration = Duration::from_secs(90);

/// The limit for a timeout that is passed to a function: a year. A program may pass `Duration::MAX`
/// for "forever", and adding that to a time would overflow.
pub(crate) const TIMEOUT_MAX: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// The limit for a duration in a [`Configuration`]: 136 years, the most that an option accepts. A
/// year would not do, because `--max-clock-skew` must be able to cover a clock that was far off.
const CONFIGURED_DURATION_MAX: Duration = Duration::from_secs(u32::MAX as u64);

/// The shortest election timeout: the time between two heartbeats of a Raft leader.
const ELECTION_TIMEOUT_MIN: Duration = Duration::from_millis(100);

/// The version of Redis whose commands and error texts the server follows. It is reported to
/// clients, some of which check it.
pub(crate) const REDIS_VERSION: &str = "7.0.15";

/// The maximum length of a key. It is part of the record format, so it cannot differ between nodes.
///
/// Outside database 0, this includes a prefix of 16 bytes, which leaves 65,520 for the key.
pub const KEY_BYTES_MAX: usize = 64 * KIB;

/// The maximum length of a value. Like [`KEY_BYTES_MAX`], it is part of the record format.
pub const VALUE_BYTES_MAX: usize = 64 * MIB;

/// The maximum number of arguments in a request from an unauthenticated client, as in Redis. A
/// request with more gets `-NOAUTH`, and the connection is closed.
pub const UNAUTHENTICATED_ELEMENTS_MAX: usize = 10;

/// The maximum number of *bans*, the ids of removed nodes, that a node remembers or accepts in a
/// handshake. It keeps the reply to `PEER HELLO` far below the 1 MiB allowed for it, and the `node`
/// file small.
pub(crate) const BANS_MAX: usize = 10_000;

/// The maximum number of members in a cluster. Every node needs a thread and an outbound connection
/// for each of the others.
pub const MEMBERS_MAX: usize = 64;

/// The settings of a node.
///
/// The fields are the options of `kvstore server`, and must pass the same [check](Self::check). A
/// release may add fields, so end a literal with `..Configuration::default()`.
///
/// A node shortens any duration of more than 136 years, such as `Duration::MAX`, to that time.
#[derive(Args, Clone, Debug)]
pub struct Configuration {
    /// Port for clients, HTTP and the other nodes; 0 picks a free port
    #[arg(env = "KVSTORE_PORT", default_value_t = DEFAULT_PORT, value_parser = parse_port)]
    pub port: u16,

    /// IP address to listen on; 127.0.0.1 also covers ::1. Any address other than loopback requires
    /// a password or --insecure
    #[arg(long, env = "KVSTORE_BIND", value_name = "ADDR", default_value = "127.0.0.1")]
    #[arg(value_parser = parse_bind)]
    // A link-local address has its zone embedded, so use it through `addresses::socket_address`.
    pub bind: IpAddr,

    /// Allow listening on any address, and connecting to any peer, without a password
    #[arg(long, env = "KVSTORE_INSECURE", value_parser = BoolishValueParser::new())]
    pub insecure: bool,

    /// Maximum number of open connections. Each one uses a thread
    #[arg(long = "max-connections", env = "KVSTORE_MAX_CONNECTIONS", value_name = "N")]
    #[arg(default_value = "10000")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..).map(|count| count as usize))]
    pub connections_max: usize,

    /// Close a client's connection after it has been idle for this long; 0 means never
    #[arg(long, env = "KVSTORE_IDLE_TIMEOUT", value_name = "SECS", default_value = "0")]
    #[arg(value_parser = parse_seconds)]
    pub idle_timeout: Duration,

    /// Memory for replies that clients have not read yet, shared by all connections. When it is
    /// exceeded, the connection that uses the most is closed; 0 means no limit
    #[arg(long = "reply-memory", env = "KVSTORE_REPLY_MEMORY", value_name = "SIZE")]
    #[arg(default_value = "1GiB", value_parser = parse_size)]
    pub reply_memory_bytes: u64,

    /// Enable the CLUSTER command, so that Redis Cluster clients spread their requests over the
    /// nodes
    #[arg(long, env = "KVSTORE_REDIS_CLUSTER", value_parser = BoolishValueParser::new())]
    pub redis_cluster: bool,

    /// Limit the keys and values to this size, such as 256MiB; 0 means no limit. A write is refused
    /// unless its value fits beside all stored data, including the value that it replaces. Reads,
    /// deletes and writes replicated from other nodes are still accepted
    #[arg(long = "max-memory", env = "KVSTORE_MAX_MEMORY", value_name = "SIZE")]
    #[arg(default_value = "0", value_parser = parse_size)]
    pub memory_bytes_max: u64,

    /// Store the data in this directory. Without it, the data is only kept in memory
    #[arg(long, env = "KVSTORE_DATA_DIR", value_name = "DIR")]
    pub data_dir: Option<PathBuf>,

    /// Recover what is still readable from a corrupt data directory, and report what was lost. Copy
    /// the directory first. Use this only on a standalone node or the last surviving node (with
    /// --raft, add --force-new-cluster). If other nodes are left, see 'Torn and damaged files' in
    /// the manual
    #[arg(long, env = "KVSTORE_SALVAGE", value_parser = BoolishValueParser::new())]
    pub salvage: bool,

    /// In eventual mode, replace stored timestamps that are too far in the future with the current
    /// time. First correct the clock, stop the clients, and copy the directory. If several nodes
    /// have such records, this can undo writes: see 'Timestamps in the future' in the manual
    #[arg(long, env = "KVSTORE_RESTAMP", value_parser = BoolishValueParser::new())]
    pub restamp: bool,

    #[command(flatten)]
    pub replication: ReplicationOptions,

    #[command(flatten)]
    pub raft: RaftOptions,

    /// When the write-ahead log is fsynced: by default, before each reply. Set from `--fsync`.
    #[arg(skip)]
    pub fsync: FsyncPolicy,

    /// The passwords that clients and peers authenticate with. Read from `--password-file` or from
    /// `KVSTORE_PASSWORD`.
    #[arg(skip)]
    pub passwords: Passwords,

    /// Sizes and timeouts that have no command-line option.
    #[arg(skip)]
    pub limits: Limits,
}

/// The options for running a node as part of a cluster.
#[derive(Args, Clone, Debug)]
pub struct ReplicationOptions {
    /// A seed: the address of a node in the cluster, which may be this one. Repeat the option, or
    /// separate addresses with commas. One reachable node is enough to discover the rest
    #[arg(long = "peer", env = "KVSTORE_PEER", value_name = "HOST:PORT", value_delimiter = ',')]
    #[arg(value_parser = parse_listed_address)]
    pub seeds: Vec<String>,

    /// Address that other nodes should use to connect to this node, if not the one it listens on.
    /// Required if --bind 0.0.0.0 is combined with --peer or --raft
    #[arg(long, env = "KVSTORE_ADVERTISE", value_name = "HOST:PORT")]
    #[arg(value_parser = parse_host_port)]
    pub advertise: Option<String>,

    /// Name of the cluster. Nodes with a different cluster name are rejected
    #[arg(long, env = "KVSTORE_CLUSTER", value_name = "NAME", default_value = "kvstore")]
    #[arg(value_parser = parse_cluster, default_value_if("demo", "true", "demo"))]
    pub cluster: String,

    /// Reject writes whose timestamps are more than this far ahead of most nodes' clocks
    #[arg(long = "max-clock-skew", env = "KVSTORE_MAX_CLOCK_SKEW", value_name = "SECS")]
    #[arg(default_value = "60", value_parser = parse_seconds)]
    pub clock_skew_max: Duration,

    /// How long to keep the tombstones of deleted keys for a --peer that has never answered, or for
    /// an in-memory node that has crashed
    #[arg(long, env = "KVSTORE_TOMBSTONE_GRACE", value_name = "SECS", default_value = "600")]
    #[arg(value_parser = parse_seconds)]
    pub tombstone_grace: Duration,

    /// Enable the PARTITION and HEAL commands, which simulate network partitions, and /trace, which
    /// with --raft shows recent keys and values
    #[arg(long = "enable-fault-injection", env = "KVSTORE_ENABLE_FAULT_INJECTION")]
    #[arg(value_parser = BoolishValueParser::new(), default_value_if("demo", "true", "true"))]
    pub fault_injection: bool,
}

/// The options for Raft mode.
#[derive(Args, Clone, Debug)]
// `--demo` joins this group, so that the timeouts can require either it or `--raft`.
#[command(group = clap::ArgGroup::new("raft_mode").arg("is_on").multiple(true))]
pub struct RaftOptions {
    /// Replicate with Raft: a write is acknowledged once a majority has it on disk, and reads are
    /// never stale. Set it on every node of the cluster. Requires --data-dir, except with --nodes
    #[arg(long = "raft", env = "KVSTORE_RAFT", value_parser = BoolishValueParser::new())]
    #[arg(default_value_if("demo", "true", "true"))]
    pub is_on: bool,

    /// With --raft, how long a node waits to hear from a leader before it starts an election, from
    /// 100 to 60000. Give every node the same value. A wait is normally between this time and twice
    /// that. A time below 5000 grows after a failed election. A wait is much shorter if the
    /// leader's connection closes
    #[arg(long = "election-timeout", env = "KVSTORE_ELECTION_TIMEOUT", value_name = "MS")]
    #[arg(default_value = "1000", value_parser = parse_election_timeout, requires = "raft_mode")]
    pub election_timeout: Duration,

    /// With --raft, how long a request may wait for a leader, for room in the log, or for a
    /// majority, from 1 to 60. These waits can add up
    #[arg(long = "request-timeout", env = "KVSTORE_REQUEST_TIMEOUT", value_name = "SECS")]
    #[arg(default_value = "3", requires = "raft_mode")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=60).map(Duration::from_secs))]
    pub request_timeout: Duration,
}

/// When the write-ahead log is flushed from the operating system's cache to the disk (fsync).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum FsyncPolicy {
    /// Before any reply that depends on the write, so acknowledged writes survive a power loss
    #[default]
    Always,
    /// Once a second, so a power loss can lose the last second of writes
    Everysec,
    /// Leave it to the operating system
    Never,
}

impl FsyncPolicy {
    /// Returns the value of `--fsync` that selects this policy.
    pub fn name(self) -> &'static str {
        match self {
            Self::Always => "always",
            Self::Everysec => "everysec",
            Self::Never => "never",
        }
    }
}

impl Default for Configuration {
    /// Returns the configuration of a server started without options or environment variables.
    fn default() -> Self {
        parse_defaults()
    }
}

/// How a node finds the other nodes of a new cluster. [`Node::open_with`](crate::Node::open_with)
/// takes these settings.
#[derive(Args, Clone, Debug)]
pub struct Settings {
    /// With --raft, create the cluster once this many nodes without data have met, including this
    /// one. Give every node the same value, from 1 to 64, and the same --peer list. A node that has
    /// data, or that finds an existing cluster, ignores this option. With --nodes, it defaults to
    /// their number
    #[arg(long, env = "KVSTORE_BOOTSTRAP_EXPECT", value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=MEMBERS_MAX as i64))]
    pub bootstrap_expect: Option<u16>,

    /// Who has chosen the seeds.
    #[arg(skip)]
    pub(crate) seed_source: SeedSource,

    /// The nodes that this one joins without `--peer`.
    #[arg(skip)]
    pub(crate) group: Option<Group>,
}

/// Where a node's seeds come from. That tells what it means if a seed does not answer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[doc(hidden)] // Public only for the simulation.
pub enum SeedSource {
    /// The operator has named at least one with `--peer`, or there are none.
    #[default]
    Operator,
    /// `run_server.sh` has guessed them, so no node need ever run there.
    Script,
    /// They are the other nodes of `--nodes`, which start one after the other.
    LocalCluster,
}

impl Default for Settings {
    /// Returns the settings of a server started without options or environment variables.
    fn default() -> Self {
        parse_defaults()
    }
}

/// Parses an empty command line, so that each default is only written down once.
#[allow(clippy::expect_used)] // There is no input that could be invalid.
fn parse_defaults<T: Args + FromArgMatches>() -> T {
    let command = T::augment_args(Command::new("server").no_binary_name(true))
        .mut_args(|arg| arg.env(None::<&str>));
    let no_args: [&str; 0] = [];

    command
        .try_get_matches_from(no_args)
        .and_then(|matches| T::from_arg_matches(&matches))
        .expect("no option is required, and every default is valid")
}

impl Configuration {
    /// Limits each duration to [`CONFIGURED_DURATION_MAX`], so that the rest of the node can add it
    /// to a time without overflow.
    pub(crate) fn with_clamped_durations(mut self) -> Self {
        for duration in [
            &mut self.idle_timeout,
            &mut self.replication.clock_skew_max,
            &mut self.replication.tombstone_grace,
            &mut self.raft.election_timeout,
            &mut self.raft.request_timeout,
            &mut self.limits.partial_request_timeout,
            &mut self.limits.request_timeout,
            &mut self.limits.password_timeout,
            &mut self.limits.write_timeout,
            &mut self.limits.seeds_timeout,
            &mut self.limits.link_reply_timeout,
        ] {
            *duration = CONFIGURED_DURATION_MAX.min(*duration);
        }
        self
    }

    /// Returns the absolute path of the data directory, escaped for display. The result is empty
    /// for an in-memory node.
    pub fn data_dir_display(&self) -> String {
        let Some(data_dir) = &self.data_dir else {
            return String::new();
        };
        match std::path::absolute(data_dir) {
            Ok(path) => path.to_string_lossy().escape_debug().to_string(),
            Err(_) => String::new(),
        }
    }

    /// Returns the server mode that is reported to Redis clients.
    pub fn redis_mode(&self) -> &'static str {
        if self.redis_cluster { "cluster" } else { "standalone" }
    }

    /// Returns which addresses this node may dial when it learns them from the network.
    pub fn dial_policy(&self) -> DialPolicy {
        if self.passwords.is_set() || self.insecure {
            DialPolicy::Everybody
        } else {
            DialPolicy::ThisMachineAnd(self.replication.seeds.clone())
        }
    }
}

/// The addresses that a node may dial.
///
/// In a handshake, a peer advertises its own address and those of other members, and this node then
/// dials them. Without a password, any client can pose as a peer. It could then make this node
/// connect to a machine of its choice, an attack known as server-side request forgery.
#[derive(Clone, Debug)]
pub enum DialPolicy {
    /// Only loopback addresses and these seeds. This applies when peers are not authenticated.
    ThisMachineAnd(Vec<String>),
    /// Any address. Either peers need a password, or the operator has passed `--insecure`.
    Everybody,
}

impl DialPolicy {
    /// Whether the node may dial `address`.
    pub fn allow(&self, address: &str) -> bool {
        match self {
            DialPolicy::ThisMachineAnd(seeds) => {
                seeds.iter().any(|seed| seed == address) || is_of_this_machine(address)
            }
            DialPolicy::Everybody => true,
        }
    }
}

/// Sizes and timeouts that have no command-line option. They are fields rather than constants so
/// that tests can lower them.
#[derive(Clone, Debug)]
pub struct Limits {
    /// The maximum length of a request in the line protocol: enough for a command, the longest key
    /// and the longest value. A longer line gets an error, and the connection is closed.
    pub line_bytes_max: usize,
    /// The maximum number of arguments in a RESP request, as in Redis before version 7. Exceeding
    /// it is a protocol error.
    pub request_elements_max: usize,
    /// The maximum size of a RESP request: enough for several values of the maximum length. A
    /// request is buffered whole before it is executed, so a million long arguments would otherwise
    /// exhaust the memory. Exceeding it is a protocol error.
    pub request_bytes_max: usize,
    /// The maximum size of one reply. A larger reply is replaced with an error. Otherwise, an
    /// `MGET` that names one long value a thousand times would exhaust the memory.
    pub reply_bytes_max: usize,
    /// The maximum size of a request from an unauthenticated client. A larger one gets `-NOAUTH`,
    /// and the connection is closed.
    pub unauthenticated_bytes_max: usize,
    /// The maximum size of the request line and headers in HTTP: enough for a long percent-encoded
    /// key and a browser's headers. A larger head gets status 431, and the connection is closed.
    pub http_head_bytes_max: usize,

    /// The initial size of a connection's read buffer. Most requests fit, and 10,000 idle
    /// connections stay cheap.
    pub read_buffer_bytes_min: usize,
    /// The size to which the read buffer grows while reads keep filling it. In measurements, a
    /// larger buffer was no faster, and half this size made writes of 64 KiB values a fifth slower.
    /// The buffer grows further for a request that does not fit, and shrinks again afterwards.
    pub read_buffer_bytes: usize,
    /// Buffered replies are sent when they reach this size, even if more requests are waiting.
    pub write_buffer_bytes: usize,
    /// How much input the server reads ahead while it is blocked writing to a client. A client that
    /// sends a long pipeline before reading any reply would otherwise deadlock with the server. At
    /// this limit, the server stops reading. [`Configuration::reply_memory_bytes`] limits the total
    /// over all connections.
    pub unread_bytes_max: usize,

    /// A connection is closed if it is silent for this long in the middle of a request, so that an
    /// incomplete request cannot occupy a thread forever.
    pub partial_request_timeout: Duration,
    /// A client's connection is closed if one request takes this long to arrive. Otherwise, the
    /// client could hold on to a large buffer by sending a byte now and then. This is unrelated to
    /// [`RaftOptions::request_timeout`].
    pub request_timeout: Duration,
    /// If a password is required, a connection is closed unless it authenticates within this time.
    pub password_timeout: Duration,
    /// A connection is closed if the client reads none of its pending replies for this long.
    pub write_timeout: Duration,

    /// How many bytes may wait in the buffer of the write-ahead log, for example during a request
    /// with a million writes. Beyond this, the connection commits the log before it continues.
    /// A node with a small [`Configuration::memory_bytes_max`] commits sooner.
    pub log_buffer_bytes_max: u64,

    /// How long a starting node waits for its seeds (the `--peer` addresses) before it serves
    /// clients. It is also the timeout for a read that waits for a running sync.
    pub seeds_timeout: Duration,
    /// How long a link (this node's outbound connection to a peer) waits for the peer to send more
    /// of a reply, or a line that reports progress. After that, the link dials again.
    pub link_reply_timeout: Duration,
    /// How many recent writes are queued for a link to send. A peer that falls further behind is
    /// brought up to date by anti-entropy instead.
    pub queue_keys_max: usize,
    /// The approximate size of a batch of records sent to a peer. A batch always holds at least one
    /// record, however large.
    pub batch_bytes: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            line_bytes_max: VALUE_BYTES_MAX + 128 * KIB,
            request_elements_max: 1_048_576,
            request_bytes_max: 512 * MIB,
            reply_bytes_max: 512 * MIB,
            unauthenticated_bytes_max: 16 * KIB,
            http_head_bytes_max: 16 * KIB,

            read_buffer_bytes_min: KIB,
            read_buffer_bytes: 128 * KIB,
            write_buffer_bytes: 256 * KIB,
            unread_bytes_max: 512 * MIB,

            partial_request_timeout: Duration::from_secs(30),
            request_timeout: Duration::from_secs(600),
            password_timeout: Duration::from_secs(10),
            write_timeout: Duration::from_secs(30),

            log_buffer_bytes_max: 64 * MIB as u64,

            seeds_timeout: Duration::from_secs(1),
            link_reply_timeout: Duration::from_secs(5),
            queue_keys_max: 65_536,
            batch_bytes: MIB,
        }
    }
}

impl Limits {
    /// Returns the stricter limits for a connection that has not authenticated yet.
    ///
    /// With the defaults, such a connection uses less than 64 KiB: a read buffer of up to 32 KiB,
    /// and 8 KiB of replies plus the one that crosses that threshold. The server does not read
    /// ahead while it is blocked writing to such a client.
    pub(crate) fn for_unauthenticated(&self) -> Limits {
        Limits {
            line_bytes_max: self.unauthenticated_bytes_max,
            request_elements_max: UNAUTHENTICATED_ELEMENTS_MAX,
            request_bytes_max: self.unauthenticated_bytes_max,
            read_buffer_bytes: self.read_buffer_bytes.min(self.unauthenticated_bytes_max),
            write_buffer_bytes: self.write_buffer_bytes.min(8 * KIB),
            unread_bytes_max: 0,
            ..self.clone()
        }
    }
}

fn parse_port(text: &str) -> Result<u16, String> {
    text.parse()
        .map_err(|_| "not a port; use a number up to 65535, or 0 to pick a free port".into())
}

/// Parses a number of milliseconds, between one heartbeat interval and one minute.
fn parse_election_timeout(text: &str) -> Result<Duration, String> {
    let allowed = ELECTION_TIMEOUT_MIN..=Duration::from_secs(60);
    match text.parse().map(Duration::from_millis) {
        Ok(timeout) if allowed.contains(&timeout) => Ok(timeout),
        _ => Err("not a number of milliseconds from 100 to 60000".into()),
    }
}

fn parse_seconds(text: &str) -> Result<Duration, ParseIntError> {
    // A `u32` is small enough that adding the result to an `Instant` cannot overflow.
    let seconds: u32 = text.parse()?;
    Ok(Duration::from_secs(seconds.into()))
}

/// Parses a size such as `4096`, `64MiB` or `1g`. Every unit is a power of 1,024, including `MB`.
pub(crate) fn parse_size(text: &str) -> Result<u64, String> {
    const INVALID_SIZE: &str = "not a size; try 64MiB, 1GiB or a number of bytes";

    let digits = text.trim_end_matches(|character: char| !character.is_ascii_digit());
    let Ok(number) = digits.parse::<u64>() else {
        return Err(INVALID_SIZE.into());
    };

    let unit = text[digits.len()..].to_ascii_lowercase();
    let unit_bytes = match unit.as_str() {
        "" | "b" => 1,
        "k" | "kb" | "kib" => KIB,
        "m" | "mb" | "mib" => MIB,
        "g" | "gb" | "gib" => GIB,
        _ => return Err(INVALID_SIZE.into()),
    };

    number.checked_mul(unit_bytes as u64).ok_or_else(|| "the size is too large".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_duration_that_an_option_accepts_is_not_clamped() {
        let longest = parse_seconds("4294967295").unwrap();
        assert!(parse_seconds("4294967296").is_err());
        let mut configuration = Configuration::default();
        configuration.replication.clock_skew_max = longest;

        assert_eq!(configuration.with_clamped_durations().replication.clock_skew_max, longest);
    }

    #[test]
    fn a_size_may_have_a_unit_in_any_case() {
        for (text, bytes) in [
            ("0", 0),
            ("17", 17),
            ("64MiB", 64 << 20),
            ("1gib", 1 << 30),
            ("2k", 2048),
            ("3MB", 3 << 20),
        ] {
            assert_eq!(parse_size(text), Ok(bytes), "{text}");
        }
    }

    #[test]
    fn malformed_and_overflowing_sizes_are_rejected() {
        for text in [
            "",
            "x",
            "-1",
            "1.5GiB",
            "1 GiB",
            "GiB",
            "1TiBx",
            "99999999999999999999",
            "99999999999GiB",
        ] {
            assert!(parse_size(text).is_err(), "{text}");
        }
    }
}
