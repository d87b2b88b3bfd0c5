//! A node that has to be saved lets `kvstore export --stale` read, even while it is waiting
//! for data. The export sends `READONLY` first.

use super::durable_node::{DurableNode, PEER};
use super::{OWN, durable_hello_from};
use crate::base::error::{Cause, Code, Error};
use crate::config::FsyncPolicy;
use crate::durability::tests::disk_model::Faults;
use crate::peers::handshake::handler::PeerHandler;
use crate::peers::handshake::verdict::{Verdict, verdict_error};
use crate::peers::link::failure::{LinkError, partition_error};
use crate::peers::link::status::PeerState;
use crate::peers::messages::hello::{Hello, HelloRecipient, mode_mismatch_error};
use crate::replication::clock_skew::clock_skew_error;

/// Puts a node into a state in which it recommends an export.
type Trouble = fn(&DurableNode);

const TROUBLES: [(&str, Trouble); 6] = [
    ("removed", remove),
    ("stale copy", |node| node.replication.manager.readiness.mark_stale_copy()),
    ("duplicate id", suspect_duplicate),
    ("future timestamps, noticed here", |node| refuse(node, clock_skew_error(0).into())),
    ("future timestamps, noticed by the peer", receive_clock_skew_error),
    ("failed disk", fill_disk),
];

fn remove(node: &DurableNode) {
    let reply = Hello { bans: vec![OWN.node_id], ..durable_hello_from(PEER) };
    let link = node.replication.link_to(PEER);
    node.replication.receive_hello_reply(&link, &reply).expect("the link stays, to hand off");
}

fn suspect_duplicate(node: &DurableNode) {
    let own = durable_hello_from(OWN.node_id);
    refuse(node, verdict_error(Verdict::SelfIsDuplicate, &own, &durable_hello_from(PEER)));
}

fn receive_clock_skew_error(node: &DurableNode) {
    refuse(node, clock_skew_error(0).into());
}

fn refuse(node: &DurableNode, error: LinkError) {
    let LinkError::Refused(reason) = error else { panic!("{error} is not a refusal") };
    node.replication.link_to(PEER).peer.set_state(PeerState::Refused(reason));
}

pub(super) fn fill_disk(node: &DurableNode) {
    node.disk.set_faults(Faults { free_bytes: Some(0), ..Faults::default() });
    node.serve_client("SET filler v").expect_err("the disk is full");
}

#[test]
fn a_node_in_trouble_lets_only_a_stale_reader_skip_the_wait_for_its_bootstrap() {
    for (name, cause_trouble) in TROUBLES {
        let node = DurableNode::new(FsyncPolicy::Always);
        let _session = node.connect_peer();
        cause_trouble(&node);

        node.serve_stale_reader("GET missing").expect(name);

        let error = node.serve_client("GET missing").expect_err(name);
        assert_eq!(error.refusal().code, Code::ClusterDown, "{name}: {error}");
    }
}

/// No write will ever reach such a node again, so its values only get older.
#[test]
fn a_node_that_is_shut_out_for_good_serves_only_stale_readers() {
    for (name, cause_trouble) in &TROUBLES[..2] {
        let node = DurableNode::new(FsyncPolicy::Always);
        let _session = node.connect_peer();
        node.replication.manager.on_sync_complete(&durable_hello_from(PEER));
        node.serve_client("SET key v").expect("the node is ready");

        cause_trouble(&node);

        for read in ["GET key", "MGET key other"] {
            node.serve_stale_reader(read).expect(name);
            node.serve_client(read).expect_err(name);
        }
    }
}

/// Some Redis libraries send `READONLY` on every connection.
#[test]
fn a_healthy_node_holds_a_stale_reader_back_during_its_bootstrap() {
    let node = DurableNode::new(FsyncPolicy::Always);
    let _session = node.connect_peer();

    let error = node.serve_stale_reader("GET missing").expect_err("the key may yet arrive");

    assert!(error.to_string().contains("catching up"), "{error}");
}

/// Any server may run at an old address, even at that of a member which is down. The member may
/// still return with the rest of the data.
#[test]
fn a_refusal_that_recommends_no_export_holds_a_stale_reader_back() {
    let stranger = Hello { cluster: "other".into(), ..durable_hello_from(9) };
    let errors = [
        verdict_error(Verdict::NameMismatch, &stranger, &durable_hello_from(OWN.node_id)),
        mode_mismatch_error().into(),
        Error::for_peer(Cause::NeedsPassword, "no password").into(),
        Error::for_peer(Cause::OtherVersion, "no node").into(),
        partition_error().into(),
        Error::refused("full disk").into(),
    ];

    for refusal in errors {
        let node = DurableNode::new(FsyncPolicy::Always);
        drop(node.connect_peer());
        refuse(&node, refusal.clone());

        let error = node.serve_stale_reader("GET missing").expect_err(&refusal.to_string());

        assert!(error.to_string().contains("no answer yet"), "{refusal}: {error}");
    }
}

/// Another cluster may still dial this address for a member that it once had here.
#[test]
fn a_stranger_that_expects_another_node_does_not_let_a_stale_reader_through() {
    let node = DurableNode::new(FsyncPolicy::Always);
    drop(node.connect_peer());
    let hello = Hello { recipient: HelloRecipient::Node(9), ..durable_hello_from(4) };
    node.replication.receive_hello(&hello);

    let error = node.serve_stale_reader("GET missing").expect_err("the member may return");

    assert!(error.to_string().contains("no answer yet"), "{error}");
}
