//! The requests that a Raft node receives from its peers.
//!
//! The leader sends entry 7 to a follower. The follower's replica appends it in memory, but the
//! reply promises that it will survive a crash. So the thread of the leader's connection unlocks
//! the replica, waits for the disk, and only then asks the replica for the reply. This file puts
//! such waits between the replica's decisions and the network (the hard-state and acknowledgment
//! rules). `link_protocol` is the other end of the connection.

use std::time::Duration;

use log::{info, trace};

use super::applier::Applier;
use super::clients::forward_queue::ForwardQueue;
use super::clients::run_scripts::{Interpreter, ScriptRunner};
use super::creation::Creation;
use super::driver::Driver;
use super::report::recorded_link::handle_and_record;
use super::report::recorder::RecordedMessage;
use super::state_machine::StoreReplica;
use super::state_machine::entry_format::decode_append_entries;
use super::state_machine::transfer::decode_install;
use crate::base::clock;
use crate::base::clock::cluster_time_ms;
use crate::base::error::{Error, Result};
use crate::base::locks::poll;
use crate::base::types::Term;
use crate::command::operation::OpResult;
use crate::peers::handshake::verdict::REJOIN_ADVICE;
use crate::peers::link::inbound::InboundPeer;
use crate::peers::messages::hello::mode_mismatch_error;
use crate::peers::messages::raft_messages::ForwardReply;
use crate::peers::messages::requests::{PeerReply, PeerRequest};
use crate::raft::{
    AppendEntries, AppendEntriesReply, AppendError, RequestVote, RequestVoteReply, VoteKind,
};

/// A peer's connection, with the parts that its requests need. It has no state of its own.
pub(super) struct PeerRequests<'a> {
    pub(super) from: &'a InboundPeer,
    pub(super) driver: &'a Driver,
    pub(super) applier: &'a Applier,
    pub(super) creation: &'a Creation,
    pub(super) forward_queue: &'a ForwardQueue,
    /// How long a link waits for a reply.
    pub(super) reply_timeout: Duration,
    /// For how long the leader starts to run the scripts of one message.
    pub(super) script_time_slice: Duration,
}

