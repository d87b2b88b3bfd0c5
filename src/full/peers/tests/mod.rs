//! A fake node for the tests of this module.

mod call_back;
mod handshake;

use std::sync::{Arc, Mutex};

use super::handshake::handler::PeerHandler;
use super::handshake::verdict::Verdict;
use super::identity::{Identity, Incarnation, LinkId};
use super::link::protocol::Target;
use super::members::list::{MemberList, SavedMemberList};
use super::messages::hello::Hello;
use super::table::PeerTable;
use crate::base::clock;
use crate::base::error::Result;
use crate::base::locks::lock;
use crate::config::DialPolicy;

/// Node 1 of cluster `c`, with the seed `a:1`.
pub(super) struct FakeNode {
    /// Where every link is told to dial.
    pub(super) target: Mutex<Target>,
    pub(super) table: PeerTable,
    /// Runs right after a peer has been classified, to simulate a race with another thread.
    after_verdict: Mutex<fn(&FakeNode)>,
}

impl FakeNode {
    pub(super) fn new() -> Arc<Self> {
        let is_durable = true;
        let mut identity = Identity::new(Incarnation { node_id: 1, run_id: 1 }, "c", is_durable);
        identity.address = Ok("own:1".into());

        let seeds = ["a:1".to_string()];
        let saved = SavedMemberList::default();
        let members = MemberList::new(identity, &seeds, DialPolicy::Everybody, &saved, 10);

        Arc::new(FakeNode {
            target: Mutex::new(Target::Addresses(vec!["a:1".into(), "b:1".into()])),
            table: PeerTable::new(members, Arc::clone(clock::global())),
            after_verdict: Mutex::new(|_| ()),
        })
    }
}

impl PeerHandler for FakeNode {
    fn table(&self) -> &PeerTable {
        &self.table
    }

    fn hello_template(&self) -> Result<Hello> {
        Ok(Hello::default())
    }

    fn apply_verdict(self: Arc<Self>, _: &Hello, _: Verdict) -> Result<()> {
        lock(&self.after_verdict)(&self);
        Ok(())
    }

    fn on_hello_reply(self: Arc<Self>, _: &Hello, _: bool) -> Result<()> {
        Ok(())
    }

    fn on_dial_in_other_version(&self, _: String) {}

    fn dial_target(&self, _: LinkId) -> Target {
        lock(&self.target).clone()
    }
}

/// Returns the HELLO of node 2, which is at the fake node's seed address.
pub(super) fn peer_hello() -> Hello {
    Hello { cluster: "c".into(), node_id: 2, address: "a:1".into(), ..Hello::default() }
}
