//! Runs links one exchange at a time, and prints the exchanges that matter.
//!
//! The simulation puts each message in flight with a random delay. The runner takes it out again at
//! once, and either delivers it or holds it back. So no message is in flight between two commands,
//! except for those that a script holds.

use std::mem;

use kvstore::internals::peers::{LinkId, PeerReply, PeerRequest};

use super::command::NodeName;
use super::notation::{Detail, describe_exchange, describe_request};
use super::{ScriptResult, ScriptRunner};
use crate::eventual::machine::host_and_port;
use crate::eventual::transport::{Body, Message};

/// A link may take steps that send nothing: it times out, dials, or finishes a round. After this
/// many in a row, it has nothing to do until time passes.
const SILENT_STEPS_MAX: usize = 4;

// The commands.
impl ScriptRunner {
    /// Runs a link until it has nothing left to do. Returns whether it has sent anything.
    pub(super) fn run_link(&mut self, node: NodeName, link_id: LinkId) -> bool {
        let mut has_sent = false;
        while let Some(message) = self.next_requests(node, link_id) {
            self.exchange(message);
            has_sent = true;
        }

        self.print_changes();
        has_sent
    }

    pub(super) fn run_all_links(&mut self) {
        // One link's request can give another link work, so repeat until all are silent.
        let mut has_sent = true;
        while mem::take(&mut has_sent) {
            for node in self.running_nodes() {
                self.cluster.close_stale_inbound(node.0);
                self.take_sent_message();

                let links = &self.cluster.nodes[node.0].links;
                let link_ids: Vec<LinkId> = links.keys().copied().collect();
                for link_id in link_ids {
                    has_sent |= self.run_link(node, link_id);
                }
            }
        }
    }

    pub(super) fn poll(&mut self, node: NodeName, peer: NodeName) -> ScriptResult {
        let is_poll =
            |message: &Message| matches!(message.requests(), [PeerRequest::Stable { .. }]);
        let Some(message) = self.run_link_until(node, peer, is_poll)? else {
            self.output.push(format!("{node} sends {peer} no poll"));
            return Ok(());
        };

        let replies = self.deliver_requests(&message);
        self.output.push(describe_exchange(&self.cluster, &message, &replies));
        self.print_changes();
        Ok(())
    }

    pub(super) fn hold_batch(&mut self, node: NodeName, peer: NodeName) -> ScriptResult {
        let Some(message) = self.run_link_until(node, peer, Message::is_batch)? else {
            return Err(format!("{node} has no batch for {peer}").into());
        };

        self.output.push(format!("{}  (held)", describe_request(&message)));
        self.held.push(message);
        Ok(())
    }

    /// Delivers the held batch, and then the end of its connection if that is waiting behind it.
    pub(super) fn deliver_held(&mut self, node: NodeName, peer: NodeName) -> ScriptResult {
        let is_between = |message: &mut Message| {
            message.connection.from == node.0 && message.connection.to == peer.0
        };
        let messages: Vec<Message> = self.held.extract_if(.., is_between).collect();
        if messages.is_empty() {
            return Err(format!("no batch from {node} to {peer} is held").into());
        }

        for message in messages {
            if message.is_batch() {
                self.exchange(message);
            } else {
                self.cluster.deliver(message);
            }
        }
        Ok(())
    }

    pub(super) fn find_link(&self, node: NodeName, peer: NodeName) -> ScriptResult<LinkId> {
        for (link_id, link) in &self.cluster.nodes[node.0].links {
            if link.dialer.peer.address() == host_and_port(peer.0) {
                return Ok(*link_id);
            }
        }
        Err(format!("{node} has no link to {peer}").into())
    }
}

// Single exchanges.
impl ScriptRunner {
    /// Runs a link until it sends a message that `is_wanted`, and returns that message undelivered.
    fn run_link_until(
        &mut self,
        node: NodeName,
        peer: NodeName,
        is_wanted: impl Fn(&Message) -> bool,
    ) -> ScriptResult<Option<Message>> {
        let link_id = self.find_link(node, peer)?;

        while let Some(message) = self.next_requests(node, link_id) {
            if is_wanted(&message) {
                return Ok(Some(message));
            }
            self.exchange(message);
        }
        Ok(None)
    }

    /// Returns the requests of a link's next exchange, or `None` if it has nothing to send.
    fn next_requests(&mut self, node: NodeName, link_id: LinkId) -> Option<Message> {
        for _ in 0..SILENT_STEPS_MAX {
            if !self.cluster.nodes[node.0].links.contains_key(&link_id) {
                return None;
            }

            self.cluster.step_link(node.0, link_id);
            if let Some(message) = self.take_sent_message() {
                return Some(message);
            }
        }
        None
    }

    /// Delivers requests and their replies. Prints them, unless they are routine.
    fn exchange(&mut self, message: Message) {
        let replies = self.deliver_requests(&message);
        let changes = self.take_changes();

        let is_routine = match &message.requests()[0] {
            PeerRequest::Ping | PeerRequest::Stable { .. } => true,
            PeerRequest::Hello(_) => {
                let opens_connection = message.exchange() == Some(1);
                replies.is_empty() || (!opens_connection && changes.is_empty())
            }
            PeerRequest::BucketDigests(_) | PeerRequest::Versions(_) => {
                self.detail == Detail::Brief
            }
            PeerRequest::ShardDigests => replies.is_empty() || self.have_equal_stores(&message),
            _ => false,
        };
        if !is_routine {
            self.output.push(describe_exchange(&self.cluster, &message, &replies));
        }
        self.output.extend(changes);

        // Check only now, so that the output of a failed script shows what has gone wrong.
        self.cluster.check_invariants();
    }

    fn have_equal_stores(&self, message: &Message) -> bool {
        let connection = message.connection;
        self.cluster.key_versions(connection.from) == self.cluster.key_versions(connection.to)
    }

    /// Delivers requests and their replies, and returns the replies. There are none if the peer is
    /// down, or has closed the connection.
    fn deliver_requests(&mut self, message: &Message) -> Vec<PeerReply> {
        self.cluster.deliver(message.clone());

        let Some(reply_message) = self.take_sent_message() else { return Vec::new() };
        let Body::Replies { replies, .. } = reply_message.body.clone() else {
            unreachable!("a node answers requests with replies");
        };
        self.cluster.deliver(reply_message);
        self.take_sent_message();
        replies
    }

    /// Empties the network. Returns the requests or replies that a node has just sent, if any, and
    /// delivers the news of closed connections.
    pub(super) fn take_sent_message(&mut self) -> Option<Message> {
        let mut sent = None;
        while let Some((_, message)) = self.cluster.net.in_flight.pop_first() {
            let is_behind_held = self.held.iter().any(|held| held.connection == message.connection);

            match message.body {
                // If the network has duplicated a batch, the second copy replaces the first.
                Body::Requests { .. } | Body::Replies { .. } => sent = Some(message),
                Body::ClosedByDialer if is_behind_held => self.held.push(message),
                Body::ClosedByDialer | Body::ClosedByAcceptor => self.cluster.deliver(message),
            }
        }
        sent
    }
}
