//! Nodes that reach each other through [`DelayedLink`]s. A test's own connections have no delay.

use std::sync::Arc;
use std::time::Duration;

use super::delayed_link::DelayedLink;
use super::{Node, listen, wait_until_ready};

/// A port that leads to a node through a [`DelayedLink`].
pub struct Proxy {
    pub address: String,
    pub node_port: u16,
    pub link: Arc<DelayedLink>,
}

impl Proxy {
    pub fn start(node: &Node, round_trip_time: Duration) -> Proxy {
        let link = Arc::new(DelayedLink::new(node.port, round_trip_time));
        let shared_link = Arc::clone(&link);
        let port = listen(move |client| shared_link.serve(client));

        Proxy { address: format!("127.0.0.1:{port}"), node_port: node.port, link }
    }
}

/// Starts `nodes`, each of which advertises a proxy, and waits until all are ready.
pub fn start_behind_proxies(nodes: &mut [Node], round_trip_time: Duration) -> Vec<Proxy> {
    let proxies: Vec<Proxy> =
        nodes.iter().map(|node| Proxy::start(node, round_trip_time)).collect();

    for (node, proxy) in nodes.iter_mut().zip(&proxies) {
        node.options.push(format!("--advertise={}", proxy.address));
        node.seeds = proxies.iter().map(|seed| seed.address.clone()).collect();
        node.restart();
    }
    for node in nodes {
        wait_until_ready(node);
    }
    proxies
}
