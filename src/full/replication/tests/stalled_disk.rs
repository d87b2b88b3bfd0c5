//! What a node tells its monitoring while its disk hangs.
//!
//! In these tests, a reply that waits for the log does not hang, but puts a write on the disk.

use std::net::{Ipv4Addr, SocketAddr};

use super::durable_node::DurableNode;
use crate::command::args::OwnedArgs;
use crate::config::FsyncPolicy;
use crate::durability::tests::stalls::during_stall;
use crate::node::ConnectionState;
use crate::server::info::info;

fn node_with_uncommitted_write() -> DurableNode {
    let durable = DurableNode::new(FsyncPolicy::Always);
    durable.execute_without_commit("SET k v");
    durable
}

/// Serves an `INFO` with these space-separated arguments during a stall, and returns its reply.
fn serve_info(durable: &DurableNode, sections: &str) -> String {
    let mut args = OwnedArgs::default();
    for section in sections.split_whitespace() {
        args.push(section.as_bytes());
    }
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let state = &mut ConnectionState::default();

    during_stall(&durable.log, || {
        let reply = info(&durable.node, address, args.as_args(), state);
        durable.node.commit(state).expect("the disk has not failed");
        reply
    })
}

#[test]
fn plain_info_leaves_out_the_key_counts_and_does_not_wait() {
    for sections in ["", "ALL", "default"] {
        let durable = node_with_uncommitted_write();

        let reply = serve_info(&durable, sections);

        assert!(reply.contains("# Persistence"), "{reply}");
        assert!(!reply.contains("# Keyspace"), "{reply}");
        assert!(!durable.is_on_disk("k"), "INFO {sections} has waited for the log");
    }
}

#[test]
fn info_keyspace_still_waits_for_the_writes_that_it_counts() {
    for sections in ["keyspace", "all KEYSPACE"] {
        let durable = node_with_uncommitted_write();

        let reply = serve_info(&durable, sections);

        assert!(reply.contains("# Keyspace\r\ndb0:keys=1,"), "{reply}");
        assert!(durable.is_on_disk("k"), "INFO {sections} has not waited for the log");
    }
}

#[test]
fn dbsize_still_waits_for_the_writes_that_it_counts() {
    let durable = node_with_uncommitted_write();
    let state = &mut ConnectionState::default();

    during_stall(&durable.log, || {
        assert_eq!(durable.node.count_keys(state).expect("a count"), 1);
        durable.node.commit(state).expect("the disk has not failed");
    });

    assert!(durable.is_on_disk("k"));
}
