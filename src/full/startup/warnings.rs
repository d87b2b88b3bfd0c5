//! Warns of options that are valid, but can make a healthy cluster fail later.
//!
//! An operator passes `--max-clock-skew 0`, and expects it to mean "no limit", as it does for
//! `--max-memory`. That works on one machine. Months later, a node moves to a machine whose clock
//! is 5 ms ahead, and replication stalls. The value can be intended, so the node accepts it, and
//! names the problem once, when it is opened.

use std::time::Duration;

use log::warn;

use crate::base::addresses::is_of_this_machine;
use crate::base::passwords::Passwords;
use crate::config::{Configuration, FsyncPolicy};
use crate::raft::leader::HEARTBEAT_MS;

/// With a shorter election timeout, a heartbeat that is only a little late starts an election.
const SAFE_ELECTION_TIMEOUT_MIN: Duration = Duration::from_millis(2 * HEARTBEAT_MS);

pub(super) fn warn_of_risky_options(configuration: &Configuration) {
    warn_of_long_password(configuration);
    warn_of_remote_seed(configuration);

    if configuration.raft.is_on {
        warn_of_raft_options(configuration);
    } else {
        warn_of_eventual_options(configuration);
    }
}

/// Warns of a password that fits into an unauthenticated request only in some protocols.
fn warn_of_long_password(configuration: &Configuration) {
    // HTTP needs the most room: a third more for Base64, and other headers. Half allows for both.
    let safe_bytes_max = configuration.password_bytes_max() / 2;

    let Passwords { first, second } = &configuration.passwords;
    if first.iter().chain(second).any(|password| password.len() > safe_bytes_max) {
        warn!("a password is so long that clients may be unable to send it; shorten it");
    }
}

/// Warns if a seed is unlikely to be able to connect to the address that this node advertises.
fn warn_of_remote_seed(configuration: &Configuration) {
    let bind = configuration.bind;
    let advertises_loopback = configuration.replication.advertise.is_none() && bind.is_loopback();

    let seeds = &configuration.replication.seeds;
    if advertises_loopback && let Some(seed) = seeds.iter().find(|seed| !is_of_this_machine(seed)) {
        warn!(
            "the peer {seed} may be on another machine, which could not connect to this node at \
             {bind}. Pass --bind ADDR with a reachable address, or --advertise HOST:PORT if a \
             tunnel forwards to this node"
        );
    }
}

fn warn_of_eventual_options(configuration: &Configuration) {
    if configuration.replication.clock_skew_max.is_zero() {
        warn!(
            "--max-clock-skew 0 does not mean no limit: a peer whose clock is a few milliseconds \
             ahead cannot replicate to this node; remove the option, or pass a larger value"
        );
    }
}

fn warn_of_raft_options(configuration: &Configuration) {
    // Raft's guarantees assume that a node never loses an entry that it has acknowledged.
    if configuration.fsync != FsyncPolicy::Always {
        warn!(
            "--raft with --fsync {} can lose recently acknowledged writes when a node loses power \
             while another is down; use --fsync always to prevent this",
            configuration.fsync.name()
        );
    }

    if configuration.raft.election_timeout < SAFE_ELECTION_TIMEOUT_MIN {
        warn!(
            "--election-timeout {} can depose a healthy leader, which sends a heartbeat only every \
             {HEARTBEAT_MS} ms; pass at least {} on every node",
            configuration.raft.election_timeout.as_millis(),
            SAFE_ELECTION_TIMEOUT_MIN.as_millis()
        );
    }
}
