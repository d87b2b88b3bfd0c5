//! # Limits: protecting a node from its clients
//!
//! Suppose that a stranger who can reach the port opens thousands of connections and never sends a
//! password. Or suppose that a legitimate client requests a large value a thousand times, and never
//! reads the replies. Neither may lock other clients out, or make the node run out of memory or
//! file descriptors. This module has the defences against such *denial of service*. Read it after
//! [`crate::server`], which applies them.
//!
//! ```text
//! new connection ─► unauthenticated ──── password ───► authenticated
//!                   half of the connection slots       any connection slot
//!                   10 s and 64 KiB each               --reply-memory, shared
//! ```
//!
//! | threat | defence |
//! |---|---|
//! | connections that never authenticate | a [`Quota`] of half of `--max-connections` |
//! | replies that are never read | a [`Quota`] of `--reply-memory` bytes |
//! | guessing the password | [`AuthRateLimiter`] and [`constant_time_eq`] |
//! | forging log lines | [`escape_text`] and [`escape_message`] |
//! | flooding the log | [`crate::base::log_limiter`] |
//!
//! ## Evict instead of refusing
//!
//! When unauthenticated connections have used up their quota, a new one is still accepted, and the
//! *oldest* one is closed. Refusing the new one would let an attacker block everyone just by
//! holding connections open. A real client authenticates within milliseconds, so it is rarely the
//! oldest. In addition, the server gives each unauthenticated connection only 10 seconds, 16 KiB
//! per request and 64 KiB of buffers.
//!
//! Replies work the same way. A request of a few bytes can produce a reply of hundreds of
//! megabytes, so the server counts replies that a client does not read at once, and all replies of
//! at least [`LARGE_REPLY_BYTES`]. When the total exceeds `--reply-memory`, the connection that
//! uses the most is closed. A small reply that is read promptly never touches the quota.
//!
//! ## What is left out
//!
//! There is no shared limit on incomplete requests. Each authenticated connection may buffer a
//! request of 512 MiB for up to 10 minutes. `--max-memory` does not limit these buffers, so a
//! client that has the password can make the node run out of memory.
//!
//! A server without a password trusts every client that can connect. That is why it only listens on
//! loopback by default.

mod escape;
mod password_rate;
mod quotas;

use std::hint::black_box;
use std::sync::Arc;

pub(crate) use escape::shorten;
pub use escape::{escape_message, escape_text};
pub use password_rate::AuthRateLimiter;
pub use quotas::{Quota, QuotaGuard};

/// Output of at least this size counts against `--reply-memory` before it is sent, even if the
/// client would read it at once.
pub const LARGE_REPLY_BYTES: usize = 1024 * 1024;

/// How many *restricted* connections are allowed beyond `--max-connections`, so that health probes
/// and peers can still reach a full server. They use file descriptors that are reserved for data
/// files and links, so the number must stay small.
const RESTRICTED_CONNECTIONS_MAX: u64 = 8;

/// The limits that all connections to one node share.
pub struct ClientLimits {
    /// Counts the connections that have not authenticated yet.
    pub unauthenticated: Arc<Quota>,
    /// Counts the restricted connections: those accepted beyond `--max-connections`.
    pub restricted: Arc<Quota>,
    /// Slows down addresses that send wrong passwords.
    pub password_rate: AuthRateLimiter,
    /// Does the same for nodes' proofs of the password. A node with an outdated password sends a
    /// new wrong proof each time it dials, and must not delay the clients at its address.
    pub proof_rate: AuthRateLimiter,
    /// Counts the bytes of replies that clients have not read yet.
    pub replies: Arc<Quota>,
}

impl ClientLimits {
    /// Creates the limits from the values of `--max-connections` and `--reply-memory`. As on the
    /// command line, a reply memory of 0 means no limit.
    pub fn new(connections_max: usize, reply_memory_bytes: u64) -> Self {
        let unauthenticated_max = (connections_max as u64 / 2).max(1);
        let reply_bytes_max = if reply_memory_bytes == 0 { u64::MAX } else { reply_memory_bytes };

        let unauthenticated_warning = "too many connections: closed the oldest one that has not \
             authenticated. Such connections may use at most half of --max-connections, and are \
             closed first when it is reached";
        let restricted_warning = format!(
            "--max-connections ({connections_max}) is reached, and the \
             {RESTRICTED_CONNECTIONS_MAX} spare connections for probes and peers are in use \
             too; closed the oldest spare one. Raise --max-connections, or check for clients \
             that leak connections"
        );
        let reply_memory_warning = "unread replies exceed --reply-memory: closed the connection \
             that had the most. Check for clients that do not read their replies, or raise \
             --reply-memory";

        ClientLimits {
            unauthenticated: Quota::new(unauthenticated_max, unauthenticated_warning),
            restricted: Quota::new(RESTRICTED_CONNECTIONS_MAX, restricted_warning),
            password_rate: AuthRateLimiter::default(),
            proof_rate: AuthRateLimiter::default(),
            replies: Quota::new(reply_bytes_max, reply_memory_warning),
        }
    }
}

/// Compares a secret with a guess, in a time that does not depend on where they differ.
///
/// `==` stops at the first difference. By timing many attempts, an attacker could then learn how
/// long a prefix of a guess is correct, and find the password one byte at a time.
pub fn constant_time_eq(secret: &[u8], guess: &[u8]) -> bool {
    let mut difference = secret.len() ^ guess.len();

    for (index, guess_byte) in guess.iter().enumerate() {
        // Wrap around at the end of the secret, because stopping there would reveal its length.
        let secret_byte = secret.get(index % secret.len().max(1)).copied().unwrap_or_default();

        // `black_box` discourages the compiler from adding an early exit of its own.
        difference |= usize::from(black_box(secret_byte ^ guess_byte));
    }
    difference == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn constant_time_eq_accepts_only_an_exact_match() {
        assert!(constant_time_eq(b"secret", b"secret"));

        for guess in ["", "secre", "secrets", "secretsecret", "Secret", "xxxxxx"] {
            assert!(!constant_time_eq(b"secret", guess.as_bytes()), "{guess}");
        }
        assert!(!constant_time_eq(b"", b"x"));
    }
}