impl PeerRequests<'_> {
    /// Handles a request from the peer, and returns the encoded reply.
    ///
    /// Forwarded writes are appended only if `accepts_writes` returns true. It returns false while
    /// the node is shutting down, for example. `interpreter` runs the forwarded scripts.
    pub(super) fn handle(
        &self,
        request: PeerRequest,
        accepts_writes: impl Fn() -> bool,
        interpreter: &Interpreter,
    ) -> Result<OpResult> {
        self.from.check_current()?;

        let peer_id = self.from.id();
        let recorder = self.driver.recorder();
        let reply = match request {
            PeerRequest::Append(encoded) => {
                let request = decode_append_entries(&encoded)?;
                let handle = || self.handle_append_entries(&request).map(PeerReply::Append);
                handle_and_record(recorder, peer_id, RecordedMessage::Append(&request), handle)?
            }
            PeerRequest::Vote(request) => {
                let handle = || self.handle_request_vote(&request).map(PeerReply::Vote);
                handle_and_record(recorder, peer_id, RecordedMessage::Vote(&request), handle)?
            }
            // This reply reveals no term, so a follower whose disk has failed can send it too.
            PeerRequest::Resign { term } => return Ok(self.handle_notice(term)?.encode()),
            PeerRequest::Merge(records) => {
                let merged =
                    self.from.while_current(|| self.applier.handle_merge(peer_id, &records))?;
                PeerReply::Merged { merged, missing_values: Vec::new() }
            }
            PeerRequest::Install { base, members } => {
                let snapshot = decode_install(base, &members)?;
                self.from.while_current(|| self.applier.handle_install(peer_id, snapshot))?;
                PeerReply::Installed
            }
            PeerRequest::Forward { wants_read, proposals } => {
                // If the proposals are left out, the reply tells the follower that none of them was
                // appended. Its reads are still served.
                let proposals: &[u8] = if accepts_writes() { &proposals } else { &[] };
                PeerReply::Forward(self.handle_forward(wants_read, proposals, interpreter)?)
            }
            PeerRequest::Remove { node_id } => {
                let remove = |replica: &mut StoreReplica| replica.handle_remove(peer_id, node_id);
                PeerReply::Forward(self.append_forwarded(remove)?)
            }
            _ => return Err(mode_mismatch_error()),
        };

        // The reply may reveal a new term or a vote (the hard-state rule).
        self.driver.persist_hard_state().map_err(Error::after_effect)?;
        Ok(reply.encode())
    }

    /// Handles AppendEntries. Does not return until the entries are durable (the acknowledgment
    /// rule).
    fn handle_append_entries(&self, request: &AppendEntries) -> Result<AppendEntriesReply> {
        let leader = self.from.id();

        // Between `begin_append` and `end_append`, this node starts no election. The leader sends
        // no heartbeat while it waits for the reply, so a slow fsync would look like a dead leader.
        // Errors are kept for later, because `end_append` must run in every case.
        let outcome = self.driver.change_replica(|replica| {
            replica.begin_append();
            self.creation.check_same_cluster(replica, self.from.entry.hello.cluster_id)?;
            replica.handle_append_entries(leader, request)
        });

        // Wait only if the reply acknowledges entries that are not durable yet. A refusal or a
        // heartbeat that waited for a slow fsync of other records could depose the leader.
        let needs_fsync = outcome.as_ref().is_ok_and(|&outcome| {
            self.driver
                .inspect_replica(|replica| replica.reply_if_durable(request, outcome).is_none())
        });
        let persisted = if needs_fsync { self.driver.persist_log() } else { Ok(()) };

        let reply = self.driver.change_replica(|replica| {
            replica.end_append(leader);
            outcome.map(|outcome| replica.reply_if_durable(request, outcome))
        });

        if let Err(error @ AppendError::Diverged) = &reply {
            self.driver.stop_serving(format!("{error}. {REJOIN_ADVICE}"));
        }
        persisted?;
        let Some(reply) = reply? else {
            return Err(Error::refused("the entries were replaced before they became durable"));
        };

        if !request.entries.is_empty() {
            trace!("the leader's entries up to {} are durable", request.last_index());
        }
        Ok(reply)
    }

    fn handle_request_vote(&self, request: &RequestVote) -> Result<RequestVoteReply> {
        let reply = self
            .driver
            .change_replica(|replica| replica.handle_request_vote(self.from.id(), request))?;

        if reply.vote_granted && request.kind == VoteKind::Vote {
            info!("voting for {} in term {}", self.from.entry.hello.address, reply.term);
        }
        Ok(reply)
    }

    /// Handles a former leader's notice. That node takes the reply to mean that this one needs
    /// nothing more from it, and may then exit. So the reply waits for any forwarded requests.
    fn handle_notice(&self, term: Term) -> Result<PeerReply> {
        let peer_id = self.from.id();
        self.driver.change_replica(|replica| replica.handle_notice(peer_id, term));

        let is_answered = || !self.forward_queue.is_in_flight_to(peer_id);
        if !poll(self.reply_timeout, is_answered, |&is_answered| is_answered) {
            return Err(Error::refused(
                "a request that was forwarded to the former leader is pending",
            ));
        }
        Ok(PeerReply::TurnedAway)
    }

    fn handle_forward(
        &self,
        wants_read: bool,
        proposals: &[u8],
        interpreter: &Interpreter,
    ) -> Result<ForwardReply> {
        let Self { from, driver, script_time_slice: time_slice, .. } = *self;
        let store = self.applier.store();

        // After a suspend, this leader would compute expiries from too early a time. Accept nothing
        // until a follower has reported its clock, which takes a moment. The sender tries again.
        let proposals = if clock::global().is_reliable() { proposals } else { &[] };
        let cluster_ms = cluster_time_ms();

        let mut reply = self.append_forwarded(|store_replica| {
            store_replica.handle_forward(from.id(), wants_read, proposals, cluster_ms, store)
        })?;

        let scripts = ScriptRunner { from, driver, store, interpreter, time_slice };
        scripts.run_all(proposals, &mut reply)?;
        Ok(reply)
    }

    /// Runs `handle` for a `PEER FORWARD` or `PEER REMOVE`.
    fn append_forwarded(
        &self,
        handle: impl FnOnce(&mut StoreReplica) -> Result<ForwardReply>,
    ) -> Result<ForwardReply> {
        // Only the follower's newest connection may append. Otherwise a write that was delayed on a
        // broken connection could be appended after a later write of the same client.
        self.from.while_current(|| self.driver.with_store_replica(handle))
    }
}
