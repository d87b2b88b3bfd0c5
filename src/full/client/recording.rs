//! Records which servers have executed a client's requests.
//!
//! A client reconnects and fails over silently. Suppose that node A refuses a restore's first
//! batch, and node B accepts it. The restore has lost nothing. But if A has accepted a batch, B may
//! lack its keys. To tell the two apart, a tool needs to know what each connection was used for.
//!
//! The record also shows whether a batch that got no reply is dead. If node A has closed the
//! connection, A has dropped the batch. But a load balancer closes it for a frozen A too, which
//! executes the batch when it wakes up. The client cannot see who has closed a connection, so it
//! judges by the node to which the same address leads next. A balancer that has no node left
//! accepts the connection and closes it, whereas the port of a stopped node refuses it.
//!
//! ## What is left out
//!
//! A node with the same id counts as a restart, even if it is the old process, which is awake again
//! and is executing the batch. An address that accepts no connection counts as a node that has
//! stopped, and one that replies that it is starting or stopping counts as a restart. A load
//! balancer in front of a frozen node can behave in both ways too.

use super::Response;
use crate::base::error::STOPPING;
use crate::command::find_command;

/// What a server has done for the client on one connection. Each level includes the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ConnectionUse {
    /// It has refused every request, or has got none.
    Unused,
    Read,
    /// It has acknowledged a write.
    Written,
}

/// A connection that a client has had since [`super::Client::record_connections`].
pub(crate) struct RecordedConnection {
    /// The reply to the `INFO` with which the connection began.
    pub(crate) server_info: Response,
    pub(crate) usage: ConnectionUse,
    pub(super) address: String,
    /// Whether the connection was closed before a batch of writes had its replies.
    has_unanswered_writes: bool,
    /// Whether the node has said that it is stopping, and so admits no more writes.
    is_stopping: bool,
}

impl RecordedConnection {
    pub(super) fn new(address: &str, server_info: Response) -> RecordedConnection {
        RecordedConnection {
            server_info,
            usage: ConnectionUse::Unused,
            address: address.to_string(),
            has_unanswered_writes: false,
            is_stopping: false,
        }
    }

    /// Notes that the server has sent `reply` to `request`.
    pub(super) fn record_reply(&mut self, request: &[&[u8]], reply: &Response) {
        self.is_stopping |= says_stopping(reply);
        if self.usage == ConnectionUse::Written || matches!(reply, Response::Error(..)) {
            return;
        }

        let has_written = find_command(request[0]).is_some_and(|spec| spec.writes);
        self.usage = if has_written { ConnectionUse::Written } else { ConnectionUse::Read };
    }

    /// Notes that the connection was closed during a batch of writes, after `partial_replies`.
    pub(super) fn record_unanswered_writes(&mut self, partial_replies: &[Response]) {
        self.has_unanswered_writes = true;
        self.is_stopping |= partial_replies.iter().any(says_stopping);
    }

    /// Returns whether this connection's node may still execute a batch of writes, given the `next`
    /// connection to the same address. `None` stands for one that has failed during its setup.
    pub(super) fn may_hold_writes(&self, next: Option<&RecordedConnection>) -> bool {
        let node = self.identify_node();
        let next_node = next.and_then(RecordedConnection::identify_node);
        let is_same_node = node.is_some() && node == next_node;
        self.has_unanswered_writes && !self.is_stopping && !is_same_node
    }

    /// Returns the lines of `INFO` by which a user can find the server behind a load balancer.
    pub(super) fn describe_node(&self) -> Vec<String> {
        let Response::Bulk(text) = &self.server_info else { return Vec::new() };

        let lines = [self.identify_node(), find_line(text, b"tcp_port:")];
        lines.iter().flatten().map(|line| line.trim_ascii().escape_ascii().to_string()).collect()
    }

    /// Returns the line of `INFO` that names the server. The id of a node of this store outlasts a
    /// restart from its data directory. Redis has only the id of its process.
    fn identify_node(&self) -> Option<&[u8]> {
        let Response::Bulk(text) = &self.server_info else { return None };
        find_line(text, b"node_id:").or_else(|| find_line(text, b"run_id:"))
    }
}

/// Returns whether `reply` is what a node says just before or after a restart.
pub(super) fn suggests_restart(reply: &Response) -> bool {
    says_stopping(reply) || matches!(reply, Response::Error(code, _) if code == "LOADING")
}

fn says_stopping(reply: &Response) -> bool {
    let Response::Error(code, message) = reply else { return false };
    code == "CLUSTERDOWN" && message.starts_with(STOPPING)
}

fn find_line<'a>(text: &'a [u8], beginning: &[u8]) -> Option<&'a [u8]> {
    text.split(|&byte| byte == b'\n').find(|line| line.starts_with(beginning))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn connect_to(server_info: &str) -> RecordedConnection {
        RecordedConnection::new("db:1", Response::Bulk(server_info.into()))
    }

    #[test]
    fn a_batch_is_dead_only_if_the_next_connection_names_the_same_node() {
        for (first_info, next_info, may_hold_writes) in [
            ("run_id:1\r\nnode_id:a\r\n", "run_id:2\r\nnode_id:a\r\n", false),
            ("run_id:1\r\nnode_id:a\r\n", "run_id:2\r\nnode_id:b\r\n", true),
            ("run_id:1\r\nuptime:5\r\n", "run_id:1\r\nuptime:6\r\n", false),
            ("run_id:1\r\n", "run_id:2\r\n", true),
            ("run_id:1\r\n", "", true),
            ("", "run_id:1\r\n", true),
            // Two servers without an id may well be different ones.
            ("tcp_port:6379\r\n", "tcp_port:6379\r\n", true),
            ("leader_node_id:c\r\nnode_id:a\r\n", "leader_node_id:c\r\nnode_id:b\r\n", true),
        ] {
            let mut first = connect_to(first_info);
            let next = connect_to(next_info);
            assert!(!first.may_hold_writes(Some(&next)));
            assert!(!first.may_hold_writes(None));

            first.record_unanswered_writes(&[]);

            assert_eq!(first.may_hold_writes(Some(&next)), may_hold_writes, "{first_info:?}");
            assert!(first.may_hold_writes(None), "{first_info:?}");
        }
    }

    #[test]
    fn any_reply_on_a_connection_can_show_that_its_node_is_stopping() {
        let ok = Response::Simple("OK".into());

        for (code, message, is_stopping) in [
            ("CLUSTERDOWN", format!("{STOPPING} (not stored)"), true),
            ("CLUSTERDOWN", "no leader (not stored)".into(), false),
            ("CLUSTERDOWN", format!("the leader has replied: {STOPPING}"), false),
            ("ERR", STOPPING.into(), false),
            ("LOADING", "the node is starting".into(), false),
        ] {
            let replies = [ok.clone(), Response::Error(code.into(), message), ok.clone()];

            let mut in_last_batch = connect_to("node_id:a");
            in_last_batch.record_unanswered_writes(&replies);

            let mut in_earlier_batch = connect_to("node_id:a");
            for reply in &replies {
                in_earlier_batch.record_reply(&[b"SET", b"k", b"v"], reply);
            }
            in_earlier_batch.record_unanswered_writes(&[]);

            assert_eq!(in_last_batch.may_hold_writes(None), !is_stopping, "{replies:?}");
            assert_eq!(in_earlier_batch.may_hold_writes(None), !is_stopping, "{replies:?}");
        }
    }
}
