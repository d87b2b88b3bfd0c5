//! The ports of a local cluster, which are consecutive.
//!
//! Many programs use port 8080. The demo prints its address anyway, so it moves to other ports
//! unless the user has asked for certain ones. Any other cluster fails if a port is in use.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv6Addr, TcpListener};
use std::ops::Range;

use crate::base::addresses::socket_address;
use crate::base::error::{Error, Result};
use crate::config::Configuration;
use crate::config::options::ServerOptions;
use crate::server::listen;

/// The distance between the first ports that the demo tries: 8080, 8090 and so on. The ports in
/// between may belong to the nodes of another local cluster, even if those are down at the moment.
const FIRST_PORT_STEP: usize = 10;

/// How many first ports the demo tries. After that, it reports the one that it began with.
const FIRST_PORTS_MAX: usize = 50;

/// Moves the demo to higher ports if one that it needs is in use. Call this only if the user has
/// not chosen a port.
///
/// A demo with a data directory stays where it is. Each node's data is in a subdirectory that is
/// named after its port, and would seem to be lost.
pub fn move_demo_to_free_ports(options: &mut ServerOptions) {
    let Some(count) = options.nodes else { return };
    let configuration = &mut options.configuration;
    if !options.demo || options.only.is_some() || configuration.data_dir.is_some() {
        return;
    }

    let first_ports = (configuration.port..u16::MAX - count).step_by(FIRST_PORT_STEP);
    for first_port in first_ports.take(FIRST_PORTS_MAX) {
        let mut ports = first_port..first_port + count;
        if !ports.any(|port| is_in_use(configuration.bind, port)) {
            configuration.port = first_port;
            return;
        }
    }
}

/// The nodes find each other at `localhost`, so a program on `::1` is in their way too.
fn is_in_use(bind: IpAddr, port: u16) -> bool {
    [bind, Ipv6Addr::LOCALHOST.into()].into_iter().any(|ip| {
        let listener = TcpListener::bind(socket_address(ip, port));
        listener.is_err_and(|error| error.kind() == ErrorKind::AddrInUse)
    })
}

/// Fails if any of the ports is in use. Some nodes of an earlier cluster may still be running, and
/// the new nodes would then join them.
pub(super) fn check_ports_are_free(options: &ServerOptions, ports: Range<u16>) -> Result<()> {
    for port in ports {
        // The listener is dropped at once, which frees the port for the node.
        let Err(error) = listen(&Configuration { port, ..options.configuration.clone() }) else {
            continue;
        };

        let advice = if options.demo {
            "The demo needs three ports in a row. Pass the first, as in 'server 9000 --demo'"
        } else {
            "If a local cluster is still running on these ports, press Ctrl-C in its terminal to \
             stop it, or Enter to restart its stopped nodes"
        };
        return Err(Error::Fatal(format!("{error}. {advice}")));
    }
    Ok(())
}
