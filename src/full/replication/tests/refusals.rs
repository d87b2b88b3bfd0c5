//! The warnings that a program gets if it embeds a node with peers, and calls a method that needs
//! `--raft`. All these nodes share one process, and each must warn for itself.

use std::iter;
use std::sync::{Arc, mpsc};

use super::durable_node::DurableNode;
use crate::base::error::Result;
use crate::base::test_logger::on_warning;
use crate::command::operation::{Action, Mutation, Operation};
use crate::config::FsyncPolicy;
use crate::node::transaction::{ClientRequest, Watched};
use crate::node::{ConnectionState, Node};

const KEY: &[u8] = b"secret";
const INCREMENT: Operation = Operation { key: KEY, action: Action::IncrBy(1) };

#[test]
fn a_refused_command_is_logged() {
    let wants_results = true;

    assert_warns_once("a command", |node, state| node.execute(&INCREMENT, state));
    assert_warns_once("a command", |node, state| {
        node.execute_many(&[Mutation::Key(INCREMENT)], wants_results, state)
    });
    assert_warns_once("a conditional write", |node, state| {
        node.execute_if_version(None, &Operation::put(KEY, b"v"), state)
    });
}

#[test]
fn a_refused_transaction_is_logged() {
    assert_warns_once("a WATCH", |node, state| {
        node.watch(iter::once(KEY), &mut Watched::default(), state)
    });
    assert_warns_once("a WATCH", |node, state| {
        node.watch_and_get(KEY, &mut Watched::default(), state)
    });
    assert_warns_once("a transaction", |node, state| {
        node.execute_watched(&Watched::default(), &[Mutation::Key(INCREMENT)], state)
    });
}

#[test]
fn a_script_is_logged_if_a_peer_joins_between_its_read_and_its_commit() {
    let node = DurableNode::new(FsyncPolicy::Never);
    let mut watched = Watched::new(ClientRequest::Script);
    node.node.watch_and_get(KEY, &mut watched, &mut ConnectionState::default()).unwrap();

    assert_node_warns_once(&node, "a Lua script", |node, state| {
        node.execute_script_writes(&watched, &[], state)
    });
}

/// Like [`assert_node_warns_once`], on a new node.
#[track_caller]
fn assert_warns_once<T>(kind: &str, request: impl Fn(&Node, &mut ConnectionState) -> Result<T>) {
    assert_node_warns_once(&DurableNode::new(FsyncPolicy::Never), kind, request);
}

/// Gives `node` a peer, and sends `request` twice. Checks that this causes one warning, which names
/// `kind`, and is logged while the shard of [`KEY`] is unlocked.
#[track_caller]
fn assert_node_warns_once<T>(
    node: &DurableNode,
    kind: &str,
    request: impl Fn(&Node, &mut ConnectionState) -> Result<T>,
) {
    let _session = node.connect_peer();
    let store = Arc::clone(&node.node.store);
    let (sender, logged) = mpsc::channel();
    on_warning(move |warning| {
        assert!(!store.is_locked(KEY), "logged under a shard's lock: {warning}");
        sender.send(warning).unwrap();
    });

    for _ in 0..2 {
        assert!(request(&node.node, &mut ConnectionState::default()).is_err());
    }

    let warnings: Vec<String> = logged.try_iter().collect();
    assert_eq!(warnings.len(), 1, "{warnings:?}");
    assert!(warnings[0].contains(kind), "{warnings:?}");
}
