//! What a node that is not ready tells its operator to look at.

use super::durable_hello_from;
use super::durable_node::{DurableNode, PEER};
use super::rescue::fill_disk;
use crate::base::metrics;
use crate::base::types::Timestamp;
use crate::config::FsyncPolicy;
use crate::peers::messages::hello::Hello;

/// Gives a node a problem of its own.
type Problem = fn(&DurableNode);

/// Each problem comes with a part of the reason that `/readyz` gives for it.
const OWN_PROBLEMS: [(&str, Problem); 3] = [
    ("read-only", fill_disk),
    ("stopping", |node| node.node.stop.request()),
    ("connections are in use", use_all_connections),
];

fn use_all_connections(node: &DurableNode) {
    let connections_max = node.node.configuration.connections_max as u64;
    metrics::add(&node.node.metrics.connections_open, connections_max);
}

fn readiness(node: &DurableNode) -> String {
    node.node.reasons_not_ready(&node.node.peers()).join("; ")
}

/// Returns a node that waits for its first copy from [`PEER`], which is not connected.
fn node_without_its_source() -> DurableNode {
    let node = DurableNode::new(FsyncPolicy::Always);
    node.replication.receive_hello(&durable_hello_from(PEER));
    node
}

/// Returns a node that has reached [`PEER`], and has waited in vain for it to dial back.
fn node_that_is_not_dialed() -> DurableNode {
    let node = node_without_its_source();
    let link = node.replication.link_to(PEER);
    link.edit_status(|status| status.secs_without_dial_back = u64::MAX);
    node
}

#[test]
fn a_problem_of_the_node_itself_comes_before_the_advice_about_the_network() {
    for (reason, cause_problem) in OWN_PROBLEMS {
        let nodes = [(node_without_its_source(), "PEERS"), (node_that_is_not_dialed(), "firewall")];

        for (node, advice) in nodes {
            assert!(readiness(&node).contains(advice), "{}", readiness(&node));

            cause_problem(&node);

            let readiness = readiness(&node);
            let reasons_before_advice = readiness.split(advice).next().unwrap();
            assert!(reasons_before_advice.contains(reason), "{readiness}");
        }
    }
}

#[test]
fn a_bootstrap_gives_no_advice_while_its_data_is_arriving() {
    let node = DurableNode::new(FsyncPolicy::Always);
    let source = durable_hello_from(PEER);
    let connection = node.replication.accept_connection(&source);

    assert_eq!(readiness(&node), "starting: catching up with the other nodes");

    drop(connection);
    assert!(readiness(&node).contains("run PEERS"), "{}", readiness(&node));
}

#[test]
fn a_bootstrap_gives_advice_if_its_source_is_too_far_ahead_to_deliver() {
    let node = DurableNode::new(FsyncPolicy::Always);
    let source = Hello { high_watermark: Timestamp::MAX / 2, ..durable_hello_from(PEER) };
    let _connection = node.replication.accept_connection(&source);

    assert!(readiness(&node).contains("run PEERS"), "{}", readiness(&node));
}
