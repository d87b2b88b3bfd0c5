//! Recognizes the health checks that load balancers send to a Redis server.
//!
//! HAProxy sends the line `PING\r\n` and later `QUIT\r\n`, and expects `+PONG` and `+OK`. These
//! requests look like the line protocol, whose replies have no `+`, so HAProxy would mark the node
//! as down. Exactly these two lines are therefore answered in RESP.

const PING_LINE: &[u8] = b"PING\r\n";
const QUIT_LINE: &[u8] = b"QUIT\r\n";

/// Whether a connection in the line protocol has turned out to be a health check.
#[derive(Default)]
pub(super) struct HealthCheck {
    has_pinged: bool,
}

impl HealthCheck {
    /// Looks at the next line, with its line ending, and returns whether to answer it in RESP.
    pub(super) fn recognize(&mut self, raw_line: &[u8]) -> bool {
        if raw_line == PING_LINE {
            self.has_pinged = true;
            return true;
        }

        // Without a `PING` before it, this is more likely a person who uses telnet.
        raw_line == QUIT_LINE && self.has_pinged
    }
}
