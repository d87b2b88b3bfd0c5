//! Default seeds for the nodes that `run_server.sh` starts.
//!
//! A newcomer runs `./run_server.sh 8080` in one terminal and `./run_server.sh 8081` in another,
//! and expects a write to one node to show up on the other. So on the ports 8080 to 8082, the
//! script's in-memory nodes get the other two ports as *seeds* (the addresses through which a node
//! finds its cluster). These are only guesses: see `peers/members/group.rs`.
//!
//! Any other node on these ports stays separate, which looks like a fault. So the node that starts
//! later says so, and names the `--peer` that would join them.

use std::env;
use std::time::Duration;

use log::info;

use crate::base::addresses::is_same_address;
use crate::base::error::Result;
use crate::base::quoting::quote_for_shell;
use crate::base::sockets;
use crate::client::{Client, Response};
use crate::config::{Configuration, Group, SCRIPT_PORTS, SeedSource, Settings};
use crate::node::Node;
use crate::node::neighbours::Separation;
use crate::protocol::peer::client::PeerClient;

/// How long a neighbour has to become a member. It may have this node as its `--peer`.
const JOIN_WAIT: Duration = Duration::from_secs(3);

/// How long to wait for a neighbour to say who it is.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// A node that refuses a HELLO lists no members, so its reply is short.
const REPLY_BYTES_MAX: u64 = 64 * 1024;

/// Returns whether the script's nodes look for each other on `port`.
pub fn is_script_port(port: u16) -> bool {
    SCRIPT_PORTS.contains(&port)
}

/// Puts a node into the script's group, if it has nothing to keep or to protect, and names no node
/// outside the three ports. Unless it has a `--peer`, it also gets the other two ports as seeds.
pub fn add_default_seeds(configuration: &mut Configuration, settings: &mut Settings) {
    let has_password = configuration.passwords.first.is_some();
    let lacks_address =
        configuration.bind.is_unspecified() && configuration.replication.advertise.is_none();
    if has_password || configuration.data_dir.is_some() || lacks_address {
        return;
    }

    let mut guesses = neighbours(configuration.port);
    let seeds = &mut configuration.replication.seeds;
    for seed in seeds.iter() {
        let Some(index) = guesses.iter().position(|guess| is_same_address(guess, seed)) else {
            return;
        };
        guesses.remove(index);
    }

    if seeds.is_empty() {
        seeds.clone_from(&guesses);
        settings.seed_source = SeedSource::Script;
    }
    settings.group = Some(Group::of_script(configuration, guesses));
}

/// Returns the addresses of the other two ports.
fn neighbours(own_port: u16) -> Vec<String> {
    SCRIPT_PORTS.filter(|&port| port != own_port).map(|port| format!("localhost:{port}")).collect()
}

/// Waits a few seconds, and then logs one line for each neighbour that stays separate from `node`.
pub fn explain_separate_neighbours(node: &Node) {
    // A neighbour that starts later logs the line itself.
    let mut addresses = neighbours(node.configuration.port);
    addresses.retain(|address| connect(address).is_some());
    if addresses.is_empty() || node.stop.wait(JOIN_WAIT) {
        return;
    }

    for address in addresses {
        if node.peers().iter().any(|peer| is_same_address(&peer.address, &address)) {
            continue;
        }

        match node.ask_neighbour(|fields| send_hello(&address, fields)) {
            Some(Separation::NeedsPeer(reason)) => {
                let advice = advice_to_join(&node.configuration, &address);
                info!("staying separate from {address}, which {reason}. {advice}");
            }
            Some(Separation::Unrelated(reason)) => {
                info!("staying separate from {address}, which {reason}");
            }
            None => {}
        }
    }
}

/// Connects without the password, because any program may be at `address`.
fn connect(address: &str) -> Option<Client> {
    Client::builder().address(address).timeout(REPLY_TIMEOUT).connect().ok()
}

/// Sends `PEER HELLO` without a proof of the password, because any program may be at `address`.
fn send_hello(address: &str, fields: &[String]) -> Result<Response> {
    let stream = sockets::open(address, REPLY_TIMEOUT, REPLY_TIMEOUT)?;
    stream.set_read_timeout(Some(REPLY_TIMEOUT))?;

    let fields: Vec<&[u8]> = fields.iter().map(String::as_bytes).collect();
    PeerClient::open(stream, None)?.request("HELLO", &fields, REPLY_BYTES_MAX)
}

fn advice_to_join(configuration: &Configuration, address: &str) -> String {
    // The first two words are the program and `server`.
    let words = env::args_os().skip(2).map(|word| quote_for_shell(word.display()) + " ");
    let options: String = words.collect();
    let command = format!("./run_server.sh {options}--peer {address}");

    if configuration.data_dir.is_some() {
        return format!("To merge their data, restart with: {command}");
    }
    format!("To join it, export any keys that you need, and restart with: {command}")
}
