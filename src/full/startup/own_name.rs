//! Recognizes this node among its seeds, if its own machine misleads it.
//!
//! It is common to give every node the same seeds. A node then finds itself by dialing them. But
//! Debian and Ubuntu map a machine's own name to 127.0.1.1. On the machine `kv1`, a node with
//! `--bind 192.0.2.1 --peer kv1:8080,kv2:8080` would find that port closed, and wait for itself. It
//! would wait even if `/etc/hosts` also lists `kv1` at 192.0.2.1, because each address of a seed
//! must answer.
//!
//! So such a seed is replaced with the address that the node advertises, at which neither mode
//! expects another node. Removing the seed would be wrong, because a Raft node without any seed
//! creates a cluster at once.
//!
//! Left out: another name for a loopback address may lead to a tunnel, so it stays a seed.

use std::net::SocketAddr;

use crate::base::addresses::{default_advertised, is_of_this_machine, socket_address};
use crate::base::platform::host_name;
use crate::base::sockets::resolve;
use crate::config::Configuration;

/// Replaces each seed that means this node, but has an address that does not lead to it.
pub(super) fn with_own_name_replaced(mut configuration: Configuration) -> Configuration {
    let listening = socket_address(configuration.bind, configuration.port);
    let Some(host_name) = host_name() else { return configuration };

    let options = &mut configuration.replication;
    let advertised = options.advertise.clone().unwrap_or_else(|| default_advertised(listening));
    for seed in &mut options.seeds {
        // Compare the names first, because a name server may take seconds to answer.
        if has_host_name(seed, &host_name)
            && resolve(seed).is_ok_and(|found| is_other_loopback(&found, listening))
        {
            seed.clone_from(&advertised);
        }
    }
    configuration
}

/// Returns whether `seed` has this host name. Either may be followed by a domain.
fn has_host_name(seed: &str, host_name: &str) -> bool {
    !is_of_this_machine(seed) && first_label(seed).eq_ignore_ascii_case(first_label(host_name))
}

/// Returns `kv1` for `kv1.example.com:8080`.
fn first_label(name: &str) -> &str {
    name.split(['.', ':']).next().unwrap_or_default()
}

/// Returns whether `found` has the port of `listening` on a loopback address on which the node does
/// not listen, and has no address that could be another node's.
fn is_other_loopback(found: &[SocketAddr], listening: SocketAddr) -> bool {
    let mut others = found.iter().filter(|at| **at != listening).peekable();
    !listening.ip().is_unspecified()
        && others.peek().is_some()
        && others.all(|at| at.ip().is_loopback() && at.port() == listening.port())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_label_of_a_host_name_counts() {
        assert!(has_host_name("KV1.example.com:8080", "kv1"));
        assert!(has_host_name("kv1:8080", "kv1.example.com"));
        assert!(!has_host_name("kv10:8080", "kv1"));
        assert!(!has_host_name("localhost:8080", "localhost.localdomain"));
    }

    #[test]
    fn a_name_that_may_lead_to_a_node_stays_a_seed() {
        for (found, listening, is_replaced) in [
            ("127.0.1.1:1", "192.0.2.1:1", true),
            ("127.0.1.1:1", "127.0.0.1:1", true),
            ("127.0.1.1:2", "192.0.2.1:1", false),
            ("192.0.2.2:1", "192.0.2.1:1", false),
            ("127.0.1.1:1", "127.0.1.1:1", false),
            ("127.0.1.1:1", "0.0.0.0:1", false),
            ("192.0.2.1:1", "192.0.2.1:1", false),
            ("127.0.1.1:1 192.0.2.1:1", "192.0.2.1:1", true),
            ("192.0.2.1:1 127.0.1.1:1 [::1]:1", "192.0.2.1:1", true),
            ("127.0.1.1:1 192.0.2.1:1 192.0.2.2:1", "192.0.2.1:1", false),
            ("127.0.1.1:1 192.0.2.1:1", "0.0.0.0:1", false),
        ] {
            let found: Vec<SocketAddr> = found.split(' ').map(|at| at.parse().unwrap()).collect();
            let listening = listening.parse().unwrap();

            assert_eq!(is_other_loopback(&found, listening), is_replaced, "{found:?} {listening}");
        }
    }
}
