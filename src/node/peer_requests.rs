//! Requests of other nodes, on connections that they have opened.
//!
//! Most of what they ask is the same in both ways: who this node is, and how its store differs from
//! theirs. The rest goes to the node's [`Replicator`](super::replicator::Replicator).

use std::net::TcpStream;
use std::ops::Range;
use std::sync::Arc;

use super::commit_point::Marks;
use super::replicator::Context;
use super::{Batch, Node};
use crate::command::Words;
use crate::command::operation::Answer;
use crate::error::{Error, Result};
use crate::peers::anti_entropy::{bucket_digests, shard_digests};
pub use crate::peers::inbound::Greeted;
use crate::peers::inbound::greet;
use crate::peers::requests::PeerRequest;
use crate::peers::version_list::{Listed, Lists};
use crate::store::digest::SHARDS;

/// Another node, on a connection that it has opened.
#[derive(Default)]
pub struct PeerSession {
    /// Once it has introduced itself.
    pub(crate) greeted: Option<Greeted>,
    /// The lists of the shard that it compares.
    lists: Lists,
}

impl Node {
    /// Answers a request of another node, whose first word is `PEER`. Tests have no `socket`.
    pub fn answer_peer(
        &self,
        words: Words,
        peer_session: &mut PeerSession,
        socket: Option<&Arc<TcpStream>>,
        batch: &mut Batch,
    ) -> Result<Answer> {
        let (acceptor, marks) = (self.replicator.acceptor(), &mut batch.marks);
        let request = PeerRequest::parse(words).inspect_err(|error| {
            // A node of another release, whose address is the seventh word of its HELLO.
            if matches!(&*words.get(1).to_ascii_uppercase(), b"HELLO" | b"MEET") {
                let address = words.iter().nth(2 + 6).unwrap_or(b"that says no address");
                self.refuse_peer(&String::from_utf8_lossy(address), &error.to_string());
            }
        })?;
        let compared = |peer: &Greeted, begins| {
            peer.check_current()?;
            self.replicator.compared(peer, begins)
        };
        let (answer, shards) = match (request, &peer_session.greeted) {
            (PeerRequest::Hello(from), _) => {
                let socket = socket.cloned().map(|socket| socket as _);
                return Ok(greet(acceptor, &from, socket, &mut peer_session.greeted)?.answer());
            }
            (PeerRequest::Version, _) => return Ok(env!("CARGO_PKG_VERSION").into()),
            (PeerRequest::Time, _) => return Ok(acceptor.clock().own_ms().to_string().into()),
            (_, None) => return Err(Error::refused("say PEER HELLO first")),
            (PeerRequest::ShardDigests, Some(peer)) => {
                (Answer::Value(shard_digests(compared(peer, true)?)), 0..SHARDS)
            }
            (PeerRequest::BucketDigests(shard), Some(peer)) => {
                (Answer::Value(bucket_digests(compared(peer, false)?, shard)), shard..shard + 1)
            }
            (PeerRequest::Versions(place), Some(peer)) => {
                let store = compared(peer, false)?;
                let Listed { bytes, last } =
                    peer_session.lists.reply(store, &place, place.bytes_max());
                let answer = match last {
                    Some(last) => {
                        Answer::List(vec![Answer::Value(bytes), Answer::Value(last.into())])
                    }
                    None => Answer::Value(bytes),
                };
                (answer, place.shard..place.shard + 1)
            }
            (request, Some(peer)) => {
                return self.replicator.answer(&mut Context { node: self, marks }, peer, request);
            }
        };
        // A full disk shows what it cannot fsync: peers send their deletes, which make room, only
        // after a comparison.
        if !self.log().is_some_and(|log| log.is_full()) {
            self.show_to_peer(shards, marks)?;
        }
        Ok(answer)
    }

    /// Counts and logs that a node was refused as a peer.
    pub fn refuse_peer(&self, who: &str, reason: &str) {
        self.replicator.acceptor().inbound().refused.note(who, reason);
    }

    /// Notes that a reply shows these shards to a peer. [`Node::commit`] fsyncs their changes
    /// first, once for all requests of an exchange.
    pub(crate) fn show_to_peer(&self, shards: Range<usize>, marks: &mut Marks) -> Result<()> {
        self.check_writable(|| false)?;
        // Without a log there is nothing to fsync, and no shard needs to be locked.
        let positions = shards.filter(|_| self.log().is_some()).map(|it| self.store.position(it));
        marks.shown_to_peer = positions.fold(marks.shown_to_peer, u64::max);
        Ok(())
    }
}
