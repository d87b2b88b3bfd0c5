//! Records which servers have executed a client's requests.
//!
//! A client reconnects and fails over silently. Suppose that node A refuses a restore's first
//! batch, and node B accepts it. The restore has lost nothing. But if A has accepted a batch, B may
//! lack its keys. To tell the two apart, a tool needs to know what each connection was used for.

use super::Response;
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
}

impl RecordedConnection {
    pub(super) fn new(server_info: Response) -> RecordedConnection {
        RecordedConnection { server_info, usage: ConnectionUse::Unused }
    }

    /// Notes that the server has sent `reply` to `request`.
    pub(super) fn record_reply(&mut self, request: &[&[u8]], reply: &Response) {
        if self.usage == ConnectionUse::Written || matches!(reply, Response::Error(..)) {
            return;
        }

        let has_written = find_command(request[0]).is_some_and(|spec| spec.writes);
        self.usage = if has_written { ConnectionUse::Written } else { ConnectionUse::Read };
    }
}
