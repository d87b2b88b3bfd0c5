//! Decides whether a server's log is for a person at a terminal, or for a program.
//!
//! A log collector needs the date, the thread and the module of each line. To a person, they are 70
//! characters in front of every message. So a terminal gets a short prefix and some advice, unless
//! the user asks for the details with `RUST_LOG`. A file or a pipe always gets the full prefix.
//!
//! The lines of `--verbose` name keys, which may be confidential. Without that option, they appear
//! only where the user is evidently trying the store out: see [`is_verbose_by_default`].

use std::env;
use std::io::{self, IsTerminal};
use std::net::SocketAddr;

use super::default_seeds::is_script_port;
use crate::base::platform::is_in_foreground_of_stderr;
use crate::base::steps;
use crate::config::options::{ServerOptions, local_node_address};
use crate::node::Node;

/// Tells a node of a local cluster that its log ends up at a terminal, although its own stderr is a
/// pipe to the supervisor.
pub(super) const RELAYED_TO_TERMINAL_VAR: &str = "RELAYED_TO_TERMINAL";

/// What a person is told if the steps of a write are not shown.
pub(super) const VERBOSE_HINT: &str = "To see each write in this terminal, start with -v";

/// What a person is told if the server has a password. A browser asks for a user name too.
pub(super) const PASSWORD_HINT: &str =
    "Clients need the password. In a browser, sign in as the user \"default\"";

/// What a person is told by a node that would otherwise look like a part of a cluster.
const PEER_HINT: &str = "This node looks for no other. To join one, start with --peer HOST:PORT";

/// Returns whether the log's lines get the short prefix.
pub fn has_short_prefix() -> bool {
    let is_relayed = env::var_os(RELAYED_TO_TERMINAL_VAR).is_some();
    is_read_by_person() || (is_relayed && !has_rust_log())
}

/// Returns the lines that a person gets from a node that has begun to listen at `address`. The
/// nodes of a local cluster leave that to their supervisor.
pub fn advice_at_start(address: SocketAddr, node: &Node) -> Option<String> {
    if !is_read_by_person() {
        return None;
    }

    let address = local_node_address(address.ip(), address.port());
    let mut advice = format!("This node's web page is at http://{address}/\n");
    if !steps::are_on() {
        advice += &format!("{VERBOSE_HINT}\n");
    }
    if node.configuration.passwords.is_set() {
        advice += &format!("{PASSWORD_HINT}\n");
    }
    if is_alone_in_eventual_mode(node) {
        advice += &format!("{PEER_HINT}\n");
    }
    Some(advice)
}

/// Returns whether `node` has no seed, guess or member. A Raft node that has none has formed a
/// cluster of one, and `--peer` would not make it join another.
fn is_alone_in_eventual_mode(node: &Node) -> bool {
    let has_seeds = !node.configuration.replication.seeds.is_empty();
    let has_guesses = node.settings.group.is_some();
    !node.configuration.raft.is_on && !has_seeds && !has_guesses && node.peers().is_empty()
}

/// Returns whether a server that `run_server.sh` has started logs its writes without `--verbose`.
/// Only a node like those in the README does: in memory, on a default port, and in the foreground
/// of a terminal.
pub fn is_verbose_by_default(options: &ServerOptions) -> bool {
    let configuration = &options.configuration;
    let is_example_node = is_script_port(configuration.port)
        && configuration.data_dir.is_none()
        && options.nodes.is_none();

    // A background job would write its lines into the client's prompt in the same terminal. A shell
    // script's `&` does not move the job to the background, so it shows only in a redirected stdin.
    let is_in_foreground = is_in_foreground_of_stderr() && io::stdin().is_terminal();
    is_example_node && is_read_by_person() && is_in_foreground
}

/// Returns whether stderr is a terminal, whose user has not asked for the log's details.
pub(super) fn is_read_by_person() -> bool {
    io::stderr().is_terminal() && !has_rust_log()
}

/// Returns whether `RUST_LOG` is set. An empty variable counts as unset.
pub(super) fn has_rust_log() -> bool {
    env::var_os("RUST_LOG").is_some_and(|filters| !filters.is_empty())
}
